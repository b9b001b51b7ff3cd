//! Loads records from the store on a pool of threads, so that the node need not wait for the disk.
//!
//! ```text
//! start_load(key) ──▶ queue ──▶ starling-load threads ──▶ take_loaded() ──▶ submit(request for the key)
//! ```
//!
//! A thread is only worth its cost if the read has to wait: handing a load over takes CPU time, and breaks up the
//! node's batches. Records that are in sled's cache or the page cache are therefore read inline.
//!
//! Loading is only an optimisation: [`Disk::submit`] reads whatever has not been loaded. The engine asks the
//! store only for keys that are not in memory, so a write after the load is harmless until it is flushed.
//! Loads therefore become invalid whenever a flush begins.

mod listings;
mod scans;

use std::collections::VecDeque;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_core::ring::slot::Slot;
use starling_core::time::WallTime;
use starling_core::wire::keys::KeyRange;
use starling_protocol::storage::engine::KeyScan;
use starling_protocol::storage::op::{DiskReply, Ticket};

use self::scans::Scan;
use crate::Disk;
use crate::records::SledStore;
use crate::records::loading::{Loaded, Wanted};
use crate::worker::{Event, Reporter, Worker};

/// The maximum number of load threads. One is started only when all others are busy.
const THREADS_MAX: usize = 32;

/// One job loads at most this many keys. Larger jobs need fewer wake-ups, but a thread reads sled's pages one at a
/// time.
const JOB_KEYS_MAX: usize = 8;

/// One batch of requests reads at most this many records inline, which limits its time and memory.
const BATCH_RECORDS_MAX: usize = 512;

/// After this many consecutive cache hits, requests are no longer checked, which saves a lookup for each. The next
/// miss is then read by [`Disk::submit`], and the checks resume.
const CHECKS_AFTER_MISS: u32 = 100_000;

struct Load {
    key: Bytes,
    /// The loader's generation when the key was found missing from memory.
    generation: u64,
}

enum Job {
    Load(LoadJob),
    List(Ticket, KeyScan),
}

/// A job has loads of one kind, so that a hash does not wait for other keys' values.
struct LoadJob {
    wanted: Wanted,
    loads: Vec<Load>,
    /// The request that waits for this job, if the loads are not for separate requests.
    scan: Option<Scan>,
}

pub(super) struct LoadReport {
    thread: usize,
    job: LoadJob,
    /// One result per load, for a prefix of the job.
    results: Vec<Option<Loaded>>,
}

struct LoadThread {
    worker: Worker<(SledStore, Job)>,
    busy_since: Option<Instant>,
}

pub(super) struct Loader {
    threads: Vec<LoadThread>,
    reporter: Reporter,
    /// Indexed by [`Wanted`].
    queues: [VecDeque<Load>; 2],
    scans: VecDeque<LoadJob>,
    /// The `ListKeys` requests that wait for a thread.
    listings: VecDeque<(Ticket, KeyRange, usize, Option<WallTime>)>,
    running_listings: usize,
    finished: Vec<(Load, Wanted, Option<Loaded>)>,
    /// Incremented whenever the loads so far become invalid.
    generation: u64,
    checks_left: u32,
}

impl Loader {
    pub(super) fn new(reporter: Reporter) -> Loader {
        let (threads, queues, scans, listings, running_listings, finished, generation) = Default::default();
        Loader {
            threads,
            reporter,
            queues,
            scans,
            listings,
            running_listings,
            finished,
            generation,
            checks_left: CHECKS_AFTER_MISS,
        }
    }

    /// Gives the queued loads to idle threads.
    pub(super) fn dispatch(&mut self, store: &SledStore) {
        // Scans are few, and would starve behind a steady stream of requests.
        while !self.scans.is_empty()
            && let Some(thread) = self.idle_thread()
            && let Some(job) = self.scans.pop_front()
        {
            self.start_job(thread, store, Job::Load(job));
        }
        for wanted in [Wanted::Hash, Wanted::Record] {
            while !self.queues[wanted as usize].is_empty()
                && let Some(thread) = self.idle_thread()
            {
                let queue = &mut self.queues[wanted as usize];
                let loads = queue.drain(..queue.len().min(JOB_KEYS_MAX)).collect();
                self.start_job(thread, store, Job::Load(LoadJob { wanted, loads, scan: None }));
            }
            let queue = &mut self.queues[wanted as usize];
            if self.threads.is_empty() && !queue.is_empty() {
                // No thread can be started, so the requests must read their keys themselves.
                self.finished.extend(queue.drain(..).map(|load| (load, wanted, None)));
                (self.reporter.wake)();
            }
        }
    }

    /// Whether a thread exists or can be started.
    fn has_threads(&mut self) -> bool {
        !self.threads.is_empty() || self.idle_thread().is_some()
    }

    fn idle_thread(&mut self) -> Option<usize> {
        let thread = self.threads.iter().take_while(|thread| thread.busy_since.is_some()).count();
        if thread == self.threads.len() && thread < THREADS_MAX {
            let run = move |jobs: &Receiver<_>, reporter: &Reporter| run_jobs(thread, jobs, reporter);
            let worker = Worker::spawn("starling-load", self.reporter.clone(), run).ok()?;
            self.threads.push(LoadThread { worker, busy_since: None });
        }
        (thread < self.threads.len()).then_some(thread)
    }

    fn start_job(&mut self, thread: usize, store: &SledStore, job: Job) {
        self.threads[thread].busy_since = Some(Instant::now());
        self.threads[thread].worker.send((store.new_handle(), job));
    }

    /// Drops the loads that have not started.
    pub(super) fn clear_queues(&mut self) {
        (self.queues, self.scans, self.listings) = Default::default();
    }

