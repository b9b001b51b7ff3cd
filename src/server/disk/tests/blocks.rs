//! When a store begins to pack blocks, and that it keeps all records and their index.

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
    let mut disk = open_verified(path);
    for number in 0..count {
        assert_eq!(read(&mut disk, key(number)), Stored::Present(record(number + 1, b"v")));
    }
    assert_eq!(listed(&mut disk), count);
    disk
}

/// The number of blocks with several entries in the first store.
fn packed_blocks(path: &Path) -> usize {
    let (mut count, segment_bytes) = (0, super::super::sled::SEGMENT_BYTES as u64);
    sled_files::salvage::<OpenError>(&path.join("store"), segment_bytes, &mut |key, block| {
        count += usize::from(super::super::blocks::decode(&key, &block).unwrap().len() > 1);
        Ok(())
    })
    .unwrap();
    count
}

#[test]
fn format_rises_with_the_first_block_only() {
    let folder = tempfile::tempdir().unwrap();
    for (numbers, threshold, format) in
        [(0..200, 0, 1), (200..299, 300, 1), (299..400, 300, 7), (400..500, 0, 7)]
    {
        let count = numbers.end;
        write_keys(folder.path(), numbers, threshold);
        assert_eq!(packed_blocks(folder.path()) > 0, format == 7);
        assert_eq!(check_keys(folder.path(), count).directory.format, format);
    }
}

#[test]
fn salvaged_and_compacted_stores_keep_records_and_index() {
    let folder = tempfile::tempdir().unwrap();
    write_keys(folder.path(), 0..500, 1);
    fs::write(folder.path().join("failed"), "store").unwrap();
    compact(&mut check_keys(folder.path(), 500), |_| {});
    check_keys(folder.path(), 500);
}

/// The sample was written by [`write_keys`], and is never written again.
#[test]
fn sample_of_format_7_opens() {
    let folder = sample(7);
    assert!(packed_blocks(folder.path()) > 0);
    check_keys(folder.path(), 500);
}
