//! Registers: keys that support linearizable conditional writes (compare-and-set, CAS).
//!
//! Each register runs its own instance of CASPaxos (Rystsov, *CASPaxos: Replicated State Machines without
//! logs*, 2018). The key's replicas are the acceptors, and the record holds the acceptor state: the highest
//! ballot promised, and the latest state accepted. In each ballot, the proposer reads the current state from
//! a majority, computes the next state, and writes it back.
//!
//! ```text
//! proposer ──promise for ballot 7─────▶ replicas    phase 1: merge, sync, reply with the merged record
//! proposer ──next state at ballot 7───▶ replicas    phase 2: the same
//! ```
//!
//! Both messages are ordinary records, and [merging](Record::merge) keeps the higher promise and the state
//! with the higher ballot. Repair, rebuilds and ring changes therefore need no special case for registers:
//! Paxos treats the records that they copy between replicas as delayed promises and votes. A replica's vote
//! counts for a ballot if its record shows no higher promise.
//!
//! The first promise turns a key into a register, and from then on replicas do not acknowledge plain writes
//! to it. The register's first state is built from the plain values that a majority held. When a record with
//! an accepted state is merged with one that has only plain values, the state wins, except that it keeps
//! [late increments](super::late_increments). The key becomes plain again only through tombstone GC, long after
//! the register is deleted. That takes two GC rounds: the first *closes* the register, and the second removes the
//! record.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Expected, Expiry, Parts, Proposal, Record, RetainedMarks, Sibling};
use crate::causality::{Dot, OperationId, OperationMark, VersionVector};
use crate::causality::{OPERATION_LIFETIME, Operations};
use crate::consensus::Ballot;
use crate::id::{Actor, GcEpoch};
use crate::time::{Timestamp, WallTime};

/// A register's Paxos acceptor state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Register {
    /// The highest ballot promised. The replica does not vote for any lower ballot.
    pub(super) promised: Ballot,
    /// The ballot at which the current state was accepted; `None` if the record has only plain values.
    pub(super) accepted: Option<Ballot>,
    /// Set when tombstone GC closes a deleted register. Promises and states up to this ballot are void, and
    /// the key accepts plain writes again. A replica that missed the end of the GC round still holds the
    /// register's last state, a deletion. If that state were not void, merging it would overwrite a newer
    /// plain value.
    pub(super) closed: Option<Ballot>,
}

/// The precondition of a conditional write (compare-and-set).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// The key has no value.
    Absent,
    /// The key has exactly this value, and no conflicting siblings.
    Value(Bytes),
    /// The key has exactly one value, and it has this version (the timestamp of its write). Equal concurrent
    /// values count as one value, and any of their versions matches.
    Version(u64),
}

/// The precondition of a write to a register, whether explicit or implied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Guard {
    /// The client's explicit condition.
    Condition(Condition),
    /// The register has not changed since the read that returned this context.
    Unchanged(VersionVector),
    /// The precondition of an atomic update, whose operation id comes from a
    /// [`Session`](crate::causality::Session).
    Atomic(Expected),
}

/// A write to a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConditionalWrite {
    /// The write's precondition.
    pub guard: Guard,
    /// The value, or `None` to delete.
    pub value: Option<Bytes>,
    /// When the value expires, in node time.
    pub expires: Option<WallTime>,
    /// Whether the write acquires or renews a lease.
    pub is_lease: bool,
    /// The operation that this attempt belongs to.
    pub operation: OperationId,
    /// Whether there may be another attempt, which may still be in flight. With an idempotency key, there always may.
    pub is_repetition: bool,
    /// Whether `operation` comes from an idempotency key.
    pub is_keyed: bool,
}

impl ConditionalWrite {
    /// Whether this is a delete or an overwrite, which discards concurrent increments as it does on a plain key.
    /// A conditional delete that finds no value in `shown` is neither: GC and Redis's `WATCH` use it to leave a tombstone.
    fn discards_increments(&self, shown: &Record) -> bool {
        let deletes_a_value = self.value.is_none() && !Condition::Absent.holds(shown);
        deletes_a_value || !self.guard.depends_on_values() || matches!(self.guard, Guard::Unchanged(_))
    }
}

