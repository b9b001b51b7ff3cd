//! Example-based tests for records. Three nodes, A, B and C, write the dots `dot_a(1)`, `dot_b(1)` and so on.

use super::*;
use crate::codec;

mod closings;
mod counters;
mod locks;
mod maps;
mod pins;
mod registers;
use crate::causality::{OPERATION_LIFETIME, OPERATIONS_MAX, OperationId};
use crate::config::Limits;
use crate::time::{Timestamp, WallTime};

fn dot_a(at: u64) -> Dot {
    Dot { actor: Actor(1), at: Timestamp(at) }
}

fn dot_b(at: u64) -> Dot {
    Dot { actor: Actor(2), at: Timestamp(at) }
}

fn dot_c(at: u64) -> Dot {
    Dot { actor: Actor(3), at: Timestamp(at) }
}

fn seen(dots: &[Dot]) -> VersionVector {
    dots.iter().copied().collect()
}

/// Operation `number` starts at millisecond `number`.
fn operation(number: u64) -> OperationId {
    OperationId { started: WallTime(number), nonce: number }
}

/// A put with a unique operation id, from a client that has seen the dots in `context`.
fn put(context: &[Dot], dot: Dot, value: &str) -> Put {
    Put {
        context: seen(context),
        base: Some(Record::default()),
        ..Put::new(
            PutKind::plain(Some(Bytes::copy_from_slice(value.as_bytes()))),
            dot,
            operation(100 * dot.actor.0 + dot.at.0),
        )
    }
}

fn delete(context: &[Dot], dot: Dot) -> Put {
    Put { kind: PutKind::Delete, ..put(context, dot, "") }
}

fn attempt_of(number: u64, put: Put) -> Put {
    Put { operation: operation(number), ..put }
}

fn apply(record: &Record, put: Put) -> Applied {
    Record::apply(&Change::Put(put), Some(record))
}

/// Applies a put that is expected to succeed, and returns the new record.
fn after(record: &Record, put: Put) -> Record {
    match apply(record, put) {
        Applied::Changed { record, amnesia: false } => record,
        other => panic!("unexpected put result: {other:?}"),
    }
}

fn absent() -> Record {
    Record::default()
}

fn dots(record: &Record) -> Vec<Dot> {
    record.siblings().iter().map(|sibling| sibling.dot).collect()
}

#[test]
fn blind_puts_become_siblings() {
    let record = after(&absent(), put(&[], dot_a(1), "tea"));
    let record = after(&record, put(&[], dot_a(2), "coffee"));
    assert_eq!(record.values(), ["tea", "coffee"]);
    assert_eq!(record.context(), &seen(&[dot_a(2)]));
}

#[test]
fn a_context_supersedes_what_its_client_had_seen_and_nothing_else() {
    let record = after(&absent(), put(&[], dot_a(1), "tea"));
    let record = after(&record, put(&[], dot_a(2), "coffee"));
    let record = after(&record, put(&[dot_a(1)], dot_a(3), "milk"));
    assert_eq!(record.values(), ["coffee", "milk"]);
    assert!(record.is_dead(dot_a(1)) && !record.is_dead(dot_a(2)) && !record.is_dead(dot_b(1)));
}

#[test]
fn a_context_supersedes_writes_that_its_coordinator_has_not_merged() {
    let at_a = after(&absent(), put(&[], dot_a(1), "tea"));
    let at_b = after(&absent(), put(&[dot_a(1)], dot_b(1), "coffee"));
    assert_eq!(at_b.merged(&at_a).values(), ["coffee"]);
    assert_eq!(at_a.merged(&at_b), at_b.merged(&at_a));
}

