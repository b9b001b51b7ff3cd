//! Observes all replicas and coordinators during a run, and drives the checkers that need more than client
//! histories.
//!
//! ```text
//! Input ───▶ ┌──────────┐ ◀─── Output        disk replies          ─▶ honest_contexts, repair_only_adds
//!            │ Observer │                    requests and changes  ─▶ repair_only_adds
//! start ───▶ └──────────┘ ───▶ violations    replies and responses ─▶ read_replies, honest_answers
//! ```
//!
//! The observer does not influence the run. It looks only at inputs, outputs and disks, never at a node's
//! state, which may be wrong.

mod acks;
mod duplicates;
mod losses;
mod reads;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::{
    Applied, Change, Compact, Dot, Lock, OperationId, Record, Refusal, VersionVector,
};
use starling_core::id::{Lsn, NodeId, SessionId};
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, KeyRequest, RangeRequest, Request};
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;
use starling_storage::op::{DiskReply, DiskRequest, MetaKey, Stored, Ticket};

use super::host::{self, Host};
use super::invariants::bounds::Caps;
use super::invariants::hint_removal;
use super::invariants::honest_contexts::{ExecutedWrite, KeyWrites, RecordSummary};
use super::invariants::issued_dots::Dots;
use super::invariants::repair_only_adds::{self, ExpectedWrites};
use reads::Reads;

/// Everything that was observed so far.
#[derive(Default)]
pub(super) struct Observer {
    replica_count: usize,
    /// Assigns each key a number. The other maps use these numbers, which are cheaper to look up.
    keys: BTreeMap<Bytes, usize>,
    key_names: Vec<Bytes>,
    /// The key of every write that a disk was asked to execute.
    writes: BTreeMap<Dot, usize>,
    key_writes: Vec<KeyWrites>,
    hosts: Vec<ObservedHost>,
    /// The puts that a clone or zombie has sent to its disk, with their keys.
    duplicate_puts: BTreeMap<Ticket, (usize, ExecutedWrite)>,
    caps: Vec<Caps>,
    /// The number of hint removals checked.
    pub(super) hint_removals: u64,
    /// The number of nodes named in write responses whose disks were checked.
    pub(super) acks_checked: u64,
    violations: Vec<Violation>,
}

/// The observed state of one machine.
#[derive(Default)]
struct ObservedHost {
    replicas: BTreeMap<usize, ObservedReplica>,
    /// Records that become durable when the log is synced to their position.
    unsynced: VecDeque<(Lsn, usize, Rc<RecordSummary>)>,
    /// For each key, all writes that have been durable here. A reply that is in flight outlives the record that it was about.
    ever_synced: BTreeMap<usize, VersionVector>,
    /// Disk requests that await a reply, in order.
    pending: VecDeque<(Ticket, usize, DiskOperation)>,
    /// For each pending hint removal, the hosts of the key's replicas.
    hint_removals: BTreeMap<Ticket, Vec<usize>>,
    synced: Lsn,
    has_lost_a_disk: bool,
    /// The writes that had begun when the machine last lost its disk.
    writes_before_loss: BTreeSet<Dot>,
    /// Whether an old process has acted as this node, on a disk that the observer cannot see.
    has_had_a_zombie: bool,
    /// Keys whose stored records were corrupted or removed by a fault.
    corrupt_keys: BTreeSet<usize>,
    reads: Reads,
    /// Slots that have had a GC round, according to the metadata that this node wrote.
    gc_status: BTreeSet<Slot>,
    expected_writes: ExpectedWrites,
    /// For each pending bulk insert, the number of disks that must have an entry before it is reported as
    /// committed.
    inserts: BTreeMap<(SessionId, u64), usize>,
}

/// A machine's record of one key.
#[derive(Clone, Debug, Default)]
struct ObservedReplica {
    applied: Rc<RecordSummary>,
    durable: Rc<RecordSummary>,
    /// Whether the disk has returned the record since the node started. Until it has, the observer's copy may
    /// be out of date, because a newer record may have survived the crash.
    is_current: bool,
    /// The record that the latest compaction was requested for.
    to_compact: Option<Rc<RecordSummary>>,
    /// Whether that round compared only pins. It forgets no dot, and the other replicas may still be behind.
    only_releases_pins: bool,
    /// Whether a removal or compaction may have survived a crash without being reported as durable.
    may_be_gone: bool,
    /// The writes that this node held as hints, and has since delivered and removed.
    delivered: VersionVector,
    since: Moment,
}

