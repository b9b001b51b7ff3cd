//! Tests compaction under normal use, when the process is killed, and with corrupt contents.

use starling_core::wire::keys::KeyRange;

use super::*;
use crate::compaction::CompactionTask;

fn store_folders(path: &Path) -> Vec<String> {
    let names = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with("store")).collect()
}

pub(super) fn compact(disk: &mut Disk, mut meanwhile: impl FnMut(&mut Disk)) {
    let before = disk.compaction.count;
    wait_until(disk, Disk::is_verified);
    disk.compaction.request();
    let started = Instant::now();
    while disk.compaction.is_running() {
        meanwhile(disk);
        disk.wait(Duration::from_millis(20), &mut Vec::new()).unwrap();
        assert!(started.elapsed() < 6 * TIMEOUT, "timed out");
    }
    assert_eq!(disk.compaction.count, before + 1);
}

#[test]
fn writes_and_removals_during_compaction_reach_the_new_store() {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions { compact_bytes_per_second: 4 << 20, ..small_options() };
    let mut disk = Disk::open(folder.path(), options, || {}).unwrap();
    for number in 0..600 {
        update(&mut disk, key(number), put(number + 1, Some(&value(number))));
    }
    let mut version = 10_000;
    let mut removed = 0;
    compact(&mut disk, |disk| {
        for _ in 0..5 {
            version += 1;
            // Mix existing keys on both sides of the copy's position, new keys and removals.
            overwrite(disk, key(version % 500), version, &value(version));
            // Limit new keys, because a copy that grows more slowly than the store never completes.
            if version <= 10_400 {
                update(disk, key(version), put(version, Some(&value(version))));
            }
        }
        if removed < 100 {
            let number = 500 + removed;
            let Stored::Present(record) = read(disk, key(number)) else { panic!("key {number} is gone") };
            let slot = Slot::of_key(&key(number));
            assert!(disk.remove(slot, key(number), record.hash(&key(number))).unwrap().is_some());
            removed += 1;
        }
    });
    assert!(removed > 10 && version > 10_050, "{removed} removed, {version}");
    assert_eq!(store_folders(folder.path()), ["store-2"]);
    let sums = disk.sums().clone();
    let check = |disk: &mut Disk| {
        assert_eq!(*disk.sums(), sums);
        for number in (500..500 + removed).chain([1_000_000]) {
            assert_eq!(read(disk, key(number)), Stored::Absent);
        }
        for number in (0..500).chain(500 + removed..600).chain(10_001..=version.min(10_400)) {
            assert!(matches!(read(disk, key(number)), Stored::Present(_)), "key {number}");
        }
    };
    check(&mut disk);
    // Dropped without closing: log entries after the last checkpoint are replayed over the new store.
    wait_until(&mut disk, |disk| disk.durable() == disk.engine.last());
    drop(disk);
    let mut disk = open(folder.path());
    wait_until(&mut disk, Disk::is_verified);
    assert_eq!(disk.untrusted_slots().len(), 0);
    check(&mut disk);
    compact(&mut disk, |_| {});
    check(&mut disk);
    disk.close().unwrap();
    assert_eq!(store_folders(folder.path()), ["store-3"]);
    check(&mut open(folder.path()));
}

#[test]
fn oversized_store_is_compacted_automatically() {
    let folder = tempfile::tempdir().unwrap();
    // Disable blocks, because a block file reuses its space and would not grow with overwrites.
    let without_blocks = DiskOptions { blocks_from_records: 0, ..small_options() };
    let mut disk = Disk::open(folder.path(), without_blocks, || {}).unwrap();
    for round in 0..12 {
        for number in 0..1_000 {
            overwrite(&mut disk, key(number), 10_000 * (round + 1) + number, &value(number));
            if number % 100 == 0 {
                disk.wait(Duration::ZERO, &mut Vec::new()).unwrap();
            }
        }
        let last = disk.engine.last();
        wait_until(&mut disk, |disk| disk.engine.flushed_through() >= last);
    }
    disk.close().unwrap();
    let taken = |name: &str| disk_usage(&folder.path().join(name)).unwrap();
    let before = taken("store");
    let options = DiskOptions { compact_floor_bytes: 10 << 20, compact_percent: 300, ..small_options() };
    let mut disk = Disk::open(folder.path(), options, || {}).unwrap();
    wait_until(&mut disk, |disk| disk.compaction.count == 1 && !disk.compaction.is_running());
    assert_eq!(store_folders(folder.path()), ["store-2"]);
    let after = taken("store-2");
    assert!(after * 2 <= before, "{before} bytes before, {after} after");
    let count = |disk: &Disk, wanted: &str| disk.counts().iter().find(|(name, _)| *name == wanted).unwrap().1;
    assert_eq!(count(&disk, "disk_compactions"), 1);
    let live = count(&disk, "live_bytes");
    // Allow some overhead: records also hold the operation ids of the last minute.
    assert!((1_000_000..2_000_000).contains(&live), "{live} live bytes in 1,000 records of 1,000");
    disk.close().unwrap();
}

