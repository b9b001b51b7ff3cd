//! Direct reads, in which the client queries the replicas itself instead of using a coordinator. This module
//! sends the requests and collects the responses. See `docs/design/quorums.md`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{DirectRead, Level, ReadAnswer, Request};
use starling_core::wire::direct_read::agreed;

use crate::cluster::Cluster;
use crate::cluster::connection::Attempt;
use crate::cluster::latency::RequestKind;
use crate::cluster::replies::{Reply, ReplyReceiver};
use crate::cluster::routing::{self, Preference, Reachability};

/// The replicas that a direct read queries. The first returns the values; the others return only a hash.
pub(crate) type ReplicaIds = SmallVec<[NodeId; 3]>;

/// The in-flight requests of one direct read.
pub(crate) struct DirectRequests {
    replicas: ReplicaIds,
    replies: ReplyReceiver,
}

#[expect(clippy::large_enum_variant, reason = "the largest variant is the usual one")]
pub(crate) enum DirectResult {
    /// The replicas have the same record.
    Agreed(ReadAnswer),
    /// The replicas disagree, or one of them declined or lost its connection.
    Failed,
    /// Some replicas have not responded yet.
    Pending,
}

/// Picks the least busy majority of the key's nearest replicas, and says when their responses count as late.
/// Returns `None` if the read is better left to a coordinator.
pub(crate) fn choose_replicas(
    cluster: &Cluster,
    key: &[u8],
    r: Level,
    now: Moment,
) -> Option<(ReplicaIds, Duration)> {
    let (reads, writes) = (cluster.read_throttle.running(), cluster.write_throttle.running());
    // In a write-heavy workload, send reads to the coordinator that gets the writes, which keeps the batches
    // large; see `Preference::Together`.
    if writes > reads {
        return None;
    }
    let mut candidates = cluster.replicas(key, RequestKind::DirectRead, now);
    let majority = Level::Majority.of(candidates.len());
    // `r` is not capped at the number of replicas here, because that number may have just been raised.
    if majority < 2 || (r != Level::Majority && r.of(usize::MAX) != majority) {
        return None;
    }
    candidates.retain(|replica| replica.reachability == Reachability::Good);
    // If the majority spans sites, a nearby coordinator is as fast, and needs no second round trip when the
    // replicas differ.
    routing::keep_nearest(&mut candidates);
    // Direct reads use only replicas that are already connected, and never open a connection. If a replica is
    // not connected yet, keep using coordinated reads, which will eventually dial it.
    if candidates.iter().any(|replica| !replica.is_connected) {
        return None;
    }
    candidates.retain(|replica| replica.takes_direct_reads);
    // The hedged request may need any replica that is not slow.
    let is_slow = routing::slow_among(&candidates, Preference::LeastBusy);
    let late_after = candidates
        .iter()
        .filter(|replica| !is_slow(replica))
        .filter_map(|replica| replica.responses.late_after)
        .max()?;
    cluster.with_rng(|rng| {
        let choose_next = |_| {
            let node = routing::choose(&candidates, Preference::LeastBusy, rng)?;
            candidates.retain(|replica| replica.node != node);
            Some(node)
        };
        Some(((0..majority).map(choose_next).collect::<Option<ReplicaIds>>()?, late_after))
    })
}

impl DirectRequests {
    pub(crate) fn send(
        cluster: &Arc<Cluster>,
        key: &Bytes,
        atomic: bool,
        replicas: ReplicaIds,
        now: Moment,
        deadline: Moment,
    ) -> DirectRequests {
        let replies = ReplyReceiver::new();
        for (replica, number) in replicas.iter().zip(1..) {
            let request =
                Request::DirectRead(DirectRead { key: key.clone(), wants_values: number == 1, atomic });
            let replies = Arc::clone(replies.sender());
            cluster.send(*replica, Attempt { number, request, deadline, replies }, now);
        }
        DirectRequests { replicas, replies }
    }

    /// Waits for all responses, or until `until`.
    pub(crate) async fn result(&self, cluster: &Cluster, until: Moment) -> DirectResult {
        let Some(replies) = self.replies.all(self.replicas.len(), cluster.platform.sleep_until(until)).await
        else {
            return DirectResult::Pending;
        };
        let answers = replies.into_iter().filter_map(|reply| match reply.reply {
            Reply::Answer(answer) => Some(answer),
            Reply::Lost(_) | Reply::NotSent(_) => None,
        });
        // Only one replica has judged the expiry times, and its node time may be behind.
        let is_current = |answer: &ReadAnswer| {
            let mut expiries = answer.others_expire.iter().chain([&answer.expires]).flatten();
            expiries.all(|at| at.plus(CLOCK_SKEW_MAX) > cluster.time().at(cluster.now()))
        };
        agreed(answers).filter(is_current).map_or(DirectResult::Failed, DirectResult::Agreed)
    }

    /// The replica that was asked for the values.
    pub(crate) fn first_replica(&self) -> NodeId {
        self.replicas[0]
    }

    /// The replicas that have not responded yet.
    pub(crate) fn slow_replicas(&self) -> ReplicaIds {
        let numbered = self.replicas.iter().zip(1..);
        numbered
            .filter(|(_, number)| !self.replies.has_arrived(*number))
            .map(|(replica, _)| *replica)
            .collect()
    }
}
