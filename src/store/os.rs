//! The file system calls that differ between Linux and macOS.
//!
//! Syncing is not among them: on macOS, `File::sync_all` and `File::sync_data` use `F_FULLFSYNC`, which also
//! flushes the drive's cache.

pub(super) use self::imp::*;

/// The free space and inodes that an unprivileged process can use on a file system.
pub(super) struct Available {
    pub(super) bytes: u64,
    /// `u64::MAX` if the file system has no limit.
    pub(super) inodes: u64,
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
    use std::io;
    use std::ops::Range;
    use std::path::Path;

    use nix::errno::Errno;
    use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, PosixFadviseAdvice, fallocate, fcntl, posix_fadvise};
    use nix::sys::statvfs::statvfs;

    use super::Available;

    /// The errors that indicate a failing disk or a corrupt file system.
    pub(crate) const MEDIUM_ERRORS: &[Errno] = &[Errno::EIO, Errno::EUCLEAN, Errno::EBADMSG];

    pub(crate) fn available(path: &Path) -> io::Result<Available> {
        let space = statvfs(path)?;
        let bytes = space.blocks_available() * space.fragment_size();
        Ok(Available::new(bytes, space.files_available(), space.files()))
    }

    /// Turns direct I/O on or off. Fails if the file system does not support it.
    pub(crate) fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
        fcntl(file, FcntlArg::F_SETFL(if is_direct { OFlag::O_DIRECT } else { OFlag::empty() }))?;
        Ok(())
    }

    /// Starts writing the file to disk without waiting, so that several syncs can share one journal commit.
    pub(crate) fn start_writeback(file: &File) {
        let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    }

    /// Deallocates a range of whole file system blocks. The file keeps its length.
    pub(crate) fn punch_hole(file: &File, range: Range<u64>) -> io::Result<()> {
        let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        Ok(fallocate(file, mode, range.start.cast_signed(), (range.end - range.start).cast_signed())?)
    }
}

#[cfg(target_os = "macos")]
mod imp {
    use std::fs::File;
    use std::io;
    use std::ops::Range;
    use std::path::Path;

    use drill_press::{ScanError, SparseFile};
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

    /// macOS has no `O_DIRECT`, so the log goes through the page cache.
    pub(crate) fn set_direct(_: &File, _: bool) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Does nothing, because macOS has no hint that starts writeback.
    pub(crate) fn start_writeback(_: &File) {}

    /// Calls `fcntl(F_PUNCHHOLE)`, which nix does not wrap.
    pub(crate) fn punch_hole(file: &File, range: Range<u64>) -> io::Result<()> {
        file.drill_hole(range.start, range.end).map_err(|error| match error {
            ScanError::IO(error) => error,
            other => io::Error::other(other),
        })
    }
}
