//! Reads the store on a pool of threads, so that the node need not wait for the disk.
//!
//! ```text
//! start_load(key)        ──▶                                    ──▶ take_loaded()         ──▶ submit(request)
//! start_bulk_load(keys)  ──▶ queues ──▶ starling-load threads   ──▶ bulk_loaded_through() ──▶ submit(requests)
//! submit(may_wait)       ──▶                                    ──▶ the request is executed
//! ```
//!
//! Loading is only an optimisation: [`Disk::submit`](crate::Disk::submit) reads whatever has not been loaded.
//! The engine asks the store only for keys that are not in memory, so a write after the load is harmless until
//! it is flushed. When a flush begins, the loads of its keys therefore become *stale*.

use std::collections::VecDeque;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_core::id::Lsn;
use starling_core::wire::keys::KeyPage;
use starling_storage::engine::Engine;
use starling_storage::op::{DiskReply, DiskRequest, Ticket};
use starling_storage::store::StoreError;

use crate::records::headers::SlotVersion;
use crate::records::loaded::{Loaded, LoadedRecords, LoadedSlot, Wanted};
use crate::records::{SledStore, value_log_failed};
use crate::worker::{Reporter, Worker};

/// The maximum number of load threads. One is started only when all others are busy.
const THREADS_MAX: usize = 32;

/// One job loads at most this many keys. Larger jobs need fewer wake-ups, but a thread reads sled's pages one at a
/// time.
const JOB_KEYS_MAX: usize = 8;

/// A job reads no more records once they add up to this size.
const JOB_BYTES_MAX: u64 = 1 << 20;

/// Further scans of the key index are refused, and their coordinators ask again.
const WAITING_LISTINGS_MAX: usize = 256;

struct Load {
    key: Bytes,
    is_stale: bool,
}

/// The work of one thread. Its loads are all of one kind, so that a hash does not wait for other keys' values.
struct Job {
    waiter: Waiter,
    wanted: Wanted,
    loads: Vec<Load>,
}

#[expect(clippy::large_enum_variant, reason = "jobs are few")]
enum Waiter {
    /// Separate requests, one for each load.
    Requests,
    /// The bulk load with this number.
    Bulk(u64),
    /// A request that [may wait](DiskRequest::may_wait).
    Scan(Ticket, DiskRequest),
}

/// The queues of jobs other than the loads of separate requests. These jobs would starve behind a steady stream of
/// requests, so they go first, but each queue gets only some of the threads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Queue {
    /// Scans of the key index, which may wait for a lock that the index holds across several syncs.
    Index,
    Background,
}

impl Queue {
    const THREADS_MAX: [(Queue, usize); 2] = [(Queue::Index, 8), (Queue::Background, 16)];
}

impl Job {
    fn queue(&self) -> Option<Queue> {
        match self.waiter {
            Waiter::Requests => None,
            Waiter::Scan(_, DiskRequest::ListKeys { .. }) => Some(Queue::Index),
            Waiter::Bulk(_) | Waiter::Scan(..) => Some(Queue::Background),
        }
    }

    /// Builds the task for the job's thread.
    fn task(&self, engine: &Engine<SledStore>) -> Task {
        let (store, wanted) = (engine.store().clone(), self.wanted);
        let bytes_max = match &self.waiter {
            Waiter::Scan(_, DiskRequest::ListKeys { range, keys_max, now }) => {
                let scan = engine.scan_keys(range.clone(), *keys_max, *now);
                return Box::new(move || scan.finish(&store).map(Outcome::Keys));
            }
            &Waiter::Scan(_, DiskRequest::List { slot, .. }) => {
                return Box::new(move || store.load_slot(slot).map(Outcome::Slot));
            }
            Waiter::Scan(_, DiskRequest::ListDue(query)) => {
                let query = query.clone();
                return Box::new(move || store.load_due(&query).map(Outcome::Slot));
            }
            Waiter::Scan(_, DiskRequest::ReadMany { bytes_max, .. }) => JOB_BYTES_MAX.min(*bytes_max),
            _ => JOB_BYTES_MAX,
        };
        let keys = Vec::from_iter(self.loads.iter().map(|load| load.key.clone()));
        Box::new(move || store.load(&keys, wanted, bytes_max).map(Outcome::Records).map_err(value_log_failed))
    }
}

type Task = Box<dyn FnOnce() -> Result<Outcome, StoreError> + Send>;

/// The index of a thread, and the result of its job.
pub(super) type LoadReport = (usize, Outcome);

pub(super) enum Outcome {
    /// One result per load, for a prefix of the job.
    Records(Vec<Option<Loaded>>),
    Slot((LoadedSlot, SlotVersion)),
    Keys((Lsn, KeyPage)),
}

