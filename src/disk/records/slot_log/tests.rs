use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::{KeyState, RecordHash, RecordSummary};
use starling_core::ring::slot::Slot;
use starling_core::rng::Rng;

use super::*;
use crate::records::header::Header;

type Image = BTreeMap<u64, Vec<Entry>>;

/// Blocks in memory, with the state that a crash after each write would leave.
#[derive(Default)]
struct Recorded {
    current: RefCell<Image>,
    images: RefCell<Vec<Image>>,
    reads: Cell<usize>,
}

impl Blocks for Recorded {
    fn read(&self, number: u64) -> Result<Vec<Entry>, StoreError> {
        self.reads.update(|reads| reads + 1);
        Ok(self.current.borrow()[&number].clone())
    }

    fn read_entry(&self, number: u64, position: usize) -> Result<Entry, StoreError> {
        Ok(self.read(number)?.swap_remove(position))
    }

    fn write(&self, number: u64, entries: &[Entry]) -> Result<(), StoreError> {
        assert_eq!(block::fitting(entries), entries.len());
        let mut current = self.current.borrow_mut();
        current.insert(number, entries.to_vec());
        current.retain(|_, entries| !entries.is_empty());
        self.images.borrow_mut().push(current.clone());
        Ok(())
    }
}

/// An entry that is due at `version`, or a removal.
fn entry(key: &[u8], version: Option<u64>) -> Entry {
    let header = version.map(|version| {
        let summary = RecordSummary { due_time: Some(WallTime(version)), ..RecordSummary::default() };
        Header { hash: RecordHash(version.into()), summary, ..Header::default() }.encode()
    });
    Entry { key: Bytes::copy_from_slice(key), header: header.unwrap_or_default().into() }
}

fn replay(image: &Image) -> (SlotLog, BTreeMap<Bytes, Entry>) {
    let (log, live) = SlotLog::replay(&Vec::from_iter(image.clone()));
    (log, live.into_iter().map(|entry| (entry.key.clone(), entry)).collect())
}

fn query(due_by: u64) -> DueQuery {
    DueQuery {
        slot: Slot::default(),
        after: None,
        keys_max: 1,
        due_by: WallTime(due_by),
        marks_after: NEVER,
        skips_tombstones: false,
    }
}

#[test]
fn log_agrees_with_a_map_and_a_crash_leaves_each_key_old_or_new() {
    let colliding =
        (0..u32::MAX).map(u32::to_le_bytes).find(|key| fingerprint(key) == fingerprint(b"k")).unwrap();
    let special = [b"k".to_vec(), colliding.to_vec(), vec![], vec![7; 3_000]];
    let all_keys = Vec::from_iter(special.into_iter().chain((0..60).map(|number| vec![number])));
    for seed in 0..30 {
        let mut rng = Rng::from_number(seed);
        let keys = &all_keys[..[3, 20, 64][seed as usize % 3]];
        let (stored, mut log, mut model) = (Recorded::default(), SlotLog::default(), BTreeMap::new());
        for version in 1..60 {
            let (count, removed_tenths) = (1 << rng.below(7), rng.below(11));
            let changes = BTreeMap::from_iter((0..count).map(|_| {
                let key = rng.pick(keys).unwrap();
                (Bytes::from(key.clone()), entry(key, (rng.below(10) >= removed_tenths).then_some(version)))
            }));
            let old = model.clone();
            let replaced = log.apply(&stored, changes.values().cloned().collect(), 100).unwrap();
            assert!(replaced.iter().eq(changes.keys().filter_map(|key| old.get(key))));
            model.extend(changes);
            model.retain(|_, entry: &mut Entry| !entry.is_removal());

            let (replayed, contents) = replay(&stored.current.borrow());
            assert_eq!(
                (replayed.sum, replayed.length, &contents),
                (log.sum, log.length, &model),
                "seed {seed}"
            );
            assert!(log.length <= 2 * model.len() + 2 * ENTRIES_MAX);
            assert!(keys.iter().all(|key| log.get(&stored, key).unwrap().as_ref() == model.get(&key[..])));
            let omitted = Vec::from_iter(keys.iter().step_by(3).map(|key| &key[..]));
            let others = model.values().filter(|entry| !omitted.contains(&&entry.key[..]));
            let sum = others.map(|entry| entry.header().hash).fold(SlotSum::default(), SlotSum::with);
            assert_eq!(log.sum_without(&stored, &omitted), Ok(sum));
            let next_due = log.due(&stored, &query(0), |_| panic!("nothing is due"));
            assert_eq!(next_due, Ok(model.values().map(due_time).min()));

            let images = stored.images.take();
            for (_, found) in images.iter().map(replay) {
                let is_old_or_new = |key: &[u8]| [old.get(key), model.get(key)].contains(&found.get(key));
                assert!(keys.iter().all(|key| is_old_or_new(key)), "seed {seed}");
            }
            if let Some(image) = rng.pick(&images).filter(|_| version % 4 == 0) {
                (log, model) = replay(image);
                stored.current.replace(image.clone());
            }
        }
    }
}

#[test]
fn single_writes_fill_their_blocks_and_gc_reads_only_those_that_are_due() {
    let (stored, mut log) = (Recorded::default(), SlotLog::default());
    for number in 1..=160 {
        log.apply(&stored, vec![entry(&[number], Some(number.into()))], 100).unwrap();
    }
    stored.reads.set(0);
    assert_eq!(log.due(&stored, &query(20), drop), Ok(Some(WallTime(33))));
    assert_eq!((log.blocks.len(), stored.reads.get()), (10, 2));
}

#[test]
fn query_without_tombstones_reads_no_block_for_them() {
    let (stored, mut log) = (Recorded::default(), SlotLog::default());
    let summary = RecordSummary { state: KeyState::Deleted.into(), ..RecordSummary::default() };
    let tombstone =
        Entry { key: "a".into(), header: Header { summary, ..Header::default() }.encode().into() };
    log.apply(&stored, vec![tombstone, entry(b"b", Some(30))], 100).unwrap();
    let without_tombstones = DueQuery { skips_tombstones: true, ..query(20) };
    assert_eq!(
        (log.due(&stored, &without_tombstones, drop), stored.reads.get()),
        (Ok(Some(WallTime(30))), 0)
    );
    assert_eq!((log.due(&stored, &query(20), drop), stored.reads.get()), (Ok(None), 1));
}
