//! Checks that every request, response and peer message survives its encoding.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::antientropy::AntiEntropyMessage;
use super::boot::LogProgress;
use super::changes::{HistoryMessage, KeyChange, WatchCursor};
use super::client::*;
use super::decisions::{Coverage, DecidedKeys, DecisionCursor, LogPosition, PollDecisions};
use super::digest_read::Equal;
use super::direct_read::{Held, Position, Skipped};
use super::gc::GcMessage;
use super::gossip::{Body, Gossip};
use super::history::HistoryQuery;
use super::insert::{InsertMessage, Insertion};
use super::keys::{KeyRange, KeysMessage};
use super::peer::{Hello, KeyedAttempt, PeerMessage, PeerRefusal, Purpose, Repetition};
use super::ring::RingMessage;
use crate::causality::{
    Condition, ContextToken, Dot, Expected, FieldTag, Item, OperationId, Record, RecordHash, Revision,
    Sibling,
};
use crate::codec;
use crate::id::{Actor, ClusterId, GcEpoch, Incarnation, Lsn, NodeId, Place, RequestId};
use crate::ring::edit::{self, RingEdit};
use crate::ring::entry::{Entry, Name, Phase};
use crate::ring::member::RingMember;
use crate::ring::replicas::Replicas;
use crate::ring::slot::Slot;
use crate::ring::version::{RingMembers, RingVersion, VersionedRing};
use crate::ring::view::SlotDigest;
use crate::rng::Rng;
use crate::time::{Timestamp, WallTime};

const NODE: NodeId = NodeId(0xa1);
const CLUSTER: ClusterId = ClusterId(0xc1);
const DOT: Dot = Dot { actor: Actor(0xd1), at: Timestamp(0xd2) };
const OPERATION: OperationId = OperationId { started: WallTime(0xe1), nonce: 0xe2 };
const PROGRESS: LogProgress = LogProgress { nonce: 0xf1, position: Lsn(0xf2) };
const EXPIRES: Option<WallTime> = Some(WallTime(60_000));
const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 7400);

fn key() -> Bytes {
    "key".into()
}

fn context() -> Option<ContextToken> {
    Some(Bytes::from("context").into())
}

fn name() -> Name {
    Name::new("n1").unwrap()
}

fn problem() -> Problem {
    Problem::new(Code::Timeout, "late")
}

fn write(mutation: Mutation) -> KeyRequest {
    let (operation, w) = (OPERATION, Level::Count(3));
    KeyRequest::Write(Write {
        key: key(),
        mutation,
        operation,
        is_keyed: true,
        has_read: false,
        attempt: 2,
        w,
        sloppy: true,
        sent: None,
    })
}

fn writes() -> Vec<(&'static str, KeyRequest)> {
    let put = |context| Mutation::Put { value: "value".into(), context, expires: None };
    let put_if =
        |condition, expires| Mutation::PutIf { condition, value: "value".into(), expires, is_lease: false };
    let delete = |context| Mutation::Delete { context };
    let overwrite = Replace::overwrite(Some("value".into()), Some(WallTime(9)));
    let (expected, reserve) = (Expected::Revision(revision()), Duration::from_millis(16));
    let timed = |mutation| {
        let KeyRequest::Write(write) = write(mutation) else { unreachable!() };
        KeyRequest::Write(Write { sent: Some(WallTime(8)), ..write })
    };
    let item = Item { field: Some("field".into()), value: "value".into(), expires: Some(WallTime(9)) };
    vec![
        ("put", write(put(context()))),
        ("blind-put", write(put(None))),
        ("put-with-ttl", write(put(context()).expiring(EXPIRES))),
        ("put-with-ttl-and-time", timed(put(context()).expiring(EXPIRES))),
        ("overwrite-with-time", timed(Mutation::Replace(overwrite.clone()))),
        ("delete", write(delete(context()))),
        ("blind-delete", write(delete(None))),
        ("increment", write(Mutation::Increment { by: -7 })),
        ("put-if-absent", write(put_if(Condition::Absent, None))),
        ("put-if-value-with-ttl", write(put_if(Condition::Value("old".into()), EXPIRES))),
        ("delete-if-version", write(Mutation::DeleteIf { condition: Condition::Version(9) })),
        (
            "map-put",
            timed(Mutation::from(MapEdit::field("field".into(), Some("value".into()))).expiring(EXPIRES)),
        ),
        ("map-remove", write(MapEdit::field("field".into(), None).with_context(context()).into())),
        ("map-load", write(MapEdit::whole(vec![item], context()).into())),
        ("fetch-state", write(Mutation::Fetch)),
        ("probe", write(Mutation::Replace(Replace::PROBE))),
        ("overwrite", write(Mutation::Replace(overwrite.clone()))),
        (
            "replace-repeatable",
            write(Mutation::Replace(Replace { expected, ..overwrite.clone() }.repeatable())),
        ),
        ("replace-revision", write(Mutation::Replace(Replace { expected, reserve, ..overwrite }))),
    ]
}

