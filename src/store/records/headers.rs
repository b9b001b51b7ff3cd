//! The headers of all records: one [slot log](super::slot_log) for each slot, in sled.
//!
//! ```text
//! slot (2 bytes) · block number (8), both big-endian  ─▶  block
//! ```
//!
//! Each slot has its own lock, which is held while sled is read or written. A slot's log is loaded on first use.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_core::time::WallTime;
use starling_protocol::storage::op::DueQuery;
use starling_protocol::storage::store::StoreError;
use starling_protocol::storage::sums::SlotSum;

use super::block::{self, Entry};
use super::slot_log::{Blocks, SlotLog};
use super::{lock, slot_and_key, store_key};
use crate::sled::Database;

/// How many slots keep their sorted entries in memory after a scan. Repair lists a slot in pages, and then reads its keys.
const RECENT_SCANS_MAX: usize = 8;

/// The live entries of a slot, sorted by key.
type Sorted = Vec<Entry>;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Headers {
    database: Arc<Database>,
    slots: Vec<Mutex<SlotState>>,
    recent_scans: Mutex<VecDeque<Arc<Sorted>>>,
}

#[derive(Debug, Default)]
struct SlotState {
    is_loaded: bool,
    log: SlotLog,
    sorted: Weak<Sorted>,
}

impl Headers {
    pub(super) fn new(database: Arc<Database>) -> Headers {
        Headers {
            database,
            slots: Slot::all().map(|_| Mutex::default()).collect(),
            recent_scans: Mutex::default(),
        }
    }

    /// Never waits, not even for the slot's lock.
    pub(super) fn may_contain(&self, slot: Slot, key: &[u8]) -> bool {
        !self.state(slot).try_lock().is_ok_and(|state| state.is_loaded && !state.log.may_contain(key))
    }

    pub(super) fn get(&self, slot: Slot, key: &[u8]) -> Result<Option<Entry>, StoreError> {
        let state = self.loaded(slot)?;
        let Some(sorted) = state.sorted.upgrade() else { return state.log.get(&self.blocks(slot), key) };
        Ok(sorted
            .binary_search_by_key(&key, |entry| &entry.key)
            .ok()
            .map(|position| sorted[position].clone()))
    }

    pub(super) fn sum_without(&self, slot: Slot, keys: &[&[u8]]) -> Result<SlotSum, StoreError> {
        let log = &self.loaded(slot)?.log;
        keys.iter().try_fold(log.sum, |sum, key| {
            Ok(log.get(&self.blocks(slot), key)?.map_or(sum, |entry| sum.without(entry.header().hash)))
        })
    }

    /// See [`SlotLog::due`].
    pub(super) fn due(
        &self,
        query: &DueQuery,
        visit: impl FnMut(Entry),
    ) -> Result<Option<WallTime>, StoreError> {
        self.loaded(query.slot)?.log.due(&self.blocks(query.slot), query, visit)
    }

    /// See [`SlotLog::apply`].
    pub(super) fn apply(&self, slot: Slot, changes: Vec<Entry>) -> Result<Vec<Entry>, StoreError> {
        let mut state = self.loaded(slot)?;
        state.sorted = Weak::new();
        // All slots fill at the same rate. With equal limits, one flush would rewrite the whole store.
        state.log.apply(&self.blocks(slot), changes, 40 + u64::from(slot.get() % 61))
    }

    /// Calls `visit` for each key of a slot after `after`, in order, until it returns false.
    pub(crate) fn scan(
        &self,
        slot: Slot,
        after: Option<&[u8]>,
        mut visit: impl FnMut(&Entry) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let sorted = self.sorted(slot)?;
        for entry in &sorted[sorted.partition_point(|entry| Some(&entry.key[..]) <= after)..] {
            if !visit(entry)? {
                break;
            }
        }
        Ok(())
    }

