//! Loads records ahead of the inputs that need them, which wait until then.
//!
//! A thread is only worth its cost if the read has to wait: handing a load over takes CPU time, and breaks up the
//! node's batches. A single record that is in sled's cache or the page cache is therefore read inline.

use bytes::Bytes;
use starling_core::ring::slot::Slot;

use super::{JOB_KEYS_MAX, Job, Load, Queue, Waiter};
use crate::Disk;
use crate::records::loaded::{Loaded, Wanted};

/// One batch of requests reads at most this many records inline, which limits its time and memory.
const BATCH_RECORDS_MAX: usize = 512;

/// After this many consecutive cache hits, most keys are no longer checked, which saves a lookup for each. The next
/// miss is then read by [`Disk::submit`], and the checks resume.
const CHECKS_AFTER_MISS: u64 = 100_000;

/// One key in this many is still checked. All keys of a vector are checked before any is read, so a vector of uncached
/// keys would otherwise be read inline as a whole.
const SAMPLE_INTERVAL: u64 = 8;

impl Disk {
    /// Whether a request for this key should wait for a load, because it would have to read from the disk. If not,
    /// submit it before the next [`dispatch_jobs`](Disk::dispatch_jobs).
    pub fn needs_load(&mut self, key: &Bytes, wanted: Wanted) -> bool {
        if self.engine.store().has_read.take() {
            self.loader.hits = 0;
        }
        self.loader.hits += 1;
        if self.loader.hits > CHECKS_AFTER_MISS && !self.loader.hits.is_multiple_of(SAMPLE_INTERVAL) {
            return false;
        }
        let slot = Slot::of_key(key);
        if !self.is_miss(slot, key) {
            return false;
        }
        self.loader.hits = 0;
        let store = self.engine.store();
        if store.loaded.has(key, wanted) {
            return false;
        }
        let read = || store.load_if_cached(slot, key, wanted);
        let cached = if store.loaded.batch.len() >= BATCH_RECORDS_MAX || !self.is_verified() {
            None
        } else if self.are_headers_cached() {
            read()
        } else {
            store.recent_reads.were_fast().then(|| store.recent_reads.observe(read)).flatten()
        };
        let Some(loaded) = cached else { return self.loader.has_threads() };
        self.engine.store_mut().loaded.add_to_batch(key.clone(), loaded);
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

    fn is_miss(&self, slot: Slot, key: &[u8]) -> bool {
        self.engine.sums().get(slot).count > 0 && self.engine.needs_store(slot, key)
    }

    /// The verification has read every header, so sled still has them all if they fit in its cache. It also caches dead
    /// entries, and rounds the size of each page up.
    fn are_headers_cached(&self) -> bool {
        3 * self.store_size.headers() <= self.options.page_cache_bytes()
    }

    /// Queues the load of a key that [needs](Disk::needs_load) one now. [`take_loaded`](Disk::take_loaded) will
    /// return it exactly once. Call [`dispatch_jobs`](Disk::dispatch_jobs) after a batch of calls.
    pub fn start_load(&mut self, key: Bytes, wanted: Wanted) {
        self.loader.loads[wanted as usize].push_back(Load { key, is_stale: false });
    }

    /// Returns the keys whose loads a [`poll`](Disk::poll) has found finished. Requests for them use the loaded
    /// records until the next [`dispatch_jobs`](Disk::dispatch_jobs).
    pub fn take_loaded(&mut self) -> Vec<(Bytes, Wanted)> {
        let mut keys = Vec::with_capacity(self.loader.finished.len());
        for (load, wanted, result) in self.loader.finished.drain(..) {
            if let Some(loaded) = result.filter(|_| !load.is_stale) {
                let records = &mut self.engine.store_mut().loaded;
                records.keep(&load.key, loaded.clone());
                records.add_to_batch(load.key.clone(), loaded);
            }
            keys.push((load.key, wanted));
        }
        keys
    }

    /// Selects the keys that need a load before a request for all of them.
    pub fn keys_to_load<'a>(&mut self, mut keys: Vec<&'a Bytes>, wanted: Wanted) -> Vec<&'a Bytes> {
        keys.retain(|key| {
            self.is_miss(Slot::of_key(key), key) && !self.engine.store().loaded.keeps(key, wanted)
        });
        if keys.is_empty() || self.loader.has_threads() { keys } else { Vec::new() }
    }

    /// Queues the loads that [`keys_to_load`](Disk::keys_to_load) has just returned. They are finished once
    /// [`bulk_loaded_through`](Disk::bulk_loaded_through) reaches the returned number.
    pub fn start_bulk_load(&mut self, keys: &[&Bytes], wanted: Wanted) -> u64 {
        self.loader.last_bulk += 1;
        for keys in keys.chunks(JOB_KEYS_MAX) {
            let (waiter, loads) =
                (Waiter::Bulk(self.loader.last_bulk), keys.iter().copied().map(Load::of).collect());
            self.loader.queues[Queue::Background as usize].push_back(Job { waiter, wanted, loads });
        }
        self.loader.last_bulk
    }

    /// All bulk loads up to this number are finished.
    #[must_use]
    pub fn bulk_loaded_through(&self) -> u64 {
        let number = |job: &Job| if let Waiter::Bulk(number) = job.waiter { Some(number) } else { None };
        let queued = self.loader.queues[Queue::Background as usize].iter().find_map(number);
        let unfinished = self.loader.running().filter_map(number).chain(queued);
        unfinished.min().map_or(self.loader.last_bulk, |first| first - 1)
    }
}
