//! The store: version vectors in sled, values in the [value log](crate::records::value_log).
//!
//! ```text
//! STORE/db          sled: each record's header, in the log of its slot; and metadata, under 0xffff · name
//! STORE/values      each record's body
//! STORE/slot-logs   an empty file, which stores of earlier formats do not have
//! store-index       all keys in order
//! ```

pub(crate) mod block;
pub(crate) mod header;
pub(crate) mod headers;
pub(crate) mod key_index;
pub(crate) mod loaded;
mod slot_log;
pub(crate) mod usage;
pub(crate) mod value_log;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use starling_core::causality::{IndexState, RecordHash};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use starling_core::wire::frame::LARGE_BYTES;
use starling_core::wire::keys::KeyRange;
use starling_storage::op::{DuePage, DueQuery};
use starling_storage::store::{Replacement, Store, StoreError};
use starling_storage::sums::SlotSum;

use self::block::Entry;
use self::header::Header;
use self::headers::{Headers, SlotVersion};
use self::key_index::KeyIndex;
use self::loaded::{Loaded, LoadedRecords, LoadedSlot, RecentReads, Wanted};
use self::usage::Usage;
use self::value_log::ValueLog;
use crate::error::OpenError;
use crate::files::private;
use crate::options::DiskOptions;
use crate::sled::Database;
use crate::worker::note_progress;

/// The name of the file that identifies this layout.
pub(crate) const LAYOUT_MARKER: &str = "slot-logs";

/// sled's segment size, which is part of the format. sled writes a page larger than a quarter of it to a
/// separate file.
pub(crate) const SLED_SEGMENT_BYTES: u64 = 2 << 20;

/// The metadata key of the *applied LSN*, the log position up to which the store has all entries.
pub(crate) const APPLIED_LSN_KEY: &[u8] = b"\xff\xffthrough";

/// The metadata key of the [key index](key_index)'s generation.
pub(crate) const INDEX_GENERATION_KEY: &[u8] = b"\xff\xffindex";

/// A key, and its new header unless it is removed.
pub(crate) type HeaderChange<'a> = (Slot, &'a Bytes, Option<Header<'a>>);

/// A handle to the store. Any thread may read, but only one may write.
#[derive(Debug)]
pub(crate) struct SledStore {
    pub(crate) database: Arc<Database>,
    pub(crate) headers: Arc<Headers>,
    pub(crate) values: Arc<ValueLog>,
    pub(crate) index: Arc<KeyIndex>,
    pub(crate) recent_reads: Arc<RecentReads>,
    /// `get` and `hash` use these instead of reading.
    pub(crate) loaded: LoadedRecords,
    /// `page` or `due` uses this instead of reading. It is set only while its request is executed.
    pub(crate) loaded_slot: Option<LoadedSlot>,
    /// Set whenever `get` or `hash` has had to read.
    pub(crate) has_read: Cell<bool>,
}

impl SledStore {
    /// Opens or creates the store in `folder`.
    pub(crate) fn open(folder: &Path, options: &DiskOptions) -> Result<SledStore, OpenError> {
        let values = open_value_log(folder, options).map_err(OpenError::io("open the store in", folder))?;
        let database = Database::open(folder, SLED_SEGMENT_BYTES, options.page_cache_bytes())?;
        let generation = database.metadata(INDEX_GENERATION_KEY)?;
        let generation = generation.and_then(|bytes| Some(u64::from_be_bytes(*bytes.first_chunk()?)));
        let index = KeyIndex::open(&folder.with_file_name(key_index::FOLDER), generation)?;
        Ok(SledStore::new(Headers::new(database), values, index.into()))
    }

    pub(crate) fn new(headers: Headers, values: ValueLog, index: Arc<KeyIndex>) -> SledStore {
        let (database, headers, values) =
            (Arc::clone(&headers.database), Arc::new(headers), Arc::new(values));
        let (recent_reads, loaded, loaded_slot, has_read) = Default::default();
        SledStore { database, headers, values, index, recent_reads, loaded, loaded_slot, has_read }
    }

    /// Replaces or removes records, and updates `usage`. Leaves the applied LSN unchanged.
    pub(crate) fn write(&self, batch: &[Replacement], usage: &mut Usage) -> Result<(), StoreError> {
        batch
            .iter()
            .filter(|new| new.value.is_none())
            .try_for_each(|new| self.index.write(&new.key, None))?;
        let records = BTreeMap::from_iter(batch.iter().map(|new| ((new.slot, &new.key), &new.value)));
        let mut bodies = Vec::with_capacity(2 * records.len());
        let changes = Vec::from_iter(records.into_iter().map(|((slot, key), record)| {
            (slot, key, record.as_ref().map(|record| Header::split_from(record, &mut bodies)))
        }));
        self.write_split(changes, &bodies, usage)
    }

