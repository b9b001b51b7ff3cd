//! The contract of [`Store`] as a test suite, run for every implementation.

#![allow(clippy::unwrap_used, reason = "test code, which other crates compile outside `cfg(test)`")]

use starling_core::causality::{Change, Dot, OperationId, Put, PutKind, Record};
use starling_core::id::Actor;
use starling_core::stored_value::Corrupt;
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::keys::KeyRange;

use super::*;

/// A blind put of `value` with a unique dot.
pub fn put(number: u64, value: Option<&[u8]>) -> Change {
    Change::Put(Put {
        base: Some(Record::default()),
        ..Put::new(
            PutKind::plain(value.map(Bytes::copy_from_slice)),
            Dot { actor: Actor(1), at: Timestamp(number) },
            OperationId { started: WallTime(1_000), nonce: number },
        )
    })
}

/// A record with one value.
pub fn record(number: u64, value: &[u8]) -> Record {
    written(&put(number, Some(value)))
}

fn written(change: &Change) -> Record {
    match Record::apply(change, None) {
        starling_core::causality::Applied::Changed { record, .. } => record,
        other => panic!("{other:?}"),
    }
}

pub fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

fn holds(number: u16, key: &'static [u8], value: u64) -> Replacement {
    let encoded = StoredValue::encode(key, &record(value, &value.to_le_bytes()));
    Replacement::new(slot(number), Bytes::from_static(key), Some(encoded))
}

fn lacks(number: u16, key: &'static [u8]) -> Replacement {
    Replacement::new(slot(number), Bytes::from_static(key), None)
}

fn listing(store: &impl Store, first: u16, last: u16) -> Vec<(u16, Vec<u8>)> {
    let mut seen = Vec::new();
    store
        .scan(slot(first), slot(last), &mut |slot, key, value| {
            assert!(value.check(key).is_ok());
            seen.push((slot.get(), key.to_vec()));
        })
        .unwrap();
    seen
}

/// Checks every clause of the contract that does not need a crash. `open` must return a new, empty store each
/// time.
pub fn check<S: Store>(open: impl Fn() -> S) {
    what_is_put_in_comes_back(open());
    slots_do_not_run_into_each_other(open());
    through_only_rises(open());
    large_values_and_strange_keys_are_kept(open());
    corruption_is_told_from_absence(open());
    sums_are_those_of_the_contents(open());
    keys_are_indexed_over_all_slots(open());
    due_records_are_found(open());
}

fn due_records_are_found(mut store: impl Store) {
    let expiring = |time: u8| {
        let Change::Put(put) = put(1, None) else { unreachable!() };
        let kind = PutKind::Value { value: "v".into(), expires: Some(WallTime(2_000 + u64::from(time))) };
        let value = StoredValue::encode(&[time], &written(&Change::Put(Put { kind, ..put })));
        Replacement::new(slot(1), vec![time].into(), Some(value))
    };
    store.replace(&Vec::from_iter((0..100).map(expiring)), Lsn(1)).unwrap();
    store.replace(&[holds(1, b"\x01", 2), lacks(1, b"\x02")], Lsn(2)).unwrap();
    let due = |due_by, marks_after| {
        let (due_by, marks_after) = (WallTime(due_by), WallTime(marks_after));
        let mut query = DueQuery {
            slot: slot(1),
            after: None,
            keys_max: 1,
            due_by,
            marks_after,
            skips_tombstones: false,
        };
        let (mut keys, mut later) = (BTreeSet::new(), Vec::new());
        loop {
            let page = store.due(&query).unwrap();
            page.keys.entries.iter().for_each(|(key, _)| assert!(keys.insert(key[0])));
            later.extend(page.next_due);
            query.after = page.keys.next;
            if query.after.is_none() {
                return (keys, later.into_iter().min());
            }
        }
    };
    assert_eq!(due(1_999, 1_000), ([].into(), Some(WallTime(2_000))));
    assert_eq!(due(2_004, 1_000), ([0, 3, 4].into(), Some(WallTime(2_005))));
    assert_eq!(due(0, 999).0.len(), 99, "all marks are ahead");
}

