//! The part of invariant 30 that finds skipped states: a watch shows every write that started after it and that a
//! majority committed, unless it has marked a report of the key by the time that it moves past the write.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::time::Moment;

use super::version_of;
use crate::history::watch::{Report, Watched};
use crate::history::{Ending, History, RegisterAction, RegisterResult, WriteId};
use crate::invariants::expiry::CLOCKS_WITHIN;
use crate::invariants::{Invariant, Violation, seconds};

/// Returns the first skipped plain write, and the first skipped conditional write of each register.
pub(super) fn check(history: &History, watch: &Watched) -> Vec<Violation> {
    let mut by_key: BTreeMap<&Bytes, Vec<&Report>> = BTreeMap::new();
    for report in watch.sessions.iter().flatten().filter(|report| report.at >= watch.since) {
        by_key.entry(&report.key).or_default().push(report);
    }
    let reports_of = |key| by_key.get(key).map_or(&[][..], Vec::as_slice);
    let violation = |key, span, write: &dyn std::fmt::Debug| {
        let since = seconds(watch.since);
        let evidence = format!("the watch started at {since}, but skipped {write:?} without a mark");
        Violation::of_key(Invariant::Watches, key, span, evidence)
    };
    let plain = history.operations.iter().enumerate().find_map(|(index, operation)| {
        let (key, write) = (&operation.key, operation.as_write(index)?);
        let Ending::Committed(Some(dot)) = operation.ending else { return None };
        if operation.invoked <= watch.since || !history.is_at_majority(&write) {
            return None;
        }
        let reports = reports_of(key);
        let past = reports.iter().position(|report| report.state.context.covers(dot));
        let is_shown = if write.deletes {
            past.is_some_and(|past| reports[past].state.context.get(dot.actor) == dot.at)
        } else {
            let mut values = reports.iter().flat_map(|report| &report.state.values);
            values.any(|value| WriteId::of_value(value) == Some(write.id))
        };
        // Even a marked report has to include the write, unless GC has removed it.
        let is_included = watch.keys.get(key).is_some_and(|watched| watched.covered.covers(dot))
            || history.may_be_collected(key, dot);
        // A watch that cannot read a coordinator's log relies on the deduplication window to notice a skip.
        let is_excused = is_marked(reports, operation.invoked, past) || !history.retries_are_exact;
        (!is_included || !(is_shown || is_excused))
            .then(|| violation(key, (operation.invoked, operation.ended), &write.id))
    });
    let conditional = history.registers.iter().filter(|_| history.retries_are_exact).filter_map(|register| {
        let reports = reports_of(&register.key);
        register.operations.iter().filter(|operation| operation.started > watch.since).find_map(|operation| {
            // A write without a version is part of a batch of atomic updates, which is one state.
            let (
                RegisterAction::Write { expects: Some(_), value: Some(value), expires },
                &RegisterResult::Done(version @ 1..),
            ) = (&operation.action, &operation.result)
            else {
                return None;
            };
            let past = reports
                .iter()
                .position(|report| version_of(history, report).is_some_and(|at| at.0 > version));
            let is_shown = reports.iter().any(|report| report.state.values.contains(value));
            let may_have_expired = |expires: Moment| {
                past.map(|past| reports[past].at).is_none_or(|passed| {
                    passed + CLOCKS_WITHIN >= expires
                        || !history.is_time_steady(&register.key, operation.started, passed)
                })
            };
            (!is_shown
                && !expires.is_some_and(may_have_expired)
                && !is_marked(reports, operation.started, past))
            .then(|| violation(&register.key, (operation.started, operation.ended), value))
        })
    });
    plain.into_iter().chain(conditional).collect()
}

/// Whether a report is marked that is later than `started`, and no later than the one with index `past`. An earlier
/// attempt of the write may have been the one that was skipped.
pub(super) fn is_marked(reports: &[&Report], started: Moment, past: Option<usize>) -> bool {
    let candidates = past.map_or(reports, |past| &reports[..=past]);
    candidates.iter().any(|report| report.has_skipped && report.at >= started)
}
