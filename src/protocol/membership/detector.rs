//! The failure detector: chooses the members that this node monitors, and decides when a silent one is down.
//!
//! A missed heartbeat may just mean a bad link, so the detector is cautious. It first asks other members to
//! ping the silent one. If they fail too, it gossips that the member is *suspect*, which gives the member a
//! chance to refute that by raising its entry's version. Only an unrefuted suspicion becomes *down*.
//!
//! ```text
//!             no ack for              no indirect         no refutation
//!             silence_max             ack either          for suspicion
//!   Alive ─────────────────▶ probing ──────────────▶ Suspect ───────────▶ Down
//!     ▲                        │ indirect ack           │                   │
//!     └────────────────────────┘                        │                   │
//!     └──────────── the member raises its version ◀─────┴───────────────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_core::config::MembershipConfig;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::Health;

use super::member_table::MemberTable;
use super::reachability::Links;

/// With up to this many live members, every member *watches* (regularly pings) every other. Each node's view
/// of reachability, which routes requests, is then complete and at most one period old.
pub(super) const FULL_MESH_MAX: usize = 8;

/// The maximum number of down members that a node pings every period. The rest are pinged with backoff. This
/// bounds the load on an isolated node with a large member table.
const DOWN_WATCHED_MAX: usize = 32;

/// If a member sends messages but acks no pings, the detector assumes that it is merely slow until this many
/// ack timeouts have passed. After that, the detector assumes that the member cannot receive.
const DEAF_AFTER_TIMEOUTS: u32 = 3;

/// Upper bound of `local_health`: timeouts are stretched to four times their length at most.
const LOCAL_HEALTH_MAX: u32 = 3;

/// Upper bound of `local_health` for a node that gets no acks at all. Such a node cannot tell whether it is
/// partitioned or is the only survivor, but it must eventually declare the silent members down.
const ISOLATED_HEALTH_MAX: u32 = 2;

/// The next action for an unresponsive member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DetectorAction {
    /// Ask other members to ping it.
    PingIndirectly(NodeId),
    /// Record this health and spread it by gossip.
    Declare(NodeId, Health),
}

/// The progress of probing one unresponsive member.
#[derive(Clone, Copy, Debug, Default)]
struct Probe {
    requested_at: Option<Moment>,
    acked_at: Option<Moment>,
    suspected_at: Option<Moment>,
}

/// The failure detector: HeartBeat (*Patterns of Distributed Systems*), with indirect probes and refutable
/// suspicion from SWIM (Das, Gupta, Motivala, 2002) and local health from Lifeguard (Dadgar, Phillips,
/// Currey, 2017).
///
/// Its verdicts affect what operators see and where hints go. They never add or remove ring members.
#[derive(Clone, Debug)]
pub(super) struct Detector {
    period: Duration,
    suspicion: Duration,
    observers: usize,
    probes: BTreeMap<NodeId, Probe>,
    /// Lifeguard's local health score; 0 is healthy. Timeouts are multiplied by this plus one.
    local_health: u32,
}

impl Detector {
    pub(super) fn new(config: &MembershipConfig) -> Detector {
        Detector {
            period: config.period,
            suspicion: config.suspicion,
            observers: config.observers.max(1),
            probes: BTreeMap::new(),
            local_health: 0,
        }
    }

    /// The members that this node watches. Members are arranged in a circle by hashed id, and each is watched by
    /// its nearest live successors. Down members are watched too, since they may come back, but they do not
    /// count as any member's observers.
    pub(super) fn watched(&self, table: &MemberTable) -> BTreeSet<NodeId> {
        let is_live = |id| !matches!(table.health(id), None | Some(Health::Down | Health::Stopped));
        let live = table.index().live().len() + 1;
        let wanted = if live <= FULL_MESH_MAX { live } else { self.observers };
        let mut watched = BTreeSet::new();
        let (mut live_watched, mut down_watched) = (0, 0);
        for id in table.index().predecessors(table.own().id) {
            if live_watched == wanted {
                break;
            }
            if is_live(id) {
                live_watched += 1;
                watched.insert(id);
            } else if down_watched < DOWN_WATCHED_MAX && table.health(id) == Some(Health::Down) {
                down_watched += 1;
                watched.insert(id);
            }
        }
        watched
    }

    /// Handles a timer that fired `late`: worsens the local health score and extends all running timeouts by
    /// the time missed.
    pub(super) fn on_late_wakeup(&mut self, late: Duration) {
        let penalty = if late > self.period * 2 { LOCAL_HEALTH_MAX } else { 1 };
        self.local_health = (self.local_health + penalty).min(LOCAL_HEALTH_MAX);
        for probe in self.probes.values_mut() {
            for moment in
                [&mut probe.requested_at, &mut probe.acked_at, &mut probe.suspected_at].into_iter().flatten()
            {
                *moment = *moment + late;
            }
        }
    }

