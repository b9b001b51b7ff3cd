//! Pins the bytes of every request, response and peer message, in each protocol version that can carry it.
//! `STARLING_BLESS=1` rewrites the files in `tests/golden`. If an existing line in those files changes, the
//! wire format is no longer compatible with released nodes and clients.

use std::fmt::{Debug, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;

use super::antientropy::AntiEntropyMessage;
use super::boot::LogProgress;
use super::changes::{HistoryMessage, KeyChange, WatchCursor};
use super::client::*;
use super::client_frame::ReceivedRequest;
use super::digest_read::Equal;
use super::envelope::ProtocolVersion::{self, V1, V2};
use super::envelope::{self, Kind};
use super::gc::GcMessage;
use super::gossip::{Body, Gossip};
use super::history::HistoryQuery;
use super::insert::{InsertMessage, Insertion};
use super::keys::{KeyRange, KeysMessage};
use super::peer::{Hello, PeerMessage, PeerRefusal, ReceivedMessage};
use super::ring::RingMessage;
use crate::causality::{
    Condition, ContextToken, Dot, Expected, FieldTag, Item, OperationId, Record, RecordHash, Refusal,
    Revision, Sibling,
};
use crate::id::{Actor, ClusterId, GcEpoch, Incarnation, Lsn, NodeId, Place, RequestId};
use crate::ring::edit::{self, RingEdit};
use crate::ring::entry::{Entry, Name, Phase};
use crate::ring::member::RingMember;
use crate::ring::replicas::Replicas;
use crate::ring::slot::Slot;
use crate::ring::version::{RingMembers, RingVersion, VersionedRing};
use crate::ring::view::SlotDigest;
use crate::time::{Timestamp, WallTime};

const NODE: NodeId = NodeId(0xa1);
const CLUSTER: ClusterId = ClusterId(0xc1);
const DOT: Dot = Dot { actor: Actor(0xd1), at: Timestamp(0xd2) };
const OPERATION: OperationId = OperationId { started: WallTime(0xe1), nonce: 0xe2 };
const PROGRESS: LogProgress = LogProgress { nonce: 0xf1, position: Lsn(0xf2) };
const TTL: Option<Duration> = Some(Duration::from_secs(60));
const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 7400);

fn key() -> Bytes {
    "key".into()
}

fn context() -> Option<ContextToken> {
    Some(Bytes::from("context").into())
}

/// A context with an empty version vector, followed by marks.
fn marked_context() -> Option<ContextToken> {
    Some(ContextToken::from(Bytes::from(vec![0; 34])).join(b"marks"))
}

fn name() -> Name {
    Name::new("n1").unwrap()
}

fn problem() -> Problem {
    Problem::new(Code::Timeout, "late")
}

fn write(mutation: Mutation) -> Request {
    let (operation, w) = (OPERATION, Level::Count(3));
    Request::Write(Write { key: key(), mutation, operation, attempt: 2, w, sloppy: true, sent: None })
}

/// Encodes a write in protocol version 1, wraps it in a version 2 extension frame of type `kind`, and decodes
/// the result. `body` takes the encoded write and returns the frame's fields.
fn extended<T: serde::Serialize>(kind: Kind, mutation: Mutation, body: impl Fn(Bytes) -> T) -> Request {
    let (mut message, mut frame) = (Vec::new(), Vec::new());
    ClientFrame { id: 3, deadline_ms: 250, request: write(mutation) }.encode(V1, &mut message);
    envelope::encode_added(kind, 3, &body(message.into()), &mut frame);
    let Ok(ReceivedRequest::Known(frame)) = ClientFrame::decode(V2, &frame) else { panic!() };
    frame.request
}

