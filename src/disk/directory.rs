//! A node's data directory: its lock, its format, and the marker left by a disk failure.
//!
//! ```text
//! DIR/lock     held by the process using the directory
//! DIR/format   the directory's format version and the log id
//! DIR/log/     the write-ahead log
//! DIR/store/   the first store; a salvage or migration replaces it with `store-2` and so on (see `stores`)
//! DIR/current  which store is in use
//! DIR/cluster  the name of the cluster that the data belongs to (`starling_server::cluster_name`)
//! DIR/failed   left by a disk failure: the page cache may hold data that never reached the disk
//! DIR/peer.*   the settings and credentials of a peer, with `ca.pem` and `client.toml` (`starling_node::peer`)
//! DIR/reset    the secret for resetting connections to the previous process (`starling_server::reset_secret`)
//! ```

pub(crate) mod space;
pub(crate) mod stores;

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use starling_storage::log::LogId;
use xxhash_rust::xxh3::xxh3_64;

use self::stores::CORRUPT_PREFIX;
use crate::error::OpenError;
use crate::files::{private, replace_file, sync_folder};
use crate::format::{FORMAT, SUPPORTED_FORMATS};

/// How long startup waits for another process to release the directory.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a failing node waits for its failure marker to be written.
const MARKER_TIMEOUT: Duration = Duration::from_secs(1);

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// A read, write or sync failed.
    Disk,
    /// The store is inconsistent, or contains an unreadable record.
    Store,
}

impl Failure {
    fn as_str(self) -> &'static str {
        match self {
            Failure::Disk => "disk",
            Failure::Store => "store",
        }
    }
}

/// A data directory, locked by this process.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    pub(super) log: LogId,
    pub(super) format: u32,
    /// The lock is held while this file is open, and released when the process exits.
    _lock: File,
}

impl Directory {
    /// Locks the directory, and creates it if it does not exist.
    pub(super) fn open(path: &Path) -> Result<Directory, OpenError> {
        let lock = lock_directory(path)?;
        let (format, log) = read_format(path)?;
        Ok(Directory { path: path.to_owned(), log, format, _lock: lock })
    }

    /// Durably upgrades the directory to the current format, after which earlier releases refuse to open it.
    pub(super) fn raise_format(&mut self) -> Result<(), OpenError> {
        if self.format < FORMAT {
            write_format(&self.path, FORMAT, self.log).map_err(OpenError::io("write to", &self.path))?;
            self.format = FORMAT;
        }
        Ok(())
    }

    /// Leaves a failure marker for the next start. The write runs on its own thread because the disk may
    /// hang. If the write fails there is no marker, but then the next start cannot write to the disk either.
    pub(super) fn record_failure(&self, failure: Failure) {
        let note = self.failure_file();
        let (sender, finished) = std::sync::mpsc::channel();
        thread::spawn(move || {
            if let Err(error) = fs::write(note, failure.as_str()) {
                tracing::warn!(%error, "cannot record the disk failure for the next start");
            }
            let _ = sender.send(());
        });
        // Wait for the write, because the process is about to exit.
        let _ = finished.recv_timeout(MARKER_TIMEOUT);
    }

    /// The failure recorded by the last run. The marker warns that the page cache may hold data that never
    /// reached the disk. It is not synced: a reboot may lose it, but a reboot also clears the page cache.
    pub(super) fn last_failure(&self) -> Option<Failure> {
        let as_str = fs::read_to_string(self.failure_file()).ok()?;
        Some(if as_str == Failure::Store.as_str() { Failure::Store } else { Failure::Disk })
    }

    /// Removes the marker once the failure has been handled.
    pub(super) fn clear_failure(&self) {
        let _ = fs::remove_file(self.failure_file());
    }

    fn failure_file(&self) -> PathBuf {
        self.path.join("failed")
    }

    pub(super) fn log_folder(&self) -> PathBuf {
        self.path.join("log")
    }
}

/// Locks a data directory until the file is closed, and creates the directory if it does not exist. From then
/// on, only its owner can read it.
pub fn lock_directory(path: &Path) -> Result<File, OpenError> {
    if path.exists() && !path.is_dir() {
        return Err(OpenError::NotADirectory(path.to_owned()));
    }
    private::create_dir(path).map_err(OpenError::io("create", path))?;
    if !path.join("format").exists() {
        check_no_foreign_files(path)?;
    }
    if let Err(error) = make_private(path) {
        tracing::warn!(path = %path.display(), %error, "cannot make the data directory private to its owner");
    }
    let lock_path = path.join("lock");
    let lock = private::file().create(true).open(&lock_path);
    let lock = lock.map_err(OpenError::io("open", &lock_path))?;
    let started = Instant::now();
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(lock),
            // Retry, because the lock may be released soon. A killed process may not have exited yet, and
            // a child process holds its parent's lock between fork and exec.
            Err(TryLockError::WouldBlock) if started.elapsed() < LOCK_TIMEOUT => {
                thread::sleep(LOCK_RETRY_INTERVAL)
            }
            Err(TryLockError::WouldBlock) => return Err(OpenError::InUse(path.to_owned())),
            Err(TryLockError::Error(source)) => return Err(OpenError::io("lock", &lock_path)(source)),
        }
    }
}

