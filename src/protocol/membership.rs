//! Cluster membership: bootstrap, gossip and failure detection.
//!
//! There is no central registry. Each node keeps a table of all members, publishes its own entry, and learns
//! the rest by gossip. Heartbeats reveal which members have failed. Three kinds of knowledge about a member
//! are kept separate:
//!
//! * Its [`Entry`] is what the member says about itself, such as its name, addresses and phase.
//! * Its [`Health`] is the cluster's gossiped opinion. It is shown to operators and decides where hints go.
//! * Its *reachability* is whether pings from *this* node get through. Requests are routed by it, because a
//!   member that is healthy for everyone else may still be unreachable from here.
//!
//! A failure never changes which nodes store a slot; only a ring change does.
//!
//! ```text
//!                              ┌───────────────── Membership ─────────────────┐
//!  a node without a cluster ──▶│ bootstrap ─▶ Cluster                         │
//!                              │                 │                            │
//!            messages ───────▶ │ dissemination ◀─┴─▶ member table             │──▶ messages, writes,
//!            time ───────────▶ │       ▲             (durable, a CRDT)        │    notices
//!            durable writes ─▶ │       │ rumours         ▲       │            │
//!                              │       │                 │       ▼ watched    │
//!                              │       └──────────── detector ◀── reachability│
//!                              │                     (health)     (own pings) │
//!                              │                                clock offsets │
//!                              └──────────────────────────────────────────────┘
//! ```

mod boot_records;
mod bootstrap;
mod bootstrap_diagnosis;
mod bootstrap_messages;
mod candidate;
mod detector;
mod dissemination;
mod member_index;
mod member_table;
mod name_check;
mod packing;
mod persistence;
mod prober;
mod reachability;
mod recovered;
mod ring_entries;
mod seeds;
#[cfg(any(test, feature = "test-support"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod time;
mod warnings;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use starling_core::config::NodeConfig;
use starling_core::id::{Incarnation, Lsn, NodeId};
use starling_core::ring::entry::{Entry, Name, Phase, Stage};
use starling_core::ring::member::RingMember;
use starling_core::rng::Rng;
use starling_core::time::{Moment, Now};
use starling_core::wire::boot::{BootClaim, BootRecord, LogProgress};
use starling_core::wire::client::{Health, MemberView};
use starling_core::wire::gossip::{ADDRESSES_MAX, Body, Gossip, MemberUpdate};
pub use starling_core::wire::gossip::{Cluster, InitialMembers};
use starling_core::wire::run_history::RunHistory;

use self::boot_records::BootRecords;
pub use self::boot_records::OwnBootRecord;
use self::bootstrap::{Bootstrap, BootstrapAction};
pub use self::bootstrap::{BootstrapPromise, BootstrapVote};
use self::bootstrap_messages as messages;
use self::candidate::Candidate;
use self::detector::DetectorAction;
use self::dissemination::Dissemination;
use self::member_table::{MemberTable, SMALL_CLUSTER_MAX};
use self::persistence::{MetadataWriter, WritePurpose};
use self::prober::Prober;
pub use self::recovered::{RecoverError, Recovered};
use self::ring_entries::RingEntries;
use self::seeds::Seeds;
use self::time::ClockGroups;
pub use self::time::{NodeClock, NodeTime, ReportedTime, TimeSource};
use self::warnings::Warnings;
use crate::output::{Destination, Notice};
use crate::storage::op::MetaKey;

/// How many members a node notifies directly when it shuts down. The others find out by gossip.
const STOP_RECIPIENTS_MAX: usize = 64;

/// How many members are asked to ping an unresponsive one.
const INDIRECT_HELPERS: usize = 3;

/// The size of the random sample from which a node picks gossip partners and helpers.
const SAMPLE_MAX: usize = 16;

/// How many members are sent a boot claim at a time. Each claim may need a TLS handshake.
pub(crate) const CLAIMS_PER_BATCH: usize = 64;

/// The chance, per mille, that a round also sends the member table's hash to a down or stopped member. This
/// reunites two sides of a partition that have declared each other down.
const GONE_DIGEST_PER_MILLE: u32 = 200;

/// The chance, per mille, that a round also sends the member table's hash to a seed.
const SEED_DIGEST_PER_MILLE: u32 = 100;

/// Identifies one [`Effect::Persist`] until it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistToken(pub u64);

/// An action that membership asks its caller to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a message; it may be lost.
    Send {
        /// The receiver.
        to: Destination,
        /// The message.
        message: Gossip,
    },
    /// Write these metadata entries atomically (`None` removes a key), then call [`Membership::persisted`].
    Persist {
        /// Passed back to [`Membership::persisted`].
        token: PersistToken,
        /// Keys and their new values.
        entries: Vec<(MetaKey, Option<Bytes>)>,
    },
    /// Report an event to operators.
    Notice(Notice),
    /// The member entries from which the ring is computed have changed, and the change is durable: recompute
    /// the ring view. Only emitted after `Bootstrapped`.
    Changed,
    /// Another process is running under this identity with a higher amnesia generation (the variant's value).
    /// This process must exit.
    Fenced(u32),
    /// A member remembers a boot record that proves this run stale: the process was started from an old copy
    /// of its data directory, or alongside another process with the same identity. It must exit.
    Denied {
        /// The member that remembers the record.
        by: NodeId,
        /// The remembered record.
        remembers: BootRecord,
    },
    /// This node is new, but an existing member already has its name. This process must exit.
    NameTaken(Box<Entry>),
    /// A member has confirmed this node's boot claim: it knows of no later boot record.
    ClaimConfirmed(NodeId),
    /// This run is now durably marked as confirmed, so it may acknowledge requests; see
    /// [`Membership::confirm_run`].
    RunConfirmed,
    /// The cluster and the entries of all its initial members are durable: build the ring from
    /// [`Membership::initial_members`] and start serving. Emitted once per run.
    Bootstrapped,
}

