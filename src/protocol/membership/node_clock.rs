//! Derives *node time* from the members' wall clocks. See `docs/design/time.md`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::NodeId;
use starling_core::time::{Moment, Now, WallTime};

use super::clock_groups::ClockGroups;

/// Samples older than this are dropped.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(60);

/// The maximum number of samples: about as many as an idle node collects in [`SAMPLE_LIFETIME`].
const SAMPLES_MAX: usize = 64;

/// Samples with a longer round trip are ignored: they say too little about the other clock.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// In a larger cluster, a majority of this many clocks is enough, because a node pings only some members.
const ELECTORATE_MAX: usize = 5;

/// After node time has jumped, the other nodes get this long to follow.
const SETTLING: Duration = Duration::from_secs(5);

/// Once it is running and has a ring, a node expects to hear a majority of the clocks within this time.
const LEARNING: Duration = Duration::from_secs(10);

/// The first replies to a node's pings normally arrive within this time.
const FIRST_REPLIES: Duration = Duration::from_secs(1);

const SKEW_MS: i128 = CLOCK_SKEW_MAX.as_millis() as i128;

/// Without a majority, node time moves towards that of a peer by at most a millisecond in this time.
const SLEW_INTERVAL: Duration = Duration::from_millis(500);

/// Smaller differences, in milliseconds, are left alone.
const SLEW_FROM_MS: i128 = 100;

/// How far the timestamp of a new dot may be ahead of node time.
const DOTS_AHEAD_MAX: Duration = Duration::from_secs(60);

/// Node time, and how far it can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeTime {
    /// The node time, or the local wall clock if the node time is unknown.
    pub now: WallTime,
    /// Where `now` comes from.
    pub source: TimeSource,
    /// Whether the time is known, has not jumped lately, and agrees with the local wall clock.
    pub is_settled: bool,
}

/// The basis of a node's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSource {
    /// The local wall clock, because the node is waiting for the replies to its first pings.
    FirstPings,
    /// The local wall clock, because the node has started recently.
    Starting,
    /// The local wall clock, because no majority of the clocks has agreed since the node started.
    Unverified,
    /// The monotonic clock, counting from when a majority last agreed.
    Monotonic,
    /// A majority of the clocks, which agree now.
    Majority,
}

impl NodeTime {
    /// The time for new dots: the wall clock, unless it is too far ahead of node time. A register's ballots must
    /// exceed its dots, so a dot from the future would delay its tombstone GC (`dot_from_a_wrong_clock`).
    #[must_use]
    pub fn for_dots(&self, wall: WallTime) -> WallTime {
        wall.min(self.now.plus(DOTS_AHEAD_MAX))
    }

    /// The node time, unless it is unknown.
    #[must_use]
    pub fn if_known(&self) -> Option<WallTime> {
        self.is_known().then_some(self.now)
    }

    /// Whether a majority of the clocks has agreed at some point since this process started.
    #[must_use]
    pub fn is_known(&self) -> bool {
        matches!(self.source, TimeSource::Monotonic | TimeSource::Majority)
    }
}

/// A wall clock minus the local monotonic clock, in milliseconds. It changes only when that wall clock jumps
/// or drifts.
type Offset = i128;

/// Follows an agreeing majority of the clocks, and continues on the monotonic clock while there is none.
///
/// A peer reads its clock at some point between the ping and its reply, so a sample only bounds that clock to
/// an interval as wide as the round trip. The midpoint is a poor estimate, because a ping that waits for a
/// handshake or a busy peer is delayed in one direction only. The estimate is the point in the interval that
/// is closest to what this node already believes, so that delay never looks like skew.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeClock {
    /// Bounds on each peer's clock, and when they were measured.
    samples: BTreeMap<NodeId, (RangeInclusive<Offset>, Moment)>,
    /// The local wall clock.
    own: Offset,
    /// The node time that a majority last agreed on.
    agreed: Option<Offset>,
    /// Whether a majority still agrees.
    has_majority: bool,
    /// When this process first knew the ring.
    started: Option<Moment>,
    /// When `agreed` was first set, or last jumped.
    jumped_at: Moment,
    /// When `agreed` was last [slewed](NodeClock::slew).
    slewed_at: Moment,
    /// The number of ring members, if the ring is known.
    members: Option<usize>,
    /// If the ring has at least three zones or hosts, these vote instead of the nodes.
    groups: Option<ClockGroups>,
}

