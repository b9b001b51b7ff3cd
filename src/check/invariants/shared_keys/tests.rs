//! Histories of shared keys. Operations run sequentially, ten seconds apart, unless a test overlaps them.

use bytes::Bytes;

use super::*;
use crate::history::Counter;

const BLIND: SharedAction = put(Replaces::Nothing);
const INCREMENT: SharedAction = SharedAction::Increment;
const READ: SharedAction = SharedAction::Read;

const fn put(replaces: Replaces) -> SharedAction {
    SharedAction::Put { replaces, expires: None }
}

fn second(number: usize) -> Moment {
    Moment(number as u64 * 1_000_000)
}

/// Builds a key on which all `actions` committed. `results[n]` lists the siblings that the nth read returns.
/// Each action writes or adds a number. A sibling is given as a list of indexes into `actions`, and its value
/// is the sum of those actions' numbers.
fn key(actions: &[SharedAction], results: &[&[&[usize]]]) -> SharedKey {
    let number = |index: &usize| match actions[*index] {
        INCREMENT => Counter::number(*index),
        _ => std::str::from_utf8(&SharedKey::value(*index)).unwrap().parse().unwrap(),
    };
    let value = |writes: &&[usize]| {
        let expires = matches!(actions[writes[0]], SharedAction::Put { expires: Some(_), .. });
        (Bytes::from(writes.iter().map(number).sum::<i64>().to_string()), expires)
    };
    let mut results = results.iter();
    let operation = |(index, &action): (usize, &SharedAction)| SharedOperation {
        started: second(10 * index),
        ended: second(10 * index + 1),
        action,
        outcome: Outcome::Committed,
        values: if action == READ { results.next().unwrap().iter().map(value).collect() } else { Vec::new() },
    };
    SharedKey { key: "k".into(), operations: actions.iter().enumerate().map(operation).collect() }
}

#[track_caller]
fn assert_reports(key: SharedKey, listings: Vec<Listing>, expected: Option<&str>) {
    let found =
        check(&History { shared_keys: vec![key], listings, retries_are_exact: true, ..History::default() });
    match (&found[..], expected) {
        ([], None) => {}
        ([found], Some(words)) if found.evidence.contains(words) => {}
        _ => panic!("expected {expected:?}, found {found:?}"),
    }
}

#[track_caller]
fn expect(actions: &[SharedAction], results: &[&[&[usize]]], expected: Option<&str>) {
    assert_reports(key(actions, results), Vec::new(), expected);
}

#[test]
fn increments_and_decrements_are_added_exactly_once_to_a_put_value() {
    assert!(Counter::number(1) > 0 && Counter::number(2) < 0);
    let actions = [BLIND, INCREMENT, INCREMENT, READ];
    expect(&actions, &[&[&[0, 1, 2]]], None);
    expect(&actions, &[&[&[0, 1]]], Some("missed #2"));
    expect(&actions, &[&[&[1, 2]]], Some("missed #0"));
    expect(&actions, &[&[&[0, 1, 2, 2]]], Some("counted #2 more than once"));
    expect(&actions, &[&[&[3]]], Some("no operations produce"));
}

#[test]
fn only_the_expiring_sibling_expires() {
    let expiring = SharedAction::Put { replaces: Replaces::Nothing, expires: Some(second(35)) };
    let actions = [BLIND, expiring, INCREMENT, READ, READ];
    let both: &[&[usize]] = &[&[0, 2], &[1, 2]];
    expect(&actions, &[both, &[&[0, 2]]], None);
    expect(&actions, &[both, both], Some("had expired"));
    expect(&actions, &[both, &[&[2]]], Some("missed #0"));
    expect(&actions, &[both, &[&[0]]], Some("missed #2"));
    expect(&actions, &[&[&[0, 2]], &[&[0, 2]]], Some("missed #1"));
    let mut mislabelled = key(&[BLIND, READ], &[&[&[0]]]);
    mislabelled.operations[1].values[0].1 = true;
    assert_reports(mislabelled, Vec::new(), Some("wrong expiry"));
}

