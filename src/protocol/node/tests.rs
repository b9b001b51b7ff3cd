//! Tests of a single-node cluster, with a disk that the test controls.

mod restart_check;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Applied, OperationId, Put, PutKind, Record};
use starling_core::id::{GcEpoch, Lsn, RequestId, SessionId};
use starling_core::ring::entry::Name;
use starling_core::ring::slot::Slot;
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::antientropy::{AntiEntropyMessage, QuestionId};
use starling_core::wire::client::{
    Answer, Code, Health, Level, Mutation, Outcome, Problem, Read, Request, Write,
};
use starling_core::wire::gc::GcState;
use starling_core::wire::gossip::{Body, Gossip, MemberUpdate};
use starling_core::wire::peer::{PeerMessage, PeerRefusal, Purpose};
use starling_storage::op::{CorruptionKind, DiskReply, DiskRequest, Stored, Ticket};

use super::*;
use crate::output::Destination;
use crate::slots::table::SlotStatus;

const WALL: WallTime = WallTime(1_000_000_000);
const PEER: NodeId = NodeId(42);

/// A node that bootstraps a single-node cluster, and its disk.
struct Harness {
    node: Node,
    now: Now,
    disk: Vec<(Ticket, DiskRequest)>,
    meta: BTreeMap<MetaKey, Bytes>,
    records: BTreeMap<Bytes, Record>,
    log: Lsn,
}

impl Harness {
    fn start(meta: BTreeMap<MetaKey, Bytes>, seed: u64) -> (Harness, Vec<Output>) {
        let address: SocketAddr = ([127, 0, 0, 1], 1).into();
        let config = NodeConfig::new(Name::new("n1").unwrap(), address);
        let now = Now { monotonic: Moment(1_000_000), wall: WALL };
        let mut out = Vec::new();
        let node = Node::start(config, &meta, Lsn(0), now, Rng::from_number(seed), &mut out).unwrap();
        let (disk, records) = (Vec::new(), BTreeMap::new());
        (Harness { node, now, disk, meta, records, log: Lsn(0) }, out)
    }

    /// A node that serves requests.
    fn serving() -> Harness {
        let (mut harness, out) = Harness::start(BTreeMap::new(), 1);
        harness.collect(out);
        for _ in 0..100 {
            if harness.node.is_serving() {
                // Complete the outstanding disk requests.
                harness.run_disk();
                return harness;
            }
            harness.run_disk();
            let due = harness.node.next_deadline().max(harness.now.monotonic);
            harness.now.monotonic = due;
            harness.handle(Input::Deadline);
        }
        panic!("the node never started serving: {:?}", harness.node.why_not_serving());
    }

    /// Queues the disk requests from the outputs and returns the rest.
    fn collect(&mut self, out: Vec<Output>) -> Vec<Output> {
        let mut rest = Vec::new();
        for output in out {
            match output {
                Output::Disk { ticket, request } => self.disk.push((ticket, request)),
                Output::Notice(Notice::Issued(_)) => {}
                output => rest.push(output),
            }
        }
        rest
    }

    fn handle(&mut self, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        self.node.handle(self.now, input, &mut out);
        self.collect(out)
    }

