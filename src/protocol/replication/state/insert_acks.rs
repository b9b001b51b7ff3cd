//! The acknowledgements of bulk inserts that a replica has yet to send.

use std::collections::BTreeMap;

use starling_core::causality::Record;
use starling_core::id::{Actor, Lsn, NodeId, RequestId};
use starling_core::time::Timestamp;
use starling_core::wire::insert::InsertReply;

use crate::disk_tracker::{PendingReply, ReplicationWaiter};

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
    /// A number for the next batch.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Holds back the acknowledgement of a batch until `unmerged` of its records have been merged.
    pub(crate) fn add(
        &mut self,
        number: u64,
        (to, request): (NodeId, RequestId),
        actor: Actor,
        stored: Vec<Timestamp>,
        unmerged: usize,
    ) {
        self.by_number
            .insert(number, PendingAck { to, request, actor, stored, unmerged, lsn: Lsn::default() });
    }

    /// Records the disk's result for the record at index `place` of a batch. After the last record, returns
    /// the acknowledgement and the log position that must be durable before it is sent.
    pub fn on_merged(
        &mut self,
        number: u64,
        place: usize,
        lsn: Lsn,
        acknowledged: Option<Record>,
    ) -> Option<(Lsn, ReplicationWaiter)> {
        let ack = self.by_number.get_mut(&number)?;
        if let Some(record) = acknowledged {
            ack.stored[place] = record.context().get(ack.actor);
            ack.lsn = ack.lsn.max(lsn);
        }
        ack.unmerged -= 1;
        if ack.unmerged > 0 {
            return None;
        }
        let PendingAck { to, request, stored, lsn, .. } = self.by_number.remove(&number)?;
        Some((lsn, ReplicationWaiter::Reply(to, request, PendingReply::Insert(InsertReply::Stored(stored)))))
    }
}
