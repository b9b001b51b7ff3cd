//! The machine's monotonic clocks.

use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use starling_core::time::Moment;

/// The instant that [`Moment`]s count from.
static ORIGIN: LazyLock<Instant> = LazyLock::new(now);

pub(super) fn now() -> Instant {
    Instant::now()
}

pub(super) fn moment_of(instant: Instant) -> Moment {
    Moment::default() + instant.saturating_duration_since(*ORIGIN)
}

pub(super) fn instant_of(moment: Moment) -> Instant {
    *ORIGIN + moment.since(Moment::default())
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

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn uptime_advances_with_the_monotonic_clock() {
        let before = uptime().unwrap();
        std::thread::sleep(Duration::from_millis(20));
        assert!(uptime().unwrap() - before >= Duration::from_millis(19));
    }
}
