//! Disk options.

use std::time::Duration;

use starling_storage::history::HISTORY_BYTES;

/// Enough space for the largest memtable flush that is allowed on a nearly full disk.
const FREE_SPACE_RESERVE_MAX: u64 = 128 << 20;

/// The approximate memory that sled needs to cache the header of a short key.
const CACHED_HEADER_BYTES: u64 = 120;

/// The memory that a busy node needs besides its cache and its backlog.
const FIXED_MEMORY_BYTES: u64 = 250 << 20;

/// A node's disk options, set in the `[disk]` table of the configuration.
#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// The size of a segment of the write-ahead log and of the value log. Default 64 MiB.
    pub segment_bytes: u64,
    /// Make a checkpoint after this many bytes of log, which bounds replay time. Default 1 GiB.
    pub checkpoint_bytes: u64,
    /// Make a checkpoint after this time if there are new entries. Default 5 minutes. A node also makes one
    /// after 30 s without record reads or writes.
    pub checkpoint_interval: Duration,
    /// Flush the memtable when it exceeds this size. However often a record is overwritten between two
    /// flushes, the store writes it only once. Capped at half of `backlog_bytes_max` and at its share of
    /// `cache_bytes`. Default 160 MiB.
    pub memtable_bytes: u64,
    /// Refuse updates as overloaded when the memtable and the unsynced log entries exceed this size, which
    /// means that the log or the store cannot keep up. New client writes are refused earlier, at three
    /// quarters of this size. Default 320 MiB.
    pub backlog_bytes_max: u64,
    /// Refuse updates other than deletes when the file system has fewer free bytes than this. Default 512
    /// MiB.
    pub free_space_floor: u64,
    /// A disk thread that makes no progress for this long counts as hung, and the disk as failed. Default
    /// 60 s. sled is known to hang when another program fills the disk.
    pub stall_limit: Duration,
    /// The maximum time that startup spends reading the store before the node serves. Default 10 s.
    pub warm_up_max: Duration,
    /// Memory for the memtable, the record cache and sled's pages. Default 200 MiB.
    pub cache_bytes: u64,
    /// Memory for the change history, from which watches resume. Default 32 MiB.
    pub history_bytes: u64,
    /// Compact the value log when its size exceeds this percentage of its live data. Default 300; with zero,
    /// it is compacted only when disk space is short.
    pub compact_percent: u64,
    /// Do not compact sled's file if it is smaller than this, nor the value log unless disk space is short.
    /// Default 64 MiB.
    pub compact_floor_bytes: u64,
    /// The rate limit for compaction, in bytes moved. Default 16 MiB.
    pub compact_bytes_per_second: u64,
    /// The rate limit for the scrub, in bytes of live data. Default 1 MiB; with zero, the scrub makes only
    /// its first pass after each start.
    pub scrub_bytes_per_second: u64,
}

impl DiskOptions {
    /// The defaults, lowered if necessary for a process that may use only this much memory.
    #[must_use]
    pub fn within_memory(limit: u64) -> DiskOptions {
        let (default, spare) = (DiskOptions::default(), limit.saturating_sub(FIXED_MEMORY_BYTES));
        DiskOptions {
            cache_bytes: (spare / 3).clamp(16 << 20, default.cache_bytes),
            backlog_bytes_max: (spare / 2).clamp(64 << 20, default.backlog_bytes_max),
            ..default
        }
    }

    /// The share of `cache_bytes` for the memtable and the record cache. sled gets the rest, which grows with
    /// the number of records: a header takes less memory than a record, and costs more to fetch.
    pub(super) fn record_memory_bytes(&self, records: u64) -> u64 {
        let fifth = self.cache_bytes / 5;
        self.cache_bytes - records.saturating_mul(CACHED_HEADER_BYTES).clamp(fifth, 3 * fifth)
    }

    /// The cache size to configure in sled: less than its largest share of `cache_bytes`, because sled evicts late.
    /// It rejects a tiny cache, hence the minimum.
    ///
    /// sled cannot reload a page until its latest change is synced. If the headers far exceed this cache, a
    /// request during a flush can therefore wait for one sync.
    pub(super) fn page_cache_bytes(&self) -> u64 {
        (self.cache_bytes / 5 * 2).max(1 << 20)
    }

    /// Free bytes below which even deletes are refused. Deletes and compaction may use the space between this
    /// reserve and `free_space_floor`.
    pub(super) fn free_space_reserve(&self) -> u64 {
        (self.free_space_floor / 4).min(FREE_SPACE_RESERVE_MAX)
    }

    /// The size of a value log segment. On a full disk, compaction must have room to move a segment's values.
    pub(super) fn value_segment_bytes(&self) -> u64 {
        self.segment_bytes.min((self.free_space_floor / 8).max(4 << 20))
    }

    /// The memtable size that triggers a flush.
    pub(super) fn flush_bytes(&self) -> u64 {
        self.memtable_bytes.min(self.backlog_bytes_max / 2)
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
            compact_percent: 300,
            compact_floor_bytes: 64 << 20,
            compact_bytes_per_second: 16 << 20,
            scrub_bytes_per_second: 1 << 20,
        }
    }
}
