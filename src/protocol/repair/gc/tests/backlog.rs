//! Tests of slots in which GC is blocked.

use super::due_keys::{expiring_in, keys_of_one_slot};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Stores a value that expires in 10 s on all replicas. Returns it, and the replicas in the ring's order.
fn with_expiring_value() -> (ReplicaGroup, Record, Vec<usize>) {
    let mut replicas = ReplicaGroup::new();
    let record = write_until(&Record::default(), 7, Some("v"), BEGIN, Some(WallTime(BEGIN + 11_000)));
    (0..3).for_each(|at| replicas.store(at, &key(), &record));
    let read_set = replicas.view.slot(Slot::of_key(&key())).read_set();
    let order = read_set.iter().map(|node| node.0 as usize - 1).collect();
    (replicas, record, order)
}

fn take_down(replicas: &mut ReplicaGroup, at: usize) {
    replicas.peers.unreachable.push(NodeId(at as u64 + 1));
    replicas.replicas[at].collector.halt();
}

#[test]
fn first_reachable_replica_deletes_an_expired_value_after_the_grace_period() {
    for (down, deleter) in [(0, 1), (1, 0), (2, 0)] {
        let (mut replicas, record, order) = with_expiring_value();
        take_down(&mut replicas, order[down]);
        replicas.pass(SECOND * 71, |_, _, _| true);
        assert_eq!(replicas.deletes, []);
        replicas.pass(SECOND * 2, |_, _, _| true);
        assert_eq!(replicas.deletes, [(order[deleter], key(), record.context().clone())]);
    }
}

#[test]
fn nothing_is_deleted_while_gc_works() {
    let (mut replicas, ..) = with_expiring_value();
    let waiting =
        replicas.replicas.iter().map(|replica| replica.collector.waiting(&replicas.view, &replicas.peers));
    assert_eq!(waiting.sum::<usize>(), 1, "only the driver reports the slot");
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!((replicas.held(&key()), replicas.deletes), (vec![None; 3], vec![]));
}

#[test]
fn delete_waits_until_a_majority_of_the_replicas_agree_on_the_time_and_is_repeated_until_it_succeeds() {
    let (mut replicas, _, order) = with_expiring_value();
    take_down(&mut replicas, order[2]);
    replicas.others_report_time = false;
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!(replicas.deletes, []);
    replicas.others_report_time = true;
    replicas.pass(SECOND * 126, |_, _, _| true);
    assert_eq!(replicas.deletes.len(), 2);
}

#[test]
fn expired_value_with_a_permanent_sibling_is_not_deleted() {
    let (mut replicas, _, order) = with_expiring_value();
    take_down(&mut replicas, order[2]);
    replicas.store(order[0], &key(), &write(&Record::default(), 8, Some("stays"), BEGIN));
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!(replicas.deletes, []);
}

#[test]
fn tombstones_are_counted_until_gc_resumes() {
    let (mut replicas, record, order) = with_expiring_value();
    let count = |replicas: &ReplicaGroup| replicas.replicas[order[0]].collector.blocked_tombstones();
    take_down(&mut replicas, order[2]);
    replicas.pass(SECOND * 80, |_, _, _| true);
    assert_eq!(count(&replicas), 0);
    (0..3).for_each(|at| replicas.store(at, &key(), &write(&record, 8, None, BEGIN + 80_000)));
    assert_eq!(count(&replicas), 1);
    replicas.pass(LONG, |_, _, _| true);
    assert_eq!((count(&replicas), replicas.deletes.len()), (1, 1));
    replicas.peers.unreachable.clear();
    replicas.pass(SECOND * 2, |_, _, _| true);
    assert_eq!((count(&replicas), replicas.held(&key())), (0, vec![None; 3]));
}

#[test]
fn scans_for_expired_values_do_not_read_the_tombstones_again() {
    let (mut replicas, [deleted, session]) = (ReplicaGroup::new(), keys_of_one_slot());
    let driver = replicas.driver(&deleted);
    take_down(&mut replicas, (driver + 1) % 3);
    replicas.store(driver, &deleted, &tombstone(BEGIN));
    replicas.store(driver, &session, &expiring_in(100));
    replicas.pass(LONG, |_, _, _| true);
    assert!(replicas.deletes.len() > 1, "the slot was scanned several times");
    assert_eq!(replicas.scanned.iter().filter(|key| **key == deleted).count(), 1);
    assert_eq!(replicas.replicas[driver].collector.blocked_tombstones(), 1);
}

#[test]
fn rounds_slow_down_until_a_replica_has_caught_up() {
    let (mut replicas, deleted) = (ReplicaGroup::new(), tombstone(BEGIN - 100_000));
    let keys = (0..1_000).map(|number| Bytes::from(format!("k{number}")));
    let keys = Vec::from_iter(keys.filter(|key| replicas.driver(key) == 0));
    keys.iter().for_each(|key| (0..2).for_each(|at| replicas.store(at, key, &deleted)));
    replicas.pass(SECOND, |_, _, _| true);
    assert!(replicas.replicas[0].collector.counts().rounds < 64);
    keys.iter().for_each(|key| replicas.store(2, key, &deleted));
    replicas.pass(RETRY_MIN, |_, _, _| true);
    assert_eq!(replicas.replicas[0].collector.counts().collected, keys.len() as u64);
}
