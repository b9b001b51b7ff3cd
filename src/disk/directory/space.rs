//! Monitors the free space and the free inodes of the data directory's file system, and decides when writes
//! are refused.

use std::path::Path;
use std::time::{Duration, Instant};

use starling_core::causality::Refusal;

use crate::options::DiskOptions;
use crate::os;

/// Minimum interval between two queries of the free space.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How many bytes of free disk space are needed for each byte that has not been flushed to the store yet.
const FLUSH_SPACE_FACTOR: u64 = 8;

/// How many bytes of disk space a byte of the memtable usually takes once it is flushed.
const MEMTABLE_SPACE_FACTOR: u64 = 2;

/// This much unflushed data is always allowed, because flushing it fits in the disk space that the free-space
/// floor reserves.
const DEFERRED_BYTES_MIN: u64 = 16 << 20;

/// Writes are refused when the file system has fewer free inodes than this. These last inodes are reserved
/// for log segments, sled's snapshots and the files needed to restart.
const INODE_FLOOR: u64 = 32;

/// The result of the last query of the file system's free space.
pub(crate) struct FreeSpace {
    /// `u64::MAX` before the first successful query.
    free_bytes: u64,
    free_inodes: u64,
    /// Why writes are refused, if they are.
    refusal: Option<Refusal>,
    checked_at: Instant,
}

impl FreeSpace {
    /// Assumes unlimited space until the first check.
    pub(crate) fn new(now: Instant) -> FreeSpace {
        FreeSpace { free_bytes: u64::MAX, free_inodes: u64::MAX, refusal: None, checked_at: now }
    }

    /// Whether it is time to [`check`](FreeSpace::check) again.
    pub(crate) fn is_due(&self) -> bool {
        self.checked_at.elapsed() >= CHECK_INTERVAL
    }

    /// Queries the free space. Logs when the node starts refusing writes and when it accepts them again.
    pub(crate) fn check(&mut self, data: &Path, memtable_bytes: u64, options: &DiskOptions) {
        self.checked_at = Instant::now();
        let space = match os::available(data) {
            Ok(space) => space,
            // In this case, only a failed write will reveal a full disk.
            Err(error) => return tracing::warn!(%error, "cannot check free disk space"),
        };
        self.free_bytes = space.bytes;
        self.free_inodes = space.inodes;
        // Reserve space for the memtable. Otherwise its flush would take the free space far below the floor, and
        // deletes would have to free that much more before writes resume.
        let promised_bytes = MEMTABLE_SPACE_FACTOR * memtable_bytes.min(DEFERRED_BYTES_MIN);
        let (free_bytes, floor_bytes) =
            (self.free_bytes.saturating_sub(promised_bytes), options.free_space_floor);
        let refusal = if free_bytes < floor_bytes {
            Some(Refusal::DiskFull { free_bytes, floor_bytes })
        } else {
            (self.free_inodes < INODE_FLOOR).then_some(Refusal::OutOfInodes(self.free_inodes))
        };
        match (std::mem::replace(&mut self.refusal, refusal), refusal) {
            (None, Some(refusal)) => tracing::warn!(data = %data.display(), "the node is full: {refusal}"),
            (Some(_), None) => {
                tracing::info!(free_mib = free_bytes >> 20, "the disk has space again; accepting writes")
            }
            _ => {}
        }
    }

    /// Whether the node is short of space or inodes, and refuses writes.
    pub(crate) fn is_below_floor(&self) -> bool {
        self.refusal.is_some()
    }

    /// Whether the node refuses writes, or may do so after a few more seconds of them.
    pub(crate) fn is_nearly_full(&self, options: &DiskOptions) -> bool {
        self.is_below_floor() || self.deferred_bytes_max(options) == DEFERRED_BYTES_MIN
    }

    /// Why writes are refused, if they are.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    /// The free bytes that a compaction can count on. A compaction creates files, so this is zero if inodes
    /// have run out.
    pub(crate) fn room_for_compaction(&self, options: &DiskOptions) -> u64 {
        if self.free_inodes < INODE_FLOOR {
            0
        } else {
            self.free_bytes.saturating_sub(options.free_space_reserve())
        }
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.free_bytes
    }

    /// How much unflushed data may build up in the memtable or the log. Flushing that data needs several
    /// times its size in disk space. The flush must still fit if writes have meanwhile brought the free space
    /// down to `free_space_floor`.
    pub(crate) fn deferred_bytes_max(&self, options: &DiskOptions) -> u64 {
        (self.free_bytes.saturating_sub(options.free_space_floor) / FLUSH_SPACE_FACTOR)
            .max(DEFERRED_BYTES_MIN)
    }
}