/// The requests that a node may forward to another.
fn forwarded_requests() -> Vec<(&'static str, KeyRequest)> {
    let read = KeyRequest::Read(Read { atomic: Some(true), ..Read::new(key(), Level::All) });
    let context = KeyRequest::Read(Read { mode: ReadMode::Context, ..Read::new(key(), Level::Majority) });
    [
        writes(),
        vec![("read", read), ("read-context", context), ("explain", KeyRequest::Explain { key: key() })],
    ]
    .concat()
}

fn cursor() -> WatchCursor {
    let (cluster, ring) = (CLUSTER, RingVersion::FIRST);
    WatchCursor {
        cluster,
        ring,
        caught_up_at: WallTime(5),
        logs: [].into(),
        most_replicas: None,
        undecided_through: None,
    }
}

fn ring_with_replicas() -> VersionedRing {
    let ring = VersionedRing::bootstrapped(RingMembers::new(vec![RingMember::new(NODE)]).unwrap());
    let edits = [RingEdit::Replicas(Replicas::new(5).unwrap())];
    edit::apply(&ring, Replicas::THREE, &edits, |_| None).unwrap().unwrap()
}

fn reverse_range() -> KeyRange {
    KeyRange { reverse: true, ..range() }
}

fn range() -> KeyRange {
    KeyRange { from: "a".into(), to: Some("b".into()), reverse: false }
}

fn requests() -> Vec<(&'static str, ClientFrame)> {
    let outbound = Fault { delay_ms: 20, ..Fault::default() };
    let inbound = Fault { cut: true, ..Fault::default() };
    let insert = Insert {
        entries: vec![(key(), Mutation::plain(Some("value".into()), None))],
        operation: OPERATION,
        w: Level::One,
    };
    let ring = RingRequest { edits: vec![RingEdit::Add { node: NODE }], ..RingRequest::QUESTION };
    let source = ClientFaultSource { port: 7, exempt_client: "lab".into() };
    let others = vec![
        ("topology", Request::Node(NodeRequest::Topology)),
        ("status", Request::Node(NodeRequest::Status)),
        ("set-fault", Request::from(AdminRequest::SetFault { peer: ADDRESS, outbound, inbound })),
        ("clear-faults", Request::from(AdminRequest::ClearFaults)),
        ("list-faults", Request::from(AdminRequest::ListFaults)),
        ("stop", Request::from(AdminRequest::Stop)),
        ("list-keys", Request::from(ListKeys { range: range(), keys_max: 9, ..ListKeys::default() })),
        (
            "list-keys-in-reverse",
            Request::from(ListKeys { range: reverse_range(), r: Level::One, ..ListKeys::default() }),
        ),
        (
            "list-available",
            Request::Range(RangeRequest::ListAvailable(ListKeys { range: range(), ..ListKeys::default() })),
        ),
        ("poll-changes", Request::from(PollChanges { prefix: key(), cursor: Some(cursor()) })),
        (
            "poll-decisions",
            Request::from(PollDecisions { prefix: key(), cursor: Some(decision_cursor()), is_urgent: true }),
        ),
        ("insert", Request::from(insert)),
        ("programs", Request::Server(ServerRequest::Releases)),
        ("settings", Request::Server(ServerRequest::Settings)),
        ("activity", Request::Server(ServerRequest::Activity(Default::default()))),
        ("ring", Request::from(ring)),
        ("read-local", Request::from(ReadLocal { key: key() })),
        ("direct-read", Request::from(DirectRead::new([key(), key()], true, false))),
        ("direct-read-atomic", Request::from(DirectRead::new([key()], true, true))),
        ("set-client-faults", Request::Server(ServerRequest::SetClientFaults(Some(source)))),
    ];
    let frame = |(name, request)| (name, ClientFrame { id: 3, deadline_ms: 250, request });
    let on_keys = forwarded_requests().into_iter().map(|(name, request)| (name, request.into()));
    on_keys.chain(others).map(frame).collect()
}

