//! Cluster membership: bootstrap, gossip and failure detection.
//!
//! There is no central registry. Each node keeps a table of all members, publishes its own entry, and learns
//! the rest by gossip. Heartbeats reveal which members have failed. Three kinds of knowledge about a member
//! are kept separate:
//!
//! * Its [`Entry`] is what the member says about itself, such as its name, addresses and phase.
//! * Its [`Health`] is the cluster's gossiped opinion. It is shown to operators.
//! * Its *reachability* is whether pings from *this* node get through. Requests are routed by it, because a
//!   member that is healthy for everyone else may still be unreachable from here.
//!
//! A failure never changes which nodes store a slot; only a ring change does.
//!
//! [`Membership`] connects the parts, each of which uses only those listed after it:
//!
//! | part | job |
//! | --- | --- |
//! | `gossip` | reconciles member tables, and pushes changes |
//! | `heartbeats` | pings members, and declares them suspect or down |
//! | `bootstrap` | creates a cluster, or joins one |
//! | `persistence` | writes metadata, and tracks which entries are durable |
//! | `runs` | remembers boot records, to detect a restart from a stale copy |
//! | `time` | derives node time from the members' clocks |
//! | `table` | holds the entries and merges them, as a CRDT |

mod bootstrap;
mod effect;
mod env;
mod format;
mod gossip;
mod heartbeats;
mod lifecycle;
mod messages;
mod packing;
mod persistence;
mod recovered;
mod runs;
mod table;
#[cfg(any(test, feature = "test-support"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod time;

use std::net::SocketAddr;
use std::time::Duration;

use starling_core::config::NodeConfig;
use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::entry::{Entry, Name, Phase, Stage};
use starling_core::ring::member::RingMember;
use starling_core::rng::Rng;
use starling_core::time::{Moment, Now};
use starling_core::wire::boot::LogProgress;
use starling_core::wire::client::{Health, MemberView};
use starling_core::wire::gossip::{Body, Gossip, MemberUpdate};
pub use starling_core::wire::gossip::{Cluster, InitialMembers};

use self::bootstrap::{Bootstrap, Candidate};
pub use self::bootstrap::{BootstrapPromise, BootstrapVote};
pub use self::effect::{Effect, PersistToken};
use self::env::Env;
pub use self::format::RecoverError;
use self::gossip::{Gossiper, Seeds};
use self::heartbeats::Heartbeats;
pub use self::persistence::RingEntries;
use self::persistence::{MetadataWriter, WritePurpose};
pub use self::recovered::Recovered;
pub(crate) use self::runs::{CLAIMS_PER_BATCH, claim_order};
pub use self::runs::{OwnBootRecord, Runs};
pub use self::table::MemberTable;
use self::time::ClockGroups;
pub use self::time::{NodeClock, NodeTime, ReportedTime, TimeSource};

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
    env: Env,
    /// Present until the node belongs to a cluster.
    candidate: Option<Candidate>,
    gossiper: Gossiper,
    heartbeats: Heartbeats,
    runs: Runs,
    writer: MetadataWriter,
    run_state: RunState,
    next_round: Moment,
    deadline: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunState {
    Starting,
    Running,
    Stopped,
}

/// Inputs.
impl Membership {
    /// Creates the state at startup from this node's entry `own` and the durable state `recovered`.
    ///
    /// The incarnation of `own` must exceed all earlier ones (see [`Recovered::incarnation_of`]). The stored
    /// phase and amnesia generation override those in `own`, as do the place, zone and weight of an initial
    /// member. `own_boot_record` is the boot record of this run.
    #[must_use]
    pub fn new(
        config: &NodeConfig,
        own: Entry,
        own_boot_record: OwnBootRecord,
        recovered: Recovered,
        mut rng: Rng,
    ) -> Membership {
        let own = recovered.resume(own);
        let Recovered { cluster, bootstrap_vote, members, seeds, own_boot_record: _, boot_records } =
            recovered;
        let seeds = Seeds::new(seeds, config.seeds.clone());
        let bootstrap = || Bootstrap::new(own.clone(), config, seeds.current().to_vec(), bootstrap_vote);
        let candidate = cluster.is_none().then(bootstrap).map(Candidate::new);
        let initial_members = cluster.as_ref().map(|cluster| cluster.initial_members.clone());
        let table = MemberTable::new(own, initial_members, members, config.membership.book_max);
        Membership {
            candidate,
            gossiper: Gossiper::new(seeds),
            heartbeats: Heartbeats::new(&config.membership, rng.bits()),
            runs: Runs::new(own_boot_record, boot_records),
            writer: MetadataWriter::new(&table),
            env: Env::new(config.membership.period, cluster, table, rng),
            run_state: RunState::Starting,
            next_round: Moment::default(),
            deadline: Moment::NEVER,
        }
    }

