//! The partial sums of a register that tombstone GC closes while some replicas miss the closing.

use super::registers::{NOW, assert_are_joins, ballot, decide, write};
use super::*;
use crate::id::GcEpoch;
use crate::rng::Rng;

fn add(record: &Record, actor: u64, at: u64, by: i64) -> Record {
    let dot = Dot { actor: Actor(actor), at: Timestamp(at) };
    after(record, Put { kind: PutKind::Increment(by), base: None, ..put(&[], dot, "") })
}

/// The last state of a register that was the counter 2. If its value has expired instead of being deleted, it still counts.
fn last_state(has_expired: bool) -> Record {
    let mut last = write(Condition::Value("2".into()), "2", 1);
    (last.value, last.expires) = (last.value.filter(|_| has_expired), has_expired.then_some(NOW));
    decide(&add(&absent(), 10, 1, 2), 7, &last).0
}

fn closed(state: &Record) -> Record {
    let mut closed = state.clone();
    std::sync::Arc::make_mut(&mut closed.parts).close_register(GcEpoch(1));
    closed
}

fn settled(record: &Record, round: u64) -> Record {
    record.merged(&record.next_state(ballot(round), None, NOW).0)
}

#[test]
fn sums_of_a_closed_register_do_not_join_its_next_first_state() {
    let (deleted, closed) = (last_state(false), closed(&last_state(false)));
    let (unaware, _) = decide(&deleted, 8, &write(Condition::Absent, "10", 2));
    let (restarted, _) = decide(&closed, 9, &write(Condition::Absent, "20", 3));
    for other in [unaware.merged(&closed), closed.merged(&unaware), unaware] {
        assert_eq!(restarted.merged(&other), restarted);
        assert_eq!(other.merged(&restarted), restarted);
    }
}

#[test]
fn new_increment_counts_once_whenever_a_state_learns_of_the_closing() {
    let (expired, closed) = (last_state(true), closed(&last_state(true)));
    let (unaware, _) = decide(&expired, 8, &write(Condition::Absent, "10", 2));
    let increment = add(&absent(), 11, 1, 5);
    for record in [
        unaware.merged(&increment).merged(&closed),
        unaware.merged(&closed).merged(&increment),
        settled(&unaware.merged(&increment), 9).merged(&closed).merged(&increment),
    ] {
        assert_eq!(settled(&record, 10).shown_at(NOW).values(), ["15"]);
    }
}

/// Generates the records of four replicas after a closing. One has closed the register, two have missed that, and
/// one has no record. They count, run ballots, and merge in random order.
fn records(seed: u64) -> Vec<Record> {
    let mut rng = Rng::from_number(seed);
    let last = last_state(rng.below(2) == 0);
    let mut replicas = [closed(&last), last.clone(), last, absent()];
    let mut known = replicas.to_vec();
    for round in 8..24 {
        let (at, other) = (rng.index(replicas.len()), replicas[rng.index(replicas.len())].clone());
        let own = &replicas[at];
        replicas[at] = match rng.below(5) {
            0 | 1 if !own.is_register() => add(own, 10 + at as u64, round, 1 << round),
            2 if own.has_ballots() => {
                let guard = [Guard::Condition(Condition::Absent), Guard::Atomic(Expected::Anything)];
                let guard = guard[rng.index(2)].clone();
                decide(own, round, &ConditionalWrite { guard, ..write(Condition::Absent, "10", round) }).0
            }
            _ => own.merged(&other),
        };
        known.push(replicas[at].clone());
    }
    known.dedup();
    known
}

#[test]
fn merges_around_a_closing_are_joins() {
    // A counter that the last state replaces before it learns of the closing goes with that state, as a plain value
    // does. Restoring it would take a context that covers writes which the record never had.
    let is_last = |record: &Record| record.accepted() == Some(ballot(7));
    let has_replaced_counter = |record: &Record| {
        let has_new_sum = record.parts.open_sums().iter().any(|(dot, _)| dot.at > Timestamp(7));
        has_new_sum && (is_last(record) || !record.has_ballots())
    };
    let has_law = |triple: [&Record; 3]| {
        !triple.into_iter().any(is_last) || !triple.into_iter().any(has_replaced_counter)
    };
    (0..40).for_each(|seed| assert_are_joins(&records(seed), has_law));
}
