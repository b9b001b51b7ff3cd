//! The store: version vectors in sled, values in the [value log](crate::records::value_log).
//!
//! ```text
//! key in sled                        value
//! slot (2 bytes, big-endian) · key   the record's header: version vector, hash, location of its body
//! 0xfffe · key                       the key's state (the key index)
//! 0xffff · name                      metadata
//! ```
//!
//! The first form is called a *store key*. It makes each slot one range.

pub(crate) mod header;
pub(crate) mod key_index;
pub(crate) mod loading;
pub(crate) mod usage;
pub(crate) mod value_log;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use starling_core::causality::{KeyState, RecordHash};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use starling_protocol::storage::store::{Replacement, Store, StoreError};

use self::header::Header;
use self::loading::{Loaded, LoadedRecords};
use self::usage::Usage;
use self::value_log::ValueLog;
use super::sled::Database;
use super::{DiskOptions, OpenError};

/// sled's segment size, which is part of the format. sled writes a page larger than a quarter of it to a
/// separate file.
pub(crate) const SLED_SEGMENT_BYTES: u64 = 2 << 20;

/// The metadata key of the *applied LSN*, the log position up to which the store has all entries.
pub(crate) const APPLIED_LSN_KEY: &[u8] = b"\xff\xffthrough";

/// A handle to the store. Any thread may read, but only one may write.
#[derive(Clone, Debug)]
pub(crate) struct SledStore {
    pub(crate) database: Arc<Database>,
    pub(crate) values: Arc<ValueLog>,
    /// `get` and `hash` use these instead of reading. The handle's owner discards them after each batch of requests.
    pub(crate) loaded: LoadedRecords,
    /// Set whenever `get` or `hash` has had to read.
    pub(crate) has_read: Cell<bool>,
}

impl SledStore {
    /// Opens or creates the store in `folder`.
    pub(crate) fn open(folder: &Path, options: &DiskOptions) -> Result<SledStore, OpenError> {
        // The value log comes first, because a database without one counts as a store of an earlier format.
        let values = ValueLog::open(folder, options.value_segment_bytes())
            .map_err(|source| OpenError::io("open the store in", folder, source))?;
        let database = Database::open(folder, SLED_SEGMENT_BYTES, options.page_cache_bytes())?;
        Ok(SledStore::new(database, values))
    }

    pub(crate) fn new(database: Database, values: ValueLog) -> SledStore {
        SledStore::sharing(database.into(), values.into())
    }

    /// Another handle to the same store, without this one's loaded records.
    pub(crate) fn new_handle(&self) -> SledStore {
        SledStore::sharing(Arc::clone(&self.database), Arc::clone(&self.values))
    }

    fn sharing(database: Arc<Database>, values: Arc<ValueLog>) -> SledStore {
        SledStore { database, values, loaded: LoadedRecords::new(), has_read: Cell::new(false) }
    }

    /// Replaces or removes records, and updates `usage`. Leaves the applied LSN unchanged.
    pub(crate) fn write(&self, batch: &[Replacement], usage: &mut Usage) -> Result<(), StoreError> {
        self.write_index(batch.iter().filter(|new| new.value.is_none()).map(|new| (&new.key[..], None)))?;
        let records =
            BTreeMap::from_iter(batch.iter().map(|new| (store_key(new.slot, &new.key), &new.value)));
        let mut bodies = Vec::with_capacity(2 * records.len());
        let headers = Vec::from_iter(records.iter().map(|(store_key, record)| {
            (&store_key[..], record.as_ref().map(|record| Header::split_from(record, &mut bodies)))
        }));
        self.write_split(&headers, &bodies, usage)
    }

