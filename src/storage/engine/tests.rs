mod crashes;
mod due_keys;

use starling_core::causality::KeyState::{Mixed, Values};
use starling_core::causality::{Dot, MergeKind, OperationId, Put, PutKind, RecordAge};
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, GcEpoch, NodeId};
use starling_core::rng::Rng;
use starling_core::time::{Timestamp, WallTime};

use super::super::log::{LogId, Scanner, SegmentName, read_entries};
use super::super::op::{MetaKey, Ticket};
use super::super::store::contract::{put, record, slot};
use super::super::store::{MemoryStore, Replacement, sums_of};
use super::super::sums::{SlotSum, Sums};
use super::*;

const LOG: LogId = LogId(77);
const TICKET: Ticket = Ticket(0);
const ALL: (u16, u16) = (0, 16_383);

fn fresh() -> Engine<MemoryStore> {
    Engine::recover(MemoryStore::default(), Scanner::new(LOG).finish()).unwrap()
}

fn submit(engine: &mut Engine<MemoryStore>, request: DiskRequest) -> DiskReply {
    let mut replies = Vec::new();
    engine.submit(TICKET, request, &mut replies).unwrap();
    replies.pop().unwrap()
}

fn update(engine: &mut Engine<MemoryStore>, key: &'static [u8], change: Change) -> (Lsn, Applied) {
    let reply = submit(engine, DiskRequest::Update { slot: slot(1), key: key.into(), change });
    if let DiskReply::Applied { lsn, applied, .. } = reply { (lsn, applied) } else { panic!("{reply:?}") }
}

fn read(engine: &mut Engine<MemoryStore>, key: &'static [u8]) -> (Lsn, Stored) {
    let reply = submit(engine, DiskRequest::Read { slot: slot(1), key: key.into() });
    if let DiskReply::Read { lsn, stored, .. } = reply { (lsn, stored) } else { panic!("{reply:?}") }
}

fn sync(engine: &mut Engine<MemoryStore>) -> Vec<DiskReply> {
    let mut replies = Vec::new();
    while let Some(group) = engine.take_group() {
        engine.synced(group.through(), &mut replies);
    }
    replies
}

fn flush_batch(engine: &mut Engine<MemoryStore>) {
    while let Some(flush_batch) = engine.take_flush_batch(100) {
        flush_batch.write_to(engine.store_mut()).unwrap();
        engine.flushed(flush_batch);
    }
}

fn sync_and_flush(engine: &mut Engine<MemoryStore>) {
    sync(engine);
    flush_batch(engine);
}

fn merge(record: Record) -> Change {
    Change::Merge { kind: MergeKind::Plain, record, own: Actor(99), age: RecordAge::default() }
}

#[test]
fn update_is_applied_immediately_and_durable_when_its_group_is_synced() {
    let mut engine = fresh();
    let (first, applied) = update(&mut engine, b"k", put(1, Some(b"v")));
    assert!(matches!(applied, Applied::Changed { .. }));
    assert_eq!(first, Lsn(1));
    let group = engine.take_group().unwrap();
    let (second, _) = update(&mut engine, b"k", put(2, Some(b"w")));
    assert!(engine.take_group().is_none(), "a group is already in flight");
    let mut replies = Vec::new();
    engine.synced(group.through(), &mut replies);
    assert_eq!(replies, [DiskReply::Durable { through: first }]);
    assert_eq!(sync(&mut engine), [DiskReply::Durable { through: second }]);
    assert!(engine.take_group().is_none());
}

#[test]
fn read_returns_the_lsn_of_the_records_newest_entry() {
    let mut engine = fresh();
    assert_eq!(read(&mut engine, b"k"), (Lsn(0), Stored::Absent));
    update(&mut engine, b"k", put(1, Some(b"v")));
    update(&mut engine, b"another", put(2, Some(b"v")));
    assert_eq!(read(&mut engine, b"k"), (Lsn(1), Stored::Present(record(1, b"v"))));
    sync_and_flush(&mut engine);
    assert_eq!(read(&mut engine, b"k"), (Lsn(0), Stored::Present(record(1, b"v"))));
}

