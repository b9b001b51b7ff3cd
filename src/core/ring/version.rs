//! Ring versions: the member list and the replication factor, and the steps by which they may change.
//!
//! Switching straight from one member list M to another, M', would let a read quorum of M' miss a write to a
//! quorum of M. A change therefore goes through two intermediate stages. While *preparing*, new replicas copy
//! their slots in the background. In the *joint* stage, requests need a quorum under both lists, as in Raft's
//! joint consensus. A change of the replication factor takes the same steps.
//!
//! The joint quorum is a majority of *each* list, at that list's own size. Take a change from A B C to A B C D E.
//! One majority of the union would not do, because C, D and E are no majority of the old list. Nor would the old
//! quorum size for both lists, because A and B are no majority of the new one.
//!
//! ```text
//! stable(M) ──prepare──▶ preparing(M, M') ──enter_joint──▶ joint(M, M') ──finish──▶ stable(M')
//!     ▲                        │                               │
//!     └────────cancel──────────┴───────────────────────────────┘
//! ```
//!
//! Each step creates a version with the next number. These steps are the only way to derive a
//! [`VersionedRing`], so any node can verify that a version follows from its predecessor.

mod delta;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::delta::RingDelta;
use super::member::RingMember;
use super::replicas::{ReplicaChange, Replicas};
use crate::access::KeyId;
use crate::id::NodeId;

/// A ring version number. Version 1 consists of the cluster's initial members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RingVersion(pub u64);

impl RingVersion {
    /// The version created by bootstrap.
    pub const FIRST: RingVersion = RingVersion(1);

    /// The version after this one.
    #[must_use]
    pub fn next(self) -> RingVersion {
        RingVersion(self.0.saturating_add(1))
    }
}

/// The members of a ring: at least one, sorted by id, with distinct ids and places.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<RingMember>", into = "Vec<RingMember>")]
pub struct RingMembers(Arc<[RingMember]>);

impl RingMembers {
    /// Validates and sorts a member list.
    pub fn new(mut members: Vec<RingMember>) -> Result<RingMembers, BadRingChange> {
        members.sort_by_key(|member| member.node);
        let mut places: Vec<_> = members.iter().map(|member| member.place).collect();
        places.sort_unstable();
        if members.is_empty() {
            Err(BadRingChange::Empty)
        } else if members.windows(2).any(|pair| pair[0].node == pair[1].node)
            || places.windows(2).any(|pair| pair[0] == pair[1])
        {
            Err(BadRingChange::Twice)
        } else {
            Ok(RingMembers(members.into()))
        }
    }

    /// Members with these ids, and the default zone and weight.
    #[cfg(any(test, feature = "test-support"))]
    #[allow(clippy::unwrap_used, reason = "test support")]
    pub fn of_ids(ids: impl IntoIterator<Item = u64>) -> RingMembers {
        RingMembers::new(ids.into_iter().map(|id| RingMember::new(NodeId(id))).collect()).unwrap()
    }

    /// The members, sorted by id.
    #[must_use]
    pub fn as_slice(&self) -> &[RingMember] {
        &self.0
    }

    /// The member ids in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().map(|member| member.node)
    }

    /// Whether this node is a member.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.get(node).is_some()
    }

    /// The member with this id.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&RingMember> {
        self.0.binary_search_by_key(&node, |member| member.node).ok().map(|at| &self.0[at])
    }
}

impl TryFrom<Vec<RingMember>> for RingMembers {
    type Error = BadRingChange;

    fn try_from(members: Vec<RingMember>) -> Result<RingMembers, BadRingChange> {
        RingMembers::new(members)
    }
}

impl From<RingMembers> for Vec<RingMember> {
    fn from(members: RingMembers) -> Vec<RingMember> {
        members.0.to_vec()
    }
}

/// The stage of a ring change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RingStage {
    /// No change is in progress.
    Stable,
    /// The new replicas are copying their slots. Requests need a quorum of the current replicas only.
    Preparing {
        /// The members after the change.
        next: RingMembers,
    },
    /// Requests need a quorum of both the old and the new replica set.
    Joint {
        /// The members after the change.
        next: RingMembers,
    },
}

