//! Shrinks sled's file by copying the live headers to a new store. sled reuses the space of deleted keys, but
//! rarely returns it to the file system.
//!
//! 1. Copy the slots, while new writes wait in the memtable. A flush makes the copy outdated and ends the
//!    attempt.
//! 2. Hard-link the value log into the new store, sync it, and make it the current one.
//! 3. Once requests use the new store, delete the old one.
//!
//! After a crash, the next start deletes whichever of the two stores is not current.
//!
//! Abandoning the copy is simpler than writing to both databases. During the copy, each has its own cache.

use std::error::Error;
use std::fs::File;

use starling_core::ring::slot::Slot;
use starling_storage::store::{Store, StoreError};

use super::{Progress, STEP_BYTES};
use crate::directory::stores::{StoreNumber, Stores};
use crate::options::DiskOptions;
use crate::records::headers::Headers;
use crate::records::value_log::{self, ValueLog};
use crate::records::{APPLIED_LSN_KEY, INDEX_GENERATION_KEY, SLED_SEGMENT_BYTES, SledStore, open_value_log};
use crate::sled::Database;

/// The expected size of a copy, relative to its headers. A larger one is abandoned if it runs out of room.
const COPY_SPACE_FACTOR: u64 = 3;

/// See the [module](self).
pub(crate) struct DatabaseCompactor {
    stores: Stores,
    current: StoreNumber,
    options: DiskOptions,
    state: Option<State>,
}

enum State {
    Copying(PartialCopy),
    /// The replaced store, which stays open so that the store thread is the one to close it.
    Switched(StoreNumber, SledStore),
}

struct PartialCopy {
    number: StoreNumber,
    headers: Headers,
    /// The [version](Database::version) of the database that is being copied.
    source_version: u64,
    /// The next slot to copy.
    cursor: Slot,
}

impl DatabaseCompactor {
    pub(crate) fn new(stores: Stores, current: StoreNumber, options: DiskOptions) -> DatabaseCompactor {
        DatabaseCompactor { stores, current, options, state: None }
    }

    /// Runs the next step, or starts a compaction. A step may replace `store`, and all readers must then
    /// switch to it before the next step. `header_bytes` is the size of its live headers, and `room` is
    /// the disk space that the copy may use.
    pub(crate) fn step(
        &mut self,
        store: &mut SledStore,
        header_bytes: u64,
        room: u64,
    ) -> Result<Progress, StoreError> {
        let needed = COPY_SPACE_FACTOR * header_bytes + SLED_SEGMENT_BYTES;
        let copy = match self.state.take() {
            Some(State::Switched(number, old)) => {
                drop(old);
                self.stores.remove(number);
                return Ok(Progress::Finished);
            }
            Some(State::Copying(copy)) if copy.source_version != store.database.version() => {
                self.discard(copy);
                return Ok(Progress::Outdated);
            }
            Some(State::Copying(copy))
                if room
                    < needed.saturating_sub(copy.headers.database.disk_bytes()).max(SLED_SEGMENT_BYTES) =>
            {
                self.discard(copy);
                return Ok(Progress::OutOfSpace);
            }
            Some(State::Copying(copy)) => copy,
            None if room < needed => return Ok(Progress::OutOfSpace),
            None => match self.start_copy(store) {
                Ok(copy) => copy,
                Err(error) => return Ok(give_up(&*error)),
            },
        };
        self.continue_copy(copy, store)
    }

    fn start_copy(&self, source: &SledStore) -> Result<PartialCopy, Box<dyn Error>> {
        let number = self.stores.next_free(self.current).ok_or("no directory is available for the copy")?;
        let database =
            Database::open(&self.stores.folder(number), SLED_SEGMENT_BYTES, self.options.page_cache_bytes())
                .inspect_err(|_| _ = self.stores.remove(number))?;
        Ok(PartialCopy {
            number,
            headers: Headers::new(database),
            source_version: source.database.version(),
            cursor: Slot::default(),
        })
    }

    fn continue_copy(
        &mut self,
        mut copy: PartialCopy,
        store: &mut SledStore,
    ) -> Result<Progress, StoreError> {
        match self.write_copy(&mut copy, store) {
            Ok(None) => {
                self.state = Some(State::Copying(copy));
                Ok(Progress::Continues(STEP_BYTES as u64))
            }
            Ok(Some(values)) => {
                // After an error here, either store may be the current one, so the node must stop.
                let failed = |error| StoreError(format!("cannot switch to the compacted store: {error}"));
                self.stores.set_current(copy.number).map_err(failed)?;
                let old_store =
                    std::mem::replace(store, SledStore::new(copy.headers, values, store.index.clone()));
                self.state =
                    Some(State::Switched(std::mem::replace(&mut self.current, copy.number), old_store));
                Ok(Progress::Continues(0))
            }
            Err(error) => {
                store.database.check()?;
                self.discard(copy);
                Ok(give_up(&*error))
            }
        }
    }

    /// Copies some slots. Once the new store is complete and durable, returns its value log.
    fn write_copy(
        &self,
        copy: &mut PartialCopy,
        source: &SledStore,
    ) -> Result<Option<ValueLog>, Box<dyn Error>> {
        if let Some(next) = source.headers.copy_slots(copy.cursor, STEP_BYTES, &copy.headers)? {
            copy.cursor = next;
            return Ok(None);
        }
        let folder = self.stores.folder(copy.number);
        value_log::link(&self.stores.folder(self.current), &folder)?;
        let values = open_value_log(&folder, &self.options)?;
        let generation = source.database.metadata(INDEX_GENERATION_KEY)?;
        copy.headers.database.set_metadata(INDEX_GENERATION_KEY, generation.as_deref())?;
        copy.headers.database.set_position(APPLIED_LSN_KEY, source.through()?)?;
        copy.headers.database.sync()?;
        Ok(Some(values))
    }

    fn discard(&self, PartialCopy { number, headers, .. }: PartialCopy) {
        drop(headers);
        // A database that has failed is never closed, so deleting its file would not free the space.
        let _ = File::create(self.stores.folder(number).join("db"));
        self.stores.remove(number);
    }
}

fn give_up(error: &dyn Error) -> Progress {
    tracing::warn!(%error, "cannot compact sled's file; the node will try again after its next restart");
    Progress::Failed
}
