//! Read Repair: sends a merged record to the replicas that were missing some of it.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::wire::peer::Purpose;

use crate::disk_tracker::DiskPurpose;
use crate::local_node::RecordAtEpoch;
use crate::replication::env::ReplicationEnv;

/// Repairs one of the replicas that have `replied`. No client waits for that, so if the repair budget is exhausted, it
/// is left to an anti-entropy session with the stale replica, or with another one if this node is stale.
pub(crate) fn repair(
    stale: NodeId,
    key: &Bytes,
    (record, epoch): (&Record, GcEpoch),
    replied: &[NodeId],
    env: &mut ReplicationEnv<'_>,
) {
    let (own, bytes) = (env.node.id, key.len() as u64 + record.encoded_len());
    if env.repair_budget.charge_read_repair(env.node.now.monotonic, bytes) {
        bring_up_to_date(stale, key, &RecordAtEpoch { record: record.clone(), epoch }, env);
    } else if let Some(peer) = [stale].iter().chain(replied).find(|replica| **replica != own) {
        env.node.report_missed_write(*peer, key);
    }
}

/// Sends the merged record to a stale replica without waiting for an acknowledgement.
pub(crate) fn bring_up_to_date(
    replica: NodeId,
    key: &Bytes,
    record: &RecordAtEpoch,
    env: &mut ReplicationEnv<'_>,
) {
    if replica == env.node.id {
        env.node.merge(DiskPurpose::Unawaited, key, record.clone());
    } else {
        // Request id 0 means that no acknowledgement is wanted.
        env.replicate(
            replica,
            RequestId::default(),
            env.node.actor,
            key,
            (&record.record, record.epoch),
            Purpose::Copy,
        );
    }
}
