//! Derives *node time* from the members' wall clocks. See `docs/design/time.md`.

mod clock_groups;
mod node_time;
mod reported_time;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::NodeId;
use starling_core::time::{Moment, Now, WallTime};

pub(super) use self::clock_groups::ClockGroups;
pub use self::node_time::{NodeTime, TimeSource};
pub use self::reported_time::ReportedTime;

/// Samples and reports older than this are dropped.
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
pub struct NodeClock {
    /// Bounds on each peer's clock, and when they were measured.
    samples: BTreeMap<NodeId, (RangeInclusive<Offset>, Moment)>,
    /// The latest report of each member that knows the time.
    reports: BTreeMap<NodeId, ReportedTime>,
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

    /// Records the node time in a peer's ping, if it contradicts this node's. However long the ping took, a later
    /// time proves a difference. This is how a node that was paused finds out before it serves anything.
    pub(super) fn on_ping(&mut self, now: Now, from: NodeId, time: Option<WallTime>) {
        let Some(time) = time else { return };
        let report = ReportedTime { time, at: now.monotonic, delay_max: None };
        if report.contradiction_ms(self.time(now), now.monotonic).is_some() {
            self.reports.insert(from, report);
        }
    }

    /// Records the clocks in a peer's reply to a ping sent at `sent`. `time` is `None` if the peer does not know the
    /// node time.
    pub(super) fn on_ack(
        &mut self,
        now: Now,
        sent: Moment,
        from: NodeId,
        wall: WallTime,
        time: Option<WallTime>,
    ) {
        let at = now.monotonic;
        self.sample(at, sent, from, wall);
        if let Some(time) = time {
            let report = ReportedTime { time, at, delay_max: Some(at.since(sent)) };
            self.reports.insert(from, report);
            self.slew(at, report.ahead_ms(self.time(now).now, at));
        } else {
            self.reports.remove(&from);
        }
    }

    fn sample(&mut self, now: Moment, sent: Moment, from: NodeId, wall: WallTime) {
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
    fn slew(&mut self, now: Moment, peer_ahead_ms: i64) {
        let ahead = i128::from(peer_ahead_ms);
        let is_due = !self.has_majority && now >= self.slewed_at + SLEW_INTERVAL;
        if let Some(agreed) =
            self.agreed.as_mut().filter(|_| is_due && (SLEW_FROM_MS..=SKEW_MS).contains(&ahead.abs()))
        {
            *agreed += ahead.signum();
            self.slewed_at = now;
        }
    }

    /// The node time that a member has last reported, if it knows the time.
    #[must_use]
    pub fn reported_by(&self, member: NodeId) -> Option<ReportedTime> {
        self.reports.get(&member).copied()
    }

    /// The members whose node time contradicts this node's.
    pub fn disputed_by(&self, now: Now) -> impl Iterator<Item = NodeId> {
        let (own, reports) = (self.time(now), self.reports.iter());
        reports.filter_map(move |(node, report)| report.contradiction_ms(own, now.monotonic).map(|_| *node))
    }

    /// The other members whose clocks count towards node time.
    pub fn sampled(&self) -> impl Iterator<Item = NodeId> {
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

    /// Drops samples and reports older than [`SAMPLE_LIFETIME`].
    pub(super) fn expire(&mut self, now: Moment) {
        self.samples.retain(|_, (_, at)| now.since(*at) <= SAMPLE_LIFETIME);
        self.reports.retain(|_, report| now.since(report.at) <= SAMPLE_LIFETIME);
        self.update(now);
    }

    /// The local wall clock minus node time, in milliseconds; zero if node time is unknown.
    #[must_use]
    pub fn offset(&self) -> i64 {
        let ahead = self.agreed.map_or(0, |agreed| self.own - agreed);
        i64::try_from(ahead).unwrap_or(if ahead < 0 { i64::MIN } else { i64::MAX })
    }

    /// The node time when the local clocks read `now`.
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
