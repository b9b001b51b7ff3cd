use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_core::causality::{Applied, Change, MergeKind, RecordAge, Refusal};
use starling_core::id::{Actor, Lsn};
use starling_core::ring::slot::Slot;
use starling_core::wire::count::Count;
use starling_core::wire::keys::KeyRange;
use starling_storage::log::Untrusted;
use starling_storage::op::{CorruptionKind, DiskReply, DiskRequest, MetaKey, Stored, Ticket};
use starling_storage::store::contract::{put, record};
use starling_storage::store::{Replacement, Store};

use super::*;
use crate::directory::{Directory, Failure};
use crate::files::disk_usage;
use crate::handle::state::Event;
use crate::records::SledStore;
use crate::store_thread::StoreJob;
use crate::store_thread::compaction::Target;

mod checkpoints;
mod compaction;
mod database_compaction;
mod loader;
mod migration;
mod suspect_slots;

const TIMEOUT: Duration = Duration::from_secs(10);

fn small_options() -> DiskOptions {
    DiskOptions {
        segment_bytes: 1 << 20,
        checkpoint_bytes: 512 << 10,
        checkpoint_interval: Duration::from_secs(3_600),
        // Flush every record immediately.
        memtable_bytes: 0,
        cache_bytes: 8 << 20,
        warm_up_max: Duration::ZERO,
        free_space_floor: 0,
        compact_percent: 0,
        ..DiskOptions::default()
    }
}

fn open(path: &Path) -> Disk {
    open_with(path, small_options())
}

fn open_with(path: &Path, options: DiskOptions) -> Disk {
    Disk::open(path, options, || {}).unwrap()
}

/// Opens a disk, and waits until it has checked all records and their values.
fn open_verified(path: &Path) -> Disk {
    let mut disk = open(path);
    wait_until(&mut disk, |disk| disk.scrub.passes > 0);
    disk
}

fn store_folders(path: &Path) -> Vec<String> {
    let names = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let names = names.filter(|name| name != records::key_index::FOLDER);
    Vec::from_iter(BTreeSet::from_iter(names.filter(|name| name.contains("store") || name.contains("large"))))
}

/// The number of keys in the key index.
fn listed(disk: &mut Disk) -> u64 {
    try_to_list(disk).unwrap()
}

fn try_to_list(disk: &mut Disk) -> Result<u64, Poisoned> {
    let (mut count, mut rest, mut replies) = (0, Some(KeyRange::default()), Vec::new());
    while let Some(range) = rest {
        disk.submit(
            Ticket(3),
            DiskRequest::ListKeys { range: range.clone(), keys_max: 10_000, now: None },
            &mut replies,
        )?;
        assert!(replies.is_empty(), "the index is read on another thread");
        let page = loop {
            disk.wait(Duration::from_secs(1), &mut replies)?;
            let page = |reply| if let DiskReply::KeysListed { page, .. } = reply { Some(page) } else { None };
            if let Some(page) = replies.drain(..).find_map(page) {
                break page.unwrap();
            }
        };
        count += page.keys.len() as u64;
        rest = page.through.map(|through| range.after(&through));
    }
    Ok(count)
}

/// Flips a bit wherever a file contains these bytes.
fn flip_bit_in(path: &Path, bytes: &[u8]) {
    let (file, contents) = (fs::File::options().write(true).open(path).unwrap(), fs::read(path).unwrap());
    for (at, _) in contents.windows(bytes.len()).enumerate().filter(|(_, window)| *window == bytes) {
        file.write_all_at(&[bytes[0] ^ 1], at as u64).unwrap();
    }
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("key {number}"))
}

fn update(disk: &mut Disk, key: Bytes, change: Change) -> (Lsn, Applied) {
    let mut replies = Vec::new();
    let slot = Slot::of_key(&key);
    disk.submit(Ticket(1), DiskRequest::Update { slot, key, change }, &mut replies).unwrap();
    match replies.pop() {
        Some(DiskReply::Applied { lsn, applied, .. }) => (lsn, applied),
        other => panic!("{other:?}"),
    }
}

fn read(disk: &mut Disk, key: Bytes) -> Stored {
    let mut replies = Vec::new();
    let slot = Slot::of_key(&key);
    disk.submit(Ticket(2), DiskRequest::Read { slot, key }, &mut replies).unwrap();
    match replies.pop() {
        Some(DiskReply::Read { stored, .. }) => stored,
        other => panic!("{other:?}"),
    }
}