    /// The greatest key of the last slot that has any blocks.
    pub(crate) fn last_key(&self) -> Result<Option<(Slot, Bytes)>, StoreError> {
        let last_block = self.database.last_key()?;
        let Some((slot, _)) = last_block.as_deref().and_then(parse_block_key) else { return Ok(None) };
        Ok(self.sorted(slot)?.last().map(|entry| (slot, entry.key.clone())))
    }

    fn sorted(&self, slot: Slot) -> Result<Arc<Sorted>, StoreError> {
        let mut state = lock(self.state(slot));
        if state.is_loaded && state.log.is_empty() {
            return Ok(Arc::default());
        }
        let sorted = state.sorted.upgrade().map_or_else(|| self.load(slot, &mut state).map(Arc::new), Ok)?;
        state.sorted = Arc::downgrade(&sorted);
        let mut recent = lock(&self.recent_scans);
        recent.retain(|other| !Arc::ptr_eq(other, &sorted));
        recent.push_front(Arc::clone(&sorted));
        recent.truncate(RECENT_SCANS_MAX);
        Ok(sorted)
    }

    fn loaded(&self, slot: Slot) -> Result<MutexGuard<'_, SlotState>, StoreError> {
        let mut state = lock(self.state(slot));
        if !state.is_loaded {
            self.load(slot, &mut state)?;
        }
        Ok(state)
    }

    /// Reads all blocks of a slot.
    fn load(&self, slot: Slot, state: &mut SlotState) -> Result<Sorted, StoreError> {
        let (mut blocks, mut next_slot) = (Vec::new(), SLOTS);
        self.database.scan(&block_key(slot, 0), |key, block| {
            match parse_block_key(key) {
                Some((of, number)) if of == slot => blocks.push((number, block::decode(block)?)),
                Some((of, _)) => next_slot = of.get(),
                None => return Err(crate::sled::CorruptBlock),
            }
            Ok(next_slot == SLOTS)
        })?;
        let (log, sorted) = SlotLog::replay(&blocks);
        if state.is_loaded && log.sum != state.log.sum {
            return Err(self.database.fail_as_corrupt());
        }
        if !state.is_loaded {
            // The slots before the next block are empty, which saves a small store most of its lookups.
            let empty = &self.slots[usize::from(slot.get()) + 1..next_slot.into()];
            empty
                .iter()
                .filter_map(|state| state.try_lock().ok())
                .for_each(|mut state| state.is_loaded = true);
        }
        (state.is_loaded, state.log) = (true, log);
        Ok(sorted)
    }

    fn state(&self, slot: Slot) -> &Mutex<SlotState> {
        &self.slots[usize::from(slot.get())]
    }

    fn blocks(&self, slot: Slot) -> SledBlocks<'_> {
        SledBlocks { database: &self.database, slot }
    }
}

struct SledBlocks<'a> {
    database: &'a Database,
    slot: Slot,
}

impl Blocks for SledBlocks<'_> {
    fn read(&self, number: u64) -> Result<Vec<Entry>, StoreError> {
        let block = self.database.block(&block_key(self.slot, number))?;
        block.and_then(|block| block::decode(block).ok()).ok_or_else(|| self.database.fail_as_corrupt())
    }

    fn write(&self, number: u64, entries: &[Entry]) -> Result<(), StoreError> {
        let block = (!entries.is_empty()).then(|| block::encode(entries));
        self.database.set_block(&block_key(self.slot, number), block.as_deref())
    }
}

/// Whether a key and value from sled's files are a block of a slot log.
pub(crate) fn is_block(key: &[u8], block: Bytes) -> bool {
    parse_block_key(key).is_some() && block::decode(block).is_ok()
}

fn block_key(slot: Slot, number: u64) -> Vec<u8> {
    store_key(slot, &number.to_be_bytes())
}

fn parse_block_key(key: &[u8]) -> Option<(Slot, u64)> {
    let (slot, number) = slot_and_key(key)?;
    Some((slot, u64::from_be_bytes(number.try_into().ok()?)))
}
