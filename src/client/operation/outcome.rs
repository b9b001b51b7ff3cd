//! Derives an operation's outcome from the outcomes of its attempts.
//!
//! For example, one attempt times out and the next, through another node, is rejected. The first node may
//! still commit the write, so the overall outcome is unknown. An operation is *not applied* only if every
//! attempt was either explicitly rejected or never sent.

use smallvec::SmallVec;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptOutcome {
    /// Started, with no response yet.
    Pending,
    /// The request never left this process, for example because no connection could be opened.
    NotSent,
    /// The node reported that nothing was changed and nothing will be.
    NotApplied,
    /// The node reported an unknown outcome, the connection broke, or the response had the wrong type.
    Unknown,
    /// The node reported that the write is durable on the requested number of nodes.
    Committed,
}

/// The outcome of an operation across all of its attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationOutcome {
    Committed,
    Unknown,
    NotApplied,
}

/// The outcomes of one operation's attempts, in the order they started. Attempts are numbered from 1.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attempts(SmallVec<[AttemptOutcome; 8]>);

impl Attempts {
    /// Registers the next attempt and returns its number.
    pub(crate) fn begin(&mut self) -> u32 {
        self.0.push(AttemptOutcome::Pending);
        self.count()
    }

    /// The number of attempts started.
    pub(crate) fn count(&self) -> u32 {
        self.0.len() as u32
    }

    /// The number of attempts that never left this process.
    pub(crate) fn unsent(&self) -> u32 {
        self.0.iter().filter(|outcome| **outcome == AttemptOutcome::NotSent).count() as u32
    }

    /// Whether any attempt is still awaiting a response.
    pub(crate) fn any_pending(&self) -> bool {
        self.0.contains(&AttemptOutcome::Pending)
    }

    /// The attempts still awaiting a response.
    pub(crate) fn pending(&self) -> Vec<u32> {
        self.all(|outcome| outcome == AttemptOutcome::Pending)
    }

    /// The attempts that may have taken effect, or may yet.
    pub(crate) fn in_doubt(&self) -> Vec<u32> {
        self.all(|outcome| !matches!(outcome, AttemptOutcome::NotSent | AttemptOutcome::NotApplied))
    }

    fn all(&self, is_wanted: impl Fn(AttemptOutcome) -> bool) -> Vec<u32> {
        (1..).zip(&self.0).filter(|(_, outcome)| is_wanted(**outcome)).map(|(number, _)| number).collect()
    }

    /// Whether any of `attempts` is still awaiting a response.
    pub(crate) fn any_pending_of(&self, attempts: &[u32]) -> bool {
        attempts.iter().any(|attempt| self.0.get(*attempt as usize - 1) == Some(&AttemptOutcome::Pending))
    }

    /// Records how an attempt ended. Only the first outcome of an attempt counts.
    pub(crate) fn record(&mut self, attempt: u32, outcome: AttemptOutcome) {
        let recorded = (attempt as usize).checked_sub(1).and_then(|index| self.0.get_mut(index));
        if let Some(pending @ AttemptOutcome::Pending) = recorded {
            *pending = outcome;
        }
    }

    /// The operation's outcome if no more responses arrive.
    pub(crate) fn outcome(&self) -> OperationOutcome {
        if self.0.contains(&AttemptOutcome::Committed) {
            return OperationOutcome::Committed;
        }
        starling_core::planted!(
            LastAttemptDecides if self.0.last() == Some(&AttemptOutcome::NotApplied) =>
                return OperationOutcome::NotApplied
        );
        let nothing_changed = |attempt: &AttemptOutcome| {
            matches!(attempt, AttemptOutcome::NotSent | AttemptOutcome::NotApplied)
        };
        if self.0.iter().all(nothing_changed) {
            OperationOutcome::NotApplied
        } else {
            OperationOutcome::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AttemptOutcome::{Committed, NotApplied, NotSent, Pending, Unknown};
    use super::*;

    fn outcome_of(attempt_outcomes: &[AttemptOutcome]) -> OperationOutcome {
        let mut attempts = Attempts::default();
        for outcome in attempt_outcomes {
            let number = attempts.begin();
            attempts.record(number, *outcome);
        }
        attempts.outcome()
    }

    /// Every store state that is consistent with these outcomes, where `true` means that the write is
    /// present.
    fn possible_states(attempt_outcomes: &[AttemptOutcome]) -> Vec<bool> {
        let states_after = |outcome: &AttemptOutcome| match outcome {
            Committed => vec![true],
            NotSent | NotApplied => vec![false],
            Pending | Unknown => vec![false, true],
        };
        attempt_outcomes.iter().map(states_after).fold(vec![false], |before, after| {
            before.iter().flat_map(|a| after.iter().map(move |b| *a || *b)).collect()
        })
    }

    #[test]
    fn outcome_is_correct_for_every_sequence_of_up_to_three_attempts() {
        let mut sequences: Vec<Vec<AttemptOutcome>> = vec![vec![]];
        for length in 0..3 {
            let longer: Vec<Vec<AttemptOutcome>> = sequences
                .iter()
                .filter(|sequence| sequence.len() == length)
                .flat_map(|sequence| {
                    [Pending, NotSent, NotApplied, Unknown, Committed]
                        .map(|outcome| [sequence.as_slice(), &[outcome]].concat())
                })
                .collect();
            sequences.extend(longer);
        }
        assert_eq!(sequences.len(), 1 + 5 + 25 + 125);
        for sequence in sequences {
            let states = possible_states(&sequence);
            let expected = match (states.contains(&true), states.contains(&false)) {
                (true, false) => OperationOutcome::Committed,
                (true, true) => OperationOutcome::Unknown,
                (false, _) => OperationOutcome::NotApplied,
            };
            assert_eq!(outcome_of(&sequence), expected, "{sequence:?}");
        }
    }

    #[test]
    fn only_the_first_outcome_of_an_attempt_counts() {
        let mut attempts = Attempts::default();
        let first = attempts.begin();
        attempts.record(first, Unknown);
        attempts.record(first, NotApplied);
        attempts.record(7, Committed);
        assert_eq!(attempts.outcome(), OperationOutcome::Unknown);
    }

    #[test]
    fn late_response_to_an_earlier_attempt_decides_the_outcome() {
        let mut attempts = Attempts::default();
        let (first, second) = (attempts.begin(), attempts.begin());
        attempts.record(second, NotApplied);
        assert_eq!(attempts.outcome(), OperationOutcome::Unknown);
        attempts.record(first, NotApplied);
        assert!(!attempts.any_pending());
        assert_eq!(attempts.outcome(), OperationOutcome::NotApplied);
    }
}
