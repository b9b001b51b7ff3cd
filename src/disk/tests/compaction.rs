//! Tests compaction under normal use and when the process is killed.

use super::*;
use crate::files::files_in;

/// The size of the value log's files.
fn value_log_bytes(path: &Path) -> u64 {
    files_in(&path.join(&store_folders(path)[0]).join("values"))
        .unwrap()
        .iter()
        .map(|file| file.metadata().unwrap().len())
        .sum()
}

pub(super) fn compact(disk: &mut Disk, mut meanwhile: impl FnMut(&mut Disk)) {
    let before = disk.compaction.count;
    wait_until(disk, Disk::is_verified);
    flush(disk);
    disk.compaction.request(Target::ValueLog);
    let started = Instant::now();
    while disk.compaction.is_running() {
        meanwhile(disk);
        disk.wait(Duration::from_millis(20), &mut Vec::new()).unwrap();
        assert!(started.elapsed() < 6 * TIMEOUT, "timed out");
    }
    assert_eq!(disk.compaction.count, before + 1);
}

#[test]
fn writes_and_removals_during_compaction_are_not_undone() {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions { compact_bytes_per_second: 4 << 20, ..small_options() };
    let mut disk = open_with(folder.path(), options);
    put_keys(&mut disk, 600, value);
    let mut version = 10_000;
    let mut removed = 0;
    compact(&mut disk, |disk| {
        for _ in 0..5 {
            version += 1;
            // Mix existing keys on both sides of the compaction's cursor, new keys and removals.
            overwrite(disk, key(version % 500), version, &value(version));
            // Limit new keys, because a scan that is slower than the store grows never completes.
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
    assert!(!folder.path().join("store/values/0000000001").exists());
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
    // Dropped without closing: log entries after the last checkpoint are replayed.
    wait_until(&mut disk, |disk| disk.durable() == disk.engine.last());
    drop(disk);
    let mut disk = open(folder.path());
    assert_verifies(&mut disk);
    check(&mut disk);
    compact(&mut disk, |_| {});
    check(&mut disk);
    disk.close().unwrap();
    check(&mut open_verified(folder.path()));
}

#[test]
fn value_log_stays_bounded_under_overwrites_and_is_freed_by_removals() {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions {
        segment_bytes: 64 << 10,
        compact_floor_bytes: 0,
        compact_percent: 300,
        ..small_options()
    };
    let mut disk = open_with(folder.path(), options);
    let settle = |disk: &mut Disk| {
        disk.checkpoints.logged_bytes = disk.options.checkpoint_bytes;
        wait_until(disk, |disk| {
            !disk.is_dirty() && disk.store_busy_since.is_none() && !disk.compaction.is_running()
        });
    };
    let mut rng = starling_core::rng::Rng::from_number(4);
    for version in 1..=5_000 {
        overwrite(&mut disk, key(rng.below(500)), version, &value(version));
        if version % 250 == 0 {
            settle(&mut disk);
            assert!(value_log_bytes(folder.path()) <= 3 * disk.store_size.live, "after {version} writes");
        }
    }
    assert!((2..8).contains(&disk.compaction.count), "{} compactions", disk.compaction.count);
    disk.engine.clear_cache();
    for key in (0..500).map(key) {
        let Stored::Present(record) = read(&mut disk, key.clone()) else { panic!("{key:?} is gone") };
        disk.remove(Slot::of_key(&key), key.clone(), record.hash(&key)).unwrap();
    }
    settle(&mut disk);
    assert_eq!((value_log_bytes(folder.path()), disk.store_size.live), (0, 0));
}

#[test]
fn compaction_is_abandoned_on_close_and_when_space_runs_out() {
    let folder = tempfile::tempdir().unwrap();
    let slow = DiskOptions { compact_bytes_per_second: 1, ..small_options() };
    let mut disk = open_with(folder.path(), slow);
    put_keys(&mut disk, 300, value);
    flush(&mut disk);
    let run_one_step = |disk: &mut Disk| {
        disk.compaction.request(Target::ValueLog);
        wait_until(disk, |disk| disk.compaction.due() > Some(Instant::now() + TIMEOUT));
    };
    run_one_step(&mut disk);
    disk.start_store_job(StoreJob::Compact { target: Target::ValueLog, room: 1_000 });
    wait_until(&mut disk, |disk| !disk.compaction.is_running());
    run_one_step(&mut disk);
    assert_eq!(disk.compaction.count, 0);
    disk.close().unwrap();
    let mut disk = open_verified(folder.path());
    assert!((0..300).all(|number| matches!(read(&mut disk, key(number)), Stored::Present(_))));
}

/// Checks that all acknowledged versions exist and no slot is suspect.
fn check(folder: &Path, durable: &BTreeMap<u64, u64>, context: &str) {
    let mut disk = open(folder);
    for round in ["at once", "after the memtable flush"] {
        assert_has_versions(&mut disk, durable, &format!("{context}, {round}"));
        wait_until(&mut disk, |disk| disk.scrub.passes > 0);
    }
    assert_eq!(disk.untrusted_slots().len(), 0, "{context}");
}

/// Each child is killed after a random number of acknowledgements and compactions. `STARLING_KILLS` sets the
/// number of kills.
#[test]
#[ignore = "runs in .ci/full"]
fn nothing_durable_is_lost_to_kill_9_during_compactions() {
    let kills = std::env::var("STARLING_KILLS").map_or(10, |text| text.parse().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let mut durable = BTreeMap::new();
    let mut rng = starling_core::rng::Rng::from_number(30);
    let mut compactions = 0;
    for round in 0..kills {
        let (mut child, lines) = start_child(folder.path(), &[(COMPACT_REPEATEDLY, "1")]);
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

#[test]
fn all_keys_are_listed_at_every_step_of_flushes_and_a_compaction() {
    let folder = tempfile::tempdir().unwrap();
    let (mut disk, mut count, mut removed) = (open(folder.path()), 1, 0);
    update(&mut disk, key(1), put(1, Some(b"v")));
    compact(&mut disk, |disk| {
        // The first flush takes several batches.
        for _ in 0..if count == 1 { 600 } else { 5 } {
            count += 1;
            update(disk, key(count), put(count, Some(b"v")));
        }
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
