//! Invariant 7, and the client-visible half of invariant 2: deleted and overwritten values never come back.
//!
//! Suppose that a client reads a value and then commits a write with the context of that read. From then on,
//! no read from all replicas returns the value again. A value that reappears is either a resurrected delete
//! or a false sibling.
//!
//! Reads from fewer replicas are not checked, because the original write may be retried late, which can bring
//! the value back on some replicas. A replica recognises such a retry only if it has the operation ID of the
//! earlier attempt, and that ID may so far be on only one replica.
//!
//! After a ring change, a write below a majority may still be on a former replica. In runs with ring changes, only
//! the final read and later ones must reflect such a write.
//!
//! Deduplication has two documented limits, and the checker allows for both:
//!
//! * If node clocks differ by more than the deduplication window, records forget operations too early, and a
//!   retry can restore a value. Nothing is checked in such runs, not even writes that the client sent only
//!   once, because nodes retry on their own when they forward a request.
//! * A record remembers only the latest 64 operations on its key. An older value may reappear through another
//!   attempt, unless its write is [pinned](Writes::is_pinned).

use std::collections::{BTreeMap, BTreeSet};

use starling_core::time::Moment;

use super::super::history::{Basis, History, IndexedWrite, WriteId};
use super::supersession::Writes;
use super::{Invariant, Violation, seconds};

/// Checks every successful read from all replicas against the committed writes.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    if !history.retries_are_exact {
        return violations;
    }
    for (key, operations) in history.by_key() {
        let writes = Writes::of(history, &operations);
        let dead = superseded(history, &writes, |_| true);
        let dead_at_majority = superseded(history, &writes, |write| history.is_at_majority(write));
        let read_of_all = |index: usize| {
            history.operations[index]
                .as_answered()
                .filter(|(r, _)| r.of(history.replicas) == history.replicas)
        };
        let is_final = |index: usize| history.final_reads.get(key).is_some_and(|reads| index >= reads.read);
        let back = operations.iter().find_map(|&index| {
            let read = &history.operations[index];
            let (_, seen) = read_of_all(index)?;
            let dead = if history.replicas_change && !is_final(index) { &dead_at_majority } else { &dead };
            let visible: BTreeSet<WriteId> = seen.ids();
            let mut back = visible.iter().filter_map(|id| dead.get(id).map(|by| (*id, *by)));
            back.find(|(id, (since, _))| *since < read.invoked && !writes.may_return(*id, read.ended))
                .map(|(id, by)| (read, id, by))
        });
        if let Some((read, id, (since, by))) = back {
            let evidence = format!(
                "c{} read {id} between {} and {}, although {by}, which supersedes {id}, was committed at {}",
                read.client,
                seconds(read.invoked),
                seconds(read.ended),
                seconds(since),
            );
            let start = writes.get(id).map_or(since, |write| write.operation.invoked);
            violations.push(Violation::of_key(Invariant::NoResurrection, key, (start, read.ended), evidence));
        }
    }
    violations
}

/// For each value that a committed write superseded: when that first happened, and by which write.
fn superseded(
    history: &History,
    writes: &Writes<'_>,
    counts: impl Fn(&IndexedWrite<'_>) -> bool,
) -> BTreeMap<WriteId, (Moment, WriteId)> {
    let mut dead = BTreeMap::new();
    for write in writes.iter().filter(|write| write.is_committed() && counts(write)) {
        // The library's own majority read finds every write that a majority has committed.
        let is_found = |earlier: &&IndexedWrite<'_>| {
            history.is_at_majority(earlier) && earlier.operation.ended < write.operation.invoked
        };
        let replaced = match write.basis {
            Basis::Shown(shown) => Vec::from_iter(shown),
            Basis::CurrentValues if history.is_at_majority(write) => {
                writes.iter().filter(is_found).map(|earlier| &earlier.id).collect()
            }
            Basis::CurrentValues | Basis::Nothing => continue,
        };
        for id in replaced {
            let by = (write.operation.ended, write.id);
            let since = dead.entry(*id).or_insert(by);
            *since = by.min(*since);
        }
    }
    dead
}

#[cfg(test)]
mod tests {
    use starling_core::wire::client::Level;

    use super::super::fixture::HistoryBuilder;
    use super::*;
    use crate::exemptions::Exemption;
    use crate::history::Ending;
    use crate::invariants::fixture::dot;

