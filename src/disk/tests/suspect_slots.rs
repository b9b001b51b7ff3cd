//! Tests that flipped bits and lost records are detected by reads and the scrub, never served, reported once,
//! and dropped.

use starling_core::causality::RecordHash;
use starling_core::stored_value::StoredValue;
use starling_storage::engine::Engine;
use starling_storage::log::{Entry, Group, LogId};

use super::super::log::FoundLog;
use super::compaction::compact;
use super::*;

/// Flips a bit in a stored record, or removes the record, without a log entry.
fn corrupt(disk: &mut Disk, number: u64, is_lost: bool) -> Slot {
    let last = disk.engine.last();
    wait_until(disk, |disk| disk.engine.flushed_through() == last && disk.store_busy_since.is_none());
    let (key, slot) = (key(number), Slot::of_key(&key(number)));
    disk.engine.clear_cache();
    let store = disk.engine.store_mut();
    let mut bytes = store.get(slot, &key).unwrap().unwrap().as_bytes().to_vec();
    bytes[40] ^= 4;
    let value = (!is_lost).then(|| StoredValue::from(Bytes::from(bytes)));
    store.replace(&[Replacement::new(slot, key, value)], last).unwrap();
    slot
}

fn reported_corruption(disk: &mut Disk) -> Vec<DiskReply> {
    let mut replies = Vec::new();
    disk.poll(&mut replies).unwrap();
    replies.retain(|reply| matches!(reply, DiskReply::CorruptionFound { .. }));
    replies
}

pub(super) fn drop_corrupt(disk: &mut Disk, slot: Slot) -> (Lsn, u64) {
    let mut replies = Vec::new();
    disk.submit(Ticket(77), DiskRequest::DropCorrupt { slot }, &mut replies).unwrap();
    let started = Instant::now();
    loop {
        for reply in replies.drain(..) {
            if let DiskReply::CorruptDropped { ticket: Ticket(77), lsn, dropped } = reply {
                return (lsn, dropped);
            }
        }
        disk.wait(Duration::from_millis(50), &mut replies).unwrap();
        assert!(started.elapsed() < TIMEOUT);
    }
}

/// Opens a disk with this scrub rate and writes 200 keys.
fn disk_with_200_keys(path: &Path, scrub_bytes_per_second: u64) -> Disk {
    let options = DiskOptions { scrub_bytes_per_second, ..small_options() };
    let mut disk = open_with(path, options);
    put_keys(&mut disk, 200, value);
    disk
}

#[test]
fn reading_a_corrupt_record_makes_the_slot_suspect_until_it_is_dropped() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = disk_with_200_keys(folder.path(), 0);
    let slot = corrupt(&mut disk, 7, false);
    let mut replies = Vec::new();
    for _ in 0..2 {
        disk.submit(Ticket(1), DiskRequest::Read { slot, key: key(7) }, &mut replies).unwrap();
    }
    let lost = || DiskReply::Read { ticket: Ticket(1), lsn: Lsn(0), stored: Stored::Lost };
    let corruption = DiskReply::CorruptionFound { slots: vec![slot], why: CorruptionKind::Corrupt };
    assert_eq!(replies, [lost(), corruption, lost()], "reported once");
    assert!(reported_corruption(&mut disk).is_empty());
    assert!(disk.untrusted_slots().iter().eq([&slot]));

    let (lsn, dropped) = drop_corrupt(&mut disk, slot);
    assert_eq!((dropped, disk.untrusted_slots().len()), (1, 0));
    assert_eq!(read(&mut disk, key(7)), Stored::Absent);
    // Write the record again, as a rebuild would.
    update(&mut disk, key(7), put(900, Some(b"again")));
    wait_until(&mut disk, |disk| disk.durable() > lsn);
    drop(disk);
    let mut disk = open(folder.path());
    wait_until(&mut disk, Disk::is_verified);
    assert_eq!(disk.untrusted_slots().len(), 0, "the repair survives a restart");
    assert_eq!(read(&mut disk, key(7)), Stored::Present(record(900, b"again")));
}

