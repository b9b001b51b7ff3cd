//! The simulated disk: the real storage engine on top of an in-memory log and store. A crash can lose part of
//! either.
//!
//! ```text
//! submit ─▶ queue ─execute─▶ Engine ─write─▶ segment bytes, unsynced ─sync─▶ durable ─▶ store (flushed later)
//!            lost             lost           kept, torn or lost              kept        reverts to any state
//!            └────────────────────── in a crash ────────────────────────┘                since the checkpoint
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::{Record, Refusal};
use starling_core::id::Lsn;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::slot::Slot;
use starling_core::rng::Rng;
use starling_core::wire::history::HistoryQuery;
use starling_storage::engine::Engine;
use starling_storage::log::{Group, LogId, SegmentName};
use starling_storage::op::{CorruptionKind, DiskReply, DiskRequest, MetaKey, Ticket};
use starling_storage::replay::Replay;
use starling_storage::store::{MemoryStore, Replacement, Store, sums_of};
use starling_storage::suspect_slots::SuspectSlots;

/// The size at which a new segment starts. Small, so that checkpoints and recovery span several segments.
const SEGMENT_BYTES: usize = 128 << 10;

/// Memory for the memtable and cache. Small enough to force evictions.
const MEMORY_BYTES: u64 = 16 << 10;

/// Zero bytes after the last write in a segment, because real segment files are preallocated and zeroed.
const ZEROS: usize = 64;

/// The byte limit per multi-record read when `page_keys` is set: enough for a few records.
const PAGE_BYTES: u64 = 1_500;

/// The disk of one simulated machine.
#[derive(Debug)]
pub(super) struct Disk {
    log: LogId,
    segments: Vec<Segment>,
    /// Buffers of deleted segments, kept for reuse because growing a buffer costs more than filling it.
    free_buffers: Vec<Vec<u8>>,
    content: Content,
    queue: Vec<(Ticket, DiskRequest)>,
    /// The records that each comparison found equal, by ticket. Used by the observer.
    found_equal: BTreeMap<Ticket, Vec<(Bytes, Lsn, Record)>>,
    writing: Option<Writing>,
    /// The position and low-water mark of a checkpoint entry that has not been synced yet.
    checkpoint: Option<(Lsn, Lsn)>,
    journal: journal::Journal,
    /// The metadata in the synced log when the directory was closed.
    closed_meta: BTreeMap<MetaKey, Bytes>,
    suspect_slots: SuspectSlots,
    /// Whether the store has corruption that has not been detected or repaired yet.
    is_rotten: bool,
    #[cfg(feature = "planted-bugs")]
    sums: planted_faults::Sums,
    /// The probability that a sync is followed by a memtable flush.
    pub(super) flush_per_mille: u32,
    /// Whether the disk refuses writes because it is full.
    pub(super) is_full: bool,
    /// If set, the disk measures its records, and is also full once they take three quarters of this size.
    pub(super) size: Option<u64>,
    /// If set, caps the number of keys that a listing returns.
    pub(super) page_keys: Option<usize>,
}

#[derive(Debug)]
enum Content {
    /// A process has the directory open.
    Open(Box<Engine<MemoryStore>>),
    /// No process has the directory open.
    Closed(MemoryStore),
}

#[derive(Clone, Debug)]
struct Segment {
    generation: u64,
    bytes: Vec<u8>,
    through: Lsn,
}

#[derive(Clone, Debug)]
struct Writing {
    through: Lsn,
    begin: usize,
}

/// The effect of a crash on the log group that was being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CrashOutcome {
    /// No group was being written.
    Idle,
    /// The whole group is on disk, though it was never reported to the node as durable.
    Kept,
    /// Part of the group is on disk.
    Torn,
    /// None of the group is on disk.
    Lost,
}

impl Disk {
    /// An empty disk that flushes the memtable after a sync with probability `flush_per_mille`.
    pub(super) fn new(flush_per_mille: u32, rng: &mut Rng) -> Disk {
        Disk::empty(LogId(rng.bits()), flush_per_mille)
    }

