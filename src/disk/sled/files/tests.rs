//! These tests use databases written by sled.

use std::collections::BTreeMap;

use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::rng::Rng;

use super::inspection::inspect;
use super::salvage::salvage;
use super::*;
use crate::records::APPLIED_LSN_KEY;
use crate::records::headers::store_key;
use crate::sled::Database;

const SEGMENT_BYTES: usize = 8 << 20;

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

type Write = (Vec<u8>, Option<Vec<u8>>);

fn replacement(number: u64, value: Option<Vec<u8>>) -> Write {
    let key = format!("key {number}").into_bytes();
    (store_key(Slot::of_key(&key), &key), value)
}

fn open(folder: &Path) -> Database {
    Database::open(folder, SEGMENT_BYTES as u64, 1 << 20).unwrap()
}

/// Writes values to sled as they are, without packing them into blocks.
fn write(database: &Database, batch: &[Write], through: Lsn) {
    for (key, value) in BTreeMap::from_iter(batch.iter().cloned()) {
        database.set_metadata(&key, value.as_deref()).unwrap();
    }
    database.set_position(APPLIED_LSN_KEY, through).unwrap();
}

/// Inserts, replaces and removes random records in several runs of a database, and returns its contents. Some
/// values are so large that sled writes them to separate files.
fn write_randomly(folder: &Path, seed: u64, runs: u64, changes: u64) -> Contents {
    let mut rng = Rng::from_seed([seed as u8; 32]);
    let mut contents = Contents::new();
    for run in 1..=runs {
        let database = open(folder);
        for _ in 0..changes / 50 {
            let batch: Vec<_> = (0..50)
                .map(|_| {
                    let value = match rng.below(1_000) {
                        0..200 => None,
                        999 => Some(vec![rng.below(0xfd) as u8; 3 << 20]),
                        _ => Some(vec![rng.below(0xfd) as u8; 1 + rng.below(2_000) as usize]),
                    };
                    replacement(rng.below(changes / 2), value)
                })
                .collect();
            write(&database, &batch, Lsn(run - 1));
            for (store_key, value) in batch {
                match value {
                    Some(value) => contents.insert(store_key, value),
                    None => contents.remove(&store_key),
                };
            }
        }
        write(&database, &[], Lsn(run));
        database.sync().unwrap();
        drop(database);
    }
    contents
}

fn salvaged(folder: &Path) -> Contents {
    let mut found = Contents::new();
    salvage(folder, SEGMENT_BYTES as u64, u64::MAX, &mut |key, value| {
        found.insert(key, value);
        Ok(())
    })
    .unwrap();
    // Drop the entries that belong to no slot: the LSNs and the key index.
    found.retain(|key, _| !key.starts_with(&[0xff]));
    found
}

fn is_corrupt(folder: &Path, runs: u64) -> bool {
    let covers = |key: &[u8], value: &[u8]| key == APPLIED_LSN_KEY && *value == runs.to_be_bytes();
    inspect(folder, SEGMENT_BYTES as u64, true, Some(&covers)).unwrap().is_corrupt
}

