//! The store that the memtable is flushed to: a small trait that keeps sled replaceable.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use starling_core::causality::{IndexState, RecordHash, RecordSummary};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use starling_core::time::WallTime;
use starling_core::wire::keys::KeyRange;
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::op::{DuePage, DueQuery, Page};
use super::sums::{SlotSum, Sums};

/// A listing of due keys takes at most this many keys from the store, and examines at most this many in the memtable.
/// That limits the time for which a crowded slot occupies the node.
pub(super) const DUE_KEYS_MAX: usize = if cfg!(test) { 3 } else { 4_096 };

/// A write to the store, which replaces or removes a key's whole value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    pub slot: Slot,
    pub key: Bytes,
    /// The new value. `None` removes the key, including from the key index.
    pub value: Option<StoredValue>,
}

impl Replacement {
    #[must_use]
    pub fn new(slot: Slot, key: Bytes, value: Option<StoredValue>) -> Replacement {
        Replacement { slot, key, value }
    }
}

/// The store failed. It is unknown whether the call had any effect, so the node stops.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the store failed: {0}")]
pub struct StoreError(pub String);

/// An ordered map from slot and key to stored values, plus an index of all keys in key order across slots.
///
/// # Contract
/// * All reads see every completed `replace` and `index`, through any handle.
/// * An intact value is returned as it was written, and a corrupt one stays corrupt. The store need not detect
///   corruption; [`StoredValue::check`] does.
/// * Only `get` and `scan` read values, so the other methods may report a record whose value is corrupt.
/// * After a crash, each key holds its value as of the last `checkpoint` or any later one, and a key replaced
///   since then may also be corrupt. Index entries and records may roll back independently. `through` is at
///   least its value at that checkpoint, and at most the highest passed to `replace`. This weak guarantee is
///   enough, because replay *replaces* every key written since the checkpoint, in log order.
/// * The store is never used again after an error.
pub trait Store {
    /// Returns a key's value, or `None` if the key is absent.
    fn get(&self, slot: Slot, key: &[u8]) -> Result<Option<StoredValue>, StoreError>;

    /// Whether the key may be present. Like a Bloom filter, this never waits for the disk.
    fn may_contain(&self, slot: Slot, key: &[u8]) -> bool;

    /// Hints that a key is about to be read, so that the disk can fetch several values in parallel.
    fn prefetch(&self, _slot: Slot, _key: &[u8]) {}

    /// Returns the hash of a key's record, or `None` if the key is absent. The hash of a corrupt record may be
    /// zero.
    fn hash(&self, slot: Slot, key: &[u8]) -> Result<Option<RecordHash>, StoreError>;

    /// Applies each replacement in order, then records that the log has been applied up to `through`. Not
    /// atomic, and not durable until the next checkpoint.
    ///
    /// Records are replaced, not merged. A merge could resurrect a value if the key was deleted,
    /// garbage-collected and written again since the store was last written.
    fn replace(&mut self, batch: &[Replacement], through: Lsn) -> Result<(), StoreError>;

    /// Writes key index entries, which must be sorted by key. Not durable until the next checkpoint.
    fn index(&mut self, states: &[(Bytes, IndexState)]) -> Result<(), StoreError>;

    /// The highest recorded `through` that has survived; zero for a new store.
    fn through(&self) -> Result<Lsn, StoreError>;

    /// Calls `visit` for each key in slots `first` to `last` inclusive, ordered by slot and key.
    fn scan(
        &self,
        first: Slot,
        last: Slot,
        visit: &mut dyn FnMut(Slot, &[u8], &StoredValue),
    ) -> Result<(), StoreError>;

    /// Calls `visit` for each key of one slot after `after` and its record's hash, in order, until it returns
    /// false.
    fn page(
        &self,
        slot: Slot,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], RecordHash) -> bool,
    ) -> Result<(), StoreError>;

    /// The checksum of a slot's records, except those with these distinct keys, which may be replaced meanwhile.
    fn sum_without(&self, slot: Slot, keys: &[&[u8]]) -> Result<SlotSum, StoreError>;

    /// Lists the records that [match](DueQuery::matches) the query, whatever its `keys_max`; see [`due_page_of`].
    fn due(&self, query: &DueQuery) -> Result<DuePage, StoreError>;

    /// Calls `visit` for each key of the range in the index, in the range's order, until it returns false. To limit its
    /// work, it may also stop sooner, and then returns a key of the range up to which it has visited all.
    fn keys(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], IndexState) -> bool,
    ) -> Result<Option<Bytes>, StoreError>;

    /// Makes all previous writes durable.
    fn checkpoint(&mut self) -> Result<(), StoreError>;
}

