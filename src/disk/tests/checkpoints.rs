//! Tests the conditions that trigger a memtable flush.

use super::*;
use crate::store_thread::checkpoint_schedule::QUIET_SPAN;

#[test]
fn a_record_that_is_replaced_in_memory_never_reaches_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions { memtable_bytes: 1 << 20, ..small_options() };
    let mut disk = open_with(folder.path(), options);
    for number in 0..20 {
        update(&mut disk, key(number % 2), put(number + 1, Some(b"v")));
    }
    let last = disk.engine.last();
    wait_until(&mut disk, |disk| disk.durable() == last);
    assert_eq!((disk.flushed_through(), disk.engine.store().through().unwrap()), (Lsn(0), Lsn(0)));
    assert!(
        disk.engine.unflushed_bytes() < 20 * 200,
        "only 2 of 20 records should be unflushed: {}",
        disk.engine.unflushed_bytes()
    );
    // A long log triggers a checkpoint, which flushes all records.
    disk.checkpoints.logged_bytes = disk.options.checkpoint_bytes;
    wait_until(&mut disk, |disk| disk.checkpoints.entry > last);
    assert_eq!((disk.engine.unflushed_bytes(), disk.is_dirty()), (0, false));
    assert!(disk.flushed_through() >= last);
    disk.close().unwrap();
}

#[test]
fn idle_disk_makes_a_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions { memtable_bytes: 1 << 20, ..small_options() };
    let mut disk = open_with(folder.path(), options);
    update(&mut disk, key(1), put(1, Some(b"v")));
    let last = disk.engine.last();
    wait_until(&mut disk, |disk| disk.durable() == last && disk.store_busy_since.is_none());
    let is_put_off = |disk: &mut Disk| {
        disk.dispatch_jobs();
        disk.checkpoints.wanted.is_none() && !disk.engine.is_flushing()
    };
    disk.checkpoints.used_at -= QUIET_SPAN;
    assert!(is_put_off(&mut disk), "the last checkpoint is recent");
    disk.checkpoints.last -= QUIET_SPAN;
    let read = DiskRequest::Read { slot: Slot::of_key(&key(1)), key: key(1) };
    disk.submit(Ticket(0), read, &mut Vec::new()).unwrap();
    assert!(is_put_off(&mut disk), "a read counts as activity");
    // The read is noted only once the store thread is idle.
    wait_until(&mut disk, |disk| !disk.checkpoints.is_used);
    disk.checkpoints.used_at -= QUIET_SPAN;
    wait_until(&mut disk, |disk| disk.checkpoints.entry > last);
    disk.close().unwrap();
}

#[test]
fn resting_store_thread_flushes_only_when_the_memtable_is_full() {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions { memtable_bytes: 1 << 20, ..small_options() };
    let mut disk = open_with(folder.path(), options);
    disk.store_rests_until = Instant::now() + 100 * TIMEOUT;
    // These writes make a checkpoint due, but fit in the memtable.
    put_keys(&mut disk, 600, value);
    wait_until(&mut disk, |disk| disk.durable() == Lsn(600));
    assert!(disk.checkpoints.wanted.is_some() && !disk.engine.is_flushing());
    update(&mut disk, key(600), put(601, Some(&[1; 500_000])));
    wait_until(&mut disk, |disk| disk.flushed_through() > Lsn(600));
}
