//! The parts of a node that replication, hinted handoff and handover borrow while handling one input: its slots, peers,
//! disk and outputs.

use bytes::Bytes;
use starling_core::causality::{Change, MergeKind, Record, RecordAge};
use starling_core::id::{Actor, GcEpoch, Lsn, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::view::{RingView, SlotDigest, SlotView};
use starling_core::time::{Now, WallTime};
use starling_core::wire::boot::LogProgress;
use starling_core::wire::digest_read::Equal;
use starling_core::wire::insert::InsertMessage;
use starling_core::wire::keys::KeysMessage;
use starling_core::wire::peer::{PeerMessage, PeerRefusal, Purpose};
use starling_core::wire::ring::RingMessage;
use starling_storage::op::DiskRequest;

use crate::disk_tracker::{DiskPurpose, DiskTracker, EqualReply, PendingReply, ReplicationWaiter, Reply};
use crate::membership::NodeTime;
use crate::output::{Destination, Output};
use crate::peers::Peers;
use crate::slots::gc::GcTable;
use crate::slots::table::{SlotStatus, SlotTable};

/// The limit on disk requests and sync waiters, as a multiple of `requests_max`. With three replicas, a
/// node's disk serves its own clients and those of two other coordinators.
const DISK_WAITERS_PER_REQUEST: usize = 4;

/// A record, with its slot's GC epoch at the time it was read from a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordAtEpoch {
    pub record: Record,
    /// The reading node's [`GcState::raised`](starling_core::wire::gc::GcState::raised) at the time
    /// of the read.
    pub epoch: GcEpoch,
}

/// This node's view of the slots: their replicas, the status of the local replica, and their GC epochs.
#[derive(Clone, Copy)]
pub struct LocalSlots<'a> {
    /// The replicas of each slot.
    pub view: &'a RingView,
    /// Whether the local replica of each slot can serve reads and writes.
    pub statuses: &'a SlotTable,
    /// The local GC epochs of each slot.
    pub gc_epochs: &'a GcTable,
    /// Slots that this node has acquired in a ring change but not yet copied.
    pub gained: &'a SlotSet,
}

impl<'a> LocalSlots<'a> {
    /// The replicas of a key's slot, and the [`SlotDigest`] with which two nodes check that they agree on them.
    #[must_use]
    pub fn of_key(&self, key: &[u8]) -> SlotView<'a> {
        self.view.slot(Slot::of_key(key))
    }

    /// The status of the local replica of a key's slot.
    #[must_use]
    pub fn status_of(&self, key: &[u8]) -> SlotStatus {
        self.statuses.status(Slot::of_key(key))
    }

    /// Whether the local replica of a key is *readable*, meaning that it counts towards read
    /// quorums. It is not readable while it may be missing records that this node has acknowledged.
    #[must_use]
    pub fn is_readable(&self, key: &[u8]) -> bool {
        planted!(UnreadableAnswers => return true);
        self.status_of(key) == SlotStatus::Readable
    }

    /// Whether the node may have removed records of the slot on purpose: after handing the slot over, or in GC.
    #[must_use]
    pub fn may_have_dropped_records(&self, slot: Slot, own: NodeId) -> bool {
        !self.view.slot(slot).is_replica(own)
            || self.gained.contains(slot)
            || self.read_epoch(slot) > GcEpoch::default()
    }

    /// The GC epoch to attach to records read locally: the latest round that this node has durably agreed to.
    #[must_use]
    pub fn read_epoch(&self, slot: Slot) -> GcEpoch {
        self.gc_epochs.durable(slot).raised
    }

    /// Pairs the `epoch` at which a record was read with the latest GC round that this node has completed.
    #[must_use]
    pub fn age(&self, key: &[u8], epoch: GcEpoch) -> RecordAge {
        RecordAge { read: epoch, committed: self.gc_epochs.newest(Slot::of_key(key)).committed }
    }

    /// Builds this node's reply to a read from the record that the local disk has just returned.
    #[must_use]
    pub fn reply(&self, slot: Slot, record: Option<Record>) -> Reply {
        let committed = self.gc_epochs.newest(slot).committed;
        Reply { record, raised: self.read_epoch(slot), committed, time: None }
    }
}