    /// Appends `bodies` to the value log, and then stores the headers with their new locations. Both must be
    /// in the order of the store keys. A key without a header is removed.
    pub(crate) fn write_split(
        &self,
        headers: &[(&[u8], Option<Header<'_>>)],
        bodies: &[&[u8]],
        usage: &mut Usage,
    ) -> Result<(), StoreError> {
        let mut appended = self.values.append(bodies).map_err(value_log_failed)?;
        let mut locate =
            |header: Header<'_>| Header { body: appended.split_off(header.body.length), ..header }.encode();
        let encoded =
            Vec::from_iter(headers.iter().map(|(store_key, header)| (*store_key, header.map(&mut locate))));
        let changes = encoded.iter().map(|(store_key, header)| (*store_key, header.as_deref()));
        self.database.apply(changes, |(store_key, new), old| {
            if let Some((slot, key)) = slot_and_key(store_key) {
                usage.replace(slot, key, old.map(Header::decode), new.map(Header::decode));
            }
        })
    }

    /// Calls `visit` for each record from the store key `from` to the end of slot `last`, until it returns
    /// false.
    pub(crate) fn headers(
        &self,
        from: Bound<&[u8]>,
        last: Slot,
        mut visit: impl FnMut(Slot, &[u8], Header<'_>) -> io::Result<bool>,
    ) -> Result<(), StoreError> {
        self.database.scan(from, |store_key, header| match slot_and_key(store_key) {
            Some((slot, key)) if slot <= last => visit(slot, key, Header::decode(&header)),
            _ => Ok(false),
        })
    }

    /// Reads a record's body and joins it to its header. If the body is missing, the record is corrupt.
    pub(crate) fn record(&self, header: Header<'_>) -> io::Result<StoredValue> {
        match self.record_unless_missing(header)? {
            Some(record) => Ok(record),
            None => StoredValue::join(header.hash, header.version_vector, 0, |_| Ok(())),
        }
    }

    fn record_unless_missing(&self, header: Header<'_>) -> io::Result<Option<StoredValue>> {
        header.join(|body| self.values.read_into(header.body, body))
    }
}

impl Store for SledStore {
    fn get(&self, slot: Slot, key: &[u8]) -> Result<Option<StoredValue>, StoreError> {
        match self.loaded.get(key) {
            Some(Loaded::Absent) => return Ok(None),
            Some(Loaded::Record(record)) => return Ok(Some(record.clone())),
            Some(Loaded::Hash(_)) | None => self.has_read.set(true),
        }
        let header = self.database.get(&store_key(slot, key))?;
        header.map(|header| self.record(Header::decode(&header)).map_err(value_log_failed)).transpose()
    }

    /// Ignores errors, which the read itself will report.
    fn prefetch(&self, slot: Slot, key: &[u8]) {
        if !self.loaded.contains_key(key)
            && let Ok(Some(header)) = self.database.get(&store_key(slot, key))
        {
            self.values.prefetch(Header::decode(&header).body);
        }
    }

    fn hash(&self, slot: Slot, key: &[u8]) -> Result<Option<RecordHash>, StoreError> {
        match self.loaded.get(key) {
            Some(Loaded::Absent) => return Ok(None),
            Some(Loaded::Hash(hash)) => return Ok(Some(*hash)),
            Some(Loaded::Record(record)) => return Ok(Some(record.hash())),
            None => self.has_read.set(true),
        }
        Ok(self.database.get(&store_key(slot, key))?.map(|header| Header::decode(&header).hash))
    }

    fn replace(&mut self, batch: &[Replacement], through: Lsn) -> Result<(), StoreError> {
        self.write(batch, &mut Usage::default())?;
        self.database.set_position(APPLIED_LSN_KEY, through)
    }

    fn index(&mut self, states: &[(Bytes, KeyState)]) -> Result<(), StoreError> {
        self.write_index(states.iter().map(|(key, state)| (&key[..], Some(*state))))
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
        self.headers(Bound::Included(&store_key(first, &[])), last, |slot, key, header| {
            visit(slot, key, &self.record(header)?);
            Ok(true)
        })
    }

    fn page(
        &self,
        slot: Slot,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], RecordHash) -> bool,
    ) -> Result<(), StoreError> {
        let begin = store_key(slot, after.unwrap_or_default());
        let from = if after.is_some() { Bound::Excluded(&begin[..]) } else { Bound::Included(&begin[..]) };
        self.headers(from, slot, |_, key, header| Ok(visit(key, header.hash)))
    }

    fn keys(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], KeyState) -> bool) -> Result<(), StoreError> {
        self.database.scan(Bound::Included(&key_index::index_key(from)), |index_key, state| {
            Ok(key_index::decode(index_key, &state).is_some_and(|(key, state)| visit(key, state)))
        })
    }

    fn checkpoint(&mut self) -> Result<(), StoreError> {
        self.database.sync()
    }
}

pub(crate) fn store_key(slot: Slot, key: &[u8]) -> Vec<u8> {
    [&slot.get().to_be_bytes(), key].concat()
}

/// The inverse of [`store_key`]; `None` if the key is not a record's.
pub(crate) fn slot_and_key(store_key: &[u8]) -> Option<(Slot, &[u8])> {
    let (slot, key) = store_key.split_first_chunk()?;
    Some((Slot::new(u16::from_be_bytes(*slot)).ok()?, key))
}

pub(crate) fn value_log_failed(error: io::Error) -> StoreError {
    StoreError(error.to_string())
}

#[cfg(test)]
mod tests;
