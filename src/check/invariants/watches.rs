//! Invariant 30: a watch reports every committed write, in order, unless it marks the key's next report as having
//! skipped states. Its last report matches what a read returns.
//!
//! The watch covers all keys. For a register it may report only values that Paxos has chosen. The last report of
//! each key is compared with a final read, even if the value has expired.

mod lists;
mod skips;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::Dot;
use starling_core::time::{Moment, Timestamp};

use super::super::exemptions::Exemption;
use super::super::history::watch::{KeyVersion, Report, Watched, WatchedKey};
use super::super::history::{
    Basis, Ending, History, Register, RegisterAction, RegisterOperation, RegisterResult, WriteId,
};
use super::supersession::Writes;
use super::{Invariant, Violation, registers, seconds};

/// Checks the run's watch, if it has one.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let Some(watch) = &history.watch else { return Vec::new() };
    if !watch.is_complete {
        return vec![Violation::general(
            Invariant::Watches,
            "the watch did not catch up in time after the cluster healed",
        )];
    }
    let outdated = watch.keys.iter().filter_map(|(key, WatchedKey { last, read, .. })| {
        let read = read.as_ref()?;
        // The watch and the read may disagree about values with a TTL, for two reasons. A value may expire
        // after the read. And unless the key is a map, a resumed watch may not report that a sibling has expired
        // until the next sibling expires.
        let may_lag = watch.sessions.len() > 1 && !history.maps.iter().any(|map| map.key == key);
        let is_expiring = history.allows(Exemption::WatchedExpiry)
            && (may_expire_to(read, last)
                || may_lag && !read.expiring.is_empty() && may_expire_to(last, read));
        (last.values != read.values && !is_expiring).then(|| {
            let evidence = format!("the watch last reported {last:?}, but a read returns {read:?}");
            Violation::of_key(Invariant::Watches, key, (watch.since, Moment::NEVER), evidence)
        })
    });
    skips::check(history, watch)
        .into_iter()
        .chain(outdated)
        .chain(out_of_order(history, watch))
        .chain(undecided_states(history, watch))
        .chain(lists::check(history, watch))
        .collect()
}

/// Whether `after` is `before` without some of the values that have a TTL.
fn may_expire_to(before: &KeyVersion, after: &KeyVersion) -> bool {
    after.values.iter().all(|value| before.values.contains(value))
        && before.values.iter().all(|value| after.values.contains(value) || before.expiring.contains(value))
}

/// A watch never goes backwards, except that it may repeat itself after a resume or a reset.
fn out_of_order(history: &History, watch: &Watched) -> Vec<Violation> {
    let mut violations = BTreeMap::new();
    for session in &watch.sessions {
        let mut by_key: BTreeMap<&Bytes, Vec<&Report>> = BTreeMap::new();
        for report in session {
            let earlier = by_key.entry(&report.key).or_default();
            if let Some((before, problem)) = order_problem(history, earlier, report) {
                let evidence = format!(
                    "the watch went backwards ({problem}): {:?} at {}, then {:?} at {}",
                    before.state,
                    seconds(before.at),
                    report.state,
                    seconds(report.at)
                );
                let violation =
                    Violation::of_key(Invariant::Watches, &report.key, (before.at, report.at), evidence);
                violations.entry(&report.key).or_insert(violation);
            }
            earlier.push(report);
        }
    }
    violations.into_values().collect()
}

/// If `report` is out of order, returns the earlier report that it must not follow, and the reason.
fn order_problem<'a>(
    history: &History,
    earlier: &[&'a Report],
    report: &Report,
) -> Option<(&'a Report, &'static str)> {
    let last = *earlier.last()?;
    if history.registers.iter().any(|register| register.key == report.key) {
        return register_problem(history, earlier, report);
    }
    // Compare contexts only for plain keys, counters and maps. Other keys may become registers, and a key's
    // context can shrink when that happens.
    let is_plain = || {
        history.operations.iter().any(|operation| operation.key == report.key)
            || history.counters.iter().any(|counter| counter.key == report.key)
            || history
                .maps
                .iter()
                .any(|map| map.key == report.key && !history.first_ballots.contains_key(&map.key))
    };
    // Tombstone GC can shrink a context without changing the values, and those values may then expire. So a
    // report with an older context is wrong only if the values changed and none of the previous values had a
    // TTL.
    let (old, new) = (&last.state, &report.state);
    let is_older =
        !new.context.is_empty() && old.context != new.context && old.context.dominates(&new.context);
    // Without deduplication, the same writes can have another value: a second attempt of a removed one.
    let may_be_retry = !history.retries_are_exact
        && new.context.iter().all(|dot| old.context.get(dot.actor) == dot.at)
        && old.dots.iter().all(|dot| new.dots.contains(dot));
    // A marked report may also have skipped later writes, of which GC has then left no trace in the context. GC drops
    // only whole entries.
    let is_compacted = old.context.iter().all(|dot| match new.context.get(dot.actor) {
        at if at == dot.at => true,
        at => at == Timestamp::default() && history.may_be_collected(&report.key, dot),
    });
    let is_excused = may_be_retry || (report.has_skipped && is_compacted);
    if is_older && old.values != new.values && old.expiring.is_empty() && !is_excused && is_plain() {
        return Some((last, "an older context"));
    }
    let mut returned = new.values.iter().zip(&new.dots).filter(|(value, _)| !old.values.contains(value));
    returned
        .find_map(|(value, dot)| {
            superseded_in(history, earlier, value, *dot)
                .filter(|_| !is_forgotten_retry(history, report, value, *dot))
        })
        .map(|before| (before, "a superseded value came back"))
}

