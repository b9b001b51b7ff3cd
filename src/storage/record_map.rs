//! An in-memory map from slot and key to record, used by the memtable and the record cache.
//!
//! Each slot has its own hash table, so a resize never rehashes more than one slot. The hasher is randomly
//! seeded because clients choose the keys. Code that depends on record order sorts first, which keeps the
//! engine deterministic.

use std::hash::{BuildHasher, RandomState};
use std::hint::black_box;
use std::ops::RangeBounds;
use std::sync::LazyLock;

use bytes::Bytes;
use hashbrown::HashTable;
use starling_core::ring::slot::Slot;

use super::encoded::Encoded;
use super::slot_map::SlotMap;

const CACHE_LINE_BYTES: usize = 64;

/// How much of a record to prefetch. The hardware prefetcher streams the rest.
const PREFETCH_BYTES_MAX: usize = 2 << 10;

/// The measured allocator overhead for a small record, from rounding and partly filled pages.
const ALLOCATION_OVERHEAD_BYTES: usize = 48;

/// The size of a [`KeyValue`] with 64-bit pointers. Memory limits decide when the engine flushes and evicts,
/// so they use this size on every platform, and a simulation in WebAssembly takes the same course.
const KEY_VALUE_BYTES: usize = 24;
const _: () = assert!(usize::BITS != 64 || size_of::<KeyValue>() == KEY_VALUE_BYTES);

/// A prefetch target: a key's slot and hash, and how many bytes of its record will be read. All maps use the
/// same slot and hash for a key, so one target works for any map.
#[derive(Clone, Copy, Debug)]
pub(super) struct Location {
    pub(super) slot: Slot,
    hash: u32,
    bytes: usize,
}

impl Location {
    pub(super) fn of(slot: Slot, key: &[u8]) -> Location {
        Location::of_head(slot, key, PREFETCH_BYTES_MAX)
    }

    /// Targets the key and the first `value_bytes` of its value.
    pub(super) fn of_head(slot: Slot, key: &[u8], value_bytes: usize) -> Location {
        Location { slot, hash: hash_of(key), bytes: key.len() + value_bytes }
    }
}

/// A key and its encoded value.
#[derive(Debug)]
pub(super) struct KeyValue {
    layout: Layout,
    key_len: u32,
    /// Stored so that resizing a table need not read the keys.
    key_hash: u32,
}

#[derive(Debug)]
enum Layout {
    /// The key and a small value in one allocation, so that comparing the key also pulls the value into the CPU
    /// cache.
    Joined(Box<[u8]>),
    /// The key and a [large](Encoded::Large) value.
    Separate(Box<(Box<[u8]>, Bytes)>),
}

impl Layout {
    fn new(key: &[u8], value: Encoded<'_>) -> Layout {
        match value {
            Encoded::Small(value) => Layout::Joined([key, value].concat().into()),
            Encoded::Large(value) => Layout::Separate(Box::new((key.into(), value.clone()))),
        }
    }
}

impl KeyValue {
    pub(super) fn new(key: &[u8], value: Encoded<'_>) -> KeyValue {
        // A key fits in a frame, so its length fits in 32 bits.
        KeyValue { layout: Layout::new(key, value), key_len: key.len() as u32, key_hash: hash_of(key) }
    }

    pub(super) fn key(&self) -> &[u8] {
        self.head(self.key_len as usize)
    }

