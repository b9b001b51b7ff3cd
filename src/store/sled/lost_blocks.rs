//! Tracks blocks that have a bad checksum, from the time that any thread finds them until they are removed.
//!
//! Such a *lost* block reads as empty so that scans and writes can continue. On its own, that would make its
//! keys look absent. So until the disk has verified the affected slots and removed the block, reading a key
//! in the block's range returns a corrupt value, and the key index counts as incomplete.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use starling_core::ring::slot::Slot;
use starling_protocol::storage::store::StoreError;

use super::blocks::{self, BlockMap};
use super::{RECORD_BLOCK_BYTES, SledStore, slot_and_key};

/// The lost blocks of one store.
#[derive(Debug, Default)]
pub(super) struct LostBlocks {
    by_last_key: Mutex<BTreeMap<Vec<u8>, LostBlock>>,
    /// Whether the map is non-empty, so that requests normally need not take the lock.
    any: AtomicBool,
}

#[derive(Debug)]
struct LostBlock {
    /// The last key of the previous block, or empty if there is none. The block held keys after this one.
    after: Vec<u8>,
    is_reported: bool,
}

impl LostBlocks {
    pub(super) fn insert(&self, after: &[u8], last_key: &[u8]) {
        let mut lost = self.lock();
        lost.entry(last_key.to_vec())
            .or_insert_with(|| LostBlock { after: after.to_vec(), is_reported: false });
        self.any.store(true, Ordering::SeqCst);
    }

    pub(super) fn any(&self) -> bool {
        self.any.load(Ordering::SeqCst)
    }

    /// Whether a lost block may have held this store key.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        let is_in_first = |lost: &BTreeMap<Vec<u8>, LostBlock>| {
            let mut from_key = lost.range::<[u8], _>((Bound::Included(key), Bound::Unbounded));
            from_key.next().is_some_and(|(_, block)| &block.after[..] < key)
        };
        self.any() && is_in_first(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, LostBlock>> {
        self.by_last_key.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SledStore {
    /// Whether a corrupt block has been found and not yet [removed](SledStore::remove_lost_blocks).
    pub(in super::super) fn has_lost_blocks(&self) -> bool {
        self.lost_blocks.any()
    }

    /// For each corrupt block found since the last call, returns the slots that may have lost records, or
    /// `None` if the block is part of the key index.
    pub(in super::super) fn report_lost_blocks(&self) -> Vec<Option<RangeInclusive<Slot>>> {
        let slot_of = |store_key: &[u8]| slot_and_key(store_key).map(|(slot, _)| slot);
        let mut lost = self.lost_blocks.lock();
        let new = lost.iter_mut().filter(|(_, block)| !block.is_reported).map(|(last_key, block)| {
            block.is_reported = true;
            let first = if block.after.is_empty() { Slot::all().next() } else { slot_of(&block.after) };
            Some(first?..=slot_of(last_key).or(Slot::all().next_back())?)
        });
        new.collect()
    }

    /// Removes the corrupt blocks that [`report_lost_blocks`](SledStore::report_lost_blocks) has reported.
    /// The key index must then be rebuilt. No other thread may use the store during this call.
    pub(in super::super) fn remove_lost_blocks(&self) -> Result<(), StoreError> {
        let is_reported =
            |(last_key, block): (&Vec<u8>, &LostBlock)| block.is_reported.then(|| last_key.clone());
        let reported: Vec<Vec<u8>> = self.lost_blocks.lock().iter().filter_map(is_reported).collect();
        let mut removals = Vec::new();
        for last_key in &reported {
            // A write may have replaced the block since it was reported.
            let found = self.call(|db| self.tree(db).blocks(Bound::Included(last_key)).next().transpose())?;
            if found.is_some_and(|(key, block)| key == last_key[..] && block == blocks::LOST) {
                removals.push((&last_key[..], None));
            }
        }
        self.is_indexed.store(false, Ordering::Relaxed);
        self.apply(RECORD_BLOCK_BYTES, removals.into_iter(), |_| {})?;
        let mut lost = self.lost_blocks.lock();
        lost.retain(|_, block| !block.is_reported);
        self.lost_blocks.any.store(!lost.is_empty(), Ordering::SeqCst);
        Ok(())
    }
}
