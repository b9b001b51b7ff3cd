//! Tests the conditions under which a store starts packing blocks, and checks that it keeps all records and
//! their index entries.

use super::compaction::{compact, listed};
use super::*;

fn write_keys(path: &Path, numbers: std::ops::Range<u64>, blocks_from_records: u64) {
    let mut disk = Disk::open(path, DiskOptions { blocks_from_records, ..small_options() }, || {}).unwrap();
    for number in numbers {
        update(&mut disk, key(number), put(number + 1, Some(b"v")));
    }
    disk.close().unwrap();
}

fn check_keys(path: &Path, count: u64) -> Disk {
    let mut disk =
        Disk::open(path, DiskOptions { blocks_from_records: 0, ..small_options() }, || {}).unwrap();
    wait_until(&mut disk, Disk::is_verified);
    for number in 0..count {
        assert_eq!(read(&mut disk, key(number)), Stored::Present(record(number + 1, b"v")));
    }
    assert_eq!(listed(&mut disk), count);
    disk
}

fn has_block_file(path: &Path) -> bool {
    path.join("store/blocks").exists()
}

/// The number of multi-entry blocks stored directly in sled.
fn blocks_in_sled(path: &Path) -> usize {
    let (mut count, segment_bytes) = (0, super::super::sled::SEGMENT_BYTES as u64);
    sled_files::salvage::<OpenError>(&path.join("store"), segment_bytes, u64::MAX, &mut |key, block| {
        count += usize::from(super::super::blocks::decode(&key, &block).unwrap().len() > 1);
        Ok(())
    })
    .unwrap();
    count
}

#[test]
fn format_7_keeps_blocks_in_sled_while_upgrades_are_disabled() {
    let folder = sample(7);
    let before = blocks_in_sled(folder.path());
    write_keys(folder.path(), 500..1_000, 0);
    assert!(blocks_in_sled(folder.path()) > before && !has_block_file(folder.path()));
    assert_eq!(check_keys(folder.path(), 1_000).directory.format, 7);
}

#[test]
fn format_is_upgraded_only_when_the_first_block_is_written() {
    let folder = tempfile::tempdir().unwrap();
    for (numbers, threshold, format) in
        [(0..200, 0, 1), (200..299, 300, 1), (299..400, 300, 8), (400..500, 0, 8)]
    {
        let count = numbers.end;
        write_keys(folder.path(), numbers, threshold);
        assert_eq!(has_block_file(folder.path()), format == 8);
        assert_eq!(check_keys(folder.path(), count).directory.format, format);
    }
}

#[test]
fn blocks_are_used_below_the_record_threshold_once_the_cache_is_full() {
    for (blocks_from_records, count, format) in [(50_000, 10, 1), (50_000, 100, 8), (0, 100, 1)] {
        let folder = tempfile::tempdir().unwrap();
        let options = DiskOptions { blocks_from_records, cache_bytes: 1 << 20, ..small_options() };
        let mut disk = Disk::open(folder.path(), options, || {}).unwrap();
        for number in 0..count {
            update(&mut disk, key(number), put(number + 1, Some(&[1; 16_000])));
        }
        wait_until(&mut disk, |disk| disk.flushed_through() == Lsn(count));
        assert_eq!((disk.directory.format, has_block_file(folder.path())), (format, format == 8));
    }
}

#[test]
fn missing_block_file_is_detected_at_startup() {
    let folder = tempfile::tempdir().unwrap();
    write_keys(folder.path(), 0..500, 1);
    fs::remove_file(folder.path().join("store/blocks")).unwrap();
    let slots: BTreeSet<Slot> = (0..500).map(|number| Slot::of_key(&key(number))).collect();
    assert_eq!(*open(folder.path()).untrusted_slots(), slots);
}

#[test]
fn salvaged_and_compacted_stores_keep_records_and_index() {
    let folder = tempfile::tempdir().unwrap();
    write_keys(folder.path(), 0..500, 1);
    fs::write(folder.path().join("failed"), "store").unwrap();
    compact(&mut check_keys(folder.path(), 500), |_| {});
    check_keys(folder.path(), 500);
}

/// The samples were written by [`write_keys`] and must never be regenerated. The format 7 sample has its
/// blocks in sled.
#[test]
fn samples_of_formats_7_and_8_open_and_accept_writes() {
    for format in [7, 8] {
        let folder = sample(format);
        assert_eq!(has_block_file(folder.path()), format == 8);
        assert_eq!(check_keys(folder.path(), 500).directory.format, format);
        write_keys(folder.path(), 500..510, 1);
        assert_eq!(check_keys(folder.path(), 510).directory.format, 8);
        assert!(folder.path().join("store").exists(), "the store was wrongly treated as corrupt");
    }
}
