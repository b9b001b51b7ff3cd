//! Invariant 34: a map has exactly the entries that were added and not removed.
//!
//! The model is the specification of an observed-remove set: a write removes the entries of its field that its
//! client has seen. It looks at no contexts or records.

use starling_core::causality::Dot;
use starling_core::wire::client::Outcome;

use super::expiry::{CLOCKS_WITHIN, must_have_expired};
use super::{Invariant, Violation, seconds};
use crate::exemptions::Exemption;
use crate::history::History;
use crate::history::maps::{MapEntry, MapHistory, MapRead, MapWrite, MapWriteKind, QuorumSize};

/// Checks every read of a map.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let first_wrong_read = |map: &MapHistory| {
        map.reads.iter().find_map(|read| {
            let has_lost_copy = history
                .lost_disks
                .iter()
                .any(|disk| disk.from <= read.ended && disk.may_have_held(&map.key, None));
            let problem = Model { history, map, read, has_lost_copy }.problem()?;
            let evidence =
                format!("a read between {} and {} {problem}", seconds(read.invoked), seconds(read.ended));
            Some(Violation::of_key(Invariant::Maps, &map.key, (read.invoked, read.ended), evidence))
        })
    };
    let unserved = || Violation::general(Invariant::Maps, "maps could not be edited and read after healing");
    history.maps.iter().filter_map(first_wrong_read).chain(history.owes_maps.then(unserved)).collect()
}

/// The entries that one read may and must return.
struct Model<'a> {
    history: &'a History,
    map: &'a MapHistory,
    read: &'a MapRead,
    /// Whether a disk with a record of the map was lost before the read ended.
    has_lost_copy: bool,
}

impl Model<'_> {
    fn problem(&self) -> Option<String> {
        let mut unexplained = self.read.entries.clone();
        for put in self.map.writes.iter().filter(|write| self.may_reflect(write)) {
            for entry in &put.adds {
                let problem = match unexplained.remove(entry) {
                    Some(dot) => self.why_absent(entry, dot, put),
                    None => self.must_be_present(entry, put).then(|| "is missing".to_owned()),
                };
                if let Some(problem) = problem {
                    return Some(format!("is wrong: {entry:?}, put at {}, {problem}", seconds(put.started)));
                }
            }
        }
        unexplained.keys().next().map(|entry| format!("returned {entry:?}, which no write can have added"))
    }

    fn may_reflect(&self, write: &MapWrite) -> bool {
        write.outcome != Outcome::NotApplied && write.started <= self.read.ended
    }

    fn must_reflect(&self, write: &MapWrite) -> bool {
        let is_register =
            self.history.first_ballots.get(&self.map.key).is_some_and(|at| *at <= self.read.ended);
        let overlaps = match (write.quorum, self.read.quorum) {
            (QuorumSize::Minority, QuorumSize::All) => !self.has_lost_copy && !is_register,
            (QuorumSize::Minority, _) | (_, QuorumSize::Minority) => false,
            _ => !(self.has_lost_copy && is_register),
        };
        overlaps && write.outcome == Outcome::Committed && write.ended < self.read.invoked
    }

    fn must_be_present(&self, entry: &MapEntry, put: &MapWrite) -> bool {
        // A coordinator that has missed the whole map cannot refuse a plain put.
        let is_everywhere_before = |write: &MapWrite| {
            put.quorum == QuorumSize::All
                && put.ended < write.started
                && !self.has_lost_copy
                && !self.history.replicas_change
                || !self.history.allows(Exemption::MapReplacedByPut)
        };
        let may_remove = |write: &MapWrite| {
            let applies =
                removes(write, entry) || (write.kind == MapWriteKind::Put && !is_everywhere_before(write));
            let may_have_seen =
                write.seen.as_ref().map_or(put.started <= write.ended, |seen| seen.contains_key(entry));
            applies && may_have_seen && self.may_reflect(write)
        };
        let may_have_expired =
            put.ttl.is_some_and(|ttl| self.read.ended + CLOCKS_WITHIN >= put.started + ttl);
        self.must_reflect(put) && !may_have_expired && !self.map.writes.iter().any(may_remove)
    }

    /// Whether a replica that had lost time may have served the read alone.
    fn may_have_lost_time(&self) -> bool {
        let MapRead { quorum, coordinator, invoked, ended, .. } = self.read;
        let mut periods = self.history.lost_time.iter();
        *quorum == QuorumSize::Minority
            && periods.any(|(node, from, to)| node == coordinator && from <= ended && invoked <= to)
    }

    /// Why the read should not have returned this entry, if it should not.
    fn why_absent(&self, entry: &MapEntry, dot: Dot, put: &MapWrite) -> Option<String> {
        // The TTL starts after the edit's read.
        let span = (self.read.invoked, self.read.ended);
        if put.ttl.is_some_and(|ttl| must_have_expired(self.history, &self.map.key, put.ended + ttl, span))
            && !self.may_have_lost_time()
        {
            return Some("has expired".to_owned());
        }
        let must_remove = |write: &&MapWrite| {
            let was_committed = put.outcome == Outcome::Committed
                && put.quorum > QuorumSize::Minority
                && put.ended < write.started;
            let has_seen = match &write.seen {
                Some(seen) => seen.get(entry).is_some_and(|seen| {
                    (*seen == dot || self.history.retries_are_exact) && (was_committed || !self.has_lost_copy)
                }),
                None => {
                    was_committed && write.quorum > QuorumSize::Minority && self.history.retries_are_exact
                }
            };
            has_seen && removes(write, entry) && self.must_reflect(write)
        };
        self.map
            .writes
            .iter()
            .find(must_remove)
            .map(|write| format!("was removed at {}", seconds(write.started)))
    }
}