/// One node's membership state machine: the member table, failure detection, gossip and bootstrap. It does no
/// I/O; the caller executes its [`Effect`]s.
///
/// # Contract
/// * Call [`start`](Membership::start) once this node's incarnation is durable. Until then, membership sends
///   nothing and ignores every call.
/// * Call [`tick`](Membership::tick) once [`next_deadline`](Membership::next_deadline) has passed. Any call
///   may change the deadline.
/// * The caller must authenticate the sender of every message. Messages may be lost, duplicated, delayed and
///   reordered.
/// * Call [`persisted`](Membership::persisted) in request order.
#[derive(Debug)]
pub struct Membership {
    id: NodeId,
    /// The gossip period.
    period: Duration,
    run_state: RunState,
    /// Present until the node belongs to a cluster.
    candidate: Option<Candidate>,
    cluster: Option<Cluster>,
    seeds: Seeds,
    table: MemberTable,
    ring_entries: RingEntries,
    boot_records: BootRecords,
    /// The members that have not been sent this run's confirmed boot claim yet.
    unannounced: Vec<NodeId>,
    writer: MetadataWriter,
    prober: Prober,
    dissemination: Dissemination,
    clocks: NodeClock,
    /// See [`take_acked_ping`](Membership::take_acked_ping).
    acked_ping: Option<(NodeId, Moment)>,
    warnings: Warnings,
    rng: Rng,
    now: Now,
    next_round: Moment,
    deadline: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunState {
    Starting,
    Running,
    Stopped,
}

impl Membership {
    /// Creates the state at startup from this node's entry `own` and the durable state `recovered`.
    ///
    /// The incarnation of `own` must exceed all earlier ones (see [`Recovered::incarnation_of`]). The stored
    /// phase and amnesia generation override those in `own`, as do the place, zone and weight of an initial
    /// member. `own_boot_record` is the boot record of this run.
    #[must_use]
    pub fn new(
        config: &NodeConfig,
        mut own: Entry,
        own_boot_record: OwnBootRecord,
        recovered: Recovered,
        mut rng: Rng,
    ) -> Membership {
        let Recovered { cluster, bootstrap_vote, members, seeds, own_boot_record: _, boot_records } =
            recovered;
        own.addresses.truncate(ADDRESSES_MAX);
        if let Some(MemberUpdate { entry: stored, .. }) =
            members.iter().find(|update| update.entry.id == own.id)
        {
            own.phase = own.phase.max(stored.phase);
            own.amnesia = own.amnesia.max(stored.amnesia);
            if stored.age() >= own.age() {
                own.incarnation = stored.incarnation;
                own.version = stored.version.saturating_add(1);
            }
        }
        let seeds = Seeds::new(seeds, config.seeds.clone());
        let settings = &config.membership;
        // With neither seeds nor an initial cluster size, the node bootstraps a single-node cluster. A
        // promise from an earlier run still binds it.
        let bootstraps_alone = seeds.current().is_empty() && !config.awaits_seeds;
        let initial_size = config.found.or(bootstraps_alone.then_some(1));
        let candidate = cluster.is_none().then(|| {
            let (seeds, period) = (seeds.current().to_vec(), settings.period);
            let mut bootstrap =
                Bootstrap::new(own.clone(), initial_size, config.replicas, seeds, period, bootstrap_vote);
            bootstrap.has_format_12 = config.bootstraps_format_12;
            Candidate::new(bootstrap, period)
        });
        let initial_members = cluster.as_ref().map(|cluster| cluster.initial_members.clone());
        let table = MemberTable::new(own.clone(), initial_members, members, settings.book_max);
        Membership {
            id: own.id,
            period: settings.period,
            run_state: RunState::Starting,
            candidate,
            cluster,
            seeds,
            ring_entries: RingEntries::new(table.iter().map(|update| &update.entry)),
            table,
            boot_records: BootRecords::new(own_boot_record, boot_records),
            unannounced: Vec::new(),
            writer: MetadataWriter::new(&own, settings.period),
            prober: Prober::new(settings, rng.bits()),
            dissemination: Dissemination::default(),
            clocks: NodeClock::default(),
            acked_ping: None,
            warnings: Warnings::default(),
            rng,
            now: Now::default(),
            next_round: Moment::default(),
            deadline: Moment::NEVER,
        }
    }

    /// Starts sending and receiving. Call it once this node's incarnation is durable.
    pub fn start(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.run_state = RunState::Running;
        self.now = now;
        self.next_round = now.monotonic;
        self.save_seeds(out);
        if self.cluster.is_some() {
            for &id in self.table.index().live() {
                self.prober.on_health_changed(now.monotonic, id, &self.table, &mut self.rng);
            }
            self.spread(self.id);
            self.serve_if_ready(out);
        }
        self.run_due(out);
    }

    /// Handles a gossip message from another node.
    pub fn handle(&mut self, now: Now, from: NodeId, message: Gossip, out: &mut Vec<Effect>) {
        if self.advance_to(now) && from != self.id {
            self.receive(from, message, out);
            self.run_due(out);
        }
    }

    /// Runs the timers that are due. Early calls are harmless.
    pub fn tick(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.advance_to(now) {
            self.run_due(out);
        }
    }

    /// The time by which [`tick`](Membership::tick) must be called.
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        self.deadline
    }

    /// Records that a message other than gossip came directly from a member, which shows that it is alive.
    pub fn on_message(&mut self, now: Now, from: NodeId) {
        if self.advance_to(now) && from != self.id && self.table.get(from).is_some() {
            self.deadline = self.deadline.min(self.prober.links.on_message(now.monotonic, from));
        }
    }

    /// Pings a member soon, even if this node does not watch it. Call it when a request to the member times
    /// out.
    pub fn probe_soon(&mut self, now: Now, member: NodeId) {
        if self.advance_to(now) && member != self.id && self.table.get(member).is_some() {
            self.prober.links.probe_soon(now.monotonic, member);
            self.deadline = self.deadline.min(self.prober.links.next_ping(member));
        }
    }

    /// If the last message acknowledged a ping: the member, and when the ping was sent.
    pub fn take_acked_ping(&mut self) -> Option<(NodeId, Moment)> {
        self.acked_ping.take()
    }

    /// Reports that the write with this token is durable, and resumes whatever was waiting for it.
    pub fn persisted(&mut self, now: Now, token: PersistToken, out: &mut Vec<Effect>) {
        if self.advance_to(now) {
            self.on_durable(token, out);
            self.run_due(out);
        }
    }

    /// Reports the position of a new log entry. Do not call this for entries that only record facts about
    /// other members, because those must not advance this node's [`LogProgress`].
    pub fn on_own_write(&mut self, position: Lsn) {
        self.boot_records.on_own_write(position);
    }

    /// Reports that the log is durable up to and including this position.
    pub fn on_log_durable(&mut self, through: Lsn) {
        self.boot_records.on_log_durable(through);
    }

