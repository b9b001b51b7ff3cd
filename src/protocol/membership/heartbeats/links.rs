//! Tracks which members this node can reach, based on its own pings rather than on gossip.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::time::Moment;

/// How many unanswered pings to remember per member, so that late acks still count.
const OUTSTANDING_PINGS_MAX: usize = 4;

/// The maximum interval, in periods, between pings to a member that this node believes to be down and does
/// not watch (ping regularly). The interval doubles up to this limit.
const BACKOFF_PERIODS_MAX: u32 = 16;

/// One member's reachability, according to this node's own pings.
#[derive(Clone, Debug, Default)]
struct Link {
    /// True from an ack until pings have gone unanswered for `ack_timeout`.
    reachable: bool,
    /// When the first ping since the last ack was sent.
    unanswered_since: Option<Moment>,
    /// When any message last came directly from the member.
    last_message: Option<Moment>,
    /// When the member last acked a ping.
    last_ack: Option<Moment>,
    next_ping: Moment,
    last_ping: Option<Moment>,
    backoff_periods: u32,
    outstanding: VecDeque<(u64, Moment)>,
    /// False while reachability is uncertain: never reached, due for a probe, or with a ping outstanding.
    is_confirmed: bool,
}

impl Link {
    /// The link's keys in [`Links::unconfirmed`] and [`Links::unanswered`].
    fn timers(&self) -> [Option<Moment>; 2] {
        [(!self.is_confirmed).then_some(self.next_ping), self.unanswered_since.filter(|_| self.reachable)]
    }
}

/// This node's own view of the network. Requests are routed by this view, which is kept separate from
/// gossiped health. A member becomes reachable when it acks a ping from *this* node, and unreachable once
/// pings have gone unanswered for `ack_timeout`. Reports from other nodes only trigger a ping. The one exception is
/// [`presume_reachable`](Links::presume_reachable).
#[derive(Clone, Debug)]
pub(crate) struct Links {
    links: BTreeMap<NodeId, Link>,
    /// Members whose reachability is uncertain, by the time of their next ping.
    unconfirmed: BTreeSet<(Moment, NodeId)>,
    /// Reachable members with a ping outstanding, by the time of that ping.
    unanswered: BTreeSet<(Moment, NodeId)>,
    next_number: u64,
    period: Duration,
    /// How long pings may be unanswered before a member counts as unreachable.
    ack_timeout: Duration,
    /// Counts changes in reachability.
    version: u64,
}

impl Links {
    /// Starts with no links. `first_number` must be random, so that an ack for a ping from an earlier run is
    /// not accepted.
    pub(super) fn new(period: Duration, silence_max: Duration, first_number: u64) -> Links {
        // On average, the first unanswered ping is sent half a period after the member fails, so this makes
        // the total silence about `silence_max`.
        let ack_timeout = silence_max.saturating_sub(period / 2).max(silence_max / 2);
        Links {
            links: BTreeMap::new(),
            unconfirmed: BTreeSet::new(),
            unanswered: BTreeSet::new(),
            next_number: first_number,
            period,
            ack_timeout,
            version: 0,
        }
    }

    /// How long pings may be unanswered before a member counts as unreachable and is pinged through other members.
    pub(super) fn ack_timeout(&self) -> Duration {
        self.ack_timeout
    }

    /// Changes a link, creating it if necessary, and keeps the indexes and the version up to date.
    fn update<R>(&mut self, id: NodeId, change: impl FnOnce(&mut Link) -> R) -> R {
        let link = self.links.entry(id).or_insert_with(|| {
            self.unconfirmed.insert((Moment::default(), id));
            Link::default()
        });
        let (before, was_reachable) = (link.timers(), link.reachable);
        let result = change(link);
        self.version += u64::from(link.reachable != was_reachable);
        let indexes = [&mut self.unconfirmed, &mut self.unanswered];
        for ((index, before), after) in indexes.into_iter().zip(before).zip(link.timers()) {
            if before != after {
                if let Some(at) = before {
                    index.remove(&(at, id));
                }
                index.extend(after.map(|at| (at, id)));
            }
        }
        result
    }

    /// Starts tracking a member. Its first ping is due at once.
    pub(super) fn add(&mut self, id: NodeId) {
        self.update(id, |_| ());
    }

    pub(super) fn remove(&mut self, id: NodeId) {
        self.update(id, |link| *link = Link { is_confirmed: true, ..Link::default() });
        self.links.remove(&id);
    }

