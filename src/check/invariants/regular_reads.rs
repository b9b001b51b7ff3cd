//! Invariant 8: reads with strict quorums are regular (Lamport, *On Interprocess Communication*, 1986,
//! extended to siblings). For every committed write that ended before a read started, and whose quorum
//! overlaps the read's:
//!
//! 1. The read returns that write's value or a successor.
//! 2. The read returns no value that the write superseded, and never returns both a value and a successor of
//!    that value.
//!
//! A write that took two attempts may have two dots. A client may then read and supersede one dot, while a replica
//! that has only the other dot still returns the value. For such a write, rule 2 applies only if the write is pinned
//! and the read uses a majority.
//!
//! The check is linear in the number of writes that no committed write has superseded. Once a committed write
//! has superseded a value, directly or indirectly, later reads are no longer checked for that value, because
//! a read that satisfies rule 1 for the successor also satisfies it for the value.
//!
//! Direct reads are checked like any other. With aimed faults, and after each prefix deletion, the simulator also checks
//! this invariant on the disks, in `sim::world::parts::quorum_check`.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::wire::client::Level;

use super::super::history::{Basis, Ending, History, WriteId};
use super::supersession::{Superseded, Writes};
use super::{Invariant, Violation, seconds};

/// Checks every successful read against the committed writes whose quorums it overlaps.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, operations) in history.by_key() {
        let writes = Writes::of(history, &operations);
        let mut reads: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for &index in &operations {
            if let Some((r, _)) = history.operations[index].as_answered() {
                reads.entry(r.of(history.replicas)).or_default().push(index);
            }
        }
        let missed = reads.into_iter().find_map(|(r, mut reads)| {
            reads.sort_by_key(|&index| history.operations[index].invoked);
            first_wrong_read(history, &writes, r, &reads)
        });
        if let Some((write, read, fault)) = missed {
            let (write, reader) = (&history.operations[write], &history.operations[read]);
            let Some((r, seen)) = reader.as_answered() else { continue };
            let evidence = format!(
                "{} of c{} ended at {} ({}); a read by c{} (r={:?}) between {} and {} returned {:?}, {}",
                write.action,
                write.client,
                seconds(write.ended),
                if matches!(write.ending, Ending::Committed(_)) { "committed" } else { "unknown" },
                reader.client,
                r,
                seconds(reader.invoked),
                seconds(reader.ended),
                seen.ids(),
                match fault {
                    Fault::Missing => "which includes neither that write nor a successor",
                    Fault::Reappeared => "although that write had been superseded",
                },
            );
            let span = (write.invoked, reader.ended);
            violations.push(Violation::of_key(Invariant::RegularReads, key, span, evidence));
        }
    }
    violations
}

enum Fault {
    /// The read does not return the write or a successor.
    Missing,
    /// The read returns the write although it was superseded.
    Reappeared,
}

