//! Tracks disk requests in flight, and the work that is waiting for the log to be synced.
//!
//! Most disk work completes in two steps. The disk first replies with a result, which goes to the
//! component that the request's [`DiskPurpose`] names. If the result must be durable before anyone sees it, the
//! component then registers a [`SyncWaiter`], which is released when the log has been synced far enough.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_core::causality::{Record, RecordHash};
use starling_core::id::{Actor, GcEpoch, Lsn, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::view::SlotDigest;
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::digest_read::FetchUnlessEqual;
use starling_core::wire::insert::InsertReply;
use starling_core::wire::keys::KeyPage;
use starling_core::wire::peer::Purpose;
use starling_core::wire::ring::OfferAnswer;
use starling_storage::op::{DiskReply, DiskRequest, HashedRecord, MetaEntry, Ticket};

use crate::output::Output;

/// Why a disk request was made. Determines which component receives the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskPurpose {
    /// A local write for an operation that this node coordinates.
    Operation(RequestId),
    /// A local read for an operation that this node coordinates, with the key's slot.
    OwnRead(RequestId, Slot),
    Replica(ReplicaPurpose),
    Hints(HintPurpose),
    /// A step of the [handover](crate::repair::handover)'s scan, with its number.
    Scan(u64),
    /// A former replica asked whether this node already has some of its leftover records.
    Offer {
        from: NodeId,
        request: RequestId,
        /// For each record, whether this node can give a definite answer. If not, it replies `Unknown`.
        is_authoritative: Vec<bool>,
    },
    /// An anti-entropy request, with the caller's token.
    AntiEntropy(u64),
    /// A tombstone GC request, with the caller's token.
    Gc(u64),
    /// Drops the corrupt records of a slot, so that the slot can be rebuilt.
    DropCorrupt(Slot),
    /// Writes metadata; see [`DiskTracker::persist`]. Boxed, because a waiter is much larger than a purpose.
    Persist(Box<SyncWaiter>),
    /// A write that nothing waits for: a repair of the local replica, or [metadata](DiskTracker::write_meta).
    Unawaited,
}

/// The request that a replica is serving.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaPurpose {
    /// A coordinator sent a record to merge.
    Replicate(PendingReplicate),
    /// A coordinator asked for the record of a key in `slot`.
    Fetch { from: NodeId, request: RequestId, slot: Slot },
    /// A digest read: a coordinator asked for a record, unless it matches the coordinator's hash.
    FetchUnlessEqual(NodeId, FetchUnlessEqual),
    /// A client's direct read.
    DirectRead(PendingDirectRead),
    /// The coordinator of a bulk insert, which may be this node, asks which keys are absent.
    Probe {
        from: NodeId,
        request: RequestId,
        /// For each key, whether this node's reply counts towards the quorum.
        is_readable: Vec<bool>,
    },
    /// A record of a bulk insert that another node coordinates.
    Insert {
        /// Identifies the [pending acknowledgement](crate::replication::state::WriteState::insert_acks).
        number: u64,
        /// The record's index in its message.
        place: usize,
        sent: Record,
    },
    /// A coordinator, which may be this node, is listing keys. `gaps` were unreadable when the read began.
    ListKeys { from: NodeId, request: RequestId, digest: SlotDigest, gaps: SlotSet },
    /// A coordinator, which may be this node, is reading the change history for a watch.
    History { from: NodeId, request: RequestId },
}

/// The reason for a hint holder's disk request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HintPurpose {
    Store(PendingHint),
    /// Reads a hint in order to replay it.
    Read,
    /// Removes the hint for this key, which all replicas have acknowledged.
    Remove(Bytes),
}

/// The disk's reply is not of the kind that its request calls for, or matches no request. Either is a bug.
#[derive(Debug)]
pub struct UnexpectedReply;

/// A coordinator's hint that the disk is merging.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingHint {
    pub from: NodeId,
    pub request: RequestId,
    /// The replica that the hint is for.
    pub target: NodeId,
    pub key: Bytes,
    /// The bytes that the [hint store](crate::repair::hints::store::HintStore) has reserved for the hint.
    pub bytes: u64,
}

/// A coordinator's record that the disk is merging.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingReplicate {
    pub from: NodeId,
    pub request: RequestId,
    /// The acknowledgement has the context's entry for this actor.
    pub actor: Actor,
    pub key: Bytes,
    pub purpose: Purpose,
    pub record: Record,
}

/// A replica's reply to a read: the record, and the slot's GC epochs at the time of the read. A GC epoch
/// numbers a round in which the replicas of a slot remove its tombstones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// The record; `None` if the key is absent.
    pub record: Option<Record>,
    /// The latest GC round that the replica has agreed to.
    pub raised: GcEpoch,
    /// The latest GC round that the replica has completed.
    pub committed: GcEpoch,
    /// The node time of another replica, if it knows it.
    pub time: Option<WallTime>,
}

