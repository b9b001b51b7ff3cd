//! These tests use databases written by sled.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::protocol::ring::slot::Slot;
use crate::protocol::rng::Rng;
use crate::protocol::storage::op::Lsn;
use crate::protocol::storage::store::{Replacement, Store, StoredValue};
use crate::server::disk::sled::{APPLIED_LSN_KEY, SEGMENT_BYTES, SledStore};

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

fn replacement(number: u64, value: Option<Vec<u8>>) -> Replacement {
    let key = Bytes::from(format!("key {number}"));
    Replacement::new(Slot::of_key(&key), key, value.map(|value| StoredValue::from(Bytes::from(value))))
}

/// Inserts, replaces and removes random records in several runs of a database, and returns its contents. Some values
/// are so large that sled writes them to separate files.
fn write_randomly(folder: &Path, seed: u64, runs: u64, changes: u64) -> Contents {
    let mut rng = Rng::from_seed([seed as u8; 32]);
    let mut contents = Contents::new();
    for run in 1..=runs {
        let mut store = SledStore::open(folder, 1 << 20).unwrap();
        for _ in 0..changes / 50 {
            let batch: Vec<_> = (0..50)
                .map(|_| {
                    let value = match rng.below(1_000) {
                        0..200 => None,
                        999 => Some(vec![rng.below(0xfd) as u8; 3 << 20]),
                        _ => Some(vec![rng.below(0xfd) as u8; 1 + rng.below(2_000) as usize]),
                    };
                    replacement(rng.below(changes / 2), value)
                })
                .collect();
            store.replace(&batch, Lsn(run - 1)).unwrap();
            for Replacement { slot, key, value, .. } in batch {
                let store_key = SledStore::store_key(slot, &key);
                match value {
                    Some(value) => contents.insert(store_key, value.as_bytes().to_vec()),
                    None => contents.remove(&store_key),
                };
            }
        }
        store.replace(&[], Lsn(run)).unwrap();
        store.checkpoint().unwrap();
        store.close().unwrap();
    }
    contents
}

fn salvaged(folder: &Path) -> Contents {
    let mut found = Contents::new();
    salvage::<Unreadable>(folder, SEGMENT_BYTES as u64, &mut |key, value| {
        found.insert(key, value);
        Ok(())
    })
    .unwrap();
    // What belongs to no slot: the position and the key index.
    found.retain(|key, _| !key.starts_with(&[0xff]));
    found
}

fn condition(folder: &Path, runs: u64) -> Condition {
    let covers = |key: &[u8], value: &[u8]| key == APPLIED_LSN_KEY && *value == runs.to_be_bytes();
    inspect(folder, SEGMENT_BYTES as u64, true, &covers).unwrap()
}

#[test]
fn salvage_finds_all_records_of_an_intact_database() {
    for (seed, runs, changes) in [(1, 1, 50), (2, 1, 4_000), (3, 4, 10_000)] {
        let folder = tempfile::tempdir().unwrap();
        let contents = write_randomly(folder.path(), seed, runs, changes);
        assert_eq!(condition(folder.path(), runs), Condition::Whole, "seed {seed}");
        assert!(salvaged(folder.path()) == contents, "seed {seed}");
    }
}

#[test]
fn flipped_bit_is_detected_and_affects_one_page() {
    let folder = tempfile::tempdir().unwrap();
    let contents = write_randomly(folder.path(), 4, 2, 4_000);
    let db = folder.path().join("db");
    let good = fs::read(&db).unwrap();
    let mut rng = Rng::from_seed([5; 32]);
    let mut noticed = 0;
    for _ in 0..40 {
        let at = rng.below(good.len() as u64) as usize;
        let mut bad = good.clone();
        bad[at] ^= 1 << rng.below(8);
        fs::write(&db, &bad).unwrap();
        let found = salvaged(folder.path());
        let wrong = contents.iter().filter(|(key, value)| found.get(*key) != Some(value)).count();
        let is_noticed = condition(folder.path(), 2) == Condition::Damaged;
        assert!(is_noticed || wrong == 0, "byte {at}: {wrong} records are wrong");
        assert!(wrong < contents.len() / 4, "byte {at}: {wrong} of {} records are wrong", contents.len());
        noticed += u32::from(is_noticed);
    }
    assert!(noticed > 20, "only {noticed}");
}

#[test]
fn parser_accepts_arbitrary_bytes_without_panic() {
    let mut rng = Rng::from_seed([6; 32]);
    let mut bytes = |length: u64, most: u64| -> Vec<u8> {
        let length = rng.below(length);
        (0..length).map(|_| rng.below(most) as u8).collect()
    };
    for round in 0..20_000 {
        // Small byte values produce numbers and lengths that are nearly valid.
        let some = bytes(200, if round % 2 == 0 { 256 } else { 12 });
        let leaf = format::Leaf::read(&some);
        assert!(leaf.is_none_or(|leaf| leaf.entries.len() <= some.len()));
        format::Leaf::is_last(&some);
        format::Change::read(&some);
        format::scan_segment(&some, some.len(), round % 12, &mut |_| ());
        SegmentHeader::read(&some, 64);
    }
}

#[test]
fn values_that_look_like_messages_do_not_slow_the_search() {
    // Headers of messages of 65,793 bytes, one after the other.
    let segment: Vec<u8> = [0xfa, 1, 1, 1, 1, 1].iter().copied().cycle().take(SEGMENT_BYTES).collect();
    let mut found = Vec::new();
    format::scan_segment(&segment, SEGMENT_BYTES, 1, &mut |item| found.push(item));
    assert_eq!(found, [format::SegmentItem::Tail(SEGMENT_HEADER)]);
}

#[test]
fn large_values_on_the_last_page_are_not_reported_as_damage() {
    let folder = tempfile::tempdir().unwrap();
    let last = Slot::all().next_back().unwrap();
    for run in 1..=25 {
        let mut store = SledStore::open(folder.path(), 1 << 20).unwrap();
        let value = Some(StoredValue::from(Bytes::from(vec![run as u8; 300 << 10])));
        let key = Bytes::from(format!("{}", run % 12));
        store.replace(&[Replacement::new(last, key, value)], Lsn(run - 1)).unwrap();
        store.replace(&[], Lsn(run)).unwrap();
        store.checkpoint().unwrap();
        store.close().unwrap();
        assert_eq!(condition(folder.path(), run), Condition::Whole, "run {run}");
    }
}