/// Tightens the node's files as well as the directory, which may be a mount point that belongs to another user.
fn make_private(folder: &Path) -> io::Result<()> {
    private::tighten(folder)?;
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if is_node_file(&name) || name.starts_with(LOST_FOLDER_PREFIX) {
            private::tighten(&folder.join(name))?;
        }
    }
    Ok(())
}

fn read_format(folder: &Path) -> Result<(u32, LogId), OpenError> {
    let path = folder.join("format");
    let another = |found: String| OpenError::AnotherFormat { path: folder.to_owned(), found };
    match fs::read_to_string(&path) {
        Ok(text) => {
            let mut words = text.split_whitespace();
            let found = match (words.next(), words.next()) {
                (Some("starling-data"), Some(format)) => format.to_owned(),
                _ => return Err(another("unknown".to_owned())),
            };
            let log = words.next().and_then(|id| u64::from_str_radix(id, 16).ok());
            let Some(format) = found.parse().ok().filter(|format| SUPPORTED_FORMATS.contains(format)) else {
                return Err(another(found));
            };
            let Some(log) = log else { return Err(OpenError::CorruptFile(path)) };
            // With the wrong log id, the whole log would look empty. Directories created by early versions
            // have no checksum here.
            match words.next() {
                Some(sum) if sum != checksum(log) => Err(OpenError::CorruptFile(path)),
                _ => Ok((format, LogId(log))),
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // Without the log id, the log's checksums cannot be verified.
            if folder.join("log").exists() || folder.join("store").exists() {
                return Err(another("unknown (the `format` file is missing)".to_owned()));
            }
            let new = getrandom::u64().map_err(|error| io::Error::other(error.to_string()));
            let written =
                new.and_then(|id| write_format(folder, FORMAT, LogId(id)).map(|()| (FORMAT, LogId(id))));
            written.map_err(OpenError::io("write", &path))
        }
        Err(source) => Err(OpenError::io("read", &path)(source)),
    }
}

/// The name prefix of the subdirectories that a recovery moves old data into.
pub const LOST_FOLDER_PREFIX: &str = "lost-";

/// Whether `name` is a file or directory that a node creates in its data directory.
#[must_use]
pub fn is_node_file(name: &str) -> bool {
    let ours = ["lock", "format", "log", "large", "store", "current", "cluster", "reset", "failed"];
    ours.contains(&name.trim_end_matches(".new"))
        || name.starts_with("store-")
        || name.starts_with(CORRUPT_PREFIX)
}

/// Whether a new node's directory may already contain this file. Allowed are leftovers from an interrupted
/// first start, data moved aside by a recovery, and files that operators keep there, such as certificates.
fn is_allowed_in_new_directory(name: &str) -> bool {
    let allowed_endings = [".pem", ".crt", ".key", ".toml", ".log"];
    is_node_file(name)
        || name.starts_with(LOST_FOLDER_PREFIX)
        || name == "lost+found"
        || name.starts_with('.')
        || allowed_endings.iter().any(|ending| name.ends_with(ending))
}

/// Refuses to create a node's data in a directory that is used for something else, such as a home directory
/// or another program's data.
fn check_no_foreign_files(folder: &Path) -> Result<(), OpenError> {
    let failed = OpenError::io("list", folder);
    let mut others = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
        if !is_allowed_in_new_directory(&name) {
            others.push(name);
        }
    }
    if others.is_empty() {
        return Ok(());
    }
    others.sort();
    let count = others.len();
    others.truncate(3);
    if count > others.len() {
        others.push("...".to_owned());
    }
    Err(OpenError::Occupied { path: folder.to_owned(), others: others.join(", ") })
}

fn checksum(log: u64) -> String {
    format!("{:016x}", xxh3_64(&log.to_le_bytes()))
}

