//! The due index: tells tombstone GC which records of a slot to read, and when to look again.
//!
//! It has eight bytes for each record with a [due time](Record::due_time): that time, and a fingerprint of the key.
//! A collision only causes an extra read. The index is kept in memory. After a restart, every key counts as due
//! until GC has read it once, so GC's first scan of a slot rebuilds the slot's index.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::time::WallTime;

use super::key_filter::fingerprint;
use super::op::Page;

/// A slot with more entries than this is not indexed, because each update would move too many of them.
const ENTRIES_MAX: usize = 1 << 16;

/// A due time in the upper 48 bits, and the fingerprint of a key in the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DueEntry(u64);

impl DueEntry {
    fn of(key: &[u8], record: Option<&Record>) -> Option<DueEntry> {
        let time = record?.due_time()?.0.min(u64::MAX >> u16::BITS);
        Some(DueEntry(time << u16::BITS | u64::from(fingerprint(key))))
    }

    fn time(self) -> WallTime {
        WallTime(self.0 >> u16::BITS)
    }

    fn fingerprint(self) -> u16 {
        self.0 as u16
    }
}

/// The index of one slot. The default is that of an empty slot.
#[derive(Debug, Default)]
pub(super) struct DueIndex {
    /// Sorted. Keys with equal entries each have their own.
    entries: Vec<DueEntry>,
    /// No indexed plain record has a newer operation mark.
    newest_mark: WallTime,
    /// `None` if every key is indexed.
    unindexed: Option<Box<Unindexed>>,
}

/// The keys whose due times are unknown.
#[derive(Debug, Default)]
struct Unindexed {
    listed: Listed,
    /// The keys that have been listed, but neither read nor changed since.
    unread: BTreeSet<Bytes>,
}

/// How far a slot has been listed, in key order.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Listed {
    #[default]
    Nothing,
    Through(Bytes),
    All,
}

impl Listed {
    fn covers(&self, key: &[u8]) -> bool {
        match self {
            Listed::Nothing => false,
            Listed::Through(last) => key <= &last[..],
            Listed::All => true,
        }
    }
}

impl DueIndex {
    /// Makes every key count as due until it has been read.
    pub(super) fn reset(&mut self) {
        *self = DueIndex { unindexed: Some(Box::default()), ..DueIndex::default() };
    }

    /// Whether a record may have an operation mark after this time.
    pub(super) fn has_marks_after(&self, time: WallTime) -> bool {
        self.newest_mark > time
    }

    /// Returns a test for the keys that may be due by this time, or `None` if there are none.
    pub(super) fn filter(&self, by: WallTime) -> Option<impl Fn(&[u8]) -> bool> {
        let mut due = Vec::from_iter(self.split_at(by).0.iter().map(|entry| entry.fingerprint()));
        due.sort_unstable();
        (!due.is_empty() || self.unindexed.is_some()).then_some(move |key: &[u8]| {
            !self.is_indexed(key) || due.binary_search(&fingerprint(key)).is_ok()
        })
    }

    /// The earliest due time after `time`.
    pub(super) fn next_after(&self, time: WallTime) -> Option<WallTime> {
        self.split_at(time).1.first().map(|entry| entry.time())
    }

    /// Reports a page of the keys after `after` that have passed the [filter](DueIndex::filter).
    pub(super) fn on_listed(&mut self, after: Option<&Bytes>, page: &Page) {
        let Some(Unindexed { listed, unread }) = self.unindexed.as_deref_mut() else { return };
        // The page leaves a gap if the index was reset during the scan.
        if after.is_none_or(|after| listed.covers(after)) {
            unread.extend(page.entries.iter().map(|(key, _)| key).filter(|key| !listed.covers(key)).cloned());
            *listed = std::mem::take(listed).max(page.next.clone().map_or(Listed::All, Listed::Through));
            self.finish_if_complete();
        }
    }

    /// Reports a key's current record.
    pub(super) fn on_read(&mut self, key: &[u8], record: Option<&Record>) {
        if self.unindexed.as_mut().is_some_and(|unindexed| unindexed.unread.remove(key)) {
            self.finish_if_complete();
            self.on_change(key, None, record);
        }
    }

    /// Reports that a key's record has been created, replaced or removed.
    pub(super) fn on_change(&mut self, key: &[u8], old: Option<&Record>, new: Option<&Record>) {
        if !self.is_indexed(key) {
            return self.on_read(key, new);
        }
        let mark = new.filter(|new| !new.is_register()).and_then(|new| new.operations().newest());
        self.newest_mark = self.newest_mark.max(mark.unwrap_or_default());
        let (old, new) = (DueEntry::of(key, old), DueEntry::of(key, new));
        if old != new {
            old.into_iter().for_each(|old| self.remove(old));
            new.into_iter().for_each(|new| self.insert(new));
        }
    }

    fn insert(&mut self, entry: DueEntry) {
        if self.entries.len() == ENTRIES_MAX {
            return self.reset();
        }
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(self.spare_capacity());
        }
        self.entries.insert(self.entries.partition_point(|other| *other < entry), entry);
    }

    fn remove(&mut self, entry: DueEntry) {
        if let Ok(position) = self.entries.binary_search(&entry) {
            self.entries.remove(position);
        }
        if self.entries.capacity() > self.entries.len() + 4 * self.spare_capacity() {
            self.entries.shrink_to(self.entries.len() + self.spare_capacity());
        }
    }

    /// A vector that doubles would waste up to eight bytes per key.
    fn spare_capacity(&self) -> usize {
        self.entries.len() / 16 + 4
    }

    /// The entries that are due by this time, and the others.
    fn split_at(&self, time: WallTime) -> (&[DueEntry], &[DueEntry]) {
        self.entries.split_at(self.entries.partition_point(|entry| entry.time() <= time))
    }

    fn is_indexed(&self, key: &[u8]) -> bool {
        self.unindexed.as_ref().is_none_or(|rest| rest.listed.covers(key) && !rest.unread.contains(key))
    }

    fn finish_if_complete(&mut self) {
        self.unindexed.take_if(|rest| rest.listed == Listed::All && rest.unread.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use starling_core::causality::Applied;

    use super::super::store::contract::put;
    use super::*;

    #[test]
    fn equal_entries_are_counted_and_a_crowded_slot_has_every_key_read() {
        let Applied::Changed { record, .. } = Record::apply(&put(1, None), None) else { panic!("refused") };
        let is_due = |index: &DueIndex, key| index.filter(WallTime(1_000)).is_some_and(|is_due| is_due(key));
        let mut index = DueIndex::default();
        // Adding one key twice has the same effect as adding two whose fingerprints collide.
        (0..2).for_each(|_| index.on_change(b"k", None, Some(&record)));
        index.on_change(b"k", Some(&record), None);
        assert!(is_due(&index, b"k") && !is_due(&index, b"other"));

        index.entries.resize(ENTRIES_MAX, index.entries[0]);
        index.on_change(b"k", None, Some(&record));
        assert!(index.entries.is_empty() && is_due(&index, b"other"));
    }
}