    /// This run's boot claim: its own boot record and that of the last confirmed run.
    #[must_use]
    pub fn claim(&self) -> &BootClaim {
        self.boot_records.claim()
    }

    /// This run's durable log position. It is attached to every acknowledgement that other nodes rely on.
    #[must_use]
    pub fn progress(&self) -> LogProgress {
        self.boot_records.claim().now.progress()
    }

    /// Records the log position attached to a member's acknowledgement. Like a position from a heartbeat, it
    /// is saved with the next background write of the member table.
    pub fn on_progress(&mut self, now: Now, by: NodeId, progress: LogProgress, out: &mut Vec<Effect>) {
        if !self.advance_to(now) || self.cluster.is_none() {
            return;
        }
        if self.boot_records.on_progress(by, progress) {
            self.deadline = self.deadline.min(self.table_write_due());
        } else if self.boot_records.should_request_claim(by, progress.nonce) {
            self.send(by, Body::Unknown { nonce: progress.nonce }, out);
        }
    }

    /// The latest boot record that this node remembers of a member.
    #[must_use]
    pub fn boot_record_of(&self, member: NodeId) -> Option<&BootRecord> {
        self.boot_records.get(member)
    }

    /// The history that this node sends to a member when they connect.
    #[must_use]
    pub fn run_history(&self, member: NodeId) -> RunHistory {
        self.boot_records.history(member)
    }

    /// Sends this node's boot claim to `members`. Each replies with whether it remembers a later record.
    pub fn send_boot_claim(&self, members: impl IntoIterator<Item = NodeId>, out: &mut Vec<Effect>) {
        for id in members {
            self.send(id, Body::BootClaim(self.boot_records.claim().clone()), out);
        }
    }

    /// Marks this run as confirmed, once enough members have confirmed its boot claim.
    /// This takes effect when it is durable, which [`Effect::RunConfirmed`] reports. From then on, other
    /// members rely on this run and remember it.
    pub fn confirm_run(&mut self, out: &mut Vec<Effect>) {
        if !self.claim().is_confirmed
            && !self.writer.is_pending(|purpose| matches!(purpose, WritePurpose::ConfirmRun))
        {
            let entry = self.boot_records.confirmed_entry();
            self.writer.persist(WritePurpose::ConfirmRun, vec![entry], out);
        }
    }

    /// Announces a clean shutdown, so that the other members need not detect it.
    pub fn announce_stop(&mut self, now: Now, out: &mut Vec<Effect>) {
        if !self.advance_to(now) {
            return;
        }
        self.run_state = RunState::Stopped;
        self.deadline = Moment::NEVER;
        if self.cluster.is_none() {
            return;
        }
        // Raise the entry's version, so that *stopped* outranks any suspicion about the previous version.
        let mut own = self.table.own().clone();
        own.version = own.version.saturating_add(1);
        self.table.write_own(own);
        self.table.mark_own_stopped();
        let mut to = self.table.index().live().to_vec();
        self.rng.shuffle(&mut to);
        to.truncate(STOP_RECIPIENTS_MAX);
        let update: Vec<_> = self.table.get(self.id).cloned().into_iter().collect();
        for id in to {
            self.send(id, Body::Items { updates: update.clone() }, out);
        }
        self.writer.save_table(self.now.monotonic, &mut self.table, &mut self.boot_records, out);
    }

    /// Merges the entries that another node attached when it refused a request.
    pub fn merge_entries(&mut self, now: Now, entries: Vec<Entry>, out: &mut Vec<Effect>) {
        if self.advance_to(now) && self.cluster.is_some() {
            for entry in entries {
                // `Alive` ranks lowest, so it leaves the recorded health unchanged if the table already has
                // this version of the entry.
                self.merge_update(MemberUpdate { entry, health: Health::Alive }, out);
            }
            self.run_due(out);
        }
    }

    /// Replaces this node's addresses and seeds. New addresses are gossiped under a higher entry version.
    pub fn relocate(
        &mut self,
        now: Now,
        mut own: Vec<SocketAddr>,
        seeds: Vec<SocketAddr>,
        out: &mut Vec<Effect>,
    ) {
        if !self.advance_to(now) {
            return;
        }
        own.truncate(ADDRESSES_MAX);
        // An empty list means that the host names do not resolve right now, so keep the old addresses.
        if !own.is_empty() && own != self.table.own().addresses {
            let mut entry = self.table.own().clone();
            entry.addresses = own;
            entry.version = entry.version.saturating_add(1);
            self.table.write_own(entry);
            if self.cluster.is_some() {
                self.spread(self.id);
            }
        }
        if self.seeds.replace(seeds) {
            self.save_seeds(out);
        }
        if let Some(candidate) = &mut self.candidate {
            candidate.bootstrap.relocate(self.table.own().clone(), self.seeds.current().to_vec());
        }
        self.run_due(out);
    }

    /// Raises this node's amnesia generation after data loss, and returns it. The generation takes effect and
    /// is gossiped once it is durable, at which point [`Effect::Changed`] is emitted.
    pub fn raise_amnesia_generation(&mut self, now: Now, out: &mut Vec<Effect>) -> u32 {
        self.advance_to(now);
        let generation = self.writer.raise_amnesia(&self.table, out);
        self.run_due(out);
        generation
    }

    /// Marks this node as active, meaning that it stores slots. Clients look for replicas only among active
    /// nodes.
    pub fn activate(&mut self, now: Now, out: &mut Vec<Effect>) {
        if !self.advance_to(now) || self.table.own().phase.stage == Stage::Active {
            return;
        }
        let mut own = self.table.own().clone();
        own.phase = Phase { generation: own.phase.generation.max(1), stage: Stage::Active };
        own.version = own.version.saturating_add(1);
        self.table.write_own(own);
        self.ring_entries.mark_unsaved(self.id);
        self.spread(self.id);
        self.run_due(out);
    }

    /// Marks nodes as having left the ring permanently.
    pub fn retire(&mut self, now: Now, nodes: impl Iterator<Item = NodeId>, out: &mut Vec<Effect>) {
        if !self.advance_to(now) {
            return;
        }
        for id in nodes {
            self.clocks.forget(id);
            let known = self.table.get(id).filter(|update| update.entry.phase < Phase::RETIRED);
            let Some(mut update) = known.cloned() else { continue };
            update.entry.phase = Phase::RETIRED;
            if id == self.id {
                self.table.write_own(update.entry);
            } else {
                self.table.merge(update);
            }
            self.ring_entries.mark_unsaved(id);
            self.spread(id);
        }
        self.run_due(out);
    }