/// Reads a key, and writes it with the context of that read.
fn overwrite(disk: &mut Disk, key: Bytes, version: u64, value: &[u8]) -> Lsn {
    let mut change = put(version, Some(value));
    if let (Change::Put(put), Stored::Present(record)) = (&mut change, read(disk, key.clone())) {
        put.context = record.context().clone();
    }
    let (lsn, applied) = update(disk, key, change);
    assert!(matches!(applied, Applied::Changed { .. }), "{applied:?}");
    lsn
}

fn wait_until(disk: &mut Disk, mut done: impl FnMut(&Disk) -> bool) {
    let started = Instant::now();
    while !done(disk) {
        disk.wait(Duration::from_millis(50), &mut Vec::new()).unwrap();
        assert!(started.elapsed() < TIMEOUT, "timed out");
    }
}

fn flush(disk: &mut Disk) {
    let last = disk.engine.last();
    wait_until(disk, |disk| disk.flushed_through() >= last);
}

fn await_checkpoint(disk: &mut Disk) {
    wait_until(disk, |disk| {
        disk.checkpoints.unconfirmed_low_water.is_none() && disk.store_busy_since.is_none()
    });
}

#[track_caller]
fn assert_verifies(disk: &mut Disk) {
    wait_until(disk, Disk::is_verified);
    assert_eq!(disk.untrusted_slots().len(), 0);
}

fn put_keys(disk: &mut Disk, count: u64, value: fn(u64) -> Vec<u8>) {
    (0..count).for_each(|number| _ = update(disk, key(number), put(number + 1, Some(&value(number)))));
}

fn closed_with_keys(path: &Path, count: u64, value: fn(u64) -> Vec<u8>) {
    let mut disk = open(path);
    put_keys(&mut disk, count, value);
    disk.close().unwrap();
}

/// The log's segment files, in order.
fn log_segments(log: &Path) -> Vec<PathBuf> {
    let files = BTreeSet::from_iter(files::files_in(log).unwrap());
    files.into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "seg")).collect()
}

fn value(number: u64) -> Vec<u8> {
    vec![number as u8; 1_000]
}

#[test]
fn contents_survive_a_clean_close_and_a_drop_without_close() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = open(folder.path());
    put_keys(&mut disk, 3_000, value);
    let meta = vec![(MetaKey::Start, Some(Bytes::from_static(b"start")))];
    disk.submit(Ticket(0), DiskRequest::Meta { entries: meta }, &mut Vec::new()).unwrap();
    let (last, sums) = (Lsn(3_001), disk.sums().clone());
    wait_until(&mut disk, |disk| disk.durable() == last);
    // Dropped without closing: the store may be behind, and the log brings it up to date.
    drop(disk);
    let check = |disk: &mut Disk| {
        assert_eq!(*disk.sums(), sums);
        assert_eq!(disk.meta().get(&MetaKey::Start), Some(&Bytes::from_static(b"start")));
        for number in (0..3_000).step_by(97) {
            assert_eq!(read(disk, key(number)), Stored::Present(record(number + 1, &value(number))));
        }
        assert_eq!(read(disk, key(3_000)), Stored::Absent);
    };
    let mut disk = open(folder.path());
    assert!(disk.durable() >= last);
    check(&mut disk);
    assert_verifies(&mut disk);
    check(&mut disk);
    disk.close().unwrap();
    let mut disk = open(folder.path());
    check(&mut disk);
    assert_verifies(&mut disk);
}

#[test]
fn checkpoints_keep_the_log_short() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = open(folder.path());
    for round in 0..20 {
        for number in 0..400 {
            overwrite(&mut disk, key(number), 1_000 * (round + 1) + number, &value(round));
        }
        let last = disk.engine.last();
        wait_until(&mut disk, |disk| disk.durable() >= last && disk.engine.flushed_through() >= last);
    }
    await_checkpoint(&mut disk);
    disk.close().unwrap();
    let log_bytes: u64 = fs::read_dir(folder.path().join("log"))
        .unwrap()
        .map(|file| file.unwrap().metadata().unwrap().len())
        .sum();
    assert!(log_bytes <= 4 << 20, "{log_bytes} bytes of log were not freed");
    let mut disk = open(folder.path());
    assert!(matches!(read(&mut disk, key(399)), Stored::Present(_)));
}

