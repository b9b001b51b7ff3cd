//! Messages between nodes.
//!
//! ```text
//! either      ──Hello──────▶ the other      first on every connection
//! coordinator ──Replicate──▶ replica        a write's fan-out, or a repair
//! coordinator ◀──Stored───── replica        once the record is durable
//! coordinator ──Fetch──────▶ replica
//! coordinator ◀──Fetched──── replica        the record as of the request, once it is durable
//! coordinator ◀──Equal────── replica        instead of Fetched, if the records match; see wire::digest_read
//! coordinator ◀──Refused──── replica        in reply to Replicate or Fetch; nothing was changed
//! node        ──Forward────▶ replica        an operation for the replica to coordinate
//! node        ◀──Forwarded── replica
//! node        ──Gossip─────▶ node           membership, see wire::gossip
//! coordinator ──Hint───────▶ hint holder    a write meant for an unreachable replica
//! coordinator ◀──Hinted───── hint holder    once the hint is durable
//! replica     ──AskHints───▶ hint holder    may I remove you from my hint-holder list?
//! replica     ◀──NoHints──── hint holder    valid for that request only
//! replica     ─AntiEntropy─▶ replica        anti-entropy, see wire::antientropy
//! replica     ──Gc─────────▶ replica        tombstone GC, see wire::gc
//! node        ──Ring───────▶ node           ring versions, see wire::ring
//! coordinator ──Keys───────▶ replica        key listings, see wire::keys
//! coordinator ──Insert─────▶ replica        bulk inserts, see wire::insert
//! ```
//!
//! Any message may be lost, duplicated, delayed or reordered. Each copy of a request gets a reply.
//!
//! Every message that lets a coordinator report success, or lets a ring change advance, carries the sender's
//! [`LogProgress`]. The members that rely on a node's disk can then detect when that node has lost data.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::antientropy::AntiEntropyMessage;
use super::boot::LogProgress;
use super::changes::HistoryMessage;
use super::client::{Answer, KeyRequest};
use super::digest_read::Equal;
use super::frame::LARGE_BYTES;
use super::gc::GcMessage;
use super::gossip::Gossip;
use super::insert::InsertMessage;
use super::keys::KeysMessage;
use super::link::LinkMessage;
use super::ring::RingMessage;
use super::run_history::RunHistory;
use crate::causality::{KindCheck, OperationId, Record, RecordHash};
use crate::consensus::Ballot;
use crate::id::{Actor, ClusterId, GcEpoch, Incarnation, NodeId, RequestId};
use crate::ring::entry::{Entry, Name};
use crate::ring::slot::Slot;
use crate::ring::view::SlotDigest;
use crate::time::{Timestamp, WallTime};

