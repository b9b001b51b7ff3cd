//! Invariant 21: a node knows about every hint on its disk.
//!
//! After a restart, a node must find the hints that it stored earlier. An overlooked hint is never delivered.
//! Worse, the node reports that it has no hints, so tombstones are garbage-collected, and the hint could
//! later resurrect a deleted value. At the end of a run, when everything has healed and every node has
//! scanned its disk, each node must track as a hint every record that it holds outside the slots that it
//! replicates.

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};

/// `unknown` lists, for each node, the keys on its disk that it neither replicates nor tracks as hints.
#[must_use]
pub fn check(unknown: &[(String, Vec<Bytes>)]) -> Option<Violation> {
    let (node, keys) = unknown.iter().find(|(_, keys)| !keys.is_empty())?;
    let first = String::from_utf8_lossy(&keys[0]);
    let evidence = format!("{node} has untracked hints on its disk: {}, starting with {first}", keys.len());
    Some(Violation::general(Invariant::HintsKnown, evidence))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_unknown_hints() {
        let (one, two) = ("n1".to_owned(), "n2".to_owned());
        assert_eq!(check(&[(one.clone(), vec![]), (two.clone(), vec![])]), None);
        let violation = check(&[(one, vec![]), (two, vec![Bytes::from_static(b"k7")])]).unwrap();
        assert!(
            violation.evidence.starts_with("n2 has") && violation.evidence.ends_with("1, starting with k7")
        );
    }
}