    /// Appends `bodies` to the value log, and then stores the headers with their new locations. Both must be
    /// sorted by slot and key.
    pub(crate) fn write_split(
        &self,
        mut changes: Vec<HeaderChange<'_>>,
        bodies: &[&[u8]],
        usage: &mut Usage,
    ) -> Result<(), StoreError> {
        let mut appended = self.values.append(bodies).map_err(value_log_failed)?;
        for header in changes.iter_mut().filter_map(|(_, _, header)| header.as_mut()) {
            header.body = appended.split_off(header.body.length);
        }
        self.write_headers(&changes, usage)
    }

    /// Stores headers whose bodies are durable. They must be sorted by slot and key.
    pub(crate) fn write_headers(
        &self,
        changes: &[HeaderChange<'_>],
        usage: &mut Usage,
    ) -> Result<(), StoreError> {
        for of_slot in changes.chunk_by(|one, other| one.0 == other.0) {
            let slot = of_slot[0].0;
            let entries = of_slot.iter().map(|&(_, key, header)| {
                usage.replace(slot, key, None, header);
                Entry {
                    key: key.clone(),
                    header: header.map(|header| header.encode()).unwrap_or_default().into(),
                }
            });
            for old in self.headers.apply(slot, entries.collect())? {
                usage.replace(slot, &old.key, Some(old.header()), None);
            }
        }
        Ok(())
    }

    /// Calls `visit` for each record in the slots `first` to `last`, ordered by slot and key.
    pub(crate) fn scan_headers(
        &self,
        first: Slot,
        last: Slot,
        mut visit: impl FnMut(Slot, &[u8], Header<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        for slot in (first.get()..=last.get()).flat_map(Slot::new) {
            self.headers.scan(slot, None, |entry| visit(slot, &entry.key, entry.header()).map(|()| true))?;
        }
        Ok(())
    }

    /// Reads a record's body and joins it to its header. If the body is missing, the record is corrupt.
    pub(crate) fn record(&self, header: Header<'_>) -> Result<StoredValue, StoreError> {
        match self.record_unless_missing(header).map_err(value_log_failed)? {
            Some(record) => Ok(record),
            None => StoredValue::join(header.hash, header.version_vector, 0, |_| Ok(())),
        }
    }

    pub(crate) fn load_slot(&self, slot: Slot) -> Result<(LoadedSlot, SlotVersion), StoreError> {
        self.headers.sorted(slot).map(|(sorted, version)| (LoadedSlot::Sorted(sorted), version))
    }

    pub(crate) fn load_due(&self, query: &DueQuery) -> Result<(LoadedSlot, SlotVersion), StoreError> {
        self.headers.due(query).map(|(page, version)| (LoadedSlot::Due(page), version))
    }

    /// Reads one key, unless its slot is in use, or the wanted body is large or not in the page cache.
    /// The header should be in memory.
    pub(crate) fn load_if_cached(&self, slot: Slot, key: &[u8], wanted: Wanted) -> Option<Loaded> {
        let entry = self.headers.try_get(slot, key)?;
        match (entry.as_ref().map(Entry::header), wanted) {
            (None, _) => Some(Loaded::Absent),
            (Some(header), Wanted::Hash) => Some(Loaded::Hash(header.hash)),
            (Some(header), Wanted::Record) if header.body.length as usize > LARGE_BYTES => None,
            (Some(header), Wanted::Record) => header
                .join(|body| Ok(self.values.read_if_cached(header.body, body)))
                .ok()?
                .map(Loaded::Record),
        }
    }

    /// Reads keys until their records add up to `bytes_max`, and returns one result for each key read.
    ///
    /// A result is `None` if sled has failed, which the database reports itself. It is also `None` if the body is
    /// missing, because a compaction may have moved it since its header was read. The request then reads the key
    /// itself, and notices any corruption.
    pub(crate) fn load(
        &self,
        keys: &[Bytes],
        wanted: Wanted,
        bytes_max: u64,
    ) -> io::Result<Vec<Option<Loaded>>> {
        let (mut headers, mut bytes) = (Vec::new(), 0);
        for key in keys {
            let header = self.recent_reads.observe(|| self.headers.get(Slot::of_key(key), key));
            if let (Ok(Some(entry)), Wanted::Record) = (&header, wanted) {
                let header = entry.header();
                // The disk fetches the other bodies while this thread waits for the first.
                if bytes > 0 {
                    self.values.prefetch(header.body);
                }
                bytes += header.record_bytes();
            }
            headers.push(header);
            if bytes >= bytes_max {
                break;
            }
        }
        let read = |header: Result<Option<Entry>, _>| match (header, wanted) {
            (Err(_), _) => Ok(None),
            (Ok(None), _) => Ok(Some(Loaded::Absent)),
            (Ok(Some(entry)), Wanted::Hash) => Ok(Some(Loaded::Hash(entry.header().hash))),
            (Ok(Some(entry)), Wanted::Record) => {
                Ok(self.record_unless_missing(entry.header())?.map(Loaded::Record))
            }
        };
        headers.into_iter().map(read).collect()
    }

    fn record_unless_missing(&self, header: Header<'_>) -> io::Result<Option<StoredValue>> {
        note_progress();
        header.join(|body| self.values.read_into(header.body, body))
    }
}

impl Clone for SledStore {
    /// Another handle to the same store, without this one's loaded records.
    fn clone(&self) -> SledStore {
        let (loaded, loaded_slot, has_read) = Default::default();
        let (database, headers) = (self.database.clone(), self.headers.clone());
        let (values, index, recent_reads) =
            (self.values.clone(), self.index.clone(), self.recent_reads.clone());
        SledStore { database, headers, values, index, recent_reads, loaded, loaded_slot, has_read }
    }
}

impl Store for SledStore {
    fn get(&self, slot: Slot, key: &[u8]) -> Result<Option<StoredValue>, StoreError> {
        match self.loaded.get(key) {
            Some(Loaded::Absent) => return Ok(None),
            Some(Loaded::Record(record)) => return Ok(Some(record.clone())),
            Some(Loaded::Hash(_)) | None => self.has_read.set(true),
        }
        self.headers.get(slot, key)?.map(|entry| self.record(entry.header())).transpose()
    }

    fn may_contain(&self, slot: Slot, key: &[u8]) -> bool {
        self.headers.may_contain(slot, key)
    }

    /// Ignores errors, which the read itself will report.
    fn prefetch(&self, slot: Slot, key: &[u8]) {
        if self.loaded.get(key).is_none()
            && let Some(Some(entry)) = self.headers.try_get(slot, key)
        {
            self.values.prefetch(entry.header().body);
        }
    }

    fn hash(&self, slot: Slot, key: &[u8]) -> Result<Option<RecordHash>, StoreError> {
        match self.loaded.get(key) {
            Some(Loaded::Absent) => return Ok(None),
            Some(Loaded::Hash(hash)) => return Ok(Some(*hash)),
            Some(Loaded::Record(record)) => return Ok(Some(record.hash())),
            None => self.has_read.set(true),
        }
        Ok(self.headers.get(slot, key)?.map(|entry| entry.header().hash))
    }

    fn replace(&mut self, batch: &[Replacement], through: Lsn) -> Result<(), StoreError> {
        self.write(batch, &mut Usage::default())?;
        self.database.set_position(APPLIED_LSN_KEY, through)
    }

    fn index(&mut self, states: &[(Bytes, IndexState)]) -> Result<(), StoreError> {
        states.iter().try_for_each(|(key, state)| self.index.write(key, Some(*state)))
    }

    fn through(&self) -> Result<Lsn, StoreError> {
        self.database.position(APPLIED_LSN_KEY)
    }

    fn scan(
        &self,
        first: Slot,
        last: Slot,
        visit: &mut dyn FnMut(Slot, &[u8], &StoredValue),
    ) -> Result<(), StoreError> {
        self.scan_headers(first, last, |slot, key, header| {
            self.record(header).map(|record| visit(slot, key, &record))
        })
    }

    fn page(
        &self,
        slot: Slot,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], RecordHash) -> bool,
    ) -> Result<(), StoreError> {
        let sorted = match &self.loaded_slot {
            Some(LoadedSlot::Sorted(sorted)) => Arc::clone(sorted),
            _ => self.headers.sorted(slot)?.0,
        };
        headers::entries_after(&sorted, after).iter().all(|entry| visit(&entry.key, entry.header().hash));
        Ok(())
    }

