//! Periodic work: gossip rounds, pings, failure detection and background writes.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::Body;

use super::detector::DetectorAction;
use super::{Effect, Membership, dissemination};
use crate::output::Destination;

/// How many members a node notifies directly when it shuts down. The others find out by gossip.
pub(super) const STOP_RECIPIENTS_MAX: usize = 64;

/// Time before the same warning is repeated.
pub(super) const WARN_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The maximum number of distinct warnings within [`WARN_AGAIN_AFTER`].
pub(super) const WARNINGS_MAX: usize = 64;

/// The maximum number of pings per period to unwatched members whose reachability is uncertain.
const EXTRA_PINGS_PER_PERIOD: usize = 32;

/// How many members are asked to ping an unresponsive one.
const INDIRECT_HELPERS: usize = 3;

/// The chance, per mille, that a round also sends a digest to a down or stopped member. This reunites two
/// sides of a partition that have declared each other down.
const GONE_DIGEST_PER_MILLE: u32 = 200;

/// The chance, per mille, that a round also sends a digest to a seed.
const SEED_DIGEST_PER_MILLE: u32 = 100;

impl Membership {
    /// Runs the timers that are due.
    pub(super) fn run_timers(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        if self.founding.is_some() {
            if self.next_round <= now {
                self.next_round = self.next_period();
                self.founding_round(out);
            }
            return;
        }
        self.links.mark_unreachable(now);
        if self.next_round <= now {
            self.next_round = self.next_period();
            self.gossip_round(out);
        }
        self.send_due_pings(out);
        for action in self.detector.evaluate(now, &self.watched, &self.table, &self.links) {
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
            let live = self.live_members();
            for (to, body) in self.dissemination.take_rumours(&self.table, &live, &mut self.rng) {
                self.send(to, body, out);
            }
        }
        if self.table_write_due() <= now {
            self.write_table(out);
        }
    }

    /// One period from now, with up to 10 % jitter so that the rounds of different nodes do not coincide.
    fn next_period(&mut self) -> Moment {
        let micros = u64::try_from(self.config.period.as_micros()).unwrap_or(u64::MAX);
        self.now.monotonic
            + Duration::from_micros(self.rng.between(micros - micros / 10, micros + micros / 10))
    }

    fn founding_round(&mut self, out: &mut Vec<Effect>) {
        let mut actions = Vec::new();
        if let Some(founding) = &mut self.founding {
            founding.tick(self.now.monotonic, &mut self.rng, &mut actions);
        }
        self.run_founding_actions(actions, out);
    }

    /// Runs one gossip round: updates the local health, sends digests, and pings one unwatched member.
    fn gossip_round(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        self.extra_pings_left = EXTRA_PINGS_PER_PERIOD;
        self.clocks.expire(now);
        self.detector.update_local_health(now, &self.watched, &self.table, &self.links);
        let live = self.live_members();
        let reachable: Vec<NodeId> = live.iter().copied().filter(|&id| self.links.is_reachable(id)).collect();
        let digest = dissemination::digest(&self.table);
        if let Some(&partner) = self.rng.pick(if reachable.is_empty() { &live } else { &reachable }) {
            self.send(partner, digest.clone(), out);
        }
        if self.rng.chance(GONE_DIGEST_PER_MILLE) {
            let is_gone = |health| matches!(health, Health::Down | Health::Stopped);
            let gone: Vec<NodeId> = self
                .table
                .iter()
                .filter(|update| update.entry.id != self.id && is_gone(update.health))
                .map(|update| update.entry.id)
                .collect();
            if let Some(&id) = self.rng.pick(&gone) {
                self.send(id, digest.clone(), out);
            }
        }
        if reachable.is_empty() || self.rng.chance(SEED_DIGEST_PER_MILLE) {
            let others = self.seeds.iter().filter(|seed| !self.table.own().addresses.contains(seed));
            let seeds: Vec<_> = others.copied().collect();
            if let Some(&seed) = self.rng.pick(&seeds) {
                self.send_to(Destination::Address(seed), digest, out);
            }
        }
        // Ping a random unwatched member, so that a broken link is found even if no request uses it.
        let unwatched: Vec<NodeId> = live.into_iter().filter(|id| !self.watched.contains(id)).collect();
        if let Some(&id) = self.rng.pick(&unwatched) {
            self.ping(id, out);
        }
    }

    /// Pings the watched members that are due, and as many unwatched ones as this period still allows.
    fn send_due_pings(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        let is_due = |id: &NodeId| self.links.next_ping(*id) <= now;
        let watched: Vec<NodeId> = self.watched.iter().copied().filter(is_due).collect();
        let mut extras: Vec<(Moment, NodeId)> =
            self.unwatched_unconfirmed().filter(is_due).map(|id| (self.links.next_ping(id), id)).collect();
        extras.sort_unstable();
        extras.truncate(self.extra_pings_left);
        self.extra_pings_left -= extras.len();
        for id in watched.into_iter().chain(extras.into_iter().map(|(_, id)| id)) {
            self.ping(id, out);
        }
    }

    /// Unwatched members whose reachability is uncertain.
    fn unwatched_unconfirmed(&self) -> impl Iterator<Item = NodeId> {
        self.links.unconfirmed().filter(|id| {
            !self.watched.contains(id)
                && self.table.health(*id).is_some_and(|health| health != Health::Stopped)
        })
    }

    pub(super) fn ping(&mut self, id: NodeId, out: &mut Vec<Effect>) -> u64 {
        let health = self.table.health(id).unwrap_or(Health::Alive);
        let is_rare = health == Health::Down && !self.watched.contains(&id);
        let number = self.links.record_ping(self.now.monotonic, id, is_rare);
        let (incarnation, version) = self.entry(id).map_or_else(Default::default, |entry| entry.age());
        self.send(id, Body::Ping { number, incarnation, version, health }, out);
        number
    }

    fn ping_indirectly(&mut self, target: NodeId, out: &mut Vec<Effect>) {
        let mut helpers: Vec<NodeId> = self
            .live_members()
            .into_iter()
            .filter(|&id| id != target && self.links.is_reachable(id))
            .collect();
        self.rng.shuffle(&mut helpers);
        for &helper in helpers.iter().take(INDIRECT_HELPERS) {
            self.send(helper, Body::PingRequest { target }, out);
        }
    }

    /// The earliest time at which a timer is due.
    pub(super) fn compute_deadline(&self) -> Moment {
        if self.founding.is_some() {
            return self.next_round;
        }
        let now = self.now.monotonic;
        let pings = self.watched.iter().map(|&id| self.links.next_ping(id)).min();
        let extras = self
            .unwatched_unconfirmed()
            .map(|id| self.links.next_ping(id))
            .filter(|_| self.extra_pings_left > 0)
            .min();
        let given_up = self.links.unconfirmed().map(|id| self.links.unreachable_at(id)).min();
        let links = [pings, extras, given_up].into_iter().flatten().min();
        let evaluation =
            if self.detector.has_open_probes() { now + self.config.period / 10 } else { Moment::NEVER };
        let rumours = self.dissemination.due().unwrap_or(Moment::NEVER);
        [self.next_round, links.unwrap_or(Moment::NEVER), evaluation, rumours, self.table_write_due()]
            .into_iter()
            .min()
            .unwrap_or(Moment::NEVER)
    }
}
