//! The calls for macOS.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::statfs::statfs;

pub(crate) const MEDIUM_ERRORS: &[Errno] = &[Errno::EIO, Errno::EDEVERR];

/// Uses `statfs`, because the counts of `statvfs` have only 32 bits on macOS.
pub(super) fn free_counts(path: &Path) -> io::Result<(u64, u64, u64)> {
    let space = statfs(path)?;
    let bytes = space.blocks_available() * u64::from(space.block_size());
    Ok((bytes, space.files_free(), space.files()))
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
