//! Example-based tests for registers, and their merge laws.

use super::*;
use crate::causality::{Compact, Session};
use crate::codec;
use crate::consensus::Ballot;
use crate::id::GcEpoch;
use crate::rng::Rng;

pub(super) const NOW: WallTime = WallTime(1_000);

pub(super) fn ballot(round: u64) -> Ballot {
    Ballot { round, actor: Actor(round % 3) }
}

pub(super) fn write(condition: Condition, value: &str, number: u64) -> ConditionalWrite {
    let value = Some(Bytes::copy_from_slice(value.as_bytes()));
    let (guard, operation) = (Guard::Condition(condition), operation(number));
    ConditionalWrite {
        is_lease: false,
        is_keyed: false,
        guard,
        value,
        expires: None,
        operation,
        is_repetition: false,
    }
}

/// Runs one ballot against a majority that holds `record`.
pub(super) fn decide(record: &Record, round: u64, write: &ConditionalWrite) -> (Record, Decision) {
    let promised = record.merged(&Record::promise(ballot(round), GcEpoch::default()));
    let (state, decision) = promised.next_state(ballot(round), Some(&write.clone().into()), NOW);
    (promised.merged(&state), decision.unwrap())
}

fn is_done(decision: Decision) -> bool {
    matches!(decision, Decision::Done(_))
}

#[test]
fn fast_accept_is_stored_only_if_both_phases_would_propose_the_same_state() {
    let plain = after(&absent(), put(&[], dot_a(5), "plain"));
    let (older, _) = decide(&Record::default(), 7, &write(Condition::Absent, "older", 1));
    let (newer, _) = decide(&older, 8, &write(Condition::Value("older".into()), "newer", 2));
    let promise = |round| Record::promise(ballot(round), GcEpoch::default());
    let preempted = older.merged(&promise(10));
    let records = [Record::default(), plain, older, newer, preempted];
    let next = |record: &Record| decide(record, 9, &write(Condition::Absent, "next", 3)).0;
    let votes = records[..4].iter().map(|own| {
        let kind = MergeKind::FastAccept { base: own.accepted() };
        let change = Change::Merge { record: next(own), own: Actor(99), age: RecordAge::default(), kind };
        assert_eq!(Record::apply(&change, Some(&next(own))), Applied::Unchanged { record: next(own) });
        records.each_ref().map(|other| {
            let stored = Record::apply(&change, Some(other)).into_record();
            assert!(stored.as_ref().is_err() || stored == Ok(next(&own.merged(other))));
            u8::from(stored.is_ok())
        })
    });
    assert_eq!(Vec::from_iter(votes), [[1, 0, 0, 0, 0], [1, 0, 0, 0, 0], [1, 1, 1, 0, 0], [1, 1, 1, 1, 0]]);
}

#[test]
fn plain_value_is_the_first_state_and_later_plain_values_are_dropped() {
    let plain = after(&absent(), put(&[], dot_a(5), "old"));
    let (register, decision) = decide(&plain, 7, &write(Condition::Value("old".into()), "new", 1));
    assert!(is_done(decision) && register.is_settled());
    assert_eq!(register.values(), ["new"]);
    assert!(register.shown_at(NOW).is_plain());
    let late = after(&plain, put(&[], dot_b(9), "late"));
    assert_eq!(register.merged(&late), register);
    assert_eq!(late.merged(&register), register);
    assert_eq!(apply(&register, put(&[], dot_b(9), "late")), Applied::Refused(Refusal::Register));
}

#[test]
fn conditions_are_evaluated_against_client_visible_values() {
    let (first, _) = decide(&absent(), 7, &write(Condition::Absent, "a", 1));
    for (condition, holds) in [
        (Condition::Absent, false),
        (Condition::Value("a".into()), true),
        (Condition::Value("b".into()), false),
        (Condition::Version(7), true),
        (Condition::Version(6), false),
    ] {
        let (next, decision) = decide(&first, 8, &write(condition.clone(), "b", 2));
        assert_eq!(is_done(decision), holds, "{condition:?}");
        assert_eq!(next.values(), [if holds { "b" } else { "a" }]);
    }
    let expiring = ConditionalWrite { expires: Some(NOW), ..write(Condition::Absent, "a", 1) };
    let (gone, _) = decide(&absent(), 7, &expiring);
    assert!(is_done(decide(&gone, 8, &write(Condition::Absent, "b", 2)).1));
}

#[test]
fn version_of_any_attempt_of_a_plain_write_matches() {
    let first = after(&absent(), put(&[], dot_a(5), "old"));
    let both = first.merged(&after(&absent(), put(&[], dot_b(6), "old")));
    for (version, holds) in [(4, false), (5, true), (6, true)] {
        let (_, decision) = decide(&both, 7, &write(Condition::Version(version), "new", 1));
        assert_eq!(is_done(decision), holds, "{version}");
    }
}