#[test]
fn a_delete_is_a_sibling_without_a_value() {
    let record = after(&absent(), put(&[], dot_a(1), "tea"));
    let deleted = after(&record, delete(&[dot_a(1)], dot_a(2)));
    assert!(deleted.is_tombstone() && deleted.values().is_empty());
    assert!(!absent().is_tombstone() && !record.is_tombstone());

    let beside = after(&deleted, put(&[dot_a(1)], dot_a(3), "coffee"));
    assert_eq!(dots(&beside), [dot_a(2), dot_a(3)]);
    assert!(!beside.is_tombstone());
    assert_eq!(beside.values(), ["coffee"]);
}

#[test]
fn siblings_with_equal_bytes_read_as_one() {
    let record = after(&absent(), put(&[], dot_a(1), "tea"));
    let record = after(&record, put(&[], dot_b(1), "coffee"));
    let record = after(&record, put(&[], dot_c(1), "tea"));
    assert_eq!(dots(&record), [dot_a(1), dot_b(1), dot_c(1)]);
    assert_eq!(record.values(), ["tea", "coffee"]);
}

#[test]
fn a_coordinator_that_knows_the_operation_adopts_its_dot() {
    let record = after(&absent(), attempt_of(7, put(&[], dot_a(1), "tea")));
    let again = apply(&record, attempt_of(7, put(&[], dot_a(2), "tea")));
    assert_eq!(
        again,
        Applied::Adopted { record: record.clone(), dot: dot_a(1), changed: false, amnesia: false }
    );

    // Node B learns of the first attempt only through the retry's majority read.
    let at_b = after(&absent(), put(&[], dot_b(1), "coffee"));
    let retry = Put { base: Some(record.clone()), ..attempt_of(7, put(&[], dot_b(2), "tea")) };
    let merged = at_b.merged(&record);
    assert_eq!(
        apply(&at_b, retry),
        Applied::Adopted { record: merged, dot: dot_a(1), changed: true, amnesia: false }
    );
}

#[test]
fn retry_adopts_an_operation_that_has_been_superseded() {
    let record = after(&absent(), attempt_of(7, put(&[], dot_a(1), "tea")));
    let record = after(&record, put(&[dot_a(1)], dot_a(2), "coffee"));
    let again = apply(&record, attempt_of(7, put(&[], dot_a(3), "tea")));
    assert_eq!(
        again,
        Applied::Adopted { record: record.clone(), dot: dot_a(1), changed: false, amnesia: false }
    );
    assert!(record.is_dead(dot_a(1)));
}

#[test]
fn a_retry_of_an_executed_put_is_adopted_despite_limits() {
    let strict = Limits { siblings_max: 1, record_bytes_max: 1, ..Limits::default() };
    let record = after(&absent(), attempt_of(7, put(&[], dot_a(1), "tea")));
    let record = after(&record, put(&[], dot_a(2), "coffee"));
    let again = Put { limits: strict, ..attempt_of(7, put(&[], dot_a(3), "tea")) };
    assert!(matches!(apply(&record, again), Applied::Adopted { dot, .. } if dot == dot_a(1)));
}

#[test]
fn delayed_retry_through_another_node_stays_superseded() {
    // A's response is lost and A becomes unreachable, so the client retries through B.
    let at_a = after(&absent(), attempt_of(7, put(&[], dot_a(1), "tea")));
    let at_b = after(&absent(), attempt_of(7, put(&[], dot_b(1), "tea")));
    // One client reads B's value and overwrites it; another one reads it and deletes.
    for overwritten in
        [after(&at_b, put(&[dot_b(1)], dot_b(2), "coffee")), after(&at_b, delete(&[dot_b(1)], dot_b(2)))]
    {
        let healed = overwritten.merged(&at_a);
        assert_eq!(dots(&healed), [dot_b(2)]);
        assert!(healed.is_dead(dot_a(1)));
        assert_eq!(at_a.merged(&overwritten), healed);
    }
}