fn writes() -> Vec<(&'static str, Request)> {
    let put = |context| Mutation::Put { value: "value".into(), context, ttl: None };
    let put_if = |condition, ttl| Mutation::PutIf { condition, value: "value".into(), ttl };
    let delete = |context| Mutation::Delete { context };
    let overwrite = Replace::overwrite(Some("value".into()), Some(WallTime(9)));
    let (expected, reserve) = (Expected::Revision(revision()), Duration::from_millis(16));
    let timed = |mutation| {
        let Request::Write(write) = write(mutation) else { unreachable!() };
        Request::Write(Write { sent: Some(WallTime(8)), ..write })
    };
    let item = Item { field: Some("field".into()), value: "value".into(), expires: Some(WallTime(9)) };
    let as_increment = |mutation| extended(Kind::ADDING, mutation, |message| (message, -7));
    let as_conditional = |mutation, ttl_ms: Option<u64>| {
        extended(Kind::CONDITIONAL, mutation, |message| (message, Some(Condition::Absent), ttl_ms))
    };
    vec![
        ("put", write(put(context()))),
        ("put-with-marks", write(put(marked_context()))),
        ("put-with-marks-ttl-and-time", timed(put(marked_context()).with_ttl(TTL))),
        ("delete-once-with-marks", write(delete(marked_context()).at_most_once())),
        ("blind-put", write(put(None))),
        ("put-with-ttl", write(put(context()).with_ttl(TTL))),
        ("put-with-ttl-and-time", timed(put(context()).with_ttl(TTL))),
        ("overwrite-with-time", timed(Mutation::Replace(overwrite.clone()))),
        ("delete", write(delete(context()))),
        ("blind-delete", write(delete(None))),
        ("put-once-with-ttl", write(put(context()).at_most_once().with_ttl(TTL))),
        ("blind-delete-once", write(delete(None).at_most_once())),
        ("increment", write(Mutation::Increment { by: -7 })),
        ("put-if-absent", write(put_if(Condition::Absent, None))),
        ("put-if-value-with-ttl", write(put_if(Condition::Value("old".into()), TTL))),
        ("delete-if-version", write(Mutation::DeleteIf { condition: Condition::Version(9) })),
        (
            "map-put",
            timed(Mutation::from(MapEdit::field("field".into(), Some("value".into()))).with_ttl(TTL)),
        ),
        (
            "map-remove-once",
            write(
                Mutation::from(MapEdit::field("field".into(), None).with_context(marked_context()))
                    .at_most_once(),
            ),
        ),
        ("map-load", write(MapEdit::whole(vec![item], context()).into())),
        ("fetch-state", write(Mutation::Replace(Replace::FETCH))),
        ("probe", write(Mutation::Replace(Replace::PROBE))),
        ("overwrite", write(Mutation::Replace(overwrite.clone()))),
        (
            "replace-repeatable",
            write(Mutation::Replace(Replace { expected, ..overwrite.clone() }.repeatable())),
        ),
        ("replace-revision", write(Mutation::Replace(Replace { expected, reserve, ..overwrite }))),
        ("invalid-increment-with-value", as_increment(put(None))),
        ("invalid-increment-with-context", as_increment(delete(context()))),
        ("invalid-put-if-with-context", as_conditional(put(context()), Some(60_000))),
        ("invalid-delete-if-with-context", as_conditional(delete(context()), None)),
    ]
}

/// The requests that a node may forward to another.
fn forwarded_requests() -> Vec<(&'static str, Request)> {
    let read = Request::Read(Read { atomic: true, ..Read::new(key(), Level::All) });
    let context = Request::Read(Read { context_only: true, ..Read::new(key(), Level::Majority) });
    [writes(), vec![("read", read), ("read-context", context), ("explain", Request::Explain { key: key() })]]
        .concat()
}

fn cursor() -> WatchCursor {
    let (cluster, ring) = (CLUSTER, RingVersion::FIRST);
    WatchCursor { cluster, ring, caught_up_at: WallTime(5), logs: [].into(), most_replicas: None }
}

fn ring_with_replicas() -> VersionedRing {
    let ring = VersionedRing::bootstrapped(RingMembers::new(vec![RingMember::new(NODE)]).unwrap());
    let edits = [RingEdit::Replicas(Replicas::new(5).unwrap())];
    edit::apply(&ring, Replicas::THREE, &edits, |_| None).unwrap().unwrap()
}

