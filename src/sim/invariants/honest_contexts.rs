//! Invariant 4: a replica's context covers only writes that it holds or has seen superseded, and never
//! shrinks.
//!
//! If a record's context covers a dot but the record does not hold that dot's value, every node that merges
//! the record treats the value as dead (superseded). So whenever a replica drops a sibling, or starts to
//! cover a dot that it does not hold, there must be a reason: the replica has seen a write whose client sent
//! a context covering that dot, or covering another attempt of the same operation. This catches incomplete
//! records, forged contexts and reused dots at the first replica that merges them, long before a client
//! misses a value.
//!
//! Only a GC round that all replicas agreed to may forget dots, and only the dots of deleted values.
//!
//! A register state replaces the plain values and all earlier states. For registers, ballots must never
//! decrease, and a state may refer only to writes that some disk executed, earlier states and its own ballot.
//! Until a register has accepted its first state, it follows the rules for plain values.
//!
//! While a node runs, each record is compared with the previous *applied* one. After a crash, it is compared
//! with the last durable one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::causality::{Dot, MapTarget, OperationId, Put, PutKind, VersionVector};
use starling_core::consensus::Ballot;
use starling_core::time::{Timestamp, WallTime};

/// Every write to one key that a disk executed, with the context that the client sent and the operation that
/// it belongs to.
#[derive(Clone, Debug, Default)]
pub struct KeyWrites {
    /// The highest ballot at which tombstone GC has closed the register. All replicas had that state.
    closed: Option<Ballot>,
    writes: BTreeMap<Dot, ExecutedWrite>,
    /// The dots in the order in which the writes were executed.
    order: Vec<Dot>,
    attempts: BTreeMap<OperationId, Vec<Dot>>,
    /// Dots of dead values that a GC round allowed all nodes to forget.
    forgotten: BTreeSet<Dot>,
    /// The subset of `forgotten` that the observer saw a GC round remove. The other dots in `forgotten` are
    /// only assumed to be gone.
    certified: BTreeSet<Dot>,
    /// The dots introduced by register states. They are derived from ballots, and clients send them back in
    /// contexts.
    ballot_dots: BTreeSet<Dot>,
    /// Plain writes that a register state has replaced at some replica. They count as forgotten once
    /// tombstone GC closes the register, which turns it back into a plain key.
    displaced: BTreeSet<Dot>,
}

/// A write that was executed.
#[derive(Clone, Debug)]
pub struct ExecutedWrite {
    pub dot: Dot,
    /// The context that its client sent.
    pub sent: VersionVector,
    operation: OperationId,
    value: Option<Bytes>,
    expires: Option<WallTime>,
    adds: bool,
    /// The field of a map that the write puts or removes. Its context then applies only to that field.
    pub field: Option<Bytes>,
    /// A field's edit also drops deletions, and the values that had expired by this time.
    drops_expired_by: Option<WallTime>,
    /// The entries that the load of a whole map adds.
    pub loaded: Vec<ExecutedWrite>,
}

impl From<&Put> for ExecutedWrite {
    fn from(put: &Put) -> ExecutedWrite {
        let (field, items) = match put.map_write().map(|edit| &edit.target) {
            Some(MapTarget::Field(name)) => (Some(name.clone()), &[][..]),
            Some(MapTarget::Whole(items)) => (None, &items[..]),
            None => (None, &[][..]),
        };
        let loaded = put.loaded_dots().zip(items).map(|(dot, item)| ExecutedWrite {
            dot,
            sent: VersionVector::new(),
            // Each entry is an operation of its own.
            operation: u128::from(dot).into(),
            value: Some(item.value.clone()),
            expires: item.expires,
            adds: false,
            field: item.field.clone(),
            drops_expired_by: None,
            loaded: Vec::new(),
        });
        ExecutedWrite {
            dot: put.dot,
            sent: put.context.clone(),
            operation: put.operation,
            value: put.value().cloned(),
            expires: put.expires(),
            adds: matches!(put.kind, PutKind::Increment(_)),
            drops_expired_by: field.as_ref().and(put.map_write()).map(|edit| edit.expired_by),
            field,
            loaded: loaded.collect(),
        }
    }
}