#[test]
fn a_context_that_covers_one_attempt_covers_them_all() {
    let at_a = after(&absent(), attempt_of(7, put(&[], dot_a(1), "tea")));
    let at_b = after(&absent(), attempt_of(7, put(&[], dot_b(1), "tea")));
    let both = at_a.merged(&at_b);
    assert_eq!(both.values(), ["tea"]);
    assert_eq!(dots(&both), [dot_a(1), dot_b(1)]);
    let record = after(&both, put(&[dot_b(1)], dot_c(1), "coffee"));
    assert_eq!(dots(&record), [dot_c(1)]);
}

#[test]
fn put_over_a_limit_is_refused_and_changes_nothing() {
    let two = after(&after(&absent(), put(&[], dot_a(1), "tea")), put(&[], dot_b(1), "coffee"));
    let refused = |limits| {
        let applied = apply(&two, Put { limits, ..put(&[], dot_c(1), "milk") });
        let Applied::Refused(refusal) = applied else { panic!("not refused: {applied:?}") };
        refusal
    };
    let all = Limits::default();
    assert_eq!(refused(Limits { siblings_max: 2, ..all }), Refusal::TooManySiblings(2));
    assert_eq!(refused(Limits { context_entries_max: 2, ..all }), Refusal::ContextTooLong(3));
    let bytes = after(&two, put(&[], dot_c(1), "milk")).encoded_len();
    assert_eq!(refused(Limits { record_bytes_max: bytes - 1, ..all }), Refusal::RecordTooLarge(bytes));
    // A record exactly at the limits is accepted.
    let exact = Limits { siblings_max: 3, record_bytes_max: bytes, context_entries_max: 3, ..all };
    after(&two, Put { limits: exact, ..put(&[], dot_c(1), "milk") });
    // A put that resolves the siblings is always accepted.
    let tight = Limits { siblings_max: 1, ..all };
    after(&two, Put { limits: tight, ..put(&[dot_a(1), dot_b(1)], dot_a(2), "milk") });
}

#[test]
fn keys_stay_writable_under_the_lowest_allowed_limits() {
    let actors = Limits::CONTEXT_ENTRIES_MAX_FLOOR;
    let loose = Limits { value_bytes_max: 10, context_entries_max: actors, ..Limits::default() };
    let tightest = Limits { record_bytes_max: loose.record_bytes_max_floor(), siblings_max: 1, ..loose };
    assert_eq!(tightest.check(), Ok(()));
    assert!(Limits { record_bytes_max: tightest.record_bytes_max - 1, ..tightest }.check().is_err());
    // The replicas take turns writing with an up-to-date context, making far more writes per minute than a
    // record can remember.
    let write_often = |limits: Limits| {
        (1..=4 * OPERATIONS_MAX as u64).try_fold(absent(), |record, number| {
            let dot = Dot { actor: Actor(number % actors as u64), at: Timestamp(number) };
            let put = Put { limits, operation: operation(number), ..put(&dots(&record), dot, "0123456789") };
            match apply(&record, put) {
                Applied::Changed { record, .. } => Ok(record),
                refused => Err(refused),
            }
        })
    };
    let record = write_often(tightest).unwrap();
    assert_eq!((record.operations().len(), record.context().len()), (OPERATIONS_MAX, actors));
    assert_eq!(record.encoded_len(), tightest.record_bytes_max, "the record is exactly at the limit");
    // A client with an up-to-date context can write even if the limit is too small for a single value.
    assert!(write_often(Limits { record_bytes_max: 2_000, ..tightest }).is_ok());
}

