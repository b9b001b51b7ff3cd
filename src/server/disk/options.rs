//! Options of a node's disk.

use std::time::Duration;

use crate::protocol::storage::history::HISTORY_BYTES;

/// Enough for the flush of the memtable that a nearly full disk allows, in bytes.
const FREE_SPACE_RESERVE_MAX: u64 = 128 << 20;

/// Options of a node's disk. Operators set them in the table `[disk]` of the configuration.
#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// Size of a log segment in bytes. Default 64 MiB. A group larger than that gets a segment of its own.
    pub segment_bytes: u64,
    /// Bytes of log after which a checkpoint is made. Default 1 GiB. Limits the time of a replay.
    pub checkpoint_bytes: u64,
    /// Time after which a checkpoint is made if there are new entries. Default 5 minutes. A node also makes one when no record
    /// was read or written for 30 s.
    pub checkpoint_interval: Duration,
    /// Memory of new records, in bytes, above which they are written to the store. Until then, or until a checkpoint is
    /// due, a record that is replaced again costs the store nothing. At most half of `backlog_bytes_max` and four
    /// fifths of `cache_bytes` count. Default 160 MiB.
    pub memtable_bytes: u64,
    /// Memory of new records and log entries, in bytes, above which updates are refused as overloaded, since log or store
    /// cannot keep up; new writes from three quarters of it on. Default 320 MiB.
    pub backlog_bytes_max: u64,
    /// Free bytes on the file system below which updates other than deletes are refused. Default 512 MiB.
    pub free_space_floor: u64,
    /// When a disk thread works on one job for longer than this, it counts as hung, and the disk as failed. Default 60
    /// s. sled is known to hang when another program uses up the disk's space.
    pub stall_limit: Duration,
    /// For how long a start reads the store before the node serves, at most. Default 10 s.
    pub warm_up_max: Duration,
    /// Memory for records, in bytes: four fifths for memtable and record cache, the rest for sled's pages. Default 200
    /// MiB. Reading or replacing a record that is not in memory costs a read of its block.
    pub cache_bytes: u64,
    /// Memory for the latest changes, from which watches resume, in bytes. Default 32 MiB.
    pub history_bytes: u64,
    /// Records of this size in bytes, or larger, are stored in files of their own. Default 32 KiB; zero: none are.
    pub large_record_bytes: u64,
    /// Once the node has had this many records, or more than fit into its memory, the store packs them into blocks, which earlier
    /// versions cannot read. Default 50,000; zero: it does not begin to.
    pub blocks_from_records: u64,
    /// The store is compacted when its size on disk exceeds this percentage of the live data. Default 300; zero
    /// disables compaction.
    pub compact_percent: u64,
    /// Size on disk, in bytes, below which the store is never compacted. Default 64 MiB.
    pub compact_floor_bytes: u64,
    /// Bytes of live data copied per second by a compaction, at most. Default 16 MiB.
    pub compact_bytes_per_second: u64,
    /// Bytes of live data read and checked per second by the scrub, at most. Default 1 MiB; zero disables the scrub.
    pub scrub_bytes_per_second: u64,
}

impl DiskOptions {
    /// The part of `cache_bytes` for memtable and record cache.
    pub(super) fn record_memory_bytes(&self) -> u64 {
        self.cache_bytes / 5 * 4
    }

    /// The size of sled's cache. A quarter of its part, since sled takes more than it counts; and sled refuses a tiny one.
    pub(super) fn page_cache_bytes(&self) -> u64 {
        (self.cache_bytes / 20).max(1 << 20)
    }

    /// Free bytes below which even deletes are refused. Deletes and compaction may use the rest of the floor.
    pub(super) fn free_space_reserve(&self) -> u64 {
        (self.free_space_floor / 4).min(FREE_SPACE_RESERVE_MAX)
    }

    /// The size of the memtable, in bytes, from which on it is flushed.
    pub(super) fn flush_bytes(&self) -> u64 {
        self.memtable_bytes.min(self.backlog_bytes_max / 2).min(self.record_memory_bytes())
    }
}

impl Default for DiskOptions {
    fn default() -> Self {
        DiskOptions {
            segment_bytes: 64 << 20,
            checkpoint_bytes: 1 << 30,
            checkpoint_interval: Duration::from_secs(300),
            memtable_bytes: 160 << 20,
            backlog_bytes_max: 320 << 20,
            free_space_floor: 512 << 20,
            stall_limit: Duration::from_secs(60),
            warm_up_max: Duration::from_secs(10),
            cache_bytes: 200 << 20,
            history_bytes: HISTORY_BYTES,
            large_record_bytes: 32 << 10,
            blocks_from_records: 50_000,
            compact_percent: 300,
            compact_floor_bytes: 64 << 20,
            compact_bytes_per_second: 16 << 20,
            scrub_bytes_per_second: 1 << 20,
        }
    }
}
