//! Pins the metadata entries whose types also travel between nodes. Messages may change, but these bytes are in
//! users' data directories, so `STARLING_BLESS` does not rewrite `tests/golden/metadata.hex`.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::causality::{ClusterSecret, ContextToken, VersionVector};
use starling_core::codec;
use starling_core::consensus::{Ballot, Proposal, Request, Response, Voter};
use starling_core::id::{Actor, ClusterId, GcEpoch, Incarnation, Lsn, NodeId, Place};
use starling_core::ring::edit::{self, RingEdit};
use starling_core::ring::entry::{Entry, Name, Phase};
use starling_core::ring::member::{Weight, Zone};
use starling_core::ring::replicas::Replicas;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::version::{LostMembers, RingDelta, RingMembers, RingVersion, VersionedRing};
use starling_core::time::WallTime;
use starling_core::wire::boot::{BootClaim, BootRecord};
use starling_core::wire::client::Health;
use starling_core::wire::gc::GcState;
use starling_core::wire::gossip::{Cluster, InitialMembers, MemberUpdate};
use starling_storage::op::MetaKey;

use crate::membership::{BootstrapPromise, BootstrapVote};

fn pinned(name: &str) -> Vec<u8> {
    let mut lines = include_str!("../../tests/golden/metadata.hex").lines();
    let hex = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap();
    data_encoding::HEXLOWER.decode(hex.as_bytes()).unwrap()
}

/// bincode identifies fields and variants by position, so the bytes must match exactly.
fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, value: T) {
    assert_eq!(codec::encode(&value), pinned(name), "{name}");
    assert_eq!(codec::decode(&pinned(name)), Ok(value), "{name}");
}

fn entry(phase: Phase) -> Entry {
    Entry {
        id: NodeId(0x11),
        place: Place(0x12),
        name: Name::new("n1").unwrap(),
        addresses: vec!["192.0.2.1:7400".parse().unwrap(), "[2001:db8::1]:7401".parse().unwrap()],
        zone: Zone::new("east").unwrap(),
        weight: Weight::new(2).unwrap(),
        incarnation: Incarnation(0x13),
        version: 0x14,
        amnesia: 0x15,
        phase,
    }
}

#[test]
fn membership_entries_keep_their_bytes() {
    let initial_members = InitialMembers::new(&[entry(Phase::FOUNDED)]).unwrap();
    let (replicas, mut secret) = (Replicas::THREE, ClusterSecret::new([7; 32]));
    secret.key_id = 2;
    let promise = BootstrapPromise { proposer: NodeId(1), ballot: 2, replicas, initial_members };
    let initial_members = promise.initial_members.clone();
    check("cluster", Cluster { id: ClusterId(0xc1), secret, replicas, initial_members });
    check("bootstrap-vote", BootstrapVote { ballot: 3, bound: Some(promise) });
    check("member", MemberUpdate { entry: entry(Phase::FOUNDED), health: Health::Suspect });
    check("retired-member", MemberUpdate { entry: entry(Phase::RETIRED), health: Health::Down });
    check("health", [Health::Alive, Health::Stopped, Health::Suspect, Health::Down]);
    let run = |nonce| BootRecord {
        directory: Incarnation(1),
        incarnation: Incarnation(2),
        nonce,
        position: Lsn(4),
    };
    check("boot-claim", BootClaim { now: run(5), began: Lsn(3), last: Some(run(6)), is_confirmed: true });
}

#[test]
fn slot_entries_and_keys_keep_their_bytes() {
    let (slot, node) = (Slot::new(258).unwrap(), NodeId(0x11));
    check("gc-state", GcState { raised: GcEpoch(1), committed: GcEpoch(2), forgotten: WallTime(3) });
    check("slots", SlotSet::from_iter([1, 2, 258].map(|index| Slot::new(index).unwrap())));
    let keys = vec![
        MetaKey::Identity,
        MetaKey::Start,
        MetaKey::Cluster,
        MetaKey::Bootstrap,
        MetaKey::Member(node),
        MetaKey::Seed("192.0.2.1:7400".parse().unwrap()),
        MetaKey::GcState(slot),
        MetaKey::SlotTable,
        MetaKey::HintHolders(slot),
        MetaKey::HintEpoch(slot),
        MetaKey::HintSuspects,
        MetaKey::OwnBootRecord,
        MetaKey::BootRecord(node),
        MetaKey::Ring(RingVersion(2)),
        MetaKey::RingVote,
        MetaKey::ForgottenVotes,
        MetaKey::GainedSlots,
        MetaKey::Newcomer,
        MetaKey::HasDecisions,
    ];
    check("keys", keys);
}

/// A ring in the joint stage, with every field in use.
fn changing_ring() -> VersionedRing {
    let apply = |ring: &VersionedRing, edits: &[RingEdit]| {
        edit::apply(ring, Replicas::THREE, edits, |_| None).unwrap().unwrap().enter_joint().unwrap()
    };
    let first = VersionedRing::bootstrapped(RingMembers::of_ids(1..=4));
    let on_hold = first.prepare(RingMembers::of_ids(1..=5)).unwrap().call_off(LostMembers::Return).unwrap();
    let smaller = apply(&on_hold, &[RingEdit::Remove { node: NodeId(4), is_lost: false }]).finish().unwrap();
    apply(&smaller, &[RingEdit::GiveUp { node: NodeId(3) }, RingEdit::Replicas(Replicas::new(2).unwrap())])
}

fn vote_for(value: VersionedRing) -> Voter<VersionedRing> {
    let mut voter = Voter::default();
    voter.handle(Request::Accept(Proposal { ballot: Ballot { round: 7, actor: Actor(8) }, value }));
    voter
}

/// Rings are stored with field names, so they only have to decode.
#[test]
fn stored_rings_and_votes_decode() {
    assert_eq!(codec::decode_named(&pinned("ring")), Ok(changing_ring()));
    assert_eq!(codec::decode_named(&pinned("ring-vote")), Ok(vote_for(changing_ring())));
    assert_eq!(codec::decode_named(&pinned("ring-with-flags")), Ok(changing_ring()));
}

/// Paxos must propose an accepted value again, so if such a vote were invalid, the ring could never change.
#[test]
fn stored_votes_for_a_record_format_can_be_completed() {
    for name in ["vote-to-enable-maps", "vote-to-finish-upgrade"] {
        let mut voter: Voter<VersionedRing> = codec::decode_named(&pinned(name)).unwrap();
        let response = voter.handle(Request::Prepare { ballot: Ballot { round: 9, actor: Actor(9) } });
        let Response::Promised { accepted: Some(Proposal { value, .. }), .. } = response else { panic!() };
        let ring = VersionedRing::bootstrapped(RingMembers::of_ids(1..=3));
        assert!(ring.can_precede(&value), "{name}");
        assert_eq!(RingDelta::between(&ring, &value).unwrap().apply(&ring), Some(value));
    }
}

#[test]
fn tokens_repeat_the_stored_key_id() {
    let cluster: Cluster = codec::decode(&pinned("cluster")).unwrap();
    let token = ContextToken::seal(&VersionVector::new(), b"key", &cluster.secret);
    assert_eq!(token.as_bytes()[1], 2);
    assert_eq!(token.open(b"key", &cluster.secret), Ok(VersionVector::new()));
}
