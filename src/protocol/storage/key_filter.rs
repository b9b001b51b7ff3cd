//! The key filter. Like a Bloom filter, it can show that a key is absent without reading the store.
//!
//! It keeps a 16-bit fingerprint of every key in a slot, so it grows with the slot and supports removal. With
//! a million keys on a node, the false positive rate is one in a thousand.

use starling_core::ring::slot::Slot;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::slot_map::SlotMap;

/// A slot with more keys than this has no filter, because the filter would rule out few keys and be slow to
/// update.
const SLOT_KEYS_MAX: usize = 1 << 15;

/// The sorted key fingerprints of each slot for which the engine has seen all keys. Colliding keys each have
/// their own entry.
#[derive(Debug, Default)]
pub(super) struct KeyFilter(SlotMap<Vec<u16>>);

impl KeyFilter {
    /// Whether the key definitely has no record.
    pub(super) fn excludes(&self, slot: Slot, key: &[u8]) -> bool {
        self.0.get(slot).is_some_and(|known| known.binary_search(&fingerprint(key)).is_err())
    }

    /// Reads the fingerprint at which a binary search of the slot starts, to prefetch it.
    pub(super) fn prefetch(&self, slot: Slot) -> Option<u16> {
        self.0.get(slot).and_then(|known| known.get(known.len() / 2)).copied()
    }

    /// Builds the slot's filter from the [fingerprints](fingerprint) of all its keys.
    pub(super) fn set_slot(&mut self, slot: Slot, mut known: Vec<u16>) {
        if known.len() > SLOT_KEYS_MAX {
            return self.forget_slot(slot);
        }

        known.sort_unstable();
        *self.0.get_or_insert_default(slot) = known;
    }

    /// Drops the slot's filter, so that no key in it is ruled out.
    pub(super) fn forget_slot(&mut self, slot: Slot) {
        self.0.remove(slot);
    }

    /// Adds a key that had no record before.
    pub(super) fn add(&mut self, slot: Slot, key: &[u8]) {
        let Some(known) = self.0.get_mut(slot) else { return };
        if known.len() == SLOT_KEYS_MAX {
            return self.forget_slot(slot);
        }
        let new = fingerprint(key);
        known.insert(known.partition_point(|other| *other < new), new);
    }

    /// Removes a key that had a record before.
    pub(super) fn remove(&mut self, slot: Slot, key: &[u8]) {
        if let Some(known) = self.0.get_mut(slot)
            && let Ok(place) = known.binary_search(&fingerprint(key))
        {
            known.remove(place);
        }
    }
}

/// The seed makes the fingerprint independent of the hash that selects the slot.
pub(super) fn fingerprint(key: &[u8]) -> u16 {
    xxh3_64_with_seed(key, 0xf117) as u16
}

#[cfg(test)]
mod tests {
    use super::super::store::contract::slot;
    use super::*;

    #[test]
    fn key_remains_when_another_with_the_same_fingerprint_is_removed() {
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
