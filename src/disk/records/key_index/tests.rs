use std::time::{Duration, Instant};

use starling_core::rng::Rng;

use super::*;
use crate::files::{disk_usage, files_in};

type Contents = BTreeMap<Vec<u8>, IndexState>;

fn create(folder: &Path) -> KeyIndex {
    let index = KeyIndex::open(folder, None).unwrap();
    index.mark_complete();
    index
}

fn listed(index: &KeyIndex) -> Result<Contents, StoreError> {
    Ok(scanned(index, KeyRange::default())?.0.into_iter().collect())
}

type Entries = Vec<(Vec<u8>, IndexState)>;

/// The entries of a range, and how many scans they took.
fn scanned(index: &KeyIndex, mut range: KeyRange) -> Result<(Entries, usize), StoreError> {
    let (mut found, mut scans) = (Vec::new(), 1);
    while let Some(stop) = index.scan(&range, &mut |key, state| {
        found.push((key.to_vec(), state));
        true
    })? {
        (range, scans) = (range.after(&stop), scans + 1);
    }
    Ok((found, scans))
}

#[test]
fn index_agrees_with_a_map_across_compactions_and_restarts() {
    let (folder, mut rng, mut model) = (tempfile::tempdir().unwrap(), Rng::from_number(1), Contents::new());
    let random_key = |rng: &mut Rng| {
        let start = vec![rng.below(2) as u8; if rng.below(8) == 0 { START_BYTES_MAX - 1 } else { 0 }];
        [start, (0..rng.below(4)).map(|_| rng.below(3) as u8).collect()].concat()
    };
    let mut index = create(folder.path());
    for round in 0..30 {
        for _ in 0..15 {
            let (key, state) = (random_key(&mut rng), IndexState(rng.bits() >> rng.below(64)));
            let is_removed = rng.below(3) == 0;
            index.write(&key, (!is_removed).then_some(state)).unwrap();
            _ = if is_removed { model.remove(&key) } else { model.insert(key, state) };
        }
        let generation = index.sync().unwrap();
        if round % 10 == 9 {
            drop(index);
            index = KeyIndex::open(folder.path(), generation).unwrap();
        }
        for reverse in [false, true].repeat(5) {
            let to = (rng.below(4) > 0).then(|| random_key(&mut rng).into());
            let range = KeyRange { from: random_key(&mut rng).into(), to, reverse };
            let expected = range.walk(model.clone().into_iter()).filter(|(key, _)| range.contains(key));
            assert!(expected.eq(scanned(&index, range.clone()).unwrap().0), "round {round}");
        }
    }
}

#[test]
fn outdated_or_partly_rebuilt_index_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let index = create(folder.path());
    index.write(b"old", Some(IndexState(1))).unwrap();
    assert_eq!([index.sync(), index.sync()], [Ok(Some(1)), Ok(Some(1))]);
    drop(index);
    for _ in 0..2 {
        let index = KeyIndex::open(folder.path(), Some(2)).unwrap();
        assert_eq!((index.is_complete(), listed(&index)), (false, Ok(Contents::new())));
        index.write(b"new", Some(IndexState(1))).unwrap();
        index.tree.flush().unwrap();
        assert_eq!(index.sync(), Ok(None));
    }
}

#[test]
fn corruption_never_changes_a_listing() {
    let mut noticed = 0;
    for seed in 0..24 {
        let (folder, mut rng) = (tempfile::tempdir().unwrap(), Rng::from_number(seed));
        let index = create(folder.path());
        (0..300).for_each(|_| index.write(&rng.bits().to_le_bytes().repeat(4), Some(IndexState(1))).unwrap());
        let (generation, good) = (index.sync().unwrap(), listed(&index).unwrap());
        drop(index);
        let mut files = files_in(&folder.path().join(if seed % 3 == 0 { "" } else { "tables" })).unwrap();
        files.sort();
        let path = rng.pick(&files).unwrap();
        let mut bytes = fs::read(path).unwrap();
        let at = rng.index(bytes.len());
        if seed % 4 == 0 {
            bytes.truncate(at)
        } else {
            bytes[at] ^= 1 << rng.below(8)
        }
        fs::write(path, bytes).unwrap();
        let index = KeyIndex::open(folder.path(), generation).unwrap();
        match listed(&index) {
            Ok(found) if index.is_complete() => assert!(found == good, "seed {seed}"),
            _ => noticed += 1,
        }
    }
    assert!(noticed > 12, "{noticed}");
}

#[test]
fn no_corrupt_length_at_the_end_of_a_table_aborts_the_process() {
    let folder = tempfile::tempdir().unwrap();
    for offset in 1..200 {
        let index = create(folder.path());
        index.write(b"key", Some(IndexState(1))).unwrap();
        let (generation, good) = (index.sync().unwrap(), listed(&index).unwrap());
        drop(index);
        let path = files_in(&folder.path().join("tables")).unwrap().remove(0);
        let mut bytes = fs::read(&path).unwrap();
        *bytes.iter_mut().nth_back(offset).unwrap() ^= 0xff;
        fs::write(path, bytes).unwrap();
        let index = KeyIndex::open(folder.path(), generation).unwrap();
        assert!(!index.is_complete() || listed(&index) == Ok(good), "offset {offset}");
    }
}

#[test]
fn scan_over_removed_keys_stops_early_and_gets_them_compacted() {
    let folder = tempfile::tempdir().unwrap();
    let index = create(folder.path());
    (0..1_000_u32).for_each(|number| index.write(&number.to_be_bytes(), Some(IndexState(1))).unwrap());
    index.sync().unwrap();
    (400..500_u32).for_each(|number| index.write(&number.to_be_bytes(), None).unwrap());
    index.tree.flush().unwrap();
    let scan = |reverse| {
        let (found, scans) = scanned(&index, KeyRange { reverse, ..KeyRange::default() }).unwrap();
        assert_eq!(found.len(), 900);
        scans
    };
    assert!(index.tree.scan_limit(&KeyRange::default(), 9).is_some() && scan(false) <= 2 && scan(true) <= 2);
    let started = Instant::now();
    while scan(false) > 1 {
        assert!(started.elapsed() < Duration::from_secs(30), "timed out");
        index.tree.charge_scan(Duration::from_secs(1)).unwrap();
    }
}

#[test]
fn mass_deletion_frees_its_space() {
    let folder = tempfile::tempdir().unwrap();
    let keys = || (0..2_000_u64).map(|number| number.to_le_bytes().repeat(20));
    let index = create(folder.path());
    keys().for_each(|key| index.write(&key, Some(IndexState(1))).unwrap());
    let generation = index.sync().unwrap();
    drop(index);
    let (index, full) =
        (KeyIndex::open(folder.path(), generation).unwrap(), disk_usage(folder.path()).unwrap());
    keys().for_each(|key| index.write(&key, None).unwrap());
    index.sync().unwrap();
    let started = Instant::now();
    while disk_usage(folder.path()).unwrap() > full / 4 {
        assert!(started.elapsed() < Duration::from_secs(30), "timed out");
        std::thread::yield_now();
    }
}