#[test]
fn open_fails_while_the_directory_is_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let _disk = open(folder.path());
    let error = Disk::open(folder.path(), small_options(), || {}).unwrap_err();
    assert!(error.to_string().contains("in use by another process"), "{error}");
}

#[test]
fn only_updates_are_refused_below_the_free_space_floor() {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions { free_space_floor: u64::MAX, ..small_options() };
    let mut disk = open_with(folder.path(), options);
    let (_, applied) = update(&mut disk, key(1), put(1, Some(b"v")));
    assert!(
        matches!(applied, Applied::Refused(Refusal::DiskFull { free_bytes: 1.., floor_bytes: u64::MAX })),
        "{applied:?}"
    );
    assert_eq!(read(&mut disk, key(1)), Stored::Absent);
    let meta = vec![(MetaKey::Start, Some(Bytes::from_static(b"start")))];
    disk.submit(Ticket(0), DiskRequest::Meta { entries: meta }, &mut Vec::new()).unwrap();
    wait_until(&mut disk, |disk| disk.durable() == Lsn(1));
    let refuses = |disk: &Disk| disk.counts().contains(&(Count::DiskRefusesWrites, 1));
    assert!(refuses(&disk) && disk.counts().contains(&(Count::DiskFreeFloorBytes, u64::MAX)));

    // There is space again.
    disk.options.free_space_floor = 0;
    disk.check_space();
    assert!(matches!(update(&mut disk, key(1), put(2, Some(b"v"))).1, Applied::Changed { .. }));
    assert!(!refuses(&disk));
}

#[test]
fn full_disk_accepts_deletes_and_returns_their_space() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = open(folder.path());
    for number in 0..100 {
        update(&mut disk, key(number), put(number + 1, Some(&[1; 20_000])));
    }
    wait_until(&mut disk, |disk| disk.flushed_through() >= Lsn(100));
    let allocated = || disk_usage(&folder.path().join("store/values")).unwrap();
    assert!(allocated() >= 2_000_000);
    disk.reconfigure(&DiskOptions { free_space_floor: u64::MAX, ..small_options() });
    for number in 0..100 {
        let Stored::Present(stored) = read(&mut disk, key(number)) else { panic!("key {number} is gone") };
        let mut change = put(1_000 + number, (number % 10 == 0).then_some(b"v"));
        if let Change::Put(put) = &mut change {
            put.context = stored.context().clone();
        }
        let (_, applied) = update(&mut disk, key(number), change);
        assert_eq!(matches!(applied, Applied::Refused(Refusal::DiskFull { .. })), number % 10 == 0);
    }
    wait_until(&mut disk, |_| allocated() < 500_000);
    disk.close().unwrap();
    let mut disk = open_verified(folder.path());
    assert!(disk.untrusted_slots().is_empty());
    assert_eq!(read(&mut disk, key(50)), Stored::Present(record(51, &[1; 20_000])));
}

#[test]
fn updates_are_refused_while_the_backlog_exceeds_its_limit() {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions { backlog_bytes_max: 20_000, ..small_options() };
    let mut disk = open_with(folder.path(), options);
    let refused = (0..100).find(|number| {
        let (_, applied) = update(&mut disk, key(*number), put(number + 1, Some(&value(1))));
        applied == Applied::Refused(Refusal::Overloaded)
    });
    // Each 1,000-byte value counts twice: in the log and in the memtable.
    assert!((5..10).contains(&refused.unwrap()), "{refused:?}");
    assert!(disk.is_saturated());
    let merged = (200..300).take_while(|number| {
        let change = Change::Merge {
            kind: MergeKind::Plain,
            record: record(1, &value(1)),
            own: Actor(99),
            age: RecordAge::default(),
        };
        update(&mut disk, key(*number), change).1 != Applied::Refused(Refusal::Overloaded)
    });
    assert!((1..4).contains(&merged.count()), "writes from other replicas are accepted a little longer");
    wait_until(&mut disk, |disk| !disk.is_saturated());
    let (_, applied) = update(&mut disk, key(99), put(100, Some(b"v")));
    assert!(matches!(applied, Applied::Changed { .. }));
}

