//! The new replica's side: confirms that this node has the records that a former replica is about to delete.

use starling_core::id::{NodeId, RequestId};
use starling_core::wire::ring::{OfferAnswer, OfferedRecord};
use starling_storage::op::{DiskReply, DiskRequest};

use crate::disk_tracker::{DiskPurpose, PendingReply, UnexpectedReply};
use crate::local_node::LocalNode;
use crate::slots::table::SlotStatus;

/// Handles a former replica's offer of leftover records by comparing their hashes with the local records.
pub fn on_offer(from: NodeId, request: RequestId, records: Vec<OfferedRecord>, node: &mut LocalNode<'_>) {
    let is_authoritative = |record: &OfferedRecord| {
        let is_closed = node.slots.status_of(&record.key) == SlotStatus::Closed;
        !is_closed && node.check_request(record.digest, &record.key).is_ok()
    };
    let is_authoritative = records.iter().map(is_authoritative).collect();
    let records = records.into_iter().map(|record| (record.key, record.hash)).collect();
    node.ask_disk(
        DiskPurpose::Offer { from, request, is_authoritative },
        DiskRequest::Compare { records, verifies_values: true },
    );
}

/// Handles the disk's comparison of offered records. The reply waits until the local records are durable,
/// because the former replica will then delete its copies.
pub fn on_compared(
    (from, request): (NodeId, RequestId),
    is_authoritative: &[bool],
    reply: DiskReply,
    node: &mut LocalNode<'_>,
) -> Result<(), UnexpectedReply> {
    let DiskReply::Compared { lsn, is_equal, .. } = reply else { return Err(UnexpectedReply) };
    let answer = |(is_authoritative, is_equal): (&bool, &bool)| match (is_authoritative, is_equal) {
        (false, _) => OfferAnswer::Unknown,
        (true, true) => OfferAnswer::Held,
        (true, false) => OfferAnswer::Lacking,
    };
    let answers = is_authoritative.iter().zip(&is_equal).map(answer).collect();
    node.reply_when_durable(lsn, from, request, PendingReply::Compared(answers));
    Ok(())
}
