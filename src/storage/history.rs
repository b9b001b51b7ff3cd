//! The change history: a node's most recent record changes in log order, kept for watches.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{BufMut, Bytes, BytesMut};
use starling_core::causality::Record;
use starling_core::codec;
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, Lsn};
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::stored_value::StoredValue;
use starling_core::wire::frame::LARGE_BYTES;
use starling_core::wire::history::HistoryPage;

use super::encoded::Encoded;

/// The default memory budget of the history.
pub const HISTORY_BYTES: u64 = 32 << 20;

/// A page stops after this many bytes of keys and records.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// How many of a register's changes after a page are searched for votes.
const VOTES_AHEAD_MAX: usize = 8;

/// Changes are copied back to back into chunks of this size. If the history kept the records' own allocations
/// instead, that memory would be freed only after it had left the CPU cache, and every later allocation would
/// cause cache misses.
const CHUNK_BYTES: usize = 64 << 10;

/// The size of a [`LoggedChange`] with 64-bit pointers. It is used on every platform, so that simulations do
/// not depend on the pointer size.
const CHANGE_BYTES: usize = 64;
const _: () = assert!(usize::BITS != 64 || size_of::<LoggedChange>() == CHANGE_BYTES);

#[derive(Clone, Debug, PartialEq, Eq)]
struct LoggedChange {
    lsn: Lsn,
    slot: Slot,
    /// The key, the old record's canonical bytes and the new stored value, concatenated. Only the key, if the
    /// records are in `large`.
    bytes: Bytes,
    key_end: u32,
    old_end: u32,
    large: Option<Box<LargeRecords>>,
}

/// The records of a change, if they are too large to be worth copying.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LargeRecords {
    old: Option<Record>,
    new: Option<StoredValue>,
    /// The encoded size of both.
    bytes: usize,
}

impl LoggedChange {
    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_end as usize]
    }

    /// Empty if the key was absent, or if its previous write predates the history loaded at startup.
    fn old_record(&self) -> Record {
        let old = match &self.large {
            Some(large) => large.old.clone(),
            None => codec::decode(&self.bytes[self.key_end as usize..self.old_end as usize]).ok(),
        };
        old.unwrap_or_default()
    }

    /// The encoded size of the old record.
    fn old_bytes(&self) -> usize {
        let large = self.large.as_ref().and_then(|large| large.old.as_ref());
        large.map_or((self.old_end - self.key_end) as usize, |old| old.encoded_len() as usize)
    }

    /// Whether the old record had an expiring value, or is unknown.
    fn may_have_expired(&self) -> bool {
        let old = self.old_record();
        old.has_expiry() || old.is_empty()
    }

    /// `None` if the key was removed.
    fn new_value(&self) -> Option<StoredValue> {
        match &self.large {
            Some(large) => large.new.clone(),
            None => {
                Some(self.bytes.slice(self.old_end as usize..)).filter(|new| !new.is_empty()).map(Into::into)
            }
        }
    }

    /// Approximate memory in bytes, allowing for the queue being half empty.
    fn memory(&self) -> u64 {
        (self.bytes.len() + self.large.as_ref().map_or(0, |large| large.bytes) + 2 * CHANGE_BYTES) as u64
    }
}

/// The changes to one key after a page, up to the key's next removal.
#[derive(Debug, Default)]
pub(super) struct LaterChanges<'a> {
    first: Vec<&'a LoggedChange>,
    last: Option<&'a LoggedChange>,
    is_removed: bool,
}

impl LaterChanges<'_> {
    pub(super) fn latest(&self) -> Option<StoredValue> {
        self.last?.new_value()
    }

    /// The ballots that the first few changes vote for.
    pub(super) fn votes(&self) -> Vec<Ballot> {
        let open = |change: &LoggedChange| change.new_value()?.open(change.key()).ok();
        if self.last.and_then(open).is_none_or(|last| last.promised().is_none()) {
            return Vec::new();
        }
        let records = self.first.iter().copied().filter_map(open);
        records.filter(Record::is_settled).filter_map(|record| record.accepted()).collect()
    }
}

/// An in-memory copy of the tail of the log, with the record that each entry replaced. It is rebuilt on
/// startup from the remaining log segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeHistory {
    changes: VecDeque<LoggedChange>,
    /// The unused part of the latest chunk.
    chunk: BytesMut,
    /// `changes` has every change after this LSN.
    floor: Lsn,
    bytes: u64,
    bytes_max: u64,
}

impl Default for ChangeHistory {
    fn default() -> ChangeHistory {
        ChangeHistory {
            changes: VecDeque::new(),
            chunk: BytesMut::new(),
            floor: Lsn(0),
            bytes: 0,
            bytes_max: HISTORY_BYTES,
        }
    }
}

impl ChangeHistory {
    /// Sets the memory budget and drops the oldest changes that exceed it.
    pub fn set_bytes_max(&mut self, bytes: u64) {
        self.bytes_max = bytes;
        self.shrink();
    }

    /// No more changes than this fit in a budget.
    pub(super) fn changes_max(bytes: u64) -> u64 {
        bytes / (2 * CHANGE_BYTES) as u64
    }