#[test]
fn version_does_not_match_if_there_is_a_concurrent_value() {
    let unseen = after(&absent(), put(&[], dot_a(5), "unseen"));
    let both = unseen.merged(&after(&absent(), put(&[], dot_b(6), "seen")));
    let (register, decision) = decide(&both, 7, &write(Condition::Version(6), "new", 1));
    assert_eq!(decision, Decision::Refused);
    assert_eq!(register.values(), ["unseen", "seen"]);
}

#[test]
fn version_of_a_deleted_value_does_not_match_another_with_the_same_timestamp() {
    let seen = after(&absent(), put(&[], dot_a(5), "seen"));
    let deleted = after(&seen, delete(&[dot_a(5)], dot_a(6)));
    let record = deleted.merged(&after(&absent(), put(&[], dot_b(5), "unseen")));
    let (register, decision) = decide(&record, 7, &write(Condition::Version(5), "new", 1));
    assert_eq!((decision, register.values()), (Decision::Refused, vec!["unseen".into()]));
    assert!(is_done(decide(&register, 8, &write(Condition::Version(7), "new", 2)).1));
}

/// The number 10, put with this expiry, and a concurrent increment of 1.
fn counter(expires: Option<WallTime>) -> Record {
    let number = after(
        &absent(),
        Put { kind: PutKind::Value { value: "10".into(), expires }, ..put(&[], dot_a(5), "10") },
    );
    number.merged(&after(&absent(), Put { kind: PutKind::Increment(1), ..put(&[], dot_b(6), "") }))
}

#[test]
fn increment_that_races_with_the_first_ballot_changes_the_version() {
    let (register, decision) = decide(&counter(None), 7, &write(Condition::Version(5), "new", 1));
    assert_eq!(decision, Decision::Refused);
    assert_eq!(register.values(), ["11"]);
    assert!(!is_done(decide(&register, 8, &write(Condition::Version(5), "new", 2)).1));
    assert!(is_done(decide(&register, 8, &write(Condition::Version(7), "new", 2)).1));
}

#[test]
fn increments_outlive_an_expiring_number_in_a_register() {
    let (register, _) = decide(&counter(Some(WallTime(2_000))), 7, &write(Condition::Absent, "new", 1));
    assert_eq!(register.shown_at(NOW).values(), ["11", "1"]);
    assert_eq!(register.shown_at(WallTime(2_000)).values(), ["1"]);
    assert_eq!(codec::decode::<Record>(&codec::encode(&register)).unwrap(), register);
}

#[test]
fn retries_get_the_first_decision() {
    let first = write(Condition::Absent, "a", 1);
    let retry = ConditionalWrite { is_repetition: true, ..first.clone() };
    let (register, done) = decide(&absent(), 7, &first);
    assert_eq!(decide(&register, 8, &retry).1, done);
    let refused = ConditionalWrite { is_repetition: true, ..write(Condition::Absent, "b", 2) };
    let (register, decision) = decide(&register, 9, &refused);
    assert_eq!(decision, Decision::Refused);
    let delete = ConditionalWrite { value: None, ..write(Condition::Version(7), "", 3) };
    let (register, decision) = decide(&register, 10, &delete);
    assert!(is_done(decision) && register.is_tombstone());
    let earlier_attempt = ConditionalWrite { is_repetition: false, ..refused };
    assert_eq!(
        decide(&register, 11, &earlier_attempt).1,
        Decision::Refused,
        "the first decision stands, although the key is absent now"
    );
    let mut busy = register;
    for number in 0..OPERATIONS_MAX as u64 {
        busy = decide(&busy, 20 + 2 * number, &write(Condition::Absent, "c", 100 + number)).0;
        let delete = write(Condition::Value("c".into()), "", 500 + number);
        busy = decide(&busy, 21 + 2 * number, &ConditionalWrite { value: None, ..delete }).0;
    }
    assert_eq!(decide(&busy, 999, &retry).1, Decision::Forgotten);
    assert_eq!(decide(&busy, 999, &first).1, Decision::Forgotten, "it may be a late copy");
}

