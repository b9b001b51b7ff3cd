//! One node of a cluster, as a state machine.
//!
//! [`Node::handle`] dispatches each input to the component responsible for it, and applies the effects that
//! the components return. The dispatch code is split by topic:
//!
//! | file | handles |
//! | --- | --- |
//! | `requests` | peer messages and client requests |
//! | `disk` | disk replies and log syncs |
//! | `membership` | effects of [membership](crate::membership), and new rings |
//! | `antientropy`, `gc`, `hints` | [anti-entropy](crate::repair::antientropy), [tombstone GC](crate::repair::gc), hinted handoff and handover |
//! | `recovery` | effects of slot [recovery](crate::recovery) |
//! | `ring` | [ring changes](crate::ring_change) |
//! | `start` | loading persisted state, and the first outputs |
//! | `status` | responses to `status` and `topology` |

/// Borrows a node's fields as a [`LocalNode`](crate::local_node::LocalNode), or returns `None` if it has no ring. A
/// method would borrow the other fields too.
macro_rules! local_node {
    ($node:ident, $now:ident, $out:ident) => {
        crate::local_node::LocalNode {
            id: $node.membership.own().id,
            actor: $node.writes.dots.actor(),
            now: $now,
            log_progress: $node.membership.runs().progress(),
            requests_max: $node.config.replication.requests_max,
            slots: crate::local_node::LocalSlots {
                view: $node.view.as_ref()?,
                statuses: $node.recovery.slots(),
                gc_epochs: &$node.gc_table,
                gained: $node.synchronisation.gained(),
            },
            peers: &$node.membership,
            disk: &mut $node.disk_tracker,
            reports: &mut $node.reports,
            out: $out,
        }
    };
}

mod antientropy;
mod disk;
mod gc;
mod hints;
mod membership;
mod pause_detector;
#[cfg(feature = "planted-bugs")]
mod planted;
mod recovery;
mod requests;
mod ring;
mod start;
mod status;

use std::net::SocketAddr;
use std::sync::Arc;

use starling_core::access::Snapshot;
use starling_core::codec;
use starling_core::config::NodeConfig;
use starling_core::id::{Actor, ClusterId, Incarnation, NodeId};
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::entry::Entry;
use starling_core::ring::view::RingView;
use starling_core::rng::Rng;
use starling_core::time::{Moment, Now};
use starling_core::wire::client::Health;
use starling_core::wire::peer::Hello;
use starling_storage::op::MetaKey;

use crate::disk_tracker::{DiskTracker, SyncWaiter};
use crate::input::Input;
use crate::local_node::PeerReports;
use crate::membership::NodeTime;
use crate::membership::{Membership, ReportedTime};
use crate::output::{Notice, Output, Suspension};
use crate::peers::Peers;
use crate::recovery::Recovery;
use crate::repair::antientropy::AntiEntropy;
use crate::repair::gc::Collector;
use crate::repair::handover::{ForeignRecords, Handover};
use crate::repair::hints::HintedHandoff;
use crate::replication::coordinator::Coordinator;
use crate::replication::env::ReplicationEnv;
use crate::replication::ranges::watch::SteadyPeriod;
use crate::replication::state::{ReadState, WriteState};
use crate::ring_change::{RingManager, Synchronisation};
use crate::slots::gc::GcTable;
use crate::slots::table::SlotTable;
use pause_detector::PauseDetector;
pub use start::{Identity, Start, StartError};
pub use status::ResourceUsage;