impl RingStage {
    /// The stage's name for display.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            RingStage::Stable => "stable",
            RingStage::Preparing { .. } => "preparing",
            RingStage::Joint { .. } => "joint",
        }
    }
}

/// One version of the ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionedRing {
    version: RingVersion,
    members: RingMembers,
    stage: RingStage,
    /// Former members, sorted. They can never rejoin under the same id, because the cluster no longer keeps
    /// track of what they acknowledged and promised.
    retired: Vec<NodeId>,
    /// The retired nodes that may still hold the only copy of a record, sorted.
    #[serde(default)]
    handing_over: Vec<NodeId>,
    /// The nodes that were removed as lost, sorted. Includes the lost members that are still being
    /// removed.
    #[serde(default)]
    lost: Vec<NodeId>,
    /// The lost members that the current change force-removes ("gives up", `--data-lost`), sorted: nothing
    /// waits for them, and any data that only they held is gone.
    #[serde(default)]
    given_up: Vec<NodeId>,
    /// Nodes whose admission an operator cancelled, sorted. They are not admitted automatically.
    #[serde(default)]
    on_hold: Vec<NodeId>,
    /// The version at which an operator last cancelled a change.
    #[serde(default)]
    called_off_at: Option<RingVersion>,
    /// `None` until the first change of the replication factor begins.
    #[serde(default)]
    replicas: Option<ReplicaChange>,
    /// The keys of peers outside the ring that must be revoked, sorted. Only the ring can tell that they are not members.
    #[serde(default)]
    shut_out: Vec<KeyId>,
}

/// The fate of the members that a cancelled change was removing as lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LostMembers {
    /// They are ordinary members again.
    Return,
    /// Their keys have been revoked, so the next change must remove them, by force if this one did.
    StayLost,
}

/// Why a ring change was rejected. The ring is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BadRingChange {
    /// No member would be left.
    #[error("the ring must have at least one member")]
    Empty,
    /// Two members would share an id or a place.
    #[error("a node id or a placement id is listed twice")]
    Twice,
    /// Another change is in progress.
    #[error("another ring change is in progress")]
    UnderWay,
    /// The members and the replication factor would be the same.
    #[error("the ring already has these members")]
    NoChange,
    /// The node is a former member.
    #[error("node {0} has left the ring, and cannot return under its old id")]
    Retired(NodeId),
    /// A node was declared lost, but the change does not remove it from the ring.
    #[error("node {0} is declared lost, but this change does not remove it from the ring")]
    DoesNotLeave(NodeId),
}

impl VersionedRing {
    /// Version 1, consisting of the cluster's initial members.
    #[must_use]
    pub fn bootstrapped(initial_members: RingMembers) -> VersionedRing {
        VersionedRing {
            version: RingVersion::FIRST,
            members: initial_members,
            stage: RingStage::Stable,
            retired: Vec::new(),
            handing_over: Vec::new(),
            lost: Vec::new(),
            given_up: Vec::new(),
            on_hold: Vec::new(),
            called_off_at: None,
            replicas: None,
            shut_out: Vec::new(),
        }
    }

    /// The version number.
    #[must_use]
    pub fn version(&self) -> RingVersion {
        self.version
    }

    /// The current members. A majority of them chooses the next version.
    #[must_use]
    pub fn members(&self) -> &RingMembers {
        &self.members
    }

    /// The stage of the current change, if any.
    #[must_use]
    pub fn stage(&self) -> &RingStage {
        &self.stage
    }

    /// The members after the current change, if one is in progress.
    #[must_use]
    pub fn next_members(&self) -> Option<&RingMembers> {
        match &self.stage {
            RingStage::Stable => None,
            RingStage::Preparing { next } | RingStage::Joint { next } => Some(next),
        }
    }

    /// The replication factor in effect. `initial` is the factor that the cluster was bootstrapped with.
    #[must_use]
    pub fn replicas(&self, initial: Replicas) -> Replicas {
        self.stated_replicas().unwrap_or(initial)
    }

