//! The simulated network between the nodes.

use std::time::Duration;

use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::Fault;

use super::clock::micros;

/// Delay, loss, duplication and reordering that apply to all links, in addition to partitions and clogs (long
/// delays on single links).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkConditions {
    /// The shortest delay of a message.
    pub delay_min: Duration,
    /// The maximum random delay added to `delay_min`.
    pub delay_spread: Duration,
    /// The probability that a message takes up to fifty times as long.
    pub tail_per_mille: u32,
    /// The probability that a message is lost.
    pub loss_per_mille: u32,
    /// The probability that a message is delivered twice.
    pub duplicate_per_mille: u32,
    /// Whether messages on one link may be reordered.
    pub reorders: bool,
}

impl NetworkConditions {
    /// A local network without faults.
    #[must_use]
    pub fn good() -> NetworkConditions {
        NetworkConditions {
            delay_min: Duration::from_micros(100),
            delay_spread: Duration::from_micros(400),
            tail_per_mille: 0,
            loss_per_mille: 0,
            duplicate_per_mille: 0,
            reorders: false,
        }
    }
}

/// The maximum message delay. It ensures that messages sent before healing arrive in bounded time.
pub(super) const DELAY_MAX: Duration = Duration::from_secs(4);

/// Messages that take longer than this count as failed for [`Network::is_prompt_since`].
const PROMPT_MAX: Duration = Duration::from_millis(200);

/// The default bandwidth of a link: 1 Gbit/s.
const BYTES_PER_SECOND: u64 = 125_000_000;

/// One directed link.
#[derive(Clone, Debug, Default)]
struct Link {
    /// The number of active partitions ("cuts") that include this link.
    cuts: u32,
    /// Whether the link has been healed, and so uses the network's `healed` conditions.
    is_healed: bool,
    /// The extra delay of each active clog.
    clogs: Vec<Duration>,
    /// The fault that a scenario set.
    fault: Fault,
    /// The latest arrival time so far. Without reordering, later messages cannot arrive before it.
    latest: Moment,
    /// When the link has transmitted all messages on its main stream.
    main_idle_at: Moment,
    /// The same for its bulk stream, which gets only the bandwidth that the main stream leaves.
    bulk_idle_at: Moment,
    /// The send time of the last message that was lost or took longer than [`PROMPT_MAX`].
    failed: Option<Moment>,
}

/// All directed links between the hosts.
#[derive(Clone, Debug)]
pub(super) struct Network {
    hosts: usize,
    links: Vec<Link>,
    conditions: NetworkConditions,
    /// The conditions on healed links: no faults, except that messages may still be reordered.
    healed: NetworkConditions,
    /// The bandwidth of each link.
    pub(super) bytes_per_second: u64,
    /// Messages that were lost.
    pub(super) lost: u64,
    /// Messages that were delivered twice.
    pub(super) duplicated: u64,
}

impl Network {
    pub(super) fn new(hosts: usize, conditions: NetworkConditions) -> Network {
        let healed = NetworkConditions { reorders: conditions.reorders, ..NetworkConditions::good() };
        Network {
            hosts,
            links: vec![Link::default(); hosts * hosts],
            conditions,
            healed,
            bytes_per_second: BYTES_PER_SECOND,
            lost: 0,
            duplicated: 0,
        }
    }

    /// Queues a message for transmission, and returns when its last byte leaves.
    pub(super) fn transmit(
        &mut self,
        (from, to): (usize, usize),
        now: Moment,
        bytes: usize,
        is_bulk: bool,
    ) -> Moment {
        let link = &mut self.links[from * self.hosts + to];
        let span = Duration::from_micros(bytes as u64 * 1_000_000 / self.bytes_per_second);
        link.bulk_idle_at = link.bulk_idle_at.max(now) + span;
        if !is_bulk {
            link.main_idle_at = link.main_idle_at.max(now) + span;
        }
        if is_bulk { link.bulk_idle_at } else { link.main_idle_at }
    }