/// Release 0.3.0 would overlook `has_maps`, and adopt the version.
#[test]
fn ring_with_maps_has_its_own_kind() {
    let ring = VersionedRing::bootstrapped(RingMembers::new(vec![RingMember::new(NODE)]).unwrap());
    let message = PeerMessage::Ring(RingMessage::Snapshot { ring: ring.enable_maps().unwrap() });
    let frame = message.to_bytes(V2);
    assert_eq!(frame[..2], [22, 0]);
    assert!(
        matches!(PeerMessage::decode(V2, &frame), Ok(ReceivedMessage::Known(decoded)) if decoded == message)
    );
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
    let insert = Insert { entries: vec![(key(), "value".into())], operation: OPERATION, w: Level::One };
    let with_deadline = vec![
        ("topology", Request::Topology),
        ("status", Request::Status),
        ("set-fault", Request::Admin(AdminRequest::SetFault { peer: ADDRESS, outbound, inbound })),
        ("clear-faults", Request::Admin(AdminRequest::ClearFaults)),
        ("list-faults", Request::Admin(AdminRequest::ListFaults)),
        ("stop", Request::Admin(AdminRequest::Stop)),
        ("list-keys", Request::ListKeys(ListKeys { range: range(), keys_max: 9, ..ListKeys::default() })),
        (
            "list-keys-in-reverse",
            Request::ListKeys(ListKeys { range: reverse_range(), r: Level::One, ..ListKeys::default() }),
        ),
        ("poll-changes", Request::PollChanges(PollChanges { prefix: key(), cursor: Some(cursor()) })),
        ("insert", Request::Insert(insert)),
    ];
    let ring = RingRequest { edits: vec![RingEdit::Add { node: NODE }], ..RingRequest::QUESTION };
    let source = ClientFaultSource { port: 7, exempt_client: "lab".into() };
    let without_deadline = vec![
        ("programs", Request::Releases),
        ("settings", Request::Settings),
        ("activity", Request::Activity(Default::default())),
        ("ring", Request::Ring(ring)),
        ("read-local", Request::ReadLocal(ReadLocal { key: key() })),
        ("direct-read", Request::DirectRead(DirectRead { key: key(), wants_values: true, atomic: false })),
        (
            "direct-read-atomic",
            Request::DirectRead(DirectRead { key: key(), wants_values: true, atomic: true }),
        ),
        ("set-client-faults", Request::SetClientFaults(Some(source))),
    ];
    let frames = |requests: Vec<_>, deadline_ms| {
        requests.into_iter().map(move |(name, request)| (name, ClientFrame { id: 3, deadline_ms, request }))
    };
    frames([forwarded_requests(), with_deadline].concat(), 250)
        .chain(frames(without_deadline, u32::MAX))
        .collect()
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
        ("read-with-marks", Answer::Read(ReadAnswer { context: marked_context(), ..read(None, &[]) })),
        (
            "read-expiring-with-marks",
            Answer::Read(ReadAnswer { context: marked_context(), ..read(soon, &[]) }),
        ),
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
    };
    let (fault, injected) = Default::default();
    let rule = FaultRule { peer: ADDRESS, direction: Direction::Outbound, fault, injected };
    let release_info = NodeRelease { node: NODE, release_info: ReleaseInfo { version: "0.2.0".into() } };
    let ring = VersionedRing::bootstrapped(RingMembers::new(vec![RingMember::new(NODE)]).unwrap());
    let page = ChangePage {
        changes: vec![KeyChange::new(key(), read(Some(WallTime(8)), &[None]), None)],
        undecided: vec!["a".into()],
        collected: vec!["b".into()],
        cursor: cursor(),
        is_reset: false,
        has_more: true,
    };
    let settings = NodeSettings { values: [("a".into(), "1".into())].into(), ..NodeSettings::default() };
    let outcomes = vec![Insertion::Committed(DOT), Insertion::Unknown, Insertion::NotApplied];
    let direct = DirectReply {
        node: NODE,
        digest: SlotDigest(1),
        majority: 2,
        hash: RecordHash(3),
        shown: None,
        time: None,
    };
    let others = vec![
        ("topology", Answer::Topology(topology)),
        ("status", Answer::Status(status)),
        ("admin-done", Answer::Admin(AdminAnswer::Done)),
        ("faults", Answer::Admin(AdminAnswer::Faults(vec![rule]))),
        ("programs", Answer::Releases(Releases { nodes: vec![release_info] })),
        (
            "ring",
            Answer::Ring(RingAnswer {
                ring,
                leader: Some(NODE),
                waits_for: None,
                initial_members: Vec::new(),
            }),
        ),
        ("keys", Answer::Keys(ListedKeys { keys: vec![key()], undecided: vec![0], through: Some(key()) })),
        (
            "local-record",
            Answer::LocalRecord(LocalRecord { actor: DOT.actor, record: Some("record".into()) }),
        ),
        ("changes", Answer::Changes(page)),
        ("settings", Answer::Settings(settings)),
        ("activity", Answer::Activity(Box::default())),
        ("inserted", Answer::Inserted(Inserted { outcomes })),
        ("direct-with-time", Answer::Direct(Some(DirectReply { time: Some(WallTime(4)), ..direct.clone() }))),
        ("direct", Answer::Direct(Some(direct))),
    ];
    let frame = |(name, answer)| (name, AnswerFrame { id: 3, answer });
    forwarded_answers().into_iter().chain(others).map(frame).collect()
}

