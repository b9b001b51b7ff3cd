//! Logical backups: a directory of full and incremental files, read from and restored to a running cluster.

mod comparison;
mod copy;
mod directory;
mod file;
mod new_keys;
mod restore;
mod retention;

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_lite::future::block_on;
use starling_client::Client;

use self::copy::Copier;
use self::directory::Directory;
use self::file::{FORMAT, REMEDY, Reader};
pub use self::file::{Header, Summary};
pub use self::restore::{RestoreOptions, Restored, Verdict};
use crate::rereads::{self, Stopped};
use crate::{Error, Progress};

/// The maximum number of files in a chain, which is a full backup and the incremental backups after it. Once
/// a chain is this long, the next backup is full.
const CHAIN_FILES_MAX: usize = 30;

/// A complete backup file.
pub struct Backup {
    pub number: u32,
    pub path: PathBuf,
    pub header: Header,
    pub summary: Summary,
}

pub struct BackupOptions {
    /// The backup directory, which is created if it does not exist.
    pub dir: PathBuf,
    pub prefix: String,
    /// Whether to take a full backup even if an incremental one is possible.
    pub full: bool,
    /// Whether to read each key from one replica, and leave out the slots that have none.
    pub is_r_one: bool,
    /// How many backups to keep, counting the new one. `None` deletes nothing, and nor does a backup with r=one.
    pub keep: Option<NonZeroUsize>,
    /// How long to keep retrying when keys cannot be read.
    pub patience: Duration,
}