    /// Advances the clocks to `now`. Returns false before startup and after shutdown, in which case the
    /// caller should do nothing.
    fn advance_to(&mut self, now: Now) -> bool {
        if self.run_state != RunState::Running {
            return false;
        }
        // A late call means that this process was paused.
        let late = now.monotonic.since(self.deadline.max(self.now.monotonic));
        if late > self.period / 2 {
            self.prober.on_pause(late);
        }
        self.now = now;
        self.clocks.observe(now);
        true
    }

    fn send(&self, to: NodeId, body: Body, out: &mut Vec<Effect>) {
        self.send_to(Destination::Node { id: to, address: self.address(to) }, body, out);
    }

    fn send_to(&self, to: Destination, body: Body, out: &mut Vec<Effect>) {
        let cluster = self.cluster.as_ref().map(|cluster| cluster.id);
        let supports_format_12 = matches!(body, Body::Confirm { .. })
            && self.candidate.as_ref().is_some_and(|candidate| candidate.bootstrap.has_format_12);
        let time =
            self.time(self.now).if_known().filter(|_| matches!(body, Body::Ping { .. } | Body::Ack { .. }));
        out.push(Effect::Send {
            to,
            message: Gossip { supports_format_12, time, ..Gossip::new(cluster, body) },
        });
    }

    /// Schedules a member's state to be gossiped shortly, batched with other changes.
    fn spread(&mut self, id: NodeId) {
        let due: Moment = self.now.monotonic + self.period / 20;
        self.dissemination.spread(id, due);
    }

    fn warn(&mut self, text: String, out: &mut Vec<Effect>) {
        if self.warnings.admit(self.now.monotonic, &text) {
            out.push(Effect::Notice(Notice::Trouble(text)));
        }
    }

    /// Up to [`SAMPLE_MAX`] random other members whose gossiped health is alive or suspect.
    fn sample_live_members(&mut self) -> Vec<NodeId> {
        let live = self.table.index().live();
        if live.len() <= SAMPLE_MAX {
            return live.to_vec();
        }
        let mut sample: Vec<NodeId> = (0..SAMPLE_MAX).filter_map(|_| self.rng.pick(live).copied()).collect();
        sample.sort_unstable();
        sample.dedup();
        sample
    }
}

/// Queries.
impl Membership {
    /// This node's own entry.
    #[must_use]
    pub fn own(&self) -> &Entry {
        self.table.own()
    }

    /// The entries of all members, including this node, sorted by id.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.table.iter().map(|update| &update.entry)
    }

    /// The other members, in the order in which to send them boot claims. If they do not fit in one batch, the
    /// order starts after `last`, so that nodes that restart together contact different members first.
    pub(crate) fn others_from(&self, last: NodeId) -> impl Iterator<Item = NodeId> {
        let mut others = [self.table.index().live(), self.table.index().gone()].concat();
        others.sort();
        if others.len() > CLAIMS_PER_BATCH {
            let first = others.partition_point(|id| *id <= last);
            others.rotate_left(first);
        }
        others.into_iter()
    }

    /// The entries with this name, sorted by id.
    pub(crate) fn named(&self, name: &Name) -> impl Iterator<Item = &Entry> {
        let mut ids: Vec<NodeId> = self.table.index().possibly_named(name).chain([self.id]).collect();
        ids.sort_unstable();
        ids.into_iter().filter_map(|id| self.entry(id)).filter(move |entry| entry.name == *name)
    }

    /// All members as shown to operators, sorted by id.
    #[must_use]
    pub fn members(&self) -> Vec<MemberView> {
        let view = |update: &MemberUpdate| MemberView {
            entry: update.entry.clone(),
            health: update.health,
            reachable: self.is_reachable(update.entry.id),
        };
        self.table.iter().map(view).collect()
    }

    /// A member's entry.
    #[must_use]
    pub fn entry(&self, id: NodeId) -> Option<&Entry> {
        self.table.get(id).map(|update| &update.entry)
    }

    /// A member's name.
    #[must_use]
    pub fn name(&self, id: NodeId) -> Option<&Name> {
        self.entry(id).map(|entry| &entry.name)
    }

    /// The addresses that a member or bootstrap candidate advertises, in order of preference.
    #[must_use]
    pub fn addresses(&self, id: NodeId) -> &[SocketAddr] {
        let candidate = || self.candidate.as_ref()?.bootstrap.entry(id);
        self.entry(id).or_else(candidate).map_or(&[], |entry| &entry.addresses)
    }

    /// The first of a member's [`addresses`](Membership::addresses).
    #[must_use]
    pub fn address(&self, id: NodeId) -> Option<SocketAddr> {
        self.addresses(id).first().copied()
    }

    /// Whether this node can reach the member, judging by its own pings. The only gossip that counts is the
    /// member's announcement of a clean shutdown.
    #[must_use]
    pub fn is_reachable(&self, id: NodeId) -> bool {
        id == self.id || (self.prober.links.is_reachable(id) && self.health(id) != Some(Health::Stopped))
    }

    /// Whether gossip says that the member is down or stopped, and this node cannot reach it either.
    #[must_use]
    pub fn is_gone(&self, id: NodeId) -> bool {
        let is_gone = matches!(self.health(id), None | Some(Health::Down | Health::Stopped));
        is_gone && !self.prober.links.is_reachable(id)
    }

    /// A member's gossiped health.
    #[must_use]
    pub fn health(&self, id: NodeId) -> Option<Health> {
        self.table.health(id)
    }

    /// The cluster, once it is known and durable.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    /// The durable entries of the initial members, with the phases (such as active or learning) that they had
    /// at bootstrap. The current phases cannot be used, because gossip may report that a node has joined or
    /// left before this node learns of the matching ring version. Empty before [`Effect::Bootstrapped`].
    #[must_use]
    pub fn initial_members(&self) -> Vec<Entry> {
        self.cluster
            .as_ref()
            .map_or_else(Vec::new, |cluster| self.ring_entries.initial(&cluster.initial_members))
    }

    /// The durable entries of the members that store slots, sorted by id; empty before [`Effect::Bootstrapped`].
    pub fn ring_members(&self) -> impl Iterator<Item = &Entry> {
        self.ring_entries.active()
    }

    /// The incarnation in which this node's data directory was created.
    #[must_use]
    pub fn directory(&self) -> Incarnation {
        self.boot_records.claim().now.directory
    }

    /// This node's durable amnesia generation.
    #[must_use]
    pub fn durable_amnesia(&self) -> u32 {
        self.ring_entries.get(self.id).unwrap_or(self.table.own()).amnesia
    }

    /// A member's amnesia generation as stored durably on this node.
    #[must_use]
    pub fn durable_amnesia_of(&self, id: NodeId) -> u32 {
        if id == self.id {
            return self.durable_amnesia();
        }
        self.ring_entries.amnesia_of(id)
    }

    /// Builds a message that tells a member's old process to exit, because the member has been recovered onto
    /// another disk. The message contains the member's current entry. Returns `None` unless the recovery came
    /// after the start of `incarnation`.
    ///
    /// The caller must send it on the old process's connection, since all other messages go to the recovered
    /// process.
    #[must_use]
    pub fn later_process(&self, member: NodeId, incarnation: Incarnation) -> Option<Gossip> {
        self.boot_records.last_recovery(member).filter(|recovery| *recovery > incarnation)?;
        let update = self.table.get(member)?.clone();
        let cluster = self.cluster.as_ref()?.id;
        Some(Gossip::new(Some(cluster), Body::Correction { updates: vec![update] }))
    }

    /// Node time, and what this node knows of the other members' clocks.
    #[must_use]
    pub fn clock(&self) -> &NodeClock {
        &self.clocks
    }

    /// The node time when the local clocks read `now`.
    #[must_use]
    pub fn time(&self, now: Now) -> NodeTime {
        self.clocks.time(now)
    }

    /// Sets the ring's members, which determine whose clocks must agree.
    pub fn set_ring_members(&mut self, members: &[RingMember], now: Now) {
        let groups = ClockGroups::of(self.id, members, |node| Some(self.address(node)?.ip()));
        self.clocks.set_members(members.len(), groups, now);
    }

    /// Changes whenever [`members`](Membership::members) does.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.table.version() + self.prober.links.version()
    }

    /// Why this node is not serving yet, as text for operators; `None` once it is.
    #[must_use]
    pub fn waiting_for(&self) -> Option<String> {
        if self.ring_entries.is_complete() {
            return None;
        }
        match (&self.candidate, &self.cluster) {
            (Some(candidate), _) => Some(candidate.bootstrap.waiting_for(self.now.monotonic)),
            (None, Some(cluster)) => {
                let known = self.ring_entries.count_known(&cluster.initial_members);
                Some(messages::missing_entries(known, cluster.initial_members.len()))
            }
            (None, None) => None,
        }
    }
}

