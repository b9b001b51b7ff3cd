//! Invariant 26: a listing includes every key that a majority read would find, once and in order, and no key
//! whose values have all been deleted.
//!
//! If a key lies within a page's range but is not listed, the page counts as a read of that key that found
//! nothing. That read is checked like any [regular read](super::regular_reads). Keys that the page flags as
//! possibly deleted or expired (`undecided`) are skipped. A page from one replica of each slot may be stale, so only its
//! order and the keys that it omits are checked, against the writes that such a read must see.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::super::history::{
    Action, Basis, Ending, History, Listing, Operation, Register, RegisterAction, RegisterOperation,
    RegisterResult, Seen, Sum, WriteId,
};
use super::expiry::{self, CLOCKS_WITHIN};
use super::supersession::Writes;
use super::{Invariant, Violation, counters, regular_reads, seconds};

/// Checks every page, and that the healed cluster listed all its keys.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    if history.owes_listing {
        let evidence = "the healed cluster did not list all of its keys in time";
        violations.push(Violation::general(Invariant::ListedKeys, evidence));
    }
    if history.listings.is_empty() {
        return violations;
    }
    for listing in &history.listings {
        let Listing { range, keys, through, .. } = listing;
        let is_covered = |key: &Bytes| range.contains(key) && range.reaches(through.as_ref(), key);
        if !keys.is_sorted_by(|one, other| range.compare(one, other).is_lt()) || !keys.iter().all(is_covered)
        {
            let evidence = format!("a listing page is not sorted, or exceeds its range: {keys:?}");
            violations.push(Violation::general(Invariant::ListedKeys, evidence));
        }
    }
    violations.extend(missing_keys(history));
    violations.extend(feature_keys(history));
    for (key, operations) in history.by_key() {
        let writes = Writes::of(history, &operations);
        let listed = history.listings.iter().filter(|listing| listing.states(key) == Some(true));
        violations
            .extend(listed.filter(|listing| is_deleted(history, &writes, listing)).take(1).map(|listing| {
            let evidence = format!(
                "a listing by c{} between {} and {} includes the key, although all of its values had been \
                 deleted",
                listing.client,
                seconds(listing.invoked),
                seconds(listing.ended)
            );
            Violation::of_key(Invariant::ListedKeys, key, (listing.invoked, listing.ended), evidence)
        }));
    }
    violations
}

/// Finds committed keys that are missing from a page.
fn missing_keys(history: &History) -> Vec<Violation> {
    let keys = history.by_key();
    let lacks = |listing: &Listing| {
        // In a long run, most absent keys have not been used yet.
        let used = keys.iter().filter(|(_, used)| history.operations[used[0]].invoked <= listing.ended);
        let absent = used.map(|(key, _)| *key).filter(|key| listing.reports(key) == Some(false));
        let absent: Vec<Bytes> = absent.cloned().collect();
        let Listing { client, r, invoked, ended, .. } = *listing;
        absent.into_iter().map(move |key| Operation {
            client,
            key,
            action: Action::Read { r, atomic: false },
            invoked,
            ended,
            ending: Ending::Answered(Seen::default()),
            attempts: 1,
            must_succeed_by: None,
        })
    };
    let writes =
        history.operations.iter().filter(|operation| matches!(operation.action, Action::Write { .. }));
    let mut operations: Vec<Operation> =
        writes.cloned().chain(history.listings.iter().flat_map(lacks)).collect();
    operations.sort_by_key(|operation| operation.invoked);
    let as_reads = History { operations, ..history.clone() };
    let found = regular_reads::check(&as_reads).into_iter();
    found
        .map(|violation| Violation {
            invariant: Invariant::ListedKeys,
            evidence: format!(
                "a listing omits the key; treating the listing as a read: {}",
                violation.evidence
            ),
            ..violation
        })
        .collect()
}

/// Whether a delete that ended before the listing started covers every value the key may have had.
fn is_deleted(history: &History, writes: &Writes<'_>, listing: &Listing) -> bool {
    let is_put = |deletes: bool| !deletes;
    let puts: BTreeSet<WriteId> = writes
        .iter()
        .filter(|write| {
            is_put(write.deletes) && write.is_possible() && write.operation.invoked < listing.ended
        })
        .map(|write| write.id)
        .collect();
    puts.is_empty()
        || writes.iter().any(|delete| {
            delete.deletes
                && history.is_at_majority(delete)
                && delete.operation.ended < listing.invoked
                && matches!(delete.basis, Basis::Shown(shown) if puts.is_subset(shown))
        })
}