    /// Treats a member that has never been pinged as reachable, until its first ping goes unanswered.
    pub(super) fn presume_reachable(&mut self, id: NodeId, first_ping: Moment) {
        self.update(id, |link| (link.reachable, link.next_ping) = (true, first_ping));
    }

    pub(super) fn was_pinged(&self, id: NodeId) -> bool {
        self.links.get(&id).is_some_and(|link| link.last_ping.is_some())
    }

    /// Members whose reachability is uncertain, ordered by the time of their next ping.
    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = (Moment, NodeId)> {
        self.unconfirmed.iter().copied()
    }

    /// Records an outgoing ping and returns its number. `backs_off` enables exponential backoff for pings
    /// that stay unanswered.
    pub(super) fn record_ping(&mut self, now: Moment, id: NodeId, backs_off: bool) -> u64 {
        self.next_number = self.next_number.wrapping_add(1);
        let (number, period, ack_timeout) = (self.next_number, self.period, self.ack_timeout);
        self.update(id, |link| {
            link.is_confirmed = false;
            let waiting = now.since(*link.unanswered_since.get_or_insert(now));
            // While an ack is overdue but the member still counts as reachable, ping twice as often, so that one
            // lost message does not look like a failure.
            let pause = if waiting < ack_timeout {
                link.backoff_periods = 1;
                period / 2
            } else if backs_off {
                link.backoff_periods = (link.backoff_periods * 2).clamp(1, BACKOFF_PERIODS_MAX);
                period * link.backoff_periods
            } else {
                link.backoff_periods = 1;
                period
            };
            link.next_ping = now + pause;
            link.last_ping = Some(now);
            link.outstanding.push_back((number, now));
            if link.outstanding.len() > OUTSTANDING_PINGS_MAX {
                link.outstanding.pop_front();
            }
        });
        number
    }

    /// Records an ack. Returns when the ping was sent, or `None` if the ping is unknown or too old.
    pub(super) fn on_ack(&mut self, now: Moment, id: NodeId, number: u64) -> Option<Moment> {
        let period = self.period;
        let link = self.links.get(&id)?;
        let at = link.outstanding.iter().position(|&(sent, _)| sent == number)?;
        let (_, sent) = link.outstanding[at];
        self.update(id, |link| {
            link.outstanding.drain(..=at);
            link.is_confirmed = true;
            link.unanswered_since = None;
            link.last_ack = Some(now);
            link.last_message = Some(now);
            link.backoff_periods = 1;
            // Jitter between 0.8 and 1.2 periods. If the nodes that watch a member ping it at different times,
            // one of them notices a failure early.
            let tenths = (number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) % 5;
            link.next_ping = (sent + period * (8 + tenths as u32) / 10).max(now + period / 4);
            link.reachable = true;
        });
        Some(sent)
    }

    /// Records a message that came directly from the member. That only proves that the member can reach this
    /// node, so a member that is marked unreachable is pinged soon. Returns when that ping is due.
    pub(crate) fn on_message(&mut self, now: Moment, id: NodeId) -> Moment {
        let retry = self.period / 4;
        self.update(id, |link| {
            link.last_message = Some(now);
            if link.reachable {
                return Moment::NEVER;
            }
            link.next_ping = link.next_ping.min(link.last_ping.map_or(now, |last| last + retry));
            link.backoff_periods = 1;
            link.next_ping
        })
    }

    /// Pings the member soon, since something suggests that its reachability has changed.
    pub(crate) fn probe_soon(&mut self, now: Moment, id: NodeId) {
        let retry = self.period / 4;
        self.update(id, |link| {
            link.is_confirmed = false;
            link.next_ping = link.next_ping.min(link.last_ping.map_or(now, |last| (last + retry).max(now)));
            link.backoff_periods = 1;
        });
    }

    /// Marks members as unreachable if their pings have gone unanswered for too long.
    pub(crate) fn mark_unreachable(&mut self, now: Moment) {
        while let Some(&(since, id)) = self.unanswered.first()
            && now.since(since) >= self.ack_timeout
        {
            self.update(id, |link| link.reachable = false);
        }
    }

    /// Discounts a `pause` in which this process was not running, since silence during that time proves
    /// nothing.
    pub(super) fn exclude_pause(&mut self, pause: Duration) {
        self.unanswered = self.unanswered.iter().map(|(since, id)| (*since + pause, *id)).collect();
        for link in self.links.values_mut() {
            link.unanswered_since = link.unanswered_since.map(|since| since + pause);
            link.last_message = link.last_message.map(|at| at + pause);
        }
    }

