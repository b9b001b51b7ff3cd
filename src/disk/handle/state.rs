//! The state of a [`Disk`], what it reports about itself, and how it fails.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::mpsc::Receiver;
use std::time::Instant;

use bytes::Bytes;
use starling_core::id::Lsn;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::slot::Slot;
use starling_core::wire::count::Count;
use starling_storage::engine::Engine;
use starling_storage::op::{MetaKey, Ticket};
use starling_storage::sums::Sums;
use starling_storage::suspect_slots::SuspectSlots;

use crate::directory::space::FreeSpace;
use crate::directory::{Directory, Failure};
use crate::error::Poisoned;
use crate::files::disk_usage;
use crate::loader::{LoadReport, Loader};
use crate::log::sync_timer::{SyncTimer, SyncTimes};
use crate::log::writer::{WriterJob, WriterReport};
use crate::options::DiskOptions;
use crate::records::SledStore;
use crate::records::usage::StoreSize;
use crate::store_thread::checkpoint_schedule::CheckpointSchedule;
use crate::store_thread::compaction::schedule::CompactionSchedule;
use crate::store_thread::scrub::Scrub;
use crate::store_thread::{StoreJob, StoreReport};
use crate::worker::Worker;

/// A report from one of the threads.
pub(crate) enum Event {
    Log(WriterReport),
    Store(StoreReport),
    Loaded(LoadReport),
    /// A job failed, and its thread has exited.
    Failed(String),
}

/// The disk of one node.
///
/// Owned by the driver. Only [`wait`](Disk::wait) and [`close`](Disk::close) wait for the log to be synced.
/// Dropping a disk without closing it loses nothing that was reported durable, but the next start must replay
/// the log.
pub struct Disk {
    // Drop order matters: first the threads, then sled, then the directory lock.
    pub(crate) writer: Worker<WriterJob>,
    pub(crate) store_thread: Worker<StoreJob>,
    pub(crate) loader: Loader,
    /// The number of consecutive requests whose keys were found in memory.
    pub(crate) cache_hits: u64,
    pub(crate) engine: Engine<SledStore>,
    pub(crate) events: Receiver<Event>,
    pub(crate) directory: Directory,
    pub(crate) sync_timer: SyncTimer,
    pub(crate) options: DiskOptions,
    /// When the log thread got its current job; `None` while it is idle. `store_busy_since` is the equivalent
    /// for the store thread.
    pub(crate) writer_busy_since: Option<Instant>,
    pub(crate) store_busy_since: Option<Instant>,
    /// When the idle store thread will report [`StoreReport::Idle`], unless it gets a job first.
    pub(crate) store_sleeps_until: Option<Instant>,
    /// Until this time, the store thread gets only urgent jobs.
    pub(crate) store_rests_until: Instant,
    pub(crate) checkpoints: CheckpointSchedule,
    pub(crate) scrub: Scrub,
    pub(crate) compaction: CompactionSchedule,
    pub(crate) compaction_considered_at: Instant,
    /// Whether maintenance (verification, scrub and compaction) takes priority over flushing. Toggled on
    /// every job, so that both make progress on a busy node.
    pub(crate) prefers_maintenance: bool,
    pub(crate) suspect_slots: SuspectSlots,
    /// `DropCorrupt` requests that wait for the store thread to go idle.
    pub(crate) pending_drops: VecDeque<(Ticket, Slot)>,
    pub(crate) store_size: StoreSize,
    pub(crate) space: FreeSpace,
    pub(crate) progress_logged_at: Instant,
    /// How many [end markers](starling_storage::log::Group::end_marker) have been synced.
    pub(crate) end_markers_synced: u64,
    /// Set while closing, to flush the memtable however small it is.
    pub(crate) is_closing: bool,
    pub(crate) poisoned: Option<Poisoned>,
}

impl Disk {
    /// The node's metadata: durable state that belongs to no key.
    #[must_use]
    pub fn meta(&self) -> &BTreeMap<MetaKey, Bytes> {
        self.engine.meta()
    }

    /// The LSN up to which the log is synced.
    #[must_use]
    pub fn durable(&self) -> Lsn {
        self.engine.synced_through()
    }

