//! Invariant 3: a dot identifies one value of one key, and is never reused.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::Dot;

use super::super::history::{Ending, History, WriteId};
use super::{Invariant, Violation, seconds};

/// Checks that every value a client read had been written to that key, and that no dot has two values.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut names: BTreeMap<Dot, (WriteId, &Bytes)> = BTreeMap::new();
    for (key, operations) in history.by_key() {
        let written: BTreeMap<WriteId, usize> = operations
            .iter()
            .filter_map(|&index| history.operations[index].as_write(index))
            .filter(|write| !write.deletes)
            .map(|write| (write.id, write.index))
            .collect();
        let found = operations.iter().find_map(|&index| {
            let operation = &history.operations[index];
            if let (Some(write), Ending::Committed(Some(dot))) =
                (operation.as_write(index), &operation.ending)
            {
                let (id, named) = *names.entry(*dot).or_insert((write.id, key));
                return (id != write.id || named != key).then(|| {
                    (
                        operation,
                        format!("dot {dot} identifies both {id} of {named:?} and {} of {key:?}", write.id),
                    )
                });
            }
            let (_, seen) = operation.as_answered()?;
            if let Some(foreign) = seen.foreign.first() {
                return Some((operation, format!("the value {foreign:?} was read, but no client wrote it")));
            }
            for (id, dot) in &seen.values {
                let invoked = written.get(id).map(|&index| history.operations[index].invoked);
                if invoked.is_none_or(|invoked| invoked > operation.ended) {
                    let when = seconds(operation.ended);
                    return Some((
                        operation,
                        format!("{id} was read at {when}, before any client wrote it to this key"),
                    ));
                }
                let (named, of) = *names.entry(*dot).or_insert((*id, key));
                if named != *id || of != key {
                    return Some((
                        operation,
                        format!("dot {dot} identifies both {named} of {of:?} and {id} of {key:?}"),
                    ));
                }
            }
            None
        });
        if let Some((operation, evidence)) = found {
            let span = (operation.invoked, operation.ended);
            violations.push(Violation::of_key(Invariant::OneDotOneValue, key, span, evidence));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{HistoryBuilder, dot};
    use super::*;

    #[test]
    fn reports_value_never_written_or_written_later_or_to_another_key() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).read(&[1], 20..30);
        assert_eq!(check(&builder.history), []);
        builder.read(&[2], 40..50);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.delete(1, &[], 0..10).read(&[1], 20..30);
        assert_eq!(check(&builder.history).len(), 1, "a delete has no value");
        let mut builder = HistoryBuilder::new(3);
        builder.read(&[1], 0..10).put(1, &[], 20..30);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).on("another").read(&[1], 20..30);
        assert_eq!(check(&builder.history).len(), 1);
    }

    #[test]
    fn reports_dot_with_two_values() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[], 0..10).read(&[1], 20..30).read(&[2], 40..50);
        if let Ending::Answered(seen) = &mut builder.history.operations[3].ending {
            seen.values[0].1 = dot(1);
        }
        assert_eq!(check(&builder.history).len(), 1);
    }
}
