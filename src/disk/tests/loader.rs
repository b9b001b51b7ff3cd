//! Loads ahead of requests.

use super::*;

/// A disk whose store holds `values` under the first keys, none of which is in memory.
fn cold_disk(path: &Path, values: &[Vec<u8>]) -> Disk {
    let mut disk = open_verified(path);
    for (number, value) in (0..).zip(values) {
        update(&mut disk, key(number), put(1, Some(value)));
    }
    flush_and_evict(&mut disk);
    disk
}

fn flush_and_evict(disk: &mut Disk) {
    wait_until(disk, |disk| disk.engine.unflushed_bytes() == 0);
    disk.engine.clear_cache();
}

fn is_in_memory(disk: &Disk, key: &[u8]) -> bool {
    !disk.engine.needs_store(Slot::of_key(key), key)
}

fn start_load(disk: &mut Disk, key: Bytes, wanted: Wanted) {
    assert!(!is_in_memory(disk, &key));
    disk.start_load(key, wanted);
}

fn next_loaded(disk: &mut Disk) -> Vec<Bytes> {
    let started = Instant::now();
    loop {
        disk.wait(Duration::from_millis(50), &mut Vec::new()).unwrap();
        match disk.take_loaded() {
            keys if keys.is_empty() => assert!(started.elapsed() < TIMEOUT, "timed out"),
            keys => return keys.into_iter().map(|(key, _)| key).collect(),
        }
    }
}

#[test]
fn each_key_is_loaded_once_and_then_read_without_the_store() {
    let folder = tempfile::tempdir().unwrap();
    // Some jobs reach their size limit, and leave keys for later.
    let values = Vec::from_iter((0..40).map(|number| vec![number as u8; number * 6_000]));
    let mut disk = cold_disk(folder.path(), &values);
    let mut waiting = BTreeMap::from_iter((0..).map(key).zip(&values));
    waiting.keys().for_each(|key| start_load(&mut disk, key.clone(), Wanted::Record));
    while !waiting.is_empty() {
        for key in next_loaded(&mut disk) {
            let value = waiting.remove(&key).unwrap();
            assert_eq!(read(&mut disk, key.clone()), Stored::Present(record(1, value)));
            assert!(!disk.engine.store().has_read.get());
            assert!(is_in_memory(&disk, &key), "the read has cached the record");
        }
    }
    assert!(!disk.needs_load(&key(99), Wanted::Record), "the key does not exist");
}

#[test]
fn large_record_needs_a_load_but_its_hash_does_not() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = cold_disk(folder.path(), &[vec![1; 40_000]]);
    assert!(!disk.needs_load(&key(0), Wanted::Hash));
    assert!(disk.needs_load(&key(0), Wanted::Record));
}

#[test]
fn hash_needs_a_load_if_the_headers_exceed_sleds_cache() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = cold_disk(folder.path(), &[value(1)]);
    disk.store_size.live += disk.options.page_cache_bytes();
    assert!(disk.needs_load(&key(0), Wanted::Hash));
}

#[test]
#[cfg(target_os = "linux")]
fn small_record_needs_a_load_only_if_it_is_not_in_the_page_cache() {
    use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

    // The system's temporary directory may be in memory.
    let folder = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let mut disk = cold_disk(folder.path(), &[value(1), value(2)]);
    let values = folder.path().join(&store_folders(folder.path())[0]).join("values");
    let segment = fs::File::open(values.join("0000000001")).unwrap();
    if crate::os::read_if_cached(&segment, &mut [0], 0) {
        assert!(!disk.needs_load(&key(0), Wanted::Record));
        assert_eq!(read(&mut disk, key(0)), Stored::Present(record(1, &value(1))));
        assert!(!disk.engine.store().has_read.get());
    }
    // The kernel keeps pages that are in use, and a fast disk can finish a read before the kernel gives up on it.
    let needs_load_after_eviction = |_| {
        posix_fadvise(&segment, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
        disk.needs_load(&key(1), Wanted::Record)
    };
    assert!((0..1_000).any(needs_load_after_eviction));
}

#[test]
fn loaded_hash_does_not_stand_in_for_the_record() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = cold_disk(folder.path(), &[value(1)]);
    start_load(&mut disk, key(0), Wanted::Hash);
    assert_eq!(next_loaded(&mut disk), [key(0)]);
    let hash = disk.engine.store().hash(Slot::of_key(&key(0)), &key(0)).unwrap();
    assert!(!disk.engine.store().has_read.get());
    assert_eq!(
        hash,
        Some(starling_core::stored_value::StoredValue::encode(&key(0), &record(1, &value(1))).hash())
    );
    assert_eq!(read(&mut disk, key(0)), Stored::Present(record(1, &value(1))));
}

