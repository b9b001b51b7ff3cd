//! Tests of which records rounds read, and how they share the work.

use super::*;

pub(super) fn keys_of_one_slot<const COUNT: usize>() -> [Bytes; COUNT] {
    let slot = Slot::of_key(&key());
    let mut keys = (0_u32..).map(u32::to_be_bytes).filter(|key| Slot::of_key(key) == slot);
    std::array::from_fn(|_| Bytes::copy_from_slice(&keys.next().unwrap()))
}

pub(super) fn expiring_in(seconds: u64) -> Record {
    write_until(&Record::default(), 7, Some("v"), BEGIN, Some(WallTime(BEGIN + seconds * 1_000)))
}

#[test]
fn rounds_and_sweeps_read_only_the_records_that_are_due() {
    let (mut replicas, [permanent, session, deleted]) = (ReplicaGroup::new(), keys_of_one_slot());
    for at in 0..3 {
        replicas.with(at, |collector, env| collector.begin(env.now));
        replicas.store(at, &permanent, &write(&Record::default(), 7, Some("v"), BEGIN));
        replicas.store(at, &session, &expiring_in(1_000));
        replicas.store(at, &deleted, &tombstone(BEGIN));
    }
    for key in [deleted, session] {
        replicas.pass(3 * LONG, |_, _, _| true);
        assert_eq!(replicas.held(&key), [None, None, None]);
        assert_eq!(std::mem::take(&mut replicas.scanned), [key]);
    }
    replicas.pass(GcConfig::default().sweep, |_, _, _| true);
    assert!(replicas.scanned.is_empty(), "{:?}", replicas.scanned);
}

#[test]
fn keys_that_expire_one_after_another_share_a_round() {
    let (mut replicas, keys) = (ReplicaGroup::new(), keys_of_one_slot::<6>());
    for (second, key) in (10..).zip(&keys) {
        (0..3).for_each(|at| replicas.store(at, key, &expiring_in(second)));
    }
    replicas.pass(Duration::from_secs(110), |_, _, _| true);
    let counts = replicas.replicas[replicas.driver(&key())].collector.counts();
    assert_eq!((counts.rounds, counts.collected), (2, 6));
}