    /// The replication factor after the current change, or the one in effect if the ring is stable.
    #[must_use]
    pub fn next_replicas(&self, initial: Replicas) -> Replicas {
        self.replicas.map_or(initial, |change| change.to)
    }

    /// The change of the replication factor that is in progress, if any.
    #[must_use]
    pub fn replica_change(&self) -> Option<ReplicaChange> {
        self.replicas.filter(|change| change.from != change.to)
    }

    /// The replication factor in effect, if this version states it.
    #[must_use]
    pub fn stated_replicas(&self) -> Option<Replicas> {
        self.replicas.map(|change| change.from)
    }

    /// The union of the members before and after the current change, sorted by id.
    pub fn all_members(&self) -> impl Iterator<Item = NodeId> + use<> {
        let mut all: Vec<NodeId> =
            self.members.ids().chain(self.next_members().into_iter().flat_map(RingMembers::ids)).collect();
        all.sort();
        all.dedup();
        all.into_iter()
    }

    /// The nodes that the current change adds.
    pub fn joining(&self) -> impl Iterator<Item = NodeId> + '_ {
        let next = self.next_members().into_iter().flat_map(RingMembers::ids);
        next.filter(|node| !self.members.contains(*node))
    }

    /// The members that the current change removes.
    pub fn leaving(&self) -> impl Iterator<Item = NodeId> + '_ {
        let stays = |node| self.next_members().is_none_or(|next| next.contains(node));
        self.members.ids().filter(move |node| !stays(*node))
    }

    /// Whether this node is a member, or will be after the change.
    #[must_use]
    pub fn concerns(&self, node: NodeId) -> bool {
        self.members.contains(node) || self.next_members().is_some_and(|next| next.contains(node))
    }

    /// Whether the node is a former member.
    #[must_use]
    pub fn is_retired(&self, node: NodeId) -> bool {
        self.retired.binary_search(&node).is_ok()
    }

    /// All former members.
    pub fn retired(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.retired.iter().copied()
    }

    /// Whether the node is a former member whose data the cluster no longer needs ("released").
    #[must_use]
    pub fn is_released(&self, node: NodeId) -> bool {
        self.is_retired(node) && self.handing_over.binary_search(&node).is_err()
    }

    /// Whether the node is a former member that was removed as lost.
    #[must_use]
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.is_retired(node) && self.lost.binary_search(&node).is_ok()
    }

    /// Whether the cluster needs nothing more from the node: it is released, or is being removed as lost.
    #[must_use]
    pub fn is_dispensable(&self, node: NodeId) -> bool {
        self.is_released(node) || self.lost.binary_search(&node).is_ok()
    }

    /// The members that are being removed as lost.
    pub fn lost_members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.lost.iter().copied().filter(|node| self.members.contains(*node))
    }

    /// Whether the node is a member, will be one after the change, or is still handing over its data.
    #[must_use]
    pub fn involves(&self, node: NodeId) -> bool {
        self.concerns(node) || self.handing_over.contains(&node)
    }

    /// The keys that were [shut out](VersionedRing::shut_out).
    #[must_use]
    pub fn shut_out_keys(&self) -> &[KeyId] {
        &self.shut_out
    }

    /// The lost members that the current change removes without waiting for them.
    #[must_use]
    pub fn given_up(&self) -> &[NodeId] {
        &self.given_up
    }

    /// The members that vote on the next version, and the quorum size, normally a majority. If excluding the
    /// members in `given_up` leaves less than a majority, all remaining members must agree, so that no two of
    /// them can choose different versions.
    #[must_use]
    pub fn voters(&self, given_up: &[NodeId]) -> (Vec<NodeId>, usize) {
        let all: Vec<NodeId> = self.members.ids().collect();
        let left: Vec<NodeId> = all.iter().copied().filter(|node| !given_up.contains(node)).collect();
        let majority = all.len() / 2 + 1;
        let needed = left.len();
        if needed < majority && needed > 0 { (left, needed) } else { (all, majority) }
    }

    /// The former members that may still hold the only copy of a record.
    #[must_use]
    pub fn handing_over(&self) -> &[NodeId] {
        &self.handing_over
    }

    /// Whether an operator cancelled this node's admission, so that only an explicit command can admit it.
    #[must_use]
    pub fn is_on_hold(&self, node: NodeId) -> bool {
        self.on_hold.binary_search(&node).is_ok()
    }

    /// Whether an operator has cancelled a change since `version`.
    #[must_use]
    pub fn was_called_off_since(&self, version: RingVersion) -> bool {
        self.called_off_at.is_some_and(|at| at > version)
    }

    /// Starts a change to the member list `next`.
    pub fn prepare(&self, next: RingMembers) -> Result<VersionedRing, BadRingChange> {
        self.prepare_without(next, &[], &[])
    }

    /// Starts a change to the member list `next`. The members in `lost` leave without handing off their data.
    /// `given_up` is the subset of `lost` that is force-removed: the change does not wait for these members,
    /// even if data is lost as a result.
    pub fn prepare_without(
        &self,
        next: RingMembers,
        lost: &[NodeId],
        given_up: &[NodeId],
    ) -> Result<VersionedRing, BadRingChange> {
        self.prepare_with_replicas(next, lost, given_up, None)
    }

    /// Like [`prepare_without`](VersionedRing::prepare_without), but may also change the replication factor.
    pub(super) fn prepare_with_replicas(
        &self,
        next: RingMembers,
        lost: &[NodeId],
        given_up: &[NodeId],
        replicas: Option<ReplicaChange>,
    ) -> Result<VersionedRing, BadRingChange> {
        // The caller's `from` only supplies the initial factor, which this version may not state.
        let replicas = replicas
            .map(|change| ReplicaChange { from: self.replicas(change.from), ..change })
            .filter(|change| change.from != change.to);
        if self.stage != RingStage::Stable {
            return Err(BadRingChange::UnderWay);
        }
        if next == self.members && replicas.is_none() {
            return Err(BadRingChange::NoChange);
        }
        if let Some(node) = next.ids().find(|node| self.is_retired(*node)) {
            return Err(BadRingChange::Retired(node));
        }
        let leaves = |node: &&NodeId| self.members.contains(**node) && !next.contains(**node);
        if let Some(node) = lost.iter().copied().chain(self.lost_members()).find(|node| !leaves(&node)) {
            return Err(BadRingChange::DoesNotLeave(node));
        }
        if let Some(node) = given_up.iter().find(|node| !lost.contains(node)) {
            return Err(BadRingChange::DoesNotLeave(*node));
        }
        let mut preparing = self.followed_by(self.members.clone(), RingStage::Preparing { next });
        insert(&mut preparing.lost, lost.iter().copied());
        insert(&mut preparing.given_up, given_up.iter().copied());
        preparing.replicas = replicas.or(self.replicas);
        Ok(preparing)
    }

    /// Advances from *preparing* to *joint*; `None` in other stages.
    #[must_use]
    pub fn enter_joint(&self) -> Option<VersionedRing> {
        let RingStage::Preparing { next } = &self.stage else { return None };
        Some(self.followed_by(self.members.clone(), RingStage::Joint { next: next.clone() }))
    }

    /// Completes the change, from *joint* to *stable*; `None` in other stages.
    #[must_use]
    pub fn finish(&self) -> Option<VersionedRing> {
        let RingStage::Joint { next } = &self.stage else { return None };
        let mut finished = self.followed_by(next.clone(), RingStage::Stable);
        insert(&mut finished.retired, self.leaving());
        insert(&mut finished.handing_over, self.leaving().filter(|node| !self.lost.contains(node)));
        finished.on_hold.retain(|node| !next.contains(*node));
        finished.given_up.clear();
        finished.replicas = self.replicas.map(|change| ReplicaChange::none(change.to));
        Some(finished)
    }

    /// Rolls back to the stable ring from before the change; `None` if no change is in progress.
    #[must_use]
    pub fn cancel(&self, lost: LostMembers) -> Option<VersionedRing> {
        self.next_members()?;
        let mut cancelled = self.followed_by(self.members.clone(), RingStage::Stable);
        if lost == LostMembers::Return {
            cancelled.lost.retain(|node| !self.members.contains(*node));
            cancelled.given_up.clear();
        }
        cancelled.replicas = self.replicas.map(|change| ReplicaChange::none(change.from));
        Some(cancelled)
    }

    /// An operator's [`cancel`](VersionedRing::cancel). It also puts the joining nodes on hold, so that only
    /// an explicit command admits them.
    #[must_use]
    pub fn call_off(&self, lost: LostMembers) -> Option<VersionedRing> {
        let mut cancelled = self.cancel(lost)?;
        insert(&mut cancelled.on_hold, self.joining());
        cancelled.called_off_at = Some(cancelled.version);
        Some(cancelled)
    }

    /// Records that these former members have handed off their data, or are lost. Returns `None` during a
    /// change, if `nodes` is empty, or if any of them is not currently handing off.
    #[must_use]
    pub fn release(&self, nodes: &[NodeId], are_lost: bool) -> Option<VersionedRing> {
        let has_left = nodes.iter().all(|node| self.handing_over.contains(node));
        if self.stage != RingStage::Stable || nodes.is_empty() || !has_left {
            return None;
        }
        let mut released = self.followed_by(self.members.clone(), RingStage::Stable);
        released.handing_over.retain(|node| !nodes.contains(node));
        if are_lost {
            insert(&mut released.lost, nodes.iter().copied());
        }
        Some(released)
    }

    /// Records that the peers with these keys may never join. Returns `None` during a change, or if no key is new.
    #[must_use]
    pub fn shut_out(&self, keys: &[KeyId]) -> Option<VersionedRing> {
        let mut next = self.renumber()?;
        insert(&mut next.shut_out, keys.iter().copied());
        (next.shut_out != self.shut_out).then_some(next)
    }

    /// The same stable ring with the next number; `None` during a change. No node starts such a step, but a data
    /// directory of format 11 or 13 may hold an accepted vote for one, which Paxos must be able to complete.
    fn renumber(&self) -> Option<VersionedRing> {
        (self.stage == RingStage::Stable).then(|| self.followed_by(self.members.clone(), RingStage::Stable))
    }

    /// Whether `next` results from this version by one step.
    #[must_use]
    pub fn can_precede(&self, next: &VersionedRing) -> bool {
        delta::Step::between(self, next).is_some()
    }

    fn followed_by(&self, members: RingMembers, stage: RingStage) -> VersionedRing {
        VersionedRing { version: self.version.next(), members, stage, ..self.clone() }
    }
}

