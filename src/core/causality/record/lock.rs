//! The locks of transactions: Two-Phase Commit (*Patterns of Distributed Systems*) on top of registers.
//!
//! A lock is part of a register's state, so Paxos chooses it like a value. A client locks the keys that it writes, and
//! commits with one ballot on the first of them, the *primary*. The locks of the others, the *secondaries*, hold their
//! new values.
//!
//! ```text
//! client            alice (primary)             bob (secondary)
//! 1 Lock ─────────▶ 100, lock a7
//! 2 Lock ─────────────────────────────────────▶ 20, lock b4: "50 if a7 commits"
//! 3 Commit a7 ────▶ 70, decision a7: [bob b4]
//! 4 Release b4 ───────────────────────────────▶ 50
//! 5 Release a7 ───▶ 70
//! ```
//!
//! A lock's dot comes from the ballot that took it, so it never recurs. A primary that has lost a lock can therefore never
//! commit it, and an abort needs no record. See `docs/design/transactions.md`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::register::{ballot_of, dot_of};
use super::{ConditionalWrite, Decision, Expected, Guard, Parts, Record, Revision};
use crate::causality::{Dot, OperationId};
use crate::consensus::Ballot;
use crate::time::{Timestamp, WallTime};

/// The most keys in a transaction.
pub const TRANSACTION_KEYS_MAX: usize = 10_000;

/// The longest that nodes let a transaction with this many keys hold a lock.
#[must_use]
pub fn patience_max(keys: usize) -> Duration {
    Duration::from_millis(2_000 + 2 * keys as u64)
}

/// A transaction's lock on a register, or the decision that it has committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    pub dot: Dot,
    /// Identifies one attempt of the transaction.
    pub owner: OperationId,
    /// After this time, a node that has seen the lock ends the transaction.
    pub patience: Duration,
    pub role: LockRole,
}

/// The part that a key plays in its transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockRole {
    /// The transaction has not committed yet.
    Primary,
    /// The staged write takes effect if the primary commits.
    Secondary { primary: LockId, staged: Option<Staged> },
    /// The transaction has committed, and these writes may not be applied yet. A decision blocks only other locks and
    /// tombstone GC.
    Decision { secondaries: Vec<LockId> },
}

/// Names one lock.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LockId {
    pub key: Bytes,
    pub dot: Dot,
}

/// A transaction's write to one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staged {
    /// `None` deletes the key.
    pub value: Option<Bytes>,
    /// When the value expires, in node time.
    pub expires: Option<WallTime>,
    /// Whether the transaction has not read the key.
    pub is_overwrite: bool,
}

/// One ballot of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Takes a free lock. If the owner has it already, may only add a staged write.
    Lock {
        owner: OperationId,
        patience: Duration,
        /// `None` makes this key the primary.
        primary: Option<LockId>,
        staged: Option<Staged>,
        basis: Basis,
        /// Whether to wait for another transaction's lock, instead of failing.
        waits: bool,
    },
    /// Applies the primary's write, and replaces its lock with the decision. `secondaries` lists the other writes.
    Commit { dot: Dot, write: Option<Staged>, secondaries: Vec<LockId> },
    /// Removes the lock with this dot. Without `apply`, drops its staged write, and leaves a decision in place.
    Release { dot: Dot, apply: bool },
}

/// The state that a transaction expects to lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Basis {
    /// The one that it has read.
    Revision(Revision),
    /// Any state, which the response returns.
    Current,
    /// Any state, even a map, because the transaction only overwrites the key.
    Unread,
}

impl Step {
    /// The write that this step brings to its key.
    #[must_use]
    pub fn write(&self) -> Option<&Staged> {
        match self {
            Step::Lock { staged: write, .. } | Step::Commit { write, .. } => write.as_ref(),
            Step::Release { .. } => None,
        }
    }

    /// The locks on other keys that this step names.
    #[must_use]
    pub fn other_locks(&self) -> &[LockId] {
        match self {
            Step::Lock { primary, .. } => primary.as_slice(),
            Step::Commit { secondaries, .. } => secondaries,
            Step::Release { .. } => &[],
        }
    }

    /// Whether the step waits for other transactions.
    #[must_use]
    pub fn waits(&self) -> bool {
        matches!(self, Step::Lock { waits: true, .. })
    }