struct LoadThread {
    worker: Worker<Task>,
    /// The current job, and when it started.
    job: Option<(Job, Instant)>,
}

pub(super) struct Loader {
    threads: Vec<LoadThread>,
    reporter: Reporter<LoadReport>,
    /// The loads of separate requests, indexed by [`Wanted`].
    loads: [VecDeque<Load>; 2],
    /// Indexed by [`Queue`].
    queues: [VecDeque<Job>; 2],
    finished: Vec<(Load, Wanted, Option<Loaded>)>,
    /// The number of the latest bulk load.
    last_bulk: u64,
}

impl Loader {
    pub(super) fn new(reporter: Reporter<LoadReport>) -> Loader {
        let (threads, loads, queues, finished, last_bulk) = Default::default();
        Loader { threads, reporter, loads, queues, finished, last_bulk }
    }

    pub(super) fn queue_load(&mut self, key: Bytes, wanted: Wanted) {
        self.loads[wanted as usize].push_back(Load { key, is_stale: false });
    }

    /// Returns the number of the bulk load.
    pub(super) fn queue_bulk_load(&mut self, keys: &[&Bytes], wanted: Wanted) -> u64 {
        self.last_bulk += 1;
        for keys in keys.chunks(JOB_KEYS_MAX) {
            self.queue_job(Waiter::Bulk(self.last_bulk), wanted, keys.iter().copied().cloned());
        }
        self.last_bulk
    }

    /// Holds back a request until a thread has read its part of the store. Only a `ReadMany` has `keys`.
    pub(super) fn queue_scan(&mut self, ticket: Ticket, request: DiskRequest, keys: Vec<Bytes>) {
        self.queue_job(Waiter::Scan(ticket, request), Wanted::Record, keys.into_iter());
    }

    /// The keys must not be in the memtable.
    fn queue_job(&mut self, waiter: Waiter, wanted: Wanted, keys: impl Iterator<Item = Bytes>) {
        let job = Job { waiter, wanted, loads: keys.map(|key| Load { key, is_stale: false }).collect() };
        self.queues[job.queue().unwrap_or(Queue::Background) as usize].push_back(job);
    }

    pub(super) fn has_room_for_listing(&self) -> bool {
        self.queues[Queue::Index as usize].len() < WAITING_LISTINGS_MAX
    }

    /// Gives the queued work to idle threads.
    pub(super) fn dispatch(&mut self, engine: &Engine<SledStore>) {
        for (queue, threads_max) in Queue::THREADS_MAX {
            while !self.queues[queue as usize].is_empty()
                && self.running().filter(|job| job.queue() == Some(queue)).count() < threads_max
                && let Some(thread) = self.idle_thread()
                && let Some(job) = self.queues[queue as usize].pop_front()
            {
                self.start_job(thread, job, engine);
            }
        }
        for wanted in [Wanted::Hash, Wanted::Record] {
            while !self.loads[wanted as usize].is_empty()
                && let Some(thread) = self.idle_thread()
            {
                let queue = &mut self.loads[wanted as usize];
                let loads = queue.drain(..queue.len().min(JOB_KEYS_MAX)).collect();
                self.start_job(thread, Job { waiter: Waiter::Requests, wanted, loads }, engine);
            }
        }
    }

    fn running(&self) -> impl Iterator<Item = &Job> {
        self.threads.iter().filter_map(|thread| Some(&thread.job.as_ref()?.0))
    }

    /// Whether a thread exists or can be started. If not, requests must read the store themselves.
    pub(super) fn has_threads(&mut self) -> bool {
        !self.threads.is_empty() || self.idle_thread().is_some()
    }

    fn idle_thread(&mut self) -> Option<usize> {
        let thread = self.threads.iter().take_while(|thread| thread.job.is_some()).count();
        if thread == self.threads.len() && thread < THREADS_MAX {
            let run = move |tasks: &Receiver<Task>, report: &Reporter<LoadReport>| {
                for task in tasks {
                    report(Ok((thread, task().map_err(|error| error.0)?)));
                }
                Ok(())
            };
            let worker = Worker::spawn("starling-load", self.reporter.clone(), run).ok()?;
            self.threads.push(LoadThread { worker, job: None });
        }
        (thread < self.threads.len()).then_some(thread)
    }

    fn start_job(&mut self, thread: usize, job: Job, engine: &Engine<SledStore>) {
        self.threads[thread].worker.send(job.task(engine));
        self.threads[thread].job = Some((job, Instant::now()));
    }