    /// Executes all disk requests without syncing.
    fn execute(&mut self) -> Vec<Output> {
        let mut out = Vec::new();
        while !self.disk.is_empty() {
            let (ticket, request) = self.disk.remove(0);
            self.log.0 += 1;
            let lsn = self.log;
            let reply = match request {
                DiskRequest::Meta { entries } => {
                    for (key, value) in entries {
                        match value {
                            Some(value) => self.meta.insert(key, value),
                            None => self.meta.remove(&key),
                        };
                    }
                    DiskReply::MetaApplied { ticket, lsn }
                }
                DiskRequest::Update { slot, key, change } => {
                    let applied = Record::apply(&change, self.records.get(&key));
                    if let Applied::Changed { record, .. } = &applied {
                        self.records.insert(key, record.clone());
                    }
                    DiskReply::Applied { ticket, slot, lsn, applied }
                }
                DiskRequest::Remove { key, .. } => {
                    self.records.remove(&key);
                    DiskReply::Removed { ticket, lsn, is_gone: true }
                }
                DiskRequest::Read { key, .. } => {
                    let stored = self.records.get(&key).cloned().map_or(Stored::Absent, Stored::Present);
                    DiskReply::Read { ticket, lsn, stored }
                }
                DiskRequest::Sums { first, last } => {
                    DiskReply::Sums { ticket, first, last, sums: Vec::new() }
                }
                DiskRequest::ListDue(_) => DiskReply::DueListed { ticket, page: None },
                DiskRequest::List { .. } => DiskReply::Listed { ticket, page: None },
                DiskRequest::ListKeys { .. } => DiskReply::KeysListed { ticket, lsn, page: None },
                DiskRequest::ReadHash { .. } => DiskReply::ReadHash { ticket, lsn, found: None },
                DiskRequest::History(_) => panic!("this disk has no history"),
                DiskRequest::ReadMany { .. } => DiskReply::ReadMany { ticket, lsn, found: Vec::new() },
                DiskRequest::Compare { records, .. } => DiskReply::Compared {
                    ticket,
                    lsn: Lsn(0),
                    is_equal: smallvec::smallvec![false; records.len()],
                },
                DiskRequest::DropCorrupt { .. } => DiskReply::CorruptDropped { ticket, lsn, dropped: 0 },
            };
            out.extend(self.handle(Input::Disk(reply)));
        }
        out
    }

    fn sync(&mut self) -> Vec<Output> {
        let through = self.log;
        self.handle(Input::Disk(DiskReply::Durable { through }))
    }

    /// Executes and syncs disk requests until none are left.
    fn run_disk(&mut self) -> Vec<Output> {
        let mut out = Vec::new();
        while !self.disk.is_empty() {
            out.extend(self.execute());
            out.extend(self.sync());
        }
        out
    }

    /// A peer's request to merge `record` into the key `k`.
    fn replicate(&self, record: Record) -> Input {
        let key = Bytes::from_static(b"k");
        let digest = self.node.ring_view().unwrap().slot(Slot::of_key(&key)).digest;
        let (request, epoch, actor) = (RequestId(5), GcEpoch(0), Actor(9));
        let message =
            PeerMessage::Replicate { request, digest, epoch, actor, key, record, purpose: Purpose::Write };
        Input::Peer { from: PEER, message }
    }

    fn request(&mut self, request: Request) -> Vec<Output> {
        self.handle(Input::Client { session: SessionId(1), id: 1, deadline_ms: 5_000, request })
    }
}

fn put(nonce: u64) -> Request {
    Request::from(Write {
        key: Bytes::from_static(b"k"),
        mutation: Mutation::plain(Some(Bytes::from_static(b"v")), None),
        operation: OperationId { started: WALL, nonce },
        is_keyed: false,
        has_read: false,
        attempt: 1,
        w: Level::Majority,
        sloppy: false,
        sent: None,
    })
}

fn outcome(out: &[Output]) -> Outcome {
    match out {
        [.., Output::Respond { answer: Answer::Written(written), .. }] => written.outcome,
        other => panic!("the last output is not a write response: {other:?}"),
    }
}

fn sends_anything(out: &[Output]) -> bool {
    out.iter().any(|output| matches!(output, Output::Send { .. }))
}

fn fetch(digest: u64) -> Input {
    let digest = starling_core::ring::view::SlotDigest(digest);
    let message = PeerMessage::Fetch {
        request: RequestId(5),
        digest,
        key: Bytes::from_static(b"k"),
        known: None,
        attempt: None,
        wants_time: false,
    };
    Input::Peer { from: PEER, message }
}

#[test]
fn start_sends_nothing_until_incarnation_is_durable() {
    let (mut harness, out) = Harness::start(BTreeMap::new(), 1);
    let [Output::Disk { request: DiskRequest::Meta { entries }, .. }] = &out[..] else { panic!("{out:?}") };
    assert_eq!(
        entries.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>(),
        [MetaKey::Identity, MetaKey::Start, MetaKey::OwnBootRecord]
    );
    harness.collect(out);
    assert_eq!((harness.node.hello("1.2.3"), harness.node.next_deadline()), (None, Moment::NEVER));
    assert_eq!(harness.handle(fetch(0)), []);
    assert_eq!(harness.handle(Input::Deadline), []);
    assert_eq!(harness.execute(), []);
    assert_eq!(harness.node.hello("1.2.3"), None);
    assert_eq!(harness.sync()[0], Output::Notice(Notice::Started));
    assert_eq!(harness.node.hello("1.2.3").map(|hello| hello.incarnation), Some(Incarnation(1)));
}

