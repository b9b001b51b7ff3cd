//! `starling backup` and `starling restore`.

mod comparison;
mod directory;
mod file;
mod restore;

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use indicatif::HumanBytes;
use serde::Serialize;
use starling_client::Client;
use starling_text::{self as text, to_line};
use starling_transport::validity::format_utc;

use self::comparison::Comparison;
use self::directory::{Chain, Directory};
use self::file::{FORMAT, Header, Reader, Record, Summary, Writer};
pub(super) use self::restore::RestoreArgs;
use crate::batches::{Batches, sized};
use crate::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::lease::values::is_marked;
use crate::session::Session;
use crate::{files, output};

/// The maximum number of files in a backup chain. When it is reached, the next backup is full.
const CHAIN_FILES_MAX: usize = 30;

/// Back up a running cluster to a directory
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Reads each key from a majority of its replicas and saves all of its concurrent values, so the backup \
contains every write that had reached a majority when it started. It is not a point-in-time snapshot: keys \
are read at different times. Leases are skipped.

The first backup in a directory is full, the next 29 are incremental, and then the cycle repeats. An \
incremental backup still reads every key, but stores only the changes. A backup that fails or is killed \
does not affect earlier ones.

Examples:
  starling backup ./backups --lab ./lab
  starling backup ./users --prefix user: --full --lab ./lab
  starling backup ./backups --check")]
pub(crate) struct BackupArgs {
    /// Backup directory; created if it does not exist
    dir: PathBuf,
    /// Back up only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Take a full backup, which does not depend on earlier ones
    #[arg(long)]
    full: bool,
    /// List the existing backups and verify their checksums, instead of taking one
    #[arg(long, alias = "list", alias = "verify", conflicts_with_all = ["full", "prefix"])]
    check: bool,
    /// How long to keep retrying when keys cannot be read
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = starling_text::parse_wait)]
    patience: Duration,
    /// Print one JSON object per backup
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Serialize)]
struct BackupJson {
    number: u32,
    file: String,
    cluster: String,
    prefix: String,
    full: bool,
    started_ms: u64,
    keys: u64,
    records: u64,
    bytes: u64,
}

impl BackupArgs {
    pub(crate) fn run(self) -> CommandResult {
        if self.check {
            return self.check();
        }
        let session = Session::connect(&self.connection)?;
        let topology = block_on(session.client().topology()).map_err(Failure::failed)?;
        let cluster = topology
            .cluster
            .ok_or_else(|| Failure::failed("the cluster has not been bootstrapped"))?
            .to_string();
        let _lock = self.lock()?;
        let directory = Directory::open(&self.dir)?;
        let base = self.base(&directory, &cluster)?;
        let header = Header {
            format: FORMAT,
            id: format!("{:016x}", getrandom::u64().map_err(Failure::failed)?),
            base: base.as_ref().map(|base| base.header.id.clone()),
            cluster,
            prefix: self.prefix.clone(),
            started_ms: topology.time.0,
        };
        let number = directory.newest().unwrap_or(0) + 1;
        let path = directory.path_of(number, base.is_none());
        let copied = self.copy(session.client(), base, &header, &path);
        for is_full in [true, false] {
            // Remove partial files left by this run, if it failed, or by an earlier run that was killed.
            let _ = fs::remove_file(files::partial(&directory.path_of(number, is_full)));
        }
        self.show(number, &path, &header, &copied?);
        Ok(())
    }

