//! [`Disk`], the driver's handle: it executes requests, gives jobs to the threads and processes their reports.

mod loads;
pub(crate) mod sample;
pub(crate) mod state;
mod store_jobs;

use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_core::causality::{Change, RecordHash, Refusal};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_storage::log::Group;
use starling_storage::op::{DiskReply, DiskRequest, Ticket};
use starling_storage::store::StoreError;

use self::state::{Disk, Event};
use crate::error::Poisoned;
use crate::log::writer::{WriterJob, WriterReport};
use crate::options::DiskOptions;
use crate::store_thread::StoreReport;

/// How long closing waits for the memtable flush. Service managers kill a process that takes much longer.
const CLOSING_FLUSH_MAX: Duration = Duration::from_secs(8);

/// Compaction is considered after each checkpoint, and at least this often: a full node logs nothing, and so
/// makes no checkpoints.
const COMPACTION_RETRY_INTERVAL: Duration = Duration::from_secs(30);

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

    /// Prepares for requests that are about to be submitted; see `Engine::prefetch`.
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
    /// see `Engine::remove`.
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

    /// Charges the scrub's reads to the node's repair budget. `charge` takes the number of bytes and returns
    /// how long the scrub must wait.
    pub fn pace_scrub(&mut self, charge: impl FnOnce(u64) -> Duration) {
        let wait = charge(self.scrub.take_uncharged_bytes());
        if !wait.is_zero() {
            self.scrub.postpone(Instant::now(), wait);
        }
    }

    pub(crate) fn on_event(&mut self, event: Event, replies: &mut Vec<DiskReply>) {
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
            Event::Loaded(report) => {
                if let Some((ticket, request)) = self.loader.finish(report, self.engine.store_mut(), replies)
                {
                    // A failure poisons the disk, which the caller checks next.
                    let _ = self.execute(ticket, request, replies);
                    self.engine.store_mut().loaded_slot = None;
                }
            }
            Event::Store(StoreReport::Idle) => self.store_sleeps_until = None,
            Event::Failed(reason) => {
                self.poison(reason);
            }
        }
    }
}
