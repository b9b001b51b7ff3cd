//! Tests of rounds whose scan waits for the disk while the slot is written.

use super::*;

/// Starts a round for a tombstone, and lets its scan wait for 100 s. Then overwrites the tombstone with a value.
fn with_value_written_during_scan() -> (ReplicaGroup, Record) {
    let (mut replicas, old) = (ReplicaGroup::new(), tombstone(BEGIN - 100_000));
    replicas.waiting_reads = Some(Vec::new());
    (0..3).for_each(|at| replicas.store(at, &key(), &old));
    replicas.pass(Duration::from_secs(100), |_, _, _| true);
    let value = write(&old, 9, Some("new"), BEGIN + 101_000);
    (0..3).for_each(|at| replicas.store(at, &key(), &value));
    (replicas, value)
}

/// Executes the scan's read, and delivers the reply after `meanwhile`.
fn finish_scan(replicas: &mut ReplicaGroup, meanwhile: impl FnOnce(&mut ReplicaGroup)) {
    let [(token, request)] = replicas.waiting_reads.take().unwrap().try_into().expect("the round waits");
    let driver = replicas.driver(&key());
    let reply = replicas.execute(driver, request);
    meanwhile(replicas);
    replicas.with(driver, |collector, env| collector.on_disk(token, reply, env).unwrap());
}

#[test]
fn marks_of_a_write_during_the_scan_are_kept() {
    let (mut replicas, _) = with_value_written_during_scan();
    let before = replicas.held(&key());
    finish_scan(&mut replicas, |_| {});
    replicas.pass(Duration::from_secs(1), |_, _, _| true);
    assert!(before.iter().all(|held| held.as_ref().is_some_and(|held| !held.operations().is_empty())));
    assert_eq!(replicas.held(&key()), before);
}

#[test]
fn delete_that_the_scan_has_missed_is_collected_without_a_sweep() {
    let (mut replicas, value) = with_value_written_during_scan();
    let deleted = write(&value, 10, None, BEGIN + 101_001);
    finish_scan(&mut replicas, |replicas| (0..3).for_each(|at| replicas.store(at, &key(), &deleted)));
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!(replicas.held(&key()), [None, None, None]);
}

/// A later read could see a record that was written after the replica raised its epoch.
#[test]
fn comparison_of_the_proposed_records_never_waits() {
    let mut replicas = ReplicaGroup::new();
    replicas.waiting_reads = Some(Vec::new());
    (0..3).for_each(|at| replicas.store(at, &key(), &tombstone(BEGIN - 100_000)));
    replicas.pass(Duration::from_secs(1), |_, _, _| true);
    finish_scan(&mut replicas, |replicas| replicas.waiting_reads = Some(Vec::new()));
    replicas.pass(Duration::from_secs(1), |_, _, _| true);
    assert_eq!(replicas.held(&key()), [None, None, None]);
    assert_eq!(replicas.waiting_reads, Some(Vec::new()));
}
