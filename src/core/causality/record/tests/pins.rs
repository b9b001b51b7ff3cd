//! Tests for pins, including an exhaustive search of what can happen to a stranded attempt.

use std::collections::BTreeSet;

use super::*;
use crate::causality::Compact;
use crate::id::GcEpoch;
use crate::planted::{self, Planted};

/// When the operations start that push the write under test out of the window.
const MUCH_LATER: u64 = 1_000_000;

fn retry(number: u64, put: Put) -> Put {
    Put { pin: Pin::Required, ..attempt_of(number, put) }
}

fn released(record: &Record, certified: RecordHash) -> Record {
    let (writing, marks_before) = Default::default();
    let round = Compact { certified, epoch: GcEpoch(1), writing, marks_before };
    match Record::apply(&Change::Compact(round), Some(record)) {
        // The storage engine makes this check.
        Applied::Changed { record: released, .. } if record.has_certified_pins(certified) => released,
        _ => record.clone(),
    }
}

/// A record whose only value has replaced this many pinned writes.
fn with_pins(count: usize) -> Record {
    (1..=count as u64)
        .fold(absent(), |record, at| after(&record, retry(at, put(&[dot_a(at - 1)], dot_a(at), "tea"))))
}

#[test]
fn a_full_record_refuses_retries_but_neither_first_attempts_nor_merges() {
    let full = with_pins(PINS_MAX);
    let next = || attempt_of(2_000, put(&[], dot_b(1), "milk"));
    assert_eq!(apply(&full, Put { pin: Pin::Required, ..next() }), Applied::Refused(Refusal::TooManyPins));
    for pin in [Pin::No, Pin::IfOvertaken, Pin::IfRoom] {
        assert_eq!(after(&full, Put { pin, ..next() }).pins(), PINS_MAX);
    }
    assert_eq!(full.merged(&after(&absent(), retry(2_000, next()))).pins(), PINS_MAX + 1);
}

#[test]
fn first_attempt_pins_only_behind_a_much_later_operation() {
    let record = after(&absent(), attempt_of(MUCH_LATER, put(&[], dot_a(1), "tea")));
    let first = |started| Put { pin: Pin::IfOvertaken, ..attempt_of(started, put(&[], dot_b(1), "milk")) };
    assert_eq!([1_000, 3_000].map(|behind| after(&record, first(MUCH_LATER - behind)).pins()), [0, 1]);
}

#[test]
fn pins_of_a_busy_key_are_released_and_do_not_return() {
    let before = with_pins(10);
    let certified = before.release_certificate(WallTime(8)).unwrap();
    let busy = after(&before, retry(11, put(&[dot_a(10)], dot_a(11), "milk")));
    let after_release = released(&busy, certified);
    assert_eq!((after_release.pins(), after_release.values()), (4, busy.values()));
    assert_eq!(after_release.merged(&before), after_release);
    assert!(!with_pins(6).has_certified_pins(certified), "a replica that lacks a pin does not agree");
}

#[test]
fn an_increment_drops_the_mark_of_the_old_deletion_that_it_replaces() {
    let deleted = after(&absent(), attempt_of(1, delete(&[], dot_a(1))));
    let deleted = after(&deleted, attempt_of(MUCH_LATER, delete(&[], dot_b(1))));
    let counter = after(&deleted, Put { kind: PutKind::Increment(1), base: None, ..put(&[], dot_a(2), "") });
    assert!(!deleted.parts.retained.is_empty());
    assert_eq!(codec::decode::<Record>(&codec::encode(&counter)).unwrap(), counter);
}

#[test]
fn operations_from_the_future_fill_at_most_half_of_the_window() {
    let at_1s = |at, started| Put {
        now: Some(WallTime(1_000)),
        ..attempt_of(started + at, put(&[dot_a(at - 1)], dot_a(at), "tea"))
    };
    let half = OPERATIONS_MAX as u64 / 2;
    let record = (1..=half).fold(absent(), |record, at| after(&record, at_1s(at, 9_000)));
    assert_eq!(apply(&record, at_1s(half + 1, 9_000)), Applied::Refused(Refusal::TooEarly));
    assert_eq!(after(&record, at_1s(half + 1, 900)).values(), ["tea"]);
}

/// Three replicas of a key. The first attempt of a write is on A, and B coordinates its retry.
#[derive(Clone, Default)]
struct State {
    replicas: [Record; 3],
    /// The record that the retry has written.
    retried: Option<Record>,
    is_acknowledged: bool,
    has_deleted: bool,
    /// The pins that a GC round has agreed to release. Each replica releases them when the round's commit reaches it.
    certified: Option<RecordHash>,
}

const MAJORITIES: [[usize; 2]; 3] = [[0, 1], [0, 2], [1, 2]];

impl State {
    fn read(&self, [one, other]: [usize; 2]) -> Record {
        self.replicas[one].merged(&self.replicas[other])
    }

    fn is_on_a_majority(&self, holds: impl Fn(&Record) -> bool) -> bool {
        self.replicas.iter().filter(|record| holds(record)).count() >= 2
    }