#[test]
fn compare_matches_only_the_current_intact_record_in_memtable_cache_or_store() {
    let (mut engine, key) = (fresh(), Bytes::from_static(b"k"));
    let slot = Slot::of_key(&key);
    let compare = |engine: &mut Engine<MemoryStore>, record: &Record| {
        let (lsn, is_equal) = engine.compare([(key.clone(), record.hash(&key))].into(), true).unwrap();
        (lsn, is_equal.into_vec())
    };
    let (held, other, unequal) = (record(1, b"v"), record(2, b"w"), (Lsn(0), vec![false]));
    engine.set_memory(1 << 20);
    assert_eq!(compare(&mut engine, &held), unequal, "absent");
    engine.update(slot, key.clone(), &merge(held.clone())).unwrap();
    assert_eq!(compare(&mut engine, &held), (Lsn(1), vec![true]), "the answer has to wait for the log");
    assert_eq!(compare(&mut engine, &other), unequal);
    sync_and_flush(&mut engine);
    engine.clear_cache();
    for place in ["store", "cache"] {
        assert_eq!(compare(&mut engine, &held), (Lsn(0), vec![true]), "{place}");
        assert!(engine.cached_bytes() > 0);
    }
    assert_eq!(compare(&mut engine, &other), unequal);
    engine.clear_cache();
    assert!(engine.store_mut().corrupt(slot, &key));
    assert_eq!(compare(&mut engine, &held), unequal, "a corrupt record must not match its stored hash");
}

#[test]
fn read_of_a_removed_key_returns_the_removal_lsn() {
    let (mut engine, key) = (fresh(), Bytes::from_static(b"k"));
    engine.verify(slot(1)).unwrap();
    update(&mut engine, b"k", merge(record(1, b"v")));
    assert_eq!(engine.read_hash(slot(1), &key), Ok((Lsn(1), Some(record(1, b"v").hash(&key)))));
    let removal = engine.remove(slot(1), key.clone(), record(1, b"v").hash(&key)).unwrap().unwrap();
    assert_eq!(read(&mut engine, b"k"), (removal, Stored::Absent));
    assert_eq!(engine.read_hash(slot(1), &key), Ok((removal, Some(RecordHash::ABSENT))));
    assert_eq!(read(&mut engine, b"another"), (Lsn(0), Stored::Absent));
}

#[test]
fn hashed_record_never_seems_older_than_its_last_change() {
    let (mut engine, keys) = (fresh(), [b"a", b"b", b"c"]);
    let written = keys.map(|key| update(&mut engine, key, put(1, Some(b"v"))).0);
    let changed_by = |engine: &mut Engine<MemoryStore>| {
        keys.map(|key| engine.read_hashed(slot(1), &key[..].into(), false).unwrap().1.unwrap().changed_by)
    };
    assert_eq!(changed_by(&mut engine), written);
    sync(&mut engine);
    while let Some(flush_batch) = engine.take_flush_batch(1) {
        flush_batch.write_to(engine.store_mut()).unwrap();
        engine.flushed(flush_batch);
        assert!(changed_by(&mut engine).iter().zip(&written).all(|(found, written)| found >= written));
    }
    assert_eq!(changed_by(&mut engine), [written[2]; 3]);
}

#[test]
fn listings_stay_complete_while_a_flush_writes_the_key_index() {
    let (mut engine, count) = (fresh(), 2 * super::super::memtable::BATCH_STATES_MIN + 1);
    for number in 0..count {
        let key = Bytes::from(number.to_string());
        engine.update(Slot::of_key(&key), key, &merge(record(1, b"v"))).unwrap();
    }
    sync(&mut engine);
    let mut flush_batches = 0;
    while let Some(flush_batch) = engine.take_flush_batch(1_024) {
        assert_eq!(engine.flushed_through(), Lsn(0));
        let scan_from_before = engine.scan_keys(Default::default(), usize::MAX, None);
        flush_batch.write_to(engine.store_mut()).unwrap();
        engine.flushed(flush_batch);
        flush_batches += 1;
        for scan in [scan_from_before, engine.scan_keys(Default::default(), usize::MAX, None)] {
            assert_eq!(scan.finish(engine.store()).unwrap().1.keys.len(), count);
        }
    }
    assert_eq!(
        (flush_batches, engine.flushed_through(), engine.unflushed_bytes()),
        (8 + 3, engine.last(), 0)
    );
}

#[test]
fn pages_of_unflushed_keys_are_bounded_in_bytes() {
    let mut engine = fresh();
    let keys = Vec::from_iter((0..100).map(|byte| &*vec![byte; 4 << 10].leak()));
    for key in &keys {
        update(&mut engine, key, put(1, Some(b"v")));
    }
    let last = Some(Bytes::from_static(keys[63]));
    let of_slot = engine.page(slot(1), None, 1_000).unwrap();
    assert!(of_slot.entries.len() == 64 && of_slot.next == last);
    let (_, of_all) = engine.scan_keys(Default::default(), 1_000, None).finish(engine.store()).unwrap();
    assert!(of_all.keys.len() == 64 && of_all.through == last);
}