fn offset_of(wall: WallTime, monotonic: Moment) -> Offset {
    i128::from(wall.0) - i128::from(monotonic.0 / 1_000)
}

/// The median of a group's clocks. Of two middle ones, the one closer to what this node believes.
fn vote_of(mut clocks: Vec<Offset>, believed: Offset) -> Offset {
    clocks.sort_unstable();
    let (low, high) = (clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]);
    if (low - believed).abs() <= (high - believed).abs() { low } else { high }
}

impl NodeClock {
    /// Records a reading of the local clocks.
    pub(super) fn observe(&mut self, now: Now) {
        let own = offset_of(now.wall, now.monotonic);
        // The two clocks tick at different instants, so their difference wavers by a millisecond.
        if (own - self.own).abs() > 1 {
            self.own = own;
            self.update(now.monotonic);
        }
    }

    pub(super) fn set_members(&mut self, members: usize, groups: Option<ClockGroups>, now: Now) {
        // Until now every node has had a vote, so the nodes of one host may have agreed (`new_node_on_a_wrong_host`).
        if self.members.is_none() && groups.is_some() {
            self.agreed = None;
        }
        self.groups = groups;
        self.observe(now);
        self.started.get_or_insert(now.monotonic);
        self.members = Some(members);
        self.update(now.monotonic);
    }

    /// Records the wall clock in a peer's reply to a ping sent at `sent`.
    pub(super) fn sample(&mut self, now: Moment, sent: Moment, from: NodeId, wall: WallTime) {
        if now.since(sent) <= ROUND_TRIP_MAX {
            self.samples.insert(from, (offset_of(wall, now)..=offset_of(wall, sent.min(now)), now));
            if self.samples.len() > SAMPLES_MAX
                && let Some((&oldest, _)) = self.samples.iter().min_by_key(|(_, (_, at))| *at)
            {
                self.samples.remove(&oldest);
            }
            self.update(now);
        }
    }

    /// Counters the drift between monotonic clocks while there is no majority, so that two nodes that agree keep
    /// agreeing. A peer that is further ahead or behind may be wrong, and is not followed.
    pub(super) fn slew(&mut self, now: Moment, peer_ahead_ms: i64) {
        let ahead = i128::from(peer_ahead_ms);
        let is_due = !self.has_majority && now >= self.slewed_at + SLEW_INTERVAL;
        if let Some(agreed) =
            self.agreed.as_mut().filter(|_| is_due && (SLEW_FROM_MS..=SKEW_MS).contains(&ahead.abs()))
        {
            *agreed += ahead.signum();
            self.slewed_at = now;
        }
    }

    pub(super) fn sampled(&self) -> impl Iterator<Item = NodeId> {
        self.samples.keys().copied()
    }

    /// The members whose clocks would add a vote, if there are too few.
    pub(super) fn wanted(&self) -> Vec<NodeId> {
        self.groups.as_ref().map_or_else(Vec::new, |groups| groups.unsampled(self.sampled(), ELECTORATE_MAX))
    }