    /// Whether `lock` is this step's own.
    pub(super) fn concerns(&self, lock: &Lock) -> bool {
        planted!(ReleasesIgnoreDots if matches!(self, Step::Release { .. }) => return true);
        match self {
            Step::Lock { owner, .. } => lock.owner == *owner,
            Step::Commit { dot, .. } | Step::Release { dot, .. } => lock.dot == *dot,
        }
    }
}

impl Basis {
    pub(super) fn holds(self, shown: &Record) -> bool {
        planted!(LocksIgnoreRevisions => return true);
        match self {
            Basis::Revision(revision) => !shown.is_map() && Expected::Revision(revision).holds(shown),
            Basis::Current => !shown.is_map(),
            Basis::Unread => true,
        }
    }
}

impl Lock {
    /// The write that the lock holds.
    #[must_use]
    pub fn staged(&self) -> Option<&Staged> {
        if let LockRole::Secondary { staged, .. } = &self.role { staged.as_ref() } else { None }
    }

    /// The secondaries, if this is a decision.
    #[must_use]
    pub fn decision(&self) -> Option<&[LockId]> {
        if let LockRole::Decision { secondaries } = &self.role { Some(secondaries) } else { None }
    }
}

impl Record {
    /// The register's lock or decision.
    #[doc(hidden)]
    #[must_use]
    pub fn lock(&self) -> Option<&Lock> {
        self.parts.lock.as_deref()
    }

    /// The ballot that took the lock.
    #[doc(hidden)]
    #[must_use]
    pub fn locked_at(&self) -> Option<Ballot> {
        self.lock().map(|lock| ballot_of(lock.dot))
    }

    /// Empties the names of the other keys in the lock, except for those that a client may see. The result is for display only.
    #[doc(hidden)]
    pub fn hide_keys_unless(&mut self, may_see: impl Fn(&[u8]) -> bool) {
        let named = match Arc::make_mut(&mut self.parts).lock.as_mut().map(|lock| &mut lock.role) {
            Some(LockRole::Secondary { primary, .. }) => std::slice::from_mut(primary),
            Some(LockRole::Decision { secondaries }) => secondaries,
            Some(LockRole::Primary) | None => return,
        };
        named.iter_mut().filter(|lock| !may_see(&lock.key)).for_each(|lock| lock.key.clear());
    }

    /// Whether a transaction may have replaced the value, so that reads and writes must wait.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        self.lock().is_some_and(|lock| lock.decision().is_none())
    }
}

/// A step with the operation that carries it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposedStep {
    pub step: Step,
    pub operation: OperationId,
    /// Whether there may be another attempt.
    pub is_repetition: bool,
    /// Whether `operation` comes from an idempotency key. Only a commit can have one.
    pub is_keyed: bool,
}

