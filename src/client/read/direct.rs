//! Direct reads, in which the client queries the replicas itself instead of using a coordinator. This module
//! sends the requests and collects the responses. See `docs/design/quorums.md`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{DirectRead, Level, ReadAnswer, Request, value_bytes};
use starling_core::wire::direct_read::Skipped;

use crate::cluster::Cluster;
use crate::cluster::connection::Attempt;
use crate::cluster::latency::RequestKind;
use crate::cluster::routing::{self, Preference, Reachability};
use crate::cluster::vectors::{Joined, ReplicaIds, Vector, Verdict};
use crate::lock::lock;

/// The direct read of one key.
pub(crate) struct DirectGet {
    vector: Arc<Vector>,
    /// The key's index in the vector.
    place: usize,
    pub(crate) deadline: Moment,
    /// Whether the key is being read again, alone.
    is_repeated: bool,
}

impl DirectGet {
    /// Adds the key to a vector. Returns `None` if the read is better left to a coordinator. The caller should yield
    /// once before it calls [`send`](DirectGet::send), so that other reads that are ready can join.
    pub(crate) fn join(
        cluster: &Arc<Cluster>,
        key: &Bytes,
        r: Level,
        (atomic, peeks): (bool, bool),
        deadline: Moment,
    ) -> Option<DirectGet> {
        // In a write-heavy workload, send reads to the coordinator that gets the writes, which keeps the batches
        // large; see `Preference::Together`.
        let reads = cluster.read_throttle.running();
        if cluster.write_throttle.running() > reads {
            return None;
        }
        let view = cluster.view();
        let replicas = view.replicas_of(key);
        let majority = Level::Majority.of(replicas.len());
        // `r` is not capped at the number of replicas here, because that number may have just been raised.
        if majority < 2 || (r != Level::Majority && r.of(usize::MAX) != majority) {
            return None;
        }
        let suits = |vector: &Vector| {
            (vector.atomic, vector.peeks, vector.replicas.len()) == (atomic, peeks, majority)
                && vector.replicas.iter().all(|node| replicas.contains(node))
        };
        let create = || {
            let (replicas, late_after) = choose_replicas(cluster, key, majority)?;
            Some(Vector::new(replicas, atomic, peeks.then_some(&cluster.positions), late_after))
        };
        let Joined { vector, place, is_full } = cluster.vectors.join(key, deadline, reads, suits, create)?;
        let get = DirectGet { vector, place, deadline, is_repeated: false };
        if is_full {
            // Routing must see this load before it chooses the replicas of the next vector.
            get.send(cluster);
        }
        Some(get)
    }

    /// Sends a vector that no other read can join. Returns the read of its last key.
    pub(crate) fn send_apart(
        cluster: &Arc<Cluster>,
        vector: Arc<Vector>,
        keys: &[Bytes],
        deadline: Moment,
    ) -> DirectGet {
        send(cluster, &vector, keys, deadline);
        DirectGet { vector, place: keys.len() - 1, deadline, is_repeated: false }
    }

    /// Sends the vector, unless another of its readers has.
    pub(crate) fn send(&self, cluster: &Arc<Cluster>) {
        if self.vector.sent_at.get().is_none()
            && let Some(open) = cluster.vectors.close(&self.vector)
        {
            send(cluster, &self.vector, &open.keys, open.deadline);
        }
    }

    /// Whether this key has opened its vector.
    pub(crate) fn is_first(&self) -> bool {
        self.place == 0
    }

    /// When to send a hedged request to a coordinator.
    pub(crate) fn hedge_at(&self, cluster: &Cluster) -> Moment {
        let sent_at = self.vector.sent_at.get().copied().unwrap_or_else(|| cluster.now());
        let deadlines = &cluster.options.deadlines;
        let after = self.vector.late_after.max(deadlines.hedge_min).min(deadlines.patience);
        // Leave at least half of the time for the coordinator.
        sent_at + after.min(self.deadline.since(sent_at) / 2)
    }

    /// Waits for the vector's responses. Returns `None` if `until` comes first. An answer is returned only once.
    pub(crate) async fn verdict(&self, cluster: &Cluster, until: Moment) -> Option<Verdict> {
        if self.vector.verdicts.peek().is_none() {
            let arrived = async { drop(self.vector.verdicts.clone().await) };
            future::or(arrived, async { cluster.platform.sleep_until(until).await }).await;
        }
        let verdict = match lock(self.vector.verdicts.peek()?).get_mut(self.place) {
            Some(agreed @ Verdict::Agreed(..)) => std::mem::replace(agreed, Verdict::Failed),
            other => other.map_or(Verdict::Failed, |verdict| verdict.clone()),
        };
        let Verdict::Agreed(answer, _) = &verdict else { return Some(verdict) };
        cluster.vectors.record(value_bytes(&answer.values));
        Some(if is_current(answer, cluster) { verdict } else { Verdict::Failed })
    }

    /// Like [`verdict`](DirectGet::verdict), but asks for the key alone if a replica has left it for later.
    pub(crate) async fn final_verdict(
        &mut self,
        cluster: &Arc<Cluster>,
        key: &Bytes,
        until: impl Fn(&DirectGet) -> Moment,
    ) -> Option<Verdict> {
        loop {
            let verdict = self.verdict(cluster, until(self)).await?;
            if self.is_repeated || !matches!(verdict, Verdict::Skipped(Skipped::Later)) {
                return Some(verdict);
            }
            let Vector { replicas, atomic, peeks, late_after, .. } = &*self.vector;
            let alone =
                Vector::new(replicas.clone(), *atomic, peeks.then_some(&cluster.positions), *late_after);
            *self = DirectGet::send_apart(cluster, alone, std::slice::from_ref(key), self.deadline);
            self.is_repeated = true;
        }
    }

    /// The replica that was asked for the values.
    pub(crate) fn first_replica(&self) -> NodeId {
        self.vector.replicas[0]
    }

    /// The replicas that have not responded yet.
    pub(crate) fn slow_replicas(&self) -> ReplicaIds {
        let numbered = self.vector.replicas.iter().zip(1..);
        numbered
            .filter(|(_, number)| !self.vector.replies.has_arrived(*number))
            .map(|(replica, _)| *replica)
            .collect()
    }
}

fn send(cluster: &Arc<Cluster>, vector: &Vector, keys: &[Bytes], deadline: Moment) {
    let now = *vector.sent_at.get_or_init(|| cluster.now());
    for (replica, number) in vector.replicas.iter().zip(1..) {
        let read = DirectRead::new(keys.iter().cloned(), number == 1, vector.atomic);
        let request = Request::from(DirectRead { peeks: vector.peeks, ..read });
        let replies = Arc::clone(vector.replies.sender());
        cluster.send(*replica, Attempt { number, request, deadline, replies }, now);
    }
}

/// Only one replica has judged the expiry times, and its node time may be behind.
fn is_current(answer: &ReadAnswer, cluster: &Cluster) -> bool {
    let mut expiries = answer.others_expire.iter().chain([&answer.expires]).flatten();
    expiries.all(|at| at.plus(CLOCK_SKEW_MAX) > cluster.time().at(cluster.now()))
}

/// Picks the least busy majority of the key's nearest replicas, and says when their responses count as late.
/// Returns `None` if the read is better left to a coordinator.
fn choose_replicas(cluster: &Cluster, key: &[u8], majority: usize) -> Option<(ReplicaIds, Duration)> {
    let mut candidates = cluster.replicas(key, RequestKind::DirectRead, cluster.now());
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
