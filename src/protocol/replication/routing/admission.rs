//! Admission control: a coordinator keeps no more work in flight than it completed in the last short
//! interval.
//!
//! By Little's law, that interval then bounds the latency of admitted requests. The interval is half the
//! resend timeout. With a longer queue, resends and retries would add load until almost no request met its
//! deadline.

use std::time::Duration;

use starling_core::time::Moment;
use starling_core::wire::client::{Insert, Write};

/// This much work is always admitted, so that an idle node can accept a burst.
const WORK_MIN: u64 = 512;

/// A request counts as one unit of work, and each `BYTES_PER_UNIT` bytes of its value add another unit.
const BYTES_PER_UNIT: usize = 64 << 10;

/// This many entries of a bulk insert cost about as much as one put.
const INSERTS_PER_UNIT: usize = 3;

/// An operation counts as *stuck* once it has run for `resend_after` multiplied by this number. It is then
/// assumed to be waiting for a faulty replica, rather than delayed by load.
pub(crate) const STUCK_AFTER_RESENDS: u32 = 3;

/// Tracks a coordinator's work in flight and its recent throughput.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    work_in_flight: u64,
    /// When the current interval ends.
    interval_end: Moment,
    finished_in_interval: u64,
    finished_in_last_interval: u64,
}

/// The cost of a write. Urgent writes cost nothing, so they are always admitted.
pub(crate) fn work_of_write(write: &Write) -> u64 {
    if write.mutation.is_urgent() {
        return 0;
    }
    1 + (write.mutation.value_bytes() / BYTES_PER_UNIT) as u64
}

pub(crate) fn work_of_insert(insert: &Insert) -> u64 {
    1 + (insert.entries.len() / INSERTS_PER_UNIT) as u64
}

impl Admission {
    /// Whether another request may start.
    pub(crate) fn has_room(&mut self, now: Moment, resend_after: Duration) -> bool {
        if now >= self.interval_end {
            let (interval, finished) = (resend_after / 2, std::mem::take(&mut self.finished_in_interval));
            self.finished_in_last_interval = if now < self.interval_end + interval { finished } else { 0 };
            self.interval_end = now + interval;
        }
        self.work_in_flight < self.finished_in_last_interval.max(WORK_MIN)
    }

    pub(crate) fn begin(&mut self, work: u64) {
        self.work_in_flight += work;
    }

    /// Stops counting work that is [stuck](STUCK_AFTER_RESENDS), so that one faulty replica does not block
    /// the admission of requests that need only healthy replicas.
    pub(crate) fn write_off(&mut self, work: u64) {
        self.work_in_flight -= work;
    }

    pub(crate) fn finish(&mut self, work: u64) {
        self.work_in_flight -= work;
        self.finished_in_interval += work;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers twice the node's capacity for two seconds, and returns the final queue length.
    fn queue_under_overload(admission: &mut Admission, now: &mut Moment, per_milli: u64) -> u64 {
        for _ in 0..2_000 {
            *now = *now + Duration::from_millis(1);
            for _ in 0..2 * per_milli {
                if admission.has_room(*now, Duration::from_millis(200)) {
                    admission.begin(1);
                }
            }
            assert!(admission.work_in_flight >= per_milli, "the node is never idle");
            admission.finish(per_milli);
        }
        admission.work_in_flight + per_milli
    }

    #[test]
    fn queue_limit_adapts_to_throughput() {
        let (mut admission, mut now) = Default::default();
        for (per_milli, queue) in [(30, 3_000), (10, 1_000), (1, WORK_MIN), (20, 2_000)] {
            assert_eq!(queue_under_overload(&mut admission, &mut now, per_milli), queue);
        }
    }
}
