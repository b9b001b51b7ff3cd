//! The distinct replica sets of a ring, for requests that need a quorum in every slot at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::id::NodeId;
use crate::wire::client::Level;

/// The distinct replica sets. Many slots share a set; in a cluster of exactly N members, all of them do.
#[derive(Debug, Default)]
pub struct ReplicaSets {
    sizes: Vec<usize>,
    /// For each node, the indices of the sets that contain it.
    sets_of: BTreeMap<NodeId, Vec<u32>>,
}

impl ReplicaSets {
    /// Deduplicates `sets`, ignoring the order of nodes within each.
    pub fn of<'a>(sets: impl Iterator<Item = &'a [NodeId]>) -> ReplicaSets {
        let mut known: BTreeMap<Vec<NodeId>, ()> = BTreeMap::new();
        let mut last: &[NodeId] = &[];
        for set in sets {
            if set != last {
                last = set;
                let mut sorted = set.to_vec();
                sorted.sort_unstable();
                known.insert(sorted, ());
            }
        }
        let mut distinct = ReplicaSets::default();
        for (number, (members, ())) in (0..).zip(known) {
            distinct.sizes.push(members.len());
            for member in members {
                distinct.sets_of.entry(member).or_default().push(number);
            }
        }
        distinct
    }

    /// All nodes that appear in any set.
    pub fn replicas(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.sets_of.keys().copied()
    }

    /// The number of nodes that appear in any set.
    #[must_use]
    pub fn replica_count(&self) -> usize {
        self.sets_of.len()
    }
}

/// Tracks the replies to a request that spans all slots.
#[derive(Clone, Debug)]
pub struct RingQuorum {
    sets: Arc<ReplicaSets>,
    /// How many more replies each set needs.
    missing: Vec<u8>,
    /// How many sets still lack a quorum.
    open: usize,
    answered: Vec<NodeId>,
}

impl RingQuorum {
    /// Starts with no replies. Each set needs the number that `level` says.
    #[must_use]
    pub fn new(sets: Arc<ReplicaSets>, level: Level) -> RingQuorum {
        let missing =
            Vec::from_iter(sets.sizes.iter().map(|size| u8::try_from(level.of(*size)).unwrap_or(u8::MAX)));
        let open = missing.len();
        RingQuorum { sets, missing, open, answered: Vec::new() }
    }

    /// Records a reply. Returns false for a duplicate, or for a node that is in no set.
    pub fn accept(&mut self, node: NodeId) -> bool {
        let Some(sets) = self.sets.sets_of.get(&node).filter(|_| !self.answered.contains(&node)) else {
            return false;
        };
        for &set in sets {
            let missing = &mut self.missing[set as usize];
            self.open -= usize::from(*missing == 1);
            *missing = missing.saturating_sub(1);
        }
        self.answered.push(node);
        true
    }

    /// Whether a quorum of every set has replied.
    #[must_use]
    pub fn is_reached(&self) -> bool {
        self.open == 0
    }

    /// The replicas that have not replied.
    pub fn unanswered(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.sets.replicas().filter(|replica| !self.answered.contains(replica))
    }

    /// Whether the quorum can still be reached, assuming that every node for which `can_answer` is true
    /// replies.
    #[must_use]
    pub fn is_possible(&self, can_answer: impl Fn(NodeId) -> bool) -> bool {
        let mut hoped = self.clone();
        for node in self.unanswered().filter(|node| can_answer(*node)) {
            hoped.accept(node);
        }
        hoped.is_reached()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_of_each_set_is_needed() {
        let node = NodeId;
        let sets = [[node(1), node(2), node(3)], [node(3), node(1), node(2)], [node(2), node(3), node(4)]];
        let sets = Arc::new(ReplicaSets::of(sets.iter().map(|set| &set[..])));
        assert_eq!((sets.sizes.len(), sets.replica_count()), (2, 4));
        let mut quorum = RingQuorum::new(sets, Level::Majority);
        assert!(quorum.accept(node(1)) && !quorum.accept(node(1)) && !quorum.accept(node(9)));
        assert!(quorum.accept(node(2)) && !quorum.is_reached(), "one of 2, 3 and 4 is not enough");
        assert!(quorum.is_possible(|id| id == node(4)) && !quorum.is_possible(|_| false));
        assert_eq!(quorum.unanswered().collect::<Vec<_>>(), [node(3), node(4)]);
        assert!(quorum.accept(node(4)) && quorum.is_reached());
        assert!(quorum.accept(node(3)) && quorum.is_reached());
    }
}
