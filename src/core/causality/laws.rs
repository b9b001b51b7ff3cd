//! Property tests for records.
//!
//! * This file checks the algebraic laws of [`Record::merge`], exhaustively for short runs and randomly for
//!   longer ones.
//! * [`naive`] is a simple reference implementation that executes the same runs.
//! * [`reachable`] generates the runs.
//! * [`observed`] checks the client's view: only a write by a client that has read a value may remove it.

mod naive;
mod observed;
mod reachable;

use std::collections::BTreeSet;

use proptest::prelude::*;

use self::reachable::{CLIENTS, REPLICAS, Run, Step};
use super::{Dot, OPERATIONS_MAX, Record};
use crate::codec;

/// Checks the laws for a single record: canonical encoding, idempotence and identity.
fn assert_is_canonical(record: &Record) {
    let bytes = codec::encode(record);
    assert_eq!(record.encoded_len(), bytes.len() as u64, "the predicted size");
    assert_eq!(&codec::decode::<Record>(&bytes).unwrap(), record, "round trip");
    assert!(record.includes(record), "idempotence");
    assert!(!record.clone().merge(record), "idempotence");
    assert!(record.includes(&Record::default()), "the empty record is the bottom");
    assert_eq!(&Record::default().merged(record), record, "the empty record is the bottom");
}

/// Checks the laws that hold for any two records, even after marks were dropped: commutativity, absorption,
/// monotonicity and a unique encoding.
fn assert_pair_laws(a: &Record, b: &Record, issued: &BTreeSet<Dot>) {
    let equal = a == b;
    assert_eq!(codec::encode(a) == codec::encode(b), equal, "equal records have equal bytes");
    assert_eq!(a.hash(b"key") == b.hash(b"key"), equal, "equal records have equal hashes");

    let join = a.merged(b);
    assert_eq!(join, b.merged(a), "commutativity");
    assert_eq!(a.clone().merge(b), join != *a, "merge reports whether it changed anything");
    assert_eq!(a.includes(b), join == *a, "a includes b exactly if merging b leaves a unchanged");
    assert!(join.includes(a) && join.includes(b), "absorption");
    assert_eq!(b.merged(&join), join, "absorption: merging in both directions converges");

    assert!(join.context().dominates(a.context()) && join.context().dominates(b.context()), "monotony");
    assert!(join.context().iter().all(|dot| a.context().covers(dot) || b.context().covers(dot)));
    for &dot in issued {
        let dead_before = a.is_dead(dot) || b.is_dead(dot);
        assert!(!dead_before || join.is_dead(dot), "a dead dot stays dead");
        if join.is_dead(dot) && !dead_before {
            // A merge may supersede a dot that was alive only if another attempt of its operation was already
            // dead on one side.
            let of = |dot| a.operations().of(dot).or(b.operations().of(dot));
            let operation = of(dot).expect("a dot killed by a merge belongs to an operation");
            let other_died =
                |&other: &Dot| of(other) == Some(operation) && (a.is_dead(other) || b.is_dead(other));
            assert!(issued.iter().any(other_died), "{dot} is dead, but no other attempt of its operation is");
        }
    }
    assert_is_canonical(&join);
}

/// Associativity holds as long as no marks have been dropped.
fn assert_is_associative(a: &Record, b: &Record, c: &Record) {
    assert_eq!(a.merged(b).merged(c), a.merged(&b.merged(c)), "associativity");
}

/// Checks all laws for the records of a run, or for an evenly spaced sample if the run is long.
fn assert_laws(world: &Run, within_window: bool) {
    const MOST: usize = 10;
    let records = world.snapshots();
    let chosen: Vec<&Record> = records.iter().step_by(records.len().div_ceil(MOST)).collect();
    for a in &chosen {
        assert_is_canonical(a);
        for b in &chosen {
            assert_pair_laws(a, b, world.issued());
            for c in &chosen {
                if within_window {
                    assert_is_associative(a, b, c);
                } else {
                    assert_nearly_associative(a, b, c);
                }
            }
        }
    }
}

