//! The state that outlives a single operation.

use std::collections::BTreeMap;

use starling_core::consensus::BallotIssuer;
use starling_core::id::{Actor, Lsn, NodeId};
use starling_core::time::Now;

use super::dot_issuer::DotIssuer;
use super::forward_progress::ForwardProgress;
use super::increments::RecentIncrements;
use super::insert::replica::PendingAcks;
use super::keyed_reads::KeyedReads;
use super::latency::PeerLatencies;
use super::staleness::Staleness;

/// The state that all writes on a node share.
#[derive(Debug)]
pub struct WriteState {
    /// Issues the dots (actor and timestamp) that identify this node's writes.
    pub dots: DotIssuer,
    /// Issues the ballots for registers.
    pub ballots: BallotIssuer,
    /// Recently executed increments, for deduplicating retries.
    pub increments: RecentIncrements,
    /// The recent reads of writes with an idempotency key.
    pub keyed_reads: KeyedReads,
    /// Bulk insert acknowledgements that are waiting for the local disk.
    pub insert_acks: PendingAcks,
}

impl WriteState {
    /// The state of a node that starts at `now` and writes as `actor`.
    #[must_use]
    pub fn new(actor: Actor, now: Now) -> WriteState {
        WriteState {
            dots: DotIssuer::new(actor),
            ballots: BallotIssuer::for_registers(actor),
            increments: RecentIncrements::new(now),
            keyed_reads: KeyedReads::new(now.monotonic),
            insert_acks: PendingAcks::default(),
        }
    }
}

/// The state that a node keeps across the reads that it coordinates, and the requests that it forwards.
#[derive(Debug, Default)]
pub struct ReadState {
    /// The latency of each peer.
    pub latencies: PeerLatencies,
    /// Which replicas respond to forwarded requests.
    pub forwards: ForwardProgress,
    /// Statistics on stale single-replica reads.
    pub staleness: Staleness,
    /// The log position that was last reported to each peer for an atomic direct read.
    pub reported: BTreeMap<NodeId, Lsn>,
}
