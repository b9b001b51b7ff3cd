//! The file system calls that differ between Linux and macOS.
//!
//! Syncing is not among them: on macOS, `File::sync_all` and `File::sync_data` use `F_FULLFSYNC`, which also
//! flushes the drive's cache.

use std::time::Duration;

use nix::time::ClockId;

pub(crate) use self::imp::*;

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

impl Available {
    fn new(bytes: u64, free_inodes: u64, total_inodes: u64) -> Available {
        // Btrfs and others allocate inodes on demand, and report a total of zero.
        Available { bytes, inodes: if total_inodes == 0 { u64::MAX } else { free_inodes } }
    }
}

#[cfg(target_os = "linux")]
mod imp {
    use std::fs::File;
    use std::io::{self, IoSliceMut};
    use std::path::Path;

    use nix::errno::Errno;
    use nix::fcntl::{FcntlArg, OFlag, PosixFadviseAdvice, fcntl, posix_fadvise};
    use nix::sys::resource::{UsageWho, getrusage};
    use nix::sys::statvfs::statvfs;
    use rustix::io::{ReadWriteFlags, preadv2};

    use super::Available;

    /// The errors that indicate a failing disk or a corrupt file system.
    pub(crate) const MEDIUM_ERRORS: &[Errno] = &[Errno::EIO, Errno::EUCLEAN, Errno::EBADMSG];

    pub(crate) fn available(path: &Path) -> io::Result<Available> {
        let space = statvfs(path)?;
        let bytes = space.blocks_available() * space.fragment_size();
        Ok(Available::new(bytes, space.files_available(), space.files()))
    }

    /// Starts reading a range into the page cache, without waiting for it.
    pub(crate) fn start_reading(file: &File, offset: u32, length: u32) {
        let _ = posix_fadvise(file, offset.into(), length.into(), PosixFadviseAdvice::POSIX_FADV_WILLNEED);
    }

    /// Fills the buffer if that needs no wait for the disk. Returns `false` otherwise, after any error, and on file
    /// systems that cannot tell.
    pub(crate) fn read_if_cached(file: &File, buffer: &mut [u8], offset: u32) -> bool {
        let length = buffer.len();
        preadv2(file, &mut [IoSliceMut::new(buffer)], offset.into(), ReadWriteFlags::NOWAIT) == Ok(length)
    }

    /// How often the calling thread has had to wait, for example for the disk.
    pub(crate) fn thread_waits() -> Option<std::ffi::c_long> {
        getrusage(UsageWho::RUSAGE_THREAD).ok().map(|usage| usage.voluntary_context_switches())
    }

    /// Turns direct I/O on or off. Fails if the file system does not support it.
    pub(crate) fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
        fcntl(file, FcntlArg::F_SETFL(if is_direct { OFlag::O_DIRECT } else { OFlag::empty() }))?;
        Ok(())
    }
}

#[cfg(target_os = "macos")]
mod imp {
    use std::fs::File;
    use std::io;
    use std::path::Path;

    use nix::errno::Errno;
    use nix::sys::statfs::statfs;

    use super::Available;

    pub(crate) const MEDIUM_ERRORS: &[Errno] = &[Errno::EIO, Errno::EDEVERR];

    /// Uses `statfs`, because the counts of `statvfs` have only 32 bits on macOS.
    pub(crate) fn available(path: &Path) -> io::Result<Available> {
        let space = statfs(path)?;
        let bytes = space.blocks_available() * u64::from(space.block_size());
        Ok(Available::new(bytes, space.files_free(), space.files()))
    }

    /// Does nothing, because macOS has no `posix_fadvise`.
    pub(crate) fn start_reading(_: &File, _offset: u32, _length: u32) {}

    /// Always fails, because macOS has no `RWF_NOWAIT`.
    pub(crate) fn read_if_cached(_: &File, _buffer: &mut [u8], _offset: u32) -> bool {
        false
    }

    /// Unknown, because macOS has no `RUSAGE_THREAD`.
    pub(crate) fn thread_waits() -> Option<std::ffi::c_long> {
        None
    }

    /// macOS has no `O_DIRECT`, so the log goes through the page cache.
    pub(crate) fn set_direct(_: &File, _: bool) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
