//! The engine of a node's storage: turns disk requests into groups of log entries and batches for the store.

mod comparison;
mod history;
mod listing;
mod lookup;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

pub use self::comparison::Verification;
use self::lookup::{Current, Expectation};
use super::cache::RecordCache;
pub use super::feed::Feed;
use super::history::ChangeHistory;
use super::key_filter::KeyFilter;
use super::log::{Checkpoint, Entry, Group, Scan, Untrusted};
use super::memtable::{Memtable, Version};
use super::op::{DiskReply, DiskRequest, Lsn, MetaKey, PerKey, Stored, Ticket};
use super::store::{Store, StoreError, StoredValue, claimed_hash, seal_into};
use super::sums::Sums;
use crate::protocol::causality::{Applied, Change, KeyState, Record, RecordHash, Refusal};
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::ring::slot::Slot;
use crate::protocol::ring::slot_set::SlotSet;

/// A group takes no further entry from this size on, in bytes, so that one write has a bound while the previous one
/// is synced.
const GROUP_BYTES_MAX: usize = 4 << 20;

/// A buffer that grew beyond this size, in bytes, for one large record is shrunk to it.
const SEALED_KEPT_BYTES_MAX: usize = 64 << 10;

/// The storage of one node: pure and synchronous, run by the real disk and by the simulated one.
///
/// Patterns: Singular Update Queue (one caller at a time executes all updates, in order), Request Batch (what arrives
/// while one group is being synced goes into the next one); see *Patterns of Distributed Systems*.
///
/// # How to drive it
/// 1. [`submit`](Engine::submit) executes a request at once and replies *applied*.
/// 2. [`take_group`](Engine::take_group) gives what is to be written and synced; one group at a time. Then
///    [`synced`](Engine::synced) replies *durable*. A group that could not be synced is never written again: the
///    node stops.
/// 3. When enough records are [in memory](Engine::unfed_bytes), [`take_feed`](Engine::take_feed) gives what is to be put
///    into the store, from synced entries only, one feed at a time; then [`fed`](Engine::fed).
/// 4. `Mend` is only submitted while no feed is under way.
/// 5. Now and then, when no feed is under way: `Store::replace(&[], engine.fed_through())`, `Store::checkpoint`, then
///    [`checkpoint`](Engine::checkpoint); when its entry is synced, segments that end at or before the low-water mark
///    may go.
///
/// # Why reads are right
/// A key whose newest entry is not in the store yet is found in the *memtable*, so a read sees every update before it. The reply names the newest log entry that the record depends on; the node answers a client only when that
/// entry is durable, so that no crash takes back what was read. (Waiting until *nothing* is pending for the key would
/// starve on a busy key.)
#[derive(Debug)]
pub struct Engine<S> {
    store: S,
    meta: BTreeMap<MetaKey, Bytes>,
    sums: Sums,
    memtable: Memtable,
    /// Has no key that the memtable has.
    cache: RecordCache,
    /// Memory for memtable and cache together, in bytes. The cache gets what the memtable leaves.
    memory_bytes: u64,
    key_filter: KeyFilter,
    /// The newest entry that has removed a key.
    last_removal: Lsn,
    history: ChangeHistory,
    /// Where each new record is encoded: the same memory stays in the processor's cache.
    sealed: Vec<u8>,
    /// Groups that wait for the disk; the last one is still open.
    groups: VecDeque<Group>,
    /// The group that is being written: where it ends, and its size in bytes.
    in_flight: Option<(Lsn, usize)>,
    /// The maximum of the sizes of recent groups, in bytes. It decays by an eighth with each group.
    recent_group_bytes: usize,
    is_feeding: bool,
    last: Lsn,
    synced: Lsn,
    fed: Lsn,
    recovered: Lsn,
    /// Slots that were compared with their sums since the start.
    verified: SlotSet,
    refusing: Option<Refusal>,
    /// Whether deletes are exempt from `refusing`.
    accepts_deletes: bool,
}

