//! Chooses the store thread's next job (a flush batch, a checkpoint or maintenance), and handles its result.
//!
//! The store thread competes with requests for CPU time and for the disk. Its jobs are therefore short, and
//! it rests after each one unless its work is urgent.
//! At full speed a flush would occupy a core for seconds, and all replicas flush at about the same time.

use std::time::{Duration, Instant};

use starling_storage::engine::Engine;
use starling_storage::op::CorruptionKind;

use super::state::Disk;
use crate::records::SledStore;
use crate::store_thread::checkpoint_schedule::{CheckpointSchedule, DiskState, FULL_DISK_INTERVAL};
use crate::store_thread::compaction::{Progress, Target};
use crate::store_thread::{Comparison, JobResult, StoreJob};

/// The maximum number of records per flush batch. Urgent batches are larger, so that they need fewer syncs of
/// the value log. Tests use fewer records, so that a flush takes several batches.
const FLUSH_BATCH_RECORDS: usize = if cfg!(test) { 100 } else { 128 };
const URGENT_FLUSH_BATCH_RECORDS: usize = if cfg!(test) { 100 } else { 1_024 };

/// The node hands out only one flush batch per batch of requests, which in an import has thousands of records. Once the
/// memtable is a quarter over its limit, flush batches grow to match.
const OVERDUE_FLUSH_BATCH_RECORDS: usize = if cfg!(test) { 100 } else { 8_192 };

/// The store thread rests for this many times as long as its last job took, up to [`REST_MAX`].
const REST_FACTOR: u32 = 4;
const REST_MAX: Duration = Duration::from_millis(50);

impl Disk {
    /// Picks a job for the idle store thread. Flushing alternates with maintenance. A due checkpoint runs as
    /// soon as all the entries that it must cover have been flushed.
    pub(crate) fn next_store_job(&mut self) -> Option<StoreJob> {
        if std::mem::take(&mut self.checkpoints.is_used) {
            self.checkpoints.used_at = Instant::now();
        }
        if self.is_checkpoint_due() {
            let end = self.engine.flush_end();
            if self.engine.flushed_through() >= *self.checkpoints.wanted.get_or_insert(end) {
                return Some(self.checkpoint_job());
            }
        }
        let is_urgent = self.is_store_work_urgent();
        if !is_urgent && Instant::now() < self.store_rests_until {
            return None;
        }
        self.prefers_maintenance = !self.prefers_maintenance;
        if self.prefers_maintenance
            && let Some(job) = self.maintenance_job()
        {
            return Some(job);
        }
        let records_max = match is_urgent {
            true if self.engine.unflushed_bytes() > self.memtable_bytes_max() / 4 * 5 => {
                OVERDUE_FLUSH_BATCH_RECORDS
            }
            true => URGENT_FLUSH_BATCH_RECORDS,
            false => FLUSH_BATCH_RECORDS,
        };
        if self.is_flush_due() {
            if !self.engine.is_flushing() && self.engine.unflushed_bytes() > 0 {
                self.invalidate_loads(Engine::is_unflushed);
                self.checkpoints.flushed_bytes = self.checkpoints.logged_bytes;
            }
            if let Some(flush_batch) = self.engine.take_flush_batch(records_max) {
                self.checkpoints.is_flushed_since = true;
                return Some(StoreJob::FlushBatch(flush_batch));
            }
        }
        self.maintenance_job()
    }

    /// Whether the node is waiting for the store thread, or a flush has fallen behind. A flush keeps up if it
    /// frees memory twice as fast as new writes take it, so that it ends before the memtable is half full
    /// again.
    fn is_store_work_urgent(&self) -> bool {
        let engine = &self.engine;
        let headroom = if engine.is_flushing() { engine.next_flush_bytes() } else { 0 };
        self.is_closing
            || !self.scrub.is_verified()
            || engine.unflushed_bytes() + headroom > self.memtable_bytes_max()
    }

    fn is_flush_due(&self) -> bool {
        // A checkpoint waits for a copy of the database, as long as the disk has room for the log.
        let can_checkpoint_wait = self.compaction.is_copying_database()
            && self.checkpoints.logged_bytes < self.space.deferred_bytes_max(&self.options);
        self.checkpoints.wanted.is_some() && !can_checkpoint_wait
            || self.is_closing
            || self.engine.is_flushing()
            || !self.engine.is_replayed()
            || self.is_memtable_full()
    }

    fn is_memtable_full(&self) -> bool {
        self.engine.unflushed_bytes() > self.memtable_bytes_max()
    }

    fn memtable_bytes_max(&self) -> u64 {
        self.options
            .flush_bytes()
            .min(self.engine.memory_bytes())
            .min(self.space.deferred_bytes_max(&self.options))
    }

