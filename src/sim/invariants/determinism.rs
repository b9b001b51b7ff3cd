//! Invariant 18: a seed always produces the same trace.

use starling_check::invariants::{Invariant, Violation};

/// Compares the trace hashes of two runs of one seed.
#[must_use]
pub fn check(first: u64, second: u64) -> Option<Violation> {
    (first != second).then(|| {
        let evidence = format!("the first run has trace hash {first:016x}, the second {second:016x}");
        Violation::general(Invariant::Determinism, evidence)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_different_traces_for_the_same_seed() {
        assert_eq!(check(1, 1), None);
        assert!(check(1, 2).is_some());
    }
}
