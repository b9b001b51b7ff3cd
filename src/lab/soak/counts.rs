//! Counts a soak's operations by outcome.

use starling_check::history::{Ending, History, Operation, RegisterAction, RegisterResult};

/// Operations by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Counts {
    /// Writes that were committed.
    pub committed: u64,
    /// Writes of unknown outcome.
    pub unknown: u64,
    /// Writes that were not applied.
    pub not_applied: u64,
    /// Reads that succeeded.
    pub answered: u64,
    /// Reads that failed.
    pub unavailable: u64,
}

impl Counts {
    /// The total number of operations.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.committed + self.unknown + self.not_applied + self.answered + self.unavailable
    }

    /// Counts the commands of the Redis workload, if it ran.
    #[must_use]
    pub fn of_redis(history: &History) -> Option<Counts> {
        let mut counts = Counts::default();
        for operation in history.registers.iter().flat_map(|register| &register.operations) {
            *match operation.result {
                RegisterResult::Shown(_) => &mut counts.answered,
                _ if operation.action == RegisterAction::Read => &mut counts.unavailable,
                RegisterResult::Done(_) => &mut counts.committed,
                RegisterResult::Unknown => &mut counts.unknown,
                RegisterResult::NotApplied => &mut counts.not_applied,
            } += 1;
        }
        (!history.registers.is_empty()).then_some(counts)
    }

    /// Counts the operations of a history.
    #[must_use]
    pub fn of(operations: &[Operation]) -> Counts {
        Counts::default().plus(operations)
    }

    pub(super) fn plus(mut self, operations: &[Operation]) -> Counts {
        operations.iter().for_each(|operation| self.add(&operation.ending));
        self
    }

    fn add(&mut self, ending: &Ending) {
        *match ending {
            Ending::Committed(_) => &mut self.committed,
            Ending::Unknown => &mut self.unknown,
            Ending::NotApplied => &mut self.not_applied,
            Ending::Answered(_) => &mut self.answered,
            Ending::Unavailable => &mut self.unavailable,
            Ending::Open | Ending::Equal => return,
        } += 1;
    }
}
