//! Chooses the kinds and severity of faults for each seed (swarm testing).
//!
//! A run with every fault enabled finds few bugs, because no operation gets far enough to fail in an
//! interesting way. Each seed therefore enables or disables each kind of fault independently.

mod kind;
mod shapes;

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::rng::Rng;

use super::clock::micros;
use super::network::NetworkConditions;
pub use kind::{FAULT_KINDS, FaultKind};
pub(super) use shapes::both_ways;

/// The default probability that a sync is followed by a memtable flush.
const FLUSH_PER_MILLE: u32 = 300;

/// The faults of one run: their kinds, frequency and severity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swarm {
    /// All enabled kinds of fault.
    pub kinds: BTreeSet<FaultKind>,
    /// The enabled kinds that are injected at random intervals.
    pub single_kinds: Vec<FaultKind>,
    /// The network's behaviour, apart from partitions and clogged links.
    pub conditions: NetworkConditions,
    /// The mean time between two faults.
    pub interval: Duration,
    /// The longest duration of a fault, a restart or a pause.
    pub span_max: Duration,
    /// Whether faults start during bootstrap, rather than once the cluster is serving.
    pub from_the_start: bool,
    /// The largest offset of a wall clock, in milliseconds.
    pub skew_ms: u64,
    /// How many of the hosts have such an offset.
    pub skewed_hosts: usize,
    /// The largest drift of a monotonic clock, in parts per million.
    pub drift_ppm: u32,
    /// The largest jump of a wall clock, in milliseconds.
    pub jump_ms: u64,
    /// The probability of a crash after a batch of disk requests is *applied*, before it is *durable*.
    pub crash_after_applied_per_mille: u32,
    /// The probability of a crash right after a sync.
    pub crash_after_durable_per_mille: u32,
    /// The probability that a node restarts with an empty disk.
    pub lost_disk_per_mille: u32,
    /// The probability that a message carrying records is delivered again much later.
    pub echo_per_mille: u32,
    /// The probability that a sync is followed by a memtable flush. If it is low, the store lags far behind
    /// the log.
    pub flush_per_mille: u32,
    /// The longest duration of a sync.
    pub sync_max: Duration,
    /// The probability that a client request or response is lost.
    pub client_loss_per_mille: u32,
    /// Whether some responses take long to reach their clients.
    pub delays_responses: bool,
    /// The lowest replication factor that a ring change may set; `None` if the factor stays the same.
    pub replicas_min: Option<u8>,
    /// Whether the cluster is too large to bootstrap at once, so that it grows by joins.
    pub grows: bool,
}

/// One fault. Hosts are given by index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// See [`FaultKind::Crash`].
    Crash {
        host: usize,
        /// How long it is down.
        down: Duration,
    },
    /// See [`FaultKind::Stop`].
    Stop {
        host: usize,
        /// How long it is down.
        down: Duration,
    },
    /// See [`FaultKind::Pause`].
    Pause {
        host: usize,
        /// How long.
        span: Duration,
    },
    /// Messages on these links (sender, receiver) are lost.
    Cut {
        /// Description for the trace.
        shape: String,
        links: Vec<(usize, usize)>,
        /// How long.
        span: Duration,
    },
    /// Messages on this link take longer.
    Clog {
        link: (usize, usize),
        /// The extra delay.
        delay: Duration,
        /// How long.
        span: Duration,
    },
    /// The one wrong clock is set to a new offset from the others.
    WrongClock { off_ms: i64 },
    /// See [`FaultKind::VmPause`].
    VmPause {
        /// How long.
        span: Duration,
        /// Whether the wall clock is corrected when the machine resumes.
        is_corrected: bool,
    },
    /// All wall clocks jump.
    Step {
        /// By how much.
        by_ms: i64,
    },
    /// A wall clock jumps.
    Jump {
        host: usize,
        /// By how much.
        by_ms: i64,
    },
    /// A disk becomes slower.
    SlowDisk {
        host: usize,
        /// The extra latency, in thousandths of the normal latency.
        slowness: u64,
        /// How long.
        span: Duration,
    },
    /// See [`FaultKind::SyncError`].
    SyncError { host: usize },
    /// See [`FaultKind::FullDisk`].
    FullDisk {
        host: usize,
        /// How long.
        span: Duration,
    },
    /// See [`FaultKind::Idle`].
    Idle {
        /// How long.
        span: Duration,
    },
    /// See [`FaultKind::Schedules`].
    Schedule,
    /// See [`FaultKind::Rot`].
    Rot { host: usize },
    /// See [`FaultKind::Clone`].
    Clone { host: usize },
    /// See [`FaultKind::Ring`].
    Ring { host: usize },
}