impl<S: Store> Engine<S> {
    /// The engine over a store and the log that was found in front of it; an empty scan for a new directory.
    ///
    /// Nothing is written: the entries behind the last checkpoint are in the memtable again and reach the store as any
    /// others do. The caller must sync the scanned log before it serves anything, since all of it counts as durable
    /// from here on.
    pub fn recover(store: S, mut scan: Scan) -> Result<Engine<S>, RecoverError> {
        let mut engine = Engine {
            store,
            meta: BTreeMap::new(),
            sums: Sums::default(),
            memtable: Memtable::default(),
            cache: RecordCache::default(),
            memory_bytes: 0,
            key_filter: KeyFilter::default(),
            last_removal: Lsn(0),
            history: std::mem::take(&mut scan.history),
            sealed: Vec::new(),
            groups: VecDeque::new(),
            in_flight: None,
            recent_group_bytes: 0,
            is_feeding: false,
            last: scan.end,
            synced: scan.end,
            fed: Lsn(0),
            recovered: scan.end,
            verified: SlotSet::new(),
            refusing: None,
            accepts_deletes: false,
        };
        let (checkpointed_at, checkpoint) = scan.checkpoint();
        let (low_water, end) = (checkpoint.low_water, scan.end);
        let first = scan.entries.first().map_or(Lsn(end.0 + 1), |(lsn, _)| *lsn);
        if first.0 > low_water.0 + 1 {
            return Err(Untrusted::Beheaded { first, needed: Lsn(low_water.0 + 1) }.into());
        }
        let fed = engine.store.through()?;
        if fed > end {
            return Err(Untrusted::LogBehindStore { end, fed }.into());
        }
        if fed < low_water {
            return Err(Untrusted::StoreBehindCheckpoint { fed, low_water }.into());
        }
        engine.fed = low_water;
        engine.meta = checkpoint.meta.into_iter().collect();
        engine.sums = checkpoint.sums.into_iter().collect();
        for (lsn, entry) in scan.entries {
            engine.replay(lsn, entry, checkpointed_at);
        }
        engine.count_others_as_fed();
        Ok(engine)
    }