#[test]
fn record_merged_beyond_the_limits_accepts_only_writes_that_resolve_it() {
    let many =
        (1..=5).map(|actor| Dot { actor: Actor(actor), at: Timestamp(1) }).fold(absent(), |record, dot| {
            after(&record, put(&[], dot, "a value with some bytes to give away: an actor and a mark take 48"))
        });
    let tight = Limits { siblings_max: 2, record_bytes_max: 1, context_entries_max: 0, ..Limits::default() };
    let with = |limits, put: Put| apply(&many, Put { limits, ..put });
    assert_eq!(with(tight, put(&[], dot_a(2), "")), Applied::Refused(Refusal::TooManySiblings(5)));
    // Replacing one sibling is refused too. If partitioned replicas each replaced the same sibling, the
    // merged record would have more siblings than before.
    assert_eq!(with(tight, put(&[dot_b(1)], dot_a(2), "")), Applied::Refused(Refusal::TooManySiblings(4)));
    let wider = Limits { siblings_max: 5, ..tight };
    assert!(matches!(
        with(wider, put(&[dot_b(1)], dot_a(2), "")),
        Applied::Refused(Refusal::RecordTooLarge(_))
    ));

    let all = dots(&many);
    let resolved =
        put(&all, dot_a(2), "who has read them all may write one value of any size in their place");
    assert!(matches!(with(tight, resolved), Applied::Changed { record, .. } if record.siblings().len() == 1));
    let stranger = Dot { actor: Actor(9), at: Timestamp(1) };
    assert_eq!(with(tight, put(&all, stranger, "")), Applied::Refused(Refusal::ContextTooLong(6)));
}

#[test]
fn record_with_unknown_writes_by_the_local_actor_reveals_amnesia() {
    let before = after(&absent(), put(&[], dot_a(1), "tea"));
    let lost = after(&before, put(&[dot_a(1)], dot_a(2), "coffee"));
    let detects_amnesia = |record: &Record, own| {
        let change =
            Change::Merge { kind: MergeKind::Plain, record: record.clone(), own, age: RecordAge::default() };
        match Record::apply(&change, Some(&before)) {
            Applied::Changed { amnesia, .. } => amnesia,
            other => panic!("unexpected merge result: {other:?}"),
        }
    };
    assert!(detects_amnesia(&lost, Actor(1)), "Ann has forgotten her second write");
    assert!(!detects_amnesia(&lost, Actor(2)), "Bob can merge the same record normally");
    let change = Change::Merge {
        kind: MergeKind::Plain,
        record: before.clone(),
        own: Actor(1),
        age: RecordAge::default(),
    };
    assert_eq!(Record::apply(&change, Some(&lost)), Applied::Unchanged { record: lost });
}

#[test]
fn put_is_refused_if_its_base_record_reveals_amnesia() {
    let before = after(&absent(), put(&[], dot_a(1), "tea"));
    let lost = after(&before, attempt_of(7, put(&[], dot_a(2), "coffee")));
    let retry = |number| {
        let put = attempt_of(number, put(&[], dot_a(9), "coffee"));
        apply(&before, Put { base: Some(lost.clone()), ..put })
    };
    assert_eq!(retry(8), Applied::Refused(Refusal::Amnesia));
    // An operation that was already applied is adopted without a new dot, and the amnesia is still reported.
    assert_eq!(
        retry(7),
        Applied::Adopted { record: lost.clone(), dot: dot_a(2), changed: true, amnesia: true }
    );
}

#[test]
fn a_put_with_a_used_dot_is_refused() {
    let record = after(&absent(), put(&[], dot_a(5), "tea"));
    for (context, dot) in [(vec![], dot_a(5)), (vec![], dot_a(4)), (vec![dot_a(6)], dot_a(6))] {
        let other = attempt_of(7, put(&context, dot, "coffee"));
        assert_eq!(apply(&record, other), Applied::Refused(Refusal::Amnesia));
    }
    // Repeating the same put is just a retry.
    assert!(matches!(apply(&record, put(&[], dot_a(5), "tea")), Applied::Adopted { changed: false, .. }));
    // A context from before the key was garbage-collected does not indicate amnesia.
    after(&absent(), put(&[dot_a(5)], dot_a(6), "coffee"));
}