    fn is_checkpoint_due(&self) -> bool {
        let disk = DiskState {
            is_dirty: self.is_dirty(),
            is_replayed: self.engine.is_replayed(),
            is_nearly_full: self.space.is_nearly_full(&self.options),
            is_memtable_full: self.is_memtable_full(),
            is_compaction_waiting: self.compaction.awaits_checkpoint(),
            memtable_bytes: self.engine.unflushed_bytes(),
            unflushed_entries: self.engine.last().0 - self.engine.flushed_through().0,
            deferred_bytes_max: self.space.deferred_bytes_max(&self.options),
        };
        self.checkpoints.is_due(&disk, &self.options, Instant::now())
    }

    /// When the next checkpoint is due because the disk is nearly full.
    fn full_disk_checkpoint_at(&self) -> Option<Instant> {
        (self.space.is_nearly_full(&self.options) && self.is_dirty())
            .then(|| self.checkpoints.last + FULL_DISK_INTERVAL)
    }

    /// Whether anything has been logged, flushed or moved since the last checkpoint, or still has to be
    /// flushed.
    pub(crate) fn is_dirty(&self) -> bool {
        let checkpoints = &self.checkpoints;
        self.engine.last() > checkpoints.entry
            || checkpoints.is_flushed_since
            || self.compaction.awaits_checkpoint()
            || self.engine.unflushed_bytes() > 0
    }

    /// The next step of a compaction or of the scrub, whichever has been due for longer.
    fn maintenance_job(&self) -> Option<StoreJob> {
        let due = self.maintenance_due().filter(|due| *due <= Instant::now())?;
        if self.compaction.due() == Some(due) {
            let room = self.space.room_for_compaction(&self.options);
            return Some(StoreJob::Compact { target: self.compaction.target, room });
        }
        // The live bytes are still being counted during the verification.
        let bytes = if self.scrub.is_verified() { self.store_size.live } else { self.store_size.value_log };
        let (first, last, depth) = self.scrub.next_chunk(self.engine.sums().records(), bytes)?;
        Some(StoreJob::Verify { first, last, depth, expected: self.engine.sums_in_store(first, last) })
    }

    fn maintenance_due(&self) -> Option<Instant> {
        let due = [self.scrub.due(), self.compaction.due()].into_iter().flatten().min();
        due.filter(|_| self.engine.is_replayed() && !self.is_closing)
    }

    pub(crate) fn start_store_job(&mut self, job: StoreJob) {
        self.store_busy_since = Some(Instant::now());
        self.store_sleeps_until = None;
        self.store_thread.send(job);
    }

    pub(crate) fn end_store_job(&mut self) {
        let took = self.store_busy_since.take().map(|since| since.elapsed()).unwrap_or_default();
        self.store_rests_until = Instant::now() + (took * REST_FACTOR).min(REST_MAX);
    }

    /// Lets the idle store thread sleep until its next job may be due. `now` is the time before that job was
    /// last looked for.
    pub(crate) fn let_store_thread_sleep(&mut self, now: Instant) {
        let flush = (now < self.store_rests_until && self.is_flush_due()).then_some(now);
        let checkpoint = self.full_disk_checkpoint_at().filter(|at| now < *at);
        let Some(due) = [flush.or(self.maintenance_due()), checkpoint]
            .into_iter()
            .flatten()
            .min()
            .map(|due| due.max(self.store_rests_until))
        else {
            return;
        };
        if self.store_sleeps_until.replace(due) != Some(due) {
            self.store_thread.send(StoreJob::Sleep(due.saturating_duration_since(now)));
        }
    }

    pub(crate) fn begin_checkpoint(&mut self) {
        let job = self.checkpoint_job();
        self.start_store_job(job);
    }

    pub(crate) fn checkpoint_job(&mut self) -> StoreJob {
        let CheckpointSchedule { logged_bytes, flushed_bytes, .. } = &mut self.checkpoints;
        let unflushed_bytes = *logged_bytes - std::mem::take(flushed_bytes);
        *logged_bytes = if self.engine.unflushed_bytes() == 0 { 0 } else { unflushed_bytes };
        self.checkpoints.last = Instant::now();
        self.checkpoints.after_replay &= !self.engine.is_replayed();
        (self.checkpoints.wanted, self.checkpoints.is_flushed_since) = (None, false);
        StoreJob::Checkpoint(self.engine.flushed_through())
    }

    pub(super) fn on_store_job_done(&mut self, result: JobResult) {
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

    pub(super) fn consider_compaction(&mut self) {
        self.compaction_considered_at = Instant::now();
        if self.scrub.is_verified() && !self.is_closing {
            self.check_space();
            self.compaction.collect_values_if_needed(self.store_size, self.space.free_bytes(), &self.options);
            let (bytes, is_full) = (self.database_bytes(), self.space.is_below_floor());
            self.compaction.shrink_database_if_needed(bytes, self.store_size, is_full, &self.options);
        }
    }

    pub(crate) fn database_bytes(&self) -> u64 {
        self.engine.store().database.disk_bytes()
    }
}
