//! The coordinator's side of a [bulk insert](starling_core::wire::insert), which writes many keys. An entry without a context is skipped if its key exists, and one with a
//! context is applied like a put. The keys stay batched all the way to the replicas (Request Batch,
//! *Patterns of Distributed Systems*).
//!
//! ```text
//! Probing ─────────────────▶ Applying ─────────▶ Replicating ──▶ respond
//!   until each key is          writing the         until each record
//!   absent on a majority,      new keys            is durable on
//!   or found on a replica      locally             W replicas
//! ```
//!
//! This is a fast path for healthy clusters. It does not forward, resend or create hints, and it stops at a
//! ring change. The client falls back to ordinary puts for any keys that were not committed.

use std::collections::BTreeMap;

use starling_core::causality::{Applied, Dot, VersionVector};
use starling_core::id::{NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Level, Mutation, Problem, Write};
use starling_core::wire::insert::{
    INSERT_ENTRIES_MAX, Insert, InsertMessage, InsertReply, Inserted, InsertedRecord, Insertion,
};
use starling_core::wire::peer::PeerMessage;

use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::{Event, Operation, Progress};
use crate::replication::quorum::{Quorum, QuorumStatus};
use crate::replication::request::check_level;
use crate::replication::time;
use crate::replication::writes::apply::{self, Base};
use crate::replication::writes::check::check_content;

pub mod replica;

/// A record that exceeds its value by more than this is left to the client, so that a batch fits into a frame.
const RECORD_OVERHEAD_MAX: usize = 4 << 10;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct BulkInsert {
    request: RequestId,
    origin: Origin,
    deadline: Moment,
    /// The outcome of each key so far.
    outcomes: Vec<Insertion>,
    /// The entries that are still being processed. An entry that fails one state does not move on to the
    /// next.
    entries: Vec<Entry>,
    /// For each replica that has yet to reply, the indices in `entries` of the keys that it was sent.
    asked: BTreeMap<NodeId, Vec<usize>>,
    state: State,
    /// The number of local writes that the disk has applied but has not yet reported as durable.
    unlogged: usize,
}

#[derive(Debug)]
struct Entry {
    /// The entry's index in the request.
    place: usize,
    slot: Slot,
    write: Write,
    /// The verified context, until the write is submitted.
    context: VersionVector,
    /// The quorum for the probe, and later for the write.
    quorum: Quorum,
    /// Set once the dot has been issued.
    dot: Option<Dot>,
    /// Whether the entry has been abandoned and left to the client.
    is_dropped: bool,
}

#[derive(Debug)]
enum State {
    Probing,
    /// The disk replies in the order of the entries.
    Applying {
        applied: usize,
        records: BTreeMap<NodeId, Vec<InsertedRecord>>,
    },
    Replicating,
}

/// Refuses a request that is invalid as a whole.
pub(crate) fn check(insert: &Insert, env: &ReplicationEnv<'_>) -> Result<(), Problem> {
    let count = insert.entries.len();
    if count > INSERT_ENTRIES_MAX {
        let message = format!("the request has {count} entries; at most {INSERT_ENTRIES_MAX} are allowed");
        return Err(Problem::new(Code::BadRequest, message));
    }
    time::check_insert(insert.operation, &env.node)
}

