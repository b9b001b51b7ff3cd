//! The result of a write across all of its attempts.

use starling_core::causality::Dot;
use starling_core::id::NodeId;
use starling_core::wire::client::{Outcome, Problem, Reason, Written};

use crate::error::{UnknownOutcome, WriteError};
use crate::operation::outcome::{Failure, OperationOutcome, Success};

pub(crate) type WriteResult<T = Written> = Result<Success<T>, Box<FailedWrite>>;

/// A write in which no attempt succeeded.
pub(crate) struct FailedWrite {
    pub(crate) failure: Failure,
    pub(super) reported: ReportedCopies,
    /// If the write's condition failed, the response that carries the key's current state.
    pub(crate) found: Option<Written>,
}

impl FailedWrite {
    /// A write that failed before its first attempt.
    pub(crate) fn unsent(problem: Problem) -> Box<FailedWrite> {
        Box::new(FailedWrite {
            failure: Failure::unsent(problem),
            reported: ReportedCopies::default(),
            found: None,
        })
    }

    /// The error, if no attempt can take effect. Only then may the write start over.
    pub(crate) fn refusal(&self) -> Option<&Problem> {
        (self.failure.outcome == OperationOutcome::NotApplied).then_some(&self.failure.problem)
    }

    /// Whether a plain write was refused because its key is a register.
    pub(crate) fn has_met_a_register(&self) -> bool {
        self.found.is_some() || self.refusal().is_some_and(|problem| problem.is(&Reason::KeyIsARegister))
    }

    /// Drops a node's advice to lower the consistency level, because `what` needs a majority at any level.
    pub(super) fn needing_majority(mut self: Box<Self>, what: &str) -> Box<FailedWrite> {
        let Failure { problem, unknown_because, .. } = &mut self.failure;
        for problem in unknown_because.iter_mut().chain([problem]) {
            *problem = problem.clone().needing_majority(what);
        }
        self
    }

    pub(crate) fn into_error(self) -> WriteError {
        let FailedWrite { failure: Failure { outcome, problem, attempts, .. }, reported, .. } = self;
        if outcome == OperationOutcome::NotApplied {
            return WriteError::NotApplied { problem };
        }
        WriteError::Unknown(Box::new(UnknownOutcome {
            problem,
            dot: reported.dot,
            acks: reported.acks,
            attempts,
        }))
    }

    /// The failure as a protocol response.
    pub(crate) fn into_response(self) -> Written {
        let outcome = if self.refusal().is_some() { Outcome::NotApplied } else { Outcome::Unknown };
        let ReportedCopies { dot, acks, hinted } = self.reported;
        let problem = Some(self.failure.unknown_because.unwrap_or(self.failure.problem));
        Written { outcome, context: None, dot, siblings: 0, acks, hinted, problem, found: None }
    }
}

impl From<WriteError> for Box<FailedWrite> {
    fn from(error: WriteError) -> Box<FailedWrite> {
        let mut failed = FailedWrite::unsent(error.problem().clone());
        if let WriteError::Unknown(unknown) = error {
            (failed.failure.outcome, failed.failure.attempts) = (OperationOutcome::Unknown, unknown.attempts);
        }
        failed
    }
}

/// The response that committed a conditional write, or that refused it for good.
pub(crate) fn final_response(result: WriteResult) -> Result<Written, WriteError> {
    result
        .map(|success| success.value)
        .or_else(|mut failed| failed.found.take().ok_or_else(|| failed.into_error()))
}

/// The nodes that store the write, according to the coordinators' responses. Only responses with an unknown
/// outcome are collected here, because an attempt that was not applied stores nothing.
#[derive(Default)]
pub(super) struct ReportedCopies {
    dot: Option<Dot>,
    acks: Vec<NodeId>,
    hinted: Vec<NodeId>,
}

impl ReportedCopies {
    pub(super) fn add(&mut self, written: Written) {
        self.dot = self.dot.or(written.dot);
        for (all, new) in [(&mut self.acks, written.acks), (&mut self.hinted, written.hinted)] {
            all.extend(new);
            all.sort();
            all.dedup();
        }
    }
}
