//! Reads the machine's clocks. The rest of the server gets its time from here.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use starling_core::time::{Moment, Now, WallTime};

/// Converts the machine's monotonic and wall clocks to the protocol's types.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    origin: Instant,
}

impl Clock {
    /// Starts a clock whose monotonic time is measured from this call.
    #[must_use]
    pub(super) fn start() -> Clock {
        Clock { origin: Instant::now() }
    }

    /// The current monotonic and wall time.
    #[must_use]
    pub(super) fn now(&self) -> Now {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let wall = WallTime(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX));
        Now { monotonic: Moment::default() + self.origin.elapsed(), wall }
    }

    /// The time until `moment`; `None` for [`Moment::NEVER`].
    #[must_use]
    pub(super) fn until(&self, moment: Moment) -> Option<Duration> {
        (moment != Moment::NEVER).then(|| moment.since(self.now().monotonic))
    }
}