    pub(super) fn is_busy(&self) -> bool {
        self.threads.iter().any(|thread| thread.busy_since.is_some())
    }

    /// See [`Worker::is_hung`].
    pub(super) fn is_hung(&self, limit: Duration) -> bool {
        self.threads.iter().any(|thread| thread.worker.is_hung(thread.busy_since, limit))
    }

    /// See [`Worker::abandon`].
    pub(super) fn abandon(&mut self) {
        self.threads.iter_mut().for_each(|thread| thread.worker.abandon());
    }
}

fn run_jobs(thread: usize, jobs: &Receiver<(SledStore, Job)>, reporter: &Reporter) -> Result<(), String> {
    for (store, job) in jobs {
        reporter.report(match job {
            Job::Load(job) => {
                let results = store.load(job.loads.iter().map(|load| &load.key), job.wanted);
                Event::Loaded(LoadReport {
                    thread,
                    job,
                    results: results.map_err(|error| error.to_string())?,
                })
            }
            Job::List(ticket, scan) => {
                let (lsn, page) = scan.finish(&store).map_err(|error| error.0)?;
                Event::Listed { thread, ticket, lsn, page }
            }
        });
    }
    Ok(())
}

impl Disk {
    /// Whether a request for this key should wait for a load, because it would have to read from the disk. If not,
    /// submit it before the next [`dispatch_jobs`](Disk::dispatch_jobs).
    pub fn needs_load(&mut self, key: &Bytes, wanted: Wanted) -> bool {
        let Some(slot) = self.slot_if_missed(key) else { return false };
        let store = self.engine.store();
        if matches!(store.loaded.get(key), Some(Loaded::Record(_))) {
            return false;
        }
        let read = || store.load_if_cached(slot, key, wanted);
        let cached = if store.loaded.len() >= BATCH_RECORDS_MAX || !self.is_verified() {
            None
        } else if self.are_headers_cached() {
            read()
        } else {
            store.recent_reads.were_fast().then(|| store.recent_reads.observe(read)).flatten()
        };
        let Some(loaded) = cached else { return true };
        self.engine.store_mut().keep_loaded(key.clone(), loaded);
        false
    }

    /// The size of a key's record, if it is in memory or loaded. Returns zero without a lookup until some record has
    /// exceeded `small_bytes_max`.
    #[must_use]
    pub fn large_record_bytes(&self, key: &Bytes, small_bytes_max: usize) -> usize {
        match self.engine.store().loaded.get(key) {
            Some(Loaded::Record(value)) => value.as_bytes().len(),
            _ if self.engine.largest_read() <= small_bytes_max => 0,
            _ => self.engine.bytes_in_memory(Slot::of_key(key), key),
        }
    }

    /// The key's slot, if a request for the key would read the store.
    fn slot_if_missed(&mut self, key: &[u8]) -> Option<Slot> {
        let Disk { loader, engine, .. } = self;
        if engine.store().has_read.take() {
            loader.checks_left = CHECKS_AFTER_MISS;
        }
        let checks_left = loader.checks_left.checked_sub(1)?;
        let slot = Slot::of_key(key);
        let is_miss = engine.sums().get(slot).count > 0 && engine.needs_store(slot, key);
        loader.checks_left = if is_miss { CHECKS_AFTER_MISS } else { checks_left };
        is_miss.then_some(slot)
    }

    /// The verification has read every header, so sled still has them all if they fit in its cache. It also caches dead
    /// entries, and rounds the size of each page up.
    fn are_headers_cached(&self) -> bool {
        3 * self.store_size.headers() <= self.options.page_cache_bytes()
    }

    /// Queues the load of a key that [needs](Disk::needs_load) one now. [`take_loaded`](Disk::take_loaded) will
    /// return it exactly once. Call [`dispatch_jobs`](Disk::dispatch_jobs) after a batch of calls.
    pub fn start_load(&mut self, key: Bytes, wanted: Wanted) {
        self.loader.queues[wanted as usize].push_back(Load { key, generation: self.loader.generation });
    }

    pub(crate) fn on_load_report(&mut self, report: LoadReport, replies: &mut Vec<DiskReply>) {
        let LoadReport { thread, job: LoadJob { wanted, mut loads, scan }, results } = report;
        self.loader.threads[thread].busy_since = None;
        let unread = loads.split_off(results.len());
        let finished = loads.into_iter().zip(results);
        if let Some(scan) = scan {
            finished.for_each(|(load, result)| self.keep_if_valid(&load, result));
            self.finish_scan(scan, unread.first().map(|load| &load.key), replies);
        } else {
            unread.into_iter().rev().for_each(|load| self.loader.queues[wanted as usize].push_front(load));
            self.loader.finished.extend(finished.map(|(load, result)| (load, wanted, result)));
        }
    }

    /// Returns the keys whose loads a [`poll`](Disk::poll) has found finished. Requests for them use the loaded
    /// records until the next [`dispatch_jobs`](Disk::dispatch_jobs).
    pub fn take_loaded(&mut self) -> Vec<(Bytes, Wanted)> {
        let mut keys = Vec::with_capacity(self.loader.finished.len());
        for (load, wanted, result) in std::mem::take(&mut self.loader.finished) {
            self.keep_if_valid(&load, result);
            keys.push((load.key, wanted));
        }
        keys
    }

    fn keep_if_valid(&mut self, load: &Load, result: Option<Loaded>) {
        if let Some(loaded) = result.filter(|_| load.generation == self.loader.generation) {
            self.engine.store_mut().keep_loaded(load.key.clone(), loaded);
        }
    }

    /// Discards the results of all loads so far, because the store may be about to change for their keys.
    pub(crate) fn invalidate_loads(&mut self) {
        self.loader.generation += 1;
        self.engine.store_mut().loaded.clear();
    }
}
