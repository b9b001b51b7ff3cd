//! Invariant 28: a committed increment counts exactly once until the counter is deleted. An increment that
//! was not applied never counts, and no increment counts twice. That holds even if plain and atomic increments are
//! mixed on the counter.

use bytes::Bytes;
use starling_core::time::Moment;
use starling_core::wire::client::Outcome;

use super::super::history::{Counter, History, INCREMENTS_MAX, Increment, Sum};
use super::{Invariant, Violation, seconds};

/// Checks every read of a counter. Each increment occupies its own base-4 digit of the sum.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    history.counters.iter().filter_map(|counter| first_wrong_sum(history, counter)).collect()
}

fn first_wrong_sum(history: &History, counter: &Counter) -> Option<Violation> {
    // When a read that counted each increment has first ended. It has then stored the increment on a majority.
    let mut first_read = [Moment::NEVER; INCREMENTS_MAX];
    for sum in &counter.sums {
        let number = sum.values.first().and_then(number_in).unwrap_or(0);
        for (at, times) in first_read.iter_mut().zip(Counter::counts(number, INCREMENTS_MAX).0) {
            *at = if times > 0 { sum.ended.min(*at) } else { *at };
        }
    }
    counter.sums.iter().find_map(|sum| {
        let wrong = problem(history, counter, sum, &first_read)?;
        let (invoked, ended) = (sum.invoked, sum.ended);
        let evidence = format!("a read between {} and {} {wrong}", seconds(invoked), seconds(ended));
        Some(Violation::of_key(Invariant::Counters, &counter.key, (invoked, ended), evidence))
    })
}

fn problem(history: &History, counter: &Counter, sum: &Sum, first_read: &[Moment]) -> Option<String> {
    let number = match &sum.values[..] {
        [] => 0,
        [value] if let Some(number) = number_in(value) => number,
        values => return Some(format!("returned {values:?}, which is not a single number")),
    };
    let (digits, rest) = Counter::counts(number, INCREMENTS_MAX);
    if rest != 0 {
        return Some(format!("returned {number}, which is not a sum of the increments"));
    }
    let sees_weak_increments = counter.final_from.is_some_and(|from| from <= sum.invoked)
        && !history.lost_disks.iter().any(|disk| disk.may_have_held(&counter.key, None));
    let none = Increment { outcome: Outcome::NotApplied, ..Increment::default() };
    let increments = counter.increments.iter().chain(std::iter::repeat(&none));
    increments.zip(digits).enumerate().find_map(|(place, (increment, times))| {
        let is_committed = |known: &Increment| known.outcome == Outcome::Committed;
        let may_be_deleted_by = |time: Moment| {
            counter.deletions.iter().any(|deletion| {
                let is_over = is_committed(deletion) && deletion.ended < increment.started;
                deletion.outcome != Outcome::NotApplied && deletion.started < time && !is_over
            })
        };
        let is_deleted = counter.deletions.iter().any(|deletion| {
            let knew_it = is_committed(increment) && increment.ended < deletion.started;
            is_committed(deletion) && deletion.ended < sum.invoked && knew_it
        });
        let is_on_majority = first_read[place] < sum.invoked
            || is_committed(increment)
                && increment.ended < sum.invoked
                && (!increment.is_weak || sees_weak_increments);
        let is_due = is_on_majority && !may_be_deleted_by(sum.ended);
        let may_count = increment.outcome != Outcome::NotApplied && increment.started < sum.ended;
        let (least, most) = (i64::from(is_due), i64::from(may_count && !is_deleted));
        (times < least || times > most).then(|| {
            format!(
                "counted increment {place} {times} times; that increment started at {} and ended at {} as \
                 {:?}",
                seconds(increment.started),
                seconds(increment.ended),
                increment.outcome
            )
        })
    })
}