#[test]
fn equal_dots_with_different_values_converge() {
    // This must never happen, but if it does, the replicas should still converge.
    let tea = after(&absent(), put(&[], dot_a(1), "tea"));
    let rum = after(&absent(), put(&[], dot_a(1), "rum"));
    let gone = after(&absent(), delete(&[], dot_a(1)));
    for (a, b, winner) in [(&tea, &rum, &tea), (&rum, &gone, &rum), (&gone, &tea, &tea)] {
        assert_eq!(&a.merged(b), winner);
        assert_eq!(&b.merged(a), winner);
        assert_eq!(a.includes(b), a == winner);
        assert_eq!(b.includes(a), b == winner);
    }
}

#[test]
fn an_operation_from_the_future_evicts_the_other_marks() {
    let mut record = after(&absent(), attempt_of(7, put(&[], dot_a(1), "tea")));
    let lifetime = OPERATION_LIFETIME.as_millis() as u64;
    record = after(&record, attempt_of(7 + lifetime, put(&[], dot_a(2), "tea")));
    assert_eq!(record.operations().find(operation(7)), Some(dot_a(1)));
    record = after(&record, attempt_of(8 + lifetime, put(&[], dot_a(3), "tea")));
    assert_eq!(record.operations().find(operation(7)), None);
    // Its sibling is alive, so the mark is kept outside the window.
    let retry = Record::apply(&Change::Put(attempt_of(7, put(&[], dot_a(4), "tea"))), Some(&record));
    assert!(matches!(retry, Applied::Adopted { record: same, .. } if same == record));
}

#[test]
fn merging_marks_beyond_the_window_changes_nothing() {
    let old = after(&absent(), attempt_of(1, put(&[], dot_a(1), "tea")));
    let busy = (2..2 + OPERATIONS_MAX as u64).fold(old.clone(), |record, at| {
        after(&record, attempt_of(at, put(&[dot_a(at - 1)], dot_a(at), "tea")))
    });
    assert_eq!(busy.operations().len(), OPERATIONS_MAX);
    assert!(busy.includes(&old));
    assert!(!busy.clone().merge(&old));
}

#[test]
fn merge_keeps_the_later_gc_epoch() {
    let old = after(&absent(), put(&[], dot_a(1), "tea"));
    let mut new = old.clone();
    Arc::make_mut(&mut new.parts).epoch = GcEpoch(3);
    assert!(!old.includes(&new) && new.includes(&old));
    assert_eq!(old.merged(&new), new);
    assert_eq!(new.merged(&old), new);
}

#[test]
fn non_canonical_bytes_do_not_decode() {
    let sound = after(&after(&absent(), put(&[], dot_a(1), "tea")), put(&[], dot_b(1), "coffee"));
    let decodes = |change: fn(&mut Parts)| {
        let mut parts = Parts::clone(&sound.parts);
        change(&mut parts);
        codec::decode::<Record>(&codec::encode(&parts)).is_ok()
    };
    assert!(decodes(|_| ()));
    assert!(!decodes(|parts| parts.siblings.live.reverse()), "unsorted siblings");
    assert!(!decodes(|parts| parts.siblings.live[0] = parts.siblings.live[1].clone()), "a duplicate dot");
    assert!(
        !decodes(|parts| parts.siblings.context = seen(&[dot_a(1)])),
        "a sibling or mark outside the context"
    );
    assert!(!decodes(|parts| parts.siblings.live[0].dot.at = Timestamp(0)), "a dot with timestamp zero");
}

fn expiring(context: &[Dot], dot: Dot, value: &str, at: u64) -> Put {
    Put {
        kind: PutKind::Value { value: value.to_owned().into(), expires: Some(WallTime(at)) },
        ..put(context, dot, value)
    }
}