#[test]
fn increment_expires_only_with_the_value_of_a_register() {
    // An atomic read returns the increment, and the next read nothing.
    let may_expire = |puts: &[SharedAction], seen: &[usize], outcome, is_register: bool| {
        let mut key = key(&[puts, &[INCREMENT, READ, READ]].concat(), &[&[seen], &[]]);
        key.operations[puts.len()].outcome = outcome;
        key.operations[puts.len() + 1].action = SharedAction::Read;
        let first_ballots = is_register.then(|| (key.key.clone(), second(5))).into_iter().collect();
        check(&History {
            shared_keys: vec![key],
            first_ballots,
            retries_are_exact: true,
            ..History::default()
        })
        .is_empty()
    };
    let expiring = |at| SharedAction::Put { replaces: Replaces::Nothing, expires: Some(second(at)) };
    let delete = SharedAction::Delete(Replaces::ReadBy(Moment::NEVER));
    assert!(may_expire(&[expiring(25)], &[0, 1], Outcome::Unknown, true));
    assert!(!may_expire(&[expiring(25)], &[0, 1], Outcome::Unknown, false), "the key is plain");
    assert!(!may_expire(&[expiring(25)], &[0, 1], Outcome::Committed, true), "a majority had it");
    assert!(!may_expire(&[expiring(7)], &[1], Outcome::Unknown, true), "the value had expired");
    assert!(!may_expire(&[expiring(35), delete], &[2], Outcome::Unknown, true), "the value had been deleted");
}

#[test]
fn write_with_a_context_replaces_what_was_read() {
    let actions = [BLIND, READ, BLIND, put(Replaces::Context(1)), READ];
    expect(&actions, &[&[&[0]], &[&[2], &[3]]], None);
    expect(&actions, &[&[&[0]], &[&[3]]], Some("missed #2"));
    expect(&actions, &[&[&[0]], &[&[0], &[2], &[3]]], Some("#3 had replaced"));
}

#[test]
fn delete_does_not_remove_later_increments() {
    let actions = [INCREMENT, SharedAction::Delete(Replaces::ReadBy(Moment::NEVER)), INCREMENT, READ];
    expect(&actions, &[&[&[2]]], None);
    expect(&actions, &[&[]], Some("missed #2"));
    expect(&actions, &[&[&[0, 2]]], Some("#1 had replaced"));
}

#[test]
fn context_does_not_remove_increments_that_its_read_has_not_seen() {
    let actions = [INCREMENT, READ, INCREMENT, SharedAction::Delete(Replaces::Context(1)), READ];
    expect(&actions, &[&[&[0]], &[]], Some("missed #2"));
}

#[test]
fn refused_increment_is_never_visible_even_if_it_raced_with_a_delete() {
    for increment_ended in [15, 25] {
        let mut key =
            key(&[INCREMENT, READ, SharedAction::Delete(Replaces::ReadBy(Moment::NEVER))], &[&[&[0]]]);
        (key.operations[0].outcome, key.operations[0].ended) = (Outcome::NotApplied, second(increment_ended));
        assert_reports(key, Vec::new(), Some("not applied"));
    }
}

#[test]
fn compare_and_set_sees_every_committed_write() {
    let swap = put(Replaces::IfUnchanged(1));
    for other in [BLIND, INCREMENT] {
        expect(&[BLIND, READ, other, swap], &[&[&[0]]], Some("missed #2"));
        let mut concurrent = key(&[BLIND, READ, other, swap, READ], &[&[&[0]], &[&[3]]]);
        concurrent.operations[2].ended = second(32);
        assert_reports(concurrent, Vec::new(), Some("#4, between"));
        for replaces in [Replaces::IfAbsent, Replaces::IfNew] {
            expect(&[other, put(replaces)], &[], Some("missed #0"));
        }
    }
    let mut twice = key(&[BLIND, READ, swap, swap], &[&[&[0]]]);
    twice.operations[2].ended = second(32);
    assert_reports(twice, Vec::new(), Some("second CAS"));
}

#[test]
fn refused_writes_are_invisible_and_unknown_ones_are_optional() {
    for (outcome, ended, expected) in
        [(Outcome::NotApplied, second(1), Some("not applied")), (Outcome::Unknown, Moment::NEVER, None)]
    {
        for write in [BLIND, INCREMENT] {
            let mut key = key(&[write, READ, READ], &[&[&[0]], &[]]);
            (key.operations[0].outcome, key.operations[0].ended) = (outcome, ended);
            assert_reports(key, Vec::new(), expected.or(Some("missed #0")));
        }
    }
}

#[test]
fn key_is_listed_while_it_has_a_value() {
    let key = key(&[INCREMENT, SharedAction::Delete(Replaces::ReadBy(Moment::NEVER))], &[]);
    let listing = |at, keys: &[Bytes]| {
        vec![Listing { keys: keys.to_vec(), invoked: second(at), ended: second(at), ..Listing::default() }]
    };
    let listed = [key.key.clone()];
    assert_reports(key.clone(), listing(5, &listed), None);
    assert_reports(key.clone(), listing(5, &[]), Some("missed #0"));
    assert_reports(key.clone(), listing(15, &[]), None);
    assert_reports(key, listing(15, &listed), Some("without values"));
}