#[test]
fn hash_read_detects_a_corrupt_value_only_if_it_reads_the_record() {
    for with_record in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let mut disk = disk_with_200_keys(folder.path(), 0);
        let slot = corrupt(&mut disk, 7, false);
        let mut read_hash = |key: Bytes| {
            let (request, mut replies) =
                (DiskRequest::ReadHash { slot: Slot::of_key(&key), key, with_record }, Vec::new());
            disk.submit(Ticket(1), request, &mut replies).unwrap();
            let DiskReply::ReadHash { found, .. } = replies.remove(0) else { panic!() };
            (found.map(|found| (found.hash, found.record)), replies)
        };
        let whole = record(9, &value(8));
        let found = Some((whole.hash(&key(8)), with_record.then_some(whole)));
        // From the store, and then from the cache.
        assert_eq!([read_hash(key(8)), read_hash(key(8))], [(found.clone(), vec![]), (found, vec![])]);
        assert_eq!(read_hash(key(999)), (Some((Default::default(), None)), vec![]));
        let corruption = DiskReply::CorruptionFound { slots: vec![slot], why: CorruptionKind::Corrupt };
        if with_record {
            assert_eq!([read_hash(key(7)), read_hash(key(7))], [(None, vec![corruption]), (None, vec![])]);
        } else {
            assert_eq!(read_hash(key(7)), (Some((record(8, &value(7)).hash(&key(7)), None)), vec![]));
        }
    }
}

#[test]
fn scrub_finds_corruption_that_no_read_hits() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = disk_with_200_keys(folder.path(), 1 << 30);
    let expected = [
        (corrupt(&mut disk, 7, false), CorruptionKind::Corrupt),
        (corrupt(&mut disk, 8, true), CorruptionKind::Mismatch),
    ];
    let mut replies = Vec::new();
    let started = Instant::now();
    let passes = disk.scrub.passes;
    while disk.scrub.passes < passes + 3 {
        disk.wait(Duration::from_millis(50), &mut replies).unwrap();
        assert!(started.elapsed() < TIMEOUT);
    }
    let mut found: Vec<_> = replies
        .iter()
        .filter_map(|reply| match reply {
            DiskReply::CorruptionFound { slots, why } => Some(slots.iter().map(|slot| (*slot, *why))),
            _ => None,
        })
        .flatten()
        .collect();
    found.sort();
    let mut expected = expected.to_vec();
    expected.sort();
    assert_eq!(found, expected, "reported once, however often it is found");
    assert_eq!(disk.suspect_slots.corrupt(), 1);
    for (slot, why) in expected {
        let (_, dropped) = drop_corrupt(&mut disk, slot);
        assert_eq!(dropped, u64::from(why == CorruptionKind::Corrupt));
    }
    let passes = disk.scrub.passes;
    wait_until(&mut disk, |disk| disk.scrub.passes >= passes + 2);
    assert_eq!(disk.untrusted_slots().len(), 0);
    assert_eq!(read(&mut disk, key(7)), Stored::Absent);
    assert_eq!(read(&mut disk, key(8)), Stored::Absent);
    assert!(disk.scrub.bytes > 0);
    disk.close().unwrap();
    let mut disk = open(folder.path());
    assert_verifies(&mut disk);
}

#[test]
fn existing_corruption_is_reported_after_startup() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = disk_with_200_keys(folder.path(), 0);
    flush(&mut disk);
    disk.begin_checkpoint();
    await_checkpoint(&mut disk);
    let slot = corrupt(&mut disk, 7, false);
    disk.close().unwrap();
    let mut disk = open(folder.path());
    let mut replies = Vec::new();
    while disk.scrub.passes == 0 {
        disk.wait(Duration::from_millis(50), &mut replies).unwrap();
    }
    assert!(
        replies.contains(&DiskReply::CorruptionFound { slots: vec![slot], why: CorruptionKind::Corrupt })
    );
}

/// The startup verification may not have reached the slot yet, so the first request for it verifies it.
#[test]
fn record_missing_at_open_is_reported_lost_by_the_first_read() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = disk_with_200_keys(folder.path(), 0);
    flush(&mut disk);
    disk.begin_checkpoint();
    await_checkpoint(&mut disk);
    corrupt(&mut disk, 8, true);
    disk.close().unwrap();
    let mut disk = open(folder.path());
    assert_eq!(read_lost(&mut disk, 8), Stored::Lost);
    assert!(disk.untrusted_slots().contains(&Slot::of_key(&key(8))));
}

#[test]
fn warm_up_fills_the_cache_and_reports_corruption() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = disk_with_200_keys(folder.path(), 0);
    let slot = corrupt(&mut disk, 8, true);
    disk.close().unwrap();
    let mut disk = open_with(folder.path(), DiskOptions { warm_up_max: TIMEOUT, ..small_options() });
    assert!(disk.engine.cached_bytes() > 199_000);
    assert!(disk.untrusted_slots().iter().eq([&slot]));
    assert_eq!(
        reported_corruption(&mut disk),
        [DiskReply::CorruptionFound { slots: vec![slot], why: CorruptionKind::Mismatch }]
    );
}

