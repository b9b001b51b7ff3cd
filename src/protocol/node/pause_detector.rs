//! Detects process pauses, and shortens the deadlines of requests that were queued during them.

use std::time::Duration;

use starling_core::time::Moment;

/// An input that arrives this long after the node's deadline means that the process was paused or starved of
/// CPU. A running node always has a deadline coming up, so a long pause is always detected.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// Requests that arrive within this time after a pause may have been queued during it.
const BACKLOG: Duration = Duration::from_secs(1);

/// The most recent pause of the process.
///
/// A request carries its client's timeout *as of when it was sent*. After a pause, the requests in the node's
/// queues would look new, although their clients may have given up long ago and retried through another node.
/// Tombstone GC may since have removed the key, and with it the operation marks (the record's list of recent
/// operations) that would identify the queued request as a duplicate. So a request that arrives just after a
/// pause is assumed to have been queued for the whole pause.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PauseDetector {
    /// When the next input was due, as of the previous input.
    due_at: Option<Moment>,
    ended_at: Moment,
    lasted: Duration,
}

impl PauseDetector {
    /// Records the arrival of an input. Returns whether it ends a pause.
    pub(super) fn on_input(&mut self, now: Moment) -> bool {
        let late = self.due_at.map(|due_at| now.since(due_at)).unwrap_or_default();
        if late > PAUSE_MIN {
            (self.ended_at, self.lasted) = (now, late);
        }
        late > PAUSE_MIN
    }

    /// Records that the input has been handled. The next input is due by `deadline`, or immediately if
    /// `deadline` has already passed.
    pub(super) fn on_idle(&mut self, now: Moment, deadline: Moment) {
        self.due_at = Some(deadline.max(now));
    }

    /// The time remaining for a request that was sent with this timeout.
    pub(super) fn time_left(&self, now: Moment, deadline_ms: u32) -> Duration {
        let time_left = Duration::from_millis(u64::from(deadline_ms));
        if self.is_backlog(now) { time_left.saturating_sub(self.lasted) } else { time_left }
    }

    /// Whether a request that arrives now may have been queued during a pause.
    pub(super) fn is_backlog(&self, now: Moment) -> bool {
        !self.lasted.is_zero() && now < self.ended_at + BACKLOG
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn pause_is_added_to_the_age_of_queued_requests() {
        let mut detector = PauseDetector::default();
        let time_left =
            |detector: &PauseDetector, at| detector.time_left(Moment(at * SECOND), 5_000).as_secs();
        let run = |detector: &mut PauseDetector, at, deadline| {
            detector.on_input(Moment(at * SECOND));
            detector.on_idle(Moment(at * SECOND), deadline);
        };
        // A node that has just started is not late, whatever its deadlines were.
        run(&mut detector, 20, Moment::default());
        run(&mut detector, 21, Moment(22 * SECOND));
        run(&mut detector, 23, Moment(24 * SECOND));
        assert_eq!(time_left(&detector, 23), 5);
        run(&mut detector, 27, Moment(28 * SECOND));
        // Other inputs may be handled first.
        run(&mut detector, 27, Moment(28 * SECOND));
        assert_eq!((time_left(&detector, 27), time_left(&detector, 28)), (2, 5));
        run(&mut detector, 99, Moment::NEVER);
        assert_eq!(time_left(&detector, 99), 0);
        run(&mut detector, 500, Moment::NEVER);
        assert_eq!(time_left(&detector, 500), 5);
    }
}