    /// Starts sending and receiving. Call it once this node's incarnation is durable.
    pub fn start(&mut self, now: Now, out: &mut Vec<Effect>) {
        let Membership { env, heartbeats, writer, .. } = self;
        self.run_state = RunState::Running;
        env.now = now;
        self.next_round = now.monotonic;
        self.gossiper.seeds.save(writer, out);
        if env.cluster.is_some() {
            for id in env.table.index().live().to_vec() {
                heartbeats.prober.on_health_changed(id, env.table.health(id), env, out);
            }
            env.spread(env.id);
            writer.serve_if_ready(env, out);
        }
        self.run_due(out);
    }

    /// Handles a gossip message from another node. If it acknowledges a ping, returns when that ping was sent.
    pub fn handle(
        &mut self,
        now: Now,
        from: NodeId,
        message: Gossip,
        out: &mut Vec<Effect>,
    ) -> Option<Moment> {
        if !self.advance_to(now) || from == self.env.id {
            return None;
        }
        let mut ping_sent = None;
        match (&self.env.cluster, message.cluster) {
            (Some(mine), Some(theirs)) if mine.id != theirs => {
                let who = self.name(from).map_or_else(|| format!("node {from}"), ToString::to_string);
                self.env.warn(messages::other_cluster(&who, theirs, mine.id), out);
            }
            (Some(_), Some(_)) => ping_sent = self.receive_from_member(from, message, out),
            // The sender has no cluster, so tell it about this one. If the sender meant to bootstrap another
            // cluster, it will warn its operator.
            (Some(cluster), None) => self.env.send(from, Body::Bootstrapped(cluster.clone()), out),
            (None, _) => {
                if let Some(candidate) = &mut self.candidate {
                    candidate.receive(from, message, &mut self.writer, &mut self.env, out);
                }
            }
        }
        self.run_due(out);
        ping_sent
    }

    fn receive_from_member(
        &mut self,
        from: NodeId,
        message: Gossip,
        out: &mut Vec<Effect>,
    ) -> Option<Moment> {
        let Membership { env, gossiper, heartbeats, runs, writer, .. } = self;
        if env.table.get(from).is_some() {
            heartbeats.prober.links.on_message(env.now.monotonic, from);
        } else if !matches!(message.body, Body::Items { .. } | Body::Correction { .. } | Body::Digest { .. })
        {
            env.send(from, gossip::ask_for_entry(&env.table, from), out);
        }
        if let Body::Ack { progress, .. } = message.body
            && !runs.on_progress(from, progress)
        {
            env.send(from, Body::Unknown { nonce: progress.nonce }, out);
        }
        match message.body {
            Body::Ping { .. } | Body::Ack { .. } | Body::PingRequest { .. } | Body::IndirectAck { .. } => {
                return heartbeats.receive(from, message, runs.progress(), env, out);
            }
            Body::BootClaim(_) | Body::Known { .. } | Body::Unknown { .. } => {
                runs.receive(from, message.body, env, out)
            }
            Body::Digest { .. }
            | Body::Buckets { .. }
            | Body::Listing { .. }
            | Body::Request { .. }
            | Body::Items { .. }
            | Body::Correction { .. } => {
                gossiper.receive(from, message.body, (&mut heartbeats.prober, runs, writer), env, out);
            }
            // Both sides have a cluster, so bootstrap messages are obsolete.
            Body::Candidate { .. }
            | Body::Propose { .. }
            | Body::Confirm { .. }
            | Body::Bound { .. }
            | Body::Released { .. }
            | Body::Bootstrapped(_) => {}
        }
        None
    }

    /// Runs the timers that are due. Early calls are harmless.
    pub fn tick(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.advance_to(now) {
            self.run_due(out);
        }
    }

    /// Records that a message other than gossip came directly from a member, which shows that it is alive.
    pub fn on_message(&mut self, now: Now, from: NodeId) {
        if self.advance_to(now) && from != self.env.id && self.env.table.get(from).is_some() {
            self.deadline = self.deadline.min(self.heartbeats.prober.links.on_message(now.monotonic, from));
        }
    }