/// How often an otherwise silent connection between two nodes carries a keep-alive. A node has a connection to
/// every member, so a short interval would dominate the idle traffic of a large cluster.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// A message between nodes. A reply echoes the `request` id of the message it responds to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerMessage {
    /// Identifies the sender. The transport layer handles this message itself, and passes on a peer's other
    /// messages only after its `Hello`.
    Hello(Hello),
    /// Asks a replica to merge a record and reply once it is durable.
    Replicate {
        request: RequestId,
        /// The sender's hash of the slot's configuration. The replica refuses if its own differs.
        digest: SlotDigest,
        /// The GC epoch at which the record was read from storage.
        epoch: GcEpoch,
        /// The actor of the write. The replica returns its context entry for this actor in `Stored`.
        actor: Actor,
        key: Bytes,
        /// The whole merged record rather than a delta, so that a replica's context never covers a write it
        /// has not merged.
        record: Record,
        purpose: Purpose,
    },
    /// The record is merged and durable.
    Stored {
        request: RequestId,
        /// Normally the timestamp in the replica's context for the actor that `Replicate` named. The
        /// exception is an increment of a counter that has already been deleted or replaced on this replica.
        /// In that case `entry` is the timestamp of the first increment in the actor's partial sum.
        ///
        /// The coordinator does not count the acknowledgement in two cases. One is an `entry` below the
        /// write's timestamp, which means that the write was not merged. The other is an `entry` for the
        /// coordinator's own actor that exceeds every timestamp the coordinator has issued.
        entry: Timestamp,
        /// The replica's log position, which covers this record.
        progress: LogProgress,
        /// The replica's node time, if it knows it and the record has a value that expires.
        time: Option<WallTime>,
    },
    /// Asks a replica for its record of a key.
    Fetch {
        request: RequestId,
        /// As in `Replicate`.
        digest: SlotDigest,
        key: Bytes,
        /// The hash of the sender's record; see [`digest_read`](super::digest_read).
        known: Option<RecordHash>,
        /// Whether an `Equal` must include the replica's node time.
        wants_time: bool,
        /// The attempt that reads, if it may not be the first of its write.
        attempt: Option<Repetition>,
    },
    /// Reply to `Fetch`.
    Fetched {
        request: RequestId,
        /// The highest GC epoch the replica has agreed to.
        raised: GcEpoch,
        /// The highest GC epoch the replica has committed.
        committed: GcEpoch,
        /// The replica's log position, which covers this record.
        progress: LogProgress,
        /// `None` if the key is absent.
        record: Option<Record>,
        /// The replica's node time, if it knows it.
        time: Option<WallTime>,
    },
    /// The request was refused. Nothing was changed.
    Refused { request: RequestId, reason: PeerRefusal },
    /// Asks a replica to coordinate an operation for the sender's client. The replica never forwards it
    /// again.
    Forward {
        request: RequestId,
        /// How much longer the client will wait, in milliseconds.
        deadline_ms: u32,
        ask: KeyRequest,
    },
    /// Reply to `Forward`.
    Forwarded {
        request: RequestId,
        /// The log position of the replica that executed the operation.
        progress: LogProgress,
        /// The response for the client.
        answer: Answer,
    },
    /// Membership; see [`gossip`](super::gossip).
    Gossip(Gossip),
    /// Anti-entropy between two replicas; see [`antientropy`](super::antientropy).
    AntiEntropy(AntiEntropyMessage),
    /// Tombstone GC; see [`gc`](super::gc).
    Gc(GcMessage),
    /// Asks the receiver to hold a record for an unreachable replica (hinted handoff, section 4.6 of the
    /// Dynamo paper).
    Hint {
        request: RequestId,
        /// As in `Replicate`.
        digest: SlotDigest,
        /// As in `Replicate`.
        epoch: GcEpoch,
        /// The replica the hint is meant for.
        target: NodeId,
        key: Bytes,
        /// The whole merged record.
        record: Record,
    },
    /// The hint is durable.
    Hinted {
        request: RequestId,
        /// The hint holder's log position, which covers this hint.
        progress: LogProgress,
    },
    /// Asks whether the receiver still holds hints for these slots.
    AskHints { request: RequestId, slots: Vec<Slot> },
    /// Reply to `AskHints`: the slots for which the sender holds no hints, not even on disk.
    NoHints {
        /// The reply is valid only for this request, because new hints may arrive afterwards.
        request: RequestId,
        slots: Vec<Slot>,
    },
    /// Ring versions; see [`ring`](super::ring).
    Ring(RingMessage),
    /// Key listings; see [`keys`](super::keys).
    Keys(KeysMessage),
    /// Watches; see [`changes`](super::changes).
    History(HistoryMessage),
    /// Reply to a `Fetch` whose hash matched, or the vote for a register's state in a `Replicate`.
    Equal(Equal),
    /// Bulk inserts; see [`insert`](super::insert).
    Insert(InsertMessage),
    /// The sender's past, which follows its `Hello`. The transport layer checks it before it uses the link.
    RunHistory(RunHistory),
    /// The sender's disk is slow. The transport layer handles this message too.
    SlowDisk,
    /// For the transport layer; see [`link`](super::link).
    Link(LinkMessage),
}

/// Why a record is sent to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// The acknowledgement counts towards the quorum of a write.
    Write,
    /// It counts towards the quorum of a read, or of a ballot without a new value. A disk that accepts only deletes
    /// accepts these too, or it could not be listed, backed up or emptied.
    WriteBack,
    /// Read repair, or the delivery of a hint. It counts towards no quorum.
    Copy,
    /// A register's next state, from a proposer that has only its own promise. The replica votes for it if its record
    /// [adds nothing](Record::adds_nothing_to) to the state at ballot `base`.
    FastAccept {
        base: Option<Ballot>,
        /// The proposer's log position, which covers its promise.
        progress: LogProgress,
    },
    /// Like `Write`, but the replica acknowledges only a write that the key's kind allows.
    CheckedWrite(KindCheck),
}

/// An attempt that must look for other attempts of its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Repetition {
    /// There is another one, so the replica [pins](Record::announce) the operation before it replies.
    Certain(OperationId),
    /// The replica does so only if it has seen another one.
    Possible(KeyedAttempt),
}

