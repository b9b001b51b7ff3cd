//! Invariant 19: tombstones are garbage-collected once every replica is back.
//!
//! Clients cannot see a tombstone that is kept for ever, but it wastes space. Once everything has healed and
//! writes have stopped, tombstone GC must remove every tombstone from every disk.
//!
//! Not checked if the clocks are far apart, because a tombstone with a timestamp an hour ahead is kept for
//! that long. Waiting for GC takes minutes of virtual time, so only some seeds do it.

use starling_check::invariants::{Invariant, Violation};

/// Checks the number of tombstones that each node still has on disk at the end.
#[must_use]
pub fn check(tombstones: &[(String, usize)]) -> Option<Violation> {
    let kept = tombstones.iter().filter(|(_, count)| *count > 0);
    let kept: Vec<String> = kept.map(|(node, count)| format!("{node} has {count}")).collect();
    let evidence = || format!("tombstones remain although all replicas are back: {}", kept.join(", "));
    (!kept.is_empty()).then(|| Violation::general(Invariant::DeletionsForgotten, evidence()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_remaining_tombstones() {
        let (one, two) = ("n1".to_owned(), "n2".to_owned());
        assert_eq!(check(&[(one.clone(), 0), (two.clone(), 0)]), None);
        let violation = check(&[(one, 0), (two, 3)]).unwrap();
        assert!(violation.evidence.ends_with("n2 has 3"), "{violation}");
    }
}
