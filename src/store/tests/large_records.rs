//! Tests large records across overwrites, crashes, compaction and corruption.

use super::super::sled::files_in;
use super::*;

fn large(number: u64) -> Vec<u8> {
    vec![number as u8; 40_000]
}

fn files(data: &Path) -> Vec<PathBuf> {
    let folders = fs::read_dir(data.join("large")).into_iter().flatten();
    folders.flat_map(|folder| files_in(&folder.unwrap().path()).unwrap()).collect()
}

fn flush(disk: &mut Disk) {
    let last = disk.engine.last();
    wait_until(disk, |disk| disk.flushed_through() >= last);
    disk.engine.clear_cache();
}

fn has(disk: &mut Disk, number: u64, value: &[u8]) -> bool {
    matches!(read(disk, key(number)), Stored::Present(record) if record.values() == [value])
}

/// A closed directory in which key 1 has a large record.
fn directory() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = open(folder.path());
    overwrite(&mut disk, key(1), 1, &large(1));
    disk.close().unwrap();
    folder
}

#[test]
fn file_is_deleted_when_its_record_is_replaced_or_removed() {
    let folder = directory();
    let mut disk = open_verified(folder.path());
    disk.scrub.stop();
    for (version, value, count) in [(2, large(2), 1), (3, value(3), 0), (4, large(4), 1)] {
        overwrite(&mut disk, key(1), version, &value);
        flush(&mut disk);
        assert!(has(&mut disk, 1, &value));
        assert_eq!(files(folder.path()).len(), count);
    }
    let Stored::Present(record) = read(&mut disk, key(1)) else { panic!("the key is gone") };
    disk.remove(Slot::of_key(&key(1)), key(1), record.hash(&key(1))).unwrap();
    flush(&mut disk);
    assert!(files(folder.path()).is_empty() && disk.counts().contains(&("live_bytes", 0)));
}

#[test]
fn format_is_upgraded_only_when_the_first_file_is_written() {
    let folder = tempfile::tempdir().unwrap();
    let cases = [(1, 0, large(1), 1), (2, 32 << 10, value(2), 1), (3, 32 << 10, large(3), 6)];
    for (number, large_record_bytes, value, format) in cases {
        let mut disk =
            Disk::open(folder.path(), DiskOptions { large_record_bytes, ..small_options() }, || {}).unwrap();
        overwrite(&mut disk, key(number), number, &value);
        assert!(has(&mut disk, 1, &large(1)));
        disk.close().unwrap();
        let written = fs::read_to_string(folder.path().join("format")).unwrap();
        assert!(written.contains(&format!("starling-data {format} ")), "{written}");
    }
}

#[test]
fn crash_is_harmless_whether_sled_has_the_old_stub_or_the_new_one() {
    for falls_back in [true, false] {
        let (folder, checkpointed) = (directory(), tempfile::tempdir().unwrap());
        let store = folder.path().join("store");
        let mut disk = open_verified(folder.path());
        wait_until(&mut disk, |disk| !disk.is_dirty() && disk.checkpoints.unconfirmed_low_water.is_none());
        copy(&store, checkpointed.path());
        overwrite(&mut disk, key(1), 2, &large(2));
        flush(&mut disk);
        drop(disk);
        if falls_back {
            fs::remove_dir_all(&store).unwrap();
            fs::create_dir(&store).unwrap();
            copy(checkpointed.path(), &store);
        }
        let mut disk = open(folder.path());
        assert!(has(&mut disk, 1, &large(2)));
        wait_until(&mut disk, Disk::is_verified);
        flush(&mut disk);
        assert!(has(&mut disk, 1, &large(2)) && disk.untrusted_slots().is_empty());
    }
}

#[test]
fn file_without_a_stub_is_removed_after_a_start() {
    let folder = directory();
    let needed = files(folder.path());
    fs::write(needed[0].with_file_name(format!("{:04x}-1", Slot::of_key(&key(1)).get())), "left over")
        .unwrap();
    let mut disk =
        Disk::open(folder.path(), DiskOptions { warm_up_max: TIMEOUT, ..small_options() }, || {}).unwrap();
    wait_until(&mut disk, Disk::is_verified);
    assert_eq!(files(folder.path()), needed);
}

/// The warm-up finds the slot intact and sees no large-record file yet, so verification skips the slot and
/// never sees the stub.
#[test]
fn first_file_is_kept_when_written_during_log_replay() {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions { memtable_bytes: 1 << 20, warm_up_max: TIMEOUT, ..small_options() };
    let mut disk = Disk::open(folder.path(), options.clone(), || {}).unwrap();
    let lsn = overwrite(&mut disk, key(1), 1, &large(1));
    wait_until(&mut disk, |disk| disk.durable() >= lsn);
    drop(disk);
    assert!(!folder.path().join("large").exists());
    let mut disk = Disk::open(folder.path(), options, || {}).unwrap();
    wait_until(&mut disk, Disk::is_verified);
    flush(&mut disk);
    assert!(has(&mut disk, 1, &large(1)));
}

#[test]
fn missing_or_corrupt_file_counts_as_a_lost_record() {
    for damage in [|path: &Path| fs::remove_file(path), |path: &Path| fs::write(path, large(1))] {
        let folder = directory();
        damage(&files(folder.path())[0]).unwrap();
        let mut disk = open_verified(folder.path());
        assert!(disk.untrusted_slots().iter().eq([&Slot::of_key(&key(1))]));
        assert_eq!(read(&mut disk, key(1)), Stored::Lost);
    }
}

#[test]
fn salvaged_and_compacted_stores_keep_their_large_records() {
    let folder = directory();
    fs::write(folder.path().join("failed"), "store").unwrap();
    let (mut disk, mut version) = (open(folder.path()), 1);
    super::compaction::compact(&mut disk, |disk| {
        version += 1;
        overwrite(disk, key(2), version, &large(version));
    });
    flush(&mut disk);
    assert!(has(&mut disk, 1, &large(1)) && has(&mut disk, 2, &large(version)));
    assert_eq!(files(folder.path()).len(), 2);
}

/// The sample was written by [`directory`] and must never be regenerated.
#[test]
fn sample_of_format_6_opens() {
    let folder = sample(6);
    assert!(has(&mut open_verified(folder.path()), 1, &large(1)));
    assert_eq!(files(folder.path()).len(), 1);
}