    fn sum_without(&self, slot: Slot, keys: &[&[u8]]) -> Result<SlotSum, StoreError> {
        self.headers.sum_without(slot, keys)
    }

    fn due(&self, query: &DueQuery) -> Result<DuePage, StoreError> {
        match &self.loaded_slot {
            Some(LoadedSlot::Due(page)) => Ok(page.clone()),
            _ => Ok(self.headers.due(query)?.0),
        }
    }

    fn keys(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], IndexState) -> bool,
    ) -> Result<Option<Bytes>, StoreError> {
        self.index.scan(range, visit)
    }

    fn checkpoint(&mut self) -> Result<(), StoreError> {
        let generation = self.index.sync()?.map(u64::to_be_bytes);
        self.database.set_metadata(INDEX_GENERATION_KEY, generation.as_ref().map(|bytes| &bytes[..]))?;
        self.database.sync()
    }
}

/// Opens or creates a store's value log, and durably marks the store as having this layout.
pub(crate) fn open_value_log(folder: &Path, options: &DiskOptions) -> io::Result<ValueLog> {
    private::create_dir(folder)?;
    File::create(folder.join(LAYOUT_MARKER))?;
    ValueLog::open(folder, options.value_segment_bytes())
}

pub(crate) fn value_log_failed(error: io::Error) -> StoreError {
    StoreError(error.to_string())
}

#[cfg(test)]
mod tests;