/// Computes the actual counts and sums of slots `first` to `last` inclusive. Corrupt values are skipped, so
/// their slots will not match the expected sums.
pub fn sums_of(store: &impl Store, first: Slot, last: Slot) -> Result<Sums, StoreError> {
    let mut sums = Sums::default();
    store.scan(first, last, &mut |slot, key, value| {
        if let Ok(hash) = value.check(key) {
            sums.change(slot, RecordHash(0), hash);
        }
    })?;
    Ok(sums)
}

/// Builds the result of [`Store::due`] from at least the matching records of the slot, in any order, and the earliest due
/// time of its other records.
pub fn due_page_of(
    query: &DueQuery,
    records: Vec<(Bytes, RecordHash, RecordSummary)>,
    others_due: Option<WallTime>,
) -> DuePage {
    let later = records.iter().filter_map(|(_, _, summary)| query.later_due_time(*summary));
    let (next_due, scanned) = (later.chain(others_due).min(), records.len());
    let due = records
        .into_iter()
        .filter(|(key, _, summary)| query.matches(*summary) && query.after.as_ref() < Some(key));
    let mut entries = Vec::from_iter(due.map(|(key, hash, _)| (key, hash)));
    entries.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    DuePage { keys: Page { entries, next: None }.limited_to(DUE_KEYS_MAX), next_due, scanned }
}

/// The simulator's store: an in-memory map that can roll back writes made since the last checkpoint.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore {
    live: BTreeMap<(Slot, Bytes), StoredValue>,
    index: BTreeMap<Bytes, IndexState>,
    through: Lsn,
    /// The previous value and previous `through` for each replacement since the last checkpoint, oldest
    /// first.
    undo: Vec<(Replacement, Lsn)>,
    index_undo: Vec<(Bytes, Option<IndexState>)>,
}

impl MemoryStore {
    /// Simulates a power cut. As the contract allows, each key independently rolls back to some value it has
    /// had since the last checkpoint. `keep` decides whether each replacement survives, newest first, and
    /// finally whether `through` does.
    pub fn crash(&mut self, mut keep: impl FnMut() -> bool) {
        let mut settled = BTreeSet::new();
        let undo = std::mem::take(&mut self.undo);
        let checkpointed = undo.first().map_or(self.through, |(_, through)| *through);
        for (displaced, _) in undo.into_iter().rev() {
            let place = (displaced.slot, displaced.key.clone());
            if settled.contains(&place) {
                continue;
            }
            if keep() {
                settled.insert(place);
            } else {
                self.put(displaced);
            }
        }
        if !keep() {
            self.through = checkpointed;
        }
        let mut settled = BTreeSet::new();
        for (key, state) in std::mem::take(&mut self.index_undo).into_iter().rev() {
            // Use a hash rather than `keep`, so that the index rolls back independently of the records.
            if settled.contains(&key) || xxh3_64(&key).wrapping_add(checkpointed.0).is_multiple_of(2) {
                settled.insert(key);
            } else {
                self.put_state(key, state);
            }
        }
    }

    /// Flips a bit in a key's stored value, as a failing disk would. Returns whether the key exists.
    pub fn corrupt(&mut self, slot: Slot, key: &[u8]) -> bool {
        let Some(value) = self.live.get_mut(&(slot, Bytes::copy_from_slice(key))) else { return false };
        let mut bytes = value.as_bytes().to_vec();
        if let Some(byte) = bytes.last_mut() {
            *byte ^= 1;
        }
        *value = Bytes::from(bytes).into();
        true
    }

    fn of_slot(&self, slot: Slot) -> impl Iterator<Item = (&[u8], &StoredValue)> {
        let records = self.live.range((slot, Bytes::new())..);
        records.map_while(move |((of, key), value)| (*of == slot).then_some((&key[..], value)))
    }