fn keys_are_indexed_over_all_slots(mut store: impl Store) {
    fn listed(store: &impl Store, range: KeyRange) -> Vec<(Vec<u8>, IndexState)> {
        let mut keys = Vec::new();
        let mut first_three = |key: &[u8], state| {
            keys.push((key.to_vec(), state));
            keys.len() < 3
        };
        assert_eq!(store.keys(&range, &mut first_three), Ok(None));
        keys
    }
    let (values, gone) = (IndexState(1 << 40), IndexState(2));
    let entry = |key: &'static [u8], state| (Bytes::from_static(key), state);
    store
        .index(&[entry(b"a", values), entry(b"b", gone), entry(b"c", values), entry(b"\xff", values)])
        .unwrap();
    let first = [(b"a".to_vec(), values), (b"b".to_vec(), gone), (b"c".to_vec(), values)];
    assert_eq!(listed(&store, KeyRange::default()), first, "a page ends at the limit");
    assert_eq!(
        listed(&store, KeyRange::default().after(b"b")),
        [(b"c".to_vec(), values), (b"\xff".to_vec(), values)]
    );
    let reverse = KeyRange { from: "a".into(), to: None, reverse: true };
    assert_eq!(listed(&store, reverse.clone().after(b"c")), [(b"b".to_vec(), gone), (b"a".to_vec(), values)]);
    assert_eq!(listed(&store, reverse.after(b"0")), [], "the bounds are crossed");
    // `replace` touches the index only for removals.
    store.replace(&[lacks(9, b"a"), holds(4, b"b", 5), lacks(0, b"\xff")], Lsn(7)).unwrap();
    assert_eq!(listed(&store, KeyRange::default()), [(b"b".to_vec(), gone), (b"c".to_vec(), values)]);
    store.index(&[entry(b"b", values)]).unwrap();
    assert_eq!(listed(&store, KeyRange::default()), [(b"b".to_vec(), values), (b"c".to_vec(), values)]);
}

fn what_is_put_in_comes_back(mut store: impl Store) {
    assert_eq!(store.get(slot(7), b"a").unwrap(), None);
    store.replace(&[holds(7, b"a", 1), holds(7, b"b", 2)], Lsn(2)).unwrap();
    assert_eq!(store.get(slot(7), b"a").unwrap(), holds(7, b"a", 1).value);
    store.replace(&[holds(7, b"a", 3), lacks(7, b"b"), lacks(7, b"never there")], Lsn(5)).unwrap();
    assert_eq!(store.get(slot(7), b"a").unwrap(), holds(7, b"a", 3).value);
    assert_eq!(store.get(slot(7), b"b").unwrap(), None);
    assert_eq!(store.hash(slot(7), b"b").unwrap(), None);
    store.checkpoint().unwrap();
    assert_eq!(store.get(slot(7), b"a").unwrap(), holds(7, b"a", 3).value);
}

fn slots_do_not_run_into_each_other(mut store: impl Store) {
    let everything = [
        holds(16_383, b"z", 1),
        holds(255, b"\xff\xff", 2),
        holds(256, b"", 3),
        holds(0, b"b", 4),
        holds(0, b"a", 5),
    ];
    store.replace(&everything, Lsn(5)).unwrap();
    assert_eq!(listing(&store, 0, 0), [(0, b"a".to_vec()), (0, b"b".to_vec())]);
    assert_eq!(listing(&store, 255, 255), [(255, b"\xff\xff".to_vec())]);
    assert_eq!(listing(&store, 256, 16_382), [(256, b"".to_vec())]);
    assert_eq!(listing(&store, 0, 16_383).len(), 5);
    assert_eq!(listing(&store, 1, 254), []);
    assert_eq!(store.get(slot(256), b"b").unwrap(), None);
    assert_eq!(paged(&store, 0, None), [b"a", b"b"]);
    assert_eq!(paged(&store, 0, Some(b"a")), [b"b"]);
    assert_eq!(paged(&store, 0, Some(b"b")), Vec::<Vec<u8>>::new());
    assert_eq!(paged(&store, 255, None), [b"\xff\xff"]);
    assert_eq!(paged(&store, 256, None), [b""]);
    assert_eq!(paged(&store, 16_383, Some(b"y")), [b"z"]);
    let mut seen = 0;
    let mut once = |_: &[u8], _| {
        seen += 1;
        false
    };
    store.page(slot(0), None, &mut once).unwrap();
    assert_eq!(seen, 1, "a page ends at the limit");
}

fn paged(store: &impl Store, number: u16, after: Option<&[u8]>) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let mut all = |key: &[u8], hash| {
        assert_eq!(store.get(slot(number), key).unwrap().unwrap().check(key), Ok(hash));
        assert_eq!(store.hash(slot(number), key), Ok(Some(hash)));
        keys.push(key.to_vec());
        true
    };
    store.page(slot(number), after, &mut all).unwrap();
    keys
}

