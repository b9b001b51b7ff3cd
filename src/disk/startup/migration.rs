//! Migrates a store of formats 1 to 11 by copying it into a new store. A value log is hard-linked instead, and the
//! write-ahead log needs no migration.
//!
//! 1. Measure the old store, and check that the copy fits on the disk.
//! 2. Raise the directory's format, so that earlier releases no longer open it.
//! 3. Copy the entries in key order. After a crash, sled keeps a prefix of its writes, so the copy resumes
//!    after the last key in the new store.
//! 4. [Verify the copy and switch to it](Opening::switch_to). Until then, the old store remains the current
//!    one.

mod old_block;
mod old_store;

use std::path::Path;

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_storage::log::Untrusted;
use starling_storage::store::{Replacement, Store, StoreError};

pub(crate) use self::old_store::OldLayout;
use self::old_store::{Entry, OldStore};
use super::opening::{OpenedStore, Opening, rewrite_database};
use crate::directory::stores::StoreNumber;
use crate::error::OpenError;
use crate::format::FORMAT;
use crate::os;
use crate::records::header::Header;
use crate::records::headers::{slot_and_key, store_key};
use crate::records::usage::Usage;
use crate::records::{APPLIED_LSN_KEY, SLED_SEGMENT_BYTES, SledStore, value_log};
use crate::sled::Database;
use crate::sled::files::inspection::inspect;

/// Entries are copied in batches of about this size.
const BATCH_BYTES: u64 = if cfg!(test) { 16 << 10 } else { 4 << 20 };

/// The old store is only scanned, so it needs no real cache.
const OLD_CACHE_BYTES: u64 = 1 << 20;

/// An entry takes up to this many times the size of its key and a typical header in sled's file and the key index.
const SLED_SPACE_FACTOR: u64 = 4;
const TYPICAL_HEADER_BYTES: u64 = 64;

