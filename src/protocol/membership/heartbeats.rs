//! Heartbeats and failure detection: HeartBeat (*Patterns of Distributed Systems*), with the indirect probes and
//! refutable suspicion of SWIM (Das, Gupta, Motivala, 2002).
//!
//! Every period, a node pings the members that it *watches*: all of them in a small cluster, a few in a large one.
//! A member whose acks stop is *unreachable* from this node, and requests avoid it, as in Dynamo. That may just be a
//! bad link, so the node asks other members to ping it before it gossips that the member is *suspect*. The member can
//! refute that. The verdict *down* follows about 5 s after the last ack. It never changes the ring, and hints do not
//! wait for it.
//!
//! ```text
//!             no ack for              no indirect         no refutation
//!             silence_max             ack either          for suspicion
//!   Alive ─────────────────▶ probing ──────────────▶ Suspect ───────────▶ Down
//!     ▲                        │ indirect ack           │                   │
//!     └────────────────────────┘                        │                   │
//!     └──────────── the member raises its version ◀─────┴───────────────────┘
//! ```

mod links;
mod local_health;
mod prober;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::config::MembershipConfig;
use starling_core::id::NodeId;
use starling_core::ring::entry::Phase;
use starling_core::time::Moment;
use starling_core::wire::boot::LogProgress;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::{Body, Gossip};

pub(super) use self::prober::Prober;
use super::effect::Effect;
use super::env::Env;
use super::table::MemberTable;

/// How many members are asked to ping a silent one.
const INDIRECT_HELPERS: usize = 3;

/// A member that sends messages but acks no pings counts as merely slow for this many ack timeouts.
const DEAF_AFTER_TIMEOUTS: u32 = 3;

#[derive(Debug)]
pub(super) struct Heartbeats {
    /// Sends the pings, and knows which are unanswered.
    pub(super) prober: Prober,
    /// The watched members that have stopped answering.
    probes: BTreeMap<NodeId, Probe>,
    config: MembershipConfig,
}

/// When this node asked for indirect pings of a silent member, got an indirect ack, and began to suspect the member.
#[derive(Debug, Default)]
struct Probe {
    requested_at: Option<Moment>,
    acked_at: Option<Moment>,
    suspected_at: Option<Moment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    PingIndirectly(NodeId),
    Declare(NodeId, Health),
}

impl Heartbeats {
    pub(super) fn new(config: &MembershipConfig, first_ping_number: u64) -> Heartbeats {
        let prober = Prober::new(config, first_ping_number);
        Heartbeats { prober, probes: BTreeMap::new(), config: config.clone() }
    }

    /// Sends the pings that are due, and takes the next step for each silent member.
    pub(super) fn tick(&mut self, env: &mut Env, out: &mut Vec<Effect>) {
        for id in self.prober.take_due(env.now.monotonic, &env.table) {
            self.prober.ping(id, env, out);
        }
        for action in self.evaluate(env.now.monotonic, &env.table) {
            match action {
                Action::PingIndirectly(target) => {
                    let mut helpers = env.sample_live_members();
                    helpers.retain(|&id| id != target && self.prober.links.is_reachable(id));
                    env.rng.shuffle(&mut helpers);
                    for &helper in helpers.iter().take(INDIRECT_HELPERS) {
                        env.send(helper, Body::PingRequest { target }, out);
                    }
                }
                Action::Declare(id, health) => {
                    let before = env.table.health(id);
                    if env.table.worsen_health(id, health) {
                        env.spread(id);
                        self.prober.on_health_changed(id, before, env, out);
                    }
                }
            }
        }
    }

