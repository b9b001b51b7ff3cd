//! The storage engine: turns disk requests into groups of log entries and batches for the store.
//!
//! One caller at a time executes all updates in order, and whatever arrives while a group is being synced
//! joins the next group (group commit). *Patterns of Distributed Systems* calls these Singular Update Queue
//! and Request Batch.
//!
//! # Driving the engine
//! 1. [`submit`](Engine::submit) executes a request immediately and replies *applied*.
//! 2. [`take_group`](Engine::take_group) returns the next group to write and sync, one at a time. Then
//!    [`synced`](Engine::synced) replies *durable*. A failed sync is never retried; the node stops.
//! 3. When the memtable is [large enough](Engine::unflushed_bytes), flush it.
//!    [`take_flush_batch`](Engine::take_flush_batch) returns the next batch for the store, one at a time and
//!    from synced entries only. Call [`flushed`](Engine::flushed) once it is written.
//! 4. Submit `DropCorrupt` only while no batch is in flight.
//! 5. Periodically, with no batch in flight, call `Store::replace(&[], engine.flushed_through())`,
//!    `Store::checkpoint` and then [`checkpoint`](Engine::checkpoint). Once that entry is synced, segments
//!    that end at or before the low-water mark can be freed.
//!
//! # Read consistency
//! A key whose latest entry has not reached the store is found in the memtable, so a read sees every earlier
//! update. The reply includes the LSN of the latest entry that the record depends on. The node responds to a
//! client only once that entry is durable, so a crash cannot roll back what was read. The node does not wait
//! for later entries: if it waited until the key had *no* pending entries, a read of a busy key might never
//! finish.

mod comparison;
mod history;
mod listing;
mod lookup;
#[cfg(feature = "planted-bugs")]
mod planted;
mod state;

use std::cell::Cell;
use std::collections::VecDeque;

use bytes::Bytes;
use starling_core::causality::{Applied, Change, MergeKind, Record, RecordHash, Refusal};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::stored_value::{StoredValue, encode_into};
use starling_core::wire::frame::LARGE_BYTES;

pub use self::comparison::{Depth, WARMED_SLOT_RECORDS_MAX};
pub use self::listing::KeyScan;
use self::lookup::Current;
pub use self::state::Engine;
use super::cache::RecordCache;
use super::decisions::new_decision;
use super::encoded::Encoded;
pub use super::flush_batch::FlushBatch;
use super::log::{Checkpoint, Entry, Group, Untrusted};
use super::memtable::{IndexUpdate, Version};
use super::op::{DiskReply, DiskRequest, MetaKey, PerKey, Stored, Ticket};
use super::replay::{Replay, replace_meta};
use super::store::{Store, StoreError};

/// A request for many keys prefetches this many at a time from the store.
const READ_AHEAD_KEYS: usize = 32;

impl<S: Store> Engine<S> {
    /// Recovers an engine from a store and the replay of its log. Pass an empty replay for a new directory.
    ///
    /// This writes nothing: entries after the last checkpoint are back in the memtable and are flushed like
    /// any others. From here on the whole scanned log counts as durable, so the caller must sync it before
    /// serving requests.
    pub fn recover(store: S, replay: Replay) -> Result<Engine<S>, RecoverError> {
        let Replay { scan, meta, sums, memtable, mut history, mut decisions, skipped, through, .. } = replay;
        let (low_water, end, flushed) = (scan.checkpoint.low_water, scan.end, store.through()?);
        if scan.start > low_water {
            return Err(
                Untrusted::Beheaded { first: Lsn(scan.start.0 + 1), needed: Lsn(low_water.0 + 1) }.into()
            );
        }
        if through != end {
            return Err(Untrusted::Changed { after: through }.into());
        }
        if flushed > end {
            return Err(Untrusted::LogBehindStore { end, flushed }.into());
        }
        if flushed < low_water {
            return Err(Untrusted::StoreBehindCheckpoint { flushed, low_water }.into());
        }
        history.link_entries();
        if meta.contains_key(&MetaKey::HasDecisions) {
            decisions.raise_floor(skipped);
        }
        let mut engine = Engine {
            store,
            meta,
            sums,
            memtable,
            cache: RecordCache::default(),
            memory_bytes: 0,
            history,
            decisions,
            encoded: Vec::new(),
            groups: VecDeque::new(),
            in_flight: None,
            is_batch_in_flight: false,
            last: end,
            synced: end,
            flushed: low_water,
            largest_read: Cell::new(0),
            recovered: end,
            verified: SlotSet::new(),
            is_warming_up: true,
            refusing: None,
            accepts_deletes: false,
        };
        engine.count_others_as_flushed();
        Ok(engine)
    }

