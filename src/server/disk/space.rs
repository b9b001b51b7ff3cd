//! Monitors the free space of the file system with the data directory. Below a limit, writes are refused.

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::statvfs::statvfs;

use super::DiskOptions;
use crate::protocol::causality::Refusal;

/// Minimum interval between two queries of the free space.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Free space that is kept for each byte that waits for the store.
const FLUSH_SPACE_FACTOR: u64 = 8;

/// This many bytes may always wait for the store: the space below the limit has room for them.
const DEFERRED_BYTES_MIN: u64 = 16 << 20;

/// The result of the last query.
pub(super) struct FreeSpace {
    /// `u64::MAX` before the first successful query.
    free_bytes: u64,
    is_below_floor: bool,
    checked_at: Instant,
}

impl FreeSpace {
    /// Starts without a result.
    pub(super) fn new(now: Instant) -> FreeSpace {
        FreeSpace { free_bytes: u64::MAX, is_below_floor: false, checked_at: now }
    }

    /// Whether it is time to [`check`](FreeSpace::check) again.
    pub(super) fn is_due(&self) -> bool {
        self.checked_at.elapsed() >= CHECK_INTERVAL
    }

    /// Queries the free space. Logs when writes begin to be refused, and when they are accepted again.
    pub(super) fn check(&mut self, data: &Path, options: &DiskOptions) {
        self.checked_at = Instant::now();
        let space = match statvfs(data) {
            Ok(space) => space,
            // Then only a failed write reveals a full disk.
            Err(error) => return tracing::warn!(%error, "cannot ask for the free space"),
        };
        self.free_bytes = space.blocks_available() * space.fragment_size();
        let was_below_floor =
            std::mem::replace(&mut self.is_below_floor, self.free_bytes < options.free_space_floor);
        let (free_mib, floor_mib) = (self.free_bytes >> 20, options.free_space_floor >> 20);
        match (was_below_floor, self.is_below_floor) {
            (false, true) => tracing::warn!(
                free_mib, floor_mib, data = %data.display(),
                "the disk has less free space than free_space_floor_bytes: writes are refused until there is more"
            ),
            (true, false) => {
                tracing::info!(free_mib, floor_mib, "the disk has space again: writes are taken")
            }
            _ => {}
        }
    }

    /// Whether the free space is below the limit.
    pub(super) fn is_below_floor(&self) -> bool {
        self.is_below_floor
    }

    /// Free space in bytes.
    pub(super) fn free_bytes(&self) -> u64 {
        self.free_bytes
    }

    /// How many bytes may wait for the store, in memtable or log. A flush takes several times its size on the disk, and must
    /// fit also if writes have brought the free space down to its limit meanwhile.
    pub(super) fn deferred_bytes_max(&self, options: &DiskOptions) -> u64 {
        (self.free_bytes.saturating_sub(options.free_space_floor) / FLUSH_SPACE_FACTOR)
            .max(DEFERRED_BYTES_MIN)
    }

    /// The refusal of writes while the free space is below the limit.
    pub(super) fn refusal(&self, options: &DiskOptions) -> Refusal {
        Refusal::DiskFull { free_bytes: self.free_bytes, floor_bytes: options.free_space_floor }
    }
}