    /// The state machine of the diagram: finds the silent members whose current step has timed out.
    fn evaluate(&mut self, now: Moment, table: &MemberTable) -> Vec<Action> {
        let Prober { links, watched, local_health, .. } = &self.prober;
        // Timeouts are stretched while this node may itself be the problem.
        let factor = local_health.timeout_factor();
        let ack_timeout = links.ack_timeout() * factor;
        let is_recent = |at: Option<Moment>| at.is_some_and(|at| now.since(at) < ack_timeout);
        let mut actions = Vec::new();
        self.probes.retain(|id, _| watched.contains(id));
        for &id in watched {
            let (silence, health) = (links.unanswered_for(now, id), table.health(id));
            if silence < ack_timeout || !matches!(health, Some(Health::Alive | Health::Suspect)) {
                self.probes.remove(&id);
                continue;
            }
            let probe = self.probes.entry(id).or_default();
            if health == Some(Health::Suspect) {
                probe.suspected_at.get_or_insert(now);
            } else if probe.suspected_at.is_some() {
                // The member refuted the suspicion but still does not answer, perhaps over a one-way link. Start
                // again, or else suspicion and refutation would alternate at network speed.
                *probe = Probe::default();
            }
            let is_slow = is_recent(links.last_heard(id)) && silence < ack_timeout * DEAF_AFTER_TIMEOUTS;
            if is_slow || is_recent(probe.acked_at) {
                continue;
            }
            match (probe.requested_at, probe.suspected_at) {
                (None, _) => {
                    probe.requested_at = Some(now);
                    actions.push(Action::PingIndirectly(id));
                }
                (Some(requested), _) if now.since(requested) < self.config.period * factor => {}
                (Some(_), None) => {
                    probe.suspected_at = Some(now);
                    actions.push(Action::Declare(id, Health::Suspect));
                }
                (Some(_), Some(suspected)) if now.since(suspected) < self.config.suspicion * factor => {}
                (Some(_), Some(_)) => actions.push(Action::Declare(id, Health::Down)),
            }
        }
        actions
    }

    /// Handles a heartbeat message. Acks carry this node's log position, `progress`. If the message acknowledges a
    /// ping, returns when that ping was sent.
    pub(super) fn receive(
        &mut self,
        from: NodeId,
        message: Gossip,
        progress: LogProgress,
        env: &mut Env,
        out: &mut Vec<Effect>,
    ) -> Option<Moment> {
        match message.body {
            Body::Ping { number, incarnation, version, health } => {
                env.send(from, Body::Ack { number, wall: env.now.wall, progress }, out);
                env.clock.on_ping(env.now, from, message.time);
                // Refute only if the ping names this node's current entry. A newer entry may belong to a process that
                // has replaced this one. A ping cannot show that, so gossip decides, when the sender corrects the entry
                // sent below.
                let is_current = (incarnation, version) == env.table.own().age();
                if is_current && health != Health::Alive {
                    env.refute();
                }
                if !is_current || health != Health::Alive {
                    env.send_own_entry(from, out);
                }
            }
            Body::Ack { number, wall, .. } => {
                let has_left = env.table.entry(from).is_some_and(|entry| entry.phase >= Phase::RETIRED);
                let sent = self.prober.links.on_ack(env.now.monotonic, from, number).filter(|_| !has_left);
                if let Some(sent) = sent {
                    env.clock.on_ack(env.now, sent, from, wall, message.time);
                }
                if let Some(requester) = self.prober.take_requester(from, number) {
                    env.send(requester, Body::IndirectAck { target: from }, out);
                }
                return sent;
            }
            Body::PingRequest { target } if target != env.id && env.table.get(target).is_some() => {
                self.prober.ping_for(from, target, env, out);
            }
            Body::IndirectAck { target } => self.on_indirect_ack(env.now.monotonic, target),
            _ => {}
        }
        None
    }

    fn on_indirect_ack(&mut self, now: Moment, target: NodeId) {
        if let Some(probe) = self.probes.get_mut(&target) {
            (probe.requested_at, probe.acked_at) = (None, Some(now));
        }
    }

    /// Extends all timeouts by a `pause` of this process, since silence during that time proves nothing.
    pub(super) fn on_pause(&mut self, pause: Duration) {
        self.prober.on_pause(pause);
        for Probe { requested_at, acked_at, suspected_at } in self.probes.values_mut() {
            [requested_at, acked_at, suspected_at].into_iter().flatten().for_each(|at| *at = *at + pause);
        }
    }

    /// When the next ping, ping timeout or evaluation is due.
    pub(super) fn next_deadline(&self, env: &Env) -> Moment {
        let evaluation =
            if self.probes.is_empty() { Moment::NEVER } else { env.now.monotonic + env.period / 10 };
        self.prober.next_deadline(&env.table).min(evaluation)
    }
}
