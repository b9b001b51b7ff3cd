use std::fs::{self, File};

use starling_core::ring::slot::SLOTS;
use starling_protocol::storage::store::contract::{self, record, slot};

use super::*;

fn open(folder: &Path) -> SledStore {
    SledStore::open(folder, &DiskOptions::default()).unwrap()
}

fn replacement(key: &[u8]) -> Replacement {
    Replacement::new(slot(1), key.to_vec().into(), Some(StoredValue::encode(key, &record(77, b"the value"))))
}

fn listed(store: &SledStore) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let mut add = |key: &[u8], _| {
        keys.push(key.to_vec());
        true
    };
    store.keys(b"", &mut add).unwrap();
    keys
}

#[test]
fn sled_store_satisfies_the_store_contract() {
    let (folders, count) = (tempfile::tempdir().unwrap(), std::cell::Cell::new(0));
    contract::check(|| open(&folders.path().join(count.replace(count.get() + 1).to_string())));
}

#[test]
fn version_vector_is_read_from_sled_and_the_value_from_the_value_log() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(folder.path());
    store.replace(&[replacement(b"k")], Lsn(1)).unwrap();
    let (store_key, dot) = (store_key(slot(1), b"k"), |at: u64| [1, at].map(u64::to_le_bytes).concat());
    let stored = store.database.get(&store_key).unwrap().unwrap();
    assert_eq!(Header::decode(&stored).version_vector, dot(77));

    let changed = Header { version_vector: &dot(78), ..Header::decode(&stored) }.encode();
    store.database.apply([(&store_key[..], Some(&changed[..]))].into_iter(), |_, _| {}).unwrap();
    let value = store.get(slot(1), b"k").unwrap().unwrap();
    let found = StoredValue::open_trusted(value.as_bytes()).1.unwrap();
    assert_eq!((found.context(), found.values()), (record(78, b"").context(), vec!["the value".into()]));
    assert!(value.check(b"k").is_err(), "the hash must cover the version vector");
}

#[test]
fn hashes_and_listings_do_not_read_the_value_log() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(folder.path());
    store.replace(&[replacement(b"k")], Lsn(1)).unwrap();
    store.index(&[("k".into(), KeyState::Values)]).unwrap();
    // Reading a directory is an I/O error.
    let segment = folder.path().join("values/0000000001");
    fs::remove_file(&segment).and_then(|()| fs::create_dir(&segment)).unwrap();

    let (hash, mut paged) = (replacement(b"k").value.map(|value| value.hash()), None);
    store.page(slot(1), None, &mut |_, hash| paged.replace(hash).is_none()).unwrap();
    assert_eq!((store.hash(slot(1), b"k"), paged), (Ok(hash), hash));
    assert_eq!(listed(&store), [b"k"]);
    assert!(store.get(slot(1), b"k").is_err());
}

#[test]
fn scan_returns_every_record_while_blocks_split() {
    let folder = tempfile::tempdir().unwrap();
    let mut writer = open(folder.path());
    let reader = writer.clone();
    writer.replace(&Vec::from_iter((0..=255).map(|number| replacement(&[number]))), Lsn(1)).unwrap();
    let mut seen = Vec::new();
    let mut split_ahead = |_, key: &[u8], _: &StoredValue| {
        if let [number] = *key {
            seen.push(number);
            writer.replace(&[replacement(&[number.saturating_add(30); 400])], Lsn(2)).unwrap();
        }
    };
    reader.scan(slot(1), slot(1), &mut split_ahead).unwrap();
    assert_eq!(seen, Vec::from_iter(0..=255));
}

#[test]
fn contents_and_position_survive_reopening_with_an_unfinished_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    open(folder.path()).replace(&[replacement(b"k")], Lsn(3)).unwrap();
    let leftover = folder.path().join("snap.0000000000000ABC.generating");
    File::create(&leftover).unwrap();
    let store = open(folder.path());
    assert!(!leftover.exists());
    assert_eq!((store.get(slot(1), b"k"), store.through()), (Ok(replacement(b"k").value), Ok(Lsn(3))));
}

#[test]
fn invalid_key_index_is_rebuilt_even_if_the_first_attempt_is_interrupted() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(folder.path());
    store.replace(&[replacement(b"b"), replacement(b"a")], Lsn(1)).unwrap();
    store.index(&[("stale".into(), KeyState::Values)]).unwrap();
    store.invalidate_index().unwrap();
    store.index_slots(slot(0), slot(0)).unwrap();
    drop(store);
    let store = open(folder.path());
    store.index_slots(slot(0), slot(SLOTS - 1)).unwrap();
    assert_eq!(listed(&store), [b"a", b"b"]);
}