    /// Updates the local health score, once per period. If this node watches at least two members and none of
    /// them responds, the fault is probably local.
    pub(super) fn update_local_health(
        &mut self,
        now: Moment,
        watched: &BTreeSet<NodeId>,
        table: &MemberTable,
        links: &Links,
    ) {
        let probed: Vec<NodeId> = watched
            .iter()
            .copied()
            .filter(|&id| table.health(id) != Some(Health::Down) && links.last_answered(id).is_some())
            .collect();
        let silent = probed.iter().filter(|&&id| links.unanswered_for(now, id) >= self.period).count();
        if probed.len() >= 2 && silent == probed.len() {
            if self.local_health < ISOLATED_HEALTH_MAX {
                self.local_health += 1;
            }
        } else {
            self.local_health = self.local_health.saturating_sub(1);
        }
    }

    /// The multiplier for all timeouts, at least 1.
    fn timeout_factor(&self) -> u32 {
        1 + self.local_health
    }

    /// Records that another member pinged `id` successfully on this node's behalf.
    pub(super) fn on_indirect_ack(&mut self, now: Moment, id: NodeId) {
        if let Some(probe) = self.probes.get_mut(&id) {
            probe.acked_at = Some(now);
            probe.requested_at = None;
        }
    }

    /// Returns the actions that are due for unresponsive watched members.
    pub(super) fn evaluate(
        &mut self,
        now: Moment,
        watched: &BTreeSet<NodeId>,
        table: &MemberTable,
        links: &Links,
    ) -> Vec<DetectorAction> {
        let mut actions = Vec::new();
        self.probes.retain(|id, _| watched.contains(id));
        let ack_timeout = links.ack_timeout() * self.timeout_factor();
        let down_after = self.suspicion * self.timeout_factor();
        let indirect_timeout = self.period * self.timeout_factor();
        for &id in watched {
            let silence = links.unanswered_for(now, id);
            let health = table.health(id);
            let (Some(Health::Alive | Health::Suspect), false) = (health, silence < ack_timeout) else {
                self.probes.remove(&id);
                continue;
            };
            let probe = self.probes.entry(id).or_default();
            if health == Some(Health::Suspect) {
                probe.suspected_at.get_or_insert(now);
            } else if probe.suspected_at.take().is_some() {
                // The member refuted the suspicion but may still not respond to this node, for example over a
                // one-way link. Probe it indirectly again before suspecting it. If it were suspected again at
                // once, suspicion and refutation would alternate endlessly at network speed.
                *probe = Probe::default();
            }
            let heard = links.last_heard(id).is_some_and(|at| now.since(at) < ack_timeout);
            if heard && silence < ack_timeout * DEAF_AFTER_TIMEOUTS {
                continue;
            }
            if probe.acked_at.is_some_and(|at| now.since(at) < ack_timeout) {
                continue;
            }
            match probe.requested_at {
                None => {
                    probe.requested_at = Some(now);
                    actions.push(DetectorAction::PingIndirectly(id));
                }
                Some(at) if now.since(at) < indirect_timeout => {}
                Some(_) => match probe.suspected_at {
                    None => {
                        probe.suspected_at = Some(now);
                        actions.push(DetectorAction::Declare(id, Health::Suspect));
                    }
                    Some(since) if now.since(since) >= down_after => {
                        actions.push(DetectorAction::Declare(id, Health::Down));
                    }
                    Some(_) => {}
                },
            }
        }
        actions
    }

