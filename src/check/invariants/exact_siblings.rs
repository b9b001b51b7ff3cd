//! Invariant 2: the siblings of a key are exactly the writes that no other write has superseded.
//!
//! * [`check`] compares the final records with that set of writes, which it derives from the values each
//!   writer had been *shown*. An extra value is a *false sibling*, and a missing one is a *false overwrite*.
//! * `sim::invariants::read_replies` checks every read in the simulator. It merges the replicas' replies with
//!   a separate, simpler implementation, and compares the result with the values and context that the client
//!   got.
//!
//! A record may hold several attempts of one operation as siblings, because coordinators that cannot reach
//! each other give each attempt its own dot. These siblings share an operation ID and are read as one value.
//! A retry must never create two siblings of one write with different operation IDs.
//!
//! False siblings are not reported if node clocks differ by more than the deduplication window, or if the
//! write has no pin, and later operations have pushed its mark out of the record; see
//! [`no_resurrection`](super::no_resurrection).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::{OperationId, Record};
use starling_core::time::Moment;

use super::super::history::{Basis, Ending, History, WriteId};
use super::supersession::Writes;
use super::{Invariant, Violation, seconds};

/// Checks the final record of each key on every replica.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, operations) in history.by_key() {
        let Some(final_reads) = history.final_reads.get(key) else { continue };
        let last = &history.operations[final_reads.read];
        let held = || {
            final_reads.replicas.iter().filter_map(|(node, record)| Some((node, record.as_ref()?.as_ref())))
        };
        let writes = Writes::of(history, &operations);
        // The writes known to have taken effect: those that were committed, those that were read (unless a
        // later disk loss may have destroyed them), and those that are still on a replica.
        let committed: BTreeSet<WriteId> = writes.iter().filter(|w| w.is_committed()).map(|w| w.id).collect();
        let mut happened = committed.clone();
        for read in operations.iter().map(|&index| &history.operations[index]) {
            let Some((_, seen)) = read.as_answered() else { continue };
            let shown = seen.ids().into_iter();
            happened.extend(shown.filter(|id| history.is_binding_read(read, committed.contains(id))));
        }
        held().for_each(|(_, record)| happened.extend(record.map(ids).into_iter().flatten()));
        let mut superseded: BTreeMap<WriteId, WriteId> = BTreeMap::new();
        for write in happened.iter().filter_map(|id| writes.get(*id)) {
            if let Basis::Shown(shown) = write.basis {
                superseded.extend(shown.iter().map(|id| (*id, write.id)));
            }
        }
        let found = held().find_map(|(node, record)| {
            let wrong = wrong_with(key, record, &writes, &superseded, history)?;
            Some((wrong.0, format!("at the end {node} holds {}; {}", list(record), wrong.1)))
        });
        if let Some((id, evidence)) = found {
            let start = writes.get(id).map_or(last.invoked, |write| write.operation.invoked);
            let span = (start, last.ended);
            violations.push(Violation::of_key(Invariant::ExactSiblings, key, span, evidence));
        }
    }
    violations
}

/// Finds the first write that a replica wrongly holds or wrongly lacks, and returns it with the reason.
fn wrong_with(
    key: &Bytes,
    record: Option<&Record>,
    writes: &Writes<'_>,
    superseded: &BTreeMap<WriteId, WriteId>,
    history: &History,
) -> Option<(WriteId, String)> {
    let visible: BTreeSet<WriteId> = record.map(ids).into_iter().flatten().collect();
    if let Some(twice) = record.and_then(unrelated_siblings_of_one_write) {
        let why = format!("{twice} appears twice, with different operation IDs");
        return Some((twice, why));
    }
    let mut remembered = visible.iter().filter(|id| !writes.may_return(**id, Moment::NEVER));
    let false_sibling = remembered.find_map(|id| Some((*id, *superseded.get(id)?)));
    if let Some((id, by)) = false_sibling.filter(|_| history.retries_are_exact) {
        return Some((id, format!("but {by} took effect, and its client had read {id}: a false sibling")));
    }
    writes.iter().filter(|write| write.is_committed()).find_map(|write| {
        let is_there = write.deletes || writes.is_explained(write.id, &visible, Moment::NEVER);
        let is_covered = match write.operation.ending {
            Ending::Committed(Some(dot)) => {
                record.is_some_and(|record| record.context().covers(dot))
                    || history.may_be_collected(key, dot)
            }
            _ => true,
        };
        let why = match (is_there, is_covered) {
            (true, true) => return None,
            (false, _) => "no value that remains supersedes it: a false overwrite",
            (true, false) => "the record's context does not cover its dot",
        };
        let (id, client, ended) = (write.id, write.operation.client, seconds(write.operation.ended));
        Some((id, format!("but {id} of c{client} was committed at {ended}, and {why}")))
    })
}

