//! Tests that sled's file shrinks when keys are removed.

use super::*;

const KEYS: u64 = 3_000;

/// Opens a disk that flushes only for checkpoints, and writes and flushes [`KEYS`] keys.
fn filled(path: &Path, options: DiskOptions) -> Disk {
    let options = DiskOptions { memtable_bytes: 1 << 20, checkpoint_bytes: 1 << 30, ..options };
    let mut disk = open_with(path, options);
    put_keys(&mut disk, KEYS, |_| b"v".into());
    checkpoint(&mut disk);
    disk
}

fn checkpoint(disk: &mut Disk) {
    disk.checkpoints.wanted = Some(disk.engine.last());
    wait_until(disk, |disk| !disk.is_dirty() && disk.store_busy_since.is_none());
}

/// Starts a compaction, and returns when it has copied a part of the database.
fn start_copy(disk: &mut Disk) {
    let requested = Instant::now();
    disk.compaction.request(Target::Database);
    wait_until(disk, |disk| disk.compaction.due() > Some(requested + Duration::from_millis(50)));
}

fn slow() -> DiskOptions {
    DiskOptions { compact_bytes_per_second: 128 << 10, ..small_options() }
}

fn assert_has_keys(path: &Path, count: u64) {
    let mut disk = open_verified(path);
    assert!(disk.untrusted_slots().is_empty());
    assert_eq!(listed(&mut disk), count);
    for number in 0..count {
        assert_eq!(read(&mut disk, key(number)), Stored::Present(record(number + 1, b"v")));
    }
}

#[test]
fn file_shrinks_after_most_keys_are_removed() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = filled(folder.path(), DiskOptions { compact_floor_bytes: 0, ..small_options() });
    let full = disk.database_bytes();
    assert!(!disk.compaction.is_running() && disk.compaction.count == 0);
    for number in 100..KEYS {
        let hash = record(number + 1, b"v").hash(&key(number));
        disk.remove(Slot::of_key(&key(number)), key(number), hash).unwrap().unwrap();
    }
    checkpoint(&mut disk);
    wait_until(&mut disk, |disk| disk.compaction.count == 1);
    assert!(disk.database_bytes() < full / 10, "{} of {full} bytes", disk.database_bytes());
    assert_eq!(store_folders(folder.path()), ["store-2"]);
    update(&mut disk, key(100), put(101, Some(b"v")));
    disk.close().unwrap();
    assert_has_keys(folder.path(), 101);
}

#[test]
fn checkpoint_waits_for_the_copy() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = filled(folder.path(), slow());
    start_copy(&mut disk);
    update(&mut disk, key(KEYS), put(KEYS + 1, Some(b"v")));
    checkpoint(&mut disk);
    assert_eq!((disk.compaction.count, store_folders(folder.path())), (1, vec!["store-2".to_owned()]));
    drop(disk);
    assert_has_keys(folder.path(), KEYS + 1);
}

#[test]
fn copy_is_abandoned_when_the_memtable_fills_or_space_runs_out() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = filled(folder.path(), slow());
    start_copy(&mut disk);
    wait_until(&mut disk, |disk| disk.store_busy_since.is_none());
    disk.start_store_job(StoreJob::Compact { target: Target::Database, room: 1_000 });
    wait_until(&mut disk, |disk| !disk.compaction.is_running());
    assert_eq!(store_folders(folder.path()), ["store"]);

    start_copy(&mut disk);
    disk.options.memtable_bytes = 0;
    update(&mut disk, key(KEYS), put(KEYS + 1, Some(b"v")));
    wait_until(&mut disk, |disk| !disk.compaction.is_running());
    assert_eq!((disk.compaction.count, store_folders(folder.path())), (0, vec!["store".to_owned()]));

    start_copy(&mut disk);
    disk.close().unwrap();
    assert_has_keys(folder.path(), KEYS + 1);
    assert_eq!(store_folders(folder.path()), ["store"]);
}

#[test]
fn node_keeps_its_store_if_the_copy_fails() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = filled(folder.path(), slow());
    start_copy(&mut disk);
    fs::write(folder.path().join("store-2/values"), "in the way").unwrap();
    wait_until(&mut disk, |disk| !disk.compaction.is_running());
    assert_eq!((disk.compaction.count, store_folders(folder.path())), (0, vec!["store".to_owned()]));
    disk.close().unwrap();
    assert_has_keys(folder.path(), KEYS);
}
