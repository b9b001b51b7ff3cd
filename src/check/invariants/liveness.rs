//! Invariant 16: once a key's replicas are healthy and connected, every operation succeeds well within its
//! deadline.

use super::super::history::{Action, Ending, History};
use super::{Invariant, Violation, seconds};

/// Checks the operations that were required to succeed.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations: Vec<Violation> = Vec::new();
    for operation in &history.operations {
        let Some(must_succeed_by) = operation.must_succeed_by else { continue };
        let went_well =
            matches!(operation.ending, Ending::Committed(_) | Ending::Answered(_) | Ending::Equal);
        // Skip a comparison in which all replicas replied but differed, because the convergence checker
        // reports it.
        let differs = operation.action == Action::Compare && history.final_reads.contains_key(&operation.key);
        let is_reported = violations.iter().any(|violation| violation.key.as_ref() == Some(&operation.key));
        if went_well && operation.ended <= must_succeed_by || differs || is_reported {
            continue;
        }
        let evidence = format!(
            "{} of c{} started at {} and had to succeed by {}, but ended as {:?} after {} attempts",
            operation.action,
            operation.client,
            seconds(operation.invoked),
            seconds(must_succeed_by),
            operation.ending,
            operation.attempts,
        );
        let span = (operation.invoked, operation.ended.min(must_succeed_by));
        violations.push(Violation::of_key(Invariant::Liveness, &operation.key, span, evidence));
    }
    violations
}

#[cfg(test)]
mod tests {
    use starling_core::time::Moment;

    use super::super::fixture::HistoryBuilder;
    use super::*;

    #[test]
    fn reports_operation_that_misses_its_deadline() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[], 0..10);
        assert_eq!(check(&builder.history), []);
        builder.history.operations[0].must_succeed_by = Some(Moment(10));
        assert_eq!(check(&builder.history), []);
        builder.history.operations[0].must_succeed_by = Some(Moment(9));
        assert_eq!(check(&builder.history).len(), 1);
        builder.history.operations[0].must_succeed_by = None;
        builder.history.operations[1].must_succeed_by = Some(Moment(100));
        assert_eq!(check(&builder.history).len(), 1);
    }
}