/// The outcome of a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The write was applied with this dot.
    Done(Dot),
    /// The condition did not hold.
    Refused,
    /// The outcome is unknown. If an earlier attempt of this operation was applied, later writes may have
    /// pushed its mark out of the record.
    Forgotten,
    /// Nothing was changed, because the operation [is too early](Operations::is_too_early).
    TooEarly,
    /// Nothing was changed, because another write has had the same idempotency key.
    ReusedKey,
    /// Nothing was changed, because a transaction has locked the key.
    Locked,
}

impl Register {
    /// The encoded size in bytes.
    pub(super) fn encoded_len(&self) -> u64 {
        16 + 1
            + [self.accepted, self.closed]
                .map(|ballot| if ballot.is_some() { 17 } else { 1 })
                .iter()
                .sum::<u64>()
    }
}

impl Condition {
    /// Evaluates the condition. `shown` must be the client's view of the record; see [`Record::shown_at`].
    #[must_use]
    pub fn holds(&self, shown: &Record) -> bool {
        let values = shown.distinct_values();
        match self {
            Condition::Absent => values.is_empty(),
            Condition::Value(expected) => {
                matches!(&values[..], [only] if only.value.as_ref() == Some(expected))
            }
            // Retries of a plain write leave equal siblings, and a read may have returned the version of any
            // of them.
            Condition::Version(version) => {
                let is_alone = values.len() == 1;
                planted!(VersionIgnoresSiblings => let is_alone = true);
                let has_version = |sibling: &Sibling| sibling.value.is_some() && sibling.dot.at.0 == *version;
                is_alone && shown.siblings().iter().any(has_version)
            }
        }
    }
}

impl Guard {
    /// Whether the precondition, or the response to it, depends on which values have expired.
    #[must_use]
    pub fn depends_on_values(&self) -> bool {
        *self != Guard::Atomic(Expected::Anything)
    }

    /// Evaluates the precondition against the client's view of the record.
    #[must_use]
    pub fn holds(&self, shown: &Record) -> bool {
        match self {
            Guard::Condition(condition) => condition.holds(shown),
            Guard::Unchanged(context) => shown.siblings().iter().all(|sibling| context.covers(sibling.dot)),
            Guard::Atomic(expected) => expected.holds(shown),
        }
    }
}

/// The dot of a value written at `ballot`.
pub(super) fn dot_of(ballot: Ballot) -> Dot {
    Dot { actor: ballot.actor, at: Timestamp(ballot.round) }
}

/// The inverse of `dot_of`.
pub(super) fn ballot_of(dot: Dot) -> Ballot {
    Ballot { round: dot.at.0, actor: dot.actor }
}

impl Record {
    /// Creates the record that replicas merge in order to promise `ballot`. Records read before GC round
    /// `epoch` will not be merged into it.
    #[must_use]
    pub fn promise(ballot: Ballot, epoch: GcEpoch) -> Record {
        let register = Some(Register { promised: ballot, accepted: None, closed: None });
        Record { parts: Arc::new(Parts { epoch, register, ..Parts::default() }) }
    }

    /// Whether the key is a register, meaning that all writes to it go through Paxos.
    #[must_use]
    pub fn is_register(&self) -> bool {
        self.parts.register.is_some_and(|register| Some(register.promised) > register.closed)
    }

    /// Whether the key is a register, or was one.
    pub(super) fn has_ballots(&self) -> bool {
        self.parts.register.is_some()
    }

    /// The ballot at which tombstone GC closed the register, if it did.
    #[must_use]
    pub fn closed(&self) -> Option<Ballot> {
        self.parts.register?.closed
    }

    /// The highest ballot promised.
    #[must_use]
    pub fn promised(&self) -> Option<Ballot> {
        self.parts.register.map(|register| register.promised)
    }

