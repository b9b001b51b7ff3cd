//! Invariant 5, for the final records on the replicas: equal records have identical encodings.
//!
//! The simulator checks messages as well. The property tests in [`causality`](starling_core::causality)
//! check the merge laws.

use starling_core::codec;

use super::super::history::History;
use super::{Invariant, Violation};

/// Checks that two final records have the same encoding and hash if and only if they are equal.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, final_reads) in &history.final_reads {
        let mut records = final_reads.replicas.iter().filter_map(|(_, record)| record.as_ref()?.as_ref());
        let Some(first) = records.next() else { continue };
        let bytes = codec::encode(first);
        let differing = records.find(|other| {
            (*other == first) != (codec::encode(other) == bytes)
                || (*other == first) != (other.hash(key) == first.hash(key))
        });
        if let Some(other) = differing {
            let read = &history.operations[final_reads.read];
            let evidence = format!(
                "records must have the same encoding and hash if and only if they are equal: {first:?} and \
                 {other:?}"
            );
            violations.push(Violation::of_key(
                Invariant::Canonical,
                key,
                (read.invoked, read.ended),
                evidence,
            ));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::fixture::HistoryBuilder;
    use super::*;

    #[test]
    fn accepts_canonically_encoded_records() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).final_reads(&[1]).held(&[&[1], &[1], &[]]);
        assert_eq!(check(&builder.history), []);
    }
}
