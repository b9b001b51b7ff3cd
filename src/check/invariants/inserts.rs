//! Invariant 31: a bulk insert must skip any key that was on a majority before the insert started. Imports
//! rely on this: they overwrite skipped keys with a get and a put. If the insert wrote an existing key
//! instead of skipping it, the imported value would become a sibling of the old one.
//!
//! Every key that a bulk insert committed is checked here, and also counts as an ordinary write for the other checkers.

use super::super::history::{History, IndexedWrite};
use super::{Invariant, Violation, seconds};

/// Checks every committed entry of a bulk insert. Skips keys that may have been deleted, since their
/// tombstones may have been garbage-collected.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let keys = if history.inserts.is_empty() { Default::default() } else { history.by_key() };
    let violation = |(key, operations): (_, Vec<usize>)| {
        let writes = || operations.iter().filter_map(|index| history.operations[*index].as_write(*index));
        let is_insert = |write: &IndexedWrite<'_>| history.inserts.binary_search(&write.index).is_ok();
        let first = writes()
            .filter(|write| history.is_at_majority(write))
            .min_by_key(|write| write.operation.ended)?;
        let late = writes()
            .filter(|write| is_insert(write) && write.is_committed())
            .find(|insert| insert.operation.invoked > first.operation.ended)?;
        if writes().any(|write| write.deletes && write.operation.invoked <= late.operation.ended) {
            return None;
        }
        let (earlier, insert) = (first.operation, late.operation);
        let evidence = format!(
            "{} was committed at {}, but a bulk insert of {} that started at {} treated the key as new",
            earlier.action,
            seconds(earlier.ended),
            late.id,
            seconds(insert.invoked)
        );
        Some(Violation::of_key(Invariant::Inserts, key, (earlier.invoked, insert.ended), evidence))
    };
    keys.into_iter().filter_map(violation).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use starling_core::time::Moment;
    use starling_core::wire::client::Level;

    use super::*;
    use crate::history::{Action, Basis, Ending, Operation, WriteId};

    #[test]
    fn reports_insert_after_a_majority_write() {
        let write = |at: u64, w, deletes| Operation {
            client: 1,
            key: "k".into(),
            action: Action::Write {
                id: WriteId(at),
                deletes,
                basis: Basis::Shown(BTreeSet::new()),
                w,
                sloppy: false,
            },
            invoked: Moment(at),
            ended: Moment(at + 5),
            ending: Ending::Committed(None),
            attempts: 1,
            must_succeed_by: None,
        };
        let violations = |earlier| {
            let operations = vec![earlier, write(10, Level::One, false)];
            check(&History { replicas: 3, operations, inserts: vec![1], ..History::default() }).len()
        };
        assert_eq!(violations(write(0, Level::Majority, false)), 1);
        assert_eq!(violations(write(8, Level::Majority, false)), 0, "concurrent");
        assert_eq!(violations(write(0, Level::One, false)), 0, "the key may not be on a majority");
        assert_eq!(
            violations(write(0, Level::Majority, true)),
            0,
            "the tombstone may have been garbage-collected"
        );
    }
}
