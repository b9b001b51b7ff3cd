//! Invariant 9: a write reported as *not applied* never appears anywhere. One reported as *unknown* may.
//!
//! A write with a corrupt context or another key's context must be rejected. It is never committed, and no
//! replica has it, even if its client never received the rejection.

use std::collections::BTreeMap;

use super::super::history::{Basis, History, IndexedWrite, WriteId};
use super::{Invariant, Violation, seconds};

/// Searches all reads and final records for the values of writes that were rejected or should have been.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::from_iter(history.short_quorum.iter().map(|short| {
        let evidence =
            format!("a request at level {:?} succeeded with {} replicas", short.level, short.replicas);
        Violation::of_key(Invariant::HonestAnswers, &short.key, (short.at, short.at), evidence)
    }));
    for (key, operations) in history.by_key() {
        let writes = operations.iter().filter_map(|&index| history.operations[index].as_write(index));
        let failed: BTreeMap<WriteId, IndexedWrite<'_>> =
            writes.filter(|write| !write.is_possible()).map(|write| (write.id, write)).collect();
        if failed.is_empty() {
            continue;
        }
        let is_failed = |id: WriteId| failed.get(&id).copied();
        let accepted = operations.iter().find_map(|&index| {
            let write = history.operations[index].as_write(index)?;
            let is_wrong = write.is_committed() && *write.basis == Basis::Nothing;
            is_wrong.then(|| (write, "it was committed".to_owned(), write.operation.ended))
        });
        let shown = operations.iter().find_map(|&index| {
            let read = &history.operations[index];
            let (_, seen) = read.as_answered()?;
            let write = seen.ids().into_iter().find_map(is_failed)?;
            Some((write, format!("c{} read it at {}", read.client, seconds(read.ended)), read.ended))
        });
        let held = || {
            let replicas = &history.final_reads.get(key)?.replicas;
            replicas.iter().find_map(|(node, record)| {
                let values = record.as_ref()?.as_ref()?.values();
                let write = values.iter().filter_map(|value| WriteId::of_value(value)).find_map(is_failed)?;
                Some((write, format!("node {node} holds it at the end"), write.operation.ended))
            })
        };
        if let Some((write, where_to, until)) = accepted.or(shown).or_else(held) {
            let why = match write.basis {
                Basis::Nothing => "was sent with an invalid context",
                _ => "was reported as not applied",
            };
            let evidence = format!(
                "{} of c{} {why} (it ended at {} as {:?}), but {where_to}",
                write.id,
                write.operation.client,
                seconds(write.operation.ended),
                write.operation.ending,
            );
            let span = (write.operation.invoked, until);
            violations.push(Violation::of_key(Invariant::Outcomes, key, span, evidence));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::super::history::Ending;
    use super::super::fixture::HistoryBuilder;
    use super::*;

    #[test]
    fn reports_failed_write_that_is_read_or_held() {
        let mut builder = HistoryBuilder::new(3);
        builder.failed_put(1, &[], 0..10).read(&[1], 20..30);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.read(&[1], 5..8).failed_put(1, &[], 0..10);
        assert_eq!(check(&builder.history).len(), 1, "the value must never appear, however late");
        let mut builder = HistoryBuilder::new(3);
        builder.failed_put(1, &[], 0..10).final_reads(&[]).held(&[&[], &[1], &[]]);
        assert_eq!(check(&builder.history).len(), 1);
    }

    #[test]
    fn reports_write_with_invalid_context_that_is_committed_read_or_held() {
        let mut builder = HistoryBuilder::new(3);
        builder
            .wrong_put(1, 0..10, Ending::NotApplied)
            .wrong_put(2, 0..10, Ending::Unknown)
            .read(&[], 20..30);
        assert_eq!(check(&builder.history), [], "the client may never receive the rejection");
        builder.wrong_put(3, 40..50, Ending::Committed(None));
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.wrong_put(1, 0..10, Ending::Unknown).read(&[1], 20..30);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.wrong_put(1, 0..10, Ending::Unknown).final_reads(&[]).held(&[&[1], &[], &[]]);
        assert_eq!(check(&builder.history).len(), 1);
    }

    #[test]
    fn unknown_write_may_be_held_but_failed_write_may_not() {
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..10).failed_put(2, &[], 0..10).read(&[1], 20..30).final_reads(&[]);
        builder.held(&[&[1], &[], &[]]);
        assert_eq!(check(&builder.history), []);
        builder.held(&[&[1], &[2], &[]]);
        let violations = check(&builder.history);
        assert_eq!(violations.len(), 1);
        let evidence = &violations[0].evidence;
        assert!(evidence.starts_with(&format!("{} of", WriteId(2))), "{evidence}");
        assert!(evidence.ends_with("holds it at the end"), "{evidence}");
    }
}
