//! The preference list of a slot: its replicas, followed by the nodes that may hold hints for them.

use super::placement::Ring;
use super::slot::Slot;
use crate::id::NodeId;

/// One entry of a preference list (Dynamo paper, sections 4.3 and 4.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preference {
    /// The node at this position.
    pub node: NodeId,
    /// True for a replica; false for a node that only holds hints for unreachable replicas.
    pub replica: bool,
}

impl Ring {
    /// All members, in the order in which a coordinator should try them for this slot: the replicas as in
    /// [`Ring::replicas_of`], then the others by their rendezvous score. If a replica left the ring, the first of
    /// the others would take its place, load caps permitting.
    ///
    /// This ranks every member, which takes tens of microseconds with 1,000 members, so call it only when a
    /// replica is unavailable.
    #[must_use]
    pub fn preference(&self, slot: Slot) -> Vec<Preference> {
        let replicas = self.replicas_of(slot);
        let fallbacks = self.ranked(slot).filter(|node| !replicas.contains(node));
        let replicas = replicas.iter().map(|node| Preference { node: *node, replica: true });
        replicas.chain(fallbacks.map(|node| Preference { node, replica: false })).collect()
    }
}