#[test]
fn every_start_raises_the_incarnation_and_picks_a_new_actor() {
    let mut harness = Harness::serving();
    let (first, actor) = (harness.node.id(), harness.node.actor());
    harness.run_disk();
    let (again, out) = Harness::start(harness.meta.clone(), 2);
    assert_eq!((again.node.id(), again.node.incarnation()), (first, Incarnation(2)));
    assert_ne!(again.node.actor(), actor);
    assert_eq!(out.len(), 1);
}

#[test]
fn restarted_member_serves_once_its_start_is_durable() {
    let harness = Harness::serving();
    let (mut again, out) = Harness::start(harness.meta.clone(), 2);
    again.collect(out);
    assert!(!again.node.is_serving());
    again.execute();
    let out = again.sync();
    assert!(again.node.is_serving());
    let serving = out.iter().filter(|output| **output == Output::Notice(Notice::Serving)).count();
    assert_eq!((&out[0], serving), (&Output::Notice(Notice::Started), 1));
}

#[test]
fn start_fails_if_the_stored_node_name_differs() {
    let harness = Harness::serving();
    let config = NodeConfig::new(Name::new("n2").unwrap(), ([127, 0, 0, 1], 1).into());
    let result =
        Node::start(config, &harness.meta, Lsn(0), harness.now, Rng::from_number(3), &mut Vec::new());
    assert!(matches!(result, Err(StartError::AnotherName { .. })));
}

#[test]
fn stop_while_starting_sends_nothing() {
    let (mut harness, out) = Harness::start(BTreeMap::new(), 1);
    harness.collect(out);
    assert_eq!(harness.handle(Input::Stop), [Output::Notice(Notice::Stopped)]);
    assert_eq!(harness.node.hello("1.2.3"), None);
    assert_eq!(harness.execute(), []);
    assert_eq!(harness.sync(), []);
    assert_eq!(harness.handle(fetch(0)), []);
}

#[test]
fn put_commits_in_cluster_of_one_when_log_is_synced() {
    let mut harness = Harness::serving();
    assert_eq!(harness.request(put(1)), []);
    assert_eq!(harness.execute(), []);
    assert_eq!(outcome(&harness.sync()), Outcome::Committed);
    let read = Read { atomic: Some(true), ..Read::new(Bytes::from_static(b"k"), Level::Majority) };
    harness.request(Request::from(read));
    assert!(matches!(
        &harness.run_disk()[..],
        [Output::Respond { answer: Answer::Read(read), .. }] if read.values.len() == 1
    ));
}

#[test]
fn stopping_node_finishes_operations_and_refuses_new_ones() {
    let mut harness = Harness::serving();
    harness.request(put(1));
    let out = harness.handle(Input::Stop);
    assert!(!out.contains(&Output::Notice(Notice::Stopped)));
    let refused = harness.request(put(2));
    assert!(matches!(
        &refused[..],
        [Output::Respond { answer: Answer::Refused(problem), .. }] if problem.code == Code::NotReady
    ));
    let declined = harness.handle(fetch(0));
    assert!(matches!(
        &declined[..],
        [Output::Send { message: PeerMessage::Refused { reason: PeerRefusal::NotReady, .. }, .. }]
    ));
    let out = harness.run_disk();
    let (last, before) = out.split_last().unwrap();
    assert_eq!((outcome(before), last), (Outcome::Committed, &Output::Notice(Notice::Stopped)));
    assert_eq!((harness.handle(fetch(0)), harness.node.next_deadline()), (vec![], Moment::NEVER));
}