/// Why a backup file was not completed.
#[derive(Debug, thiserror::Error)]
enum NotWritten {
    #[error("no backup was made: cannot write {}: {}", .0.display(), .1)]
    Disk(PathBuf, io::Error),
    #[error(transparent)]
    Other(#[from] Error),
}

impl NotWritten {
    fn is_disk_full(&self) -> bool {
        matches!(self, NotWritten::Disk(_, error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
    }
}

impl BackupOptions {
    /// Takes a backup.
    pub fn run(&self, client: &Client, progress: &dyn Progress) -> Result<Backup, Error> {
        let topology = block_on(client.topology()).map_err(Error::failed)?;
        let cluster = topology
            .cluster
            .ok_or_else(|| Error::failed("the cluster has not been bootstrapped"))?
            .to_string();
        let _lock = self.lock()?;
        let header = Header {
            format: FORMAT,
            id: format!("{:016x}", getrandom::u64().map_err(Error::failed)?),
            base: None,
            cluster,
            prefix: self.prefix.clone(),
            started_ms: topology.time.0,
            is_r_one: self.is_r_one,
        };
        let keep = self.keep.filter(|_| !self.is_r_one);
        let mut taken = self.take(client, header.clone(), progress);
        // Without the new backup, this still leaves `keep` intact ones.
        if taken.as_ref().is_err_and(NotWritten::is_disk_full)
            && let Some(keep) = keep
            && let Ok(intact) = retention::intact(&self.dir, &header, progress)
            && retention::delete_old(&self.dir, &intact, keep, progress)?
        {
            taken = self.take(client, header.clone(), progress);
        }
        let backup = taken.map_err(|error| match error.is_disk_full() {
            true => Error::Failed(format!("{error}. Free some space, or keep fewer backups with --keep")),
            false => Error::failed(error),
        })?;
        if let Some(keep) = keep {
            let intact = retention::intact(&self.dir, &header, progress)?;
            if intact.last().is_none_or(|last| last.header.id != header.id) {
                return Err(Error::Failed(format!(
                    "{} was written but cannot be read back, so it replaces no backup; check the disk",
                    backup.path.display()
                )));
            }
            retention::delete_old(&self.dir, &intact, keep, progress)
                .map_err(|error| Error::Failed(format!("backup {} was made, but {error}", backup.number)))?;
        }
        Ok(backup)
    }

    /// Writes the next backup file.
    fn take(
        &self,
        client: &Client,
        mut header: Header,
        progress: &dyn Progress,
    ) -> Result<Backup, NotWritten> {
        let directory = Directory::open(&self.dir)?;
        let base = self.base(&directory, &header.cluster, progress)?;
        header.base = base.as_ref().map(|(_, id)| id.clone());
        let number = directory.newest().unwrap_or(0) + 1;
        let path = directory.path_of(number, &header);
        let remove_partial_files = || directory.remove_partial_files(number);
        // A run that was killed may have left one, and this run leaves one if it fails.
        remove_partial_files();
        let base = || base.as_ref().map(|(number, _)| directory.chain(*number)).transpose();
        let copier =
            Copier { client, patience: self.patience, base: &base, header: &header, path: &path, progress };
        let copied = match self.is_r_one {
            true => copier.run_with_r_one(),
            false => rereads::starting_over(progress, |_| copier.run()),
        };
        let failed = |why| Error::Failed(format!("no backup was made: {why}")).into();
        let summary = copied.inspect_err(|_| remove_partial_files()).map_err(|stopped| match stopped {
            Stopped::MustStartOver(why) => failed(format!("{why}. Try again when the nodes are stable")),
            Stopped::Unread(why) => failed(why),
            Stopped::Disk(error) => NotWritten::Disk(path.clone(), error),
            Stopped::Other(error) => error.into(),
        })?;
        Ok(Backup { number, path, header, summary })
    }

    fn lock(&self) -> Result<File, Error> {
        let failed = |error| Error::Failed(format!("cannot write to {}: {error}", self.dir.display()));
        fs::create_dir_all(&self.dir).map_err(failed)?;
        let lock = File::options().create(true).append(true).open(self.dir.join(".lock")).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => Ok(lock),
            Err(TryLockError::WouldBlock) => {
                Err(Error::Failed(format!("another backup to {} is already running", self.dir.display())))
            }
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// The number and ID of the backup that an incremental one builds on, or `None` if the new backup must be full.
    fn base(
        &self,
        directory: &Directory,
        cluster: &str,
        progress: &dyn Progress,
    ) -> Result<Option<(u32, String)>, Error> {
        if self.full {
            return Ok(None);
        }
        self.check_source(directory, cluster)?;
        let Some((&newest, _)) = directory.chained().next_back().filter(|_| !self.is_r_one) else {
            return Ok(None);
        };
        let verified = directory.chain(newest).and_then(|mut chain| {
            // A later backup with r=one may be all that this directory has of the cluster.
            let is_base = chain.header.is_of(cluster, &self.prefix) && !chain.header.is_r_one;
            if chain.file_count() >= CHAIN_FILES_MAX || !is_base {
                return Ok(None);
            }
            progress.status(format!("checking backup {newest}"));
            while chain.next()?.is_some() {}
            Ok(Some((newest, chain.header.id)))
        });
        verified.or_else(|error| {
            let why = cause(&error);
            progress.note(&format!("warning: {why}; taking a full backup instead of an incremental one"));
            Ok(None)
        })
    }

    /// Fails if the newest intact file is of another cluster or prefix. A restore uses the newest backup by default,
    /// so a scheduled backup of a new, empty cluster must not become the newest.
    fn check_source(&self, directory: &Directory, cluster: &str) -> Result<(), Error> {
        for (number, path) in directory.files.iter().rev() {
            let Ok((header, reader)) = Reader::open(path) else { continue };
            if header.is_of(cluster, &self.prefix) {
                break;
            }
            if reader.check(drop).is_ok() {
                let what = if header.cluster == cluster { "prefix" } else { "cluster" };
                return Err(Error::Failed(format!(
                    "backup {number} in {} is of a different {what}: use another directory, or add --full",
                    self.dir.display()
                )));
            }
        }
        Ok(())
    }
}

/// The message of an error about a backup file, without its advice.
fn cause(error: &Error) -> String {
    error.to_string().trim_end_matches(REMEDY).trim_end_matches(['.', ' ']).to_owned()
}

/// Verifies the backups in a directory, oldest first, and passes each result to `checked`.
pub fn check(
    dir: &Path,
    progress: &dyn Progress,
    mut checked: impl FnMut(Result<Backup, Error>),
) -> Result<(), Error> {
    let directory = Directory::open(dir)?;
    directory.newest()?;
    let mut last_sound = None;
    for (number, path) in directory.files {
        checked(Reader::open(&path).and_then(|(header, reader)| {
            if header.base.is_some() && header.base != last_sound {
                return Err(Error::Failed(format!(
                    "backup {number} depends on a backup that is missing or corrupt"
                )));
            }
            let summary = reader
                .check(|records| progress.status(format!("checking backup {number}: {records} records")))?;
            if !header.is_r_one {
                last_sound = Some(header.id.clone());
            }
            Ok(Backup { number, path, header, summary })
        }));
    }
    Ok(())
}
