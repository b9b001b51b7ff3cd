//! Registers: keys that are changed on a condition, one change after the other (compare-and-set).
//!
//! The owners of the key are voters of Paxos, and its record is what a voter has to remember: the highest ballot that it
//! has promised, and the newest state that it has accepted. Each ballot turns the state that a majority holds into the
//! next one (Rystsov, *CASPaxos: Replicated State Machines without logs*, 2018).
//!
//! ```text
//! proposer ──a promise of ballot 7─────▶ owners    merge it, and send back the merged record once it is durable
//! proposer ──the next state, ballot 7──▶ owners    likewise
//! ```
//!
//! Both are records, and [merging](Record::merge) keeps the higher promise and the state of the higher ballot. So repair,
//! refills and ring changes treat registers like all other records: what they spread is a late promise or a late vote. The
//! vote of an owner counts for a ballot if its record shows no promise of a higher one.
//!
//! The first promise makes a register of a key: from then on owners acknowledge no plain write of it. The first state is made
//! of what a majority held. It replaces plain values wherever they meet. Only a round of reaping ends that, long after the
//! register was deleted.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Expiry, Parts, Record, Sibling};
use crate::protocol::causality::{Dot, OperationId, OperationMark, VersionVector};
use crate::protocol::consensus::Ballot;
use crate::protocol::id::{Actor, ReapEpoch};
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::time::{Timestamp, WallTime};

/// What the record of a register has beside its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Register {
    /// The highest ballot that was promised. No state of a lower one is voted for.
    pub(super) promised: Ballot,
    /// The ballot of the state; `None` if there are only plain values.
    pub(super) accepted: Option<Ballot>,
    /// Set when all owners have forgotten a deleted register: what is not above this ballot counts no more, and the key takes
    /// plain writes again. An owner that was away may still have the deletion. It must not replace a plain value.
    pub(super) closed: Option<Ballot>,
}

/// What has to hold of a key for a write to be done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// The key has no value.
    Absent,
    /// The key has this value, and no other beside it.
    Value(Bytes),
    /// The key has one value, with this version: the timestamp of its write. Equal concurrent values are one, with a
    /// version each.
    Version(u64),
}

/// What a write of a register depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Guard {
    /// The condition that its client has named.
    Condition(Condition),
    /// Nobody has changed the register since its client read what this context covers.
    Unchanged(VersionVector),
    /// Nothing: its client deletes whatever is there.
    Nothing,
}

/// A write of a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConditionalWrite {
    /// What has to hold.
    pub guard: Guard,
    /// The bytes; `None` deletes.
    pub value: Option<Bytes>,
    /// When the value expires, in node time.
    pub expires: Option<WallTime>,
    /// The operation that this is an attempt of.
    pub operation: OperationId,
    /// Whether there was an attempt before, which may still be under way.
    pub is_retry: bool,
}

/// What became of a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It was done, with this dot.
    Done(Dot),
    /// The condition did not hold.
    Refused,
    /// The register has changed so often that it may have forgotten an attempt of the same operation.
    Forgotten,
}

impl Register {
    /// The size of its canonical bytes.
    pub(super) fn encoded_len(&self) -> u64 {
        16 + 1
            + [self.accepted, self.closed]
                .map(|ballot| if ballot.is_some() { 17 } else { 1 })
                .iter()
                .sum::<u64>()
    }
}

impl Condition {
    /// Whether it holds of a record as clients are shown it.
    #[must_use]
    pub fn holds(&self, shown: &Record) -> bool {
        let values = shown.distinct_values();
        match self {
            Condition::Absent => values.is_empty(),
            Condition::Value(expected) => {
                matches!(&values[..], [only] if only.value.as_ref() == Some(expected))
            }
            // Also the attempts of a plain write are such values, and a read may have shown any of them.
            Condition::Version(version) => {
                let is_alone = values.len() == 1;
                #[cfg(test)]
                let is_alone = is_alone || planted::is(Planted::VersionIgnoresSiblings);
                let has_version = |sibling: &Sibling| sibling.value.is_some() && sibling.dot.at.0 == *version;
                is_alone && shown.siblings().iter().any(has_version)
            }
        }
    }
}