enum DiskOperation {
    Read,
    Merge(RecordSummary),
    Remove,
    Gc,
    Compact,
    DropCorrupt,
    Put { write: Box<ExecutedWrite>, base: Option<RecordSummary>, operation: OperationId },
}

impl ObservedHost {
    /// The latest durable record of a key that the observer has seen.
    fn on_disk(&self, key: usize) -> Option<&RecordSummary> {
        // A record that is still listed in `unsynced` counts as durable if the log has already been synced
        // past its position.
        let newer = self.unsynced.iter().rev().find(|(lsn, of, _)| *of == key && *lsn <= self.synced);
        let known = self.replicas.get(&key).map(|replica| &replica.durable);
        newer.map(|(_, _, summary)| &**summary).or(known.map(|summary| &**summary))
    }
}

impl Observer {
    /// Observes a cluster with `replica_count` replicas per key. `changes_ring` says whether the replicas may
    /// change.
    pub(super) fn new(hosts: &[Host], replica_count: usize, changes_ring: bool) -> Observer {
        // Across several ring changes, any node may be a replica of a key for a while and add to its record.
        let replicas_ever = if changes_ring { hosts.len() } else { replica_count };
        Observer {
            replica_count,
            caps: hosts.iter().map(|host| Caps::of(&host.config, replicas_ever, changes_ring)).collect(),
            hosts: hosts.iter().map(|_| ObservedHost::default()).collect(),
            ..Observer::default()
        }
    }

    /// The limits on a host's queues and records.
    pub(super) fn caps(&self, host: usize) -> Caps {
        self.caps[host]
    }

    /// The context of a machine's record of the key, and when that record last changed.
    pub(super) fn stored(&self, host: usize, key: &Bytes) -> Option<(&VersionVector, Moment)> {
        let replica = self.hosts[host].replicas.get(self.keys.get(key)?)?;
        (!replica.applied.context.is_empty()).then_some((&replica.applied.context, replica.since))
    }

