//! The requests that a Paxos ballot can carry out on a register.

use super::{ConditionalWrite, Record};
use crate::causality::OperationId;
use crate::time::WallTime;

/// A request from which a proposer computes the [next state](Record::next_state).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposal {
    Write(ConditionalWrite),
    /// Changes nothing, and reads the state for an atomic update.
    Fetch(OperationId),
}

impl From<ConditionalWrite> for Proposal {
    fn from(write: ConditionalWrite) -> Proposal {
        Proposal::Write(write)
    }
}

impl Proposal {
    #[must_use]
    pub fn operation(&self) -> OperationId {
        match self {
            Proposal::Write(write) => write.operation,
            Proposal::Fetch(operation) => *operation,
        }
    }

    /// Whether another attempt of the operation may take effect.
    #[must_use]
    pub fn is_repetition(&self) -> bool {
        match self {
            Proposal::Write(write) => write.is_repetition,
            Proposal::Fetch(_) => false,
        }
    }

    /// Whether it brings a new value, which a full disk refuses.
    #[must_use]
    pub fn has_value(&self) -> bool {
        match self {
            Proposal::Write(write) => write.value.is_some(),
            Proposal::Fetch(_) => false,
        }
    }

    /// Whether that value expires.
    #[must_use]
    pub fn has_ttl(&self) -> bool {
        match self {
            Proposal::Write(write) => write.expires.is_some(),
            Proposal::Fetch(_) => false,
        }
    }

    /// Whether the decision, or the response, depends on which values have expired.
    #[must_use]
    pub fn depends_on_values(&self) -> bool {
        match self {
            Proposal::Write(write) => write.guard.depends_on_values(),
            Proposal::Fetch(_) => true,
        }
    }

    /// Whether the proposal's precondition holds for this record, at node time `now`.
    #[must_use]
    pub fn applies_to(&self, record: &Record, now: WallTime) -> bool {
        match self {
            Proposal::Write(write) => write.guard.holds(&record.shown_at(now)),
            Proposal::Fetch(_) => false,
        }
    }
}