/// One node of a cluster. It owns the protocol's components and connects them; the algorithms live in the
/// components.
///
/// # Contract
/// * Pass every event to [`handle`](Node::handle), one at a time, and execute the outputs in the order in
///   which they were appended. For a batch of inputs, use [`handle_in_batch`](Node::handle_in_batch) and
///   [`end_batch`](Node::end_batch) instead.
/// * Pass [`Input::Deadline`] when [`next_deadline`](Node::next_deadline) is reached. Query the deadline
///   again after every input or batch.
/// * The monotonic clock in `now` must never go backwards. The wall clock may jump.
/// * Messages may be lost, duplicated, delayed and reordered. Disk replies may not.
#[derive(Debug)]
pub struct Node {
    config: NodeConfig,
    run_state: RunState,
    started_at: Moment,
    incarnation: Incarnation,
    /// The cached result of [`next_deadline`](Node::next_deadline), recomputed after every batch of inputs.
    next_deadline: Moment,
    pause_detector: PauseDetector,
    membership: Membership,
    /// The ring version in effect, and the work towards the next one.
    ring: RingManager,
    /// This node's share of the work in a ring change.
    synchronisation: Synchronisation,
    disk_space: DiskSpace,
    /// The access list, in a cluster of peers.
    access: Option<Arc<Snapshot>>,
    /// The replicas of every slot; `None` until the node has learned that its cluster is bootstrapped.
    view: Option<RingView>,
    /// The client operations in flight that this node coordinates.
    coordinator: Coordinator,
    writes: WriteState,
    reads: ReadState,
    steady: SteadyPeriod,
    /// Matches disk replies and log syncs to the requests that wait for them.
    disk_tracker: DiskTracker,
    /// Tracks which slots this node can serve reads for, and rebuilds the others.
    recovery: Recovery,
    antientropy: AntiEntropy,
    collector: Collector,
    /// The GC epochs of this node's slots.
    gc_table: GcTable,
    handoff: HintedHandoff,
    handover: Handover,
    reports: PeerReports,
    counts: Counts,
    rng: Rng,
}

/// The node's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunState {
    /// The new incarnation and actor are not yet durable, so the node sends nothing.
    Starting,
    /// The node exchanges messages with peers, and serves requests once it knows a ring.
    Running,
    /// The node has announced its shutdown and is draining the operations in flight.
    Stopping,
    /// The node ignores all inputs.
    Stopped,
}

/// Counters since the node started.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    /// Client reads, including listings and `explain` requests.
    reads: u64,
    /// Keys in direct reads, whether for values or for a hash.
    direct_reads: u64,
    /// Client writes. Each key of a bulk insert counts as one.
    writes: u64,
    /// Records received from other coordinators.
    replicated: u64,
    /// `Fetch` messages received from other coordinators.
    fetched: u64,
    /// How often the node has replaced its actor.
    actor_changes: u64,
    /// Deletes of expired values that this node has started.
    expired_deletes: u64,
}

impl Node {
    /// Handles an input that arrived at `now`, and appends the resulting outputs to `out`.
    pub fn handle(&mut self, now: Now, input: Input, out: &mut Vec<Output>) {
        self.handle_in_batch(now, input, out);
        self.end_batch(now);
    }

    /// Like [`handle`](Node::handle), for one of several inputs with the same `now`. Call
    /// [`end_batch`](Node::end_batch) after the last of these inputs.
    pub fn handle_in_batch(&mut self, now: Now, input: Input, out: &mut Vec<Output>) {
        self.detect_pause(now);
        match input {
            Input::Peer { from, message } => {
                let answers_from = out.len();
                self.on_peer(now, from, message, out);
                self.send_ring_version(from, answers_from, out);
            }
            Input::ProposeRing(next) => {
                self.with_ring(now, out, |ring, env, effects| ring.propose(next, env, effects))
            }
            Input::Client { session, id, deadline_ms, request } => {
                let time_left = self.pause_detector.time_left(now.monotonic, deadline_ms);
                self.antientropy.budget_mut().on_requests(now.monotonic, 1);
                self.on_client(now, session, id, time_left, request, out);
            }
            Input::Disk(reply) => self.on_disk(now, reply, out),
            Input::DiskSpace(space) => {
                self.disk_space = space;
                self.pause_or_resume_copying(now, out);
            }
            Input::Deadline => self.on_deadline(now, out),
            Input::Addresses { own, seeds } => {
                self.with_membership(now, out, |membership, effects| {
                    membership.relocate(now, own, seeds, effects);
                });
            }
            Input::Reconfigure(config) => self.reconfigure(now, *config),
            Input::Stop => self.on_stop(now, out),
        }
        for (node, slot) in self.reports.missed_writes.drain(..) {
            self.antientropy.missed(node, slot);
        }
        if let Some(why) = self.writes.dots.suspension() {
            self.replace_actor(why, out);
        }
        if self.run_state == RunState::Stopping && self.coordinator.is_empty() && self.disk_tracker.is_empty()
        {
            self.stop_with(Notice::Stopped, out);
        }
    }

    /// Ends a batch of inputs by recomputing the next deadline across all components.
    pub fn end_batch(&mut self, now: Now) {
        // Check for a process pause even if the batch was empty. `on_idle` below overwrites the time at which
        // an input was due, so later inputs could no longer detect the pause.
        self.detect_pause(now);
        self.next_deadline = self.earliest_deadline();
        self.pause_detector.on_idle(now.monotonic, self.next_deadline);
    }