impl Swarm {
    /// Whether the ring changes in the run.
    #[must_use]
    pub fn changes_ring(&self) -> bool {
        self.grows || self.kinds.contains(&FaultKind::Ring)
    }

    /// Whether several nodes may run on one machine.
    #[must_use]
    pub fn shares_hosts(&self) -> bool {
        self.kinds.contains(&FaultKind::SharedHost) && !self.changes_ring()
    }

    /// The largest error of node time within `span` of the start, if no clock is ever wrong by more than its skew.
    #[must_use]
    pub fn clock_error_within(&self, span: Duration) -> Option<Duration> {
        let jumps = [FaultKind::Jump, FaultKind::WrongClock, FaultKind::VmPause, FaultKind::Step]
            .iter()
            .any(|kind| self.kinds.contains(kind));
        // A reading of another clock drifts too, and all clocks are rounded to milliseconds.
        (!jumps).then(|| Duration::from_millis(self.skew_ms + 5) + span * 2 * self.drift_ppm / 1_000_000)
    }

    /// A configuration with no faults.
    #[must_use]
    pub fn calm() -> Swarm {
        Swarm {
            kinds: BTreeSet::new(),
            single_kinds: Vec::new(),
            conditions: NetworkConditions::good(),
            interval: Duration::from_secs(1),
            span_max: Duration::from_secs(1),
            from_the_start: false,
            skew_ms: 0,
            skewed_hosts: usize::MAX,
            drift_ppm: 0,
            jump_ms: 0,
            crash_after_applied_per_mille: 0,
            crash_after_durable_per_mille: 0,
            lost_disk_per_mille: 0,
            echo_per_mille: 0,
            flush_per_mille: FLUSH_PER_MILLE,
            sync_max: Duration::from_millis(2),
            client_loss_per_mille: 0,
            delays_responses: false,
            replicas_min: None,
            grows: false,
        }
    }