impl Guard {
    /// Whether it lets the write pass if clients are shown this record.
    #[must_use]
    pub fn holds(&self, shown: &Record) -> bool {
        match self {
            Guard::Condition(condition) => condition.holds(shown),
            Guard::Unchanged(context) => shown.siblings().iter().all(|sibling| context.covers(sibling.dot)),
            Guard::Nothing => true,
        }
    }
}

/// The dot of what is written under a ballot.
pub(super) fn dot_of(ballot: Ballot) -> Dot {
    Dot { actor: ballot.actor, at: Timestamp(ballot.round) }
}

/// The ballot with this dot.
pub(super) fn ballot_of(dot: Dot) -> Ballot {
    Ballot { round: dot.at.0, actor: dot.actor }
}

impl Record {
    /// What the owners of a key merge to promise a ballot. Records from before the round of reaping `epoch` will not be
    /// merged into it.
    #[must_use]
    pub fn promise(ballot: Ballot, epoch: ReapEpoch) -> Record {
        let register = Some(Register { promised: ballot, accepted: None, closed: None });
        Record { parts: Arc::new(Parts { epoch, register, ..Parts::default() }) }
    }

    /// Whether the key takes conditional writes only.
    #[must_use]
    pub fn is_register(&self) -> bool {
        self.parts.register.is_some_and(|register| Some(register.promised) > register.closed)
    }

    /// Whether the key is a register, or was one.
    pub(super) fn has_ballots(&self) -> bool {
        self.parts.register.is_some()
    }

    /// The ballot up to which the key has been forgotten as a register.
    #[must_use]
    pub fn closed(&self) -> Option<Ballot> {
        self.parts.register?.closed
    }

    /// The highest ballot that was promised.
    #[must_use]
    pub fn promised(&self) -> Option<Ballot> {
        self.parts.register.map(|register| register.promised)
    }

    /// The ballot of the state; `None` if there are only plain values.
    #[must_use]
    pub fn accepted(&self) -> Option<Ballot> {
        self.parts.register?.accepted
    }

    /// Whether the state was accepted under the highest ballot that was promised. If a majority holds such a record, the
    /// state is chosen, and no other is under way.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.accepted().is_some() && self.accepted() == self.promised()
    }

    /// The state to propose under `ballot`, after a majority has promised it and this is what they hold, merged. Without a
    /// write it is the same state again.
    #[must_use]
    pub fn next_state(
        &self,
        ballot: Ballot,
        write: Option<&ConditionalWrite>,
        now: WallTime,
    ) -> (Record, Option<Decision>) {
        let mut next = self.clone();
        if self.accepted().is_none() {
            let parts = Arc::make_mut(&mut next.parts);
            parts.freeze_counter(dot_of(ballot));
            parts.renew_ambiguous_versions(dot_of(ballot));
            #[cfg(test)]
            if planted::is(Planted::RegistersBeginWithoutMarks) {
                parts.operations = Default::default();
            }
            #[cfg(test)]
            if planted::is(Planted::RegistersBeginWithoutExpiries) {
                parts.expiries.clear();
            }
        }
        let shown = next.shown_at(now);
        let parts = Arc::make_mut(&mut next.parts);
        let decision = write.map(|write| parts.decide(ballot, write, &shown));
        parts.context = parts.dots().collect();
        parts.register = Some(Register { promised: ballot, accepted: Some(ballot), closed: self.closed() });
        (next, decision)
    }

    /// [`merge`](Record::merge) if one of the records has ballots.
    pub(super) fn merge_register(&mut self, other: &Record) -> bool {
        let before = self.clone();
        let promised = self.promised().max(other.promised());
        let closed = self.closed().max(other.closed());
        let epoch = self.epoch().max(other.epoch());
        let state_of = |record: &Record| record.accepted().filter(|ballot| Some(*ballot) > closed);
        let accepted = state_of(self).max(state_of(other));
        if accepted.is_none() {
            *self = self.plain_part();
            self.merge(&other.plain_part());
        } else if state_of(self) < accepted {
            self.parts = Arc::clone(&other.parts);
        }
        let parts = Arc::make_mut(&mut self.parts);
        parts.register = promised.map(|promised| Register { promised, accepted, closed });
        parts.epoch = epoch;
        *self != before
    }

    /// The plain values alone.
    fn plain_part(&self) -> Record {
        if self.accepted().is_some() {
            return Record::default();
        }
        let mut plain = self.clone();
        Arc::make_mut(&mut plain.parts).register = None;
        plain
    }
}