    /// Executes a request and pushes its reply. An error means that the store failed and the node must stop.
    pub fn submit(
        &mut self,
        ticket: Ticket,
        request: DiskRequest,
        replies: &mut Vec<DiskReply>,
    ) -> Result<(), StoreError> {
        replies.push(match request {
            DiskRequest::Update { slot, key, change } => {
                let (lsn, applied) = self.update(slot, key, &change)?;
                DiskReply::Applied { ticket, slot, lsn, applied }
            }
            DiskRequest::Read { slot, key } => {
                let Current { lsn, stored, .. } = self.read(slot, &key)?;
                DiskReply::Read { ticket, lsn, stored }
            }
            DiskRequest::ReadHash { slot, key, with_record } => {
                let (lsn, found) = self.read_hashed(slot, &key, with_record)?;
                DiskReply::ReadHash { ticket, lsn, found }
            }
            DiskRequest::Remove { slot, key, certified } => {
                let (lsn, is_gone) = match self.remove(slot, key.clone(), certified)? {
                    Some(lsn) => (lsn, true),
                    None => {
                        let Current { lsn, stored, .. } = self.current(slot, &key)?;
                        (lsn, stored == Stored::Absent)
                    }
                };
                DiskReply::Removed { ticket, lsn, is_gone }
            }
            DiskRequest::Sums { first, last } => {
                let sums = self.sums.within(first, last).map(|(slot, sum)| (slot, Some(sum))).collect();
                DiskReply::Sums { ticket, first, last, sums }
            }
            DiskRequest::List { slot, after, keys_max } => {
                DiskReply::Listed { ticket, page: Some(self.page(slot, after.as_ref(), keys_max.max(1))?) }
            }
            DiskRequest::ListDue(query) => {
                DiskReply::DueListed { ticket, page: Some(self.due_page(&query)?) }
            }
            DiskRequest::ListKeys { range, keys_max, now } => {
                let (lsn, page) = self.scan_keys(range, keys_max, now).finish(&self.store)?;
                planted!(ExpiredKeysListed | CountersUnlisted | DeletedRegistersListed => let page = self.misreport(page));
                DiskReply::KeysListed { ticket, lsn, page: Some(page) }
            }
            DiskRequest::History(query) => DiskReply::History { ticket, reply: self.query_history(query)? },
            DiskRequest::ReadMany { keys, bytes_max, may_wait } => {
                let (lsn, found) = self.read_many(keys, bytes_max)?;
                planted!(UnsyncedStatesCopied => let lsn = Lsn(0));
                DiskReply::ReadMany { ticket, lsn: if may_wait { lsn } else { Lsn(0) }, found }
            }
            DiskRequest::Compare { records, verifies_values } => {
                let (lsn, is_equal) = self.compare(records, verifies_values)?;
                DiskReply::Compared { ticket, lsn, is_equal }
            }
            DiskRequest::Meta { entries } => {
                let lsn = self.log(&Entry::Meta(entries.clone()));
                replace_meta(&mut self.meta, entries);
                DiskReply::MetaApplied { ticket, lsn }
            }
            DiskRequest::DropCorrupt { slot } => {
                let (lsn, dropped) = self.drop_corrupt(slot)?;
                DiskReply::CorruptDropped { ticket, lsn, dropped }
            }
        });
        Ok(())
    }

    /// Refuses all further updates that would be logged, giving `reason`. Pass `None` to accept them again.
    /// Metadata requests and updates that change nothing are never refused.
    pub fn refuse(&mut self, reason: Option<Refusal>) {
        (self.refusing, self.accepts_deletes) = (reason, false);
    }

    /// Like [`refuse`](Engine::refuse), but accepts deletes and write-backs, so that a full disk can be read and emptied.
    pub fn refuse_except_deletes(&mut self, reason: Option<Refusal>) {
        (self.refusing, self.accepts_deletes) = (reason, true);
    }

