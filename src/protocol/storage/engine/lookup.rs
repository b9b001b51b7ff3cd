//! Finds the newest record of a key: unless the key filter excludes it, in the memtable, else in the cache, else in the store.

use std::hint::black_box;

use bytes::Bytes;

use super::super::cache::RecordCache;
use super::super::op::{DiskRequest, Lsn, Stored};
use super::super::record_map::{KeyValue, Location};
use super::super::store::{Damaged, PREFIX, Store, StoreError, StoredValue, claimed_hash};
use super::Engine;
use crate::protocol::causality::{Record, RecordHash};
use crate::protocol::ring::slot::Slot;

/// The newest record of a key.
pub(super) struct Current {
    /// The log entry that wrote it; zero if the store has it.
    pub(super) lsn: Lsn,
    pub(super) hash: RecordHash,
    pub(super) stored: Stored,
}

impl Current {
    fn new(lsn: Lsn, opened: Option<(RecordHash, Result<Record, Damaged>)>) -> Current {
        let (hash, stored) = match opened {
            None => (RecordHash(0), Stored::Absent),
            Some((hash, Ok(record))) => (hash, Stored::Present(record)),
            Some((hash, Err(Damaged))) => (hash, Stored::Lost),
        };
        Current { lsn, hash, stored }
    }

    fn from_store(key: &[u8], value: Option<&StoredValue>) -> Current {
        Current::new(Lsn(0), value.map(|value| (value.hash(), value.open(key))))
    }
}

impl<S: Store> Engine<S> {
    /// Sets the memory for memtable and cache together, in bytes. A new engine has no cache.
    pub fn set_memory(&mut self, bytes: u64) {
        self.memory_bytes = bytes;
        self.cache.shrink_to(self.cache_bytes_max());
    }

    /// Approximate memory of the cache in bytes.
    #[must_use]
    pub fn cached_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// Empties the cache, so that reads see what the store really has.
    pub fn clear_cache(&mut self) {
        self.cache = RecordCache::default();
    }

    pub(super) fn cache_bytes_max(&self) -> u64 {
        self.memory_bytes.saturating_sub(self.memtable.bytes())
    }

    /// Brings what these requests will look up into the processor's cache (group prefetching: Chen, Ailamaki, Gibbons and Mowry,
    /// *Improving Hash Join Performance through Prefetching*, 2004). Changes nothing.
    pub fn prefetch<'a>(&self, requests: impl Iterator<Item = &'a DiskRequest>) {
        // Each key with the bytes of its value that are needed.
        let mut keys = Vec::new();
        for request in requests {
            keys.extend(request.slot_and_key().map(|(slot, key)| (slot, key, None)));
            if let DiskRequest::Compare { records } = request {
                keys.extend(records.iter().map(|(key, _)| (Slot::of_key(key), key, Some(PREFIX))));
            }
        }
        if keys.len() < 2 {
            return;
        }
        for (slot, _, head) in &keys {
            black_box((self.key_filter.prefetch(*slot), head.is_none().then(|| self.sums.get(*slot))));
        }
        let (mut known, mut new) = (Vec::with_capacity(keys.len()), Vec::new());
        for (slot, key, head) in keys {
            match (self.key_filter.excludes(slot, key), head) {
                (false, None) => known.push(Location::of(slot, key)),
                (false, Some(bytes)) => known.push(Location::of_head(slot, key, bytes)),
                (true, None) => new.push(Location::of(slot, key)),
                (true, Some(_)) => {}
            }
        }
        self.memtable.prefetch(&known);
        self.cache.prefetch(&known);
        self.memtable.prefetch_new(&new);
    }

    /// The newest record of a key, durable or not, for observers. It passes the cache by, and does not act on damage.
    pub fn peek(&self, slot: Slot, key: &Bytes) -> Result<Option<StoredValue>, StoreError> {
        match self.memtable.get(slot, key) {
            Some((_, value)) => Ok(value.map(|value| Bytes::copy_from_slice(value).into())),
            None => self.store.get(slot, key),
        }
    }

    /// Adds nothing to the cache: for a record that is about to change, or that a repair passes over.
    pub(super) fn current(&self, slot: Slot, key: &Bytes) -> Result<Current, StoreError> {
        match self.in_memory(slot, key) {
            Some(current) => Ok(current),
            None => Ok(Current::from_store(key, self.store.get(slot, key)?.as_ref())),
        }
    }

    /// Like [`current`](Engine::current), and caches a record of the store.
    pub(super) fn read(&mut self, slot: Slot, key: &Bytes) -> Result<Current, StoreError> {
        if let Some(current) = self.in_memory(slot, key) {
            return Ok(current);
        }
        let value = self.store.get(slot, key)?;
        let current = Current::from_store(key, value.as_ref());
        if let (Some(value), Stored::Present(_)) = (value, &current.stored) {
            self.cache.insert(slot, KeyValue::new(key, value.as_bytes()));
            self.cache.shrink_to(self.cache_bytes_max());
        }
        Ok(current)
    }

    /// Like [`read`](Engine::read), for the hash; `None` if the record is unreadable. One that is in memory is not decoded.
    pub(super) fn read_hash(
        &mut self,
        slot: Slot,
        key: &Bytes,
    ) -> Result<(Lsn, Option<RecordHash>), StoreError> {
        if let Some((lsn, value)) = self.value_in_memory(slot, key) {
            return Ok((lsn, Some(value.map_or(RecordHash::ABSENT, claimed_hash))));
        }
        let Current { lsn, hash, stored } = self.read(slot, key)?;
        Ok((lsn, (stored != Stored::Lost).then_some(hash)))
    }

    fn in_memory(&self, slot: Slot, key: &Bytes) -> Option<Current> {
        let (lsn, value) = self.value_in_memory(slot, key)?;
        Some(Current::new(lsn, value.map(StoredValue::open_trusted)))
    }

    /// The entry that the key's state rests on, and its stored value unless it is absent. `None` if only the store can tell.
    fn value_in_memory(&self, slot: Slot, key: &[u8]) -> Option<(Lsn, Option<&[u8]>)> {
        if self.key_filter.excludes(slot, key) {
            // A crash could still undo a removal of the key.
            let removal = (self.last_removal > self.synced).then(|| self.memtable.get(slot, key)).flatten();
            return removal.or(Some((Lsn(0), None)));
        }
        self.memtable.get(slot, key).or_else(|| Some((Lsn(0), Some(self.cache.get(slot, key)?))))
    }
}
