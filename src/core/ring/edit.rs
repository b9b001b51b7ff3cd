//! Ring edits requested by an operator, and the ring version that results from them.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::member::{RingMember, Weight, Zone};
use super::replicas::{ReplicaChange, Replicas};
use super::version::{BadRingChange, RingMembers, RingStage, VersionedRing};
use crate::access::KeyId;
use crate::id::NodeId;

/// One change requested by an operator. Several edits can be combined into one ring change. Edits are
/// idempotent, so the operator's command can simply repeat them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RingEdit {
    /// Adds a node to the ring.
    Add {
        /// A node that is not a ring member yet.
        node: NodeId,
    },
    /// Removes a member.
    Remove {
        node: NodeId,
        /// Whether the member is permanently lost. If not, it hands off its data first.
        is_lost: bool,
    },
    /// Removes a lost member and accepts the loss of any data that only it held. Needed when so many members
    /// are lost that the change could not otherwise complete.
    GiveUp { node: NodeId },
    /// Replaces a member with a new node, which takes over its slots.
    Replace {
        /// The member that leaves.
        old: NodeId,
        /// Its replacement, not a ring member yet.
        new: NodeId,
        /// Whether the old member is permanently lost. If not, it hands off its data first.
        is_lost: bool,
    },
    /// Changes a member's zone or weight.
    Set {
        node: NodeId,
        /// The new zone, or `None` to keep the current one.
        zone: Option<Zone>,
        /// The new weight, or `None` to keep the current one.
        weight: Option<Weight>,
    },
    /// Changes the replication factor. Of several such edits, the last one counts.
    Replicas(Replicas),
    /// Revokes the key of a peer that is outside the ring. This takes a version of its own, before the other edits.
    ShutOut(KeyId),
}

impl RingEdit {
    /// Whether the ring already reflects this edit. Ignores zones and weights. `initial` is the replication
    /// factor at bootstrap.
    #[must_use]
    pub fn is_applied(&self, ring: &VersionedRing, initial: Replicas) -> bool {
        match self {
            RingEdit::Add { node } => ring.members().contains(*node),
            RingEdit::Remove { .. } | RingEdit::GiveUp { .. } | RingEdit::Replace { .. } => {
                self.leaving().is_some_and(|node| ring.is_retired(node))
            }
            RingEdit::Set { .. } => true,
            RingEdit::ShutOut(key) => ring.shut_out_keys().contains(key),
            RingEdit::Replicas(count) => ring.replicas(initial) == *count && ring.replica_change().is_none(),
        }
    }

    /// Whether this edit sets the replication factor.
    #[must_use]
    pub fn sets_replicas(&self) -> bool {
        matches!(self, RingEdit::Replicas(_))
    }

    /// The member that this edit removes, if any.
    #[must_use]
    pub fn leaving(&self) -> Option<NodeId> {
        match self {
            RingEdit::Remove { node, .. }
            | RingEdit::GiveUp { node }
            | RingEdit::Replace { old: node, .. } => Some(*node),
            RingEdit::Add { .. } | RingEdit::Set { .. } | RingEdit::Replicas(_) | RingEdit::ShutOut(_) => {
                None
            }
        }
    }

    /// The member that this edit force-removes (`--data-lost`), if any.
    #[must_use]
    pub fn given_up(&self) -> Option<NodeId> {
        match self {
            RingEdit::GiveUp { node } => Some(*node),
            _ => None,
        }
    }
}

/// Why an edit was rejected. The ring is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BadEdit {
    /// The node is unknown, or may not join.
    #[error("node {0} cannot join: it is unknown to the cluster, or a member already has its name")]
    CannotJoin(NodeId),
    /// The node is not a ring member.
    #[error("node {0} is not a member of the ring")]
    NoMember(NodeId),
    /// The change could never finish without the members that it removes as lost.
    #[error(
        "too few members would be left to finish removing {0}, or to keep every acknowledged write. Remove fewer \
         at once, use `starling members leave` for those that are running, or else add --data-lost"
    )]
    TooManyLost(NodeId),
    /// A key that was to be shut out belongs to a node of the ring.
    #[error("{0} has joined the ring meanwhile: use `starling members leave`, or `remove`")]
    NotOutside(NodeId),
    /// A key that was to be shut out may belong to this node of the ring.
    #[error("the access list has no key for the member {0}: invite it again, or remove it, first")]
    UnknownKey(NodeId),
    /// The resulting ring change is invalid.
    #[error(transparent)]
    Change(#[from] BadRingChange),
}

