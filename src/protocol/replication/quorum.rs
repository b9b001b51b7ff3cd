//! Counts replicas' acknowledgements towards a quorum.

use smallvec::SmallVec;
use starling_core::id::NodeId;
use starling_core::ring::view::SlotView;
use starling_core::wire::client::Level;

/// A list of replicas that needs no allocation at the usual replication factors.
pub(super) type ReplicaIds = SmallVec<[NodeId; 4]>;

/// Whether enough replicas have agreed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumStatus {
    /// Not yet, but it is still possible.
    Pending,
    /// Enough replicas have agreed in every set.
    Reached,
    /// Too many replicas have declined in at least one set.
    Impossible,
}

/// Counts replies up to R or W, by default a Majority Quorum (*Patterns of Distributed Systems*; Gifford, *Weighted
/// Voting for Replicated Data*, 1979). During a ring change both the old and the new replica set are in effect, and an
/// operation needs a quorum in each.
#[derive(Clone, Debug)]
pub struct Quorum {
    sets: SmallVec<[ReplicaSet; 1]>,
    accepted: ReplicaIds,
    declined: ReplicaIds,
    /// The replicas for which a fallback node holds a hint.
    hinted: ReplicaIds,
}

#[derive(Clone, Debug)]
struct ReplicaSet {
    members: ReplicaIds,
    required: usize,
}

impl Quorum {
    /// A write quorum for a slot.
    #[must_use]
    pub fn of_writes(slot: &SlotView<'_>, level: Level) -> Quorum {
        planted!(JointQuorumOfUnion => return Quorum::over([slot.read_set()], level));
        planted!(JointQuorumOfOldSize => let level = Level::Count(level.of(slot.quorum_sets().next().map_or(0, <[_]>::len)) as u8));
        planted!(JointWritesAskOldReplicas => return Quorum::over(slot.quorum_sets().take(1), level));
        Quorum::over(slot.quorum_sets(), level)
    }

    /// A read quorum for a slot. During a ring change, a read at a consistency level below a majority uses
    /// only the old replica set, because the new replicas might not have the data yet.
    #[must_use]
    pub fn of_reads(slot: &SlotView<'_>, level: Level) -> Quorum {
        let is_below_majority =
            |replicas: &[NodeId]| level.of(replicas.len()) < Level::Majority.of(replicas.len());
        let sets = if slot.quorum_sets().next().is_some_and(is_below_majority) { 1 } else { usize::MAX };
        planted!(JointReadsAskOldReplicas => let sets = 1);
        Quorum::over(slot.quorum_sets().take(sets), level)
    }

