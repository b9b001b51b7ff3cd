//! Tests of slots in which GC is blocked.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Stores a value that expires in 10 s on all replicas. Returns it, and the replicas in the ring's order.
fn with_expiring_value() -> (Owners, Record, Vec<usize>) {
    let mut owners = Owners::new();
    let record = write_until(&Record::default(), 7, Some("v"), BEGIN, Some(WallTime(BEGIN + 11_000)));
    (0..3).for_each(|at| owners.store(at, &key(), &record));
    let replicas = owners.view.slot(Slot::of_key(&key())).read_set();
    let order = replicas.iter().map(|node| node.0 as usize - 1).collect();
    (owners, record, order)
}

fn take_down(owners: &mut Owners, at: usize) {
    owners.up.0.retain(|node| node.0 != at as u64 + 1);
    owners.owners[at].reaper.halt();
}

#[test]
fn first_reachable_replica_deletes_an_expired_value_after_the_grace_period() {
    for (down, deleter) in [(0, 1), (1, 0), (2, 0)] {
        let (mut owners, record, order) = with_expiring_value();
        take_down(&mut owners, order[down]);
        owners.pass(SECOND * 71, |_, _, _| true);
        assert_eq!(owners.deletes, []);
        owners.pass(SECOND * 2, |_, _, _| true);
        assert_eq!(owners.deletes, [(order[deleter], key(), record.context().clone())]);
    }
}

#[test]
fn nothing_is_deleted_while_gc_works() {
    let (mut owners, ..) = with_expiring_value();
    let waiting = owners.owners.iter().map(|owner| owner.reaper.waiting(&owners.view, &owners.up));
    assert_eq!(waiting.sum::<usize>(), 1, "only the driver reports the slot");
    owners.pass(LONG, |_, _, _| true);
    assert_eq!((owners.held(&key()), owners.deletes), (vec![None; 3], vec![]));
}

#[test]
fn delete_waits_until_a_majority_of_the_clocks_agree_and_is_repeated_until_it_succeeds() {
    let (mut owners, _, order) = with_expiring_value();
    take_down(&mut owners, order[2]);
    owners.clocks_agree = false;
    owners.pass(LONG, |_, _, _| true);
    assert_eq!(owners.deletes, []);
    owners.clocks_agree = true;
    owners.pass(SECOND * 126, |_, _, _| true);
    assert_eq!(owners.deletes.len(), 2);
}

#[test]
fn expired_value_with_a_permanent_sibling_is_not_deleted() {
    let (mut owners, _, order) = with_expiring_value();
    take_down(&mut owners, order[2]);
    owners.store(order[0], &key(), &write(&Record::default(), 8, Some("stays"), BEGIN));
    owners.pass(LONG, |_, _, _| true);
    assert_eq!(owners.deletes, []);
}

#[test]
fn tombstones_are_counted_until_gc_resumes() {
    let (mut owners, record, order) = with_expiring_value();
    let count = |owners: &Owners| owners.owners[order[0]].reaper.blocked_tombstones();
    let all = owners.up.0.clone();
    take_down(&mut owners, order[2]);
    owners.pass(SECOND * 80, |_, _, _| true);
    assert_eq!(count(&owners), 0);
    (0..3).for_each(|at| owners.store(at, &key(), &write(&record, 8, None, BEGIN + 80_000)));
    assert_eq!(count(&owners), 1);
    owners.pass(LONG, |_, _, _| true);
    assert_eq!((count(&owners), owners.deletes.len()), (1, 1));
    owners.up.0 = all;
    owners.pass(SECOND * 2, |_, _, _| true);
    assert_eq!((count(&owners), owners.held(&key())), (0, vec![None; 3]));
}
