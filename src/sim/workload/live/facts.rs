//! The facts that the simulator reads from its clocks and disks. On a real cluster they have to be bounded by what
//! the clients saw.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_check::history::maps::MapWriteKind;
use starling_check::history::shared_keys::{Replaces, SharedAction};
use starling_check::history::{Ending, History};
use starling_core::causality::Dot;
use starling_core::config::{CLOCK_SKEW_MAX, GcConfig};
use starling_core::time::Moment;

/// Adds what holds if all nodes share one clock: retries are deduplicated, and expiry is as precise as documented.
pub(super) fn of_shared_clock(history: History) -> History {
    History { retries_are_exact: true, clock_error: Some(CLOCK_SKEW_MAX), ..history }
}

/// Completes the history of a run that ended at `end`.
pub(super) fn infer(history: &mut History, end: Moment) {
    history.first_ballots = earliest_ballots(history);
    history.collected = Some(collectable_dots(history, end));
}

/// A map or a shared key cannot have become a register before its first conditional write started.
fn earliest_ballots(history: &History) -> BTreeMap<Bytes, Moment> {
    let maps = history.maps.iter().filter_map(|map| {
        let first = map.writes.iter().find(|write| write.kind == MapWriteKind::Conditional)?;
        Some((map.key.clone(), first.started))
    });
    let is_conditional = |action| match action {
        SharedAction::Put { replaces, .. } | SharedAction::Delete(replaces) => {
            matches!(replaces, Replaces::IfAbsent | Replaces::IfUnchanged(_))
        }
        SharedAction::Read | SharedAction::Increment => false,
    };
    let shared_keys = history.shared_keys.iter().filter_map(|shared| {
        let first = shared.operations.iter().find(|operation| is_conditional(operation.action))?;
        Some((shared.key.clone(), first.started))
    });
    maps.chain(shared_keys).collect()
}

/// The dots of committed writes that tombstone GC may have removed: those that are old enough, and that the final read
/// did not return.
fn collectable_dots(history: &History, end: Moment) -> BTreeMap<Bytes, BTreeSet<Dot>> {
    let mut dots: BTreeMap<Bytes, BTreeSet<Dot>> = BTreeMap::new();
    let newest = end + CLOCK_SKEW_MAX - GcConfig::default().rest;
    for write in history.operations.iter().take_while(|write| write.invoked < newest) {
        let Ending::Committed(Some(dot)) = write.ending else { continue };
        let final_read = history
            .final_reads
            .get(&write.key)
            .and_then(|reads| history.operations[reads.read].as_answered());
        if !final_read.is_some_and(|(_, seen)| seen.values.iter().any(|(_, live)| *live == dot)) {
            dots.entry(write.key.clone()).or_default().insert(dot);
        }
    }
    dots
}

#[cfg(test)]
mod tests {
    use starling_check::history::shared_keys::{SharedKey, SharedOperation};
    use starling_check::invariants::fixture::{HistoryBuilder, dot};
    use starling_core::wire::client::Outcome;

    use super::*;

    #[test]
    fn only_old_superseded_dots_may_be_collected() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).put(2, &[1], 20..30).final_reads(&[2]);
        let collectable =
            |end| Vec::from_iter(collectable_dots(&builder.history, end).into_values().flatten());
        assert_eq!(collectable(Moment(60_000_000)), []);
        assert_eq!(collectable(Moment(100_000_000)), [dot(1)]);
    }

    #[test]
    fn first_ballot_is_no_earlier_than_the_first_conditional_write() {
        let operation = |(at, replaces)| SharedOperation {
            started: Moment(at),
            ended: Moment::NEVER,
            action: SharedAction::Put { replaces, expires: None },
            outcome: Outcome::Unknown,
            values: Vec::new(),
        };
        let key = |key: &'static str, later| SharedKey {
            key: key.into(),
            operations: [(1, Replaces::Nothing), (2, later), (3, later)].map(operation).into(),
        };
        let shared_keys = vec![key("plain", Replaces::IfNew), key("register", Replaces::IfAbsent)];
        let ballots = earliest_ballots(&History { shared_keys, ..History::default() });
        assert_eq!(ballots, BTreeMap::from([("register".into(), Moment(2))]));
    }
}
