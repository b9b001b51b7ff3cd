//! The errors of opening a disk, and of a disk that is open.

use std::io;
use std::path::{Path, PathBuf};

use starling_storage::engine::RecoverError;
use starling_storage::log::Untrusted;
use starling_storage::store::StoreError;
use thiserror::Error;

use crate::format::FORMAT;
use crate::os::MEDIUM_ERRORS;

/// The advice in errors about a directory that cannot be trusted.
const RECOVERY_ADVICE: &str = "Treat it as a lost disk: start the node with --recover to rebuild it from \
     the other replicas under the same name";

/// Why a data directory cannot be used. Its log was not changed, unless the message says that a write failed.
#[derive(Debug, Error)]
pub enum OpenError {
    #[error("{} is not a directory", .0.display())]
    NotADirectory(PathBuf),
    /// The directory contains files that do not belong to a node.
    #[error(
        "{} is not a data directory and contains other files ({others}); use an empty directory, or one that \
         does not exist yet",
        path.display()
    )]
    Occupied {
        path: PathBuf,
        /// A few of those files.
        others: String,
    },
    #[error("the data directory {} is in use by another process", .0.display())]
    InUse(PathBuf),
    #[error(
        "the data directory {} has format {found}, which this binary cannot open (it writes format {FORMAT}). \
         Nothing was changed. Use the version of starling that wrote it",
        path.display()
    )]
    AnotherFormat { path: PathBuf, found: String },
    /// The directory's contents are inconsistent.
    #[error("the data directory can no longer be trusted: {0}. {RECOVERY_ADVICE}")]
    Untrusted(#[from] Untrusted),
    /// The `format` or `current` file is corrupt.
    #[error("the data directory can no longer be trusted: the file {} is corrupt. {RECOVERY_ADVICE}", .0.display())]
    CorruptFile(PathBuf),
    #[error("cannot open the store in the data directory: {0}. {RECOVERY_ADVICE}")]
    Store(#[from] StoreError),
    /// The disk or its file system reported an error.
    #[error(
        "cannot {doing} {}: {source}. The data was not changed. If the disk recovers, restart the node; \
         otherwise treat it as a lost disk, and use --recover to rebuild the node from the other replicas \
         under the same name",
        path.display()
    )]
    DiskFault { doing: &'static str, path: PathBuf, source: io::Error },
    /// The store is corrupt, and there is not enough space to salvage it.
    #[error(
        "the store {} is corrupt. Salvaging it needs up to {needed} bytes of free disk space, but only \
         {free} are available: free some space and restart the node. Alternatively, if the other replicas \
         have the data, delete the data directory and use --recover to rebuild the node from them under the \
         same name",
        path.display()
    )]
    NoRoomToRepair {
        path: PathBuf,
        /// The maximum size of the salvaged copy in bytes.
        needed: u64,
        /// Free bytes on the file system.
        free: u64,
    },
    /// There is not enough space to migrate a store of an earlier format.
    #[error(
        "migrating the data directory {} to format {FORMAT} needs {} MiB of free disk space, but only {} MiB \
         are available. The data is intact: free some space and restart the node. Alternatively, if the other \
         replicas have the data, delete the data directory and use --recover to rebuild the node from them \
         under the same name",
        path.display(), needed.div_ceil(1 << 20), free >> 20
    )]
    NoRoomToMigrate { path: PathBuf, needed: u64, free: u64 },
    /// A migration could not read or write a file.
    #[error(
        "cannot migrate the data directory: {0}. The data is intact; restart the node to resume the migration"
    )]
    MigrationFailed(String),
    /// The node was asked to stop during a migration or a salvage.
    #[error("interrupted while building a new store; the next start will finish it")]
    Interrupted,
    /// See `sled::durability`.
    #[error(
        "cannot open a data directory from a shared library: Starling's replacement for sync_file_range has no \
         effect there, so a power cut could destroy stored data. Link the node into an executable"
    )]
    NotDurable,
    #[error(
        "there is no space left on the disk of {}, or it is out of inodes (see `df` and `df -i`). The data \
         is intact; free some space and restart the node",
        .0.display()
    )]
    NoSpace(PathBuf),
    /// Any other OS error.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
}

impl OpenError {
    /// A function for `map_err` that classifies an OS error.
    pub(crate) fn io(doing: &'static str, path: &Path) -> impl Fn(io::Error) -> OpenError + Copy {
        move |source| match path.to_owned() {
            path if is_out_of_space(&source) => OpenError::NoSpace(path),
            path if is_medium_error(&source) => OpenError::DiskFault { doing, path, source },
            path => OpenError::Io { doing, path, source },
        }
    }
}

/// Whether the disk is full, or the user's quota is exhausted.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether the error indicates a failing disk or a corrupt file system.
fn is_medium_error(error: &io::Error) -> bool {
    MEDIUM_ERRORS.iter().any(|errno| error.raw_os_error() == Some(*errno as i32))
}

impl From<RecoverError> for OpenError {
    fn from(error: RecoverError) -> OpenError {
        match error {
            RecoverError::Untrusted(error) => error.into(),
            RecoverError::Store(error) => error.into(),
        }
    }
}

/// The disk has failed and the node must stop. Entries that were not reported durable may or may not be on
/// disk.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("this node's disk has failed: {0}")]
pub struct Poisoned(pub String);

#[derive(Debug, PartialEq, Eq, Error)]
#[error("a block of headers is corrupt or missing")]
pub(crate) struct CorruptBlock;
