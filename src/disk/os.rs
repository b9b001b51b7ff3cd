//! The file system calls that differ between Linux and macOS.
//!
//! Syncing is not among them: on macOS, `File::sync_all` and `File::sync_data` use `F_FULLFSYNC`, which also
//! flushes the drive's cache.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

use std::io;
use std::path::Path;
use std::time::Duration;

use nix::time::ClockId;

#[cfg(target_os = "linux")]
pub(crate) use self::linux::*;
#[cfg(target_os = "macos")]
pub(crate) use self::macos::*;

/// The CPU time of the current thread.
pub(crate) fn thread_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from).unwrap_or_default()
}

/// The free space and inodes that an unprivileged process can use on a file system.
pub(crate) struct Available {
    pub(crate) bytes: u64,
    /// `u64::MAX` if the file system has no limit.
    pub(crate) inodes: u64,
}

pub(crate) fn available(path: &Path) -> io::Result<Available> {
    let (bytes, free_inodes, total_inodes) = free_counts(path)?;
    // Btrfs and others allocate inodes on demand, and report a total of zero.
    Ok(Available { bytes, inodes: if total_inodes == 0 { u64::MAX } else { free_inodes } })
}
