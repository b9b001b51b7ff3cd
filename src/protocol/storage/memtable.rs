//! The memtable: the newest record of every key that the store does not have yet.
//!
//! Records get to the store in *flushes*. A flush begins at some position of the log and writes what each key had there,
//! in feeds, in order of slot and key. What was replaced between two flushes never reaches the store. An entry that a newer
//! one replaces meanwhile is kept aside for the flush: the newer one may not be synced yet, and must not reach the
//! store before the log.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as MapEntry;
use std::ops::Bound;

use bytes::Bytes;
use smallvec::SmallVec;

use super::op::Lsn;
use super::store::{Replacement, StoredValue};
use super::sums::Sums;
use crate::protocol::causality::{KeyState, RecordHash};
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::ring::slot::Slot;

/// A feed takes no further record from this size on, in bytes, so that a flush frees memory as it goes.
const FEED_BYTES_MAX: u64 = 8 << 20;

/// Approximate memory of one entry in bytes, beside its value and the key in both maps.
const ENTRY_OVERHEAD: u64 = 250;

/// A key of usual length lies within the nodes of the tree, so that a search follows no pointer to compare it.
type Key = SmallVec<[u8; 24]>;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Memtable {
    entries: BTreeMap<(Slot, Key), MemEntry>,
    /// What the key index of the store does not say yet: the newest state of each key, `None` if the key is removed.
    unindexed: BTreeMap<Key, (Lsn, Option<KeyState>)>,
    bytes: u64,
    flush: Option<Flush>,
}

/// The present flush.
#[derive(Debug)]
struct Flush {
    /// It writes what each key had at this position.
    end: Lsn,
    /// All keys up to this one were taken for a feed.
    taken: Option<(Slot, Key)>,
}

#[derive(Debug)]
struct MemEntry {
    newest: Version,
    /// What the present flush must write, if a newer version came since it began.
    for_flush: Option<Box<Version>>,
}

/// What a log entry says of a key.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) lsn: Lsn,
    /// The hash of what the store has, or will have when this version is written there.
    pub(super) old: RecordHash,
    /// `None` if the key is removed.
    pub(super) value: Option<StoredValue>,
    /// See [`Replacement::state`].
    pub(super) state: Option<KeyState>,
}

impl Version {
    pub(super) fn hash(&self) -> RecordHash {
        self.value.as_ref().map_or(RecordHash(0), StoredValue::hash)
    }

    /// This version goes to the store instead of `before`, which never gets there.
    fn in_place_of(&mut self, before: &Version) {
        self.old = before.old;
        if self.value.is_some() {
            self.state = self.state.or(before.state);
        }
    }

    fn bytes(&self, key_len: usize) -> u64 {
        let value = self.value.as_ref().map_or(0, |value| value.as_bytes().len());
        (2 * key_len + value) as u64 + ENTRY_OVERHEAD
    }
}

impl Memtable {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Approximate memory in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a flush has begun and is not complete.
    pub(super) fn is_flushing(&self) -> bool {
        self.flush.is_some()
    }

    /// The newest version of a key.
    pub(super) fn get(&self, slot: Slot, key: &Bytes) -> Option<&Version> {
        self.entries.get(&(slot, Key::from_slice(key))).map(|entry| &entry.newest)
    }

    /// The newest version of each key of a slot behind `after`, in order.
    pub(super) fn page(&self, slot: Slot, after: Option<&Bytes>) -> impl Iterator<Item = (&[u8], &Version)> {
        let begin = match after {
            Some(after) => Bound::Excluded((slot, Key::from_slice(after))),
            None => Bound::Included((slot, Key::new())),
        };
        let entries =
            self.entries.range((begin, Bound::Unbounded)).take_while(move |((of, _), _)| *of == slot);
        entries.map(|((_, key), entry)| (&key[..], &entry.newest))
    }

    /// What the key index of the store does not say yet of the keys from `from` on, in order.
    pub(super) fn unindexed(&self, from: &Bytes) -> impl Iterator<Item = (&[u8], &(Lsn, Option<KeyState>))> {
        self.unindexed.range(Key::from_slice(from)..).map(|(key, state)| (&key[..], state))
    }

