//! A reference implementation of records, simple enough to verify by reading.
//!
//! Causal histories are explicit sets of dots. There are no version vectors, nothing is compacted or
//! forgotten, and every rule is a set union. Its memory use is unbounded, so it is only good for tests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::causality::{Dot, OperationId, Record};

/// A record as sets of events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NaiveRecord {
    /// Every write that this record knows to have happened.
    pub(super) seen: BTreeSet<Dot>,
    /// The subset of `seen` that has been superseded.
    pub(super) dead: BTreeSet<Dot>,
    values: BTreeMap<Dot, Option<Bytes>>,
    attempts: BTreeMap<OperationId, BTreeSet<Dot>>,
    /// Partial sums, keyed by their first dot. Each lists all its increments and their amounts.
    partial_sums: BTreeMap<Dot, BTreeMap<Dot, i64>>,
}

impl NaiveRecord {
    /// Writes a value for a client that has read a record with the history `shown`. Everything in that
    /// history is superseded afterwards.
    pub(super) fn put(
        &mut self,
        shown: &BTreeSet<Dot>,
        dot: Dot,
        value: Option<Bytes>,
        operation: OperationId,
    ) {
        self.seen.extend(shown);
        self.dead.extend(shown);
        self.seen.insert(dot);
        self.values.insert(dot, value);
        self.attempts.entry(operation).or_default().insert(dot);
        self.supersede_attempts();
    }

    /// Adds to the partial sum of the dot's actor, creating it if necessary.
    pub(super) fn add(&mut self, dot: Dot, number: i64) {
        let is_own = |first: &&Dot| first.actor == dot.actor && !self.dead.contains(first);
        let own = self.partial_sums.keys().find(is_own).copied();
        self.seen.insert(dot);
        if own.is_none() {
            let deletions = self.values.iter().filter(|(_, value)| value.is_none());
            self.dead.extend(deletions.map(|(dot, _)| *dot).filter(|dot| self.seen.contains(dot)));
            self.supersede_attempts();
        } else {
            // The dot has no value of its own.
            self.dead.insert(dot);
        }
        self.partial_sums.entry(own.unwrap_or(dot)).or_default().insert(dot, number);
    }

    fn value_of(&self, dot: Dot) -> Option<Bytes> {
        let Some(increments) = self.partial_sums.get(&dot) else { return self.values[&dot].clone() };
        let newest = increments.keys().map(|dot| dot.at.0).max().unwrap_or_default();
        let total: i64 = increments.values().sum();
        Some([newest.to_be_bytes(), total.to_be_bytes()].concat().into())
    }

    /// The union of everything.
    pub(super) fn merge(&mut self, other: &NaiveRecord) {
        self.seen.extend(&other.seen);
        self.dead.extend(&other.dead);
        self.values.extend(other.values.clone());
        for (operation, dots) in &other.attempts {
            self.attempts.entry(*operation).or_default().extend(dots);
        }
        for (first, increments) in &other.partial_sums {
            self.partial_sums.entry(*first).or_default().extend(increments);
        }
        self.supersede_attempts();
    }

    /// An attempt of the operation, if one is known.
    pub(super) fn find(&self, operation: OperationId) -> Option<Dot> {
        self.attempts.get(&operation).and_then(|dots| dots.first().copied())
    }

    fn supersede_attempts(&mut self) {
        for dots in self.attempts.values() {
            if !dots.is_disjoint(&self.dead) {
                self.dead.extend(dots);
            }
        }
    }

    /// Panics unless `real` agrees with this record about every dot in `issued`.
    pub(super) fn assert_matches(&self, real: &Record, issued: &BTreeSet<Dot>) {
        let live: Vec<(Dot, Option<Bytes>)> =
            self.seen.difference(&self.dead).map(|dot| (*dot, self.value_of(*dot))).collect();
        let real_live: Vec<(Dot, Option<Bytes>)> =
            real.siblings().iter().map(|sibling| (sibling.dot, sibling.value.clone())).collect();
        assert_eq!(real_live, live, "live siblings");
        for &dot in issued {
            assert_eq!(real.context().covers(dot), self.seen.contains(&dot), "has {dot} been seen?");
            assert_eq!(real.is_dead(dot), self.dead.contains(&dot), "is {dot} dead?");
        }
        let marks: Vec<(OperationId, Dot)> =
            self.attempts.iter().flat_map(|(id, dots)| dots.iter().map(|dot| (*id, *dot))).collect();
        let real_marks: Vec<(OperationId, Dot)> =
            real.operations().iter().map(|mark| (mark.operation, mark.dot)).collect();
        assert_eq!(real_marks, marks, "remembered operations");
    }
}