    /// The history has every change after this LSN.
    pub(super) fn floor(&self) -> Lsn {
        self.floor
    }

    /// Notes that the changes up to `floor` will not be added.
    pub(super) fn begin_after(&mut self, floor: Lsn) {
        self.floor = floor;
    }

    pub(super) fn push(
        &mut self,
        lsn: Lsn,
        slot: Slot,
        key: &[u8],
        old: Option<&Record>,
        new: Option<Encoded<'_>>,
    ) {
        let bytes = old.map_or(0, Record::encoded_len) as usize + new.map_or(0, |new| new.bytes().len());
        // A decoded record with many siblings takes far more memory than its encoding.
        let large = (bytes > LARGE_BYTES && old.is_none_or(|old| old.siblings().len() <= 1))
            .then(|| Box::new(LargeRecords { old: old.cloned(), new: new.map(Encoded::to_value), bytes }));
        let (old, new, copied_bytes) = if large.is_some() { (None, None, 0) } else { (old, new, bytes) };
        let mut own_buffer = BytesMut::new();
        let buffer = self.buffer_for(key.len() + copied_bytes, &mut own_buffer);
        buffer.extend_from_slice(key);
        if let Some(old) = old {
            codec::encode_to(old, (&mut *buffer).writer());
        }
        // A key and a record each fit in a frame, so their lengths fit in 32 bits.
        let (key_end, old_end) = (key.len() as u32, buffer.len() as u32);
        buffer.extend_from_slice(new.map_or(&[], Encoded::bytes));
        let change = LoggedChange { lsn, slot, bytes: buffer.split().freeze(), key_end, old_end, large };
        self.bytes += change.memory();
        self.changes.push_back(change);
        self.shrink();
    }

    /// Returns an empty buffer with room for `bytes`: normally the rest of the current chunk, but the
    /// separate buffer `own` if the change is so large that it would waste much of a chunk.
    fn buffer_for<'a>(&'a mut self, bytes: usize, own: &'a mut BytesMut) -> &'a mut BytesMut {
        if bytes > CHUNK_BYTES / 8 {
            own.reserve(bytes);
            return own;
        }
        if self.chunk.capacity() < bytes {
            self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
        }
        &mut self.chunk
    }

    /// Fills in the record that each change replaced, which the log does not store, from the earlier changes.
    pub(super) fn link_entries(&mut self) {
        let mut newest = BTreeMap::new();
        self.bytes = 0;
        for change in &std::mem::take(&mut self.changes) {
            let old = newest.insert(change.key(), change).and_then(LoggedChange::new_value);
            let old = old.and_then(|old| old.open(change.key()).ok());
            let new = change.new_value();
            self.push(change.lsn, change.slot, change.key(), old.as_ref(), new.as_ref().map(Encoded::of));
        }
    }

