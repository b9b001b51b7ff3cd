//! Invariant 4: the context of a replica covers only what the replica holds or has seen superseded, and never
//! shrinks.
//!
//! A context that covers a dot without holding its value declares the value dead, to everybody who merges the
//! record. So each dot that a replica newly covers without holding it, and each that it ceases to hold, needs a
//! reason: a write that the replica has seen and whose *sent* context covered the dot, or another attempt of the
//! same operation with such a reason. What incomplete records, forged contexts or reused dots would destroy shows
//! at the first replica that merges them, long before a client misses a value.
//!
//! A certified round of reaping is the only way to forget dots, and it may forget deleted values only.
//!
//! The state of a register replaces the plain values and all earlier states, so there the ballots must not fall, and a state
//! may name only known writes, earlier states and its own ballot. Until its first state a register follows the plain rules.
//!
//! Checked on what is *applied* within one start of a node, and across a crash against what was durable before.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::protocol::causality::Record;
use crate::protocol::causality::{Dot, OperationId, Put, VersionVector};
use crate::protocol::consensus::Ballot;
use crate::protocol::time::Timestamp;

/// Every write of one key that a disk executed, with the context that its client sent and the operation that it is
/// an attempt of.
#[derive(Clone, Debug, Default)]
pub struct KeyWrites {
    writes: BTreeMap<Dot, ExecutedWrite>,
    /// The dots in the order in which the writes were executed.
    order: Vec<Dot>,
    attempts: BTreeMap<OperationId, Vec<Dot>>,
    /// Dots of dead values that a certified round of reaping allowed everybody to forget.
    forgotten: BTreeSet<Dot>,
    /// Those of `forgotten` that are known to have been in the round.
    certified: BTreeSet<Dot>,
    /// The dots that register states have introduced. They come from ballots, and clients send them back in contexts.
    ballot_dots: BTreeSet<Dot>,
    /// Plain writes that a register state has replaced at some replica. They are forgotten when the register is closed.
    displaced: BTreeSet<Dot>,
}

/// A write that was executed.
#[derive(Clone, Debug)]
pub struct ExecutedWrite {
    /// Its dot.
    pub dot: Dot,
    /// The context that its client sent.
    pub sent: VersionVector,
    operation: OperationId,
    value: Option<Bytes>,
    expires: bool,
    adds: bool,
}

impl From<&Put> for ExecutedWrite {
    fn from(put: &Put) -> ExecutedWrite {
        ExecutedWrite {
            dot: put.dot,
            sent: put.context.clone(),
            operation: put.operation,
            value: put.value.clone(),
            expires: put.expires.is_some(),
            adds: put.adds.is_some(),
        }
    }
}

impl ExecutedWrite {
    /// Whether its value stays until somebody deletes it. Deletions and what has expired may be removed, and may return to
    /// an owner from one that has not removed them yet: nobody is shown them.
    fn stays(&self) -> bool {
        self.value.is_some() && !self.expires
    }
}

/// The context and the dots that a replica holds of one key, without the values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordSummary {
    /// The context.
    pub context: VersionVector,
    /// The dots of its siblings, in order.
    pub dots: Vec<Dot>,
    /// The highest ballot that was promised, if the key is or was a register.
    pub promised: Option<Ballot>,
    /// The ballot of the register state; `None` if the siblings are plain values.
    pub accepted: Option<Ballot>,
    /// The ballot up to which a round of reaping has forgotten the register.
    pub closed: Option<Ballot>,
}

impl RecordSummary {
    /// The summary of a record.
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

    /// Whether it is the summary of this record.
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

    /// Whether this record is missing a promise or a state of `other` that it has not closed.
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
    pub fn add_write(&mut self, write: ExecutedWrite) {
        self.order.push(write.dot);
        self.attempts.entry(write.operation).or_default().push(write.dot);
        self.writes.insert(write.dot, write);
    }

