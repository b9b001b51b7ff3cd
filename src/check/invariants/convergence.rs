//! Invariant 6: once the cluster has healed and writes have stopped, all replicas of a key hold the same
//! record.
//!
//! In the simulator, half of the seeds first read every key from all replicas, so read repair makes them
//! converge. The other half compare the records before any read. In those runs anti-entropy alone must make
//! the replicas converge, and must stop sending records once the replicas are equal.

use starling_core::causality::Record;

use super::super::history::History;
use super::{Invariant, Violation};

/// Compares the final records on the replicas.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, final_reads) in &history.final_reads {
        let read = &history.operations[final_reads.read];
        let silent = final_reads.replicas.iter().find(|(_, record)| record.is_none());
        let mut records =
            final_reads.replicas.iter().filter_map(|(node, record)| Some((node, record.as_ref()?)));
        let differing = records.next().and_then(|(first, held)| {
            records.find(|(_, other)| *other != held).map(|(node, other)| (first, held, node, other))
        });
        let evidence = if let Some((node, _)) = silent {
            format!("node {node} did not return its record")
        } else if history.replicas_since(read.invoked).all(|replicas| replicas != final_reads.replicas.len())
        {
            let expected = history.replicas_since(read.invoked).last().unwrap_or_default();
            format!("the key has {} replicas instead of {expected}", final_reads.replicas.len())
        } else if let Some((first, held, node, other)) = differing {
            let bytes = |record: &Option<_>| record.as_ref().map_or(0, |r: &Record| r.siblings().len());
            format!(
                "nodes {first} and {node} hold different records, with {} and {} siblings: {held:?} and \
                 {other:?}",
                bytes(held),
                bytes(other),
            )
        } else {
            continue;
        };
        let span = (read.invoked, read.ended);
        violations.push(Violation::of_key(Invariant::Convergence, key, span, evidence));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::fixture::HistoryBuilder;
    use super::*;

    #[test]
    fn reports_divergent_silent_or_missing_replicas() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).final_reads(&[1]);
        builder.held(&[&[1], &[1], &[1]]);
        assert_eq!(check(&builder.history), []);
        builder.held(&[&[1], &[1], &[]]);
        assert_eq!(check(&builder.history).len(), 1);
        builder.held(&[&[1], &[1]]);
        assert_eq!(check(&builder.history).len(), 1);
        builder.held(&[&[1], &[1], &[1]]);
        for final_reads in builder.history.final_reads.values_mut() {
            final_reads.replicas[2].1 = None;
        }
        assert_eq!(check(&builder.history).len(), 1);
    }
}