impl ExecutedWrite {
    /// Whether the value stays until it is deleted. Tombstones and expired values may be garbage-collected
    /// and then come back from a replica that still has them. That is harmless, because clients never see
    /// them.
    fn stays(&self) -> bool {
        self.value.is_some() && self.expires.is_none()
    }

    /// Whether this write removes `dot`, which `other` wrote.
    fn supersedes(&self, dot: Dot, other: Option<&ExecutedWrite>) -> bool {
        let Some(time) = self.drops_expired_by else { return self.sent.covers(dot) };
        other.filter(|other| other.dot != self.dot).is_some_and(|other| {
            (self.sent.covers(dot) && other.field == self.field)
                || (other.value.is_none() && !other.adds)
                || other.expires.is_some_and(|at| at <= time)
        })
    }
}

/// A replica's record of one key, without the values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordSummary {
    /// The causal context.
    pub context: VersionVector,
    /// The dots of its siblings, in order.
    pub dots: Vec<Dot>,
    /// The highest ballot that was promised, if the key is or was a register.
    pub promised: Option<Ballot>,
    /// The ballot of the register state; `None` if the siblings are plain values.
    pub accepted: Option<Ballot>,
    /// The ballot up to which tombstone GC has closed the register, that is, turned it back into a plain key.
    pub closed: Option<Ballot>,
}

impl RecordSummary {
    /// Summarises a record.
    #[must_use]
    pub fn of(record: &Record) -> RecordSummary {
        RecordSummary {
            context: record.context().clone(),
            dots: record.siblings().iter().map(|sibling| sibling.dot).collect(),
            promised: record.promised(),
            accepted: record.accepted(),
            closed: record.closed(),
        }
    }

    /// Whether this summary matches `record`.
    #[must_use]
    pub fn is_of(&self, record: &Record) -> bool {
        (self.promised, self.accepted, self.closed) == (record.promised(), record.accepted(), record.closed())
            && self.context == *record.context()
            && self.dots.len() == record.siblings().len()
            && self.dots.iter().zip(record.siblings()).all(|(dot, sibling)| *dot == sibling.dot)
    }

    /// Whether writes and merges alone can lead from `earlier` to this record, without a removal or a compaction.
    #[must_use]
    pub fn extends(&self, earlier: &RecordSummary) -> bool {
        !self.has_lower_ballots(earlier)
            && (self.accepted.is_some()
                || earlier.accepted.is_some()
                || self.context.dominates(&earlier.context))
    }

    fn is_register(&self) -> bool {
        self.promised > self.closed
    }

    /// Whether `other` is a register with a higher promise than this record, or with a state newer than any
    /// that this record has accepted or closed.
    fn has_lower_ballots(&self, other: &RecordSummary) -> bool {
        other.is_register()
            && (self.promised < other.promised || self.accepted.max(self.closed) < other.accepted)
    }

    /// Whether this dot is among the siblings.
    #[must_use]
    pub fn holds(&self, dot: Dot) -> bool {
        self.dots.binary_search(&dot).is_ok()
    }
}

impl KeyWrites {
    /// Adds a write of the key that a disk executed.
    pub fn add_write(&mut self, mut write: ExecutedWrite) {
        write.loaded.drain(..).for_each(|entry| self.add_write(entry));
        self.order.push(write.dot);
        self.attempts.entry(write.operation).or_default().push(write.dot);
        self.writes.insert(write.dot, write);
    }

