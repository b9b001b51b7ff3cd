//! Builders for the requests, messages, records and expected outputs used in tests.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{
    Applied, Change, ContextToken, Dot, KindCheck, OperationId, OperationMark, Put, PutKind, Record,
    RecordHash, WriteKind,
};
use starling_core::id::{Actor, GcEpoch, NodeId, RequestId, SessionId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::boot::LogProgress;
use starling_core::wire::client::{
    Answer, Code, KeyRequest, Level, Mutation, Outcome, Read, ReadAnswer, Write, Written,
};
use starling_core::wire::digest_read::Equal;
use starling_core::wire::peer::{PeerMessage, PeerRefusal, Purpose, Repetition};

use super::{ACTOR, Harness, OTHER, WALL, key};
use crate::output::{Destination, Output};

impl Harness {
    /// The digest of the key's slot.
    pub(crate) fn digest(&self) -> SlotDigest {
        self.view.slot(Slot::of_key(&key())).digest
    }

    /// The request id of the only running operation.
    pub(crate) fn request(&self) -> RequestId {
        assert_eq!(self.coordinator.len(), 1, "expected exactly one running operation");
        self.last_request()
    }

    /// The request id of the newest operation.
    pub(crate) fn last_request(&self) -> RequestId {
        self.coordinator.newest()
    }

    /// The record that the node's disk holds for the key.
    pub(crate) fn stored(&self) -> Record {
        self.records.get(&key()).cloned().unwrap_or_default()
    }

    /// The context that a client gets with this record.
    pub(crate) fn context(&self, record: &Record) -> ContextToken {
        ContextToken::seal(record.context(), &key(), &self.secret)
    }

    /// The first dot that the node would issue now.
    pub(crate) fn dot(&self) -> Dot {
        Dot { actor: ACTOR, at: Timestamp::at(self.now.wall) }
    }

    // Expected outputs.

    /// The record of a majority put or increment being replicated to `to`.
    pub(crate) fn replicate(&self, to: NodeId, record: &Record) -> Output {
        let write = if record.is_counter() { WriteKind::Increment } else { WriteKind::Put };
        self.replicate_as(Purpose::CheckedWrite(KindCheck { write, started: WALL }), ACTOR, to, record)
    }

    /// The record being written back to `to`. Another node coordinated its newest write.
    pub(crate) fn write_back(&self, to: NodeId, record: &Record) -> Output {
        self.replicate_as(Purpose::WriteBack, OTHER, to, record)
    }

    /// The record being sent to `to` as a read repair.
    pub(crate) fn repair(&self, to: NodeId, record: &Record) -> Output {
        self.replicate_as(Purpose::Copy, ACTOR, to, record)
    }

    fn replicate_as(&self, purpose: Purpose, actor: Actor, to: NodeId, record: &Record) -> Output {
        let message = PeerMessage::Replicate {
            request: if purpose == Purpose::Copy { RequestId(0) } else { self.last_request() },
            digest: self.digest(),
            epoch: GcEpoch(0),
            actor,
            key: key(),
            record: record.clone(),
            purpose,
        };
        send(to, message)
    }

    /// A `Fetch` being sent to `to`.
    pub(crate) fn fetch(&self, to: NodeId) -> Output {
        self.fetch_with(to, None, None)
    }

    /// The read of a retry being sent to `to`.
    pub(crate) fn announce(&self, to: NodeId) -> Output {
        self.fetch_with(to, None, Some(Repetition::Certain(operation(1))))
    }

    /// A digest read being sent to `to`, with the hash of `record`.
    pub(crate) fn fetch_unless(&self, to: NodeId, record: &Record) -> Output {
        self.fetch_with(to, Some(record.hash(&key())), None)
    }

    fn fetch_with(&self, to: NodeId, known: Option<RecordHash>, attempt: Option<Repetition>) -> Output {
        let (request, digest) = (self.last_request(), self.digest());
        send(to, PeerMessage::Fetch { request, digest, key: key(), known, attempt, wants_time: false })
    }

    /// The operation being forwarded to `to`, with a timeout of `left`.
    pub(crate) fn forward(&self, to: NodeId, left: Duration, ask: KeyRequest) -> Output {
        let deadline_ms = left.as_millis() as u32;
        send(to, PeerMessage::Forward { request: self.last_request(), deadline_ms, ask })
    }

    /// The response to the newest client request.
    pub(crate) fn respond(&self, answer: Answer) -> Output {
        Output::Respond { session: SessionId(1), id: self.last_client_request, answer }
    }

    // Peer messages about the newest operation.

    /// A replica acknowledges the record.
    pub(crate) fn stored_by(&mut self, from: NodeId, entry: Timestamp) -> Vec<Output> {
        let request = self.last_request();
        self.receive(from, stored(request, entry))
    }

    /// A replica replies with its record.
    pub(crate) fn fetched_from(&mut self, from: NodeId, record: Option<&Record>) -> Vec<Output> {
        let request = self.last_request();
        self.receive(from, fetched(request, record))
    }

    /// A peer refuses.
    pub(crate) fn refused_by(&mut self, from: NodeId, reason: PeerRefusal) -> Vec<Output> {
        let request = self.last_request();
        self.receive(from, PeerMessage::Refused { request, reason })
    }

    /// A replica responds to the forwarded operation.
    pub(crate) fn answered_by(&mut self, from: NodeId, answer: Answer) -> Vec<Output> {
        let request = self.last_request();
        self.receive(from, PeerMessage::Forwarded { request, progress: LogProgress::default(), answer })
    }
}

pub(crate) fn fetched(request: RequestId, record: Option<&Record>) -> PeerMessage {
    fetched_under(request, GcEpoch::default(), record)
}

/// The reply of a replica that has agreed to GC rounds up to `raised` and completed none.
pub(crate) fn fetched_under(request: RequestId, raised: GcEpoch, record: Option<&Record>) -> PeerMessage {
    let (committed, progress) = Default::default();
    PeerMessage::Fetched {
        request,
        raised,
        committed,
        progress,
        record: record.cloned(),
        time: Some(super::WALL),
    }
}

/// The reply of a replica whose record matches the coordinator's.
pub(crate) fn equal(request: RequestId, record: &Record) -> PeerMessage {
    let (raised, committed, progress) = Default::default();
    PeerMessage::Equal(Equal { request, hash: record.hash(&key()), raised, committed, progress, time: None })
}

pub(crate) fn stored(request: RequestId, entry: Timestamp) -> PeerMessage {
    PeerMessage::Stored { request, entry, progress: LogProgress::default(), time: None }
}

pub(crate) fn send(to: NodeId, message: PeerMessage) -> Output {
    Output::Send { to: Destination::Node { id: to, address: None }, message }
}

/// Maps each message in `out`, with its recipient, and collects the results that are `Some`.
pub(crate) fn messages_in<T>(out: &[Output], pick: impl Fn(NodeId, &PeerMessage) -> Option<T>) -> Vec<T> {
    let pick = |output: &Output| match output {
        Output::Send { to: Destination::Node { id, .. }, message } => pick(*id, message),
        _ => None,
    };
    out.iter().filter_map(pick).collect()
}

/// An operation that started at [`WALL`].
pub(crate) fn operation(nonce: u64) -> OperationId {
    OperationId { started: WALL, nonce }
}

/// The first attempt of a majority write.
pub(crate) fn write_of(mutation: Mutation) -> Write {
    Write {
        key: key(),
        mutation,
        operation: operation(1),
        is_keyed: false,
        has_read: false,
        attempt: 1,
        w: Level::Majority,
        sloppy: false,
        sent: None,
    }
}

/// A put without a context.
pub(crate) fn put(value: &'static str) -> Write {
    put_with(None, value)
}

pub(crate) fn put_with(context: Option<ContextToken>, value: &'static str) -> Write {
    write_of(Mutation::Put { value: value.into(), context, expires: None })
}

pub(crate) fn increment(by: i64) -> Write {
    write_of(Mutation::Increment { by })
}

/// The second attempt of a put, which reads a majority first.
pub(crate) fn retry(value: &'static str) -> Write {
    Write { attempt: 2, ..put(value) }
}

/// The record after a replica has pinned the operation of a [`retry`].
pub(crate) fn pinned(record: &Record) -> Record {
    let mut record = record.clone();
    record.announce(operation(1));
    record
}

/// A majority read.
pub(crate) fn get() -> Read {
    Read::new(key(), Level::Majority)
}

/// The record that results when another replica writes to the key without a context.
pub(crate) fn written(at: u64, value: Option<&'static str>) -> Record {
    write_on(None, at, value)
}

/// The record after another replica's actor has overwritten all values in `before`.
pub(crate) fn overwritten(before: &Record, at: u64, value: Option<&'static str>) -> Record {
    write_on(Some(before), at, value)
}

fn write_on(before: Option<&Record>, at: u64, value: Option<&'static str>) -> Record {
    let change = Change::Put(Put {
        context: before.map(|record| record.context().clone()).unwrap_or_default(),
        base: Some(Record::default()),
        ..Put::new(
            PutKind::plain(value.map(|value| Bytes::from_static(value.as_bytes()))),
            Dot { actor: OTHER, at: Timestamp(at) },
            OperationId { started: WallTime(WALL.0 - 1_000), nonce: 1_000_000 + at },
        )
    });
    match Record::apply(&change, before) {
        Applied::Changed { record, .. } => record,
        other => panic!("the write was not applied: {other:?}"),
    }
}

/// An operation's mark (its entry in the record's list of recent operations), if the record has one.
pub(crate) fn mark(record: &Record, operation: OperationId) -> Option<OperationMark> {
    record.operations().iter().copied().find(|mark| mark.operation == operation)
}

/// Extracts the response to a write, which must be the only output.
pub(crate) fn written_answer(out: &[Output]) -> Written {
    match out {
        [Output::Respond { answer: Answer::Written(written), .. }] => {
            // The error message must not say whether the write was applied, because another attempt may have
            // a different outcome.
            let why = written.problem.as_ref().map_or("", |problem| &problem.message);
            assert!(!why.contains("nothing was") && !why.contains(" may "), "{why}");
            written.clone()
        }
        other => panic!("expected exactly one write response: {other:?}"),
    }
}

/// Extracts the response to a read, which must be the last output.
pub(crate) fn read_answer(out: &[Output]) -> ReadAnswer {
    match out {
        [.., Output::Respond { answer: Answer::Read(read), .. }] => read.clone(),
        other => panic!("the last output is not a read response: {other:?}"),
    }
}

/// Extracts the outcome and error code of a write's response, which must be the only output.
pub(crate) fn outcome(out: &[Output]) -> (Outcome, Option<Code>) {
    let written = written_answer(out);
    (written.outcome, written.problem.map(|problem| problem.code))
}
