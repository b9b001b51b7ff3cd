//! An owner's side of a [bulk insert](super).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::env::ReplicationEnv;
use super::super::replica::{admit_record, check_request};
use crate::protocol::causality::{Applied, RecordHash};
use crate::protocol::disk_tracker::{DiskPurpose, SyncWaiter};
use crate::protocol::id::{Actor, NodeId, RequestId};
use crate::protocol::local_node::RecordAtEpoch;
use crate::protocol::ring::view::SlotDigest;
use crate::protocol::storage::op::{DiskRequest, Lsn};
use crate::protocol::time::Timestamp;
use crate::protocol::wire::insert::{InsertMessage, InsertReply, InsertedRecord};
use crate::protocol::wire::peer::PeerMessage;

/// The acknowledgements that wait until the own disk has merged all records of their messages.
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
    /// The newest log entry that a merged record rests on.
    lsn: Lsn,
}

impl PendingAcks {
    /// The own disk has merged the record at this place of a message, or refused to. After the last one, returns what is to be
    /// sent once the log is synced up to the position.
    pub fn on_merged(
        &mut self,
        number: u64,
        place: usize,
        lsn: Lsn,
        applied: &Applied,
    ) -> Option<(Lsn, SyncWaiter)> {
        let ack = self.by_number.get_mut(&number)?;
        // A register takes no plain write.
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

/// A coordinator, which may be this node, asks which keys have no record here.
pub fn on_probe(
    from: NodeId,
    request: RequestId,
    keys: Vec<(SlotDigest, Bytes)>,
    env: &mut ReplicationEnv<'_>,
) {
    let votes = |(digest, key): &(SlotDigest, Bytes)| {
        env.node.slots.votes_for(key) && check_request(*digest, key, &env.node).is_ok()
    };
    let votes = keys.iter().map(votes).collect();
    let records = keys.into_iter().map(|(_, key)| (key, RecordHash::ABSENT)).collect();
    env.node.ask_disk(DiskPurpose::Probe { from, request, votes }, DiskRequest::Compare { records });
}

/// The answer to a probe, from what the own disk has found.
#[must_use]
pub fn probed(to: NodeId, request: RequestId, votes: &[bool], is_absent: &[bool]) -> SyncWaiter {
    let is_absent = votes.iter().zip(is_absent).map(|(votes, is_absent)| *votes && *is_absent);
    SyncWaiter::Insert { to, request, reply: InsertReply::Absent(is_absent.collect()) }
}

/// A coordinator sent records: merges those that it would take one by one.
pub fn on_replicate(
    from: NodeId,
    request: RequestId,
    actor: Actor,
    records: Vec<InsertedRecord>,
    env: &mut ReplicationEnv<'_>,
) {
    env.insert_acks.last_number += 1;
    let (number, stored) = (env.insert_acks.last_number, vec![Timestamp::default(); records.len()]);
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
    env.insert_acks.by_number.insert(number, ack);
}

/// Sends a reply whose grounds are durable.
pub fn send(to: NodeId, request: RequestId, reply: InsertReply, env: &mut ReplicationEnv<'_>) {
    let progress = env.node.log_progress;
    env.node.send(to, PeerMessage::Insert(InsertMessage::Reply { request, progress, reply }));
}
