//! Chooses the store thread's next job: a flush batch, a checkpoint or maintenance.

use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::checkpoint_schedule::QUIET_SPAN;
use super::compaction::NextStep;
use super::large_records::{self, is_large};
use super::store_thread::{StoreJob, StoreSize, WhichStore};
use super::{Disk, block_file};

/// The maximum number of records per flush batch. It is small enough not to delay a checkpoint or
/// verification for long, and large enough to amortise a sync of the block file. Tests use fewer, so that a
/// flush takes several batches.
const FLUSH_BATCH_RECORDS: usize = if cfg!(test) { 100 } else { 2_048 };

/// Flushing a full memtable ends with a checkpoint if at least this many bytes were logged since the last
/// checkpoint. This ensures that the records to replay after a restart fit in memory.
const FLUSH_CHECKPOINT_BYTES: u64 = 16 << 20;

/// The checkpoint interval on a full disk, where deletes must free their space quickly.
const FULL_DISK_INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 2 });

impl Disk {
    /// Picks a job for the idle store thread. Flushing alternates with maintenance. A due checkpoint runs as
    /// soon as all the entries that it must cover have been flushed.
    pub(super) fn next_store_job(&mut self) -> Option<StoreJob> {
        if std::mem::take(&mut self.checkpoints.is_used) {
            self.checkpoints.used_at = Instant::now();
        }
        if self.is_checkpoint_due() {
            let last = self.engine.last();
            if self.engine.flushed_through() >= *self.checkpoints.wanted.get_or_insert(last) {
                return Some(self.checkpoint_job());
            }
        }
        self.prefers_maintenance = !self.prefers_maintenance;
        if self.prefers_maintenance
            && let Some(job) = self.maintenance_job()
        {
            return Some(job);
        }
        let is_full = self.is_memtable_full();
        let engine = &mut self.engine;
        let should_flush = self.checkpoints.wanted.is_some()
            || self.is_closing
            || engine.is_flushing()
            || !engine.is_replayed()
            || is_full;
        if should_flush && let Some(flush_batch) = engine.take_flush_batch(FLUSH_BATCH_RECORDS) {
            self.checkpoints.is_flushed_since = true;
            return Some(StoreJob::FlushBatch(flush_batch));
        }
        self.maintenance_job()
    }

    fn is_memtable_full(&self) -> bool {
        self.engine.unflushed_bytes()
            > self.options.flush_bytes().min(self.space.deferred_bytes_max(&self.options))
    }

    fn is_checkpoint_due(&self) -> bool {
        let checkpoints = &self.checkpoints;
        self.is_dirty()
            && checkpoints.unconfirmed_low_water.is_none()
            && (checkpoints.wanted.is_some()
                || checkpoints.logged_bytes >= self.options.checkpoint_bytes
                || checkpoints.logged_bytes >= self.space.deferred_bytes_max(&self.options)
                || checkpoints.logged_bytes >= FLUSH_CHECKPOINT_BYTES && self.is_memtable_full()
                || checkpoints.last.elapsed() >= self.options.checkpoint_interval
                || checkpoints.used_at.max(checkpoints.last).elapsed() >= QUIET_SPAN
                || self.space.is_below_floor() && checkpoints.last.elapsed() >= FULL_DISK_INTERVAL
                || checkpoints.after_replay && self.engine.is_replayed())
    }

    /// Whether anything has been logged or flushed since the last checkpoint, or still has to be flushed.
    pub(super) fn is_dirty(&self) -> bool {
        let checkpoints = &self.checkpoints;
        self.engine.last() > checkpoints.entry
            || checkpoints.is_flushed_since
            || self.engine.unflushed_bytes() > 0
    }

