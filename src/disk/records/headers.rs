//! The headers of all records: one [slot log](super::slot_log) for each slot, in sled.
//!
//! ```text
//! slot (2 bytes) · block number (8), both big-endian  ─▶  block
//! ```
//!
//! Each slot has its own lock, which is held while sled is read or written. The part of its log that is in memory is loaded
//! on first use, and copied on write, so that the node can consult it without that lock.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_storage::op::{DuePage, DueQuery};
use starling_storage::store::{StoreError, due_page_of};
use starling_storage::sums::SlotSum;

use super::block::{self, Entry};
use super::header::Header;
use super::slot_log::{Blocks, SlotLog};
use crate::error::CorruptBlock;
use crate::panics::lock;
use crate::sled::Database;

/// How many slots keep their sorted entries in memory after a scan. Repair lists a slot in pages, and then reads its keys.
const RECENT_SCANS_MAX: usize = 8;

/// The live entries of a slot, sorted by key.
pub(super) type Sorted = Vec<Entry>;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Headers {
    pub(crate) database: Arc<Database>,
    slots: Vec<SlotState>,
    recent_scans: Mutex<VecDeque<Arc<Sorted>>>,
}

#[derive(Debug, Default)]
struct SlotState {
    /// The slot's lock, with the result of a recent scan.
    sorted: Mutex<Weak<Sorted>>,
    /// Replaced only under the slot's lock. This lock is never held during I/O.
    log: Mutex<Option<Arc<SlotLog>>>,
}

/// Identifies a state of one slot.
#[derive(Debug)]
pub(crate) struct SlotVersion(Slot, Arc<SlotLog>);

impl Headers {
    pub(crate) fn new(database: Database) -> Headers {
        Headers {
            database: database.into(),
            slots: Slot::all().map(|_| SlotState::default()).collect(),
            recent_scans: Mutex::default(),
        }
    }

    /// Never waits for the disk.
    pub(super) fn may_contain(&self, slot: Slot, key: &[u8]) -> bool {
        lock(&self.state(slot).log).as_ref().is_none_or(|log| log.may_contain(key))
    }

    pub(super) fn get(&self, slot: Slot, key: &[u8]) -> Result<Option<Entry>, StoreError> {
        let (sorted, log) = self.lock_and_load(slot)?;
        self.find(slot, &sorted, &log, key)
    }

    /// Like [`get`](Headers::get), but returns `None` if the slot is in use, crowded or not loaded, or sled fails.
    pub(super) fn try_get(&self, slot: Slot, key: &[u8]) -> Option<Option<Entry>> {
        let sorted = self.state(slot).sorted.try_lock().ok()?;
        let log = self.log(slot).filter(|log| !log.is_crowded())?;
        self.find(slot, &sorted, &log, key).ok()
    }

    fn find(
        &self,
        slot: Slot,
        sorted: &Weak<Sorted>,
        log: &SlotLog,
        key: &[u8],
    ) -> Result<Option<Entry>, StoreError> {
        let Some(sorted) = sorted.upgrade() else { return log.get(&self.blocks(slot), key) };
        Ok(sorted
            .binary_search_by_key(&key, |entry| &entry.key)
            .ok()
            .map(|position| sorted[position].clone()))
    }

    pub(super) fn sum_without(&self, slot: Slot, keys: &[&[u8]]) -> Result<SlotSum, StoreError> {
        let (_lock, log) = self.lock_and_load(slot)?;
        log.sum_without(&self.blocks(slot), keys)
    }

    /// See [`Store::due`](starling_storage::store::Store::due).
    pub(super) fn due(&self, query: &DueQuery) -> Result<(DuePage, SlotVersion), StoreError> {
        let ((_lock, log), mut records) = (self.lock_and_load(query.slot)?, Vec::new());
        let others_due = log.due(&self.blocks(query.slot), query, |entry| {
            let Header { hash, summary, .. } = entry.header();
            records.push((entry.key, hash, summary));
        })?;
        Ok((due_page_of(query, records, others_due), SlotVersion(query.slot, log)))
    }

    /// Whether the slot is unchanged, apart from an [`apply`](Headers::apply) that has not returned yet.
    pub(crate) fn is_current(&self, SlotVersion(slot, log): &SlotVersion) -> bool {
        self.log(*slot).is_some_and(|current| Arc::ptr_eq(&current, log))
    }

    /// See [`SlotLog::apply`].
    pub(super) fn apply(&self, slot: Slot, changes: Vec<Entry>) -> Result<Vec<Entry>, StoreError> {
        let (mut sorted, log) = self.lock_and_load(slot)?;
        *sorted = Weak::new();
        let mut log = SlotLog::clone(&log);
        // All slots fill at the same rate. With equal limits, one flush would rewrite the whole store.
        let replaced = log.apply(&self.blocks(slot), changes, 40 + u64::from(slot.get() % 61))?;
        *lock(&self.state(slot).log) = Some(log.into());
        Ok(replaced)
    }