    /// Chooses the faults for a seed. `only` fixes the enabled kinds, but their severity is still random.
    ///
    /// The same random numbers are consumed either way, so setting `only` to the kinds that the seed would
    /// have chosen anyway does not change the run.
    #[must_use]
    pub fn draw(rng: &mut Rng, only: Option<&BTreeSet<FaultKind>>) -> Swarm {
        use FaultKind::{Aim, Outage, Ring, SharedHost, VmPause, Zombie};
        // These are drawn last, so that they do not affect the other draws.
        let mut drawn: BTreeSet<FaultKind> = FAULT_KINDS
            .into_iter()
            .filter(|(kind, _)| {
                !matches!(kind, Zombie | Ring | Aim | VmPause | SharedHost | Outage)
                    && rng.chance(kind.per_mille())
            })
            .map(|(kind, _)| kind)
            .collect();
        if !drawn.contains(&FaultKind::Crash) {
            drawn.remove(&FaultKind::CrashApplied);
            drawn.remove(&FaultKind::CrashDurable);
        }
        // Each of these faults has its own guarantee, which holds only if the clocks are otherwise right.
        if drawn.contains(&FaultKind::Step) {
            drawn.remove(&FaultKind::WrongClock);
        }
        if drawn.contains(&FaultKind::Step) || drawn.contains(&FaultKind::WrongClock) {
            drawn.retain(|kind| !matches!(kind, FaultKind::Skew | FaultKind::Jump));
        }
        let kinds = only.cloned().unwrap_or(drawn);
        let interval = Duration::from_millis(one_of(rng, &[300, 1_000, 3_000, 10_000]));
        let span_max = Duration::from_millis(one_of(rng, &[500, 3_000, 10_000, 20_000]));
        let from_the_start = rng.chance(200);
        let mut swarm = Swarm { interval, span_max, from_the_start, ..Swarm::calm() };
        // Draw every value, even for disabled kinds, so that the same random numbers are consumed whichever
        // kinds are enabled.
        let mut severity = |kind: FaultKind, choices: &[u64], calm: u64| {
            let hard = one_of(rng, choices);
            if kinds.contains(&kind) { hard } else { calm }
        };
        let conditions = &mut swarm.conditions;
        conditions.delay_spread = Duration::from_micros(severity(
            FaultKind::Delay,
            &[1_000, 10_000, 100_000],
            micros(conditions.delay_spread),
        ));
        conditions.tail_per_mille = severity(FaultKind::Delay, &[0, 10, 50], 0) as u32;
        conditions.loss_per_mille = severity(FaultKind::Loss, &[10, 50, 300], 0) as u32;
        conditions.duplicate_per_mille = severity(FaultKind::Duplicate, &[50, 500], 0) as u32;
        swarm.skew_ms = severity(FaultKind::Skew, &[10, 400, 2_000, 3_600_000], 0);
        swarm.drift_ppm = severity(FaultKind::Drift, &[50, 1_000], 0) as u32;
        swarm.jump_ms = severity(FaultKind::Jump, &[300, 2_000, 3_600_000], 0);
        swarm.crash_after_applied_per_mille = severity(FaultKind::CrashApplied, &[2, 10], 0) as u32;
        swarm.crash_after_durable_per_mille = severity(FaultKind::CrashDurable, &[2, 10], 0) as u32;
        swarm.sync_max = Duration::from_millis(severity(FaultKind::Sync, &[5, 30, 200], 1));
        swarm.client_loss_per_mille = severity(FaultKind::ClientLoss, &[10, 100], 0) as u32;
        swarm.lost_disk_per_mille = severity(FaultKind::LostDisk, &[50, 150, 300], 0) as u32;
        swarm.echo_per_mille = severity(FaultKind::Echo, &[2, 20, 100], 0) as u32;
        let flush = u64::from(FLUSH_PER_MILLE);
        swarm.flush_per_mille = severity(FaultKind::Sync, &[flush, flush / 10, 1], flush) as u32;
        conditions.reorders = kinds.contains(&FaultKind::Reorder);
        swarm.kinds = kinds;
        if rng.chance(FaultKind::Zombie.per_mille()) && only.is_none() {
            swarm.kinds.insert(FaultKind::Zombie);
        }
        if rng.chance(FaultKind::Ring.per_mille()) && only.is_none() {
            swarm.kinds.insert(FaultKind::Ring);
        }
        // Some runs keep at least three replicas, because only those runs can lose disks.
        let mut replicas_min = [None, None, Some(1), Some(3)][rng.index(4)];
        if rng.chance(FaultKind::Aim.per_mille()) && only.is_none() {
            swarm.choose_kinds_for_aiming();
        }
        if swarm.kinds.contains(&FaultKind::Aim) {
            replicas_min = replicas_min.or(Some(3));
            // Frequent random faults would keep the cluster from reaching the states that are aimed for.
            swarm.interval = swarm.interval.max(Duration::from_secs(3));
            swarm.span_max = swarm.span_max.min(Duration::from_secs(3));
            swarm.conditions.loss_per_mille = swarm.conditions.loss_per_mille.min(10);
            swarm.crash_after_applied_per_mille = swarm.crash_after_applied_per_mille.min(1);
            swarm.crash_after_durable_per_mille = swarm.crash_after_durable_per_mille.min(1);
            swarm.lost_disk_per_mille = 0;
        }
        let (has_wrong_clock, keeps_ring) =
            (swarm.kinds.contains(&FaultKind::WrongClock), !swarm.changes_ring());
        for (kind, fits) in [(VmPause, has_wrong_clock), (SharedHost, keeps_ring), (Outage, keeps_ring)] {
            if rng.chance(kind.per_mille()) && fits && only.is_none() {
                swarm.kinds.insert(kind);
            }
        }
        swarm.single_kinds = swarm.kinds.iter().copied().filter(|kind| !kind.is_condition()).collect();
        swarm.replicas_min = replicas_min.filter(|_| swarm.changes_ring());
        swarm
    }

    /// Adds the kinds that lead to fragile states, and removes those that switch off checkers or clients.
    fn choose_kinds_for_aiming(&mut self) {
        use FaultKind::{Aim, Idle, Jump, LostDisk, Ring, Rot, Schedules, Skew, Step};
        self.kinds.extend([Aim, Ring, LostDisk, Rot]);
        self.kinds.retain(|kind| !matches!(kind, Skew | Jump | Step | Idle | Schedules));
        (self.skew_ms, self.jump_ms) = (0, 0);
    }

    /// Whether any two nodes' clocks always agree to within `span_ms`, ignoring drift and the
    /// [one wrong clock](FaultKind::WrongClock).
    #[must_use]
    pub fn clocks_agree_within(&self, span_ms: u64) -> bool {
        // Several jumps can add up, so each must be much smaller than the span.
        2 * self.skew_ms < span_ms && self.jump_ms * 20 < span_ms
    }

    /// Draws the time until the next fault.
    pub fn wait(&self, rng: &mut Rng) -> Duration {
        Duration::from_micros(rng.between(1, 2 * self.interval.as_micros() as u64))
    }