#[test]
fn salvage_finds_all_records_of_an_intact_database() {
    for (seed, runs, changes) in [(1, 1, 50), (2, 1, 4_000), (3, 4, 10_000)] {
        let folder = tempfile::tempdir().unwrap();
        let contents = write_randomly(folder.path(), seed, runs, changes);
        assert!(!is_corrupt(folder.path(), runs), "seed {seed}");
        assert!(salvaged(folder.path()) == contents, "seed {seed}");
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn flipped_bit_is_detected_and_affects_one_page() {
    let folder = tempfile::tempdir().unwrap();
    let contents = write_randomly(folder.path(), 4, 2, 4_000);
    let db = folder.path().join("db");
    let good = fs::read(&db).unwrap();
    let mut rng = Rng::from_seed([5; 32]);
    let mut noticed = 0;
    for _ in 0..40 {
        let at = rng.below(good.len() as u64) as usize;
        let mut bad = good.clone();
        bad[at] ^= 1 << rng.below(8);
        fs::write(&db, &bad).unwrap();
        let found = salvaged(folder.path());
        let wrong = contents.iter().filter(|(key, value)| found.get(*key) != Some(value)).count();
        let is_noticed = is_corrupt(folder.path(), 2);
        assert!(is_noticed || wrong == 0, "byte {at}: {wrong} records are wrong");
        assert!(wrong < contents.len() / 4, "byte {at}: {wrong} of {} records are wrong", contents.len());
        noticed += u32::from(is_noticed);
    }
    assert!(noticed > 20, "only {noticed} flipped bits were detected");
}

/// Writes a database of several segments. Returns its records, its file, and the offset of each segment in
/// use.
fn several_segments(folder: &Path, runs: u64) -> (Contents, File, Vec<u64>) {
    let mut contents = Contents::new();
    for run in 1..=runs {
        let database = open(folder);
        let keys = (0..600).filter(|number| number % runs == run - 1);
        let batch =
            Vec::from_iter(keys.map(|number| replacement(number, Some(vec![number as u8 / 2; 16_000]))));
        write(&database, &batch, Lsn(run));
        database.sync().unwrap();
        drop(database);
        contents.extend(batch.into_iter().map(|(key, value)| (key, value.unwrap())));
    }
    let log = LogFile::open(folder, SEGMENT_BYTES as u64).unwrap().unwrap();
    assert!(log.segments.len() >= 3 && !is_corrupt(folder, runs));
    let file = File::options().read(true).write(true).open(&log.path).unwrap();
    (contents, file, log.segments.iter().map(|(_, offset)| *offset).collect())
}

#[test]
fn corrupt_or_zeroed_segment_header_loses_no_record() {
    let folder = tempfile::tempdir().unwrap();
    let (contents, file, offsets) = several_segments(folder.path(), 1);
    for offset in offsets {
        let mut good = [0; 512];
        file.read_exact_at(&mut good, offset).unwrap();
        for bad in [&[good[0] ^ 1][..], &[0; SEGMENT_HEADER], &[0; 512]] {
            file.write_all_at(bad, offset).unwrap();
            assert!(is_corrupt(folder.path(), 1), "segment at {offset}, {} bytes", bad.len());
            let found = salvaged(folder.path());
            let wrong = contents.iter().filter(|(key, value)| found.get(*key) != Some(value)).count();
            // Zeroing the sector also destroys the first message, which holds at most one page.
            assert!(
                wrong <= if bad.len() > SEGMENT_HEADER { 16 } else { 0 },
                "segment at {offset}: {wrong} records"
            );
        }
        file.write_all_at(&good, offset).unwrap();
    }
}

/// A database with a missing segment may be opened only if no record is lost. Two runs produce a snapshot.
#[test]
fn missing_segment_is_detected() {
    for runs in [1, 2] {
        let folder = tempfile::tempdir().unwrap();
        let (contents, file, offsets) = several_segments(folder.path(), runs);
        let (mut good, mut detected) = (vec![0; SEGMENT_BYTES], 0);
        for &offset in &offsets {
            let length = read_at(&file, &mut good, offset).unwrap();
            file.write_all_at(&vec![0; length], offset).unwrap();
            let is_detected = is_corrupt(folder.path(), runs);
            assert!(is_detected || salvaged(folder.path()) == contents, "{runs} runs, segment at {offset}");
            detected += usize::from(is_detected);
            file.write_all_at(&good[..length], offset).unwrap();
        }
        assert!(detected >= 2, "{detected} of {}", offsets.len());
    }
}

#[test]
fn parser_accepts_arbitrary_bytes_without_panic() {
    let mut rng = Rng::from_seed([6; 32]);
    let mut bytes = |length: u64, most: u64| -> Vec<u8> {
        let length = rng.below(length);
        (0..length).map(|_| rng.below(most) as u8).collect()
    };
    for round in 0..20_000 {
        // Small byte values produce numbers and lengths that are nearly valid.
        let some = bytes(200, if round % 2 == 0 { 256 } else { 12 });
        let leaf = format::Leaf::read(&some);
        assert!(leaf.is_none_or(|leaf| leaf.entries.len() <= some.len()));
        format::Leaf::is_last(&some);
        format::Change::read(&some);
        format::scan_segment(&some, some.len(), round % 12, &mut |_| ());
        format::segment_number(&some);
        SegmentHeader::read(&some, 64);
    }
}

#[test]
fn values_that_look_like_messages_do_not_slow_the_search() {
    // Back-to-back headers of 65,793-byte messages.
    let segment: Vec<u8> = [0xfa, 1, 1, 1, 1, 1].iter().copied().cycle().take(SEGMENT_BYTES).collect();
    let mut found = Vec::new();
    format::scan_segment(&segment, SEGMENT_BYTES, 1, &mut |item| found.push(item));
    assert_eq!(found, [format::SegmentItem::Tail(SEGMENT_HEADER)]);
}

#[test]
fn large_values_on_the_last_page_are_not_reported_as_corruption() {
    let folder = tempfile::tempdir().unwrap();
    let last = Slot::all().next_back().unwrap();
    for run in 1..=25 {
        let database = open(folder.path());
        let value = Some(vec![run as u8; 300 << 10]);
        let key = store_key(last, format!("{}", run % 12).as_bytes());
        write(&database, &[(key, value)], Lsn(run - 1));
        write(&database, &[], Lsn(run));
        database.sync().unwrap();
        drop(database);
        assert!(!is_corrupt(folder.path(), run), "run {run}");
    }
}

#[test]
fn log_ends_before_a_message_whose_blob_was_lost() {
    let folder = tempfile::tempdir().unwrap();
    let checkpointed = write_randomly(folder.path(), 1, 1, 50);
    let database = open(folder.path());
    write(&database, &[replacement(1_000, Some(vec![1; 3 << 20]))], Lsn(1));
    write(&database, &[replacement(1_001, Some(vec![2; 10]))], Lsn(1));
    drop(database);
    assert!(!is_corrupt(folder.path(), 1));

    let blobs = fs::read_dir(folder.path().join("blobs")).unwrap();
    blobs.for_each(|blob| fs::remove_file(blob.unwrap().path()).unwrap());
    let covers = |key: &[u8], value: &[u8]| key == APPLIED_LSN_KEY && *value == 1_u64.to_be_bytes();
    let inspection = inspect(folder.path(), SEGMENT_BYTES as u64, true, Some(&covers)).unwrap();
    assert!(inspection.is_corrupt);
    let mut found = Contents::new();
    salvage(folder.path(), SEGMENT_BYTES as u64, inspection.end, &mut |key, value| {
        found.insert(key, value);
        Ok(())
    })
    .unwrap();
    found.retain(|key, _| !key.starts_with(&[0xff]));
    assert!(found == checkpointed);
}
