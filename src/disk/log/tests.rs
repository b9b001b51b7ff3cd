use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use starling_storage::engine::Engine;
use starling_storage::log::{Entry, Scan, Tail, Untrusted};
use starling_storage::op::MetaKey;

use super::*;

const LOG: LogId = LogId(9);
const SEGMENT: u64 = 1 << 20;

fn open(folder: &Path) -> Result<(SegmentedLog, Scan), OpenError> {
    let (found, replay) = FoundLog::read(folder, LOG, 0)?;
    Ok((found.resume(SEGMENT).unwrap(), replay.scan))
}

/// Appends one entry of about `bytes` as its own group.
fn append(log: &mut SegmentedLog, lsn: u64, bytes: usize) {
    let mut group = Group::new(Lsn(lsn));
    group.push(&Entry::Meta(vec![(MetaKey::Start, Some(Bytes::from(vec![lsn as u8; bytes])))]));
    log.append(group).unwrap();
}

fn file(folder: &Path, generation: u64) -> PathBuf {
    folder.join(format!("{generation:020}.seg"))
}

#[test]
fn entries_are_recovered_across_segments() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, scan) = open(folder.path()).unwrap();
    assert_eq!((scan.start, scan.end), (Lsn(0), Lsn(0)));
    (1..=9).for_each(|lsn| append(&mut log, lsn, 300_000));
    assert_eq!(log.files(), (3, 0));
    drop(log);
    let (mut log, scan) = open(folder.path()).unwrap();
    assert_eq!((scan.start, scan.end, scan.tail), (Lsn(0), Lsn(9), Tail::Clean));
    append(&mut log, 10, 10);
    drop(log);
    assert_eq!(open(folder.path()).unwrap().1.end, Lsn(10));
}

#[test]
fn group_larger_than_a_segment_gets_its_own_segment() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = open(folder.path()).unwrap();
    append(&mut log, 1, 10);
    append(&mut log, 2, 3 << 20);
    append(&mut log, 3, 10);
    drop(log);
    assert_eq!(open(folder.path()).unwrap().1.end, Lsn(3));
}

#[test]
fn recycled_segments_never_replay_their_old_entries() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = open(folder.path()).unwrap();
    (1..=12).for_each(|lsn| append(&mut log, lsn, 300_000));
    assert_eq!(log.files(), (4, 0));
    log.free(Lsn(5), Lsn(5)).unwrap();
    assert_eq!(log.files(), (3, 1), "entry 6 is still needed");
    log.free(Lsn(9), Lsn(9)).unwrap();
    assert_eq!(log.files(), (1, 3), "the log keeps one more spare than it freed at once");
    log.release_spares().unwrap();
    assert_eq!(log.files(), (1, 1));
    append(&mut log, 13, 300_000);
    assert_eq!(log.files(), (2, 0), "the spare was recycled");
    drop(log);
    let (_, scan) = open(folder.path()).unwrap();
    assert_eq!((scan.start, scan.end), (Lsn(9), Lsn(13)));
}

#[test]
fn zeros_are_written_ahead_up_to_the_limit() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = FoundLog::read(folder.path(), LOG, 0).unwrap().0.resume(64 << 20).unwrap();
    assert_eq!(file(folder.path(), 1).metadata().unwrap().len(), FILL_BYTES);
    while log.fill_ahead().unwrap() {}
    let length = file(folder.path(), 1).metadata().unwrap().len();
    assert!((FILL_AHEAD_BYTES..=FILL_AHEAD_BYTES + FILL_BYTES).contains(&length), "{length}");
    append(&mut log, 1, 10);
    assert_eq!(
        file(folder.path(), 1).metadata().unwrap().len(),
        length,
        "a write to preallocated space does not grow the file"
    );
}

#[test]
fn new_spare_keeps_pace_with_the_log_and_becomes_its_next_segment() {
    let folder = tempfile::tempdir().unwrap();
    let spare_bytes = || folder.path().join(NEW_SPARE).metadata().ok().map(|found| found.len());
    let write = |log: &mut SegmentedLog, lsn, bytes| {
        append(log, lsn, bytes);
        while log.fill_ahead().unwrap() {}
    };
    let (mut log, _) = open(folder.path()).unwrap();
    write(&mut log, 1, 10);
    assert_eq!(spare_bytes(), None, "a nearly empty log preallocates no spare");
    write(&mut log, 2, 300_000);
    assert_eq!(spare_bytes(), Some(2 * SPARE_STEP_BYTES));
    write(&mut log, 3, 600_000);
    assert_eq!(spare_bytes(), Some(SEGMENT));
    append(&mut log, 4, 300_000);
    assert_eq!((spare_bytes(), log.files()), (None, (2, 0)));

    write(&mut log, 5, 10);
    assert!(spare_bytes().is_some());
    drop(log);
    let (mut log, scan) = open(folder.path()).unwrap();
    assert_eq!((scan.end, scan.tail, spare_bytes()), (Lsn(5), Tail::Clean, None), "reopening uses the spare");

    write(&mut log, 6, 300_000);
    assert!(spare_bytes().is_some());
    log.free(Lsn(3), Lsn(3)).unwrap();
    write(&mut log, 7, 300_000);
    assert!(spare_bytes().is_some(), "a busy log may still need it");
    log.release_spares().unwrap();
    assert_eq!((spare_bytes(), log.files()), (None, (2, 1)), "a freed segment takes its place");
}

