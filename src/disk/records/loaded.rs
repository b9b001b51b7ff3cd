//! Holds the records that were read ahead of the requests that need them; see [`crate::loader`].

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::stored_value::StoredValue;
use starling_storage::op::DuePage;

use super::headers::Sorted;
use crate::os;

/// The size of one generation of [kept](LoadedRecords::keep) records.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// The approximate memory of a kept record, besides its key and value.
const KEPT_OVERHEAD_BYTES: usize = 200;

/// After this many reads that have not waited, the next one probably will not either.
const FAST_READS_MIN: u32 = 256;

/// The part of a record that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wanted {
    /// The hash, which is in the header.
    Hash,
    Record,
}

/// The result of loading one key.
#[derive(Clone, Debug)]
pub(crate) enum Loaded {
    Absent,
    Hash(RecordHash),
    Record(StoredValue),
}

impl Loaded {
    fn includes(&self, wanted: Wanted) -> bool {
        wanted == Wanted::Hash || !matches!(self, Loaded::Hash(_))
    }
}

/// The results of loads, by key.
#[derive(Debug, Default)]
pub(crate) struct LoadedRecords {
    /// The results for the current batch of requests.
    pub(crate) batch: HashMap<Bytes, Loaded>,
    /// Two generations of the threads' results, the newer one first. Many operations need a record again after a round
    /// trip, even if the cache has no room for it, and a bulk request needs the results of several jobs.
    kept: [HashMap<Bytes, Loaded>; 2],
    newer_bytes: usize,
}

impl LoadedRecords {
    /// Prefers a whole record to its hash.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Loaded> {
        let found = std::iter::once(&self.batch).chain(&self.kept).filter_map(|results| results.get(key));
        found.min_by_key(|loaded| matches!(loaded, Loaded::Hash(_)))
    }

    pub(crate) fn has(&self, key: &[u8], wanted: Wanted) -> bool {
        self.get(key).is_some_and(|loaded| loaded.includes(wanted))
    }

    /// Like [`has`](LoadedRecords::has), but only for results that will last for a while.
    pub(crate) fn keeps(&self, key: &[u8], wanted: Wanted) -> bool {
        self.kept[0].get(key).is_some_and(|loaded| loaded.includes(wanted))
    }

    /// Holds a result until the batch ends.
    pub(crate) fn add_to_batch(&mut self, key: Bytes, loaded: Loaded) {
        if !matches!(loaded, Loaded::Hash(_)) || !self.batch.contains_key(&key) {
            self.batch.insert(key, loaded);
        }
    }

    /// Holds a result until enough newer ones have been kept.
    pub(crate) fn keep(&mut self, key: &[u8], loaded: Loaded) {
        let value_bytes = match &loaded {
            Loaded::Hash(_) if self.kept[0].contains_key(key) => return,
            Loaded::Record(value) => value.as_bytes().len(),
            Loaded::Hash(_) | Loaded::Absent => 0,
        };
        if self.newer_bytes >= KEPT_BYTES_MAX {
            (self.kept[1], self.newer_bytes) = (std::mem::take(&mut self.kept[0]), 0);
        }
        self.newer_bytes += key.len() + value_bytes + KEPT_OVERHEAD_BYTES;
        // The key may be part of a large message.
        self.kept[0].insert(Bytes::copy_from_slice(key), loaded);
    }

    pub(crate) fn discard(&mut self, is_stale: impl Fn(&[u8]) -> bool) {
        for results in std::iter::once(&mut self.batch).chain(&mut self.kept) {
            results.retain(|key, _| !is_stale(key));
        }
    }
}

/// The part of a slot that a listing needs.
#[derive(Debug)]
pub(crate) enum LoadedSlot {
    Sorted(Arc<Sorted>),
    Due(DuePage),
}

/// Tracks whether sled's files seem to be in the page cache. sled has no read that fails instead of waiting.
#[derive(Debug, Default)]
pub(crate) struct RecentReads {
    /// How many reads in a row have not waited.
    streak: AtomicU32,
}

impl RecentReads {
    pub(crate) fn were_fast(&self) -> bool {
        self.streak.load(Ordering::Relaxed) >= FAST_READS_MIN
    }

    /// Counts context switches rather than time, because a busy CPU makes every read slow.
    pub(crate) fn observe<T>(&self, read: impl FnOnce() -> T) -> T {
        let (before, result) = (os::thread_waits(), read());
        if before.is_none() || os::thread_waits() != before {
            self.streak.store(0, Ordering::Relaxed);
        } else if !self.were_fast() {
            self.streak.fetch_add(1, Ordering::Relaxed);
        }
        result
    }
}
