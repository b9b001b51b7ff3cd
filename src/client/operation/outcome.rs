//! Derives an operation's outcome from the outcomes of its attempts.
//!
//! For example, one attempt times out and the next, through another node, is rejected. The first node may
//! still commit the write, so the overall outcome is unknown. An operation is *not applied* only if every
//! attempt was either explicitly rejected or never sent.

use std::time::Duration;

use smallvec::SmallVec;
use starling_core::id::NodeId;
use starling_core::wire::client::{Code, Problem};

use crate::error::{AdminError, AskError, ReadError};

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

/// The result of the attempt that succeeded.
#[derive(Debug)]
pub(crate) struct Success<T> {
    pub(crate) value: T,
    /// The node that responded.
    pub(crate) node: NodeId,
    /// The attempt's number, starting at 1.
    pub(crate) attempt: u32,
    /// The time from the start of the attempt to its response.
    pub(crate) latency: Duration,
}

/// The result of an operation in which no attempt succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) outcome: OperationOutcome,
    /// The error that ended the retries, or else that of the attempt that failed last, or else a timeout. As an
    /// exception, a connection error does not replace a node's report that too few replicas are available.
    pub(crate) problem: Problem,
    /// Why an attempt's outcome is unknown. `None` if every attempt's outcome is known.
    pub(crate) unknown_because: Option<Problem>,
    /// The number of attempts started.
    pub(crate) attempts: u32,
    /// The last node that refused an attempt because of its timestamp.
    pub(crate) time_refused_by: Option<NodeId>,
    /// The last node that could not deduplicate the operation, because it started too long ago.
    pub(crate) too_old_for: Option<NodeId>,
}

impl Failure {
    /// The failure of an operation that made no attempt.
    pub(crate) fn unsent(problem: Problem) -> Failure {
        Failure {
            outcome: OperationOutcome::NotApplied,
            problem,
            unknown_because: None,
            attempts: 0,
            time_refused_by: None,
            too_old_for: None,
        }
    }

    /// The failure for an operation that the [throttle](crate::cluster::throttle) rejected.
    pub(super) fn throttled() -> Failure {
        let text = "the cluster cannot keep up with this client; send fewer requests at once, or give them a \
             longer deadline";
        Failure::unsent(Problem::new(Code::Overloaded, text))
    }
}

impl From<Failure> for ReadError {
    fn from(failure: Failure) -> ReadError {
        ReadError::of(failure.problem)
    }
}

impl From<Failure> for AskError {
    fn from(failure: Failure) -> AskError {
        if crate::retry::is_retryable(failure.problem.code) {
            AskError::Unavailable(failure.problem)
        } else {
            AskError::Refused(failure.problem)
        }
    }
}

impl From<Failure> for AdminError {
    fn from(failure: Failure) -> AdminError {
        match failure.outcome {
            OperationOutcome::NotApplied => AdminError::NotDone(failure.problem),
            OperationOutcome::Unknown | OperationOutcome::Committed => AdminError::Unknown(failure.problem),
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
