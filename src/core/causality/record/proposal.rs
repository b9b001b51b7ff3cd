//! The requests that a Paxos ballot can carry out on a register.

use super::{Basis, ConditionalWrite, ProposedStep, Record, Step};
use crate::causality::OperationId;
use crate::time::WallTime;

/// A request from which a proposer computes the [next state](Record::next_state).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposal {
    Write(ConditionalWrite),
    /// Changes nothing, and reads the state for an atomic update.
    Fetch(OperationId),
    /// Part of a transaction.
    Step(Box<ProposedStep>),
}

impl From<ConditionalWrite> for Proposal {
    fn from(write: ConditionalWrite) -> Proposal {
        Proposal::Write(write)
    }
}

impl Proposal {
    #[must_use]
    pub fn step(&self) -> Option<&Step> {
        if let Proposal::Step(proposed) = self { Some(&proposed.step) } else { None }
    }

    /// When the operation started, according to its client. No node checks that for a release.
    #[must_use]
    pub fn started(&self) -> WallTime {
        match self {
            Proposal::Write(write) => write.operation.started,
            Proposal::Fetch(operation) => operation.started,
            Proposal::Step(proposed) if matches!(proposed.step, Step::Release { .. }) => WallTime::default(),
            Proposal::Step(proposed) => proposed.operation.started,
        }
    }

    /// Whether another attempt of the operation may take effect.
    #[must_use]
    pub fn is_repetition(&self) -> bool {
        match self {
            Proposal::Write(write) => write.is_repetition,
            Proposal::Step(proposed) => proposed.is_repetition,
            Proposal::Fetch(_) => false,
        }
    }

    /// Whether it brings a new value, which a full disk refuses.
    #[must_use]
    pub fn has_value(&self) -> bool {
        match self {
            Proposal::Write(write) => write.value.is_some(),
            Proposal::Step(proposed) => proposed.step.write().is_some_and(|write| write.value.is_some()),
            Proposal::Fetch(_) => false,
        }
    }

    /// Whether that value expires.
    #[must_use]
    pub fn has_ttl(&self) -> bool {
        match self {
            Proposal::Write(write) => write.expires.is_some(),
            Proposal::Step(proposed) => proposed.step.write().is_some_and(|write| write.expires.is_some()),
            Proposal::Fetch(_) => false,
        }
    }

    /// Whether the decision, or the response, depends on which values have expired.
    #[must_use]
    pub fn depends_on_values(&self) -> bool {
        match self {
            Proposal::Write(write) => write.guard.depends_on_values(),
            Proposal::Step(proposed) => {
                matches!(proposed.step, Step::Lock { basis, .. } if basis != Basis::Unread)
            }
            Proposal::Fetch(_) => true,
        }
    }

    /// Whether the proposal's precondition holds for this record, at node time `now`.
    #[must_use]
    pub fn applies_to(&self, record: &Record, now: WallTime) -> bool {
        planted!(LocksReplaceDecisions if matches!(self.step(), Some(Step::Lock { .. })) && !record.is_locked() && record.lock().is_some() => return true);
        match self {
            Proposal::Write(write) => !record.is_locked() && write.guard.holds(&record.shown_at(now)),
            Proposal::Step(proposed) => match (&proposed.step, record.lock()) {
                (step, Some(lock)) => step.concerns(lock),
                (Step::Lock { basis, .. }, None) => basis.holds(&record.shown_at(now)),
                (Step::Commit { .. } | Step::Release { .. }, None) => false,
            },
            Proposal::Fetch(_) => false,
        }
    }

    /// Whether another transaction has to end first.
    #[must_use]
    pub fn is_blocked_by(&self, record: &Record) -> bool {
        planted!(LocksReplaceDecisions if !record.is_locked() => return false);
        match self.step() {
            None => record.is_locked(),
            Some(step @ Step::Lock { .. }) => record.lock().is_some_and(|lock| !step.concerns(lock)),
            Some(Step::Commit { .. } | Step::Release { .. }) => false,
        }
    }
}