#[test]
fn failed_spare_preallocation_is_retried_in_the_next_segment() {
    let folder = tempfile::tempdir().unwrap();
    let spare = folder.path().join(NEW_SPARE);
    let (mut log, _) = open(folder.path()).unwrap();
    fs::create_dir(&spare).unwrap();
    append(&mut log, 1, 600_000);
    assert!(!log.fill_ahead().unwrap());
    fs::remove_dir(&spare).unwrap();
    assert!(!log.fill_ahead().unwrap() && !spare.exists());
    append(&mut log, 2, 600_000);
    assert!(log.fill_ahead().unwrap() && spare.exists());
}

#[test]
fn torn_tail_is_truncated_and_appends_continue() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = open(folder.path()).unwrap();
    append(&mut log, 1, 100);
    let begin = SEGMENT - log.current.file.room();
    append(&mut log, 2, 100);
    drop(log);
    let torn = OpenOptions::new().write(true).open(file(folder.path(), 1)).unwrap();
    torn.write_all_at(&[0; 64], begin + 90).unwrap();
    let (mut log, scan) = open(folder.path()).unwrap();
    assert_eq!((scan.end, scan.tail), (Lsn(1), Tail::Torn));
    append(&mut log, 2, 50);
    drop(log);
    let (_, scan) = open(folder.path()).unwrap();
    assert_eq!((scan.end, scan.tail), (Lsn(2), Tail::Clean));
}

/// Startup writes an end marker after an intact tail, so that later corruption of that tail is detected.
#[test]
fn log_with_a_flipped_byte_or_missing_segment_is_untrusted() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = open(folder.path()).unwrap();
    append(&mut log, 1, 100);
    append(&mut log, 2, 100);
    let position = SEGMENT - log.current.file.room();
    drop(log);
    let good = fs::read(file(folder.path(), 1)).unwrap();
    let flip = |at: u64| {
        let mut bad = good.clone();
        bad[at as usize] ^= 1;
        fs::write(file(folder.path(), 1), bad).unwrap();
    };
    flip(200);
    let error = open(folder.path()).unwrap_err();
    assert!(matches!(error, OpenError::Untrusted(Untrusted::Corrupt { generation: 1, .. })), "{error}");
    fs::write(file(folder.path(), 1), &good).unwrap();
    open(folder.path()).unwrap();
    flip(position - 20);
    let error = open(folder.path()).unwrap_err();
    let hole = Untrusted::Hole { generation: 2, expected: Lsn(2), found: Lsn(3) };
    assert!(matches!(error, OpenError::Untrusted(reason) if reason == hole), "{error}");
    fs::remove_file(file(folder.path(), 1)).unwrap();
    let (_, replay) = FoundLog::read(folder.path(), LOG, 0).unwrap();
    assert!(Engine::recover(starling_storage::store::MemoryStore::default(), replay).is_err());
}

#[test]
fn exhausted_quota_counts_as_out_of_space() {
    // Only zero-filling tolerates these errors. A group that does not fit is a disk failure.
    for (number, expected) in [
        (nix::errno::Errno::ENOSPC, true),
        (nix::errno::Errno::EDQUOT, true),
        (nix::errno::Errno::EIO, false),
    ] {
        assert_eq!(is_out_of_space(&io::Error::from_raw_os_error(number as i32)), expected, "{number}");
    }
}

#[test]
fn segments_without_proof_of_sync_are_rewritten_at_start() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = open(folder.path()).unwrap();
    (1..=8).for_each(|lsn| append(&mut log, lsn, 300_000));
    log.append(Group::end_marker(Lsn(8))).unwrap();
    append(&mut log, 9, 300_000);
    drop(log);
    let long_ago = std::time::SystemTime::UNIX_EPOCH;
    for generation in 1..=3 {
        let file = OpenOptions::new().write(true).open(file(folder.path(), generation)).unwrap();
        file.set_modified(long_ago).unwrap();
    }
    let (_log, scan) = open(folder.path()).unwrap();
    assert_eq!(
        (scan.end, scan.synced),
        (Lsn(9), Lsn(8)),
        "only the last entry lacks proof that it was synced"
    );
    let is_written =
        |generation| file(folder.path(), generation).metadata().unwrap().modified().unwrap() > long_ago;
    assert_eq!([1, 2, 3].map(is_written), [false, false, true]);
}
