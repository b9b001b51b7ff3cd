//! The machine's monotonic clocks.

use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use starling_core::time::Moment;
use starling_transport::uptime::uptime;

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

/// How much time the monotonic clock has missed since the first call, because the machine was suspended.
pub(super) fn asleep() -> Duration {
    static FIRST: OnceLock<(Instant, Duration)> = OnceLock::new();
    let uptime = uptime().unwrap_or_default();
    let (at, first) = FIRST.get_or_init(|| (now(), uptime));
    let asleep = uptime.saturating_sub(*first).saturating_sub(now().saturating_duration_since(*at));
    // Ignore small differences, which arise because the two clocks are not read at the same instant.
    if asleep < Duration::from_millis(50) { Duration::ZERO } else { asleep }
}
