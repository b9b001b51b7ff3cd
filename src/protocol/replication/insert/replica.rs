//! The replica's side of a [bulk insert](super).

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::{Applied, RecordHash};
use starling_core::id::{Actor, Lsn, NodeId, RequestId};
use starling_core::ring::view::SlotDigest;
use starling_core::time::Timestamp;
use starling_core::wire::insert::{InsertMessage, InsertReply, InsertedRecord};
use starling_core::wire::peer::PeerMessage;

use super::super::env::ReplicationEnv;
use super::super::replica::{admit_record, check_request};
use crate::disk_tracker::{DiskPurpose, SyncWaiter};
use crate::local_node::RecordAtEpoch;
use crate::storage::op::DiskRequest;

/// Acknowledgements that are waiting for the local disk to merge all the records in their batch.
#[derive(Debug, Default)]
pub struct PendingAcks {
    last_number: u64,
    by_number: BTreeMap<u64, PendingAck>,
}

#[derive(Debug)]
struct PendingAck {
    to: NodeId,
    request: RequestId,
    actor: Actor,
    stored: Vec<Timestamp>,
    unmerged: usize,
    /// The highest log position that any of the merged records depends on.
    lsn: Lsn,
}

impl PendingAcks {
    /// Records the disk's result for the record at index `place` of a batch. After the last record, returns
    /// the acknowledgement and the log position that must be durable before it is sent.
    pub fn on_merged(
        &mut self,
        number: u64,
        place: usize,
        lsn: Lsn,
        applied: &Applied,
    ) -> Option<(Lsn, SyncWaiter)> {
        let ack = self.by_number.get_mut(&number)?;
        // A register never acknowledges a plain write.
        if let Applied::Changed { record, .. } | Applied::Unchanged { record } = applied
            && !record.is_register()
        {
            ack.stored[place] = record.context().get(ack.actor);
            ack.lsn = ack.lsn.max(lsn);
        }
        ack.unmerged -= 1;
        if ack.unmerged > 0 {
            return None;
        }
        let PendingAck { to, request, stored, lsn, .. } = self.by_number.remove(&number)?;
        Some((lsn, SyncWaiter::Insert { to, request, reply: InsertReply::Stored(stored) }))
    }
}

/// Handles a probe, which asks which of the keys are absent here. The coordinator may be this node.
pub fn on_probe(
    from: NodeId,
    request: RequestId,
    keys: Vec<(SlotDigest, Bytes)>,
    env: &mut ReplicationEnv<'_>,
) {
    let is_readable = |(digest, key): &(SlotDigest, Bytes)| {
        env.node.slots.is_readable(key) && check_request(*digest, key, &env.node).is_ok()
    };
    let is_readable = keys.iter().map(is_readable).collect();
    let records = keys.into_iter().map(|(_, key)| (key, RecordHash::ABSENT)).collect();
    env.node.ask_disk(
        DiskPurpose::Probe { from, request, is_readable },
        DiskRequest::Compare { records, verifies_values: false },
    );
}

/// Builds the reply to a probe from the disk's result. A key counts as absent only if this node serves reads for
/// its slot, and has neither a value nor a tombstone.
#[must_use]
pub fn probed(to: NodeId, request: RequestId, is_readable: &[bool], is_absent: &[bool]) -> SyncWaiter {
    let is_absent =
        is_readable.iter().zip(is_absent).map(|(is_readable, is_absent)| *is_readable && *is_absent);
    SyncWaiter::Insert { to, request, reply: InsertReply::Absent(is_absent.collect()) }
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
    env.writes.insert_acks.last_number += 1;
    let (number, stored) = (env.writes.insert_acks.last_number, vec![Timestamp::default(); records.len()]);
    let mut unmerged = 0;
    for (place, InsertedRecord { digest, epoch, key, record }) in records.into_iter().enumerate() {
        if admit_record(digest, &key, &record, env).is_ok() {
            env.node.merge(DiskPurpose::Insert { number, place }, &key, RecordAtEpoch { record, epoch });
            unmerged += 1;
        }
    }
    if unmerged == 0 {
        return send(from, request, InsertReply::Stored(stored), env);
    }
    let ack = PendingAck { to: from, request, actor, stored, unmerged, lsn: Lsn::default() };
    env.writes.insert_acks.by_number.insert(number, ack);
}

/// Sends a reply. The data that it depends on must already be durable.
pub fn send(to: NodeId, request: RequestId, reply: InsertReply, env: &mut ReplicationEnv<'_>) {
    let progress = env.node.log_progress;
    env.node.send(to, PeerMessage::Insert(InsertMessage::Reply { request, progress, reply }));
}
