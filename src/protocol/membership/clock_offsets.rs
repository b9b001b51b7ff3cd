//! Measures how far this node's wall clock is from the clocks of the other members.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::time::{Moment, Now, WallTime};

/// Samples older than this are dropped.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(60);

/// The maximum number of samples: about as many as an idle node collects in [`SAMPLE_LIFETIME`].
const SAMPLES_MAX: usize = 64;

/// Samples with a longer round trip are ignored: they say too little about the other clock.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// Clock offsets, measured from heartbeat replies.
///
/// If a node's clock differs from the median of all clocks (including its own) by more than the allowed skew,
/// the node forwards puts to other coordinators where possible. With the median, a single wrong clock does
/// not affect the other nodes, even if it is years off.
///
/// A peer reads its clock at some point between the ping and its reply, so a sample only bounds that clock to
/// an interval as wide as the round trip. The midpoint is a poor estimate, because a ping that waits for a
/// handshake or a busy peer is delayed in one direction only. The estimate is the point in the interval that
/// is closest to the local clock, so that delay never looks like skew.
#[derive(Clone, Debug, Default)]
pub(super) struct ClockOffsets {
    /// Bounds on each peer's wall clock minus the local monotonic clock, in milliseconds, and when they were
    /// measured. Being relative to the monotonic clock, they reveal a jump of the local wall clock
    /// immediately.
    samples: BTreeMap<NodeId, (RangeInclusive<i128>, Moment)>,
    /// The local wall clock minus the local monotonic clock, in milliseconds.
    own: i128,
    /// The cached [`offset`](ClockOffsets::offset), which every operation reads.
    offset: OnceLock<i64>,
}

fn millis(moment: Moment) -> i128 {
    i128::from(moment.0 / 1_000)
}

impl ClockOffsets {
    /// Records a reading of the local clocks.
    pub(super) fn observe(&mut self, now: Now) {
        let own = i128::from(now.wall.0) - millis(now.monotonic);
        if std::mem::replace(&mut self.own, own) != own {
            self.offset.take();
        }
    }

    /// Records the wall clock in a peer's reply to a ping sent at `sent`.
    pub(super) fn sample(&mut self, now: Now, sent: Moment, from: NodeId, wall: WallTime) {
        let round_trip = now.monotonic.since(sent);
        if round_trip <= ROUND_TRIP_MAX {
            let lowest = i128::from(wall.0) - millis(now.monotonic);
            let highest = lowest + round_trip.as_millis() as i128;
            self.samples.insert(from, (lowest..=highest, now.monotonic));
            if self.samples.len() > SAMPLES_MAX
                && let Some((&oldest, _)) = self.samples.iter().min_by_key(|(_, (_, at))| *at)
            {
                self.samples.remove(&oldest);
            }
            self.offset.take();
        }
    }

    pub(super) fn sampled(&self) -> impl Iterator<Item = NodeId> {
        self.samples.keys().copied()
    }

    /// Drops the clock of a node that has left.
    pub(super) fn forget(&mut self, node: NodeId) {
        if self.samples.remove(&node).is_some() {
            self.offset.take();
        }
    }

    /// Drops samples older than [`SAMPLE_LIFETIME`].
    pub(super) fn expire(&mut self, now: Moment) {
        let before = self.samples.len();
        self.samples.retain(|_, (_, at)| now.since(*at) <= SAMPLE_LIFETIME);
        if self.samples.len() < before {
            self.offset.take();
        }
    }

    /// The local clock minus the median of all clocks, in milliseconds. Positive if the local clock is ahead.
    pub(super) fn offset(&self) -> i64 {
        *self.offset.get_or_init(|| self.compute_offset())
    }

    fn compute_offset(&self) -> i64 {
        let closest = |bounds: &RangeInclusive<i128>| self.own.clamp(*bounds.start(), *bounds.end());
        let mut all: Vec<i128> = self.samples.values().map(|(bounds, _)| closest(bounds)).collect();
        all.push(self.own);
        all.sort_unstable();
        let upper = all[all.len() / 2];
        let lower = all[(all.len() - 1) / 2];
        let ahead = self.own - (lower + upper) / 2;
        i64::try_from(ahead).unwrap_or(if ahead < 0 { i64::MIN } else { i64::MAX })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now(ms: u64, wall: u64) -> Now {
        Now { monotonic: Moment(ms * 1_000), wall: WallTime(wall) }
    }

    #[test]
    fn offset_is_zero_without_other_clocks() {
        let mut clocks = ClockOffsets::default();
        clocks.observe(now(5, 1_000_000));
        assert_eq!(clocks.offset(), 0);
    }

    #[test]
    fn one_wrong_clock_does_not_move_the_median() {
        let mut clocks = ClockOffsets::default();
        clocks.observe(now(100, 10_100));
        clocks.sample(now(100, 10_100), Moment(0), NodeId(2), WallTime(10_110));
        clocks.sample(now(100, 10_100), Moment(0), NodeId(3), WallTime(1 << 60));
        assert_eq!(clocks.offset(), -10);
    }

    #[test]
    fn one_way_delays_are_not_mistaken_for_skew() {
        // All peers are `skew` ahead, and read their clocks `read_at` ms into a round trip of 600 ms.
        let offset = |skew: u64, read_at: u64| {
            let mut clocks = ClockOffsets::default();
            clocks.observe(now(600, 10_600));
            for peer in 2..5 {
                clocks.sample(now(600, 10_600), Moment(0), NodeId(peer), WallTime(10_000 + read_at + skew));
            }
            clocks.offset()
        };
        assert_eq!([offset(0, 0), offset(0, 300), offset(0, 600)], [0, 0, 0]);
        assert_eq!([offset(5, 600), offset(2_000, 600)], [-5, -2_000]);
    }

    #[test]
    fn offset_follows_a_local_clock_jump_immediately() {
        let mut clocks = ClockOffsets::default();
        for peer in 2..5 {
            clocks.sample(now(100, 10_100), Moment(100_000), NodeId(peer), WallTime(10_100));
        }
        clocks.observe(now(200, 13_200));
        assert_eq!(clocks.offset(), 3_000);
    }

    #[test]
    fn samples_with_long_round_trips_and_old_samples_are_ignored() {
        let mut clocks = ClockOffsets::default();
        clocks.observe(now(2_000, 12_000));
        clocks.sample(now(2_000, 12_000), Moment(0), NodeId(2), WallTime(1));
        assert_eq!(clocks.offset(), 0);
        clocks.sample(now(2_000, 12_000), Moment(2_000_000), NodeId(2), WallTime(14_000));
        assert_eq!(clocks.offset(), -1_000);
        clocks.expire(Moment(63_000_000));
        assert_eq!(clocks.offset(), 0);
    }
}
