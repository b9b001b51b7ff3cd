//! Indexes over the member table, so that handling a message does not require a scan of all members.

use std::collections::BTreeSet;

use starling_core::id::NodeId;
use starling_core::ring::entry::Name;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::MemberUpdate;
use xxhash_rust::xxh3::xxh3_64;

/// All members except this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberIndex {
    /// Alive or suspect, sorted by id.
    live: Vec<NodeId>,
    /// Down or stopped, sorted by id.
    gone: Vec<NodeId>,
    observer_circle: BTreeSet<(u64, NodeId)>,
    name_hashes: BTreeSet<(u64, NodeId)>,
}

impl MemberIndex {
    /// Replaces a member's row. `old` is `None` for a new member, and `new` is `None` for an evicted one.
    pub(super) fn replace(&mut self, old: Option<&MemberUpdate>, new: Option<&MemberUpdate>) {
        if let (Some(old), Some(new)) = (old, new)
            && (is_live(old.health), &old.entry.name) == (is_live(new.health), &new.entry.name)
        {
            return;
        }
        if let Some(MemberUpdate { entry, health }) = old {
            let list = self.list_mut(*health);
            list.remove(list.partition_point(|id| *id < entry.id));
            self.observer_circle.remove(&observer_position(entry.id));
            self.name_hashes.remove(&(name_hash(&entry.name), entry.id));
        }
        if let Some(MemberUpdate { entry, health }) = new {
            let list = self.list_mut(*health);
            list.insert(list.partition_point(|id| *id < entry.id), entry.id);
            self.observer_circle.insert(observer_position(entry.id));
            self.name_hashes.insert((name_hash(&entry.name), entry.id));
        }
    }

    fn list_mut(&mut self, health: Health) -> &mut Vec<NodeId> {
        if is_live(health) { &mut self.live } else { &mut self.gone }
    }

    pub(crate) fn live(&self) -> &[NodeId] {
        &self.live
    }

    pub(crate) fn gone(&self) -> &[NodeId] {
        &self.gone
    }

    /// The members that precede `own` in the circle of observers, nearest first.
    pub(crate) fn predecessors(&self, own: NodeId) -> impl Iterator<Item = NodeId> {
        let (circle, here) = (&self.observer_circle, observer_position(own));
        circle.range(..here).rev().chain(circle.range(here..).rev()).map(|(_, id)| *id)
    }

    /// The members whose name has the same hash as `name`.
    pub(super) fn possibly_named(&self, name: &Name) -> impl Iterator<Item = NodeId> {
        let hash = name_hash(name);
        self.name_hashes.range((hash, NodeId(0))..=(hash, NodeId(u64::MAX))).map(|(_, id)| *id)
    }
}

fn is_live(health: Health) -> bool {
    matches!(health, Health::Alive | Health::Suspect)
}

/// A member's position in the circle of observers. Hashed, so that it is unrelated to the order of ids used
/// elsewhere.
fn observer_position(id: NodeId) -> (u64, NodeId) {
    (xxh3_64(&id.0.to_be_bytes()), id)
}

fn name_hash(name: &Name) -> u64 {
    xxh3_64(name.as_str().as_bytes())
}
