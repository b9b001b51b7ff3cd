//! The state that outlives a single operation.

pub(super) mod dot_issuer;
pub(super) mod increments;
mod insert_acks;
pub(super) mod keyed_reads;
mod latency;

use std::collections::BTreeMap;

use starling_core::consensus::BallotIssuer;
use starling_core::id::{Actor, Lsn, NodeId, SessionId};
use starling_core::time::{Now, WallTime};
use starling_core::wire::direct_read::Skipped;
use starling_storage::op::HashedRecord;

use self::dot_issuer::DotIssuer;
use self::increments::RecentIncrements;
use self::insert_acks::PendingAcks;
use self::keyed_reads::KeyedReads;
use self::latency::PeerLatencies;
use super::transactions::holds::Holds;
use super::transactions::settler::Settler;
use crate::disk_tracker::PendingDirectRead;

/// The state that all writes on a node share.
#[derive(Debug)]
pub struct WriteState {
    /// Issues the dots (actor and timestamp) that identify this node's writes.
    pub dots: DotIssuer,
    /// The latest start of a write that was given a dot, by its client's estimate of node time.
    pub latest_start: WallTime,
    /// Issues the ballots for registers.
    pub ballots: BallotIssuer,
    /// Whether this node's latest promise took too long to sync for a fast ballot.
    pub is_promise_slow: bool,
    /// Recently executed increments, for deduplicating retries.
    pub increments: RecentIncrements,
    /// The recent reads of writes with an idempotency key.
    pub keyed_reads: KeyedReads,
    /// Bulk insert acknowledgements that are waiting for the local disk.
    pub insert_acks: PendingAcks,
    /// The locks that this node has seen.
    pub settler: Settler,
    pub holds: Holds,
    pub counts: RegisterCounts,
}

/// Counts since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub struct RegisterCounts {
    pub ballots: u64,
    pub fast_ballots: u64,
    /// The commits and the refused locks of transactions.
    pub commits: u64,
    pub conflicts: u64,
}

impl WriteState {
    /// The state of a node that starts at `now` and writes as `actor`.
    #[must_use]
    pub fn new(actor: Actor, now: Now) -> WriteState {
        WriteState {
            dots: DotIssuer::new(actor),
            latest_start: WallTime::default(),
            ballots: BallotIssuer::for_registers(actor),
            is_promise_slow: false,
            increments: RecentIncrements::new(now),
            keyed_reads: KeyedReads::new(now.monotonic),
            insert_acks: PendingAcks::default(),
            settler: Settler::default(),
            holds: Holds::default(),
            counts: RegisterCounts::default(),
        }
    }
}

/// The state that a node keeps across the reads that it coordinates, and the requests that it forwards.
#[derive(Debug, Default)]
pub struct ReadState {
    /// The latency of each peer.
    pub latencies: PeerLatencies,
    /// Statistics on stale single-replica reads.
    pub staleness: Staleness,
    /// The log position that was last reported to each peer for an atomic direct read.
    pub reported: BTreeMap<NodeId, Lsn>,
    /// The direct reads that are waiting for the disk, by number.
    pub vectors: BTreeMap<u64, Vector>,
}

/// A direct read in progress.
#[derive(Clone, Debug)]
pub struct Vector {
    /// The client's connection, and its request id.
    pub request: (SessionId, u64),
    pub wants_values: bool,
    pub atomic: bool,
    pub peeks: bool,
    /// The disk's result for each key. A key counts as declined until then.
    pub found: Vec<Result<(PendingDirectRead, HashedRecord), Skipped>>,
    /// The number of keys that are waiting for the disk.
    pub waiting: usize,
    /// The size of the records in `found`.
    pub bytes: usize,
}

/// Counts of sampled reads since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Staleness {
    /// Reads that were compared with a majority.
    pub compared: u64,
    /// The compared reads that were stale: they missed a write that had started before the read did.
    pub stale: u64,
    /// Sampled reads for which no majority replied. These are the most likely to be stale.
    pub unanswered: u64,
    /// Accumulates the sampling rate, in thousandths. A read is sampled each time it reaches 1,000.
    pub(super) due: u32,
}
