//! Matches disk replies to the purposes of their requests, and syncs of the log to the answers that wait for them.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::protocol::causality::{Dot, Record, RecordHash};
use crate::protocol::id::{Actor, NodeId, ReapEpoch, RequestId, SessionId};
use crate::protocol::output::Output;
use crate::protocol::ring::slot::Slot;
use crate::protocol::ring::view::SlotDigest;
use crate::protocol::storage::op::{DiskRequest, HashedRecord, KeyPage, Lsn, Ticket};
use crate::protocol::time::Timestamp;
use crate::protocol::wire::digest_read::FetchUnlessEqual;
use crate::protocol::wire::insert::InsertReply;
use crate::protocol::wire::ring::OfferAnswer;

/// Why a disk request was made, which decides who gets the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskPurpose {
    /// An operation that this node coordinates changes the own store.
    Operation(RequestId),
    /// An operation that this node coordinates reads the own store. The slot is that of the key.
    OwnRead(RequestId, Slot),
    /// A coordinator sent a record to merge.
    Replicate {
        /// The coordinator.
        from: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// The actor whose entry in the merged record the acknowledgement states.
        actor: Actor,
        /// The slot of the key.
        slot: Slot,
        /// The subtotal of that actor, if the record is a counter to which it adds.
        subtotal: Option<Dot>,
    },
    /// A coordinator asked for a record.
    Fetch {
        /// The coordinator.
        from: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// The slot of the key.
        slot: Slot,
    },
    /// A coordinator asked for a record, unless it is the one that it has.
    FetchUnlessEqual(NodeId, FetchUnlessEqual),
    /// A client reads directly.
    DirectRead(PendingDirectRead),
    /// A former owner of slots has offered records of them.
    Offer {
        /// The former owner.
        from: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// For each record, whether this node can say if it has it.
        can_say: Vec<bool>,
    },
    /// The coordinator of a bulk insert, which may be this node, asks which keys are absent.
    Probe {
        /// The coordinator.
        from: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// For each key, whether this node's answer counts.
        votes: Vec<bool>,
    },
    /// A record of a bulk insert that another node coordinates.
    Insert {
        /// Of the [pending acknowledgement](crate::protocol::replication::insert::replica::PendingAcks).
        number: u64,
        /// Of the record in its message.
        place: usize,
    },
    /// A coordinator, perhaps this node, lists keys.
    ListKeys {
        /// The coordinator.
        from: NodeId,
        /// Its number for the request.
        request: RequestId,
    },
    /// A coordinator, perhaps this node, reads the history of changes.
    History {
        /// The coordinator.
        from: NodeId,
        /// Its number for the request.
        request: RequestId,
    },
    /// Read repair merges a record into this node's own replica. Nothing waits for it.
    Repair,
    /// Anti-entropy made the request, and identifies it by this token.
    Exchange(u64),
    /// The incarnation and the actor are written: at the start of the node, or when it replaces its actor.
    Start(Actor),
    /// The membership made the request, and identifies it by this token.
    Membership(u64),
    /// The reaper made the request, and identifies it by this token.
    Reap(u64),
    /// The agreement about versions of the ring made the request, and identifies it by this token.
    Ring(u64),
    /// It is written which gained slots are synchronised. The number is that of
    /// [`Synchronisation::finish`](crate::protocol::ring_change::Synchronisation::finish).
    Synchronised(u64),
    /// The [slot table](crate::protocol::slots::table::SlotTable) is written.
    SlotTable,
    /// The unreadable records of a damaged slot are dropped, so that the slot can be refilled.
    Mend(Slot),
    /// A node is added to the durable [register of hint holders](crate::protocol::hints::holders::HintHolders) of a
    /// slot. The operation sends it the hint afterwards.
    Register(Slot, NodeId, RequestId),
    /// Nodes are removed from the register of hint holders; or, after the register was lost with the disk, members
    /// are added to it as suspects; or other state changes that nothing waits for.
    RemoveHintHolders,
    /// A coordinator sent a hint to keep for an owner.
    Hint {
        /// The coordinator.
        from: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// The owner that the hint is for.
        target: NodeId,
        /// The key.
        key: Bytes,
        /// The bytes that the [hint store](crate::protocol::hints::store::HintStore) has reserved for the hint.
        bytes: u64,
    },
    /// The reap epoch of a hint is written. Nothing waits for it, since the hint itself follows in the log.
    HintEpoch,
    /// Slots that this node does not own are listed, to find the hints that it stored in earlier starts.
    HintScan,
    /// A hint is read, to be sent to the owners.
    ReadHint(Bytes),
    /// A hint that all owners have is removed.
    RemoveHint(Bytes),
}

/// What a replica holds of a key, and the reap epochs of its slot when that was read. A reap epoch is the number of a
/// round of reaping, in which the owners of a slot remove its tombstones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// The record; `None` if the key is absent.
    pub record: Option<Record>,
    /// The newest round of reaping that the replica has agreed to.
    pub raised: ReapEpoch,
    /// The newest round of reaping that the replica has executed.
    pub committed: ReapEpoch,
}

/// A [`Reply`] with the hash of a record that the coordinator has, in place of the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EqualReply {
    /// The hash.
    pub hash: RecordHash,
    /// As in [`Reply`].
    pub raised: ReapEpoch,
    /// As in [`Reply`].
    pub committed: ReapEpoch,
}