#[test]
fn stopping_node_acknowledges_replicated_record() {
    let mut harness = Harness::serving();
    harness.handle(harness.replicate(Record::default()));
    harness.handle(Input::Stop);
    let out = harness.run_disk();
    assert!(out.iter().any(|output| matches!(
        output,
        Output::Send { message: PeerMessage::Stored { request: RequestId(5), .. }, .. }
    )));
    assert_eq!(out.last(), Some(&Output::Notice(Notice::Stopped)));
}

#[test]
fn stop_completes_without_disk_replies_despite_an_unbounded_deadline() {
    let mut harness = Harness::serving();
    let request = put(1);
    harness.handle(Input::Client { session: SessionId(1), id: 1, deadline_ms: u32::MAX, request });
    harness.handle(Input::Stop);
    let due = harness.node.next_deadline();
    assert!(due <= harness.now.monotonic + Duration::from_secs(60));
    harness.now.monotonic = due;
    assert_eq!(outcome(&harness.handle(Input::Deadline)), Outcome::Unknown);
    assert_eq!(harness.run_disk().last(), Some(&Output::Notice(Notice::Stopped)));
}

#[test]
fn actor_is_replaced_when_wall_clock_jumps_back() {
    let mut harness = Harness::serving();
    harness.request(put(1));
    harness.run_disk();
    let actor = harness.node.actor();
    harness.now.wall = WallTime(WALL.0 - 60_000);
    let request = put(2);
    let out = harness.request(request.clone());
    assert!(out.contains(&Output::Notice(Notice::NewActor(Suspension::ClockJump))));
    assert_eq!(outcome(&out[..1]), Outcome::NotApplied);
    assert_ne!(harness.node.actor(), actor);
    harness.execute();
    assert_eq!(outcome(&harness.request(request.clone())), Outcome::NotApplied);
    harness.sync();
    harness.request(request);
    assert_eq!(outcome(&harness.run_disk()), Outcome::Committed);
}

#[test]
fn actor_is_replaced_once_for_a_record_with_unknown_local_dots() {
    let mut harness = Harness::serving();
    let actor = harness.node.actor();
    let forgotten = Put {
        base: Some(Record::default()),
        ..Put::new(
            PutKind::Delete,
            starling_core::causality::Dot { actor, at: Timestamp(7) },
            OperationId { started: WALL, nonce: 3 },
        )
    };
    let change = starling_core::causality::Change::Put(forgotten);
    let Applied::Changed { record, .. } = Record::apply(&change, None) else { unreachable!() };
    harness.handle(harness.replicate(record.clone()));
    let out = harness.run_disk();
    assert!(out.contains(&Output::Notice(Notice::NewActor(Suspension::LostWrite))));
    assert_ne!(harness.node.actor(), actor);
    harness.handle(harness.replicate(record));
    assert!(!harness.run_disk().contains(&Output::Notice(Notice::NewActor(Suspension::LostWrite))));
    assert!(sends_anything(&harness.handle(fetch(0))));
}

fn find_corruption(harness: &mut Harness, slot: Slot) -> Vec<Output> {
    let reply = DiskReply::CorruptionFound { slots: vec![slot], why: CorruptionKind::Corrupt };
    harness.handle(Input::Disk(reply))
}