/// Checks what listings say about expiring keys, counters and registers.
fn feature_keys(history: &History) -> Vec<Violation> {
    let mut violations = as_reads(history);
    if history.retries_are_exact {
        violations
            .extend(history.registers.iter().filter_map(|register| register_problem(history, register)));
    }
    violations
}

/// The pages whose range includes the key, each paired with whether it lists the key. Skips pages that mark
/// it `undecided`.
fn answers<'a>(history: &'a History, key: &Bytes) -> Vec<(&'a Listing, bool)> {
    history.listings.iter().filter_map(|listing| Some((listing, listing.states(key)?))).collect()
}

/// Runs the expiry and counter checkers with the listings in place of the reads.
fn as_reads(history: &History) -> Vec<Violation> {
    let mut listed = history.clone();
    for value in &mut listed.expiring {
        let read = |(listing, exists): (&Listing, bool)| (listing.invoked, listing.ended, exists);
        value.reads = answers(history, &value.key).into_iter().map(read).collect();
    }
    for counter in &mut listed.counters {
        // A listing does not reveal a counter's sum, so only the pages that omit the counter can be checked.
        let sum = |(listing, exists): (&Listing, bool)| {
            (!exists).then_some(Sum { invoked: listing.invoked, ended: listing.ended, values: Vec::new() })
        };
        counter.final_from = None;
        counter.sums = answers(history, &counter.key).into_iter().filter_map(sum).collect();
    }
    let blame_listing = |violation: Violation| Violation {
        invariant: Invariant::ListedKeys,
        evidence: format!(
            "a listing is wrong about the key; treating the listing as a read: {}",
            violation.evidence
        ),
        ..violation
    };
    expiry::check(&listed).into_iter().chain(counters::check(&listed)).map(blame_listing).collect()
}

fn register_problem(history: &History, register: &Register) -> Option<Violation> {
    let mut answers = answers(history, &register.key).into_iter();
    let (listing, exists) =
        answers.find(|(listing, exists)| !is_possible(history, register, listing, *exists))?;
    let evidence = format!(
        "a listing between {} and {} {} the register, which no recent or concurrent write explains",
        seconds(listing.invoked),
        seconds(listing.ended),
        if exists { "includes" } else { "omits" }
    );
    Some(Violation::of_key(Invariant::ListedKeys, &register.key, (listing.invoked, listing.ended), evidence))
}