    /// Replays one entry of the log. For sums and for the state that does not belong to records, entries behind the
    /// checkpoint's own entry count; for records, entries behind its low-water mark, which is earlier.
    fn replay(&mut self, lsn: Lsn, entry: Entry, checkpointed_at: Lsn) {
        let (slot, key, old, value) = match entry {
            Entry::Put { slot, key, old, value } => (slot, key, old, Some(value)),
            Entry::Removed { slot, key, old } => (slot, key, old, None),
            Entry::Meta(entries) => {
                if lsn > checkpointed_at {
                    self.replace_meta(entries);
                }
                return;
            }
            Entry::Checkpoint(_) => return,
            Entry::Mended { slot, sum } => {
                if lsn > checkpointed_at {
                    self.sums.set(slot, sum);
                }
                return;
            }
        };
        // The index may have fallen back further than the record.
        let state = value.as_ref().map(StoredValue::key_state);
        #[cfg(test)]
        let state = state.filter(|_| !planted::is(Planted::IndexNotReplayed));
        if lsn > checkpointed_at {
            self.sums.change(slot, old, value.as_ref().map_or(RecordHash(0), StoredValue::hash));
        }
        if lsn > self.fed {
            let value = value.as_ref().map(|value| &value.as_bytes()[..]);
            self.memtable.insert(slot, &key, value, state, Version { lsn, old }, || None);
        }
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
            DiskRequest::ListKeys { range, keys_max } => {
                let (lsn, page) = self.key_page(&range, keys_max.max(1))?;
                DiskReply::KeysListed { ticket, lsn, page: Some(page) }
            }
            DiskRequest::History(query) => DiskReply::History { ticket, reply: self.query_history(query)? },
            DiskRequest::ReadMany { keys, bytes_max } => {
                DiskReply::ReadMany { ticket, found: self.read_many(keys, bytes_max)? }
            }
            DiskRequest::Compare { records } => {
                let (lsn, is_equal) = self.compare(records)?;
                DiskReply::Compared { ticket, lsn, is_equal }
            }
            DiskRequest::Meta { entries } => {
                let lsn = self.log(&Entry::Meta(entries.clone()));
                self.replace_meta(entries);
                DiskReply::MetaApplied { ticket, lsn }
            }
            DiskRequest::Mend { slot } => {
                let (lsn, dropped) = self.mend(slot)?;
                DiskReply::Mended { ticket, lsn, dropped }
            }
        });
        Ok(())
    }

    /// Refuses, with this reason, every further update that would have to be logged; `None` ends that. Requests for
    /// state that does not belong to records are never refused, and neither are updates that change nothing.
    pub fn refuse(&mut self, reason: Option<Refusal>) {
        (self.refusing, self.accepts_deletes) = (reason, false);
    }

    /// Like [`refuse`](Engine::refuse), but accepts deletes, so that a full disk can be emptied.
    pub fn refuse_except_deletes(&mut self, reason: Option<Refusal>) {
        (self.refusing, self.accepts_deletes) = (reason, true);
    }

    fn update(&mut self, slot: Slot, key: Bytes, change: &Change) -> Result<(Lsn, Applied), StoreError> {
        let current = self.current(slot, &key)?;
        let stored = match &current.stored {
            Stored::Absent => None,
            Stored::Present(record) => Some(record),
            // An empty record in its place would hide the loss, and an update of it might erase the lost values in
            // other owners, too.
            Stored::Lost => return Ok((current.lsn, Applied::Refused(Refusal::Lost))),
        };
        if let (Change::Compact(round), Some(record)) = (change, stored)
            && round.certified != current.hash
        {
            return Ok((current.lsn, Applied::Unchanged { record: record.clone() }));
        }
        let applied = Record::apply(change, stored);
        let frees_space = |record: &Record| {
            matches!(change, Change::Compact(_)) || self.accepts_deletes && record.may_be_deletion_of(stored)
        };
        let record = match (&applied, self.refusing) {
            (Applied::Changed { record, .. }, Some(reason)) if !frees_space(record) => {
                return Ok((current.lsn, Applied::Refused(reason)));
            }
            (Applied::Changed { record, .. } | Applied::Adopted { record, changed: true, .. }, _) => record,
            _ => return Ok((current.lsn, applied)),
        };
        let new_state = record.key_state();
        let state = (stored.map(Record::key_state) != Some(new_state)).then_some(new_state);
        let mut value = std::mem::take(&mut self.sealed);
        seal_into(&key, record, &mut value);
        let lsn = self.append(|group| group.push_put(slot, &key, current.hash, &value));
        self.history.push(lsn, slot, &key, stored, Some(&value));
        self.count_and_keep(slot, &key, Some(&value), state, Version { lsn, old: current.hash });
        value.clear();
        value.shrink_to(SEALED_KEPT_BYTES_MAX);
        self.sealed = value;
        Ok((lsn, applied))
    }

    /// Removes a record whose removal is certified (by a reap, or since all owners hold what it was a hint of), if it
    /// still has the certified hash. Returns the position of the entry, or `None` if the record has changed since, or
    /// is gone already.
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

    /// Reads keys until the records found have `bytes_max` bytes, but at least one key.
    fn read_many(&self, keys: Vec<Bytes>, bytes_max: u64) -> Result<Vec<(Bytes, Stored)>, StoreError> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for key in keys {
            let Current { stored, .. } = self.current(Slot::of_key(&key), &key)?;
            if let Stored::Present(record) = &stored {
                bytes += record.encoded_len();
            }
            found.push((key, stored));
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(found)
    }

    /// Whether each key has this hash, and the newest position that those records rest on.
    fn compare(&mut self, records: PerKey<(Bytes, RecordHash)>) -> Result<(Lsn, PerKey<bool>), StoreError> {
        let (mut newest, mut is_equal) = (Lsn(0), PerKey::with_capacity(records.len()));
        for (key, asked) in records {
            let (lsn, hash) = self.read_hash(Slot::of_key(&key), &key, Expectation::of(asked))?;
            is_equal.push(hash == Some(asked));
            if is_equal.last() == Some(&true) {
                newest = newest.max(lsn);
            }
        }
        Ok((newest, is_equal))
    }

    fn log(&mut self, entry: &Entry) -> Lsn {
        self.append(|group| group.push(entry))
    }

    /// Lets `push` add one entry to the open group.
    fn append(&mut self, push: impl FnOnce(&mut Group) -> Lsn) -> Lsn {
        if self.groups.back().is_none_or(|group| group.len() >= GROUP_BYTES_MAX) {
            let mut group = Group::new(Lsn(self.last.0 + 1));
            // It will be about as long as those before it, and growing would copy it.
            group.reserve(self.recent_group_bytes);
            self.groups.push_back(group);
        }
        if let Some(group) = self.groups.back_mut() {
            self.last = push(group);
        }
        self.last
    }

    fn count_and_keep(
        &mut self,
        slot: Slot,
        key: &[u8],
        value: Option<&[u8]>,
        state: Option<KeyState>,
        version: Version,
    ) {
        self.sums.change(slot, version.old, value.map_or(RecordHash::ABSENT, claimed_hash));
        if value.is_none() {
            self.last_removal = version.lsn;
        }
        let had_record = version.old.0 != 0;
        match (had_record, value.is_some()) {
            (false, true) => self.key_filter.add(slot, key),
            (true, false) => self.key_filter.remove(slot, key),
            _ => {}
        }
        let may_be_cached = had_record;
        #[cfg(test)]
        let may_be_cached = may_be_cached && !planted::is(Planted::CacheKeepsRemoved);
        let take_cached = || may_be_cached.then(|| self.cache.remove(slot, key))?;
        self.memtable.insert(slot, key, value, state, version, take_cached);
        self.cache.shrink_to(self.cache_bytes_max());
    }

    fn replace_meta(&mut self, entries: Vec<(MetaKey, Option<Bytes>)>) {
        for (key, value) in entries {
            match value {
                Some(value) => self.meta.insert(key, value),
                None => self.meta.remove(&key),
            };
        }
    }

    /// The group to write and sync next; `None` if there is none, or if the previous one is not synced yet.
    pub fn take_group(&mut self) -> Option<Group> {
        if self.in_flight.is_some() {
            return None;
        }
        let mut group = self.groups.pop_front()?;
        group.note_synced(self.synced);
        self.in_flight = Some((group.through(), group.len()));
        self.recent_group_bytes = group.len().max(self.recent_group_bytes / 8 * 7);
        Some(group)
    }

    /// The group that was taken last is in the synced log.
    pub fn synced(&mut self, through: Lsn, replies: &mut Vec<DiskReply>) {
        let written = self.in_flight.take().map(|(through, _)| through);
        assert_eq!(written, Some(through), "a group was synced that was not under way");
        assert!(through > self.synced);
        self.synced = through;
        self.count_others_as_fed();
        replies.push(DiskReply::Durable { through });
    }

    /// Entries that belong to no key do not go into the store.
    fn count_others_as_fed(&mut self) {
        if self.memtable.is_empty() {
            self.fed = self.synced;
        }
    }

    /// The next batch for the store, of at most `entries_max` keys; `None` if there is none, if the previous feed is not
    /// in the store yet, or if the log is not synced as far as the flush goes that begins with it.
    ///
    /// Every key that had an entry when the flush began takes part, also if a newer one came since: the segments of the
    /// log before that point may be freed as soon as the store counts as fed that far, which is when the flush ends.
    pub fn take_feed(&mut self, entries_max: usize) -> Option<Feed> {
        if self.is_feeding {
            return None;
        }
        self.memtable.begin_flush(self.last).filter(|end| *end <= self.synced)?;
        self.is_feeding = true;
        Some(self.memtable.next_feed(entries_max, self.fed))
    }

    /// The feed that was taken last is in the store.
    pub fn fed(&mut self, feed: Feed) {
        assert!(self.is_feeding, "a feed was done that was not under way");
        self.is_feeding = false;
        self.fed = feed.through;
        self.memtable.remove_fed(&feed, |slot, records| self.cache.insert_all(slot, records));
        self.cache.shrink_to(self.cache_bytes_max());
        self.count_others_as_fed();
    }

    /// Logs what a replay needs once everything up to `low_water` is durable in the store. Returns the position of
    /// the entry; once that is synced, segments that end at or before `low_water` can be freed.
    pub fn checkpoint(&mut self, low_water: Lsn) -> Lsn {
        assert!(low_water <= self.fed, "the store was not fed that far");
        let checkpoint = Checkpoint {
            low_water,
            meta: self.meta.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
            sums: self.sums.iter().collect(),
        };
        self.log(&Entry::Checkpoint(checkpoint))
    }

    /// Count and sum of every slot, unsynced updates included.
    #[must_use]
    pub fn sums(&self) -> &Sums {
        &self.sums
    }

    /// Plants wrong sums, for the tests of the simulator's checkers.
    #[cfg(test)]
    pub(crate) fn spoil_sums(&mut self, sums: Sums) {
        self.sums = sums;
    }

    /// Whether all that was recovered from the log is in the store.
    #[must_use]
    pub fn is_replayed(&self) -> bool {
        self.fed >= self.recovered
    }

    /// The state that does not belong to records.
    #[must_use]
    pub fn meta(&self) -> &BTreeMap<MetaKey, Bytes> {
        &self.meta
    }

    /// The store, for reading.
    #[must_use]
    pub fn store(&self) -> &S {
        &self.store
    }

    /// The store, for a caller that feeds it from the same thread.
    pub fn store_mut(&mut self) -> &mut S {
        &mut self.store
    }

    /// Replaces the store by one with the same contents. Returns the former one.
    pub fn change_store(&mut self, store: S) -> S {
        assert!(!self.is_feeding, "the store is changed while no feed is under way");
        std::mem::replace(&mut self.store, store)
    }

    /// Drops the engine and keeps the store, as a crash does.
    #[must_use]
    pub fn into_store(self) -> S {
        self.store
    }

    /// The position of the newest entry.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.last
    }

    /// Everything up to here is in the synced log.
    #[must_use]
    pub fn synced_through(&self) -> Lsn {
        self.synced
    }

    /// Everything up to here is in the store.
    #[must_use]
    pub fn fed_through(&self) -> Lsn {
        self.fed
    }

    /// Approximate memory of the records that are not in the store yet, in bytes.
    #[must_use]
    pub fn unfed_bytes(&self) -> u64 {
        self.memtable.bytes()
    }

    /// Bytes of the entries that are not in the synced log yet.
    #[must_use]
    pub fn unsynced_bytes(&self) -> u64 {
        let in_flight = self.in_flight.map_or(0, |(_, bytes)| bytes);
        (self.groups.iter().map(Group::len).sum::<usize>() + in_flight) as u64
    }

    /// Whether a flush has begun, so that more feeds follow.
    #[must_use]
    pub fn is_flushing(&self) -> bool {
        self.memtable.is_flushing()
    }
}

/// Why an engine could not start from a store and a log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// Log and store contradict each other. The directory counts as a lost disk.
    #[error(transparent)]
    Untrusted(#[from] Untrusted),
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

#[cfg(test)]
mod tests;
