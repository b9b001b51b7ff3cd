//! Refuses the ring changes that would leave a cluster unable to go on. A command checks more, but only the leader sees
//! all commands, and the version that they will change.

use starling_core::access::Snapshot;
use starling_core::id::NodeId;
use starling_core::ring::Ring;
use starling_core::ring::edit::{self, BadEdit, RingEdit};
use starling_core::ring::member::RingMember;
use starling_core::ring::slot::Slot;
use starling_core::ring::version::{LostMembers, VersionedRing, enough_replicas};

/// A peer that is removed as lost has its key revoked at once, and cannot return.
pub(super) fn lost_members(access: Option<&Snapshot>) -> LostMembers {
    planted!(CancelRestoresRevokedMembers => return LostMembers::Return);
    if access.is_some() { LostMembers::StayLost } else { LostMembers::Return }
}

/// Whether a node has a key with which it may stay once it has joined.
pub(super) fn has_valid_key(node: NodeId, ring: &VersionedRing, access: Option<&Snapshot>) -> bool {
    access.is_none_or(|access| {
        access.list.keys_of(node).any(|key| access.admit(key).is_ok() && !ring.shut_out_keys().contains(&key))
    })
}

/// Like [`edit::apply`], with the guards. `placement` is that of the ring's members.
pub(super) fn next_version(
    (ring, placement): (&VersionedRing, &Ring),
    access: Option<&Snapshot>,
    edits: &[RingEdit],
    newcomer: impl Fn(NodeId) -> Option<RingMember>,
) -> Result<Option<VersionedRing>, BadEdit> {
    let Some(next) = edit::apply(ring, placement.replicas(), edits, newcomer)? else { return Ok(None) };
    if next.next_members().is_some() {
        check_survivors(placement, &next)?;
    } else if let Some(access) = access.filter(|_| next.shut_out_keys() != ring.shut_out_keys()) {
        check_outsiders(&next, access, edits)?;
    }
    Ok(Some(next))
}

/// The members that are not lost must be able to choose the next versions, and to copy every slot.
fn check_survivors(placement: &Ring, next: &VersionedRing) -> Result<(), BadEdit> {
    planted!(RemovalsUnchecked => return Ok(()));
    let given_up = next.given_up();
    let Some(lost) = next.lost_members().find(|node| !given_up.contains(node)) else { return Ok(()) };
    let surviving = |nodes: &[NodeId]| nodes.iter().filter(|node| !next.is_dispensable(**node)).count();
    let (voters, needed) = next.voters(given_up);
    let mut replica_sets = Slot::all().map(|slot| placement.replicas_of(slot));
    let are_enough = surviving(&voters) >= needed
        && replica_sets.all(|replicas| surviving(replicas) >= enough_replicas(replicas, given_up));
    if are_enough { Ok(()) } else { Err(BadEdit::TooManyLost(lost)) }
}

/// Each node that the ring needs must have a known key that is not shut out. One that is about to be removed may have none.
fn check_outsiders(next: &VersionedRing, access: &Snapshot, edits: &[RingEdit]) -> Result<(), BadEdit> {
    for node in next.members().ids().chain(next.handing_over().iter().copied()) {
        let keys = Vec::from_iter(access.list.keys_of(node));
        if keys.is_empty() && !edits.contains(&RingEdit::Remove { node, is_lost: true }) {
            return Err(BadEdit::UnknownKey(node));
        }
        if keys.iter().any(|key| next.shut_out_keys().contains(key) && access.admit(*key).is_ok()) {
            return Err(BadEdit::NotOutside(node));
        }
    }
    Ok(())
}
