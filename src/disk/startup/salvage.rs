//! Copies everything that is readable in a corrupt sled database into a new one, because sled itself would
//! delete whatever it cannot read.

use std::path::Path;

use starling_storage::log::Untrusted;
use starling_storage::store::StoreError;

use super::opening::{OpenedStore, Opening};
use crate::directory::stores::StoreNumber;
use crate::error::OpenError;
use crate::os;
use crate::records::{APPLIED_LSN_KEY, SLED_SEGMENT_BYTES, SledStore, headers, value_log};
use crate::sled::files::salvage::salvage;
use crate::sled::{Database, IsBlock, database_bytes, parse_position};

impl Opening<'_> {
    /// Builds a new store from a corrupt store's readable headers and its value log.
    pub(crate) fn salvage(&self, corrupt: StoreNumber) -> Result<OpenedStore, OpenError> {
        let (number, store) = self.salvage_with(corrupt, |from, to| {
            value_log::link_or_copy(from, to).map_err(OpenError::io("write to", to))?;
            let store = SledStore::open(to, self.options)?;
            self.copy_readable_blocks(from, SLED_SEGMENT_BYTES, headers::is_block, &store.database)?;
            Ok(store)
        })?;
        Ok(OpenedStore { number, store, is_salvaged: true, is_migrated: false })
    }

    /// Calls `copy` with the directory of a corrupt store and a new one, which is deleted again on failure.
    pub(crate) fn salvage_with<T>(
        &self,
        corrupt: StoreNumber,
        copy: impl FnOnce(&Path, &Path) -> Result<T, OpenError>,
    ) -> Result<(StoreNumber, T), OpenError> {
        let folder = self.stores.folder(corrupt);
        tracing::error!(?folder, "the store is corrupt; salvaging its readable records into a new store");
        let number = self.stores.next_free(corrupt).ok_or_else(|| {
            StoreError(format!(
                "{} is corrupt, and no directory is available for a salvaged copy",
                folder.display()
            ))
        })?;
        // Running out of space would abort the copy and affect other programs.
        let needed = database_bytes(&folder)?;
        let free = os::available(&folder).map_err(OpenError::io("get the size of", &folder))?.bytes;
        if free < needed {
            return Err(OpenError::NoRoomToRepair { path: folder, needed, free });
        }
        let copied =
            copy(&folder, &self.stores.folder(number)).inspect_err(|_| _ = self.stores.remove(number))?;
        Ok((number, copied))
    }

    pub(crate) fn copy_readable_blocks(
        &self,
        from: &Path,
        segment_bytes: u64,
        is_block: IsBlock,
        to: &Database,
    ) -> Result<(), OpenError> {
        let (end, mut applied) = (self.inspect(from, segment_bytes, true)?.end, None);
        salvage(from, segment_bytes, end, &mut |key, value| {
            if key == APPLIED_LSN_KEY {
                applied = applied.max(parse_position(&value));
            } else {
                to.adopt_block(&key, &value, is_block)?;
            }
            Ok(())
        })?;
        if let Some(flushed) = applied.filter(|applied| *applied > self.end) {
            return Err(Untrusted::LogBehindStore { end: self.end, flushed }.into());
        }
        // Replay the log from the low-water mark, even if the corrupt store had later entries.
        Ok(to.set_position(APPLIED_LSN_KEY, self.low_water)?)
    }
}
