//! Asks nodes to delay writes for a moment, so that a reader can finish. No result depends on that, so nobody waits for
//! the responses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::keys::KeyRange;
use starling_core::wire::transaction::{HeldKeys, Hold};

use crate::cluster::Cluster;
use crate::cluster::connection::Attempt;
use crate::cluster::replies::ReplyReceiver;
use crate::lock::lock;

/// Keys of the greatest length then still fit in one request.
const KEYS_PER_REQUEST: usize = 256;

/// After a hold, a client leaves the writers alone for this many times as long, up to a limit.
const PAUSE_FACTOR: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A hold on some nodes. Dropping it ends the hold.
pub(crate) struct PlacedHold {
    cluster: Arc<Cluster>,
    id: u64,
    nodes: BTreeSet<NodeId>,
    placed_at: Moment,
    until: Moment,
    /// Keeps the requests from being withdrawn while they wait for a connection.
    replies: ReplyReceiver,
}

impl PlacedHold {
    /// Waits for the end of the pause after the client's last hold, but leaves half of the time until `deadline`.
    pub(crate) async fn await_turn(cluster: &Cluster, deadline: Moment) {
        let (now, next) = (cluster.now(), *lock(&cluster.next_hold_at));
        if now < next {
            cluster.platform.sleep_until(next.min(now + deadline.since(now) / 2)).await;
        }
    }

    /// Delays all writes to these keys. Each replica learns all of them, to recognise a transaction's primary.
    pub(crate) fn on_keys(cluster: &Arc<Cluster>, keys: &[Bytes], duration: Duration) -> PlacedHold {
        let view = cluster.view();
        let hold =
            PlacedHold::new(cluster, keys.iter().flat_map(|key| view.replicas_of(key)).copied(), duration);
        for chunk in keys.chunks(KEYS_PER_REQUEST) {
            let keys = HeldKeys::Keys(chunk.iter().cloned().collect());
            hold.send(&Hold { id: hold.id, keys, locks_only: false, duration });
        }
        hold
    }

    pub(crate) fn on_range(
        cluster: &Arc<Cluster>,
        range: KeyRange,
        locks_only: bool,
        duration: Duration,
    ) -> PlacedHold {
        let view = cluster.view();
        let hold =
            PlacedHold::new(cluster, view.topology().members.iter().map(|member| member.entry.id), duration);
        hold.send(&Hold { id: hold.id, keys: HeldKeys::Range(range), locks_only, duration });
        hold
    }

    fn new(cluster: &Arc<Cluster>, nodes: impl Iterator<Item = NodeId>, duration: Duration) -> PlacedHold {
        let mut nodes = BTreeSet::from_iter(nodes);
        nodes.retain(|node| cluster.via().is_none_or(|via| via == *node) && cluster.may_reach(*node));
        let (id, placed_at, replies) = (cluster.with_rng(Rng::bits), cluster.now(), ReplyReceiver::new());
        PlacedHold {
            cluster: Arc::clone(cluster),
            id,
            nodes,
            placed_at,
            until: placed_at + duration,
            replies,
        }
    }

    fn send(&self, hold: &Hold) {
        let now = self.cluster.now();
        for (node, number) in self.nodes.iter().zip(1..) {
            let (request, replies) = (hold.clone().into(), Arc::clone(self.replies.sender()));
            self.cluster.send(
                *node,
                Attempt { number, request, deadline: now + Hold::DURATION_MAX, replies },
                now,
            );
        }
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.cluster.now() >= self.until
    }
}

impl Drop for PlacedHold {
    fn drop(&mut self) {
        if !self.has_expired() {
            self.send(&Hold::end(self.id));
        }
        let now = self.cluster.now();
        *lock(&self.cluster.next_hold_at) = now + PAUSE_MAX.min(now.since(self.placed_at) * PAUSE_FACTOR);
    }
}
