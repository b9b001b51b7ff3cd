//! Invariant 11: read repair, write-back and all other merges issue no dots and invent no data.
//!
//! * A changed record contains exactly what its sources held. The sources are the previous record, the merged
//!   record and, for a put, the new dot and the client's context. A register gets the highest ballots of its
//!   sources and the newest state.
//! * Dots are issued only for requested writes. A node either executes an attempt once or forwards it, never
//!   both. A write that is coordinated twice becomes its own sibling (Riak kv#1046).

use std::collections::{BTreeMap, BTreeSet};

use starling_core::causality::{Dot, OperationId, VersionVector};
use starling_core::consensus::Ballot;
use starling_core::id::{NodeId, RequestId};

use super::honest_contexts::{ExecutedWrite, RecordSummary};

/// Checks the record `after` against the `sources` it was built from, plus `write` for a put. Returns a
/// description of any violation.
#[must_use]
pub fn check(
    sources: &[&RecordSummary],
    write: Option<&ExecutedWrite>,
    after: &RecordSummary,
) -> Option<String> {
    let highest = |ballot: fn(&RecordSummary) -> Option<Ballot>| {
        sources.iter().filter_map(|source| ballot(source)).max()
    };
    let closed = highest(|source| source.closed);
    let accepted = highest(|source| source.accepted).filter(|ballot| Some(*ballot) > closed);
    let (expected, found) = (
        (highest(|source| source.promised), accepted, closed),
        (after.promised, after.accepted, after.closed),
    );
    if found != expected {
        return Some(format!("a record update produced the ballots {found:?} instead of {expected:?}"));
    }
    // The newest register state replaces plain values and older states.
    let sources: Vec<_> = sources.iter().filter(|source| source.accepted == accepted).collect();
    let is_known = |dot: Dot| sources.iter().any(|source| source.holds(dot));
    let new_dots =
        || write.into_iter().flat_map(|write| write.loaded.iter().chain([write])).map(|write| write.dot);
    let made_up = |dot: &&Dot| !is_known(**dot) && new_dots().all(|new| new != **dot);
    if let Some(dot) = after.dots.iter().find(made_up) {
        return Some(format!("a record update produced the sibling {dot}, which none of its inputs held"));
    }
    let mut context = VersionVector::new();
    sources.iter().for_each(|source| context.join(&source.context));
    if let Some(write) = write.filter(|write| write.field.is_none()) {
        context.join(&write.sent);
    }
    new_dots().for_each(|dot| context.note(dot));
    (context != after.context).then(|| {
        format!(
            "a record update produced the context {}, but its inputs merge to {}",
            list(&after.context),
            list(&context)
        )
    })
}

fn list(context: &VersionVector) -> String {
    let entries: Vec<String> = context.iter().map(|dot| dot.to_string()).collect();
    format!("[{}]", entries.join(" "))
}

/// Compares the writes that a node was asked to execute with the writes that it actually executed.
#[derive(Clone, Debug, Default)]
pub struct ExpectedWrites {
    tallies: BTreeMap<OperationId, Tally>,
    /// A dot that has been issued but not yet used in a write.
    idle: Option<Dot>,
}

#[derive(Clone, Debug, Default)]
struct Tally {
    by_clients: usize,
    by_nodes: BTreeSet<(NodeId, RequestId, u32)>,
    executed: usize,
    forwarded: BTreeSet<RequestId>,
}

impl ExpectedWrites {
    /// A client requested an attempt of an operation.
    pub fn asked(&mut self, operation: OperationId) {
        self.tallies.entry(operation).or_default().by_clients += 1;
    }

    /// Another node forwarded an attempt to this one. A copy of the message does not count again.
    pub fn asked_by(&mut self, node: NodeId, request: RequestId, attempt: u32, operation: OperationId) {
        self.tallies.entry(operation).or_default().by_nodes.insert((node, request, attempt));
    }

    /// The node forwards a release. If nobody has asked for that, its own settler has.
    pub fn released(&mut self, operation: OperationId) {
        if !self.tallies.contains_key(&operation) {
            self.asked(operation);
        }
    }

    /// The node forwards an attempt, perhaps several times.
    pub fn forwarded(&mut self, request: RequestId, operation: OperationId) -> Option<String> {
        self.tallies.entry(operation).or_default().forwarded.insert(request);
        self.check_tally(operation)
    }

    /// The node issued a dot.
    pub fn issued(&mut self, dot: Dot) -> Option<String> {
        self.idle.replace(dot).map(|idle| format!("it issued {idle} without a write that uses it"))
    }

    /// The node sends a write to its disk.
    pub fn executed(&mut self, dot: Dot, operation: OperationId) -> Option<String> {
        if self.idle.take() != Some(dot) {
            return Some(format!("it wrote under {dot}, which it had not issued for this write"));
        }
        self.tallies.entry(operation).or_default().executed += 1;
        self.check_tally(operation)
    }

    /// The disk refused a write because the node must first consult the other replicas. Nothing was written,
    /// so the node may retry.
    pub fn undone(&mut self, operation: OperationId) {
        let executed = &mut self.tallies.entry(operation).or_default().executed;
        *executed = executed.saturating_sub(1);
    }