#[test]
fn emptied_store_is_compacted_again_and_frees_its_space() {
    let folder = tempfile::tempdir().unwrap();
    let all_in_store = DiskOptions { large_record_bytes: 0, ..small_options() };
    let mut disk = Disk::open(folder.path(), all_in_store, || {}).unwrap();
    for number in 0..400 {
        update(&mut disk, key(number), put(number + 1, Some(&vec![number as u8; 100_000])));
        wait_until(&mut disk, |disk| !disk.is_saturated());
    }
    wait_until(&mut disk, |disk| disk.engine.flushed_through() == disk.engine.last());
    compact(&mut disk, |_| {});
    let full = disk_usage(&folder.path().join("store-2")).unwrap();
    assert!(full > 40_000_000, "{full} bytes for 400 records of 100,000");
    disk.options.compact_floor_bytes = 16 << 20;
    disk.options.compact_percent = 300;
    for number in 0..400 {
        let Stored::Present(record) = read(&mut disk, key(number)) else { panic!("key {number} is gone") };
        let certified = record.hash(&key(number));
        assert!(disk.remove(Slot::of_key(&key(number)), key(number), certified).unwrap().is_some());
    }
    wait_until(&mut disk, |disk| {
        disk.engine.flushed_through() == disk.engine.last() && disk.store_busy_since.is_none()
    });
    disk.begin_checkpoint();
    wait_until(&mut disk, |disk| disk.compaction.count == 2 && !disk.compaction.is_running());
    let empty = disk_usage(&folder.path().join("store-3")).unwrap();
    assert!(empty <= 16 << 20, "{empty} bytes for an empty store");
}

#[test]
fn wrong_copy_is_discarded_and_the_store_stays_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = open(folder.path());
    for number in 0..300 {
        update(&mut disk, key(number), put(number + 1, Some(&value(number))));
    }
    wait_until(&mut disk, |disk| disk.engine.flushed_through() == Lsn(300));
    disk.compaction.request();
    // Corrupts the copy before it is compared; the old store is still intact.
    wait_until(&mut disk, |disk| disk.compaction.is_comparing());
    disk.store_busy_since = None;
    disk.start_store_job(StoreJob::Compact(CompactionTask::CorruptCopy));
    wait_until(&mut disk, |disk| !disk.compaction.is_running());
    assert_eq!((disk.compaction.count, store_folders(folder.path())), (0, vec!["store".to_owned()]));
    assert!(matches!(read(&mut disk, key(7)), Stored::Present(_)));
    assert_eq!(disk.untrusted_slots().len(), 0);
    compact(&mut disk, |_| {});
    disk.close().unwrap();
    let mut disk = open(folder.path());
    wait_until(&mut disk, Disk::is_verified);
    assert_eq!(disk.untrusted_slots().len(), 0);
}

#[test]
fn compaction_is_aborted_on_close_and_when_space_is_short() {
    let folder = tempfile::tempdir().unwrap();
    // Whether the next chunk is due far in the future.
    let waits_for_hours =
        |disk: &Disk| disk.compaction.due().is_some_and(|due| due > Instant::now() + TIMEOUT);
    let slow = || DiskOptions { compact_bytes_per_second: 1, ..small_options() };
    let mut disk = Disk::open(folder.path(), slow(), || {}).unwrap();
    for number in 0..300 {
        update(&mut disk, key(number), put(number + 1, Some(&value(number))));
    }
    // An empty store would be copied immediately.
    wait_until(&mut disk, |disk| disk.engine.flushed_through() == Lsn(300));
    disk.compaction.request();
    wait_until(&mut disk, waits_for_hours);
    assert_eq!(store_folders(folder.path()).len(), 2);
    disk.options.free_space_floor = u64::MAX;
    disk.check_space();
    wait_until(&mut disk, |disk| !disk.compaction.is_running());
    assert_eq!(store_folders(folder.path()), ["store"]);
    disk.options.free_space_floor = 0;
    disk.compaction.request();
    wait_until(&mut disk, waits_for_hours);
    assert_eq!(store_folders(folder.path()).len(), 2);
    disk.close().unwrap();
    assert_eq!(store_folders(folder.path()), ["store"]);
    let mut disk = open(folder.path());
    assert!((0..300).all(|number| matches!(read(&mut disk, key(number)), Stored::Present(_))));
}

#[test]
fn leftover_stores_that_cannot_be_removed_do_not_block_compaction() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = open(folder.path());
    update(&mut disk, key(1), put(1, Some(&value(1))));
    disk.close().unwrap();
    // Plain files with the names of stores cannot be removed as folders, even by root.
    for name in ["store-2", "store-9"] {
        fs::write(folder.path().join(name), "in the way").unwrap();
    }
    let mut disk = open(folder.path());
    compact(&mut disk, |_| {});
    disk.close().unwrap();
    let mut left = store_folders(folder.path());
    left.sort();
    assert_eq!(left, ["store-2", "store-3", "store-9"]);
    assert!(matches!(read(&mut open(folder.path()), key(1)), Stored::Present(_)));
}