#[test]
fn value_is_visible_until_it_expires() {
    let record =
        after(&after(&Record::default(), expiring(&[], dot_a(1), "tea", 900)), put(&[], dot_b(1), "milk"));
    assert_eq!(record.gone_from(), None, "milk never expires");
    assert_eq!(
        (record.expiry_of(&"tea".into(), &record), record.expiry_of(&"milk".into(), &record)),
        (Some(WallTime(900)), None)
    );
    assert_eq!(record.shown_at(WallTime(899)).values(), ["tea", "milk"]);
    assert_eq!(record.shown_at(WallTime(900)).values(), ["milk"]);
    let both = after(&record, expiring(&[dot_b(1)], dot_b(2), "water", 700));
    assert_eq!(both.gone_from(), Some(WallTime(900)));
    assert!(!both.shown_at(WallTime(800)).is_tombstone() && both.shown_at(WallTime(900)).is_tombstone());
    let deleted = after(&both, delete(&[dot_a(1), dot_b(2)], dot_c(1)));
    assert_eq!((deleted.gone_from(), deleted.has_expiry()), (Some(WallTime(0)), false));
}

#[test]
fn expiry_survives_merging_and_encoding() {
    let tea = after(&Record::default(), expiring(&[], dot_a(1), "tea", 900));
    let milk = after(&Record::default(), expiring(&[], dot_b(1), "", 800));
    let merged = tea.merged(&milk);
    assert_eq!(merged, milk.merged(&tea));
    assert!(merged.includes(&tea) && merged.includes(&milk));
    assert_eq!(merged.gone_from(), Some(WallTime(900)));
    let bytes = codec::encode(&merged);
    assert_eq!(bytes.len() as u64, merged.encoded_len());
    assert_eq!(codec::decode::<Record>(&bytes).unwrap(), merged);
    let replaced = after(&merged, put(&[dot_a(1), dot_b(1)], dot_a(2), "stays"));
    assert_eq!((replaced.gone_from(), merged.merged(&replaced)), (None, replaced.clone()));
}

#[test]
fn record_hash_equals_the_hash_of_its_canonical_encoding() {
    // xxh3 switches algorithms at 240 bytes, and has a 256-byte buffer.
    for length in (0..300).chain([1 << 10, 100 << 10]) {
        let change = Change::Put(put(&[], dot_a(1), &"v".repeat(length)));
        let Applied::Changed { record, .. } = Record::apply(&change, None) else { panic!("{length}") };
        assert_eq!(record.hash(b"k"), Record::hash_of(b"k", &codec::encode(&record)), "{length}");
    }
}

#[test]
fn retry_is_refused_if_its_mark_is_evicted_after_the_majority_read() {
    let overwrite = |record: Record, at| after(&record, put(&[dot_a(at - 1)], dot_a(at), "new"));
    let first = put(&[], dot_a(1), "old");
    let read = (2..=64).fold(after(&Record::default(), first.clone()), overwrite);
    let retry = Put { dot: dot_b(1), base: Some(read.clone()), ..first };
    let repetition = Put { is_repetition: true, ..retry.clone() };
    assert!(matches!(apply(&read, repetition.clone()), Applied::Adopted { .. }));

    let stored = overwrite(read, 65);
    assert_eq!(apply(&stored, repetition), Applied::Refused(Refusal::Forgotten));
    assert_eq!(after(&stored, retry).values().len(), 2, "a slow first attempt is still applied");
}

#[test]
fn idempotency_key_is_refused_for_another_request() {
    let keyed = |request: &str, dot| Put {
        operation: operation(7).of_request(&request),
        is_keyed: true,
        ..put(&[], dot, "tea")
    };
    let stored = after(&Record::default(), keyed("one", dot_a(1)));
    assert!(matches!(apply(&stored, keyed("one", dot_b(1))), Applied::Adopted { .. }));
    assert_eq!(apply(&stored, keyed("another", dot_b(1))), Applied::Refused(Refusal::ReusedKey));
    let other_key = OperationId { nonce: 8, ..operation(7) }.of_request(&"another");
    assert_eq!(after(&stored, Put { operation: other_key, ..keyed("", dot_b(1)) }).siblings().len(), 2);
}