    #[test]
    fn reports_deleted_value_that_is_read_again() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).delete(2, &[1], 20..30).read_of(Level::All, &[], 40..50);
        builder.read_of(Level::All, &[1], 60..70);
        let violations = check(&builder.history);
        assert_eq!(violations.len(), 1);
        assert!(violations[0].evidence.contains("read v1 between"), "{}", violations[0]);
    }

    #[test]
    fn reports_overwritten_value_that_reappears_as_a_sibling() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[1], 20..30).final_reads(&[1, 2]);
        assert_eq!(check(&builder.history).len(), 1);
    }

    #[test]
    fn value_may_be_read_while_its_successor_is_not_committed() {
        let mut builder = HistoryBuilder::new(3);
        // None of these is a violation: a read concurrent with the write, a write with an unknown outcome, a
        // read from too few replicas, and a true sibling.
        builder.put(1, &[], 0..10).put(2, &[1], 20..30).read_of(Level::All, &[1], 25..35);
        builder.put(3, &[], 40..50).unknown_put(4, &[3], 52..55).read_of(Level::All, &[2, 3], 60..70);
        builder.read(&[1], 80..90).final_reads(&[2, 4]);
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn after_a_ring_change_only_the_final_read_must_reflect_a_write_below_a_majority() {
        for (w, last, violations) in [(Level::One, 2, 0), (Level::One, 1, 1), (Level::Majority, 2, 1)] {
            let mut builder = HistoryBuilder::new(3);
            builder.history.replicas_change = true;
            builder.put(1, &[], 0..10).put_of(w, 2, &[1], 20..30).read_of(Level::All, &[1], 40..50);
            // The history before a lost disk is also checked on its own, and has no final read.
            assert_eq!(check(&builder.history).len(), usize::from(w == Level::Majority), "{w:?}");
            builder.final_reads(&[last]);
            assert_eq!(check(&builder.history).len(), violations, "{w:?} {last}");
        }
    }

    #[test]
    fn late_attempt_of_a_forgotten_operation_may_restore_a_value() {
        for (others, violations) in [(62, 1), (70, 0)] {
            let mut builder = HistoryBuilder::new(3);
            builder.put(1, &[], 0..10).delete(2, &[1], 20..30);
            for id in 3..3 + others {
                builder.put(id, &[], 40..50);
            }
            builder.read_of(Level::All, &[1], 60..70);
            assert_eq!(check(&builder.history).len(), 1, "the write is pinned");
            builder.unpin(0);
            assert_eq!(check(&builder.history).len(), violations, "{others}");
        }
    }

    #[test]
    fn retry_may_restore_a_value_while_clocks_differ() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).delete(2, &[1], 20..30).read_of(Level::All, &[1], 60..70);
        assert_eq!(check(&builder.history).len(), 1);
        builder.history.retries_are_exact = false;
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn attempt_forgotten_because_of_newer_operations_may_restore_a_value() {
        let second = 1_000_000;
        for (overwritten_at, expected) in [(20, 1), (61, 0)] {
            let mut builder = HistoryBuilder::new(3);
            let start = overwritten_at * second;
            builder.put(1, &[], 0..10).put(2, &[1], start..start + 10);
            builder.read_of(Level::All, &[1, 2], 70 * second..71 * second);
            builder.unpin(0);
            assert_eq!(check(&builder.history).len(), expected, "overwritten at {overwritten_at} s");
        }
    }

    #[test]
    fn only_a_majority_write_that_was_read_after_its_commit_is_pinned() {
        let late = 70_000_000;
        let needed = |w, other_dot_read_at: Option<u64>| {
            let mut builder = HistoryBuilder::new(3);
            builder.put_of(w, 1, &[], 0..10);
            if let Some(at) = other_dot_read_at {
                builder.read(&[1], at..15);
                let Ending::Answered(seen) = &mut builder.history.operations[1].ending else { panic!() };
                seen.values[0].1 = dot(9);
            }
            builder.delete(2, &[1], late..late + 10).read_of(Level::All, &[1], late + 20..late + 30);
            let is_legal = check(&builder.history).is_empty();
            builder.history.withheld = Some(Exemption::ForgottenWrite);
            assert_eq!(check(&builder.history).len(), 1);
            is_legal
        };
        assert!(needed(Level::One, None) && needed(Level::Majority, Some(5)));
        assert!(!needed(Level::Majority, None) && !needed(Level::Majority, Some(12)));
    }
}
