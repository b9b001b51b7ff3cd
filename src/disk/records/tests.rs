use starling_storage::store::contract::{self, record, slot};
use std::fs;

use super::headers::store_key;
use super::*;

fn open(folder: &Path) -> SledStore {
    SledStore::open(&folder.join("store"), &DiskOptions::default()).unwrap()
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
    store.keys(&KeyRange::default(), &mut add).unwrap();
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
    let dot = |at: u64| [1, at].map(u64::to_le_bytes).concat();
    let block_key = store_key(slot(1), &[0; 8]);
    let mut entries = block::decode(store.database.block(&block_key).unwrap().unwrap()).unwrap();
    assert_eq!(entries[0].header().version_vector, dot(77));

    entries[0].header = Header { version_vector: &dot(78), ..entries[0].header() }.encode().into();
    store.database.set_block(&block_key, Some(&block::encode(&entries))).unwrap();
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
    store.index(&[("k".into(), IndexState(1))]).unwrap();
    // Reading a directory is an I/O error.
    let segment = folder.path().join("store/values/0000000001");
    fs::remove_file(&segment).and_then(|()| fs::create_dir(&segment)).unwrap();

    let (hash, mut paged) = (replacement(b"k").value.map(|value| value.hash()), None);
    store.page(slot(1), None, &mut |_, hash| paged.replace(hash).is_none()).unwrap();
    assert_eq!((store.hash(slot(1), b"k"), paged), (Ok(hash), hash));
    assert_eq!(listed(&store), [b"k"]);
    assert!(store.get(slot(1), b"k").is_err());
}

#[test]
fn readers_see_every_record_while_slots_are_rewritten() {
    let folder = tempfile::tempdir().unwrap();
    let mut writer = open(folder.path());
    let of_slot = |number| (0..200).map(move |key| Replacement { slot: slot(number), ..replacement(&[key]) });
    let (reader, records) = (writer.clone(), Vec::from_iter((0..3).flat_map(of_slot)));
    writer.replace(&records, Lsn(1)).unwrap();
    let writing = std::thread::spawn(move || (0..40).for_each(|_| writer.replace(&records, Lsn(1)).unwrap()));
    for number in (0..3).cycle().take_while(|_| !writing.is_finished()) {
        let mut seen = Vec::new();
        reader.scan(slot(number), slot(number), &mut |_, key, _| seen.push(key[0])).unwrap();
        assert!(seen.into_iter().eq(0..200) && reader.may_contain(slot(number), &[7]));
        assert_eq!(reader.get(slot(number), &[7]), Ok(replacement(&[7]).value));
    }
    writing.join().unwrap();
}

#[test]
fn paused_scan_sees_later_writes() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(folder.path());
    for keys in [[b"a", b"d"], [b"a", b"c"], [b"a", b"b"]] {
        store.replace(&keys.map(|key| replacement(key)), Lsn(1)).unwrap();
        let mut next = None;
        store.page(slot(1), Some(b"a"), &mut |key, _| next.replace(key.to_vec()).is_some()).unwrap();
        assert_eq!(next.unwrap(), keys[1]);
    }
}

#[test]
fn contents_and_position_survive_reopening_with_an_unfinished_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    open(folder.path()).replace(&[replacement(b"k")], Lsn(3)).unwrap();
    let leftover = folder.path().join("store/snap.0000000000000ABC.generating");
    File::create(&leftover).unwrap();
    let store = open(folder.path());
    assert!(!leftover.exists());
    assert_eq!((store.get(slot(1), b"k"), store.through()), (Ok(replacement(b"k").value), Ok(Lsn(3))));
}

#[test]
fn block_that_sled_has_lost_is_corruption_and_not_absence() {
    for is_scan in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let mut store = open(folder.path());
        store.replace(&[replacement(b"k")], Lsn(1)).unwrap();
        store.database.set_block(&store_key(slot(1), &[0; 8]), None).unwrap();
        let result = if is_scan {
            store.page(slot(1), None, &mut |_, _| true)
        } else {
            store.get(slot(1), b"k").map(drop)
        };
        assert!(result.is_err() && store.database.is_corrupt());
    }
}

#[test]
fn copy_of_a_slot_has_only_its_live_entries() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [mut source, copy] = folders.each_ref().map(|folder| open(folder.path()));
    source.replace(&Vec::from_iter((0..100).map(|key| replacement(&[key]))), Lsn(1)).unwrap();
    source
        .replace(
            &Vec::from_iter((0..10).map(|key| Replacement::new(slot(1), vec![key].into(), None))),
            Lsn(2),
        )
        .unwrap();
    assert_eq!(source.headers.copy_slots(slot(0), 1, &copy.headers), Ok(Some(slot(2))));
    let stored_entries = |store: &SledStore| {
        let mut entries = 0;
        store
            .database
            .scan(&[], |_, block| block::decode(block).map(|block| entries += block.len()).map(|()| true))
            .unwrap();
        entries
    };
    assert_eq!([&source, &copy].map(stored_entries), [110, 90]);
    assert_eq!(copy.hash(slot(1), &[10]), source.hash(slot(1), &[10]));
}
