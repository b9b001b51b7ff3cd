//! Invariant 29: registers (CAS keys) are linearizable, and their versions increase.
//!
//! Every operation on a register is checked, including each step of an atomic update.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::time::Moment;

use super::super::exemptions::Exemption;
use super::super::history::{
    History, REGISTER_OPERATIONS_MAX, Register, RegisterAction, RegisterOperation, RegisterResult,
};
use super::expiry::{CLOCKS_WITHIN, must_have_expired};
use super::{Invariant, Violation, seconds};

/// Checks each register independently.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    history.registers.iter().filter_map(|register| problem(register, history)).collect()
}

fn problem(register: &Register, history: &History) -> Option<Violation> {
    // Drop failed reads, which carry no information, and writes reported as not applied, which must have no
    // effect.
    let counts = |operation: &&RegisterOperation| match operation.result {
        RegisterResult::Done(_) | RegisterResult::Shown(_) => true,
        RegisterResult::Unknown => operation.action != RegisterAction::Read,
        RegisterResult::NotApplied => false,
    };
    let operations: Vec<RegisterOperation> = register.operations.iter().filter(counts).cloned().collect();
    let operations = &operations[..];
    let evidence = match version_that_fell(operations) {
        Some(evidence) => evidence,
        None if has_order(history, &register.key, operations) => return None,
        None => format!("these operations are not linearizable: {}", describe(operations)),
    };
    let span = (operations.first()?.started, operations.iter().map(|operation| operation.started).max()?);
    Some(Violation::of_key(Invariant::Registers, &register.key, span, evidence))
}

/// Finds a write that did not increase the version: an operation that ended before the write started had
/// already returned the same version or a higher one.
fn version_that_fell(operations: &[RegisterOperation]) -> Option<String> {
    let shown = operations.iter().flat_map(|operation| match &operation.result {
        RegisterResult::Shown(values) => &values[..],
        _ => &[],
    });
    let shown: BTreeMap<&Bytes, u64> = shown.map(|(value, version)| (value, *version)).collect();
    let known = |operation: &RegisterOperation| match &operation.result {
        // The writer could not see the version, but a reader may have.
        RegisterResult::Done(0) => shown.get(written(operation)??).copied(),
        RegisterResult::Done(version) => Some(*version),
        RegisterResult::Shown(values) => values.iter().map(|(_, version)| *version).max(),
        RegisterResult::Unknown | RegisterResult::NotApplied => None,
    };
    operations.iter().find_map(|later| {
        let RegisterResult::Done(_) = later.result else { return None };
        let version = known(later).filter(|version| *version > 0)?;
        let earlier = operations
            .iter()
            .find(|earlier| earlier.ended < later.started && known(earlier) >= Some(version))?;
        Some(format!(
            "a write that started at {} got version {version}, although version {:?} was already known at {}",
            seconds(later.started),
            known(earlier),
            seconds(earlier.ended)
        ))
    })
}

/// Whether the operations are linearizable: whether they can be ordered so that each takes effect at one
/// instant between its start and its end (Herlihy and Wing, 1990). Searches all orders without visiting any
/// state twice (Wing and Gong, 1993; Lowe, 2017).
fn has_order(history: &History, key: &Bytes, operations: &[RegisterOperation]) -> bool {
    let may_be_late = history.allows(Exemption::RetriedCondition);
    let is_certain = |operation: &RegisterOperation| {
        matches!(operation.result, RegisterResult::Done(_) | RegisterResult::Shown(_))
    };
    let place = |operation: usize| 1_u64 << operation;
    let certain = (0..operations.len()).filter(|at| is_certain(&operations[*at])).map(place).sum::<u64>();
    let expiries: BTreeMap<&Bytes, Moment> = operations.iter().filter_map(expiry).collect();
    let mut visited: BTreeSet<(u64, Option<&Bytes>)> = BTreeSet::new();
    let mut open = vec![(0_u64, None)];
    while let Some((done, value)) = open.pop() {
        if done & certain == certain {
            return true;
        }
        if !visited.insert((done, value)) {
            continue;
        }
        let left = || (0..operations.len()).filter(|at| done & place(*at) == 0);
        let first_end = left().filter(|at| certain & place(*at) != 0).map(|at| operations[at].ended).min();
        for at in left().filter(|at| Some(operations[*at].started) <= first_end) {
            let operation = &operations[at];
            let expires = value.and_then(|value| expiries.get(value));
            // Node clocks differ, so near the expiry time the value may be either visible or gone.
            let span = (operation.started, operation.ended);
            let is_there = expires.is_none_or(|at| !must_have_expired(history, key, *at, span));
            let is_gone = expires.is_some_and(|expires| operation.ended + CLOCKS_WITHIN >= *expires);
            if (is_there && fits(operation, value, may_be_late))
                || (is_gone && fits(operation, None, may_be_late))
            {
                open.push((done | place(at), written(operation).unwrap_or(value)));
            }
        }
    }
    false
}