    fn lock(&self) -> Result<File, Failure> {
        let failed = |error| Failure::Failed(format!("cannot write to {}: {error}", self.dir.display()));
        fs::create_dir_all(&self.dir).map_err(failed)?;
        let lock = File::options().create(true).append(true).open(self.dir.join(".lock")).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => Ok(lock),
            Err(TryLockError::WouldBlock) => {
                Err(Failure::Failed(format!("another backup to {} is already running", self.dir.display())))
            }
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// The base for an incremental backup, or `None` if the new backup must be full.
    fn base(&self, directory: &Directory, cluster: &str) -> Result<Option<Chain>, Failure> {
        let Some(newest) = directory.newest().ok().filter(|_| !self.full) else { return Ok(None) };
        let chain = directory.chain(newest)?;
        // Without this check, a scheduled backup of a new, empty cluster would become the default for
        // restores.
        if chain.header.cluster != cluster || chain.header.prefix != self.prefix {
            let what = if chain.header.cluster == cluster { "prefix" } else { "cluster" };
            return Err(Failure::Failed(format!(
                "backup {newest} in {} is of a different {what}: use another directory, or add --full",
                self.dir.display()
            )));
        }
        Ok(Some(chain).filter(|chain| chain.file_count() < CHAIN_FILES_MAX))
    }

    fn copy(
        &self,
        client: &Client,
        base: Option<Chain>,
        header: &Header,
        path: &Path,
    ) -> Result<Summary, Failure> {
        let failed = |error| Failure::Failed(format!("cannot write {}: {error}", path.display()));
        let mut writer = Writer::create(path, header).map_err(failed)?;
        let mut comparison = Comparison::new(client, &self.prefix, self.patience, base);
        let (mut progress, mut batches, mut keys) = (Progress::new(), Batches::new(client), 0);
        while let Some(pairs) = comparison.next_batch()? {
            for (pair, reading) in
                batches.results(&pairs, |pair| sized(client.get(&pair.key).deadline(self.patience)))
            {
                let unread = |error| {
                    format!("no backup was made: cannot read key {}: {error}", text::shown(&pair.key, false))
                };
                let mut record = Record::from(&reading.map_err(unread).map_err(Failure::Failed)?);
                record.values.retain(|(value, _)| !is_marked(value));
                let present = Some(&record).filter(|record| !record.values.is_empty());
                keys += u64::from(present.is_some());
                if present != pair.saved.as_ref() {
                    writer.push(&record).map_err(failed)?;
                }
            }
            progress.show(format!("{keys} keys read"));
        }
        writer.finish(keys).map_err(failed)
    }

    fn check(&self) -> CommandResult {
        let directory = Directory::open(&self.dir)?;
        directory.newest()?;
        let (mut result, mut last_sound) = (Ok(()), None);
        for (number, path) in &directory.files {
            let mut progress = Progress::new();
            progress.show(format!("checking backup {number}"));
            let checked = Reader::open(path).and_then(|(header, reader)| {
                if header.base.is_some() && header.base != last_sound {
                    return Err(Failure::Failed(format!(
                        "backup {number} depends on a backup that is missing or corrupt"
                    )));
                }
                Ok((header, reader.check()?))
            });
            drop(progress);
            match checked {
                Ok((header, summary)) => {
                    self.show(*number, path, &header, &summary);
                    last_sound = Some(header.id);
                }
                Err(failure) => {
                    failure.report();
                    result = Err(Failure::AlreadyReported);
                }
            }
        }
        result
    }

    fn show(&self, number: u32, path: &Path, header: &Header, &Summary { keys, records, .. }: &Summary) {
        let (full, started_ms) = (header.base.is_none(), header.started_ms);
        let bytes = path.metadata().map_or(0, |about| about.len());
        if self.json {
            let (file, Header { cluster, prefix, .. }) = (path.display().to_string(), header.clone());
            return output::line(&to_line(&BackupJson {
                number,
                file,
                cluster,
                prefix,
                full,
                started_ms,
                keys,
                records,
                bytes,
            }));
        }
        let kind = if full { "full".to_owned() } else { format!("incremental, {records} changed") };
        output::line(&format!("{}: {keys} keys; {kind}, {}", title(number, header), HumanBytes(bytes)));
    }
}

fn title(number: u32, header: &Header) -> String {
    let part = if header.prefix.is_empty() { String::new() } else { format!(", prefix {:?}", header.prefix) };
    format!("backup {number} of {}{part}", format_utc((header.started_ms / 1_000) as i64))
}

/// Shows a spinner on a terminal, and otherwise prints a line every ten seconds.
struct Progress {
    spinner: indicatif::ProgressBar,
    printed_at: Instant,
}

impl Progress {
    fn new() -> Progress {
        Progress { spinner: output::spinner(""), printed_at: Instant::now() }
    }

    fn show(&mut self, message: String) {
        if self.spinner.is_hidden() && self.printed_at.elapsed() > Duration::from_secs(10) {
            self.printed_at = Instant::now();
            eprintln!("{message}");
        }
        self.spinner.set_message(message);
    }
}
