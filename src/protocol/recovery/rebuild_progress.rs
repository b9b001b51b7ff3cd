//! Progress reports for long rebuilds.

use std::time::Duration;

use starling_core::ring::entry::{Entry, Stage};
use starling_core::ring::view::RingView;
use starling_core::time::Moment;

use crate::output::Notice;
use crate::slots::table::SlotTable;

/// The interval between progress reports.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The interval between warnings that the slots are rebuilt, but the Paxos state for ring changes ("ring
/// vote") is not yet restored.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Why a node that has rebuilt its slots has not recovered yet.
pub const RING_VOTE_LOST: &str = "the node lost its disk and cannot vote on ring changes yet: it needs \
                                  replies from a majority of the other members. Do not replace another \
                                  disk until then";

/// The number of slots to report as being rebuilt.
///
/// `unconfirmed_view` is this node's ring view if the node has not restored its ring vote yet. Such a node
/// also refuses requests for slots that it does not own in that view, in case it owned them under a later
/// ring version that it has forgotten. It has nothing to copy for those slots, so they are normally not
/// counted. They are counted only if the view is clearly outdated: the node is active, but the view does not
/// list it as a member.
#[must_use]
pub fn slots_to_rebuild(slots: &SlotTable, unconfirmed_view: Option<&RingView>, own: &Entry) -> usize {
    let is_plausible =
        |view: &&RingView| own.phase.stage != Stage::Active || view.members().any(|node| node == own.id);
    let mut incomplete = slots.incomplete();
    if let Some(view) = unconfirmed_view.filter(is_plausible) {
        incomplete.intersect(&view.replicated_slots(own.id));
    }
    incomplete.len()
}

/// A recovery, from the first loss until the node serves reads for all its slots and can vote on ring
/// changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct RebuildProgress {
    started_at: Moment,
    next_report: Moment,
    /// The peak number of slots waiting to be rebuilt.
    slots_max: usize,
    /// Records received for earlier rebuilds.
    records_before: u64,
}

impl RebuildProgress {
    pub(super) fn begin(now: Moment, slots: usize, records: u64) -> RebuildProgress {
        let next_report = now + REPORT_EVERY;
        RebuildProgress { started_at: now, next_report, slots_max: slots, records_before: records }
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
            (now.since(self.started_at).as_millis() as u64, records - self.records_before);
        let slots_done = (self.slots_max - slots_left) as u64;
        // Extrapolate from the number of slots, which are all about the same size.
        let left_ms = elapsed_ms.saturating_mul(slots_left as u64).checked_div(slots_done);
        let per_second = records * 1_000 / elapsed_ms.max(1);
        Some(Notice::Rebuilding {
            slots_left,
            records,
            per_second,
            left_for: left_ms.map(Duration::from_millis),
        })
    }

    /// Returns a warning if one is due. Call this instead of [`report`](RebuildProgress::report) when all
    /// slots are rebuilt and only the ring vote is still missing.
    pub(super) fn warn_of_lost_vote(&mut self, now: Moment) -> Option<Notice> {
        (now >= self.next_report).then(|| {
            self.next_report = now + WARN_EVERY;
            Notice::Trouble(RING_VOTE_LOST.to_owned())
        })
    }

    /// The final report.
    pub(super) fn end(self, now: Moment, records: u64) -> Notice {
        Notice::Rebuilt { records: records - self.records_before, took: now.since(self.started_at) }
    }
}