#[test]
fn garbage_collected_register_accepts_plain_values_again() {
    let (register, _) = decide(&absent(), 7, &write(Condition::Absent, "a", 1));
    let delete = ConditionalWrite { value: None, ..write(Condition::Version(7), "", 2) };
    let (deleted, _) = decide(&register, 8, &delete);
    assert_eq!(deleted.gone_from(), Some(WallTime::default()));
    let round = Compact {
        certified: deleted.hash(b"k"),
        epoch: GcEpoch(1),
        writing: Vec::new(),
        marks_before: WallTime::default(),
    };
    let Applied::Changed { record: closed, .. } = Record::apply(&Change::Compact(round), Some(&deleted))
    else {
        panic!("expected the GC round to change the record")
    };
    assert!(!closed.is_register() && closed.gone_from().is_some(), "the next round removes it");
    let plain = after(&closed, put(&[], dot_a(9), "plain"));
    // A replica that missed the end of the round still has the deletion.
    for merged in [plain.merged(&deleted), deleted.merged(&plain), plain.merged(&register)] {
        assert_eq!(merged, plain);
    }
    let (again, decision) = decide(&plain, 10, &write(Condition::Value("plain".into()), "b", 3));
    assert!(is_done(decision) && again.is_register());
    assert_eq!(again.merged(&deleted), again);
}

/// Generates the records of voters that receive promises, states and each other's records in random order.
fn records(seed: u64) -> Vec<Record> {
    let mut rng = Rng::from_number(seed);
    let mut voters = [absent(), absent(), absent()];
    let mut known = vec![absent()];
    for round in 1..14 {
        let at = rng.index(voters.len());
        let record = match rng.below(4) {
            0 => after(&absent(), put(&[], dot_a(round), "plain")),
            1 => Record::promise(ballot(round), GcEpoch(rng.below(2))),
            2 => decide(&voters[at], round, &write(Condition::Absent, "state", round)).0,
            _ => voters[rng.index(3)].clone(),
        };
        voters[at].merge(&record);
        known.extend([record, voters[at].clone()]);
    }
    known
}

/// Checks the merge laws on a sample of these records. `has_law` says which triples must merge associatively.
pub(super) fn assert_are_joins(records: &[Record], has_law: impl Fn([&Record; 3]) -> bool) {
    for a in records {
        let bytes = codec::encode(a);
        assert_eq!(a.encoded_len(), bytes.len() as u64);
        assert_eq!(&codec::decode::<Record>(&bytes).unwrap(), a);
        for b in records.iter().step_by(records.len().div_ceil(9)) {
            let join = a.merged(b);
            assert_eq!(join, b.merged(a), "commutativity");
            assert_eq!(a.clone().merge(b), join != *a, "merge reports whether it changed anything");
            assert_eq!(a.includes(b), join == *a);
            assert_eq!(join.merged(b), join, "absorption");
            assert!(join.promised() >= a.promised() && join.accepted().max(join.closed()) >= a.accepted());
            for c in records.iter().step_by(records.len().div_ceil(6)).filter(|c| has_law([a, b, c])) {
                assert_eq!(join.merged(c), a.merged(&b.merged(c)), "associativity");
            }
        }
    }
}

#[test]
fn merges_of_registers_are_joins() {
    (0..40).for_each(|seed| assert_are_joins(&records(seed), |_| true));
}

/// An unconditional step of an atomic update.
fn overwrite(session: &mut Session, rng: &mut Rng, at: u64) -> ConditionalWrite {
    let (guard, operation) = (Guard::Atomic(Expected::Anything), session.next_operation(WallTime(at), rng));
    ConditionalWrite { guard, operation, ..write(Condition::Absent, "a", 0) }
}

#[test]
fn session_keeps_one_mark_however_often_others_write() {
    let (mut alice, mut bob, mut rng) = (Session::default(), Session::default(), Rng::from_number(1));
    let first = overwrite(&mut alice, &mut rng, 1);
    let (mut record, decision) = decide(&Record::default(), 1, &first);
    for round in 2..500 {
        record = decide(&record, round, &overwrite(&mut bob, &mut rng, round)).0;
    }
    assert_eq!(record.operations().len(), 2);
    assert_eq!(decide(&record, 500, &first).1, decision, "a retry gets the original result");
    let (record, _) = decide(&record, 501, &overwrite(&mut alice, &mut rng, 501));
    assert_eq!(decide(&record, 502, &first).1, Decision::Forgotten, "a late attempt is fenced off");
}

#[test]
fn evicted_session_is_never_applied_again() {
    let mut rng = Rng::from_number(1);
    let first = overwrite(&mut Session::default(), &mut rng, 1);
    let mut record = decide(&Record::default(), 1, &first).0;
    let mut others: Vec<Session> = std::iter::repeat_with(Session::default).take(64).collect();
    for round in 2..200 {
        record = decide(&record, round, &overwrite(&mut others[round as usize % 64], &mut rng, round)).0;
    }
    assert_eq!(decide(&record, 200, &first).1, Decision::Forgotten);
}

