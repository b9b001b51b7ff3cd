//! Messages between nodes.
//!
//! ```text
//! either      ──Hello──────▶ the other      first on every connection
//! coordinator ──Replicate──▶ replica        a write's fan-out, or a repair
//! coordinator ◀──Stored───── replica        once the record is durable
//! coordinator ──Fetch──────▶ replica
//! coordinator ◀──Fetched──── replica        the record as of the request, once it is durable
//! coordinator ◀──Equal────── replica        instead, if the coordinator has that record; see wire::digest_read
//! coordinator ◀──Refused──── replica        in reply to either; nothing was changed
//! node        ──Forward────▶ replica        an operation for the replica to coordinate
//! node        ◀──Forwarded── replica
//! node        ──Gossip─────▶ node           membership, see wire::gossip
//! coordinator ──Hint───────▶ hint holder    a write meant for an unreachable replica
//! coordinator ◀──Hinted───── hint holder    once the hint is durable
//! replica     ──AskHints───▶ hint holder    may I remove you from my hint-holder list?
//! replica     ◀──NoHints──── hint holder    valid for that request only
//! replica     ──Exchange───▶ replica        anti-entropy, see wire::exchange
//! replica     ──Reap───────▶ replica        tombstone GC, see wire::reap
//! node        ──Ring───────▶ node           ring versions, see wire::ring
//! coordinator ──Keys───────▶ replica        key listings, see wire::keys
//! coordinator ──Insert─────▶ replica        bulk inserts, see wire::insert
//! ```
//!
//! Any message may be lost, duplicated, delayed or reordered. Each copy of a request gets a reply.
//!
//! Every message that lets a coordinator report success or a ring change advance carries the sender's
//! [`LogProgress`], so that members that rely on a node's disk can detect when it has lost data.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::boot::LogProgress;
use super::changes::HistoryMessage;
use super::client::{Answer, Request};
use super::digest_read::{Equal, FetchUnlessEqual};
use super::envelope::{self, Kind, ProtocolVersion};
use super::exchange::Exchange;
use super::extension::{Extensible, Extension};
use super::gossip::Gossip;
use super::insert::InsertMessage;
use super::keys::KeysMessage;
use super::reap::Reap;
use super::ring::RingMessage;
use crate::causality::{Record, RecordHash};
use crate::codec::{self, DecodeError};
use crate::id::{Actor, ClusterId, Incarnation, NodeId, ReapEpoch, RequestId};
use crate::ring::entry::{Entry, Name};
use crate::ring::slot::Slot;
use crate::ring::view::SlotDigest;
use crate::time::Timestamp;