fn revision() -> Revision {
    Revision::of_writes(&[(DOT, true)])
}

fn read(expires: Option<WallTime>, others_expire: &[Option<WallTime>]) -> ReadAnswer {
    ReadAnswer {
        available: true,
        values: vec![Sibling { dot: DOT, value: Some("value".into()) }],
        deleted: false,
        context: context(),
        replies: vec![NODE],
        problem: None,
        expires,
        others_expire: others_expire.to_vec(),
        is_lease: false,
        has_expired: false,
        revision: None,
        fields: Vec::new(),
    }
}

/// The responses that a node may relay from another.
fn forwarded_answers() -> Vec<(&'static str, Answer)> {
    let written = |found: Option<ReadAnswer>| {
        Answer::Written(Written {
            outcome: Outcome::Unknown,
            context: context(),
            dot: Some(DOT),
            siblings: 2,
            acks: vec![NODE],
            hinted: vec![NodeId(0xa2)],
            problem: Some(problem()),
            found: found.map(Box::new),
        })
    };
    let fields = vec![FieldTag { dot: DOT, name_len: 5 }];
    let (soon, later) = (Some(WallTime(8)), Some(WallTime(9)));
    let replica = ReplicaView { node: NODE, reachable: true, record: Ok(Some(Record::default())) };
    vec![
        ("written", written(None)),
        ("condition-failed", written(Some(read(None, &[])))),
        ("condition-failed-expiring", written(Some(read(soon, &[])))),
        ("condition-failed-several-expiring", written(Some(read(soon, &[later, None])))),
        ("replace-refused", written(Some(ReadAnswer { revision: Some(revision()), ..read(soon, &[]) }))),
        ("read", Answer::Read(read(None, &[]))),
        ("read-with-marks", Answer::Read(ReadAnswer { context: context(), ..read(None, &[]) })),
        ("read-expiring-with-marks", Answer::Read(ReadAnswer { context: context(), ..read(soon, &[]) })),
        ("read-map", Answer::Read(ReadAnswer { fields: fields.clone(), ..read(None, &[]) })),
        ("read-expiring-map", Answer::Read(ReadAnswer { fields, ..read(soon, &[]) })),
        ("read-expiring", Answer::Read(read(soon, &[]))),
        ("read-several-expiring", Answer::Read(read(soon, &[later, None]))),
        ("read-older-expiring", Answer::Read(read(None, &[later]))),
        ("explained", Answer::Explained(Explanation { slot: 7, replicas: vec![replica], reaping: None })),
        ("refused", Answer::Refused(problem())),
    ]
}

