//! Writes a store's key index, and rebuilds it if it is missing or incomplete.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use starling_core::causality::KeyState;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_protocol::storage::store::{Store, StoreError};

use super::SledStore;

/// The prefix of key index entries, which makes them sort after all records.
pub(super) const INDEX_PREFIX: [u8; 2] = [0xff, 0xfe];

/// The key that stores the LSN up to which the key index is complete. Stores from earlier releases do not
/// have this key. If such a release writes to an indexed store, this LSN falls behind the applied LSN, which
/// shows that the index must be rebuilt.
pub(super) const INDEXED_LSN_KEY: &[u8] = b"\xff\xffindexed";

/// An index block is split when it exceeds this size. It is kept small because entries are tiny, and in a
/// large index each new key rewrites a whole block.
const INDEX_BLOCK_BYTES: u16 = 1 << 10;

/// How many entries are removed per batch when the key index is rebuilt.
const INDEX_REMOVALS_MAX: usize = 1 << 14;

impl SledStore {
    /// Writes or removes key index entries.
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

    /// Rebuilds the key index for these slots if the index is incomplete. That is the case after the store
    /// has lost records, or after an earlier release has written to the store. Call this for all slots in
    /// order; the last call completes the index.
    pub(in super::super) fn index_slots(&self, first: Slot, last: Slot) -> Result<(), StoreError> {
        if self.is_indexed.load(Ordering::Relaxed) {
            return Ok(());
        }
        if first.get() == 0 {
            // An earlier release may have removed keys since the index was written.
            self.clear_index()?;
        }
        let mut states = Vec::new();
        self.scan(first, last, &mut |_, key, value| {
            states.push((Bytes::copy_from_slice(key), value.key_state()))
        })?;
        self.write_index(states.iter().map(|(key, state)| (&key[..], Some(*state))))?;
        if last.get() + 1 == SLOTS && !self.has_lost_blocks() {
            let through = self.through()?;
            // Sync first, so that the indexed LSN cannot survive a crash that loses the index entries.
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