impl Opening<'_> {
    /// Builds the replacement of an old store. If that store is corrupt, it is salvaged first.
    pub(crate) fn migrate(&mut self, old: StoreNumber, layout: OldLayout) -> Result<OpenedStore, OpenError> {
        let folder = self.stores.folder(old);
        tracing::info!(
            ?folder,
            "migrating the store to format {FORMAT}; the node will serve when this is done"
        );
        let open = |folder: &Path| Database::open(folder, layout.segment_bytes(), OLD_CACHE_BYTES);
        if self.is_intact(&folder, layout.segment_bytes())? {
            match open(&folder).and_then(|database| self.migrate_from(&database, &folder, layout, old.next()))
            {
                Err(OpenError::Store(StoreError(reason))) => tracing::error!(reason, "cannot read the store"),
                opened => return opened,
            }
        }
        let (salvaged, database) = self.salvage_with(old, |from, to| {
            let database = open(to)?;
            let is_block = |last_key: &[u8], block: Bytes| old_block::decode(last_key, &block).is_ok();
            self.copy_readable_blocks(from, layout.segment_bytes(), is_block, &database)?;
            Ok(database)
        })?;
        // Do not resume a copy of an earlier salvage, which may have found other records.
        self.discard(salvaged.next())?;
        let opened = self.migrate_from(&database, &folder, layout, salvaged.next())?;
        Ok(OpenedStore { is_salvaged: true, ..opened })
    }

    /// Fails with [`OpenError::Store`] only if `database` is corrupt.
    fn migrate_from(
        &mut self,
        database: &Database,
        folder: &Path,
        layout: OldLayout,
        number: StoreNumber,
    ) -> Result<OpenedStore, OpenError> {
        match self.copy_store(&OldStore::new(database, folder, layout)?, number) {
            Err(OpenError::Store(StoreError(reason))) if !database.is_corrupt() => {
                Err(OpenError::MigrationFailed(reason))
            }
            store => Ok(OpenedStore { number, store: store?, is_salvaged: false, is_migrated: true }),
        }
    }

    fn copy_store(&mut self, old: &OldStore<'_>, number: StoreNumber) -> Result<SledStore, OpenError> {
        let flushed = old.database.position(APPLIED_LSN_KEY)?;
        if flushed > self.end {
            return Err(Untrusted::LogBehindStore { end: self.end, flushed }.into());
        }
        if flushed < self.low_water {
            return Err(Untrusted::StoreBehindCheckpoint { flushed, low_water: self.low_water }.into());
        }
        let (partial, cursor) = match self.partial_copy(number) {
            Ok(partial @ Some(_)) => partial.unzip(),
            Err(OpenError::Interrupted) => return Err(OpenError::Interrupted),
            Ok(None) | Err(_) => self.discard(number).map(|()| (None, None))?,
        };
        let mut cursor = cursor.unwrap_or_default();
        let total = self.check_space_for_copy(old, cursor.clone())?;

        self.directory.raise_format()?;
        let mut store = partial.map_or_else(|| self.create_copy(old, number), Ok)?;
        let (mut batch, mut read, mut written) = (Vec::new(), 0, 0);
        while let Some(entries) = old.next_block(&mut cursor)? {
            for entry in entries {
                read += space_for(&entry);
                batch.push(entry);
                if read - written >= BATCH_BYTES {
                    copy_entries(std::mem::take(&mut batch), old, &store)?;
                    written = read;
                    self.report_progress("migrating the store", written, total)?;
                }
            }
        }
        copy_entries(batch, old, &store)?;
        store.replace(&[], flushed)?;
        Ok(store)
    }

    fn create_copy(&self, old: &OldStore<'_>, number: StoreNumber) -> Result<SledStore, OpenError> {
        let folder = self.stores.folder(number);
        if old.layout == OldLayout::Headers {
            value_log::link_or_copy(old.folder, &folder).map_err(OpenError::io("write to", &folder))?;
        }
        SledStore::open(&folder, self.options)
    }

    /// Opens the copy that an interrupted migration has left, if it is intact, and returns it with its last
    /// key.
    fn partial_copy(&mut self, number: StoreNumber) -> Result<Option<(SledStore, Vec<u8>)>, OpenError> {
        let folder = self.stores.folder(number);
        if OldLayout::of(&folder)?.is_none() && !inspect(&folder, SLED_SEGMENT_BYTES, true, None)?.is_corrupt
        {
            // The last attempt may have ended with a failed write.
            rewrite_database(&folder)?;
            if let Ok(store) = SledStore::open(&folder, self.options)
                && let Ok(Some((slot, last_key))) = store.headers.last_key()
                && self.are_values_intact(&store)?
            {
                tracing::info!("resuming an interrupted migration");
                return Ok(Some((store, store_key(slot, &last_key))));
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
    fn check_space_for_copy(&mut self, old: &OldStore<'_>, mut cursor: Vec<u8>) -> Result<u64, OpenError> {
        let mut total = 0;
        while let Some(entries) = old.next_block(&mut cursor)? {
            total += entries.iter().map(space_for).sum::<u64>();
            let slots_done = slot_and_key(&cursor).map_or(SLOTS, |(slot, _)| slot.get());
            self.report_progress("measuring the store", slots_done.into(), SLOTS.into())?;
        }
        let (path, needed) = (self.directory.path.clone(), total + self.options.free_space_reserve());
        let free = os::available(&path).map_err(OpenError::io("get the size of", &path))?.bytes;
        if free < needed { Err(OpenError::NoRoomToMigrate { path, needed, free }) } else { Ok(total) }
    }
}

/// Estimates the disk space of an entry in the new store, generously.
fn space_for((_, key, value): &Entry) -> u64 {
    let bytes = old_store::value_bytes(value);
    bytes + SLED_SPACE_FACTOR * (key.len() as u64 + bytes.min(TYPICAL_HEADER_BYTES))
}

/// A corrupt record is stored with the default header, whose hash is zero.
fn copy_entries(entries: Vec<Entry>, old: &OldStore<'_>, store: &SledStore) -> Result<(), OpenError> {
    if old.layout == OldLayout::Headers {
        return Ok(copy_headers(&entries, store)?);
    }
    let mut records = Vec::new();
    for (slot, key, value) in entries {
        let record = old.record(slot, value)?;
        let record = if record.check(&key).is_ok() { record } else { Bytes::new().into() };
        records.push(Replacement::new(slot, key, Some(record)));
    }
    Ok(store.write(&records, &mut Usage::default())?)
}

/// Reads each body, because old headers have no summary.
fn copy_headers(entries: &[Entry], store: &SledStore) -> Result<(), StoreError> {
    let mut changes = Vec::new();
    for (slot, key, header) in entries {
        let header = Header::decode(header);
        let record = store.record(header)?;
        let header = record.check(key).map(|_| Header { summary: record.summary(), ..header });
        changes.push((*slot, key, Some(header.unwrap_or_default())));
    }
    store.write_headers(&changes, &mut Usage::default())
}
