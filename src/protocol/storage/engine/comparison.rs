//! Compares the records of a slot with its expected sum, and mends slots with unreadable records.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::key_filter::fingerprint;
use super::super::log::Entry;
use super::super::op::{DamageKind, Lsn};
use super::super::record_map::KeyValue;
use super::super::store::{Store, StoreError};
use super::super::sums::{SlotSum, Sums};
use super::{Engine, Version};
use crate::protocol::causality::RecordHash;
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::ring::slot::Slot;

/// The result of [`Engine::verify`]. It is empty for a slot that was compared before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verification {
    /// What is wrong with the slot.
    pub damage: Option<DamageKind>,
    /// Bytes of the keys and values that the store has in it.
    pub stored_bytes: Option<u64>,
}

/// What a slot really holds.
#[derive(Default)]
struct Contents {
    /// Of the readable records.
    sum: SlotSum,
    /// Of their keys.
    fingerprints: Vec<u16>,
    /// The keys of the other records.
    damaged: Vec<Bytes>,
    /// Of all keys and values in the store, also those that the memtable replaces.
    stored_bytes: u64,
}

impl Contents {
    fn add(&mut self, key: &[u8], hash: RecordHash) {
        self.sum = self.sum.with(hash);
        self.fingerprints.push(fingerprint(key));
    }
}

impl<S: Store> Engine<S> {
    /// Compares the records of a slot with its sum, once per start and slot. To be called
    /// before the first reply about the slot: the store may have been opened without some of its keys, which would
    /// pass for *absent*. A slot that is whole gets its key filter.
    ///
    /// It can be called at any time, also during a feed or while recovered entries are not all in the store yet: what the
    /// store may lack is in the memtable, and that counts instead of what the store holds.
    pub fn verify(&mut self, slot: Slot) -> Result<Verification, StoreError> {
        if !self.verified.insert(slot) {
            return Ok(Verification::default());
        }
        #[cfg(test)]
        if planted::is(Planted::LostAsAbsent) {
            return Ok(Verification::default());
        }
        let Contents { sum, fingerprints, damaged, stored_bytes } = self.contents(slot)?;
        let damage = if damaged.is_empty() && sum == self.sums.get(slot) {
            self.key_filter.set_slot(slot, fingerprints);
            None
        } else {
            self.cache.remove_slot(slot);
            Some(if damaged.is_empty() { DamageKind::Mismatch } else { DamageKind::Damaged })
        };
        Ok(Verification { damage, stored_bytes: Some(stored_bytes) })
    }

    /// Makes the next [`verify`](Engine::verify) compare the slot again.
    pub fn forget_verification(&mut self, slot: Slot) {
        self.verified.remove(slot);
    }

    /// The records of a slot, from the memtable, else from the store. Fills free room in the cache with what it reads, so that
    /// a node is warm soon after a start.
    fn contents(&mut self, slot: Slot) -> Result<Contents, StoreError> {
        let (mut contents, cache_bytes_max) = (Contents::default(), self.cache_bytes_max());
        self.store.scan(slot, slot, &mut |_, key, value| {
            contents.stored_bytes += (key.len() + value.as_bytes().len()) as u64;
            if self.memtable.get(slot, key).is_some() {
                return;
            }
            let Ok(hash) = value.check(key) else {
                return contents.damaged.push(Bytes::copy_from_slice(key));
            };
            contents.add(key, hash);
            if self.cache.bytes() < cache_bytes_max {
                self.cache.insert(slot, KeyValue::new(key, value.as_bytes()));
            }
        })?;
        // The memtable's values came from requests or from the log, which has checksums of its own.
        for (key, hash) in self.memtable.page(slot, None, usize::MAX) {
            if let Some(hash) = hash {
                contents.add(key, hash);
            }
        }
        Ok(contents)
    }

    /// Drops the unreadable records of a slot and sets its sum to that of the others. Returns the position of the
    /// newest entry, and how many records were dropped.
    ///
    /// A crash may keep the removals and lose the entry that states the sum. The sum then still counts the dropped
    /// records, so that the slot is found to be damaged again: a half mended slot never passes for a whole one.
    pub(super) fn mend(&mut self, slot: Slot) -> Result<(Lsn, u64), StoreError> {
        assert!(!self.is_feeding, "a slot is mended while no feed is under way");
        // The new sum counts what the store has, and the cache may have records that the store has lost.
        self.clear_cache();
        self.key_filter.forget_slot(slot);
        let mut stored = BTreeMap::new();
        self.store.scan(slot, slot, &mut |_, key, value| {
            stored.insert(Bytes::copy_from_slice(key), value.check(key).ok());
        })?;
        self.memtable.correct_old(slot, &stored);
        let Contents { sum, damaged, .. } = self.contents(slot)?;
        let dropped = damaged.len() as u64;
        for key in damaged {
            // An unreadable value was not counted above, whatever hash it claims to have.
            let old = RecordHash(0);
            let lsn = self.log(&Entry::Removed { slot, key: key.clone(), old });
            self.count_and_keep(slot, &key, None, None, Version { lsn, old });
        }
        if dropped > 0 || sum != self.sums.get(slot) {
            self.sums.set(slot, sum);
            self.log(&Entry::Mended { slot, sum });
        }
        Ok((self.last, dropped))
    }

    /// The sums that the store itself should have in the slots from `first` to `last`, without the entries that wait
    /// for it. Meaningful only while no feed is under way and after the replay [is over](Engine::is_replayed): before
    /// that the store may hold some of those entries.
    #[must_use]
    pub fn sums_in_store(&self, first: Slot, last: Slot) -> Sums {
        let mut sums = self.sums.between(first, last);
        self.memtable.exclude_from(&mut sums, first, last);
        sums
    }
}