    /// Pings a member soon, even if this node does not watch it. Call it when a request to the member times
    /// out.
    pub fn probe_soon(&mut self, now: Now, member: NodeId) {
        if self.advance_to(now) && member != self.env.id && self.env.table.get(member).is_some() {
            self.heartbeats.prober.links.probe_soon(now.monotonic, member);
            self.deadline = self.deadline.min(self.heartbeats.prober.links.next_ping(member));
        }
    }

    /// Reports that the write with this token is durable, and resumes whatever was waiting for it.
    pub fn persisted(&mut self, now: Now, token: PersistToken, out: &mut Vec<Effect>) {
        if !self.advance_to(now) {
            return;
        }
        let Membership { env, runs, writer, .. } = self;
        match writer.take_purpose(token) {
            Some(WritePurpose::BootstrapVote) if let Some(candidate) = &mut self.candidate => {
                candidate.on_vote_durable(writer, env, out);
            }
            Some(WritePurpose::Cluster(cluster, saved)) => {
                self.candidate = None;
                self.next_round = now.monotonic;
                bootstrap::join(cluster, saved, writer, env, out);
            }
            Some(WritePurpose::RingEntries(entries)) => writer.on_ring_entries_durable(entries, env, out),
            Some(WritePurpose::Incarnation(incarnation, version)) => {
                if (incarnation, version) > env.table.own().age() {
                    env.table.write_own(Entry { incarnation, version, ..env.table.own().clone() });
                    env.spread(env.id);
                }
            }
            Some(WritePurpose::Amnesia(generation)) => writer.on_amnesia_durable(generation, env, out),
            Some(WritePurpose::ConfirmRun) => {
                runs.confirm(claim_order(&env.table, env.id).collect());
                runs.announce(env, out);
                out.push(Effect::RunConfirmed);
            }
            Some(WritePurpose::BootstrapVote | WritePurpose::MemberTable | WritePurpose::Seeds) | None => {}
        }
        self.run_due(out);
    }

    /// Records the log position attached to a member's acknowledgement. Like a position from a heartbeat, it
    /// is saved with the next background write of the member table.
    pub fn on_progress(&mut self, now: Now, by: NodeId, progress: LogProgress, out: &mut Vec<Effect>) {
        if !self.advance_to(now) || self.env.cluster.is_none() {
            return;
        }
        if self.runs.on_progress(by, progress) {
            self.deadline = self.deadline.min(self.writer.table_write_due(&self.runs, &self.env));
        } else if self.runs.should_request_claim(by, progress.nonce) {
            self.env.send(by, Body::Unknown { nonce: progress.nonce }, out);
        }
    }

    /// Sends this node's boot claim to `members`. Each replies with whether it remembers a later record.
    pub fn send_boot_claim(&self, members: impl IntoIterator<Item = NodeId>, out: &mut Vec<Effect>) {
        self.runs.send_claim(members, &self.env, out);
    }

    /// Marks this run as confirmed, once enough members have confirmed its boot claim.
    /// This takes effect when it is durable, which [`Effect::RunConfirmed`] reports. From then on, other
    /// members rely on this run and remember it.
    pub fn confirm_run(&mut self, out: &mut Vec<Effect>) {
        self.writer.save_confirmation(&self.runs, out);
    }

    /// Announces a clean shutdown, so that the other members need not detect it.
    pub fn announce_stop(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.advance_to(now) {
            self.run_state = RunState::Stopped;
            self.deadline = Moment::NEVER;
            if self.env.cluster.is_some() {
                lifecycle::announce_stop(&mut self.env, out);
                self.writer.save_table(&mut self.runs, &mut self.env, out);
            }
        }
    }

    /// Merges the entries that another node attached when it refused a request.
    pub fn merge_entries(&mut self, now: Now, entries: Vec<Entry>, out: &mut Vec<Effect>) {
        if self.advance_to(now) && self.env.cluster.is_some() {
            // `Alive` ranks lowest, so it leaves the recorded health unchanged if the table already has this
            // version of the entry.
            let updates = entries.into_iter().map(|entry| MemberUpdate { entry, health: Health::Alive });
            let listeners = (&mut self.heartbeats.prober, &mut self.runs, &mut self.writer);
            self.gossiper.merge(updates.collect(), listeners, &mut self.env, out);
            self.run_due(out);
        }
    }

