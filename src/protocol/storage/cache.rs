//! The record cache: copies of records that the store has, so that reads and updates need no page of the store.
//!
//! Eviction is CLOCK: a hand passes over the entries, and evicts those that were not read since it last came by. The order
//! of an [`IndexSet`] does not depend on its random hasher, so the cache is deterministic.

use std::cell::Cell;
use std::hash::{Hash, Hasher};

use indexmap::{Equivalent, IndexSet};

use super::store::StoredValue;
use crate::protocol::ring::slot::Slot;

/// Approximate memory of one entry in bytes, beside its key and value.
const ENTRY_OVERHEAD: u64 = 80;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct RecordCache {
    entries: IndexSet<Cached>,
    /// The index of the entry that eviction looks at next.
    hand: usize,
    bytes: u64,
}

#[derive(Debug)]
struct Cached {
    /// The key and then the stored value, in one allocation.
    bytes: Box<[u8]>,
    key_len: u32,
    slot: Slot,
    was_read: Cell<bool>,
}

/// What an entry is found by.
#[derive(PartialEq, Hash)]
struct CacheKey<'a>(Slot, &'a [u8]);

impl RecordCache {
    /// Approximate memory in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes of the stored value of a key.
    pub(super) fn get(&self, slot: Slot, key: &[u8]) -> Option<&[u8]> {
        let cached = self.entries.get(&CacheKey(slot, key))?;
        cached.was_read.set(true);
        Some(&cached.bytes[key.len()..])
    }

    /// Keeps a value that is known to be whole.
    pub(super) fn insert(&mut self, slot: Slot, key: &[u8], value: &StoredValue) {
        let bytes = [key, value.as_bytes()].concat().into_boxed_slice();
        // A key fits into a frame, so its length has less than 32 bits.
        let cached = Cached { bytes, key_len: key.len() as u32, slot, was_read: Cell::new(false) };
        self.bytes += cached.memory();
        self.bytes -= self.entries.replace(cached).map_or(0, |replaced| replaced.memory());
    }

    pub(super) fn remove(&mut self, slot: Slot, key: &[u8]) {
        self.bytes -= self.entries.swap_take(&CacheKey(slot, key)).map_or(0, |removed| removed.memory());
    }

    /// Evicts entries until the others take at most `bytes_max`.
    pub(super) fn shrink_to(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max {
            self.hand %= self.entries.len();
            if !self.entries[self.hand].was_read.take() {
                self.bytes -= self.entries.swap_remove_index(self.hand).map_or(0, |evicted| evicted.memory());
            }
            // The newest entry has taken the place of an evicted one, and stays for a whole turn.
            self.hand += 1;
        }
    }
}

impl Cached {
    fn key(&self) -> CacheKey<'_> {
        CacheKey(self.slot, &self.bytes[..self.key_len as usize])
    }

    fn memory(&self) -> u64 {
        self.bytes.len() as u64 + ENTRY_OVERHEAD
    }
}

impl PartialEq for Cached {
    fn eq(&self, other: &Cached) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Cached {}

impl Hash for Cached {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl Equivalent<Cached> for CacheKey<'_> {
    fn equivalent(&self, cached: &Cached) -> bool {
        *self == cached.key()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::store::contract::slot;
    use super::*;

    #[test]
    fn record_that_is_read_often_outlasts_many_others() {
        let (mut cache, value) = (RecordCache::default(), StoredValue::from(Bytes::from(vec![7; 100])));
        cache.insert(slot(1), b"hot", &value);
        for number in 0..1_000_u32 {
            assert_eq!(cache.get(slot(1), b"hot"), Some(&value.as_bytes()[..]));
            cache.insert(slot(1), &number.to_le_bytes(), &value);
            cache.shrink_to(2_000);
        }
        assert_eq!(cache.entries.len(), 10);
        cache.shrink_to(0);
        assert!(cache.entries.is_empty());
    }
}
