//! Looks up a key's latest record in the memtable, then the cache, then the store.

use std::hint::black_box;

use bytes::Bytes;
use starling_core::causality::{Record, RecordHash};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::{Corrupt, PREFIX, StoredValue, claimed_hash};

use super::state::Engine;
use crate::cache::RecordCache;
use crate::encoded::Encoded;
use crate::op::{DiskRequest, HashedRecord, Stored};
use crate::record_map::{KeyValue, Location};
use crate::store::{Store, StoreError};

/// A key's latest record.
pub(super) struct Current {
    /// The log entry that wrote it; zero if it has been flushed.
    pub(super) lsn: Lsn,
    pub(super) hash: RecordHash,
    pub(super) stored: Stored,
}

impl Current {
    fn new(lsn: Lsn, opened: Option<(RecordHash, Result<Record, Corrupt>)>) -> Current {
        let (hash, stored) = match opened {
            None => (RecordHash(0), Stored::Absent),
            Some((hash, Ok(record))) => (hash, Stored::Present(record)),
            Some((hash, Err(Corrupt))) => (hash, Stored::Lost),
        };
        Current { lsn, hash, stored }
    }

    fn from_store(key: &[u8], value: Option<&StoredValue>) -> Current {
        Current::new(Lsn(0), value.map(|value| (value.hash(), value.open(key))))
    }
}

impl<S: Store> Engine<S> {
    /// Sets the memory budget shared by the memtable and the cache. A new engine has no cache.
    pub fn set_memory(&mut self, bytes: u64) {
        self.memory_bytes = bytes;
        self.cache.shrink_to(self.cache_bytes_max());
    }

    /// See [`set_memory`](Engine::set_memory).
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// The approximate size of the cache in bytes.
    #[must_use]
    pub fn cached_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// Empties the cache, so that reads see what is actually in the store.
    pub fn clear_cache(&mut self) {
        self.cache = RecordCache::default();
    }

