//! Progress reports for long rebuilds.

use std::time::Duration;

use crate::protocol::output::Notice;
use crate::protocol::time::Moment;

/// The interval between progress reports.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// A rebuild of one or more slots, from the first loss until all of them are readable again.
#[derive(Clone, Copy, Debug)]
pub(super) struct RefillProgress {
    begun_at: Moment,
    next_report: Moment,
    /// The peak number of slots waiting to be rebuilt.
    slots_max: usize,
    /// Records received for earlier rebuilds.
    records_before: u64,
}

impl RefillProgress {
    pub(super) fn begin(now: Moment, slots: usize, records: u64) -> RefillProgress {
        let next_report = now + REPORT_EVERY;
        RefillProgress { begun_at: now, next_report, slots_max: slots, records_before: records }
    }

    pub(super) fn next_report(&self) -> Moment {
        self.next_report
    }

    /// Updates the progress and returns a report if one is due. `records` counts all records received since
    /// startup.
    pub(super) fn report(&mut self, now: Moment, slots_left: usize, records: u64) -> Option<Notice> {
        self.slots_max = self.slots_max.max(slots_left);
        if now < self.next_report {
            return None;
        }
        self.next_report = now + REPORT_EVERY;
        let (elapsed_ms, records) =
            (now.since(self.begun_at).as_millis() as u64, records - self.records_before);
        let slots_done = (self.slots_max - slots_left) as u64;
        // Extrapolate from the number of slots, which are all about the same size.
        let left_ms = elapsed_ms.saturating_mul(slots_left as u64).checked_div(slots_done);
        let per_second = records * 1_000 / elapsed_ms.max(1);
        Some(Notice::Refilling {
            slots_left,
            records,
            per_second,
            left_for: left_ms.map(Duration::from_millis),
        })
    }

    /// The final report, once all slots are readable.
    pub(super) fn end(self, now: Moment, records: u64) -> Notice {
        Notice::Whole { records: records - self.records_before, took: now.since(self.begun_at) }
    }
}