/// A [`Reply`] that carries only a hash, because the coordinator already has the same record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EqualReply {
    pub hash: RecordHash,
    /// As in [`Reply`].
    pub raised: GcEpoch,
    /// As in [`Reply`].
    pub committed: GcEpoch,
    /// As in [`Reply`].
    pub time: Option<WallTime>,
}

/// A key of a [direct read](crate::replication::reads::direct_read) in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingDirectRead {
    /// Identifies the [vector](crate::replication::state::ReadState::vectors).
    pub vector: u64,
    /// The key's index in its vector.
    pub place: usize,
    pub key: Bytes,
    pub slot: Slot,
    /// The hash of the slot's configuration when the request arrived.
    pub digest: SlotDigest,
}

/// A reply to a peer that is held back until its contents are durable. Each variant becomes the message of that
/// name. If `wants_time` is set, the message includes the node time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PendingReply {
    Stored {
        /// The merged record's context entry for the actor named in the request.
        entry: Timestamp,
        wants_time: bool,
    },
    Fetched {
        reply: Reply,
        wants_time: bool,
    },
    Equal {
        reply: EqualReply,
        wants_time: bool,
    },
    Hinted,
    Compared(Vec<OfferAnswer>),
    Insert(InsertReply),
    KeyPage(KeyPage),
}

/// Work to resume once the log is synced up to a given position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncWaiter {
    Replication(ReplicationWaiter),
    /// A reply to [`DiskRequest::ReadMany`] is held back, because it has a register's state that is not durable.
    Records(Box<DiskReply>),
    /// The node may use its new incarnation and actor, at startup or when it replaces its actor.
    Start(Actor),
    /// Resumes membership, with its token.
    Membership(u64),
    /// Resumes tombstone GC; see [`DiskPurpose::Gc`].
    Gc(u64),
    /// Resumes the consensus on ring versions, with its token.
    Ring(u64),
    /// This node has done its part in a ring change. The number comes from
    /// [`Synchronisation::finish`](crate::ring_change::Synchronisation::finish).
    Synchronised(u64),
    /// Recovery waits for the removal of a slot's corrupt records; see [`DiskPurpose::DropCorrupt`].
    CorruptDropped(Slot),
    /// Recovery waits for the [slot table](crate::slots::table::SlotTable).
    SlotTable,
    /// The hint for this key was removed at this position.
    RemoveHint(Bytes, Lsn),
}

/// The part of a read or write that is waiting for the log to be synced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationWaiter {
    /// An operation that this node coordinates is waiting for its local write.
    OwnWrite(RequestId),
    /// An operation that this node coordinates is waiting for the record that it read locally.
    OwnRead(RequestId, Reply),
    /// A request's sender is waiting for this reply. For a listing or a bulk insert, that may be this node.
    Reply(NodeId, RequestId, PendingReply),
    /// A direct read is waiting for the record that it read.
    DirectRead(PendingDirectRead, HashedRecord),
    /// An operation sends a hint to a fallback node once that node is durably on the slot's
    /// [hint-holder list](crate::repair::hints::holders::HintHolders).
    AddHintHolder(Slot, NodeId, RequestId),
}

impl From<ReplicationWaiter> for SyncWaiter {
    fn from(waiter: ReplicationWaiter) -> SyncWaiter {
        SyncWaiter::Replication(waiter)
    }
}

/// Disk requests in flight, and waiters for log positions that are not yet synced. The last synced position
/// is the High-Water Mark (*Patterns of Distributed Systems*).
#[derive(Debug, Default)]
pub struct DiskTracker {
    last_ticket: u64,
    /// In ticket order. The disk mostly replies in the same order, so a lookup hits one of the first entries.
    requests: VecDeque<(Ticket, DiskPurpose)>,
    /// In arrival order. A sync usually releases half of the waiters, so sorting them by position is not
    /// worthwhile.
    waiters: Vec<(Lsn, SyncWaiter)>,
    /// The log is synced up to here.
    durable: Lsn,
}

impl DiskTracker {
    /// Appends a disk request to the outputs and remembers its purpose.
    pub fn ask(&mut self, purpose: DiskPurpose, request: DiskRequest, out: &mut Vec<Output>) {
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.requests.push_back((ticket, purpose));
        out.push(Output::Disk { ticket, request });
    }

    /// Writes metadata entries atomically. `then` is resumed once they are durable.
    pub fn persist(&mut self, entries: Vec<MetaEntry>, then: SyncWaiter, out: &mut Vec<Output>) {
        self.ask(DiskPurpose::Persist(Box::new(then)), DiskRequest::Meta { entries }, out);
    }

