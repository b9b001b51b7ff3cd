use std::time::Duration;

use starling_core::wire::client::Outcome::{Committed, NotApplied, Unknown};

use super::*;

/// Parses `a=1 2, b=`, where `b` is absent.
fn values(text: &'static str) -> Values {
    let entries = text.split(", ").filter_map(|entry| entry.split_once('='));
    entries.map(|(key, value)| (key.into(), (!value.is_empty()).then(|| value.into()))).collect()
}

/// The span is in seconds.
fn transaction(span: [u64; 2], outcome: Outcome, reads: &'static str, writes: &'static str) -> Transaction {
    let [started, ended] = span.map(|second| Moment(second * 1_000_000));
    Transaction { outcome, writes: values(writes), ..Transaction::read(1, (started, ended), values(reads)) }
}

fn read(at: u64, reads: &'static str) -> Transaction {
    transaction([at, at], Committed, reads, "")
}

/// Checks these transactions, after one that has written `0` to `a` and `b`.
fn evidence<const N: usize>(later: [Transaction; N]) -> String {
    let transactions = [transaction([0, 0], Committed, "", "a=0, b=0")].into_iter().chain(later).collect();
    let history = History { key_groups: vec![KeyGroup { transactions }], ..History::default() };
    check(&history).into_iter().map(|violation| violation.evidence).collect()
}

fn both(outcome: Outcome) -> Transaction {
    transaction([1, 5], outcome, "a=0, b=0", "a=0 1, b=0 1")
}

#[test]
fn transaction_shows_as_its_outcome_allows() {
    for (outcome, reads, expected) in [
        (Committed, "a=0 1, b=0 1", None),
        (Committed, "a=0, b=0", Some("ended before")),
        (Committed, "a=0 1 1, b=0 1", Some("no transaction's last run")),
        (Unknown, "a=0 1, b=0 1", None),
        (Unknown, "a=0, b=0", None),
        (Unknown, "a=0 1, b=0", Some("a cycle")),
        (NotApplied, "a=0, b=0", None),
        (NotApplied, "a=0 1, b=0 1", Some("not applied")),
    ] {
        let found = evidence([both(outcome), read(6, reads)]);
        assert!(
            expected.map_or(found.is_empty(), |part| found.contains(part)),
            "{outcome:?} {reads}: {found}"
        );
    }
}

#[test]
fn reports_a_get_that_misses_a_transaction_which_an_earlier_get_has_seen() {
    assert!(evidence([both(Committed), read(2, "a=0 1"), read(3, "b=0")]).starts_with("a cycle"));
    assert_eq!(evidence([both(Committed), read(3, "a=0 1"), read(2, "b=0")]), "");
}

#[test]
fn reports_lost_updates_and_write_skew() {
    let first = || transaction([1, 2], Committed, "a=0, b=0", "a=0 1");
    for (reads, writes, is_legal) in
        [("a=0", "a=0 2", false), ("a=0, b=0", "b=0 2", false), ("b=0", "b=0 2", true)]
    {
        let found = evidence([first(), transaction([1, 2], Committed, reads, writes)]);
        assert_eq!((found.is_empty(), found.starts_with("a cycle")), (is_legal, !is_legal), "{found}");
    }
}

#[test]
fn reports_half_of_a_delete_or_overwrite() {
    for (writes, whole, half) in [("a=, b=", "a=, b=", "a=, b=0"), ("a=1, b=1", "a=1, b=1", "a=0, b=1")] {
        let write = || transaction([1, 2], Unknown, "", writes);
        assert_eq!(evidence([write(), read(3, "a=0"), read(4, whole)]), "");
        assert!(evidence([write(), read(4, half)]).starts_with("no serial order"));
    }
}

#[test]
fn reports_a_backup_with_half_of_a_transaction() {
    let saved = |reads| Transaction { backup: Some(0), ..transaction([1, 6], Committed, reads, "") };
    let is_legal = |a, b| evidence([both(Committed), saved(a), saved(b)]).is_empty();
    assert!(is_legal("a=0", "b=0") && is_legal("a=0 1", "b=0 1"));
    assert!(!is_legal("a=0", "b=0 1") && !is_legal("a=0 1", "b=0"));
    // Writes to single keys are not captured at one instant.
    let write = |at, writes| transaction([at, at], Committed, "", writes);
    assert_eq!(evidence([write(2, "a=1"), write(3, "b=1"), saved("a=0"), saved("b=1")]), "");
}

#[test]
fn reports_values_that_expire_too_early_or_too_late() {
    let write =
        || Transaction { ttl: Some(Duration::from_secs(9)), ..transaction([1, 1], Committed, "", "a=1") };
    let is_legal = |reads| [8, 9, 11, 12].map(|at| evidence([write(), read(at, reads)]).is_empty());
    assert_eq!(is_legal("a="), [false, true, true, true]);
    assert_eq!(is_legal("a=1"), [true, true, true, false]);
}