/// Incoming gossip.
impl Membership {
    fn receive(&mut self, from: NodeId, message: Gossip, out: &mut Vec<Effect>) {
        match (&self.cluster, message.cluster) {
            (Some(mine), Some(theirs)) if mine.id != theirs => {
                let who = self.name(from).map_or_else(|| format!("node {from}"), ToString::to_string);
                self.warn(messages::other_cluster(&who, theirs, mine.id), out);
            }
            (Some(_), Some(_)) => self.receive_from_member(from, message, out),
            // The sender has no cluster, so tell it about this one. If the sender meant to bootstrap another
            // cluster, it will warn its operator.
            (Some(cluster), None) => self.send(from, Body::Bootstrapped(cluster.clone()), out),
            (None, _) => {
                let Some(candidate) = &mut self.candidate else { return };
                let (now, own) = (self.now.monotonic, self.table.own());
                let actions = candidate.receive(now, from, message, own, &mut self.rng, out);
                self.run_bootstrap_actions(actions, out);
            }
        }
    }

    fn receive_from_member(
        &mut self,
        from: NodeId,
        Gossip { body, time, .. }: Gossip,
        out: &mut Vec<Effect>,
    ) {
        let now = self.now.monotonic;
        if self.table.get(from).is_some() {
            self.prober.links.on_message(now, from);
        } else if !matches!(body, Body::Items { .. } | Body::Correction { .. } | Body::Digest { .. }) {
            // The sender is not in the table yet. Sending it the table's hash prompts it to send its entry.
            // In a large cluster, that would make a new node download the table from many members at once.
            let body = if self.table.is_large() {
                Body::Request { members: vec![from] }
            } else {
                dissemination::digest(&self.table)
            };
            self.send(from, body, out);
        }
        let answers = match body {
            Body::Ping { number, incarnation, version, health } => {
                let progress = self.boot_records.claim().now.progress();
                self.send(from, Body::Ack { number, wall: self.now.wall, progress }, out);
                if let Some(time) = time {
                    self.clocks.on_ping(self.now, from, time);
                }
                self.on_ping(from, (incarnation, version), health, out);
                return;
            }
            Body::Ack { number, wall, progress } => {
                if !self.boot_records.on_progress(from, progress) {
                    self.send(from, Body::Unknown { nonce: progress.nonce }, out);
                }
                let has_left = self.entry(from).is_some_and(|entry| entry.phase >= Phase::RETIRED);
                if let Some(answer) = self.prober.links.on_ack(now, from, number).filter(|_| !has_left) {
                    self.clocks.on_ack(self.now, answer.sent, from, wall, time);
                    self.acked_ping = Some((from, answer.sent));
                }
                if let Some(requester) = self.prober.take_requester(from, number) {
                    self.send(requester, Body::IndirectAck { target: from }, out);
                }
                return;
            }
            Body::PingRequest { target } => {
                if target != self.id && self.table.get(target).is_some() {
                    let ping = self.prober.ping_for(now, from, target, &self.table);
                    self.send(target, ping, out);
                }
                return;
            }
            Body::IndirectAck { target } => return self.prober.on_indirect_ack(now, target),
            // A boot record cannot be stored without the sender's entry. The sender will retry.
            Body::BootClaim(_) if self.table.get(from).is_none() => return,
            Body::BootClaim(claim) => {
                let boot_record = self.boot_records.on_claim(from, &claim);
                vec![Body::Known { nonce: claim.now.nonce, boot_record }]
            }
            Body::Known { nonce, boot_record } => return self.on_known(from, nonce, boot_record, out),
            Body::Unknown { nonce } => {
                let claim = self.boot_records.claim().clone();
                if nonce != claim.now.nonce {
                    return;
                }
                vec![Body::BootClaim(claim)]
            }
            Body::Digest { hash } => dissemination::on_digest(&self.table, hash, &mut self.rng),
            Body::Buckets { hashes } => dissemination::on_buckets(&self.table, &hashes, &mut self.rng),
            Body::Listing { low, high, members } => {
                dissemination::on_listing(&self.table, low, high, &members, &mut self.rng)
            }
            Body::Request { members } => dissemination::on_request(&self.table, &members, &mut self.rng),
            Body::Items { updates } => {
                let newer: Vec<MemberUpdate> = updates
                    .into_iter()
                    .filter_map(|update| {
                        let id = update.entry.id;
                        self.merge_update(update, out).then(|| self.table.get(id).cloned()).flatten()
                    })
                    .collect();
                dissemination::corrections(newer)
            }
            Body::Correction { updates } => {
                for update in updates {
                    self.merge_update(update, out);
                }
                return;
            }
            // Both sides have a cluster, so bootstrap messages are obsolete.
            Body::Candidate { .. }
            | Body::Propose { .. }
            | Body::Confirm { .. }
            | Body::Bound { .. }
            | Body::Released { .. }
            | Body::Bootstrapped(_) => return,
        };
        for answer in answers {
            self.send(from, answer, out);
        }
    }