    /// Replaces this node's addresses and seeds. New addresses are gossiped under a higher entry version.
    pub fn relocate(
        &mut self,
        now: Now,
        own: Vec<SocketAddr>,
        seeds: Vec<SocketAddr>,
        out: &mut Vec<Effect>,
    ) {
        if !self.advance_to(now) {
            return;
        }
        lifecycle::set_addresses(own, &mut self.env);
        if self.gossiper.seeds.replace(seeds) {
            self.gossiper.seeds.save(&mut self.writer, out);
        }
        if let Some(candidate) = &mut self.candidate {
            candidate
                .bootstrap
                .relocate(self.env.table.own().clone(), self.gossiper.seeds.current().to_vec());
        }
        self.run_due(out);
    }

    /// Raises this node's amnesia generation after data loss, and returns it. The generation takes effect and
    /// is gossiped once it is durable, at which point [`Effect::Changed`] is emitted.
    pub fn raise_amnesia_generation(&mut self, now: Now, out: &mut Vec<Effect>) -> u32 {
        self.advance_to(now);
        let generation = self.writer.raise_amnesia(&self.env.table, out);
        self.run_due(out);
        generation
    }

    /// Marks this node as active, meaning that it stores slots. Clients look for replicas only among active
    /// nodes.
    pub fn activate(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.advance_to(now) && self.own().phase.stage != Stage::Active {
            let generation = self.own().phase.generation.max(1);
            self.env.publish(|own| own.phase = Phase { generation, stage: Stage::Active });
            self.writer.ring_entries.mark_unsaved(self.env.id);
            self.run_due(out);
        }
    }

    /// Marks nodes as having left the ring permanently.
    pub fn retire(&mut self, now: Now, nodes: impl Iterator<Item = NodeId>, out: &mut Vec<Effect>) {
        if self.advance_to(now) {
            nodes.for_each(|id| lifecycle::retire(id, &mut self.writer.ring_entries, &mut self.env));
            self.run_due(out);
        }
    }

    /// Sets the ring's members, which determine whose clocks must agree.
    pub fn set_ring_members(&mut self, members: &[RingMember], now: Now) {
        let groups = ClockGroups::of(self.env.id, members, |node| Some(self.address(node)?.ip()));
        self.env.clock.set_members(members.len(), groups, now);
    }
}

/// Timers.
impl Membership {
    /// The time by which [`tick`](Membership::tick) must be called.
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        self.deadline
    }

    /// Advances the clocks to `now`. Returns false before startup and after shutdown, in which case the
    /// caller should do nothing.
    fn advance_to(&mut self, now: Now) -> bool {
        if self.run_state != RunState::Running {
            return false;
        }
        // A late call means that this process was paused.
        let late = now.monotonic.since(self.deadline.max(self.env.now.monotonic));
        if late > self.env.period / 2 {
            self.heartbeats.on_pause(late);
        }
        self.env.now = now;
        self.env.clock.observe(now);
        true
    }

    /// Runs everything that is due and computes the next deadline.
    fn run_due(&mut self, out: &mut Vec<Effect>) {
        if self.run_state == RunState::Stopped {
            return;
        }
        let Membership { env, gossiper, heartbeats, runs, writer, .. } = self;
        let now = env.now.monotonic;
        heartbeats.prober.update_watched(now, &mut env.table);
        writer.save_ring_entries(&mut env.table, out);
        let is_round_due = self.next_round <= now;
        if is_round_due {
            // Up to 10 % jitter, so that the rounds of different nodes do not coincide.
            let micros = u64::try_from(env.period.as_micros()).unwrap_or(u64::MAX);
            self.next_round =
                now + Duration::from_micros(env.rng.between(micros - micros / 10, micros + micros / 10));
        }
        if let Some(candidate) = &mut self.candidate {
            self.deadline = self.next_round;
            if is_round_due {
                candidate.round(writer, env, out);
            }
            return;
        }
        heartbeats.prober.links.mark_unreachable(now);
        if is_round_due {
            env.clock.expire(now);
            heartbeats.prober.begin_period(now, &env.table);
            let live = env.sample_live_members();
            gossiper.round(&live, &heartbeats.prober, env, out);
            heartbeats.prober.ping_unwatched(&live, env, out);
            runs.announce(env, out);
        }
        heartbeats.tick(env, out);
        if env.rumours_due <= now {
            gossip::push_rumours(env, out);
        }
        if writer.table_write_due(runs, env) <= now {
            writer.save_table(runs, env, out);
        }
        heartbeats.prober.update_watched(now, &mut env.table);
        let timers = [heartbeats.next_deadline(env), env.rumours_due, writer.table_write_due(runs, env)];
        self.deadline = timers.into_iter().fold(self.next_round, Moment::min);
    }
}

