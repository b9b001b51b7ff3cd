//! The replica's side of a [bulk insert](super).

use bytes::Bytes;
use starling_core::causality::{Applied, Record, RecordHash};
use starling_core::id::{Actor, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::time::Timestamp;
use starling_core::wire::insert::{InsertReply, InsertedRecord};
use starling_storage::op::DiskRequest;

use crate::disk_tracker::{DiskPurpose, PendingReply, ReplicaPurpose};
use crate::local_node::{LocalNode, RecordAtEpoch};
use crate::replication::env::ReplicationEnv;
use crate::replication::replica::{admit_record, check_ack};

/// Handles a probe, which asks which of the keys are absent here. The coordinator may be this node.
pub fn on_probe(
    from: NodeId,
    request: RequestId,
    keys: Vec<(SlotDigest, Bytes)>,
    env: &mut ReplicationEnv<'_>,
) {
    let is_readable = |(digest, key): &(SlotDigest, Bytes)| {
        env.node.slots.is_readable(key) && env.node.check_request(*digest, key).is_ok()
    };
    let is_readable = keys.iter().map(is_readable).collect();
    let records = keys.into_iter().map(|(_, key)| (key, RecordHash::ABSENT)).collect();
    env.node.ask_disk(
        DiskPurpose::Replica(ReplicaPurpose::Probe { from, request, is_readable }),
        DiskRequest::Compare { records, verifies_values: false },
    );
}

/// Builds the reply to a probe from the disk's result. A key counts as absent only if this node serves reads for
/// its slot, and has neither a value nor a tombstone.
#[must_use]
pub fn probed(is_readable: &[bool], is_absent: &[bool]) -> PendingReply {
    let is_absent =
        is_readable.iter().zip(is_absent).map(|(is_readable, is_absent)| *is_readable && *is_absent);
    PendingReply::Insert(InsertReply::Absent(is_absent.collect()))
}

/// Merges a batch of records from a coordinator. Each record passes the same checks as a single write. The
/// acknowledgement has a zero timestamp for each record that was refused.
pub fn on_replicate(
    from: NodeId,
    request: RequestId,
    actor: Actor,
    records: Vec<InsertedRecord>,
    env: &mut ReplicationEnv<'_>,
) {
    let (number, stored) = (env.writes.insert_acks.next_number(), vec![Timestamp::default(); records.len()]);
    let mut unmerged = 0;
    for (place, InsertedRecord { digest, epoch, key, record }) in records.into_iter().enumerate() {
        if admit_record(digest, &key, &record, env).is_ok() {
            let purpose =
                DiskPurpose::Replica(ReplicaPurpose::Insert { number, place, sent: record.clone() });
            env.node.merge(purpose, &key, RecordAtEpoch { record, epoch });
            unmerged += 1;
        }
    }
    if unmerged == 0 {
        return env.node.reply(from, request, PendingReply::Insert(InsertReply::Stored(stored)));
    }
    env.writes.insert_acks.add(number, (from, request), actor, stored, unmerged);
}

/// Returns the result of merging `sent`, if this replica may acknowledge it. The rules are those of a single write.
#[must_use]
pub fn acknowledged(applied: Applied, sent: &Record, slot: Slot, node: &LocalNode<'_>) -> Option<Record> {
    applied
        .into_record()
        .ok()
        .filter(|merged| !merged.is_register() && check_ack(merged, sent, slot, node).is_ok())
}
