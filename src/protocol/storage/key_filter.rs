//! The key filter: tells without a read of the store that a key is absent, as a Bloom filter does.
//!
//! It has a fingerprint of 16 bits for each key of a slot, so it grows with the slot and keys can leave it. With a million
//! keys on a node, one absent key in a thousand is looked for in the store all the same.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::slot_map::SlotMap;
use crate::protocol::ring::slot::Slot;

/// A slot with more keys has no filter: it would exclude few keys, and be slow to change.
const SLOT_KEYS_MAX: usize = 1 << 15;

/// The sorted fingerprints of each slot whose keys are all known. Keys with equal fingerprints have one each.
#[derive(Debug, Default)]
pub(super) struct KeyFilter(SlotMap<Vec<u16>>);

impl KeyFilter {
    /// Whether the key certainly has no record.
    pub(super) fn excludes(&self, slot: Slot, key: &[u8]) -> bool {
        self.0.get(slot).is_some_and(|known| known.binary_search(&fingerprint(key)).is_err())
    }

    /// The fingerprint at which a search in the slot begins, to be read ahead of it.
    pub(super) fn prefetch(&self, slot: Slot) -> Option<u16> {
        self.0.get(slot).and_then(|known| known.get(known.len() / 2)).copied()
    }

    /// These are the [fingerprints](fingerprint) of all keys of the slot.
    pub(super) fn set_slot(&mut self, slot: Slot, mut known: Vec<u16>) {
        if known.len() > SLOT_KEYS_MAX {
            return self.forget_slot(slot);
        }

        known.sort_unstable();
        *self.0.get_or_insert_default(slot) = known;
    }

    /// The slot may have any key from now on.
    pub(super) fn forget_slot(&mut self, slot: Slot) {
        self.0.remove(slot);
    }

    /// A key that had no record has one now.
    pub(super) fn add(&mut self, slot: Slot, key: &[u8]) {
        let Some(known) = self.0.get_mut(slot) else { return };
        if known.len() == SLOT_KEYS_MAX {
            return self.forget_slot(slot);
        }
        let new = fingerprint(key);
        known.insert(known.partition_point(|other| *other < new), new);
    }

    /// A key that had a record has none now.
    pub(super) fn remove(&mut self, slot: Slot, key: &[u8]) {
        if let Some(known) = self.0.get_mut(slot)
            && let Ok(place) = known.binary_search(&fingerprint(key))
        {
            known.remove(place);
        }
    }
}

/// The seed makes it independent of the hash that decides the slot.
pub(super) fn fingerprint(key: &[u8]) -> u16 {
    xxh3_64_with_seed(key, 0xf117) as u16
}

#[cfg(test)]
mod tests {
    use super::super::store::contract::slot;
    use super::*;

    #[test]
    fn key_stays_when_another_with_its_fingerprint_leaves() {
        let other =
            (0..u32::MAX).map(u32::to_le_bytes).find(|key| fingerprint(key) == fingerprint(b"k")).unwrap();
        let mut filter = KeyFilter::default();
        filter.set_slot(slot(1), vec![fingerprint(&other)]);
        filter.add(slot(1), b"k");
        filter.remove(slot(1), &other);
        assert!(!filter.excludes(slot(1), b"k"));
        filter.remove(slot(1), b"k");
        assert!(filter.excludes(slot(1), b"k"));
    }

    #[test]
    fn unknown_or_crowded_slot_excludes_nothing() {
        let mut filter = KeyFilter::default();
        filter.add(slot(1), b"a");
        assert!(!filter.excludes(slot(1), b"k"));
        filter.set_slot(slot(1), vec![fingerprint(b"a"); SLOT_KEYS_MAX]);
        assert!(filter.excludes(slot(1), b"k"));
        filter.add(slot(1), b"b");
        assert!(!filter.excludes(slot(1), b"k"));
    }
}