/// The parts, and the queries that are frequent or involve several parts.
impl Membership {
    /// The member table, which may include changes that are not durable yet.
    #[must_use]
    pub fn table(&self) -> &MemberTable {
        &self.env.table
    }

    /// The durable entries, from which rings are built.
    #[must_use]
    pub fn ring_entries(&self) -> &RingEntries {
        &self.writer.ring_entries
    }

    /// The boot records of this node and of the other members.
    #[must_use]
    pub fn runs(&self) -> &Runs {
        &self.runs
    }

    /// The boot records, for reporting the progress of the log.
    pub fn runs_mut(&mut self) -> &mut Runs {
        &mut self.runs
    }

    /// Node time, and what this node knows of the other members' clocks.
    #[must_use]
    pub fn clock(&self) -> &NodeClock {
        &self.env.clock
    }

    /// The node time when the local clocks read `now`.
    #[must_use]
    pub fn time(&self, now: Now) -> NodeTime {
        self.env.clock.time(now)
    }

    /// The cluster, once it is known and durable.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.env.cluster.as_ref()
    }

    /// This node's own entry.
    #[must_use]
    pub fn own(&self) -> &Entry {
        self.env.table.own()
    }

    #[must_use]
    pub fn entry(&self, id: NodeId) -> Option<&Entry> {
        self.env.table.entry(id)
    }

    #[must_use]
    pub fn name(&self, id: NodeId) -> Option<&Name> {
        self.entry(id).map(|entry| &entry.name)
    }

    /// A member's gossiped health.
    #[must_use]
    pub fn health(&self, id: NodeId) -> Option<Health> {
        self.env.table.health(id)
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
        id == self.env.id
            || (self.heartbeats.prober.links.is_reachable(id) && self.health(id) != Some(Health::Stopped))
    }

    /// Whether gossip says that the member is down or stopped, and this node cannot reach it either.
    #[must_use]
    pub fn is_gone(&self, id: NodeId) -> bool {
        let is_gone = matches!(self.health(id), None | Some(Health::Down | Health::Stopped));
        is_gone && !self.is_reachable(id)
    }

    /// All members as shown to operators, sorted by id.
    #[must_use]
    pub fn members(&self) -> Vec<MemberView> {
        let view = |update: &MemberUpdate| MemberView {
            entry: update.entry.clone(),
            health: update.health,
            reachable: self.is_reachable(update.entry.id),
        };
        self.env.table.iter().map(view).collect()
    }

    /// Changes whenever [`members`](Membership::members) does.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.env.table.version() + self.heartbeats.prober.links.version()
    }

    /// Builds a message that tells a member's old process to exit, because the member has been recovered onto
    /// another disk. The message contains the member's current entry. Returns `None` unless the recovery came
    /// after the start of `incarnation`.
    ///
    /// The caller must send it on the old process's connection, since all other messages go to the recovered
    /// process.
    #[must_use]
    pub fn later_process(&self, member: NodeId, incarnation: Incarnation) -> Option<Gossip> {
        self.runs.last_recovery(member).filter(|recovery| *recovery > incarnation)?;
        let update = self.env.table.get(member)?.clone();
        let cluster = self.env.cluster.as_ref()?.id;
        Some(Gossip::new(Some(cluster), Body::Correction { updates: vec![update] }))
    }

    /// Why this node is not serving yet, as text for operators; `None` once it is.
    #[must_use]
    pub fn waiting_for(&self) -> Option<String> {
        if self.writer.ring_entries.is_complete() {
            return None;
        }
        match (&self.candidate, &self.env.cluster) {
            (Some(candidate), _) => Some(candidate.waiting_for(self.env.now.monotonic)),
            (None, Some(cluster)) => {
                let known = self.writer.ring_entries.count_known(&cluster.initial_members);
                Some(messages::missing_entries(known, cluster.initial_members.len()))
            }
            (None, None) => None,
        }
    }
}