/// Whether the value is another attempt of a write that the key no longer remembers. The replicas cannot tell
/// that such a copy was superseded too, so they store it, and the watch has to report it. Invariant 7 has the
/// same limit for reads.
fn is_forgotten_retry(history: &History, report: &Report, value: &Bytes, dot: Dot) -> bool {
    let Some(id) = WriteId::of_value(value) else { return false };
    let operations = history.by_key().remove(&report.key).unwrap_or_default();
    let mut reads = operations.iter().filter_map(|index| history.operations[*index].as_answered());
    let has_other_dot =
        reads.any(|(_, seen)| seen.values.iter().any(|(read, other)| *read == id && *other != dot));
    has_other_dot && Writes::of(history, &operations).may_return(id, report.at)
}

/// Finds an earlier report that already showed this value as superseded by a committed write.
fn superseded_in<'a>(
    history: &History,
    earlier: &[&'a Report],
    value: &Bytes,
    dot: Dot,
) -> Option<&'a Report> {
    let id = WriteId::of_value(value).filter(|_| history.retries_are_exact)?;
    let lacks = |report: &&Report| report.state.context.covers(dot) && !report.state.values.contains(value);
    let report = earlier.iter().copied().rfind(lacks)?;
    let mut writes =
        history.operations.iter().enumerate().filter_map(|(index, operation)| operation.as_write(index));
    let is_superseded = writes.any(|write| {
        history.is_at_majority(&write)
            && write.operation.ended < report.at
            && matches!(write.basis, Basis::Shown(shown) if shown.contains(&id))
            && matches!(write.operation.ending, Ending::Committed(Some(dot)) if report.state.context.covers(dot))
    });
    is_superseded.then_some(report)
}

/// Checks that a register's versions increase, and that a deleted or expired value does not return.
fn register_problem<'a>(
    history: &History,
    earlier: &[&'a Report],
    report: &Report,
) -> Option<(&'a Report, &'static str)> {
    let (last, new) = (*earlier.last()?, version_of(history, report)?);
    let (before, old) =
        earlier.iter().rev().find_map(|before| Some((*before, version_of(history, before)?)))?;
    if new < old {
        return Some((before, "a lower version"));
    }
    (new == old && last.state.values.is_empty()).then_some((last, "a deleted or expired value came back"))
}

/// The version of the reported value, if a conditional write stored it.
fn version_of(history: &History, Report { key, state, .. }: &Report) -> Option<Timestamp> {
    let value = state.values.first().filter(|_| history.retries_are_exact)?;
    conditional_write(history, key, value).and(state.dots.first()).map(|dot| dot.at)
}

/// Checks that the watch reported only register states that Paxos had chosen: a proposal that only a minority
/// accepted may still be discarded.
fn undecided_states(history: &History, watch: &Watched) -> Vec<Violation> {
    if !history.retries_are_exact {
        return Vec::new();
    }
    history.registers.iter().filter_map(|register| undecided_state(history, watch, register)).collect()
}