/// How many of these replicas must be read to see every write acknowledged by a majority, that is, enough to
/// intersect every majority. The replicas in `given_up` were force-removed and cannot be read. If that leaves
/// too few, all the remaining replicas must be read.
#[must_use]
pub fn enough_replicas(replicas: &[NodeId], given_up: &[NodeId]) -> usize {
    let left = replicas.iter().filter(|replica| !given_up.contains(replica)).count();
    left.min(replicas.len() - replicas.len() / 2)
}

/// Adds items to a sorted list without duplicates.
fn insert<T: Ord>(list: &mut Vec<T>, items: impl Iterator<Item = T>) {
    list.extend(items);
    list.sort_unstable();
    list.dedup();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(ids: &[u64]) -> RingMembers {
        RingMembers::of_ids(ids.iter().copied())
    }

    #[test]
    fn a_change_goes_through_its_stages_and_can_be_cancelled() {
        let bootstrapped = VersionedRing::bootstrapped(members(&[3, 1, 2]));
        let preparing = bootstrapped.prepare(members(&[1, 2, 4])).unwrap();
        let joint = preparing.enter_joint().unwrap();
        let finished = joint.finish().unwrap();
        assert_eq!((finished.version(), finished.members()), (RingVersion(4), &members(&[1, 2, 4])));
        for (before, after) in [(&bootstrapped, &preparing), (&preparing, &joint), (&joint, &finished)] {
            assert!(before.can_precede(after) && !after.can_precede(before));
            assert!(!before.can_precede(before));
        }
        assert!(!bootstrapped.can_precede(&joint), "a stage cannot be skipped");
        for changing in [&preparing, &joint] {
            let cancelled = changing.cancel(LostMembers::Return).unwrap();
            assert!(changing.can_precede(&cancelled));
            assert_eq!(
                (cancelled.members(), cancelled.stage()),
                (bootstrapped.members(), &RingStage::Stable)
            );
            assert_eq!(changing.prepare(members(&[1])), Err(BadRingChange::UnderWay));
        }
        assert!(
            finished.cancel(LostMembers::Return).is_none()
                && finished.finish().is_none()
                && bootstrapped.enter_joint().is_none()
        );
    }

    #[test]
    fn removed_node_cannot_rejoin_with_the_same_id() {
        let bootstrapped = VersionedRing::bootstrapped(members(&[1, 2, 3]));
        let without =
            bootstrapped.prepare(members(&[1, 2])).unwrap().enter_joint().unwrap().finish().unwrap();
        assert_eq!(without.prepare(members(&[1, 2, 3])), Err(BadRingChange::Retired(NodeId(3))));
        assert_eq!(without.prepare(members(&[1, 2])), Err(BadRingChange::NoChange));
        assert!(without.prepare(members(&[1, 2, 4])).is_ok());
    }

    #[test]
    fn former_member_is_tracked_until_its_records_are_no_longer_needed() {
        let bootstrapped = VersionedRing::bootstrapped(members(&[1, 2, 3, 4]));
        let (left, lost) = (NodeId(3), NodeId(4));
        let preparing = bootstrapped.prepare_without(members(&[1, 2]), &[lost], &[]).unwrap();
        assert!(!preparing.is_released(lost), "it is a member until the change has ended");
        assert!(preparing.cancel(LostMembers::Return).unwrap().lost.is_empty());
        let finished = preparing.enter_joint().unwrap().finish().unwrap();
        assert!(finished.is_lost(lost) && finished.handing_over() == [left]);
        let released = finished.release(&[left], false).unwrap();
        assert!(
            finished.can_precede(&released) && !released.is_lost(left) && released.handing_over().is_empty()
        );
        assert_eq!(released.release(&[left], false), None);
        assert_eq!(finished.release(&[NodeId(1)], true), None, "a member keeps its records");
        let wrong = bootstrapped.prepare_without(members(&[1, 2, 3, 4, 5]), &[lost], &[]);
        assert_eq!(wrong, Err(BadRingChange::DoesNotLeave(lost)));
    }

    #[test]
    fn node_whose_join_was_cancelled_is_on_hold_until_admitted() {
        let preparing = VersionedRing::bootstrapped(members(&[1])).prepare(members(&[1, 2, 3])).unwrap();
        let called_off = preparing.call_off(LostMembers::Return).unwrap();
        assert!(preparing.can_precede(&called_off) && called_off.is_on_hold(NodeId(2)));
        assert!(called_off.was_called_off_since(RingVersion::FIRST));
        assert!(!called_off.was_called_off_since(called_off.version()));
        let admitted = called_off.prepare(members(&[1, 2])).unwrap().enter_joint().unwrap().finish().unwrap();
        assert!(!admitted.is_on_hold(NodeId(2)) && admitted.is_on_hold(NodeId(3)));
    }

    #[test]
    fn members_are_distinct_and_in_order() {
        assert!(members(&[2, 1]).ids().eq([NodeId(1), NodeId(2)]));
        assert_eq!(RingMembers::new(Vec::new()), Err(BadRingChange::Empty));
        let mut twin = RingMember::new(NodeId(2));
        twin.place = RingMember::new(NodeId(1)).place;
        assert_eq!(RingMembers::new(vec![RingMember::new(NodeId(1)), twin]), Err(BadRingChange::Twice));
    }
}
