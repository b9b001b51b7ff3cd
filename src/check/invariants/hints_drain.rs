//! Invariant 10: all hints drain after healing, and no hint is dropped before the replicas have its record.
//!
//! This file checks the first half: no node holds a hint a bounded time after healing. The simulator checks
//! the second half at every hint removal, in `sim::invariants::hint_removal`.

use super::super::history::History;
use super::{Invariant, Violation};

/// Checks the number of hints left at the end.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let left = history.hints.iter().filter(|(_, count)| *count > 0);
    let left: Vec<String> = left.map(|(node, count)| format!("{node} holds {count}")).collect();
    if left.is_empty() {
        return Vec::new();
    }
    let evidence = format!("hints are still undelivered long after all faults healed: {}", left.join(", "));
    vec![Violation::general(Invariant::HintsDrain, evidence)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_remaining_hints() {
        let hints = vec![("n1".to_owned(), 0), ("n2".to_owned(), 0)];
        let mut history = History { hints, ..History::default() };
        assert_eq!(check(&history), []);
        history.hints[1].1 = 3;
        let violations = check(&history);
        assert!(violations[0].evidence.contains("n2 holds 3"), "{violations:?}");
        assert_eq!(violations.len(), 1);
    }
}