impl Parts {
    /// Forgets a deleted register. For certified rounds of reaping only: all owners do this with equal records.
    pub(super) fn close_register(&mut self, epoch: ReapEpoch) {
        let closed = self.register.map(|register| register.promised);
        let register = self.register.map(|register| Register { accepted: None, closed, ..register });
        *self = Parts { epoch: epoch.max(self.epoch), register, ..Parts::default() };
    }

    /// Plain writes through two nodes can have the same timestamp, and so the same version. Gives such a value a dot from the
    /// ballot's, so that a client that has read one of the writes cannot replace the other.
    fn renew_ambiguous_versions(&mut self, ballot: Dot) {
        let marks = &self.operations;
        let is_ambiguous = |dot: &Dot| {
            marks.iter().any(|mark| mark.dot.at == dot.at && Some(mark.operation) != marks.of(*dot))
        };
        let ambiguous: Vec<Dot> =
            self.siblings.iter().map(|sibling| sibling.dot).filter(is_ambiguous).collect();
        // Counts down, because the sums of a counter count up.
        for (offset, old) in (1..).zip(ambiguous) {
            let new = Dot { actor: Actor(ballot.actor.0.wrapping_sub(offset)), ..ballot };
            let siblings = self.siblings.iter_mut().map(|sibling| &mut sibling.dot);
            let expiries = self.expiries.iter_mut().map(|expiry| &mut expiry.dot);
            siblings.chain(expiries).filter(|dot| **dot == old).for_each(|dot| *dot = new);
        }
        self.siblings.sort_by_key(|sibling| sibling.dot);
        self.expiries.sort_by_key(|expiry| expiry.dot);
    }

    /// Changes the state if the condition holds of what clients are `shown`, unless an earlier attempt was decided.
    ///
    /// What is refused is remembered too if there was an attempt before: that may be under way at another node, and must not
    /// be done after the client was told that the condition does not hold.
    fn decide(&mut self, ballot: Ballot, write: &ConditionalWrite, shown: &Record) -> Decision {
        #[cfg(test)]
        let is_new = planted::is(Planted::ConditionalWritesRepeated);
        #[cfg(not(test))]
        let is_new = false;
        if let Some(dot) = self.operations.find(write.operation).filter(|_| !is_new) {
            return if dot.at == Timestamp::default() { Decision::Refused } else { Decision::Done(dot) };
        }
        if self.operations.may_have_forgotten(write.operation) {
            return Decision::Forgotten;
        }
        let dot = dot_of(ballot);
        let is_done = write.guard.holds(shown);
        if is_done {
            self.siblings = [Sibling { dot, value: write.value.clone() }].into_iter().collect();
            self.expiries = write.expires.map(|at| Expiry { dot, at }).into_iter().collect();
        }
        if is_done || write.is_retry {
            let at = if is_done { dot.at } else { Timestamp::default() };
            let mark = OperationMark { operation: write.operation, dot: Dot { at, ..dot } };
            self.operations.insert(mark);
            self.operations.prune();
        }
        if is_done { Decision::Done(dot) } else { Decision::Refused }
    }

    /// The dots of the siblings and of the remembered operations.
    fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        let marks = self.operations.iter().map(|mark| mark.dot);
        let siblings = self.siblings.iter().map(|sibling| sibling.dot);
        siblings.chain(marks).filter(|dot| dot.at > Timestamp::default())
    }
}
