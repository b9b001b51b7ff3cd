//! The record cache: in-memory copies of stored records, so that reads and updates need not read the store.
//!
//! Eviction uses CLOCK: a hand sweeps over the slots and evicts the records that have not been read since its
//! last pass.

use std::cell::Cell;
use std::ops::Bound;

use starling_core::ring::slot::Slot;

use super::encoded::Encoded;
use super::record_map::{KeyValue, Location, RecordMap};

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct RecordCache {
    /// Each record with its CLOCK bit: whether it has been read since the hand last passed.
    records: RecordMap<Cell<bool>>,
    /// The slot that eviction visited last.
    hand: Slot,
}

impl RecordCache {
    /// Approximate memory in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.records.bytes()
    }

    /// Returns the encoded value of a key and marks it as read.
    pub(super) fn get(&self, slot: Slot, key: &[u8]) -> Option<Encoded<'_>> {
        let (record, was_read) = self.records.get(slot, key)?;
        was_read.set(true);
        Some(record.value())
    }

    /// See [`RecordMap::prefetch`].
    pub(super) fn prefetch(&self, keys: &[Location]) {
        self.records.prefetch(keys);
    }

    /// Caches a record, which must be known to be intact.
    pub(super) fn insert(&mut self, slot: Slot, record: KeyValue) {
        self.records.insert(slot, record, Cell::new(false));
    }

    /// Moves several records of one slot into the cache, leaving `records` empty.
    pub(super) fn insert_all(&mut self, slot: Slot, records: &mut Vec<KeyValue>) {
        if !records.is_empty() {
            self.records.reserve(slot, records.len());
            records.drain(..).for_each(|record| self.insert(slot, record));
        }
    }

    pub(super) fn remove(&mut self, slot: Slot, key: &[u8]) -> Option<KeyValue> {
        self.records.remove(slot, key).map(|(record, _)| record)
    }

    pub(super) fn remove_slot(&mut self, slot: Slot) {
        self.records.retain(slot, |_, _| false);
    }

    /// Evicts records until the cache uses at most `bytes_max`.
    pub(super) fn shrink_to(&mut self, bytes_max: u64) {
        while self.bytes() > bytes_max {
            let next = self.records.slots((Bound::Excluded(self.hand), Bound::Unbounded)).next();
            self.hand = next.unwrap_or_default();
            self.records.retain(self.hand, |_, was_read| was_read.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::store::contract::slot;
    use super::*;

    #[test]
    fn frequently_read_record_is_not_evicted() {
        let (mut cache, value) = (RecordCache::default(), Encoded::Small(&[7; 100]));
        cache.insert(slot(1), KeyValue::new(b"hot", value));
        for number in 0..1_000_u16 {
            assert_eq!(cache.get(slot(1), b"hot"), Some(value));
            cache.insert(slot(number % 50), KeyValue::new(&number.to_le_bytes(), value));
            cache.shrink_to(2_000);
        }
        assert!((1_500..=2_000).contains(&cache.bytes()));
        cache.shrink_to(0);
        assert_eq!(cache.records.slots(..).count(), 0);
    }
}
