//! Tests of what GC rounds remove and keep, with real storage engines and a simulated network.

mod backlog;
mod due_keys;
mod slow_scans;

use std::collections::VecDeque;

use bytes::Bytes;
use starling_core::causality::{
    Dot, MergeKind, OPERATION_LIFETIME, OperationId, Put, PutKind, RecordAge, VersionVector,
};
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, ClusterId, Lsn};
use starling_core::ring::replicas::Replicas;
use starling_core::time::{Timestamp, WallTime};
use starling_storage::engine::Engine;
use starling_storage::log::{LogId, Scanner};
use starling_storage::op::{DiskRequest, Stored, Ticket};
use starling_storage::store::MemoryStore;

use super::*;
use crate::membership::ReportedTime;
use crate::membership::testing::active_entry;
use crate::peers::testing::TestPeers;
use crate::slots::gc::GcTable;

/// The time when a test begins, in milliseconds. All operations started some time before.
const BEGIN: u64 = 10_000_000;

struct Replica {
    engine: Engine<MemoryStore>,
    epochs: GcTable,
    collector: Collector,
    writing: Actor,
    obstacle: Option<Obstacle>,
    unsynced: Vec<(Lsn, u64)>,
}

type Act<'a> = Box<dyn FnOnce(&mut Collector, &mut GcEnv<'_>) + 'a>;

/// Three nodes that each store every slot.
struct ReplicaGroup {
    replicas: Vec<Replica>,
    view: RingView,
    now: Moment,
    peers: TestPeers,
    /// Messages in flight: sender, receiver, message.
    network: VecDeque<(usize, usize, GcMessage)>,
    available_at: Moment,
    others_report_time: bool,
    /// The deletes of expired values, and the nodes that started them.
    deletes: Vec<(usize, Bytes, VersionVector)>,
    /// The registers that drivers have asked to settle.
    unsettled: Vec<Bytes>,
    /// While this is set, reads that may wait are collected here with their tokens instead of being executed.
    waiting_reads: Option<Vec<(u64, DiskRequest)>>,
    /// The keys whose records scans have read.
    scanned: Vec<Bytes>,
}

fn view() -> RingView {
    RingView::build(ClusterId(1), Replicas::default(), &[1, 2, 3].map(|id| active_entry(NodeId(id)))).unwrap()
}

impl ReplicaGroup {
    fn new() -> ReplicaGroup {
        let replicas = (1..=3).map(|id| {
            let scan = Scanner::new(LogId(id)).finish();
            Replica {
                engine: Engine::recover(MemoryStore::default(), scan).unwrap(),
                epochs: GcTable::default(),
                collector: Collector::new(NodeId(id), &GcConfig::default(), 0),
                writing: Actor(900 + id),
                obstacle: None,
                unsynced: Vec::new(),
            }
        });
        ReplicaGroup {
            replicas: replicas.collect(),
            view: view(),
            now: Moment(1_000_000),
            peers: TestPeers::default(),
            network: VecDeque::new(),
            available_at: Moment::default(),
            others_report_time: true,
            deletes: Vec::new(),
            unsettled: Vec::new(),
            waiting_reads: None,
            scanned: Vec::new(),
        }
    }

    /// The reason why a slot's next round has not started.
    fn cause(&self, at: usize, slot: Slot) -> GcCause {
        self.replicas[at].collector.wait(slot, self.now).cause
    }

