//! Sequences of inputs and outputs, with and without a violation.

use starling_check::invariants::fixture::{dot, put, record, written};
use starling_core::causality::{ClusterSecret, ContextToken, MergeKind, Put, RecordAge};
use starling_core::id::{Actor, RequestId, SessionId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::rng::Rng;
use starling_core::wire::client::{KeyRequest, Level, Mutation, Read, ReadAnswer, Request, Write};

use super::*;
use crate::clock::Clock;
use crate::disk::Disk;

struct Scene {
    observer: Observer,
    dots: Dots,
    tickets: u64,
}

const KEY: Bytes = Bytes::from_static(b"k");

fn fetch(request: RequestId) -> PeerMessage {
    PeerMessage::Fetch {
        request,
        digest: SlotDigest(0),
        key: KEY,
        known: None,
        attempt: None,
        wants_time: false,
    }
}

/// The second node's reply that it has no record.
fn fetched_nothing(request: RequestId) -> Input {
    let (raised, committed, progress) = Default::default();
    let message = PeerMessage::Fetched { request, raised, committed, progress, record: None, time: None };
    Input::Peer { from: NodeId(2), message }
}

/// The response to a read to which only the second node replied.
fn answer(available: bool, shown: &Record) -> Answer {
    let values = shown.siblings().to_vec();
    Answer::Read(ReadAnswer { available, values, replies: vec![NodeId(2)], ..ReadAnswer::default() })
}

fn write_request(put: &Put) -> KeyRequest {
    KeyRequest::Write(Write {
        is_keyed: false,
        has_read: false,
        key: KEY,
        mutation: Mutation::plain(put.value().cloned(), None),
        operation: put.operation,
        attempt: 1,
        w: Level::Majority,
        sloppy: false,
        sent: None,
    })
}

impl Scene {
    fn new() -> Scene {
        let host = |index| {
            let disk = Disk::new(300, &mut Rng::from_number(1));
            Host::new(host::config(index, 2).unwrap(), Clock::new(0, 0, 0), disk)
        };
        let mut observer = Observer::new(&[host(0), host(1)], 2, false);
        (0..2).for_each(|index| observer.started(index, NodeId(index as u64 + 1)));
        Scene { observer, dots: Dots::default(), tickets: 0 }
    }

    fn reported(&mut self) -> Vec<Invariant> {
        self.observer.take_violations().map(|violation| violation.invariant).collect()
    }

    fn happens(&mut self, host: usize, input: Input) {
        self.observer.input(host, Moment(1), &input, &mut self.dots);
    }

    fn changes(&mut self, host: usize, change: Change, applied: Applied) {
        self.tickets += 1;
        let (ticket, slot) = (Ticket(self.tickets), Slot::of_key(&KEY));
        let request = DiskRequest::Update { slot, key: KEY, change };
        self.observer.disk_requested(host, Moment(1), ticket, &request, true);
        let lsn = Lsn(self.tickets);
        self.happens(host, Input::Disk(DiskReply::Applied { ticket, slot: Slot::default(), lsn, applied }));
    }

    /// Simulates a client write that the host's disk applies to `current`.
    fn writes(&mut self, host: usize, current: &Record, put: &Put) -> Record {
        let (session, id) = (SessionId(1), put.operation.nonce);
        self.happens(host, Input::Client { session, id, deadline_ms: 1, request: write_request(put).into() });
        assert_eq!(self.dots.issued(host, put.dot), None);
        self.observer.issued(host, put.dot);
        let record = written(current, put);
        self.changes(
            host,
            Change::Put(put.clone()),
            Applied::Changed { record: record.clone(), amnesia: false },
        );
        record
    }

    fn merges(&mut self, host: usize, other: &Record, result: &Record) {
        let change = Change::Merge {
            kind: MergeKind::Plain,
            record: other.clone(),
            own: Actor(9),
            age: RecordAge::default(),
        };
        self.changes(host, change, Applied::Changed { record: result.clone(), amnesia: false });
    }

    fn reads_disk(&mut self, host: usize, stored: Stored) {
        self.tickets += 1;
        let (ticket, lsn) = (Ticket(self.tickets), Lsn(self.tickets));
        let request = DiskRequest::Read { slot: Slot::of_key(&KEY), key: KEY };
        self.observer.disk_requested(host, Moment(1), ticket, &request, true);
        self.happens(host, Input::Disk(DiskReply::Read { ticket, lsn, stored }));
    }
}

#[test]
fn accepts_writes_replicated_as_whole_records() {
    let mut scene = Scene::new();
    let first = scene.writes(0, &Record::default(), &put(1, Some(1), 1, &[]));
    scene.merges(1, &first, &first);
    let second = scene.writes(1, &first, &put(102, Some(2), 2, &[1]));
    scene.merges(0, &second, &second);
    scene.reads_disk(0, Stored::Present(second));
    assert_eq!(scene.reported(), []);
}

#[test]
fn put_rejected_by_a_zombie_disk_does_not_count_as_a_write() {
    let mut scene = Scene::new();
    let (refused, executed) = (put(1, Some(1), 1, &[]), put(2, Some(2), 2, &[]));
    let record = written(&Record::default(), &executed);
    let results =
        [Applied::Refused(Refusal::Behind), Applied::Changed { record: record.clone(), amnesia: false }];
    for (put, applied) in [refused, executed].into_iter().zip(results) {
        assert_eq!(scene.dots.issued(1, put.dot), None);
        let (ticket, slot) = (Ticket(put.dot.at.0), Slot::of_key(&KEY));
        let request = DiskRequest::Update { slot, key: KEY, change: Change::Put(put) };
        scene.observer.duplicate_disk_requested(ticket, &request);
        scene.observer.duplicate_disk_replied(&DiskReply::Applied { ticket, slot, lsn: Lsn(1), applied });
    }
    scene.merges(0, &record, &record);
    assert_eq!(scene.reported(), []);
}

#[test]
fn reports_merge_that_drops_or_invents_siblings() {
    let mut scene = Scene::new();
    let first = scene.writes(0, &Record::default(), &put(1, Some(1), 1, &[]));
    let second = scene.writes(1, &Record::default(), &put(102, Some(2), 2, &[]));
    scene.merges(0, &second, &second);
    let reported = scene.reported();
    assert!(
        reported.contains(&Invariant::RepairOnlyAdds) && reported.contains(&Invariant::HonestContexts),
        "{reported:?}"
    );
    scene.reads_disk(1, Stored::Present(second.clone()));
    scene.merges(1, &second, &first.merged(&second));
    assert_eq!(scene.reported(), [Invariant::RepairOnlyAdds]);
}

#[test]
fn durable_record_must_survive_a_crash() {
    let mut scene = Scene::new();
    let first = scene.writes(0, &Record::default(), &put(1, Some(1), 1, &[]));
    scene.happens(0, Input::Disk(DiskReply::Durable { through: Lsn(scene.tickets) }));
    scene.writes(0, &first, &put(2, Some(2), 2, &[1]));
    scene.observer.started(0, NodeId(1));
    scene.reads_disk(0, Stored::Present(first));
    assert_eq!(scene.reported(), []);
    scene.observer.started(0, NodeId(1));
    scene.reads_disk(0, Stored::Absent);
    assert_eq!(scene.reported(), [Invariant::HonestContexts]);
}

#[test]
fn record_first_seen_after_its_sync_must_survive_too() {
    let mut scene = Scene::new();
    let first = scene.writes(0, &Record::default(), &put(1, Some(1), 1, &[]));
    scene.observer.started(0, NodeId(1));
    scene.happens(0, Input::Disk(DiskReply::Durable { through: Lsn(10) }));
    scene.reads_disk(0, Stored::Present(first));
    scene.observer.started(0, NodeId(1));
    scene.reads_disk(0, Stored::Absent);
    assert_eq!(scene.reported(), [Invariant::HonestContexts]);
}

#[test]
fn removal_that_survived_a_crash_may_be_observed_after_a_later_restart() {
    for (starts, expected) in [(0, vec![Invariant::HonestContexts]), (1, vec![]), (2, vec![])] {
        let mut scene = Scene::new();
        let first = scene.writes(0, &Record::default(), &put(1, None, 1, &[]));
        scene.happens(0, Input::Disk(DiskReply::Durable { through: Lsn(scene.tickets) }));
        if starts > 0 {
            let (ticket, slot, certified) = (Ticket(50), Slot::of_key(&KEY), first.hash(&KEY));
            let request = DiskRequest::Remove { slot, key: KEY, certified };
            scene.observer.disk_requested(0, Moment(1), ticket, &request, true);
        }
        (0..starts).for_each(|_| scene.observer.started(0, NodeId(1)));
        scene.reads_disk(0, Stored::Absent);
        assert_eq!(scene.reported(), expected, "{starts}");
    }
}

#[test]
fn reports_dot_without_issuer_on_a_disk() {
    let mut scene = Scene::new();
    scene.reads_disk(0, Stored::Present(record(&[(1, 1)])));
    assert!(scene.reported().contains(&Invariant::OneDotOneValue));
}

#[test]
fn reports_write_both_coordinated_and_forwarded() {
    let mut scene = Scene::new();
    let write = put(1, Some(1), 1, &[]);
    scene.writes(0, &Record::default(), &write);
    let message = PeerMessage::Forward { request: RequestId(7), deadline_ms: 1, ask: write_request(&write) };
    scene.observer.sent(0, NodeId(2), Moment(1), &message, None);
    assert_eq!(scene.reported(), [Invariant::RepairOnlyAdds]);
}

/// Simulates a read of two replicas. The coordinator holds `own`, the other replica holds `other`, and the
/// client gets `shown`.
fn read(own: &Record, other: &Record, shown: &Record) -> Vec<Invariant> {
    let mut scene = Scene::new();
    for dot in [dot(1), dot(102)] {
        assert_eq!(scene.dots.issued(0, dot), None);
    }
    let (session, id) = (SessionId(1), 1);
    let ask = Request::from(Read::new(KEY, Level::Majority));
    scene.happens(0, Input::Client { session, id, deadline_ms: 1, request: ask });
    let digest = SlotDigest(0);
    let (ticket, request) = (Ticket(1), RequestId(5));
    let disk = DiskRequest::Read { slot: Slot::of_key(&KEY), key: KEY };
    scene.observer.disk_requested(0, Moment(1), ticket, &disk, true);
    let reply = DiskReply::Read { ticket, lsn: Lsn(1), stored: Stored::Present(own.clone()) };
    scene.happens(0, Input::Disk(reply));
    let hash = own.hash(&KEY);
    let fetch =
        PeerMessage::Fetch { request, digest, key: KEY, known: Some(hash), attempt: None, wants_time: false };
    scene.observer.sent(0, NodeId(2), Moment(1), &fetch, None);
    let (raised, committed, progress) = Default::default();
    let fetched = if own == other {
        PeerMessage::Equal(starling_core::wire::digest_read::Equal {
            request,
            hash,
            raised,
            committed,
            progress,
            time: None,
        })
    } else {
        PeerMessage::Fetched { request, raised, committed, progress, record: Some(other.clone()), time: None }
    };
    scene.happens(0, Input::Peer { from: NodeId(2), message: fetched });
    let secret = ClusterSecret::draw(&mut Rng::from_number(1));
    let answer = ReadAnswer {
        available: true,
        values: shown.siblings().to_vec(),
        context: Some(ContextToken::seal(own.merged(other).context(), &KEY, &secret)),
        replies: vec![NodeId(1), NodeId(2)],
        ..ReadAnswer::default()
    };
    let origin = Origin::Client(session, id);
    scene.observer.answered(0, origin, Moment(2), &Answer::Read(answer), Some(&secret));
    scene.reported().into_iter().filter(|reported| *reported == Invariant::ExactSiblings).collect()
}

#[test]
fn checks_reads_against_their_replies() {
    let (one, other) = (record(&[(1, 1)]), record(&[(102, 2)]));
    assert_eq!(read(&one, &other, &one.merged(&other)), []);
    assert_eq!(read(&one, &other, &other), [Invariant::ExactSiblings]);
    assert_eq!(read(&one, &one, &one), []);
    assert_eq!(read(&one, &one, &one.merged(&other)), [Invariant::ExactSiblings]);
}

#[test]
fn only_the_first_response_to_a_duplicated_read_is_checked() {
    let (mut scene, none) = (Scene::new(), Record::default());
    for request in [RequestId(5), RequestId(6)] {
        let ask = KeyRequest::Read(Read::new(KEY, Level::One));
        let message = PeerMessage::Forward { request: RequestId(9), deadline_ms: 1, ask };
        scene.happens(0, Input::Peer { from: NodeId(2), message });
        scene.observer.sent(0, NodeId(2), Moment(1), &fetch(request), None);
    }
    scene.happens(0, fetched_nothing(RequestId(6)));
    let origin = Origin::Node(NodeId(2), RequestId(9));
    scene.observer.answered(0, origin, Moment(2), &answer(true, &none), None);
    assert_eq!(scene.reported(), [], "the response belongs to the second read");
    scene.observer.answered(0, origin, Moment(2), &answer(true, &record(&[(1, 1)])), None);
    assert_eq!(scene.reported(), []);
}

#[test]
fn requests_of_a_write_do_not_count_as_replies_to_a_read() {
    let mut scene = Scene::new();
    let session = SessionId(1);
    let ask = Request::from(Read::new(KEY, Level::One));
    scene.happens(0, Input::Client { session, id: 1, deadline_ms: 1, request: ask });
    let ticket = Ticket(1);
    let disk = DiskRequest::Read { slot: Slot::of_key(&KEY), key: KEY };
    scene.observer.disk_requested(0, Moment(1), ticket, &disk, true);
    let explain = Request::Key(KeyRequest::Explain { key: KEY });
    scene.happens(0, Input::Client { session, id: 2, deadline_ms: 1, request: explain });
    scene.observer.sent(0, NodeId(2), Moment(1), &fetch(RequestId(5)), None);
    scene.happens(0, Input::Deadline);
    scene.observer.sent(0, NodeId(2), Moment(1), &fetch(RequestId(6)), None);
    scene.happens(0, fetched_nothing(RequestId(6)));
    let answer = answer(true, &Record::default());
    scene.observer.answered(0, Origin::Client(session, 1), Moment(2), &answer, None);
    assert_eq!(scene.reported(), [], "the sixth request is the hedge of the read");
}

#[test]
fn restarted_write_back_is_checked_unless_it_reads_again() {
    for (reads_again, reported) in [(false, vec![Invariant::ExactSiblings]), (true, Vec::new())] {
        let mut scene = Scene::new();
        let (session, replica) = (SessionId(1), NodeId(2));
        let request = Request::from(Read { atomic: Some(true), ..Read::new(KEY, Level::One) });
        scene.happens(0, Input::Client { session, id: 1, deadline_ms: 1, request });
        scene.observer.sent(0, replica, Moment(1), &fetch(RequestId(5)), None);
        scene.happens(0, Input::Deadline);
        let reads = &mut scene.observer.hosts[0].reads;
        reads.may_restart();
        reads.replicates(RequestId(6), &KEY);
        scene.happens(0, Input::Deadline);
        if reads_again {
            scene.observer.sent(0, replica, Moment(1), &fetch(RequestId(6)), None);
        }
        // No reply to the first request has arrived.
        let answer = answer(true, &Record::default());
        scene.observer.answered(0, Origin::Client(session, 1), Moment(2), &answer, None);
        assert_eq!(scene.reported(), reported);
    }
}

#[test]
fn read_is_still_checked_after_its_duplicate_was_refused() {
    let (mut scene, none) = (Scene::new(), Record::default());
    let (from, request) = (NodeId(2), RequestId(9));
    let ask = KeyRequest::Read(Read::new(KEY, Level::One));
    let message = PeerMessage::Forward { request, deadline_ms: 1, ask };
    scene.happens(0, Input::Peer { from, message: message.clone() });
    scene.observer.sent(0, from, Moment(1), &fetch(RequestId(5)), None);
    scene.happens(0, Input::Peer { from, message });
    scene.observer.answered(0, Origin::Node(from, request), Moment(1), &answer(false, &none), None);
    scene.happens(0, Input::Deadline);
    scene.observer.answered(0, Origin::Node(from, request), Moment(2), &answer(true, &none), None);
    assert_eq!(scene.reported(), [Invariant::ExactSiblings], "no reply has arrived");
}
