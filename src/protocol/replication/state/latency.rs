//! Tracks the latency of each peer, to ask the nearest replicas, to decide when a reply is late, and to forward no
//! requests to a replica that is stalled or slow.
//!
//! The samples are the round trips of reads and of the failure detector's pings. Reads show how fast the
//! replicas in use really respond. Pings cover the others, so that no client request has to explore them. Only a
//! request triggers such a ping, so an idle node sends none. Listings and watches ask every member, so they do not
//! choose by latency.

use std::collections::BTreeMap;
use std::time::Duration;

use smallvec::SmallVec;
use starling_core::id::{NodeId, RequestId};
use starling_core::latency::{Latency, ROUND_TRIPS_MAX, Sample, Stall, is_as_near};
use starling_core::time::Moment;
use starling_core::wire::client::Answer;

use crate::local_node::LocalNode;
use crate::replication::quorum::{Quorum, ReplicaIds};

/// Longer samples are shortened to this. They come from an outage rather than from distance, and must not
/// delay resends once it is over.
const SAMPLE_MAX: Duration = Duration::from_millis(600);

/// A replica is pinged if a request could use it and its newest sample is older than this.
const REFRESH_AFTER: Duration = Duration::from_secs(2);

/// The minimum interval between such pings, whatever the size of the cluster.
const PING_INTERVAL: Duration = Duration::from_millis(100);

/// The replicas of one key are compared at most this often, whatever the number of keys.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(200);

/// A third of the clients' margin, because a forwarded update takes as long as three pings.
const SLOW_MARGIN: Duration = Duration::from_millis(1);

/// Peers that have not been sampled for this long are forgotten; they may have left the cluster.
const FORGET_AFTER: Duration = Duration::from_secs(24 * 3_600);

/// The latencies of this node's peers.
#[derive(Debug, Default)]
pub struct PeerLatencies {
    peers: BTreeMap<NodeId, Peer>,
    next_ping_at: Moment,
    next_comparison_at: Moment,
    next_cleanup_at: Moment,
}

#[derive(Debug, Default)]
struct Peer {
    latency: Latency,
    refresh_at: Moment,
    /// When a read last chose this peer. All inputs of a batch have the same time.
    chosen_at: Option<Moment>,
    /// The shortest ping so far.
    distance: Option<Duration>,
    is_slow: bool,
    /// Forwarded requests take several round trips, and wait in their key's queue, so they are timed apart.
    forwards: Latency,
    stall: Stall,
    /// Active from when this node takes over an update from the peer, until the peer replies to a ballot or a read.
    bypass: Stall,
}

impl Peer {
    /// How long a reply will probably take. An unanswered read counts too, so reads move away from a stalled
    /// peer long before the failure detector reports it.
    fn expected(&self, now: Moment) -> Duration {
        self.usual().max(self.latency.waited(now))
    }

    fn usual(&self) -> Duration {
        self.latency.usual().unwrap_or_default().min(SAMPLE_MAX)
    }

    fn tail(&self) -> Duration {
        self.latency.tail().min(SAMPLE_MAX)
    }
}

impl PeerLatencies {
    /// Records the reply to a message that was sent at `sent`.
    pub fn record(&mut self, from: NodeId, sent: Moment, now: Moment) {
        let peer = self.peers.entry(from).or_default();
        peer.latency.record(sent, now);
        peer.distance = Some(now.since(sent).min(peer.distance.unwrap_or(Duration::MAX)));
        peer.refresh_at = now + REFRESH_AFTER;
        if now >= self.next_cleanup_at {
            self.next_cleanup_at = now + FORGET_AFTER;
            self.peers.retain(|_, peer| now.since(peer.refresh_at) < FORGET_AFTER);
        }
    }

    /// Times a read, unless another read from this peer is being timed.
    pub(crate) fn on_read_sent(&mut self, to: NodeId, request: RequestId, now: Moment) {
        self.peers.entry(to).or_default().latency.on_sent(request.0, now);
    }

