//! Writes the key index of a store, and builds it where it is missing.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::SledStore;
use crate::protocol::causality::KeyState;
use crate::protocol::ring::slot::{SLOTS, Slot};
use crate::protocol::storage::store::{Store, StoreError};

/// Precedes the keys in the key index, which sorts after all records.
pub(super) const INDEX_PREFIX: [u8; 2] = [0xff, 0xfe];

/// The key under which the log position is stored up to which the key index is complete. Stores of earlier versions of
/// Starling lack it. If one of those writes a store with an index, the position stays behind the applied one.
pub(super) const INDEXED_LSN_KEY: &[u8] = b"\xff\xffindexed";

/// The size from which on a block is split. The entries are tiny, and a new key in a large index rewrites a block on its own.
const INDEX_BLOCK_BYTES: u16 = 1 << 10;

/// Entries that are removed together when the key index is built anew.
const INDEX_REMOVALS_MAX: usize = 1 << 14;

impl SledStore {
    /// Writes entries of the key index, or removes them.
    pub(super) fn write_index<'a>(
        &self,
        states: impl Iterator<Item = (&'a [u8], Option<KeyState>)>,
    ) -> Result<(), StoreError> {
        let entries = BTreeMap::from_iter(states.map(|(key, state)| (index_key(key), state.map(u8::from))));
        self.apply(
            INDEX_BLOCK_BYTES,
            entries.iter().map(|(key, state)| (&key[..], state.as_ref().map(std::slice::from_ref))),
            |_| {},
        )
    }

    /// Adds the keys of these slots to the key index, if the store has lost records, or an earlier version of Starling wrote it.
    /// To be called for all slots in order; the index is complete with the last one.
    pub(in super::super) fn index_slots(&self, first: Slot, last: Slot) -> Result<(), StoreError> {
        if self.is_indexed.load(Ordering::Relaxed) {
            return Ok(());
        }
        if first.get() == 0 {
            // An earlier version may have removed keys since the index was written.
            self.clear_index()?;
        }
        let mut states = Vec::new();
        self.scan(first, last, &mut |_, key, value| {
            states.push((Bytes::copy_from_slice(key), value.key_state()))
        })?;
        self.write_index(states.iter().map(|(key, state)| (&key[..], Some(*state))))?;
        if last.get() + 1 == SLOTS && !self.has_lost_blocks() {
            let through = self.through()?;
            // After a crash, the position must not be there without the entries.
            self.flush()?;
            self.call(|db| db.insert(INDEXED_LSN_KEY, &through.0.to_be_bytes()))?;
            self.is_indexed.store(true, Ordering::Relaxed);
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