    /// Adds a record that a disk is asked to merge, if it is a register state. Returns a description of any
    /// violation.
    #[must_use]
    pub fn add_state(&mut self, state: &RecordSummary) -> Option<String> {
        let ballot = state.accepted?;
        self.ballot_dots.extend(state.dots.iter().filter(|dot| dot.at.0 == ballot.round));
        let unknown =
            state.dots.iter().copied().chain(state.context.iter()).find(|dot| !self.is_known(*dot))?;
        Some(format!("the register state of {ballot:?} names {unknown}, which is not a write of this key"))
    }

    /// Adds the ballot of a state with a decision. A commit leaves its mark even if it does not write its primary.
    pub fn add_decision(&mut self, ballot: Ballot) {
        self.ballot_dots.insert(Dot { actor: ballot.actor, at: Timestamp(ballot.round) });
    }

    fn is_known(&self, dot: Dot) -> bool {
        self.writes.contains_key(&dot) || self.ballot_dots.contains(&dot)
    }

    /// Tracks a key that changes between plain values and a register at one replica. Call it before [`check`](Self::check).
    pub fn track_register(&mut self, before: &RecordSummary, after: &RecordSummary) {
        if before.accepted.is_none() && after.accepted.is_some() {
            self.displaced.extend(self.writes.keys().filter(|dot| before.context.covers(**dot)));
        }
        if after.closed > before.closed {
            self.forgotten.extend(&self.displaced);
        }
    }

    /// Records that a replica removed a tombstone after a GC round confirmed that all replicas had it.
    /// `summary` is `None` if the replica has crashed and the observer has not seen the record since. Returns
    /// a description of any violation.
    #[must_use]
    pub fn collected(&mut self, summary: Option<&RecordSummary>) -> Option<String> {
        let Some(summary) = summary else {
            self.forgotten.extend(self.writes.keys());
            return None;
        };
        let dead: Vec<Dot> =
            self.writes.keys().filter(|dot| summary.context.covers(**dot)).copied().collect();
        self.certified.extend(&dead);
        self.forgotten.extend(dead);
        let is_value = |dot: &&Dot| self.writes.get(dot).is_some_and(ExecutedWrite::stays);
        let value = summary.dots.iter().find(is_value)?;
        Some(format!("tombstone GC removed {}, which was never deleted", self.name(*value)))
    }

    /// Records that a GC round compacted a context, which forgets only the dots of dead values.
    pub fn compacted(&mut self, summary: &RecordSummary) {
        if summary.is_register() {
            self.closed = self.closed.max(summary.promised);
            self.forgotten.extend(&self.displaced);
            self.forgotten.extend(self.writes.keys().filter(|dot| summary.context.covers(**dot)));
        }
        let is_dead = |dot: &&Dot| summary.context.covers(**dot) && !summary.holds(**dot);
        let dead: Vec<Dot> = self.writes.keys().filter(is_dead).copied().collect();
        self.certified.extend(&dead);
        self.forgotten.extend(dead);
    }

    /// The dots that tombstone GC has forgotten.
    #[must_use]
    pub fn forgotten(&self) -> &BTreeSet<Dot> {
        &self.forgotten
    }

    /// Checks that no garbage-collected value reappears on a replica that took part in the slot's GC rounds.
    /// Returns a description of any violation.
    #[must_use]
    pub fn check_return(&self, before: &RecordSummary, after: &RecordSummary) -> Option<String> {
        let is_back = |dot: &&Dot| {
            let is_value = self.writes.get(*dot).is_some_and(ExecutedWrite::stays);
            is_value && !before.holds(**dot) && self.certified.contains(dot)
        };
        let back = after.dots.iter().find(is_back)?;
        Some(format!("it holds {}, which was already garbage-collected", self.name(*back)))
    }