    pub(super) fn value(&self) -> Encoded<'_> {
        match &self.layout {
            Layout::Joined(bytes) => Encoded::Small(&bytes[self.key_len as usize..]),
            Layout::Separate(parts) => Encoded::Large(&parts.1),
        }
    }

    /// At most `bytes_max` bytes of the allocation that starts with the key.
    fn head(&self, bytes_max: usize) -> &[u8] {
        let bytes = match &self.layout {
            Layout::Joined(bytes) => bytes,
            Layout::Separate(parts) => &parts.0,
        };
        bytes.get(..bytes_max).unwrap_or(bytes)
    }

    fn has_key_of(&self, other: &KeyValue) -> bool {
        self.key_hash == other.key_hash && self.key() == other.key()
    }

    /// Replaces the value, reusing the allocation if possible. An update has just read that memory, so it is
    /// in the CPU cache, whereas a new allocation would not be.
    pub(super) fn set_value(&mut self, value: Encoded<'_>) {
        if let (Layout::Joined(joined), Encoded::Small(value)) = (&mut self.layout, value) {
            let mut bytes = std::mem::take(joined).into_vec();
            bytes.truncate(self.key_len as usize);
            bytes.reserve_exact(value.len());
            bytes.extend_from_slice(value);
            *joined = bytes.into();
        } else {
            self.layout = Layout::new(self.key(), value);
        }
    }
}

/// A map of records, each with an attached `T`.
#[derive(Debug)]
pub(super) struct RecordMap<T> {
    /// No table is empty.
    slots: SlotMap<HashTable<(KeyValue, T)>>,
    bytes: u64,
}

impl<T> Default for RecordMap<T> {
    fn default() -> RecordMap<T> {
        RecordMap { slots: SlotMap::default(), bytes: 0 }
    }
}