#[test]
fn verification_covers_slots_that_an_interrupted_warm_up_missed() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = disk_with_200_keys(folder.path(), 0);
    let last_key = (0..200).max_by_key(|number| Slot::of_key(&key(*number))).unwrap();
    let slot = corrupt(&mut disk, last_key, true);
    disk.close().unwrap();
    let (options, slots) = (DiskOptions { warm_up_max: TIMEOUT, ..small_options() }, std::cell::Cell::new(0));
    let is_interrupted = || slots.replace(slots.get() + 1) >= 50;
    let mut disk = Disk::open_with_interrupt(folder.path(), options, || {}, is_interrupted).unwrap();
    assert!((50_000..100_000).contains(&disk.engine.cached_bytes()) && disk.untrusted_slots().is_empty());
    wait_until(&mut disk, Disk::is_verified);
    assert!(disk.untrusted_slots().iter().eq([&slot]));
}

#[test]
fn verification_finds_a_stray_record() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = disk_with_200_keys(folder.path(), 0);
    // A record that was never logged, in a slot that should be empty.
    let is_free = |key: &Bytes| disk.sums().get(Slot::of_key(key)).count == 0;
    let stray = (200..).map(key).find(is_free).unwrap();
    let (slot, encoded) = (Slot::of_key(&stray), StoredValue::encode(&stray, &record(1, b"v")));
    let last = disk.engine.last();
    wait_until(&mut disk, |disk| disk.flushed_through() == last && disk.store_busy_since.is_none());
    disk.engine.store_mut().replace(&[Replacement::new(slot, stray, Some(encoded))], last).unwrap();
    disk.close().unwrap();

    let options = DiskOptions { warm_up_max: TIMEOUT, scrub_bytes_per_second: 0, ..small_options() };
    let mut disk = open_with(folder.path(), options);
    wait_until(&mut disk, Disk::is_verified);
    assert!(disk.untrusted_slots().iter().eq([&slot]));
}

#[test]
fn store_size_is_correct_after_warm_up_and_replay() {
    let folder = tempfile::tempdir().unwrap();
    disk_with_200_keys(folder.path(), 0).close().unwrap();
    let lazy = DiskOptions { memtable_bytes: 1 << 20, warm_up_max: TIMEOUT, ..small_options() };
    let mut disk = open_with(folder.path(), lazy.clone());
    wait_until(&mut disk, |disk| disk.is_verified() && !disk.is_dirty());
    let last = (150..250).map(|number| overwrite(&mut disk, key(number), 1_000, b"short")).last().unwrap();
    wait_until(&mut disk, |disk| disk.durable() >= last);
    drop(disk);

    let live_bytes = |options| {
        let mut disk = open_with(folder.path(), options);
        assert_verifies(&mut disk);
        let bytes = disk.store_size.live;
        disk.close().unwrap();
        bytes
    };
    let (warmed_up, counted_anew) = (live_bytes(lazy), live_bytes(small_options()));
    assert!(warmed_up == counted_anew && counted_anew > 150_000, "{warmed_up}, {counted_anew}");
}

#[test]
fn scrub_continues_after_the_startup_verification() {
    let folder = tempfile::tempdir().unwrap();
    disk_with_200_keys(folder.path(), 0).close().unwrap();
    let mut disk = open_with(folder.path(), DiskOptions { warm_up_max: TIMEOUT, ..small_options() });
    wait_until(&mut disk, Disk::is_verified);
    let slot = corrupt(&mut disk, 8, true);
    wait_until(&mut disk, |disk| disk.untrusted_slots().contains(&slot));
}

/// Compaction copies corrupt records unchanged, so the corruption can still be detected and repaired.
#[test]
fn corrupt_store_can_be_compacted_and_then_repaired() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = disk_with_200_keys(folder.path(), 0);
    let slot = corrupt(&mut disk, 7, false);
    assert_eq!(read_lost(&mut disk, 7), Stored::Lost);
    disk.compaction.request(Target::ValueLog);
    wait_until(&mut disk, |disk| !disk.compaction.is_running());
    assert_eq!(disk.compaction.count, 1);
    assert_eq!(read_lost(&mut disk, 7), Stored::Lost);
    assert_eq!(drop_corrupt(&mut disk, slot).1, 1);
    flush(&mut disk);
    disk.close().unwrap();
    let mut disk = open(folder.path());
    assert_verifies(&mut disk);
    assert_eq!(read(&mut disk, key(7)), Stored::Absent);
}