    /// The next maintenance job: verification or scrubbing and, after the first full pass, compaction.
    pub(super) fn maintenance_job(&mut self) -> Option<StoreJob> {
        if !self.engine.is_replayed() {
            return None;
        }
        let now = Instant::now();
        let compare = |which, first, last| {
            let expected = self.engine.sums_in_store(first, last);
            Some(StoreJob::Verify { which, first, last, expected })
        };
        let StoreSize { disk_bytes, large_bytes, live_bytes } = &*self.store_size;
        let [disk, large, live] =
            [disk_bytes, large_bytes, live_bytes].map(|bytes| bytes.load(Ordering::Relaxed));
        if self.scrub.is_verified() {
            // Large records are verified but not copied.
            let live = if self.compaction.is_comparing() { live } else { live.saturating_sub(large) };
            match self.compaction.next(self.engine.flushed_through(), live, now, &self.options) {
                Some(NextStep::Run(task)) => return Some(StoreJob::Compact(task)),
                Some(NextStep::Compare(first, last)) => return compare(WhichStore::Copy, first, last),
                None => {}
            }
        }
        if !self.scrub.is_due(now) {
            return None;
        }
        // During the first pass the live bytes are still being counted, so the file sizes are a better
        // estimate.
        let (first, last) =
            self.scrub.next_chunk(if self.scrub.is_verified() { live } else { disk + large })?;
        compare(WhichStore::Current, first, last)
    }

    pub(super) fn start_store_job(&mut self, job: StoreJob) {
        if let Err(error) = self.raise_format_for(&job) {
            // The next call to the disk returns the failure.
            self.poison(error.to_string());
            return;
        }
        self.store_busy_since = Some(Instant::now());
        self.store_sleeps_until = None;
        self.store_thread.send(job);
    }

    /// Upgrades the directory format before the store gets its first large record or block.
    fn raise_format_for(&mut self, job: &StoreJob) -> io::Result<()> {
        let StoreJob::FlushBatch(flush_batch) = job else { return Ok(()) };
        if flush_batch.records.iter().any(|new| is_large(new, self.options.large_record_bytes)) {
            self.directory.raise_format(large_records::FORMAT)?;
        }
        if self.directory.format < block_file::FORMAT && self.needs_blocks() {
            self.directory.raise_format(block_file::FORMAT)?;
            self.engine.store().set_format(block_file::FORMAT);
            tracing::info!(
                format = block_file::FORMAT,
                "upgraded the data format: the store now packs records into blocks"
            );
        }
        Ok(())
    }

    /// Whether the node has reached `blocks_from_records`, or has more records than fit in memory.
    fn needs_blocks(&self) -> bool {
        let threshold = self.options.blocks_from_records;
        let bytes = self.store_size.live_bytes.load(Ordering::Relaxed) + self.engine.unflushed_bytes();
        threshold > 0
            && (self.engine.sums().records() >= threshold || bytes >= self.options.record_memory_bytes())
    }

    /// Lets the idle store thread sleep until the next maintenance job is due.
    pub(super) fn let_store_thread_sleep(&mut self) {
        let due = [self.scrub.due(), self.compaction.due()].into_iter().flatten().min();
        if !self.engine.is_replayed() || due.is_none() || due == self.store_sleeps_until {
            return;
        }
        self.store_sleeps_until = due;
        if let Some(due) = due {
            let now = Instant::now();
            self.store_thread.send(StoreJob::Sleep(due.saturating_duration_since(now)));
        }
    }

    pub(super) fn begin_checkpoint(&mut self) {
        let job = self.checkpoint_job();
        self.start_store_job(job);
    }

    pub(super) fn checkpoint_job(&mut self) -> StoreJob {
        self.checkpoints.logged_bytes = 0;
        self.checkpoints.last = Instant::now();
        self.checkpoints.after_replay &= !self.engine.is_replayed();
        (self.checkpoints.wanted, self.checkpoints.is_flushed_since) = (None, false);
        StoreJob::Checkpoint {
            through: self.engine.flushed_through(),
            is_disk_full: self.space.is_below_floor(),
        }
    }
}
