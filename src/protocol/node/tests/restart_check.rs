//! Tests of the check in which a starting node asks the other members whether its data directory is a stale
//! copy. They cover both the starting node and the member that it asks.

use starling_core::causality::ClusterSecret;
use starling_core::id::Incarnation;
use starling_core::ring::entry::Entry;
use starling_core::ring::replicas::Replicas;
use starling_core::ring::version::RingMembers;
use starling_core::ring::view::SlotDigest;
use starling_core::wire::boot::{BootRecord, LogProgress};
use starling_core::wire::ring::RingMessage;

use super::*;
use crate::membership::{Cluster, InitialMembers, OwnBootRecord, Recovered};

const OWN: NodeId = NodeId(1);
const THIRD: NodeId = NodeId(43);
const CLUSTER: ClusterId = ClusterId(7);

fn entry(id: NodeId, name: &str) -> Entry {
    Entry {
        name: Name::new(name).unwrap(),
        addresses: vec![([127, 0, 0, 1], id.0 as u16).into()],
        ..crate::membership::testing::entry_at(id)
    }
}

/// The disk of one member of a three-node cluster, in which every member stores every slot.
fn member_of_three() -> BTreeMap<MetaKey, Bytes> {
    member_of(&[entry(OWN, "n1"), entry(PEER, "n2"), entry(THIRD, "n3")])
}

/// The disk of one member of a five-node cluster with three replicas per slot.
fn member_of_five() -> BTreeMap<MetaKey, Bytes> {
    let others = [entry(NodeId(44), "n4"), entry(NodeId(45), "n5")];
    let [fourth, fifth] = others;
    member_of(&[entry(OWN, "n1"), entry(PEER, "n2"), entry(THIRD, "n3"), fourth, fifth])
}

fn member_of(initial_members: &[Entry]) -> BTreeMap<MetaKey, Bytes> {
    let cluster = Cluster {
        id: CLUSTER,
        secret: ClusterSecret::draw(&mut Rng::from_number(1)),
        replicas: Replicas::default(),
        initial_members: InitialMembers::new(initial_members).unwrap(),
    };
    let mut versioned = vec![2];
    codec::encode_into(&cluster, &mut versioned);
    let identity = Identity { node: OWN, name: Name::new("n1").unwrap() };
    let start = Start { incarnation: Incarnation(1), actor: Actor(1) };
    let boot_record = OwnBootRecord::first(Incarnation(1), 11);
    let mut meta = BTreeMap::from([
        (MetaKey::Identity, codec::encode(&identity).into()),
        (MetaKey::Start, codec::encode(&start).into()),
        (MetaKey::Cluster, versioned.into()),
    ]);
    let lines = initial_members.iter().map(Recovered::remember).chain([boot_record.entry()]);
    meta.extend(lines.filter_map(|(key, value)| Some((key, value?))));
    meta
}

impl Harness {
    /// A member of a three-node cluster that has just started and is running the check.
    fn checking() -> Harness {
        Harness::checking_from(member_of_three())
    }

    fn checking_from(meta: BTreeMap<MetaKey, Bytes>) -> Harness {
        let (mut harness, out) = Harness::start(meta, 1);
        harness.collect(out);
        harness.run_disk();
        assert!(harness.node.is_serving());
        harness
    }

    /// Advances time. Returns the members that were asked in the meantime.
    fn pass_time(&mut self, span: Duration) -> Vec<NodeId> {
        let until = self.now.monotonic + span;
        let mut asked = Vec::new();
        while self.node.next_deadline() <= until {
            self.now.monotonic = self.node.next_deadline().max(self.now.monotonic);
            for output in self.handle(Input::Deadline) {
                if let Output::Send {
                    to: Destination::Node { id, .. },
                    message: PeerMessage::Gossip(Gossip { body: Body::BootClaim(claim), .. }),
                } = output
                {
                    assert_eq!(&claim, self.node.membership().runs().claim());
                    asked.push(id);
                }
            }
            self.run_disk();
        }
        self.now.monotonic = until;
        asked
    }

    /// Delivers a member's reply to the boot claim, the message in which a starting node describes its data
    /// directory.
    fn answer(&mut self, from: NodeId, boot_record: Option<BootRecord>) -> Vec<Output> {
        let nonce = self.node.membership().runs().claim().now.nonce;
        let gossip = Gossip::new(Some(CLUSTER), Body::Known { nonce, boot_record });
        let out = self.handle(Input::Peer { from, message: PeerMessage::Gossip(gossip) });
        self.run_disk();
        out
    }

