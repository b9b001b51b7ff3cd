//! The part of invariant 30 for the keys of transactions. A watch reports only values that have taken effect, in order,
//! and skips none without a mark.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::time::Moment;
use starling_core::wire::client::Outcome;

use super::skips::is_marked;
use crate::history::History;
use crate::history::transactions::{KeyGroup, Transaction, extends};
use crate::history::watch::{Report, Watched};
use crate::invariants::{Invariant, Violation, seconds, transactions};

/// Returns the first violation in each group of keys.
pub(super) fn check(history: &History, watch: &Watched) -> Vec<Violation> {
    // Each report with the number of its session.
    let mut by_key: BTreeMap<&Bytes, Vec<(usize, &Report)>> = BTreeMap::new();
    for (session, reports) in watch.sessions.iter().enumerate() {
        reports.iter().for_each(|report| by_key.entry(&report.key).or_default().push((session, report)));
    }
    let problem = |group: &KeyGroup| {
        let keys = group.transactions.iter().flat_map(|transaction| transaction.writes.keys());
        let reports =
            BTreeMap::from_iter(keys.map(|key| (key, by_key.get(key).map_or(&[][..], Vec::as_slice))));
        let all = reports.values().copied().flatten().map(|(_, report)| *report);
        impossible_value(history, group, all).or_else(|| {
            reports.iter().find_map(|(key, reports)| {
                went_backwards(reports).or_else(|| skipped(history, watch, group, key, reports))
            })
        })
    };
    history.key_groups.iter().filter_map(problem).collect()
}

/// Treats each reported value as the result of a read that began with the run.
fn impossible_value<'a>(
    history: &History,
    group: &KeyGroup,
    reports: impl Iterator<Item = &'a Report>,
) -> Option<Violation> {
    let mut implied = group.clone();
    for Report { at, key, state, .. } in reports {
        let read = |value: &Bytes| [(key.clone(), Some(value.clone()))].into();
        let reads =
            state.values.iter().map(|value| Transaction::read(0, (Moment::default(), *at), read(value)));
        implied.transactions.extend(reads);
    }
    let found = transactions::problem(history, &implied)
        .filter(|_| transactions::problem(history, group).is_none())?;
    let evidence = format!("with the watch's reports as reads of client 0, {}", found.evidence);
    Some(Violation { invariant: Invariant::Watches, evidence, ..found })
}

fn went_backwards(reports: &[(usize, &Report)]) -> Option<Violation> {
    reports.array_windows().find_map(|[(session, before), (next_session, after)]| {
        let (old, new) = before.state.values.first().zip(after.state.values.first())?;
        (session == next_session && extends(old, new)).then(|| {
            let evidence =
                format!("the watch went backwards: {old:?}, then {new:?} at {}", seconds(after.at));
            Violation::of_key(Invariant::Watches, &after.key, (before.at, after.at), evidence)
        })
    })
}

fn skipped(
    history: &History,
    watch: &Watched,
    group: &KeyGroup,
    key: &Bytes,
    reports: &[(usize, &Report)],
) -> Option<Violation> {
    let reports =
        Vec::from_iter(reports.iter().map(|(_, report)| *report).filter(|report| report.at >= watch.since));
    let is_owed = |writer: &&Transaction| {
        writer.is_watchable && writer.outcome == Outcome::Committed && writer.started > watch.since
    };
    group.transactions.iter().filter(is_owed).find_map(|writer| {
        let value =
            writer.writes.get(key)?.as_ref().filter(|_| writer.ttl.is_none() && history.retries_are_exact)?;
        let is_shown = reports.iter().any(|report| report.state.values.contains(value));
        let past =
            reports.iter().position(|report| report.state.values.iter().any(|later| extends(later, value)));
        (!is_shown && !is_marked(&reports, writer.started, past)).then(|| {
            let since = seconds(watch.since);
            let evidence = format!("the watch started at {since}, but skipped {value:?} without a mark");
            Violation::of_key(Invariant::Watches, key, (writer.started, writer.ended), evidence)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::watch::KeyVersion;

    #[test]
    fn reports_skipped_unordered_and_unapplied_values() {
        let write = |(at, value, outcome): (u64, &'static str, Outcome)| Transaction {
            outcome,
            writes: [("k".into(), Some(value.into()))].into(),
            is_watchable: true,
            ..Transaction::read(1, (Moment(at), Moment(at)), [].into())
        };
        let writes =
            [(1, "1", Outcome::Committed), (2, "1 2", Outcome::Committed), (3, "3", Outcome::NotApplied)];
        let key_groups = vec![KeyGroup { transactions: writes.map(write).into() }];
        let history = History { key_groups, retries_are_exact: true, ..History::default() };
        let is_legal = |values: &[&'static str], has_skipped| {
            let report = |value: &&'static str| {
                let state = KeyVersion { values: vec![Bytes::from(*value)], ..KeyVersion::default() };
                Report { at: Moment(9), key: "k".into(), state, has_skipped }
            };
            let watch = Watched { sessions: vec![values.iter().map(report).collect()], ..Watched::default() };
            check(&history, &watch).is_empty()
        };
        assert!(is_legal(&["1", "1 2"], false) && is_legal(&["1 2"], true));
        assert!(
            !is_legal(&["1 2"], false) && !is_legal(&["1 2", "1"], true) && !is_legal(&["1 2", "3"], true)
        );
    }
}