    fn detect_pause(&mut self, now: Now) {
        if self.pause_detector.on_input(now.monotonic) {
            self.antientropy.on_outage(now.monotonic);
        }
    }

    /// Whether the process has just been paused. Requests that arrive now must be handled without delay, because
    /// only then does the node deduct the pause from their deadlines.
    #[must_use]
    pub fn was_just_paused(&self, now: Moment) -> bool {
        let mut detector = self.pause_detector;
        detector.on_input(now);
        detector.is_backlog(now)
    }

    /// The latest time at which to call [`handle`](Node::handle) with [`Input::Deadline`].
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        self.next_deadline
    }

    fn earliest_deadline(&mut self) -> Moment {
        if matches!(self.run_state, RunState::Starting | RunState::Stopped) {
            return Moment::NEVER;
        }
        let (recovery, env) = self.recovery();
        recovery
            .next_deadline(&env)
            .min(self.membership.next_deadline())
            .min(self.coordinator.next_deadline())
            .min(self.antientropy.next_deadline())
            .min(self.hints_deadline())
            .min(self.gc_deadline())
            .min(self.ring.agreement_deadline())
            .min(self.ring_change_deadline())
    }

    #[must_use]
    pub fn id(&self) -> NodeId {
        self.membership.own().id
    }

    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The actor under which the node currently issues dots.
    #[must_use]
    pub fn actor(&self) -> Actor {
        self.writes.dots.actor()
    }

    /// The cluster's id, once the cluster is bootstrapped.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.membership.cluster().map(|cluster| cluster.id)
    }

    /// The node's view of the cluster's members.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The node's view of the ring; `None` until it has learned that its cluster is bootstrapped.
    #[must_use]
    pub fn ring_view(&self) -> Option<&RingView> {
        self.view.as_ref()
    }

    /// The status of each local slot.
    #[must_use]
    pub fn slots(&self) -> &SlotTable {
        self.recovery.slots()
    }

    /// The hints and leftover records that the node holds for other nodes.
    #[must_use]
    pub fn hints(&self) -> ForeignRecords<'_> {
        ForeignRecords { hints: &self.handoff.store, handover: &self.handover }
    }

    /// Whether the node serves requests.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.run_state == RunState::Running && self.view.is_some()
    }

    /// The first message on every connection to a peer; `None` while the node is not allowed to send
    /// anything.
    #[must_use]
    pub fn hello(&self, version: &str) -> Option<Hello> {
        matches!(self.run_state, RunState::Running | RunState::Stopping).then(|| Hello {
            node: self.id(),
            name: self.config.name.clone(),
            version: version.to_owned(),
            cluster: self.cluster(),
            incarnation: self.incarnation,
        })
    }

    fn on_deadline(&mut self, now: Now, out: &mut Vec<Output>) {
        if matches!(self.run_state, RunState::Starting | RunState::Stopped) {
            return;
        }
        let version_before = self.membership.version();
        if now.monotonic >= self.membership.next_deadline() {
            self.with_membership(now, out, |membership, effects| membership.tick(now, effects));
        }
        let have_members_changed = self.membership.version() != version_before;
        if let Some((coordinator, mut env)) = self.replication(now, out) {
            if have_members_changed {
                coordinator.on_members_change(&mut env);
            }
            coordinator.tick(&mut env);
        }
        if now.monotonic >= self.gc_deadline() {
            self.with_collector(now, out, Collector::tick);
        }
        if now.monotonic >= self.hints_deadline() {
            self.tick_hints(now, out);
        }
        if now.monotonic >= self.antientropy.next_deadline() {
            self.with_antientropy(now, out, |antientropy, membership, effects| {
                antientropy.tick(now.monotonic, membership, effects);
            });
        }
        self.with_recovery(now, out, |recovery, env, effects| recovery.tick(now.monotonic, env, effects));
        if now.monotonic >= self.ring.agreement_deadline() {
            self.with_ring(now, out, RingManager::tick_agreement);
        }
        if now.monotonic >= self.ring_change_deadline() {
            self.tick_ring_change(now, out);
        }
        for node in self.reports.unresponsive.drain(..).chain(self.reports.unmeasured.drain(..)) {
            self.membership.probe_soon(now, node);
        }
    }

    fn reconfigure(
        &mut self,
        now: Now,
        NodeConfig { limits, replication, hints, antientropy, .. }: NodeConfig,
    ) {
        self.antientropy.budget_mut().set_rates(now.monotonic, &antientropy);
        self.config = NodeConfig { limits, replication, hints, ..self.config.clone() };
    }

    fn on_stop(&mut self, now: Now, out: &mut Vec<Output>) {
        match self.run_state {
            // The node has sent nothing since it started, so there is nothing to drain or announce.
            RunState::Starting => self.stop_with(Notice::Stopped, out),
            RunState::Running => {
                self.run_state = RunState::Stopping;
                self.antientropy.halt();
                self.collector.halt();
                self.with_membership(now, out, |membership, effects| membership.announce_stop(now, effects));
            }
            RunState::Stopping | RunState::Stopped => {}
        }
    }

    /// Stops the node, which ignores all further inputs. `notice` gives the reason and is emitted at most
    /// once.
    fn stop_with(&mut self, notice: Notice, out: &mut Vec<Output>) {
        if self.run_state != RunState::Stopped {
            self.run_state = RunState::Stopped;
            out.push(Output::Notice(notice));
        }
    }

    /// Replaces the actor (the writer id in this node's dots) and its hybrid clock. This is necessary when
    /// the node has lost some of the actor's writes, or when the clock is too far ahead. No dots are issued
    /// until the new actor is durable.
    fn replace_actor(&mut self, why: Suspension, out: &mut Vec<Output>) {
        self.counts.actor_changes += 1;
        out.push(Output::Notice(Notice::NewActor(why)));
        let actor = Actor(self.rng.bits());
        self.writes.dots.replace(actor);
        let start = Start { incarnation: self.incarnation, actor };
        let entries = vec![(MetaKey::Start, Some(codec::encode(&start).into()))];
        self.disk_tracker.persist(entries, SyncWaiter::Start(actor), out);
    }

    /// Borrows the coordinator and its environment, to continue operations in flight. Returns `None` until
    /// the node knows a ring.
    fn replication<'a>(
        &'a mut self,
        now: Now,
        out: &'a mut Vec<Output>,
    ) -> Option<(&'a mut Coordinator, ReplicationEnv<'a>)> {
        let (repair_budget, unrepaired) = self.antientropy.budget_and_unrepaired();
        let env = ReplicationEnv {
            node: local_node!(self, now, out),
            directory: self.membership.runs().directory(),
            config: &self.config.replication,
            limits: &self.config.limits,
            secret: &self.membership.cluster()?.secret,
            writes: &mut self.writes,
            reads: &mut self.reads,
            hint_holders: &mut self.handoff.holders,
            repair_budget,
            unrepaired,
            gc_rounds: &self.collector,
            disk_space: &self.disk_space,
        };
        Some((&mut self.coordinator, env))
    }

    /// Like `replication`, but for starting an operation or serving another coordinator. Unlike
    /// `replication`, it also returns `None` during startup and shutdown.
    fn replication_if_running<'a>(
        &'a mut self,
        now: Now,
        out: &'a mut Vec<Output>,
    ) -> Option<(&'a mut Coordinator, ReplicationEnv<'a>)> {
        if self.run_state == RunState::Running { self.replication(now, out) } else { None }
    }
}

impl Peers for Membership {
    fn reported_time(&self, node: NodeId) -> Option<ReportedTime> {
        self.clock().reported_by(node)
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        planted!(HearsayRoutes => return planted::is_alive_by_gossip(self, node));
        Membership::is_reachable(self, node)
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.health(node) == Some(Health::Alive)
    }

    fn address(&self, node: NodeId) -> Option<SocketAddr> {
        Membership::address(self, node)
    }

    fn name(&self, node: NodeId) -> String {
        Membership::name(self, node).map_or_else(|| node.to_string(), |name| name.to_string())
    }

    fn entry(&self, node: NodeId) -> Option<Entry> {
        Membership::entry(self, node).cloned()
    }

    fn reachable_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        Membership::entry(self, node)
            .filter(|_| Peers::is_reachable(self, node))
            .map(|entry| entry.incarnation)
    }

    fn clock_offset(&self) -> i64 {
        self.clock().offset()
    }

    fn time(&self, now: Now) -> NodeTime {
        Membership::time(self, now)
    }
}

#[cfg(test)]
mod tests;