#[test]
fn corrupt_slot_is_closed_and_announced_before_its_corrupt_records_are_dropped() {
    let mut harness = Harness::serving();
    harness.request(put(1));
    harness.run_disk();
    let (actor, slot) = (harness.node.actor(), Slot::of_key(b"k"));
    let before = harness.node.ring_view().unwrap().slot(slot).digest;
    let out = find_corruption(&mut harness, slot);
    assert!(
        out.contains(&Output::Notice(Notice::CorruptionFound { slots: 1, why: CorruptionKind::Corrupt }))
    );
    assert_ne!(harness.node.actor(), actor, "the actor is replaced before the next dot");
    assert_eq!(harness.node.slots().status(slot), SlotStatus::Closed);
    let keys = |disk: &[(Ticket, DiskRequest)]| -> Vec<MetaKey> {
        let entries = disk.iter().filter_map(|(_, request)| match request {
            DiskRequest::Meta { entries } => Some(entries.iter().map(|(key, _)| key.clone())),
            _ => None,
        });
        entries.flatten().collect()
    };
    assert_eq!(keys(&harness.disk), [MetaKey::Start, MetaKey::SlotTable]);
    harness.execute();
    assert_eq!(
        harness.node.membership().own().amnesia,
        0,
        "the new generation is not announced before it is durable"
    );
    assert!(!harness.disk.iter().any(|(_, request)| matches!(request, DiskRequest::DropCorrupt { .. })));
    harness.sync();
    assert_eq!(harness.node.membership().own().amnesia, 1);
    assert_ne!(harness.node.ring_view().unwrap().slot(slot).digest, before);
    assert!(harness.disk.iter().any(|(_, request)| matches!(request, DiskRequest::DropCorrupt { .. })));
    harness.run_disk();
    assert_eq!(harness.node.slots().status(slot), SlotStatus::Rebuilding);
    // Corruption found after the corrupt records were dropped is a new loss.
    assert!(!find_corruption(&mut harness, slot).is_empty());
    assert_eq!(harness.node.slots().status(slot), SlotStatus::Closed);
    // The new loss survives a crash.
    harness.run_disk();
    let (again, _) = Harness::start(harness.meta.clone(), 2);
    assert_eq!(again.node.slots().status(slot), SlotStatus::Closed);
    assert_eq!(again.node.membership().own().amnesia, 1);
}

#[test]
fn gc_states_of_peers_are_adopted_only_for_unreadable_slots() {
    let mut harness = Harness::serving();
    let (lost, whole) = (Slot::of_key(b"k"), Slot::of_key(b"another"));
    find_corruption(&mut harness, lost);
    harness.run_disk();
    let of_others = GcState { raised: GcEpoch(3), committed: GcEpoch(2), ..GcState::default() };
    let (differing, unreadable, closed) = Default::default();
    let epochs = vec![(lost, of_others), (whole, of_others)];
    let weighed = AntiEntropyMessage::SlotsCompared {
        id: QuestionId(1),
        differing,
        voteless: unreadable,
        closed,
        epochs,
    };
    harness.handle(Input::Peer { from: PEER, message: PeerMessage::AntiEntropy(weighed) });
    assert_eq!(harness.node.gc_table.newest(lost), of_others);
    assert_eq!(
        harness.node.gc_table.durable(lost),
        GcState::default(),
        "it is not reported before it is durable"
    );
    // A slot that is not being rebuilt keeps the epochs of the rounds that this node agreed to. This node
    // must not adopt the other replicas' epochs for the slot, because it may be missing records that those
    // replicas had.
    assert_eq!(harness.node.gc_table.newest(whole), GcState::default());
    harness.run_disk();
    assert_eq!(harness.node.gc_table.durable(lost), of_others);
}

#[test]
fn corrupt_slot_with_no_other_replica_is_readable_only_if_loss_is_accepted() {
    for accepts in [false, true] {
        let mut harness = Harness::serving();
        harness.node.config.accept_loss = accepts;
        let slot = Slot::of_key(b"k");
        find_corruption(&mut harness, slot);
        harness.run_disk();
        let standing = if accepts { SlotStatus::Readable } else { SlotStatus::Rebuilding };
        assert_eq!(harness.node.slots().status(slot), standing);
        let read = Read::new(Bytes::from_static(b"k"), Level::One);
        harness.request(Request::from(read));
    }
}

#[test]
fn loss_can_be_accepted_at_a_later_start() {
    let mut harness = Harness::serving();
    let slot = Slot::of_key(b"k");
    find_corruption(&mut harness, slot);
    harness.run_disk();
    for (accepts, status) in [(false, SlotStatus::Rebuilding), (true, SlotStatus::Readable)] {
        let (mut restarted, out) = Harness::start(harness.meta.clone(), 7);
        restarted.node.config.accept_loss = accepts;
        restarted.collect(out);
        for _ in 0..10 {
            restarted.run_disk();
            restarted.now.monotonic = restarted.node.next_deadline().max(restarted.now.monotonic);
            restarted.handle(Input::Deadline);
        }
        harness = restarted;
        assert_eq!(harness.node.slots().status(slot), status);
    }
}

