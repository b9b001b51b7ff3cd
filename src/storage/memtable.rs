//! The memtable: the latest record of every key whose last change has not reached the store.
//!
//! A *flush* freezes the memtable at some LSN and writes the frozen records to the store in
//! [batches](super::flush_batch::FlushBatch). If a key is written several times between two flushes, only its
//! last record reaches the store. Records newer than the freeze wait for the next flush, because they may not
//! be synced yet and the store must never be ahead of the log.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;
use starling_core::causality::{IndexState, RecordHash};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::claimed_hash;
use starling_core::wire::keys::KeyRange;

use super::encoded::Encoded;
use super::flush_batch::FlushBatch;
use super::record_map::{KeyValue, Location, RecordMap, first_by_key};
use super::store::Replacement;
use super::sums::Sums;

/// A flush batch takes no more records once it reaches this size, so that a flush frees memory as it goes.
const BATCH_BYTES_MAX: usize = 2 << 20;

/// A batch may have this many key index entries for each record that it may have, and at least the minimum.
const STATES_PER_RECORD: usize = 4;
pub(super) const BATCH_STATES_MIN: usize = 4_096;

/// The approximate memory of a key index entry, excluding the key. Keys inserted in order leave the tree half
/// empty.
const INDEX_ENTRY_OVERHEAD: u64 = 90;

/// Keys of typical length are stored inline in the tree's nodes, so comparing them follows no pointer.
type Key = SmallVec<[u8; 24]>;

/// The LSN of a key's latest change and its new state; `None` if the key was removed.
type IndexEntry = (Lsn, Option<IndexState>);

/// A write's change to its key's index entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct IndexUpdate {
    pub(super) state: IndexState,
    /// The previous entry, if the write has unsettled a register.
    pub(super) before_ballot: Option<IndexState>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Memtable {
    active: Generation,
    /// The data that the current flush has yet to write.
    frozen: Generation,
    /// The LSN at which the current flush froze the memtable.
    flush_end: Option<Lsn>,
}

/// The changes between two flushes.
#[derive(Debug, Default)]
struct Generation {
    /// An empty value marks a removed key. No record encodes to an empty value.
    records: RecordMap<Version>,
    /// Pending updates to the store's key index.
    unindexed: BTreeMap<Key, IndexEntry>,
    unindexed_bytes: u64,
    /// The previous entries of the registers that are in `unindexed` only because of a ballot in progress. Most ballots
    /// end by restoring that entry, and the index then needs no write.
    before_ballot: BTreeMap<Key, IndexState>,
}

impl Generation {
    /// Queues an update of the key index. `None` removes the key.
    fn update_index(&mut self, key: &[u8], update: Option<IndexUpdate>, lsn: Lsn) {
        let (state, bytes) = (update.map(|update| update.state), key.len() as u64 + INDEX_ENTRY_OVERHEAD);
        if self.before_ballot.remove(key).is_some_and(|before| state == Some(before)) {
            self.unindexed.remove(key);
            self.unindexed_bytes -= bytes;
        } else if self.unindexed.insert(Key::from_slice(key), (lsn, state)).is_none() {
            self.unindexed_bytes += bytes;
            if let Some(before) = update.and_then(|update| update.before_ballot) {
                self.before_ballot.insert(Key::from_slice(key), before);
            }
        }
    }

    fn bytes(&self) -> u64 {
        self.records.bytes() + self.unindexed_bytes
    }
}

/// The bookkeeping kept with each memtable value.
///
/// Packed, because aligning the hash would add 8 bytes to every table entry.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(8))]
pub(super) struct Version {
    pub(super) lsn: Lsn,
    /// The hash of the record that this version will overwrite in the store.
    pub(super) old: RecordHash,
}

impl Memtable {
    pub(super) fn is_empty(&self) -> bool {
        self.active.records.is_empty() && !self.is_flushing()
    }

