//! Migrates a store of formats 1 to 8 by copying it into a new store. The write-ahead log needs no migration.
//!
//! 1. Measure the old store, and check that the copy fits on the disk.
//! 2. Raise the directory's format, so that earlier releases no longer open it.
//! 3. Copy the entries in key order. After a crash, sled keeps a prefix of its writes, so the copy resumes
//!    after the last key in the new store.
//! 4. [Verify the copy and switch to it](Opening::switch_to). Until then, the old store remains the current
//!    one.

mod old_store;

use std::path::Path;

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_protocol::storage::log::Untrusted;
use starling_protocol::storage::store::{Replacement, Store, StoreError};

use self::old_store::{Entry, OldStore};
use super::opening::{OpenedStore, Opening, exists, rewrite_database};
use crate::OpenError;
use crate::directory::FORMAT;
use crate::directory::os;
use crate::directory::stores::StoreNumber;
use crate::records::usage::Usage;
use crate::records::value_log;
use crate::records::{APPLIED_LSN_KEY, SLED_SEGMENT_BYTES, SledStore, key_index, slot_and_key};
use crate::sled;
use crate::sled::Database;

/// Later formats have the current store layout. They only add fields to ring versions, and map entries.
const LAST_MIGRATED_FORMAT: u32 = 8;

/// Entries are copied in batches of about this size.
const BATCH_BYTES: u64 = if cfg!(test) { 16 << 10 } else { 4 << 20 };

/// The old store is only scanned, so it needs no real cache.
const OLD_CACHE_BYTES: u64 = 1 << 20;

/// An entry takes up to this many times the size of its key and a typical header in sled's file.
const SLED_SPACE_FACTOR: u64 = 4;
const TYPICAL_HEADER_BYTES: u64 = 64;

/// Whether the store in `folder` needs to be migrated. The format number cannot be used for this, because it
/// is raised when the migration starts.
pub(crate) fn has_earlier_format(folder: &Path) -> Result<bool, OpenError> {
    Ok(!exists(&folder.join(value_log::FOLDER))?)
}

