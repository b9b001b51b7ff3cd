//! Opens the current store. If it is corrupt, salvages its readable records into a new store, because sled
//! itself would delete whatever it cannot read.

use std::path::Path;

use bytes::Bytes;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_protocol::storage::engine::Engine;
use starling_protocol::storage::log::Untrusted;
use starling_protocol::storage::op::DamageKind;
use starling_protocol::storage::store::{Replacement, Store, StoreError};

use super::block_file::{Address, BlockFile};
use super::directory::{Failure, OpenError};
use super::large_records;
use super::log::rewrite_file;
use super::os;
use super::sled::{APPLIED_LSN_KEY, SEGMENT_BYTES, SledStore, disk_usage, files_in};
use super::sled_files::{self, Inspection, Unreadable};
use super::stores::{StoreNumber, Stores};

/// Stores up to this size are inspected in full before they are opened. For larger ones, only the part that
/// sled reads on opening is inspected. Corruption elsewhere is found later by a read or the scrub; the node
/// then stops, and the next start salvages the store.
const FULL_INSPECTION_BYTES_MAX: u64 = 4 << 30;

/// Salvaged blocks are written in batches of about this size.
const SALVAGE_BATCH_BYTES: usize = 4 << 20;

/// The records of emptied slots are removed in batches of about this many.
const REMOVALS_PER_BATCH: usize = 1 << 14;

/// An open store.
pub(super) struct OpenedStore {
    pub(super) number: StoreNumber,
    pub(super) store: SledStore,
    /// Whether this is a new store salvaged from a corrupt one. [`replace_damaged`] then makes it the current
    /// store.
    pub(super) is_salvaged: bool,
}

/// The conditions that the store must meet to be consistent with the rest of the data directory.
pub(super) struct Expected {
    /// The store must have all entries up to this LSN, because the log may no longer have them.
    pub(super) low_water: Lsn,
    /// The end of the log. The store cannot contain later entries.
    pub(super) end: Lsn,
    /// The disk failure that ended the last run, if there was one.
    pub(super) last_failure: Option<Failure>,
    /// The format of the data directory.
    pub(super) format: u32,
}

impl Expected {
    fn inspect(&self, folder: &Path, is_full_inspection: bool) -> Result<Inspection, Unreadable> {
        let covers_low_water = |key: &[u8], value: &[u8]| {
            key == APPLIED_LSN_KEY
                && value.try_into().is_ok_and(|bytes| u64::from_be_bytes(bytes) >= self.low_water.0)
        };
        // If `low_water` is zero, the log still has all entries, and the store need not contain anything.
        let covers = (self.low_water > Lsn(0)).then_some(&covers_low_water as _);
        sled_files::inspect(folder, SEGMENT_BYTES as u64, is_full_inspection, covers)
    }
}

/// Opens the current store or, if it is corrupt, a new one holding its readable records.
///
/// On a read error this fails without changing any file, since the files may be readable at the next start.
/// If the last run ended in a disk failure, the files are inspected in full regardless of size, and then
/// rewritten in place. The rewrite is needed because the failed write may have left pages in the page cache
/// that the OS will never write to disk; see [`rewrite_file`].
pub(super) fn open(stores: &Stores, expected: &Expected, cache_bytes: u64) -> Result<OpenedStore, OpenError> {
    let number = stores.current()?;
    let folder = stores.folder(number);
    let Expected { low_water, last_failure, .. } = expected;
    let db = folder.join("db");
    let exists = db.try_exists().map_err(|source| OpenError::io("read", &db, source))?;
    if !exists && *low_water > Lsn(0) {
        // Opening would create an empty store, which the next start would mistake for the real one.
        return Err(Untrusted::StoreBehindCheckpoint { flushed: Lsn(0), low_water: *low_water }.into());
    }
    if exists {
        if *last_failure == Some(Failure::Store) {
            return salvage(stores, number, expected, cache_bytes);
        }
        let disk_bytes =
            disk_usage(&folder).map_err(|source| OpenError::io("get the size of", &folder, source))?;
        let is_full_inspection = last_failure.is_some() || disk_bytes <= FULL_INSPECTION_BYTES_MAX;
        if expected.inspect(&folder, is_full_inspection)?.is_corrupt {
            return salvage(stores, number, expected, cache_bytes);
        }
        if last_failure.is_some() {
            tracing::warn!(?folder, "the disk failed during the last run; rewriting the store's files");
            for folder in [folder.join("blobs"), folder.clone()].iter().filter(|folder| folder.is_dir()) {
                let files = files_in(folder).map_err(|source| OpenError::io("list", folder, source))?;
                for file in files {
                    rewrite_file(&file).map_err(|source| OpenError::io("write to", &file, source))?;
                }
            }
        }
    }
    match SledStore::open(&folder, cache_bytes, expected.format) {
        Ok(store) => Ok(OpenedStore { number, store, is_salvaged: false }),
        // The block file is truncated, or the inspection missed something.
        Err(OpenError::Store(StoreError(reason))) => {
            tracing::error!(reason, "cannot open the store");
            salvage(stores, number, expected, cache_bytes)
        }
        Err(error) => Err(error),
    }
}