    /// The ballot at which the current state was accepted; `None` if the record has only plain values.
    #[must_use]
    pub fn accepted(&self) -> Option<Ballot> {
        self.parts.register?.accepted
    }

    /// Whether the state was accepted at the highest promised ballot. If a majority holds such a record, the
    /// state is chosen and no later proposal is in progress.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.accepted().is_some() && self.accepted() == self.promised()
    }

    /// Whether the state is [settled](Record::is_settled) and includes all increments, so that it needs no new ballot.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_settled() && !self.has_late_increments()
    }

    /// Whether the key is a register that is not [settled](Record::is_settled). Its state may never be chosen, even if
    /// all replicas hold it: they may have received it after promising a higher ballot.
    #[must_use]
    pub fn is_unsettled(&self) -> bool {
        self.is_register() && !self.is_settled()
    }

    /// Whether a proposer that has computed `next` from the state at ballot `base` would have learnt nothing from this
    /// record. A replica with such a record can promise the ballot and accept `next` in one step.
    #[must_use]
    pub fn adds_nothing_to(&self, base: Option<Ballot>, next: &Record) -> bool {
        // Any state replaces plain values, but the first state would have included them.
        let has_first_values = base.is_none() && !(self.context().is_empty() && self.pins() == 0);
        planted!(FirstFastBallotIgnoresValues if self != next => let has_first_values = false);
        self.accepted() <= base
            && !has_first_values
            && self.parts.open_sums().is_empty()
            && self.promised() <= next.promised()
            && self.closed() <= next.closed()
            && self.epoch() <= next.epoch()
    }

    /// Makes the register writable again if its marks [are ahead](Operations::are_ahead_of) of node time. Only
    /// a proposer may do this, as part of computing the [next state](Record::next_state).
    ///
    /// The marks are replaced by one that is exactly an operation lifetime ahead. Its window begins `now`, so
    /// every operation that may have had a mark counts as forgotten and is not applied again. The operations
    /// from the future are the exception, but nodes refuse their retries.
    pub fn drop_marks_ahead_of(&mut self, now: WallTime, ballot: Ballot) {
        if self.operations().are_ahead_of(now) {
            let operation = OperationId { started: now.plus(OPERATION_LIFETIME), nonce: ballot.actor.0 };
            let operations = &mut Arc::make_mut(&mut self.parts).operations;
            *operations = Operations::default();
            operations.insert(OperationMark {
                operation,
                dot: Dot { at: Timestamp::default(), actor: ballot.actor },
            });
        }
    }

    /// Computes the state to propose at `ballot`. `self` must be the result of merging the records of a
    /// majority that has promised the ballot. If `proposal` is `None`, the current state is proposed again.
    #[must_use]
    pub fn next_state(
        &self,
        ballot: Ballot,
        proposal: Option<&Proposal>,
        now: WallTime,
    ) -> (Record, Option<Decision>) {
        let mut next = self.clone();
        if self.accepted().is_none() {
            // The first state keeps all concurrent values, since a plain write or an increment may have arrived
            // between the coordinator's read and its first ballot.
            let parts = Arc::make_mut(&mut next.parts);
            parts.retained = RetainedMarks::default();
            parts.start_counting();
            parts.freeze_counter(dot_of(ballot));
            parts.renew_ambiguous_versions(dot_of(ballot));
            planted!(RegistersBeginWithoutMarks => parts.operations = Default::default());
            planted!(RegistersBeginWithoutExpiries => parts.expiries.clear());
        } else if self.has_late_increments() {
            Arc::make_mut(&mut next.parts).add_late_increments(dot_of(ballot), now);
        }
        let shown = next.shown_at(now);
        let parts = Arc::make_mut(&mut next.parts);
        let decision = proposal.and_then(|proposal| match proposal {
            Proposal::Write(write) => Some(parts.decide(ballot, write, self.is_locked(), &shown, now)),
            Proposal::Step(step) => Some(parts.take_step(ballot, step, &shown, now)),
            Proposal::Fetch(_) => self.is_locked().then_some(Decision::Locked),
        });
        parts.stop_counting_unless_numeric(now);
        parts.siblings.context = parts.dots().collect();
        parts.register = Some(Register { promised: ballot, accepted: Some(ballot), closed: self.closed() });
        (next, decision)
    }

    /// The implementation of [`merge`](Record::merge) when either record has ballots.
    pub(super) fn merge_register(&mut self, other: &Record) -> bool {
        let before = self.clone();
        let promised = self.promised().max(other.promised());
        let closed = self.closed().max(other.closed());
        let void_sums = self.parts.void_sums_with(other.parts.void_sums.iter().flat_map(|void| void.iter()));
        let epoch = self.epoch().max(other.epoch());
        let state_of = |record: &Record| record.accepted().filter(|ballot| Some(*ballot) > closed);
        let accepted = state_of(self).max(state_of(other));
        if accepted.is_none() {
            *self = self.plain_part();
            self.merge(&other.plain_part());
        } else {
            let (newer, older) = if state_of(self) < accepted { (other, &before) } else { (&before, other) };
            let sums = older.parts.open_sums();
            self.parts = Arc::clone(&newer.parts);
            Arc::make_mut(&mut self.parts).merge_late_sums(&sums, void_sums.as_deref());
        }
        let parts = Arc::make_mut(&mut self.parts);
        parts.void_sums = void_sums;
        parts.register = promised.map(|promised| Register { promised, accepted, closed });
        parts.epoch = epoch;
        *self != before
    }

    /// The record without its Paxos state. Empty if the record holds an accepted state.
    fn plain_part(&self) -> Record {
        if self.accepted().is_some() {
            return Record::default();
        }
        let mut plain = self.clone();
        let parts = Arc::make_mut(&mut plain.parts);
        (parts.register, parts.void_sums) = (None, None);
        plain
    }
}

