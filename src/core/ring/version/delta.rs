//! A ring version, encoded as the step from its predecessor. The leader of a ring change sends each version to
//! every member, so with whole member lists its traffic would grow with the square of the cluster size.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{LostMembers, RingMembers, RingStage, RingVersion, VersionedRing};
use crate::access::KeyId;
use crate::codec;
use crate::id::NodeId;
use crate::ring::member::RingMember;
use crate::ring::replicas::ReplicaChange;

/// The difference between a ring version and its predecessor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingDelta {
    version: RingVersion,
    step: Step,
    /// A hash of the result. After a forced removal, two nodes may disagree on the predecessor.
    hash: u64,
}

/// The ways in which one version can follow another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    Prepare {
        added_or_changed: Vec<RingMember>,
        leaving: Vec<NodeId>,
        lost: Vec<NodeId>,
        given_up: Vec<NodeId>,
        replicas: Option<ReplicaChange>,
    },
    EnterJoint,
    Finish,
    Cancel(LostMembers),
    CallOff(LostMembers),
    Release {
        nodes: Vec<NodeId>,
        are_lost: bool,
    },
    Renumber,
    ShutOut(Vec<KeyId>),
}

impl RingDelta {
    /// Returns `None` if `next` is not a valid successor of `ring`.
    #[must_use]
    pub fn between(ring: &VersionedRing, next: &VersionedRing) -> Option<RingDelta> {
        Some(RingDelta { version: next.version, step: Step::between(ring, next)?, hash: hash(next) })
    }

    /// The version that the delta leads to.
    #[must_use]
    pub fn version(&self) -> RingVersion {
        self.version
    }

    /// Computes the next version. Returns `None` if the delta was made from a different ring.
    #[must_use]
    pub fn apply(&self, ring: &VersionedRing) -> Option<VersionedRing> {
        self.step.apply(ring).filter(|next| hash(next) == self.hash)
    }
}

impl Step {
    pub(super) fn between(ring: &VersionedRing, next: &VersionedRing) -> Option<Step> {
        let but = |all: &[NodeId], others: &[NodeId]| -> Vec<NodeId> {
            all.iter().copied().filter(|node| others.binary_search(node).is_err()).collect()
        };
        let release =
            |are_lost| Step::Release { nodes: but(&ring.handing_over, &next.handing_over), are_lost };
        let is_new = |member: &&RingMember| ring.members.get(member.node) != Some(member);
        let candidates = match &next.stage {
            RingStage::Stable => {
                let keys = next.shut_out.iter().copied().filter(|key| !ring.shut_out.contains(key));
                let mut steps = vec![Step::Finish, release(false), release(true), Step::Renumber];
                for lost in [LostMembers::Return, LostMembers::StayLost] {
                    steps.extend([Step::Cancel(lost), Step::CallOff(lost)]);
                }
                steps.push(Step::ShutOut(keys.collect()));
                steps
            }
            RingStage::Preparing { next: members } => vec![Step::Prepare {
                added_or_changed: members.as_slice().iter().filter(is_new).cloned().collect(),
                leaving: next.leaving().collect(),
                lost: next.lost_members().collect(),
                given_up: next.given_up.clone(),
                replicas: next.replicas,
            }],
            RingStage::Joint { .. } => vec![Step::EnterJoint],
        };
        candidates.into_iter().find(|step| step.apply(ring).as_ref() == Some(next))
    }

    fn apply(&self, ring: &VersionedRing) -> Option<VersionedRing> {
        match self {
            Step::Prepare { added_or_changed, leaving, lost, given_up, replicas } => {
                let staying = ring.members.as_slice().iter().filter(|member| !leaving.contains(&member.node));
                let mut members: Vec<RingMember> = added_or_changed.iter().chain(staying).cloned().collect();
                // The sort is stable, so a changed member replaces its old self.
                members.sort_by_key(|member| member.node);
                members.dedup_by_key(|member| member.node);
                ring.prepare_with_replicas(RingMembers::new(members).ok()?, lost, given_up, *replicas).ok()
            }
            Step::EnterJoint => ring.enter_joint(),
            Step::Renumber => ring.renumber(),
            Step::Finish => ring.finish(),
            Step::Cancel(lost) => ring.cancel(*lost),
            Step::CallOff(lost) => ring.call_off(*lost),
            Step::ShutOut(keys) => ring.shut_out(keys),
            Step::Release { nodes, are_lost } => ring.release(nodes, *are_lost),
        }
    }
}

fn hash(ring: &VersionedRing) -> u64 {
    xxh3_64(&codec::encode(ring))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deltas_stay_small_in_a_large_ring() {
        let stable = VersionedRing::bootstrapped(RingMembers::of_ids(0..1_000));
        let preparing = stable.prepare(RingMembers::of_ids(1..1_001)).unwrap();
        let joint = preparing.enter_joint().unwrap();
        let finished = joint.finish().unwrap();
        let released = finished.release(&[NodeId(0)], false).unwrap();
        for pair in [stable, preparing, joint, finished, released].windows(2) {
            let bytes = codec::encode(&RingDelta::between(&pair[0], &pair[1]).unwrap());
            assert!(bytes.len() < 200, "{} bytes", bytes.len());
            assert_eq!(codec::decode::<RingDelta>(&bytes).unwrap().apply(&pair[0]).as_ref(), Some(&pair[1]));
        }
    }
}
