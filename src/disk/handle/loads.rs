//! Decides which requests wait for the [loader](crate::loader) to read their records.
//!
//! A thread is only worth its cost if the read has to wait: handing a load over takes CPU time, and breaks up the
//! node's batches. A single record that is in sled's cache or the page cache is therefore read inline.

use bytes::Bytes;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_storage::engine::Engine;
use starling_storage::op::{DiskReply, DiskRequest, Ticket};

use super::state::Disk;
use crate::records::SledStore;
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
            self.cache_hits = 0;
        }
        self.cache_hits += 1;
        if self.cache_hits > CHECKS_AFTER_MISS && !self.cache_hits.is_multiple_of(SAMPLE_INTERVAL) {
            return false;
        }
        let slot = Slot::of_key(key);
        if !self.is_miss(slot, key) {
            return false;
        }
        self.cache_hits = 0;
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

    /// Speeds up the calls of [`needs_load`](Disk::needs_load) for these keys, by overlapping their CPU cache misses.
    pub fn prefetch_checks<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        self.engine.prefetch_lookups(keys);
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
        self.engine.needs_store(slot, key) && self.engine.sums().get(slot).count > 0
    }

    /// The verification has read every header, so sled still has them all if they fit in its cache. It also caches dead
    /// entries, and rounds the size of each page up.
    fn are_headers_cached(&self) -> bool {
        3 * self.store_size.headers() <= self.options.page_cache_bytes()
    }

    /// Queues the load of a key that [needs](Disk::needs_load) one now. [`take_loaded`](Disk::take_loaded) will
    /// return it exactly once. Call [`dispatch_jobs`](Disk::dispatch_jobs) after a batch of calls.
    pub fn start_load(&mut self, key: Bytes, wanted: Wanted) {
        self.loader.queue_load(key, wanted);
    }

    /// Returns the keys whose loads a [`poll`](Disk::poll) has found finished. Requests for them use the loaded
    /// records until the next [`dispatch_jobs`](Disk::dispatch_jobs).
    pub fn take_loaded(&mut self) -> Vec<(Bytes, Wanted)> {
        self.loader.take_loaded(&mut self.engine.store_mut().loaded)
    }

    /// Selects the keys that need a load before a request for all of them.
    pub fn keys_to_load<'a>(&mut self, mut keys: Vec<&'a Bytes>, wanted: Wanted) -> Vec<&'a Bytes> {
        self.prefetch_checks(keys.iter().copied());
        keys.retain(|key| {
            self.is_miss(Slot::of_key(key), key) && !self.engine.store().loaded.keeps(key, wanted)
        });
        if keys.is_empty() || self.loader.has_threads() { keys } else { Vec::new() }
    }

    /// Queues the loads that [`keys_to_load`](Disk::keys_to_load) has just returned. They are finished once
    /// [`bulk_loaded_through`](Disk::bulk_loaded_through) reaches the returned number.
    pub fn start_bulk_load(&mut self, keys: &[&Bytes], wanted: Wanted) -> u64 {
        self.loader.queue_bulk_load(keys, wanted)
    }

    /// All bulk loads up to this number are finished.
    #[must_use]
    pub fn bulk_loaded_through(&self) -> u64 {
        self.loader.bulk_loaded_through()
    }

    /// Hands a request that [may wait](DiskRequest::may_wait) to the loader, or refuses it. Returns any request
    /// that must be executed now.
    pub(super) fn defer_scan(
        &mut self,
        ticket: Ticket,
        request: DiskRequest,
        replies: &mut Vec<DiskReply>,
    ) -> Option<DiskRequest> {
        if !request.may_wait() || self.suspect_slots.answer(ticket, &request).is_some() {
            return Some(request);
        }
        let keys = match &request {
            DiskRequest::ListKeys { .. } if !self.is_verified() || !self.loader.has_room_for_listing() => {
                replies.push(DiskReply::KeysListed { ticket, lsn: Lsn(0), page: None });
                return None;
            }
            DiskRequest::ReadMany { keys, .. } => {
                match self.keys_to_load(keys.iter().collect(), Wanted::Record) {
                    keys if keys.is_empty() => return Some(request),
                    keys => keys.into_iter().cloned().collect(),
                }
            }
            _ => Vec::new(),
        };
        if !self.loader.has_threads() {
            return Some(request);
        }
        self.loader.queue_scan(ticket, request, keys);
        None
    }

    /// Discards the finished and pending loads of keys that may be about to change in the store.
    pub(super) fn invalidate_loads(&mut self, may_change: impl Fn(&Engine<SledStore>, Slot, &[u8]) -> bool) {
        let mut loaded = std::mem::take(&mut self.engine.store_mut().loaded);
        let is_stale = |key: &[u8]| may_change(&self.engine, Slot::of_key(key), key);
        loaded.discard(is_stale);
        self.loader.invalidate(is_stale);
        self.engine.store_mut().loaded = loaded;
    }
}
