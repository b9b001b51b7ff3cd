use starling_core::planted::{self, Planted};
use starling_storage::op::{Stored, Ticket};
use starling_storage::store::contract;

use super::*;

fn note(disk: &mut Disk, value: &'static [u8]) {
    let entries = vec![(MetaKey::Start, Some(Bytes::from_static(value)))];
    disk.submit(Ticket(1), DiskRequest::Meta { entries });
    assert!(matches!(disk.execute().unwrap()[..], [DiskReply::MetaApplied { .. }]));
}

#[test]
fn synced_entries_survive_a_crash_others_are_kept_torn_or_lost() {
    let mut outcomes = Vec::new();
    for seed in 0..40 {
        let mut rng = Rng::from_number(seed);
        let mut disk = Disk::new(300, &mut rng);
        assert!(disk.open().unwrap().is_empty());
        note(&mut disk, b"one");
        assert_eq!(disk.durable_meta(&MetaKey::Start), None);
        disk.write().unwrap();
        assert!(disk.write().is_none(), "one group at a time");
        assert!(matches!(disk.sync(&mut rng).unwrap()[..], [DiskReply::Durable { through: Lsn(1) }]));
        assert!(disk.durable_meta(&MetaKey::Start).is_some());
        note(&mut disk, b"two");
        disk.write().unwrap();
        let outcome = disk.crash(&mut rng);
        let expected: &[u8] = if outcome == CrashOutcome::Kept { b"two" } else { b"one" };
        assert_eq!(disk.open().unwrap()[&MetaKey::Start], expected);
        outcomes.push(outcome);
        note(&mut disk, b"three");
        disk.shut(&mut rng).unwrap();
        assert_eq!(disk.open().unwrap()[&MetaKey::Start], &b"three"[..]);
    }
    for outcome in [CrashOutcome::Kept, CrashOutcome::Torn, CrashOutcome::Lost] {
        assert!(outcomes.contains(&outcome));
    }
}

fn put_keys(disk: &mut Disk, numbers: std::ops::Range<u64>, rng: &mut Rng) -> Vec<Bytes> {
    let mut keys = Vec::new();
    for number in numbers {
        let key = Bytes::from(format!("key {number}"));
        let (slot, change) = (Slot::of_key(&key), contract::put(number + 1, Some(&[7; 3_000])));
        disk.submit(Ticket(2), DiskRequest::Update { slot, key: key.clone(), change });
        disk.execute().unwrap();
        while disk.write().is_some() {
            disk.sync(rng).unwrap();
        }
        keys.push(key);
    }
    keys
}

fn corruption(replies: Vec<DiskReply>) -> Vec<(Slot, CorruptionKind)> {
    let reported = replies.into_iter().filter_map(|reply| match reply {
        DiskReply::CorruptionFound { slots, why } => Some(slots.into_iter().map(move |slot| (slot, why))),
        _ => None,
    });
    reported.flatten().collect()
}

fn ask(disk: &mut Disk, request: DiskRequest) -> Vec<DiskReply> {
    disk.submit(Ticket(3), request);
    disk.execute().unwrap()
}

#[test]
fn intact_disk_reports_no_corruption_while_its_store_lags() {
    for seed in 0..20 {
        let mut rng = Rng::from_number(seed);
        let mut disk = Disk::new([1, 30, 300][seed as usize % 3], &mut rng);
        for life in 0..4 {
            disk.open().unwrap();
            let keys = put_keys(&mut disk, life * 20..life * 20 + 60, &mut rng);
            let reads = keys.into_iter().flat_map(|key| {
                let slot = Slot::of_key(&key);
                ask(&mut disk, DiskRequest::Read { slot, key })
            });
            let replies: Vec<DiskReply> = reads.collect();
            assert!(corruption(replies).is_empty() && disk.scrub().unwrap().is_empty());
            disk.crash(&mut rng);
        }
    }
}