fn number_in(value: &Bytes) -> Option<i64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_lost_or_double_counted_increments() {
        let second = |number: u64| Moment(number * 1_000_000);
        let is_wrong = |outcome, values: &[&'static str]| {
            let increment = Increment { is_weak: false, started: second(1), ended: second(2), outcome };
            let values = values.iter().map(|value| Bytes::from(*value)).collect();
            let sums = vec![Sum { invoked: second(3), ended: second(4), values }];
            let increments = vec![increment; 2];
            let counter = Counter { key: "k".into(), increments, sums, ..Counter::default() };
            !check(&History { counters: vec![counter], ..History::default() }).is_empty()
        };
        let (both, first, twice) = (["5"], ["1"], ["6"]);
        for (outcome, right) in [
            (Outcome::Committed, [true, false, false, false]),
            (Outcome::Unknown, [true, true, true, false]),
            (Outcome::NotApplied, [false, false, true, false]),
        ] {
            let sums: [&[&'static str]; 4] = [&both, &first, &[], &twice];
            assert_eq!(sums.map(|sum| !is_wrong(outcome, sum)), right, "{outcome:?}");
        }
        for values in [&["1", "4"][..], &["many"], &["-16"], &["-1"]] {
            assert!(is_wrong(Outcome::Unknown, values), "{values:?}");
        }
    }

    #[test]
    fn decrement_counts_like_an_increment() {
        let increment =
            Increment { is_weak: false, started: Moment(1), ended: Moment(2), outcome: Outcome::Committed };
        let is_wrong = |value: &'static str| {
            let sums = vec![Sum { invoked: Moment(3), ended: Moment(4), values: vec![value.into()] }];
            let counter = Counter {
                key: "k".into(),
                increments: vec![increment.clone(); 3],
                sums,
                ..Counter::default()
            };
            !check(&History { counters: vec![counter], ..History::default() }).is_empty()
        };
        // The sums are: correct (1 + 4 - 16); the decrement lost; the decrement added; the decrement
        // subtracted twice.
        assert_eq!(["-11", "5", "21", "-27"].map(is_wrong), [false, true, true, true]);
    }

    #[test]
    fn increment_may_be_visible_once_started_and_must_be_once_committed() {
        let increment =
            Increment { is_weak: false, started: Moment(10), ended: Moment(20), outcome: Outcome::Committed };
        let is_wrong = |invoked, ended, value: &'static str| {
            let sums =
                vec![Sum { invoked: Moment(invoked), ended: Moment(ended), values: vec![value.into()] }];
            let increments = vec![increment.clone()];
            let counter = Counter { key: "k".into(), increments, sums, ..Counter::default() };
            !check(&History { counters: vec![counter], ..History::default() }).is_empty()
        };
        assert_eq!([is_wrong(1, 9, "0"), is_wrong(1, 9, "1")], [false, true]);
        assert_eq!([is_wrong(5, 15, "0"), is_wrong(5, 15, "1")], [false, false]);
        assert_eq!([is_wrong(25, 30, "0"), is_wrong(25, 30, "1")], [true, false]);
    }

    #[test]
    fn refused_increment_never_counts_even_if_it_raced_with_a_delete() {
        let event =
            |at, outcome| Increment { is_weak: false, started: Moment(at), ended: Moment(at + 9), outcome };
        let is_wrong = |deleted_at| {
            let counter = Counter {
                increments: vec![event(20, Outcome::NotApplied)],
                deletions: vec![event(deleted_at, Outcome::Committed)],
                sums: vec![Sum { invoked: Moment(21), ended: Moment(22), values: vec!["1".into()] }],
                ..Counter::default()
            };
            !check(&History { counters: vec![counter], ..History::default() }).is_empty()
        };
        assert_eq!([0, 15, 25, 40].map(is_wrong), [true; 4]);
    }

    #[test]
    fn delete_removes_increments_committed_before_it_started() {
        let event = |started, ended, outcome| Increment {
            is_weak: false,
            started: Moment(started),
            ended: Moment(ended),
            outcome,
        };
        let is_wrong = |added: [u64; 2], deleted: [u64; 2], outcome, value: &'static str| {
            let increments = vec![event(added[0], added[1], Outcome::Committed)];
            let deletions = vec![event(deleted[0], deleted[1], outcome)];
            let sums = vec![Sum { invoked: Moment(90), ended: Moment(99), values: vec![value.into()] }];
            let counter = Counter { final_from: None, key: "k".into(), increments, deletions, sums };
            !check(&History { counters: vec![counter], ..History::default() }).is_empty()
        };
        for (added, deleted, outcome, wrong) in [
            ([10, 20], [30, 40], Outcome::Committed, [false, true]),
            ([50, 60], [30, 40], Outcome::Committed, [true, false]),
            ([35, 60], [30, 40], Outcome::Committed, [false, false]),
            ([10, 20], [30, 40], Outcome::Unknown, [false, false]),
            ([10, 20], [30, 40], Outcome::NotApplied, [true, false]),
        ] {
            let found = ["0", "1"].map(|sum| is_wrong(added, deleted, outcome, sum));
            assert_eq!(found, wrong, "{added:?} {deleted:?} {outcome:?}");
        }
    }
}
