//! The node times that other members have reported in their pings and replies to pings.
//!
//! Node time can be wrong although the node believes in it: a paused virtual machine stops the monotonic clock too.
//! So the replicas of a key compare their node times before they rely on them. See `docs/design/time.md`.

use std::time::Duration;

use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::time::{Moment, WallTime};

use super::node_time::NodeTime;

/// A member's node time, as of its latest report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportedTime {
    /// A time that the member's node time has reached.
    pub time: WallTime,
    /// When the report arrived.
    pub at: Moment,
    /// The report left the member at most this long before it arrived; `None` if that is unknown.
    pub delay_max: Option<Duration>,
}

impl ReportedTime {
    /// The least amount, in milliseconds, by which the member is ahead of `own`, this node's time at `now`. Negative if
    /// the member is behind, and zero if the delay can explain the difference.
    #[must_use]
    pub fn ahead_ms(&self, own: WallTime, now: Moment) -> i64 {
        let ahead = self.time.offset_from(own.minus(now.since(self.at)));
        let delay_ms =
            self.delay_max.and_then(|delay| i64::try_from(delay.as_millis()).ok()).unwrap_or(i64::MAX);
        if ahead > 0 { ahead } else { ahead.saturating_add(delay_ms).min(0) }
    }

    /// Like [`ahead_ms`](ReportedTime::ahead_ms), but only if the two node times contradict each other.
    #[must_use]
    pub fn contradiction_ms(&self, own: NodeTime, now: Moment) -> Option<i64> {
        planted!(ReplicaTimesIgnored => return None);
        let ahead = self.ahead_ms(own.now, now);
        (own.is_known() && u128::from(ahead.unsigned_abs()) > CLOCK_SKEW_MAX.as_millis()).then_some(ahead)
    }
}