    fn status(&self) -> SlotStatus {
        self.node.slots().status(Slot::of_key(b"k"))
    }

    /// One of the node's slots, its other replicas, and the members that are not replicas.
    fn slot_replicas_and_strangers(&self) -> (Slot, Vec<NodeId>, Vec<NodeId>) {
        let view = self.node.ring_view().unwrap();
        let slot = Slot::all().find(|slot| view.slot(*slot).is_replica(OWN)).unwrap();
        let others = self.node.membership().table().entries().map(|entry| entry.id).filter(|id| *id != OWN);
        let (replicas, strangers) = others.partition(|id| view.slot(slot).is_replica(*id));
        (slot, replicas, strangers)
    }

    /// Why the node refuses a hint; `None` if it accepts it.
    fn refusal_of_hint(&mut self) -> Option<PeerRefusal> {
        let message = PeerMessage::Hint {
            request: RequestId(5),
            digest: SlotDigest(1),
            epoch: GcEpoch::default(),
            target: THIRD,
            key: Bytes::from_static(b"k"),
            record: Record::default(),
        };
        self.handle(Input::Peer { from: PEER, message }).into_iter().find_map(|output| match output {
            Output::Send { message: PeerMessage::Refused { reason, .. }, .. } => Some(reason),
            _ => None,
        })
    }
}

/// How long the check waits for all members.
fn silence_max() -> Duration {
    starling_core::config::MembershipConfig::default().silence_max
}

#[test]
fn slots_open_when_all_members_have_confirmed_the_directory() {
    let mut harness = Harness::checking();
    let asked = harness.pass_time(Duration::from_millis(100));
    assert_eq!(asked, [PEER, THIRD]);
    assert_eq!(harness.status(), SlotStatus::Closed);
    assert_eq!(harness.refusal_of_hint(), Some(PeerRefusal::NotReady));
    harness.answer(PEER, None);
    assert_eq!(harness.status(), SlotStatus::Closed, "the other peer may have a newer boot record");
    harness.answer(THIRD, None);
    assert_eq!(harness.status(), SlotStatus::Readable);
    assert!(matches!(harness.refusal_of_hint(), Some(PeerRefusal::OtherRing(_))));
    assert_eq!(harness.pass_time(Duration::from_secs(10)), [], "it stops asking");

    let asked = harness.node.membership().runs().claim().now;
    let (again, _) = Harness::start(harness.meta, 2);
    let claim = again.node.membership().runs().claim();
    assert_eq!(claim.last.map(|last| last.nonce), Some(asked.nonce));
    assert!(!claim.is_confirmed, "this boot is not confirmed yet");
}

#[test]
fn slots_open_with_a_majority_of_replicas_after_silence_max() {
    let mut harness = Harness::checking();
    harness.pass_time(Duration::from_millis(100));
    harness.answer(THIRD, None);
    harness.pass_time(silence_max() - Duration::from_millis(200));
    assert_eq!(harness.status(), SlotStatus::Closed);
    harness.pass_time(Duration::from_millis(200));
    assert_eq!(harness.status(), SlotStatus::Readable);
}

#[test]
fn check_waits_for_members_that_are_not_replicas_of_the_slot() {
    let mut harness = Harness::checking_from(member_of_five());
    let asked = harness.pass_time(Duration::from_millis(100));
    assert_eq!(asked, [PEER, THIRD, NodeId(44), NodeId(45)]);
    let (slot, replicas, strangers) = harness.slot_replicas_and_strangers();
    assert_eq!((replicas.len(), strangers.len()), (2, 2));
    replicas.iter().for_each(|replica| drop(harness.answer(*replica, None)));
    harness.answer(strangers[0], None);
    harness.pass_time(silence_max() - Duration::from_millis(200));
    assert_eq!(
        harness.node.slots().status(slot),
        SlotStatus::Closed,
        "one member has not replied, and is not known to be down"
    );
    harness.answer(strangers[1], None);
    assert_eq!(harness.node.slots().status(slot), SlotStatus::Readable);
    assert!(harness.node.slots().unconfirmed().is_empty());
}

