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
//! A request carries a vector of keys, often from different callers, and each key has its own result. Only a vector of
//! one waits for a sync or returns a large record. In a longer one, such a key is [left for later](Skipped::Later).
//!
//! An atomic read promises that no later read returns an older value. Equal, durable records on a majority are enough
//! for that, and for a settled register they are what a coordinator checks too. But a replica that is restored from a
//! backup could break the promise, so it first reports its log position to its peers.

use std::collections::btree_map::Entry;

use starling_core::causality::Record;
use starling_core::id::{Lsn, NodeId, SessionId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotView;
use starling_core::time::WallTime;
use starling_core::wire::client::{Answer, Code, Level, Problem, ReadAnswer};
use starling_core::wire::direct_read::{
    DirectKey, DirectRead, DirectReply, Held, KEYS_MAX, Position, Shown, Skipped,
};
use starling_core::wire::frame::LARGE_BYTES;
use starling_core::wire::peer::PeerMessage;
use starling_storage::op::{DiskRequest, HashedRecord};

use crate::disk_tracker::{DiskPurpose, PendingDirectRead, ReplicaPurpose, ReplicationWaiter};
use crate::local_node::LocalNode;
use crate::output::Output;
use crate::replication::answer::{peeked_revision, shown};
use crate::replication::env::ReplicationEnv;
use crate::replication::request::check_key;
use crate::replication::state::Vector;
use crate::replication::time::Dispute;
use crate::slots::table::SlotStatus;

/// The limit on the records in the reply to a vector of several keys.
const REPLY_BYTES_MAX: usize = 128 << 10;

/// Handles a client's direct read by reading the local records. Declines the whole request if the disk is backlogged, or if
/// this node cannot serve any of the keys' slots. The client then avoids this node for a while.
pub fn on_request(session: SessionId, id: u64, read: DirectRead, env: &mut ReplicationEnv<'_>) {
    let DirectRead { keys, wants_values, atomic, peeks } = read;
    if keys.len() > KEYS_MAX {
        let text = format!("a direct read may have at most {KEYS_MAX} keys");
        let answer = Answer::Refused(Problem::new(Code::BadRequest, text));
        return env.node.out.push(Output::Respond { session, id, answer });
    }
    // In a loop of their own, the cache misses of these lookups overlap.
    let slots = Vec::from_iter(keys.iter().map(|asked| countable(Slot::of_key(&asked.key), &env.node)));
    let can_serve =
        |slot: &SlotView<'_>| !atomic || slot.read_set().iter().any(|peer| is_witness(*peer, &env.node));
    if env.node.is_disk_behind() || !slots.iter().flatten().any(can_serve) {
        return env.node.out.push(Output::Respond { session, id, answer: Answer::Direct(None) });
    }
    let number = env.reads.vectors.last_key_value().map_or(0, |(last, _)| last + 1);
    let found = Vec::from_iter(keys.iter().map(|asked| Err(asked.skipped.unwrap_or(Skipped::Declined))));
    let mut vector =
        Vector { request: (session, id), wants_values, atomic, peeks, found, waiting: 0, bytes: 0 };
    for (place, (DirectKey { key, skipped }, slot)) in keys.into_iter().zip(slots).enumerate() {
        if skipped.is_none()
            && check_key(&key, env.limits.key_bytes_max).is_ok()
            && !env.node.is_disk_behind()
            && let Some(SlotView { slot, digest, .. }) = slot
        {
            let request = DiskRequest::ReadHash { slot, key: key.clone(), with_record: wants_values };
            let pending = PendingDirectRead { vector: number, place, key, slot, digest };
            env.node.ask_disk(DiskPurpose::Replica(ReplicaPurpose::DirectRead(pending)), request);
            vector.waiting += 1;
        }
    }
    match vector.waiting {
        0 => respond(vector, env),
        _ => _ = env.reads.vectors.insert(number, vector),
    }
}

/// Handles the disk's reply for one key. A record is never returned before it is durable.
pub fn on_read(
    pending: PendingDirectRead,
    lsn: Lsn,
    found: Option<HashedRecord>,
    env: &mut ReplicationEnv<'_>,
) {
    let Some(vector) = env.reads.vectors.get_mut(&pending.vector) else { return };
    // Only the replica that returns the values decodes the record. The reply has no room for a map's field tags.
    let needs_coordinator = |record: &Record| (record.is_register() && !vector.atomic) || record.is_map();
    let Some(found) = found.filter(|found| !found.record.as_ref().is_some_and(needs_coordinator)) else {
        return finish_key(pending, Err(Skipped::Declined), env);
    };
    planted!(DirectReadsBeforeDurable => let lsn = Lsn(0));
    if vector.found.len() > 1 {
        let bytes = found.record.as_ref().map_or(0, |record| record.encoded_len() as usize);
        if !env.node.disk.is_durable(lsn) || bytes > LARGE_BYTES || vector.bytes + bytes > REPLY_BYTES_MAX {
            return finish_key(pending, Err(Skipped::Later), env);
        }
        vector.bytes += bytes;
    }
    if env.node.disk.is_durable(lsn) {
        return finish_key(pending, Ok(found), env);
    }
    env.node.disk.wait(lsn, ReplicationWaiter::DirectRead(pending, found));
}

/// Stores a key's result, and responds if it is the last one of its vector.
pub fn finish_key(
    pending: PendingDirectRead,
    found: Result<HashedRecord, Skipped>,
    env: &mut ReplicationEnv<'_>,
) {
    let Entry::Occupied(mut entry) = env.reads.vectors.entry(pending.vector) else { return };
    let (vector, place) = (entry.get_mut(), pending.place);
    vector.found[place] = found.map(|found| (pending, found));
    vector.waiting -= 1;
    if vector.waiting == 0 {
        respond(entry.remove(), env);
    }
}

/// Declines each key whose slot's configuration has changed meanwhile, or whose slot this node can no longer serve.
fn respond(vector: Vector, env: &mut ReplicationEnv<'_>) {
    let Vector { request: (session, id), wants_values, atomic, peeks, found, .. } = vector;
    let mut state =
        |(PendingDirectRead { key, slot, digest, .. }, HashedRecord { hash, changed_by, record })| {
            let can_show = record
                .as_ref()
                .is_none_or(|record| is_settled(record) && can_judge_alone(record, slot, &env.node));
            let can_reply = if atomic { report_position(slot, env) } else { can_show };
            let slot = countable(slot, &env.node).filter(|slot| slot.digest == digest && can_reply)?;
            let majority = Level::Majority.of(slot.quorum_sets().next().map_or(0, <[_]>::len));
            let shown = (wants_values && can_show).then(|| {
                let ReadAnswer { values, deleted, context, expires, others_expire, is_lease, .. } =
                    shown(record.as_ref(), &key, Vec::new(), env);
                let revision = peeks.then(|| {
                    peeked_revision(
                        record.as_ref(),
                        env.node.slots.gc_epochs.newest(slot.slot).committed,
                        env,
                    )
                });
                Shown { values, deleted, context, expires, others_expire, is_lease, revision }
            });
            Some(Held {
                digest,
                majority: u8::try_from(majority).unwrap_or(u8::MAX),
                hash,
                changed_by,
                shown,
            })
        };
    let keys = found.into_iter().map(|found| state(found?).ok_or(Skipped::Declined)).collect();
    let time = atomic.then(|| env.node.time().if_known()).flatten();
    let position = Position { log: env.node.log_progress, ring: env.node.slots.view.version() };
    let answer = Answer::Direct(Some(DirectReply { node: env.node.id, time, position, keys }));
    env.node.out.push(Output::Respond { session, id, answer });
}

/// Whether the record is plain, or an unlocked register state that Paxos has chosen if a majority holds it.
fn is_settled(record: &Record) -> bool {
    !record.is_register() || (record.is_complete() && !record.is_locked())
}

/// Sends the log position to the slot's other replicas, if it has advanced. Returns false if none is reachable.
fn report_position(slot: Slot, env: &mut ReplicationEnv<'_>) -> bool {
    let (progress, mut has_witness) = (env.node.log_progress, false);
    for &peer in env.node.slots.view.slot(slot).read_set() {
        if is_witness(peer, &env.node) {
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

fn is_witness(replica: NodeId, node: &LocalNode<'_>) -> bool {
    replica != node.id && node.can_reach(replica)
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

#[cfg(test)]
mod tests;
