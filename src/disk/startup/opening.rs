//! Checks a store before it is opened, and switches to its replacement after a salvage or a migration.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_core::id::Lsn;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_storage::engine::{Depth, Engine};
use starling_storage::op::CorruptionKind;
use starling_storage::store::{Replacement, Store, StoreError};

use crate::directory::stores::{StoreNumber, Stores};
use crate::directory::{Directory, Failure};
use crate::error::OpenError;
use crate::files::{files_in, if_exists, rewrite_file};
use crate::options::DiskOptions;
use crate::records::{APPLIED_LSN_KEY, SledStore, value_log};
use crate::sled::files::inspection::{self, Inspection};
use crate::sled::{database_bytes, parse_position};

/// A sled database up to this size is inspected in full before it is opened. For larger ones, only the part
/// that sled reads on opening is inspected. Corruption elsewhere is found later by a read or the scrub; the
/// node then stops, and the next start salvages the store.
const FULL_INSPECTION_BYTES_MAX: u64 = 4 << 30;

/// The interval between log messages about long startup work.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// An open store. If it was salvaged or migrated, [`Opening::switch_to`] makes it the current one.
pub(crate) struct OpenedStore {
    pub(crate) number: StoreNumber,
    pub(crate) store: SledStore,
    pub(crate) is_salvaged: bool,
    pub(crate) is_migrated: bool,
}

/// The context in which a store is opened.
pub(crate) struct Opening<'a> {
    pub(crate) directory: &'a mut Directory,
    pub(crate) stores: &'a Stores,
    pub(crate) options: &'a DiskOptions,
    /// The store must have all entries up to this LSN, because the log may no longer have them.
    pub(crate) low_water: Lsn,
    /// The end of the log. The store cannot contain later entries.
    pub(crate) end: Lsn,
    pub(crate) is_interrupted: &'a dyn Fn() -> bool,
    pub(crate) progress_logged_at: Instant,
}

impl Opening<'_> {
    /// Whether sled can open a database without losing data.
    ///
    /// If the last run ended in a disk failure, the files are inspected in full regardless of size, and then
    /// rewritten in place. The rewrite is needed because the failed write may have left pages in the page
    /// cache that the OS will never write to disk; see [`rewrite_file`].
    pub(crate) fn is_intact(&self, folder: &Path, segment_bytes: u64) -> Result<bool, OpenError> {
        let last_failure = self.directory.last_failure();
        let is_full_inspection =
            last_failure.is_some() || database_bytes(folder)? <= FULL_INSPECTION_BYTES_MAX;
        if last_failure == Some(Failure::Store)
            || self.inspect(folder, segment_bytes, is_full_inspection)?.is_corrupt
        {
            return Ok(false);
        }
        if last_failure.is_some() {
            tracing::warn!(?folder, "the disk failed during the last run; rewriting sled's files");
            rewrite_database(folder)?;
            read_value_log(folder)?;
        }
        Ok(true)
    }

    pub(crate) fn inspect(
        &self,
        folder: &Path,
        segment_bytes: u64,
        is_full_inspection: bool,
    ) -> Result<Inspection, OpenError> {
        let covers_low_water = |key: &[u8], value: &[u8]| {
            key == APPLIED_LSN_KEY && parse_position(value) >= Some(self.low_water)
        };
        // If `low_water` is zero, the log still has all entries, and the store need not contain anything.
        let covers = (self.low_water > Lsn(0)).then_some(&covers_low_water as _);
        inspection::inspect(folder, segment_bytes, is_full_inspection, covers)
    }

    /// Verifies a salvaged or migrated store against the slot checksums in the log, and makes it the current
    /// store. Returns the slots that differ. If there are any, the previous store is kept, because it may
    /// hold the only copy of some records.
    pub(crate) fn switch_to(
        &mut self,
        opened: &OpenedStore,
        engine: &mut Engine<SledStore>,
    ) -> Result<Vec<(Slot, CorruptionKind)>, OpenError> {
        let mut differing = Vec::new();
        for slot in Slot::all() {
            self.report_progress("verifying the new store", slot.get().into(), SLOTS.into())?;
            let Some(why) = engine.find_corruption(slot, Depth::Values)? else { continue };
            if opened.is_salvaged && engine.find_corruption(slot, Depth::Hashes)?.is_some() {
                // A salvaged slot may hold outdated records that would look current.
                empty_slot(engine.store_mut(), slot)?;
            }
            differing.push((slot, why));
        }
        engine.store_mut().checkpoint()?;
        let failed = OpenError::io("write to", &self.directory.path);
        if !differing.is_empty() {
            tracing::warn!(
                slots = differing.len(),
                "some slots have lost records; they will be rebuilt from other replicas"
            );
            self.stores.mark_corrupt(self.stores.current()?).map_err(failed)?;
        }
        self.stores.set_current(opened.number).map_err(failed)?;
        tracing::info!(folder = ?self.stores.folder(opened.number), "switched to the new store");
        Ok(differing)
    }

    /// Logs progress from time to time. Fails if the node has been asked to stop.
    pub(crate) fn report_progress(&mut self, doing: &str, done: u64, total: u64) -> Result<(), OpenError> {
        if self.progress_logged_at.elapsed() >= PROGRESS_INTERVAL {
            self.progress_logged_at = Instant::now();
            tracing::info!(percent = 100 * done / total.max(1), "{doing}");
        }
        if (self.is_interrupted)() { Err(OpenError::Interrupted) } else { Ok(()) }
    }
}

fn empty_slot(store: &mut SledStore, slot: Slot) -> Result<(), StoreError> {
    let mut removals = Vec::new();
    store.page(slot, None, &mut |key, _| {
        removals.push(Replacement::new(slot, Bytes::copy_from_slice(key), None));
        true
    })?;
    store.replace(&removals, store.through()?)
}

/// Calls [`rewrite_file`] for all of sled's files. The value log needs no rewrite, because sled never refers
/// to a body whose sync has failed.
pub(crate) fn rewrite_database(folder: &Path) -> Result<(), OpenError> {
    for folder in [&folder.join("blobs"), folder].into_iter().filter(|folder| folder.is_dir()) {
        for file in files_in(folder).map_err(OpenError::io("list", folder))? {
            rewrite_file(&file).map_err(OpenError::io("write to", &file))?;
        }
    }
    Ok(())
}

/// Reads all segments, so that an unreadable sector fails the start. `--recover` acts on that, but not on a
/// failure of the running node.
fn read_value_log(store: &Path) -> Result<(), OpenError> {
    let folder = store.join(value_log::FOLDER);
    let segments = if_exists(files_in(&folder)).map_err(OpenError::io("list", &folder))?;
    for path in segments.unwrap_or_default() {
        std::fs::read(&path).map_err(OpenError::io("read", &path))?;
    }
    Ok(())
}

pub(crate) fn exists(path: &Path) -> Result<bool, OpenError> {
    path.try_exists().map_err(OpenError::io("read", path))
}