    /// The LSN up to which the store has all log entries.
    #[must_use]
    pub fn flushed_through(&self) -> Lsn {
        self.engine.flushed_through()
    }

    /// The checksum of each slot (its record count and the sum of its record hashes), including unsynced
    /// updates.
    #[must_use]
    pub fn sums(&self) -> &Sums {
        self.engine.sums()
    }

    /// Whether new writes are refused as overloaded. Writes that other replicas have already applied are
    /// still accepted until the backlog reaches a higher limit, because refusing them would make the replicas
    /// diverge.
    #[must_use]
    pub fn is_saturated(&self) -> bool {
        self.backlog_bytes() > self.options.backlog_bytes_max / 4 * 3
    }

    /// The memory used by unsynced log entries and the memtable.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.engine.unflushed_bytes() + self.engine.unsynced_bytes()
    }

    /// Slots that do not match their checksums in the log, or that contain a corrupt record. They are found
    /// by the startup verification, by reads and by the scrub. The node must not count towards such a slot's
    /// read quorums until the corrupt records are dropped and the slot is rebuilt from the other replicas.
    #[must_use]
    pub fn untrusted_slots(&self) -> &BTreeSet<Slot> {
        self.suspect_slots.slots()
    }

    /// Whether the startup verification is complete.
    #[must_use]
    pub fn is_verified(&self) -> bool {
        self.scrub.is_verified()
    }

    /// The free space at the last check, and the size of the data.
    #[must_use]
    pub fn space(&self) -> DiskSpace {
        DiskSpace {
            free_bytes: self.space.free_bytes(),
            floor_bytes: self.options.free_space_floor,
            data_bytes: self.store_size.live + self.engine.unflushed_bytes(),
        }
    }

    #[must_use]
    pub fn sync_times(&self) -> SyncTimes {
        self.sync_timer.times()
    }

    /// The disk's metrics: sizes in bytes, and counts since the process started.
    #[must_use]
    pub fn counts(&self) -> [(Count, u64); 11] {
        [
            (Count::CachedRecordBytes, self.engine.cached_bytes()),
            (Count::DiskBytes, disk_usage(&self.directory.path).unwrap_or_default()),
            (Count::DiskCompactions, self.compaction.count),
            (Count::DiskDamagedRecords, self.suspect_slots.corrupt()),
            (Count::DiskFreeBytes, self.space.free_bytes()),
            (Count::DiskFreeFloorBytes, self.options.free_space_floor),
            (Count::DiskRefusesWrites, u64::from(self.space.is_below_floor())),
            (Count::DiskScrubPasses, self.scrub.passes),
            (Count::DiskScrubbedBytes, self.scrub.bytes),
            (Count::LiveBytes, self.store_size.live),
            (Count::MemtableBytes, self.engine.unflushed_bytes()),
        ]
    }

    pub(crate) fn check_space(&mut self) {
        self.space.check(&self.directory.path, self.engine.unflushed_bytes(), &self.options);
    }

    pub(crate) fn check_stall(&mut self) -> Result<(), Poisoned> {
        let limit = self.options.stall_limit;
        let threads = [
            ("log", self.writer.is_hung(self.writer_busy_since, limit)),
            ("store", self.store_thread.is_hung(self.store_busy_since, limit)),
            ("load", self.loader.is_hung(limit)),
        ];
        match threads.into_iter().find(|(_, is_hung)| *is_hung) {
            Some((thread, _)) => {
                Err(self.poison(format!("the {thread} thread has not responded for {limit:?}")))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn check_poison(&self) -> Result<(), Poisoned> {
        self.poisoned.clone().map_or(Ok(()), Err)
    }

    pub(crate) fn poison(&mut self, reason: String) -> Poisoned {
        // Stop using the store first, because writing the marker may block.
        self.engine.store().database.abandon(&reason);
        self.writer.abandon();
        self.store_thread.abandon();
        self.loader.abandon();
        if self.poisoned.is_none() {
            tracing::error!(reason, "the disk has failed");
            let is_corrupt = self.engine.store().database.is_corrupt();
            self.directory.record_failure(if is_corrupt { Failure::Store } else { Failure::Disk });
        }
        self.poisoned.get_or_insert(Poisoned(reason)).clone()
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").field("directory", &self.directory).field("poisoned", &self.poisoned).finish()
    }
}
