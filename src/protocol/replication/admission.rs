//! Admission control: a coordinator takes no more work than it finishes in a short time.
//!
//! By Little's law, that time then bounds the latency of what was admitted. It is half the time after which messages are sent
//! again: behind a longer queue, resends and retries add load until hardly any request ends before its deadline.

use std::time::Duration;

use crate::protocol::time::Moment;
use crate::protocol::wire::client::Request;

/// This much work may always be under way, so that an idle node takes a burst.
const WORK_MIN: u64 = 512;

/// A request is one unit of work, and one more for each time that its value has this many bytes.
const BYTES_PER_UNIT: usize = 64 << 10;

/// So many entries of a bulk insert cost about as much as a put.
const INSERTS_PER_UNIT: usize = 3;

/// An operation that has run for this many times `resend_after` waits for a faulty owner rather than in a queue.
pub(super) const STUCK_AFTER_RESENDS: u32 = 3;

/// The work that a coordinator has under way, and what it has finished lately.
#[derive(Debug, Default)]
pub(super) struct Admission {
    work_under_way: u64,
    /// When the present interval ends.
    interval_end: Moment,
    finished_in_interval: u64,
    finished_in_last_interval: u64,
}

/// The work of a request. Conditional writes count for nothing and are always admitted: they wait for their turn rather
/// than for the machine, and leases depend on them.
pub(super) fn work_of(request: &Request) -> u64 {
    match request {
        Request::Write(write) if write.condition.is_some() => 0,
        Request::Write(write) => {
            1 + write.value.as_ref().map_or(0, |value| value.len() / BYTES_PER_UNIT) as u64
        }
        Request::Insert(insert) => 1 + (insert.entries.len() / INSERTS_PER_UNIT) as u64,
        _ => 1,
    }
}

impl Admission {
    /// Whether a further request may begin.
    pub(super) fn has_room(&mut self, now: Moment, resend_after: Duration) -> bool {
        if now >= self.interval_end {
            let (interval, finished) = (resend_after / 2, std::mem::take(&mut self.finished_in_interval));
            self.finished_in_last_interval = if now < self.interval_end + interval { finished } else { 0 };
            self.interval_end = now + interval;
        }
        self.work_under_way < self.finished_in_last_interval.max(WORK_MIN)
    }

    pub(super) fn begin(&mut self, work: u64) {
        self.work_under_way += work;
    }

    /// The work is [stuck](STUCK_AFTER_RESENDS), and must not keep requests for other owners out.
    pub(super) fn write_off(&mut self, work: u64) {
        self.work_under_way -= work;
    }

    pub(super) fn finish(&mut self, work: u64) {
        self.work_under_way -= work;
        self.finished_in_interval += work;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers twice what the node finishes per millisecond, for two seconds. Returns the queue at the end.
    fn queue_under_overload(admission: &mut Admission, now: &mut Moment, per_milli: u64) -> u64 {
        for _ in 0..2_000 {
            *now = *now + Duration::from_millis(1);
            for _ in 0..2 * per_milli {
                if admission.has_room(*now, Duration::from_millis(200)) {
                    admission.begin(1);
                }
            }
            assert!(admission.work_under_way >= per_milli, "the node is never idle");
            admission.finish(per_milli);
        }
        admission.work_under_way + per_milli
    }

    #[test]
    fn queue_follows_the_speed_of_the_node() {
        let (mut admission, mut now) = Default::default();
        for (per_milli, queue) in [(30, 3_000), (10, 1_000), (1, WORK_MIN), (20, 2_000)] {
            assert_eq!(queue_under_overload(&mut admission, &mut now, per_milli), queue);
        }
    }
}
