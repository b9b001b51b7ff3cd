//! Invariant 15: a value that has been read is durable.
//!
//! Once a read at any consistency level has returned a value, every later read from all replicas returns that
//! value or a successor. A successor is linked to the value by an unbroken chain of writes, in which each
//! writer had read the previous value. This holds whatever crashed in between, and whatever outcome the
//! value's writer was given. A replica violates the invariant if it serves state that a crash can undo.
//!
//! There are exceptions only for values that may not have reached a majority, meaning that no majority
//! committed the write and no atomic read returned it:
//!
//! * After a disk loss, such a value need not survive. If it survived only as a hint, it is not checked here;
//!   [`no_lost_write`](super::no_lost_write) checks it at the end, after the hint has been delivered.
//! * During a ring change, it may be missing until the node that holds it has handed it over. The final reads
//!   must still return it.
//!
//! As in [`regular_reads`](super::regular_reads), the check is linear in the number of writes that have not
//! been superseded. Here a write counts as superseded once a read has returned its successor.

use std::collections::{BTreeMap, BTreeSet};

use super::super::history::{Basis, History, WriteId};
use super::supersession::Writes;
use super::{Invariant, Violation, seconds};

/// Checks every read from all replicas against the reads that ended before it started.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    history
        .by_key()
        .into_iter()
        .filter_map(|(key, operations)| check_key(history, key, &operations))
        .collect()
}