#[test]
fn load_does_not_hide_a_later_write_that_has_been_flushed() {
    for is_taken_before_the_write in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let mut disk = cold_disk(folder.path(), &[value(1)]);
        start_load(&mut disk, key(0), Wanted::Record);
        disk.dispatch_jobs();
        wait_until(&mut disk, |disk| !disk.loader.is_busy());
        if is_taken_before_the_write {
            assert_eq!(disk.take_loaded(), [(key(0), Wanted::Record)]);
        }
        overwrite(&mut disk, key(0), 2, &value(2));
        flush_and_evict(&mut disk);
        if !is_taken_before_the_write {
            assert_eq!(disk.take_loaded(), [(key(0), Wanted::Record)]);
        }
        let Stored::Present(record) = read(&mut disk, key(0)) else { panic!("the key is gone") };
        assert_eq!(record.values(), [value(2)]);
    }
}

/// Scans twenty records of 100 kB, and runs `meanwhile` before they are loaded.
fn scan(meanwhile: impl FnOnce(&mut Disk), check: impl FnOnce(&Disk, Vec<(Bytes, Stored)>)) {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = cold_disk(folder.path(), &Vec::from_iter((0..20).map(|number| vec![number; 100_000])));
    let scan =
        DiskRequest::ReadMany { keys: (0..20).map(key).collect(), bytes_max: u64::MAX, may_wait: true };
    let (started, mut replies) = (Instant::now(), Vec::new());
    disk.submit(Ticket(7), scan, &mut replies).unwrap();
    assert_eq!(replies, []);
    meanwhile(&mut disk);
    loop {
        match replies.pop() {
            Some(DiskReply::ReadMany { ticket: Ticket(7), found, .. }) => return check(&disk, found),
            Some(_) => {}
            None => disk.wait(Duration::from_millis(50), &mut replies).unwrap(),
        }
        assert!(started.elapsed() < TIMEOUT, "timed out");
    }
}

#[test]
fn scan_gets_the_records_that_one_job_has_loaded() {
    scan(
        |disk| disk.engine.store().has_read.set(false),
        |disk, found| {
            let expected = |n| (key(n), Stored::Present(record(1, &vec![n as u8; 100_000])));
            assert!(found.into_iter().eq((0..11).map(expected)));
            assert!(!disk.engine.store().has_read.get());
        },
    );
}

#[test]
fn scan_sees_a_write_that_overtakes_it() {
    scan(
        |disk| _ = overwrite(disk, key(0), 2, b"new"),
        |_, found| assert!(matches!(&found[0].1, Stored::Present(record) if record.values() == ["new"])),
    );
}

#[test]
fn bulk_load_outlasts_its_batch_and_a_flush_of_other_keys() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = cold_disk(folder.path(), &Vec::from_iter((0..50).map(value)));
    let keys = Vec::from_iter((0..50).map(key));
    let missing = disk.keys_to_load(keys.iter().collect(), Wanted::Record);
    let number = disk.start_bulk_load(&missing, Wanted::Record);
    assert_eq!((missing.len(), disk.bulk_loaded_through()), (50, number - 1));
    wait_until(&mut disk, |disk| disk.bulk_loaded_through() == number);
    overwrite(&mut disk, key(0), 2, b"new");
    flush_and_evict(&mut disk);
    assert_eq!(disk.keys_to_load(keys.iter().collect(), Wanted::Record), [&key(0)]);
    assert_eq!(read(&mut disk, key(1)), Stored::Present(record(1, &value(1))));
    assert!(!disk.engine.store().has_read.get());
    assert!(matches!(read(&mut disk, key(0)), Stored::Present(record) if record.values() == ["new"]));
}

#[test]
fn listing_of_a_slot_includes_a_key_that_is_flushed_after_the_thread_has_read_it() {
    let folder = tempfile::tempdir().unwrap();
    let (mut disk, slot, mut replies) = (cold_disk(folder.path(), &[]), Slot::of_key(&key(0)), Vec::new());
    disk.submit(Ticket(7), DiskRequest::List { slot, after: None, keys_max: 9 }, &mut replies).unwrap();
    disk.dispatch_jobs();
    let loaded = loop {
        match disk.events.recv_timeout(TIMEOUT).unwrap() {
            loaded @ Event::Loaded(_) => break loaded,
            other => disk.on_event(other, &mut Vec::new()),
        }
    };
    update(&mut disk, key(0), put(1, Some(b"v")));
    flush_and_evict(&mut disk);
    disk.on_event(loaded, &mut replies);
    assert_eq!(replies, [], "the thread's result is stale");
    while replies.is_empty() {
        disk.wait(TIMEOUT, &mut replies).unwrap();
        replies.retain(|reply| matches!(reply, DiskReply::Listed { .. }));
    }
    assert!(matches!(&replies[0], DiskReply::Listed { page: Some(page), .. } if page.entries[0].0 == key(0)));
}