fn undecided_state(history: &History, watch: &Watched, register: &Register) -> Option<Violation> {
    let mut implied = register.clone();
    let mut seen = BTreeSet::new();
    for report in watch.sessions.iter().flatten().filter(|report| report.key == register.key) {
        let (Some(value), Some(dot)) = (report.state.values.first(), report.state.dots.first()) else {
            continue;
        };
        let Some(write) = conditional_write(history, &register.key, value) else { continue };
        if !seen.insert((value, dot)) {
            continue;
        }
        let operation = implied.operations.iter_mut().find(|operation| operation.action == write.action)?;
        if operation.result == RegisterResult::Unknown {
            // The report proves that the write took effect, so the other operations must be consistent with
            // it.
            (operation.result, operation.ended) = (RegisterResult::Done(dot.at.0), report.at);
        } else if operation.result == RegisterResult::Done(0) {
            // The writer could not see the version.
            operation.result = RegisterResult::Done(dot.at.0);
        } else if operation.result != RegisterResult::Done(dot.at.0) {
            let evidence = format!(
                "at {} the watch reported {value:?} with version {}, but that write ended as {:?}",
                seconds(report.at),
                dot.at.0,
                operation.result
            );
            return Some(Violation::of_key(
                Invariant::Watches,
                &register.key,
                (write.started, report.at),
                evidence,
            ));
        }
    }
    let linearize = |register| {
        registers::check(&History {
            lagging_quorums: history.lagging_quorums.clone(),
            registers: vec![register],
            retries_are_exact: true,
            ..History::default()
        })
        .pop()
    };
    let violation = (implied != *register).then(|| linearize(implied))??;
    linearize(register.clone()).is_none().then(|| Violation {
        invariant: Invariant::Watches,
        evidence: format!("the watch reported a write that cannot have taken effect: {}", violation.evidence),
        ..violation
    })
}

/// The conditional write that stored this value. Plain writes are skipped, because a watch may report them
/// before they are committed.
fn conditional_write<'a>(history: &'a History, key: &Bytes, value: &Bytes) -> Option<&'a RegisterOperation> {
    let register = history.registers.iter().find(|register| register.key == key)?;
    register.operations.iter().find(|operation| {
        matches!(&operation.action, RegisterAction::Write { expects: Some(_), value: Some(written), .. } if written == value)
    })
}

#[cfg(test)]
mod tests {
    use starling_core::id::Actor;

    use super::super::fixture::{HistoryBuilder, dot};
    use super::*;

    /// A state with these values and this context, both given as write numbers.
    fn state(values: &[u64], context: &[u64]) -> KeyVersion {
        KeyVersion {
            context: context.iter().map(|number| dot(*number)).collect(),
            values: values.iter().map(|number| WriteId(*number).to_value()).collect(),
            dots: values.iter().map(|number| dot(*number)).collect(),
            expiring: Vec::new(),
        }
    }

    fn is_wrong(history: &History, sessions: &[&[KeyVersion]]) -> bool {
        is_wrong_if_marked(history, sessions, false)
    }

    fn is_wrong_if_marked(history: &History, sessions: &[&[KeyVersion]], has_skipped: bool) -> bool {
        let report = |state: &KeyVersion| Report {
            at: Moment(120),
            key: "k".into(),
            state: state.clone(),
            has_skipped,
        };
        let states = sessions.iter().copied().flatten();
        let covered = states.flat_map(|state| state.context.iter()).collect();
        let keys = [("k".into(), WatchedKey { covered, ..WatchedKey::default() })].into();
        let sessions = sessions.iter().map(|session| session.iter().map(report).collect()).collect();
        let watch = Watched { since: Moment(90), keys, sessions, is_complete: true };
        !check(&History { watch: Some(watch), ..history.clone() }).is_empty()
    }

    /// A register with sequential conditional writes, each given as (expected value, new value, result).
    fn register(writes: &[(Option<u64>, u64, RegisterResult)]) -> History {
        let operation = |(expected, value, result): &(Option<u64>, u64, RegisterResult)| RegisterOperation {
            started: Moment(10 * value),
            ended: if *result == RegisterResult::Unknown { Moment::NEVER } else { Moment(10 * value + 5) },
            action: RegisterAction::Write {
                expects: Some(expected.map(|id| WriteId(id).to_value())),
                value: Some(WriteId(*value).to_value()),
                expires: None,
            },
            result: result.clone(),
        };
        let register = Register { key: "k".into(), operations: writes.iter().map(operation).collect() };
        History { registers: vec![register], retries_are_exact: true, ..History::default() }
    }