    /// Ends a thread's job. If a request has waited for it, returns that request, which must be executed now.
    pub(super) fn finish(
        &mut self,
        (thread, outcome): LoadReport,
        store: &mut SledStore,
        replies: &mut Vec<DiskReply>,
    ) -> Option<(Ticket, DiskRequest)> {
        let (job, _) = self.threads[thread].job.take()?;
        match (outcome, job) {
            (Outcome::Records(results), job) => return self.finish_loads(job, results, &mut store.loaded),
            // Keys may have moved from the memtable to the store since the thread read it.
            (Outcome::Slot((_, version)), job) if !store.headers.is_current(&version) => {
                self.queues[Queue::Background as usize].push_back(job);
            }
            (Outcome::Slot((loaded, _)), Job { waiter: Waiter::Scan(ticket, request), .. }) => {
                store.loaded_slot = Some(loaded);
                return Some((ticket, request));
            }
            (Outcome::Keys((lsn, page)), Job { waiter: Waiter::Scan(ticket, _), .. }) => {
                replies.push(DiskReply::KeysListed { ticket, lsn, page: Some(page) });
            }
            _ => {}
        }
        None
    }

    /// A waiting `ReadMany` is shortened to the keys before the first one that was not read.
    fn finish_loads(
        &mut self,
        mut job: Job,
        results: Vec<Option<Loaded>>,
        records: &mut LoadedRecords,
    ) -> Option<(Ticket, DiskRequest)> {
        let (wanted, unread) = (job.wanted, job.loads.split_off(results.len()));
        let finished = job.loads.into_iter().zip(results);
        if let Waiter::Requests = job.waiter {
            unread.into_iter().rev().for_each(|load| self.loads[wanted as usize].push_front(load));
            self.finished.extend(finished.map(|(load, result)| (load, wanted, result)));
            return None;
        }
        for (load, loaded) in finished.filter(|(load, _)| !load.is_stale) {
            loaded.into_iter().for_each(|loaded| records.keep(&load.key, loaded));
        }
        let Waiter::Scan(ticket, mut request) = job.waiter else { return None };
        if let DiskRequest::ReadMany { keys, .. } = &mut request {
            let first_unread = unread.first().map(|load| &load.key);
            keys.truncate(keys.iter().take_while(|key| Some(*key) != first_unread).count().max(1));
        }
        Some((ticket, request))
    }

    /// Moves the results for separate requests to `records`, and returns their keys.
    pub(super) fn take_loaded(&mut self, records: &mut LoadedRecords) -> Vec<(Bytes, Wanted)> {
        let mut keys = Vec::with_capacity(self.finished.len());
        for (load, wanted, result) in self.finished.drain(..) {
            if let Some(loaded) = result.filter(|_| !load.is_stale) {
                records.keep(&load.key, loaded.clone());
                records.add_to_batch(load.key.clone(), loaded);
            }
            keys.push((load.key, wanted));
        }
        keys
    }

    pub(super) fn bulk_loaded_through(&self) -> u64 {
        let number = |job: &Job| if let Waiter::Bulk(number) = job.waiter { Some(number) } else { None };
        let queued = self.queues[Queue::Background as usize].iter().find_map(number);
        let unfinished = self.running().filter_map(number).chain(queued);
        unfinished.min().map_or(self.last_bulk, |first| first - 1)
    }

    /// Marks the queued, running and finished loads of these keys as stale.
    pub(super) fn invalidate(&mut self, is_stale: impl Fn(&[u8]) -> bool) {
        let running = self.threads.iter_mut().filter_map(|thread| Some(&mut thread.job.as_mut()?.0));
        let of_jobs = running.chain(self.queues.iter_mut().flatten()).flat_map(|job| &mut job.loads);
        let finished = self.finished.iter_mut().map(|(load, ..)| load);
        for load in of_jobs.chain(self.loads.iter_mut().flatten()).chain(finished) {
            load.is_stale |= is_stale(&load.key);
        }
    }

    /// Drops the work that has not started.
    pub(super) fn clear_queues(&mut self) {
        (self.loads, self.queues) = Default::default();
    }

    pub(super) fn is_busy(&self) -> bool {
        self.running().next().is_some()
    }

    /// See [`Worker::is_hung`].
    pub(super) fn is_hung(&self, limit: Duration) -> bool {
        self.threads.iter().any(|thread| thread.worker.is_hung(thread.job.as_ref().map(|job| job.1), limit))
    }

    /// See [`Worker::abandon`].
    pub(super) fn abandon(&mut self) {
        self.threads.iter_mut().for_each(|thread| thread.worker.abandon());
    }
}