    /// Handles a member's reply to this node's boot claim.
    fn on_known(&mut self, from: NodeId, nonce: u64, boot_record: Option<BootRecord>, out: &mut Vec<Effect>) {
        let claim = self.boot_records.claim();
        if nonce != claim.now.nonce {
            return;
        }
        match boot_record {
            Some(remembers)
                if !claim.comes_after(&remembers)
                    || self.run_history(from).includes(&remembers) == Some(false) =>
            {
                out.push(Effect::Denied { by: from, remembers });
            }
            // Ignore a confirmation from a member that is itself running from a stale copy, since it may have
            // forgotten this node's boot record. The claim is repeated until that member's original process
            // replies.
            Some(_) | None if self.boot_records.is_rejected(from) => {}
            Some(_) | None => out.push(Effect::ClaimConfirmed(from)),
        }
    }

    /// Handles what a ping says about this node: refutes a suspicion, and sends this node's entry if the
    /// sender's copy of it is out of date.
    fn on_ping(&mut self, from: NodeId, known: (Incarnation, u32), health: Health, out: &mut Vec<Effect>) {
        let own = self.table.own().age();
        // If the sender holds a newer entry for this node, it answers the entry sent below with a correction.
        // This node then decides whether to supersede the newer entry or to exit. It must not decide on the ping
        // alone, which omits the amnesia generation: an old process could mistake its replacement for an earlier
        // start, and raise its own incarnation above the replacement's.
        if known == own && health != Health::Alive {
            self.refute();
        }
        if known != own || health != Health::Alive {
            let updates = self.table.get(self.id).cloned().into_iter().collect();
            self.send(from, Body::Items { updates }, out);
        }
    }

    /// Merges an update from another node. Returns whether this node's table holds something newer than the
    /// update.
    fn merge_update(&mut self, update: MemberUpdate, out: &mut Vec<Effect>) -> bool {
        let id = update.entry.id;
        if id == self.id {
            return self.merge_own_update(update, out);
        }
        let before = self.table.health(id);
        let Entry { incarnation, amnesia, .. } = update.entry;
        let is_recovery = |known: &Entry| incarnation > known.incarnation && amnesia > known.amnesia;
        if self.entry(id).is_some_and(is_recovery) {
            self.boot_records.on_recovery_announced(id, incarnation);
        }
        let result = self.table.merge(update);
        if result.changed {
            self.spread(id);
        }
        if result.ring_changed {
            self.ring_entries.mark_unsaved(id);
        }
        if result.health_changed {
            self.on_health_changed(id, before, out);
        }
        if result.has_conflict {
            let text = format!(
                "two processes are running as {}; stop one of them, and check whether its data directory is \
                 a copy of the other's",
                self.name(id).map_or_else(|| id.to_string(), ToString::to_string)
            );
            self.warn(text, out);
        }
        if result.is_new {
            self.warn_of_duplicate_name(id, out);
        }
        result.was_newer_here
    }

    /// Reports a change in a member's health or entry version, and pings the member if its reachability may
    /// have changed too.
    fn on_health_changed(&mut self, id: NodeId, before: Option<Health>, out: &mut Vec<Effect>) {
        let Some(health) = self.table.health(id) else { return };
        if before != Some(health) {
            out.push(Effect::Notice(Notice::Health { member: id, health }));
        }
        self.prober.on_health_changed(self.now.monotonic, id, &self.table, &mut self.rng);
    }

    fn warn_of_duplicate_name(&mut self, id: NodeId, out: &mut Vec<Effect>) {
        let is_there = |update: &&MemberUpdate| !matches!(update.health, Health::Down | Health::Stopped);
        let Some(name) = self.table.get(id).filter(is_there).map(|update| update.entry.name.clone()) else {
            return;
        };
        let namesakes = self.named(&name).filter_map(|entry| self.table.get(entry.id)).filter(is_there);
        if let Some(trouble) = messages::duplicate_name(namesakes.map(|update| &update.entry)) {
            self.warn(trouble, out);
        }
    }

    /// Merges an update about this node. Only this node may write its own entry, so if the update is newer,
    /// this node supersedes it with a higher version. If the update reports this node as suspect or down,
    /// this node refutes that.
    fn merge_own_update(&mut self, update: MemberUpdate, out: &mut Vec<Effect>) -> bool {
        let own = self.table.own().clone();
        let mut theirs = update.entry;
        if theirs.phase > own.phase {
            // The phase is the only field of an entry that other nodes may write.
            self.table.write_own(Entry { phase: theirs.phase, ..own.clone() });
            self.ring_entries.mark_unsaved(self.id);
            self.spread(self.id);
        }
        if theirs.amnesia > own.amnesia && theirs.age() > own.age() {
            // This node makes its amnesia generation durable before sending it. A higher generation must
            // therefore come from a later process, which took over this node's identity without its data.
            // This process has been replaced and must exit.
            out.push(Effect::Fenced(theirs.amnesia));
            return false;
        }
        if theirs.amnesia < own.amnesia && theirs.age() >= own.age() && !self.claim().is_confirmed {
            // This directory may be left over from an abandoned recovery. Superseding the entry would then make
            // the node's current process exit, so wait until the members have confirmed the directory.
            return false;
        }
        theirs.phase = own.phase;
        if let Some(cluster) = &self.cluster {
            cluster.initial_members.pin(&mut theirs);
        }
        if theirs.age() > own.age() || (theirs.age() == own.age() && theirs != own) {
            self.outbid(theirs.age(), out);
        } else if theirs.age() == own.age() && update.health != Health::Alive {
            self.refute();
        }
        // Do not reply while a higher incarnation is being written. The reply would still carry the old
        // entry, and the two nodes would send the same entries back and forth at network speed.
        self.table.own().age() > theirs.age()
    }