/// An attempt of a write with an idempotency key. Attempts on one coordinator count as the same, because they find
/// each other's marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedAttempt {
    pub operation: OperationId,
    pub coordinator: Actor,
}

impl PeerMessage {
    /// The sender's log position. Only messages that vouch for data on the sender's disk carry one.
    #[must_use]
    pub fn progress(&self) -> Option<LogProgress> {
        match self {
            PeerMessage::Stored { progress, .. }
            | PeerMessage::Replicate { purpose: Purpose::FastAccept { progress, .. }, .. }
            | PeerMessage::Fetched { progress, .. }
            | PeerMessage::Equal(Equal { progress, .. })
            | PeerMessage::Insert(InsertMessage::Reply { progress, .. })
            | PeerMessage::Forwarded { progress, .. }
            | PeerMessage::Hinted { progress, .. }
            | PeerMessage::Ring(
                RingMessage::Compared { progress, .. }
                | RingMessage::Response { progress, .. }
                | RingMessage::Progress { progress, .. },
            )
            | PeerMessage::Keys(KeysMessage::Page { progress, .. }) => Some(*progress),
            _ => None,
        }
    }

    /// Whether the message is [large](LARGE_BYTES), or carries records for anti-entropy or a rebuild. Such bulk
    /// traffic is sent separately, so that pings and small requests never queue behind it.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        let bytes = match self {
            PeerMessage::AntiEntropy(
                AntiEntropyMessage::Records { .. } | AntiEntropyMessage::PulledRecords { .. },
            ) => return true,
            PeerMessage::Replicate { record, .. }
            | PeerMessage::Hint { record, .. }
            | PeerMessage::Fetched { record: Some(record), .. } => record.encoded_len() as usize,
            PeerMessage::Forward { ask, .. } => ask.field_lengths().1,
            PeerMessage::Forwarded { answer, .. } => answer.value_bytes(),
            _ => 0,
        };
        planted!(LargeFramesDelayPings => let bytes = 0);
        bytes > LARGE_BYTES
    }
}

/// The first message in each direction on every connection between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub node: NodeId,
    /// Must match the name in the sender's certificate.
    pub name: Name,
    /// The sender's cluster, if it has one.
    pub cluster: Option<ClusterId>,
    pub incarnation: Incarnation,
    /// The sender's version of Starling, with the commit if it is known.
    pub version: String,
}

/// Why a replica refused a request. Nothing was changed, except where noted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerRefusal {
    /// The replica has a different ring. Carries the replica's membership entries for the members that
    /// determine the slot's placement.
    OtherRing(Vec<Entry>),
    /// The replica is starting, stopping or has no ring.
    NotReady,
    /// Too much work is queued.
    Overloaded,
    /// The replica's disk is nearly full.
    DiskFull,
    /// The replica's record is corrupt.
    Lost,
    /// The record was read from storage before a GC round that this replica has since completed. The sender
    /// rereads or drops it.
    Collected,
    /// The replica has lost data in the slot and is rebuilding it from the other replicas. Until it finishes
    /// it counts towards no quorum. Except at first, it still merges the records that it gets.
    Rebuilding,
    /// The replica has pinned these operations, and the record has their marks without a pin. It has merged the
    /// record, but acknowledges it only with those pins.
    Unpinned(Vec<OperationId>),
    /// The record has no room to pin another operation.
    TooManyPins,
    /// The replica has a promise or a value that the sender of a [`Purpose::FastAccept`] has not seen.
    OtherState,
    /// The replica has merged the record of a [`Purpose::CheckedWrite`], but the key's kind does not allow that write.
    OtherKind,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Lsn;
    use crate::wire::client::{Code, Problem};

    #[test]
    fn acknowledgements_carry_the_log_position() {
        let (request, progress) = (RequestId(1), LogProgress { nonce: 2, position: Lsn(3) });
        let (raised, committed, entry) = (GcEpoch(4), GcEpoch(5), Timestamp(6));
        let answer = Answer::Refused(Problem::new(Code::Timeout, ""));
        for message in [
            PeerMessage::Stored { request, entry, progress, time: None },
            PeerMessage::Fetched { request, raised, committed, progress, record: None, time: None },
            PeerMessage::Hinted { request, progress },
            PeerMessage::Forwarded { request, progress, answer },
        ] {
            assert_eq!(message.progress(), Some(progress));
        }
    }
}