#[test]
fn register_is_listed_as_mixed_during_a_ballot_without_an_extra_index_write() {
    let ballot = |round| Ballot { round, actor: Actor(1) };
    let promise = |round| Record::promise(ballot(round), GcEpoch::default());
    let accept = |round| record(1, b"v").next_state(ballot(round), None, WallTime(0)).0;
    let mut engine = fresh();
    // Returns the listed state after each record, and the index entries that a flush then writes.
    let mut apply = |records: Vec<Record>| {
        let listed = Vec::from_iter(records.into_iter().map(|record| {
            update(&mut engine, b"k", merge(record));
            engine.scan_keys(Default::default(), 9, None).finish(engine.store()).unwrap().1.keys[0].1
        }));
        sync(&mut engine);
        let batch = engine.take_flush_batch(100).unwrap();
        let written = Vec::from_iter(batch.states.iter().map(|(_, state)| state.at(None)));
        batch.write_to(engine.store_mut()).unwrap();
        engine.flushed(batch);
        assert_eq!(engine.unflushed_bytes(), 0);
        (listed, written)
    };
    assert_eq!(apply(vec![promise(2), accept(2)]), (vec![Mixed, Values], vec![Values]));
    assert_eq!(apply(vec![promise(3), accept(3)]), (vec![Mixed, Values], vec![]));
    assert_eq!(
        apply(vec![promise(5), accept(4)]),
        (vec![Mixed, Mixed], vec![Mixed]),
        "a late accept is no vote"
    );
    assert_eq!(apply(vec![accept(5)]), (vec![Values], vec![Values]));
}

#[test]
fn update_without_effect_is_not_logged() {
    let mut engine = fresh();
    update(&mut engine, b"k", put(1, Some(b"v")));
    let (lsn, applied) = update(&mut engine, b"k", merge(record(1, b"v")));
    assert_eq!((lsn, applied), (Lsn(1), Applied::Unchanged { record: record(1, b"v") }));
    let (lsn, applied) = update(&mut engine, b"k", put(1, Some(b"v")));
    assert_eq!(lsn, Lsn(1));
    assert!(matches!(applied, Applied::Adopted { changed: false, .. }));
    assert_eq!(engine.last(), Lsn(1));
    sync_and_flush(&mut engine);
    assert_eq!(update(&mut engine, b"k", merge(record(1, b"v"))).0, Lsn(0));
}

#[test]
fn flush_contains_only_synced_entries() {
    let mut engine = fresh();
    update(&mut engine, b"k", put(1, Some(b"v")));
    assert!(engine.take_flush_batch(100).is_none(), "nothing is synced");
    let group = engine.take_group().unwrap();
    update(&mut engine, b"k", put(2, Some(b"w")));
    engine.synced(group.through(), &mut Vec::new());
    let flushed = engine.take_flush_batch(100).unwrap();
    // The log may discard entry 1 once the store is flushed that far, so that entry's record must be written
    // to the store even though a newer record is pending.
    assert_eq!((flushed.through, flushed.records.len()), (Lsn(1), 1));
    assert_eq!(flushed.records[0].value, Some(StoredValue::encode(b"k", &record(1, b"v"))));
    flushed.write_to(engine.store_mut()).unwrap();
    engine.flushed(flushed);
    assert_eq!(read(&mut engine, b"k").0, Lsn(2));
}

#[test]
fn superseded_entries_count_as_unsynced_bytes_until_synced() {
    let mut engine = fresh();
    for number in 1..=20 {
        update(&mut engine, b"k", put(number, Some(b"v")));
    }
    // All twenty are logged, although only the last will reach the store.
    let waiting = engine.unsynced_bytes();
    let group = engine.take_group().unwrap();
    assert!(waiting > 20 * 20 && engine.unsynced_bytes() == waiting, "{waiting}");
    engine.synced(group.through(), &mut Vec::new());
    assert_eq!(engine.unsynced_bytes(), 0);
}