    fn empty(log: LogId, flush_per_mille: u32) -> Disk {
        Disk {
            log,
            segments: Vec::new(),
            free_buffers: Vec::new(),
            content: Content::Closed(MemoryStore::default()),
            queue: Vec::new(),
            found_equal: BTreeMap::new(),
            writing: None,
            checkpoint: None,
            journal: journal::Journal::default(),
            closed_meta: BTreeMap::new(),
            suspect_slots: SuspectSlots::default(),
            is_rotten: false,
            #[cfg(feature = "planted-bugs")]
            sums: planted_faults::Sums::default(),
            flush_per_mille,
            is_full: false,
            size: None,
            page_keys: None,
        }
    }

    /// Opens the directory and runs the engine's recovery, as a starting node does. Returns the node's
    /// metadata.
    ///
    /// Unless the log was corrupted on purpose, an error means a bug in the storage engine: this disk never
    /// loses data that it reported as durable.
    pub(super) fn open(&mut self) -> Result<BTreeMap<MetaKey, Bytes>, String> {
        #[cfg(feature = "planted-bugs")]
        planted_faults::truncate_log(self);
        let replay = self.replay()?;
        let end = replay.scan.end;
        let store = match &mut self.content {
            Content::Closed(store) => std::mem::take(store),
            Content::Open(_) => return Err("the directory is in use".to_owned()),
        };
        let mut engine = Engine::recover(store, replay).map_err(|error| error.to_string())?;
        engine.set_memory(MEMORY_BYTES);
        // Runs with small pages also get a short change history, so that watches fall behind it.
        engine.set_history_bytes(if self.page_keys.is_some() { 32 << 10 } else { 1 << 20 });
        #[cfg(feature = "planted-bugs")]
        self.sums.restore(&mut engine);
        if let Some(segment) = self.segments.last_mut() {
            // The crash may have kept a group that was never reported as durable.
            segment.through = end;
        }
        self.begin_segment(end);
        let meta = engine.meta().clone();
        self.journal = journal::Journal::default();
        // A new segment starts with an end marker, which lets recovery distinguish a torn tail from a
        // truncated log.
        self.append(Group::end_marker(end).finish(self.name()));
        self.content = Content::Open(Box::new(engine));
        Ok(meta)
    }

    /// The end of the durable log, if the disk is open.
    pub(super) fn end(&self) -> Option<Lsn> {
        match &self.content {
            Content::Open(engine) => Some(engine.synced_through()),
            Content::Closed(_) => None,
        }
    }

    /// The last log position, durable or not, and this node's boot record. `None` if the disk is not open.
    pub(super) fn own_boot_record(&self) -> Option<(Lsn, Bytes)> {
        match &self.content {
            Content::Open(engine) => {
                Some((engine.last(), engine.meta().get(&MetaKey::OwnBootRecord)?.clone()))
            }
            Content::Closed(_) => None,
        }
    }

    /// Queues a request for the next batch.
    pub(super) fn submit(&mut self, ticket: Ticket, mut request: DiskRequest) {
        if let Some(most) = self.page_keys {
            match &mut request {
                DiskRequest::List { keys_max, .. } | DiskRequest::ListKeys { keys_max, .. } => {
                    *keys_max = most.min(*keys_max)
                }
                DiskRequest::ListDue(query) => query.keys_max = most.min(query.keys_max),
                DiskRequest::History(HistoryQuery::Changes { changes_max, .. }) => *changes_max = 4 * most,
                DiskRequest::ReadMany { bytes_max, .. } => *bytes_max = PAGE_BYTES.min(*bytes_max),
                _ => {}
            }
        }
        self.queue.push((ticket, request));
    }