    #[test]
    fn reports_plain_key_that_goes_backwards() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[1], 20..30);
        let (history, one, two) = (&builder.history, || state(&[1], &[1]), || state(&[2], &[2]));
        assert!(!is_wrong(history, &[&[one(), two()], &[one(), two()]]), "a resume may repeat changes");
        assert!(is_wrong(history, &[&[two(), one()]]));
        assert!(
            is_wrong(history, &[&[two(), state(&[1, 100], &[1, 100])]]),
            "concurrent, but with a superseded value"
        );
    }

    #[test]
    fn committed_write_may_be_skipped_only_by_a_marked_report() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 91..92).put(2, &[1], 93..94);
        let writes = [(None, 10, RegisterResult::Done(10)), (Some(10), 11, RegisterResult::Done(11))];
        for (history, first) in [(builder.history, 1), (register(&writes), 10)] {
            let [one, two] = [first, first + 1].map(|number| state(&[number], &[number]));
            assert!(!is_wrong(&history, &[&[one.clone(), two.clone()]]));
            assert!(is_wrong(&history, &[std::slice::from_ref(&two)]) && is_wrong(&history, &[&[one]]));
            assert!(!is_wrong_if_marked(&history, &[&[two]], true));
        }
    }

    #[test]
    fn context_may_lose_only_entries_that_gc_has_removed() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[], 20..30);
        let other = Dot { actor: Actor(99), ..dot(2) };
        let is_reported = |lost: Dot, collected: Dot, has_skipped| {
            let both = KeyVersion { context: [dot(1), lost].into_iter().collect(), ..state(&[1, 2], &[]) };
            let collected = Some([("k".into(), [collected].into())].into());
            let history = History { collected, retries_are_exact: true, ..builder.history.clone() };
            is_wrong_if_marked(&history, &[&[both, state(&[1], &[1])]], has_skipped)
        };
        assert!(!is_reported(other, other, true));
        assert!(is_reported(other, other, false), "the report is not marked");
        assert!(is_reported(other, dot(1), true), "GC has not removed it");
        let later = Dot { actor: dot(1).actor, ..dot(2) };
        assert!(is_reported(later, later, true), "GC never lowers an entry");
    }

    #[test]
    fn last_report_may_differ_from_a_read_only_by_expiry() {
        // Only the value 1 has no TTL.
        let version = |values: &[u64]| {
            let expiring = values.iter().filter(|id| **id > 1).map(|id| WriteId(*id).to_value()).collect();
            KeyVersion { expiring, ..state(values, &[3]) }
        };
        let is_allowed = |last: &[u64], read: &[u64], sessions| {
            let key = WatchedKey { last: version(last), read: Some(version(read)), ..WatchedKey::default() };
            let (keys, sessions) = ([("k".into(), key)].into(), vec![Vec::new(); sessions]);
            let watch = Some(Watched { keys, sessions, is_complete: true, ..Watched::default() });
            check(&History { watch, ..History::default() }).is_empty()
        };
        assert!(is_allowed(&[1], &[1, 2], 1) && !is_allowed(&[2], &[1, 2], 1));
        assert!(is_allowed(&[2, 3], &[3], 2) && !is_allowed(&[1, 3], &[3], 2));
        assert!(!is_allowed(&[2, 3], &[3], 1), "the watch was never resumed");
    }

    #[test]
    fn reports_register_that_goes_backwards() {
        let history = &register(&[(None, 1, RegisterResult::Done(1)), (Some(1), 2, RegisterResult::Done(2))]);
        let (one, two) = (|| state(&[1], &[1, 100]), || state(&[2], &[2]));
        assert!(!is_wrong(history, &[&[one(), two()]]));
        assert!(is_wrong(history, &[&[two(), one()]]));
        assert!(is_wrong(history, &[&[two(), state(&[], &[2]), two()]]));
    }

    #[test]
    fn reports_register_state_that_was_not_decided() {
        let is_undecided = |second, third_expects| {
            let writes = [
                (None, 1, RegisterResult::Done(1)),
                (Some(1), 2, second),
                (Some(third_expects), 3, RegisterResult::Done(3)),
            ];
            is_wrong(&register(&writes), &[&[state(&[2], &[2])]])
        };
        assert!(!is_undecided(RegisterResult::Done(2), 2));
        assert!(!is_undecided(RegisterResult::Unknown, 2));
        assert!(is_undecided(RegisterResult::Unknown, 1));
        assert!(is_undecided(RegisterResult::NotApplied, 1));
    }

    #[test]
    fn superseded_value_may_return_only_as_a_forgotten_retry() {
        let is_reported = |later_writes: u64, returned_as| {
            let mut builder = HistoryBuilder::new(3);
            builder.put(1, &[], 0..10).read(&[1], 11..12).put(5, &[1], 20..30).unpin(0);
            for id in 0..later_writes {
                builder.unknown_put(200 + id, &[], 40..50);
            }
            let back = KeyVersion { dots: vec![dot(returned_as), dot(100)], ..state(&[1, 100], &[5, 100]) };
            is_wrong(&builder.history, &[&[state(&[5], &[5]), back]])
        };
        assert_eq!([is_reported(70, 2), is_reported(70, 1), is_reported(10, 2)], [false, true, true]);
    }
}