/// The value that an operation writes and its expiry time, if it has a TTL.
fn expiry(operation: &RegisterOperation) -> Option<(&Bytes, Moment)> {
    match &operation.action {
        RegisterAction::Write { value, expires, .. } => value.as_ref().zip(*expires),
        RegisterAction::Read => None,
    }
}

/// The register's value after the operation, or `None` if the operation does not change it.
fn written(operation: &RegisterOperation) -> Option<Option<&Bytes>> {
    match (&operation.action, &operation.result) {
        (RegisterAction::Write { value, .. }, RegisterResult::Done(_) | RegisterResult::Unknown) => {
            Some(value.as_ref())
        }
        _ => None,
    }
}

/// Whether an operation's result is consistent with the register's previous value.
fn fits(operation: &RegisterOperation, before: Option<&Bytes>, may_be_late: bool) -> bool {
    let is_value = |shown: &[(Bytes, u64)], value: Option<&Bytes>| match shown {
        [] => value.is_none(),
        [(only, _)] => value == Some(only),
        _ => false,
    };
    match (&operation.action, &operation.result) {
        (RegisterAction::Read, RegisterResult::Shown(values)) => is_value(values, before),
        (RegisterAction::Write { expects, .. }, result) => {
            let holds = expects.as_ref().is_none_or(|expected| expected.as_ref() == before);
            match result {
                RegisterResult::Done(_) | RegisterResult::Unknown => holds,
                // If an earlier attempt failed its condition, the retry fails too. The retry reports the
                // value that is current when it runs, so a failed write may report the very value that it
                // expected.
                RegisterResult::Shown(values) => {
                    let is_late =
                        expects.as_ref().is_some_and(|expected| is_value(values, expected.as_ref()));
                    !holds && (is_late && may_be_late || is_value(values, before))
                }
                RegisterResult::NotApplied => false,
            }
        }
        (RegisterAction::Read, _) => false,
    }
}

