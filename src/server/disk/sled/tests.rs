use std::io::Write;

use super::*;
use crate::protocol::storage::store::contract;

#[test]
fn sled_store_satisfies_the_store_contract() {
    let folders = tempfile::tempdir().unwrap();
    let count = std::cell::Cell::new(0);
    for packs_blocks in [false, true] {
        contract::check(|| {
            count.set(count.get() + 1);
            let store = SledStore::open(&folders.path().join(count.get().to_string()), 8 << 20).unwrap();
            store.packs_blocks.store(packs_blocks, Ordering::Relaxed);
            store
        });
    }
}

#[test]
fn scan_misses_no_record_of_blocks_that_are_split_under_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut writer = SledStore::open(folder.path(), 8 << 20).unwrap();
    writer.pack_blocks();
    let (reader, slot) = (writer.handle(), contract::slot(1));
    let record = |number: u16, bytes| {
        Replacement::new(slot, number.to_be_bytes().to_vec().into(), Some(Bytes::from(vec![1; bytes]).into()))
    };
    writer.replace(&Vec::from_iter((0..2_000).map(|number| record(number, 400))), Lsn(1)).unwrap();
    let mut next = 0_u16;
    let mut split_ahead = |_, key: &[u8], _: &StoredValue| {
        assert_eq!(key, next.to_be_bytes());
        next += 1;
        writer.replace(&[record((next + 30).min(1_999), 3_000)], Lsn(2)).unwrap();
    };
    reader.scan(slot, slot, &mut split_ahead).unwrap();
    assert_eq!(next, 2_000);
}

#[test]
fn unreadable_block_is_damage_and_is_not_salvaged() {
    let folder = tempfile::tempdir().unwrap();
    let store = SledStore::open(folder.path(), 8 << 20).unwrap();
    let (last_key, block) = (store_key(contract::slot(1), b"z"), b"\xfe\x09");
    assert_eq!(store.adopt_block(&last_key, block), Ok(0));
    assert_eq!(store.get(contract::slot(1), b"k"), Ok(None));
    store.call(|db| db.insert(last_key, block)).unwrap();
    assert!(store.get(contract::slot(1), b"k").is_err() && store.is_damaged());
}

#[test]
fn contents_and_position_survive_reopening_with_an_unfinished_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let slot = contract::slot(5);
    let value = StoredValue::seal(b"k", &contract::record(1, b"v"));
    let key = Bytes::from_static(b"k");
    let mut store = SledStore::open(folder.path(), 8 << 20).unwrap();
    store.replace(&[Replacement::new(slot, key, Some(value.clone()))], Lsn(3)).unwrap();
    store.checkpoint().unwrap();
    drop(store);
    let leftover = folder.path().join("snap.0000000000000ABC.generating");
    File::create(&leftover).unwrap().flush().unwrap();
    let store = SledStore::open(folder.path(), 8 << 20).unwrap();
    assert!(!leftover.exists());
    assert_eq!(store.get(slot, b"k").unwrap(), Some(value));
    assert_eq!(store.through().unwrap(), Lsn(3));
}

#[test]
fn store_of_an_earlier_version_gets_a_key_index() {
    let folder = tempfile::tempdir().unwrap();
    let listed = |store: &SledStore| {
        let mut keys = Vec::new();
        store
            .keys(b"", &mut |key, _| {
                keys.push(key.to_vec());
                true
            })
            .map(|()| keys)
            .unwrap()
    };
    let holds = |key: &'static [u8]| {
        let value = StoredValue::seal(key, &contract::record(1, b"v"));
        Replacement::new(Slot::of_key(key), Bytes::from_static(key), Some(value))
    };
    let store = SledStore::open(folder.path(), 8 << 20).unwrap();
    // An earlier version writes no index, whether the store has one or not.
    let write_as_before = |store: &SledStore, keys: [&'static [u8]; 2], through: u64| {
        store.call(|db| {
            for Replacement { slot, key, value, .. } in keys.map(holds) {
                db.insert(store_key(slot, &key), value.unwrap().as_bytes().as_ref())?;
            }
            db.insert(APPLIED_LSN_KEY, &through.to_be_bytes())
        })
    };
    write_as_before(&store, [b"b", b"a"], 4).unwrap();
    store.close().unwrap();
    for (expected, behind) in [(vec![b"a", b"b"], 9), (vec![b"b", b"c", b"d"], 20)] {
        let mut store = SledStore::open(folder.path(), 8 << 20).unwrap();
        let middle = Slot::new(SLOTS / 2).unwrap();
        store.index_slots(Slot::new(0).unwrap(), middle).unwrap();
        assert!(!store.is_indexed.load(Ordering::Relaxed));
        store.index_slots(middle, Slot::new(SLOTS - 1).unwrap()).unwrap();
        assert_eq!(listed(&store), expected);
        store.replace(&[], Lsn(behind)).unwrap();
        store.close().unwrap();
        let store = SledStore::open(folder.path(), 8 << 20).unwrap();
        assert!(store.is_indexed.load(Ordering::Relaxed));
        write_as_before(&store, [b"d", b"c"], behind + 1).unwrap();
        store.call(|db| db.remove(store_key(Slot::of_key(b"a"), b"a"))).unwrap();
        store.close().unwrap();
    }
}

#[test]
fn no_handle_calls_sled_after_a_failure() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(folder.path(), 8 << 20).unwrap();
    let handle = store.handle();
    let error = store.call::<()>(|_| panic!("a planted panic")).unwrap_err();
    assert_eq!(error, StoreError("a planted panic".to_owned()));
    assert_eq!(handle.get(contract::slot(1), b"k"), Err(error));
    assert!(store.checkpoint().is_err());
}