    /// Approximate memory in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.active.bytes() + self.frozen.bytes()
    }

    /// Approximate memory of the changes since the last flush started.
    pub(super) fn active_bytes(&self) -> u64 {
        self.active.bytes()
    }

    pub(super) fn flush_end(&self) -> Option<Lsn> {
        self.flush_end
    }

    pub(super) fn is_flushing(&self) -> bool {
        self.flush_end.is_some()
    }

    /// Returns the LSN of a key's latest entry, and its encoded value unless the key was removed.
    pub(super) fn get(&self, slot: Slot, key: &[u8]) -> Option<(Lsn, Option<Encoded<'_>>)> {
        let (record, version) =
            self.active.records.get(slot, key).or_else(|| self.frozen.records.get(slot, key))?;
        Some((version.lsn, value_of(record)))
    }

    /// See [`RecordMap::prefetch`].
    pub(super) fn prefetch(&self, keys: &[Location]) {
        self.active.records.prefetch(keys);
        self.frozen.records.prefetch(keys);
    }

    /// The first keys of a slot after `after`, in order, each with its latest value unless it was removed.
    pub(super) fn page(
        &self,
        slot: Slot,
        after: Option<&Bytes>,
        keys_max: usize,
    ) -> impl Iterator<Item = (&[u8], Option<Encoded<'_>>)> {
        let behind =
            self.newest(slot).filter(|(record, _)| after.is_none_or(|after| record.key() > &after[..]));
        first_by_key(behind, keys_max).into_iter().map(|(record, _)| (record.key(), value_of(record)))
    }

    /// The keys of a slot in no particular order, each with its latest value unless it was removed.
    pub(super) fn values(&self, slot: Slot) -> impl Iterator<Item = (&[u8], Option<Encoded<'_>>)> {
        self.newest(slot).map(|(record, _)| (record.key(), value_of(record)))
    }

    fn newest(&self, slot: Slot) -> impl Iterator<Item = &(KeyValue, Version)> {
        let (active, frozen) = (&self.active.records, &self.frozen.records);
        let unchanged = frozen.unordered(slot).filter(move |(record, _)| !active.has_key_of(slot, record));
        active.unordered(slot).chain(unchanged)
    }

    /// The pending key index updates in a range, in its order.
    pub(super) fn unindexed<'a>(
        &'a self,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = (&'a [u8], &'a IndexEntry)> {
        let [mut newer, mut older] = [&self.active, &self.frozen]
            .map(|part| range.walk(part.unindexed.range::<[u8], _>(range.bounds())).peekable());
        std::iter::from_fn(move || {
            let before_newer =
                older.next_if(|(old, _)| newer.peek().is_none_or(|(new, _)| range.compare(old, new).is_lt()));
            let (key, entry) = before_newer.or_else(|| newer.next())?;
            older.next_if(|(old, _)| *old == key);
            Some((&key[..], entry))
        })
    }

    /// Inserts a key's latest version. A `value` of `None` removes the key. `update` is `None` if the key's
    /// index entry is unchanged.
    ///
    /// `take_cached` is called on the key's first write since the last flush started. It must remove the
    /// stale record from the cache and return it, so that its allocation can be
    /// [reused](KeyValue::set_value).
    pub(super) fn insert(
        &mut self,
        slot: Slot,
        key: &[u8],
        value: Option<Encoded<'_>>,
        update: Option<IndexUpdate>,
        new: Version,
        take_cached: impl FnOnce() -> Option<KeyValue>,
    ) {
        planted!(FlushForgetsReplaced => self.frozen.records.remove(slot, key));
        if update.is_some() || value.is_none() {
            self.active.update_index(key, update, new.lsn);
        }
        let records = &mut self.active.records;
        let bytes = value.unwrap_or(Encoded::Small(&[]));
        // Overwrite in place: the previous version will never reach the store.
        let is_replaced = records.update(slot, key, |record, version| {
            record.set_value(bytes);
            version.lsn = new.lsn;
        });
        if !is_replaced {
            let record = match take_cached() {
                Some(mut former) => {
                    former.set_value(bytes);
                    former
                }
                None => KeyValue::new(key, bytes),
            };
            records.insert(slot, record, new);
        }
    }

    /// Starts a flush of everything up to `last`, unless one is in progress. Returns the LSN at which the
    /// flush ends, or `None` if there is nothing to write.
    pub(super) fn begin_flush(&mut self, last: Lsn) -> Option<Lsn> {
        if !self.is_flushing() && !self.is_empty() {
            self.active.before_ballot.clear();
            std::mem::swap(&mut self.active, &mut self.frozen);
            self.flush_end = Some(last);
        }
        self.flush_end
    }

    /// Builds the next batch of the flush, with at most `entries_max` records. `flushed` is the store's LSN
    /// before the flush.
    pub(super) fn next_flush_batch(&self, entries_max: usize, flushed: Lsn) -> FlushBatch {
        let Generation { records, unindexed, .. } = &self.frozen;
        let of_slot = |slot| {
            let first = first_by_key(records.unordered(slot), entries_max.saturating_add(1));
            first.into_iter().map(move |(record, _)| (slot, record))
        };
        let mut rest = records.slots(..).flat_map(of_slot);
        let (mut batch, mut bytes, mut shared_bytes) = (Vec::new(), 0, 0);
        while batch.len() < entries_max
            && bytes < BATCH_BYTES_MAX
            && let Some(next @ (_, record)) = rest.next()
        {
            bytes += record.key().len() + record.value().bytes().len();
            if let Encoded::Large(value) = record.value() {
                shared_bytes += value.len();
            }
            batch.push(next);
        }
        let mut buffer = BytesMut::with_capacity(bytes - shared_bytes);
        let batch = Vec::from_iter(batch.into_iter().map(|(slot, record)| {
            let value = value_of(record).map(|value| match value {
                Encoded::Small(bytes) => copy_into(&mut buffer, bytes).into(),
                Encoded::Large(_) => value.to_value(),
            });
            Replacement { slot, key: copy_into(&mut buffer, record.key()), value }
        }));
        if rest.next().is_some() {
            return FlushBatch { records: batch, states: Vec::new(), index_updates: 0, through: flushed };
        }
        // Skip removed keys: their `Replacement` has already deleted them from the index.
        let index_updates =
            entries_max.saturating_mul(STATES_PER_RECORD).max(BATCH_STATES_MIN).min(unindexed.len());
        let first = unindexed.iter().take(index_updates);
        buffer.reserve(first.clone().map(|(key, _)| key.len()).sum());
        let states =
            first.filter_map(|(key, (_, state))| state.map(|state| (copy_into(&mut buffer, key), state)));
        let through = self.flush_end.filter(|_| unindexed.len() == index_updates).unwrap_or(flushed);
        FlushBatch { records: batch, states: states.collect(), index_updates, through }
    }

    /// Drops a batch that has been written to the store. Calls `keep` for each slot with the records that
    /// have not been overwritten since.
    pub(super) fn remove_flushed(
        &mut self,
        flush_batch: &FlushBatch,
        mut keep: impl FnMut(Slot, &mut Vec<KeyValue>),
    ) {
        let Generation { records, unindexed, unindexed_bytes, .. } = &mut self.frozen;
        let mut flushed = Vec::new();
        for of_slot in flush_batch.records.chunk_by(|a, b| a.slot == b.slot) {
            let slot = of_slot[0].slot;
            if of_slot.len() == records.len_of(slot) {
                // Taking the whole slot avoids reading the keys, which have left the CPU cache by now.
                flushed.extend(records.take_slot(slot));
            } else {
                flushed.extend(of_slot.iter().filter_map(|new| Some(records.remove(slot, &new.key)?.0)));
            }
            flushed
                .retain(|record| value_of(record).is_some() && !self.active.records.has_key_of(slot, record));
            keep(slot, &mut flushed);
            flushed.clear();
        }
        if records.is_empty() {
            for (key, _) in std::iter::from_fn(|| unindexed.pop_first()).take(flush_batch.index_updates) {
                *unindexed_bytes -= key.len() as u64 + INDEX_ENTRY_OVERHEAD;
            }
            self.flush_end.take_if(|_| unindexed.is_empty());
        }
    }

    /// Undoes the unflushed changes in `sums`, leaving the slot checksums that the store should have.
    pub(super) fn exclude_from(&self, sums: &mut Sums, first: Slot, last: Slot) {
        for Generation { records, .. } in [&self.active, &self.frozen] {
            for slot in records.slots(first..).take_while(|slot| *slot <= last) {
                for (record, version) in records.unordered(slot) {
                    sums.change(slot, claimed_hash(record.value().bytes()), version.old);
                }
            }
        }
    }

    /// Resets the `old` hashes in one slot to what the store actually holds. `stored` has the hash of each
    /// intact record.
    pub(super) fn correct_old(&mut self, slot: Slot, stored: &BTreeMap<Bytes, Option<RecordHash>>) {
        let keys: Vec<Key> = self.page(slot, None, usize::MAX).map(|(key, _)| key.into()).collect();
        for key in keys {
            let old = stored.get(&key[..]).copied().flatten().unwrap_or_default();
            if !self.frozen.records.update(slot, &key, |_, version| version.old = old) {
                self.active.records.update(slot, &key, |_, version| version.old = old);
            }
        }
    }
}

/// `None` if the key was removed.
fn value_of(record: &KeyValue) -> Option<Encoded<'_>> {
    Some(record.value()).filter(|value| !value.bytes().is_empty())
}

fn copy_into(buffer: &mut BytesMut, bytes: &[u8]) -> Bytes {
    buffer.extend_from_slice(bytes);
    buffer.split().freeze()
}
