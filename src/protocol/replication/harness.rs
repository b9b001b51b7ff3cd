//! The test harness for replication and hinted handoff: one of three replicas, with its clock, disk and peers
//! under the test's control.

mod disk;
mod messages;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{ClusterSecret, Record, Refusal};
use starling_core::config::{AntiEntropyConfig, HintConfig, Limits, ReplicationConfig};
use starling_core::id::{Actor, ClusterId, Lsn, NodeId, RequestId, SessionId};
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::entry::Entry;
use starling_core::ring::member::RingMember;
use starling_core::ring::replicas::Replicas;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::version::{RingMembers, VersionedRing};
use starling_core::ring::view::RingView;
use starling_core::rng::Rng;
use starling_core::time::{Moment, Now, WallTime};
use starling_core::wire::boot::LogProgress;
use starling_core::wire::client::KeyRequest;
use starling_core::wire::digest_read::{Equal, FetchUnlessEqual};
use starling_core::wire::gc::{GcCause, GcMessage, GcWait};
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::ring::RingMessage;
use starling_storage::op::{DiskRequest, MetaKey, Ticket};

pub(super) use self::messages::*;
use super::coordinator::Coordinator;
use super::env::{DrivenGcRounds, Origin, ReplicationEnv};
use super::operation::Event;
use super::replica;
use super::state::{ReadState, WriteState};
use crate::disk_tracker::{DiskTracker, EqualReply, PendingReplicate, Reply};
use crate::local_node::{LocalNode, LocalSlots, PeerReports, RecordAtEpoch};
pub(super) use crate::membership::testing::active_entry as entry;
use crate::output::{Notice, Output};
use crate::peers::testing::TestPeers;
use crate::repair::budget::RepairBudget;
use crate::repair::handover::{ForeignRecords, Handover, offers};
use crate::repair::hints::accept::{self, IncomingHint};
use crate::repair::hints::env::HintsEnv;
use crate::repair::hints::holders::HintHolders;
use crate::repair::hints::replay;
use crate::repair::hints::store::{self, HintStore};
use crate::slots::gc::GcTable;
use crate::slots::table::{SlotEvent, SlotTable};

/// The node under test.
pub(super) const OWN: NodeId = NodeId(1);
/// The second replica.
pub(super) const B: NodeId = NodeId(2);
/// The third replica.
pub(super) const C: NodeId = NodeId(3);
/// A member that owns no slots.
pub(super) const STRANGER: NodeId = NodeId(9);

/// The actor of the node under test.
pub(super) const ACTOR: Actor = Actor(0xa);
/// Another replica's actor.
pub(super) const OTHER: Actor = Actor(0xb);

/// The wall clock at the start of each test.
pub(super) const WALL: WallTime = WallTime(1_000_000_000);

/// The default timeout of client requests.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// The key that all requests use.
pub(super) fn key() -> Bytes {
    Bytes::from_static(b"starling")
}

fn view(members: &[NodeId], amnesia: u32) -> RingView {
    let entries: Vec<Entry> = members.iter().map(|node| Entry { amnesia, ..entry(*node) }).collect();
    RingView::build(ClusterId(7), Replicas::default(), &entries).unwrap()
}

/// A node with only the components that replication and hinted handoff need.
pub(super) struct Harness {
    pub(super) now: Now,
    pub(super) config: ReplicationConfig,
    pub(super) limits: Limits,
    pub(super) view: RingView,
    pub(super) secret: ClusterSecret,
    pub(super) peers: TestPeers,
    pub(super) slot_table: SlotTable,
    pub(super) writes: WriteState,
    pub(super) reads: ReadState,
    pub(super) disk_tracker: DiskTracker,
    pub(super) hint_holders: HintHolders,
    pub(super) hints: HintStore,
    pub(super) handover: Handover,
    pub(super) hint_config: HintConfig,
    pub(super) gc_epochs: GcTable,
    pub(super) gained: SlotSet,
    pub(super) repair_budget: RepairBudget,
    pub(super) reports: PeerReports,
    pub(super) coordinator: Coordinator,
    /// The records on the disk.
    pub(super) records: BTreeMap<Bytes, Record>,
    /// Keys whose records the disk cannot read.
    pub(super) corrupt_keys: Vec<Bytes>,
    /// Whether the disk has verified its slots, and can therefore list them.
    pub(super) can_list_slots: bool,
    /// If set, the disk refuses every change with this reason.
    pub(super) disk_refusal: Option<Refusal>,
    /// The metadata on the disk; `None` for entries that were removed.
    pub(super) meta: BTreeMap<MetaKey, Option<Bytes>>,
    /// Requests that the disk has not executed yet.
    pub(super) disk_requests: VecDeque<(Ticket, DiskRequest)>,
    /// The position of the log's newest entry.
    pub(super) log_end: Lsn,
    /// The position of each key's newest entry.
    positions: BTreeMap<Bytes, Lsn>,
    /// The id of the newest client request.
    last_client_request: u64,
}