    fn update(&mut self, slot: Slot, key: Bytes, change: &Change) -> Result<(Lsn, Applied), StoreError> {
        let current = self.current(slot, &key)?;
        let stored = match &current.stored {
            Stored::Absent => None,
            Stored::Present(record) => Some(record),
            // Treating the record as empty would hide the loss, and an update based on that could erase the
            // lost values on other replicas too.
            Stored::Lost => return Ok((current.lsn, Applied::Refused(Refusal::Lost))),
        };
        if let (Change::Compact(round), Some(record)) = (change, stored)
            && round.certified != current.hash
            && !record.has_certified_pins(round.certified)
        {
            return Ok((current.lsn, Applied::Unchanged { record: record.clone() }));
        }
        let applied = Record::apply(change, stored);
        let is_exempt = |record: &Record| {
            let is_write_back = matches!(change, Change::Merge { kind: MergeKind::WriteBack, .. });
            matches!(change, Change::Compact(_))
                || self.accepts_deletes && (is_write_back || record.may_be_deletion_of(stored))
        };
        let record = match (&applied, self.refusing) {
            (Applied::Changed { record, .. }, Some(reason)) if !is_exempt(record) => {
                return Ok((current.lsn, Applied::Refused(reason)));
            }
            (Applied::Changed { record, .. } | Applied::Adopted { record, changed: true, .. }, _) => record,
            _ => return Ok((current.lsn, applied)),
        };
        let (before, state) = (stored.map(Record::index_state), record.index_state());
        let before_ballot = before.filter(|_| record.is_unsettled());
        let update = (before != Some(state)).then_some(IndexUpdate { state, before_ballot });
        let mut buffer = std::mem::take(&mut self.encoded);
        let large;
        let value = if record.encoded_len() > LARGE_BYTES as u64 {
            large = StoredValue::encode(&key, record);
            Encoded::of(&large)
        } else {
            encode_into(&key, record, &mut buffer);
            Encoded::Small(&buffer)
        };
        let decision = new_decision(stored, record);
        if decision.is_some() && self.meta.insert(MetaKey::HasDecisions, Bytes::new()).is_none() {
            self.log(&Entry::Meta(vec![(MetaKey::HasDecisions, Some(Bytes::new()))]));
        }
        let lsn = self.append(|group| group.push_put(slot, &key, current.hash, value));
        if let Some(decision) = decision {
            self.decisions.push(lsn, &key, decision);
        }
        self.history.push(lsn, slot, &key, stored, Some(value));
        self.count_and_keep(slot, &key, Some(value), update, Version { lsn, old: current.hash });
        self.encoded = buffer;
        Ok((lsn, applied))
    }

    /// Removes a record if it still has the `certified` hash. Used by tombstone GC, and to drop a hint once
    /// all replicas have its contents. Returns the LSN of the removal, or `None` if the record has changed or
    /// is already gone.
    pub fn remove(
        &mut self,
        slot: Slot,
        key: Bytes,
        certified: RecordHash,
    ) -> Result<Option<Lsn>, StoreError> {
        let current = self.current(slot, &key)?;
        let Stored::Present(record) = current.stored else { return Ok(None) };
        if current.hash != certified {
            return Ok(None);
        }
        let lsn = self.log(&Entry::Removed { slot, key: key.clone(), old: current.hash });
        self.history.push(lsn, slot, &key, Some(&record), None);
        self.count_and_keep(slot, &key, None, None, Version { lsn, old: current.hash });
        Ok(Some(lsn))
    }

    /// Reads keys until their records add up to `bytes_max`. Always reads at least one. Also returns the latest LSN
    /// of a register's state among them.
    fn read_many(
        &mut self,
        keys: Vec<Bytes>,
        bytes_max: u64,
    ) -> Result<(Lsn, Vec<(Bytes, Stored)>), StoreError> {
        let (mut found, mut bytes, mut latest_state) = (Vec::new(), 0, Lsn(0));
        for (index, key) in keys.iter().enumerate() {
            if index % READ_AHEAD_KEYS == 0 {
                self.prefetch_keys(
                    keys[index..].iter().take(READ_AHEAD_KEYS).map(|key| (Slot::of_key(key), key)),
                );
            }
            let slot = Slot::of_key(key);
            let Current { lsn, stored, .. } = self.current(slot, key)?;
            if let Stored::Present(record) = &stored {
                bytes += record.encoded_len();
                latest_state = record.accepted().map_or(latest_state, |_| latest_state.max(lsn));
            }
            found.push((key.clone(), stored));
            if bytes >= bytes_max {
                break;
            }
        }
        Ok((latest_state, found))
    }