/// Finds the first read from `r` replicas that breaks either rule for some write. Returns the indexes of the
/// write and the read.
fn first_wrong_read(
    history: &History,
    writes: &Writes<'_>,
    r: usize,
    reads: &[usize],
) -> Option<(usize, usize, Fault)> {
    let r_level = Level::Count(u8::try_from(r).unwrap_or(u8::MAX));
    let mut pending_writes: Vec<_> =
        writes.iter().filter(|write| history.must_be_seen(r_level, write)).collect();
    pending_writes.sort_by_key(|write| write.operation.ended);
    let mut pending_writes = pending_writes.into_iter().peekable();
    let mut required: BTreeSet<WriteId> = BTreeSet::new();
    let mut settled: BTreeSet<WriteId> = BTreeSet::new();
    let mut superseded = Superseded::default();
    for &index in reads {
        let read = &history.operations[index];
        let Some((_, seen)) = read.as_answered() else { continue };
        while let Some(write) = pending_writes.next_if(|write| write.operation.ended < read.invoked) {
            let mut waiting = vec![write];
            while let Some(write) = waiting.pop() {
                let Basis::Shown(shown) = write.basis else { continue };
                if !write.is_possible() || write.operation.invoked > read.invoked {
                    continue;
                }
                let new = shown.iter().filter(|id| {
                    required.remove(id);
                    settled.insert(**id)
                });
                waiting.extend(new.filter_map(|id| writes.get(*id)));
            }
            superseded.add(writes, write.id);
            if !write.deletes && !settled.contains(&write.id) {
                required.insert(write.id);
            }
        }
        let visible = seen.ids();
        // If the read returned a value, it cannot have seen a write that supersedes that value. Such a write
        // therefore cannot explain why another value is missing.
        let meets_pin = |id| history.is_majority(r_level) && writes.is_pinned(id, read.invoked);
        let standing: BTreeSet<WriteId> =
            visible.iter().copied().filter(|id| writes.has_one_dot(*id) || meets_pin(*id)).collect();
        let may_know =
            |id| standing.is_empty() || !superseded.is_any_superseded_for_reader(writes, id, &standing);
        let missed = required.iter().find(|id| !writes.is_explained_by(**id, &visible, read.ended, may_know));
        if let Some(write) = missed.and_then(|id| writes.get(*id)) {
            return Some((write.index, index, Fault::Missing));
        }
        let superseded_for_reader = superseded.superseded_for_reader(writes, visible.iter().copied());
        let back = standing.iter().find(|id| superseded.contains(**id) || superseded_for_reader.contains(id));
        if let Some(write) = back.and_then(|id| writes.get(*id)) {
            return Some((write.index, index, Fault::Reappeared));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use starling_core::time::Moment;

    use super::super::fixture::{HistoryBuilder, dot};
    use super::*;
    use crate::history::LostDisk;

    #[test]
    fn reports_read_that_misses_an_earlier_committed_write() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).read(&[], 20..30);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).read(&[1], 20..30);
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn concurrent_read_may_miss_a_write() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..25).read(&[], 20..30).read(&[1], 21..30);
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn successor_explains_a_missing_value_but_a_concurrent_write_does_not() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[1], 12..15).read(&[2], 20..30);
        assert_eq!(check(&builder.history), []);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[], 12..15).read(&[2], 20..30);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[1], 40..50).read(&[2], 20..30);
        assert_eq!(check(&builder.history).len(), 1, "v2 had not started when the read ended");
    }

    #[test]
    fn read_must_return_the_successor_of_a_superseded_write() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[1], 12..15).read(&[1], 20..30);
        assert_eq!(check(&builder.history).len(), 1, "v2 is missing");
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..50).put(2, &[1], 12..15).read(&[2], 60..70);
        assert_eq!(check(&builder.history), [], "v2's client read v1 before v1 was acknowledged");
    }

    #[test]
    fn reports_value_superseded_by_a_committed_write_or_a_sibling() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).delete(2, &[1], 12..15).read(&[1], 20..30);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[1], 12..15).put(3, &[2], 16..18).read(&[1, 3], 20..30);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[1], 12..15).read(&[1], 20..30).read(&[2], 40..50);
        assert_eq!(check(&builder.history), []);
        builder.read(&[1, 2], 60..70);
        assert_eq!(check(&builder.history).len(), 1);
        // The write took two attempts, and this read returns the other attempt's dot.
        if let Some(Ending::Answered(seen)) =
            builder.history.operations.last_mut().map(|read| &mut read.ending)
        {
            seen.values[0].1 = dot(9);
        }
        assert_eq!(check(&builder.history).len(), 1, "a majority read meets the pin");
        builder.unpin(0);
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn acknowledged_dot_still_counts_after_a_disk_loss() {
        let violations = |dot_in_read| {
            let mut builder = HistoryBuilder::new(3);
            builder.put_of(Level::One, 1, &[], 0..10).put(2, &[1], 12..15).read(&[1, 2], 20..30);
            builder.history.lost_disks.push(LostDisk::at(Moment(40), 0));
            if let Ending::Answered(seen) = &mut builder.history.operations[2].ending {
                seen.values[0].1 = dot_in_read;
            }
            check(&builder.history.after_lost_disks()).len()
        };
        assert_eq!(violations(dot(1)), 1, "the read returns the dot that v2 superseded");
        assert_eq!(violations(dot(9)), 0, "the read returns the dot of another attempt");
    }

    #[test]
    fn values_removed_by_one_delete_disappear_together() {
        let builder = |shown: &[u64]| {
            let mut builder = HistoryBuilder::new(3);
            builder.put(1, &[], 0..10).put(2, &[], 0..10).unknown_put(3, &[1, 2], 20..30).read(shown, 40..50);
            check(&builder.history).len()
        };
        assert_eq!([builder(&[1, 2]), builder(&[3]), builder(&[1]), builder(&[1, 3])], [0, 0, 1, 1]);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[], 0..10).delete(3, &[1, 2], 20..45).read(&[], 40..50);
        assert_eq!(check(&builder.history), []);
        builder.read(&[1], 41..51);
        assert_eq!(check(&builder.history).len(), 1);
    }

    #[test]
    fn sloppy_write_constrains_reads_only_if_enough_replicas_have_it() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).sloppy().read(&[], 20..30);
        assert_eq!(check(&builder.history), []);
        builder.history.set_acks(0, 1);
        assert_eq!(check(&builder.history), []);
        builder.history.set_acks(0, 2);
        assert_eq!(check(&builder.history).len(), 1);
    }

    #[test]
    fn quorums_without_overlap_are_not_checked() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).read_of(Level::One, &[], 20..30);
        assert_eq!(check(&builder.history), []);
        let mut builder = HistoryBuilder::new(3);
        builder.put_of(Level::One, 1, &[], 0..10).read(&[], 20..30);
        assert_eq!(check(&builder.history), []);
        let mut builder = HistoryBuilder::new(3);
        builder.put_of(Level::One, 1, &[], 0..10).read_of(Level::All, &[], 20..30);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.put_of(Level::All, 1, &[], 0..10).read_of(Level::One, &[], 20..30);
        assert_eq!(check(&builder.history).len(), 1);
    }

    #[test]
    fn lost_disk_excuses_neither_earlier_reads_nor_writes_that_it_did_not_hold() {
        let is_reported = |lost_at, held: &[u64]| {
            let mut builder = HistoryBuilder::new(5);
            builder.put_of(Level::Count(2), 1, &[], 5..10).read_of(Level::Count(4), &[], 20..30);
            let key = builder.history.operations[0].key.clone();
            let records = Some(BTreeMap::from([(key, held.iter().map(|id| dot(*id)).collect())]));
            builder.history.lost_disks.push(LostDisk { records, ..LostDisk::at(Moment(lost_at), 0) });
            super::super::check(&builder.history)
                .iter()
                .any(|found| found.invariant == Invariant::RegularReads)
        };
        assert_eq!([is_reported(15, &[1]), is_reported(15, &[]), is_reported(31, &[1])], [false, true, true]);
    }

    #[test]
    fn lost_disk_costs_a_minority_write_one_copy() {
        let violations = |w, r, lost_at| {
            let mut builder = HistoryBuilder::new(5);
            builder.put_of(Level::Count(w), 1, &[], 5..10).read_of(Level::Count(r), &[], 20..30);
            builder.history.lost_disks.push(LostDisk::at(Moment(lost_at), 0));
            check(&builder.history.after_lost_disks()).len()
        };
        assert_eq!(violations(2, 4, 15), 0, "the fifth replica may have the only copy");
        assert_eq!(violations(2, 5, 15), 1, "one copy is left");
        assert_eq!(violations(2, 4, 1), 1, "the disk was lost before the write");
        assert_eq!(violations(3, 3, 15), 1, "the rebuild restores a majority write");
    }
}
