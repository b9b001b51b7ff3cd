//! The state that ring changes read, and the effects that they return.

use starling_core::access::Snapshot;
use starling_core::id::NodeId;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::member::RingMember;
use starling_core::ring::version::VersionedRing;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;
use starling_core::wire::ring::RingMessage;
use starling_storage::op::MetaEntry;

use crate::membership::Membership;

/// The node state that ring changes read while handling one input.
pub struct RingEnv<'a> {
    pub now: Moment,
    /// The members and their health.
    pub membership: &'a Membership,
    /// Whether this node may vote and propose; see
    /// [`Node::is_ring_confirmed`](crate::node::Node::is_ring_confirmed).
    pub is_confirmed: bool,
    pub disk: DiskSpace,
    /// The access list, in a cluster of peers.
    pub access: Option<&'a Snapshot>,
}

/// The leader's view of the cluster.
pub struct LeaderEnv<'a> {
    pub now: Moment,
    pub own: NodeId,
    /// The ring version in effect.
    pub ring: &'a VersionedRing,
    /// The placement under that version.
    pub view: &'a RingView,
    pub disk: DiskSpace,
    /// The access list, in a cluster of peers.
    pub access: Option<&'a Snapshot>,
    /// Whether this node can reach another one.
    pub is_reachable: &'a dyn Fn(NodeId) -> bool,
    /// Whether a node is believed to be down.
    pub is_gone: &'a dyn Fn(NodeId) -> bool,
    /// Looks up the placement data of a node that wants to join; `None` if it may not join.
    pub newcomer: &'a dyn Fn(NodeId) -> Option<RingMember>,
}

/// Identifies one [`Effect::Persist`] until it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistToken(pub u64);

/// An action that the caller has to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a message; it may be lost.
    Send { to: NodeId, message: RingMessage },
    /// Write these metadata entries atomically, then pass the token to
    /// [`Agreement::persisted`](super::Agreement::persisted).
    Persist { token: PersistToken, entries: Vec<MetaEntry> },
    /// This version is now durable and in effect on this node.
    Adopted(VersionedRing),
    /// This node has durably recovered the Paxos state that it lost with its disk, and can vote again. It now
    /// also knows that, before the loss, it took part in no ring version newer than its current version.
    VoteRestored,
    /// Log a warning for the operator.
    Warn(String),
    /// This node cannot join, because this member already has its name. The process must exit.
    NameTaken(NodeId),
}