#[test]
fn lost_records_are_detected_per_slot() {
    let folder = tempfile::tempdir().unwrap();
    closed_with_keys(folder.path(), 200, |_| b"v".into());
    // Remove a record from the store without a log entry, as a truncated or corrupt file would.
    let mut store = SledStore::open(&folder.path().join("store"), &small_options()).unwrap();
    let lost = key(7);
    let slot = Slot::of_key(&lost);
    let through = store.through().unwrap();
    store.replace(&[Replacement::new(slot, lost, None)], through).unwrap();
    drop(store);
    let mut disk = open(folder.path());
    wait_until(&mut disk, Disk::is_verified);
    assert!(disk.untrusted_slots().iter().eq([&slot]));
    // A suspect slot replies `Lost` to all reads and writes.
    let mut replies = Vec::new();
    disk.submit(Ticket(1), DiskRequest::Read { slot, key: key(7) }, &mut replies).unwrap();
    assert!(matches!(replies.pop(), Some(DiskReply::Read { stored: Stored::Lost, .. })));
    let change = put(1_000, Some(b"v"));
    disk.submit(Ticket(2), DiskRequest::Update { slot, key: key(7), change }, &mut replies).unwrap();
    assert!(matches!(
        replies.pop(),
        Some(DiskReply::Applied { applied: Applied::Refused(Refusal::Lost), .. })
    ));
}

/// sled opens most corrupt files without an error but with some or all keys missing, and fails to open the
/// rest.
#[test]
#[ignore = "runs in .ci/full"]
fn store_corruption_affects_only_the_corrupt_slots() {
    // A page has about 16 blocks at most, each of one slot.
    check_store_corruption("store/db", 30, [32, 400]);
}

#[test]
fn value_log_corruption_affects_only_the_records_that_it_touches() {
    check_store_corruption("store/values/0000000008", 12, [1, 5]);
}

/// Corrupts a file in many ways. The slots that the disk still trusts must be intact. `slots_max` limits the
/// untrusted slots after a flipped bit and after a zeroed 4 KiB.
fn check_store_corruption(name: &str, rounds: usize, slots_max: [usize; 2]) {
    const KEYS: u64 = 400;
    let folder = tempfile::tempdir().unwrap();
    // Use several runs, so that sled's file has several parts to corrupt and holds older versions of its
    // records.
    for run in 0..8 {
        let mut disk = open(folder.path());
        for number in (0..KEYS).filter(|number| run == 0 || number % 8 == run) {
            overwrite(&mut disk, key(number), run * KEYS + number + 1, &value(number + run));
        }
        disk.close().unwrap();
    }
    let file = folder.path().join(name);
    let good = fs::read(&file).unwrap();
    let used = good.iter().rposition(|byte| *byte != 0).unwrap();
    let mut rng = starling_core::rng::Rng::from_number(11);
    let mut found = 0;
    for round in 0..rounds {
        let other = tempfile::tempdir().unwrap();
        let mut bad = good.clone();
        let at = rng.index(used);
        match round % 3 {
            0 => bad[at] ^= 0x10,
            1 => bad[at..used.min(at + 4_096)].fill(0),
            _ => bad.truncate(at),
        }
        copy(folder.path(), other.path());
        fs::write(other.path().join(name), bad).unwrap();
        let mut disk = open_verified(other.path());
        let untrusted = disk.untrusted_slots().clone();
        found += usize::from(!untrusted.is_empty());
        assert!(
            slots_max.get(round % 3).is_none_or(|max| untrusted.len() <= *max),
            "round {round}: {} slots",
            untrusted.len()
        );
        for number in (0..KEYS).filter(|number| !untrusted.contains(&Slot::of_key(&key(*number)))) {
            let Stored::Present(record) = read(&mut disk, key(number)) else {
                panic!("key {number} is gone")
            };
            assert!(record.values() == [value(number + number % 8)], "round {round}, key {number}");
        }
    }
    assert!(
        found >= rounds / 5,
        "the corruption was harmless too often for this test to mean anything: {found}"
    );
}

fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let (entry, to) = (entry.unwrap(), to.to_owned());
        if entry.file_type().unwrap().is_dir() {
            fs::create_dir(to.join(entry.file_name())).unwrap();
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

#[test]
fn open_fails_when_store_is_missing_or_log_is_corrupt() {
    let folder = tempfile::tempdir().unwrap();
    closed_with_keys(folder.path(), 50, |_| b"v".into());
    let (store, aside) = (folder.path().join("store"), folder.path().join("aside"));
    fs::rename(&store, &aside).unwrap();
    for _ in 0..2 {
        let error = Disk::open(folder.path(), small_options(), || {}).unwrap_err();
        assert!(matches!(error, OpenError::Untrusted(Untrusted::StoreBehindCheckpoint { .. })), "{error}");
        assert!(!store.exists());
    }
    fs::rename(&aside, &store).unwrap();
    let log = folder.path().join("log");
    let segments = log_segments(&log);
    let first = fs::OpenOptions::new().read(true).write(true).open(&segments[0]).unwrap();
    let mut byte = [0];
    first.read_exact_at(&mut byte, 300).unwrap();
    first.write_all_at(&[byte[0] ^ 1], 300).unwrap();
    let error = Disk::open(folder.path(), small_options(), || {}).unwrap_err();
    assert!(matches!(error, OpenError::Untrusted(_)), "{error}");
    assert!(error.to_string().contains("lost disk"), "{error}");
}

#[test]
fn failed_log_write_poisons_the_disk_permanently() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = open(folder.path());
    update(&mut disk, key(1), put(1, Some(b"v")));
    disk.dispatch_jobs();
    wait_until(&mut disk, |disk| disk.durable() == Lsn(1));
    // Block the next segment by putting a non-empty directory in its place.
    fs::create_dir_all(folder.path().join("log/00000000000000000002.seg/x")).unwrap();
    let started = Instant::now();
    let mut number = 2;
    let poisoned = loop {
        let mut replies = Vec::new();
        let request = DiskRequest::Update {
            slot: Slot::of_key(&key(number)),
            key: key(number),
            change: put(number, Some(&vec![1; 100_000])),
        };
        if let Err(poisoned) =
            disk.submit(Ticket(1), request, &mut replies).and_then(|()| disk.wait(TIMEOUT, &mut replies))
        {
            break poisoned;
        }
        number += 1;
        assert!(started.elapsed() < TIMEOUT);
    };
    assert!(poisoned.0.contains("cannot write to the log"), "{poisoned}");
    assert_eq!(disk.poll(&mut Vec::new()), Err(poisoned.clone()));
    assert_eq!(disk.close(), Err(poisoned));
    while !folder.path().join("failed").exists() {
        assert!(started.elapsed() < TIMEOUT, "the failure must be recorded for the next start");
        std::thread::yield_now();
    }
}

#[test]
fn hanging_thread_poisons_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions { stall_limit: Duration::ZERO, ..small_options() };
    let mut disk = open_with(folder.path(), options);
    let started = Instant::now();
    let mut replies = Vec::new();
    let poisoned = loop {
        let change = put(1 + started.elapsed().as_nanos() as u64, Some(b"v"));
        let request = DiskRequest::Update { slot: Slot::of_key(b"k"), key: Bytes::from_static(b"k"), change };
        let outcome = disk.submit(Ticket(1), request, &mut replies).and_then(|()| {
            disk.dispatch_jobs();
            disk.poll(&mut replies)
        });
        if let Err(poisoned) = outcome {
            break poisoned;
        }
        assert!(started.elapsed() < TIMEOUT);
    };
    assert!(poisoned.0.contains("has not responded"), "{poisoned}");
}

#[test]
fn wake_is_called_when_poll_has_replies() {
    let folder = tempfile::tempdir().unwrap();
    let (sender, on_wakeup) = channel();
    let mut disk =
        Disk::open(folder.path(), small_options(), move || sender.send(()).unwrap_or_default()).unwrap();
    update(&mut disk, key(1), put(1, Some(b"v")));
    disk.dispatch_jobs();
    let mut replies = Vec::new();
    while replies.is_empty() {
        on_wakeup.recv_timeout(TIMEOUT).unwrap();
        disk.poll(&mut replies).unwrap();
    }
    assert_eq!(replies, [DiskReply::Durable { through: Lsn(1) }]);
}

const CHILD: &str = "STARLING_DISK_TEST_CHILD";

/// Makes the child process compact its store repeatedly.
const COMPACT_REPEATEDLY: &str = "STARLING_DISK_TEST_REWRITES";

