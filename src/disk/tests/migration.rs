//! Opens the golden data directories, which must never be regenerated.
//!
//! | format | contents |
//! | --- | --- |
//! | 1 | a node of a lab, written by Starling 0.1.0 |
//! | 6 | `key 1`, with 40,000 bytes in a file of their own |
//! | 8 | `key 0` to `key 499`, each with the value `v` |
//! | 10, 13 | the same keys, in `store-2` |

use std::cell::Cell;

use super::suspect_slots::drop_corrupt;
use super::*;
use crate::files::files_in;

fn sample(format: u32) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let sample =
        format!("{}/../../tests/golden/directory-format-{format}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let mut unpack = std::process::Command::new("tar");
    assert!(unpack.arg("-xzf").arg(sample).arg("-C").arg(folder.path()).status().unwrap().success());
    folder
}

/// How many of the 500 sample keys are intact. The others must be absent and unlisted.
fn intact_keys(disk: &mut Disk) -> u64 {
    let is_intact = |number: &u64| match read(disk, key(*number)) {
        Stored::Absent => false,
        stored => {
            assert_eq!(stored, Stored::Present(record(number + 1, b"v")));
            true
        }
    };
    let count = (0..500).filter(is_intact).count() as u64;
    assert_eq!(listed(disk), count);
    count
}

/// Opens a directory, and interrupts its migration after this many steps.
fn interrupt(path: &Path, steps: u32) {
    let done = Cell::new(0);
    let opened =
        Disk::open_with_interrupt(path, small_options(), || {}, || done.replace(done.get() + 1) >= steps);
    assert!(matches!(opened, Err(OpenError::Interrupted)), "{opened:?}");
}

#[test]
fn samples_open_in_full_and_accept_writes() {
    for format in [1, 6, 8, 10, 13] {
        let folder = sample(format);
        let mut disk = open_verified(folder.path());
        let records = disk.sums().records();
        match format {
            1 => assert!(records > 1_000, "{records} records"),
            6 => assert_eq!(read(&mut disk, key(1)), Stored::Present(record(1, &[1; 40_000]))),
            _ => assert_eq!(intact_keys(&mut disk), 500),
        }
        overwrite(&mut disk, key(500), 501, b"v");
        disk.close().unwrap();
        let mut disk = open_verified(folder.path());
        assert!(disk.untrusted_slots().is_empty(), "format {format}");
        assert_eq!((listed(&mut disk), disk.directory.format), (records + 1, 15));
        // Format 13 is not copied.
        assert_eq!(store_folders(folder.path()), [if format == 10 { "store-3" } else { "store-2" }]);
    }
}

#[test]
fn interrupted_migration_resumes_and_copies_each_value_once() {
    let folder = sample(8);
    interrupt(folder.path(), 0);
    assert_eq!(Directory::open(folder.path()).unwrap().format, 8, "nothing has been copied yet");
    let segments = || files_in(&folder.path().join("store-2/values")).map_or(0, |files| files.len());
    for run in 1..=4 {
        let opened = Disk::open_with_interrupt(folder.path(), small_options(), || {}, || segments() == run);
        assert!(matches!(opened, Err(OpenError::Interrupted)), "{opened:?}");
        assert_eq!(Directory::open(folder.path()).unwrap().format, 15);
    }
    // This one ends while the copy is being verified.
    interrupt(folder.path(), 20_000);
    let mut disk = open_verified(folder.path());
    assert_eq!((intact_keys(&mut disk), segments()), (500, 5));
    assert_eq!(disk.store_size.value_log, disk.store_size.live_bodies);
}

