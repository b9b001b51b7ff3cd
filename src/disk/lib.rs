//! A node's disk: a write-ahead log and a store (sled and a value log), each written by its own thread.
//!
//! ```text
//!  driver ──submit──▶ Disk ── Engine (starling_storage)          one owner, no locks
//!         ◀─replies──  │ │
//!       dispatch_jobs  │ │ poll                       ▲ wake
//!        ┌─────────────┘ └──────────────┐             │
//!        ▼ group, one at a time         ▼ flush batch │
//!   starling-log: write, fdatasync   starling-store: flush, checkpoint, scrub, compaction
//! ```
//!
//! A request is executed in memory and gets an immediate *applied* reply. The log thread then syncs the group
//! of entries that contains it (*durable*), while new entries collect in the next group.
//!
//! New records stay in the memtable until it fills up or a checkpoint is due. The store thread
//! then flushes the latest record of each key to the store, in batches.
//!
//! The store thread also checks the store against the slot checksums in the log (`Sums`: each slot's record
//! count and the sum of its record hashes). It first checks the hashes in sled (*verification*), then cycles
//! slowly through the values (*scrub*).
//!
//! | module | job |
//! | --- | --- |
//! | `startup` | opens the log and the store, after a migration or salvage if necessary |
//! | `directory` | the data directory: its lock, format, stores and free space |
//! | `log` | the write-ahead log |
//! | `records` | the store: each record's header in sled, its values in the value log, and the key index |
//! | `loader` | reads the store ahead of the requests that need it, on a pool of threads |
//! | `sled` | everything that depends on sled, including a reader for its files |
//! | `store_thread` | flushes, checkpoints, scrub and compaction |

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

mod directory;
mod error;
mod files;
mod format;
mod loader;
mod log;
mod options;
mod os;
mod panics;
mod records;
mod sample;
mod sled;
mod startup;
mod store_thread;
mod worker;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_core::causality::{Change, RecordHash, Refusal};
use starling_core::id::Lsn;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::slot::Slot;
use starling_core::wire::count::Count;
use starling_storage::engine::Engine;
use starling_storage::log::Group;
use starling_storage::op::{CorruptionKind, DiskReply, DiskRequest, MetaKey, Ticket};
use starling_storage::store::StoreError;
use starling_storage::sums::Sums;
use starling_storage::suspect_slots::SuspectSlots;

use self::directory::space::FreeSpace;
use self::directory::{Directory, Failure};
pub use self::directory::{LOST_FOLDER_PREFIX, is_node_file, lock_directory};
pub use self::error::{OpenError, Poisoned};
use self::files::disk_usage;
use self::loader::{LoadReport, Loader};
use self::log::sync_timer::SyncTimer;
pub use self::log::sync_timer::SyncTimes;
use self::log::writer::{WriterJob, WriterReport};
pub use self::options::DiskOptions;
use self::records::SledStore;
pub use self::records::loaded::Wanted;
use self::records::usage::StoreSize;
pub use self::sample::Sample;
pub use self::startup::read_meta;
use self::store_thread::checkpoint_schedule::CheckpointSchedule;
use self::store_thread::compaction::schedule::CompactionSchedule;
use self::store_thread::compaction::{Progress, Target};
use self::store_thread::scrub::Scrub;
use self::store_thread::{Comparison, JobResult, StoreJob, StoreReport};
use self::worker::Worker;

/// How long closing waits for the memtable flush. Service managers kill a process that takes much longer.
const CLOSING_FLUSH_MAX: Duration = Duration::from_secs(8);

/// Compaction is considered after each checkpoint, and at least this often: a full node logs nothing, and so
/// makes no checkpoints.
const COMPACTION_RETRY_INTERVAL: Duration = Duration::from_secs(30);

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
    writer: Worker<WriterJob>,
    store_thread: Worker<StoreJob>,
    loader: Loader,
    engine: Engine<SledStore>,
    events: Receiver<Event>,
    directory: Directory,
    sync_timer: SyncTimer,
    options: DiskOptions,
    /// When the log thread got its current job; `None` while it is idle. `store_busy_since` is the equivalent
    /// for the store thread.
    writer_busy_since: Option<Instant>,
    store_busy_since: Option<Instant>,
    /// When the idle store thread will report [`StoreReport::Idle`], unless it gets a job first.
    store_sleeps_until: Option<Instant>,
    /// Until then, the store thread gets only urgent jobs.
    store_rests_until: Instant,
    checkpoints: CheckpointSchedule,
    scrub: Scrub,
    compaction: CompactionSchedule,
    compaction_considered_at: Instant,
    /// Whether maintenance (verification, scrub and compaction) takes priority over flushing. Toggled on
    /// every job, so that both make progress on a busy node.
    prefers_maintenance: bool,
    suspect_slots: SuspectSlots,
    /// [`DiskRequest::DropCorrupt`] requests (drop a slot's corrupt records) waiting for the store thread to
    /// go idle.
    pending_drops: VecDeque<(Ticket, Slot)>,
    store_size: StoreSize,
    space: FreeSpace,
    progress_logged_at: Instant,
    /// The number of end markers synced; see [`Group::end_marker`].
    end_markers_synced: u64,
    /// Set while closing, to flush the memtable however small it is.
    is_closing: bool,
    poisoned: Option<Poisoned>,
}