impl<T> RecordMap<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Approximate memory in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The approximate memory of one record in bytes, allowing for tables being half empty.
    pub(super) fn bytes_of(record: &KeyValue) -> u64 {
        let entry_bytes = KEY_VALUE_BYTES + size_of::<T>().next_multiple_of(8);
        let bytes = record.key_len as usize + record.value().bytes().len();
        (bytes + ALLOCATION_OVERHEAD_BYTES + 2 * entry_bytes) as u64
    }

    pub(super) fn get(&self, slot: Slot, key: &[u8]) -> Option<&(KeyValue, T)> {
        self.slots.get(slot)?.find(widen(hash_of(key)), |(record, _)| record.key() == key)
    }

    /// Prefetches the records of these keys into the CPU cache. Each step is a loop of independent loads, so
    /// their cache misses overlap; ordinary lookups would wait for one miss at a time.
    pub(super) fn prefetch(&self, keys: &[Location]) {
        if self.is_empty() {
            return;
        }
        let mut tables = Vec::with_capacity(keys.len());
        tables.extend(keys.iter().filter_map(|key| Some((self.slots.get(key.slot)?, key))));
        tables.retain(|(table, _)| !table.is_empty());
        let mut entries = Vec::with_capacity(tables.len());
        entries.extend(
            tables
                .iter()
                .filter_map(|(table, key)| Some((table.iter_hash(widen(key.hash)).next()?, key.bytes))),
        );
        let records: Vec<_> = entries.iter().map(|((record, _), wanted)| record.head(*wanted)).collect();
        records.into_iter().for_each(touch);
    }

    /// The number of records in a slot.
    pub(super) fn len_of(&self, slot: Slot) -> usize {
        self.slots.get(slot).map_or(0, HashTable::len)
    }

    /// Whether the map has a record with the same key as `other`.
    pub(super) fn has_key_of(&self, slot: Slot, other: &KeyValue) -> bool {
        let found = |table: &HashTable<(KeyValue, T)>| {
            table.find(widen(other.key_hash), |(record, _)| record.has_key_of(other)).is_some()
        };
        self.slots.get(slot).is_some_and(found)
    }

    /// Reserves room in a slot. The caller must then insert at least one record, so that the table is not
    /// left empty.
    pub(super) fn reserve(&mut self, slot: Slot, additional: usize) {
        self.slots.get_or_insert_default(slot).reserve(additional, |(record, _)| widen(record.key_hash));
    }

    /// Removes all records of a slot, and returns them in no particular order.
    pub(super) fn take_slot(&mut self, slot: Slot) -> impl Iterator<Item = KeyValue> + use<T> {
        let table = self.slots.get_mut(slot).map(std::mem::take).unwrap_or_default();
        self.slots.remove(slot);
        self.bytes -= table.iter().map(|(record, _)| Self::bytes_of(record)).sum::<u64>();
        table.into_iter().map(|(record, _)| record)
    }

    /// Modifies a key's record in place. Returns whether the key was found.
    pub(super) fn update(
        &mut self,
        slot: Slot,
        key: &[u8],
        change: impl FnOnce(&mut KeyValue, &mut T),
    ) -> bool {
        let table = self.slots.get_mut(slot);
        let found =
            table.and_then(|table| table.find_mut(widen(hash_of(key)), |(record, _)| record.key() == key));
        let Some((record, extra)) = found else { return false };
        self.bytes -= Self::bytes_of(record);
        change(record, extra);
        self.bytes += Self::bytes_of(record);
        true
    }

    /// Inserts a record, replacing any with the same key.
    pub(super) fn insert(&mut self, slot: Slot, new: KeyValue, extra: T) {
        self.bytes += Self::bytes_of(&new);
        let (table, hash) = (self.slots.get_or_insert_default(slot), widen(new.key_hash));
        if let Some(old) = table.find_mut(hash, |(record, _)| record.has_key_of(&new)) {
            self.bytes -= Self::bytes_of(&old.0);
            *old = (new, extra);
        } else {
            table.insert_unique(hash, (new, extra), |(record, _)| widen(record.key_hash));
        }
    }

    pub(super) fn remove(&mut self, slot: Slot, key: &[u8]) -> Option<(KeyValue, T)> {
        let table = self.slots.get_mut(slot)?;
        let (removed, _) =
            table.find_entry(widen(hash_of(key)), |(record, _)| record.key() == key).ok()?.remove();
        if table.is_empty() {
            self.slots.remove(slot);
        }
        self.bytes -= Self::bytes_of(&removed.0);
        Some(removed)
    }

    /// Removes the records of a slot for which `keep` returns false. Visits them in no particular order.
    pub(super) fn retain(&mut self, slot: Slot, mut keep: impl FnMut(&KeyValue, &mut T) -> bool) {
        let Some(table) = self.slots.get_mut(slot) else { return };
        for (removed, _) in table.extract_if(|(record, extra)| !keep(record, extra)) {
            self.bytes -= Self::bytes_of(&removed);
        }
        table.shrink_to_fit(|(record, _)| widen(record.key_hash));
        if table.is_empty() {
            self.slots.remove(slot);
        }
    }

    /// The slots that have records, in order.
    pub(super) fn slots(&self, range: impl RangeBounds<Slot>) -> impl Iterator<Item = Slot> {
        self.slots.range(range).map(|(slot, _)| slot)
    }

    /// The records of a slot, in no particular order.
    pub(super) fn unordered(&self, slot: Slot) -> impl Iterator<Item = &(KeyValue, T)> {
        self.slots.get(slot).into_iter().flatten()
    }
}

/// The `count` records with the smallest keys, in order.
pub(super) fn first_by_key<'a, T>(
    records: impl Iterator<Item = &'a (KeyValue, T)>,
    count: usize,
) -> Vec<&'a (KeyValue, T)> {
    let mut records: Vec<_> = records.collect();
    if records.len() > count {
        records.select_nth_unstable_by_key(count, |(record, _)| record.key());
        records.truncate(count);
    }
    records.sort_unstable_by_key(|(record, _)| record.key());
    records
}

/// Reads every cache line that `bytes` occupies.
fn touch(bytes: &[u8]) {
    let lines = bytes.iter().step_by(CACHE_LINE_BYTES);
    black_box(lines.chain(bytes.last()).fold(0, |all, byte| all ^ byte));
}

/// All maps share one hasher, so a record can move between them without being rehashed.
fn hash_of(key: &[u8]) -> u32 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(key) as u32
}

/// Spreads a hash over 64 bits, because hashbrown uses both the lowest and the highest bits.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}