/// Reports that every GC round is waiting for tombstones to be old enough.
struct YoungTombstones;

impl DrivenGcRounds for YoungTombstones {
    fn wait(&self, _: Slot, _: Moment) -> GcWait {
        GcWait { cause: GcCause::Young, again_in_ms: 1_000 }
    }
}

/// The [`LocalNode`] of a harness. A macro, because a method would borrow the whole harness.
macro_rules! local_node {
    ($harness:expr, $out:expr) => {
        LocalNode {
            id: OWN,
            actor: $harness.writes.dots.actor(),
            now: $harness.now,
            log_progress: LogProgress::default(),
            requests_max: $harness.config.requests_max,
            slots: LocalSlots {
                view: &$harness.view,
                statuses: &$harness.slot_table,
                gc_epochs: &$harness.gc_epochs,
                gained: &$harness.gained,
            },
            peers: &$harness.peers,
            disk: &mut $harness.disk_tracker,
            reports: &mut $harness.reports,
            out: $out,
        }
    };
}

/// A ring that changes from `members` to `next`, in the joint stage.
fn joint_ring(members: &[NodeId], next: &[NodeId]) -> VersionedRing {
    let all_of = |nodes: &[NodeId]| {
        RingMembers::new(nodes.iter().map(|node| RingMember::new(*node)).collect()).unwrap()
    };
    let bootstrapped = VersionedRing::bootstrapped(all_of(members));
    bootstrapped.prepare(all_of(next)).unwrap().enter_joint().unwrap()
}

impl Harness {
    /// A node that replicates every key, along with [`B`] and [`C`].
    pub(super) fn new() -> Harness {
        Harness::with_members(&[OWN, B, C])
    }

    /// A node in the joint stage of a ring change from `members` to `next`.
    pub(super) fn in_joint_stage(members: &[NodeId], next: &[NodeId]) -> Harness {
        Harness::with_ring(&joint_ring(members, next))
    }

    /// A node after the ring has changed from `members` to `next`.
    pub(super) fn after_ring_change(members: &[NodeId], next: &[NodeId]) -> Harness {
        Harness::with_ring(&joint_ring(members, next).finish().unwrap())
    }

    fn with_ring(ring: &VersionedRing) -> Harness {
        let view = RingView::of_version(ClusterId(7), Replicas::default(), ring, |_| 0);
        Harness { view, ..Harness::new() }
    }