fn check_key(history: &History, key: &bytes::Bytes, operations: &[usize]) -> Option<Violation> {
    let answered = |index: &&usize| history.operations[**index].as_answered();
    let is_complete =
        |index: &&usize| answered(index).is_some_and(|(r, _)| r.of(history.replicas) == history.replicas);
    let mut complete: Vec<usize> = operations.iter().filter(is_complete).copied().collect();
    if complete.is_empty() {
        return None;
    }
    complete.sort_by_key(|&index| history.operations[index].invoked);
    let mut earlier: Vec<usize> =
        operations.iter().filter(|index| answered(index).is_some()).copied().collect();
    earlier.sort_by_key(|&index| history.operations[index].ended);
    let mut earlier = earlier.into_iter().peekable();
    let writes = Writes::of(history, operations);
    // The values that later reads must account for, by returning them or a successor. Each maps to the first
    // read that returned it. A value is removed once a read has returned its successor.
    let mut required: BTreeMap<WriteId, usize> = BTreeMap::new();
    let mut met: BTreeSet<WriteId> = BTreeSet::new();
    let mut settled: BTreeSet<WriteId> = BTreeSet::new();
    // The values that were on a majority, and that a ring change therefore copies immediately.
    let mut at_majority: BTreeSet<WriteId> = BTreeSet::new();
    let last = history.final_reads.get(key).map(|last| last.read);
    for index in complete {
        let read = &history.operations[index];
        while let Some(before) = earlier.next_if(|&before| history.operations[before].ended < read.invoked) {
            let Some((_, seen)) = history.operations[before].as_answered() else { continue };
            let must_survive = |id: WriteId| {
                let is_committed = writes.get(id).is_some_and(|write| write.is_committed() && !write.sloppy);
                history.is_binding_read(&history.operations[before], is_committed)
            };
            let is_at_majority = |id: &WriteId| {
                history.operations[before].as_atomic().is_some()
                    || writes.get(*id).is_some_and(|write| history.is_at_majority(write))
            };
            at_majority.extend(seen.ids().into_iter().filter(is_at_majority));
            for (id, _) in seen.values.iter().filter(|(id, _)| must_survive(*id) && met.insert(*id)) {
                if let Some(Basis::Shown(shown)) = writes.get(*id).map(|write| write.basis) {
                    // A read that accounts for this value also accounts for the values it superseded.
                    shown.iter().for_each(|superseded| {
                        required.remove(superseded);
                        settled.insert(*superseded);
                    });
                }
                if !settled.contains(id) {
                    required.insert(*id, before);
                }
            }
        }
        let (_, seen) = read.as_answered()?;
        let visible = seen.ids();
        let may_lack_others = history.replicas_change && last != Some(index);
        let mut checked = required.iter().filter(|(id, _)| !may_lack_others || at_majority.contains(*id));
        let lost = checked.find(|(id, _)| !writes.is_explained(**id, &visible, read.ended));
        if let Some((id, &first)) = lost {
            let first = &history.operations[first];
            let evidence = format!(
                "c{} read {id} at {}; between {} and {}, c{} read from all replicas and got {visible:?}, \
                 which includes neither {id} nor a successor",
                first.client,
                seconds(first.ended),
                seconds(read.invoked),
                seconds(read.ended),
                read.client,
            );
            let start = writes.get(*id).map_or(first.invoked, |write| write.operation.invoked);
            return Some(Violation::of_key(Invariant::DurableReads, key, (start, read.ended), evidence));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use starling_core::time::Moment;
    use starling_core::wire::client::Level;

    use super::super::fixture::HistoryBuilder;
    use super::*;
    use crate::history::LostDisk;

    #[test]
    fn reports_missing_value_that_was_read_even_if_its_write_is_unknown() {
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..10).read_of(Level::One, &[1], 20..30).final_reads(&[]);
        let violations = check(&builder.history);
        assert_eq!(violations.len(), 1);
        assert!(violations[0].evidence.contains("read v1 at"), "{}", violations[0]);
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..10).read_of(Level::One, &[1], 20..30).final_reads(&[1]);
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn only_an_unbroken_chain_explains_a_missing_value() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).read(&[1], 20..30).unknown_put(2, &[1], 40..50).put(3, &[2], 60..70);
        builder.final_reads(&[3]);
        assert_eq!(check(&builder.history), []);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).read(&[1], 20..30).put(3, &[], 60..70).final_reads(&[3]);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder
            .put(1, &[], 0..10)
            .read(&[1], 20..30)
            .put(2, &[1], 40..50)
            .read(&[2], 60..70)
            .final_reads(&[]);
        assert_eq!(check(&builder.history).len(), 1, "v2 was read, superseded v1, and is gone");
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).read(&[1], 20..30).delete(2, &[1], 40..50).final_reads(&[]);
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn after_lost_disks_only_committed_writes_and_atomic_reads_are_checked() {
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..10).read_of(Level::One, &[1], 20..30).final_reads(&[]);
        builder.history.lost_disks = vec![LostDisk::at(Moment(35), 0)];
        assert_eq!(check(&builder.history), []);
        builder.history.lost_disks = vec![LostDisk::at(Moment(15), 0)];
        assert_eq!(check(&builder.history).len(), 1, "no disk was lost since");
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).read_of(Level::One, &[1], 20..30).final_reads(&[]);
        builder.history.lost_disks = vec![LostDisk::at(Moment(35), 0)];
        assert_eq!(check(&builder.history).len(), 1);
    }

    #[test]
    fn value_saved_by_a_hint_is_not_checked_before_its_delivery() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).sloppy().read_of(Level::One, &[1], 20..30).read_of(
            Level::All,
            &[],
            40..50,
        );
        assert_eq!(check(&builder.history).len(), 1, "no disk was lost");
        builder.history.lost_disks = vec![LostDisk::at(Moment(35), 0)];
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn value_on_one_replica_may_be_missing_during_a_ring_change() {
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..10).read_of(Level::One, &[1], 20..30);
        builder.read_of(Level::All, &[], 40..50);
        assert_eq!(check(&builder.history).len(), 1, "the replicas do not change");
        builder.history.replicas_change = true;
        assert_eq!(check(&builder.history), []);
        builder.final_reads(&[]);
        assert_eq!(check(&builder.history).len(), 1, "the final reads must return the value");
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).read_of(Level::One, &[1], 20..30).read_of(Level::All, &[], 40..50);
        builder.history.replicas_change = true;
        assert_eq!(check(&builder.history).len(), 1, "a majority had it");
    }

    #[test]
    fn concurrent_reads_and_reads_of_fewer_replicas_are_not_checked() {
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..10).read_of(Level::One, &[1], 20..30);
        builder.read_of(Level::All, &[], 25..35).read(&[], 40..50);
        assert_eq!(check(&builder.history), []);
        builder.read_of(Level::All, &[], 60..70);
        assert_eq!(check(&builder.history).len(), 1);
    }
}