    /// Checks whether each key has the given hash. Also returns the latest LSN that the matching records
    /// depend on.
    ///
    /// A digest read does not set `verifies_values`, and so does not notice a corrupt body. That is safe: the
    /// hash is still that of the latest record, and the value comes from a replica that has verified it. The
    /// body must be verified before a former replica is allowed to delete its copy.
    fn compare(
        &mut self,
        records: PerKey<(Bytes, RecordHash)>,
        verifies_values: bool,
    ) -> Result<(Lsn, PerKey<bool>), StoreError> {
        let (mut newest, mut is_equal) = (Lsn(0), PerKey::with_capacity(records.len()));
        for (key, asked) in records {
            let slot = Slot::of_key(&key);
            let (lsn, hash) = if verifies_values {
                let Current { lsn, hash, stored } = self.read(slot, &key)?;
                (lsn, (stored != Stored::Lost).then_some(hash))
            } else {
                self.read_hash(slot, &key)?
            };
            is_equal.push(hash == Some(asked));
            if is_equal.last() == Some(&true) {
                newest = newest.max(lsn);
            }
        }
        Ok((newest, is_equal))
    }

    /// Returns the next group to write and sync, or `None` if there is none or the previous one is still in
    /// flight.
    pub fn take_group(&mut self) -> Option<Group> {
        if self.in_flight.is_some() {
            return None;
        }
        let mut group = self.groups.pop_front()?;
        group.note_synced(self.synced);
        self.in_flight = Some((group.through(), group.len()));
        Some(group)
    }

    /// Reports that the group in flight has been synced.
    pub fn synced(&mut self, through: Lsn, replies: &mut Vec<DiskReply>) {
        let written = self.in_flight.take().map(|(through, _)| through);
        assert_eq!(written, Some(through), "the synced group is not the one in flight");
        assert!(through > self.synced);
        self.synced = through;
        self.count_others_as_flushed();
        replies.push(DiskReply::Durable { through });
    }

    /// If the memtable is empty, advances `flushed` to the end of the synced log. The entries in between,
    /// such as metadata and checkpoints, have no key and are never written to the store.
    fn count_others_as_flushed(&mut self) {
        if self.memtable.is_empty() {
            self.flushed = self.synced;
        }
    }

    /// Returns the next flush batch, of at most `entries_max` keys. Returns `None` if there is nothing to
    /// flush, the previous batch is still in flight, or the log is not yet synced to the end of the flush.
    ///
    /// A flush covers every key that was in the memtable when the flush started, even if the key has been
    /// written again since. Once the flush ends, the log before its starting point can therefore be freed.
    pub fn take_flush_batch(&mut self, entries_max: usize) -> Option<FlushBatch> {
        if self.is_batch_in_flight {
            return None;
        }
        self.memtable.begin_flush(self.last).filter(|end| *end <= self.synced)?;
        self.is_batch_in_flight = true;
        Some(self.memtable.next_flush_batch(entries_max, self.flushed))
    }

    /// Reports that the batch in flight has been written to the store.
    pub fn flushed(&mut self, flush_batch: FlushBatch) {
        assert!(self.is_batch_in_flight, "a flush completed, but none was in flight");
        self.is_batch_in_flight = false;
        self.flushed = flush_batch.through;
        self.memtable.remove_flushed(&flush_batch, |slot, records| self.cache.insert_all(slot, records));
        self.cache.shrink_to(self.cache_bytes_max());
        self.count_others_as_flushed();
    }

    /// Logs a checkpoint: the state that replay needs once everything up to `low_water` is durable in the
    /// store. Returns the entry's LSN. Once that is synced, segments that end at or before `low_water` can be
    /// freed.
    pub fn checkpoint(&mut self, low_water: Lsn) -> Lsn {
        assert!(low_water <= self.flushed, "the checkpoint is ahead of the last flush");
        let checkpoint = Checkpoint {
            low_water,
            meta: self.meta.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
            sums: self.sums.iter().collect(),
        };
        self.log(&Entry::Checkpoint(checkpoint))
    }
}

/// Why an engine could not be recovered from a store and a log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// The log and the store contradict each other. The directory is treated as a lost disk.
    #[error(transparent)]
    Untrusted(#[from] Untrusted),
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

#[cfg(test)]
mod tests;