/// A message between nodes. Variants marked `serde(skip)` require protocol version 2 and are encoded
/// separately. A reply echoes the `request` id of the message it responds to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerMessage {
    /// Identifies the sender. The transport layer consumes it, and passes on messages only from nodes that
    /// have sent it.
    Hello(Hello),
    /// Asks a replica to merge a record and reply once it is durable.
    Replicate {
        request: RequestId,
        /// The sender's digest of the slot. The replica refuses if its own differs.
        digest: SlotDigest,
        /// The GC epoch at which the record was read from storage.
        epoch: ReapEpoch,
        /// The actor of the write. The replica returns its context entry for this actor in `Stored`.
        actor: Actor,
        key: Bytes,
        /// The whole merged record rather than a delta, so that a replica's context never covers a write it
        /// has not merged.
        record: Record,
    },
    /// The record is merged and durable.
    Stored {
        request: RequestId,
        /// The replica's context entry for the actor in the `Replicate`. For an increment of a counter that
        /// this replica has seen deleted or replaced, it is the timestamp of the partial sum's first
        /// increment instead.
        ///
        /// A value below the write's timestamp means that the write was not merged. The acknowledgement does
        /// not count either if the actor is the coordinator's and the value exceeds every timestamp the
        /// coordinator has issued.
        entry: Timestamp,
        /// The replica's log position, which covers this record.
        progress: LogProgress,
    },
    /// Asks a replica for its record of a key.
    Fetch {
        request: RequestId,
        /// As in `Replicate`.
        digest: SlotDigest,
        key: Bytes,
        /// The hash of the sender's record; see [`digest_read`](super::digest_read).
        #[serde(skip)]
        known: Option<RecordHash>,
    },
    /// Reply to `Fetch`.
    Fetched {
        request: RequestId,
        /// The highest GC epoch the replica has agreed to.
        raised: ReapEpoch,
        /// The highest GC epoch the replica has committed.
        committed: ReapEpoch,
        /// The replica's log position, which covers this record.
        progress: LogProgress,
        /// `None` if the key is absent.
        record: Option<Record>,
    },
    /// The request was refused. Nothing was changed.
    Refused { request: RequestId, reason: PeerRefusal },
    /// Asks a replica to coordinate an operation for the sender's client. The replica never forwards it
    /// again.
    Forward {
        request: RequestId,
        /// How much longer the client will wait, in milliseconds.
        deadline_ms: u32,
        /// The client's request.
        ask: Request,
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
    /// Anti-entropy between two replicas; see [`exchange`](super::exchange).
    Exchange(Exchange),
    /// Tombstone GC; see [`reap`](super::reap).
    Reap(Reap),
    /// Asks the receiver to hold a record for an unreachable replica (hinted handoff, section 4.6 of the
    /// Dynamo paper).
    Hint {
        request: RequestId,
        /// As in `Replicate`.
        digest: SlotDigest,
        /// As in `Replicate`.
        epoch: ReapEpoch,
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
    /// Reply to `AskHints`: the slots for which the sender durably holds no hints.
    NoHints {
        /// The reply is valid only for this request, because new hints may arrive afterwards.
        request: RequestId,
        slots: Vec<Slot>,
    },
    /// Ring versions; see [`ring`](super::ring).
    #[serde(skip)]
    Ring(RingMessage),
    /// Key listings; see [`keys`](super::keys).
    #[serde(skip)]
    Keys(KeysMessage),
    /// Watches; see [`changes`](super::changes).
    #[serde(skip)]
    History(HistoryMessage),
    /// Reply to a `Fetch` whose hash matched.
    #[serde(skip)]
    Equal(Equal),
    /// Bulk inserts; see [`insert`](super::insert).
    #[serde(skip)]
    Insert(InsertMessage),
}

impl PeerMessage {
    /// The sender's log position, if the receiver relies on this message being backed by the sender's disk.
    #[must_use]
    pub fn progress(&self) -> Option<LogProgress> {
        match self {
            PeerMessage::Stored { progress, .. }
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

    /// The lowest protocol version that can carry the message.
    #[must_use]
    pub fn since(&self) -> ProtocolVersion {
        match self {
            PeerMessage::Ring(_)
            | PeerMessage::Keys(_)
            | PeerMessage::History(_)
            | PeerMessage::Equal(_)
            | PeerMessage::Insert(_) => ProtocolVersion::V2,
            PeerMessage::Forward { ask, .. } if ask.extension().is_some() => ProtocolVersion::V2,
            message if message.records().any(|record| record.format() > 1) => ProtocolVersion::V2,
            _ => ProtocolVersion::V1,
        }
    }

    /// Appends the encoded message to `out`. `version` must [support](PeerMessage::since) it.
    pub fn encode(&self, version: ProtocolVersion, out: &mut Vec<u8>) {
        match self {
            PeerMessage::Ring(message) => envelope::encode_added(Kind::RING, 0, message, out),
            PeerMessage::Keys(message) => envelope::encode_added(Kind::KEYS, 0, message, out),
            PeerMessage::History(message) => envelope::encode_added(Kind::CHANGES, 0, message, out),
            PeerMessage::Equal(equal) => envelope::encode_fixed(Kind::EQUAL, 0, equal, out),
            PeerMessage::Insert(message) => envelope::encode_fixed(Kind::INSERT, 0, message, out),
            &PeerMessage::Fetch { request, digest, ref key, known: Some(known) }
                if version != ProtocolVersion::V1 =>
            {
                let body = FetchUnlessEqual { request, digest, key: key.clone(), known };
                envelope::encode_fixed(Kind::FETCH_UNLESS_EQUAL, 0, &body, out);
            }
            message => message.encode_extended(version, 0, out),
        }
    }

    /// Decodes a message added in version 2. Returns `None` if `kind` is not a peer message.
    #[must_use]
    pub fn decode_added(kind: Kind, body: &[u8]) -> Option<Result<PeerMessage, DecodeError>> {
        Some(match kind {
            Kind::RING => codec::decode_named(body).map(PeerMessage::Ring),
            Kind::KEYS => codec::decode_named(body).map(PeerMessage::Keys),
            Kind::CHANGES => codec::decode_named(body).map(PeerMessage::History),
            Kind::FETCH_UNLESS_EQUAL => codec::decode::<FetchUnlessEqual>(body).map(PeerMessage::from),
            Kind::EQUAL => codec::decode(body).map(PeerMessage::Equal),
            Kind::INSERT => codec::decode(body).map(PeerMessage::Insert),
            _ => return PeerMessage::decode_extended(kind, body),
        })
    }

    /// The records that the message carries.
    fn records(&self) -> impl Iterator<Item = &Record> {
        let (one, many) = match self {
            PeerMessage::Replicate { record, .. } | PeerMessage::Hint { record, .. } => {
                (Some(record), &[][..])
            }
            PeerMessage::Fetched { record, .. } => (record.as_ref(), &[][..]),
            PeerMessage::Exchange(
                Exchange::Records { items, .. } | Exchange::PulledRecords { items, .. },
            ) => (None, &items[..]),
            _ => (None, &[][..]),
        };
        one.into_iter().chain(many.iter().map(|item| &item.record))
    }

    /// Whether the message carries records for anti-entropy or a rebuild. Such bulk traffic is sent
    /// separately, so that requests never queue behind it.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        matches!(self, PeerMessage::Exchange(Exchange::Records { .. } | Exchange::PulledRecords { .. }))
    }
}

impl Extensible for PeerMessage {
    fn extension(&self) -> Option<Extension> {
        match self {
            PeerMessage::Forward { ask, .. } => ask.extension(),
            PeerMessage::Forwarded { answer, .. } => answer.extension(),
            _ => None,
        }
    }

    fn extend(&mut self, extension: Extension) {
        match self {
            PeerMessage::Forward { ask, .. } => ask.extend(extension),
            PeerMessage::Forwarded { answer, .. } => answer.extend(extension),
            _ => {}
        }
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
}

/// Why a replica refused a request. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerRefusal {
    /// The replica has a different ring. Carries its entries for the members that determine the slot's
    /// placement.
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
    Reaped,
    /// The replica has lost data in the slot and is rebuilding it from the other replicas. Until it finishes
    /// it does not count towards read quorums, and at first it refuses writes too.
    Refilling,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Lsn;
    use crate::wire::client::{Code, Problem};

    fn hex(message: &PeerMessage) -> String {
        assert_eq!(codec::decode::<PeerMessage>(&codec::encode(message)).as_ref(), Ok(message));
        codec::encode(message).iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Pins the encoding of acknowledgements: variant tag, request id, content, nonce and log position. If
    /// two releases decoded them differently, nodes would lose track of what their peers had acknowledged.
    #[test]
    fn the_bytes_of_acknowledgements_match_the_pinned_format() {
        let (request, entry) = (RequestId(0x11), Timestamp(0x22));
        let progress = LogProgress { nonce: 0x33, position: Lsn(0x44) };
        let said = "33000000000000004400000000000000";
        let stored = PeerMessage::Stored { request, entry, progress };
        assert_eq!(hex(&stored), format!("0200000011000000000000002200000000000000{said}"));
        let (raised, committed) = (ReapEpoch(0x55), ReapEpoch(0x66));
        let fetched = PeerMessage::Fetched { request, raised, committed, progress, record: None };
        let epochs = "55000000000000006600000000000000";
        assert_eq!(hex(&fetched), format!("040000001100000000000000{epochs}{said}00"));
        let hinted = PeerMessage::Hinted { request, progress };
        assert_eq!(hex(&hinted), format!("0c0000001100000000000000{said}"));
        let answer = Answer::Refused(Problem::new(Code::Timeout, ""));
        let forwarded = PeerMessage::Forwarded { request, progress, answer: answer.clone() };
        let answer: String = codec::encode(&answer).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex(&forwarded), format!("070000001100000000000000{said}{answer}"));
        let all = [stored, fetched, hinted, forwarded];
        assert!(all.iter().all(|message| message.progress() == Some(progress)));
    }
}
