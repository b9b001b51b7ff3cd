//! The replica's side of a key listing: returns one page of the local key index.

use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::{NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::view::SlotDigest;
use starling_core::wire::keys::{KeyPage, KeyRange};
use starling_core::wire::peer::PeerRefusal;
use starling_storage::op::DiskRequest;

use crate::disk_tracker::{DiskPurpose, ReplicaPurpose};
use crate::replication::env::ReplicationEnv;

/// Reads a page of the local index for a coordinator, which may be this node.
///
/// # Errors
/// Refuses if the two nodes disagree about the ring, if the disk is overloaded, or if this node cannot serve
/// reads for any of its slots.
pub fn read(
    from: NodeId,
    request: RequestId,
    digest: SlotDigest,
    range: KeyRange,
    keys_max: u32,
    env: &mut ReplicationEnv<'_>,
) -> Result<(), PeerRefusal> {
    let gaps = unreadable_slots(digest, env)?;
    if !gaps.is_empty() && gaps == env.node.slots.view.replicated_slots(env.node.id) {
        return Err(PeerRefusal::Rebuilding);
    }
    if env.node.is_disk_behind() {
        return Err(PeerRefusal::Overloaded);
    }
    // Leave the keys that are about to expire to reads, which compare the replicas' node times.
    let now = env.node.time().if_known().map(|now| now.plus(2 * CLOCK_SKEW_MAX));
    let purpose = DiskPurpose::Replica(ReplicaPurpose::ListKeys { from, request, digest, gaps });
    env.node.ask_disk(purpose, DiskRequest::ListKeys { now, range, keys_max: keys_max as usize });
    Ok(())
}

/// Filters a page from the local disk. The caller holds the result back until it is durable, so that a
/// crash cannot undo what a client has seen.
///
/// # Errors
/// Refuses if the disk has not verified its index yet, or if the ring has changed or a slot was lost during the read.
pub fn on_read(
    digest: SlotDigest,
    gaps: SlotSet,
    page: Option<KeyPage>,
    env: &ReplicationEnv<'_>,
) -> Result<KeyPage, PeerRefusal> {
    if unreadable_slots(digest, env)?.iter().any(|slot| !gaps.contains(slot)) {
        return Err(PeerRefusal::Rebuilding);
    }
    let mut page = page.ok_or(PeerRefusal::NotReady)?;
    // Also skip hints, and leftovers from slots that this node no longer owns.
    let is_listed = |slot| !gaps.contains(slot) && env.node.slots.view.slot(slot).is_replica(env.node.id);
    page.keys.retain(|(key, _)| is_listed(Slot::of_key(key)));
    Ok(KeyPage { gaps, ..page })
}

/// The slots of this node whose keys may be missing from the index.
fn unreadable_slots(digest: SlotDigest, env: &ReplicationEnv<'_>) -> Result<SlotSet, PeerRefusal> {
    let slots = &env.node.slots;
    if slots.view.digest() != digest {
        // No member entries are attached; gossip will bring the two nodes into agreement.
        return Err(PeerRefusal::OtherRing(Vec::new()));
    }
    let mut unreadable = slots.statuses.unreadable();
    unreadable.retain(|slot| slots.view.slot(slot).is_replica(env.node.id));
    Ok(unreadable)
}
