use std::io::Write;

use starling_core::ring::slot::SLOTS;
use starling_protocol::storage::store::contract;

use super::*;

#[test]
fn sled_store_satisfies_the_store_contract() {
    let folders = tempfile::tempdir().unwrap();
    let count = std::cell::Cell::new(0);
    for format in [1, blocks::FORMAT, block_file::FORMAT] {
        contract::check(|| {
            count.set(count.get() + 1);
            SledStore::open(&folders.path().join(count.get().to_string()), 8 << 20, format).unwrap()
        });
    }
}

#[test]
fn scan_returns_every_record_while_blocks_split() {
    let folder = tempfile::tempdir().unwrap();
    let mut writer = SledStore::open(folder.path(), 8 << 20, 1).unwrap();
    writer.set_format(block_file::FORMAT);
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

/// Sets each key to 1,000 copies of `byte`.
fn fill(store: &mut SledStore, keys: impl Iterator<Item = u8>, byte: u8) {
    let value = Some(StoredValue::from(Bytes::from(vec![byte; 1_000])));
    let batch = keys.map(|key| Replacement::new(contract::slot(1), vec![key].into(), value.clone()));
    store.replace(&Vec::from_iter(batch), Lsn(byte.into())).unwrap();
}

/// The first byte of each value that [`fill`] has written. Calls `meanwhile` after each.
fn first_bytes(store: &SledStore, mut meanwhile: impl FnMut()) -> Vec<u8> {
    let (slot, mut found) = (contract::slot(1), Vec::new());
    let mut visit = |_, _: &[u8], value: &StoredValue| {
        found.push(value.as_bytes()[0]);
        meanwhile();
    };
    store.scan(slot, slot, &mut visit).unwrap();
    found
}

fn open_with_blocks(folder: &Path) -> SledStore {
    SledStore::open(folder, 8 << 20, block_file::FORMAT).unwrap()
}

#[test]
fn scan_survives_reuse_of_block_file_space() {
    let folder = tempfile::tempdir().unwrap();
    let mut writer = open_with_blocks(folder.path());
    fill(&mut writer, 0..200, 1);
    let mut bytes = 2..5;
    let found =
        first_bytes(&writer.handle(), || bytes.by_ref().for_each(|byte| fill(&mut writer, 0..200, byte)));
    assert_eq!((found.len(), found[0], found[199]), (200, 1, 4));
}

#[test]
fn block_file_stays_small_under_updates_and_restarts() {
    let folder = tempfile::tempdir().unwrap();
    let mut expected = [0; 200];
    for run in 0..4 {
        let mut store = open_with_blocks(folder.path());
        // Each run leaves more keys unchanged.
        for step in 0..50 {
            let (first, byte) = (step % (10 - 2 * run) * 20, run * 50 + step);
            fill(&mut store, first..first + 20, byte);
            expected[usize::from(first)..][..20].fill(byte);
        }
        assert_eq!(first_bytes(&store, || {}), expected);
        let length = folder.path().join("blocks").metadata().unwrap().len();
        assert!((200_000..400_000).contains(&length), "{length} bytes for 200 values of 1,000");
        store.close().unwrap();
    }
}

/// The worst case for a power failure: the block file keeps all later writes, and sled keeps none.
#[test]
fn blocks_of_the_last_synced_state_are_not_overwritten() {
    let [folder, crashed] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut store = open_with_blocks(folder.path());
    fill(&mut store, 0..200, 2);
    store.checkpoint().unwrap();
    store.close().unwrap();
    let copy = |path: &Path| fs::copy(path, crashed.path().join(path.file_name().unwrap())).unwrap();
    files_in(folder.path()).unwrap().iter().for_each(|path| _ = copy(path));
    // Too few updates to trigger a sync of sled.
    let mut store = open_with_blocks(folder.path());
    (3..8).for_each(|byte| fill(&mut store, (byte * 20..).take(5), byte));
    copy(&folder.path().join("blocks"));
    assert_eq!(first_bytes(&open_with_blocks(crashed.path()), || {}), [2; 200]);
}

#[test]
fn keys_in_a_block_corrupted_at_runtime_read_as_corrupt_not_absent() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open_with_blocks(folder.path());
    fill(&mut store, 0..2, 1);
    File::options().write(true).open(folder.path().join("blocks")).unwrap().write_all(b"rot").unwrap();
    let is_corrupt = |store: &SledStore, key| {
        store.get(contract::slot(1), &[key]).unwrap().unwrap().check(&[key]).is_err()
    };
    assert!(is_corrupt(&store, 0));
    // A write replaces the corrupt block. Its other key must still not look absent.
    fill(&mut store, 1..2, 2);
    assert!(is_corrupt(&store, 0));
    assert_eq!(store.get(contract::slot(1), &[2]), Ok(None));
    assert_eq!(store.report_lost_blocks(), [Some(contract::slot(0)..=contract::slot(1))]);
    store.remove_lost_blocks().unwrap();
    assert_eq!((store.get(contract::slot(1), &[0]), first_bytes(&store, || {})), (Ok(None), vec![2]));
    store.close().unwrap();
    assert!(!open_with_blocks(folder.path()).is_indexed.load(Ordering::Relaxed));
}