fn answers() -> Vec<(&'static str, AnswerFrame)> {
    let entry = Entry {
        id: NODE,
        place: Place(1),
        name: name(),
        addresses: vec![ADDRESS],
        zone: Default::default(),
        weight: Default::default(),
        incarnation: Incarnation(2),
        version: 3,
        amnesia: 4,
        phase: Phase::FOUNDED,
    };
    let topology = Topology {
        node: NODE,
        cluster: Some(CLUSTER),
        replicas: Replicas::THREE,
        members: vec![MemberView { entry, health: Health::Suspect, reachable: true }],
        time: WallTime(5),
        knows_time: true,
        version: 6,
    };
    let status = Status {
        node: NODE,
        name: name(),
        address: Some(ADDRESS),
        cluster: Some(CLUSTER),
        waiting_for: Some("peers".into()),
        incarnation: Incarnation(1),
        uptime_ms: 2,
        slots_owned: 3,
        requests: 4,
        clock_offset_ms: -5,
        counts: vec![("reads".into(), 6)],
        dirty: vec![(7, 8)],
        unreachable: vec![NodeId(0xa2)],
        down_seconds: [].into(),
    };
    let (fault, injected) = Default::default();
    let rule = FaultRule { peer: ADDRESS, direction: Direction::Outbound, fault, injected };
    let ring = VersionedRing::bootstrapped(RingMembers::new(vec![RingMember::new(NODE)]).unwrap());
    let page = ChangePage {
        changes: vec![KeyChange {
            key: key(),
            state: read(Some(WallTime(8)), &[None]),
            lineage: None,
            has_skipped: true,
            may_repeat: false,
        }],
        undecided: vec!["a".into()],
        collected: vec!["b".into()],
        pending: Some(vec!["c".into()]),
        has_gaps: false,
        cursor: cursor(),
        is_reset: false,
        has_more: true,
    };
    let settings = NodeSettings { values: [("a".into(), "1".into())].into(), ..NodeSettings::default() };
    let outcomes = vec![Insertion::Committed(DOT), Insertion::Unknown, Insertion::NotApplied];
    let held =
        Held { digest: SlotDigest(1), majority: 2, hash: RecordHash(3), changed_by: Lsn(4), shown: None };
    let keys = vec![Ok(held), Err(Skipped::Declined), Err(Skipped::Later)];
    let position = Position { log: LogProgress { nonce: 5, position: Lsn(6) }, ring: RingVersion(7) };
    let direct = DirectReply { node: NODE, time: None, position, keys };
    let others = vec![
        ("topology", Answer::Topology(topology)),
        ("status", Answer::Status(status)),
        ("admin-done", Answer::Admin(AdminAnswer::Done)),
        ("faults", Answer::Admin(AdminAnswer::Faults(vec![rule]))),
        ("programs", Answer::Releases([(NODE, "1.2.3".into())].into())),
        (
            "ring",
            Answer::Ring(RingAnswer {
                ring,
                leader: Some(NODE),
                waits_for: None,
                initial_members: Vec::new(),
            }),
        ),
        ("available-keys", Answer::AvailableKeys(Box::default())),
        ("keys", Answer::Keys(ListedKeys { keys: vec![key()], undecided: vec![0], through: Some(key()) })),
        (
            "local-record",
            Answer::LocalRecord(LocalRecord { actor: DOT.actor, record: Some("record".into()) }),
        ),
        ("changes", Answer::Changes(page)),
        (
            "decided",
            Answer::Decided(DecidedKeys {
                keys: [key()].into(),
                cursor: decision_cursor(),
                coverage: Coverage::Blocked,
                has_transactions: true,
            }),
        ),
        ("settings", Answer::Settings(settings)),
        ("activity", Answer::Activity(Box::default())),
        ("inserted", Answer::Inserted(Inserted { outcomes })),
        ("direct-with-time", Answer::Direct(Some(DirectReply { time: Some(WallTime(4)), ..direct.clone() }))),
        ("direct", Answer::Direct(Some(direct))),
    ];
    let frame = |(name, answer)| (name, AnswerFrame { id: 3, answer });
    forwarded_answers().into_iter().chain(others).map(frame).collect()
}

fn decision_cursor() -> DecisionCursor {
    let logs = [(NODE, LogPosition::Through(Incarnation(1), Lsn(2)))].into();
    DecisionCursor { cluster: CLUSTER, ring: cursor().ring, replicas: 3, logs }
}

