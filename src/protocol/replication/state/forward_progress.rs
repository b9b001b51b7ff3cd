//! Tracks whether the replicas that this node forwards requests to are stalled or slow.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::id::{NodeId, RequestId};
use starling_core::latency::{Latency, Stall, has_caught_up, is_slow};
use starling_core::time::Moment;

use crate::local_node::LocalNode;

/// The replicas of one key are compared at most this often, whatever the number of keys.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(200);

/// A forwarded update takes as long as this many pings: one to reach the replica, and two for Paxos.
const PINGS_PER_UPDATE: u32 = 3;

#[derive(Debug, Default)]
pub struct ForwardProgress {
    replicas: BTreeMap<NodeId, Replica>,
    next_comparison_at: Moment,
}

#[derive(Debug, Default)]
struct Replica {
    requests: Latency,
    pings: Latency,
    is_slow: bool,
    /// The shortest ping so far.
    distance: Option<Duration>,
    stall: Stall,
    /// Active from when this node takes over an update from the replica, until the replica answers a ballot or read.
    bypass: Stall,
}

impl ForwardProgress {
    pub(crate) fn on_sent(&mut self, to: NodeId, request: RequestId, now: Moment) {
        self.replicas.entry(to).or_default().requests.on_sent(request.0, now);
    }

    pub(crate) fn on_answer(&mut self, from: NodeId, request: RequestId, now: Moment) {
        let Some(replica) = self.replicas.get_mut(&from) else { return };
        replica.stall.end();
        replica.requests.on_progress(now);
        replica.requests.on_response(request.0, false, now);
    }

    /// Records the reply to a ping that was sent at `sent`.
    pub fn on_ping(&mut self, from: NodeId, sent: Moment, now: Moment) {
        let replica = self.replicas.entry(from).or_default();
        replica.pings.record(sent, now);
        replica.distance = Some(now.since(sent).min(replica.distance.unwrap_or(Duration::MAX)));
    }

    /// Decides which of a key's replicas are slow, and has them pinged. Forwarded requests cannot show that, because
    /// only one replica gets them, and they include the wait in the key's queue.
    pub(crate) fn compare_replicas(&mut self, key: &[u8], node: &mut LocalNode<'_>) {
        let now = node.now.monotonic;
        if now < self.next_comparison_at {
            return;
        }
        self.next_comparison_at = now + COMPARISON_INTERVAL;
        let mut peers = node.slots.of_key(key).read_set().to_vec();
        peers.retain(|peer| *peer != node.id && node.can_reach(*peer));
        let timed =
            || peers.iter().filter_map(|peer| self.replicas.get(peer)).filter(|peer| peer.distance.is_some());
        let fastest = timed().map(|peer| peer.pings.pace(now).expected).min().unwrap_or(Duration::MAX);
        let fastest_tail = timed().map(|peer| peer.pings.tail()).min().unwrap_or(Duration::MAX);
        let zone = |id| node.peers.entry(id).map(|entry| entry.zone);
        let update_time = |ping: Duration| ping.saturating_mul(PINGS_PER_UPDATE);
        for peer in &peers {
            let replica = self.replicas.entry(*peer).or_default();
            // A replica in another zone may just be far away.
            let allowance = 2 * replica.distance.filter(|_| zone(*peer) != zone(node.id)).unwrap_or_default();
            let lags = |ping: Duration, fastest| {
                is_slow(update_time(ping.saturating_sub(allowance)), update_time(fastest))
            };
            let ping = replica.pings.pace(now).expected;
            // A replica that has always been a little farther away must be able to recover too.
            let attainable = fastest.max(2 * replica.distance.unwrap_or_default());
            let has_recovered = has_caught_up(ping, attainable) && !lags(replica.pings.tail(), fastest_tail);
            replica.is_slow = lags(ping, fastest) || (replica.is_slow && !has_recovered);
        }
        node.reports.unmeasured.extend(peers);
    }

    /// When the replica counts as [stalled](Stall) if it responds neither to the request that was sent at `sent`
    /// nor to another. If that time has come, marks it as stalled. The replica gets at least `limit_min`.
    pub(crate) fn check(&mut self, node: NodeId, sent: Moment, limit_min: Duration, now: Moment) -> Moment {
        let replica = self.replicas.entry(node).or_default();
        let limit = Stall::limit(replica.requests.late_after()).max(limit_min);
        let stalled_at = replica.requests.silent_since(sent) + limit;
        if now >= stalled_at {
            replica.stall.begin(now);
        }
        stalled_at
    }

    pub(crate) fn is_stalled(&self, node: NodeId, now: Moment) -> bool {
        self.replicas.get(&node).is_some_and(|replica| replica.stall.is_active(now))
    }

    pub(crate) fn on_bypass(&mut self, node: NodeId, now: Moment) {
        self.replicas.entry(node).or_default().bypass.begin(now);
    }

    pub(crate) fn on_reply(&mut self, from: NodeId) {
        self.replicas.entry(from).and_modify(|replica| replica.bypass.end());
    }

    /// Whether a key's updates should skip this replica.
    pub(crate) fn is_bypassed(&self, node: NodeId, now: Moment) -> bool {
        self.replicas.get(&node).is_some_and(|replica| replica.is_slow || replica.bypass.is_active(now))
    }
}
