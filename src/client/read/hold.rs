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

/// Keys of the greatest length then still fit in one request.
const KEYS_PER_REQUEST: usize = 256;

/// A hold on some nodes. Dropping it ends the hold.
pub(crate) struct PlacedHold {
    cluster: Arc<Cluster>,
    id: u64,
    nodes: BTreeSet<NodeId>,
    until: Moment,
    /// Keeps the requests from being withdrawn while they wait for a connection.
    replies: ReplyReceiver,
}

impl PlacedHold {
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
        let (id, until) = (cluster.with_rng(Rng::bits), cluster.now() + duration);
        PlacedHold { cluster: Arc::clone(cluster), id, nodes, until, replies: ReplyReceiver::new() }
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
    }
}