    /// Refutes a suspicion by raising this node's entry version. A new version of an entry starts as *alive*,
    /// whatever health the old version had.
    fn refute(&mut self) {
        let mut own = self.table.own().clone();
        own.version = own.version.saturating_add(1);
        self.table.write_own(own);
        self.spread(self.id);
    }

    /// Supersedes a newer entry for this node that this process did not write. Such an entry is either left
    /// over from an earlier run of which the disk has no record, or comes from another process running on a
    /// copy of the data.
    fn outbid(&mut self, (incarnation, version): (Incarnation, u32), out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        let mut own = self.table.own().clone();
        own.version = version.saturating_add(1);
        if incarnation > own.incarnation {
            own.incarnation = incarnation;
            self.writer.save_incarnation(own, out);
        } else {
            self.table.write_own(own);
            self.spread(self.id);
            self.warnings.on_identity_conflict(now);
        }
        if self.warnings.has_second_process(now) {
            let text = format!(
                "another process is running as {} ({}); stop one of the two, and check whether its data \
                 directory is a copy of the other's",
                self.table.own().name,
                self.id
            );
            self.warn(text, out);
        }
    }
}

/// Timers.
impl Membership {
    /// Runs everything that is due and computes the next deadline.
    fn run_due(&mut self, out: &mut Vec<Effect>) {
        if self.run_state == RunState::Stopped {
            return;
        }
        self.prober.update_watched(self.now.monotonic, &mut self.table);
        self.writer.save_ring_entries(&self.ring_entries.take_unsaved(), &mut self.table, out);
        self.run_timers(out);
        self.prober.update_watched(self.now.monotonic, &mut self.table);
        self.deadline = self.compute_deadline();
    }

    /// Runs the timers that are due.
    fn run_timers(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        if self.candidate.is_some() {
            if self.next_round <= now {
                self.next_round = self.next_period();
                self.with_bootstrap(out, |bootstrap, rng, actions| bootstrap.tick(now, rng, actions));
            }
            return;
        }
        self.prober.links.mark_unreachable(now);
        if self.next_round <= now {
            self.next_round = self.next_period();
            self.gossip_round(out);
            self.announce_run(out);
        }
        for id in self.prober.take_due(now, &self.table) {
            self.ping(id, out);
        }
        for action in self.prober.evaluate(now, &self.table) {
            match action {
                DetectorAction::PingIndirectly(id) => self.ping_indirectly(id, out),
                DetectorAction::Declare(id, health) => {
                    let before = self.table.health(id);
                    if self.table.worsen_health(id, health) {
                        self.spread(id);
                        self.on_health_changed(id, before, out);
                    }
                }
            }
        }
        if self.dissemination.due().is_some_and(|due| due <= now) {
            let live = self.sample_live_members();
            for (to, body) in self.dissemination.take_rumours(&self.table, &live, &mut self.rng) {
                self.send(to, body, out);
            }
        }
        if self.table_write_due() <= now {
            self.writer.save_table(self.now.monotonic, &mut self.table, &mut self.boot_records, out);
        }
    }

    /// One period from now, with up to 10 % jitter so that the rounds of different nodes do not coincide.
    fn next_period(&mut self) -> Moment {
        let micros = u64::try_from(self.period.as_micros()).unwrap_or(u64::MAX);
        self.now.monotonic
            + Duration::from_micros(self.rng.between(micros - micros / 10, micros + micros / 10))
    }

    /// Runs one gossip round: updates the local health, sends the member table's hash, and pings one
    /// unwatched member.
    fn gossip_round(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        self.clocks.expire(now);
        self.prober.begin_period(now, &self.table);
        let live = self.sample_live_members();
        let reachable: Vec<NodeId> =
            live.iter().copied().filter(|&id| self.prober.links.is_reachable(id)).collect();
        let digest = dissemination::digest(&self.table);
        if let Some(&partner) = self.rng.pick(if reachable.is_empty() { &live } else { &reachable }) {
            self.send(partner, digest.clone(), out);
        }
        if self.rng.chance(GONE_DIGEST_PER_MILLE)
            && let Some(&id) = self.rng.pick(self.table.index().gone())
        {
            self.send(id, digest.clone(), out);
        }
        // The load on the seeds must not grow with the cluster.
        let seed_per_mille =
            SEED_DIGEST_PER_MILLE.div_ceil(self.table.len().div_ceil(SMALL_CLUSTER_MAX) as u32);
        if reachable.is_empty() || self.rng.chance(seed_per_mille) {
            let others =
                self.seeds.current().iter().filter(|seed| !self.table.own().addresses.contains(seed));
            let seeds: Vec<_> = others.copied().collect();
            if let Some(&seed) = self.rng.pick(&seeds) {
                self.send_to(Destination::Address(seed), digest, out);
            }
        }
        // Ping a random unwatched member, so that a broken link is found even if no request uses it.
        // Prefer one whose clock this node needs.
        let mut unwatched = self.clocks.wanted();
        unwatched.retain(|id| self.health(*id) == Some(Health::Alive) && !self.prober.is_watched(*id));
        if unwatched.is_empty() {
            unwatched.extend(live.into_iter().filter(|id| !self.prober.is_watched(*id)));
        }
        if let Some(&id) = self.rng.pick(&unwatched) {
            self.ping(id, out);
        }
    }

    /// Sends this run's confirmed boot claim to the next batch of members. A member that hears from this node
    /// before its turn asks for the claim.
    fn announce_run(&mut self, out: &mut Vec<Effect>) {
        let batch: Vec<NodeId> =
            self.unannounced.drain(..self.unannounced.len().min(CLAIMS_PER_BATCH)).collect();
        self.send_boot_claim(batch, out);
    }

    fn ping(&mut self, id: NodeId, out: &mut Vec<Effect>) {
        let ping = self.prober.ping(self.now.monotonic, id, &self.table);
        self.send(id, ping, out);
    }

