//! Deliberately wrong routing, for [planted bugs](starling_core::planted).

use starling_core::id::NodeId;
use starling_core::wire::client::Health;

use crate::membership::Membership;

/// Treats a node as reachable if gossip says that it is alive, even if this node's own link to it is down.
pub(super) fn is_alive_by_gossip(membership: &Membership, node: NodeId) -> bool {
    membership.health(node) == Some(Health::Alive)
}
