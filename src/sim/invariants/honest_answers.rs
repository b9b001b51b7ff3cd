//! Invariant 22: every node named in a write response has the write on disk.
//!
//! A write response lists the replicas that have the write (`acks`) and the nodes that hold a hint for it
//! (`hinted`). Operators rely on these lists when machines fail. When the response is sent, each listed
//! node's durable record must therefore cover the write. If a hint has already been delivered, all replicas
//! must have the write instead. The response to a bulk insert is checked against all disks.
//!
//! Not checked for machines that have ever lost their disk or this record.

use starling_core::causality::Dot;

use super::honest_contexts::{KeyWrites, RecordSummary};

/// Whether the durable record `held` covers the write. Also true if tombstone GC has removed the write, or if
/// the key has become a register. In that case `starling_check::invariants::registers` checks the register's
/// first state instead.
#[must_use]
pub fn has(held: Option<&RecordSummary>, dot: Dot, writes_of_key: &KeyWrites) -> bool {
    held.is_some_and(|held| held.context.covers(dot) || held.accepted.is_some())
        || writes_of_key.forgotten().contains(&dot)
}

/// The list in which a response names a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Named {
    /// A replica that has the write.
    Ack,
    /// A node that holds a hint for the write.
    Hinted,
}

/// Checks a node named in a response, given its durable record and whether its hint has reached all replicas.
/// Returns a description of any violation.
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
        Named::Ack => "as a replica that has the write",
        Named::Hinted => "as a hint holder for the write",
    };
    Some(format!("a response names {node} {what} {}, which is not on its disk", writes_of_key.name(dot)))
}

#[cfg(test)]
mod tests {
    use starling_check::invariants::fixture::{dot, record};

    use super::*;

    #[test]
    fn reports_listed_node_that_is_missing_the_write() {
        let (with, without) =
            (RecordSummary::of(&record(&[(1, 1)])), RecordSummary::of(&record(&[(101, 2)])));
        let writes_of_key = KeyWrites::default();
        let check_one =
            |named, held, are_whole| check(("n1", named), held, dot(1), &writes_of_key, || are_whole);
        for named in [Named::Ack, Named::Hinted] {
            assert_eq!(check_one(named, Some(&with), false), None);
            assert!(check_one(named, Some(&without), false).is_some_and(|text| text.contains("names n1")));
            assert!(check_one(named, None, false).is_some());
        }
        assert!(check_one(Named::Ack, None, true).is_some(), "a replica is not a hint holder");
        assert_eq!(check_one(Named::Hinted, None, true), None, "the hint was delivered");
    }
}