/// Whether the write removes this entry, provided that it has seen it.
fn removes(write: &MapWrite, entry: &MapEntry) -> bool {
    let is_in_scope = match &write.kind {
        MapWriteKind::Field(name) => *name == entry.0,
        kind => *kind == MapWriteKind::Whole,
    };
    is_in_scope && !write.adds.contains(entry)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use starling_core::id::NodeId;
    use starling_core::time::Moment;

    use super::*;
    use crate::history::maps::MapEntries;

    fn entries(values: &[&'static str]) -> MapEntries {
        values.iter().map(|value| (("milk".into(), (*value).into()), Dot::from(1))).collect()
    }

    fn edit(at: u64, adds: &[&'static str], seen: Option<&[&'static str]>) -> MapWrite {
        MapWrite {
            kind: MapWriteKind::Field("milk".into()),
            adds: entries(adds).into_keys().collect(),
            ttl: None,
            seen: seen.map(entries),
            quorum: QuorumSize::Majority,
            started: Moment(at),
            ended: Moment(at + 5),
            outcome: Outcome::Committed,
        }
    }

    /// Which of the four results with the values `a` and `b` a read may have.
    fn allowed(writes: &[MapWrite]) -> Vec<String> {
        let is_allowed = |values: &&[&'static str]| {
            let (coordinator, invoked, ended) = (NodeId(1), Moment(100), Moment(101));
            let reads = vec![MapRead {
                entries: entries(values),
                quorum: QuorumSize::Majority,
                coordinator,
                invoked,
                ended,
            }];
            let maps = vec![MapHistory { key: "cart".into(), writes: writes.to_vec(), reads }];
            check(&History { maps, retries_are_exact: true, ..History::default() }).is_empty()
        };
        [&[][..], &["a"], &["b"], &["a", "b"]]
            .into_iter()
            .filter(is_allowed)
            .map(|values| values.concat())
            .collect()
    }

    #[test]
    fn a_write_removes_exactly_what_it_has_seen() {
        let (a, b) = (|| edit(10, &["a"], None), || edit(20, &["b"], Some(&[])));
        assert_eq!(allowed(&[a(), b()]), ["ab"]);
        assert_eq!(allowed(&[a(), b(), edit(30, &[], Some(&["a"]))]), ["b"]);
        assert_eq!(allowed(&[a(), b(), edit(30, &[], None)]), [""]);
        assert_eq!(allowed(&[a(), edit(12, &[], None)]), ["", "a"]);
    }

    #[test]
    fn an_unknown_removal_never_takes_a_later_addition() {
        let removal = MapWrite { outcome: Outcome::Unknown, ..edit(20, &[], None) };
        assert_eq!(allowed(&[edit(10, &["a"], None), removal, edit(30, &["b"], Some(&[]))]), ["b", "ab"]);
    }

    #[test]
    fn only_a_single_replica_that_has_lost_time_may_return_an_expired_field() {
        let (coordinator, invoked, ended) = (NodeId(1), Moment(9_000_000), Moment(9_000_001));
        let is_allowed = |quorum, lost_time: &[(NodeId, Moment, Moment)]| {
            let writes = vec![MapWrite { ttl: Some(Duration::from_secs(1)), ..edit(10, &["a"], None) }];
            let reads = vec![MapRead { entries: entries(&["a"]), quorum, coordinator, invoked, ended }];
            let maps = vec![MapHistory { key: "cart".into(), writes, reads }];
            check(&History { maps, lost_time: lost_time.to_vec(), ..History::default() }).is_empty()
        };
        assert!(is_allowed(QuorumSize::Minority, &[(coordinator, invoked, ended)]));
        assert!(!is_allowed(QuorumSize::Minority, &[(NodeId(2), invoked, ended)]));
        assert!(!is_allowed(QuorumSize::Majority, &[(coordinator, invoked, ended)]));
        assert!(!is_allowed(QuorumSize::Minority, &[(coordinator, Moment(20), Moment(30))]));
    }

    #[test]
    fn a_refused_put_never_appears() {
        assert_eq!(allowed(&[MapWrite { outcome: Outcome::NotApplied, ..edit(10, &["a"], None) }]), [""]);
    }
}