#[test]
fn corruption_is_found_by_reads_or_scrub_and_can_be_repaired() {
    let mut reasons = std::collections::BTreeSet::new();
    for seed in 0..40 {
        let mut rng = Rng::from_number(seed);
        let mut disk = Disk::new(300, &mut rng);
        disk.open().unwrap();
        put_keys(&mut disk, 0..200, &mut rng);
        assert!(disk.scrub().unwrap().is_empty());
        let is_corruption = rng.chance(500);
        if !is_corruption {
            disk.crash(&mut rng);
            disk.open().unwrap();
        }
        // A crash may have left nothing in the store.
        let Some((slot, key)) = rng.pick(&disk.keys_in_store()).cloned() else { continue };
        if is_corruption {
            disk.corrupt(slot, &key);
        } else {
            disk.lose(slot, &key);
        }
        assert!(disk.is_rotten() || is_corruption);
        let read = || DiskRequest::Read { slot, key: key.clone() };
        let mut reported = Vec::new();
        if rng.chance(500) {
            let replies = ask(&mut disk, read());
            let is_absent =
                |reply: &DiskReply| matches!(reply, DiskReply::Read { stored: Stored::Absent, .. });
            assert!(!replies.iter().any(is_absent), "a lost record must not be reported as absent");
            // A log entry that has not been flushed yet may hide the loss.
            reported.extend(corruption(replies));
        }
        reported.extend(corruption(disk.scrub().unwrap()));
        reported.extend(corruption(disk.scrub().unwrap()));
        assert!(reported.len() <= 1, "{reported:?}");
        // The corruption survives a crash, unless the log still holds the record.
        if rng.chance(300) {
            disk.crash(&mut rng);
            disk.open().unwrap();
            put_keys(&mut disk, 300..330, &mut rng);
            reported = corruption(disk.scrub().unwrap());
        }
        let Some((doubt, why)) = reported.pop() else { continue };
        assert_eq!(doubt, slot);
        reasons.insert(why);
        let lost = DiskReply::Read { ticket: Ticket(3), lsn: Lsn(0), stored: Stored::Lost };
        assert_eq!(ask(&mut disk, read()), [lost]);
        let replies = ask(&mut disk, DiskRequest::DropCorrupt { slot });
        assert!(matches!(replies[..], [DiskReply::CorruptDropped { ticket: Ticket(3), .. }]), "{replies:?}");
        assert!(matches!(ask(&mut disk, read())[..], [DiskReply::Read { stored: Stored::Absent, .. }]));
        // The scrub only starts once the store has caught up with the log.
        for number in 400..500 {
            assert!(disk.scrub().unwrap().is_empty());
            if disk.is_rotten() {
                put_keys(&mut disk, number..number + 1, &mut rng);
            }
        }
        assert!(!disk.is_rotten());
    }
    assert_eq!(reasons.len(), 2, "{reasons:?}");
}

/// With the planted bug `LogCutInTheMiddle` the log is truncated instead, which loses acknowledged writes.
#[test]
fn mid_log_corruption_fails_recovery_unless_the_bug_is_planted() {
    let (mut refused, mut cut) = (0, 0);
    for seed in 0..30 {
        let mut rng = Rng::from_number(seed);
        let mut disk = Disk::new(300, &mut rng);
        disk.open().unwrap();
        put_keys(&mut disk, 0..60, &mut rng);
        disk.crash(&mut rng);
        if !disk.corrupt_log(&mut rng) {
            continue;
        }
        let guard = planted::plant(Some(Planted::LogCutInTheMiddle));
        let mut copy = disk.copy(&mut rng);
        // If the store is ahead of the truncated log, recovery fails even with the bug.
        if copy.open().is_ok() {
            let held = (0..60_u64).filter(|number| {
                let key = Bytes::from(format!("key {number}"));
                matches!(copy.look(Slot::of_key(&key), &key), Some(Stored::Present(_)))
            });
            cut += u64::from(held.count() < 60);
        }
        drop(guard);
        assert!(disk.open().is_err());
        refused += 1;
    }
    assert!(refused > 20 && cut > 0, "{refused} {cut}");
}
