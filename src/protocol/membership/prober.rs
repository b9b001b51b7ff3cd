//! Decides whom to ping and when, and feeds the results to the failure detector.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::config::MembershipConfig;
use starling_core::id::NodeId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::Body;

use super::detector::{Detector, DetectorAction};
use super::member_table::MemberTable;
use super::reachability::Links;

/// The maximum number of pings per period to unwatched members whose reachability is uncertain. This
/// bounds how fast a node of a large cluster finds its peers again after a partition.
const EXTRA_PINGS_PER_PERIOD: usize = 64;

/// About how many nodes ping a new or returning member per period.
const STAGGERED_PINGS_PER_PERIOD: u32 = 128;

/// The maximum number of outstanding pings sent on behalf of other members.
const INDIRECT_PINGS_MAX: usize = 256;

/// A ping sent on behalf of another member.
#[derive(Debug)]
struct IndirectPing {
    number: u64,
    requester: NodeId,
    target: NodeId,
}

/// Failure detection. A node regularly pings a few members, which it is said to *watch*. It pings the other
/// members only when their reachability is in doubt.
#[derive(Debug)]
pub(super) struct Prober {
    /// Which members this node's pings reach.
    pub(super) links: Links,
    detector: Detector,
    period: Duration,
    /// The watched members, computed from the member table at `watched_at_version`.
    watched: BTreeSet<NodeId>,
    watched_at_version: u64,
    /// Newest first.
    indirect_pings: Vec<IndirectPing>,
    /// How many more pings to unwatched members are allowed in this period.
    extra_pings_left: usize,
}

impl Prober {
    /// Creates a prober whose pings are numbered from `first_number`.
    pub(super) fn new(config: &MembershipConfig, first_number: u64) -> Prober {
        Prober {
            links: Links::new(config.period, config.silence_max, first_number),
            detector: Detector::new(config),
            period: config.period,
            watched: BTreeSet::new(),
            watched_at_version: 0,
            indirect_pings: Vec::new(),
            extra_pings_left: 0,
        }
    }

    /// Recomputes the watched members if the table has changed.
    pub(super) fn update_watched(&mut self, now: Moment, table: &mut MemberTable) {
        if self.watched_at_version != table.version() {
            self.watched_at_version = table.version();
            self.watched = self.detector.watched(table);
            for id in table.take_added_or_evicted() {
                if table.get(id).is_some() { self.links.add(id) } else { self.links.remove(id) }
            }
            for &id in &self.watched {
                if !self.links.was_pinged(id) {
                    self.links.probe_soon(now, id);
                }
            }
        }
    }

    pub(super) fn is_watched(&self, id: NodeId) -> bool {
        self.watched.contains(&id)
    }

    /// Reports that this process was paused. Silence during the pause says nothing about the other members,
    /// and the detector becomes more cautious for a while.
    pub(super) fn on_pause(&mut self, pause: Duration) {
        self.links.exclude_pause(pause);
        self.detector.on_late_wakeup(pause);
    }

    /// Starts a gossip period: renews the budget of extra pings, and updates the local health.
    pub(super) fn begin_period(&mut self, now: Moment, table: &MemberTable) {
        self.extra_pings_left = EXTRA_PINGS_PER_PERIOD;
        self.detector.update_local_health(now, &self.watched, table, &self.links);
    }

    /// Records a ping to a member, and returns the message to send.
    pub(super) fn ping(&mut self, now: Moment, id: NodeId, table: &MemberTable) -> Body {
        let health = table.health(id).unwrap_or(Health::Alive);
        let backs_off = health == Health::Down && !self.is_watched(id);
        let number = self.links.record_ping(now, id, backs_off);
        let (incarnation, version) = table.get(id).map_or_else(Default::default, |update| update.entry.age());
        Body::Ping { number, incarnation, version, health }
    }

    /// Like [`ping`](Prober::ping), on behalf of `requester`.
    pub(super) fn ping_for(
        &mut self,
        now: Moment,
        requester: NodeId,
        target: NodeId,
        table: &MemberTable,
    ) -> Body {
        let ping = self.ping(now, target, table);
        if let Body::Ping { number, .. } = ping {
            self.indirect_pings.truncate(INDIRECT_PINGS_MAX - 1);
            self.indirect_pings.insert(0, IndirectPing { number, requester, target });
        }
        ping
    }

    /// The member on whose behalf the acknowledged ping was sent, if any.
    pub(super) fn take_requester(&mut self, from: NodeId, number: u64) -> Option<NodeId> {
        let at = self.indirect_pings.iter().position(|ping| ping.number == number)?;
        let ping = self.indirect_pings.swap_remove(at);
        (ping.target == from).then_some(ping.requester)
    }

