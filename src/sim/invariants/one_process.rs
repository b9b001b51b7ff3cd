//! Invariant 25: if a node has been recovered elsewhere, its old process exits on reaching any member that
//! knows of the recovery.
//!
//! Both processes count as the same replica, and any write that the old one acknowledges is lost with its
//! disk. It must therefore exit as soon as a member can notify it of the recovery. It is not enough for the
//! old process to stop serving reads: clients that write at consistency level one would still be told that
//! their writes are stored.

use std::time::Duration;

use starling_check::invariants::{Invariant, Violation};
use starling_core::ring::entry::Entry;

/// How long the old process may keep running after it reaches a member that knows of the recovery.
const ENDS_WITHIN: Duration = Duration::from_secs(5);

/// Whether `known` is the entry of a process that was recovered after the process with entry `own`.
#[must_use]
pub fn is_later(known: &Entry, own: &Entry) -> bool {
    known.amnesia > own.amnesia && known.age() > own.age()
}

/// Checks the old process of `node`, which is still running. `since` is the time since it reached `member`.
#[must_use]
pub fn check(node: &str, member: &str, since: Duration) -> Option<Violation> {
    (since > ENDS_WITHIN).then(|| {
        let evidence = format!(
            "the old process of {node} is still running {since:?} after it reached {member}, which \
             knows that {node} was recovered elsewhere"
        );
        Violation::general(Invariant::OneProcess, evidence)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_old_process_that_keeps_running() {
        assert_eq!(check("n3", "n1", ENDS_WITHIN), None);
        let found = check("n3", "n1", ENDS_WITHIN * 2).unwrap();
        assert!(found.evidence.contains("the old process of n3"), "{found}");
    }
}