    fn put(&mut self, new: Replacement) -> Option<StoredValue> {
        match new.value {
            Some(value) => self.live.insert((new.slot, new.key), value),
            None => self.live.remove(&(new.slot, new.key)),
        }
    }

    fn put_state(&mut self, key: Bytes, state: Option<IndexState>) -> Option<IndexState> {
        match state {
            Some(state) => self.index.insert(key, state),
            None => self.index.remove(&key),
        }
    }
}

impl Store for MemoryStore {
    fn may_contain(&self, slot: Slot, key: &[u8]) -> bool {
        self.live.contains_key(&(slot, Bytes::copy_from_slice(key)))
    }

    fn sum_without(&self, slot: Slot, keys: &[&[u8]]) -> Result<SlotSum, StoreError> {
        let others = self.of_slot(slot).filter(|(key, _)| !keys.contains(key));
        Ok(others.map(|(_, value)| value.hash()).fold(SlotSum::default(), SlotSum::with))
    }

    fn due(&self, query: &DueQuery) -> Result<DuePage, StoreError> {
        let records = self
            .of_slot(query.slot)
            .map(|(key, value)| (Bytes::copy_from_slice(key), value.hash(), value.summary()));
        let (due, others): (Vec<_>, Vec<_>) = records.partition(|(_, _, summary)| query.matches(*summary));
        Ok(due_page_of(
            query,
            due,
            others.iter().filter_map(|(_, _, summary)| query.due_time(*summary)).min(),
        ))
    }

    fn get(&self, slot: Slot, key: &[u8]) -> Result<Option<StoredValue>, StoreError> {
        Ok(self.live.get(&(slot, Bytes::copy_from_slice(key))).cloned())
    }

    fn hash(&self, slot: Slot, key: &[u8]) -> Result<Option<RecordHash>, StoreError> {
        Ok(self.get(slot, key)?.map(|value| value.hash()))
    }

    fn replace(&mut self, batch: &[Replacement], through: Lsn) -> Result<(), StoreError> {
        for new in batch {
            if new.value.is_none() {
                let displaced = self.put_state(new.key.clone(), None);
                self.index_undo.push((new.key.clone(), displaced));
            }
            let displaced = self.put(new.clone());
            let displaced = Replacement { slot: new.slot, key: new.key.clone(), value: displaced };
            self.undo.push((displaced, self.through));
        }
        self.through = self.through.max(through);
        Ok(())
    }

    fn index(&mut self, states: &[(Bytes, IndexState)]) -> Result<(), StoreError> {
        for (key, state) in states {
            let displaced = self.put_state(key.clone(), Some(*state));
            self.index_undo.push((key.clone(), displaced));
        }
        Ok(())
    }

    fn through(&self) -> Result<Lsn, StoreError> {
        Ok(self.through)
    }

    fn scan(
        &self,
        first: Slot,
        last: Slot,
        visit: &mut dyn FnMut(Slot, &[u8], &StoredValue),
    ) -> Result<(), StoreError> {
        for ((slot, key), value) in self.live.range((first, Bytes::new())..) {
            if *slot > last {
                break;
            }
            visit(*slot, key, value);
        }
        Ok(())
    }

    fn page(
        &self,
        slot: Slot,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], RecordHash) -> bool,
    ) -> Result<(), StoreError> {
        let begin = match after {
            Some(after) => Bound::Excluded((slot, Bytes::copy_from_slice(after))),
            None => Bound::Included((slot, Bytes::new())),
        };
        let mut entries = self.live.range((begin, Bound::Unbounded)).take_while(|((of, _), _)| *of == slot);
        entries.all(|((_, key), value)| visit(key, value.hash()));
        Ok(())
    }

    fn keys(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], IndexState) -> bool,
    ) -> Result<Option<Bytes>, StoreError> {
        range.walk(self.index.range::<[u8], _>(range.bounds())).all(|(key, state)| visit(key, *state));
        Ok(None)
    }

    fn checkpoint(&mut self) -> Result<(), StoreError> {
        self.undo.clear();
        self.index_undo.clear();
        Ok(())
    }
}

#[cfg(any(test, feature = "test-support"))]
pub mod contract;