fn describe(operations: &[RegisterOperation]) -> String {
    let line = |operation: &RegisterOperation| {
        let (from, to) = (seconds(operation.started), seconds(operation.ended));
        format!("{from} to {to} {:?} {:?}", operation.action, operation.result)
    };
    operations.iter().take(REGISTER_OPERATIONS_MAX).map(line).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(span: [u64; 2], action: RegisterAction, result: RegisterResult) -> RegisterOperation {
        RegisterOperation { started: Moment(span[0]), ended: Moment(span[1]), action, result }
    }

    fn put(expected: Option<&'static str>, value: &'static str) -> RegisterAction {
        RegisterAction::Write {
            expects: Some(expected.map(Bytes::from)),
            value: Some(value.into()),
            expires: None,
        }
    }

    fn shown(value: &'static str, version: u64) -> RegisterResult {
        RegisterResult::Shown(vec![(value.into(), version)])
    }

    fn is_wrong(operations: Vec<RegisterOperation>) -> bool {
        let registers = vec![Register { key: "k".into(), operations }];
        !check(&History { registers, retries_are_exact: true, ..History::default() }).is_empty()
    }

    #[test]
    fn reports_two_successful_cas_with_the_same_expected_value() {
        let first = operation([1, 2], put(None, "a"), RegisterResult::Done(1));
        let second = |result| operation([1, 3], put(None, "b"), result);
        assert!(is_wrong(vec![first.clone(), second(RegisterResult::Done(2))]));
        assert!(!is_wrong(vec![first.clone(), second(shown("a", 1))]));
        assert!(!is_wrong(vec![first, second(RegisterResult::Unknown)]));
    }

    #[test]
    fn reports_lost_writes_stale_reads_and_visible_unapplied_writes() {
        let a = operation([1, 2], put(None, "a"), RegisterResult::Done(1));
        let b = |result| operation([3, 5], put(Some("a"), "b"), result);
        let read = |span, result| operation(span, RegisterAction::Read, result);
        let nothing = RegisterResult::Shown(Vec::new());
        assert!(is_wrong(vec![a.clone(), read([3, 4], nothing.clone())]), "lost");
        assert!(!is_wrong(vec![a.clone(), read([1, 4], nothing)]), "the read is concurrent with the write");
        for (span, value, result, wrong) in [
            ([6, 7], "a", RegisterResult::Done(2), true),
            ([4, 7], "a", RegisterResult::Done(2), false),
            ([6, 7], "b", RegisterResult::Unknown, false),
            ([6, 7], "a", RegisterResult::Unknown, false),
            ([6, 7], "b", RegisterResult::NotApplied, true),
        ] {
            let found = is_wrong(vec![a.clone(), b(result.clone()), read(span, shown(value, 9))]);
            assert_eq!(found, wrong, "{span:?} {value} {result:?}");
        }
    }

    #[test]
    fn only_a_loss_after_the_first_cas_excuses_a_dropped_plain_put() {
        let plain = RegisterAction::Write { expects: None, value: Some("b".into()), expires: None };
        let operations = vec![
            operation([2, 3], put(None, "a"), RegisterResult::Done(1)),
            operation([5, 6], plain, RegisterResult::Done(2)),
            operation([8, 9], RegisterAction::Read, shown("a", 1)),
        ];
        for lost_at in [1, 4, 7] {
            let registers = vec![Register { key: "k".into(), operations: operations.clone() }];
            let lost_disks = vec![crate::history::LostDisk::at(Moment(lost_at), 0)];
            assert_eq!(check(&History { registers, lost_disks, ..History::default() }).len(), 1);
        }
    }

    #[test]
    fn reports_values_that_expire_too_early_or_too_late() {
        const SECOND: u64 = 1_000_000;
        let action = RegisterAction::Write {
            expects: None,
            value: Some("a".into()),
            expires: Some(Moment(10 * SECOND)),
        };
        let write = operation([1, 2], action, RegisterResult::Done(1));
        let is_wrong_at = |second: u64, result: RegisterResult| {
            let span = [second * SECOND, second * SECOND + 1];
            let read = operation(span, RegisterAction::Read, result.clone());
            let swap = match result {
                RegisterResult::Shown(values) if values.is_empty() => {
                    operation(span, put(None, "b"), RegisterResult::Done(2))
                }
                _ => operation(span, put(Some("a"), "b"), RegisterResult::Done(2)),
            };
            let wrong = is_wrong(vec![write.clone(), read]);
            assert_eq!(is_wrong(vec![write.clone(), swap]), wrong);
            wrong
        };
        let nothing = || RegisterResult::Shown(Vec::new());
        assert_eq!([7, 9, 11, 13].map(|second| is_wrong_at(second, nothing())), [true, false, false, false]);
        assert_eq!(
            [7, 9, 11, 13].map(|second| is_wrong_at(second, shown("a", 1))),
            [false, false, false, true]
        );
    }

    #[test]
    fn reports_a_version_that_does_not_increase() {
        let a = operation([1, 2], put(None, "a"), RegisterResult::Done(5));
        let b = |version| operation([3, 4], put(Some("a"), "b"), RegisterResult::Done(version));
        assert_eq!([4, 5, 6].map(|version| is_wrong(vec![a.clone(), b(version)])), [true, true, false]);
    }
}
