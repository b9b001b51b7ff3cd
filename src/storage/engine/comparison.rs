//! Verifies a slot's records against its expected sum, and drops corrupt records.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::claimed_hash;

use super::state::Engine;
use crate::encoded::Encoded;
use crate::log::Entry;
use crate::memtable::Version;
use crate::op::CorruptionKind;
use crate::record_map::KeyValue;
use crate::store::{Store, StoreError};
use crate::sums::{SlotSum, Sums};

/// The verification of a larger slot reads no values, because the cache could hold only a small part of such a store.
pub const WARMED_SLOT_RECORDS_MAX: u64 = 64;

/// How much of each record a check reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Only the hash. This finds missing and outdated records.
    Hashes,
    /// The whole record. This also finds corrupt values, but costs a random read for each.
    Values,
}

/// The actual contents of a slot.
#[derive(Default)]
struct Contents {
    /// The checksum of the intact records.
    sum: SlotSum,
    /// The keys of the corrupt records.
    corrupt: Vec<Bytes>,
}

impl Contents {
    fn corruption(&self, expected: SlotSum) -> Option<CorruptionKind> {
        if self.corrupt.is_empty() {
            (self.sum != expected).then_some(CorruptionKind::Mismatch)
        } else {
            Some(CorruptionKind::Corrupt)
        }
    }
}

impl<S: Store> Engine<S> {
    /// Checks a slot's records against its checksum, once per slot after each start. Returns the corruption
    /// found, if any. Reads values only to warm up the cache.
    ///
    /// Call this before the first reply about the slot. The store may have silently lost keys when it was
    /// opened, and those keys would otherwise look *absent*.
    ///
    /// It is safe to call at any time, even during a flush or replay: anything the store may be missing is in
    /// the memtable, which takes precedence.
    pub fn verify(&mut self, slot: Slot) -> Result<Option<CorruptionKind>, StoreError> {
        if !self.verified.insert(slot) {
            return Ok(None);
        }
        planted!(LostAsAbsent => return Ok(None));
        let warms_cache = self.is_warming_up
            && !self.is_cache_full()
            && self.sums.get(slot).count <= WARMED_SLOT_RECORDS_MAX;
        let corruption =
            self.find_corruption(slot, if warms_cache { Depth::Values } else { Depth::Hashes })?;
        if corruption.is_some() {
            self.cache.remove_slot(slot);
        }
        Ok(corruption)
    }

    /// Reports that these slots need no [`verify`](Engine::verify), because the caller has checked them.
    pub fn mark_verified(&mut self, slots: impl Iterator<Item = Slot>) {
        self.verified.extend(slots);
    }

    #[must_use]
    pub fn is_cache_full(&self) -> bool {
        // Eviction leaves a little room even in a full cache.
        self.cache.bytes() >= self.cache_bytes_max() / 10 * 9
    }

    /// From now on, [`verify`](Engine::verify) reads no values, because requests would wait for them.
    pub fn end_warm_up(&mut self) {
        self.is_warming_up = false;
    }

    /// Checks a slot's records against its checksum, however often it has been checked before.
    pub fn find_corruption(
        &mut self,
        slot: Slot,
        depth: Depth,
    ) -> Result<Option<CorruptionKind>, StoreError> {
        Ok(self.contents(slot, depth)?.corruption(self.sums.get(slot)))
    }

    /// Scans a slot, preferring the memtable to the store. Fills spare cache capacity on the way, so that a
    /// node warms up quickly after a start.
    fn contents(&mut self, slot: Slot, depth: Depth) -> Result<Contents, StoreError> {
        let (mut contents, cache_bytes_max) = (Contents::default(), self.cache_bytes_max());
        match depth {
            Depth::Hashes => {
                let unflushed = Vec::from_iter(self.memtable.values(slot).map(|(key, _)| key));
                contents.sum = self.store.sum_without(slot, &unflushed)?;
            }
            Depth::Values => self.store.scan(slot, slot, &mut |_, key, value| {
                if self.memtable.get(slot, key).is_some() {
                    return;
                }
                let Ok(hash) = value.check(key) else {
                    return contents.corrupt.push(Bytes::copy_from_slice(key));
                };
                contents.sum = contents.sum.with(hash);
                if self.cache.bytes() < cache_bytes_max {
                    self.cache.insert(slot, KeyValue::new(key, Encoded::of(value)));
                }
            })?,
        }
        // Memtable values need no check: they came from requests or from the log, which has its own
        // checksums.
        let unflushed =
            self.memtable.values(slot).filter_map(|(_, value)| Some(claimed_hash(value?.bytes())));
        contents.sum = unflushed.fold(contents.sum, SlotSum::with);
        Ok(contents)
    }

    /// Drops a slot's corrupt records and recomputes its checksum from the remaining records. Returns the
    /// latest LSN and the number of records dropped.
    ///
    /// A crash may keep the removals but lose the entry with the new checksum. The old checksum still counts
    /// the dropped records, so the slot fails verification again: a half-repaired slot never looks intact.
    pub(super) fn drop_corrupt(&mut self, slot: Slot) -> Result<(Lsn, u64), StoreError> {
        assert!(!self.is_batch_in_flight, "cannot drop corrupt records during a flush");
        // The new checksum must reflect the store, so clear the cache, which may hold records that the store
        // has lost.
        self.clear_cache();
        let mut stored = BTreeMap::new();
        self.store.scan(slot, slot, &mut |_, key, value| {
            stored.insert(Bytes::copy_from_slice(key), value.check(key).ok());
        })?;
        self.memtable.correct_old(slot, &stored);
        let Contents { sum, corrupt } = self.contents(slot, Depth::Values)?;
        let dropped = corrupt.len() as u64;
        for key in corrupt {
            // A corrupt value was not counted above, whatever hash it claims.
            let old = RecordHash(0);
            let lsn = self.log(&Entry::Removed { slot, key: key.clone(), old });
            self.count_and_keep(slot, &key, None, None, Version { lsn, old });
        }
        if dropped > 0 || sum != self.sums.get(slot) {
            self.sums.set(slot, sum);
            self.log(&Entry::CorruptDropped { slot, sum });
        }
        Ok((self.last, dropped))
    }

    /// The checksums that the store alone should have for slots `first` to `last`, excluding unflushed
    /// entries. Only meaningful when no batch is in flight and replay [has finished](Engine::is_replayed); at
    /// other times, the store may already hold some of the unflushed entries.
    #[must_use]
    pub fn sums_in_store(&self, first: Slot, last: Slot) -> Sums {
        let mut sums = self.sums.between(first, last);
        self.memtable.exclude_from(&mut sums, first, last);
        sums
    }
}
