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

mod addresses;
mod boot_records;
mod clock_offsets;
mod detector;
mod dissemination;
mod founding;
mod founding_diagnosis;
mod founding_messages;
mod member_table;
mod name_check;
mod packing;
mod persistence;
mod reachability;
mod receive;
mod recovered;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod timers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use starling_core::config::{MembershipConfig, NodeConfig};
use starling_core::id::{Lsn, NodeId};
use starling_core::ring::entry::{Entry, Name, Stage};
use starling_core::rng::Rng;
use starling_core::time::{Moment, Now};
use starling_core::wire::boot::{BootClaim, BootRecord, LogProgress};
use starling_core::wire::client::{Health, MemberView};
use starling_core::wire::gossip::{ADDRESSES_MAX, Body, Gossip, MemberUpdate};
pub use starling_core::wire::gossip::{Cluster, Founders};

use self::boot_records::BootRecords;
pub use self::boot_records::OwnBootRecord;
use self::clock_offsets::ClockOffsets;
use self::detector::Detector;
use self::dissemination::Dissemination;
use self::founding::Founding;
pub use self::founding::{FoundingPromise, FoundingVote};
use self::member_table::MemberTable;
use self::name_check::NameCheck;
use self::persistence::{PendingWrites, WritePurpose};
use self::reachability::Links;
pub use self::recovered::{RecoverError, Recovered};
use crate::output::{Destination, Notice};
use crate::storage::op::MetaKey;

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
    /// The entries that decide the ring changed, and the change is durable: rebuild the ring from
    /// [`Membership::ring_members`]. Only emitted after `Founded`.
    Changed,
    /// Another process is running under this identity with a higher amnesia generation (given here). This
    /// process must exit.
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
    /// [`Membership::grant_vote`].
    VoteDurable,
    /// The cluster and the entries of all its initial members are durable: build the ring from
    /// [`Membership::ring_members`] and start serving. Emitted once per run.
    Founded,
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
    config: MembershipConfig,
    id: NodeId,
    seeds: Vec<SocketAddr>,
    /// Seeds that are on disk and no longer configured; the next write removes them.
    stale_seeds: Vec<SocketAddr>,
    rng: Rng,
    table: MemberTable,
    links: Links,
    detector: Detector,
    dissemination: Dissemination,
    clocks: ClockOffsets,
    boot_records: BootRecords,
    /// Present until the node belongs to a cluster.
    founding: Option<Founding>,
    /// Present while a joining node checks that its name is not taken.
    name_check: Option<NameCheck>,
    cluster: Option<Cluster>,
    /// The durable entries of all ring members, and of some other members. The ring is built from these.
    ring_entries: BTreeMap<NodeId, Entry>,
    /// Members whose ring-relevant fields changed and whose write has not been requested yet.
    ring_entries_unsaved: BTreeSet<NodeId>,
    writes: PendingWrites,
    /// Members that this node's failure detector watches, computed from the member table at `watched_at_version`.
    watched: BTreeSet<NodeId>,
    watched_at_version: u64,
    /// The highest amnesia generation submitted for writing.
    amnesia: u32,
    /// Pings sent on behalf of other members: ping number, requesting member, target.
    indirect_pings: Vec<(u64, NodeId, NodeId)>,
    /// Recent warnings, and when each was last logged.
    warned_at: BTreeMap<String, Moment>,
    /// When this node received entries for its own id and incarnation that it did not write.
    identity_conflicts: Vec<Moment>,
    has_started: bool,
    is_leaving: bool,
    is_serving: bool,
    /// How many more pings to unwatched members are allowed in this period.
    extra_pings_left: usize,
    now: Now,
    next_round: Moment,
    deadline: Moment,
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
        let Recovered { cluster, founding_vote, members, seeds, own_boot_record: _, boot_records } =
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
        let (seeds, stale_seeds) = if config.seeds.is_empty() {
            (seeds, Vec::new())
        } else {
            (config.seeds.clone(), seeds.into_iter().filter(|seed| !config.seeds.contains(seed)).collect())
        };
        let settings = config.membership.clone();
        // With neither seeds nor an initial cluster size, the node bootstraps a single-node cluster. A
        // promise from an earlier run still binds it.
        let founds_alone = seeds.is_empty() && !config.awaits_seeds;
        let founding_size = config.found.or(founds_alone.then_some(1));
        let founding = cluster.is_none().then(|| {
            Founding::new(
                own.clone(),
                founding_size,
                config.replicas,
                seeds.clone(),
                settings.period,
                founding_vote,
            )
        });
        let founders = cluster.as_ref().map(|cluster| cluster.founders.clone());
        let amnesia = own.amnesia;
        let table = MemberTable::new(own.clone(), founders, members, settings.book_max);
        let ring_entries =
            table.iter().map(|update| &update.entry).map(|entry| (entry.id, entry.clone())).collect();
        Membership {
            id: own.id,
            seeds,
            stale_seeds,
            table,
            links: Links::new(settings.period, settings.silence_max, rng.bits()),
            detector: Detector::new(&settings),
            dissemination: Dissemination::default(),
            clocks: ClockOffsets::default(),
            boot_records: BootRecords::new(own_boot_record, boot_records),
            founding,
            name_check: None,
            cluster,
            ring_entries,
            ring_entries_unsaved: BTreeSet::new(),
            writes: PendingWrites::default(),
            watched: BTreeSet::new(),
            watched_at_version: 0,
            amnesia,
            indirect_pings: Vec::new(),
            warned_at: BTreeMap::new(),
            identity_conflicts: Vec::new(),
            has_started: false,
            is_leaving: false,
            is_serving: false,
            extra_pings_left: 0,
            now: Now::default(),
            next_round: Moment::default(),
            deadline: Moment::NEVER,
            config: settings,
            rng,
        }
    }

    /// Starts sending and receiving. Call it once this node's incarnation is durable.
    pub fn start(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.has_started = true;
        self.now = now;
        self.next_round = now.monotonic;
        self.save_seeds(out);
        if self.cluster.is_some() {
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
            self.links.on_message(now.monotonic, from);
            self.deadline = self.deadline.min(self.links.next_ping(from));
        }
    }

    /// Pings a member soon, even if this node does not watch it. Call it when a request to the member times
    /// out.
    pub fn probe_soon(&mut self, now: Now, member: NodeId) {
        if self.advance_to(now) && member != self.id && self.table.get(member).is_some() {
            self.links.probe_soon(now.monotonic, member);
            self.deadline = self.deadline.min(self.links.next_ping(member));
        }
    }

    /// Reports that the write with this token is durable, and resumes whatever was waiting for it.
    pub fn persisted(&mut self, now: Now, token: PersistToken, out: &mut Vec<Effect>) {
        if self.advance_to(now) {
            self.on_durable(token, out);
            self.run_due(out);
        }
    }

    /// Reports a log entry that is more than bookkeeping about other members. Only such entries advance this
    /// node's [`LogProgress`].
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

    /// Records the log position attached to a member's acknowledgement. Like one from a heartbeat, it is
    /// saved with the next background write of the member table.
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

    /// Sends this node's boot claim to `members`. Each replies with whether it remembers a later record.
    pub fn send_boot_claim(&self, members: impl IntoIterator<Item = NodeId>, out: &mut Vec<Effect>) {
        for id in members {
            self.send(id, Body::BootClaim(self.boot_records.claim().clone()), out);
        }
    }

    /// Marks this run as confirmed (gives it a "vote"), once enough members have confirmed its boot claim.
    /// This takes effect when it is durable, which [`Effect::VoteDurable`] reports. From then on, other
    /// members rely on this run and remember it.
    pub fn grant_vote(&mut self, out: &mut Vec<Effect>) {
        if !self.claim().votes && !self.writes.is_pending(|purpose| matches!(purpose, WritePurpose::Vote)) {
            let entry = self.boot_records.entry_with_vote();
            self.persist(WritePurpose::Vote, vec![entry], out);
        }
    }

    /// Announces a clean shutdown, so that the other members need not detect it.
    pub fn announce_stop(&mut self, now: Now, out: &mut Vec<Effect>) {
        if !self.advance_to(now) {
            return;
        }
        self.is_leaving = true;
        self.deadline = Moment::NEVER;
        if self.cluster.is_none() {
            return;
        }
        // Use a new version, so that no suspicion about the previous one outranks *stopped*.
        let mut own = self.table.own().clone();
        own.version = own.version.saturating_add(1);
        self.table.write_own(own);
        self.table.mark_own_stopped();
        let mut to = self.live_members();
        self.rng.shuffle(&mut to);
        to.truncate(timers::STOP_RECIPIENTS_MAX);
        let update: Vec<_> = self.table.get(self.id).cloned().into_iter().collect();
        for id in to {
            self.send(id, Body::Items { updates: update.clone() }, out);
        }
        self.write_table(out);
    }

    /// Merges the entries that another node attached when it refused a request.
    pub fn merge_entries(&mut self, now: Now, entries: Vec<Entry>, out: &mut Vec<Effect>) {
        if self.advance_to(now) && self.cluster.is_some() {
            for entry in entries {
                // `Alive` ranks lowest, so it cannot override the health of an entry with the same version.
                self.merge_update(MemberUpdate { entry, health: Health::Alive }, out);
            }
            self.run_due(out);
        }
    }

    /// Advances the clocks to `now`. Returns false before startup and after shutdown, in which case the
    /// caller should do nothing.
    fn advance_to(&mut self, now: Now) -> bool {
        if !self.has_started || self.is_leaving {
            return false;
        }
        // A late call means that this process was paused. Silence during the pause says nothing about the
        // other members, and the detector becomes more cautious for a while.
        let late = now.monotonic.since(self.deadline.max(self.now.monotonic));
        if late > self.config.period / 2 {
            self.links.exclude_pause(late);
            self.detector.on_late_wakeup(late);
        }
        self.now = now;
        self.clocks.observe(now);
        true
    }

    /// Runs everything that is due and computes the next deadline.
    fn run_due(&mut self, out: &mut Vec<Effect>) {
        if self.is_leaving {
            return;
        }
        self.update_watched();
        self.save_ring_entries(out);
        self.run_timers(out);
        self.update_watched();
        self.deadline = self.compute_deadline();
    }

    fn update_watched(&mut self) {
        if self.watched_at_version != self.table.version() {
            self.watched_at_version = self.table.version();
            self.watched = self.detector.watched(self.id, &self.table);
            let others = self.table.iter().map(|update| update.entry.id).filter(|&id| id != self.id);
            self.links.set_members(&others.collect());
        }
    }

    fn send(&self, to: NodeId, body: Body, out: &mut Vec<Effect>) {
        self.send_to(Destination::Node { id: to, address: self.address(to) }, body, out);
    }

    fn send_to(&self, to: Destination, body: Body, out: &mut Vec<Effect>) {
        let cluster = self.cluster.as_ref().map(|cluster| cluster.id);
        out.push(Effect::Send { to, message: Gossip { cluster, body } });
    }

    /// Warns operators, with the same text at most once a minute.
    fn warn(&mut self, text: String, out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        self.warned_at.retain(|_, said| now.since(*said) < timers::WARN_AGAIN_AFTER);
        if self.warned_at.len() < timers::WARNINGS_MAX && !self.warned_at.contains_key(&text) {
            self.warned_at.insert(text.clone(), now);
            out.push(Effect::Notice(Notice::Trouble(text)));
        }
    }

    /// The other members whose gossiped health is alive or suspect.
    fn live_members(&self) -> Vec<NodeId> {
        let is_live = |health| matches!(health, Health::Alive | Health::Suspect);
        self.table
            .iter()
            .filter(|update| update.entry.id != self.id && is_live(update.health))
            .map(|update| update.entry.id)
            .collect()
    }

    /// This node's own entry.
    #[must_use]
    pub fn own(&self) -> &Entry {
        self.table.own()
    }

    /// The entries of all members, including this node, sorted by id.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.table.iter().map(|update| &update.entry)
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

    /// Whether this node can reach the member, judging by its own pings. The only gossip that counts is the
    /// member's announcement of a clean shutdown.
    #[must_use]
    pub fn is_reachable(&self, id: NodeId) -> bool {
        id == self.id || (self.links.is_reachable(id) && self.health(id) != Some(Health::Stopped))
    }

    /// Whether gossip says that the member is down or stopped, and this node cannot reach it either.
    #[must_use]
    pub fn is_gone(&self, id: NodeId) -> bool {
        let is_gone = matches!(self.health(id), None | Some(Health::Down | Health::Stopped));
        is_gone && !self.links.is_reachable(id)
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

    /// The durable entries of the ring members, sorted by id; empty before [`Effect::Founded`]. Rings are
    /// built from these rather than from [`entries`](Membership::entries), which may include changes that a
    /// crash would undo.
    pub fn ring_members(&self) -> impl Iterator<Item = &Entry> {
        self.ring_entries.values().filter(|entry| self.is_serving && entry.phase.stage == Stage::Active)
    }

    /// This node's durable amnesia generation.
    #[must_use]
    pub fn durable_amnesia(&self) -> u32 {
        self.ring_entries.get(&self.id).unwrap_or(self.table.own()).amnesia
    }

    /// A member's amnesia generation as stored durably on this node.
    #[must_use]
    pub fn durable_amnesia_of(&self, id: NodeId) -> u32 {
        if id == self.id {
            return self.durable_amnesia();
        }
        self.ring_entries.get(&id).map_or(0, |entry| entry.amnesia)
    }

    /// This node's wall clock minus the median of all the clocks that it has sampled, in milliseconds:
    /// positive if this clock is ahead.
    #[must_use]
    pub fn clock_offset(&self) -> i64 {
        self.clocks.offset()
    }

    /// Changes whenever [`members`](Membership::members) does.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.table.version() + self.links.version()
    }

    /// Why this node is not serving yet, as text for operators; `None` once it is.
    #[must_use]
    pub fn waiting_for(&self) -> Option<String> {
        if self.is_serving {
            return None;
        }
        match (&self.founding, &self.cluster) {
            (Some(founding), _) => Some(founding.waiting_for(self.now.monotonic)),
            (None, Some(cluster)) => {
                let known = cluster.founders.ids().filter(|id| self.ring_entries.contains_key(id)).count();
                Some(founding_messages::missing_entries(known, cluster.founders.len()))
            }
            (None, None) => None,
        }
    }
}