#[test]
fn check_waits_for_a_down_member_until_the_request_is_resent() {
    let mut harness = Harness::checking_from(member_of_five());
    let (slot, replicas, strangers) = harness.slot_replicas_and_strangers();
    let gone = MemberUpdate {
        entry: harness.node.membership().entry(strangers[0]).unwrap().clone(),
        health: Health::Down,
    };
    let mut line = vec![2];
    codec::encode_into(&gone, &mut line);
    let mut meta = member_of_five();
    meta.insert(MetaKey::Member(strangers[0]), line.into());
    harness = Harness::checking_from(meta);
    harness.pass_time(Duration::from_millis(100));
    replicas.iter().chain(&strangers[1..]).for_each(|member| drop(harness.answer(*member, None)));
    assert_eq!(harness.node.slots().status(slot), SlotStatus::Closed, "the stored health may be stale");
    harness.pass_time(Duration::from_millis(500));
    assert_eq!(harness.node.slots().status(slot), SlotStatus::Readable);
}

/// A stale copy has forgotten which ring versions the node promised or accepted.
#[test]
fn node_stays_out_of_ring_changes_until_its_directory_is_confirmed() {
    let ring_messages = |harness: &mut Harness, input: Input| -> Vec<RingMessage> {
        let out = harness.handle(input).into_iter().chain(harness.run_disk());
        let of_agreement = out.filter_map(|output| match output {
            Output::Send { message: PeerMessage::Ring(message), .. } => Some(message),
            _ => None,
        });
        let is_vote = |message: &RingMessage| {
            matches!(message, RingMessage::Request { .. } | RingMessage::Response { .. })
        };
        of_agreement.filter(is_vote).collect()
    };
    let mut started = Harness::checking();
    let mut confirmed = Harness::checking();
    confirmed.pass_time(Duration::from_millis(100));
    [PEER, THIRD].into_iter().for_each(|member| drop(confirmed.answer(member, None)));
    let ring = started.node.ring().unwrap();
    let next = ring.prepare(RingMembers::new(ring.members().as_slice()[1..].to_vec()).unwrap()).unwrap();
    assert_eq!(ring_messages(&mut started, Input::ProposeRing(next.clone())), []);
    let requests = ring_messages(&mut confirmed, Input::ProposeRing(next));
    let request = || Input::Peer { from: PEER, message: PeerMessage::Ring(requests[0].clone()) };
    assert_eq!(ring_messages(&mut started, request()), []);
    assert_eq!(ring_messages(&mut confirmed, request()).len(), 1);
}

#[test]
fn silent_member_blocks_ring_changes_longer_than_it_keeps_slots_closed() {
    let mut harness = Harness::checking();
    harness.pass_time(Duration::from_millis(100));
    harness.answer(PEER, None);
    harness.pass_time(Duration::from_secs(3));
    harness.run_disk();
    assert!(harness.node.membership().runs().claim().is_confirmed);
    assert!(!harness.node.is_ring_confirmed());
    harness.pass_time(Duration::from_secs(8));
    assert!(harness.node.is_ring_confirmed());
}

/// A member that has passed the check itself, and that remembers a peer's boot record.
fn confirmed_with_peer_of(peer: &OwnBootRecord) -> Harness {
    let mut harness = Harness::checking();
    harness.pass_time(Duration::from_millis(100));
    [PEER, THIRD].into_iter().for_each(|member| drop(harness.answer(member, None)));
    assert_eq!(harness.answer_to_claim_of(peer), None);
    harness.pass_time(Duration::from_secs(10));
    harness
}

impl Harness {
    /// The node's reply to a peer's claim with this boot record.
    fn answer_to_claim_of(&mut self, peer: &OwnBootRecord) -> Option<BootRecord> {
        let gossip = Gossip::new(Some(CLUSTER), Body::BootClaim(peer.claim().clone()));
        let out = self.handle(Input::Peer { from: PEER, message: PeerMessage::Gossip(gossip) });
        let known = out.into_iter().find_map(|output| match output {
            Output::Send {
                message: PeerMessage::Gossip(Gossip { body: Body::Known { boot_record, .. }, .. }),
                ..
            } => Some(boot_record),
            _ => None,
        });
        known.expect("an answer")
    }
}

