//! Invariant 1: no acknowledged write is lost.
//!
//! At the end, each committed write must either be among the siblings or have a successor. A successor is a
//! write that may have taken effect and that carried the context of a read in which its client was *shown*
//! the value. The same rule then applies to the successor. It is not enough that a context covers the write's
//! dot: reused dots and contexts that cover too much would pass that test, and those are the bugs that lose
//! writes.

use starling_core::time::Moment;

use super::super::history::History;
use super::supersession::Writes;
use super::{Invariant, Violation, seconds};

/// Checks every key that was read from all replicas at the end.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, operations) in history.by_key() {
        let Some(final_reads) = history.final_reads.get(key) else { continue };
        let last = &history.operations[final_reads.read];
        let Some((_, seen)) = last.as_answered() else { continue };
        let visible = seen.ids();
        let writes = Writes::of(history, &operations);
        let lost = writes
            .iter()
            .find(|w| w.is_committed() && !w.deletes && !writes.is_explained(w.id, &visible, Moment::NEVER));
        if let Some(write) = lost {
            let (invoked, ended) = (write.operation.invoked, write.operation.ended);
            let evidence = format!(
                "{} of c{} was committed at {} with w={:?}; the final read from all replicas returned {:?}, \
                 which includes neither {} nor a successor",
                write.id,
                write.operation.client,
                seconds(ended),
                write.w,
                visible,
                write.id,
            );
            let span = (invoked, last.ended);
            violations.push(Violation::of_key(Invariant::NoLostWrite, key, span, evidence));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::fixture::HistoryBuilder;
    use super::*;

    #[test]
    fn accepts_remaining_and_properly_overwritten_values() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[1], 20..30).put(3, &[2], 40..50).final_reads(&[3]);
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn reports_value_that_disappeared() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[], 20..30).final_reads(&[2]);
        let violations = check(&builder.history);
        assert_eq!(violations.len(), 1);
        assert!(violations[0].evidence.contains("v1 of c"), "{}", violations[0]);
    }

    #[test]
    fn broken_chain_does_not_explain_a_missing_value() {
        // v2 and v3 both supersede v1. Only v3 remains, and its client never read v2, so v2 is lost.
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[1], 20..30).put(3, &[1], 40..50).final_reads(&[3]);
        let violations = check(&builder.history);
        assert_eq!(violations.len(), 1);
        assert!(violations[0].evidence.contains("v2 of c"), "{}", violations[0]);
    }

    #[test]
    fn unknown_write_explains_a_missing_value_only_if_it_took_effect() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[1], 20..30).final_reads(&[2]);
        assert_eq!(check(&builder.history), []);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[1], 20..30).put(3, &[], 40..50).final_reads(&[3]);
        assert_eq!(check(&builder.history).len(), 1, "v2 never took effect, so nothing superseded v1");
    }

    #[test]
    fn unapplied_write_does_not_explain_a_missing_value() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).failed_put(2, &[1], 20..30).final_reads(&[]);
        assert_eq!(check(&builder.history).len(), 1);
    }

    #[test]
    fn delete_may_remove_only_values_it_could_have_seen() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).delete(2, &[1], 20..30).final_reads(&[]);
        assert_eq!(check(&builder.history), []);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(3, &[], 0..10).delete(2, &[1], 20..30).final_reads(&[]);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).blind_delete(2, 20..30).final_reads(&[]);
        assert_eq!(check(&builder.history), []);
        let mut builder = HistoryBuilder::new(3);
        builder.blind_delete(2, 20..30).put(1, &[], 40..50).final_reads(&[]);
        assert_eq!(check(&builder.history).len(), 1, "the delete had ended before the value was written");
        builder.history.operations[0].attempts = 2;
        (100..200).for_each(|id| _ = builder.unknown_put(id, &[], 33..34));
        assert_eq!(check(&builder.history).len(), 1, "not even if a late retry has left the window");
    }
}