#[test]
fn unreadable_block_counts_as_corruption_and_is_skipped_by_salvage() {
    let folder = tempfile::tempdir().unwrap();
    let store = SledStore::open(folder.path(), 8 << 20, 1).unwrap();
    let (last_key, block) = (store_key(contract::slot(1), b"z"), b"\xfe\x09");
    assert_eq!(store.adopt_blocks(vec![(last_key.clone(), block.to_vec())]), Ok(0));
    assert_eq!(store.get(contract::slot(1), b"k"), Ok(None));
    store.call(|db| db.insert(last_key, block)).unwrap();
    assert!(store.get(contract::slot(1), b"k").is_err() && store.is_damaged());
}

#[test]
fn contents_and_position_survive_reopening_with_an_unfinished_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let slot = contract::slot(5);
    let value = StoredValue::encode(b"k", &contract::record(1, b"v"));
    let key = Bytes::from_static(b"k");
    let mut store = SledStore::open(folder.path(), 8 << 20, 1).unwrap();
    store.replace(&[Replacement::new(slot, key, Some(value.clone()))], Lsn(3)).unwrap();
    store.checkpoint().unwrap();
    drop(store);
    let leftover = folder.path().join("snap.0000000000000ABC.generating");
    File::create(&leftover).unwrap().flush().unwrap();
    let store = SledStore::open(folder.path(), 8 << 20, 1).unwrap();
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
        let value = StoredValue::encode(key, &contract::record(1, b"v"));
        Replacement::new(Slot::of_key(key), Bytes::from_static(key), Some(value))
    };
    let store = SledStore::open(folder.path(), 8 << 20, 1).unwrap();
    // Writes as an older release would: without updating the key index, even if there is one.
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
        let mut store = SledStore::open(folder.path(), 8 << 20, 1).unwrap();
        let middle = Slot::new(SLOTS / 2).unwrap();
        store.index_slots(Slot::new(0).unwrap(), middle).unwrap();
        assert!(!store.is_indexed.load(Ordering::Relaxed));
        store.index_slots(middle, Slot::new(SLOTS - 1).unwrap()).unwrap();
        assert_eq!(listed(&store), expected);
        store.replace(&[], Lsn(behind)).unwrap();
        store.close().unwrap();
        let store = SledStore::open(folder.path(), 8 << 20, 1).unwrap();
        assert!(store.is_indexed.load(Ordering::Relaxed));
        write_as_before(&store, [b"d", b"c"], behind + 1).unwrap();
        store.call(|db| db.remove(store_key(Slot::of_key(b"a"), b"a"))).unwrap();
        store.close().unwrap();
    }
}

#[test]
fn no_handle_calls_sled_after_a_failure() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(folder.path(), 8 << 20, 1).unwrap();
    let handle = store.handle();
    let error = store.call::<()>(|_| panic!("a planted panic")).unwrap_err();
    assert_eq!(error, StoreError("a planted panic".to_owned()));
    assert_eq!(handle.get(contract::slot(1), b"k"), Err(error));
    assert!(store.checkpoint().is_err());
}
