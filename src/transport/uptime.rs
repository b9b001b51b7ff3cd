//! A monotonic clock that keeps running while the machine sleeps, unlike `Instant`.

use std::time::Duration;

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
