//! The result of a soak.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use starling_check::history::{Ending, History};
use starling_check::invariants::{self, Violation};
use starling_core::time::Moment;

use super::bank::BankCounts;
use super::counts::Counts;
use super::evidence::Evidence;
use super::nemesis::NemesisReport;
use super::violation_timeline::ViolationTimeline;

/// The result of a soak.
#[derive(Clone, Debug)]
pub struct SoakReport {
    /// The client history and cluster events.
    pub evidence: Evidence,
    /// The injected faults, and any node failures.
    pub nemesis_report: NemesisReport,
    /// Operations on plain values by outcome, excluding the final reads.
    pub counts: Counts,
    /// The bank's counts, if it ran.
    pub bank: Option<BankCounts>,
    /// How long the load ran.
    pub loaded: Duration,
    /// The longest intervals without a successful operation.
    pub gaps: Gaps,
    /// The invariant violations that were found.
    pub violations: Vec<Violation>,
}

/// The longest intervals without a successful operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gaps {
    /// The longest interval in which no client had a success.
    pub of_all: Duration,
    /// The longest interval in which some single client had no success.
    pub of_one: Duration,
}

impl SoakReport {
    /// Checks the history. `load` is the time from the start of the clients until they were stopped.
    #[must_use]
    pub fn of(evidence: Evidence, nemesis_report: NemesisReport, load: Range<Moment>) -> SoakReport {
        let history = &evidence.history;
        let mut violations = nemesis_report.violations.clone();
        violations.extend(invariants::check(history));
        violations.extend(invariants::registers::check(&evidence.redis));
        let under_load = history.operations.partition_point(|operation| operation.invoked < load.end);
        let counts = Counts::of(&history.operations[..under_load]);
        let (loaded, gaps) = (load.end.since(load.start), Gaps::of(history, load));
        SoakReport { evidence, nemesis_report, counts, bank: None, loaded, gaps, violations }
    }

    /// Checks saved evidence again.
    #[must_use]
    pub fn again(evidence: Evidence) -> SoakReport {
        let operations = &evidence.history.operations;
        let first = operations.first().map_or(Moment(0), |operation| operation.invoked);
        let ends = operations.iter().map(|operation| operation.ended).filter(|at| *at != Moment::NEVER);
        let load = first..ends.max().unwrap_or(first);
        SoakReport::of(evidence, NemesisReport::default(), load)
    }

    /// Whether no invariant was violated.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty()
    }

    /// The timeline of each violation.
    #[must_use]
    pub fn timelines(&self) -> Vec<ViolationTimeline> {
        let Evidence { history, events, .. } = &self.evidence;
        self.violations.iter().map(|violation| ViolationTimeline::of(violation, history, events)).collect()
    }
}

impl Gaps {
    /// Computes the gaps in a history during the load.
    #[must_use]
    pub fn of(history: &History, load: Range<Moment>) -> Gaps {
        let Range { start, end: until } = load;
        let went_well = |ending: &Ending| matches!(ending, Ending::Committed(_) | Ending::Answered(_));
        let mut ended: Vec<(Moment, u32)> = history
            .operations
            .iter()
            .filter(|operation| went_well(&operation.ending) && operation.ended <= until)
            .map(|operation| (operation.ended, operation.client))
            .collect();
        ended.sort_unstable();
        let mut gaps = Gaps::default();
        let mut last = start;
        let mut last_of: BTreeMap<u32, Moment> =
            history.operations.iter().filter(|o| o.invoked < until).map(|o| (o.client, start)).collect();
        for (at, client) in ended {
            gaps.of_all = gaps.of_all.max(at.since(last));
            let before = last_of.insert(client, at).unwrap_or(at);
            gaps.of_one = gaps.of_one.max(at.since(before));
            last = at;
        }
        gaps.of_all = gaps.of_all.max(until.since(last));
        let waiting = last_of.values().map(|last| until.since(*last)).max().unwrap_or_default();
        gaps.of_one = gaps.of_one.max(waiting);
        gaps
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_check::history::{Action, Operation, Seen};
    use starling_core::wire::client::Level;

    use super::*;

    #[test]
    fn gaps_include_start_and_end() {
        let read = |client, ended, went_well| Operation {
            client,
            key: Bytes::from_static(b"k"),
            action: Action::Read { r: Level::Majority, atomic: false },
            invoked: Moment(ended - 1),
            ended: Moment(ended),
            ending: if went_well { Ending::Answered(Seen::default()) } else { Ending::Unavailable },
            attempts: 1,
            must_succeed_by: None,
        };
        let of = |operations| {
            let gaps = Gaps::of(&History { operations, ..History::default() }, Moment(0)..Moment(100));
            (gaps.of_all.as_micros(), gaps.of_one.as_micros())
        };
        assert_eq!(of(vec![read(1, 10, true), read(2, 30, true), read(1, 40, false)]), (70, 90));
        assert_eq!(of(vec![read(1, 60, true), read(2, 90, true), read(1, 100, true)]), (60, 90));
        assert_eq!(of(vec![read(1, 50, false)]), (100, 100));
    }
}