impl BulkInsert {
    /// Starts a bulk insert. If no entry can be written, responds immediately and returns `None`.
    pub(crate) fn start(
        request: RequestId,
        origin: Origin,
        Insert { entries, operation, w }: Insert,
        deadline: Moment,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<BulkInsert> {
        let outcomes = vec![Insertion::NotApplied; entries.len()];
        let mut admitted = Vec::with_capacity(entries.len());
        admitted.extend(entries.into_iter().enumerate().filter_map(|(place, (key, mutation))| {
            let write = Write {
                key,
                mutation,
                operation,
                is_keyed: false,
                has_read: true,
                attempt: 1,
                w,
                sloppy: false,
                sent: None,
            };
            Entry::admit(place, write, env)
        }));
        let (entries, asked, state) = (admitted, BTreeMap::new(), State::Probing);
        let mut insert =
            BulkInsert { request, origin, deadline, outcomes, entries, asked, state, unlogged: 0 };
        insert.probe(env);
        matches!(insert.advance(env), Progress::Pending).then_some(insert)
    }

    /// Probes all replicas at once, so that a slow one does not cost a second round trip.
    fn probe(&mut self, env: &mut ReplicationEnv<'_>) {
        for (place, entry) in self.entries.iter().enumerate().filter(|(_, entry)| entry.needs_probe()) {
            entry.quorum.members().for_each(|replica| self.asked.entry(replica).or_default().push(place));
        }
        for (&replica, places) in &self.asked {
            let entries = places.iter().map(|place| &self.entries[*place]);
            let keys =
                entries.map(|entry| (env.node.slots.view.slot(entry.slot).digest, entry.write.key.clone()));
            let (request, keys) = (self.request, keys.collect());
            if replica == env.node.id {
                replica::on_probe(replica, request, keys, env);
            } else {
                env.node.send(replica, PeerMessage::Insert(InsertMessage::Probe { request, keys }));
            }
        }
    }

    /// Writes the keys that have a context, or are absent on a majority, to the local disk.
    fn apply(&mut self, env: &mut ReplicationEnv<'_>) {
        self.entries.retain_mut(|entry| {
            if !entry.needs_probe() || !entry.is_dropped && entry.quorum.status() == QuorumStatus::Reached {
                let base = Base::from(std::mem::take(&mut entry.context));
                entry.dot = apply::submit(self.request, &entry.write, base, apply::plain, env).ok();
            }
            if entry.dot.is_some() {
                self.outcomes[entry.place] = Insertion::Unknown;
                entry.quorum = Quorum::of_writes(&env.node.slots.view.slot(entry.slot), entry.write.w);
            }
            entry.dot.is_some()
        });
        self.asked.clear();
        self.state = State::Applying { applied: 0, records: BTreeMap::new() };
    }

    fn on_applied(&mut self, result: Applied, env: &mut ReplicationEnv<'_>) {
        let State::Applying { applied, records } = &mut self.state else { return };
        let Some(entry) = self.entries.get_mut(*applied) else { return };
        self.unlogged += usize::from(!matches!(result, Applied::Refused(_)));
        match result {
            Applied::Changed { record, .. }
                if record.siblings().len() == 1
                    && record.pins() == 0
                    && record.encoded_len() as usize
                        <= entry.write.mutation.value_bytes() + RECORD_OVERHEAD_MAX
                    && env.node.slots.is_readable(&entry.write.key) =>
            {
                let slots = &env.node.slots;
                let (digest, epoch) = (slots.view.slot(entry.slot).digest, slots.read_epoch(entry.slot));
                for replica in entry.quorum.members().filter(|replica| *replica != env.node.id) {
                    let (key, record) = (entry.write.key.clone(), record.clone());
                    records.entry(replica).or_default().push(InsertedRecord { digest, epoch, key, record });
                    self.asked.entry(replica).or_default().push(*applied);
                }
            }
            Applied::Refused(_) => {
                (entry.is_dropped, self.outcomes[entry.place]) = (true, Insertion::NotApplied)
            }
            // A concurrent write got in first, so the record has other siblings. Leave the key to the client:
            // a batch of such larger records might not fit into a frame.
            _ => entry.is_dropped = true,
        }
        *applied += 1;
    }

    /// A key that exists on any replica that replied to the probe is dropped, even if a majority has no record.
    fn on_reply(&mut self, from: NodeId, reply: InsertReply, env: &mut ReplicationEnv<'_>) {
        match (&self.state, reply) {
            (State::Probing, InsertReply::Absent(is_absent)) => {
                for (place, is_absent) in self.asked.remove(&from).into_iter().flatten().zip(is_absent) {
                    self.entries[place].quorum.accept(from);
                    self.entries[place].is_dropped |= !is_absent;
                }
            }
            (State::Replicating, InsertReply::Stored(stored)) => {
                for (place, stored) in self.asked.remove(&from).into_iter().flatten().zip(stored) {
                    let Entry { quorum, dot, .. } = &mut self.entries[place];
                    let is_proof = dot.is_some_and(|dot| env.writes.dots.accepts_ack(dot, stored));
                    planted!(InsertCountsRefusals => let is_proof = true);
                    if is_proof { quorum.accept(from) } else { quorum.decline(from) }
                }
            }
            _ => {}
        }
    }

    /// Moves through as many states as possible without waiting.
    fn advance(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let is_decided = |entry: &Entry| entry.is_dropped || entry.quorum.status() != QuorumStatus::Pending;
        if matches!(self.state, State::Probing)
            && !self.asked.contains_key(&env.node.id)
            && self.entries.iter().filter(|entry| entry.needs_probe()).all(is_decided)
        {
            if env.node.now.monotonic >= self.deadline {
                return self.answer(env);
            }
            self.apply(env);
        }
        if let State::Applying { applied, records } = &mut self.state
            && *applied == self.entries.len()
        {
            // All dots were issued within one input, so they have the same actor.
            let actor =
                self.entries.iter().find_map(|entry| entry.dot).map_or(env.node.actor, |dot| dot.actor);
            for (replica, records) in std::mem::take(records) {
                let message = InsertMessage::Replicate { request: self.request, actor, records };
                env.node.send(replica, PeerMessage::Insert(message));
            }
            self.state = State::Replicating;
        }
        if matches!(self.state, State::Replicating) && self.unlogged == 0 {
            self.entries.iter_mut().for_each(|entry| entry.quorum.accept(env.node.id));
            if self.entries.iter().all(is_decided) {
                return self.answer(env);
            }
        }
        Progress::Pending
    }

    fn answer(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        for entry in &self.entries {
            if let Some(dot) = entry.dot
                && !entry.is_dropped
                && entry.quorum.status() == QuorumStatus::Reached
            {
                self.outcomes[entry.place] = Insertion::Committed(dot);
            }
        }
        let outcomes = std::mem::take(&mut self.outcomes);
        env.answer(self.origin, Answer::Inserted(Inserted { outcomes }));
        Progress::Done
    }
}

impl Entry {
    fn needs_probe(&self) -> bool {
        self.write.mutation.context().is_none()
    }

