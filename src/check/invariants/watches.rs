//! Invariant 30: a watch reports every committed write or a state that replaced it, and ends with what a read returns.

use super::super::history::watch::WatchedKey;
use super::super::history::{Ending, History};
use super::{Invariant, Violation, seconds};
use crate::protocol::time::Moment;

/// Checks the watch of the run, if there is one.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let Some(watch) = &history.watch else { return Vec::new() };
    if !watch.is_complete {
        return vec![Violation::general(
            Invariant::Watches,
            "the healed cluster did not tell its changes in time",
        )];
    }
    let missed = history.operations.iter().enumerate().find_map(|(index, operation)| {
        let (key, write) = (&operation.key, operation.as_write(index)?);
        let Ending::Committed(Some(dot)) = operation.ending else { return None };
        let is_owed = operation.invoked > watch.since && history.is_at_majority(&write);
        let is_covered = watch.keys.get(key).is_some_and(|watched| watched.covered.covers(dot));
        (is_owed && !is_covered && !history.may_be_reaped(key, dot)).then(|| {
            let evidence =
                format!("the watch, begun at {}, has not reported {}", seconds(watch.since), write.id);
            Violation::of_key(Invariant::Watches, key, (operation.invoked, operation.ended), evidence)
        })
    });
    let outdated = watch.keys.iter().filter_map(|(key, WatchedKey { last, read, .. })| {
        let read = read.as_ref()?;
        let has_expired = last.expires && read.values.is_empty();
        // Like a read, a watch may show a write that one disk alone had.
        let may_be_lost = !history.lost_disks.is_empty()
            && last.context != read.context
            && last.context.dominates(&read.context);
        (last.values != read.values && !has_expired && !may_be_lost).then(|| {
            let evidence = format!("the watch ended with {last:?}, and a read returns {read:?}");
            Violation::of_key(Invariant::Watches, key, (watch.since, Moment::NEVER), evidence)
        })
    });
    missed.into_iter().chain(outdated).collect()
}
