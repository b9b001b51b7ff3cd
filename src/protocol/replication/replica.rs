//! The replica's side of reads and writes that another node coordinates.
//!
//! Each request takes three steps: check it and submit it to the disk, handle the disk's reply, and respond
//! once the result is durable. A crash can therefore never undo a write that was acknowledged or a value that
//! was read.
//!
//! Each request carries a *slot digest*, a hash of the coordinator's view of the slot's replicas. In a *digest read*, it
//! also carries the hash of the coordinator's record, and a replica with the same record only confirms that.

use bytes::Bytes;
use starling_core::causality::{Applied, Record, RecordHash, Refusal};
use starling_core::id::{GcEpoch, Lsn, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::wire::digest_read::FetchUnlessEqual;
use starling_core::wire::peer::{PeerRefusal, Purpose, Repetition};
use starling_storage::op::{DiskReply, DiskRequest, Stored};

use super::env::ReplicationEnv;
use super::retries::pins;
use crate::disk_tracker::{
    DiskPurpose, EqualReply, PendingReplicate, PendingReply, ReplicaPurpose, Reply, UnexpectedReply,
};
use crate::local_node::{LocalNode, RecordAtEpoch};
use crate::slots::table::SlotStatus;

/// Merges a coordinator's record into the local store. Timestamps ahead of this node's clock are accepted,
/// because merging never compares the clocks of different actors. Refusing them would block the keys that a fast
/// clock has written until this node's clock had caught up.
pub fn on_replicate(
    pending: PendingReplicate,
    digest: SlotDigest,
    epoch: GcEpoch,
    env: &mut ReplicationEnv<'_>,
) {
    let key = &pending.key.clone();
    let is_fast = matches!(pending.purpose, Purpose::FastAccept { .. });
    planted!(FastAcceptOfAnyDigest if is_fast => let digest = env.node.slots.of_key(key).digest);
    // A fast accept is also a read: a replica that has lost data cannot tell that its record would have added nothing.
    let may_read = if is_fast { check_read(digest, key, &env.node) } else { Ok(()) };
    if let Err(reason) = may_read.and_then(|()| admit_record(digest, key, &pending.record, env)) {
        return env.node.refuse(pending.from, pending.request, reason);
    }
    let record = RecordAtEpoch { record: pending.record.clone(), epoch };
    env.node.merge_for(
        pending.purpose,
        DiskPurpose::Replica(ReplicaPurpose::Replicate(pending)),
        key,
        record,
    );
}

/// Handles the disk's result of merging a coordinator's record. The acknowledgement is sent once the record
/// is durable.
pub(super) fn on_replicated(
    pending: PendingReplicate,
    lsn: Lsn,
    applied: Applied,
    env: &mut ReplicationEnv<'_>,
) {
    let PendingReplicate { from, request, actor, key, purpose, record: sent } = pending;
    let slot = Slot::of_key(&key);
    let record = match applied.into_record() {
        Ok(record) => record,
        Err(refusal) => return env.node.refuse(from, request, reason_for(refusal)),
    };
    env.writes.settler.forget_if_gone(&key, &record);
    // Request id 0 is used by read repair, which needs no acknowledgement.
    if request == RequestId::default() {
        return;
    }
    if purpose != Purpose::Copy
        && let Err(reason) = check_ack(&record, &sent, slot, &env.node)
    {
        return env.node.refuse(from, request, reason);
    }
    let is_register = record.is_register();
    planted!(PlainWritesOfRegisters => let is_register = super::planted::is_own_register(&record, actor));
    if is_register && purpose != Purpose::Copy && record.is_settled() && record == sent {
        // A vote for the proposer's state need not repeat that state.
        return confirm(from, request, slot, record.hash(&key), false, lsn, env);
    }
    if is_register {
        return send_register(from, request, slot, lsn, record, env);
    }
    let gone = sent.subtotal_of(actor).filter(|partial_sum| record.is_dead(*partial_sum));
    planted!(IncrementsToTheDead => let gone = None::<starling_core::causality::Dot>);
    if gone.is_none() && matches!(purpose, Purpose::CheckedWrite(kind) if !kind.passes(&sent, &record)) {
        return env.node.refuse(from, request, PeerRefusal::OtherKind);
    }
    let entry = gone.map_or_else(|| record.context().get(actor), |partial_sum| partial_sum.at);
    let stored = PendingReply::Stored { entry, wants_time: record.has_expiry() };
    env.node.reply_when_durable(lsn, from, request, stored);
    // The counter was deleted or replaced on this replica, and the actor's partial sum with it. The coordinator must
    // learn of that, or it would go on adding to the dead sum.
    if gone.is_some() {
        let reply = env.node.slots.reply(slot, Some(record));
        env.node.reply_when_durable(lsn, from, request, PendingReply::Fetched { reply, wants_time: false });
    }
}

/// Handles a coordinator's read.
pub fn on_fetch(
    from: NodeId,
    request: RequestId,
    digest: SlotDigest,
    key: &Bytes,
    attempt: Option<Repetition>,
    env: &mut ReplicationEnv<'_>,
) {
    match check_read(digest, key, &env.node) {
        Ok(()) => {
            let purpose = ReplicaPurpose::Fetch { from, request, slot: Slot::of_key(key) };
            pins::read(DiskPurpose::Replica(purpose), key, attempt, env);
        }
        Err(reason) => env.node.refuse(from, request, reason),
    }
}

/// Handles the record that the disk has read. The reply waits until this version of the record is durable, so
/// that a crash cannot undo what a client has read. It does not wait for later versions: if it did, a read of a hot
/// key might never finish.
pub(super) fn on_read(
    from: NodeId,
    request: RequestId,
    slot: Slot,
    (lsn, read): (Lsn, ReadResult),
    env: &mut ReplicationEnv<'_>,
) {
    let record = match read {
        Ok(record) => record,
        Err(reason) => return env.node.refuse(from, request, reason),
    };
    let reply = env.node.slots.reply(slot, record);
    env.node.reply_when_durable(lsn, from, request, PendingReply::Fetched { reply, wants_time: true });
}

/// The local record if there is one, or the reason why it cannot be read.
pub(super) type ReadResult = Result<Option<Record>, PeerRefusal>;

/// Returns the result of a read, and the log position that it depends on.
pub(super) fn result_of_read(reply: DiskReply) -> Result<(Lsn, ReadResult), UnexpectedReply> {
    Ok(match reply {
        DiskReply::Read { lsn, stored: Stored::Absent, .. } => (lsn, Ok(None)),
        DiskReply::Read { lsn, stored: Stored::Present(record), .. } => (lsn, Ok(Some(record))),
        // A corrupt record must not be reported as absent, or a majority read could miss a committed write.
        DiskReply::Read { lsn, stored: Stored::Lost, .. } => (lsn, Err(PeerRefusal::Lost)),
        // A retry's read also pins its operation.
        DiskReply::Applied { lsn, applied, .. } => (lsn, applied.into_record().map(Some).map_err(reason_for)),
        _ => return Err(UnexpectedReply),
    })
}

/// Handles a read that has the hash of the coordinator's record. The disk first compares only the hashes.
pub fn on_digest_read(from: NodeId, fetch: FetchUnlessEqual, env: &mut ReplicationEnv<'_>) {
    if let Err(reason) = check_read(fetch.digest, &fetch.key, &env.node) {
        return env.node.refuse(from, fetch.request, reason);
    }
    let compare =
        DiskRequest::Compare { records: [(fetch.key.clone(), fetch.known)].into(), verifies_values: false };
    env.node.ask_disk(DiskPurpose::Replica(ReplicaPurpose::FetchUnlessEqual(from, fetch)), compare);
}

/// Handles the disk's hash comparison for a digest read. If the hashes match, this node confirms the match
/// once its record is durable. If they differ, the request is handled again as a full read.
pub(super) fn on_fetch_compared(
    from: NodeId,
    FetchUnlessEqual { request, digest, key, known, wants_time }: FetchUnlessEqual,
    is_equal: bool,
    lsn: Lsn,
    env: &mut ReplicationEnv<'_>,
) {
    planted!(AnyRecordIsEqual => let is_equal = true);
    if !is_equal {
        return on_fetch(from, request, digest, &key, None, env);
    }
    planted!(DigestConfirmedBeforeDurable => let lsn = Lsn(0));
    confirm(from, request, Slot::of_key(&key), known, wants_time, lsn, env);
}

/// Replies that the local record has this hash, once it is durable.
fn confirm(
    to: NodeId,
    request: RequestId,
    slot: Slot,
    hash: RecordHash,
    wants_time: bool,
    lsn: Lsn,
    env: &mut ReplicationEnv<'_>,
) {
    let Reply { raised, committed, .. } = env.node.slots.reply(slot, None);
    let reply = EqualReply { hash, raised, committed, time: None };
    env.node.reply_when_durable(lsn, to, request, PendingReply::Equal { reply, wants_time });
}

/// Replies with the merged record of a register, in which a proposer can see this node's promise or vote. The
/// reply does not count as an acknowledgement of a plain write.
fn send_register(
    from: NodeId,
    request: RequestId,
    slot: Slot,
    lsn: Lsn,
    record: Record,
    env: &mut ReplicationEnv<'_>,
) {
    // The proposer compares node times when it gets the promises, so a vote need not carry one.
    let wants_time = !record.is_settled();
    let reply = env.node.slots.reply(slot, Some(record));
    env.node.reply_when_durable(lsn, from, request, PendingReply::Fetched { reply, wants_time });
}

/// Checks that this node can accept a record for the key, and advances its hybrid clock towards the record's
/// timestamps.
pub(super) fn admit_record(
    digest: SlotDigest,
    key: &Bytes,
    record: &Record,
    env: &mut ReplicationEnv<'_>,
) -> Result<(), PeerRefusal> {
    env.node.check_request(digest, key)?;
    if env.node.slots.status_of(key) == SlotStatus::Closed {
        return Err(PeerRefusal::Rebuilding);
    }
    env.observe(record);
    Ok(())
}

/// A read also needs a [readable](crate::local_node::LocalSlots::is_readable) slot.
fn check_read(digest: SlotDigest, key: &Bytes, node: &LocalNode<'_>) -> Result<(), PeerRefusal> {
    node.check_request(digest, key)?;
    if node.slots.is_readable(key) { Ok(()) } else { Err(PeerRefusal::Rebuilding) }
}

/// Checks that this replica, which has merged `sent` into `merged`, may count towards a quorum.
pub(super) fn check_ack(
    merged: &Record,
    sent: &Record,
    slot: Slot,
    node: &LocalNode<'_>,
) -> Result<(), PeerRefusal> {
    // A node that has lost data may have lost a promise, a pin, or the deletion of a counter.
    let is_readable = node.slots.statuses.status(slot) == SlotStatus::Readable;
    planted!(CorruptReplicaVotes if merged.is_register() => let is_readable = true);
    planted!(RebuildingReplicaAcknowledges if !merged.is_register() => let is_readable = true);
    if !is_readable {
        return Err(PeerRefusal::Rebuilding);
    }
    let missing = merged.pins_missing_from(sent);
    if missing.is_empty() { Ok(()) } else { Err(PeerRefusal::Unpinned(missing)) }
}

fn reason_for(refusal: Refusal) -> PeerRefusal {
    match refusal {
        Refusal::DiskFull { .. } | Refusal::OutOfInodes(_) => PeerRefusal::DiskFull,
        Refusal::Overloaded => PeerRefusal::Overloaded,
        Refusal::Collected => PeerRefusal::Collected,
        Refusal::TooManyPins => PeerRefusal::TooManyPins,
        Refusal::OtherState => PeerRefusal::OtherState,
        _ => PeerRefusal::Lost,
    }
}

#[cfg(test)]
mod tests;