    /// Whether `held` is missing any part of `wanted` that has not been garbage-collected.
    #[must_use]
    pub fn lacks(&self, held: Option<&RecordSummary>, wanted: &RecordSummary) -> bool {
        let has_open_ballot = wanted.is_register() && wanted.promised > self.closed;
        if has_open_ballot && held.is_none_or(|held| held.has_lower_ballots(wanted)) {
            return true;
        }
        if wanted.accepted.is_some() || held.is_some_and(|held| held.accepted.is_some()) {
            return false;
        }
        let mut news =
            wanted.context.iter().filter(|newest| held.is_none_or(|held| !held.context.covers(*newest)));
        news.any(|newest| {
            let known = held.map_or(Timestamp::default(), |held| held.context.get(newest.actor));
            let first = Dot { actor: newest.actor, at: Timestamp(known.0 + 1) };
            let mut missing = self.writes.range(first..=newest).map(|(dot, _)| dot).chain([&newest]);
            missing.any(|dot| !self.forgotten.contains(dot) && !self.ballot_dots.contains(dot))
        })
    }

    /// Checks a replica's change from `before` to `after`. Returns a description of any violation.
    #[must_use]
    pub fn check(&self, before: &RecordSummary, after: &RecordSummary) -> Option<String> {
        if after.has_lower_ballots(before) {
            let ballots = |record: &RecordSummary| (record.promised, record.accepted);
            return Some(format!(
                "its register ballots went backwards from {:?} to {:?}",
                ballots(before),
                ballots(after)
            ));
        }
        match (before.accepted, after.accepted) {
            (None, None) => self.check_plain(before, after),
            // Tombstone GC closed the register, so the key is a plain key again.
            (Some(_), None) => self.check_plain(&RecordSummary::default(), after),
            (state, _)
                if state == after.accepted
                    && (&before.dots, &before.context) != (&after.dots, &after.context) =>
            {
                Some(format!("the register state of {state:?} has changed without a new ballot"))
            }
            (_, Some(_)) => None,
        }
    }

    fn check_plain(&self, before: &RecordSummary, after: &RecordSummary) -> Option<String> {
        // The context may shrink if it loses only garbage-collected dots, because the result of a GC round
        // may survive a crash even though the node never reported it as durable.
        if !after.context.dominates(&before.context) && self.lacks(Some(after), before) {
            let lost = before.context.iter().find(|dot| !after.context.covers(*dot))?;
            return Some(format!("it had seen {}, which its context no longer covers", self.name(lost)));
        }
        let is_back = |dot: &&Dot| !before.holds(**dot) && before.context.covers(**dot);
        if let Some(back) = after.dots.iter().find(is_back) {
            return Some(format!("it holds {} again, which it had seen superseded", self.name(*back)));
        }
        let unexplained = |dot: Dot| !after.holds(dot) && !self.is_explained(dot, after);
        if let Some(dropped) = before.dots.iter().find(|dot| unexplained(**dot)) {
            return Some(self.without_reason("dropped", *dropped));
        }
        for newest in after.context.iter() {
            let known = before.context.get(newest.actor);
            if known == newest.at {
                continue;
            }
            if !self.is_known(newest) {
                return Some(format!("its context names {newest}, which is not a write of this key"));
            }
            let first = Dot { actor: newest.actor, at: Timestamp(known.0 + 1) };
            let mut claimed = self.writes.range(first..=newest).map(|(dot, _)| *dot);
            if let Some(claimed) = claimed.find(|dot| unexplained(*dot)) {
                return Some(self.without_reason("covers but never held", claimed));
            }
        }
        None
    }