    fn with(&self, replica: usize, record: Record) -> State {
        let mut next = self.clone();
        next.replicas[replica] = record;
        next
    }

    /// `agreeing` is the number of replicas that must hold a pin before it is released.
    fn successors(&self, later_write: &Record, agreeing: usize) -> Vec<State> {
        let mut next = Vec::new();
        for (at, record) in self.replicas.iter().enumerate() {
            next.extend(
                self.replicas.iter().chain([later_write]).map(|other| self.with(at, record.merged(other))),
            );
            next.extend(self.certified.map(|certified| self.with(at, released(record, certified))));
            let certified = record.release_certificate(WallTime(MUCH_LATER)).filter(|certified| {
                self.replicas.iter().filter(|other| other.has_certified_pins(*certified)).count() >= agreeing
            });
            next.extend(certified.map(|_| State { certified, ..self.clone() }));
        }
        if self
            .retried
            .as_ref()
            .is_some_and(|retried| self.is_on_a_majority(|record| record.includes(retried)))
        {
            next.push(State { is_acknowledged: true, ..self.clone() });
        }
        for majority in MAJORITIES {
            let base = self.read(majority);
            // Coordinators refuse a retry that is as old as this one would be after the later write.
            if self.retried.is_none() && majority.contains(&1) && !base.includes(later_write) {
                let retry = Put { base: Some(base.clone()), ..retry(1, put(&[], dot_b(1), "tea")) };
                if let Applied::Changed { record, .. } | Applied::Adopted { record, .. } =
                    apply(&self.replicas[1], retry)
                {
                    next.push(State { retried: Some(record.clone()), ..self.with(1, record) });
                }
            }
            for at in (0..3).filter(|_| self.is_acknowledged && !self.has_deleted) {
                // The context covers only the write, as it does if the client removes one field of a map.
                let dots = Vec::from_iter(
                    [dot_a(1), dot_b(1)].into_iter().filter(|dot| base.context().covers(*dot)),
                );
                let record = after(&self.replicas[at], attempt_of(2, delete(&dots, dot_c(1))));
                next.push(State { has_deleted: true, ..self.with(at, record) });
            }
        }
        next
    }
}

/// A record whose pins belong to other writes, all of which are deleted.
fn with_other_pins(count: usize) -> Record {
    let dot = |at| Dot { actor: Actor(5), at: Timestamp(at) };
    let pin = |record, at| {
        after(
            &record,
            Put {
                operation: OperationId { started: WallTime(0), nonce: at },
                ..retry(0, delete(&[dot(at - 1)], dot(at)))
            },
        )
    };
    (1..=count as u64).fold(absent(), pin)
}

/// Whether any order of merges, later writes and releases brings the value back after a majority has deleted it. The
/// replicas begin with this many pins of other writes. A first attempt must succeed in every state.
fn can_return(agreeing: usize, other_pins: [usize; 3]) -> bool {
    let first_attempt = |number, actor, value| {
        attempt_of(number, put(&[], Dot { actor: Actor(actor), at: Timestamp(1) }, value))
    };
    let later_write = after(&absent(), first_attempt(MUCH_LATER, 4, "milk"));
    let start = State { replicas: other_pins.map(with_other_pins), ..State::default() };
    let mut open = vec![start.with(0, after(&start.replicas[0], attempt_of(1, put(&[], dot_a(1), "tea"))))];
    let mut visited = BTreeSet::new();
    while let Some(state) = open.pop() {
        let shows_it = |majority| state.read(majority).values().contains(&"tea".into());
        if state.is_on_a_majority(|record| record.context().covers(dot_c(1)))
            && MAJORITIES.into_iter().any(shows_it)
        {
            return true;
        }
        for record in &state.replicas {
            assert!(after(record, first_attempt(MUCH_LATER + 1, 6, "bread")).pins() <= PINS_MAX + 1);
        }
        let mut is_new = |state: &State| {
            let hashes = state.replicas.each_ref().map(|record| record.hash(b"k"));
            let retried =
                state.retried.as_ref().filter(|_| !state.is_acknowledged).map(|record| record.hash(b"k"));
            visited.insert((hashes, retried, state.is_acknowledged, state.has_deleted, state.certified))
        };
        open.extend(state.successors(&later_write, agreeing).into_iter().filter(|state| is_new(state)));
    }
    false
}

#[test]
fn a_stranded_attempt_never_returns() {
    assert!(!can_return(3, [0; 3]));
}

/// The retry fits only if its read misses the replica that is full. Merges then exceed the cap.
#[test]
#[ignore = "runs in .ci/full"]
fn a_stranded_attempt_never_returns_at_the_cap() {
    assert!(!can_return(3, [PINS_MAX - 1, PINS_MAX - 1, PINS_MAX]));
}

#[test]
fn a_stranded_attempt_can_return_if_any_rule_is_left_out() {
    assert!(can_return(2, [0; 3]), "a majority must not release a pin");
    for bug in [Planted::RetriesUnpinned, Planted::LiveMarksEvicted] {
        let _guard = planted::plant(Some(bug));
        assert!(can_return(3, [0; 3]), "{bug:?}");
    }
}