/// Whether some write explains why the listing includes the register (if `exists` is true) or omits it (if
/// false). A listing is a regular read, not a linearizable one: it reflects the last completed write or a
/// concurrent one.
fn is_possible(history: &History, register: &Register, listing: &Listing, exists: bool) -> bool {
    let completed = register.operations.iter().filter(|operation| {
        matches!(operation.result, RegisterResult::Done(_)) && operation.ended < listing.invoked
    });
    let last_started = completed.map(|operation| operation.started).max();
    let has_expired =
        |at| expiry::must_have_expired(history, &register.key, at, (listing.invoked, listing.ended));
    let explains = |operation: &RegisterOperation| {
        let RegisterAction::Write { value, expires, .. } = &operation.action else { return false };
        let fits = match exists {
            true => value.is_some() && expires.is_none_or(|at| !has_expired(at)),
            false => value.is_none() || expires.is_some_and(|at| at <= listing.ended + CLOCKS_WITHIN),
        };
        let is_superseded = last_started.is_some_and(|started| operation.ended < started);
        fits && !is_superseded
            && operation.started < listing.ended
            && operation.result != RegisterResult::NotApplied
    };
    (!exists && last_started.is_none()) || register.operations.iter().any(explains)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use starling_core::time::Moment;
    use starling_core::wire::client::Outcome;
    use starling_core::wire::keys::KeyRange;

    use super::super::super::history::{Counter, ExpiringValue, Increment};
    use super::super::fixture::HistoryBuilder;
    use super::*;

    /// Violation counts for a listing of the whole key range: (key listed, key omitted).
    fn violations(history: &History, when: (u64, u64)) -> (usize, usize) {
        let key = history.operations[0].key.clone();
        let check_with = |keys: Vec<Bytes>, undecided: Vec<u32>| {
            let (invoked, ended) = (Moment(when.0), Moment(when.1));
            let listing = Listing { keys, undecided, invoked, ended, ..Listing::default() };
            check(&History { listings: vec![listing], ..history.clone() }).len()
        };
        assert_eq!(check_with(vec![key.clone()], vec![0]), 0, "an undecided key may exist or not");
        (check_with(vec![key], Vec::new()), check_with(Vec::new(), Vec::new()))
    }

    #[test]
    fn reports_committed_key_that_is_not_listed() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10);
        assert_eq!(violations(&builder.history, (20, 30)), (0, 1));
        assert_eq!(violations(&builder.history, (5, 30)), (0, 0), "the put was in flight");
    }

    #[test]
    fn reports_deleted_key_that_is_listed() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).delete(2, &[1], 12..15);
        assert_eq!(violations(&builder.history, (20, 30)), (1, 0));
        assert_eq!(violations(&builder.history, (13, 30)), (0, 0));
        builder.put(3, &[], 16..18);
        assert_eq!(violations(&builder.history, (20, 30)), (0, 1));
    }

    #[test]
    fn keys_outside_the_page_range_are_not_checked() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10);
        let key = builder.history.operations[0].key.clone();
        let page = |range: KeyRange, through: Option<Bytes>| {
            let listing =
                Listing { range, through, invoked: Moment(20), ended: Moment(30), ..Listing::default() };
            check(&History { listings: vec![listing], ..builder.history.clone() }).len()
        };
        for (reverse, before) in [(false, Bytes::new()), (true, [&key[..], b"\0"].concat().into())] {
            let all = || KeyRange { reverse, ..KeyRange::default() };
            assert_eq!(page(all(), Some(key.clone())), 1);
            assert_eq!((page(all().after(&key), None), page(all(), Some(before))), (0, 0));
        }
    }

    #[test]
    fn reports_unsorted_page_and_missing_required_listing() {
        let keys = vec![Bytes::from_static(b"b"), Bytes::from_static(b"a")];
        let listing = Listing { keys, ..Listing::default() };
        let history = History { owes_listing: true, listings: vec![listing], ..History::default() };
        assert_eq!(check(&history).len(), 2);
    }

    fn second(number: u64) -> Moment {
        Moment(number * 1_000_000)
    }

    /// Whether listing the key at second `at` is a violation, and whether omitting it is.
    fn is_wrong(history: &History, at: u64) -> [bool; 2] {
        [vec![Bytes::from("k")], Vec::new()].map(|keys| {
            let listing = Listing { keys, invoked: second(at), ended: second(at), ..Listing::default() };
            !check(&History { listings: vec![listing], retries_are_exact: true, ..history.clone() })
                .is_empty()
        })
    }

    #[test]
    fn expiring_key_is_listed_until_it_expires() {
        let (started, committed, ttl) = (second(0), Some(second(1)), Duration::from_secs(10));
        let value = ExpiringValue {
            key: "k".into(),
            started,
            ttl,
            stored_expiry: None,
            committed,
            reads: Vec::new(),
        };
        let history = History { expiring: vec![value], ..History::default() };
        assert_eq!(
            [5, 10, 15].map(|at| is_wrong(&history, at)),
            [[false, true], [false, false], [true, false]]
        );
    }

    #[test]
    fn counter_is_listed_after_a_committed_increment() {
        let increments = vec![Increment {
            is_weak: false,
            started: second(2),
            ended: second(4),
            outcome: Outcome::Committed,
        }];
        let counter = Counter { key: "k".into(), increments, ..Counter::default() };
        let history = History { counters: vec![counter], ..History::default() };
        assert_eq!([3, 5].map(|at| is_wrong(&history, at)), [[false, false], [false, true]]);
    }

    #[test]
    fn register_is_listed_between_its_put_and_its_delete() {
        let write = |at, value| RegisterOperation {
            started: second(at),
            ended: second(at + 2),
            action: RegisterAction::Write { expects: None, value, expires: None },
            result: RegisterResult::Done(at),
        };
        let register =
            Register { key: "k".into(), operations: vec![write(2, Some("v".into())), write(6, None)] };
        let history = History { registers: vec![register], ..History::default() };
        let expected = [[true, false], [false, false], [false, true], [false, false], [true, false]];
        assert_eq!([1, 3, 5, 7, 9].map(|at| is_wrong(&history, at)), expected);
    }
}