/// Creates a new store and copies a corrupt store's readable records into it.
fn salvage(
    stores: &Stores,
    damaged: StoreNumber,
    expected: &Expected,
    cache_bytes: u64,
) -> Result<OpenedStore, OpenError> {
    let folder = stores.folder(damaged);
    tracing::error!(?folder, "the store is corrupt; salvaging its readable records into a new store");
    check_free_space(&folder)?;
    let no_free_number = || {
        StoreError(format!(
            "{} is corrupt, and no directory is available for a salvaged copy",
            folder.display()
        ))
    };
    let number = stores.next_free(damaged).ok_or_else(no_free_number)?;
    let mut store = SledStore::open(&stores.folder(number), cache_bytes, expected.format)?;
    match copy(&folder, &mut store, expected) {
        Ok(records) => tracing::warn!(records, "salvaged the readable records of the corrupt store"),
        Err(error) => {
            // Delete the new store, leaving the directory as it was.
            store.close()?;
            stores.remove(number);
            return Err(error);
        }
    }
    Ok(OpenedStore { number, store, is_salvaged: true })
}

/// Copies all readable records and returns how many there were.
fn copy(damaged: &Path, store: &mut SledStore, expected: &Expected) -> Result<u64, OpenError> {
    let unreadable = |source| OpenError::io("read the store in", damaged, source);
    let block_file = BlockFile::open(damaged).map_err(unreadable)?;
    let (mut records, mut applied, mut batch, mut batch_bytes) = (0, Lsn(0), Vec::new(), 0);
    let end = expected.inspect(damaged, true)?.end;
    sled_files::salvage::<OpenError>(damaged, SEGMENT_BYTES as u64, end, &mut |store_key, value| {
        if store_key == APPLIED_LSN_KEY {
            applied = value
                .as_slice()
                .try_into()
                .map_or(applied, |bytes| applied.max(Lsn(u64::from_be_bytes(bytes))));
            return Ok(());
        }
        let block = match Address::parse(&value) {
            Ok(Some(address)) => block_file.read(address).map_err(unreadable)?,
            Ok(None) => Some(value),
            Err(_) => None,
        };
        batch_bytes += block.as_ref().map_or(0, |block| store_key.len() + block.len());
        batch.extend(block.map(|block| (store_key, block)));
        if batch_bytes >= SALVAGE_BATCH_BYTES {
            records += store.adopt_blocks(std::mem::take(&mut batch))? as u64;
            batch_bytes = 0;
        }
        Ok(())
    })?;
    records += store.adopt_blocks(batch)? as u64;
    if applied > expected.end {
        return Err(Untrusted::LogBehindStore { end: expected.end, flushed: applied }.into());
    }
    // Replay the log from the low-water mark, even if the corrupt store had later entries.
    store.replace(&[], expected.low_water)?;
    Ok(records)
}

/// Checks that the copy fits on the disk. Running out of space would abort the copy and affect other
/// programs.
fn check_free_space(folder: &Path) -> Result<(), OpenError> {
    let failed = |source| OpenError::io("get the size of", folder, source);
    let needed = disk_usage(folder).map_err(failed)?;
    let free = os::available(folder).map_err(failed)?.bytes;
    if free < needed {
        return Err(OpenError::NoRoomToRepair { path: folder.to_owned(), needed, free });
    }
    Ok(())
}

/// Makes a salvaged store the current one. First verifies each slot against its checksum in the log, and
/// empties the slots that differ, because they may hold stale records that would look current. Returns the
/// emptied slots.
///
/// If any slot differs, the corrupt store is kept, because it may hold the only copy of some records.
pub(super) fn replace_damaged(
    stores: &Stores,
    number: StoreNumber,
    engine: &mut Engine<SledStore>,
    low_water: Lsn,
) -> Result<Vec<(Slot, DamageKind)>, OpenError> {
    let (mut emptied, mut removals) = (Vec::new(), Vec::new());
    for slot in Slot::all() {
        let Some(why) = engine.verify(slot)?.damage else { continue };
        engine.store().scan(slot, slot, &mut |slot, key, _| {
            removals.push(Replacement::new(slot, Bytes::copy_from_slice(key), None));
        })?;
        if removals.len() >= REMOVALS_PER_BATCH {
            engine.store_mut().replace(&std::mem::take(&mut removals), low_water)?;
        }
        emptied.push((slot, why));
    }
    engine.store_mut().replace(&removals, low_water)?;
    engine.store_mut().checkpoint()?;
    if !emptied.is_empty() {
        let corrupt = stores.current()?;
        let (folder, slots) =
            (stores.folder(corrupt), SlotSet::from_iter(emptied.iter().map(|(slot, _)| *slot)));
        let kept = stores.mark_corrupt(corrupt).and_then(|()| large_records::move_into(&folder, &slots));
        kept.map_err(|source| OpenError::io("write to", &folder, source))?;
    }
    stores.set_current(number).map_err(|source| OpenError::io("write to", &stores.folder(number), source))?;
    Ok(emptied)
}

impl From<Unreadable> for OpenError {
    fn from(Unreadable { path, source }: Unreadable) -> OpenError {
        OpenError::io("read", &path, source)
    }
}
