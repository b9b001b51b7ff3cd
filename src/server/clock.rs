//! Reads the machine's clocks. The rest of the server gets its time from here.

use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use starling_core::time::{Moment, Now, WallTime};
use starling_transport::uptime::uptime;

/// How often a lab's node reads the offset of its wall clock.
const OFFSET_POLL: Duration = Duration::from_millis(100);

/// Added to the wall clock. Zero outside a lab.
static OFFSET_MS: AtomicI64 = AtomicI64::new(0);

/// Injects clock faults: from now on, this process adds the number of milliseconds in `file` to its wall clock.
/// Certificates are still checked against the real time.
pub fn follow_clock_offset(file: PathBuf) {
    let read = move || {
        let offset = std::fs::read_to_string(&file).ok().and_then(|text| text.parse().ok());
        OFFSET_MS.store(offset.unwrap_or(0), Ordering::Relaxed);
    };
    read();
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(OFFSET_POLL);
            read();
        }
    });
}

/// Converts the machine's monotonic and wall clocks to the protocol's types.
///
/// Node time continues on the monotonic clock while the node hears no majority, so that clock counts the time asleep.
/// To the protocol, a laptop that wakes is then a process that was paused.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    origin: Duration,
}

impl Clock {
    /// Starts a clock whose monotonic time is measured from this call.
    #[must_use]
    pub(super) fn start() -> Clock {
        Clock { origin: uptime().unwrap_or_default() }
    }

    /// The current monotonic and wall time.
    #[must_use]
    pub(super) fn now(&self) -> Now {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let millis = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        let wall = WallTime(millis.saturating_add_signed(OFFSET_MS.load(Ordering::Relaxed)));
        Now { monotonic: Moment::default() + uptime().unwrap_or_default().saturating_sub(self.origin), wall }
    }

    /// The time until `moment`; `None` for [`Moment::NEVER`].
    #[must_use]
    pub(super) fn until(&self, moment: Moment) -> Option<Duration> {
        (moment != Moment::NEVER).then(|| moment.since(self.now().monotonic))
    }
}
