//! The local monotonic clock, and the client's estimate of the cluster's wall clock.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use starling_core::time::WallTime;

/// Reads the local monotonic clock. The client never reads the local wall clock, which may be wrong.
#[expect(clippy::disallowed_methods, reason = "the only place where the client reads a clock")]
pub(super) fn now() -> Instant {
    Instant::now()
}

/// The time since boot, including time spent suspended. All processes on the machine share this clock.
#[cfg(target_os = "linux")]
#[must_use]
pub fn uptime() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::Boottime).try_into().ok()
}

/// The time since boot, including time spent suspended. All processes on the machine share this clock.
#[cfg(target_os = "macos")]
#[must_use]
pub fn uptime() -> Option<Duration> {
    // `Instant` uses `CLOCK_UPTIME_RAW`, which has the same rate but stops during sleep.
    nix::time::ClockId::from_raw(nix::libc::CLOCK_MONOTONIC_RAW).now().ok().map(Duration::from)
}

/// Always `None`. Windows needs no second clock, because its `Instant` keeps running during a suspend.
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
#[must_use]
pub fn uptime() -> Option<Duration> {
    None
}

/// How much time the monotonic clock has missed since the first call, because the machine was suspended.
pub(super) fn asleep() -> Duration {
    static FIRST: OnceLock<(Instant, Duration)> = OnceLock::new();
    let uptime = uptime().unwrap_or_default();
    let (at, first) = FIRST.get_or_init(|| (now(), uptime));
    let asleep = uptime.saturating_sub(*first).saturating_sub(now().saturating_duration_since(*at));
    // Ignore small differences, which arise because the two clocks are not read at the same instant.
    if asleep < Duration::from_millis(50) { Duration::ZERO } else { asleep }
}

/// An estimate of the nodes' wall clock. Operation ids carry this estimate instead of the client's own wall
/// time, so a wrong clock on the client does no harm.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeTime {
    /// The wall-clock time that a node reported.
    reported: WallTime,
    /// The same moment on the local monotonic clock.
    at: Instant,
    /// The value of [`asleep`] at that moment.
    asleep: Duration,
}

impl NodeTime {
    /// Builds an estimate from a request sent at `asked` whose response, carrying `reported`, arrived at
    /// `answered`. The node read its clock somewhere in between, so the midpoint is off by at most half a
    /// round trip.
    pub(super) fn from_answer(reported: WallTime, asked: Instant, answered: Instant) -> NodeTime {
        let at = asked + answered.saturating_duration_since(asked) / 2;
        NodeTime { reported, at, asleep: asleep() }
    }

    /// How far [`at`](NodeTime::at) is behind the nodes' real clock. This is the time that this machine has
    /// spent suspended since the estimate was made.
    pub(super) fn lag(self) -> Duration {
        asleep().saturating_sub(self.asleep)
    }

    /// The nodes' wall clock at `moment`.
    pub(super) fn at(self, moment: Instant) -> WallTime {
        self.reported.plus(moment.saturating_duration_since(self.at))
    }
}

/// Milliseconds from `now` until `deadline`, or 0 if it has passed. Rounds up, so that the last fraction of a
/// millisecond is not lost.
pub(super) fn remaining_ms(now: Instant, deadline: Instant) -> u32 {
    let remaining = deadline.saturating_duration_since(now) + Duration::from_micros(999);
    u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_time_advances_from_the_middle_of_the_round_trip() {
        let asked = now();
        let time = NodeTime::from_answer(WallTime(1_000), asked, asked + Duration::from_millis(40));
        assert_eq!(time.at(asked + Duration::from_millis(20)), WallTime(1_000));
        assert_eq!(time.at(asked + Duration::from_millis(50)), WallTime(1_030));
        assert_eq!(time.at(asked), WallTime(1_000), "must not be earlier than the reported time");
    }

    #[cfg(unix)]
    #[test]
    fn uptime_advances_with_the_monotonic_clock() {
        let before = uptime().unwrap();
        std::thread::sleep(Duration::from_millis(20));
        assert!(uptime().unwrap() - before >= Duration::from_millis(19));
    }

    #[test]
    fn remaining_time_is_rounded_up_and_never_negative() {
        let start = now();
        assert_eq!(remaining_ms(start, start + Duration::from_micros(1_001)), 2);
        assert_eq!(remaining_ms(start, start + Duration::from_millis(5)), 5);
        assert_eq!(remaining_ms(start + Duration::from_secs(1), start), 0);
    }
}
