//! The clocks of one simulated machine.

use std::time::Duration;

use starling_core::time::{Moment, Now, WallTime};

/// The wall clock at the start of a run, on a machine without skew: a moment in November 2026.
pub(super) const EPOCH: WallTime = WallTime(1_795_000_000_000);

const MILLION: i128 = 1_000_000;

/// The two clocks of one machine, as functions of virtual time: a monotonic clock with a random origin and a drift,
/// and a wall clock with an offset that may jump.
#[derive(Clone, Debug)]
pub(super) struct Clock {
    origin: u64,
    drift_ppm: i32,
    wall_offset_ms: i64,
    /// The microseconds that the monotonic clock has lost in pauses.
    lost: u64,
    /// Since when both clocks have stood still, and whether the wall clock will be corrected afterwards.
    stopped: Option<(Moment, bool)>,
}

impl Clock {
    /// A clock that runs fast by `drift_ppm` parts per million, with a wall clock that is off by
    /// `wall_offset_ms`.
    pub(super) fn new(origin: u64, drift_ppm: i32, wall_offset_ms: i64) -> Clock {
        Clock { origin, drift_ppm, wall_offset_ms, lost: 0, stopped: None }
    }

    /// Sets the origin of the monotonic clock for a new process.
    pub(super) fn restart(&mut self, origin: u64) {
        (self.origin, self.lost, self.stopped) = (origin, 0, None);
    }

    /// Stops both clocks, as a hypervisor does when it pauses a virtual machine.
    pub(super) fn stop(&mut self, at: Moment, is_corrected: bool) {
        self.stopped.get_or_insert((at, is_corrected));
    }

    /// Lets the clocks continue. Returns whether they had been stopped.
    pub(super) fn resume(&mut self, at: Moment) -> bool {
        let Some((since, is_corrected)) = self.stopped.take() else { return false };
        let lost = self.run(at) - self.run(since);
        self.lost += lost;
        self.jump(if is_corrected { 0 } else { -((lost / 1_000) as i64) });
        true
    }

    /// Sets the wall clock forward, or back if `by_ms` is negative.
    pub(super) fn jump(&mut self, by_ms: i64) {
        self.wall_offset_ms += by_ms;
    }

    /// The sum of the skew and all jumps.
    pub(super) fn offset_ms(&self) -> i64 {
        self.wall_offset_ms
    }

    /// Reads both clocks at virtual time `at`.
    pub(super) fn now(&self, at: Moment) -> Now {
        let elapsed = self.run(self.stopped.map_or(at, |(since, _)| since));
        let wall = i128::from(EPOCH.0) + i128::from(elapsed) / 1_000 + i128::from(self.wall_offset_ms);
        Now {
            monotonic: Moment(self.origin + elapsed - self.lost),
            wall: WallTime(u64::try_from(wall).unwrap_or_default()),
        }
    }

    /// The first virtual time at which the monotonic clock shows at least `deadline`.
    pub(super) fn when(&self, deadline: Moment) -> Moment {
        if deadline == Moment::NEVER {
            return Moment::NEVER;
        }
        let elapsed = i128::from(deadline.0.saturating_sub(self.origin)) + i128::from(self.lost);
        let rate = MILLION + i128::from(self.drift_ppm);
        Moment(u64::try_from((elapsed * MILLION + rate - 1) / rate).unwrap_or(u64::MAX))
    }

    fn run(&self, at: Moment) -> u64 {
        let rate = MILLION + i128::from(self.drift_ppm);
        u64::try_from(i128::from(at.0) * rate / MILLION).unwrap_or(u64::MAX / 2)
    }
}

/// Formats a time as seconds with six decimal places.
pub(super) fn show(at: Moment) -> String {
    format!("{:>3}.{:06}", at.0 / 1_000_000, at.0 % 1_000_000)
}

/// A duration in whole microseconds.
pub(super) fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_fires_neither_early_nor_late_despite_drift() {
        for drift in [-20_000, -7, 0, 3, 19_999] {
            let clock = Clock::new(123_456, drift, -5_000);
            for deadline in [123_456, 123_457, 200_000, 1_000_000_007] {
                let at = clock.when(Moment(deadline));
                assert!(clock.now(at).monotonic >= Moment(deadline));
                if at > Moment(0) {
                    assert!(clock.now(Moment(at.0 - 1)).monotonic < Moment(deadline));
                }
            }
        }
        assert_eq!(Clock::new(1, 5, 0).when(Moment::NEVER), Moment::NEVER);
    }

    #[test]
    fn jump_changes_only_the_wall_clock() {
        let mut clock = Clock::new(0, 0, 0);
        let before = clock.now(Moment(7_000_000));
        clock.jump(-3_600_000);
        let after = clock.now(Moment(7_000_000));
        assert_eq!(after.monotonic, before.monotonic);
        assert_eq!(after.wall.offset_from(before.wall), -3_600_000);
    }
}