    /// Prefetches the data that these requests will look up into the CPU cache. Changes no state.
    ///
    /// This is group prefetching; see Chen, Ailamaki, Gibbons and Mowry, *Improving Hash Join Performance
    /// through Prefetching* (2004).
    pub fn prefetch<'a>(&self, requests: impl Iterator<Item = &'a DiskRequest>) {
        let mut requests = requests.peekable();
        if requests.peek().is_none() {
            return;
        }
        let mut locations = Vec::with_capacity(requests.size_hint().1.unwrap_or_default());
        let mut has_update = false;
        for request in requests {
            has_update |= matches!(request, DiskRequest::Update { .. });
            match request {
                DiskRequest::Read { slot, key } | DiskRequest::ReadHash { slot, key, with_record: true } => {
                    locations.push(Location::of(*slot, key))
                }
                DiskRequest::ReadHash { slot, key, .. } => {
                    locations.push(Location::of_head(*slot, key, PREFIX))
                }
                DiskRequest::Compare { records, .. } => locations
                    .extend(records.iter().map(|(key, _)| Location::of_head(Slot::of_key(key), key, PREFIX))),
                _ => locations.extend(request.slot_and_key().map(|(slot, key)| Location::of(slot, key))),
            }
        }
        self.prefetch_locations(&locations);
        if has_update {
            locations.iter().for_each(|location| _ = black_box(self.sums.get(location.slot)));
        }
    }

    /// Like [`prefetch`](Engine::prefetch), for calls of [`needs_store`](Engine::needs_store).
    pub fn prefetch_lookups<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        self.prefetch_locations(&Vec::from_iter(
            keys.map(|key| Location::of_head(Slot::of_key(key), key, 0)),
        ));
    }

    fn prefetch_locations(&self, locations: &[Location]) {
        if locations.len() > 1 {
            self.memtable.prefetch(locations);
            self.cache.prefetch(locations);
        }
    }

    /// Asks the store to [prefetch](Store::prefetch) the records that these requests will not find in memory.
    pub fn prefetch_from_store<'a>(&self, requests: impl Iterator<Item = &'a DiskRequest>) {
        let with_values =
            requests.filter(|request| !matches!(request, DiskRequest::ReadHash { with_record: false, .. }));
        self.prefetch_keys(with_values.filter_map(DiskRequest::slot_and_key));
    }

    pub(super) fn prefetch_keys<'a>(&self, keys: impl Iterator<Item = (Slot, &'a Bytes)>) {
        let missing = keys.filter(|(slot, key)| self.needs_store(*slot, key));
        // The first one is about to be read anyway.
        missing.skip(1).for_each(|(slot, key)| self.store.prefetch(slot, key));
    }

    /// Whether a request for this key would have to read the store.
    #[must_use]
    pub fn needs_store(&self, slot: Slot, key: &[u8]) -> bool {
        self.value_in_memory(slot, key).is_none()
    }

    /// Whether the next flush, or the one in progress, changes this key in the store.
    #[must_use]
    pub fn is_unflushed(&self, slot: Slot, key: &[u8]) -> bool {
        self.memtable.get(slot, key).is_some()
    }

    /// The size of a key's record; zero unless it is in memory.
    #[must_use]
    pub fn bytes_in_memory(&self, slot: Slot, key: &[u8]) -> usize {
        self.value_in_memory(slot, key).and_then(|(_, value)| value).map_or(0, |value| value.bytes().len())
    }

    /// The size of the largest record that a lookup has found in memory so far.
    #[must_use]
    pub fn largest_read(&self) -> usize {
        self.largest_read.get()
    }

    /// Returns a key's latest record, durable or not, for inspection. Bypasses the cache and does not react
    /// to corruption.
    pub fn peek(&self, slot: Slot, key: &Bytes) -> Result<Option<StoredValue>, StoreError> {
        match self.memtable.get(slot, key) {
            Some((_, value)) => Ok(value.map(Encoded::to_value)),
            None => self.store.get(slot, key),
        }
    }

    /// Looks up a record without caching it. Use this for a record that is about to change or that a repair
    /// only scans.
    pub(super) fn current(&self, slot: Slot, key: &Bytes) -> Result<Current, StoreError> {
        match self.in_memory(slot, key) {
            Some(current) => Ok(current),
            None => Ok(Current::from_store(key, self.store.get(slot, key)?.as_ref())),
        }
    }

    /// Like [`current`](Engine::current), but caches a record read from the store.
    pub(super) fn read(&mut self, slot: Slot, key: &Bytes) -> Result<Current, StoreError> {
        if let Some(current) = self.in_memory(slot, key) {
            return Ok(current);
        }
        let value = self.store.get(slot, key)?;
        let current = Current::from_store(key, value.as_ref());
        if let (Some(value), Stored::Present(_)) = (value, &current.stored) {
            self.cache.insert(slot, KeyValue::new(key, Encoded::of(&value)));
            self.cache.shrink_to(self.cache_bytes_max());
        }
        Ok(current)
    }

    /// Returns the hash of a key's record without reading its values, or `None` if the store knows that the
    /// record is corrupt.
    pub(super) fn read_hash(&self, slot: Slot, key: &Bytes) -> Result<(Lsn, Option<RecordHash>), StoreError> {
        if let Some((lsn, value)) = self.value_in_memory(slot, key) {
            return Ok((lsn, Some(value.map_or(RecordHash::ABSENT, |value| claimed_hash(value.bytes())))));
        }
        let hash = match self.store.hash(slot, key)? {
            None => Some(RecordHash::ABSENT),
            stored => stored.filter(|hash| *hash != RecordHash::ABSENT),
        };
        Ok((Lsn(0), hash))
    }

    /// Executes a [`DiskRequest::ReadHash`].
    pub(super) fn read_hashed(
        &mut self,
        slot: Slot,
        key: &Bytes,
        with_record: bool,
    ) -> Result<(Lsn, Option<HashedRecord>), StoreError> {
        // A record outside the memtable may come from any entry up to the end of the latest flush.
        let flushed = self.memtable.flush_end().unwrap_or(self.flushed);
        let changed_by = |lsn| if lsn == Lsn(0) { flushed } else { lsn };
        if !with_record {
            let (lsn, hash) = self.read_hash(slot, key)?;
            return Ok((
                lsn,
                hash.map(|hash| HashedRecord { hash, changed_by: changed_by(lsn), record: None }),
            ));
        }
        let Current { lsn, hash, stored } = self.read(slot, key)?;
        let record = match stored {
            Stored::Absent => None,
            Stored::Present(record) => Some(record),
            Stored::Lost => return Ok((lsn, None)),
        };
        Ok((lsn, Some(HashedRecord { hash, changed_by: changed_by(lsn), record })))
    }

    fn in_memory(&self, slot: Slot, key: &Bytes) -> Option<Current> {
        let (lsn, value) = self.value_in_memory(slot, key)?;
        Some(Current::new(lsn, value.map(Encoded::open_trusted)))
    }

    /// Returns the LSN that the key's state depends on, and its encoded value unless it is absent. Returns
    /// `None` if the store has to be read.
    fn value_in_memory(&self, slot: Slot, key: &[u8]) -> Option<(Lsn, Option<Encoded<'_>>)> {
        let cached = || Some((Lsn(0), Some(self.cache.get(slot, key)?)));
        let absent = || (!self.store.may_contain(slot, key)).then_some((Lsn(0), None));
        let (lsn, value) = self.memtable.get(slot, key).or_else(cached).or_else(absent)?;
        self.largest_read.update(|largest| largest.max(value.map_or(0, |value| value.bytes().len())));
        Some((lsn, value))
    }
}
