//! The client's view of the cluster: members and ring, derived from one node's topology response.

use std::net::SocketAddr;
use std::sync::Arc;

use starling_core::id::NodeId;
use starling_core::ring::Ring;
use starling_core::ring::entry::{Name, Stage};
use starling_core::ring::member::RingMember;
use starling_core::ring::slot::Slot;
use starling_core::wire::client::{Health, MemberView, Topology};

use crate::platform::Platform;

/// A topology response and the ring computed from it. Immutable: each refresh creates a new view.
#[derive(Debug)]
pub(crate) struct ClusterView {
    topology: Topology,
    /// The members from which the ring was computed, sorted.
    ring_members: Vec<RingMember>,
    ring: Arc<Ring>,
    /// Whether the node that sent the topology can reach fewer than half of the ring's members.
    source_is_isolated: bool,
    has_zones: bool,
}

/// Whether the node that sent `topology` knows any ring member. A new node learns its cluster first, and the
/// members later.
pub(crate) fn has_ring(topology: &Topology) -> bool {
    topology.members.iter().any(|member| member.entry.phase.stage == Stage::Active)
}

impl ClusterView {
    /// Builds a view. Reuses the ring of `previous` if the members are unchanged.
    pub(crate) async fn new(
        platform: &dyn Platform,
        topology: Topology,
        previous: Option<&ClusterView>,
    ) -> ClusterView {
        let active = || topology.members.iter().filter(|member| member.entry.phase.stage == Stage::Active);
        let mut ring_members: Vec<RingMember> = active().map(|member| ring_member(&member.entry)).collect();
        ring_members.sort();
        let same = previous.filter(|previous| {
            previous.ring_members == ring_members && previous.topology.replicas == topology.replicas
        });
        let ring = match same {
            Some(previous) => Arc::clone(&previous.ring),
            None => platform.ring(ring_members.clone(), topology.replicas).await,
        };
        let reached = active().filter(|member| member.entry.id == topology.node || is_alive(member)).count();
        let source_is_isolated = 2 * reached < active().count();
        let has_zones = ring_members.windows(2).any(|pair| pair[0].zone != pair[1].zone);
        ClusterView { ring_members, ring, source_is_isolated, has_zones, topology }
    }

    /// Whether the ring has more than one zone.
    pub(crate) fn has_zones(&self) -> bool {
        self.has_zones
    }

    pub(crate) fn topology(&self) -> &Topology {
        &self.topology
    }

    /// A key's replicas in ring order. Empty until the cluster has bootstrapped.
    pub(crate) fn replicas_of(&self, key: &[u8]) -> &[NodeId] {
        self.ring.replicas_of(Slot::of_key(key))
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<&MemberView> {
        self.topology.members.iter().find(|member| member.entry.id == node)
    }

    /// Looks up a node by name. Two members can share a name after a machine is reinstalled. In that case
    /// this prefers the healthier member, and then the one with the higher incarnation.
    pub(crate) fn node_named(&self, name: &Name) -> Option<NodeId> {
        let same_name = self.topology.members.iter().filter(|member| member.entry.name == *name);
        let best = same_name.min_by_key(|member| {
            (member.health, !member.reachable, std::cmp::Reverse(member.entry.incarnation))
        });
        best.map(|member| member.entry.id)
    }

    /// A node's name, or its id if it is not a member.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        self.member(node).map_or_else(|| node.to_string(), |member| member.entry.name.to_string())
    }

    /// The addresses that a node advertises, best first.
    pub(crate) fn addresses(&self, node: NodeId) -> &[SocketAddr] {
        self.member(node).map_or(&[], |member| &member.entry.addresses)
    }

    /// Whether `node` has shut down, or has been silent for long enough that gossip has given up on it.
    pub(crate) fn is_declared_down(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| matches!(member.health, Health::Down | Health::Stopped))
    }

    /// Whether the topology reports `node` as reachable. If the node that sent the topology cannot reach most
    /// members, we assume that the sender itself is isolated, and treat every node except the sender as
    /// reachable.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        let is_source = node == self.topology.node;
        if self.source_is_isolated {
            return !is_source;
        }
        is_source || self.member(node).is_some_and(is_alive)
    }
}

fn is_alive(member: &MemberView) -> bool {
    member.reachable && member.health == Health::Alive
}

fn ring_member(entry: &starling_core::ring::entry::Entry) -> RingMember {
    RingMember { node: entry.id, place: entry.place, zone: entry.zone.clone(), weight: entry.weight }
}