    /// Decides when a message sent now arrives. It may be lost or duplicated.
    pub(super) fn route(&mut self, from: usize, to: usize, now: Moment, rng: &mut Rng) -> Arrivals {
        let link = &mut self.links[from * self.hosts + to];
        let conditions = if link.is_healed { &self.healed } else { &self.conditions };
        let fault = link.fault;
        let mut copies = 1 + usize::from(rng.chance(conditions.duplicate_per_mille));
        let mut lost = rng.chance(conditions.loss_per_mille);
        let mut reorders = conditions.reorders;
        if !fault.is_none() {
            // Only faulty links draw these random numbers, so runs without a scenario are unaffected.
            copies = copies.max(1 + usize::from(rng.chance(u32::from(fault.duplicate_per_mille))));
            lost |= fault.cut || rng.chance(u32::from(fault.loss_per_mille));
            reorders |= fault.jitter_ms > 0 || rng.chance(u32::from(fault.reorder_per_mille));
        }
        if link.cuts > 0 || lost {
            self.lost += 1;
            link.failed = Some(now);
            return Arrivals::default();
        }
        self.duplicated += copies as u64 - 1;
        let mut arrivals = Arrivals::default();
        for arrival in arrivals.0.iter_mut().take(copies) {
            let mut delay = micros(conditions.delay_min) + rng.below(micros(conditions.delay_spread) + 1);
            if rng.chance(conditions.tail_per_mille) {
                delay *= rng.between(2, 50);
            }
            delay += link.clogs.iter().copied().map(micros).sum::<u64>();
            if fault.delay_ms > 0 || fault.jitter_ms > 0 {
                let (mean, jitter) = (u64::from(fault.delay_ms), u64::from(fault.jitter_ms));
                delay += rng.between(mean.saturating_sub(jitter) * 1_000, (mean + jitter) * 1_000);
            }
            if fault.reorder_per_mille > 0 && reorders {
                delay += rng.between(1_000, 20_000);
            }
            let mut at = now + Duration::from_micros(delay).min(DELAY_MAX);
            if !reorders {
                at = at.max(link.latest);
                link.latest = at;
            }
            if at > now + PROMPT_MAX {
                link.failed = Some(now);
            }
            *arrival = Some(at);
        }
        arrivals
    }

    /// Whether every message sent between two hosts since `since` arrives within [`PROMPT_MAX`].
    pub(super) fn is_prompt_since(&self, one: usize, other: usize, since: Moment) -> bool {
        let has_failed = |from: usize, to: usize| {
            self.links[from * self.hosts + to].failed.is_some_and(|failed| failed >= since)
        };
        !has_failed(one, other) && !has_failed(other, one)
    }

    /// Drops these (sender, receiver) links until a matching call to [`heal`](Network::heal).
    pub(super) fn cut(&mut self, links: &[(usize, usize)]) {
        for (from, to) in links {
            self.links[from * self.hosts + to].cuts += 1;
        }
    }

    /// Undoes one call to `cut`.
    pub(super) fn heal(&mut self, links: &[(usize, usize)]) {
        for (from, to) in links {
            let cuts = &mut self.links[from * self.hosts + to].cuts;
            *cuts = cuts.saturating_sub(1);
        }
    }

    /// Sets the probability of loss on all links that have not been healed.
    pub(super) fn set_loss(&mut self, per_mille: u32) {
        self.conditions.loss_per_mille = per_mille;
    }

    /// Sets the fault of a link, for scenarios.
    pub(super) fn set_fault(&mut self, (from, to): (usize, usize), fault: Fault) {
        self.links[from * self.hosts + to].fault = fault;
    }

    /// The fault on a link, including partitions and clogs but not the conditions shared by all links.
    pub(super) fn fault(&self, from: usize, to: usize) -> Fault {
        let link = &self.links[from * self.hosts + to];
        let clogged_ms = link.clogs.iter().sum::<Duration>().as_millis() as u32;
        Fault {
            cut: link.fault.cut || link.cuts > 0,
            delay_ms: link.fault.delay_ms + clogged_ms,
            ..link.fault
        }
    }

    /// Adds a delay to a link.
    pub(super) fn clog(&mut self, (from, to): (usize, usize), delay: Duration) {
        self.links[from * self.hosts + to].clogs.push(delay);
    }