impl Disk {
    /// Executes a request and pushes its reply, immediately unless the request allows it to wait. Call
    /// [`dispatch_jobs`](Disk::dispatch_jobs) after a batch of requests.
    pub fn submit(
        &mut self,
        ticket: Ticket,
        request: DiskRequest,
        replies: &mut Vec<DiskReply>,
    ) -> Result<(), Poisoned> {
        self.check_poison()?;
        self.defer_scan(ticket, request, replies)
            .map_or(Ok(()), |request| self.execute(ticket, request, replies))
    }

    fn execute(
        &mut self,
        ticket: Ticket,
        request: DiskRequest,
        replies: &mut Vec<DiskReply>,
    ) -> Result<(), Poisoned> {
        self.check_poison()?;
        if self.space.is_due() {
            self.check_space();
            self.check_stall()?;
        }
        self.set_refusal(&request);
        let found = self.suspect_slots.verify(&request, &mut self.engine);
        if found.map_err(|StoreError(reason)| self.poison(reason))? > 0 {
            tracing::error!("a request found corrupt or missing records in the store");
        }
        if let Some(reply) = self.suspect_slots.answer(ticket, &request) {
            replies.push(reply);
            self.suspect_slots.report_new(replies);
            return Ok(());
        }
        if let DiskRequest::DropCorrupt { slot } = request {
            self.pending_drops.push_back((ticket, slot));
            return self.run_pending_drops(replies);
        }
        let slot_of_key = request.slot_and_key().map(|(slot, _)| slot);
        self.checkpoints.is_used |= slot_of_key.is_some() || matches!(request, DiskRequest::Compare { .. });
        self.engine.submit(ticket, request, replies).map_err(|StoreError(reason)| self.poison(reason))?;
        if let Some(reply) = replies.last_mut() {
            self.suspect_slots.check_reply(slot_of_key, reply);
        }
        self.suspect_slots.report_new(replies);
        Ok(())
    }

    /// Tells the engine whether to refuse this request for lack of space, or because the disk cannot keep up.
    fn set_refusal(&mut self, request: &DiskRequest) {
        let is_new_write = matches!(request, DiskRequest::Update { change: Change::Put(_), .. });
        let is_overloaded =
            is_new_write && self.is_saturated() || self.backlog_bytes() > self.options.backlog_bytes_max;
        let full = self.space.refusal();
        if is_overloaded || self.space.free_bytes() < self.options.free_space_reserve() {
            self.engine.refuse(full.or(is_overloaded.then_some(Refusal::Overloaded)));
        } else {
            self.engine.refuse_except_deletes(full);
        }
    }

