//! The calls for Linux.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, PosixFadviseAdvice, fcntl, posix_fadvise};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::statvfs::statvfs;
use rustix::io::{ReadWriteFlags, preadv2};

/// The errors that indicate a failing disk or a corrupt file system.
pub(crate) const MEDIUM_ERRORS: &[Errno] = &[Errno::EIO, Errno::EUCLEAN, Errno::EBADMSG];

/// The free bytes, the free inodes and the total inodes of a file system.
pub(super) fn free_counts(path: &Path) -> io::Result<(u64, u64, u64)> {
    let space = statvfs(path)?;
    let bytes = space.blocks_available() * space.fragment_size();
    Ok((bytes, space.files_available(), space.files()))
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
