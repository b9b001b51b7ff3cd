//! Bulk inserts: many keys in one request. An entry without a context is written only if a majority of its replicas
//! has no record of the key. An entry with a context needs no such probe, and replaces the values that it covers.
//!
//! ```text
//! client ──Insert──▶ coordinator ──Probe──────▶ every other replica, with the keys it stores
//!                    coordinator ◀──Absent───── for each key
//!                    coordinator ──Replicate──▶ every other replica, with the new records
//!                    coordinator ◀──Stored───── for each record, once all are durable
//! client ◀─Inserted─ coordinator
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::boot::LogProgress;
use super::client::{Level, Mutation};
use crate::causality::{Dot, OperationId, Record};
use crate::id::{Actor, GcEpoch, RequestId};
use crate::ring::view::SlotDigest;
use crate::time::Timestamp;

/// The maximum number of entries in one request.
pub const INSERT_ENTRIES_MAX: usize = 1_024;

/// Writes many keys. The request is not retried: the client writes any remaining keys
/// with ordinary puts. If a key's outcome was unknown, the put reuses the insert's operation id and context. Should the
/// insert have reached a replica, the two writes are then deduplicated instead of becoming siblings.
///
/// An entry without a context is equivalent to a majority read followed by a blind put. It is not a test-and-set: a
/// concurrent write to the key becomes a sibling.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Insert {
    /// Each key with a put that has no TTL, or a delete that has a context.
    pub entries: Vec<(Bytes, Mutation)>,
    /// The operation id shared by all the writes.
    pub operation: OperationId,
    /// How many replicas must store each record durably.
    pub w: Level,
}

/// The response to [`Insert`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inserted {
    /// One outcome per entry, in request order.
    pub outcomes: Vec<Insertion>,
}

/// The outcome for one entry. A failure carries no reason; the ordinary put that the client sends next
/// reports why the key cannot be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Insertion {
    /// Durable on the required number of replicas, with this dot.
    Committed(Dot),
    /// May be stored on some replica.
    Unknown,
    /// No replica has it or ever will. Either a key without a context already has a record, or the write would need
    /// forwarding, hints, a read or Paxos, which bulk inserts do not support.
    NotApplied,
}

/// A message between the coordinator of an insert and another replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InsertMessage {
    /// Asks which of these keys the replica has no record of.
    Probe {
        request: RequestId,
        /// Each key with the sender's hash of its slot's configuration.
        keys: Vec<(SlotDigest, Bytes)>,
    },
    /// A batch of [`Replicate`](super::peer::PeerMessage::Replicate) messages with a single reply.
    Replicate {
        request: RequestId,
        /// The actor of all the writes.
        actor: Actor,
        records: Vec<InsertedRecord>,
    },
    /// Reply to `Probe` or `Replicate`.
    Reply {
        request: RequestId,
        /// The replica's log position, which covers everything the reply depends on.
        progress: LogProgress,
        reply: InsertReply,
    },
}

/// An inserted record in transit to another replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InsertedRecord {
    /// The sender's hash of the slot's configuration.
    pub digest: SlotDigest,
    /// The GC epoch at which the sender read the record from storage.
    pub epoch: GcEpoch,
    pub key: Bytes,
    pub record: Record,
}

/// A replica's result for each key, in request order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InsertReply {
    /// For each key, whether the replica has no record of the key, not even a tombstone. False if the replica
    /// cannot serve reads for the key's slot.
    Absent(Vec<bool>),
    /// Like `entry` in [`Stored`](super::peer::PeerMessage::Stored); zero if the replica refused the record.
    Stored(Vec<Timestamp>),
}