/// Returns the next ring version for these edits, normally the start of a ring change, or `None` if they have
/// all been applied already. `initial` is the replication factor at bootstrap. `newcomer` looks up the
/// placement data of a joining node.
pub fn apply(
    ring: &VersionedRing,
    initial: Replicas,
    edits: &[RingEdit],
    newcomer: impl Fn(NodeId) -> Option<RingMember>,
) -> Result<Option<VersionedRing>, BadEdit> {
    if *ring.stage() != RingStage::Stable {
        return Err(BadRingChange::UnderWay.into());
    }
    let key_of = |edit: &RingEdit| if let RingEdit::ShutOut(key) = edit { Some(*key) } else { None };
    if let Some(next) = ring.shut_out(&Vec::from_iter(edits.iter().filter_map(key_of))) {
        return Ok(Some(next));
    }
    let mut members = ring.members().as_slice().to_vec();
    let mut replicas = None;
    let (mut lost, mut released) = (Vec::from_iter(ring.lost_members()), Vec::new());
    let mut leave = |node: NodeId, is_lost: bool| {
        match (is_lost, ring.members().contains(node)) {
            (true, true) => lost.push(node),
            // The node has already left the ring, but was lost during its handoff. Stop waiting for it.
            (true, false) if ring.is_retired(node) && !ring.is_released(node) => released.push(node),
            _ => {}
        }
    };
    let joining = |node: NodeId| newcomer(node).ok_or(BadEdit::CannotJoin(node));
    for edit in edits {
        let position = |node: NodeId| members.iter().position(|member| member.node == node);
        match edit {
            RingEdit::Add { node } if position(*node).is_some() => {}
            RingEdit::Add { node } => members.push(joining(*node)?),
            RingEdit::Remove { node, is_lost } => {
                leave(*node, *is_lost);
                members.retain(|member| member.node != *node);
            }
            RingEdit::GiveUp { node } => {
                leave(*node, true);
                members.retain(|member| member.node != *node);
            }
            RingEdit::Replace { old, new, is_lost } => {
                leave(*old, *is_lost);
                match (position(*old), position(*new)) {
                    (Some(at), None) => {
                        members[at] = RingMember { place: members[at].place, ..joining(*new)? }
                    }
                    (None, Some(_)) => {}
                    (None, None) => return Err(BadEdit::NoMember(*old)),
                    (Some(_), Some(_)) => return Err(BadEdit::CannotJoin(*new)),
                }
            }
            RingEdit::Set { node, zone, weight } => {
                let at = position(*node).ok_or(BadEdit::NoMember(*node))?;
                let member = &mut members[at];
                member.zone = zone.clone().unwrap_or_else(|| member.zone.clone());
                member.weight = weight.unwrap_or(member.weight);
            }
            RingEdit::Replicas(to) => replicas = Some(ReplicaChange { from: initial, to: *to }),
            RingEdit::ShutOut(_) => {}
        }
    }
    members.retain(|member| !ring.is_dispensable(member.node));
    let given_up = edits.iter().filter_map(RingEdit::given_up).filter(|node| ring.members().contains(*node));
    let given_up: Vec<NodeId> = given_up.collect();
    match ring.prepare_with_replicas(RingMembers::new(members)?, &lost, &given_up, replicas) {
        Ok(next) => Ok(Some(next)),
        Err(BadRingChange::NoChange) => Ok(ring.release(&released, true)),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Place;
    use crate::ring::version::LostMembers;

    fn bootstrapped(ids: &[u64]) -> VersionedRing {
        let members = ids.iter().map(|id| RingMember::new(NodeId(*id))).collect();
        VersionedRing::bootstrapped(RingMembers::new(members).unwrap())
    }

    fn applied(ring: &VersionedRing, edits: &[RingEdit]) -> Result<Option<VersionedRing>, BadEdit> {
        // Node 9 is unknown.
        apply(ring, Replicas::THREE, edits, |node| (node.0 < 9).then(|| RingMember::new(node)))
    }

    fn finish(next: &VersionedRing) -> VersionedRing {
        next.enter_joint().unwrap().finish().unwrap()
    }

    #[test]
    fn several_edits_form_one_change_and_are_idempotent() {
        let ring = bootstrapped(&[1, 2, 3]);
        let edits = [
            RingEdit::Add { node: NodeId(4) },
            RingEdit::Remove { node: NodeId(1), is_lost: false },
            RingEdit::Replace { old: NodeId(2), new: NodeId(5), is_lost: true },
            RingEdit::Set { node: NodeId(3), zone: None, weight: Some(Weight::new(7).unwrap()) },
        ];
        let next = applied(&ring, &edits).unwrap().unwrap();
        assert!(ring.can_precede(&next));
        assert_eq!(applied(&next, &edits), Err(BadRingChange::UnderWay.into()));
        let finished = finish(&next);
        assert!(finished.members().ids().eq([3, 4, 5].map(NodeId)));
        let [third, _, fifth] = finished.members().as_slice() else { panic!() };
        assert_eq!((third.weight.get(), fifth.place), (7, Place(2)), "the new node inherits the old place");
        assert!(finished.is_released(NodeId(2)) && finished.handing_over() == [NodeId(1)]);
        assert_eq!(applied(&finished, &edits), Ok(None));
    }

    #[test]
    fn removing_a_former_member_as_lost_stops_waiting_for_its_handoff() {
        let remove = |is_lost| [RingEdit::Remove { node: NodeId(1), is_lost }];
        let left = finish(&applied(&bootstrapped(&[1, 2]), &remove(false)).unwrap().unwrap());
        let released = applied(&left, &remove(true)).unwrap().unwrap();
        assert!(left.can_precede(&released) && released.is_lost(NodeId(1)));
        assert_eq!(applied(&released, &remove(true)), Ok(None));
    }

    #[test]
    fn forced_removal_of_a_majority_needs_all_remaining_members() {
        let ring = bootstrapped(&[1, 2, 3, 4, 5]);
        let give_up = |nodes: &[u64]| -> Vec<RingEdit> {
            nodes.iter().map(|node| RingEdit::GiveUp { node: NodeId(*node) }).collect()
        };
        let next = applied(&ring, &give_up(&[1, 2, 5])).unwrap().unwrap();
        assert!(ring.can_precede(&next));
        assert_eq!(next.voters(next.given_up()), (vec![NodeId(3), NodeId(4)], 2));
        let finished = finish(&next);
        assert!(finished.given_up().is_empty() && finished.is_released(NodeId(5)));
        assert!(next.cancel(LostMembers::Return).unwrap().given_up().is_empty());
        let next = applied(&ring, &give_up(&[1, 2])).unwrap().unwrap();
        assert_eq!(next.voters(next.given_up()), ((1..=5).map(NodeId).collect(), 3), "a majority is left");
    }

    #[test]
    fn invalid_edits_are_rejected() {
        let ring = bootstrapped(&[1, 2]);
        let replace = |old, new| RingEdit::Replace { old: NodeId(old), new: NodeId(new), is_lost: true };
        for (edit, why) in [
            (RingEdit::Add { node: NodeId(9) }, BadEdit::CannotJoin(NodeId(9))),
            (RingEdit::Set { node: NodeId(3), zone: None, weight: None }, BadEdit::NoMember(NodeId(3))),
            (replace(3, 4), BadEdit::NoMember(NodeId(3))),
            (replace(1, 2), BadEdit::CannotJoin(NodeId(2))),
        ] {
            assert_eq!(applied(&ring, &[edit]), Err(why));
        }
        let all = [1, 2].map(|id| RingEdit::Remove { node: NodeId(id), is_lost: false });
        assert_eq!(applied(&ring, &all), Err(BadRingChange::Empty.into()));
    }

    #[test]
    fn replication_factor_takes_effect_only_when_the_change_finishes() {
        let (three, five) = (Replicas::THREE, Replicas::new(5).unwrap());
        let set =
            |ring: &VersionedRing, count| apply(ring, three, &[RingEdit::Replicas(count)], |_| None).unwrap();
        let counts = |ring: &VersionedRing| (ring.replicas(three), ring.next_replicas(three));
        let first = bootstrapped(&[1, 2, 3, 4, 5]);
        assert_eq!(set(&first, three), None);
        let preparing = set(&first, five).unwrap();
        assert!(first.can_precede(&preparing));
        assert_eq!(counts(&preparing.enter_joint().unwrap()), (three, five));
        assert_eq!(counts(&preparing.cancel(LostMembers::Return).unwrap()), (three, three));
        let raised = finish(&preparing);
        assert_eq!((counts(&raised), set(&raised, five)), ((five, five), None));
        assert_eq!(counts(&set(&raised, three).unwrap()), (five, three));

        let leave = [RingEdit::Remove { node: NodeId(5), is_lost: false }];
        let leaving = apply(&raised, three, &leave, |_| None).unwrap().unwrap();
        assert!(raised.can_precede(&leaving));
        assert_eq!(counts(&finish(&leaving)), (five, five));
        let cancelled = preparing.enter_joint().unwrap().cancel(LostMembers::Return).unwrap();
        assert!(!cancelled.can_precede(&leaving), "the factor cannot jump");
    }
}
