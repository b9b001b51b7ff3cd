//! Digest reads (Cassandra's term): if a replica's record matches the coordinator's, the replica confirms the
//! hash instead of sending the record.
//!
//! ```text
//! coordinator ──Fetch { known: hash of the local record }──▶ replica
//! coordinator ◀──Equal { hash }───────────────────────────── replica    or `Fetched` if its record differs or is absent
//! ```
//!
//! The replica does the comparison, so a mismatch needs no second round trip.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::boot::LogProgress;
use crate::causality::RecordHash;
use crate::id::{GcEpoch, RequestId};
use crate::ring::view::SlotDigest;
use crate::time::WallTime;

/// A [`Fetch`](super::peer::PeerMessage::Fetch) that includes the hash of the coordinator's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchUnlessEqual {
    pub request: RequestId,
    /// The sender's hash of the slot's configuration.
    pub digest: SlotDigest,
    pub key: Bytes,
    /// The hash of the sender's record.
    pub known: RecordHash,
    /// Whether the reply must include the replica's node time, because the record has a value that expires.
    pub wants_time: bool,
}

/// Sent instead of [`Fetched`](super::peer::PeerMessage::Fetched) when the replica's record has the hash
/// given in the `Fetch`, or equals the register's state that a proposer has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Equal {
    pub request: RequestId,
    /// The hash that matched. Echoing it keeps a late reply from being counted for a different record.
    pub hash: RecordHash,
    /// The highest GC epoch the replica has agreed to.
    pub raised: GcEpoch,
    /// The highest GC epoch the replica has committed.
    pub committed: GcEpoch,
    /// The replica's log position, which covers this record.
    pub progress: LogProgress,
    /// The replica's node time, if the request asked for it.
    pub time: Option<WallTime>,
}