    /// Whether a replica that holds `after` has seen a write that supersedes either this write or another
    /// attempt of the same operation.
    fn is_explained(&self, dot: Dot, after: &RecordSummary) -> bool {
        if self.forgotten.contains(&dot) || self.is_superseded(dot, after) {
            return true;
        }
        // An increment is either included in a partial sum or deleted with that sum; the `counters` checker
        // verifies which. The partial sum has the dot of an earlier increment.
        let is_increment = |dot: &Dot| self.writes.get(dot).is_some_and(|write| write.adds);
        let mut same_actor = self.writes.range(Dot { actor: dot.actor, at: Timestamp::default() }..dot);
        if is_increment(&dot)
            && (after.dots.iter().any(is_increment)
                || same_actor.any(|(earlier, write)| write.adds && self.is_superseded(*earlier, after)))
        {
            return true;
        }
        // The first increment after a deletion replaces the tombstone.
        let is_deletion = self.writes.get(&dot).is_some_and(|write| write.value.is_none() && !write.adds);
        if is_deletion && self.writes.values().any(|write| write.adds && after.context.covers(write.dot)) {
            return true;
        }
        let attempts = self.writes.get(&dot).and_then(|write| self.attempts.get(&write.operation));
        attempts.into_iter().flatten().any(|other| {
            *other != dot
                && after.context.covers(*other)
                && !after.holds(*other)
                && self.is_superseded(*other, after)
        })
    }

    fn is_superseded(&self, dot: Dot, after: &RecordSummary) -> bool {
        // Search newest first: contexts grow, so a recent write is the most likely match.
        let writes = self.order.iter().rev().filter_map(|dot| self.writes.get(dot));
        let superseded = self.writes.get(&dot);
        writes.into_iter().any(|write| write.supersedes(dot, superseded) && after.context.covers(write.dot))
    }

    fn without_reason(&self, what: &str, dot: Dot) -> String {
        format!("it {what} {}, without having seen a write whose context covered it", self.name(dot))
    }