/// Checks that all acknowledged versions exist, no slot is suspect, and one store is left.
fn check(folder: &Path, durable: &BTreeMap<u64, u64>, context: &str) {
    let mut disk = open(folder);
    assert_eq!(store_folders(folder).len(), 1, "{context}");
    for round in ["at once", "after the memtable flush"] {
        for (number, version) in durable {
            let Stored::Present(record) = read(&mut disk, key(*number)) else {
                panic!("{context}: key {number} is gone {round}")
            };
            assert!(version_of(&record) >= *version, "{context}: key {number} {round}");
        }
        wait_until(&mut disk, Disk::is_verified);
    }
    assert_eq!(disk.untrusted_slots().len(), 0, "{context}");
}

#[test]
fn crash_at_any_point_of_compaction_leaves_one_complete_store() {
    let folder = tempfile::tempdir().unwrap();
    let mut durable = BTreeMap::new();
    for (number, at) in ["begun", "copied", "synced", "chosen", "closed", "removed"].into_iter().enumerate() {
        let settings = [(COMPACT_REPEATEDLY, "1"), ("STARLING_DISK_TEST_DIE_AT", at)];
        let (mut child, lines) = start_child_with(folder.path(), &settings);
        for line in lines {
            if let Some(version) = line.split("durable ").nth(1) {
                let version: u64 = version.parse().unwrap();
                durable.insert(version % 300, version);
            }
        }
        assert_eq!(child.wait().unwrap().code(), None, "the child must be killed by a signal");
        check(folder.path(), &durable, at);
        let switched = number.saturating_sub(2);
        let expected = if switched == 0 { "store".to_owned() } else { format!("store-{}", switched + 1) };
        assert_eq!(store_folders(folder.path()), [expected], "{at}");
    }
    assert_eq!(durable.len(), 300);
}

/// Each child is killed after a random number of acknowledgements and compactions. `STARLING_KILLS` sets the
/// number of kills.
#[test]
fn nothing_durable_is_lost_to_kill_9_during_compactions() {
    let kills = std::env::var("STARLING_KILLS").map_or(10, |text| text.parse().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let mut durable = BTreeMap::new();
    let mut rng = starling_core::rng::Rng::from_number(30);
    let mut compactions = 0;
    for round in 0..kills {
        let (mut child, lines) = start_child_with(folder.path(), &[(COMPACT_REPEATEDLY, "1")]);
        let (mut acknowledged, target) = (0, rng.between(1, 2_500));
        // Start counting acknowledgements only after the child has printed `required` lines about
        // compactions. The first such line announces the first compaction.
        let (mut reported, required) = (0, rng.between(1, 3));
        for line in lines {
            if let Some(version) = line.split("durable ").nth(1) {
                let version: u64 = version.parse().unwrap();
                durable.insert(version % 300, version);
                acknowledged += u64::from(reported >= required);
            } else if line.contains("rewritten") {
                reported += 1;
            }
            if acknowledged == target {
                child.kill().unwrap();
            }
        }
        child.wait().unwrap();
        assert!(acknowledged >= target, "the child exited before it was killed");
        compactions += reported - 1;
        check(folder.path(), &durable, &format!("round {round}"));
    }
    assert!(compactions > kills / 4, "{compactions} compactions in {kills} rounds");
    println!("{kills} kills, {compactions} compactions");
}

/// The number of keys in the key index.
pub(super) fn listed(disk: &mut Disk) -> u64 {
    let (range, mut replies) = (KeyRange { from: Bytes::new(), to: None }, Vec::new());
    disk.submit(Ticket(3), DiskRequest::ListKeys { range, keys_max: 10_000 }, &mut replies).unwrap();
    let Some(DiskReply::KeysListed { page: Some(page), .. }) = replies.pop() else { panic!("no page") };
    page.keys.len() as u64
}

#[test]
fn all_keys_are_listed_at_every_step_of_flushes_and_a_compaction() {
    let folder = tempfile::tempdir().unwrap();
    let (mut disk, mut count, mut removed) = (open(folder.path()), 0, 0);
    compact(&mut disk, |disk| {
        // The first flush takes several batches.
        for _ in 0..if count == 0 { 600 } else { 5 } {
            count += 1;
            update(disk, key(count), put(count, Some(b"v")));
        }
        // Remove keys both before and after the copy has passed them.
        for _ in 0..3 {
            removed += 1;
            let gone = key(removed);
            disk.remove(Slot::of_key(&gone), gone.clone(), record(removed, b"v").hash(&gone)).unwrap();
        }
        assert_eq!(listed(disk), count - removed);
    });
    disk.close().unwrap();
    let mut disk = open(folder.path());
    wait_until(&mut disk, Disk::is_verified);
    assert_eq!(listed(&mut disk), count - removed);
}
