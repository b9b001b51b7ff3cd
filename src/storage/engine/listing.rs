//! Lists keys, either of one slot with their record hashes, or of all slots in key order.

use bytes::Bytes;
use starling_core::causality::KeyState;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::claimed_hash;
use starling_core::time::WallTime;
use starling_core::wire::keys::{KEY_PAGE_BYTES_MAX, KeyPage, KeyRange};

use super::state::Engine;
use crate::encoded::Encoded;
use crate::op::{DuePage, DueQuery, Page};
use crate::store::{DUE_KEYS_MAX, Store, StoreError};

/// A page read from the store, in order, and its last key if more may follow.
type StoredPage<T> = (Vec<(Bytes, T)>, Option<Bytes>);

impl<S: Store> Engine<S> {
    /// A slot's keys in the memtable, each with the size of its record unless that was removed.
    pub fn unflushed_sizes(&self, slot: Slot) -> impl Iterator<Item = (&[u8], Option<u64>)> {
        self.memtable.values(slot).map(|(key, value)| (key, value.map(|value| value.bytes().len() as u64)))
    }

    /// Returns the next page of a slot's keys.
    pub(super) fn page(
        &self,
        slot: Slot,
        after: Option<&Bytes>,
        keys_max: usize,
    ) -> Result<Page, StoreError> {
        let mut stored = StoredPage::default();
        self.store.page(slot, after.map(|key| &key[..]), &mut fill(&mut stored, keys_max))?;
        let waiting = self.memtable.page(slot, after, keys_max.saturating_add(1));
        let waiting = waiting.map(|(key, value)| {
            (Bytes::copy_from_slice(key), value.map(|value| claimed_hash(value.bytes())))
        });
        let (entries, next) = lay_over(stored, waiting, keys_max, &KeyRange::default());
        Ok(Page { entries, next })
    }

    /// Returns the next page of a slot's due keys.
    pub(super) fn due_page(&self, query: &DueQuery) -> Result<DuePage, StoreError> {
        let DuePage { keys: stored, mut next_due, scanned } = self.store.due(query)?;
        let waiting =
            self.memtable.page(query.slot, query.after.as_ref(), DUE_KEYS_MAX + 1).map(|(key, value)| {
                let key = Bytes::copy_from_slice(key);
                let Some((hash, Ok(record))) = value.map(Encoded::open_trusted) else { return (key, None) };
                let summary = record.summary();
                next_due = next_due.into_iter().chain(query.later_due_time(summary)).min();
                (key, query.matches(summary).then_some(hash))
            });
        let stored = (stored.entries, stored.next);
        let (entries, next) = lay_over(stored, waiting, DUE_KEYS_MAX, &KeyRange::default());
        Ok(DuePage { keys: Page { entries, next }.limited_to(query.keys_max.max(1)), next_due, scanned })
    }

    /// Starts a [`DiskRequest::ListKeys`](crate::op::DiskRequest::ListKeys), without reading the store.
    pub fn scan_keys(&self, range: KeyRange, keys_max: usize, now: Option<WallTime>) -> KeyScan {
        let (keys_max, mut lsn) = (keys_max.max(1), Lsn(0));
        let unindexed = self.memtable.unindexed(&range).take(keys_max.saturating_add(1));
        let unindexed = Vec::from_iter(unindexed.map(|(key, (changed, state))| {
            lsn = lsn.max(*changed);
            (Bytes::copy_from_slice(key), state.map(|state| state.at(now)))
        }));
        KeyScan { range, keys_max, now, unindexed, lsn }
    }
}

/// A page of keys from all slots, of which only the part in the memtable has been read.
///
/// Any thread may read the rest later. A flush in between is harmless: it writes only durable states, so each key is
/// listed in a state that it had at the start or since.
#[derive(Debug)]
pub struct KeyScan {
    range: KeyRange,
    keys_max: usize,
    now: Option<WallTime>,
    unindexed: Vec<(Bytes, Option<KeyState>)>,
    /// The latest change among `unindexed`.
    lsn: Lsn,
}

impl KeyScan {
    /// Reads the store's key index. Returns the page, and the latest LSN that it depends on.
    pub fn finish(self, store: &impl Store) -> Result<(Lsn, KeyPage), StoreError> {
        let KeyScan { range, keys_max, now, unindexed, lsn } = self;
        let mut stored = StoredPage::default();
        let stopped_at = {
            let mut add = fill(&mut stored, keys_max);
            store.keys(&range, &mut |key, state| add(key, state.at(now)))?
        };
        let (keys, through) =
            lay_over((stored.0, stored.1.or(stopped_at)), unindexed.into_iter(), keys_max, &range);
        Ok((lsn, KeyPage { keys, through, ..KeyPage::default() }))
    }
}

/// A visitor that adds keys to a page, and returns false once the page is full.
fn fill<T>((found, until): &mut StoredPage<T>, keys_max: usize) -> impl FnMut(&[u8], T) -> bool {
    let mut bytes = 0;
    move |key, value| {
        bytes += key.len();
        found.push((Bytes::copy_from_slice(key), value));
        let goes_on = found.len() < keys_max && bytes < KEY_PAGE_BYTES_MAX;
        if !goes_on {
            *until = Some(Bytes::copy_from_slice(key));
        }
        goes_on
    }
}

/// Overlays unflushed changes on a page from the store. Returns the merged keys and, if more may follow, the
/// last key that the page covers.
fn lay_over<T>(
    (stored, stored_until): StoredPage<T>,
    mut waiting: impl Iterator<Item = (Bytes, Option<T>)>,
    keys_max: usize,
    range: &KeyRange,
) -> (Vec<(Bytes, T)>, Option<Bytes>) {
    let mut all = Vec::from_iter(waiting.by_ref().take(keys_max));
    // If the store's page or the list of unflushed changes was cut off, the merged page must end at the
    // earlier cut-off key, because only one of the two sources was read beyond that key.
    let waiting_until = waiting.next().and(all.last()).map(|(key, _)| key.clone());
    let until = range.first_end([stored_until, waiting_until]);
    all.extend(stored.into_iter().map(|(key, state)| (key, Some(state))));
    // The stable sort merges the two sorted runs, and leaves a change in front of the entry that it replaces.
    all.sort_by(|one, other| range.compare(&one.0, &other.0));
    all.dedup_by(|later, earlier| later.0 == earlier.0);
    let present = all.into_iter().filter_map(|(key, state)| Some((key, state?)));
    let (mut page, mut bytes) = (Vec::<(Bytes, T)>::new(), 0);
    for entry in present.take_while(|(key, _)| range.reaches(until.as_ref(), key)) {
        if bytes >= KEY_PAGE_BYTES_MAX {
            let last = page.last().map(|(key, _)| key.clone());
            return (page, last);
        }
        bytes += entry.0.len();
        page.push(entry);
    }
    (page, until)
}
