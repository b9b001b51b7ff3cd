//! Example-based tests for counters.

use super::*;
use crate::causality::Compact;
use crate::id::GcEpoch;
use crate::planted::{self, Planted};

/// A put that increments the key by `number`.
fn increment(dot: Dot, number: i64) -> Put {
    Put { kind: PutKind::Increment(number), base: None, ..put(&[], dot, "") }
}

fn shown(record: &Record) -> Vec<Bytes> {
    record.shown_at(WallTime(1_000)).values()
}

fn refusal(record: &Record, put: Put) -> Refusal {
    match apply(record, put) {
        Applied::Refused(refusal) => refusal,
        other => panic!("unexpected put result: {other:?}"),
    }
}

#[test]
fn increments_from_all_replicas_add_up() {
    let a = after(&after(&absent(), increment(dot_a(1), 5)), increment(dot_a(2), -2));
    let b = after(&absent(), increment(dot_b(1), 10));
    assert_eq!((shown(&a), shown(&b)), (vec!["3".into()], vec!["10".into()]));
    let both = a.merged(&b);
    assert_eq!(shown(&both), ["13"]);
    assert_eq!(shown(&both.merged(&a).merged(&b)), ["13"], "no increment counts twice");
    let later = after(&both, increment(dot_a(3), 100));
    assert_eq!((shown(&later), later.siblings().len()), (vec!["113".into()], 2));
    assert_eq!(both.merged(&later), later, "the newer version of a partial sum wins");
    assert_eq!(later.merged(&both), later);
}

#[test]
fn increment_adds_to_a_stored_integer_and_rejects_text() {
    for (value, sum) in [("40", "42"), (" 40\n", "42"), ("-2", "0")] {
        let number = after(&absent(), put(&[], dot_b(1), value));
        assert_eq!(shown(&after(&number, increment(dot_a(1), 2))), [sum]);
    }
    let text = after(&absent(), put(&[], dot_b(1), "apples"));
    assert_eq!(refusal(&text, increment(dot_a(1), 2)), Refusal::NotANumber);
    let expiring = after(&absent(), expiring(&[], dot_b(1), "40", 900));
    assert_eq!(refusal(&expiring, increment(dot_a(1), 2)), Refusal::ExpiringNumber);
    let late = OperationId { started: WallTime(900), nonce: 0 };
    let later = after(&expiring, Put { operation: late, ..increment(dot_a(1), 2) });
    assert_eq!(shown(&later), ["2"], "an expired value does not count");
}

#[test]
fn increment_applies_to_each_numeric_sibling_and_text_siblings_survive() {
    let two = after(&after(&absent(), put(&[], dot_b(1), "10")), put(&[], dot_b(2), "20"));
    assert_eq!(shown(&after(&two, increment(dot_a(1), 1))), ["11", "21"]);
    let text = after(&absent(), put(&[], dot_b(1), "apples"));
    let counter = after(&absent(), increment(dot_a(1), 1));
    assert_eq!(shown(&text.merged(&counter)), ["1", "apples"]);
}

#[test]
fn client_that_has_read_a_counter_can_replace_or_delete_it() {
    let counter = after(&after(&absent(), increment(dot_a(1), 5)), increment(dot_a(2), 5));
    assert_eq!(refusal(&counter, put(&[], dot_b(1), "0")), Refusal::Counter);
    let replaced = after(&counter, put(&[dot_a(2)], dot_b(1), "0"));
    assert_eq!(shown(&replaced), ["0"]);
    assert_eq!(
        shown(&after(&replaced, increment(dot_a(3), 7))),
        ["7"],
        "counting restarts from the new value"
    );
    let deleted = after(&counter, delete(&[dot_a(2)], dot_b(1)));
    assert!(deleted.is_tombstone());
    let again = after(&deleted, increment(dot_a(3), 7));
    assert_eq!((shown(&again), again.siblings().len()), (vec!["7".into()], 1));
    // An increment concurrent with the deletion is deleted along with the counter.
    let meanwhile = after(&counter, increment(dot_a(3), 1));
    assert!(meanwhile.merged(&deleted).is_tombstone());
}

#[test]
fn overflowing_increment_is_refused() {
    let most = after(&absent(), increment(dot_a(1), i64::MAX));
    assert_eq!(refusal(&most, increment(dot_a(2), 1)), Refusal::CounterOverflow);
    let both = most.merged(&after(&absent(), increment(dot_b(1), i64::MAX)));
    assert_eq!(shown(&both), [(2 * i128::from(i64::MAX)).to_string()]);
    assert_eq!(refusal(&both, increment(dot_c(1), 1)), Refusal::CounterOverflow);
    let less = after(&both, increment(dot_c(1), -1));
    assert_eq!(shown(&less), [(2 * i128::from(i64::MAX) - 1).to_string()]);
}

/// Compacts the record in a GC round in which only the actors in `writing` are still active.
fn compacted(record: &Record, epoch: u64, writing: &[Actor]) -> Record {
    let certified = record.hash(b"k");
    let (epoch, marks_before) = (GcEpoch(epoch), WallTime::default());
    let round = Compact { certified, epoch, writing: writing.to_vec(), marks_before };
    match Record::apply(&Change::Compact(round), Some(record)) {
        Applied::Changed { record, .. } | Applied::Unchanged { record } => record,
        other => panic!("unexpected GC round result: {other:?}"),
    }
}

/// One replica applies a GC round, then merges the record of a replica that has not.
fn sum_after_half_a_round() -> Vec<Bytes> {
    let [a, b] = [dot_a(1), dot_b(1)].map(|dot| after(&absent(), increment(dot, 5)));
    let both = a.merged(&b);
    shown(&compacted(&both, 1, &[]).merged(&both))
}

#[test]
fn stale_replica_does_not_resurrect_a_compacted_partial_sum() {
    assert_eq!(sum_after_half_a_round(), ["10"]);
    let _planted = planted::plant(Some(Planted::ClosedPartialSumsReturn));
    assert_eq!(sum_after_half_a_round(), ["15"], "the round forgets their dots too early");
}

#[test]
fn partial_sums_of_former_actors_are_compacted_into_one() {
    let dots = [dot_a(1), dot_b(1), dot_c(1), Dot { actor: Actor(4), at: Timestamp(9) }];
    let all = dots.iter().fold(absent(), |record, dot| {
        record.merged(&after(&absent(), increment(*dot, 1 << (8 * (dot.actor.0 - 1)))))
    });
    let sum = 0x0101_0101.to_string();
    let writing = [Actor(4)];
    assert_eq!((all.compactable(&writing, WallTime::default()), shown(&all)), (2, vec![sum.clone().into()]));
    let merged = compacted(&all, 1, &writing);
    assert_eq!((merged.siblings().len(), shown(&merged)), (2, vec![sum.clone().into()]));
    // One replica has not applied the round yet, and the remaining actor increments there.
    let behind = after(&all, increment(Dot { actor: Actor(4), at: Timestamp(10) }, 0));
    for met in [merged.merged(&behind), behind.merged(&merged)] {
        assert_eq!((met.siblings().len(), shown(&met)), (2, vec![sum.clone().into()]));
    }
    // The next round drops the retired actors from the context, and the one after that merges the remaining
    // sums.
    let next = compacted(&merged, 2, &writing);
    assert_eq!((next.context().len(), shown(&next)), (2, vec![sum.clone().into()]));
    let last = compacted(&next, 3, &[]);
    assert_eq!((last.siblings().len(), shown(&last)), (1, vec![sum.into()]));
}