    /// The node's view of the slots.
    pub(super) fn slots(&self) -> LocalSlots<'_> {
        LocalSlots {
            view: &self.view,
            statuses: &self.slot_table,
            gc_epochs: &self.gc_epochs,
            gained: &self.gained,
        }
    }

    /// A node in a ring of these members, which need not contain it.
    pub(super) fn with_members(members: &[NodeId]) -> Harness {
        let mut writes = WriteState::new(ACTOR, Now::default());
        writes.dots.became_durable(ACTOR);
        Harness {
            now: Now { monotonic: Moment(1_000_000), wall: WALL },
            config: ReplicationConfig::default(),
            limits: Limits::default(),
            view: view(members, 0),
            secret: ClusterSecret::draw(&mut Rng::from_number(1)),
            peers: TestPeers::default(),
            slot_table: SlotTable::default(),
            writes,
            reads: ReadState::default(),
            disk_tracker: DiskTracker::default(),
            hint_holders: HintHolders::default(),
            hints: HintStore::default(),
            handover: Handover::default(),
            hint_config: HintConfig::default(),
            gc_epochs: GcTable::default(),
            gained: SlotSet::new(),
            repair_budget: RepairBudget::new(&AntiEntropyConfig::default()),
            reports: PeerReports::default(),
            coordinator: Coordinator::new(&mut Rng::from_number(1)),
            records: BTreeMap::new(),
            corrupt_keys: Vec::new(),
            can_list_slots: true,
            disk_refusal: None,
            meta: BTreeMap::new(),
            disk_requests: VecDeque::new(),
            log_end: Lsn(0),
            positions: BTreeMap::new(),
            last_client_request: 0,
        }
    }

    /// Runs replication code. Queues its disk requests and returns the other outputs.
    pub(super) fn with_env(
        &mut self,
        act: impl FnOnce(&mut Coordinator, &mut ReplicationEnv<'_>),
    ) -> Vec<Output> {
        let mut out = Vec::new();
        let mut env = ReplicationEnv {
            node: local_node!(self, &mut out),
            config: &self.config,
            limits: &self.limits,
            directory: Default::default(),
            secret: &self.secret,
            writes: &mut self.writes,
            reads: &mut self.reads,
            hint_holders: &mut self.hint_holders,
            repair_budget: &mut self.repair_budget,
            unrepaired: &Default::default(),
            gc_rounds: &YoungTombstones,
            disk_space: &DiskSpace::UNKNOWN,
        };
        act(&mut self.coordinator, &mut env);
        self.queue_disk_requests(out)
    }

    /// Runs hinted handoff code. Queues its disk requests and returns the other outputs.
    fn with_hints_env(&mut self, act: impl FnOnce(&mut Handover, &mut HintsEnv<'_>)) -> Vec<Output> {
        let mut out = Vec::new();
        let mut env = HintsEnv {
            node: local_node!(self, &mut out),
            config: &self.hint_config,
            repair_budget: &mut self.repair_budget,
            store: &mut self.hints,
            holders: &mut self.hint_holders,
        };
        act(&mut self.handover, &mut env);
        self.queue_disk_requests(out)
    }

    fn queue_disk_requests(&mut self, out: Vec<Output>) -> Vec<Output> {
        let mut rest = Vec::new();
        for output in out {
            match output {
                Output::Disk { ticket, request } => self.disk_requests.push_back((ticket, request)),
                Output::Notice(Notice::Issued(_)) => {}
                output => rest.push(output),
            }
        }
        rest
    }

    /// A client sends a request. The disk does nothing yet.
    pub(super) fn send_request(&mut self, request: impl Into<KeyRequest>) -> Vec<Output> {
        self.send_request_within(TIMEOUT, request)
    }

    /// A client sends a request with this timeout.
    pub(super) fn send_request_within(
        &mut self,
        timeout: Duration,
        request: impl Into<KeyRequest>,
    ) -> Vec<Output> {
        let origin = self.next_client_request();
        self.with_env(|coordinator, env| coordinator.start_on_key(origin, request.into(), timeout, env))
    }

    pub(super) fn next_client_request(&mut self) -> Origin {
        self.last_client_request += 1;
        Origin::Client { session: SessionId(1), id: self.last_client_request }
    }

    /// A node forwards a client's request.
    pub(super) fn receive_forwarded(
        &mut self,
        from: NodeId,
        request: u64,
        operation: impl Into<KeyRequest>,
    ) -> Vec<Output> {
        let origin = Origin::Peer { node: from, request: RequestId(request) };
        self.with_env(|coordinator, env| coordinator.start_on_key(origin, operation.into(), TIMEOUT, env))
    }

    /// A peer sends a message.
    pub(super) fn receive(&mut self, from: NodeId, message: PeerMessage) -> Vec<Output> {
        let (request, event) = match message {
            PeerMessage::Replicate { request, digest, epoch, actor, key, record, purpose } => {
                let pending = PendingReplicate { from, request, actor, key, purpose, record };
                return self.with_env(|_, env| replica::on_replicate(pending, digest, epoch, env));
            }
            PeerMessage::Fetch { request, digest, key, known: Some(known), wants_time, .. } => {
                let fetch = FetchUnlessEqual { request, digest, key, known, wants_time };
                return self.with_env(|_, env| replica::on_digest_read(from, fetch, env));
            }
            PeerMessage::Fetch { request, digest, key, attempt, .. } => {
                return self.with_env(|_, env| replica::on_fetch(from, request, digest, &key, attempt, env));
            }
            PeerMessage::Stored { request, .. } if store::is_replay(request) => {
                return self.with_hints_env(|_, env| replay::on_delivered(from, request, env));
            }
            PeerMessage::Ring(RingMessage::Offer { request, records }) => {
                return self.with_env(|_, env| offers::on_offer(from, request, records, &mut env.node));
            }
            PeerMessage::Ring(RingMessage::Compared { request, answers, .. }) => {
                return self.with_hints_env(|handover, env| handover.on_answer(from, request, &answers, env));
            }
            PeerMessage::Hint { request, digest, epoch, target, key, record } => {
                let hint = IncomingHint { digest, target, key, record: RecordAtEpoch { record, epoch } };
                return self.with_hints_env(|handover, env| {
                    accept::on_hint(from, request, hint, handover.untracked(), env)
                });
            }
            PeerMessage::AskHints { request, slots } => {
                return self.with_hints_env(|handover, env| {
                    accept::on_ask(from, request, slots, handover.untracked(), env)
                });
            }
            PeerMessage::NoHints { request, slots } => {
                return self.with_hints_env(|_, env| {
                    env.holders.on_no_hints(from, request, &slots, &mut env.node);
                });
            }
            PeerMessage::Gc(GcMessage::Told { request, wait }) => {
                (request, Event::GcWaitReceived { from, wait })
            }
            PeerMessage::Hinted { request, .. } => (request, Event::Hinted(from)),
            PeerMessage::Stored { request, entry, time, .. } => {
                (request, Event::Stored { from, entry, time })
            }
            PeerMessage::Fetched { request, raised, committed, record, time, .. } => {
                (request, Event::Fetched { from, reply: Reply { record, raised, committed, time } })
            }
            PeerMessage::Equal(Equal { request, hash, raised, committed, time, .. }) => {
                (request, Event::Equal { from, reply: EqualReply { hash, raised, committed, time } })
            }
            PeerMessage::Refused { request, reason } => (request, Event::Refused { from, reason }),
            PeerMessage::Forwarded { request, answer, .. } => (request, Event::Forwarded { from, answer }),
            other => panic!("the harness does not handle {other:?}"),
        };
        self.with_env(|coordinator, env| coordinator.handle(request, event, env))
    }

    /// Advances time, firing each operation's deadline on schedule.
    pub(super) fn wait_for(&mut self, span: Duration) -> Vec<Output> {
        let end = self.now.monotonic + span;
        let mut out = Vec::new();
        while self.coordinator.next_deadline() <= end {
            let due = self.coordinator.next_deadline().max(self.now.monotonic);
            self.advance_clock(due.since(self.now.monotonic));
            out.extend(self.with_env(|coordinator, env| coordinator.tick(env)));
            assert!(
                self.coordinator.next_deadline() > self.now.monotonic,
                "an operation is still due after its deadline was handled"
            );
        }
        self.advance_clock(end.since(self.now.monotonic));
        out
    }

    /// Advances time, then ticks hinted handoff.
    pub(super) fn tick_hints(&mut self, after: Duration) -> Vec<Output> {
        self.advance_clock(after);
        self.with_hints_env(|handover, env| {
            handover.tick(env);
            replay::tick(env);
            env.holders.tick(&mut env.node);
        })
    }

    fn advance_clock(&mut self, span: Duration) {
        self.now.monotonic = self.now.monotonic + span;
        self.now.wall = self.now.wall.plus(span);
    }

    /// Resets the hint store to its state after a restart, with only the metadata loaded.
    pub(super) fn restart_hints(&mut self) {
        let meta = self.meta.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
        self.hints = HintStore::parse(&meta.collect()).unwrap();
        self.handover = Handover::at_startup();
    }

    pub(super) fn has_no_foreign_records(&self) -> bool {
        ForeignRecords { hints: &self.hints, handover: &self.handover }.has_none()
    }

    /// Switches to a ring with these members, which changes every slot's digest.
    pub(super) fn change_ring(&mut self, members: &[NodeId]) -> Vec<Output> {
        self.view = view(members, 1);
        self.with_env(|coordinator, env| coordinator.on_ring_change(env))
    }

    /// Makes these members unreachable and notifies the coordinator.
    pub(super) fn lose_connections_to(&mut self, nodes: &[NodeId]) -> Vec<Output> {
        self.peers.unreachable = nodes.to_vec();
        self.with_env(|coordinator, env| coordinator.on_members_change(env))
    }

    /// Stops the node from serving reads for the key's slot. Unless `is_closed`, the node still accepts
    /// writes to it.
    pub(super) fn make_unreadable(&mut self, is_closed: bool) {
        let slot = Slot::of_key(&key());
        self.slot_table.apply(slot, SlotEvent::CorruptionFound);
        if !is_closed {
            for event in [SlotEvent::GenerationDurable, SlotEvent::DropLogged, SlotEvent::DropDurable] {
                self.slot_table.apply(slot, event);
            }
        }
    }
}