    /// Returns `None` unless the write is valid, this node can coordinate it, and all replicas are reachable.
    ///
    /// The probe needs a majority. If the local replica alone had missed a write to the key, the new value would
    /// become a sibling.
    fn admit(place: usize, write: Write, env: &ReplicationEnv<'_>) -> Option<Entry> {
        let slot = Slot::of_key(&write.key);
        let view = env.node.slots.view.slot(slot);
        let is_admitted = view.is_replica(env.node.id)
            && !env.node.slots.gained.contains(slot)
            && env.node.slots.is_readable(&write.key)
            && check_level(write.w, &view).is_ok()
            && !env.is_clock_off()
            && view.read_set().iter().all(|replica| env.node.can_reach(*replica))
            && matches!(
                write.mutation,
                Mutation::Put { expires: None, .. } | Mutation::Delete { context: Some(_) }
            );
        let context = check_content(&write, env).ok()?;
        let quorum = Quorum::of_reads(&view, Level::Majority);
        planted!(InsertAsksOneReplica => let quorum = Quorum::of_reads(&view, Level::One));
        is_admitted.then_some(Entry { place, slot, write, context, quorum, dot: None, is_dropped: false })
    }
}

impl Operation for BulkInsert {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        match event {
            Event::Insert { from, reply } => self.on_reply(from, reply, env),
            Event::Applied(applied) => self.on_applied(applied, env),
            Event::Logged => self.unlogged -= 1,
            // No replies are outstanding while applying, so a refusal in that state is stale.
            Event::Refused { from, .. } if !matches!(self.state, State::Applying { .. }) => {
                let places = self.asked.remove(&from).into_iter().flatten();
                places.for_each(|place| self.entries[place].quorum.decline(from));
            }
            Event::Deadline => {
                let own = env.node.id;
                self.asked
                    .keys()
                    .filter(|replica| **replica != own)
                    .for_each(|replica| env.node.report_unresponsive(*replica));
                return self.answer(env);
            }
            // Respond now. A key whose quorum is already complete still counts as committed, because all its
            // acknowledgements arrived before the ring change.
            Event::RingChanged { .. } => return self.answer(env),
            _ => {}
        }
        self.advance(env)
    }

    fn due(&self) -> Moment {
        self.deadline
    }
}

#[cfg(test)]
mod tests;
