//! Writes a store's key index, and rebuilds it if it is missing or incomplete.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::KeyState;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_protocol::storage::store::{Store, StoreError};

use super::SledStore;

/// The prefix of key index entries, which makes them sort after all records.
const INDEX_PREFIX: [u8; 2] = [0xff, 0xfe];

/// This metadata key exists while the key index needs to be rebuilt.
const INCOMPLETE_KEY: &[u8] = b"\xff\xffunindexed";

/// How many entries are removed per batch when the key index is rebuilt.
const INDEX_REMOVALS_MAX: usize = 1 << 14;

impl SledStore {
    /// Writes or removes key index entries.
    pub(super) fn write_index<'a>(
        &self,
        states: impl Iterator<Item = (&'a [u8], Option<KeyState>)>,
    ) -> Result<(), StoreError> {
        let entries = BTreeMap::from_iter(states.map(|(key, state)| (index_key(key), state.map(u8::from))));
        self.database.apply(
            entries.iter().map(|(key, state)| (&key[..], state.as_ref().map(std::slice::from_ref))),
            |_, _| {},
        )
    }

    /// Makes the next verification rebuild the key index.
    pub(crate) fn invalidate_index(&self) -> Result<(), StoreError> {
        self.database.set_metadata(INCOMPLETE_KEY, Some(&[]))
    }

    /// Rebuilds the key index for these slots, if it has been invalidated. Call this for all slots in order;
    /// the last call completes the index.
    pub(crate) fn index_slots(&self, first: Slot, last: Slot) -> Result<(), StoreError> {
        if self.database.metadata(INCOMPLETE_KEY)?.is_none() {
            return Ok(());
        }
        if first.get() == 0 {
            // The old index may list keys that no longer exist.
            self.clear_index()?;
        }
        let mut states = Vec::new();
        self.scan(first, last, &mut |_, key, value| {
            states.push((Bytes::copy_from_slice(key), value.key_state()))
        })?;
        self.write_index(states.iter().map(|(key, state)| (&key[..], Some(*state))))?;
        if last.get() + 1 == SLOTS {
            self.database.set_metadata(INCOMPLETE_KEY, None)?;
        }
        Ok(())
    }

    fn clear_index(&self) -> Result<(), StoreError> {
        let mut from = Vec::new();
        loop {
            let mut keys = Vec::new();
            self.keys(&from, &mut |key, _| {
                keys.push(key.to_vec());
                keys.len() < INDEX_REMOVALS_MAX
            })?;
            self.write_index(keys.iter().map(|key| (&key[..], None)))?;
            let Some(last) = keys.pop() else { return Ok(()) };
            from = last;
        }
    }
}

pub(super) fn index_key(key: &[u8]) -> Vec<u8> {
    [&INDEX_PREFIX[..], key].concat()
}

/// Decodes an entry of the database; `None` if it is not part of the key index.
pub(crate) fn decode<'a>(index_key: &'a [u8], state: &[u8]) -> Option<(&'a [u8], KeyState)> {
    Some((
        index_key.strip_prefix(&INDEX_PREFIX)?,
        state.first().map_or(KeyState::Mixed, |byte| (*byte).into()),
    ))
}
