//! Invariant 10, checked whenever a hint is removed: every replica of the key has, or had, the hinted record
//! on disk.

use super::honest_contexts::{KeyWrites, RecordSummary};

/// Checks the removal of a hint against each replica's durable record. Returns a description of any
/// violation.
#[must_use]
pub fn check_removal<'a>(
    hint: &RecordSummary,
    writes_of_key: &KeyWrites,
    replicas: impl IntoIterator<Item = (String, Option<&'a RecordSummary>)>,
) -> Option<String> {
    let lacking = replicas.into_iter().find(|(_, held)| writes_of_key.lacks(*held, hint));
    lacking.map(|(replica, _)| format!("it removed a hint that replica {replica} does not have on disk"))
}

#[cfg(test)]
mod tests {
    use starling_check::invariants::fixture::{put, record};
    use starling_core::consensus::Ballot;
    use starling_core::id::Actor;

    use super::super::honest_contexts::ExecutedWrite;
    use super::*;

    #[test]
    fn state_of_a_register_may_be_removed_once_gc_has_closed_it() {
        let state = |round| {
            let ballot = Some(Ballot { round, actor: Actor(1) });
            RecordSummary { promised: ballot, accepted: ballot, ..RecordSummary::default() }
        };
        let mut writes_of_key = KeyWrites::default();
        writes_of_key.compacted(&state(5));
        let is_lost =
            |round| check_removal(&state(round), &writes_of_key, [("n1".to_owned(), None)]).is_some();
        assert_eq!([4, 5, 6].map(is_lost), [false, false, true]);
    }

    #[test]
    fn hint_may_be_removed_only_when_every_replica_has_it() {
        let summary = |siblings: &[(u64, u64)]| RecordSummary::of(&record(siblings));
        let (hint, more, less) = (summary(&[(1, 1)]), summary(&[(1, 1), (101, 2)]), summary(&[(101, 2)]));
        let mut writes_of_key = KeyWrites::default();
        writes_of_key.add_write(ExecutedWrite::from(&put(1, Some(1), 1, &[])));
        let removal_after = |writes_of_key: &KeyWrites, held: [Option<&RecordSummary>; 3]| {
            let held = held.into_iter().enumerate();
            check_removal(&hint, writes_of_key, held.map(|(at, held)| (format!("n{at}"), held)))
        };
        let removal = |held| removal_after(&writes_of_key, held);
        assert_eq!(removal([Some(&hint), Some(&more), Some(&hint)]), None);
        assert!(
            removal([Some(&hint), Some(&more), Some(&less)]).is_some_and(|evidence| evidence.contains("n2"))
        );
        assert!(removal([None, Some(&hint), Some(&hint)]).is_some());
        let mut collected = writes_of_key.clone();
        collected.compacted(&less);
        assert!(
            removal_after(&collected, [None, Some(&hint), Some(&hint)]).is_some(),
            "another write was collected"
        );
        assert!(collected.collected(Some(&summary(&[(1, 1)]))).is_some(), "it was not a tombstone");
        assert_eq!(removal_after(&collected, [None, Some(&hint), Some(&less)]), None);
    }
}
