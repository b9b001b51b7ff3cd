//! Reads the store on a pool of threads, so that the node need not wait for the disk.
//!
//! ```text
//! start_load(key)        ──▶                                    ──▶ take_loaded()         ──▶ submit(request)
//! start_bulk_load(keys)  ──▶ queues ──▶ starling-load threads   ──▶ bulk_loaded_through() ──▶ submit(requests)
//! submit(may_wait)       ──▶                                    ──▶ the request is executed
//! ```
//!
//! Loading is only an optimisation: [`Disk::submit`] reads whatever has not been loaded. The engine asks the
//! store only for keys that are not in memory, so a write after the load is harmless until it is flushed.
//! When a flush begins, the loads of its keys therefore become *stale*.

mod requests;
mod scans;

use std::collections::VecDeque;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::wire::keys::KeyPage;
use starling_storage::engine::Engine;
use starling_storage::op::{DiskReply, DiskRequest, Ticket};
use starling_storage::store::StoreError;

use crate::Disk;
use crate::records::headers::SlotVersion;
use crate::records::loaded::{Loaded, LoadedSlot, Wanted};
use crate::records::{SledStore, value_log_failed};
use crate::worker::{Reporter, Worker};

/// The maximum number of load threads. One is started only when all others are busy.
const THREADS_MAX: usize = 32;

/// One job loads at most this many keys. Larger jobs need fewer wake-ups, but a thread reads sled's pages one at a
/// time.
const JOB_KEYS_MAX: usize = 8;

/// A job reads no more records once they add up to this size.
const JOB_BYTES_MAX: u64 = 1 << 20;

struct Load {
    key: Bytes,
    is_stale: bool,
}

impl Load {
    /// The key must not be in the memtable.
    fn of(key: &Bytes) -> Load {
        Load { key: key.clone(), is_stale: false }
    }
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
    /// The number of consecutive requests that were found in memory.
    hits: u64,
}

impl Loader {
    pub(super) fn new(reporter: Reporter<LoadReport>) -> Loader {
        let (threads, loads, queues, finished, last_bulk, hits) = Default::default();
        Loader { threads, reporter, loads, queues, finished, last_bulk, hits }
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
    fn has_threads(&mut self) -> bool {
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

impl Disk {
    pub(crate) fn on_loaded(&mut self, (thread, outcome): LoadReport, replies: &mut Vec<DiskReply>) {
        let Some((mut job, _)) = self.loader.threads[thread].job.take() else { return };
        let Outcome::Records(results) = outcome else { return self.finish_listing(job, outcome, replies) };
        let (wanted, unread) = (job.wanted, job.loads.split_off(results.len()));
        let finished = job.loads.into_iter().zip(results);
        if let Waiter::Requests = job.waiter {
            unread.into_iter().rev().for_each(|load| self.loader.loads[wanted as usize].push_front(load));
            return self.loader.finished.extend(finished.map(|(load, result)| (load, wanted, result)));
        }
        for (load, loaded) in finished.filter(|(load, _)| !load.is_stale) {
            loaded.into_iter().for_each(|loaded| self.engine.store_mut().loaded.keep(&load.key, loaded));
        }
        if let Waiter::Scan(ticket, request) = job.waiter {
            self.finish_read(ticket, request, unread.first().map(|load| &load.key), replies);
        }
    }

    /// Discards the results, also future ones, of the loads so far of keys that may be about to change in the store.
    pub(crate) fn invalidate_loads(&mut self, may_change: impl Fn(&Engine<SledStore>, Slot, &[u8]) -> bool) {
        let mut loaded = std::mem::take(&mut self.engine.store_mut().loaded);
        let is_stale = |key: &[u8]| may_change(&self.engine, Slot::of_key(key), key);
        loaded.discard(is_stale);
        let Loader { threads, loads, queues, finished, .. } = &mut self.loader;
        let running = threads.iter_mut().filter_map(|thread| Some(&mut thread.job.as_mut()?.0));
        let of_jobs = running.chain(queues.iter_mut().flatten()).flat_map(|job| &mut job.loads);
        for load in
            of_jobs.chain(loads.iter_mut().flatten()).chain(finished.iter_mut().map(|(load, ..)| load))
        {
            load.is_stale |= is_stale(&load.key);
        }
        self.engine.store_mut().loaded = loaded;
    }
}