    /// Adds a record that a disk is asked to merge, if it is a register state. Returns what is wrong with it.
    #[must_use]
    pub fn add_state(&mut self, state: &RecordSummary) -> Option<String> {
        let ballot = state.accepted?;
        self.ballot_dots.extend(state.dots.iter().filter(|dot| dot.at.0 == ballot.round));
        let unknown =
            state.dots.iter().copied().chain(state.context.iter()).find(|dot| !self.is_known(*dot))?;
        Some(format!("the register state of {ballot:?} names {unknown}, which is no write of this key"))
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

    /// A round of reaping has certified that every owner held this tombstone, and one of them removes it. `None` if
    /// the record has not been seen since a crash. Returns what is wrong.
    #[must_use]
    pub fn reaped(&mut self, summary: Option<&RecordSummary>) -> Option<String> {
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
        Some(format!("a round of reaping removed {}, which was never deleted", self.name(*value)))
    }

    /// The same for a round that shortens a context: it forgets dots of dead values only.
    pub fn compacted(&mut self, summary: &RecordSummary) {
        if summary.is_register() {
            self.forgotten.extend(&self.displaced);
            self.forgotten.extend(self.writes.keys().filter(|dot| summary.context.covers(**dot)));
        }
        let is_dead = |dot: &&Dot| summary.context.covers(**dot) && !summary.holds(**dot);
        let dead: Vec<Dot> = self.writes.keys().filter(is_dead).copied().collect();
        self.certified.extend(&dead);
        self.forgotten.extend(dead);
    }

    /// The dots that rounds of reaping have forgotten.
    #[must_use]
    pub fn forgotten(&self) -> &BTreeSet<Dot> {
        &self.forgotten
    }

    /// Checks an owner that took part in the rounds of its slot and now holds `after`: values that all owners have
    /// forgotten must not reappear. Returns what is wrong.
    #[must_use]
    pub fn check_return(&self, before: &RecordSummary, after: &RecordSummary) -> Option<String> {
        let is_back = |dot: &&Dot| {
            let is_value = self.writes.get(*dot).is_some_and(ExecutedWrite::stays);
            is_value && !before.holds(**dot) && self.certified.contains(dot)
        };
        let back = after.dots.iter().find(is_back)?;
        Some(format!("it holds {}, which a round of reaping has made everybody forget", self.name(*back)))
    }

    /// Whether `held` lacks anything of `wanted` that rounds of reaping have not forgotten.
    #[must_use]
    pub fn lacks(&self, held: Option<&RecordSummary>, wanted: &RecordSummary) -> bool {
        if wanted.is_register() && held.is_none_or(|held| held.has_lower_ballots(wanted)) {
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

    /// Checks a replica that held `before` and now holds `after`. Returns what is wrong.
    #[must_use]
    pub fn check(&self, before: &RecordSummary, after: &RecordSummary) -> Option<String> {
        if after.has_lower_ballots(before) {
            let ballots = |record: &RecordSummary| (record.promised, record.accepted);
            return Some(format!(
                "it had the ballots {:?} of a register, and has {:?} now",
                ballots(before),
                ballots(after)
            ));
        }
        match (before.accepted, after.accepted) {
            (None, None) => self.check_plain(before, after),
            // The register was closed.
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
        // A crash may leave the result of a round of reaping on the disk before the node has told that it is there.
        if !after.context.dominates(&before.context) && self.lacks(Some(after), before) {
            let lost = before.context.iter().find(|dot| !after.context.covers(*dot))?;
            return Some(format!("it had seen {} and does not know of it any more", self.name(lost)));
        }
        let is_back = |dot: &&Dot| !before.holds(**dot) && before.context.covers(**dot);
        if let Some(back) = after.dots.iter().find(is_back) {
            return Some(format!("it holds {} again, which it had seen superseded", self.name(*back)));
        }
        let unexplained = |dot: Dot| !after.holds(dot) && !self.is_explained(dot, after);
        if let Some(dropped) = before.dots.iter().find(|dot| unexplained(**dot)) {
            return Some(self.without_reason("ceased to hold", *dropped));
        }
        for newest in after.context.iter() {
            let known = before.context.get(newest.actor);
            if known == newest.at {
                continue;
            }
            if !self.is_known(newest) {
                return Some(format!("its context names {newest}, which is no write of this key"));
            }
            let first = Dot { actor: newest.actor, at: Timestamp(known.0 + 1) };
            let mut claimed = self.writes.range(first..=newest).map(|(dot, _)| *dot);
            if let Some(claimed) = claimed.find(|dot| unexplained(*dot)) {
                return Some(self.without_reason("covers but never held", claimed));
            }
        }
        None
    }

    /// Whether a replica that holds `after` has seen this write superseded, or another attempt of its operation.
    fn is_explained(&self, dot: Dot, after: &RecordSummary) -> bool {
        if self.forgotten.contains(&dot) || self.is_superseded(dot, after) {
            return true;
        }
        // An addition lives on in a subtotal, or is gone with it: `counters` checks which. The subtotal has the dot of an
        // earlier addition.
        let is_addition = |dot: &Dot| self.writes.get(dot).is_some_and(|write| write.adds);
        let mut same_actor = self.writes.range(Dot { actor: dot.actor, at: Timestamp::default() }..dot);
        if is_addition(&dot)
            && (after.dots.iter().any(is_addition)
                || same_actor.any(|(earlier, write)| write.adds && self.is_superseded(*earlier, after)))
        {
            return true;
        }
        // A deletion gives way to the first addition after it.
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
        // The newest first: since contexts grow, it usually is one of those.
        let writes = self.order.iter().rev().filter_map(|dot| self.writes.get(dot));
        writes.into_iter().any(|write| write.sent.covers(dot) && after.context.covers(write.dot))
    }

    fn without_reason(&self, what: &str, dot: Dot) -> String {
        format!(
            "it {what} {}, and no write that it has seen came from a client whose context covered that",
            self.name(dot)
        )
    }

    /// A dot as text, with its value.
    #[must_use]
    pub fn name(&self, dot: Dot) -> String {
        match self.writes.get(&dot).map(|write| &write.value) {
            Some(Some(value)) => format!("{} ({dot})", String::from_utf8_lossy(value)),
            Some(None) if self.writes[&dot].adds => format!("an addition ({dot})"),
            Some(None) => format!("a deletion ({dot})"),
            None => dot.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::invariants::fixture::{dot, promised, put, record, record_of, voted, written};

    /// Writes whose number, value and operation are equal, with the dots that their contexts covered.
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
        // The second write of one actor alone: its context covers the first one.
        let bare = record(&[(2, 2)]);
        assert!(reported(&writes_of_key, &Record::default(), &bare).contains("covers but never held v1"));
        assert!(reported(&writes_of_key, &record(&[(1, 1)]), &bare).contains("ceased to hold v1"));
    }

    #[test]
    fn write_unknown_to_the_replica_explains_nothing() {
        let writes_of_key = writes_of_key(&[(1, &[]), (2, &[]), (102, &[1])]);
        let bare = record(&[(2, 2)]);
        assert!(reported(&writes_of_key, &Record::default(), &bare).contains("covers but never held v1"));
        let all = written(&bare, &put(102, Some(102), 102, &[1]));
        assert_eq!(reported(&writes_of_key, &Record::default(), &all), "");
    }

    #[test]
    fn superseded_attempt_explains_other_attempts() {
        let mut writes_of_key = writes_of_key(&[(1, &[]), (202, &[1])]);
        writes_of_key.add_write(ExecutedWrite::from(&put(103, Some(1), 1, &[])));
        let buried = written(&record(&[(1, 1)]), &put(202, Some(202), 202, &[1]));
        let buried = buried.merged(&record_of(&[(103, 1, 1)]));
        assert_eq!(buried.siblings().len(), 1);
        assert_eq!(reported(&writes_of_key, &Record::default(), &buried), "");
        // Both values are gone, each because of the other.
        let mut hollow = RecordSummary::of(&record(&[(1, 1), (103, 1)]));
        hollow.dots.clear();
        assert!(writes_of_key.check(&RecordSummary::default(), &hollow).is_some());
    }

    #[test]
    fn reports_shrinking_context_reappearing_value_and_unknown_dot() {
        let writes_of_key = writes_of_key(&[(1, &[]), (2, &[1])]);
        let (first, second) = (record(&[(1, 1)]), written(&record(&[(1, 1)]), &put(2, Some(2), 2, &[1])));
        assert!(reported(&writes_of_key, &second, &first).contains("does not know of it any more"));
        let both = record(&[(1, 1), (2, 2)]);
        assert!(
            reported(&writes_of_key, &second, &both).contains("holds v1 ("),
            "{}",
            reported(&writes_of_key, &second, &both)
        );
        assert!(
            reported(&writes_of_key, &first, &record(&[(1, 1), (300, 3)]))
                .contains("is no write of this key")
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
        assert!(reported(&writes_of_key, &Record::default(), &plain).contains("is no write of this key"));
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
        assert!(reported(&writes_of_key, &plain, &without_value).contains("does not know of it any more"));
        assert!(reported(&writes_of_key, &state, &promise).contains("it had the ballots"));
        assert!(reported(&writes_of_key, &promise, &plain).contains("it had the ballots"));
        let other = voted(&Record::default(), 705, 8);
        assert!(reported(&writes_of_key, &state, &other).contains("without a new ballot"));
        let invented = RecordSummary::of(&voted(&record(&[(102, 2)]), 706, 9));
        assert!(writes_of_key.add_state(&invented).is_some());
    }
}
