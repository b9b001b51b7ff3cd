//! The replica's side of a key listing: returns one page of the local key index.

use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::{NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::wire::keys::{KeyPage, KeyRange};
use starling_core::wire::peer::PeerRefusal;

use crate::disk_tracker::{DiskPurpose, SyncWaiter};
use crate::replication::env::ReplicationEnv;
use crate::storage::op::DiskRequest;

/// Reads a page of the local index for a coordinator, which may be this node.
///
/// # Errors
/// Refuses if the two nodes disagree about the ring, if the disk is overloaded, or if this node cannot serve
/// reads for one of its slots. In the last case the index may be missing keys.
pub fn read(
    from: NodeId,
    request: RequestId,
    digest: SlotDigest,
    range: KeyRange,
    keys_max: u32,
    env: &mut ReplicationEnv<'_>,
) -> Result<(), PeerRefusal> {
    check(digest, env)?;
    if env.node.is_disk_behind() {
        return Err(PeerRefusal::Overloaded);
    }
    // Leave the keys that are about to expire to reads, which compare the replicas' node times.
    let now = env.node.time().if_known().map(|now| now.plus(2 * CLOCK_SKEW_MAX));
    let request_of_disk = DiskRequest::ListKeys { now, range, keys_max: keys_max as usize };
    env.node.ask_disk(DiskPurpose::ListKeys { from, request, digest }, request_of_disk);
    Ok(())
}

/// Handles a page from the local disk. Returns a waiter that holds the page back until it is durable, so that
/// a crash cannot undo what a client has seen.
///
/// # Errors
/// Refuses if the disk has not verified its index yet, or if the ring has changed or a slot was lost during the read.
pub fn on_read(
    from: NodeId,
    request: RequestId,
    digest: SlotDigest,
    page: Option<KeyPage>,
    env: &ReplicationEnv<'_>,
) -> Result<SyncWaiter, PeerRefusal> {
    check(digest, env)?;
    let mut page = page.ok_or(PeerRefusal::NotReady)?;
    // Skip hints, and leftovers from slots that this node no longer owns.
    page.keys.retain(|(key, _)| env.node.slots.of_key(key).is_replica(env.node.id));
    Ok(SyncWaiter::KeyPage { to: from, request, page })
}

fn check(digest: SlotDigest, env: &ReplicationEnv<'_>) -> Result<(), PeerRefusal> {
    let slots = &env.node.slots;
    if slots.view.digest() != digest {
        // No member entries are attached; gossip will bring the two nodes into agreement.
        return Err(PeerRefusal::OtherRing(Vec::new()));
    }
    let replicates = |slot: Slot| slots.view.slot(slot).is_replica(env.node.id);
    if slots.statuses.unreadable().iter().any(replicates) { Err(PeerRefusal::Rebuilding) } else { Ok(()) }
}