    /// Executes the queued requests, with those that may wait last. The replies mean *applied*, not *durable*.
    pub(super) fn execute(&mut self) -> Result<Vec<DiskReply>, String> {
        let DiskSpace { free_bytes, floor_bytes, .. } = self.space();
        let Content::Open(engine) = &mut self.content else { return Ok(Vec::new()) };
        let mut replies = Vec::with_capacity(self.queue.len());
        engine.refuse_except_deletes(
            (free_bytes < floor_bytes).then_some(Refusal::DiskFull { free_bytes, floor_bytes }),
        );
        self.queue.sort_by_key(|(_, request)| request.may_wait());
        for (ticket, request) in self.queue.drain(..) {
            self.suspect_slots.verify(&request, engine).map_err(|error| error.to_string())?;
            if matches!(request, DiskRequest::ListKeys { .. }) {
                self.suspect_slots.verify_all(engine).map_err(|error| error.to_string())?;
            }
            if let Some(reply) = self.suspect_slots.answer(ticket, &request) {
                replies.push(reply);
                self.suspect_slots.report_new(&mut replies);
                continue;
            }
            let asked = request.slot_and_key().map(|(slot, _)| slot);
            if let DiskRequest::DropCorrupt { slot } = &request {
                self.suspect_slots.corrupt_dropped(*slot);
            }
            let compared = match &request {
                DiskRequest::Compare { records, .. } => records.iter().map(|(key, _)| key.clone()).collect(),
                _ => Vec::new(),
            };
            self.journal.add(&request, engine);
            engine.submit(ticket, request, &mut replies).map_err(|error| error.to_string())?;
            self.journal.records.pop_if(|(lsn, ..)| *lsn > engine.last());
            if let Some(DiskReply::Compared { is_equal, .. }) = replies.last() {
                let equal = compared.into_iter().zip(is_equal).filter(|(_, is_equal)| **is_equal);
                let equal = equal.filter_map(|(key, _)| contents::read(engine, key)).collect();
                self.found_equal.insert(ticket, equal);
            }
            if let Some(reply) = replies.last_mut() {
                self.suspect_slots.check_reply(asked, reply);
            }
            self.suspect_slots.report_new(&mut replies);
        }
        Ok(replies)
    }

    /// Scrubs the whole store by comparing it with the expected slot checksums. Each problem is reported
    /// once.
    pub(super) fn scrub(&mut self) -> Result<Vec<DiskReply>, String> {
        let mut replies = Vec::new();
        let Content::Open(engine) = &mut self.content else { return Ok(replies) };
        let (first, last) = all_slots();
        if !self.is_rotten || !engine.is_replayed() {
            return Ok(replies);
        }
        let found = sums_of(engine.store(), first, last).map_err(|error| error.to_string())?;
        let differing = engine.sums_in_store(first, last).differing(&found);
        self.is_rotten = !differing.is_empty() || !self.suspect_slots.slots().is_empty();
        for slot in differing {
            let mut is_corrupt = false;
            let seen = engine.store().scan(slot, slot, &mut |_, key, value| {
                is_corrupt |= value.check(key).is_err();
            });
            seen.map_err(|error| error.to_string())?;
            self.suspect_slots
                .mark(slot, if is_corrupt { CorruptionKind::Corrupt } else { CorruptionKind::Mismatch });
        }
        self.suspect_slots.report_new(&mut replies);
        Ok(replies)
    }

    /// Fault: flips a bit in a stored record.
    pub(super) fn corrupt(&mut self, slot: Slot, key: &Bytes) {
        let Content::Open(engine) = &mut self.content else { return };
        engine.clear_cache();
        self.is_rotten = engine.store_mut().corrupt(slot, key);
    }

    /// Fault: silently removes a record from the store. Only valid right after a start, because a running
    /// store never loses a record silently: it reports any record that it cannot read.
    pub(super) fn lose(&mut self, slot: Slot, key: &Bytes) {
        let Content::Open(engine) = &mut self.content else { return };
        engine.clear_cache();
        let store = engine.store_mut();
        if let Ok(through) = store.through() {
            let gone = Replacement::new(slot, key.clone(), None);
            // A store in memory does not fail.
            // The loss is not in the log, so a crash must not undo half of it, and leave the record without its index entry.
            let _ = store.replace(&[gone], through).and_then(|()| store.checkpoint());
            self.is_rotten = true;
        }
    }

    /// Whether the store has corruption that has not been detected or repaired yet.
    pub(super) fn is_rotten(&self) -> bool {
        self.is_rotten || !self.suspect_slots.slots().is_empty()
    }

