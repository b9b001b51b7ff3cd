//! Messages between nodes.
//!
//! ```text
//! either      ──Hello──────▶ the other      first on every connection
//! coordinator ──Replicate──▶ owner          a write's fan-out, a repair
//! coordinator ◀──Stored───── owner          once it is in the owner's synced log
//! coordinator ──Fetch──────▶ owner
//! coordinator ◀──Fetched──── owner          as it stood when the request came, once that is durable
//! coordinator ◀──Equal────── owner          instead, if the coordinator has that record; see wire::digest_read
//! coordinator ◀──Refused──── owner          to either; nothing was changed
//! node        ──Forward────▶ owner          an operation for an owner to coordinate
//! node        ◀──Forwarded── owner
//! node        ──Gossip─────▶ node           membership, see wire::gossip
//! coordinator ──Hint───────▶ stand-in       a write's fan-out to an owner that cannot be reached
//! coordinator ◀──Hinted───── stand-in       once it is in the stand-in's synced log
//! owner       ──AskHints───▶ stand-in       whether the owner may strike it off its register
//! owner       ◀──NoHints──── stand-in       an answer to that question, and to no later one
//! owner       ──Exchange───▶ owner          comparing and repairing, see wire::exchange
//! owner       ──Reap───────▶ owner          forgetting deletions, see wire::reap
//! node        ──Ring───────▶ node           versions of the ring, see wire::ring
//! coordinator ──Keys───────▶ owner          listings of keys, see wire::keys
//! coordinator ──Insert─────▶ owner          bulk inserts, see wire::insert
//! ```
//!
//! Every message may be lost, repeated, delayed and reordered; requests are answered as often as they arrive.
//!
//! Every message that lets a coordinator report success, or a ring change go on, carries the sender's [`LogProgress`]:
//! members that rely on a node's disk can thereby tell when it has lost something.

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
use crate::protocol::causality::{Record, RecordHash};
use crate::protocol::codec::{self, DecodeError};
use crate::protocol::id::{Actor, ClusterId, Incarnation, NodeId, ReapEpoch, RequestId};
use crate::protocol::ring::entry::{Entry, Name};
use crate::protocol::ring::slot::Slot;
use crate::protocol::ring::view::SlotDigest;
use crate::protocol::time::Timestamp;