/// Once marks have been dropped, the merge order may affect whether a retry is superseded, but nothing else.
fn assert_nearly_associative(a: &Record, b: &Record, c: &Record) {
    let (left, right) = (a.merged(b).merged(c), a.merged(&b.merged(c)));
    assert_eq!(left.context(), right.context());
    assert_eq!(left.operations(), right.operations());
    assert_eq!(left.merged(&right), right.merged(&left));
    let plainly_dead = |dot| [a, b, c].iter().any(|record| record.is_dead(dot));
    for sibling in left.siblings().iter().chain(right.siblings()) {
        assert!(!plainly_dead(sibling.dot), "a dead dot stays dead in every merge order");
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn the_laws_hold_for_every_run_of_up_to_six_events() {
    // Two replicas coordinate and the third only merges. One client reads and writes; the others write
    // blindly.
    let mut alphabet = reads_and_merges();
    for replica in 0..2 {
        alphabet.push(Step::Blind { replica });
        alphabet.push(Step::Write { client: 0, replica });
        alphabet.push(Step::Retry { back: 0, replica, base: None });
    }
    let runs = check_all_runs(&alphabet, Run::new(), 6);
    assert!(runs > 50_000, "only {runs} different runs: the scope has become too small");
}

#[test]
#[ignore = "runs in .ci/full"]
fn the_laws_hold_for_every_run_of_up_to_five_events_with_counters() {
    let mut alphabet = reads_and_merges();
    for replica in 0..2 {
        alphabet.push(Step::Add { replica });
        alphabet.push(Step::Write { client: 0, replica });
    }
    alphabet.push(Step::Restart { replica: 0 });
    let runs = check_all_runs(&alphabet, Run::with_numbers(), 5);
    assert!(runs > 5_000, "only {runs} different runs: the scope has become too small");
}

fn reads_and_merges() -> Vec<Step> {
    let mut steps = Vec::new();
    for a in 0..3 {
        steps.push(Step::Read { client: 0, replicas: [a, a] });
        steps.extend((0..3).filter(|b| *b != a).map(|b| Step::Merge { from: a, to: b }));
    }
    steps
}

/// Checks the laws for every record of every run built from these steps. Returns the number of distinct runs.
fn check_all_runs(alphabet: &[Step], start: Run, events: usize) -> usize {
    let mut frontier = vec![start];
    let mut known = BTreeSet::new();
    for _ in 0..events {
        let mut next = Vec::new();
        for world in &frontier {
            for &step in alphabet {
                let mut after = world.clone();
                after.step(step);
                if !known.insert(after.fingerprint()) {
                    continue;
                }
                // All but the newest record were compared with each other one step earlier.
                let records = after.snapshots();
                if let Some(newest) = records.last().filter(|_| records.len() > world.snapshots().len()) {
                    assert_is_canonical(newest);
                    for a in records {
                        assert_pair_laws(a, newest, after.issued());
                        for b in records {
                            assert_is_associative(a, b, newest);
                            assert_is_associative(a, newest, b);
                            assert_is_associative(newest, a, b);
                        }
                    }
                }
                next.push(after);
            }
        }
        frontier = next;
    }
    known.len()
}

fn step() -> impl Strategy<Value = Step> {
    let (replica, client) = (0..REPLICAS, 0..CLIENTS);
    prop_oneof![
        2 => (client.clone(), replica.clone(), replica.clone())
            .prop_map(|(client, a, b)| Step::Read { client, replicas: [a, b] }),
        3 => (client, replica.clone()).prop_map(|(client, replica)| Step::Write { client, replica }),
        1 => replica.clone().prop_map(|replica| Step::Blind { replica }),
        3 => (0..4_usize, replica.clone(), proptest::option::of(replica.clone()))
            .prop_map(|(back, replica, base)| Step::Retry { back, replica, base }),
        4 => (replica.clone(), replica.clone()).prop_map(|(from, to)| Step::Merge { from, to }),
        1 => replica.prop_map(|replica| Step::Restart { replica }),
    ]
}

fn step_of_counters() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => step(),
        1 => (0..REPLICAS).prop_map(|replica| Step::Add { replica }),
    ]
}

proptest! {
    #![proptest_config(crate::rng::seeded_cases(96))]

    #[test]
    fn the_laws_hold_for_random_runs(steps in proptest::collection::vec(step(), 1..60)) {
        let mut world = Run::new();
        steps.iter().for_each(|step| world.step(*step));
        assert_laws(&world, true);
    }

    #[test]
    fn the_laws_hold_for_random_runs_with_counters(steps in proptest::collection::vec(step_of_counters(), 1..60)) {
        let mut world = Run::with_numbers();
        steps.iter().for_each(|step| world.step(*step));
        assert_laws(&world, true);
    }

    #[test]
    #[ignore = "runs in .ci/full"]
    fn only_associativity_may_fail_beyond_the_window(steps in proptest::collection::vec(step(), 40..120)) {
        // At four-second intervals, sixteen operations fill the window.
        let mut world = Run::with_interval(4_000);
        steps.iter().for_each(|step| world.step(*step));
        assert_laws(&world, false);

        // Replicas converge if they keep exchanging records until nothing changes.
        let mut records: Vec<Record> = (0..REPLICAS).map(|replica| world.record(replica).clone()).collect();
        let mut changed = true;
        while changed {
            changed = false;
            for from in 0..REPLICAS {
                for to in 0..REPLICAS {
                    let shipped = records[from].clone();
                    changed |= records[to].merge(&shipped);
                }
            }
        }
        prop_assert!(records.iter().all(|record| *record == records[0]));
    }
}

/// A counterexample to associativity beyond the window of remembered operations.
#[test]
fn merge_order_can_decide_whether_a_retry_survives_beyond_the_window() {
    // Operation 0 goes to the first replica and is retried at the second, where a client reads and overwrites it.
    let mut world = Run::new();
    world.step(Step::Blind { replica: 0 });
    world.step(Step::Retry { back: 0, replica: 1, base: None });
    world.step(Step::Read { client: 0, replicas: [1, 1] });
    world.step(Step::Write { client: 0, replica: 1 });
    let (first_attempt, overwritten) = (world.record(0).clone(), world.record(1).clone());
    // Meanwhile a third replica accepts enough writes from other clients to push those operations out of the
    // window.
    let mut busy = Run::with_interval(2);
    for _ in 0..3 + OPERATIONS_MAX {
        busy.step(Step::Read { client: 0, replicas: [2, 2] });
        busy.step(Step::Write { client: 0, replica: 2 });
    }
    let busy = busy.record(2);

    let buried = first_attempt.merged(&overwritten).merged(busy);
    let surfaced = first_attempt.merged(&busy.merged(&overwritten));
    let dot = first_attempt.siblings()[0].dot;
    assert!(buried.is_dead(dot), "the attempts were merged before they left the window");
    assert!(!surfaced.is_dead(dot), "the attempts left the window before they were merged");
    assert_ne!(buried, surfaced);
    // The two records have equal contexts and marks, but only one has superseded the dot. Merging them
    // supersedes it on both sides.
    assert!(buried.includes(&surfaced) && !surfaced.includes(&buried));
    assert_eq!(buried.merged(&surfaced), buried);
    assert_eq!(surfaced.merged(&buried), buried);
}
