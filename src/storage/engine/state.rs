//! The engine's state, and the two steps of every change: appending it to the log, and putting it in the memtable.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use starling_core::causality::{RecordHash, Refusal};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::stored_value::claimed_hash;

use crate::cache::RecordCache;
use crate::decisions::DecisionHistory;
use crate::encoded::Encoded;
use crate::history::ChangeHistory;
use crate::log::{Entry, Group};
use crate::memtable::{IndexUpdate, Memtable, Version};
use crate::op::MetaKey;
use crate::sums::Sums;

/// A commit group accepts no more entries once it reaches this size, which bounds the size of a single log
/// write.
const GROUP_BYTES_MAX: usize = 4 << 20;

/// A node's storage engine. It is synchronous and does no I/O of its own, so the real disk and the simulated
/// one can both drive it; see the [module](super).
#[derive(Debug)]
pub struct Engine<S> {
    pub(super) store: S,
    pub(super) meta: BTreeMap<MetaKey, Bytes>,
    pub(super) sums: Sums,
    pub(super) memtable: Memtable,
    /// Never holds a key that is in the memtable.
    pub(super) cache: RecordCache,
    /// The memory budget shared by the memtable and the cache. The cache gets whatever the memtable leaves.
    pub(super) memory_bytes: u64,
    pub(super) history: ChangeHistory,
    pub(super) decisions: DecisionHistory,
    /// Scratch buffer for encoding small records, reused so that it stays in the CPU cache.
    pub(super) encoded: Vec<u8>,
    /// Groups waiting to be written. The last one still accepts entries.
    pub(super) groups: VecDeque<Group>,
    /// The last LSN and the size in bytes of the group being written.
    pub(super) in_flight: Option<(Lsn, usize)>,
    pub(super) is_batch_in_flight: bool,
    pub(super) last: Lsn,
    pub(super) synced: Lsn,
    pub(super) flushed: Lsn,
    pub(super) largest_read: Cell<usize>,
    pub(super) recovered: Lsn,
    /// Slots that have been checked against their checksums since startup.
    pub(super) verified: SlotSet,
    pub(super) is_warming_up: bool,
    pub(super) refusing: Option<Refusal>,
    /// Whether deletes are exempt from `refusing`.
    pub(super) accepts_deletes: bool,
}

impl<S> Engine<S> {
    /// The checksum (record count and hash sum) of every slot, including unsynced updates.
    #[must_use]
    pub fn sums(&self) -> &Sums {
        &self.sums
    }

    /// Whether everything recovered from the log has been flushed to the store.
    #[must_use]
    pub fn is_replayed(&self) -> bool {
        self.flushed >= self.recovered
    }

    /// The node's metadata: durable state other than records.
    #[must_use]
    pub fn meta(&self) -> &BTreeMap<MetaKey, Bytes> {
        &self.meta
    }

    #[must_use]
    pub fn store(&self) -> &S {
        &self.store
    }

    /// The store, for a caller that flushes to it on the same thread.
    pub fn store_mut(&mut self) -> &mut S {
        &mut self.store
    }

    /// Drops the engine but keeps the store, as a crash would.
    #[must_use]
    pub fn into_store(self) -> S {
        self.store
    }

    /// The LSN of the latest entry.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.last
    }

    /// The log is synced up to this LSN.
    #[must_use]
    pub fn synced_through(&self) -> Lsn {
        self.synced
    }

    /// Everything up to this LSN has been flushed to the store.
    #[must_use]
    pub fn flushed_through(&self) -> Lsn {
        self.flushed
    }

    /// The approximate size of the memtable in bytes.
    #[must_use]
    pub fn unflushed_bytes(&self) -> u64 {
        self.memtable.bytes()
    }

    /// The part of [`unflushed_bytes`](Engine::unflushed_bytes) that must wait for the next flush.
    #[must_use]
    pub fn next_flush_bytes(&self) -> u64 {
        self.memtable.active_bytes()
    }

    /// The size of the log entries that have not been synced yet.
    #[must_use]
    pub fn unsynced_bytes(&self) -> u64 {
        let in_flight = self.in_flight.map_or(0, |(_, bytes)| bytes);
        (self.groups.iter().map(Group::len).sum::<usize>() + in_flight) as u64
    }

    /// The LSN up to which the flush in progress reaches, or else the next one would.
    #[must_use]
    pub fn flush_end(&self) -> Lsn {
        self.memtable.flush_end().unwrap_or(self.last)
    }

    /// Whether a flush is in progress, so that more batches will follow.
    #[must_use]
    pub fn is_flushing(&self) -> bool {
        self.memtable.is_flushing()
    }

    pub(super) fn cache_bytes_max(&self) -> u64 {
        self.memory_bytes.saturating_sub(self.memtable.bytes())
    }

    pub(super) fn log(&mut self, entry: &Entry) -> Lsn {
        self.append(|group| group.push(entry))
    }

    /// Calls `push` to add one entry to the open group.
    pub(super) fn append(&mut self, push: impl FnOnce(&mut Group) -> Lsn) -> Lsn {
        if self.groups.back().is_none_or(|group| group.len() >= GROUP_BYTES_MAX) {
            self.groups.push_back(Group::new(Lsn(self.last.0 + 1)));
        }
        if let Some(group) = self.groups.back_mut() {
            self.last = push(group);
        }
        self.last
    }

    pub(super) fn count_and_keep(
        &mut self,
        slot: Slot,
        key: &[u8],
        value: Option<Encoded<'_>>,
        update: Option<IndexUpdate>,
        version: Version,
    ) {
        let hash = value.map_or(RecordHash::ABSENT, |value| claimed_hash(value.bytes()));
        self.sums.change(slot, version.old, hash);
        let had_record = version.old.0 != 0;
        planted!(CacheKeepsRemoved => let had_record = false);
        let take_cached = || had_record.then(|| self.cache.remove(slot, key))?;
        self.memtable.insert(slot, key, value, update, version, take_cached);
        self.cache.shrink_to(self.cache_bytes_max());
    }
}