#[test]
fn copy_that_predates_an_acknowledgement_is_rejected_without_a_heartbeat() {
    let peer = OwnBootRecord::first(Incarnation(1), 21);
    let progress = LogProgress { nonce: 21, position: Lsn(40) };
    let (request, entry) = (RequestId(5), Timestamp(5));
    let (raised, committed, problem) = (GcEpoch(0), GcEpoch(0), Problem::new(Code::Timeout, "late"));
    let answer = Answer::Refused(problem);
    for acknowledgement in [
        PeerMessage::Stored { request, entry, progress, time: None },
        PeerMessage::Hinted { request, progress },
        PeerMessage::Fetched { request, raised, committed, progress, record: None, time: None },
        PeerMessage::Forwarded { request, progress, answer },
    ] {
        let mut harness = confirmed_with_peer_of(&peer);
        let said = format!("{acknowledgement:?}");
        harness.handle(Input::Peer { from: PEER, message: acknowledgement });
        assert!(harness.disk.is_empty(), "{said} caused a disk write");
        let copy = OwnBootRecord::next(Some(&peer), Incarnation(2), Lsn(39), 22);
        let remembered = BootRecord { position: Lsn(40), ..peer.claim().now };
        assert_eq!(harness.answer_to_claim_of(&copy), Some(remembered), "{said}");
        let after_a_crash = OwnBootRecord::next(Some(&peer), Incarnation(2), Lsn(40), 23);
        assert_eq!(harness.answer_to_claim_of(&after_a_crash), None, "{said}");
    }
}

#[test]
fn acknowledgement_carries_log_position_of_the_record() {
    let mut harness = confirmed_with_peer_of(&OwnBootRecord::first(Incarnation(1), 21));
    let before = harness.node.membership().runs().progress();
    harness.handle(harness.replicate(Record::default()));
    harness.execute();
    let executed = harness.log;
    let said: Vec<LogProgress> = harness
        .sync()
        .iter()
        .filter_map(|output| match output {
            Output::Send { message: PeerMessage::Stored { progress, .. }, .. } => Some(*progress),
            _ => None,
        })
        .collect();
    assert_eq!(said, [LogProgress { position: executed, ..before }]);
    assert!(before.position < executed);
}

#[test]
fn start_without_any_reply_opens_no_slot_and_stays_unconfirmed() {
    let mut harness = Harness::checking();
    let asked = harness.pass_time(silence_max() * 10);
    assert!(asked.iter().filter(|id| **id == PEER).count() > 10, "it keeps asking: {asked:?}");
    assert_eq!(harness.status(), SlotStatus::Closed);
    assert_eq!(harness.refusal_of_hint(), Some(PeerRefusal::NotReady));
    let before = harness.node.membership().runs().claim().clone();
    let (again, _) = Harness::start(harness.meta.clone(), 2);
    let claim = again.node.membership().runs().claim();
    assert_eq!((claim.last, before.is_confirmed), (before.last, false));
    assert_ne!(claim.now.nonce, before.now.nonce);

    harness.answer(PEER, None);
    assert_eq!(harness.status(), SlotStatus::Readable, "it has waited long enough");
}

#[test]
fn node_stops_when_a_member_reports_its_directory_as_stale() {
    let mut harness = Harness::checking();
    harness.pass_time(Duration::from_millis(100));
    harness.answer(THIRD, None);
    let claim = harness.node.membership().runs().claim().clone();
    let remembers = BootRecord { nonce: 99, ..claim.now };
    let out = harness.answer(PEER, Some(remembers));
    assert_eq!(out, [Output::Notice(Notice::Denied { by: PEER, remembers, claim })]);
    assert_eq!((harness.status(), harness.node.next_deadline()), (SlotStatus::Closed, Moment::NEVER));
    assert_eq!(harness.node.hello("1.2.3"), None);
    assert_eq!(harness.answer(THIRD, None), [], "it does nothing from now on");
}

#[test]
fn node_without_slots_does_not_confirm_itself_when_all_members_are_down() {
    let mut harness = Harness::checking_from(member_of(&[entry(PEER, "n2"), entry(THIRD, "n3")]));
    harness.pass_time(Duration::from_secs(30));
    assert!([PEER, THIRD].iter().all(|member| harness.node.membership().is_gone(*member)));
    assert!(!harness.node.membership().runs().claim().is_confirmed);
    assert_eq!(harness.refusal_of_hint(), Some(PeerRefusal::NotReady));
    harness.answer(PEER, None);
    assert!(harness.node.membership().runs().claim().is_confirmed);
}
