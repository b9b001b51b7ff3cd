//! Invariant 22: every node that an answer names has the write on disk.
//!
//! The answer to a write names the owners that have it, `acks`, and the nodes that keep a hint of it, `hinted`.
//! Operators rely on these names when machines fail. So at the moment of the answer each named node is compared
//! with its disk: what would survive a crash has to cover the write. A hint may have been delivered already: then
//! all owners have to have the write.
//!
//! Not checked: machines that lost their disk, or the record, at any time before.

use super::honest_contexts::{KeyWrites, RecordSummary};
use crate::protocol::causality::Dot;

/// Whether a node with this on disk has the write, or had it until a round of reaping forgot it, or until the key became a
/// register: what its first state was made of is checked by `registers`.
#[must_use]
pub fn has(held: Option<&RecordSummary>, dot: Dot, writes_of_key: &KeyWrites) -> bool {
    held.is_some_and(|held| held.context.covers(dot) || held.accepted.is_some())
        || writes_of_key.forgotten().contains(&dot)
}

/// How an answer names a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Named {
    /// As an owner that has the write.
    Ack,
    /// As a node that keeps a hint of the write.
    Hinted,
}

/// Checks a node that an answer names, given what it has on disk and whether its hint has reached all replicas.
/// Returns what is wrong.
#[must_use]
pub fn check(
    (node, named): (&str, Named),
    held: Option<&RecordSummary>,
    dot: Dot,
    writes_of_key: &KeyWrites,
    is_delivered: impl FnOnce() -> bool,
) -> Option<String> {
    if has(held, dot, writes_of_key) || named == Named::Hinted && is_delivered() {
        return None;
    }
    let what = match named {
        Named::Ack => "as an owner that has the write",
        Named::Hinted => "as one that keeps the write for an owner",
    };
    Some(format!("an answer names {node} {what} {}, which is not on its disk", writes_of_key.name(dot)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::invariants::fixture::{dot, record};

    #[test]
    fn reports_named_node_without_the_write() {
        let (with, without) =
            (RecordSummary::of(&record(&[(1, 1)])), RecordSummary::of(&record(&[(101, 2)])));
        let writes_of_key = KeyWrites::default();
        let check_one =
            |named, held, are_whole| check(("n1", named), held, dot(1), &writes_of_key, || are_whole);
        for named in [Named::Ack, Named::Hinted] {
            assert_eq!(check_one(named, Some(&with), false), None);
            assert!(check_one(named, Some(&without), false).is_some_and(|told| told.contains("names n1")));
            assert!(check_one(named, None, false).is_some());
        }
        assert!(check_one(Named::Ack, None, true).is_some(), "an owner is no stand-in");
        assert_eq!(check_one(Named::Hinted, None, true), None, "it was brought home");
    }
}