fn through_only_rises(mut store: impl Store) {
    assert_eq!(store.through().unwrap(), Lsn(0));
    store.replace(&[], Lsn(4)).unwrap();
    assert_eq!(store.through().unwrap(), Lsn(4));
    store.replace(&[holds(1, b"a", 1)], Lsn(9)).unwrap();
    store.checkpoint().unwrap();
    assert_eq!(store.through().unwrap(), Lsn(9));
    assert_eq!(listing(&store, 0, 16_383).len(), 1, "the applied position must not appear among the keys");
}

fn large_values_and_strange_keys_are_kept(mut store: impl Store) {
    let key = Bytes::from(vec![0xff; 4_096]);
    let large = StoredValue::encode(&key, &record(1, &vec![7; 3 << 20]));
    let new = Replacement::new(slot(16_383), key.clone(), Some(large.clone()));
    store.replace(&[new, holds(16_383, b"", 2)], Lsn(2)).unwrap();
    store.checkpoint().unwrap();
    assert_eq!(store.get(slot(16_383), &key).unwrap(), Some(large));
    assert_eq!(store.get(slot(16_383), b"").unwrap(), holds(16_383, b"", 2).value);
}

fn corruption_is_told_from_absence(mut store: impl Store) {
    let good = StoredValue::encode(b"k", &record(1, b"v"));
    assert_eq!(good.open(b"k"), Ok(record(1, b"v")));
    assert_eq!(good.open(b"another key"), Err(Corrupt));
    for at in 0..good.as_bytes().len() {
        let mut bytes = good.as_bytes().to_vec();
        bytes[at] ^= 0x20;
        let bad = Replacement::new(slot(1), Bytes::from_static(b"k"), Some(Bytes::from(bytes).into()));
        store.replace(&[bad], Lsn(1)).unwrap();
        let found = store.get(slot(1), b"k").unwrap();
        assert_eq!(found.map(|value| value.open(b"k")), Some(Err(Corrupt)), "byte {at}");
    }
    for length in 0..good.as_bytes().len() {
        let cut = Some(good.as_bytes().slice(..length).into());
        let bad = Replacement::new(slot(1), Bytes::from_static(b"k"), cut);
        store.replace(&[bad], Lsn(1)).unwrap();
        let found = store.get(slot(1), b"k").unwrap();
        assert_eq!(found.map(|value| value.open(b"k")), Some(Err(Corrupt)), "truncated at {length}");
    }
}

fn sums_are_those_of_the_contents(mut store: impl Store) {
    store.replace(&[holds(1, b"a", 1), holds(1, b"b", 2), holds(3, b"a", 3)], Lsn(3)).unwrap();
    let mut expected = Sums::default();
    for (number, key, value) in [(1, &b"a"[..], 1_u64), (1, b"b", 2), (3, b"a", 3)] {
        let hash = record(value, &value.to_le_bytes()).hash(key);
        expected.change(slot(number), RecordHash(0), hash);
    }
    assert_eq!(sums_of(&store, slot(0), slot(16_383)).unwrap(), expected);
    assert_eq!(sums_of(&store, slot(2), slot(9)).unwrap(), expected.between(slot(2), slot(9)));
    let of_a = store.hash(slot(1), b"a").unwrap().unwrap();
    assert_eq!(store.sum_without(slot(1), &[b"x", b"a"]), Ok(expected.get(slot(1)).without(of_a)));
    assert!(store.may_contain(slot(1), b"a") && !store.may_contain(slot(2), b"a"));
}

#[test]
fn memory_store_satisfies_the_contract() {
    check(MemoryStore::default);
}

#[test]
fn crash_undoes_replacements_since_checkpoint_per_key() {
    let mut store = MemoryStore::default();
    store.replace(&[holds(1, b"a", 1)], Lsn(1)).unwrap();
    store.checkpoint().unwrap();
    store.replace(&[holds(1, b"a", 2), lacks(1, b"a"), holds(1, b"b", 3)], Lsn(4)).unwrap();
    for (kept, a, b, through) in [
        (&[true, true, true][..], None, Some(3), 4),
        (&[false, true, false], None, None, 1),
        (&[true, false, true, true], Some(2), Some(3), 4),
        (&[true, false, false, true], Some(1), Some(3), 4),
    ] {
        let mut store = store.clone();
        let mut kept = kept.iter();
        store.crash(|| *kept.next().unwrap());
        assert!(kept.next().is_none());
        assert_eq!(store.get(slot(1), b"a").unwrap(), a.and_then(|value| holds(1, b"a", value).value));
        assert_eq!(store.get(slot(1), b"b").unwrap(), b.and_then(|value| holds(1, b"b", value).value));
        assert_eq!(store.through().unwrap(), Lsn(through));
    }
}