    /// Writes metadata entries, if there are any, without waiting for them. The log preserves the order of
    /// requests, so they become durable no later than any write that follows.
    pub fn write_meta(&mut self, entries: Vec<MetaEntry>, out: &mut Vec<Output>) {
        if !entries.is_empty() {
            self.ask(DiskPurpose::Unawaited, DiskRequest::Meta { entries }, out);
        }
    }

    /// Removes the request that `reply` completes and returns its purpose; `None` if there is no such request.
    pub fn take_purpose_of(&mut self, reply: &DiskReply) -> Option<DiskPurpose> {
        match reply {
            DiskReply::Applied { ticket, .. }
            | DiskReply::Read { ticket, .. }
            | DiskReply::ReadHash { ticket, .. }
            | DiskReply::ReadMany { ticket, .. }
            | DiskReply::Removed { ticket, .. }
            | DiskReply::Compared { ticket, .. }
            | DiskReply::Sums { ticket, .. }
            | DiskReply::Listed { ticket, .. }
            | DiskReply::DueListed { ticket, .. }
            | DiskReply::KeysListed { ticket, .. }
            | DiskReply::History { ticket, .. }
            | DiskReply::MetaApplied { ticket, .. }
            | DiskReply::CorruptDropped { ticket, .. } => self.take_purpose(*ticket),
            DiskReply::CorruptionFound { .. } | DiskReply::Durable { .. } => None,
        }
    }

    pub fn take_purpose(&mut self, ticket: Ticket) -> Option<DiskPurpose> {
        let at = self.requests.iter().position(|(known, _)| *known == ticket)?;
        self.requests.remove(at).map(|(_, purpose)| purpose)
    }

    #[must_use]
    pub fn is_durable(&self, lsn: Lsn) -> bool {
        lsn <= self.durable
    }

    /// Returns the waiter immediately if the log is already synced up to `lsn`. Otherwise keeps it until
    /// [`synced`](DiskTracker::synced) releases it.
    pub fn wait<W: Into<SyncWaiter>>(&mut self, lsn: Lsn, waiter: W) -> Option<W> {
        if self.is_durable(lsn) {
            return Some(waiter);
        }
        self.waiters.push((lsn, waiter.into()));
        None
    }

    /// Records that the log is synced up to `through`, and returns the waiters that this releases, in arrival
    /// order.
    pub fn synced(&mut self, through: Lsn) -> Vec<SyncWaiter> {
        self.durable = self.durable.max(through);
        self.waiters.extract_if(.., |(lsn, _)| *lsn <= through).map(|(_, waiter)| waiter).collect()
    }

    /// The number of requests in flight plus the number of waiters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.requests.len() + self.waiters.len()
    }

    /// Whether nothing is waiting for the disk.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purpose_of_a_ticket_is_returned_only_once() {
        let (mut tracker, mut out) = (DiskTracker::default(), Vec::new());
        let request = || DiskRequest::Meta { entries: Vec::new() };
        tracker.ask(DiskPurpose::Unawaited, request(), &mut out);
        tracker.ask(DiskPurpose::Gc(7), request(), &mut out);
        assert_eq!(tracker.take_purpose(Ticket(2)), Some(DiskPurpose::Gc(7)));
        assert_eq!(tracker.take_purpose(Ticket(2)), None);
        assert_eq!(tracker.take_purpose(Ticket(3)), None);
        assert_eq!((tracker.len(), tracker.take_purpose(Ticket(1))), (1, Some(DiskPurpose::Unawaited)));
        assert!(tracker.is_empty());
    }

    #[test]
    fn waiter_is_released_by_the_sync_that_covers_its_position() {
        let mut tracker = DiskTracker::default();
        assert_eq!(tracker.wait(Lsn(0), SyncWaiter::Membership(0)), Some(SyncWaiter::Membership(0)));
        assert_eq!(tracker.wait(Lsn(3), SyncWaiter::Membership(3)), None);
        assert_eq!(tracker.wait(Lsn(1), SyncWaiter::Membership(1)), None);
        assert_eq!(tracker.wait(Lsn(2), SyncWaiter::Membership(2)), None);
        assert_eq!(tracker.synced(Lsn(2)), [SyncWaiter::Membership(1), SyncWaiter::Membership(2)]);
        assert_eq!(tracker.wait(Lsn(2), SyncWaiter::Membership(4)), Some(SyncWaiter::Membership(4)));
        assert_eq!((tracker.synced(Lsn(2)), tracker.is_empty()), (vec![], false));
        assert_eq!(tracker.synced(Lsn(9)), [SyncWaiter::Membership(3)]);
    }
}