#[test]
fn corrupt_record_is_reported_lost_and_not_overwritten() {
    let mut engine = fresh();
    update(&mut engine, b"k", put(1, Some(b"v")));
    sync_and_flush(&mut engine);
    assert!(engine.store_mut().corrupt(slot(1), b"k"));
    assert_eq!(read(&mut engine, b"k"), (Lsn(0), Stored::Lost));
    assert_eq!(update(&mut engine, b"k", put(2, Some(b"w"))).1, Applied::Refused(Refusal::Lost));
    assert_eq!(update(&mut engine, b"k", merge(record(3, b"x"))).1, Applied::Refused(Refusal::Lost));
    let found = sums_of(engine.store(), slot(ALL.0), slot(ALL.1)).unwrap();
    assert_eq!(found.differing(&engine.sums_in_store(slot(ALL.0), slot(ALL.1))), [slot(1)]);
}

#[test]
fn engine_that_refuses_writes_still_accepts_retries_and_metadata() {
    let mut engine = fresh();
    update(&mut engine, b"k", put(1, Some(b"v")));
    let full = Refusal::DiskFull { free_bytes: 1 << 20, floor_bytes: 2 << 20 };
    engine.refuse(Some(full));
    assert_eq!(update(&mut engine, b"k", put(2, Some(b"w"))).1, Applied::Refused(full));
    assert!(matches!(update(&mut engine, b"k", put(1, Some(b"v"))).1, Applied::Adopted { .. }));
    assert!(matches!(update(&mut engine, b"k", merge(record(1, b"v"))).1, Applied::Unchanged { .. }));
    let entries = vec![(MetaKey::Start, Some(Bytes::from_static(b"s")))];
    let mut replies = Vec::new();
    engine.submit(TICKET, DiskRequest::Meta { entries }, &mut replies).unwrap();
    assert_eq!(replies, [DiskReply::MetaApplied { ticket: TICKET, lsn: Lsn(2) }]);
    engine.refuse(None);
    assert!(matches!(update(&mut engine, b"k", put(2, Some(b"w"))).1, Applied::Changed { .. }));
}

#[test]
fn remove_requires_the_certified_hash() {
    let mut engine = fresh();
    update(&mut engine, b"k", put(1, Some(b"v")));
    let hash = record(1, b"v").hash(b"k");
    let key = Bytes::from_static(b"k");
    assert_eq!(engine.remove(slot(1), key.clone(), RecordHash(5)).unwrap(), None);
    assert_eq!(engine.remove(slot(1), key.clone(), hash).unwrap(), Some(Lsn(2)));
    assert_eq!(read(&mut engine, b"k"), (Lsn(2), Stored::Absent));
    assert_eq!(engine.remove(slot(1), key, hash).unwrap(), None);
    assert_eq!(engine.sums().iter().count(), 0);
}

fn drop_corrupt(engine: &mut Engine<MemoryStore>) -> (Lsn, u64) {
    let reply = submit(engine, DiskRequest::DropCorrupt { slot: slot(1) });
    let DiskReply::CorruptDropped { lsn, dropped, .. } = reply else { panic!("{reply:?}") };
    (lsn, dropped)
}

/// Whether the slot's stored records match the slot checksum.
fn is_right(engine: &Engine<MemoryStore>) -> bool {
    sums_of(engine.store(), slot(1), slot(1)).unwrap() == engine.sums_in_store(slot(1), slot(1))
}

#[test]
fn only_corrupt_records_are_dropped() {
    let mut engine = fresh();
    let (_, applied) = update(&mut engine, b"a", put(1, Some(b"v")));
    let Applied::Changed { record: whole, .. } = applied else { panic!("{applied:?}") };
    update(&mut engine, b"b", put(2, Some(b"w")));
    sync_and_flush(&mut engine);
    assert!(is_right(&engine));
    assert!(engine.store_mut().corrupt(slot(1), b"b"));
    assert_eq!(read(&mut engine, b"b").1, Stored::Lost);
    assert!(!is_right(&engine));
    assert_eq!(drop_corrupt(&mut engine), (Lsn(4), 1));
    assert!(is_right(&engine), "the sum is correct immediately, without waiting for a flush");
    assert_eq!(read(&mut engine, b"b").1, Stored::Absent);
    assert_eq!(read(&mut engine, b"a").1, Stored::Present(whole.clone()));
    let left = SlotSum::default().with(whole.hash(b"a"));
    assert_eq!(engine.sums().get(slot(1)), left);
    assert_eq!(drop_corrupt(&mut engine), (Lsn(4), 0), "doing it again changes nothing");
    sync_and_flush(&mut engine);
    assert!(is_right(&engine));
    assert_eq!(sums_of(engine.store(), slot(1), slot(1)).unwrap().get(slot(1)), left);
}