    /// Copies the live entries of whole slots, from `first` until they exceed `bytes`, to a database that has only earlier
    /// slots. Returns the next slot, if there is one.
    pub(crate) fn copy_slots(
        &self,
        first: Slot,
        bytes: usize,
        to: &Headers,
    ) -> Result<Option<Slot>, StoreError> {
        let (mut slots, mut blocks, mut copied) = ((first.get()..SLOTS).flat_map(Slot::new), Vec::new(), 0);
        while copied < bytes
            && let Some(slot) = slots.next()
        {
            let (live, SlotVersion(_, log)) = self.sorted(slot)?;
            let copy = log.write_copy(live.to_vec(), |number, entries| {
                let block = block::encode(entries);
                copied += block.len();
                blocks.push((block_key(slot, number), block));
                Ok(())
            })?;
            *lock(&to.state(slot).log) = Some(copy.into());
        }
        to.database.append_blocks(&blocks).map(|()| slots.next())
    }

    /// Calls `visit` for each key of a slot after `after`, in order, until it returns false.
    pub(crate) fn scan(
        &self,
        slot: Slot,
        after: Option<&[u8]>,
        mut visit: impl FnMut(&Entry) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        for entry in entries_after(&self.sorted(slot)?.0, after) {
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
        Ok(self.sorted(slot)?.0.last().map(|entry| (slot, entry.key.clone())))
    }

    pub(super) fn sorted(&self, slot: Slot) -> Result<(Arc<Sorted>, SlotVersion), StoreError> {
        let mut cached = lock(&self.state(slot).sorted);
        let (sorted, log) = match (cached.upgrade(), self.log(slot)) {
            (_, Some(log)) if log.is_empty() => return Ok((Arc::default(), SlotVersion(slot, log))),
            (Some(sorted), Some(log)) => (sorted, log),
            _ => self.load(slot).map(|(sorted, log)| (sorted.into(), log))?,
        };
        *cached = Arc::downgrade(&sorted);
        let mut recent = lock(&self.recent_scans);
        recent.retain(|other| !Arc::ptr_eq(other, &sorted));
        recent.push_front(Arc::clone(&sorted));
        recent.truncate(RECENT_SCANS_MAX);
        Ok((sorted, SlotVersion(slot, log)))
    }

    fn lock_and_load(&self, slot: Slot) -> Result<(MutexGuard<'_, Weak<Sorted>>, Arc<SlotLog>), StoreError> {
        let sorted = lock(&self.state(slot).sorted);
        Ok((sorted, self.log(slot).map_or_else(|| self.load(slot).map(|(_, log)| log), Ok)?))
    }

    /// Reads all blocks of a slot, whose lock must be held.
    fn load(&self, slot: Slot) -> Result<(Sorted, Arc<SlotLog>), StoreError> {
        let (mut blocks, mut next_slot) = (Vec::new(), SLOTS);
        self.database.scan(&block_key(slot, 0), |key, block| {
            match parse_block_key(key) {
                Some((of, number)) if of == slot => blocks.push((number, block::decode(block)?)),
                Some((of, _)) => next_slot = of.get(),
                None => return Err(CorruptBlock),
            }
            Ok(next_slot == SLOTS)
        })?;
        let (log, sorted) = SlotLog::replay(&blocks);
        let log = Arc::new(log);
        match self.log(slot) {
            Some(earlier) if earlier.sum != log.sum => return Err(self.database.fail_as_corrupt()),
            Some(_) => {}
            // The slots before the next block are empty, which saves a small store most of its lookups.
            None => {
                for state in &self.slots[slot.index() + 1..next_slot.into()] {
                    if let Ok(_lock) = state.sorted.try_lock() {
                        lock(&state.log).get_or_insert_default();
                    }
                }
            }
        }
        *lock(&self.state(slot).log) = Some(Arc::clone(&log));
        Ok((sorted, log))
    }

    fn log(&self, slot: Slot) -> Option<Arc<SlotLog>> {
        lock(&self.state(slot).log).clone()
    }

    fn state(&self, slot: Slot) -> &SlotState {
        &self.slots[slot.index()]
    }

    fn blocks(&self, slot: Slot) -> SledBlocks<'_> {
        SledBlocks { database: &self.database, slot }
    }
}

pub(super) fn entries_after<'a>(sorted: &'a Sorted, after: Option<&[u8]>) -> &'a [Entry] {
    &sorted[sorted.partition_point(|entry| Some(&entry.key[..]) <= after)..]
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

    fn read_entry(&self, number: u64, position: usize) -> Result<Entry, StoreError> {
        let block = self.database.block(&block_key(self.slot, number))?;
        block
            .and_then(|block| block::decode_entry(block, position))
            .ok_or_else(|| self.database.fail_as_corrupt())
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

/// A key in sled that belongs to a slot.
pub(crate) fn store_key(slot: Slot, key: &[u8]) -> Vec<u8> {
    [&slot.get().to_be_bytes(), key].concat()
}

/// The inverse of [`store_key`]; `None` if the key belongs to no slot.
pub(crate) fn slot_and_key(store_key: &[u8]) -> Option<(Slot, &[u8])> {
    let (slot, key) = store_key.split_first_chunk()?;
    Some((Slot::new(u16::from_be_bytes(*slot)).ok()?, key))
}

fn block_key(slot: Slot, number: u64) -> Vec<u8> {
    store_key(slot, &number.to_be_bytes())
}

fn parse_block_key(key: &[u8]) -> Option<(Slot, u64)> {
    let (slot, number) = slot_and_key(key)?;
    Some((slot, u64::from_be_bytes(number.try_into().ok()?)))
}