    /// Whether any member is being probed. If so, the detector may have to declare that member suspect or
    /// down when a timeout expires, even if no message arrives.
    pub(super) fn has_open_probes(&self) -> bool {
        !self.probes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{entry, update};
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn at(ms: u64) -> Moment {
        Moment(ms * 1_000)
    }

    fn table(members: u64) -> MemberTable {
        let mut table = MemberTable::new(entry(1), None, Vec::new(), 100);
        (2..=members).for_each(|id| {
            table.merge(update(id, Health::Alive));
        });
        table
    }

    /// The same table on another member.
    fn seen_by(own: u64, table: &MemberTable) -> MemberTable {
        MemberTable::new(entry(own), None, table.iter().cloned().collect(), 100)
    }

    fn detector() -> Detector {
        Detector::new(&MembershipConfig::default())
    }

    fn links() -> Links {
        Links::new(Duration::from_secs(1), Duration::from_secs(2), 0)
    }

    #[test]
    fn every_member_watches_all_others_in_a_small_cluster() {
        assert_eq!(detector().watched(&table(8)).len(), 7);
    }

    #[test]
    fn each_member_of_a_large_cluster_has_the_configured_number_of_observers() {
        let table = table(50);
        let mut watchers: BTreeMap<NodeId, usize> = BTreeMap::new();
        for own in 1..=50 {
            let watched = detector().watched(&seen_by(own, &table));
            assert_eq!(watched.len(), 5);
            watched.into_iter().for_each(|id| *watchers.entry(id).or_default() += 1);
        }
        assert!(watchers.values().all(|&count| count == 5));
    }

    #[test]
    fn down_members_are_watched_but_do_not_count_as_observers() {
        let mut table = table(50);
        (2..=40).for_each(|id| {
            table.worsen_health(NodeId(id), Health::Down);
        });
        let mut watchers: BTreeMap<NodeId, usize> = BTreeMap::new();
        for own in (41..=50).chain([1]) {
            for id in detector().watched(&seen_by(own, &table)) {
                *watchers.entry(id).or_default() += 1;
            }
        }
        assert!((2..=40).all(|id| watchers[&NodeId(id)] >= 5));
    }

    /// Evaluates every 100 ms and returns each action with its time in milliseconds.
    fn run(
        detector: &mut Detector,
        table: &mut MemberTable,
        links: &Links,
        from: u64,
        until: u64,
    ) -> Vec<(u64, DetectorAction)> {
        let watched = BTreeSet::from([PEER]);
        let mut actions = Vec::new();
        for ms in (from..=until).step_by(100) {
            for judgement in detector.evaluate(at(ms), &watched, table, links) {
                if let DetectorAction::Declare(id, health) = judgement {
                    table.worsen_health(id, health);
                }
                actions.push((ms, judgement));
            }
        }
        actions
    }

    #[test]
    fn a_silent_member_is_pinged_indirectly_then_suspected_then_down() {
        let (mut detector, mut table, mut links) = (detector(), table(2), links());
        links.record_ping(at(0), PEER, false);
        let actions = run(&mut detector, &mut table, &links, 0, 10_000);
        let suspect = DetectorAction::Declare(PEER, Health::Suspect);
        let down = DetectorAction::Declare(PEER, Health::Down);
        assert_eq!(actions, [(1_500, DetectorAction::PingIndirectly(PEER)), (2_500, suspect), (5_500, down)]);
    }

    #[test]
    fn an_indirect_ack_prevents_suspicion_and_a_refutation_restarts_detection() {
        let (mut detector, mut table, mut links) = (detector(), table(2), links());
        links.record_ping(at(0), PEER, false);
        run(&mut detector, &mut table, &links, 0, 2_000);
        detector.on_indirect_ack(at(2_000), PEER);
        assert_eq!(run(&mut detector, &mut table, &links, 2_000, 3_400), []);
        let actions = run(&mut detector, &mut table, &links, 3_500, 4_500);
        assert_eq!(
            actions,
            [
                (3_500, DetectorAction::PingIndirectly(PEER)),
                (4_500, DetectorAction::Declare(PEER, Health::Suspect))
            ]
        );
        let mut refutation = update(2, Health::Alive);
        refutation.entry.version += 1;
        table.merge(refutation);
        let number = links.record_ping(at(4_600), PEER, false);
        links.on_ack(at(4_650), PEER, number);
        assert_eq!(run(&mut detector, &mut table, &links, 4_700, 20_000), []);
    }

    #[test]
    fn member_that_sends_messages_but_no_acks_gets_more_time() {
        let (mut detector, mut table, mut links) = (detector(), table(2), links());
        links.record_ping(at(0), PEER, false);
        let mut first = None;
        for ms in (0..20_000).step_by(100) {
            links.on_message(at(ms), PEER);
            if let Some(&(when, judgement)) = run(&mut detector, &mut table, &links, ms, ms).first() {
                first.get_or_insert((when, judgement));
            }
        }
        assert_eq!(first, Some((4_500, DetectorAction::PingIndirectly(PEER))));
    }

    #[test]
    fn a_late_wakeup_stretches_the_timeouts() {
        let (mut detector, mut table, mut links) = (detector(), table(2), links());
        links.record_ping(at(0), PEER, false);
        detector.on_late_wakeup(Duration::from_millis(700));
        let actions = run(&mut detector, &mut table, &links, 0, 10_000);
        assert_eq!(actions.first(), Some(&(3_000, DetectorAction::PingIndirectly(PEER))));
    }

    #[test]
    fn timeouts_grow_while_no_member_responds() {
        let (mut detector, table, mut links) = (detector(), table(4), links());
        let watched: BTreeSet<NodeId> = (2..=4).map(NodeId).collect();
        for &id in &watched {
            let number = links.record_ping(at(0), id, false);
            links.on_ack(at(10), id, number);
            links.record_ping(at(1_000), id, false);
        }
        (0..5).for_each(|_| detector.update_local_health(at(2_000), &watched, &table, &links));
        assert_eq!(detector.timeout_factor(), 3);
        let number = links.record_ping(at(2_100), PEER, false);
        links.on_ack(at(2_110), PEER, number);
        detector.update_local_health(at(2_200), &watched, &table, &links);
        assert_eq!(detector.timeout_factor(), 2);
    }
}