/// Finds a write that has two siblings with different operation IDs. Records deliberately forget old
/// operation IDs, so siblings without one are ignored.
fn unrelated_siblings_of_one_write(record: &Record) -> Option<WriteId> {
    let mut met: BTreeMap<WriteId, OperationId> = BTreeMap::new();
    for sibling in record.siblings() {
        let id = sibling.value.as_ref().and_then(|value| WriteId::of_value(value));
        let (Some(id), Some(operation)) = (id, record.operations().of(sibling.dot)) else { continue };
        if met.insert(id, operation).is_some_and(|before| before != operation) {
            return Some(id);
        }
    }
    None
}

fn ids(record: &Record) -> Vec<WriteId> {
    record.siblings().iter().filter_map(|s| WriteId::of_value(s.value.as_ref()?)).collect()
}

fn list(record: Option<&Record>) -> String {
    match record {
        Some(record) => format!("{:?}", ids(record)),
        None => "nothing".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use starling_core::id::NodeId;
    use starling_core::wire::client::Level;

    use super::super::fixture::{HistoryBuilder, record, record_of};
    use super::*;
    use crate::history::LostDisk;

    fn violation_text(builder: &HistoryBuilder) -> String {
        let violations = check(&builder.history);
        assert!(violations.len() <= 1);
        violations.first().map(ToString::to_string).unwrap_or_default()
    }

    #[test]
    fn accepts_unresolved_siblings_and_unknown_writes() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[], 0..10).unknown_put(3, &[1], 20..30).final_reads(&[1, 2]);
        builder.held(&[&[1, 2], &[1, 2], &[1, 2]]);
        assert_eq!(violation_text(&builder), "");
        builder.held(&[&[2, 3], &[2, 3], &[2, 3]]);
        assert_eq!(violation_text(&builder), "", "the write with the unknown outcome may have taken effect");
    }

    #[test]
    fn superseded_value_that_is_still_held_is_a_false_sibling() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[1], 20..30).final_reads(&[1, 2]).held(&[&[1, 2]]);
        assert!(violation_text(&builder).contains("a false sibling"), "{}", violation_text(&builder));
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[1], 20..30).final_reads(&[1]).held(&[&[1, 2]]);
        assert!(
            violation_text(&builder).contains("v2 took effect"),
            "a replica holds it, so it took effect: {}",
            violation_text(&builder)
        );
        builder.history.retries_are_exact = false;
        assert_eq!(violation_text(&builder), "");
    }

    #[test]
    fn value_lost_with_a_disk_supersedes_nothing() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[1], 20..30).read_of(Level::One, &[2], 40..50);
        builder.final_reads(&[1]).held(&[&[1]]);
        assert!(violation_text(&builder).contains("a false sibling"), "{}", violation_text(&builder));
        for (lost_at, is_in_order) in [(35, false), (60, true)] {
            builder.history.lost_disks = vec![LostDisk::at(Moment(lost_at), 0)];
            assert_eq!(
                violation_text(&builder).is_empty(),
                is_in_order,
                "{lost_at}: {}",
                violation_text(&builder)
            );
        }
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[1], 20..30).atomic_read(&[2], 40..50).final_reads(&[1]);
        builder.history.lost_disks = vec![LostDisk::at(Moment(60), 0)];
        assert!(violation_text(builder.held(&[&[1]])).contains("a false sibling"), "a majority had it");
    }

    #[test]
    fn missing_value_that_nothing_superseded_is_a_false_overwrite() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[], 20..30).final_reads(&[2]).held(&[&[1, 2], &[2], &[1, 2]]);
        assert!(violation_text(&builder).contains("a false overwrite"), "{}", violation_text(&builder));
        builder.held(&[&[], &[1, 2], &[1, 2]]);
        assert!(violation_text(&builder).contains("holds nothing"), "{}", violation_text(&builder));
    }

    #[test]
    fn reports_committed_dot_missing_in_a_context() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(5, &[1], 20..30).unknown_put(4, &[5], 40..50).final_reads(&[4]);
        builder.held(&[&[4]]);
        assert!(violation_text(&builder).contains("does not cover its dot"), "{}", violation_text(&builder));
    }

    #[test]
    fn reports_two_siblings_of_one_write_with_different_operation_ids() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).final_reads(&[1]).held(&[&[1]]);
        let mut hold = |record: Record| {
            for final_reads in builder.history.final_reads.values_mut() {
                final_reads.replicas = vec![(NodeId(1), Some(Some(record.clone())))];
            }
            violation_text(&builder)
        };
        assert!(hold(record(&[(1, 1), (2, 1)])).contains("v1 appears twice"));
        assert_eq!(hold(record_of(&[(1, 1, 7)]).merged(&record_of(&[(102, 1, 7)]))), "");
    }
}
