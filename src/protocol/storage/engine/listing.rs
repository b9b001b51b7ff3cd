//! Lists keys: those of one slot with the hashes of their records, or those of all slots in the order of the keys.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::op::{KeyPage, KeyRange, Lsn, Page};
use super::super::store::{Store, StoreError};
use super::Engine;
use crate::protocol::causality::{KeyState, RecordHash};
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::ring::slot::Slot;

/// A page of a slot ends after this many bytes of records: the store reads records together with their keys.
const SLOT_PAGE_BYTES_MAX: usize = 1 << 20;

/// A page of the key index ends after this many bytes of keys.
const KEY_PAGE_BYTES_MAX: usize = 256 << 10;

/// The first keys of the store, and the last one of them if there are more.
type StoredPage<T> = (BTreeMap<Bytes, T>, Option<Bytes>);

impl<S: Store> Engine<S> {
    /// The next keys of a slot.
    pub(super) fn page(
        &self,
        slot: Slot,
        after: Option<&Bytes>,
        keys_max: usize,
    ) -> Result<Page, StoreError> {
        let (mut found, mut until): StoredPage<RecordHash> = (BTreeMap::new(), None);
        let mut bytes = 0;
        self.store.page(slot, after.map(|key| &key[..]), &mut |key, value| {
            bytes += value.as_bytes().len();
            let key = Bytes::copy_from_slice(key);
            found.insert(key.clone(), value.hash());
            let goes_on = found.len() < keys_max && bytes < SLOT_PAGE_BYTES_MAX;
            if !goes_on {
                until = Some(key);
            }
            goes_on
        })?;
        let waiting = self.memtable.page(slot, after, keys_max.saturating_add(1));
        let (entries, next) = lay_over((found, until), waiting, keys_max);
        Ok(Page { entries, next })
    }

    /// The first keys of a range, whatever their slots are, and the newest position that the page rests on.
    pub(super) fn key_page(&self, range: &KeyRange, keys_max: usize) -> Result<(Lsn, KeyPage), StoreError> {
        let is_within = |key: &[u8]| range.to.as_ref().is_none_or(|to| key < &to[..]);
        let (mut found, mut until): StoredPage<KeyState> = (BTreeMap::new(), None);
        let mut bytes = 0;
        self.store.keys(&range.from, &mut |key, state| {
            if !is_within(key) {
                return false;
            }
            bytes += key.len();
            let key = Bytes::copy_from_slice(key);
            found.insert(key.clone(), state);
            let goes_on = found.len() < keys_max && bytes < KEY_PAGE_BYTES_MAX;
            if !goes_on {
                until = Some(key);
            }
            goes_on
        })?;
        let mut newest = Lsn(0);
        let waiting = self.memtable.unindexed(&range.from).take_while(|(key, _)| is_within(key));
        let waiting = waiting.map(|(key, (lsn, state))| {
            newest = newest.max(*lsn);
            (key, *state)
        });
        let (keys, through) = lay_over((found, until), waiting, keys_max);
        #[cfg(test)]
        let keys = keys
            .into_iter()
            .map(|(key, state)| (key.clone(), self.planted_state(&key).unwrap_or(state)))
            .collect();
        Ok((newest, KeyPage { keys, through }))
    }

    /// The wrong state that a planted bug lists for this key.
    #[cfg(test)]
    fn planted_state(&self, key: &Bytes) -> Option<KeyState> {
        use crate::protocol::causality::Record;
        let applies = |bug, to: fn(&Record) -> bool| {
            planted::is(bug)
                && self.current(Slot::of_key(key), key).is_ok_and(
                    |current| matches!(&current.stored, super::super::op::Stored::Present(record) if to(record)),
                )
        };
        if applies(Planted::CountersUnlisted, Record::is_counter) {
            return Some(KeyState::Deleted);
        }
        let exists = applies(Planted::ExpiredKeysListed, Record::has_expiry)
            || applies(Planted::DeletedRegistersListed, Record::is_register);
        exists.then_some(KeyState::Values)
    }
}

/// Lays changes that wait for the store over a page of it. Returns the keys, and the last key that the page covers if
/// there are more.
fn lay_over<'a, T>(
    (mut found, stored_until): StoredPage<T>,
    mut waiting: impl Iterator<Item = (&'a [u8], Option<T>)>,
    keys_max: usize,
) -> (Vec<(Bytes, T)>, Option<Bytes>) {
    let mut waiting_until = None;
    for (key, state) in waiting.by_ref().take(keys_max) {
        let key = Bytes::copy_from_slice(key);
        waiting_until = Some(key.clone());
        match state {
            Some(state) => found.insert(key, state),
            None => found.remove(&key),
        };
    }
    // Behind the smaller of the two last keys, only one of the sources was read.
    let until = match (stored_until, waiting_until.filter(|_| waiting.next().is_some())) {
        (Some(stored), Some(waiting)) => Some(stored.min(waiting)),
        (stored, waiting) => stored.or(waiting),
    };
    let covered = found.into_iter().take_while(|(key, _)| until.as_ref().is_none_or(|until| key <= until));
    (covered.collect(), until)
}