    /// Whether this node can reach the member now.
    pub(crate) fn is_reachable(&self, id: NodeId) -> bool {
        self.links.get(&id).is_some_and(|link| link.reachable)
    }

    /// How long pings have been unanswered; zero if the last one was answered.
    pub(super) fn unanswered_for(&self, now: Moment, id: NodeId) -> Duration {
        let since = self.links.get(&id).and_then(|link| link.unanswered_since);
        since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// When a message last came directly from the member.
    pub(super) fn last_heard(&self, id: NodeId) -> Option<Moment> {
        self.links.get(&id).and_then(|link| link.last_message)
    }

    /// When the member last acked a ping.
    pub(super) fn last_answered(&self, id: NodeId) -> Option<Moment> {
        self.links.get(&id).and_then(|link| link.last_ack)
    }

    /// When the next ping to the member is due.
    pub(crate) fn next_ping(&self, id: NodeId) -> Moment {
        self.links.get(&id).map_or(Moment::default(), |link| link.next_ping)
    }

    /// When the next member becomes unreachable if no ack arrives.
    pub(super) fn next_timeout(&self) -> Moment {
        self.unanswered.first().map_or(Moment::NEVER, |(since, _)| *since + self.ack_timeout)
    }

    /// Changes whenever a member becomes reachable or unreachable.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn at(ms: u64) -> Moment {
        Moment(ms * 1_000)
    }

    fn links() -> Links {
        Links::new(Duration::from_secs(1), Duration::from_secs(2), 100)
    }

    #[test]
    fn only_an_ack_of_a_direct_ping_makes_a_member_reachable() {
        let mut links = links();
        links.on_message(at(0), PEER);
        assert!(!links.is_reachable(PEER), "receiving a message proves only one direction");
        let number = links.record_ping(at(0), PEER, false);
        assert_eq!(links.on_ack(at(10), PEER, number + 1), None);
        assert!(!links.is_reachable(PEER));
        assert_eq!(links.on_ack(at(20), PEER, number), Some(at(0)));
        assert!(links.is_reachable(PEER));
    }

    #[test]
    fn unresponsive_members_are_pinged_twice_as_often_until_unreachable() {
        let mut links = links();
        let number = links.record_ping(at(0), PEER, false);
        links.on_ack(at(10), PEER, number);
        let next = links.next_ping(PEER);
        assert!(next >= at(800) && next <= at(1_200), "{next:?}");
        links.links.get_mut(&PEER).unwrap().next_ping = at(1_000);
        for ms in [1_000, 1_500, 2_000] {
            assert_eq!(links.next_ping(PEER), at(ms));
            links.record_ping(at(ms), PEER, false);
            links.mark_unreachable(at(ms));
            assert!(links.is_reachable(PEER));
        }
        assert_eq!(links.next_timeout(), at(2_500));
        links.mark_unreachable(at(2_500));
        assert!(!links.is_reachable(PEER));
    }

    #[test]
    fn a_member_stays_reachable_when_one_ping_is_lost() {
        let mut links = links();
        links.record_ping(at(0), PEER, false);
        let second = links.record_ping(at(500), PEER, false);
        assert!(links.on_ack(at(600), PEER, second).is_some());
        links.mark_unreachable(at(2_000));
        assert!(links.is_reachable(PEER));
        assert_eq!(links.unanswered_for(at(2_000), PEER), Duration::ZERO);
    }

    #[test]
    fn pings_to_down_members_back_off_until_a_message_arrives() {
        let mut links = links();
        let mut now = at(0);
        let mut pauses = Vec::new();
        for _ in 0..10 {
            links.record_ping(now, PEER, true);
            let next = links.next_ping(PEER);
            pauses.push(next.since(now).as_millis());
            now = next;
        }
        assert_eq!(pauses, [500, 500, 500, 2_000, 4_000, 8_000, 16_000, 16_000, 16_000, 16_000]);
        links.on_message(now - Duration::from_secs(5), PEER);
        assert!(links.next_ping(PEER) <= now);
    }

    #[test]
    fn local_pause_does_not_make_members_unreachable() {
        let mut links = links();
        let number = links.record_ping(at(0), PEER, false);
        links.on_ack(at(10), PEER, number);
        links.record_ping(at(1_000), PEER, false);
        links.exclude_pause(Duration::from_secs(300));
        links.mark_unreachable(at(301_500));
        assert!(links.is_reachable(PEER));
    }
}