    /// Draws a fault for a cluster of `hosts` machines. `None` if no kind is enabled, or if the chosen kind
    /// needs more hosts.
    pub fn next(&self, hosts: usize, rng: &mut Rng) -> Option<(FaultKind, Fault)> {
        let kind = *rng.pick(&self.single_kinds)?;
        let host = rng.index(hosts);
        let span = Duration::from_micros(rng.between(10_000, self.span_max.as_micros() as u64));
        let mut order: Vec<usize> = (0..hosts).collect();
        rng.shuffle(&mut order);
        let fault = match kind {
            FaultKind::Crash => Fault::Crash { host, down: span },
            FaultKind::Stop => Fault::Stop { host, down: span },
            // A long pause models a suspended machine or a hung disk. The process resumes with its memory
            // intact.
            FaultKind::Pause if rng.chance(30) => {
                Fault::Pause { host, span: Duration::from_millis(rng.between(20_000, 150_000)) }
            }
            FaultKind::Pause => Fault::Pause { host, span },
            FaultKind::SyncError => Fault::SyncError { host },
            FaultKind::FullDisk => Fault::FullDisk { host, span },
            FaultKind::Idle => Fault::Idle { span: Duration::from_millis(rng.between(1_000, 30_000)) },
            FaultKind::Schedules => Fault::Schedule,
            FaultKind::Rot => Fault::Rot { host },
            FaultKind::Clone => Fault::Clone { host },
            FaultKind::Ring => Fault::Ring { host },
            FaultKind::Jump => {
                let by_ms = rng.between(0, 2 * self.jump_ms) as i64 - self.jump_ms as i64;
                Fault::Jump { host, by_ms }
            }
            FaultKind::WrongClock => {
                Fault::WrongClock { off_ms: if rng.chance(200) { 0 } else { clock_error(rng) } }
            }
            FaultKind::VmPause => Fault::VmPause {
                span: span + Duration::from_secs(rng.below(8)),
                is_corrected: rng.chance(300),
            },
            // Most opportunities pass, so that the nodes can settle between two steps.
            FaultKind::Step if rng.chance(self.interval.as_millis() as u32 / 3) => {
                Fault::Step { by_ms: clock_error(rng) }
            }
            FaultKind::SlowDisk => Fault::SlowDisk { host, slowness: one_of(rng, &[10_000, 100_000]), span },
            _ if hosts < 2 || kind.is_condition() => return None,
            FaultKind::Clog => {
                let delay = Duration::from_millis(rng.between(100, 3_000));
                Fault::Clog { link: (order[0], order[1]), delay, span }
            }
            FaultKind::Partition => shapes::partition(&order, rng).during(span),
            FaultKind::OneWay => shapes::one_way(&order, rng).during(span),
            FaultKind::Odd => shapes::odd(&order, rng).during(span),
            _ => return None,
        };
        Some((kind, fault))
    }
}

/// A clock error in milliseconds, from less than the allowed skew up to hours, in either direction.
pub(super) fn clock_error(rng: &mut Rng) -> i64 {
    let most = one_of(rng, &[1_000, 15_000, 90_000, 10_800_000]);
    rng.between(most / 3, most) as i64 * if rng.chance(500) { 1 } else { -1 }
}

fn one_of(rng: &mut Rng, choices: &[u64]) -> u64 {
    choices[rng.index(choices.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_kind_is_enabled_by_some_seeds_but_not_all() {
        let swarms: Vec<Swarm> =
            (0..500).map(|seed| Swarm::draw(&mut Rng::from_number(seed), None)).collect();
        for (kind, name) in FAULT_KINDS {
            let drawn = swarms.iter().filter(|swarm| swarm.kinds.contains(&kind)).count();
            assert!((50..450).contains(&drawn), "{name}: {drawn}");
        }
    }

    #[test]
    fn listing_the_enabled_fault_kinds_explicitly_changes_nothing() {
        for seed in 0..100 {
            let drawn = Swarm::draw(&mut Rng::from_number(seed), None);
            assert_eq!(Swarm::draw(&mut Rng::from_number(seed), Some(&drawn.kinds)), drawn);
        }
    }

    #[test]
    fn unlisted_fault_kinds_are_disabled() {
        let none = Swarm::draw(&mut Rng::from_number(1), Some(&BTreeSet::new()));
        assert_eq!(none.conditions, NetworkConditions::good());
        assert_eq!((none.single_kinds.len(), none.skew_ms, none.client_loss_per_mille), (0, 0, 0));
    }

    #[test]
    fn faults_name_existing_hosts() {
        let all: BTreeSet<FaultKind> = FAULT_KINDS.into_iter().map(|(kind, _)| kind).collect();
        for hosts in 1..8 {
            let mut rng = Rng::from_number(hosts as u64);
            let swarm = Swarm::draw(&mut rng, Some(&all));
            for _ in 0..300 {
                match swarm.next(hosts, &mut rng).map(|(_, fault)| fault) {
                    Some(Fault::Cut { links, .. }) => {
                        assert!(links.iter().all(|&(from, to)| from < hosts && to < hosts && from != to));
                        assert!(!links.is_empty());
                    }
                    Some(Fault::Crash { host, .. } | Fault::Jump { host, .. }) => assert!(host < hosts),
                    _ => {}
                }
            }
        }
    }
}