    pub(crate) fn on_reply(&mut self, from: NodeId, request: RequestId, now: Moment) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        peer.bypass.end();
        if peer.latency.on_response(request.0, Sample::Incomparable, now) {
            peer.refresh_at = now + REFRESH_AFTER;
        }
    }

    pub(crate) fn on_forward_sent(&mut self, to: NodeId, request: RequestId, now: Moment) {
        self.peers.entry(to).or_default().forwards.on_sent(request.0, now);
    }

    pub(crate) fn on_forwarded(&mut self, from: NodeId, request: RequestId, answer: &Answer, now: Moment) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        peer.stall.on_response(answer.problem().map(|problem| problem.code), now);
        peer.forwards.on_progress(now);
        peer.forwards.on_response(request.0, Sample::Incomparable, now);
    }

    /// When the peer counts as [stalled](Stall) if it responds neither to the request that was forwarded at `sent` nor
    /// to another. If that time has come, marks it as stalled.
    pub(crate) fn check_progress(&mut self, id: NodeId, sent: Moment, now: Moment) -> Moment {
        let peer = self.peers.entry(id).or_default();
        let limit = Stall::limit(peer.forwards.late_after()).max(peer.usual() * ROUND_TRIPS_MAX);
        let stalled_at = peer.forwards.silent_since(sent) + limit;
        if now >= stalled_at {
            peer.stall.begin(now);
        }
        stalled_at
    }

    pub(crate) fn is_stalled(&self, id: NodeId, now: Moment) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.stall.is_active(now))
    }

    pub(crate) fn on_bypass(&mut self, id: NodeId, now: Moment) {
        self.peers.entry(id).or_default().bypass.begin(now);
    }

    /// Whether a key's updates should skip this peer.
    pub(crate) fn is_bypassed(&self, id: NodeId, now: Moment) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.is_slow || peer.bypass.is_active(now))
    }

    /// Decides which of a key's other replicas are slow, and has them pinged. Forwarded requests cannot show that,
    /// because only one replica gets them.
    pub(crate) fn compare_replicas(&mut self, key: &[u8], node: &mut LocalNode<'_>) {
        let now = node.now.monotonic;
        if now < self.next_comparison_at {
            return;
        }
        self.next_comparison_at = now + COMPARISON_INTERVAL;
        let mut replicas = node.slots.of_key(key).read_set().to_vec();
        replicas.retain(|id| *id != node.id && node.can_reach(*id));
        let pinged =
            replicas.iter().filter_map(|id| self.peers.get(id)).filter(|peer| peer.distance.is_some());
        let fastest = pinged.map(|peer| peer.latency.pace(now).expected).min().unwrap_or(Duration::MAX);
        let zone = |id| node.peers.entry(id).map(|entry| entry.zone);
        for id in &replicas {
            let peer = self.peers.entry(*id).or_default();
            // A replica in another zone may just be far away.
            let allowance = 2 * peer.distance.filter(|_| zone(*id) != zone(node.id)).unwrap_or_default();
            peer.is_slow = peer.latency.pace(now).is_slow(fastest, allowance, SLOW_MARGIN);
        }
        node.reports.unmeasured.extend(replicas);
    }

    /// Sorts the reachable `replicas` by latency, starting with this node. Equally near ones keep their order,
    /// which differs from slot to slot and so spreads the load. The exception is a peer that another read in
    /// this batch has chosen: it comes first, so that the reads share datagrams and wake-ups.
    pub(crate) fn nearest_first(
        &mut self,
        replicas: impl Iterator<Item = NodeId>,
        node: &mut LocalNode<'_>,
    ) -> ReplicaIds {
        let now = node.now.monotonic;
        let mut nearest = ReplicaIds::new();
        let mut others: SmallVec<[(Duration, bool, usize, NodeId); 4]> = SmallVec::new();
        for (position, replica) in replicas.enumerate() {
            if replica == node.id {
                nearest.push(replica);
            } else if node.can_reach(replica) {
                let peer = self.refreshed(replica, node);
                others.push((peer.expected(now), peer.chosen_at != Some(now), position, replica));
            }
        }
        others.sort_unstable();
        // Round each latency down to that of the nearest peer in its group.
        for at in 1..others.len() {
            if is_as_near(others[at].0, others[at - 1].0) {
                others[at].0 = others[at - 1].0;
            }
        }
        others.sort_unstable();
        nearest.extend(others.into_iter().map(|(.., replica)| replica));
        nearest
    }

    /// The nearest of the `candidates` that complete the quorum together with the `awaited` replicas, or all
    /// of them if they cannot complete it.
    pub(crate) fn complete_quorum(
        &mut self,
        quorum: &Quorum,
        awaited: &[NodeId],
        candidates: impl Iterator<Item = NodeId>,
        node: &mut LocalNode<'_>,
    ) -> ReplicaIds {
        let mut chosen = self.nearest_first(candidates, node);
        // Dropping the farthest dispensable replica works for any number of replica sets, of any size.
        for at in (0..chosen.len()).rev() {
            let remains = |replica| replica != chosen[at] && chosen.contains(&replica);
            if quorum.is_possible(|replica| remains(replica) || awaited.contains(&replica)) {
                chosen.remove(at);
            }
        }
        for replica in &chosen {
            if let Some(peer) = self.peers.get_mut(replica) {
                peer.chosen_at = Some(node.now.monotonic);
            }
        }
        chosen
    }

    /// How long to wait for these replicas before asking others too.
    pub(crate) fn late_after(&self, replicas: &[NodeId], node: &LocalNode<'_>) -> Duration {
        let untimed = || Latency::default().late_after();
        let late_after =
            |replica| self.peers.get(replica).map_or_else(untimed, |peer| peer.latency.late_after());
        let others = replicas.iter().filter(|replica| **replica != node.id);
        others.map(late_after).max().unwrap_or_default().min(2 * SAMPLE_MAX)
    }

    /// The usual round trip to one peer; zero if it is unknown.
    pub(crate) fn round_trip_to(&self, peer: NodeId) -> Duration {
        self.peers.get(&peer).map(Peer::usual).unwrap_or_default()
    }

    /// The usual round trip to the nearest replicas that make the quorum.
    pub(crate) fn round_trip(&mut self, quorum: &Quorum, node: &mut LocalNode<'_>) -> Duration {
        self.time_to_reach(quorum, node, Peer::usual)
    }

    /// The tail latency of the nearest replicas that make the quorum.
    pub(crate) fn tail(&mut self, quorum: &Quorum, node: &mut LocalNode<'_>) -> Duration {
        self.time_to_reach(quorum, node, Peer::tail)
    }

    /// When the quorum would be reached if each peer took as long as its `estimate`; zero if never.
    fn time_to_reach(
        &mut self,
        quorum: &Quorum,
        node: &mut LocalNode<'_>,
        estimate: impl Fn(&Peer) -> Duration,
    ) -> Duration {
        let mut replies: SmallVec<[(Duration, NodeId); 4]> = SmallVec::new();
        for replica in quorum.unanswered() {
            if replica == node.id {
                replies.push((Duration::ZERO, replica));
            } else if node.can_reach(replica) {
                replies.push((estimate(self.refreshed(replica, node)), replica));
            }
        }
        replies.sort_unstable();
        let is_enough = |last: &usize| {
            quorum.is_possible(|replica| replies[..=*last].iter().any(|(_, from)| *from == replica))
        };
        (0..replies.len()).find(is_enough).map_or(Duration::ZERO, |last| replies[last].0)
    }

    /// Looks up a peer, and has it pinged if its samples are old.
    fn refreshed(&mut self, id: NodeId, node: &mut LocalNode<'_>) -> &Peer {
        let (peer, now) = (self.peers.entry(id).or_default(), node.now.monotonic);
        if now >= peer.refresh_at && now >= self.next_ping_at {
            (peer.refresh_at, self.next_ping_at) = (now + REFRESH_AFTER, now + PING_INTERVAL);
            node.reports.unmeasured.push(id);
        }
        peer
    }
}