    /// Drops the clock of a node that has left.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.samples.remove(&node);
    }

    /// Drops samples older than [`SAMPLE_LIFETIME`].
    pub(super) fn expire(&mut self, now: Moment) {
        self.samples.retain(|_, (_, at)| now.since(*at) <= SAMPLE_LIFETIME);
        self.update(now);
    }

    /// The local wall clock minus node time, in milliseconds; zero if node time is unknown.
    pub(super) fn offset(&self) -> i64 {
        let ahead = self.agreed.map_or(0, |agreed| self.own - agreed);
        i64::try_from(ahead).unwrap_or(if ahead < 0 { i64::MIN } else { i64::MAX })
    }

    pub(super) fn time(&self, now: Now) -> NodeTime {
        let Some(agreed) = self.agreed else {
            let source = match self.started.map_or(Duration::ZERO, |started| now.monotonic.since(started)) {
                age if age < FIRST_REPLIES => TimeSource::FirstPings,
                age if age < LEARNING => TimeSource::Starting,
                _ => TimeSource::Unverified,
            };
            return NodeTime { now: now.wall, source, is_settled: false };
        };
        let off = offset_of(now.wall, now.monotonic) - agreed;
        let time = i128::from(now.wall.0) - if off.abs() > 1 { off } else { 0 };
        NodeTime {
            now: WallTime(u64::try_from(time.max(0)).unwrap_or(u64::MAX)),
            source: if self.has_majority { TimeSource::Majority } else { TimeSource::Monotonic },
            is_settled: off.abs() <= SKEW_MS && now.monotonic >= self.jumped_at + SETTLING,
        }
    }

    /// Moves node time to the median of the clocks, if a majority of them agree.
    fn update(&mut self, now: Moment) {
        let believed = self.agreed.filter(|agreed| (self.own - agreed).abs() > SKEW_MS).unwrap_or(self.own);
        let closest = |bounds: &RangeInclusive<Offset>| believed.clamp(*bounds.start(), *bounds.end());
        let peers = self.samples.iter().map(|(node, (bounds, _))| (*node, closest(bounds)));
        let (mut clocks, voters): (Vec<Offset>, usize) = match &self.groups {
            Some(groups) => (
                groups.sort(peers, self.own).map(|clocks| vote_of(clocks, believed)).collect(),
                groups.count(),
            ),
            // Until the ring is known, the node must assume that it is not alone.
            None => (peers.map(|(_, clock)| clock).chain([self.own]).collect(), self.members.unwrap_or(2)),
        };
        clocks.sort_unstable();
        let majority = clocks.len().max(voters.min(ELECTORATE_MAX)) / 2 + 1;
        self.has_majority = clocks.windows(majority).any(|group| group[majority - 1] - group[0] <= SKEW_MS);
        if self.has_majority {
            // A majority includes the middle of the list, so these two clocks agree.
            let median = believed.clamp(clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]);
            if self.agreed.replace(median).is_none_or(|before| (median - before).abs() > SKEW_MS) {
                self.jumped_at = now;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: u64 = 1_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// A node that reads clocks with given errors, in milliseconds.
    struct Node {
        clock: NodeClock,
        ms: u64,
        error: i64,
    }

    impl Node {
        fn new(members: usize, error: i64) -> Node {
            let mut node = Node { clock: NodeClock::default(), ms: 1_000, error };
            node.clock.set_members(members, None, node.now());
            node
        }

        fn wall(&self, error: i64) -> WallTime {
            WallTime((RIGHT + self.ms).saturating_add_signed(error))
        }

        fn now(&self) -> Now {
            Now { monotonic: Moment(self.ms * 1_000), wall: self.wall(self.error) }
        }

        fn hear(&mut self, peer: u64, error: i64) {
            let now = self.now().monotonic;
            self.clock.sample(now, now, NodeId(peer), self.wall(error));
        }

        fn wait(&mut self, seconds: u64) {
            self.ms += seconds * 1_000;
            self.clock.observe(self.now());
            self.clock.expire(self.now().monotonic);
        }

        /// The error of node time, if it is known.
        fn error(&self) -> Option<i64> {
            let time = self.clock.time(self.now());
            time.is_known().then(|| time.now.offset_from(self.wall(0)))
        }
    }

    #[test]
    fn single_node_trusts_its_clock_but_a_joining_node_does_not() {
        assert_eq!(Node::new(1, HOUR).error(), Some(HOUR));
        let mut joining = Node { clock: NodeClock::default(), ms: 0, error: HOUR };
        joining.wait(1);
        assert_eq!(joining.error(), None);
    }

    #[test]
    fn nodes_of_one_zone_or_host_share_one_vote() {
        use starling_core::ring::member::{RingMember, Zone};
        let in_zone = |id: u64| RingMember {
            zone: Zone::new(format!("z{}", id % 3)).unwrap(),
            ..RingMember::new(NodeId(id))
        };
        let zones = ClockGroups::of(NodeId(0), &Vec::from_iter((0..9).map(in_zone)), |_| None);
        let members = Vec::from_iter((0..9).map(|id| RingMember::new(NodeId(id))));
        let hosts = ClockGroups::of(NodeId(0), &members, |node| Some([10, 0, 0, node.0 as u8 % 3].into()));
        for groups in [zones, hosts] {
            let mut node = Node { clock: NodeClock::default(), ms: 0, error: HOUR };
            node.wait(1);
            // This reply arrives before the node knows the ring.
            node.hear(3, HOUR);
            node.clock.set_members(9, groups, node.now());
            [3, 6].into_iter().for_each(|neighbour| node.hear(neighbour, HOUR));
            assert_eq!((node.error(), node.clock.wanted().len()), (None, 6));
            [1, 2].into_iter().for_each(|other| node.hear(other, 0));
            assert_eq!((node.error(), node.clock.wanted().len()), (Some(0), 0));
        }
    }

    #[test]
    fn without_a_majority_time_slews_only_towards_a_peer_that_agrees() {
        let mut node = Node::new(3, 0);
        node.hear(2, 0);
        node.wait(61);
        for (peer_ahead_ms, error) in [(30_000, 0), (300, 10)] {
            for _ in 0..10 {
                node.wait(1);
                (0..5).for_each(|_| node.clock.slew(node.now().monotonic, peer_ahead_ms));
            }
            assert_eq!(node.error(), Some(error));
        }
    }

    #[test]
    fn time_is_unknown_until_a_majority_of_the_members_agree() {
        let mut node = Node::new(5, HOUR);
        for (peer, error) in [(2, None), (3, None), (4, Some(0))] {
            node.hear(peer, 0);
            assert_eq!(node.error(), error);
        }
        assert_eq!(node.clock.offset(), HOUR);
    }

    #[test]
    fn two_clocks_that_disagree_leave_the_time_as_it_was() {
        for (own, other) in [(0, HOUR), (0, -HOUR), (HOUR, 0), (-HOUR, 0)] {
            let mut node = Node::new(3, own);
            node.hear(2, other);
            assert_eq!(node.error(), None);
            node.hear(3, 0);
            node.wait(100);
            node.hear(2, other);
            assert_eq!((node.clock.sampled().count(), node.error()), (1, Some(0)));
        }
    }

    #[test]
    fn source_says_how_far_the_time_can_be_trusted() {
        let source = |node: &Node| node.clock.time(node.now()).source;
        let mut node = Node::new(3, 0);
        assert_eq!(source(&node), TimeSource::FirstPings);
        node.wait(1);
        assert_eq!(source(&node), TimeSource::Starting);
        node.wait(9);
        assert_eq!(source(&node), TimeSource::Unverified);
        node.hear(2, 0);
        assert_eq!(source(&node), TimeSource::Majority);
        node.wait(61);
        assert_eq!(source(&node), TimeSource::Monotonic);
    }

    #[test]
    fn isolated_node_ignores_a_jump_of_its_own_clock() {
        let mut node = Node::new(3, 0);
        node.hear(2, 0);
        node.error = HOUR;
        assert_eq!(node.error(), Some(0));
        node.wait(100);
        assert_eq!((node.error(), node.clock.offset()), (Some(0), HOUR));
    }

    #[test]
    fn node_follows_a_majority_backwards_and_then_settles() {
        let mut node = Node::new(3, HOUR);
        [2, 3].into_iter().for_each(|peer| node.hear(peer, HOUR));
        node.error = 0;
        node.wait(10);
        assert_eq!((node.error(), node.clock.time(node.now()).is_settled), (Some(HOUR), false));
        node.hear(2, 0);
        assert_eq!((node.error(), node.clock.time(node.now()).is_settled), (Some(0), false));
        node.wait(5);
        assert!(node.clock.time(node.now()).is_settled);
    }

    #[test]
    fn one_way_delays_are_not_mistaken_for_skew() {
        // Both peers are `skew` ahead, and read their clocks `read_at` ms into a round trip of 600 ms.
        let error = |skew: i64, read_at: i64| {
            let mut node = Node::new(3, 0);
            let (now, wall) = (node.now().monotonic, node.wall(skew + read_at - 600));
            for peer in 2..4 {
                node.clock.sample(now, now - Duration::from_millis(600), NodeId(peer), wall);
            }
            node.error()
        };
        assert_eq!([error(0, 0), error(0, 300), error(0, 600)], [Some(0); 3]);
        assert_eq!([error(5, 600), error(2_000, 600)], [Some(5), Some(2_000)]);
    }

    #[test]
    fn sample_with_a_long_round_trip_is_ignored() {
        let mut node = Node::new(3, 0);
        node.wait(2);
        node.clock.sample(node.now().monotonic, Moment(0), NodeId(2), node.wall(0));
        assert_eq!(node.error(), None);
    }
}
