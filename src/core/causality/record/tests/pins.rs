//! Tests for pins, including an exhaustive search of what can happen to a stranded attempt.

use std::collections::BTreeSet;

use super::*;
use crate::causality::Compact;
use crate::id::GcEpoch;
use crate::planted::{self, Planted};

/// When the operations start that push the write under test out of the window.
const MUCH_LATER: u64 = 1_000_000;

/// A retry whose read has pinned it.
fn retry(number: u64, put: Put) -> Put {
    pinned(attempt_of(number, put))
}

fn pinned(put: Put) -> Put {
    let mut base = put.base.clone().unwrap_or_default();
    base.announce(put.operation);
    Put { base: Some(base), ..put }
}

fn announced(record: &Record, number: u64, is_precaution: bool) -> Result<Record, Refusal> {
    let announcement =
        Announcement { operation: operation(number), is_precaution, epoch: GcEpoch::default() };
    Record::apply(&Change::Announce(announcement), Some(record)).into_record()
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
    assert_eq!(announced(&full, 2_000, false), Err(Refusal::TooManyPins));
    assert_eq!(announced(&full, 1, false), Ok(full.clone()), "the operation is already pinned");
    assert_eq!(after(&full, next()).pins(), PINS_MAX);
    assert_eq!(full.merged(&after(&absent(), retry(2_000, next()))).pins(), PINS_MAX + 1);
}

#[test]
fn precautions_fill_only_half_of_the_room() {
    for (before, pins) in [(PINS_MAX / 2 - 1, PINS_MAX / 2), (PINS_MAX / 2, PINS_MAX / 2)] {
        assert_eq!(announced(&with_pins(before), 2_000, true).unwrap().pins(), pins);
    }
}

#[test]
fn an_announcement_pins_the_attempts_that_arrive_later_in_any_order() {
    let intent = announced(&absent(), 1, false).unwrap();
    let [first, second] =
        [dot_a(1), dot_b(1)].map(|dot| after(&absent(), attempt_of(1, put(&[], dot, "tea"))));
    assert!(
        !intent.is_empty()
            && intent.shown_at(WallTime(0)).is_empty()
            && intent.due_time() == Some(WallTime(1))
    );
    assert_eq!(codec::decode::<Record>(&codec::encode(&intent)).unwrap(), intent);
    assert_eq!(
        (intent.pins_missing_from(&first), intent.pins_missing_from(&absent())),
        (vec![operation(1)], vec![])
    );
    let all = intent.merged(&first).merged(&second);
    assert_eq!((all.pins(), &all), (2, &first.merged(&second).merged(&intent)));
    assert!(all.includes(&intent) && all.pins_missing_from(&intent.merged(&first)).is_empty());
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
    has_retried: bool,
    /// The record that a read is writing back, and which replicas have acknowledged it.
    sent: Option<(Record, [bool; 3])>,
    /// The attempts that the read has returned.
    shown: Option<[bool; 2]>,
    has_deleted: bool,
    /// The pins that a GC round has agreed to release. Each replica releases them when the round's commit reaches it.
    certified: Option<RecordHash>,
}

const ATTEMPTS: [Dot; 2] =
    [Dot { actor: Actor(1), at: Timestamp(1) }, Dot { actor: Actor(2), at: Timestamp(1) }];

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

    /// The retry pins its operation on a majority, and then writes to B.
    fn after_retry(&self, majority: [usize; 2]) -> Option<State> {
        let mut next = State { has_retried: true, ..self.clone() };
        for at in majority.into_iter().filter(|_| !planted::is(Planted::RetriesUnpinned)) {
            next.replicas[at] = announced(&self.replicas[at], 1, false).ok()?;
        }
        let retry = Put {
            base: Some(next.read(majority)),
            is_repetition: true,
            ..attempt_of(1, put(&[], dot_b(1), "tea"))
        };
        let record = apply(&next.replicas[1], retry).into_record().ok()?;
        (!self.has_retried).then(|| next.with(1, record))
    }

    fn after_write_back(&self, at: usize) -> Option<State> {
        let (mut sent, mut acks) = self.sent.clone()?;
        let next = self.with(at, self.replicas[at].merged(&sent));
        acks[at] = true;
        for operation in next.replicas[at].pins_missing_from(&sent) {
            sent.announce(operation);
            acks = [false; 3];
        }
        Some(match acks.iter().filter(|ack| **ack).count() {
            2 => State { sent: None, shown: Some(ATTEMPTS.map(|dot| sent.context().covers(dot))), ..next },
            _ => State { sent: Some((sent, acks)), ..next },
        })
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
            // A round releases only the pins of operations that can no longer be retried.
            next.extend(certified.map(|_| State { certified, has_retried: true, ..self.clone() }));
            next.extend(self.after_write_back(at));
        }
        for majority in MAJORITIES {
            let base = self.read(majority);
            next.extend(self.after_retry(majority));
            if self.sent.is_none() && self.shown.is_none() && base.values().contains(&"tea".into()) {
                next.push(State { sent: Some((base.clone(), [false; 3])), ..self.clone() });
            }
            let Some(shown) = self.shown.filter(|_| !self.has_deleted) else { continue };
            // The context covers only the write, as it does if the client removes one field of a map.
            let dots = Vec::from_iter(
                ATTEMPTS.into_iter().zip(shown).filter(|(_, is_shown)| *is_shown).map(|(dot, _)| dot),
            );
            for at in majority {
                // A coordinator reads only if it is behind the context.
                let own = &self.replicas[at];
                let base = if dots.iter().all(|dot| own.context().covers(*dot)) { own } else { &base };
                let record = after(base, attempt_of(2, delete(&dots, dot_c(1))));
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
        let operation = OperationId { started: WallTime(0), nonce: at };
        after(&record, pinned(Put { operation, ..delete(&[dot(at - 1)], dot(at)) }))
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
            let sent = state.sent.as_ref().map(|(record, acks)| (record.hash(b"k"), *acks));
            visited.insert((hashes, state.has_retried, sent, state.shown, state.has_deleted, state.certified))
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
    for bug in [
        Planted::RetriesUnpinned,
        Planted::LiveMarksEvicted,
        Planted::UnpinnedAcknowledged,
        Planted::ForgottenRetriesApplied,
    ] {
        let _guard = planted::plant(Some(bug));
        assert!(can_return(3, [0; 3]), "{bug:?}");
    }
}