    /// Starts writing the next log group, unless there is none or a write is in progress. The group becomes
    /// durable at the next [`sync`](Disk::sync).
    pub(super) fn write(&mut self) -> Option<Lsn> {
        let Content::Open(engine) = &mut self.content else { return None };
        let group = engine.take_group()?;
        let through = group.through();
        let synced = engine.synced_through();
        if self.segments.last().is_none_or(|segment| segment.bytes.len() >= SEGMENT_BYTES) {
            self.begin_segment(synced);
        }
        let begin = self.segments.last().map_or(0, |segment| segment.bytes.len());
        self.append(group.finish(self.name()));
        self.writing = Some(Writing { through, begin });
        Some(through)
    }

    /// Makes the written group durable. Sometimes also flushes the memtable and writes a checkpoint.
    pub(super) fn sync(&mut self, rng: &mut Rng) -> Result<Vec<DiskReply>, String> {
        let mut replies = Vec::new();
        let Some(Writing { through, .. }) = self.writing.take() else {
            return Ok(replies);
        };
        let Content::Open(engine) = &mut self.content else { return Ok(replies) };
        self.journal.forget_through(engine.synced_through());
        engine.synced(through, &mut replies);
        if let Some(segment) = self.segments.last_mut() {
            segment.through = through;
        }
        if let Some((_, low_water)) = self.checkpoint.take_if(|(at, _)| *at <= through) {
            let last = self.segments.len() - 1;
            let needed = self.segments.iter().position(|segment| segment.through > low_water);
            let gone = self.segments.drain(..needed.unwrap_or(last).min(last));
            self.free_buffers.extend(gone.map(|segment| segment.bytes));
        }
        // The store lags behind the log by a random number of entries.
        if rng.chance(self.flush_per_mille) {
            self.flush_batch(rng.between(1, 200) as usize)?;
        }
        let Content::Open(engine) = &mut self.content else { return Ok(replies) };
        let low_water = engine.flushed_through();
        // Only checkpoints that free a segment are worth writing.
        let is_due = self.segments.len() > 2 && self.segments[0].through <= low_water;
        if self.checkpoint.is_none() && is_due {
            let store = engine.store_mut();
            store
                .replace(&[], low_water)
                .and_then(|()| store.checkpoint())
                .map_err(|error| error.to_string())?;
            // Sometimes leave the checkpoint out of the log, as if the process had died after the store's
            // checkpoint but before logging it.
            if rng.chance(800) {
                self.checkpoint = Some((engine.checkpoint(low_water), low_water));
            }
        }
        Ok(replies)
    }

    /// Flushes up to `entries_max` synced entries to the store. Returns whether there were any.
    fn flush_batch(&mut self, entries_max: usize) -> Result<bool, String> {
        let Content::Open(engine) = &mut self.content else { return Ok(false) };
        let Some(flush_batch) = engine.take_flush_batch(entries_max) else { return Ok(false) };
        #[cfg(feature = "planted-bugs")]
        let flush_batch = planted_faults::merged(flush_batch, engine.store());
        flush_batch.write_to(engine.store_mut()).map_err(|error| error.to_string())?;
        engine.flushed(flush_batch);
        #[cfg(feature = "planted-bugs")]
        planted_faults::flushed(engine);
        Ok(true)
    }

    /// Flushes all synced entries to the store.
    pub(super) fn catch_up(&mut self) -> Result<(), String> {
        while self.flush_batch(200)? {}
        Ok(())
    }

    /// The machine loses power, or the process is killed.
    pub(super) fn crash(&mut self, rng: &mut Rng) -> CrashOutcome {
        self.queue.clear();
        self.found_equal.clear();
        self.checkpoint = None;
        self.suspect_slots = SuspectSlots::default();
        let mut outcome = CrashOutcome::Idle;
        if let (Some(Writing { begin, .. }), Some(segment)) = (self.writing.take(), self.segments.last_mut())
        {
            let kept = match rng.below(3) {
                0 => segment.bytes.len(),
                1 => rng.between(begin as u64 + 1, segment.bytes.len() as u64 - 1) as usize,
                _ => begin,
            };
            outcome = if kept == segment.bytes.len() {
                CrashOutcome::Kept
            } else if kept == begin {
                CrashOutcome::Lost
            } else {
                CrashOutcome::Torn
            };
            segment.bytes.truncate(kept);
            if outcome == CrashOutcome::Torn {
                // A torn write need not be a prefix: some bytes may still be the old ones.
                if rng.chance(300) {
                    let at = begin + rng.index(kept - begin);
                    segment.bytes[at] = 0;
                }
                segment.bytes.extend([0; ZEROS]);
            }
        }
        self.close(|store| {
            let share = [0, 200, 900, 1_000][rng.index(4)];
            store.crash(|| rng.chance(share));
        });
        outcome
    }

