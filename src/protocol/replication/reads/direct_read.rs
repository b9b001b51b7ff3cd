//! Direct reads: majority reads that the client coordinates itself, in one round trip instead of two
//! (client-driven coordination; the Dynamo paper, section 6.4).
//!
//! ```text
//! client ──DirectRead { values }──▶ replica A ──DirectReply { hash, values }──▶ client
//! client ──DirectRead { hash }────▶ replica B ──DirectReply { hash }──────────▶ client
//! ```
//!
//! The client only compares hashes. If they differ, or a replica declines, it falls back to a coordinator,
//! which merges and repairs. GC epochs are not needed, because nothing is merged: the result is exactly what
//! each replica holds.
//!
//! An atomic read promises that no later read returns an older value. Equal, durable records on a majority are enough
//! for that, and for a settled register they are what a coordinator checks too. But a replica that is restored from a
//! backup could break the promise, so it first reports its log position to its peers.

use starling_core::causality::Record;
use starling_core::id::{Lsn, NodeId, SessionId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotView;
use starling_core::time::WallTime;
use starling_core::wire::client::{Answer, Level, ReadAnswer};
use starling_core::wire::direct_read::{DirectRead, DirectReply, Shown};
use starling_core::wire::peer::PeerMessage;

use crate::disk_tracker::{DiskPurpose, PendingDirectRead, SyncWaiter};
use crate::local_node::LocalNode;
use crate::output::Output;
use crate::replication::answer::shown;
use crate::replication::env::ReplicationEnv;
use crate::replication::request::check_key;
use crate::replication::time::Dispute;
use crate::slots::table::SlotStatus;
use crate::storage::op::{DiskRequest, HashedRecord};

/// Handles a client's direct read by reading the local record. Declines if the disk is backlogged, or if this node
/// does not count towards a majority for the slot.
pub fn on_request(session: SessionId, id: u64, read: DirectRead, env: &mut ReplicationEnv<'_>) {
    let DirectRead { key, wants_values, atomic } = read;
    let can_read = check_key(&key, env.limits.key_bytes_max).is_ok() && !env.node.is_disk_behind();
    let Some(SlotView { slot, digest, .. }) = countable(Slot::of_key(&key), &env.node).filter(|_| can_read)
    else {
        return respond(session, id, None, env);
    };
    let request = DiskRequest::ReadHash { slot, key: key.clone(), with_record: wants_values };
    let pending = PendingDirectRead { session, id, key, slot, digest, wants_values, atomic };
    env.node.ask_disk(DiskPurpose::DirectRead(pending), request);
}

/// Handles the disk's reply. The response is held back until the record is durable.
pub fn on_read(
    pending: PendingDirectRead,
    lsn: Lsn,
    found: Option<HashedRecord>,
    env: &mut ReplicationEnv<'_>,
) {
    // Only the replica that returns the values decodes the record. The reply has no room for a map's field tags.
    let needs_coordinator = |record: &Record| (record.is_register() && !pending.atomic) || record.is_map();
    let Some(found) = found.filter(|found| !found.record.as_ref().is_some_and(needs_coordinator)) else {
        return respond(pending.session, pending.id, None, env);
    };
    planted!(DirectReadsBeforeDurable => let lsn = Lsn(0));
    if let Some(SyncWaiter::DirectRead(pending, found)) =
        env.node.disk.wait(lsn, SyncWaiter::DirectRead(pending, found))
    {
        on_durable(pending, found, env);
    }
}

/// Responds now that the record is durable, or declines if the slot's configuration has changed or this node
/// can no longer serve reads for it.
pub fn on_durable(pending: PendingDirectRead, found: HashedRecord, env: &mut ReplicationEnv<'_>) {
    let PendingDirectRead { session, id, key, slot, digest, wants_values, atomic } = pending;
    let can_show = found
        .record
        .as_ref()
        .is_none_or(|record| is_settled(record) && can_judge_alone(record, slot, &env.node));
    // A client stops asking a node that declines, which one busy or expired key does not justify.
    let can_reply = if atomic { report_position(slot, env) } else { can_show };
    let reply = countable(slot, &env.node).filter(|slot| slot.digest == digest && can_reply).map(|slot| {
        DirectReply {
            node: env.node.id,
            digest,
            majority: u8::try_from(Level::Majority.of(slot.quorum_sets().next().map_or(0, <[_]>::len)))
                .unwrap_or(u8::MAX),
            hash: found.hash,
            time: atomic.then(|| env.node.time().if_known()).flatten(),
            shown: (wants_values && can_show).then(|| {
                let ReadAnswer { values, deleted, context, expires, others_expire, .. } =
                    shown(found.record.as_ref(), &key, Vec::new(), env);
                Shown { values, deleted, context, expires, others_expire }
            }),
        }
    });
    respond(session, id, reply, env);
}

/// Whether the record is plain, or a register state that Paxos has chosen if a majority holds it.
fn is_settled(record: &Record) -> bool {
    !record.is_register() || (record.is_settled() && !record.has_late_increments())
}

/// Sends the log position to the slot's other replicas, if it has advanced. Returns false if none is reachable.
fn report_position(slot: Slot, env: &mut ReplicationEnv<'_>) -> bool {
    let (progress, mut has_witness) = (env.node.log_progress, false);
    for &peer in env.node.slots.view.slot(slot).read_set() {
        if peer != env.node.id && env.node.can_reach(peer) {
            has_witness = true;
            if env.reads.reported.insert(peer, progress.position) != Some(progress.position) {
                // An acknowledgement of no request.
                let (request, entry) = Default::default();
                env.node.send(peer, PeerMessage::Stored { request, entry, progress, time: None });
            }
        }
    }
    has_witness
}

/// Whether this node may decide by itself which values have expired, because the other replica returns only a hash. It
/// says that none has only if no replica is known to dispute its time, and the client checks that against its own
/// estimate. To say that one has, it needs a coordinator.
fn can_judge_alone(record: &Record, slot: Slot, node: &LocalNode<'_>) -> bool {
    let is_disputed = |replica: &NodeId| Dispute::known(*replica, node).is_some();
    !record.has_expiry()
        || node.time().if_known().is_some_and(|now| !record.expires_within(WallTime::default()..=now))
            && !node.slots.view.slot(slot).read_set().iter().any(is_disputed)
}

/// Returns the slot's view if a client may count this node towards a majority. During the joint stage of a
/// ring change a read needs two majorities, which only coordinators handle.
fn countable<'a>(slot: Slot, node: &LocalNode<'a>) -> Option<SlotView<'a>> {
    let is_readable = node.slots.statuses.status(slot) == SlotStatus::Readable;
    let slot = node.slots.view.slot(slot);
    let is_replica = slot.is_replica(node.id);
    let is_joint = slot.quorum_sets().nth(1).is_some();
    planted!(StrangersReadDirectly => let is_replica = true);
    planted!(UnreadableReadDirectly => let is_readable = true);
    planted!(JointSlotsReadDirectly => let is_joint = false);
    (is_replica && is_readable && !is_joint).then_some(slot)
}

fn respond(session: SessionId, id: u64, reply: Option<DirectReply>, env: &mut ReplicationEnv<'_>) {
    env.node.out.push(Output::Respond { session, id, answer: Answer::Direct(reply) });
}

#[cfg(test)]
mod tests;
