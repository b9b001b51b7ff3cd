//! Read Repair: sends a merged record to the replicas that were missing some of it.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::{GcEpoch, NodeId, RequestId};

use crate::disk_tracker::DiskPurpose;
use crate::local_node::RecordAtEpoch;
use crate::replication::env::ReplicationEnv;

/// Read Repair: sends the merged record to a stale replica. No client waits for it, so it is skipped if the
/// repair budget is exhausted. Returns whether the record was sent.
pub(crate) fn repair(
    replica: NodeId,
    key: &Bytes,
    record: &Record,
    epoch: GcEpoch,
    env: &mut ReplicationEnv<'_>,
) -> bool {
    let bytes = key.len() as u64 + record.encoded_len();
    if !env.repair_budget.charge_read_repair(env.node.now.monotonic, bytes) {
        return false;
    }
    bring_up_to_date(replica, key, &RecordAtEpoch { record: record.clone(), epoch }, env);
    true
}

/// Sends the merged record to a stale replica without waiting for an acknowledgement.
pub(crate) fn bring_up_to_date(
    replica: NodeId,
    key: &Bytes,
    record: &RecordAtEpoch,
    env: &mut ReplicationEnv<'_>,
) {
    if replica == env.node.id {
        env.node.merge(DiskPurpose::Repair, key, record.clone());
    } else {
        // Request id 0 means that no acknowledgement is wanted.
        env.replicate(replica, RequestId::default(), env.node.actor, key, &record.record, record.epoch);
    }
}