impl Parts {
    /// Closes a deleted register. Only valid in a GC round, where all replicas start from equal records.
    pub(super) fn close_register(&mut self, epoch: GcEpoch) {
        let closed = self.register.map(|register| register.promised);
        let register = self.register.map(|register| Register { accepted: None, closed, ..register });
        let void_sums = self.void_sums_with(self.open_sums().into_iter().map(|(dot, _)| dot));
        *self = Parts { epoch: epoch.max(self.epoch), register, void_sums, ..Parts::default() };
    }

    /// Plain writes through two nodes can have the same timestamp, and therefore the same version. A client
    /// that has read one of the writes could then replace the other by naming that version. To prevent this,
    /// gives each such value a new dot derived from the ballot.
    fn renew_ambiguous_versions(&mut self, ballot: Dot) {
        let marks = &self.operations;
        let is_ambiguous = |dot: &Dot| {
            marks.iter().any(|mark| mark.dot.at == dot.at && Some(mark.operation) != marks.of(*dot))
        };
        let ambiguous: Vec<Dot> =
            self.siblings.iter().map(|sibling| sibling.dot).filter(is_ambiguous).collect();
        // Subtract the offset from the ballot's actor. `freeze_counter` adds its offsets, so the two never
        // produce the same dot.
        for (offset, old) in (1..).zip(ambiguous) {
            let new = Dot { actor: Actor(ballot.actor.0.wrapping_sub(offset)), ..ballot };
            let siblings = self.siblings.live.iter_mut().map(|sibling| &mut sibling.dot);
            let expiries = self.expiries.iter_mut().map(|expiry| &mut expiry.dot);
            let fields = self.fields.iter_mut().map(|tag| &mut tag.dot);
            siblings.chain(expiries).chain(fields).filter(|dot| **dot == old).for_each(|dot| *dot = new);
        }
        self.siblings.live.sort_by_key(|sibling| sibling.dot);
        self.expiries.sort_by_key(|expiry| expiry.dot);
        self.fields.sort();
    }

