//! Maps.

use std::collections::BTreeMap;

use super::*;
use crate::consensus::Ballot;
use crate::rng::Rng;

fn on(target: MapTarget, put: Put) -> Put {
    let (value, expires) = (put.value().cloned(), put.expires());
    let edit = MapWrite { target, value, expires, needs_whole_context: true, expired_by: WallTime(0) };
    Put { kind: PutKind::Map(Box::new(edit)), ..put }
}

fn with(mut put: Put, change: impl FnOnce(&mut MapWrite)) -> Put {
    if let PutKind::Map(edit) = &mut put.kind {
        change(edit);
    }
    put
}

/// An edit by a client that has read `read`.
fn edit(read: &Record, dot: Dot, name: &str, value: Option<&str>) -> Put {
    let write = value.map_or_else(|| delete(&[], dot), |value| put(&[], dot, value));
    let operation = OperationId { started: WallTime(dot.at.0), nonce: dot.actor.0 };
    on(MapTarget::Field(name.to_owned().into()), Put { context: read.context().clone(), operation, ..write })
}

fn edited(record: &Record, dot: Dot, name: &str, value: Option<&str>) -> Record {
    after(record, edit(record, dot, name, value))
}

/// The model is the textbook observed-remove set: all additions, and all removed additions, as growing sets.
#[test]
fn replicas_match_an_observed_remove_set() {
    #[derive(Clone, Default)]
    struct Replica {
        record: Record,
        added: BTreeMap<String, &'static str>,
        removed: BTreeSet<String>,
    }
    for seed in 0..200 {
        let (mut rng, mut replicas) = (Rng::from_number(seed), vec![Replica::default(); 3]);
        for at in 1..60 {
            let (index, other, name) =
                (rng.index(3), replicas[rng.index(3)].clone(), ["a", "b"][rng.index(2)]);
            let Replica { record, added, removed } = &mut replicas[index];
            if rng.chance(400) {
                assert_eq!(record.merged(&other.record), other.record.merged(record));
                record.merge(&other.record);
                added.extend(other.added);
                removed.extend(other.removed);
            } else {
                let (dot, value) =
                    ([dot_a, dot_b, dot_c][index](at), rng.chance(600).then(|| at.to_string()));
                match apply(record, edit(&other.record, dot, name, value.as_deref())) {
                    Applied::Changed { record: changed, .. } => *record = changed,
                    refused => {
                        assert_eq!(refused, Applied::Refused(Refusal::Behind));
                        continue;
                    }
                }
                removed.extend(
                    other.added.into_iter().filter(|(_, field)| *field == name).map(|(entry, _)| entry),
                );
                added.extend(value.map(|value| (format!("{name}={value}"), name)));
            }
            let expected = added.keys().filter(|entry| !removed.contains(*entry)).cloned().map(Bytes::from);
            assert_eq!(BTreeSet::from_iter(record.values()), expected.collect(), "seed {seed}");
            let encoded = codec::encode(record);
            assert_eq!(
                (record.encoded_len(), &*record),
                (encoded.len() as u64, &codec::decode(&encoded).unwrap())
            );
        }
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn a_million_edits_leave_a_small_tombstone() {
    let record = (0..1_000_000).fold(absent(), |record, number| {
        edited(&record, dot_a(1 + number), &(number / 2).to_string(), (number % 2 == 0).then_some(""))
    });
    assert!(record.is_tombstone() && record.gone_from().is_some());
    assert!(record.encoded_len() < 2_200, "{}", record.encoded_len());
}

#[test]
fn retried_removals_that_supersede_each_other_leave_a_tombstone() {
    let removal = |operation, dot| attempt_of(operation, edit(&absent(), dot, "milk", None));
    let at_a = after(&after(&absent(), removal(1, dot_a(1))), removal(2, dot_a(2)));
    let at_b = after(&after(&absent(), removal(2, dot_b(1))), removal(1, dot_b(2)));
    let merged = at_a.merged(&at_b);
    assert!(merged.siblings().is_empty() && merged.is_tombstone() && merged.gone_from().is_some());
}

#[test]
fn an_edit_drops_entries_only_once_they_have_expired() {
    let record = after(
        &absent(),
        with(edit(&absent(), dot_a(1), "ada", Some("")), |edit| edit.expires = Some(WallTime(50))),
    );
    let values_at = |time| {
        let put = with(edit(&record, dot_a(60), "bob", Some("")), |edit| edit.expired_by = WallTime(time));
        after(&record, put).values()
    };
    assert_eq!(values_at(49), ["ada", "bob"]);
    assert_eq!(values_at(50), ["bob"]);
}

#[test]
fn an_oversized_map_refuses_only_new_fields() {
    let full = |dot: fn(u64) -> Dot, prefix| {
        (1..=MAP_FIELDS_MAX as u64)
            .fold(absent(), |map, at| edited(&map, dot(at), &format!("{prefix}{at}"), Some("")))
    };
    let (one, refused) = (full(dot_a, "a"), Applied::Refused(Refusal::TooManyFields(512)));
    let both = one.merged(&full(dot_b, "b"));
    for map in [one, both] {
        assert_eq!(apply(&map, edit(&map, dot_c(900), "new", Some(""))), refused);
        assert_eq!(edited(&map, dot_c(900), "a1", Some("2")).values().len(), map.values().len());
        assert_eq!(edited(&map, dot_c(900), "a1", None).values().len(), map.values().len() - 1);
        assert_eq!(after(&map, delete(&[dot_a(2)], dot_c(900))).values().len(), map.values().len() - 2);
    }
}

#[test]
fn values_that_resemble_entries_stay_distinct() {
    let plain = after(&absent(), put(&[], dot_b(1), "a=1"));
    assert_eq!(apply(&plain, edit(&plain, dot_b(2), "a", None)), Applied::Refused(Refusal::NotAMap));
    let all = edited(&edited(&absent(), dot_a(1), "a", Some("1")), dot_a(2), "a=1", Some("")).merged(&plain);
    assert_eq!(all.distinct_values().len(), 3);
    assert_eq!(dots(&edited(&all, dot_a(3), "a", None)), [dot_a(2), dot_a(3), dot_b(1)]);
}

#[test]
fn a_concurrent_counter_or_ballot_leaves_fields_alone() {
    let counter = after(&absent(), Put { kind: PutKind::Increment(1), ..delete(&[], dot_b(1)) });
    let both = edited(&absent(), dot_a(1), "7", Some("")).merged(&counter);
    let (register, _) = both.next_state(Ballot { round: 9, actor: Actor(3) }, None, WallTime(9));
    for shown in [both, register].map(|record| record.shown_at(WallTime(9))) {
        assert_eq!(shown.values(), ["7", "1"]);
        assert_eq!(shown.field_tags(), [FieldTag { dot: dot_a(1), name_len: 1 }]);
    }
}

#[test]
fn a_late_attempt_of_a_load_brings_no_field_back() {
    let items =
        ["eggs", "milk"].map(|name| Item { field: Some(name.into()), value: Bytes::new(), expires: None });
    let attempt =
        |dot| after(&absent(), on(MapTarget::Whole(items.to_vec()), attempt_of(77, delete(&[], dot))));
    assert_eq!(
        edited(&attempt(dot_a(1)), dot_a(2), "milk", None).merged(&attempt(dot_b(1))).values(),
        ["eggs"]
    );
}

#[test]
fn a_load_recreates_more_siblings_than_puts_may_add() {
    let load = |count: usize, dot| {
        let item = |number: usize| Item { field: None, value: number.to_string().into(), expires: None };
        on(MapTarget::Whole((0..count).map(item).collect()), attempt_of(77, delete(&[], dot)))
    };
    let loaded = after(&absent(), load(80, dot_a(1)));
    let retried = loaded.merged(&after(&absent(), load(80, dot_b(1))));
    for record in [loaded, retried] {
        let values = record.distinct_values().into_iter().flat_map(|sibling| sibling.value);
        assert!(values.eq((0..80).map(|number| number.to_string())));
        assert_eq!(record.siblings().len(), 80, "there is no deletion");
    }
    let applied = Record::apply_put(&load(LOADED_ENTRIES_MAX + 1, dot_a(1)), None);
    assert!(matches!(applied, Applied::Refused(Refusal::TooManySiblings(_))));
}

#[test]
fn a_late_load_of_siblings_retains_no_mark_for_its_deletion() {
    let newer = after(&absent(), attempt_of(1 << 40, put(&[], dot_b(1), "new")));
    let items = vec![Item { field: None, value: "old".into(), expires: None }];
    let loaded = after(&newer, on(MapTarget::Whole(items), attempt_of(77, delete(&[], dot_a(1)))));
    assert_eq!(crate::codec::decode(&crate::codec::encode(&loaded)), Ok(loaded));
}

#[test]
fn expired_fields_do_not_fill_a_map() {
    let put = |map: &Record, at: u64| {
        with(edit(map, dot_a(at), &at.to_string(), Some("")), |edit| edit.expires = Some(WallTime(at + 9)))
    };
    let map = (1..=600).fold(absent(), |map, at| after(&map, put(&map, at)));
    assert_eq!(map.shown_at(WallTime(600)).values().len(), 9);
}

#[test]
fn a_map_that_became_a_register_can_be_deleted_but_not_flattened() {
    let map = edited(&absent(), dot_a(1), "milk", Some(""));
    let is_map_after = |value| {
        let guard = Guard::Unchanged(map.context().clone());
        let write = ConditionalWrite {
            is_lease: false,
            is_keyed: false,
            guard,
            value,
            expires: None,
            operation: operation(9),
            is_repetition: false,
        };
        map.next_state(Ballot { round: 9, actor: Actor(3) }, Some(&write.into()), WallTime(9)).0.is_map()
    };
    assert!(is_map_after(Some("flat".into())) && !is_map_after(None));
}