#[test]
fn repair_corrects_the_checksum_of_a_slot_with_a_missing_record() {
    let mut engine = fresh();
    update(&mut engine, b"a", put(1, Some(b"v")));
    update(&mut engine, b"b", put(2, Some(b"w")));
    sync_and_flush(&mut engine);
    let (first, through) = (Bytes::from_static(b"a"), engine.flushed_through());
    let gone = Replacement::new(slot(1), first, None);
    engine.store_mut().replace(&[gone], through).unwrap();
    // Unflushed entries for the same key build on a record that the store has lost.
    update(&mut engine, b"a", put(3, Some(b"x")));
    update(&mut engine, b"a", put(4, Some(b"y")));
    assert!(!is_right(&engine));
    drop_corrupt(&mut engine);
    assert!(is_right(&engine));
    sync_and_flush(&mut engine);
    assert!(is_right(&engine));
    assert!(matches!(read(&mut engine, b"a").1, Stored::Present(_)));
}

/// Truncates the log after each entry in turn. The recovered slot must either match its checksum or be
/// detected as corrupt.
#[test]
fn crash_during_repair_leaves_a_checksum_mismatch() {
    let mut engine = fresh();
    let mut entries = Vec::new();
    let write = |engine: &mut Engine<MemoryStore>, entries: &mut Vec<Vec<u8>>| {
        while let Some(group) = engine.take_group() {
            let through = group.through();
            entries.push(group.finish(SegmentName { log: LOG, generation: 1 }));
            engine.synced(through, &mut Vec::new());
        }
    };
    for (number, key) in [b"a", b"b", b"c", b"d"].into_iter().enumerate() {
        update(&mut engine, key, put(number as u64 + 1, Some(b"v")));
        write(&mut engine, &mut entries);
    }
    flush_batch(&mut engine);
    // Checkpoint, so that replay cannot repair the store.
    engine.checkpoint(engine.flushed_through());
    write(&mut engine, &mut entries);
    for key in [b"b", b"c"] {
        engine.store_mut().corrupt(slot(1), key);
    }
    let corrupt = engine.store().clone();
    let before = entries.len();
    assert_eq!(drop_corrupt(&mut engine).1, 2);
    update(&mut engine, b"a", put(9, Some(b"w")));
    // Truncate the log entry by entry, as if each entry were in its own group.
    write(&mut engine, &mut entries);
    let (name, mut logged) = (SegmentName { log: LOG, generation: 1 }, Vec::new());
    read_entries(name, &entries.concat(), Lsn(0), |_, entry| logged.push(entry)).unwrap();
    let sums = engine.sums().get(slot(1));
    let (mut whole, mut doubtful) = (0, 0);
    for kept in before..=logged.len() {
        let mut group = Group::new(Lsn(1));
        logged[..kept].iter().for_each(|entry| _ = group.push(entry));
        let cut = Replay::of(LOG, [(1, &group.finish(name)[..])].into_iter()).unwrap();
        let mut again = Engine::recover(corrupt.clone(), cut).unwrap();
        flush_batch(&mut again);
        if is_right(&again) {
            whole += 1;
        } else {
            doubtful += 1;
            drop_corrupt(&mut again);
            sync_and_flush(&mut again);
            assert!(is_right(&again));
        }
        if kept == logged.len() {
            assert_eq!(again.sums().get(slot(1)), sums);
        }
    }
    // The slot is corrupt at three truncation points (after 0, 1 or 2 removals), and intact at two (after the
    // new checksum, and after the next write).
    assert_eq!((doubtful, whole), (3, 2));
}

#[test]
fn cache_serves_reads_until_corrupt_records_are_dropped() {
    let mut engine = fresh();
    engine.set_memory(1 << 20);
    update(&mut engine, b"k", put(1, Some(b"v")));
    sync_and_flush(&mut engine);
    let lost = Replacement::new(slot(1), Bytes::from_static(b"k"), None);
    engine.store_mut().replace(&[lost], Lsn(1)).unwrap();
    assert!(matches!(read(&mut engine, b"k").1, Stored::Present(_)));
    engine.drop_corrupt(slot(1)).unwrap();
    assert_eq!(read(&mut engine, b"k").1, Stored::Absent, "a rebuild must find the record missing");
}