    /// A quorum of `level` in each of `sets`.
    pub fn over<'a>(sets: impl IntoIterator<Item = &'a [NodeId]>, level: Level) -> Quorum {
        let sets = sets
            .into_iter()
            .map(|members| ReplicaSet {
                members: ReplicaIds::from_slice(members),
                required: level.of(members.len()),
            })
            .collect::<SmallVec<[ReplicaSet; 1]>>();
        planted!(JointQuorumOfNewReplicas => let sets = sets.last().cloned().into_iter().collect());
        Quorum { sets, accepted: ReplicaIds::new(), declined: ReplicaIds::new(), hinted: ReplicaIds::new() }
    }

    /// Counts a replica's agreement. Duplicates and nodes outside all sets are ignored.
    pub fn accept(&mut self, node: NodeId) {
        if self.is_member(node) && !self.accepted.contains(&node) {
            self.accepted.push(node);
            self.declined.retain(|declined| *declined != node);
        }
    }

    /// Stops counting a replica's agreement.
    pub fn withdraw(&mut self, node: NodeId) {
        self.accepted.retain(|accepted| *accepted != node);
    }

    /// Records that a replica declined, unless it has already agreed. It may still agree later.
    pub fn decline(&mut self, node: NodeId) {
        if self.is_member(node) && !self.accepted.contains(&node) && !self.declined.contains(&node) {
            self.declined.push(node);
        }
    }

    /// Counts a hint in place of the replica that it is held for, which makes the quorum *sloppy* (the Dynamo
    /// paper, section 4.6). Until the hint is delivered, such a quorum may not overlap with a read quorum.
    pub fn accept_hint_for(&mut self, node: NodeId) {
        if self.is_member(node) && !self.hinted.contains(&node) {
            self.hinted.push(node);
        }
    }

    fn has_agreed(&self, node: NodeId) -> bool {
        self.accepted.contains(&node) || self.hinted.contains(&node)
    }

    #[must_use]
    pub fn status(&self) -> QuorumStatus {
        if self.sets.iter().all(|set| set.count(|node| self.has_agreed(node)) >= set.required) {
            QuorumStatus::Reached
        } else if self.is_possible(|_| true) {
            QuorumStatus::Pending
        } else {
            QuorumStatus::Impossible
        }
    }

    /// Whether a quorum can still be reached, assuming that every remaining replica will agree, unless it has
    /// declined or `can_agree` returns false for it.
    pub fn is_possible(&self, can_agree: impl Fn(NodeId) -> bool) -> bool {
        let could_agree =
            |node: NodeId| self.has_agreed(node) || (!self.declined.contains(&node) && can_agree(node));
        self.sets.iter().all(|set| set.count(could_agree) >= set.required)
    }

    /// The index of the first set in which too few replicas are reachable, whatever they have replied.
    pub fn unreachable_set(&self, is_reachable: impl Fn(NodeId) -> bool) -> Option<usize> {
        self.sets.iter().position(|set| set.count(&is_reachable) < set.required)
    }

    /// The replicas in a set, and how many of them must agree.
    #[must_use]
    pub fn set(&self, index: usize) -> (&[NodeId], usize) {
        (&self.sets[index].members, self.sets[index].required)
    }

    /// The replicas that have agreed, in arrival order.
    #[must_use]
    pub fn accepted(&self) -> &[NodeId] {
        &self.accepted
    }

    /// The replicas that have declined and not agreed since.
    #[must_use]
    pub fn declined(&self) -> &[NodeId] {
        &self.declined
    }

    /// The replicas that have neither agreed nor declined, without duplicates. A hint does not count as a
    /// reply.
    pub fn unanswered(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members().filter(|node| !self.accepted.contains(node) && !self.declined.contains(node))
    }

    /// The replicas in all sets, in preference order and without duplicates.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.sets.iter().enumerate().flat_map(move |(at, set)| {
            set.members
                .iter()
                .copied()
                .filter(move |node| !self.sets[..at].iter().any(|s| s.members.contains(node)))
        })
    }

    /// Requires at least a majority in every set.
    #[must_use]
    pub fn at_least_majority(mut self) -> Quorum {
        for set in &mut self.sets {
            set.required = set.required.max(Level::Majority.of(set.members.len()));
        }
        self
    }

    /// The quorum size, or the largest one if there are several sets.
    #[must_use]
    pub fn required(&self) -> usize {
        self.sets.iter().map(|set| set.required).max().unwrap_or(0)
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.sets.iter().any(|set| set.members.contains(&node))
    }
}

impl ReplicaSet {
    /// The number of members for which `is_counted` is true.
    fn count(&self, is_counted: impl Fn(NodeId) -> bool) -> usize {
        self.members.iter().filter(|node| is_counted(**node)).count()
    }
}

/// The replies to a [round](super::round), for one key or for the whole ring.
pub(super) trait Tally {
    fn unanswered(&self) -> impl Iterator<Item = NodeId>;
    fn is_possible(&self, can_agree: impl Fn(NodeId) -> bool) -> bool;
}

impl Tally for Quorum {
    fn unanswered(&self) -> impl Iterator<Item = NodeId> {
        self.unanswered()
    }

    fn is_possible(&self, can_agree: impl Fn(NodeId) -> bool) -> bool {
        self.is_possible(can_agree)
    }
}

#[cfg(test)]
mod tests;