    /// Adds a version that is newer than all others.
    pub(super) fn insert(&mut self, slot: Slot, key: &[u8], new: Version) {
        let key = Key::from_slice(key);
        if new.state.is_some() || new.value.is_none() {
            self.unindexed.insert(key.clone(), (new.lsn, new.state));
        }
        self.bytes += new.bytes(key.len());
        match self.entries.entry((slot, key)) {
            MapEntry::Vacant(place) => {
                place.insert(MemEntry { newest: new, for_flush: None });
            }
            MapEntry::Occupied(mut place) => {
                let flush = self.flush.as_ref().filter(|flush| place.get().newest.lsn <= flush.end);
                let is_taken = flush.is_some_and(|flush| flush.taken.as_ref() >= Some(place.key()));
                #[cfg(test)]
                let is_taken = is_taken || planted::is(Planted::FlushForgetsReplaced);
                let key_len = place.key().1.len();
                let entry = place.get_mut();
                let before = std::mem::replace(&mut entry.newest, new);
                if flush.is_some() && !is_taken {
                    entry.for_flush = Some(Box::new(before));
                    return;
                }
                self.bytes -= before.bytes(key_len);
                if flush.is_none() {
                    entry.newest.in_place_of(&before);
                }
            }
        }
    }

    /// Begins a flush of everything up to `last`, unless one is under way. Returns its end; `None` if there is nothing
    /// to write.
    pub(super) fn begin_flush(&mut self, last: Lsn) -> Option<Lsn> {
        if self.flush.is_none() && !self.entries.is_empty() {
            self.flush = Some(Flush { end: last, taken: None });
        }
        self.flush.as_ref().map(|flush| flush.end)
    }

    /// The next part of the flush, of at most `entries_max` keys, and whether it is the last one.
    pub(super) fn take(&mut self, entries_max: usize) -> (Vec<Replacement>, bool) {
        let Some(flush) = &mut self.flush else { return (Vec::new(), true) };
        let end = flush.end;
        let begin = flush.taken.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.entries.range_mut((begin, Bound::Unbounded));
        let mut entries =
            entries.filter(|(_, entry)| entry.newest.lsn <= end || entry.for_flush.is_some()).peekable();
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        while batch.len() < entries_max
            && batch_bytes < FEED_BYTES_MAX
            && let Some(((slot, key), entry)) = entries.next()
        {
            let version = match entry.for_flush.take() {
                Some(version) => {
                    self.bytes -= version.bytes(key.len());
                    *version
                }
                None => entry.newest.clone(),
            };
            batch_bytes += version.bytes(key.len());
            flush.taken = Some((*slot, key.clone()));
            let Version { value, state, .. } = version;
            batch.push(Replacement { slot: *slot, key: Bytes::copy_from_slice(key), value, state });
        }
        let is_last = entries.peek().is_none();
        (batch, is_last)
    }

    /// The store has what was taken last. Calls `keep` for each value that leaves the memtable.
    pub(super) fn remove_fed(
        &mut self,
        batch: Vec<Replacement>,
        is_last: bool,
        mut keep: impl FnMut(Slot, &[u8], &StoredValue),
    ) {
        let Some(end) = self.flush.as_ref().map(|flush| flush.end) else { return };
        for Replacement { slot, key, value, .. } in batch {
            let key = Key::from_slice(&key);
            if let MapEntry::Occupied(place) = self.entries.entry((slot, key))
                && place.get().newest.lsn <= end
            {
                let ((_, key), entry) = place.remove_entry();
                self.bytes -= entry.newest.bytes(key.len());
                if let Some(value) = value {
                    keep(slot, &key, &value);
                }
            }
        }
        if is_last {
            self.flush = None;
            // Few entries stay, so a new map is quicker than removing the others.
            let unindexed = std::mem::take(&mut self.unindexed).into_iter();
            self.unindexed = unindexed.filter(|(_, (lsn, _))| *lsn > end).collect();
        }
    }

    /// Takes what the store does not have yet out of the sums of all records. What is left are the sums of the store.
    pub(super) fn exclude_from(&self, sums: &mut Sums, first: Slot, last: Slot) {
        let entries = self.entries.range((first, Key::new())..).take_while(|((slot, _), _)| *slot <= last);
        for ((slot, _), entry) in entries {
            for version in std::iter::once(&entry.newest).chain(entry.for_flush.as_deref()) {
                sums.change(*slot, version.hash(), version.old);
            }
        }
    }

    /// Corrects what is assumed of the store's records of one slot. `stored` has the hash of each readable one.
    pub(super) fn correct_old(&mut self, slot: Slot, stored: &BTreeMap<Bytes, Option<RecordHash>>) {
        let entries = self.entries.range_mut((slot, Key::new())..);
        for ((_, key), entry) in entries.take_while(|((of, _), _)| *of == slot) {
            let first = entry.for_flush.as_deref_mut().unwrap_or(&mut entry.newest);
            first.old = stored.get(&key[..]).copied().flatten().unwrap_or_default();
        }
    }
}