fn peer_messages() -> Vec<(String, PeerMessage)> {
    let (request, digest, epoch, progress) = (RequestId(0x11), SlotDigest(0x22), GcEpoch(0x33), PROGRESS);
    let (raised, committed, hash) = (GcEpoch(0x44), GcEpoch(0x55), RecordHash(0x66));
    let (record, slot) = (Record::default, Slot::new(258).unwrap());
    let version = "1.2.3".into();
    let hello =
        Hello { node: NODE, version, name: name(), cluster: Some(CLUSTER), incarnation: Incarnation(1) };
    let gossip = Gossip::new(Some(CLUSTER), Body::PingRequest { target: NODE });
    let gossip = Gossip { time: Some(WallTime(0xe3)), ..gossip };
    let gc = GcMessage::Agreed { slot, epoch, proposal: 1, equal: vec![true], writing: DOT.actor };
    let query = HistoryQuery::Snapshot { at: Lsn(1), through: Lsn(2), keys: vec![key()] };
    let messages = [
        ("hello", PeerMessage::Hello(hello)),
        (
            "replicate",
            PeerMessage::Replicate {
                request,
                digest,
                epoch,
                actor: DOT.actor,
                key: key(),
                record: record(),
                purpose: Purpose::WriteBack,
            },
        ),
        (
            "fast-accept",
            PeerMessage::Replicate {
                request,
                digest,
                epoch,
                actor: DOT.actor,
                key: key(),
                record: record(),
                purpose: Purpose::FastAccept {
                    base: Some(crate::consensus::Ballot { round: 7, actor: DOT.actor }),
                    progress,
                },
            },
        ),
        ("stored", PeerMessage::Stored { request, entry: DOT.at, progress, time: None }),
        (
            "fetch",
            PeerMessage::Fetch { request, digest, key: key(), known: None, attempt: None, wants_time: false },
        ),
        (
            "fetch-unless-equal",
            PeerMessage::Fetch {
                request,
                digest,
                key: key(),
                known: Some(hash),
                attempt: Some(Repetition::Possible(KeyedAttempt {
                    operation: OPERATION,
                    coordinator: DOT.actor,
                })),
                wants_time: false,
            },
        ),
        (
            "fetched",
            PeerMessage::Fetched { request, raised, committed, progress, record: Some(record()), time: None },
        ),
        ("refused", PeerMessage::Refused { request, reason: PeerRefusal::Collected }),
        ("gossip", PeerMessage::Gossip(gossip)),
        ("exchange", PeerMessage::AntiEntropy(AntiEntropyMessage::Nudge { slots: vec![slot] })),
        ("reap", PeerMessage::Gc(gc)),
        ("hint", PeerMessage::Hint { request, digest, epoch, target: NODE, key: key(), record: record() }),
        ("hinted", PeerMessage::Hinted { request, progress }),
        ("ask-hints", PeerMessage::AskHints { request, slots: vec![slot] }),
        ("no-hints", PeerMessage::NoHints { request, slots: vec![slot] }),
        ("ring", PeerMessage::Ring(RingMessage::Newest { version: RingVersion::FIRST })),
        ("ring-with-replicas", PeerMessage::Ring(RingMessage::Snapshot { ring: ring_with_replicas() })),
        ("keys", PeerMessage::Keys(KeysMessage::Ask { request, digest, range: range(), keys_max: 9 })),
        (
            "keys-in-reverse",
            PeerMessage::Keys(KeysMessage::Ask { request, digest, range: reverse_range(), keys_max: 9 }),
        ),
        ("history", PeerMessage::History(HistoryMessage::Ask { request, directory: None, query })),
        ("equal", PeerMessage::Equal(Equal { request, hash, raised, committed, progress, time: None })),
        (
            "equal-with-time",
            PeerMessage::Equal(Equal {
                request,
                hash,
                raised,
                committed,
                progress,
                time: Some(WallTime(0xe3)),
            }),
        ),
        ("slow-disk", PeerMessage::SlowDisk),
        ("unpinned", PeerMessage::Refused { request, reason: PeerRefusal::Unpinned(vec![OPERATION]) }),
        ("insert", PeerMessage::Insert(InsertMessage::Probe { request, keys: vec![(digest, key())] })),
    ];
    let forward =
        |(name, ask)| (format!("forward-{name}"), PeerMessage::Forward { request, deadline_ms: 250, ask });
    let forwarded =
        |(name, answer)| (format!("forwarded-{name}"), PeerMessage::Forwarded { request, progress, answer });
    let messages = messages.into_iter().map(|(name, message)| (name.to_owned(), message));
    messages
        .chain(forwarded_requests().into_iter().map(forward))
        .chain(forwarded_answers().into_iter().map(forwarded))
        .collect()
}