    fn check_tally(&self, operation: OperationId) -> Option<String> {
        let tally = self.tallies.get(&operation)?;
        let asked = tally.by_clients + tally.by_nodes.len();
        (tally.executed + tally.forwarded.len() > asked).then(|| {
            format!(
                "it was asked for {asked} attempts of {operation:?}, but executed {} and forwarded {}",
                tally.executed,
                tally.forwarded.len()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use starling_check::invariants::fixture::{dot, promised, put, record, voted, written};
    use starling_core::time::WallTime;

    use super::*;

    #[test]
    fn reports_merge_that_adds_unknown_siblings() {
        let (a, b) = (record(&[(1, 1)]), record(&[(102, 2)]));
        let (one, other) = (RecordSummary::of(&a), RecordSummary::of(&b));
        let merged = RecordSummary::of(&a.merged(&b));
        assert_eq!(check(&[&one, &other], None, &merged), None);
        let more = RecordSummary::of(&a.merged(&b).merged(&record(&[(203, 3)])));
        assert!(
            check(&[&one, &other], None, &more)
                .is_some_and(|reported| reported.contains("none of its inputs held"))
        );
        let mut wider = merged.clone();
        wider.context.note(dot(203));
        assert!(
            check(&[&one, &other], None, &wider)
                .is_some_and(|reported| reported.contains("produced the context"))
        );
        assert!(check(&[&one, &other], None, &one).is_some(), "a merge that ignores one input");
    }

    #[test]
    fn merge_keeps_the_newest_register_state_and_the_plain_values_before_it() {
        let plain = record(&[(1, 1)]);
        let (promise, state) = (promised(&Default::default(), 705), voted(&plain, 705, 7));
        let is_wrong = |sources: [_; 2], after| {
            let [one, other] = sources.map(RecordSummary::of);
            check(&[&one, &other], None, &RecordSummary::of(after)).is_some()
        };
        let both = plain.merged(&promise);
        assert_eq!(
            [&both, &plain, &promise].map(|after| is_wrong([&plain, &promise], after)),
            [false, true, true]
        );
        let other = voted(&record(&[(102, 2)]), 705, 7);
        assert_eq!(
            [&state, &both, &other].map(|after| is_wrong([&both, &state], after)),
            [false, true, true]
        );
    }

    #[test]
    fn put_adds_only_its_dot_and_the_sent_context() {
        let before = record(&[(1, 1)]);
        let change = put(102, Some(2), 2, &[1, 203]);
        let after = RecordSummary::of(&written(&before, &change));
        let before = RecordSummary::of(&before);
        assert_eq!(check(&[&before], Some(&ExecutedWrite::from(&change)), &after), None);
        assert!(check(&[&before], None, &after).is_some(), "a repair issues no dots");
        let other = put(104, Some(2), 2, &[1]);
        assert!(check(&[&before], Some(&ExecutedWrite::from(&other)), &after).is_some());
    }

    const OPERATION: OperationId = OperationId { started: WallTime(1), nonce: 1 };

    #[test]
    fn attempt_is_executed_once_or_forwarded() {
        let mut expected_writes = ExpectedWrites::default();
        expected_writes.asked(OPERATION);
        assert_eq!(expected_writes.issued(dot(1)), None);
        assert_eq!(expected_writes.executed(dot(1), OPERATION), None);
        expected_writes.asked_by(NodeId(2), RequestId(5), 1, OPERATION);
        assert_eq!(expected_writes.forwarded(RequestId(9), OPERATION), None);
        assert_eq!(
            expected_writes.forwarded(RequestId(9), OPERATION),
            None,
            "may be forwarded to a second replica"
        );
        expected_writes.asked_by(NodeId(2), RequestId(5), 1, OPERATION);
        assert_eq!(expected_writes.issued(dot(2)), None);
        let reported = expected_writes.executed(dot(2), OPERATION).unwrap_or_default();
        assert!(reported.contains("asked for 2 attempts") && reported.contains("executed 2"), "{reported}");
    }

    #[test]
    fn refused_write_may_be_executed_once_more() {
        let mut expected_writes = ExpectedWrites::default();
        expected_writes.asked(OPERATION);
        assert_eq!(
            (expected_writes.issued(dot(1)), expected_writes.executed(dot(1), OPERATION)),
            (None, None)
        );
        expected_writes.undone(OPERATION);
        assert_eq!(
            (expected_writes.issued(dot(2)), expected_writes.executed(dot(2), OPERATION)),
            (None, None)
        );
        assert_eq!(expected_writes.issued(dot(3)), None);
        assert!(
            expected_writes
                .executed(dot(3), OPERATION)
                .is_some_and(|reported| reported.contains("executed 2"))
        );
    }

    #[test]
    fn reports_dot_without_write_and_write_without_dot() {
        let mut expected_writes = ExpectedWrites::default();
        expected_writes.asked(OPERATION);
        assert_eq!(expected_writes.issued(dot(1)), None);
        assert!(expected_writes.issued(dot(2)).is_some_and(|reported| reported.contains("without a write")));
        assert!(expected_writes.executed(dot(1), OPERATION).is_some());
        let mut expected_writes = ExpectedWrites::default();
        assert_eq!(expected_writes.issued(dot(1)), None);
        assert!(
            expected_writes
                .executed(dot(1), OPERATION)
                .is_some_and(|reported| reported.contains("asked for 0"))
        );
    }
}