impl Parts {
    /// Carries out a step. A lock is done with its own dot.
    pub(super) fn take_step(
        &mut self,
        ballot: Ballot,
        proposed: &ProposedStep,
        shown: &Record,
        now: WallTime,
    ) -> Decision {
        let own = self.lock.as_deref_mut().filter(|lock| proposed.step.concerns(lock));
        match (&proposed.step, own) {
            (Step::Lock { staged, .. }, Some(lock)) => {
                planted!(LocksClearStagedWrites => if let LockRole::Secondary { staged, .. } = &mut lock.role { *staged = None });
                if let LockRole::Secondary { staged: place @ None, .. } = &mut lock.role {
                    place.clone_from(staged);
                }
                Decision::Done(lock.dot)
            }
            (Step::Lock { owner, patience, primary, staged, basis, .. }, None) => {
                planted!(LocksReplaceDecisions => self.lock.take_if(|lock| lock.decision().is_some()));
                if self.lock.is_some() {
                    return Decision::Locked;
                }
                if !basis.holds(shown) || self.has_ended(*owner) {
                    return Decision::Refused;
                }
                let secondary = |primary| LockRole::Secondary { primary, staged: staged.clone() };
                let role = primary.clone().map_or(LockRole::Primary, secondary);
                let patience = patience_max(TRANSACTION_KEYS_MAX).min(*patience);
                let dot = dot_of(ballot);
                planted!(LockDotsRecur => let dot = Dot { actor: crate::id::Actor(owner.nonce), at: Timestamp::at(owner.started) });
                self.lock = Some(Box::new(Lock { dot, owner: *owner, patience, role }));
                Decision::Done(dot)
            }
            (Step::Commit { .. }, Some(lock)) if lock.decision().is_some() => Decision::Done(lock.dot),
            (Step::Commit { write, secondaries, .. }, own) => {
                let is_primary = own.is_some_and(|lock| lock.role == LockRole::Primary);
                planted!(CommitsWithoutLocks if self.operations.find(proposed.operation).is_none() => let is_primary = true);
                if let Some(decision) = self.earlier_commit(proposed, is_primary, shown, now) {
                    return decision;
                }
                let (operation, is_keyed) = (proposed.operation, proposed.is_keyed);
                if let Some(write) = write {
                    self.store(ballot, &write.as_write(operation), shown);
                }
                if write.is_some() || !secondaries.is_empty() {
                    self.leave_mark(operation, dot_of(ballot), !is_keyed);
                }
                planted!(CommitsLeaveNoMark if !is_keyed => self.operations.remove(operation));
                // With an idempotency key, only the decision shows the client that the commit is its own.
                let role = LockRole::Decision { secondaries: secondaries.clone() };
                let lock = self.unlock(ballot).filter(|_| is_keyed || !secondaries.is_empty());
                self.lock = lock.map(|lock| Box::new(Lock { role, ..*lock }));
                Decision::Done(dot_of(ballot))
            }
            (Step::Release { dot, apply }, own) => {
                planted!(AbortsRemoveDecisions if own.is_some() && !apply => return { self.lock = None; Decision::Done(*dot) });
                if own.is_some_and(|lock| *apply || lock.decision().is_none())
                    && let Some(lock) = self.unlock(ballot)
                    && let Some(write) = lock.staged().filter(|_| *apply)
                {
                    self.store(ballot, &write.as_write(lock.owner), shown);
                    // Watches recognise the states that a later one has built on by their marks.
                    self.leave_mark(lock.owner, dot_of(ballot), true);
                }
                Decision::Done(*dot)
            }
        }
    }

    /// Removes the lock, and leaves a mark without a write for its owner.
    fn unlock(&mut self, ballot: Ballot) -> Option<Box<Lock>> {
        let lock = self.lock.take()?;
        if !self.has_ended(lock.owner) {
            self.leave_mark(lock.owner, Dot { at: Timestamp::default(), ..dot_of(ballot) }, true);
        }
        Some(lock)
    }

    /// Whether this owner has had the lock before. Another copy of its request may have waited on another replica. If that
    /// took the lock again, it would block the key until the patience ends, and so cause more such copies.
    fn has_ended(&self, owner: OperationId) -> bool {
        planted!(LockDotsRecur => return false);
        self.operations.of_session(owner) >= Some(owner)
    }

    /// Decides a commit that must not take effect now. Without its lock, it has been aborted, unless an earlier attempt
    /// has left a mark. With an idempotency key, that attempt may have had another lock.
    fn earlier_commit(
        &self,
        commit: &ProposedStep,
        is_primary: bool,
        shown: &Record,
        now: WallTime,
    ) -> Option<Decision> {
        if is_primary && !commit.is_keyed {
            return None;
        }
        let earlier = self.earlier_decision(commit.operation, commit.is_keyed, !commit.is_keyed, shown);
        let is_early = commit.is_keyed && self.operations.is_too_early(commit.operation, now);
        earlier.or((!is_primary).then_some(Decision::Refused)).or(is_early.then_some(Decision::TooEarly))
    }
}

impl Staged {
    /// The write, as the atomic update or overwrite that has the same effect.
    fn as_write(&self, operation: OperationId) -> ConditionalWrite {
        let expected =
            if self.is_overwrite { Expected::Anything } else { Expected::Revision(Revision::UNWRITTEN) };
        ConditionalWrite {
            guard: Guard::Atomic(expected),
            value: self.value.clone(),
            expires: self.expires.filter(|_| self.value.is_some()),
            is_lease: false,
            operation,
            is_repetition: false,
            is_keyed: false,
        }
    }
}