/// Observations about other members. Operations collect them, and the node then passes them to anti-entropy
/// and the failure detector.
#[derive(Debug, Default)]
pub struct PeerReports {
    /// Replicas that missed a write, each with the key's slot. Anti-entropy compares these slots first.
    pub missed_writes: Vec<(NodeId, Slot)>,
    /// Members that seemed reachable but did not reply in time. The failure detector probes them promptly.
    pub unresponsive: Vec<NodeId>,
    /// Members whose latency has not been measured lately. They are pinged too.
    pub unmeasured: Vec<NodeId>,
}

/// The node's state, borrowed for the duration of one input.
pub struct LocalNode<'a> {
    pub id: NodeId,
    /// The writer id in the dots that this node issues.
    pub actor: Actor,
    /// The time of the input.
    pub now: Now,
    /// How much of the node's log is durable. Every acknowledgement includes this position, so that other
    /// members can detect if the node later restarts from an old copy of the data directory.
    pub log_progress: LogProgress,
    /// The maximum number of client requests in flight. The limit on the disk backlog is derived from it.
    pub requests_max: usize,
    /// The replicas, status and GC epochs of the slots.
    pub slots: LocalSlots<'a>,
    /// The other members.
    pub peers: &'a dyn Peers,
    /// Matches disk replies to the requests that wait for them.
    pub disk: &'a mut DiskTracker,
    /// Collects observations about other members.
    pub reports: &'a mut PeerReports,
    /// Collects the node's outputs, in execution order.
    pub out: &'a mut Vec<Output>,
}