/// Not a test in itself, but the child process that [`nothing_durable_is_lost_to_kill_9`] starts and kills.
/// Writes increasing versions of 300 keys and prints each version that is reported durable.
#[test]
fn child_process_writes_until_killed() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    println!("opening");
    let rewrites = std::env::var_os(COMPACT_REPEATEDLY).is_some();
    let mut disk = open_with(Path::new(&path), small_options());
    let (mut waiting, mut replies) = (VecDeque::new(), Vec::new());
    // Versions continue after the last one in the directory, so that no dot is ever used twice.
    let mut version = disk.durable().0 + 1;
    // These keys are never overwritten, so only compaction moves them.
    for number in (300..400).filter(|_| rewrites) {
        if read(&mut disk, key(number)) == Stored::Absent {
            overwrite(&mut disk, key(number), number, &value(number));
        }
    }
    loop {
        for _ in 0..50 {
            version += 1;
            let value = version.to_le_bytes().repeat(if version.is_multiple_of(37) { 5_000 } else { 60 });
            let lsn = overwrite(&mut disk, key(version % 300), version, &value);
            waiting.push_back((lsn, version));
        }
        disk.wait(TIMEOUT, &mut replies).unwrap();
        if rewrites && disk.is_verified() && !disk.compaction.is_running() {
            println!("rewritten {} times", disk.compaction.count);
            disk.compaction.request([Target::ValueLog, Target::Database][disk.compaction.count as usize % 2]);
        }
        while let Some((_, version)) = waiting.pop_front_if(|(lsn, _)| *lsn <= disk.durable()) {
            println!("durable {version}");
        }
    }
}

/// Checks that each key has one value, which is at least as new as its durable version.
fn assert_has_versions(disk: &mut Disk, durable: &BTreeMap<u64, u64>, context: &str) {
    for (&number, &version) in durable {
        let Stored::Present(record) = read(disk, key(number)) else { panic!("{context}: key {number} gone") };
        let [value] = &record.values()[..] else { panic!("{context}: key {number} is {record:?}") };
        assert!(u64::from_le_bytes(*value.first_chunk().unwrap()) >= version, "{context}: key {number}");
    }
}

fn start_child(
    folder: &Path,
    settings: &[(&str, &str)],
) -> (std::process::Child, impl Iterator<Item = String> + use<>) {
    use std::io::{BufRead, BufReader};
    let mut child = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "tests::child_process_writes_until_killed", "--nocapture"])
        .env(CHILD, folder)
        .envs(settings.iter().copied())
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::null())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    (child, lines.map_while(Result::ok))
}

#[test]
#[ignore = "runs in .ci/full"]
fn nothing_durable_is_lost_to_kill_9() {
    let folder = tempfile::tempdir().unwrap();
    let mut durable = BTreeMap::new();
    for round in 0_u64..15 {
        let (mut child, lines) = start_child(folder.path(), &[]);
        // Kill the child, whatever it is doing, after a number of acknowledgements that varies by round.
        let mut acknowledged = 0;
        let target = 1 + round * round * 40;
        for line in lines {
            if let Some(version) = line.split("durable ").nth(1) {
                let version: u64 = version.parse().unwrap();
                durable.insert(version % 300, version);
                acknowledged += 1;
            }
            if acknowledged == target {
                child.kill().unwrap();
            }
        }
        child.wait().unwrap();
        assert!(acknowledged >= target, "the child exited before it was killed");

        // Kill a second child during startup.
        let (mut child, mut lines) = start_child(folder.path(), &[]);
        assert!(lines.any(|line| line.contains("opening")));
        let started = Instant::now();
        while started.elapsed() < Duration::from_micros(round * 700) {
            std::hint::spin_loop();
        }
        child.kill().unwrap();
        child.wait().unwrap();

        let mut disk = open(folder.path());
        let check = |disk: &mut Disk| assert_has_versions(disk, &durable, &format!("round {round}"));
        check(&mut disk);
        if round % 3 == 0 {
            wait_until(&mut disk, Disk::is_verified);
            assert_eq!(disk.untrusted_slots().len(), 0, "round {round}");
            check(&mut disk);
        }
        if round % 4 == 0 {
            disk.close().unwrap();
        }
    }
    assert_eq!(durable.len(), 300);
}

#[test]
fn store_files_are_rewritten_at_the_first_start_after_a_disk_failure() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = open(folder.path());
    update(&mut disk, key(1), put(1, Some(b"v")));
    disk.close().unwrap();
    // Use an extra file, since sled writes to its own files on every start.
    let file = fs::File::create(folder.path().join("store/untouched")).unwrap();
    (&file).write_all(b"contents").unwrap();
    let start_rewrites_files = || {
        let long_ago = std::time::SystemTime::UNIX_EPOCH;
        file.set_modified(long_ago).unwrap();
        open(folder.path()).close().unwrap();
        file.metadata().unwrap().modified().unwrap() > long_ago
    };
    assert!(!start_rewrites_files());
    let disk = open(folder.path());
    disk.directory.record_failure(Failure::Disk);
    assert_eq!(disk.directory.last_failure(), Some(Failure::Disk), "the process may exit now");
    disk.close().unwrap();
    assert!(start_rewrites_files());
    assert!(!start_rewrites_files(), "the files are rewritten only once");
}

