//! The state that tombstone GC borrows, and the effects that it returns.

use bytes::Bytes;
use starling_core::causality::VersionVector;
use starling_core::id::{Actor, NodeId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::RingView;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::gc::{GcMessage, Obstacle};
use starling_storage::op::DiskRequest;

use crate::peers::Peers;
use crate::slots::gc::GcTable;

/// The node state that tombstone GC can use while handling one input.
pub struct GcEnv<'a> {
    pub now: Moment,
    /// The time that operation ids are compared with.
    pub node_time: WallTime,
    /// Whether `node_time` is known, rather than just the local clock.
    pub knows_time: bool,
    pub own: NodeId,
    /// The replicas of every slot.
    pub view: &'a RingView,
    /// The GC epochs of this node's slots.
    pub epochs: &'a mut GcTable,
    /// The other members.
    pub peers: &'a dyn Peers,
    /// The actor under which this node issues dots. Compaction must keep its context entries.
    pub writing: Actor,
    /// When the repair budget allows the next round.
    pub available_at: Moment,
    /// Returns this node's [obstacle](super::obstacle) to a round for a slot, if any.
    pub obstacle: &'a dyn Fn(Slot) -> Option<Obstacle>,
    /// Effects are appended here.
    pub out: &'a mut Vec<Effect>,
}

impl GcEnv<'_> {
    /// See [`Peers::expired_by`].
    pub(super) fn expired_by(&self, slot: Slot) -> WallTime {
        self.peers.expired_by(&self.view.slot(slot), (self.own, self.knows_time.then_some(self.node_time)))
    }
}

/// An action that the node executes on behalf of tombstone GC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a message.
    Send { to: NodeId, message: GcMessage },
    /// Send a request to the local disk, and return the token with the reply.
    Disk { token: u64, request: DiskRequest },
    /// Delete the key's values that the context covers, because they have expired.
    Delete { key: Bytes, context: VersionVector },
    /// Read the register from a majority, which completes an abandoned ballot and adds any late increments.
    Settle { key: Bytes },
    /// Ping a replica, to learn its node time.
    AskTime(NodeId),
}