/// A message between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerMessage {
    /// Identifies the sender. The transport layer reads it; the protocol only receives messages of nodes that have
    /// sent it.
    Hello(Hello),
    /// Asks an owner to merge a record and to answer once it is durable.
    Replicate {
        /// Comes back with the answer.
        request: RequestId,
        /// The sender's digest of the slot; an owner with another one refuses.
        digest: SlotDigest,
        /// The reap epoch under which the record was read from a store.
        epoch: ReapEpoch,
        /// The actor of the write. The replica returns its context entry for this actor in `Stored`.
        actor: Actor,
        /// The key.
        key: Bytes,
        /// The whole merged record, never only the change, so that a replica's context never covers a write that it
        /// has not merged.
        record: Record,
    },
    /// The record is merged and in the synced log.
    Stored {
        /// Of the `Replicate`.
        request: RequestId,
        /// The replica's context entry for the actor of the `Replicate`; if that adds to a counter which is gone here, its
        /// first addition. If it is below the write, nothing was merged. If it is the coordinator's own actor and above
        /// everything that the coordinator issued, the acknowledgement does not count.
        entry: Timestamp,
        /// The log position of the replica, this record included.
        progress: LogProgress,
    },
    /// Asks an owner for its record of a key.
    Fetch {
        /// Comes back with the answer.
        request: RequestId,
        /// As in `Replicate`.
        digest: SlotDigest,
        /// The key.
        key: Bytes,
        /// The hash of a record that the sender has; see [`digest_read`](super::digest_read).
        #[serde(skip)]
        known: Option<RecordHash>,
    },
    /// Answers `Fetch` with the owner's record.
    Fetched {
        /// Of the `Fetch`.
        request: RequestId,
        /// The replica's reap epoch: raised.
        raised: ReapEpoch,
        /// The replica's reap epoch: committed.
        committed: ReapEpoch,
        /// The log position of the replica, this record included.
        progress: LogProgress,
        /// Its record; `None` if the key is absent.
        record: Option<Record>,
    },
    /// Neither stored nor answered; nothing was changed.
    Refused {
        /// Of the request.
        request: RequestId,
        /// Why.
        reason: PeerRefusal,
    },
    /// Asks an owner to coordinate an operation for the sender's client. The owner never forwards it again.
    Forward {
        /// Comes back with the answer.
        request: RequestId,
        /// How long the client still waits, in milliseconds.
        deadline_ms: u32,
        /// What the client asked.
        ask: Request,
    },
    /// Answers `Forward`.
    Forwarded {
        /// Of the `Forward`.
        request: RequestId,
        /// The log position of the owner that executed the operation.
        progress: LogProgress,
        /// The answer for the client.
        answer: Answer,
    },
    /// Membership; see [`gossip`](super::gossip).
    Gossip(Gossip),
    /// Anti-entropy between two owners; see [`exchange`](super::exchange).
    Exchange(Exchange),
    /// Removal of tombstones; see [`reap`](super::reap).
    Reap(Reap),
    /// Keep a record for an owner that cannot be reached (Hinted Handoff, the Dynamo paper, section 4.6).
    Hint {
        /// Comes back with the answer.
        request: RequestId,
        /// As in `Replicate`.
        digest: SlotDigest,
        /// As in `Replicate`.
        epoch: ReapEpoch,
        /// The owner that it is kept for.
        target: NodeId,
        /// The key.
        key: Bytes,
        /// The whole merged record.
        record: Record,
    },
    /// The hint is in the synced log.
    Hinted {
        /// Of the `Hint`.
        request: RequestId,
        /// The log position of the stand-in, this hint included.
        progress: LogProgress,
    },
    /// Asks whether the receiver still keeps hints of these slots.
    AskHints {
        /// Comes back with the answer.
        request: RequestId,
        /// The slots.
        slots: Vec<Slot>,
    },
    /// Answers `AskHints` with the slots of which the sender keeps no hints, durably.
    NoHints {
        /// Of the `AskHints`. The answer is valid for that question only: new hints may have arrived since.
        request: RequestId,
        /// The slots.
        slots: Vec<Slot>,
    },
    /// Versions of the ring; see [`ring`](super::ring). Links of version 1 do not carry it.
    #[serde(skip)]
    Ring(RingMessage),
    /// Listings of keys; see [`keys`](super::keys). Links of version 1 do not carry it.
    #[serde(skip)]
    Keys(KeysMessage),
    /// Watches; see [`changes`](super::changes). Links of version 1 do not carry it.
    #[serde(skip)]
    History(HistoryMessage),
    /// Answers `Fetch` without the record. Links of version 1 do not carry it.
    #[serde(skip)]
    Equal(Equal),
    /// Bulk inserts; see [`insert`](super::insert). Links of version 1 do not carry it.
    #[serde(skip)]
    Insert(InsertMessage),
}

impl PeerMessage {
    /// The log position of the sender, in messages on which the receiver relies.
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

    /// The first version of the protocol that has the message. Links of earlier versions cannot carry it.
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

    /// Appends the message, for a link whose version [has](PeerMessage::since) it.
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

    /// Reads a message that version 1 does not have; `None` if a message between nodes is never of this kind.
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

    /// Whether the message is bulk traffic: records of an exchange or a refill. Bulk is sent apart from requests,
    /// so that no request waits behind it.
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

/// The first message on every connection between nodes, both ways.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender.
    pub node: NodeId,
    /// Its name, which its certificate must carry too.
    pub name: Name,
    /// Its cluster, once founded.
    pub cluster: Option<ClusterId>,
    /// Its generation clock.
    pub incarnation: Incarnation,
}

/// Why an owner refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerRefusal {
    /// The owner has another ring; these are its entries of the members that decide the slot.
    OtherRing(Vec<Entry>),
    /// It is not serving (starting, stopping, or without a ring).
    NotReady,
    /// Too much work is waiting.
    Overloaded,
    /// Its disk is nearly full.
    DiskFull,
    /// Its record is damaged: no reply rather than a wrong one.
    Lost,
    /// The record was read from a store before a round of reaping that this owner has completed since. The sender reads
    /// it again, or drops it.
    Reaped,
    /// The owner has lost data of the slot and refills it from the other owners. Until then it has no vote, and it
    /// may not take part in requests at all yet.
    Refilling,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::storage::op::Lsn;
    use crate::protocol::wire::client::{Code, Problem};

    fn hex(message: &PeerMessage) -> String {
        assert_eq!(codec::decode::<PeerMessage>(&codec::encode(message)).as_ref(), Ok(message));
        codec::encode(message).iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The bytes of acknowledgements are pinned: variant number, request, content, nonce and log position. Nodes of
    /// two versions that decode them differently would forget what they acknowledged to each other.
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