impl LocalNode<'_> {
    /// Whether `node` is currently reachable. This node can always reach itself.
    #[must_use]
    pub fn can_reach(&self, node: NodeId) -> bool {
        node == self.id || self.peers.is_reachable(node)
    }

    /// Whether this node owns, or is acquiring, the slot. If neither is true, any records that it stores for
    /// the slot are hints.
    #[must_use]
    pub fn is_holder(&self, slot: Slot) -> bool {
        self.slots.view.is_holder(self.id, slot)
    }

    /// Node time, and how far it can be trusted.
    #[must_use]
    pub fn time(&self) -> NodeTime {
        self.peers.time(self.now)
    }

    /// Node time, or the local wall clock if node time is unknown.
    #[must_use]
    pub fn node_time(&self) -> WallTime {
        self.time().now
    }

    /// Sends a message to another node.
    pub fn send(&mut self, node: NodeId, message: PeerMessage) {
        let to = Destination::Node { id: node, address: self.peers.address(node) };
        self.out.push(Output::Send { to, message });
    }

    /// Checks a peer's request about a key. Fails if this node is not a replica of the slot, if the two nodes
    /// disagree about its configuration (their slot digests differ), or if the disk is overloaded.
    pub fn check_request(&self, digest: SlotDigest, key: &[u8]) -> Result<(), PeerRefusal> {
        let slot = self.slots.of_key(key);
        let is_replica = slot.is_replica(self.id);
        planted!(StrangersAnswer => let is_replica = true);
        let is_same_ring = slot.digest == digest;
        planted!(AnyDigestServed => let is_same_ring = true);
        if !is_same_ring || !is_replica {
            return Err(self.other_ring(&slot));
        }
        // The replica has to limit its own disk queue, because each queued request keeps a whole record in
        // memory, and coordinators cannot see how long the queue is.
        if self.is_disk_behind() { Err(PeerRefusal::Overloaded) } else { Ok(()) }
    }

    /// The refusal for a peer that disagrees about a slot's replicas. It carries their gossip entries.
    #[must_use]
    pub fn other_ring(&self, slot: &SlotView<'_>) -> PeerRefusal {
        PeerRefusal::OtherRing(slot.read_set().iter().filter_map(|node| self.peers.entry(*node)).collect())
    }

    pub fn refuse(&mut self, to: NodeId, request: RequestId, reason: PeerRefusal) {
        self.send(to, PeerMessage::Refused { request, reason });
    }

    /// Replies to a peer as soon as the log is synced up to `lsn`.
    pub fn reply_when_durable(&mut self, lsn: Lsn, to: NodeId, request: RequestId, reply: PendingReply) {
        if self.disk.is_durable(lsn) {
            return self.reply(to, request, reply);
        }
        self.disk.wait(lsn, ReplicationWaiter::Reply(to, request, reply));
    }

    /// Sends a reply whose contents are durable.
    pub fn reply(&mut self, to: NodeId, request: RequestId, reply: PendingReply) {
        let progress = self.log_progress;
        let time = |is_wanted| self.time().if_known().filter(|_| is_wanted);
        let message = match reply {
            PendingReply::Stored { entry, wants_time } => {
                PeerMessage::Stored { request, entry, progress, time: time(wants_time) }
            }
            PendingReply::Fetched { reply: Reply { record, raised, committed, .. }, wants_time } => {
                PeerMessage::Fetched { request, raised, committed, progress, record, time: time(wants_time) }
            }
            PendingReply::Equal { reply: EqualReply { hash, raised, committed, .. }, wants_time } => {
                let time = time(wants_time);
                PeerMessage::Equal(Equal { request, hash, raised, committed, progress, time })
            }
            PendingReply::Hinted => PeerMessage::Hinted { request, progress },
            PendingReply::Compared(answers) => {
                PeerMessage::Ring(RingMessage::Compared { request, answers, progress })
            }
            PendingReply::Insert(reply) => {
                PeerMessage::Insert(InsertMessage::Reply { request, progress, reply })
            }
            PendingReply::KeyPage(page) => PeerMessage::Keys(KeysMessage::Page { request, page, progress }),
        };
        self.send(to, message);
    }

    /// Reports to anti-entropy that a replica missed a write. Duplicate reports within one input are dropped.
    pub fn report_missed_write(&mut self, replica: NodeId, key: &[u8]) {
        let missed = (replica, Slot::of_key(key));
        if !self.reports.missed_writes.contains(&missed) {
            self.reports.missed_writes.push(missed);
        }
    }

    /// Reports a node that seemed reachable but did not reply in time.
    pub fn report_unresponsive(&mut self, node: NodeId) {
        if !self.reports.unresponsive.contains(&node) {
            self.reports.unresponsive.push(node);
        }
    }

    /// Whether the disk backlog is too long to accept more requests. Limiting client requests is not enough,
    /// because a request that times out leaves its disk requests queued.
    #[must_use]
    pub fn is_disk_behind(&self) -> bool {
        self.disk.len() >= DISK_WAITERS_PER_REQUEST * self.requests_max
    }

    /// Sends a request to the local disk. `purpose` determines how the reply is handled.
    pub fn ask_disk(&mut self, purpose: DiskPurpose, request: DiskRequest) {
        self.disk.ask(purpose, request, self.out);
    }

    /// Reads a record from the local disk.
    pub fn read(&mut self, purpose: DiskPurpose, key: &Bytes) {
        self.ask_disk(purpose, DiskRequest::Read { slot: Slot::of_key(key), key: key.clone() });
    }

    /// Reads a record from the local disk for an operation that this node coordinates.
    pub fn read_for_operation(&mut self, request: RequestId, key: &Bytes) {
        self.read(DiskPurpose::OwnRead(request, Slot::of_key(key)), key);
    }

    /// Applies a change to a record on the local disk.
    pub fn update(&mut self, purpose: DiskPurpose, key: &Bytes, change: Change) {
        self.ask_disk(purpose, DiskRequest::Update { slot: Slot::of_key(key), key: key.clone(), change });
    }

    /// Merges a record into the local replica.
    pub fn merge(&mut self, purpose: DiskPurpose, key: &Bytes, record: RecordAtEpoch) {
        self.merge_for(Purpose::Copy, purpose, key, record);
    }

    /// Like [`merge`](LocalNode::merge), for a record that the disk treats according to its purpose.
    pub fn merge_for(&mut self, why: Purpose, purpose: DiskPurpose, key: &Bytes, record: RecordAtEpoch) {
        let RecordAtEpoch { record, epoch } = record;
        let kind = match why {
            Purpose::Write | Purpose::CheckedWrite(_) | Purpose::Copy => MergeKind::Plain,
            Purpose::WriteBack => MergeKind::WriteBack,
            Purpose::FastAccept { base, .. } => MergeKind::FastAccept { base },
        };
        let age = self.slots.age(key, epoch);
        self.update(purpose, key, Change::Merge { record, own: self.actor, age, kind });
    }
}