fn peer_messages() -> Vec<(String, PeerMessage)> {
    let (request, digest, epoch, progress) = (RequestId(0x11), SlotDigest(0x22), GcEpoch(0x33), PROGRESS);
    let (raised, committed, hash) = (GcEpoch(0x44), GcEpoch(0x55), RecordHash(0x66));
    let (record, slot) = (Record::default, Slot::new(258).unwrap());
    let hello = Hello { node: NODE, name: name(), cluster: Some(CLUSTER), incarnation: Incarnation(1) };
    let gossip = Gossip::new(Some(CLUSTER), Body::PingRequest { target: NODE });
    let gc = GcMessage::Agreed { slot, epoch, proposal: 1, equal: vec![true], writing: DOT.actor };
    let query = HistoryQuery::Snapshot { at: Lsn(1), keys: vec![key()] };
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
                attempt: None,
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
                attempt: None,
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
        ("contested", PeerMessage::Refused { request, reason: PeerRefusal::Contested }),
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

/// Compares the encodings of `messages` with a golden file, and checks that they decode again.
fn check<T: Debug + PartialEq>(
    file: &str,
    messages: Vec<(impl AsRef<str>, T)>,
    since: impl Fn(&T) -> ProtocolVersion,
    encode: impl Fn(&T, ProtocolVersion, &mut Vec<u8>),
    decode: impl Fn(ProtocolVersion, &[u8]) -> Option<T>,
) {
    let mut text = String::from("# One frame per line: name, protocol version, bytes.\n");
    for (name, message) in &messages {
        for version in [V1, V2].into_iter().filter(|version| *version >= since(message)) {
            let (name, mut bytes, mut again) = (name.as_ref(), Vec::new(), Vec::new());
            encode(message, version, &mut bytes);
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            writeln!(text, "{name} {version:?} {hex}").unwrap();
            let decoded = decode(version, &bytes).unwrap_or_else(|| panic!("{name} does not decode"));
            // Version 1 drops optional fields, such as expiry times.
            assert!(version == V1 || decoded == *message, "{name} decodes as {decoded:?}");
            encode(&decoded, version, &mut again);
            assert_eq!(again, bytes, "{name}");
            // These two requests have no fields, so their body is ignored.
            let is_empty = matches!(name, "programs" | "settings") && file == "requests.hex";
            let is_rejected = |end| decode(version, &bytes[..end]).is_none();
            assert!(is_empty || (0..bytes.len()).all(is_rejected), "{name} decodes when truncated");
        }
    }
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(file);
    if std::env::var_os("STARLING_BLESS").is_some_and(|value| value == "1") {
        std::fs::write(&path, &text).unwrap();
    }
    let pinned = std::fs::read_to_string(&path).unwrap();
    text.lines().zip(pinned.lines()).for_each(|(line, pinned)| assert_eq!(line, pinned));
    assert_eq!(text.lines().count(), pinned.lines().count());
}

#[test]
fn requests_match_their_golden_file() {
    let decode = |version, bytes: &[u8]| match ClientFrame::decode(version, bytes) {
        Ok(ReceivedRequest::Known(frame)) => Some(frame),
        _ => None,
    };
    check("requests.hex", requests(), |frame| frame.request.since(), ClientFrame::encode, decode);
}

#[test]
fn responses_match_their_golden_file() {
    let since = |frame: &AnswerFrame| match frame.answer {
        Answer::Written(_)
        | Answer::Read(_)
        | Answer::Explained(_)
        | Answer::Topology(_)
        | Answer::Status(_)
        | Answer::Admin(_)
        | Answer::Refused(_) => V1,
        _ => V2,
    };
    let decode = |version, bytes: &[u8]| AnswerFrame::decode(version, bytes).ok()?;
    check("responses.hex", answers(), since, AnswerFrame::encode, decode);
}

#[test]
fn peer_messages_match_their_golden_file() {
    let decode = |version, bytes: &[u8]| match PeerMessage::decode(version, bytes) {
        Ok(ReceivedMessage::Known(message)) => Some(message),
        _ => None,
    };
    check("peer-messages.hex", peer_messages(), PeerMessage::since, PeerMessage::encode, decode);
}

/// Released nodes send these texts, and released clients match them.
#[test]
fn matched_parts_of_error_messages_are_frozen() {
    assert_eq!(Refusal::KEY_IS_A_MAP, "the key is a map");
    assert_eq!(Refusal::KEY_IS_A_REGISTER, "the key is a CAS register");
    assert_eq!(Problem::TRY_A_LOWER_LEVEL, ", or at a lower consistency level");
    assert_eq!(Problem::HEALS_THROUGH, "heals, through");
    assert!(Problem::new(Code::BadRequest, Refusal::IsAMap.to_string()).is_key_a_map());
    assert!(Problem::new(Code::BadRequest, Refusal::Register.to_string()).is_key_a_register());
}

#[test]
fn only_contradictory_writes_are_invalid() {
    for (name, request) in writes() {
        assert_eq!(matches!(request, Request::InvalidWrite(_)), name.starts_with("invalid"), "{name}");
    }
    // Release 0.2.0 sends a delete's TTL, which has no effect.
    let delete = Mutation::Delete { context: None };
    assert_eq!(extended(Kind::EXPIRING, delete.clone(), |message| (message, 60_000)), write(delete));
}

#[test]
fn notes_survive_in_version_2_and_are_dropped_in_version_1() {
    let (request, time) = (RequestId(1), Some(WallTime(0xe3)));
    let stored = |time| PeerMessage::Stored { request, entry: DOT.at, progress: PROGRESS, time };
    let fetch = |attempt, known: Option<RecordHash>| PeerMessage::Fetch {
        request,
        digest: SlotDigest(2),
        key: key(),
        known,
        wants_time: known.is_some(),
        attempt,
    };
    let attempt = Some(super::peer::KeyedAttempt { operation: OPERATION, coordinator: DOT.actor });
    let gossip = Gossip::new(Some(CLUSTER), Body::Digest { hash: 3 });
    for (noted, plain) in [
        (stored(time), stored(None)),
        (fetch(attempt, Some(RecordHash(4))), fetch(None, None)),
        (
            PeerMessage::Gossip(Gossip { supports_format_12: true, time, ..gossip.clone() }),
            PeerMessage::Gossip(gossip),
        ),
    ] {
        assert_eq!(noted.to_bytes(V1), plain.to_bytes(V1));
        assert!(
            matches!(PeerMessage::decode(V2, &noted.to_bytes(V2)), Ok(ReceivedMessage::Known(decoded)) if decoded == noted)
        );
    }
}