fn write_format(folder: &Path, format: u32, LogId(log): LogId) -> io::Result<()> {
    replace_file(&folder.join("format"), &format!("starling-data {format} {log:016x} {}\n", checksum(log)))?;
    // Parent directories may be new too. Errors are ignored: a parent that we cannot open belongs to another
    // user, so we did not create it.
    for above in fs::canonicalize(folder)?.ancestors().skip(1) {
        let _ = sync_folder(above);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn opening_tightens_the_nodes_files_but_not_a_shared_or_foreign_directory() {
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        let set = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        for (before, after) in [(0o755, 0o700), (0o1777, 0o1777)] {
            let folder = tempfile::tempdir().unwrap();
            let (data, log) = (folder.path(), folder.path().join("log"));
            fs::create_dir(&log).unwrap();
            set(&log, 0o755);
            set(data, before);
            fs::write(data.join("thesis"), "").unwrap();
            assert!(lock_directory(data).is_err());
            assert_eq!((mode(data), mode(&log)), (before, 0o755));
            fs::remove_file(data.join("thesis")).unwrap();
            lock_directory(data).unwrap();
            assert_eq!((mode(data), mode(&log)), (after, 0o700));
        }
    }

    #[test]
    fn directory_is_locked_by_one_process_and_keeps_its_log_id() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a/b");
        let directory = Directory::open(&path).unwrap();
        assert!(matches!(Directory::open(&path), Err(OpenError::InUse(used)) if used == path));
        let log = directory.log;
        drop(directory);
        assert_eq!(Directory::open(&path).unwrap().log, log);
    }

    #[test]
    fn hung_marker_write_does_not_block_the_exit() {
        let folder = tempfile::tempdir().unwrap();
        let directory = Directory::open(folder.path()).unwrap();
        // Writing to a FIFO blocks until it has a reader.
        let marker = directory.failure_file();
        nix::unistd::mkfifo(&marker, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let (sender, returned) = std::sync::mpsc::channel();
        thread::spawn(move || {
            directory.record_failure(Failure::Disk);
            sender.send(()).unwrap();
        });
        returned.recv_timeout(Duration::from_secs(60)).expect("still waiting for the write");
        assert_eq!(fs::read_to_string(marker).unwrap(), "disk");
    }

    #[test]
    fn format_is_raised_only_on_request() {
        let folder = tempfile::tempdir().unwrap();
        write_format(folder.path(), 8, LogId(5)).unwrap();
        let mut directory = Directory::open(folder.path()).unwrap();
        assert_eq!(read_format(folder.path()).unwrap(), (8, LogId(5)));
        directory.raise_format().unwrap();
        assert_eq!(read_format(folder.path()).unwrap(), (FORMAT, LogId(5)));
    }

    #[test]
    fn flipped_bit_never_yields_another_log_id() {
        let folder = tempfile::tempdir().unwrap();
        let log = Directory::open(folder.path()).unwrap().log;
        let path = folder.path().join("format");
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                fs::write(&path, &bad).unwrap();
                if let Ok((_, found)) = read_format(folder.path()) {
                    assert_eq!(found, log, "byte {at}, bit {bit}");
                }
            }
        }
    }

    #[test]
    fn open_refuses_a_directory_with_foreign_files() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["lost+found", "node.toml", "node.pem", ".hidden"] {
            fs::write(folder.path().join(name), "x").unwrap();
        }
        drop(Directory::open(folder.path()).unwrap());
        fs::remove_file(folder.path().join("format")).unwrap();
        for name in ["Documents", "a", "b", "c"] {
            fs::write(folder.path().join(name), "x").unwrap();
        }
        let error = Directory::open(folder.path()).unwrap_err().to_string();
        assert!(error.contains("other files (Documents, a, b, ...)"), "{error}");
        fs::remove_file(folder.path().join("lock")).unwrap();
        Directory::open(folder.path()).unwrap_err();
        assert!(!folder.path().join("lock").exists() && !folder.path().join("format").exists());
    }

    #[test]
    fn unusable_directories_are_reported_with_the_cause() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        fs::write(&file, "x").unwrap();
        assert!(matches!(Directory::open(&file), Err(OpenError::NotADirectory(_))));
        fs::remove_file(&file).unwrap();
        let newer = format!("starling-data {} 00\n", FORMAT + 1);
        for (text, is_another) in [
            (newer.as_str(), true),
            ("starling-data 0 00\n", true),
            ("starling-data 7 00\n", true),
            ("starling-data 9 00\n", true),
            ("starling-data 12 00\n", true),
            ("", true),
            ("else 1 00\n", true),
            ("starling-data 1\n", false),
            ("starling-data 1 not-hex\n", false),
            ("starling-data 1 00 00\n", false),
        ] {
            fs::write(folder.path().join("format"), text).unwrap();
            let error = Directory::open(folder.path()).unwrap_err();
            assert_eq!(matches!(error, OpenError::AnotherFormat { .. }), is_another, "{text:?}: {error}");
            assert_eq!(matches!(error, OpenError::CorruptFile(_)), !is_another, "{text:?}: {error}");
        }
        fs::remove_file(folder.path().join("format")).unwrap();
        fs::create_dir(folder.path().join("log")).unwrap();
        assert!(matches!(Directory::open(folder.path()), Err(OpenError::AnotherFormat { .. })));
    }
}