    /// Fault: flips a bit in the log where it cannot be mistaken for a torn write, i.e. before the last
    /// group. Returns whether the log is now corrupt; if so, the next start must refuse the directory.
    pub(super) fn corrupt_log(&mut self, rng: &mut Rng) -> bool {
        let full: Vec<usize> =
            (0..self.segments.len()).filter(|at| !self.segments[*at].bytes.is_empty()).collect();
        // Try several times, because a flipped bit has no effect in unused bytes, such as padding or a torn
        // tail that an earlier recovery discarded.
        for _ in 0..50 {
            let Some(segment) = rng.pick(&full).copied() else { return false };
            let (at, bit) = (rng.index(self.segments[segment].bytes.len()), 1 << rng.below(8));
            self.segments[segment].bytes[at] ^= bit;
            if self.replay().is_err() {
                return true;
            }
            self.segments[segment].bytes[at] ^= bit;
        }
        false
    }

    /// Writes and syncs everything, then closes the directory.
    pub(super) fn shut(&mut self, rng: &mut Rng) -> Result<(), String> {
        self.execute()?;
        self.suspect_slots = SuspectSlots::default();
        while self.writing.is_some() || self.write().is_some() {
            self.sync(rng)?;
        }
        self.close(|_| {});
        Ok(())
    }

    /// Copies the directory. If the node is running, the copy looks as if the node had crashed.
    pub(super) fn copy(&self, rng: &mut Rng) -> Disk {
        let store = match &self.content {
            Content::Closed(store) => store.clone(),
            Content::Open(engine) => engine.store().clone(),
        };
        let mut copy = Disk {
            segments: self.segments.clone(),
            content: Content::Closed(store),
            writing: self.writing.clone(),
            closed_meta: self.all_durable_meta(),
            is_rotten: self.is_rotten,
            page_keys: self.page_keys,
            ..Disk::empty(self.log, self.flush_per_mille)
        };
        if matches!(self.content, Content::Open(_)) {
            copy.crash(rng);
        }
        copy
    }

    fn close(&mut self, spoil: impl FnOnce(&mut MemoryStore)) {
        self.closed_meta = self.all_durable_meta();
        let content = std::mem::replace(&mut self.content, Content::Closed(MemoryStore::default()));
        let mut store = match content {
            Content::Open(engine) => {
                #[cfg(feature = "planted-bugs")]
                self.sums.remember(&engine);
                engine.into_store()
            }
            Content::Closed(store) => store,
        };
        spoil(&mut store);
        self.content = Content::Closed(store);
    }

    fn replay(&self) -> Result<Replay, String> {
        let segments = self.segments.iter().map(|segment| (segment.generation, &segment.bytes[..]));
        Replay::of(self.log, segments).map_err(|error| error.to_string())
    }

    fn begin_segment(&mut self, through: Lsn) {
        let generation = self.segments.last().map_or(1, |segment| segment.generation + 1);
        // A segment usually grows to about the size of the previous one.
        let as_before = self.segments.last().map_or(0, |segment| segment.bytes.len());
        let mut bytes = self.free_buffers.pop().unwrap_or_else(|| Vec::with_capacity(as_before));
        bytes.clear();
        self.segments.push(Segment { generation, bytes, through });
    }

    fn name(&self) -> SegmentName {
        let generation = self.segments.last().map_or(1, |segment| segment.generation);
        SegmentName { log: self.log, generation }
    }

    fn append(&mut self, bytes: Vec<u8>) {
        if let Some(segment) = self.segments.last_mut() {
            segment.bytes.extend(bytes);
        }
    }
}

fn all_slots() -> (Slot, Slot) {
    (Slot::of_hash(0), Slot::of_hash(u64::MAX))
}

mod contents;
mod journal;
#[cfg(feature = "planted-bugs")]
pub(super) mod planted_faults;
#[cfg(test)]
mod tests;