#[test]
fn missing_outdated_or_corrupt_key_index_is_rebuilt() {
    let (folder, saved) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let index = folder.path().join(records::key_index::FOLDER);
    let add_keys = |numbers: std::ops::Range<u64>| {
        let mut disk = open_verified(folder.path());
        assert_eq!(listed(&mut disk), numbers.start);
        numbers.for_each(|number| _ = overwrite(&mut disk, key(number), 1, b"v"));
        disk.close().unwrap();
    };
    add_keys(0..10);
    fs::rename(&index, saved.path()).unwrap();
    add_keys(10..20);
    fs::remove_dir_all(&index).and_then(|()| fs::rename(saved.path(), &index)).unwrap();
    add_keys(20..1_000);

    // The start reads only the first block of a table.
    let tables = files::files_in(&index.join("tables")).unwrap();
    tables.iter().for_each(|table| flip_bit_in(table, b"key 8"));
    let mut disk = open_verified(folder.path());
    let error = try_to_list(&mut disk).unwrap_err();
    assert!(error.0.contains("the next start will rebuild"), "{error}");
    // A failed database is never closed, so continue with a copy.
    let restarted = tempfile::tempdir().unwrap();
    copy(folder.path(), restarted.path());
    assert_eq!(listed(&mut open_verified(restarted.path())), 1_000);
}

/// This happens after corruption that inspection cannot detect, such as a page that sled itself has lost.
#[test]
fn store_that_failed_from_corruption_is_salvaged_at_the_next_start() {
    let folder = tempfile::tempdir().unwrap();
    closed_with_keys(folder.path(), 300, value);
    fs::write(folder.path().join("failed"), "store").unwrap();
    let mut disk = open(folder.path());
    assert!(folder.path().join("store-2").exists() && !folder.path().join("store").exists());
    assert_verifies(&mut disk);
    assert_eq!(read(&mut disk, key(7)), Stored::Present(record(8, &value(7))));
    assert_eq!(listed(&mut disk), 300);
}

#[test]
fn corrupt_store_is_kept_unless_the_copy_is_complete() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    closed_with_keys(folder.path(), 50, value);
    let mut bytes = fs::read(path("store/db")).unwrap();
    bytes[5] ^= 1;
    fs::write(path("store/db"), bytes).unwrap();
    let mut disk = open_verified(folder.path());
    assert!(disk.untrusted_slots().is_empty() && !path("store").exists() && !path("corrupt-store").exists());
    assert_eq!(read(&mut disk, key(7)), Stored::Present(record(8, &value(7))));
    disk.close().unwrap();

    let truncated = fs::read(path("store-2/db")).unwrap()[..200].to_vec();
    fs::write(path("store-2/db"), &truncated).unwrap();
    for run in 0..2 {
        let mut disk = open_verified(folder.path());
        assert!(!disk.untrusted_slots().is_empty());
        overwrite(&mut disk, key(100 + run), 100 + run, b"v");
        compaction::compact(&mut disk, |_| {});
        assert!(fs::read(path("corrupt-store-2/db")).unwrap() == truncated);
        assert_eq!(fs::read_dir(path("corrupt-store-2/values")).unwrap().count(), 1);
        disk.close().unwrap();
    }
}

#[test]
fn corrupt_store_without_its_log_is_not_changed() {
    let folder = tempfile::tempdir().unwrap();
    closed_with_keys(folder.path(), 300, value);
    fs::remove_dir_all(folder.path().join("log")).unwrap();
    let db = folder.path().join("store/db");
    // sled refuses to open a database with a corrupt snapshot.
    fs::write(folder.path().join("store/snap.7FFFFFFFFFFFFFFF"), "this is no snapshot").unwrap();
    let before = fs::read(&db).unwrap();
    let error = Disk::open(folder.path(), small_options(), || {}).unwrap_err();
    assert!(matches!(error, OpenError::Untrusted(Untrusted::LogBehindStore { .. })), "{error}");
    assert!(fs::read(&db).unwrap() == before);
    assert!(!folder.path().join("store-2").exists());
}
