//! Numbers the faults of a run, so that they can be removed individually.
//!
//! A dedicated random number generator decides which faults occur and when. Removing one fault therefore
//! changes how the cluster behaves, but not which faults are injected later. Crashes at specific points
//! ([`FaultKind::CrashApplied`], [`FaultKind::CrashDurable`]) and lost disks ([`FaultKind::LostDisk`]) are
//! the exception: they are numbered like the other faults, but when they occur depends on what the nodes do.

use std::collections::BTreeSet;

use super::faults::FaultKind;

/// A fault that was injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InjectedFault {
    /// The fault's number in the run, starting at 1. A fault that was removed from the run keeps its number,
    /// so later faults are not renumbered.
    pub number: u32,
    pub kind: FaultKind,
}

/// Whether faults of this kind are individual, numbered events ("single" faults). The other kinds are
/// conditions that last for the whole safety phase.
#[must_use]
pub fn is_single(kind: FaultKind) -> bool {
    !kind.is_condition()
        || matches!(
            kind,
            FaultKind::CrashApplied
                | FaultKind::CrashDurable
                | FaultKind::LostDisk
                | FaultKind::RotLog
                | FaultKind::Backup
                | FaultKind::Zombie
                | FaultKind::Aim
                | FaultKind::Outage
        )
}

/// Numbers each fault and decides whether to inject it.
#[derive(Debug)]
pub(super) struct FaultFilter {
    only: Option<BTreeSet<u32>>,
    last: u32,
    pub(super) injected: Vec<InjectedFault>,
}

impl FaultFilter {
    /// Admits only the faults with these numbers, or all faults if `only` is `None`.
    pub(super) fn new(only: Option<BTreeSet<u32>>) -> FaultFilter {
        FaultFilter { only, last: 0, injected: Vec::new() }
    }

    /// Assigns the next number to a fault, and returns it if the fault should be injected.
    pub(super) fn admit(&mut self, kind: FaultKind) -> Option<u32> {
        self.last += 1;
        let number = self.last;
        let is_wanted = self.only.as_ref().is_none_or(|only| only.contains(&number));
        if is_wanted {
            self.injected.push(InjectedFault { number, kind });
        }
        is_wanted.then_some(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_fault_keeps_its_number() {
        let mut filter = FaultFilter::new(Some(BTreeSet::from([1, 3])));
        let came: Vec<_> = (0..4).map(|_| filter.admit(FaultKind::Crash)).collect();
        assert_eq!(came, [Some(1), None, Some(3), None]);
        assert_eq!(filter.injected[1], InjectedFault { number: 3, kind: FaultKind::Crash });
        let mut all = FaultFilter::new(None);
        assert_eq!((all.admit(FaultKind::Stop), all.admit(FaultKind::Stop)), (Some(1), Some(2)));
    }
}