#[test]
fn revision_changes_with_writes_and_expiry_but_not_with_ballots() {
    let plain = after(&absent(), put(&[], dot_a(5), "old"));
    let guard = Guard::Atomic(Expected::Revision(plain.revision_at(NOW)));
    let confirmed = plain.next_state(ballot(6), None, NOW).0;
    let update = ConditionalWrite {
        guard,
        expires: Some(WallTime(2_000)),
        ..overwrite(&mut Session::default(), &mut Rng::from_number(1), NOW.0)
    };
    let (updated, decision) = decide(&confirmed, 7, &update);
    assert!(is_done(decision));
    assert_ne!(updated.revision_at(NOW), plain.revision_at(NOW));
    assert_ne!(updated.revision_at(NOW), updated.revision_at(WallTime(2_000)));
}

#[test]
fn late_increments_count_once_until_the_value_is_overwritten() {
    let add = |record: &Record, at, by| {
        after(record, Put { kind: PutKind::Increment(by), base: None, ..put(&[], dot_a(at), "") })
    };
    let settled = |record: &Record, round| record.merged(&record.next_state(ballot(round), None, NOW).0);
    let counter = add(&absent(), 1, 2);
    let (register, _) = decide(&counter, 7, &write(Condition::Value("2".into()), "3", 1));
    let cut_off = add(&counter, 2, 20);
    let met = register.merged(&cut_off);
    assert_eq!(met, cut_off.merged(&register));
    assert!(met.has_late_increments() && !register.has_late_increments());
    let added = settled(&met, 8).merged(&cut_off);
    assert_eq!(settled(&added, 9).shown_at(NOW).values(), ["23"]);
    let (text, _) = decide(&added, 10, &write(Condition::Value("23".into()), "text", 2));
    assert!(!text.merged(&add(&cut_off, 3, 100)).has_late_increments());
}

#[test]
fn delete_discards_late_increments_only_if_it_finds_a_value() {
    let cut_off = after(&absent(), Put { kind: PutKind::Increment(5), base: None, ..put(&[], dot_a(1), "") });
    let keeps_counting = |record: &Record, guard| {
        let delete = ConditionalWrite { guard, value: None, ..write(Condition::Absent, "", 2) };
        let (deleted, decision) = decide(record, 8, &delete);
        assert!(is_done(decision));
        deleted.merged(&cut_off).has_late_increments()
    };
    let register =
        |expires| decide(&absent(), 7, &ConditionalWrite { expires, ..write(Condition::Absent, "10", 1) }).0;
    assert!(keeps_counting(&register(Some(NOW)), Guard::Condition(Condition::Absent)));
    assert!(keeps_counting(&absent(), Guard::Atomic(Expected::Revision(absent().revision_at(NOW)))));
    assert!(!keeps_counting(&register(None), Guard::Condition(Condition::Version(7))));
}

/// Directories up to format 11 hold such registers.
#[test]
fn register_that_never_started_counting_does_not_count_its_sums_twice() {
    let counter = after(&absent(), Put { kind: PutKind::Increment(2), base: None, ..put(&[], dot_a(1), "") });
    let (mut register, _) = decide(&counter, 7, &write(Condition::Value("2".into()), "3", 1));
    std::sync::Arc::make_mut(&mut register.parts).late = None;
    let met = register.merged(&counter);
    assert_eq!(met, counter.merged(&register));
    assert!(!met.has_late_increments());
    assert_eq!(met.merged(&met.next_state(ballot(8), None, NOW).0).shown_at(NOW).values(), ["3"]);
}

#[test]
fn value_is_a_lease_only_if_it_was_written_as_one() {
    let value = lease_value(b"n1", 7);
    let expiring = |condition, number| ConditionalWrite {
        value: Some(value.clone()),
        expires: Some(WallTime(2_000 + number)),
        ..write(condition, "", number)
    };
    let is_lease = |record: &Record| {
        assert_eq!(&codec::decode::<Record>(&codec::encode(record)).unwrap(), record);
        record.is_lease(record.siblings()[0].dot)
    };
    let (lease, _) =
        decide(&absent(), 7, &ConditionalWrite { is_lease: true, ..expiring(Condition::Absent, 1) });
    let (copy, _) = decide(&absent(), 7, &expiring(Condition::Absent, 1));
    assert!(is_lease(&lease) && !is_lease(&copy));

    let new_ttl = expiring(Condition::Version(7), 2);
    assert!(is_lease(&decide(&lease, 8, &new_ttl).0) && !is_lease(&decide(&copy, 8, &new_ttl).0));
    let overwrite = ConditionalWrite { guard: Guard::Atomic(Expected::Anything), ..new_ttl };
    assert!(!is_lease(&decide(&lease, 8, &overwrite).0));

    let kind = PutKind::Value { value, expires: Some(WallTime(2_000)) };
    let plain = after(&absent(), Put { kind, ..put(&[], dot_a(5), "") });
    assert!(!is_lease(&plain) && !is_lease(&plain.next_state(ballot(7), None, NOW).0));
}