    fn with(&mut self, at: usize, act: impl FnOnce(&mut Collector, &mut GcEnv<'_>)) {
        self.with_boxed(at, Box::new(act));
    }

    fn with_boxed(&mut self, at: usize, act: Act<'_>) {
        let mut effects = Vec::new();
        let replica = &mut self.replicas[at];
        let obstacle = replica.obstacle.clone();
        let node_time = WallTime(BEGIN + self.now.0 / 1_000);
        let report = ReportedTime { time: node_time, at: Moment::NEVER, delay_max: None };
        let reporters = (1..=3).filter(|_| self.others_report_time);
        self.peers.reported_times = reporters.map(|id| (NodeId(id), report)).collect();
        let mut env = GcEnv {
            now: self.now,
            node_time,
            knows_time: true,
            own: NodeId(at as u64 + 1),
            view: &self.view,
            epochs: &mut replica.epochs,
            peers: &self.peers,
            writing: replica.writing,
            available_at: self.available_at,
            obstacle: &|_| obstacle.clone(),
            out: &mut effects,
        };
        act(&mut replica.collector, &mut env);
        for effect in effects {
            match effect {
                Effect::Send { to, message } => self.network.push_back((at, to.0 as usize - 1, message)),
                Effect::Delete { key, context } => self.deletes.push((at, key, context)),
                Effect::AskTime(_) => {}
                Effect::Settle { key } => self.unsettled.push(key),
                Effect::Disk { token, request: request @ DiskRequest::ReadMany { may_wait: true, .. } }
                    if let Some(reads) = &mut self.waiting_reads =>
                {
                    reads.push((token, request));
                }
                Effect::Disk { token, mut request } => {
                    if let DiskRequest::ReadMany { keys, may_wait: true, .. } = &request {
                        self.scanned.extend_from_slice(keys);
                    }
                    // Small pages, so that a slot has several.
                    if let DiskRequest::ListDue(query) = &mut request {
                        query.keys_max = 2;
                    }
                    match self.execute(at, request) {
                        DiskReply::MetaApplied { lsn, .. } => self.replicas[at].unsynced.push((lsn, token)),
                        reply => {
                            self.with(at, |collector, env| collector.on_disk(token, reply, env).unwrap())
                        }
                    }
                }
            }
        }
    }

    fn execute(&mut self, at: usize, request: DiskRequest) -> DiskReply {
        let mut replies = Vec::new();
        self.replicas[at].engine.submit(Ticket(0), request, &mut replies).unwrap();
        replies.remove(0)
    }

    fn sync(&mut self, at: usize) {
        let engine = &mut self.replicas[at].engine;
        while let Some(group) = engine.take_group() {
            engine.synced(group.through(), &mut Vec::new());
        }
        let through = engine.synced_through();
        let unsynced = &mut self.replicas[at].unsynced;
        let tokens: Vec<u64> = unsynced.extract_if(.., |(lsn, _)| *lsn <= through).map(|(_, t)| t).collect();
        for token in tokens {
            self.with(at, |collector, env| collector.on_durable(token, env));
        }
    }

    /// Syncs all logs and delivers the messages that `arrives` accepts, until the cluster is idle.
    fn settle(&mut self, mut arrives: impl FnMut(usize, usize, &GcMessage) -> bool) {
        loop {
            (0..3).for_each(|at| self.sync(at));
            let Some((from, to, message)) = self.network.pop_front() else { return };
            if arrives(from, to, &message) {
                let from = NodeId(from as u64 + 1);
                self.with(to, |collector, env| collector.handle(from, message, env));
            }
        }
    }

    /// Advances the time and fires the timers that are due.
    fn pass(&mut self, span: Duration, arrives: impl Fn(usize, usize, &GcMessage) -> bool) {
        let end = self.now + span;
        loop {
            self.settle(&arrives);
            let due = self.replicas.iter().map(|replica| replica.collector.next_deadline()).min().unwrap();
            if due > end {
                self.now = end;
                return;
            }
            self.now = self.now.max(due);
            (0..3).for_each(|at| self.with(at, Collector::tick));
        }
    }

    fn store(&mut self, at: usize, key: &Bytes, record: &Record) {
        let change = Change::Merge {
            kind: MergeKind::Plain,
            record: record.clone(),
            own: Actor(0),
            age: RecordAge::default(),
        };
        let slot = Slot::of_key(key);
        let reply = self.execute(at, DiskRequest::Update { slot, key: key.clone(), change });
        if let DiskReply::Applied { applied: Applied::Changed { record, .. }, .. } = reply {
            self.with(at, |collector, env| collector.note(slot, &record, env));
        }
    }

    fn held(&mut self, key: &Bytes) -> Vec<Option<Record>> {
        let slot = Slot::of_key(key);
        (0..3)
            .map(|at| match self.execute(at, DiskRequest::Read { slot, key: key.clone() }) {
                DiskReply::Read { stored: Stored::Present(record), .. } => Some(record),
                DiskReply::Read { stored: Stored::Absent, .. } => None,
                other => panic!("{other:?}"),
            })
            .collect()
    }

    fn driver(&self, key: &Bytes) -> usize {
        self.view.slot(Slot::of_key(key)).read_set()[0].0 as usize - 1
    }
}

fn key() -> Bytes {
    Bytes::from_static(b"key")
}

fn write(before: &Record, actor: u64, value: Option<&'static str>, started: u64) -> Record {
    write_until(before, actor, value, started, None)
}

fn write_until(
    before: &Record,
    actor: u64,
    value: Option<&'static str>,
    started: u64,
    expires: Option<WallTime>,
) -> Record {
    let dot = Dot { actor: Actor(actor), at: Timestamp(started) };
    let put = Put {
        context: before.context().clone(),
        base: Some(Record::default()),
        ..Put::new(
            value.map_or(PutKind::Delete, |value| PutKind::Value { value: value.into(), expires }),
            dot,
            OperationId { started: WallTime(started), nonce: actor },
        )
    };
    match Record::apply(&Change::Put(put), Some(before)) {
        Applied::Changed { record, .. } => record,
        other => panic!("{other:?}"),
    }
}

fn tombstone(started: u64) -> Record {
    write(&write(&Record::default(), 7, Some("v"), started - 1), 8, None, started)
}

const LONG: Duration = Duration::from_secs(300);

#[test]
fn tombstone_held_by_all_replicas_is_removed_everywhere() {
    let mut replicas = ReplicaGroup::new();
    (0..3).for_each(|at| replicas.store(at, &key(), &tombstone(BEGIN - 100_000)));
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!(replicas.held(&key()), [None, None, None]);
    for replica in &replicas.replicas {
        let state = replica.epochs.durable(Slot::of_key(&key()));
        assert_eq!((state.raised, state.committed), (GcEpoch(1), GcEpoch(1)));
        assert!(state.forgotten.0 > BEGIN - 100_000);
    }
    let driver = replicas.driver(&key());
    let counts = replicas.replicas[driver].collector.counts();
    assert_eq!((counts.rounds, counts.agreed, counts.collected), (1, 1, 1));
    assert_eq!(replicas.replicas[driver].collector.waiting(&replicas.view, &replicas.peers), 0);
}

#[test]
fn replica_that_misses_the_commit_still_counts_the_operations_as_forgotten() {
    let mut replicas = ReplicaGroup::new();
    let (slot, lagging) = (Slot::of_key(&key()), (replicas.driver(&key()) + 1) % 3);
    (0..3).for_each(|at| replicas.store(at, &key(), &tombstone(BEGIN - 100_000)));
    replicas.pass(LONG, |_, to, message| to != lagging || !matches!(message, GcMessage::Commit { .. }));
    assert_eq!(replicas.held(&key()).iter().flatten().count(), 1);
    let (epochs, now) = (&replicas.replicas[lagging].epochs, replicas.now);
    assert_eq!(epochs.newest(slot).committed, GcEpoch::default());
    assert!(epochs.forgotten_before(slot, now, WallTime(BEGIN + now.0 / 1_000)).0 > BEGIN - 100_000);
}

#[test]
fn dropping_marks_from_the_future_forgets_no_current_operation() {
    let mut replicas = ReplicaGroup::new();
    let ahead = write(&Record::default(), 7, Some("v"), BEGIN + 3_600_000);
    (0..3).for_each(|at| replicas.store(at, &key(), &ahead));
    replicas.pass(Duration::from_secs(1), |_, _, _| true);
    assert_eq!(replicas.held(&key()).iter().flatten().filter(|held| held.operations().is_empty()).count(), 3);
    let (now, time) = (replicas.now, WallTime(BEGIN + replicas.now.0 / 1_000));
    let forgotten = replicas.replicas[0].epochs.forgotten_before(Slot::of_key(&key()), now, time);
    assert!(forgotten < time.minus(OPERATION_LIFETIME), "{forgotten:?}");
}

#[test]
fn register_is_closed_only_after_its_last_ballot_has_completed() {
    let mut replicas = ReplicaGroup::new();
    let ballot = Ballot { round: Timestamp::at(WallTime(BEGIN - 100_000)).0, actor: Actor(7) };
    let promise = Record::promise(ballot, GcEpoch::default());
    (0..3).for_each(|at| replicas.store(at, &key(), &promise));
    replicas.pass(Duration::from_secs(30), |_, _, _| true);
    assert_eq!(replicas.held(&key()), vec![Some(promise.clone()); 3], "the proposal may still arrive");
    assert_eq!(replicas.unsettled, [key()]);

    let (state, _) = promise.next_state(ballot, None, WallTime(BEGIN));
    (0..3).for_each(|at| replicas.store(at, &key(), &state));
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!(replicas.held(&key()), [None, None, None]);
}

#[test]
fn values_and_partly_replicated_tombstones_are_kept() {
    let mut replicas = ReplicaGroup::new();
    let (value, other) = (Bytes::from_static(b"a value"), Bytes::from_static(b"another"));
    let live = write(&Record::default(), 7, Some("v"), BEGIN - 100_000);
    (0..3).for_each(|at| replicas.store(at, &value, &live));
    (0..2).for_each(|at| replicas.store(at, &key(), &tombstone(BEGIN - 100_000)));
    let newer = write(&tombstone(BEGIN - 100_000), 9, None, BEGIN - 90_000);
    (0..3).for_each(|at| replicas.store(at, &other, &tombstone(BEGIN - 100_000)));
    replicas.store(0, &other, &newer);
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!(replicas.held(&value), vec![Some(live); 3]);
    assert_eq!(replicas.held(&key()).iter().flatten().count(), 2);
    assert_eq!(replicas.held(&other).iter().flatten().count(), 3);
    let driver = replicas.driver(&other);
    assert_eq!(replicas.cause(driver, Slot::of_key(&other)), GcCause::Unequal);
    // The replicas converge, and then the tombstone is removed.
    (0..3).for_each(|at| replicas.store(at, &other, &newer));
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!(replicas.held(&other), [None, None, None]);
}

#[test]
fn round_that_removes_some_of_its_keys_resets_the_backoff() {
    let (mut replicas, deleted) = (ReplicaGroup::new(), tombstone(BEGIN - 100_000));
    let [first, second] = ["k0", "k35733"].map(Bytes::from);
    assert_eq!(Slot::of_key(&first), Slot::of_key(&second));
    let behind = (replicas.driver(&first) + 1) % 3;
    for at in (0..3).filter(|at| *at != behind) {
        replicas.store(at, &first, &deleted);
        replicas.store(at, &second, &deleted);
    }
    replicas.pass(2 * RETRY_MAX, |_, _, _| true);
    for (key, wait_max) in [(first, RETRY_MAX), (second, RETRY_MIN)] {
        replicas.store(behind, &key, &deleted);
        let is_removed = (0..=wait_max.as_secs()).any(|_| {
            replicas.pass(Duration::from_secs(1), |_, _, _| true);
            replicas.held(&key) == [None, None, None]
        });
        assert!(is_removed, "{key:?} is still stored after {wait_max:?}");
    }
}

#[test]
fn round_waits_for_unreachable_replicas_hints_and_recent_operations() {
    let mut replicas = ReplicaGroup::new();
    let driver = replicas.driver(&key());
    replicas.peers.unreachable = (1..=3).filter(|id| *id != driver as u64 + 1).map(NodeId).collect();
    (0..3).for_each(|at| replicas.store(at, &key(), &tombstone(BEGIN - 100_000)));
    replicas.pass(LONG, |_, _, _| true);
    let slot = Slot::of_key(&key());
    assert!(matches!(replicas.cause(driver, slot), GcCause::Unreachable(_)));
    replicas.peers.unreachable.clear();
    let other = (driver + 1) % 3;
    let hints = Obstacle::Hints(vec![NodeId(9)]);
    replicas.replicas[other].obstacle = Some(hints.clone());
    replicas.pass(LONG, |_, _, _| true);
    let by = NodeId(other as u64 + 1);
    assert_eq!(replicas.cause(driver, slot), GcCause::Declined(by, hints));
    assert_eq!(replicas.held(&key()).iter().flatten().count(), 3);
    replicas.replicas[other].obstacle = None;
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!(replicas.held(&key()), [None, None, None]);

    // The operation is recent: the client may retry it for another minute.
    let young = tombstone(BEGIN + replicas.now.0 / 1_000);
    (0..3).for_each(|at| replicas.store(at, &key(), &young));
    replicas.pass(OPERATION_LIFETIME - Duration::from_secs(1), |_, _, _| true);
    assert_eq!(replicas.held(&key()).iter().flatten().count(), 3);
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!(replicas.held(&key()), [None, None, None]);
}

#[test]
fn record_written_after_the_comparison_is_kept() {
    let mut replicas = ReplicaGroup::new();
    (0..3).for_each(|at| replicas.store(at, &key(), &tombstone(BEGIN - 100_000)));
    let writer = (replicas.driver(&key()) + 1) % 3;
    let again = write(&tombstone(BEGIN - 100_000), 9, Some("again"), BEGIN);
    // All replicas agree, but one of them accepts a write before the commit arrives.
    let mut network = Vec::new();
    let due = replicas.replicas.iter().map(|replica| replica.collector.next_deadline()).min().unwrap();
    replicas.now = replicas.now.max(due);
    (0..3).for_each(|at| replicas.with(at, Collector::tick));
    replicas.settle(|from, to, message| {
        let is_commit = matches!(message, GcMessage::Commit { .. });
        if is_commit {
            network.push((from, to, message.clone()));
        }
        !is_commit
    });
    assert_eq!(network.len(), 2);
    replicas.store(writer, &key(), &again);
    replicas.network.extend(network);
    replicas.settle(|_, _, _| true);
    assert_eq!(replicas.held(&key())[writer], Some(again));
    assert_eq!(replicas.held(&key()).iter().flatten().count(), 1);
}

#[test]
fn lost_messages_only_delay_a_round() {
    let mut replicas = ReplicaGroup::new();
    (0..3).for_each(|at| replicas.store(at, &key(), &tombstone(BEGIN - 100_000)));
    let first = std::cell::Cell::new(0);
    replicas.pass(Duration::from_secs(1), |_, _, message| {
        let is_agreed = matches!(message, GcMessage::Agreed { .. });
        first.set(first.get() + usize::from(is_agreed));
        !is_agreed
    });
    assert!(first.get() > 0);
    assert_eq!(replicas.held(&key()).iter().flatten().count(), 3);
    // The next round needs a higher epoch. Its commit is lost once.
    let lost = std::cell::Cell::new(0);
    replicas.pass(LONG, |_, _, message| {
        let is_commit = matches!(message, GcMessage::Commit { .. });
        lost.set(lost.get() + usize::from(is_commit));
        !is_commit || lost.get() > 2
    });
    assert!(lost.get() > 2);
    assert_eq!(replicas.held(&key()), [None, None, None]);
    let committed =
        replicas.replicas.iter().map(|replica| replica.epochs.durable(Slot::of_key(&key())).committed);
    assert!(committed.into_iter().all(|epoch| epoch == GcEpoch(2)));
}

#[test]
fn agreement_is_sent_once_durable_and_a_repeated_proposal_changes_nothing() {
    let mut replicas = ReplicaGroup::new();
    let slot = Slot::of_key(&key());
    let record = tombstone(BEGIN - 100_000);
    (0..3).for_each(|at| replicas.store(at, &key(), &record));
    let driver = replicas.driver(&key());
    let other = (driver + 1) % 3;
    let digest = replicas.view.slot(slot).digest;
    let keys = vec![(key(), record.hash(&key()))];
    let (epoch, proposal) = (GcEpoch(3), 77);
    let propose = GcMessage::Propose { slot, digest, epoch, proposal, keys };
    let from = NodeId(driver as u64 + 1);
    replicas.with(other, |collector, env| collector.handle(from, propose.clone(), env));
    assert!(replicas.network.is_empty());
    replicas.with(other, |collector, env| collector.handle(from, propose.clone(), env));
    let declined = GcMessage::Declined { slot, epoch, proposal, why: Obstacle::Raised(epoch) };
    assert_eq!(replicas.network.pop_front(), Some((other, driver, declined)));
    replicas.sync(other);
    let writing = Actor(901 + other as u64);
    let agreed = GcMessage::Agreed { slot, epoch, proposal, equal: vec![true], writing };
    assert_eq!(replicas.network.pop_front(), Some((other, driver, agreed)));
    // After a restart the node refuses an older round.
    replicas.replicas[other].epochs =
        GcTable::parse(replicas.replicas[other].engine.meta(), Moment(0)).unwrap();
    replicas.with(other, |collector, env| collector.handle(from, propose, env));
    assert!(matches!(replicas.network.pop_front(), Some((_, _, GcMessage::Declined { .. }))));
    // A replica that did not agree to a round does not execute it.
    let commit = GcMessage::Commit {
        slot,
        digest,
        epoch: GcEpoch(9),
        removed: vec![(key(), record.hash(&key()))],
        compacted: Vec::new(),
        writing: Vec::new(),
        marks_before: WallTime(BEGIN),
    };
    replicas.with(other, |collector, env| collector.handle(from, commit, env));
    assert_eq!(replicas.held(&key())[other], Some(record));
}

/// After a crash, a driver must not reuse an epoch that another replica has agreed to. If it did, that
/// replica's old reply would count for the new proposal, which lists different keys.
#[test]
fn proposal_is_sent_once_durable_and_replies_to_older_proposals_are_ignored() {
    let mut replicas = ReplicaGroup::new();
    let slot = Slot::of_key(&key());
    (0..3).for_each(|at| replicas.store(at, &key(), &tombstone(BEGIN - 100_000)));
    let driver = replicas.driver(&key());
    replicas.with(driver, Collector::tick);
    assert!(replicas.network.is_empty(), "its own epoch is not durable yet");
    replicas.sync(driver);
    let sent: Vec<_> = replicas.network.drain(..).collect();
    let [(_, _, GcMessage::Propose { epoch, proposal, .. }), (_, _, GcMessage::Propose { .. })] = &sent[..]
    else {
        panic!("{sent:?}")
    };
    for at in (0..3).filter(|at| *at != driver) {
        let writing = Actor(901 + at as u64);
        let old =
            GcMessage::Agreed { slot, epoch: *epoch, proposal: proposal ^ 1, equal: vec![true], writing };
        replicas.with(driver, |collector, env| collector.handle(NodeId(at as u64 + 1), old, env));
    }
    assert!(replicas.network.is_empty(), "those replies belong to another request");
    replicas.network.extend(sent);
    replicas.settle(|_, _, _| true);
    assert_eq!(replicas.held(&key()), [None, None, None]);
}

#[test]
fn round_waits_for_the_repair_budget() {
    let mut replicas = ReplicaGroup::new();
    (0..3).for_each(|at| replicas.store(at, &key(), &tombstone(BEGIN - 100_000)));
    replicas.available_at = replicas.now + LONG;
    replicas.pass(LONG - Duration::from_secs(1), |_, _, _| true);
    assert_eq!(replicas.held(&key()).iter().flatten().count(), 3);
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!(replicas.held(&key()), [None, None, None]);
}

#[test]
fn long_context_loses_the_entries_of_former_actors() {
    let mut replicas = ReplicaGroup::new();
    let mut record = Record::default();
    for actor in 1..=40 {
        record = write(&record, actor, Some("v"), BEGIN - 200_000 + actor);
    }
    record = write(&record, 902, Some("last"), BEGIN - 100_000);
    assert_eq!(record.context().len(), 41);
    (0..3).for_each(|at| replicas.store(at, &key(), &record));
    replicas.pass(LONG, |_, _, _| true);
    let held = replicas.held(&key());
    let compacted = held[0].clone().unwrap();
    assert_eq!(held, vec![Some(compacted.clone()); 3]);
    assert_eq!((compacted.context().len(), compacted.operations().len()), (1, 0));
    assert_eq!((compacted.values(), compacted.epoch()), (record.values(), GcEpoch(1)));
    // A record that was read before the round is refused; one that was read after it is merged.
    let merge = |read| Change::Merge {
        kind: MergeKind::Plain,
        record: record.clone(),
        own: Actor(0),
        age: RecordAge { read: GcEpoch(read), committed: GcEpoch(1) },
    };
    let apply = |read| Record::apply(&merge(read), Some(&compacted));
    assert_eq!(apply(0), Applied::Refused(starling_core::causality::Refusal::Collected));
    assert!(matches!(apply(1), Applied::Changed { .. }));
}

#[test]
fn long_context_is_compacted_while_its_key_is_written() {
    for expires in [None, Some(WallTime(BEGIN + 3_600_000))] {
        let mut replicas = ReplicaGroup::new();
        let mut record = Record::default();
        for actor in 1..=40 {
            record = write(&record, actor, Some("v"), BEGIN - 200_000 + actor);
        }
        record = write_until(&record, 902, Some("just now"), BEGIN, expires);
        (0..3).for_each(|at| replicas.store(at, &key(), &record));
        replicas.pass(Duration::from_secs(1), |_, _, _| true);
        let held = replicas.held(&key());
        assert_eq!(held.iter().flatten().map(|record| record.context().len()).collect::<Vec<_>>(), [1; 3]);
        // The marks that deduplicate recent retries are kept.
        assert!(held.iter().flatten().all(|record| record.operations().len() == 1));
    }
}

#[test]
fn value_with_a_long_ttl_does_not_delay_tombstone_gc_in_its_slot() {
    let mut replicas = ReplicaGroup::new();
    let slot = Slot::of_key(&key());
    let mut others = (0_u64..).map(|number| Bytes::from(number.to_be_bytes().to_vec()));
    let other = others.find(|other| Slot::of_key(other) == slot).unwrap();
    let session = write_until(&Record::default(), 7, Some("v"), BEGIN, Some(WallTime(BEGIN + 3_600_000)));
    (0..3).for_each(|at| replicas.store(at, &other, &session));
    (0..3).for_each(|at| replicas.store(at, &key(), &tombstone(BEGIN - 100_000)));
    replicas.pass(Duration::from_secs(1), |_, _, _| true);
    assert_eq!(replicas.held(&key()), [None, None, None]);
    assert_eq!(replicas.held(&other), vec![Some(session); 3]);
}

#[test]
fn driver_that_restarts_often_still_removes_old_tombstones() {
    let mut rng = starling_core::rng::Rng::from_number(2);
    let mut replicas = ReplicaGroup::new();
    // Pick one of the last slots, which the driver would never reach if every sweep started at the first.
    let names = (0..).map(|number: u64| Bytes::from(number.to_be_bytes().to_vec()));
    let key = names.into_iter().find(|key| Slot::of_key(key).get() > 16_000).unwrap();
    (0..3).for_each(|at| replicas.store(at, &key, &tombstone(BEGIN - 100_000)));
    let driver = replicas.driver(&key);
    let mut lives = 0;
    while replicas.held(&key).iter().flatten().count() > 0 {
        lives += 1;
        assert!(lives < 100, "the tombstone was never garbage-collected");
        let collector = Collector::new(NodeId(driver as u64 + 1), &GcConfig::default(), rng.bits());
        replicas.replicas[driver].collector = collector;
        replicas.with(driver, |collector, env| collector.begin(env.now));
        replicas.pass(Duration::from_secs(30), |_, _, _| true);
    }
    assert_eq!(replicas.held(&key), [None, None, None]);
}
