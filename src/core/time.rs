//! Time types. The protocol never reads a clock; the current time is always passed in.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// An instant on the node's monotonic clock, in microseconds since an arbitrary origin. Only differences are
/// meaningful, and only within one process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Moment(pub u64);

impl Moment {
    /// Later than every deadline.
    pub const NEVER: Moment = Moment(u64::MAX);

    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Moment) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Moment {
    type Output = Moment;

    fn add(self, span: Duration) -> Moment {
        Moment(self.0.saturating_add(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Moment {
    type Output = Moment;

    fn sub(self, span: Duration) -> Moment {
        Moment(self.0.saturating_sub(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// A wall-clock time in milliseconds since the Unix epoch. Wall clocks can jump and can be wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WallTime(pub u64);

impl WallTime {
    /// Returns `self - other` in milliseconds.
    #[must_use]
    pub fn offset_from(self, other: WallTime) -> i64 {
        let (a, b) = (i128::from(self.0), i128::from(other.0));
        i64::try_from(a - b).unwrap_or(if a > b { i64::MAX } else { i64::MIN })
    }

    /// Adds `span`, saturating on overflow.
    #[must_use]
    pub fn plus(self, span: Duration) -> WallTime {
        WallTime(self.0.saturating_add(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Subtracts `span`, saturating at zero.
    #[must_use]
    pub fn minus(self, span: Duration) -> WallTime {
        WallTime(self.0.saturating_sub(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
    }
}

/// The readings of a node's two clocks when an input arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// For deadlines and intervals.
    pub monotonic: Moment,
    /// For timestamps that leave this process.
    pub wall: WallTime,
}

/// The hybrid timestamp in a dot: 48 bits of milliseconds since the Unix epoch, followed by a 16-bit counter.
///
/// Clock skew cannot lose a write, because merging plain values never compares the timestamps of different
/// actors. Timestamps also order siblings for display, select the value for `--latest` reads, and serve as
/// the version in conditional writes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timestamp(pub u64);

const COUNTER_BITS: u32 = 16;

impl Timestamp {
    /// The first timestamp of the given millisecond.
    #[must_use]
    pub fn at(wall: WallTime) -> Timestamp {
        Timestamp(wall.0.min(u64::MAX >> COUNTER_BITS) << COUNTER_BITS)
    }

    /// The wall-clock part of the timestamp.
    #[must_use]
    pub fn millis(self) -> WallTime {
        WallTime(self.0 >> COUNTER_BITS)
    }

    /// The counter within that millisecond.
    #[must_use]
    pub fn counter(self) -> u16 {
        (self.0 & u64::from(u16::MAX)) as u16
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.millis().0, self.counter())
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Timestamp({self})")
    }
}

/// An actor's Hybrid Clock (*Patterns of Distributed Systems*; Kulkarni et al., *Logical Physical Clocks*,
/// 2014). It is strictly monotonic and stays close to the wall clock.
#[derive(Clone, Debug, Default)]
pub struct HybridClock {
    last: Timestamp,
}

impl HybridClock {
    /// Issues a timestamp greater than any issued or observed before.
    pub fn issue(&mut self, wall: WallTime) -> Timestamp {
        planted!(ClockFollowsTheWall if wall < self.last.millis() => self.last = Timestamp::default());
        planted!(OneDotForTwoPuts | EqualDotsDropped => self.last.0 = self.last.0.saturating_sub(1));
        self.last = Timestamp::at(wall).max(Timestamp(self.last.0 + 1));
        self.last
    }

    /// Advances the clock by `ticks` and returns the new timestamp.
    pub fn skip(&mut self, ticks: u64) -> Timestamp {
        self.last = Timestamp(self.last.0 + ticks);
        self.last
    }

    /// Advances the clock to a timestamp seen in a record, but no further than `skew` ahead of the local wall
    /// clock. One node's wrong clock must not drag the others along.
    pub fn observe(&mut self, seen: Timestamp, wall: WallTime, skew: Duration) {
        self.last = self.last.max(seen.min(Timestamp::at(wall.plus(skew))));
    }

    /// Whether the clock is more than `skew` ahead of the wall clock, as happens when the wall clock jumps
    /// back. The caller must then start a new clock *together with a new actor*.
    #[must_use]
    pub fn is_ahead(&self, wall: WallTime, skew: Duration) -> bool {
        self.last > Timestamp::at(wall.plus(skew))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SKEW: Duration = Duration::from_millis(500);

    #[test]
    fn timestamps_increase_even_if_the_wall_clock_stalls_or_jumps_back() {
        let mut clock = HybridClock::default();
        let a = clock.issue(WallTime(1_000));
        let b = clock.issue(WallTime(1_000));
        let c = clock.issue(WallTime(400));
        assert!(a < b && b < c);
        assert_eq!(a.millis(), WallTime(1_000));
        assert!(clock.is_ahead(WallTime(400), SKEW));
        assert!(!clock.is_ahead(WallTime(900), SKEW));
    }

    #[test]
    fn a_far_future_timestamp_does_not_pull_the_clock_beyond_the_skew() {
        let mut clock = HybridClock::default();
        clock.observe(Timestamp::at(WallTime(3_600_000)), WallTime(1_000), SKEW);
        assert!(!clock.is_ahead(WallTime(1_000), SKEW));
        assert!(clock.issue(WallTime(1_000)) > Timestamp::at(WallTime(1_500)));
    }
}