/// Checks that each message decodes to itself, and does not decode when truncated or extended.
fn check<T: Debug + PartialEq + Serialize + DeserializeOwned>(messages: Vec<(impl AsRef<str>, T)>) {
    for (name, message) in &messages {
        let (name, bytes) = (name.as_ref(), codec::encode(message));
        assert_eq!(codec::decode(&bytes).as_ref(), Ok(message), "{name}");
        assert!(codec::decode::<T>(&[&bytes[..], &[0]].concat()).is_err(), "{name} decodes when extended");
        let is_rejected = |end| codec::decode::<T>(&bytes[..end]).is_err();
        assert!((0..bytes.len()).all(is_rejected), "{name} decodes when truncated");
    }
}

#[test]
fn every_message_survives_its_encoding() {
    check(requests());
    check(answers());
    check(peer_messages());
}

/// `STARLING_BLESS=1` rewrites the file. A changed line needs new ALPN names in the next release.
#[test]
fn every_message_has_its_pinned_bytes() {
    fn lines<T: Serialize>(kind: &str, messages: Vec<(impl AsRef<str>, T)>) -> String {
        let hex =
            |message| String::from_iter(codec::encode(message).iter().map(|byte| format!("{byte:02x}")));
        String::from_iter(
            messages.iter().map(|(name, message)| format!("{kind} {} {}\n", name.as_ref(), hex(message))),
        )
    }
    let text = lines("request", requests()) + &lines("answer", answers()) + &lines("peer", peer_messages());
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden/wire.hex");
    if std::env::var_os("STARLING_BLESS").is_some_and(|value| value == "1") {
        std::fs::write(path, &text).unwrap();
    }
    let pinned = std::fs::read_to_string(path).unwrap();
    assert_eq!(text.lines().find(|line| !pinned.lines().any(|known| known == *line)), None);
    assert_eq!(text.lines().count(), pinned.lines().count());
}

#[test]
fn corrupt_messages_never_panic() {
    fn mutate<T: Serialize + DeserializeOwned>(messages: Vec<(impl AsRef<str>, T)>, rng: &mut Rng) -> usize {
        let frames = messages.iter().flat_map(|(_, message)| vec![codec::encode(message); 50]);
        let is_rejected = |mut frame: Vec<u8>| {
            let at = rng.index(frame.len());
            frame[at] = [0xff, rng.bits() as u8][rng.index(2)];
            codec::decode::<T>(&frame).is_err()
        };
        frames.map(is_rejected).filter(|is_rejected| *is_rejected).count()
    }
    let rng = &mut Rng::from_number(1);
    assert!(mutate(requests(), rng) > 0 && mutate(answers(), rng) > 0 && mutate(peer_messages(), rng) > 0);
}

#[test]
fn large_values_share_their_frame() {
    let value = Some(Bytes::from(vec![7; 100_000]));
    for mutation in [
        Mutation::plain(value.clone(), None),
        Mutation::conditional(value.clone(), Condition::Absent),
        Mutation::Replace(Replace::overwrite(value.clone(), None)),
        MapEdit::field(key(), value.clone()).into(),
    ] {
        let frame = Bytes::from(codec::encode(&mutation));
        let decoded: Mutation = codec::sharing(&frame, codec::decode).unwrap();
        assert!(frame.as_ptr_range().contains(&decoded.value().unwrap().as_ptr()));
    }
}