    fn ping_indirectly(&mut self, target: NodeId, out: &mut Vec<Effect>) {
        let mut helpers: Vec<NodeId> = self
            .sample_live_members()
            .into_iter()
            .filter(|&id| id != target && self.prober.links.is_reachable(id))
            .collect();
        self.rng.shuffle(&mut helpers);
        for &helper in helpers.iter().take(INDIRECT_HELPERS) {
            self.send(helper, Body::PingRequest { target }, out);
        }
    }

    /// When the next background write of the member table is due.
    fn table_write_due(&self) -> Moment {
        let has_any = self.cluster.is_some() && (self.table.has_unsaved() || self.boot_records.has_unsaved());
        if has_any { self.writer.next_table_write() } else { Moment::NEVER }
    }

    /// The earliest time at which a timer is due.
    fn compute_deadline(&self) -> Moment {
        if self.candidate.is_some() {
            return self.next_round;
        }
        self.next_round
            .min(self.prober.next_deadline(self.now.monotonic, &self.table))
            .min(self.dissemination.due().unwrap_or(Moment::NEVER))
            .min(self.table_write_due())
    }
}

/// Bootstrap, and the steps that wait for a write to become durable.
impl Membership {
    /// Resumes whatever was waiting for a write that is now durable.
    fn on_durable(&mut self, token: PersistToken, out: &mut Vec<Effect>) {
        match self.writer.on_durable(token) {
            Some(WritePurpose::BootstrapVote) => {
                let now = self.now.monotonic;
                self.with_bootstrap(out, |bootstrap, rng, actions| {
                    bootstrap.on_vote_durable(now, rng, actions)
                });
            }
            Some(WritePurpose::Cluster(cluster, lines)) => self.join_cluster(cluster, lines, out),
            Some(WritePurpose::RingEntries(entries)) => {
                let own = self.table.own().amnesia;
                for mut entry in entries {
                    if entry.id == self.id {
                        // Keep a durable amnesia generation that was raised after this write was requested.
                        entry.amnesia = entry.amnesia.max(own);
                    }
                    self.ring_entries.insert(entry);
                }
                if self.ring_entries.is_complete() {
                    out.push(Effect::Changed);
                }
                self.serve_if_ready(out);
            }
            Some(WritePurpose::Incarnation(incarnation, version)) => {
                if (incarnation, version) > self.table.own().age() {
                    self.table.write_own(Entry { incarnation, version, ..self.table.own().clone() });
                    self.spread(self.id);
                }
            }
            Some(WritePurpose::Amnesia(generation)) => {
                let mut own = self.table.own().clone();
                own.amnesia = own.amnesia.max(generation);
                own.version = own.version.saturating_add(1);
                self.table.write_own(own);
                self.ring_entries.raise_amnesia(self.id, generation);
                self.spread(self.id);
                if self.ring_entries.is_complete() {
                    out.push(Effect::Changed);
                }
            }
            Some(WritePurpose::ConfirmRun) => {
                self.boot_records.confirm_run();
                self.unannounced = self.others_from(self.id).collect();
                self.announce_run(out);
                out.push(Effect::RunConfirmed);
            }
            Some(WritePurpose::MemberTable | WritePurpose::Seeds) | None => {}
        }
    }

    /// Calls into the protocol that creates a cluster, and carries out the actions that it returns. Does
    /// nothing if this node already belongs to a cluster.
    fn with_bootstrap(
        &mut self,
        out: &mut Vec<Effect>,
        call: impl FnOnce(&mut Bootstrap, &mut Rng, &mut Vec<BootstrapAction>),
    ) {
        let Some(candidate) = &mut self.candidate else { return };
        let mut actions = Vec::new();
        call(&mut candidate.bootstrap, &mut self.rng, &mut actions);
        self.run_bootstrap_actions(actions, out);
    }

    fn run_bootstrap_actions(&mut self, actions: Vec<BootstrapAction>, out: &mut Vec<Effect>) {
        for step in actions {
            match step {
                BootstrapAction::Send(to, body) => self.send(to, body, out),
                BootstrapAction::SendToAddress(address, body) => {
                    self.send_to(Destination::Address(address), body, out);
                }
                BootstrapAction::SaveVote(bootstrap_vote) => {
                    self.writer.save_bootstrap_vote(&bootstrap_vote, out)
                }
                BootstrapAction::SaveCluster(cluster) => {
                    let candidates =
                        self.candidate.iter().flat_map(|candidate| candidate.bootstrap.entries());
                    self.writer.save_cluster(cluster, self.table.own(), candidates, out);
                }
                BootstrapAction::Warn(text) => self.warn(text, out),
            }
        }
    }

    /// Joins the cluster once it is durable, and announces it to the other initial members.
    fn join_cluster(&mut self, cluster: Cluster, lines: Vec<MemberUpdate>, out: &mut Vec<Effect>) {
        self.candidate = None;
        self.table.pin_initial_members(cluster.initial_members.clone());
        let initial_members: Vec<_> = cluster.initial_members.ids().filter(|id| *id != self.id).collect();
        let is_initial_member = cluster.initial_members.contains(self.id);
        self.cluster = Some(cluster.clone());
        for update in lines {
            let entry = update.entry.clone();
            if entry.id == self.id {
                let mut own = self.table.own().clone();
                own.phase = own.phase.max(entry.phase);
                self.table.write_own(own);
            } else {
                self.table.merge(update);
            }
            self.table.mark_saved(entry.id);
            if entry.phase.stage == Stage::Active
                || entry.amnesia > 0
                || cluster.initial_members.contains(entry.id)
            {
                self.ring_entries.insert(entry);
            }
        }
        if is_initial_member {
            // Every initial member tells all the others, so that none has to wait for the proposer.
            for id in initial_members {
                self.send(id, Body::Bootstrapped(cluster.clone()), out);
            }
        }
        self.next_round = self.now.monotonic;
        self.spread(self.id);
        self.serve_if_ready(out);
    }

    /// Starts serving once the entries of all initial members are durable.
    fn serve_if_ready(&mut self, out: &mut Vec<Effect>) {
        if self
            .cluster
            .as_ref()
            .is_some_and(|cluster| self.ring_entries.try_complete(&cluster.initial_members))
        {
            out.push(Effect::Bootstrapped);
        }
    }

    fn save_seeds(&mut self, out: &mut Vec<Effect>) {
        let entries = self.seeds.take_entries();
        if !entries.is_empty() {
            self.writer.persist(WritePurpose::Seeds, entries, out);
        }
    }
}