    fn shrink(&mut self) {
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= oldest.memory();
            self.floor = oldest.lsn;
        }
    }

    fn after(&self, position: Lsn) -> impl Iterator<Item = &LoggedChange> {
        self.changes.range(self.changes.partition_point(|change| change.lsn <= position)..)
    }

    /// Returns the changes after `after`, up to `synced`. Later ones are excluded because a crash could roll
    /// them back and reuse their LSNs.
    pub(super) fn page(
        &self,
        after: Option<Lsn>,
        synced: Lsn,
        prefix: &[u8],
        changes_max: usize,
    ) -> HistoryPage {
        let known = after.filter(|after| (self.floor..=synced).contains(after));
        let (after, has_gap) = (known.unwrap_or(synced), known.is_none());
        let (changes, collected) = (Vec::new(), Vec::new());
        // The node fills in `is_steady` and `actor`, which the storage engine does not know.
        let mut page = HistoryPage {
            after,
            has_gap,
            changes,
            collected,
            through: synced,
            end: synced,
            is_steady: false,
            actor: Actor(0),
        };
        let mut bytes = 0;
        let durable = self.after(after).take_while(|change| change.lsn <= synced);
        for change in durable.filter(|change| change.key().starts_with(prefix)) {
            let key = || Bytes::copy_from_slice(change.key());
            match change.new_value() {
                Some(new) => {
                    // The poll goes on to fetch the old record.
                    bytes += new.as_bytes().len().max(change.old_bytes());
                    page.changes.push((change.lsn, key(), new));
                }
                None if change.may_have_expired() => page.collected.push(key()),
                None => continue,
            }
            bytes += change.key().len();
            if page.changes.len() + page.collected.len() >= changes_max || bytes >= PAGE_BYTES_MAX {
                page.through = change.lsn;
                break;
            }
        }
        page
    }

    /// For each of `keys` that changed after `position`, returns its record at `position`. Returns `None` if
    /// the history does not go back that far.
    pub(super) fn replaced_since(&self, position: Lsn, keys: &[Bytes]) -> Option<BTreeMap<&[u8], Record>> {
        let slots: SlotSet = keys.iter().map(|key| Slot::of_key(key)).collect();
        let (mut wanted, mut replaced) =
            (BTreeSet::from_iter(keys.iter().map(|key| &key[..])), BTreeMap::new());
        for change in self.after(position).filter(|change| slots.contains(change.slot)) {
            if wanted.remove(change.key()) {
                replaced.insert(change.key(), change.old_record());
            }
            if wanted.is_empty() {
                break;
            }
        }
        (position >= self.floor).then_some(replaced)
    }

    /// Finds the changes to each of `keys` after `position`, up to `synced`.
    pub(super) fn later_changes<'a>(
        &'a self,
        position: Lsn,
        synced: Lsn,
        keys: &'a [Bytes],
    ) -> BTreeMap<&'a [u8], LaterChanges<'a>> {
        let slots: SlotSet = keys.iter().map(|key| Slot::of_key(key)).collect();
        let mut found = BTreeMap::from_iter(keys.iter().map(|key| (&key[..], LaterChanges::default())));
        let durable = self.after(position).take_while(|change| change.lsn <= synced);
        for change in durable.filter(|change| slots.contains(change.slot)) {
            let Some(later) = found.get_mut(change.key()) else { continue };
            later.is_removed |= change.new_value().is_none();
            if !later.is_removed {
                later.first.extend((later.first.len() < VOTES_AHEAD_MAX).then_some(change));
                later.last = Some(change);
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::contract::record;

    fn history(keys: &[&'static str]) -> ChangeHistory {
        let mut history = ChangeHistory::default();
        for (lsn, key) in (1..).zip(keys) {
            let key = Bytes::from(*key);
            let new = StoredValue::encode(&key, &Record::default());
            history.push(Lsn(lsn), Slot::of_key(&key), &key, None, Some(Encoded::of(&new)));
        }
        history
    }

    #[test]
    fn page_contains_the_durable_changes_under_its_prefix() {
        let history = history(&["a1", "b", "a2", "a3", "b", "a4"]);
        let page = |after, changes_max| {
            let page = history.page(Some(Lsn(after)), Lsn(5), b"a", changes_max);
            (page.changes.iter().map(|change| change.0.0).collect::<Vec<_>>(), page.through.0)
        };
        assert_eq!(page(0, 2), (vec![1, 3], 3));
        assert_eq!(page(3, 2), (vec![4], 5));
    }

    #[test]
    fn large_records_are_kept_and_counted_like_small_ones() {
        let (key, mut history) = (Bytes::from("k"), ChangeHistory::default());
        let records = [record(1, &[1; LARGE_BYTES]), record(2, b"small"), record(3, &[3; LARGE_BYTES])];
        let values = records.each_ref().map(|record| StoredValue::encode(&key, record));
        for (lsn, value) in (1..).zip(&values) {
            history.push(Lsn(lsn), Slot::of_key(&key), &key, None, Some(Encoded::of(value)));
        }
        history.link_entries();
        let page = history.page(Some(Lsn(0)), Lsn(3), b"", 9);
        assert_eq!(Vec::from_iter(page.changes.into_iter().map(|(_, _, value)| value)), values);
        for (position, record) in (1..).zip(&records[..2]) {
            let replaced = history.replaced_since(Lsn(position), std::slice::from_ref(&key)).unwrap();
            assert_eq!(&replaced[&key[..]], record);
        }
        assert_eq!(history.bytes / LARGE_BYTES as u64, 3, "two new values and one old record are large");
    }

    #[test]
    fn later_changes_end_at_a_removal_and_at_the_last_sync() {
        let (keys, mut history) = ([Bytes::from("k")], ChangeHistory::default());
        let key = &keys[0];
        let ballot = |round| Ballot { round, actor: Actor(1) };
        let vote = |round| Record::default().next_state(ballot(round), None, Default::default()).0;
        let promise = vote(2).merged(&Record::promise(ballot(3), Default::default()));
        let values = [Some(vote(1)), Some(vote(2)), Some(promise), None, Some(vote(5))]
            .map(|record| Some(StoredValue::encode(key, &record?)));
        for (lsn, value) in (1..).zip(&values) {
            history.push(Lsn(lsn), Slot::of_key(key), key, None, value.as_ref().map(Encoded::of));
        }
        let later = |position, synced| {
            let later = &history.later_changes(Lsn(position), Lsn(synced), &keys)[&key[..]];
            (later.latest(), later.votes())
        };
        assert_eq!(later(0, 1), (values[0].clone(), vec![ballot(1)]));
        assert_eq!(later(1, 5), (values[2].clone(), vec![ballot(2)]));
        assert_eq!(later(5, 5), (None, Vec::new()));
    }

    #[test]
    fn position_outside_of_the_history_is_a_gap() {
        let mut history = history(&["a", "b", "c", "d"]);
        history.set_bytes_max(history.bytes / 2);
        let has_gap = |after| history.page(Some(Lsn(after)), Lsn(4), b"", 9).has_gap;
        assert_eq!([1, 2, 4, 5].map(has_gap), [true, false, false, true]);
        assert!(history.replaced_since(Lsn(1), &[]).is_none());
    }
}