    /// Prepares for requests that are about to be submitted; see [`Engine::prefetch`].
    pub fn prefetch<'a>(&self, requests: impl Iterator<Item = &'a DiskRequest> + Clone) {
        self.engine.prefetch(requests.clone());
        if self.store_size.live > self.engine.memory_bytes() {
            self.engine.prefetch_from_store(requests);
        }
    }

    /// Applies the options that can change while the disk is open.
    pub fn reconfigure(&mut self, new: &DiskOptions) {
        let DiskOptions { segment_bytes, checkpoint_interval, cache_bytes, scrub_bytes_per_second, .. } =
            self.options;
        self.options =
            DiskOptions { segment_bytes, checkpoint_interval, cache_bytes, scrub_bytes_per_second, ..*new };
        self.engine.set_history_bytes(new.history_bytes);
        self.check_space();
    }

    /// Executes pending `DropCorrupt` requests if the store thread is idle. The slot must not change in the
    /// store while they run.
    fn run_pending_drops(&mut self, replies: &mut Vec<DiskReply>) -> Result<(), Poisoned> {
        while self.store_busy_since.is_none()
            && let Some((ticket, slot)) = self.pending_drops.pop_front()
        {
            self.suspect_slots.corrupt_dropped(slot);
            self.invalidate_loads(|_, of_key, _| of_key == slot);
            let request = DiskRequest::DropCorrupt { slot };
            self.engine.submit(ticket, request, replies).map_err(|StoreError(reason)| self.poison(reason))?;
        }
        Ok(())
    }

    /// Removes a record for tombstone GC, if it still has the hash that the replicas agreed on (`certified`);
    /// see [`Engine::remove`].
    pub fn remove(&mut self, slot: Slot, key: Bytes, certified: RecordHash) -> Result<Option<Lsn>, Poisoned> {
        self.check_poison()?;
        self.engine.remove(slot, key, certified).map_err(|StoreError(reason)| self.poison(reason))
    }

    /// Ends a batch of requests, and gives pending jobs to the idle threads.
    pub fn dispatch_jobs(&mut self) {
        self.engine.store_mut().loaded.batch.clear();
        if let Some(group) = self.engine.take_group() {
            self.checkpoints.logged_bytes += group.len() as u64;
            self.writer_busy_since = Some(Instant::now());
            self.writer.send(WriterJob::Write(group));
        }
        self.loader.dispatch(&self.engine);
        if self.store_busy_since.is_none() {
            let now = Instant::now();
            match self.next_store_job() {
                Some(job) => self.start_store_job(job),
                None => self.let_store_thread_sleep(now),
            }
        }
    }

    /// Processes the threads' reports, pushes replies, and hands out new jobs. Call this after every `wake`,
    /// and at least every few seconds so that a hung thread is noticed.
    pub fn poll(&mut self, replies: &mut Vec<DiskReply>) -> Result<(), Poisoned> {
        while let Ok(event) = self.events.try_recv() {
            self.on_event(event, replies);
        }
        self.check_poison()?;
        self.engine.store().database.check().map_err(|StoreError(reason)| self.poison(reason))?;
        self.check_stall()?;
        if self.space.is_due() {
            // Also check here, not only in `submit`, so that a full disk is reported even if there are no
            // writes.
            self.check_space();
        }
        if self.compaction_considered_at.elapsed() >= COMPACTION_RETRY_INTERVAL {
            self.consider_compaction();
        }
        self.run_pending_drops(replies)?;
        self.suspect_slots.report_new(replies);
        self.dispatch_jobs();
        Ok(())
    }

    /// Like [`poll`](Disk::poll), but first waits up to `timeout` for a report.
    pub fn wait(&mut self, timeout: Duration, replies: &mut Vec<DiskReply>) -> Result<(), Poisoned> {
        self.check_poison()?;
        self.dispatch_jobs();
        if let Ok(event) = self.events.recv_timeout(timeout) {
            self.on_event(event, replies);
        }
        self.poll(replies)
    }

    /// Syncs the log, flushes the memtable, makes a final checkpoint and stops the threads. Replies to
    /// requests still in flight are dropped. Anything not flushed within [`CLOSING_FLUSH_MAX`] stays in the
    /// log for the next start.
    pub fn close(mut self) -> Result<(), Poisoned> {
        self.is_closing = true;
        let mut replies = Vec::new();
        let step = Duration::from_secs(1);
        self.loader.clear_queues();
        while self.loader.is_busy() {
            self.wait(step, &mut replies)?;
        }
        let is_drained = |disk: &Disk| {
            let engine = &disk.engine;
            engine.synced_through() == engine.last() && engine.flushed_through() == engine.last()
        };
        let started = Instant::now();
        while !is_drained(&self) || self.store_busy_since.is_some() {
            if started.elapsed() > CLOSING_FLUSH_MAX && self.durable() == self.engine.last() {
                return self.write_end_marker();
            }
            self.wait(step, &mut replies)?;
        }
        if self.is_dirty() {
            self.begin_checkpoint();
            while self.store_busy_since.is_some() || self.checkpoints.unconfirmed_low_water.is_some() {
                self.wait(step, &mut replies)?;
            }
        }
        self.write_end_marker()
    }

    /// Closes a fully synced log by writing an end marker, an empty group. The marker keeps the next start
    /// from mistaking corruption in the last entries for a torn write.
    fn write_end_marker(mut self) -> Result<(), Poisoned> {
        let end_markers_synced = self.end_markers_synced;
        self.writer.send(WriterJob::WriteEndMarker(Group::end_marker(self.engine.synced_through())));
        while self.end_markers_synced == end_markers_synced {
            self.wait(Duration::from_secs(1), &mut Vec::new())?;
        }
        Ok(())
    }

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
    fn backlog_bytes(&self) -> u64 {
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

    /// Charges the scrub's reads to the node's repair budget. `charge` takes the number of bytes and returns
    /// how long the scrub must wait.
    pub fn pace_scrub(&mut self, charge: impl FnOnce(u64) -> Duration) {
        let wait = charge(self.scrub.take_uncharged_bytes());
        if !wait.is_zero() {
            self.scrub.postpone(Instant::now(), wait);
        }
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

    fn on_event(&mut self, event: Event, replies: &mut Vec<DiskReply>) {
        match event {
            Event::Log(WriterReport::Synced(through)) => {
                self.writer_busy_since = None;
                self.engine.synced(through, replies);
                let checkpoints = &mut self.checkpoints;
                if checkpoints.entry <= through
                    && let Some(low_water) = checkpoints.unconfirmed_low_water.take()
                {
                    // On a nearly full disk, freeing space matters more than keeping history for watches.
                    let history_floor =
                        if self.space.is_below_floor() { low_water } else { self.engine.history_floor() };
                    self.writer.send(WriterJob::Free { low_water, history_floor });
                    self.compaction.on_checkpoint(low_water);
                }
            }
            Event::Log(WriterReport::EndMarkerSynced) => self.end_markers_synced += 1,
            Event::Store(StoreReport::Done(result, size)) => {
                self.end_store_job();
                self.store_size = size;
                self.on_store_job_done(result);
            }
            Event::Loaded(report) => self.on_loaded(report, replies),
            Event::Store(StoreReport::Idle) => self.store_sleeps_until = None,
            Event::Failed(reason) => {
                self.poison(reason);
            }
        }
    }

    fn on_store_job_done(&mut self, result: JobResult) {
        match result {
            JobResult::Flushed(flush_batch) => {
                self.engine.flushed(flush_batch);
                if !self.engine.is_replayed() && self.progress_logged_at.elapsed() >= Duration::from_secs(1) {
                    self.progress_logged_at = Instant::now();
                    let left_bytes = self.engine.unflushed_bytes();
                    tracing::info!(left_bytes, "replaying the log into the store");
                }
            }
            JobResult::Checkpointed(through) => {
                self.engine.set_memory(self.options.record_memory_bytes(self.engine.sums().records()));
                self.checkpoints.entry = self.engine.checkpoint(through);
                self.checkpoints.unconfirmed_low_water = Some(through);
                self.consider_compaction();
            }
            JobResult::Verified(comparison) => self.on_verified(&comparison),
            JobResult::Compacted(progress, store) => {
                let loaded = std::mem::take(&mut self.engine.store_mut().loaded);
                *self.engine.store_mut() = SledStore { loaded, ..*store };
                self.compaction.on_step(progress, self.engine.last(), &self.options);
                if progress == Progress::Finished {
                    if self.compaction.target == Target::Database {
                        self.compaction.database.compacted =
                            (self.database_bytes(), self.store_size.headers());
                    }
                    self.consider_compaction();
                }
            }
        }
    }

    fn on_verified(&mut self, comparison: &Comparison) {
        for (slot, corrupt) in &comparison.differing {
            let why = if *corrupt > 0 { CorruptionKind::Corrupt } else { CorruptionKind::Mismatch };
            if self.suspect_slots.mark(*slot, why) {
                self.suspect_slots.count_corrupt(*corrupt);
                tracing::error!(%slot, damaged = corrupt, "a slot in the store has corrupt or missing records");
            }
        }
        let was_verified = self.scrub.is_verified();
        self.engine.mark_verified(comparison.slots());
        self.scrub.on_compared(comparison.last, comparison.bytes, Instant::now());
        if self.scrub.is_verified() && !was_verified {
            tracing::info!(
                untrusted = self.suspect_slots.slots().len(),
                "verified the store against the log"
            );
            self.consider_compaction();
        }
    }

    fn consider_compaction(&mut self) {
        self.compaction_considered_at = Instant::now();
        if self.scrub.is_verified() && !self.is_closing {
            self.check_space();
            self.compaction.collect_values_if_needed(self.store_size, self.space.free_bytes(), &self.options);
            let (bytes, is_full) = (self.database_bytes(), self.space.is_below_floor());
            self.compaction.shrink_database_if_needed(bytes, self.store_size, is_full, &self.options);
        }
    }

    fn database_bytes(&self) -> u64 {
        self.engine.store().database.disk_bytes()
    }

    fn check_space(&mut self) {
        self.space.check(&self.directory.path, self.engine.unflushed_bytes(), &self.options);
    }

    fn check_stall(&mut self) -> Result<(), Poisoned> {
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

    fn check_poison(&self) -> Result<(), Poisoned> {
        self.poisoned.clone().map_or(Ok(()), Err)
    }

    fn poison(&mut self, reason: String) -> Poisoned {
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

#[cfg(test)]
mod tests;