#[test]
fn flipped_bit_in_the_value_log_costs_one_record() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = disk_with_200_keys(folder.path(), 1 << 30);
    wait_until(&mut disk, |disk| disk.flushed_through() >= Lsn(200));
    flip_bit_in(&folder.path().join("store/values/0000000001"), &value(7));
    compact(&mut disk, |_| {});
    wait_until(&mut disk, |disk| !disk.untrusted_slots().is_empty());
    assert_eq!(drop_corrupt(&mut disk, Slot::of_key(&key(7))).1, 1);
    assert!((0..200).filter(|number| !matches!(read(&mut disk, key(*number)), Stored::Present(_))).eq([7]));
    assert_eq!(listed(&mut disk), 199);
    disk.close().unwrap();
    assert!(open_verified(folder.path()).untrusted_slots().is_empty());
}

#[test]
fn records_in_a_missing_segment_or_value_log_are_lost_not_absent() {
    for is_log_missing in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        disk_with_200_keys(folder.path(), 0).close().unwrap();
        fs::remove_file(folder.path().join("store/values/0000000001")).unwrap();
        if is_log_missing {
            fs::remove_dir(folder.path().join("store/values")).unwrap();
        }
        let mut disk = open(folder.path());
        assert!((0..200).all(|number| read_lost(&mut disk, number) == Stored::Lost));
    }
}

fn read_lost(disk: &mut Disk, number: u64) -> Stored {
    let mut replies = Vec::new();
    let (slot, key) = (Slot::of_key(&key(number)), key(number));
    disk.submit(Ticket(2), DiskRequest::Read { slot, key }, &mut replies).unwrap();
    match replies.swap_remove(0) {
        DiskReply::Read { stored, .. } => stored,
        other => panic!("{other:?}"),
    }
}

/// Flips each byte of a multi-segment log in turn. Either all acknowledged entries are read, or the directory
/// is untrusted. Only the last group of a log without an end marker may be treated as torn.
#[test]
#[ignore = "runs in .ci/full"]
fn flipped_log_byte_is_detected_or_truncates_only_the_last_group() {
    let folder = tempfile::tempdir().unwrap();
    let identity = LogId(9);
    let log = folder.path().join("log");
    // Checks the records that the log replays, and returns its end.
    let scan = |folder: &Path| {
        let engine = Engine::recover(
            starling_storage::store::MemoryStore::default(),
            FoundLog::read(folder, identity, 0)?.1,
        )
        .unwrap();
        let is_intact = |number: &u64| {
            let key = key(*number);
            engine.peek(Slot::of_key(&key), &key)
                == Ok(Some(StoredValue::encode(&key, &record(*number, b"a value"))))
        };
        assert!((1..=30).filter(is_intact).eq(1..=engine.last().0));
        Ok(engine.last())
    };
    for run in 0..3_u64 {
        // Leave the log unclosed, so that only the next start writes an end marker.
        let mut segments = FoundLog::read(&log, identity, 0).unwrap().0.resume(1 << 20).unwrap();
        for number in 10 * run + 1..=10 * run + 10 {
            let (key, record) = (key(number), record(number, b"a value"));
            let (slot, value) = (Slot::of_key(&key), StoredValue::encode(&key, &record));
            let mut group = Group::new(Lsn(number));
            group.push(&Entry::Put { slot, key, old: RecordHash(0), value });
            segments.append(group).unwrap();
        }
    }
    let good = scan(&log).unwrap();
    let segments = log_segments(&log);
    assert!(segments.len() >= 3);
    let (mut refused, mut cut, mut padding) = (0, 0, 0);
    let mut cut_at = BTreeSet::new();
    for (number, path) in segments.iter().enumerate() {
        let bytes = fs::read(path).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        // Only the used part of the file is written, to keep the test fast; the rest is zeros.
        for at in 0..used {
            let mut bad = bytes[..used + 64].to_vec();
            bad[at] ^= 1 << (at % 8);
            fs::write(path, &bad).unwrap();
            match scan(&log) {
                Err(OpenError::Untrusted(_)) => refused += 1,
                Err(error) => panic!("{error}"),
                Ok(end) if end == good => padding += 1,
                Ok(end) => {
                    assert_eq!(number, segments.len() - 1, "byte {at} of {}", path.display());
                    cut_at.insert(end);
                    cut += 1;
                }
            }
        }
        fs::write(path, &bytes).unwrap();
    }
    assert_eq!(cut_at.len(), 1, "only the last group may be truncated: {cut_at:?}");
    assert!(refused > 10 * padding && cut > 56, "{refused} {cut} {padding}");
}