    /// Reports that another member has reached `target` on this node's behalf.
    pub(super) fn on_indirect_ack(&mut self, now: Moment, target: NodeId) {
        self.detector.on_indirect_ack(now, target);
    }

    /// Pings a member soon if its new health suggests that its reachability has changed too.
    pub(super) fn on_health_changed(&mut self, now: Moment, id: NodeId, table: &MemberTable, rng: &mut Rng) {
        let Some(health) = table.health(id) else { return };
        let should_probe = match health {
            Health::Alive if table.is_large() && !self.is_watched(id) && !self.links.is_reachable(id) => {
                return self.probe_staggered(now, id, table.len(), rng);
            }
            Health::Alive => !self.links.is_reachable(id),
            // The members that watch a suspect ping it, so that it can refute the suspicion. Other nodes need
            // not add to its load.
            Health::Suspect => self.is_watched(id),
            Health::Down => self.links.is_reachable(id),
            Health::Stopped => false,
        };
        if should_probe {
            self.links.probe_soon(now, id);
        }
    }

    /// Pings a new or returning member of a large cluster after a random delay, because all other nodes are
    /// about to ping it too. A node that has just started needs many periods to ping everyone, so it relies on
    /// gossip for the members that it has not tried yet.
    fn probe_staggered(&mut self, now: Moment, id: NodeId, members: usize, rng: &mut Rng) {
        let at = now + self.period * rng.index(members) as u32 / STAGGERED_PINGS_PER_PERIOD;
        if self.links.was_pinged(id) {
            self.links.probe_soon(at, id);
        } else {
            self.links.presume_reachable(id, at);
        }
    }

    /// The members to ping now: the watched ones that are due, and as many unwatched ones as this period
    /// still allows.
    pub(super) fn take_due(&mut self, now: Moment, table: &MemberTable) -> Vec<NodeId> {
        let is_due = |id: &NodeId| self.links.next_ping(*id) <= now;
        let mut due: Vec<NodeId> = self.watched.iter().copied().filter(is_due).collect();
        let extras = self.unwatched_unconfirmed(table).take(self.extra_pings_left);
        let extras: Vec<NodeId> = extras.take_while(|(at, _)| *at <= now).map(|(_, id)| id).collect();
        self.extra_pings_left -= extras.len();
        due.extend(extras);
        due
    }

    /// Runs the failure detector on the watched members.
    pub(super) fn evaluate(&mut self, now: Moment, table: &MemberTable) -> Vec<DetectorAction> {
        self.detector.evaluate(now, &self.watched, table, &self.links)
    }

    /// When the next ping, ping timeout or evaluation is due.
    pub(super) fn next_deadline(&self, now: Moment, table: &MemberTable) -> Moment {
        let extra = self.unwatched_unconfirmed(table).take(self.extra_pings_left.min(1)).map(|(at, _)| at);
        let pings = self.watched.iter().map(|id| self.links.next_ping(*id)).chain(extra);
        let evaluation = self.detector.has_open_probes().then(|| now + self.period / 10);
        pings.chain(evaluation).fold(self.links.next_timeout(), Moment::min)
    }

    /// Unwatched members whose reachability is uncertain.
    fn unwatched_unconfirmed(&self, table: &MemberTable) -> impl Iterator<Item = (Moment, NodeId)> {
        self.links.unconfirmed().filter(|(_, id)| {
            !self.is_watched(*id) && table.health(*id).is_some_and(|health| health != Health::Stopped)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{entry, update};
    use super::*;

    /// This leaves time for gossip in the 30 s that a cluster of this size may take to converge.
    #[test]
    fn a_thousand_members_are_checked_within_20_seconds_without_bursts() {
        let others = (2..=1_000).map(|id| update(id, Health::Alive)).collect();
        let mut table = MemberTable::new(entry(1), None, others, 100);
        let mut prober = Prober::new(&MembershipConfig::default(), 0);
        prober.update_watched(Moment(0), &mut table);
        (2..=1_000).for_each(|id| prober.links.probe_soon(Moment(0), NodeId(id)));
        for second in 0..20 {
            let now = Moment(0) + Duration::from_secs(second);
            prober.begin_period(now, &table);
            let due = prober.take_due(now, &table);
            assert!(due.len() < 100, "{} pings at once", due.len());
            for id in due {
                let number = prober.links.record_ping(now, id, false);
                prober.links.on_ack(now, id, number);
            }
        }
        assert!((2..=1_000).all(|id| prober.links.is_reachable(NodeId(id))));
    }
}