    /// Ends the oldest clog of a link.
    pub(super) fn unclog(&mut self, (from, to): (usize, usize)) {
        let clogs = &mut self.links[from * self.hosts + to].clogs;
        if !clogs.is_empty() {
            clogs.remove(0);
        }
    }

    /// Removes all faults on the links between these hosts. Messages already in flight arrive as scheduled.
    pub(super) fn heal_among(&mut self, hosts: &[usize]) {
        for &from in hosts {
            for &to in hosts {
                let link = &mut self.links[from * self.hosts + to];
                *link = Link { is_healed: true, latest: link.latest, failed: link.failed, ..Link::default() };
            }
        }
    }
}

/// The arrival times of the copies of one message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Arrivals(pub(super) [Option<Moment>; 2]);

#[cfg(test)]
mod tests {
    use super::*;

    fn count(network: &mut Network, from: usize, to: usize) -> usize {
        let mut rng = Rng::from_number(3);
        (0..1_000)
            .map(|_| network.route(from, to, Moment(5), &mut rng).0.iter().flatten().count())
            .sum::<usize>()
    }

    #[test]
    fn dropped_link_is_one_way_and_lasts_until_the_last_heal() {
        let mut network = Network::new(3, NetworkConditions::good());
        network.cut(&[(0, 1)]);
        network.cut(&[(0, 1), (2, 1)]);
        assert_eq!((count(&mut network, 0, 1), count(&mut network, 1, 0)), (0, 1_000));
        network.heal(&[(0, 1), (2, 1)]);
        assert_eq!((count(&mut network, 0, 1), count(&mut network, 2, 1)), (0, 1_000));
        network.heal(&[(0, 1)]);
        assert_eq!(count(&mut network, 0, 1), 1_000);
    }

    #[test]
    fn link_is_prompt_until_a_message_is_lost_or_late() {
        let mut network = Network::new(3, NetworkConditions::good());
        count(&mut network, 0, 1);
        assert!(network.is_prompt_since(0, 1, Moment(5)));
        network.clog((1, 0), PROMPT_MAX);
        count(&mut network, 1, 0);
        assert!(!network.is_prompt_since(0, 1, Moment(5)) && network.is_prompt_since(0, 1, Moment(6)));
        network.cut(&[(2, 1)]);
        count(&mut network, 2, 1);
        assert!(!network.is_prompt_since(1, 2, Moment(5)) && network.is_prompt_since(0, 2, Moment(5)));
    }

    #[test]
    fn heals_only_links_among_the_given_hosts() {
        let mut network =
            Network::new(3, NetworkConditions { loss_per_mille: 300, ..NetworkConditions::good() });
        network.cut(&[(0, 1), (1, 2)]);
        network.clog((1, 0), Duration::from_secs(1));
        network.heal_among(&[0, 1]);
        assert_eq!((count(&mut network, 0, 1), count(&mut network, 1, 2)), (1_000, 0));
        assert!((600..800).contains(&count(&mut network, 2, 1)));
        let arrivals = network.route(1, 0, Moment(5), &mut Rng::from_number(1));
        assert!(arrivals.0[0].is_some_and(|at| at < Moment(5) + Duration::from_millis(1)));
    }

    #[test]
    fn loss_and_duplication_have_the_given_rates() {
        let lossy = NetworkConditions { loss_per_mille: 300, ..NetworkConditions::good() };
        assert!((600..800).contains(&count(&mut Network::new(2, lossy), 0, 1)));
        let double = NetworkConditions { duplicate_per_mille: 500, ..NetworkConditions::good() };
        assert!((1_400..1_600).contains(&count(&mut Network::new(2, double), 0, 1)));
    }

    #[test]
    fn messages_stay_in_order_unless_reordering_is_enabled() {
        for reorders in [false, true] {
            let mut network = Network::new(2, NetworkConditions { reorders, ..NetworkConditions::good() });
            let mut rng = Rng::from_number(9);
            let arrivals: Vec<Moment> = (0..100)
                .flat_map(|sent| network.route(0, 1, Moment(sent * 10), &mut rng).0)
                .flatten()
                .collect();
            assert_eq!(arrivals.is_sorted(), !reorders);
        }
    }
}