#[test]
fn process_stops_when_its_identity_was_recovered_elsewhere() {
    let mut harness = Harness::serving();
    let mut later = harness.node.membership().own().clone();
    later.incarnation = Incarnation(9);
    let cluster = harness.node.cluster();
    let gossip_of = |entry| {
        let updates = vec![MemberUpdate { entry, health: Health::Alive }];
        let message = PeerMessage::Gossip(Gossip::new(cluster, Body::Items { updates }));
        Input::Peer { from: PEER, message }
    };
    // An entry with a higher incarnation but the same generation is left over from an earlier run.
    harness.handle(gossip_of(later.clone()));
    harness.run_disk();
    assert!(harness.node.is_serving());
    assert!(harness.node.membership().own().age() > later.age());
    later.incarnation = Incarnation(1_000);
    later.amnesia = 1;
    let out = harness.handle(gossip_of(later));
    assert!(out.contains(&Output::Notice(Notice::Fenced { generation: 1 })), "{out:?}");
    assert!(!harness.node.is_serving());
    assert_eq!((harness.handle(fetch(0)), harness.node.next_deadline()), (vec![], Moment::NEVER));
    assert_eq!(harness.run_disk(), []);
}

#[test]
fn recovered_node_keeps_its_id_and_has_no_readable_slots() {
    let mut known = Harness::serving().node.membership().own().clone();
    (known.incarnation, known.amnesia) = (Incarnation(7), 3);
    let config = NodeConfig::new(known.name.clone(), ([127, 0, 0, 1], 1).into());
    let mut out = Vec::new();
    let now = Now { monotonic: Moment(5_000_000), wall: WALL };
    let node = Node::recover(config, &known, now, Rng::from_number(4), &mut out).unwrap();
    assert_eq!(node.id(), known.id);
    assert!(node.incarnation() > known.incarnation && node.membership().own().amnesia > known.amnesia);
    assert_eq!(node.slots().incomplete().len(), usize::from(starling_core::ring::slot::SLOTS));
    assert_eq!(
        (node.hello("1.2.3"), node.is_serving()),
        (None, false),
        "nothing is sent before the recovery is durable"
    );
    let [Output::Disk { request: DiskRequest::Meta { entries }, .. }] = &out[..] else { panic!("{out:?}") };
    let meta = entries.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect();
    let (again, _) = Harness::start(meta, 5);
    assert!(again.node.incarnation() > node.incarnation());
    assert_eq!(again.node.membership().own().amnesia, node.membership().own().amnesia);
    assert_eq!(again.node.slots().status(Slot::of_key(b"k")), SlotStatus::Closed);
}

#[test]
fn recoveries_that_know_nothing_of_each_other_can_be_told_apart() {
    let known = Harness::serving().node.membership().own().clone();
    let now = Now { monotonic: Moment(5_000_000), wall: WALL };
    let recover = |seed| {
        let config = NodeConfig::new(known.name.clone(), ([127, 0, 0, 1], 1).into());
        let node = Node::recover(config, &known, now, Rng::from_number(seed), &mut Vec::new()).unwrap();
        (node.incarnation(), node.membership().own().amnesia)
    };
    let (incarnations, generations): (BTreeSet<_>, BTreeSet<_>) = (0..80).map(recover).unzip();
    assert_eq!((incarnations.len(), generations.len()), (80, 80));
}

#[test]
fn disk_reply_that_matches_no_request_is_reported() {
    let mut harness = Harness::serving();
    let mut asked = Vec::new();
    harness.node.disk_tracker.persist(Vec::new(), SyncWaiter::SlotTable, &mut asked);
    let [Output::Disk { ticket, .. }] = asked[..] else { panic!("{asked:?}") };
    // The first reply is of the wrong kind, and the second has a ticket that is no longer in flight.
    for reply in [DiskReply::Listed { ticket, page: None }, DiskReply::MetaApplied { ticket, lsn: Lsn(0) }] {
        let out = harness.handle(Input::Disk(reply));
        assert!(matches!(out[..], [Output::Notice(Notice::Trouble(_))]), "{out:?}");
    }
    assert!(harness.node.is_serving());
}