impl Opening<'_> {
    /// Builds the replacement of an old store. If that store is corrupt, it is salvaged first.
    pub(crate) fn migrate(&mut self, old: StoreNumber) -> Result<OpenedStore, OpenError> {
        let folder = self.stores.folder(old);
        tracing::info!(
            ?folder,
            "migrating the store to format {FORMAT}; the node will serve when this is done"
        );
        let open = |folder: &Path| Database::open(folder, old_store::SEGMENT_BYTES, OLD_CACHE_BYTES);
        if self.is_intact(&folder, old_store::SEGMENT_BYTES)? {
            match open(&folder).and_then(|database| self.migrate_from(&database, &folder, old.next())) {
                Err(OpenError::Store(StoreError(reason))) => tracing::error!(reason, "cannot read the store"),
                opened => return opened,
            }
        }
        let (salvaged, database) = self.salvage_with(old, |from, to| {
            let database = open(to)?;
            self.copy_readable_blocks(from, old_store::SEGMENT_BYTES, &database)?;
            Ok(database)
        })?;
        // Do not resume a copy of an earlier salvage, which may have found other records.
        self.discard(salvaged.next())?;
        let opened = self.migrate_from(&database, &folder, salvaged.next())?;
        opened.store.invalidate_index().map_err(|error| OpenError::MigrationFailed(error.0))?;
        Ok(OpenedStore { is_salvaged: true, ..opened })
    }

    /// Fails with [`OpenError::Store`] only if `database` is corrupt.
    fn migrate_from(
        &mut self,
        database: &Database,
        folder: &Path,
        number: StoreNumber,
    ) -> Result<OpenedStore, OpenError> {
        match self.copy_store(database, folder, number) {
            Err(OpenError::Store(StoreError(reason))) if !database.is_corrupt() => {
                Err(OpenError::MigrationFailed(reason))
            }
            store => Ok(OpenedStore { number, store: store?, is_salvaged: false, is_migrated: true }),
        }
    }

    fn copy_store(
        &mut self,
        database: &Database,
        folder: &Path,
        number: StoreNumber,
    ) -> Result<SledStore, OpenError> {
        let flushed = database.position(APPLIED_LSN_KEY)?;
        if flushed > self.end {
            return Err(Untrusted::LogBehindStore { end: self.end, flushed }.into());
        }
        if flushed < self.low_water {
            return Err(Untrusted::StoreBehindCheckpoint { flushed, low_water: self.low_water }.into());
        }
        let mut old = OldStore::new(database, folder)?;
        let (partial, cursor) = match self.partial_copy(number) {
            Ok(partial @ Some(_)) => partial.unzip(),
            Err(OpenError::Interrupted) => return Err(OpenError::Interrupted),
            Ok(None) | Err(_) => self.discard(number).map(|()| (None, None))?,
        };
        let mut cursor = cursor.unwrap_or_default();
        let total = self.check_space_for_copy(&mut old, cursor.clone())?;

        self.directory.raise_format()?;
        let mut store =
            partial.map_or_else(|| SledStore::open(&self.stores.folder(number), self.options), Ok)?;
        if !old.is_index_valid {
            store.invalidate_index()?;
        }
        let (mut batch, mut read, mut written) = (Vec::new(), 0, 0);
        while let Some(entries) = old.next_block(&mut cursor)? {
            for entry in entries {
                read += space_for(&entry);
                batch.push(entry);
                if read - written >= BATCH_BYTES {
                    copy_entries(std::mem::take(&mut batch), &old, &mut store)?;
                    written = read;
                    self.report_progress("migrating the store", written, total)?;
                }
            }
        }
        copy_entries(batch, &old, &mut store)?;
        store.replace(&[], flushed)?;
        Ok(store)
    }

    /// Opens the copy that an interrupted migration has left, if it is intact, and returns it with its last
    /// key.
    fn partial_copy(&mut self, number: StoreNumber) -> Result<Option<(SledStore, Bytes)>, OpenError> {
        let folder = self.stores.folder(number);
        if self.directory.format > LAST_MIGRATED_FORMAT
            && !has_earlier_format(&folder)?
            && !sled::files::inspect(&folder, SLED_SEGMENT_BYTES, true, None)?.is_corrupt
        {
            // The last attempt may have ended with a failed write.
            rewrite_database(&folder)?;
            if let Ok(store) = SledStore::open(&folder, self.options)
                && let Ok(Some(last_key)) = store.database.last_key()
                && self.are_values_intact(&store)?
            {
                tracing::info!("resuming an interrupted migration");
                return Ok(Some((store, last_key)));
            }
        }
        Ok(None)
    }

    /// A record that was already corrupt in the old store does not count, since copying it again cannot help.
    fn are_values_intact(&mut self, store: &SledStore) -> Result<bool, OpenError> {
        let mut is_intact = true;
        for slot in Slot::all() {
            self.report_progress("checking the partial copy", slot.get().into(), SLOTS.into())?;
            store.scan(slot, slot, &mut |_, key, record| {
                is_intact &= record.hash() == RecordHash::ABSENT || record.check(key).is_ok();
            })?;
        }
        Ok(is_intact)
    }

    fn discard(&self, number: StoreNumber) -> Result<(), OpenError> {
        let failed = || format!("cannot remove {}", self.stores.folder(number).display());
        if self.stores.remove(number) { Ok(()) } else { Err(OpenError::MigrationFailed(failed())) }
    }

    /// Returns the space that the entries after `cursor` need in the new store, or fails if they do not fit.
    fn check_space_for_copy(&mut self, old: &mut OldStore<'_>, mut cursor: Bytes) -> Result<u64, OpenError> {
        let mut total = 0;
        while let Some(entries) = old.next_block(&mut cursor)? {
            total += entries.iter().map(space_for).sum::<u64>();
            let slots_done = slot_and_key(&cursor).map_or(SLOTS, |(slot, _)| slot.get());
            self.report_progress("measuring the store", slots_done.into(), SLOTS.into())?;
        }
        let (path, needed) = (self.directory.path.clone(), total + self.options.free_space_reserve());
        let free =
            os::available(&path).map_err(|source| OpenError::io("get the size of", &path, source))?.bytes;
        if free < needed { Err(OpenError::NoRoomToMigrate { path, needed, free }) } else { Ok(total) }
    }
}

/// Estimates the disk space of an entry in the new store, generously.
fn space_for((key, value): &Entry) -> u64 {
    let bytes = old_store::value_bytes(value);
    bytes + SLED_SPACE_FACTOR * (key.len() as u64 + bytes.min(TYPICAL_HEADER_BYTES))
}

/// Writes records before key index entries, which preserves the key order.
fn copy_entries(entries: Vec<Entry>, old: &OldStore<'_>, store: &mut SledStore) -> Result<(), OpenError> {
    let (mut records, mut states) = (Vec::new(), Vec::new());
    for (full_key, value) in entries {
        if let Some((slot, key)) = slot_and_key(&full_key) {
            let record = old.record(slot, value)?;
            // An empty record is stored as corrupt, with a hash of zero.
            let record = if record.check(key).is_ok() { record } else { Bytes::new().into() };
            records.push(Replacement::new(slot, full_key.slice_ref(key), Some(record)));
        } else if let Some((key, state)) = key_index::decode(&full_key, &value) {
            states.push((full_key.slice_ref(key), state));
        }
    }
    store.write(&records, &mut Usage::default())?;
    Ok(store.index(&states)?)
}