#[test]
fn migration_of_headers_resumes_and_copies_no_values() {
    use std::os::unix::fs::MetadataExt;

    let folder = sample(10);
    let inode = |store: &str| folder.path().join(store).join("values/0000000001").metadata().unwrap().ino();
    let (original, has_started) = (inode("store-2"), || folder.path().join("store-3").exists());
    let opened = Disk::open_with_interrupt(folder.path(), small_options(), || {}, has_started);
    assert!(matches!(opened, Err(OpenError::Interrupted)), "{opened:?}");
    fs::write(folder.path().join("store-3/kept"), "").unwrap();
    assert_eq!(intact_keys(&mut open_verified(folder.path())), 500);
    assert!(inode("store-3") == original && folder.path().join("store-3/kept").exists());
}

#[test]
fn corrupt_body_costs_a_migration_one_record() {
    let folder = sample(10);
    let segment =
        fs::File::options().write(true).open(folder.path().join("store-2/values/0000000001")).unwrap();
    segment.write_all_at(b"x", 0).unwrap();
    let mut disk = open_verified(folder.path());
    disk.untrusted_slots().clone().into_iter().for_each(|slot| _ = drop_corrupt(&mut disk, slot));
    assert_eq!(intact_keys(&mut disk), 499);
}

#[test]
fn corrupt_partial_copy_is_discarded() {
    for file in ["store-2/db", "store-2/values/0000000001"] {
        let folder = sample(8);
        interrupt(folder.path(), 1_000);
        flip_bit_in(&folder.path().join(file), b"v");
        assert_eq!(intact_keys(&mut open_verified(folder.path())), 500, "{file}");
    }
}

#[test]
fn leftover_copy_of_an_earlier_release_is_not_resumed() {
    let folder = sample(8);
    fs::rename(sample(6).path().join("store"), folder.path().join("store-2")).unwrap();
    assert_eq!(intact_keys(&mut open_verified(folder.path())), 500);
}

#[test]
fn old_store_with_a_corrupt_block_is_migrated_and_kept() {
    let folder = sample(8);
    flip_bit_in(
        &folder.path().join("store/blocks"),
        &records::headers::store_key(Slot::of_key(&key(77)), &key(77)),
    );
    let mut disk = open_verified(folder.path());
    assert_eq!(read(&mut disk, key(77)), Stored::Lost);
    disk.untrusted_slots().clone().into_iter().for_each(|slot| _ = drop_corrupt(&mut disk, slot));
    assert!((460..500).contains(&intact_keys(&mut disk)));
    assert_eq!(store_folders(folder.path()), ["corrupt-store", "store-2"]);
}

#[test]
fn corrupt_key_index_of_an_old_store_is_rebuilt() {
    let folder = sample(8);
    flip_bit_in(&folder.path().join("store/blocks"), b"\xff\xfekey 77");
    assert_eq!(intact_keys(&mut open_verified(folder.path())), 500);
}

#[test]
fn corrupt_old_database_is_salvaged_first() {
    for (format, old, new) in [(8, "store", "store-3"), (10, "store-2", "store-4")] {
        let folder = sample(format);
        let database = folder.path().join(old).join("db");
        flip_bit_in(&database, &fs::read(&database).unwrap()[..20]);
        interrupt(folder.path(), 1_000);
        assert_eq!(intact_keys(&mut open_verified(folder.path())), 500);
        assert_eq!(store_folders(folder.path()), [new]);
    }
}

#[test]
fn large_records_are_kept_with_a_store_that_has_lost_records() {
    let folder = sample(6);
    fs::write(folder.path().join("store/db"), b"truncated").unwrap();
    assert_eq!(read(&mut open_verified(folder.path()), key(1)), Stored::Lost);
    assert_eq!(store_folders(folder.path()), ["corrupt-large", "corrupt-store", "store-3"]);
}

#[test]
fn old_store_without_its_log_is_not_migrated() {
    let folder = sample(8);
    fs::remove_dir_all(folder.path().join("log")).unwrap();
    let error = Disk::open(folder.path(), small_options(), || {}).unwrap_err();
    assert!(matches!(error, OpenError::Untrusted(Untrusted::LogBehindStore { .. })), "{error}");
    assert_eq!(Directory::open(folder.path()).unwrap().format, 8);
}