/// A request of a [direct read](crate::protocol::replication::direct_read) that is not answered yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingDirectRead {
    /// The client's connection.
    pub session: SessionId,
    /// The client's number for the request.
    pub id: u64,
    /// The key.
    pub key: Bytes,
    /// Its slot.
    pub slot: Slot,
    /// The digest of the slot when the request came.
    pub digest: SlotDigest,
    /// Whether the client has asked for the values.
    pub wants_values: bool,
}

/// What is done once the log is synced up to some position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncWaiter {
    /// An operation that this node coordinates waits until its change of the own store is durable.
    OwnWrite(RequestId),
    /// An operation that this node coordinates waits until the record that it read from the own store is durable.
    OwnRead(RequestId, Reply),
    /// A coordinator waits for a `Stored`.
    Stored {
        /// The coordinator.
        to: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// The timestamp up to which the merged record covers the writes of the actor that the request named.
        entry: Timestamp,
    },
    /// A coordinator waits for a `Fetched`.
    Fetched {
        /// The coordinator.
        to: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// The answer.
        reply: Reply,
    },
    /// A coordinator waits for an `Equal`.
    Equal {
        /// The coordinator.
        to: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// The answer.
        reply: EqualReply,
    },
    /// A client that reads directly waits until the record that was read is durable.
    DirectRead(PendingDirectRead, HashedRecord),
    /// A former owner waits for a `Compared`.
    Compared {
        /// The former owner.
        to: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// The answers.
        answers: Vec<OfferAnswer>,
    },
    /// The coordinator of a bulk insert, which may be this node, is to be answered.
    Insert {
        /// The coordinator.
        to: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// The answer.
        reply: InsertReply,
    },
    /// A coordinator, perhaps this node, waits for a page of keys.
    KeyPage {
        /// The coordinator.
        to: NodeId,
        /// Its number for the request.
        request: RequestId,
        /// The page.
        page: KeyPage,
    },
    /// The node may use its new incarnation and actor; see [`DiskPurpose::Start`].
    Start(Actor),
    /// The membership waits; see [`DiskPurpose::Membership`].
    Membership(u64),
    /// The reaper waits; see [`DiskPurpose::Reap`].
    Reap(u64),
    /// The agreement about versions of the ring waits; see [`DiskPurpose::Ring`].
    Ring(u64),
    /// This node has done its part in a ring change; see [`DiskPurpose::Synchronised`].
    Synchronised(u64),
    /// The recovery waits until the unreadable records of a slot are dropped durably; see [`DiskPurpose::Mend`].
    Mended(Slot),
    /// The recovery waits for the slot table; see [`DiskPurpose::SlotTable`].
    SlotTable,
    /// An operation waits for the register of hint holders; see [`DiskPurpose::Register`].
    Register(Slot, NodeId, RequestId),
    /// A coordinator waits for a `Hinted`.
    Hinted {
        /// The coordinator.
        to: NodeId,
        /// Its number for the request.
        request: RequestId,
    },
    /// A hint was removed; see [`DiskPurpose::RemoveHint`].
    RemoveHint(Bytes),
}

/// The disk requests without a reply, and the waiters for log positions that are not synced yet. The last synced
/// position is the High-Water Mark (*Patterns of Distributed Systems*).
#[derive(Debug, Default)]
pub struct DiskTracker {
    last_ticket: u64,
    /// In the order of the tickets, which is the order of the replies too: the one that is looked for is usually the
    /// first.
    requests: VecDeque<(Ticket, DiskPurpose)>,
    /// In the order of arrival. Each sync usually releases half of them, so sorting them would not pay.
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

    /// Removes the request with this ticket and returns its purpose; `None` if there is no such request.
    pub fn take_purpose(&mut self, ticket: Ticket) -> Option<DiskPurpose> {
        let at = self.requests.iter().position(|(known, _)| *known == ticket)?;
        self.requests.remove(at).map(|(_, purpose)| purpose)
    }

    /// Returns the waiter if the log is synced up to `lsn`. Otherwise keeps it for [`synced`](DiskTracker::synced).
    pub fn wait(&mut self, lsn: Lsn, waiter: SyncWaiter) -> Option<SyncWaiter> {
        if lsn <= self.durable {
            return Some(waiter);
        }
        self.waiters.push((lsn, waiter));
        None
    }

    /// The log is synced up to `through`. Removes and returns the waiters for positions up to there, in the order of
    /// arrival.
    pub fn synced(&mut self, through: Lsn) -> Vec<SyncWaiter> {
        self.durable = self.durable.max(through);
        self.waiters.extract_if(.., |(lsn, _)| *lsn <= through).map(|(_, waiter)| waiter).collect()
    }

    /// The number of requests without a reply and of waiters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.requests.len() + self.waiters.len()
    }

    /// Whether there are neither requests without a reply nor waiters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purpose_of_a_ticket_is_given_back_once() {
        let (mut tracker, mut out) = (DiskTracker::default(), Vec::new());
        let request = || DiskRequest::Meta { entries: Vec::new() };
        tracker.ask(DiskPurpose::Repair, request(), &mut out);
        tracker.ask(DiskPurpose::Membership(7), request(), &mut out);
        assert_eq!(tracker.take_purpose(Ticket(2)), Some(DiskPurpose::Membership(7)));
        assert_eq!(tracker.take_purpose(Ticket(2)), None);
        assert_eq!(tracker.take_purpose(Ticket(3)), None);
        assert_eq!((tracker.len(), tracker.take_purpose(Ticket(1))), (1, Some(DiskPurpose::Repair)));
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