    /// Applies the write if its precondition holds for `shown`. If an earlier attempt was already decided,
    /// returns that decision instead.
    ///
    /// If a retry fails its precondition, the failure is recorded too, as a mark with timestamp zero. The
    /// earlier attempt may still be in flight on another node, and must not succeed after the client has been
    /// told that the condition failed.
    fn decide(
        &mut self,
        ballot: Ballot,
        write: &ConditionalWrite,
        is_locked: bool,
        shown: &Record,
        now: WallTime,
    ) -> Decision {
        let has_session = matches!(write.guard, Guard::Atomic(_)) && !write.is_keyed;
        planted!(WritesIgnoreLocks => let is_locked = false);
        match self.earlier_decision(write.operation, write.is_keyed, has_session, shown) {
            // A refusal shows the value, which the transaction may have replaced.
            None | Some(Decision::Refused) if is_locked => return Decision::Locked,
            Some(decision) => return decision,
            None => {}
        }
        let needs_room = !has_session || self.operations.of_session(write.operation).is_none();
        if write.is_repetition && needs_room && self.operations.is_too_early(write.operation, now) {
            return Decision::TooEarly;
        }
        let dot = dot_of(ballot);
        // A map can become a register in a race. Only an overwrite may then replace it with a value.
        let flattens_map = shown.is_map() && write.value.is_some() && write.guard.depends_on_values();
        if write.guard.holds(shown) && !flattens_map {
            self.store(ballot, write, shown);
            planted!(WritesRemoveDecisions => self.lock = None);
            self.leave_mark(write.operation, dot, has_session);
            return Decision::Done(dot);
        }
        // A refused update with an idempotency key leaves no mark, because it runs again under the same id.
        // Whichever attempt is applied first leaves the mark that stops all the others.
        let runs_again = matches!(write.guard, Guard::Atomic(expected) if expected.is_repeatable());
        if write.is_repetition && !runs_again {
            self.leave_mark(write.operation, Dot { at: Timestamp::default(), ..dot }, has_session);
        }
        Decision::Refused
    }

    /// The decision that the marks imply for this operation, if any.
    pub(super) fn earlier_decision(
        &self,
        operation: OperationId,
        is_keyed: bool,
        has_session: bool,
        shown: &Record,
    ) -> Option<Decision> {
        let earlier_attempt = self.operations.find(operation);
        planted!(ConditionalWritesRepeated => let earlier_attempt = None::<Dot>);
        if let Some(dot) = earlier_attempt {
            return Some(if dot.at == Timestamp::default() {
                Decision::Refused
            } else {
                Decision::Done(dot)
            });
        }
        if is_keyed && shown.has_other_request_of(operation) {
            return Some(Decision::ReusedKey);
        }
        // A session keeps only its latest mark, which also fences off late attempts of its earlier operations.
        let is_fenced = has_session && self.operations.of_session(operation) > Some(operation);
        (is_fenced || self.operations.may_have_forgotten(operation)).then_some(Decision::Forgotten)
    }

    /// Replaces all values with the write's.
    pub(super) fn store(&mut self, ballot: Ballot, write: &ConditionalWrite, shown: &Record) {
        let (dot, is_lease) = (dot_of(ballot), self.stores_lease(write, shown));
        self.siblings.live = [Sibling { dot, value: write.value.clone() }].into_iter().collect();
        self.expiries = write.expires.map(|at| Expiry { dot, at, is_lease }).into_iter().collect();
        self.fields.clear();
        if write.discards_increments(shown) {
            self.stop_counting();
        }
    }

    pub(super) fn leave_mark(&mut self, operation: OperationId, dot: Dot, has_session: bool) {
        match self.operations.of_session(operation).filter(|_| has_session) {
            Some(latest) if latest > operation => return,
            Some(latest) => self.operations.remove(latest),
            None => {}
        }
        self.operations.insert(OperationMark { operation, dot });
        self.operations.prune();
    }

    /// The dots of the siblings and of the remembered operations.
    fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        let marks = self.operations.iter().map(|mark| mark.dot);
        let siblings = self.siblings.iter().map(|sibling| sibling.dot);
        siblings.chain(marks).filter(|dot| dot.at > Timestamp::default())
    }
}