    /// The violations since the last call.
    pub(super) fn take_violations(&mut self) -> impl Iterator<Item = Violation> + '_ {
        self.violations.drain(..)
    }

    /// A node is about to handle an input.
    pub(super) fn input(&mut self, host: usize, now: Moment, input: &Input, dots: &mut Dots) {
        self.hosts[host].reads.begin();
        if matches!(
            input,
            Input::Deadline
                | Input::Peer { message: PeerMessage::Refused { .. }, .. }
                | Input::Disk(DiskReply::Read { stored: Stored::Lost, .. })
        ) {
            self.hosts[host].reads.may_ask_more();
        }
        if matches!(input, Input::Disk(DiskReply::Durable { .. })) {
            self.hosts[host].reads.may_restart();
        }
        match input {
            Input::Disk(reply) => self.disk_replied(host, now, reply, dots),
            Input::Client { session, id, request, .. } => {
                if let Request::Key(KeyRequest::Write(write)) = request {
                    self.hosts[host].expected_writes.asked(write.operation);
                }
                if let Request::Range(RangeRequest::Insert(insert)) = request {
                    self.insert_requested(host, (*session, *id), insert);
                }
                if let Request::Key(request) = request {
                    self.hosts[host].reads.asked(
                        Origin::Client(*session, *id),
                        request,
                        self.replica_count,
                        now,
                    );
                }
            }
            Input::Peer { from, message: PeerMessage::Forward { request, ask, .. } } => {
                if let KeyRequest::Write(write) = ask {
                    self.hosts[host].expected_writes.asked_by(
                        *from,
                        *request,
                        write.attempt,
                        write.operation,
                    );
                }
                self.hosts[host].reads.asked(Origin::Node(*from, *request), ask, self.replica_count, now);
            }
            Input::Peer { from, message: PeerMessage::Fetched { request, record, raised, .. } } => {
                let key = self.hosts[host].reads.fetched(*from, *request, record.as_ref(), *raised);
                if let (Some(key), Some(record)) = (key, record) {
                    let violation = dots.passed(&key, record);
                    self.violations.extend(violation);
                }
            }
            Input::Peer { from, message: PeerMessage::Equal(equal) } => {
                self.hosts[host].reads.equal(*from, equal)
            }
            _ => {}
        }
    }

    /// A node sends a request to its disk. For a removal, `replicates_slot` says whether the node is a replica of
    /// the slot.
    pub(super) fn disk_requested(
        &mut self,
        host: usize,
        now: Moment,
        ticket: Ticket,
        request: &DiskRequest,
        replicates_slot: bool,
    ) {
        let (key, requested) = match request {
            DiskRequest::Read { key, .. } => {
                self.hosts[host].reads.reads_own(ticket, key);
                (key, DiskOperation::Read)
            }
            DiskRequest::Update { key, change: Change::Merge { record, .. }, .. } => {
                let (number, merged) = (self.number(key), RecordSummary::of(record));
                if let Some(ballot) =
                    record.accepted().filter(|_| record.lock().and_then(Lock::decision).is_some())
                {
                    self.key_writes[number].add_decision(ballot);
                }
                if let Some(evidence) = self.key_writes[number].add_state(&merged) {
                    self.report(Invariant::HonestContexts, host, key, (now, now), &evidence);
                }
                (key, DiskOperation::Merge(merged))
            }
            DiskRequest::Update { key, change: Change::Put(put), .. } => {
                if let Some(evidence) = self.hosts[host].expected_writes.executed(put.dot, put.operation) {
                    self.report(Invariant::RepairOnlyAdds, host, key, (now, now), &evidence);
                }
                let number = self.number(key);
                self.writes.insert(put.dot, number);
                let base = put.base.as_ref().map(RecordSummary::of);
                (key, DiskOperation::Put { write: Box::new(put.into()), base, operation: put.operation })
            }
            DiskRequest::Update { key, change: Change::Announce(_), .. } => {
                (key, DiskOperation::Merge(RecordSummary::default()))
            }
            DiskRequest::Update { key, change: Change::Compact(_), .. } => (key, DiskOperation::Compact),
            // On a replica, a removal is tombstone GC. On any other node, it removes a hint.
            DiskRequest::Remove { slot, key, .. }
                if replicates_slot && self.hosts[host].gc_status.contains(slot) =>
            {
                (key, DiskOperation::Gc)
            }
            DiskRequest::Remove { key, .. } => (key, DiskOperation::Remove),
            DiskRequest::Meta { entries, .. } => {
                let slots = entries.iter().filter_map(|(key, _)| match key {
                    MetaKey::GcState(slot) => Some(*slot),
                    _ => None,
                });
                self.hosts[host].gc_status.extend(slots);
                return;
            }
            // These requests need no tracking. The observer sees anti-entropy records when they are sent and
            // when they are merged, and direct reads are checked through the client history.
            DiskRequest::Sums { .. }
            | DiskRequest::List { .. }
            | DiskRequest::ListDue(_)
            | DiskRequest::ListKeys { .. }
            | DiskRequest::History(_)
            | DiskRequest::ReadHash { .. }
            | DiskRequest::ReadMany { .. }
            | DiskRequest::Compare { .. } => return,
            DiskRequest::DropCorrupt { slot } => return self.slot_discarded(host, ticket, *slot),
        };
        let key = self.number(key);
        self.hosts[host].pending.push_back((ticket, key, requested));
    }

    /// Sets the number of replicas per key, as seen by the node that handles the next input.
    pub(super) fn set_replica_count(&mut self, replica_count: usize) {
        self.replica_count = replica_count;
    }

    /// A node removes a record from a slot that it does not replicate. `replicas` are the hosts of the slot's
    /// replicas.
    pub(super) fn hint_removal_requested(&mut self, host: usize, ticket: Ticket, replicas: Vec<usize>) {
        self.hosts[host].hint_removals.insert(ticket, replicas);
    }

    /// A node asks its disk to compact `stored`. The reply has only the result, and after a crash the observer
    /// may not have seen the stored record yet.
    pub(super) fn compaction_requested(
        &mut self,
        host: usize,
        key: &Bytes,
        stored: &Record,
        round: &Compact,
    ) {
        let key = self.number(key);
        let replica = self.hosts[host].replicas.entry(key).or_default();
        replica.to_compact = Some(Rc::new(RecordSummary::of(stored)));
        replica.only_releases_pins = stored.has_certified_pins(round.certified);
    }

    /// A node starts an operation of its own.
    pub(super) fn started_write(&mut self, host: usize, operation: OperationId) {
        self.hosts[host].expected_writes.asked(operation);
    }

    /// A node issues a dot.
    pub(super) fn issued(&mut self, host: usize, dot: Dot) {
        if let Some(evidence) = self.hosts[host].expected_writes.issued(dot) {
            let evidence = format!("{}: {evidence}", host::name(host));
            self.violations.push(Violation::general(Invariant::RepairOnlyAdds, evidence));
        }
    }

    /// A node sends a message.
    pub(super) fn sent(
        &mut self,
        host: usize,
        to: NodeId,
        now: Moment,
        message: &PeerMessage,
        opened: ContextSecret<'_>,
    ) {
        match message {
            PeerMessage::Fetch { request, key, .. } => self.hosts[host].reads.fetches(*request, key),
            PeerMessage::Replicate { request, key, .. } => self.hosts[host].reads.replicates(*request, key),
            PeerMessage::Forward { request, ask: KeyRequest::Write(write), .. } => {
                if write.mutation.is_release() {
                    self.hosts[host].expected_writes.released(write.operation);
                }
                if let Some(evidence) = self.hosts[host].expected_writes.forwarded(*request, write.operation)
                {
                    self.report(Invariant::RepairOnlyAdds, host, &write.key, (now, now), &evidence);
                }
            }
            PeerMessage::Forwarded { request, answer, .. } => {
                self.answered(host, reads::Origin::Node(to, *request), now, answer, opened);
            }
            _ => {}
        }
    }

    /// A node responds to a client request or a forwarded request.
    pub(super) fn answered(
        &mut self,
        host: usize,
        origin: reads::Origin,
        now: Moment,
        answer: &Answer,
        opened: ContextSecret<'_>,
    ) {
        if let Some((key, since, evidence)) = self.hosts[host].reads.answered(origin, answer, opened) {
            let evidence = format!("wrong read response: {evidence}");
            self.report(Invariant::ExactSiblings, host, &key, (since, now), &evidence);
        }
    }

    fn disk_replied(&mut self, host: usize, now: Moment, reply: &DiskReply, dots: &mut Dots) {
        let (ticket, lsn) = match reply {
            DiskReply::Applied { ticket, lsn, .. }
            | DiskReply::Read { ticket, lsn, .. }
            | DiskReply::Removed { ticket, lsn, .. } => (*ticket, *lsn),
            DiskReply::Durable { through } => return self.synced(host, *through),
            DiskReply::MetaApplied { .. }
            | DiskReply::Sums { .. }
            | DiskReply::Listed { .. }
            | DiskReply::DueListed { .. }
            | DiskReply::KeysListed { .. }
            | DiskReply::History { .. }
            | DiskReply::ReadHash { .. }
            | DiskReply::ReadMany { .. }
            | DiskReply::Compared { .. }
            | DiskReply::CorruptionFound { .. } => return,
            DiskReply::CorruptDropped { ticket, lsn, .. } => {
                return self.corrupt_dropped(host, *ticket, *lsn);
            }
        };
        let observed = &mut self.hosts[host];
        let Some((_, key, requested)) = observed.pending.pop_front_if(|(other, ..)| *other == ticket) else {
            return;
        };
        let replica = observed.replicas.entry(key).or_default();
        let observation = match (reply, requested) {
            (DiskReply::Read { stored: Stored::Present(record), .. }, _) => {
                observed.reads.own_read(ticket, Some(record));
                ObservedRecord { record, is_change: false, write: None, sources: Vec::new() }
            }
            (DiskReply::Read { stored: Stored::Absent, .. }, _) => {
                observed.reads.own_read(ticket, None);
                if replica.may_be_gone && !replica.is_current {
                    replica.applied = Rc::default();
                    replica.durable = Rc::default();
                }
                if *replica.applied != RecordSummary::default() {
                    let evidence = "its disk reports the key as absent, although it held a record";
                    let since = replica.since;
                    self.report_of(Invariant::HonestContexts, host, key, (since, now), evidence);
                }
                return;
            }
            (DiskReply::Removed { is_gone, .. }, requested) => {
                let replicas = observed.hint_removals.remove(&ticket);
                if !*is_gone {
                    return;
                }
                let since = std::mem::replace(&mut replica.since, now);
                let held = std::mem::take(&mut replica.applied);
                if replicas.is_some() {
                    replica.delivered.join(&held.context);
                }
                let was_current = std::mem::replace(&mut replica.is_current, true);
                observed.unsynced.push_back((lsn, key, Rc::default()));
                if matches!(requested, DiskOperation::Gc) {
                    // If the observer has not seen the record since a crash, we do not know its contents,
                    // only that all replicas held the same record.
                    let known = was_current.then_some(held);
                    return self.collected_by_round(host, key, now, known.as_deref());
                }
                // Skip replicas that have lost their disk or this record. They get the record back from the
                // other replicas.
                let has_all_records = |other: &usize| {
                    !self.hosts[*other].has_lost_a_disk && !self.hosts[*other].corrupt_keys.contains(&key)
                };
                let on_disk = |other: usize| (host::name(other), self.hosts[other].on_disk(key));
                let mut replicas =
                    replicas.into_iter().flatten().filter(has_all_records).map(on_disk).peekable();
                self.hint_removals += u64::from(replicas.peek().is_some());
                if let Some(evidence) = hint_removal::check_removal(&held, &self.key_writes[key], replicas) {
                    self.report_of(Invariant::HintsDrain, host, key, (since, now), &evidence);
                }
                return;
            }
            // GC compaction is the only way for a live record to forget dots.
            (DiskReply::Applied { applied, .. }, DiskOperation::Compact) => {
                if let Applied::Changed { record, .. } = applied {
                    let after = Rc::new(RecordSummary::of(record));
                    let before = std::mem::replace(&mut replica.applied, after.clone());
                    let before = replica.to_compact.take().filter(|_| !replica.is_current).unwrap_or(before);
                    replica.is_current = true;
                    replica.since = now;
                    observed.unsynced.push_back((lsn, key, after));
                    if !replica.only_releases_pins {
                        self.key_writes[key].compacted(&before);
                    }
                }
                return;
            }
            (DiskReply::Applied { applied, .. }, requested) => {
                let (record, is_adopted) = match applied {
                    Applied::Changed { record, .. } | Applied::Unchanged { record } => (record, false),
                    Applied::Adopted { record, .. } => (record, true),
                    Applied::Refused(refusal) => {
                        if let (Refusal::Behind | Refusal::Collected, DiskOperation::Put { operation, .. }) =
                            (refusal, requested)
                        {
                            observed.expected_writes.undone(operation);
                        }
                        return;
                    }
                };
                let (write, sources) = match requested {
                    DiskOperation::Read
                    | DiskOperation::Remove
                    | DiskOperation::Gc
                    | DiskOperation::Compact
                    | DiskOperation::DropCorrupt => return,
                    DiskOperation::Merge(merged) => (None, vec![merged]),
                    DiskOperation::Put { write, base, .. } => {
                        ((!is_adopted).then_some(*write), base.into_iter().collect())
                    }
                };
                ObservedRecord { record, is_change: true, write, sources }
            }
            _ => return,
        };
        if observation.write.is_none()
            && replica.is_current
            && replica.applied.is_of(observation.record)
            && observation.sources.is_empty()
        {
            return;
        }
        self.check_replica(host, now, key, lsn, observation, dots);
    }

    /// A comparison found that a node's disk has this record.
    pub(super) fn found_equal(
        &mut self,
        host: usize,
        now: Moment,
        key: &Bytes,
        lsn: Lsn,
        record: &Record,
        dots: &mut Dots,
    ) {
        let key = self.number(key);
        self.hosts[host].replicas.entry(key).or_default();
        let observation = ObservedRecord { record, is_change: false, write: None, sources: Vec::new() };
        self.check_replica(host, now, key, lsn, observation, dots);
    }

    /// Checks the removal of a record by tombstone GC.
    fn collected_by_round(&mut self, host: usize, key: usize, now: Moment, before: Option<&RecordSummary>) {
        if let Some(evidence) = self.key_writes[key].collected(before) {
            self.report_of(Invariant::HonestContexts, host, key, (now, now), &evidence);
        }
    }

    pub(crate) fn is_collected(&self, key: &Bytes, dot: Dot) -> bool {
        self.keys.get(key).is_some_and(|key| self.key_writes[*key].forgotten().contains(&dot))
    }

    pub(super) fn has_had_gc_round(&self, slot: Slot) -> bool {
        self.hosts.iter().any(|host| host.gc_status.contains(&slot))
    }

    /// The dots that tombstone GC has forgotten, by key.
    pub(super) fn collected(&self) -> BTreeMap<Bytes, BTreeSet<Dot>> {
        let key_writes = self
            .key_names
            .iter()
            .zip(&self.key_writes)
            .filter(|(_, writes_of_key)| !writes_of_key.forgotten().is_empty());
        key_writes.map(|(name, writes_of_key)| (name.clone(), writes_of_key.forgotten().clone())).collect()
    }

    /// Checks a record that a replica holds.
    fn check_replica(
        &mut self,
        host: usize,
        now: Moment,
        key: usize,
        lsn: Lsn,
        observation: ObservedRecord<'_>,
        dots: &mut Dots,
    ) {
        let Some(replica) = self.hosts[host].replicas.get_mut(&key) else { return };
        let is_after_removal = replica.may_be_gone && !replica.is_current;
        if is_after_removal {
            replica.applied = Rc::default();
        }
        let before = replica.applied.clone();
        let since = replica.since;
        let was_current = std::mem::replace(&mut replica.is_current, true);
        let after = if before.is_of(observation.record) {
            before.clone()
        } else {
            Rc::new(RecordSummary::of(observation.record))
        };
        if !Rc::ptr_eq(&before, &after) {
            replica.applied = after.clone();
            replica.since = now;
            self.hosts[host].unsynced.push_back((lsn, key, after.clone()));
        }
        // Skip this check right after a crash, which may have kept a newer record than the last one that the
        // observer saw.
        let evidence = (observation.is_change && was_current).then(|| {
            let mut sources: Vec<&RecordSummary> = observation.sources.iter().collect();
            sources.push(&before);
            repair_only_adds::check(&sources, observation.write.as_ref(), &after)
        });
        if let Some(write) = observation.write {
            self.key_writes[key].add_write(write);
        }
        if let Some(evidence) = evidence.flatten() {
            self.report_of(Invariant::RepairOnlyAdds, host, key, (since, now), &evidence);
        }
        if Rc::ptr_eq(&before, &after) {
            return;
        }
        self.key_writes[key].track_register(&before, &after);
        let is_replica = self.hosts[host].gc_status.contains(&Slot::of_key(&self.key_names[key]));
        let is_back = || self.key_writes[key].check_return(&before, &after).filter(|_| is_replica);
        if let Some(evidence) = self.key_writes[key].check(&before, &after).or_else(is_back) {
            self.report_of(Invariant::HonestContexts, host, key, (since, now), &evidence);
        }
        if let Some(evidence) = self.caps[host].check_record(observation.record) {
            self.report_of(Invariant::Bounds, host, key, (since, now), &evidence);
        }
        self.violations.extend(dots.passed(&self.key_names[key], observation.record));
    }

    fn synced(&mut self, host: usize, through: Lsn) {
        let ObservedHost { unsynced, replicas, synced, ever_synced, .. } = &mut self.hosts[host];
        *synced = through;
        while let Some((_, key, summary)) = unsynced.pop_front_if(|(lsn, ..)| *lsn <= through) {
            ever_synced.entry(key).or_default().join(&summary.context);
            if let Some(replica) = replicas.get_mut(&key) {
                replica.durable = summary;
            }
        }
    }

    fn number(&mut self, key: &Bytes) -> usize {
        if let Some(number) = self.keys.get(key) {
            return *number;
        }
        self.key_writes.push(KeyWrites::default());
        self.key_names.push(key.clone());
        self.keys.insert(key.clone(), self.key_writes.len() - 1);
        self.key_writes.len() - 1
    }

    fn report_of(
        &mut self,
        which: Invariant,
        host: usize,
        key: usize,
        span: (Moment, Moment),
        evidence: &str,
    ) {
        self.report(which, host, &self.key_names[key].clone(), span, evidence);
    }

    fn report(&mut self, which: Invariant, host: usize, key: &Bytes, span: (Moment, Moment), evidence: &str) {
        let evidence = format!("{}: {evidence}", host::name(host));
        self.violations.push(Violation::of_key(which, key, span, evidence));
    }
}

/// A record in a disk reply.
struct ObservedRecord<'a> {
    record: &'a Record,
    /// Whether the record results from a change. If so, `write` and `sources` are its inputs.
    is_change: bool,
    write: Option<ExecutedWrite>,
    sources: Vec<RecordSummary>,
}

/// The cluster secret, needed to decode the contexts in responses.
pub(super) type ContextSecret<'a> = Option<&'a starling_core::causality::ClusterSecret>;

pub(super) use reads::Origin;

#[cfg(test)]
mod tests;