    /// Formats a dot with its value.
    #[must_use]
    pub fn name(&self, dot: Dot) -> String {
        match self.writes.get(&dot).map(|write| &write.value) {
            Some(Some(value)) => format!("{} ({dot})", String::from_utf8_lossy(value)),
            Some(None) if self.writes[&dot].adds => format!("an increment ({dot})"),
            Some(None) => format!("a deletion ({dot})"),
            None => dot.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_check::invariants::fixture::{dot, promised, put, record, record_of, voted, written};

    use super::*;

    /// Builds writes from (number, dots covered by the context). The number is also the value and the
    /// operation id.
    fn writes_of_key(puts: &[(u64, &[u64])]) -> KeyWrites {
        let mut writes_of_key = KeyWrites::default();
        puts.iter().for_each(|(number, covered)| {
            writes_of_key.add_write(ExecutedWrite::from(&put(*number, Some(*number), *number, covered)));
        });
        writes_of_key
    }

    fn reported(writes_of_key: &KeyWrites, before: &Record, after: &Record) -> String {
        writes_of_key.check(&RecordSummary::of(before), &RecordSummary::of(after)).unwrap_or_default()
    }

    #[test]
    fn accepts_held_and_properly_superseded_dots() {
        let writes_of_key = writes_of_key(&[(1, &[]), (102, &[1]), (3, &[])]);
        let none = Record::default();
        let first = record(&[(1, 1)]);
        let second = written(&first, &put(102, Some(102), 102, &[1]));
        let third = written(&second, &put(3, Some(3), 3, &[]));
        for (before, after) in [(&none, &first), (&first, &second), (&none, &second), (&first, &third)] {
            assert_eq!(reported(&writes_of_key, before, after), "");
        }
    }

    #[test]
    fn reports_context_that_covers_a_dot_never_held() {
        let writes_of_key = writes_of_key(&[(1, &[]), (2, &[])]);
        // Only the actor's second write is present, but its context covers the first.
        let bare = record(&[(2, 2)]);
        assert!(reported(&writes_of_key, &Record::default(), &bare).contains("covers but never held v1"));
        assert!(reported(&writes_of_key, &record(&[(1, 1)]), &bare).contains("dropped v1"));
    }

    #[test]
    fn write_unknown_to_the_replica_does_not_justify_a_missing_value() {
        let writes_of_key = writes_of_key(&[(1, &[]), (2, &[]), (102, &[1])]);
        let bare = record(&[(2, 2)]);
        assert!(reported(&writes_of_key, &Record::default(), &bare).contains("covers but never held v1"));
        let all = written(&bare, &put(102, Some(102), 102, &[1]));
        assert_eq!(reported(&writes_of_key, &Record::default(), &all), "");
    }

    #[test]
    fn superseding_one_attempt_justifies_dropping_the_others() {
        let mut writes_of_key = writes_of_key(&[(1, &[]), (202, &[1])]);
        writes_of_key.add_write(ExecutedWrite::from(&put(103, Some(1), 1, &[])));
        let buried = written(&record(&[(1, 1)]), &put(202, Some(202), 202, &[1]));
        let buried = buried.merged(&record_of(&[(103, 1, 1)]));
        assert_eq!(buried.siblings().len(), 1);
        assert_eq!(reported(&writes_of_key, &Record::default(), &buried), "");
        // Both values are gone, as if each had superseded the other.
        let mut hollow = RecordSummary::of(&record(&[(1, 1), (103, 1)]));
        hollow.dots.clear();
        assert!(writes_of_key.check(&RecordSummary::default(), &hollow).is_some());
    }

    #[test]
    fn reports_shrinking_context_reappearing_value_and_unknown_dot() {
        let writes_of_key = writes_of_key(&[(1, &[]), (2, &[1])]);
        let (first, second) = (record(&[(1, 1)]), written(&record(&[(1, 1)]), &put(2, Some(2), 2, &[1])));
        assert!(reported(&writes_of_key, &second, &first).contains("its context no longer covers"));
        let both = record(&[(1, 1), (2, 2)]);
        assert!(
            reported(&writes_of_key, &second, &both).contains("holds v1 ("),
            "{}",
            reported(&writes_of_key, &second, &both)
        );
        assert!(
            reported(&writes_of_key, &first, &record(&[(1, 1), (300, 3)]))
                .contains("is not a write of this key")
        );
        assert_eq!(writes_of_key.name(dot(9)), dot(9).to_string());
    }

    #[test]
    fn plain_write_may_carry_the_context_of_a_register() {
        let state = voted(&Record::default(), 705, 7);
        let late = Put { context: state.context().clone(), ..put(1, Some(1), 1, &[]) };
        let plain = written(&Record::default(), &late);
        let mut writes_of_key = KeyWrites::default();
        writes_of_key.add_write(ExecutedWrite::from(&late));
        assert!(reported(&writes_of_key, &Record::default(), &plain).contains("is not a write of this key"));
        assert_eq!(writes_of_key.add_state(&RecordSummary::of(&state)), None);
        assert_eq!(reported(&writes_of_key, &Record::default(), &plain), "");
    }

    #[test]
    fn checks_dots_while_a_key_becomes_a_register() {
        let mut writes_of_key = writes_of_key(&[(1, &[])]);
        let plain = record(&[(1, 1)]);
        let (promise, state) = (promised(&plain, 705), voted(&plain, 705, 7));
        assert_eq!(writes_of_key.add_state(&RecordSummary::of(&state)), None);
        assert_eq!(
            reported(&writes_of_key, &plain, &promise) + &reported(&writes_of_key, &promise, &state),
            ""
        );
        let without_value = promised(&Record::default(), 705);
        assert!(reported(&writes_of_key, &plain, &without_value).contains("its context no longer covers"));
        assert!(reported(&writes_of_key, &state, &promise).contains("ballots went backwards"));
        assert!(reported(&writes_of_key, &promise, &plain).contains("ballots went backwards"));
        let other = voted(&Record::default(), 705, 8);
        assert!(reported(&writes_of_key, &state, &other).contains("without a new ballot"));
        let invented = RecordSummary::of(&voted(&record(&[(102, 2)]), 706, 9));
        assert!(writes_of_key.add_state(&invented).is_some());
    }
}
