//! The responses that end a write's attempts.

use starling_core::causality::Refusal;
use starling_core::wire::client::{Answer, Code, Mutation, Outcome, Problem, ReadAnswer, Write, Written};
use starling_core::wire::transaction::Stepped;

/// The result of one kind of write.
pub(crate) trait Response: Sized {
    /// Returns the answer instead, unless it is this result.
    fn of(answer: Answer, write: &Write) -> Result<Self, Box<Answer>>;
}

impl Response for Written {
    fn of(answer: Answer, write: &Write) -> Result<Written, Box<Answer>> {
        match answer {
            Answer::Written(written)
                if written.outcome == Outcome::Committed && is_whole(&written, write) =>
            {
                Ok(written)
            }
            Answer::ConditionFailed { found, is_final: true } if has_revision(&found, write) => {
                Ok(failed_condition(found, write))
            }
            answer => Err(Box::new(answer)),
        }
    }
}

/// The result of a [fetch](Mutation::Fetch).
impl Response for ReadAnswer {
    fn of(answer: Answer, write: &Write) -> Result<ReadAnswer, Box<Answer>> {
        match answer {
            Answer::Read(found) if has_revision(&found, write) => Ok(found),
            answer => Err(Box::new(answer)),
        }
    }
}

impl Response for Stepped {
    fn of(answer: Answer, _: &Write) -> Result<Stepped, Box<Answer>> {
        if let Answer::Stepped(stepped) = answer { Ok(stepped) } else { Err(Box::new(answer)) }
    }
}

fn is_whole(written: &Written, write: &Write) -> bool {
    (written.dot.is_some() || !write.mutation.is_conditional())
        && written.found.as_ref().is_none_or(|found| has_revision(found, write))
}

/// Whether the state has a revision, if the write needs one.
pub(super) fn has_revision(found: &ReadAnswer, write: &Write) -> bool {
    found.revision.is_some() || !write.mutation.is_atomic()
}

/// The result of a write whose precondition does not hold for the state `found`.
pub(super) fn failed_condition(found: Box<ReadAnswer>, write: &Write) -> Written {
    let problem = match write.mutation {
        Mutation::Put { context: Some(_), .. } | Mutation::Delete { context: Some(_) } => Problem::new(
            Code::OperationExpired,
            "another client has changed the key since it was read; read it again",
        ),
        Mutation::Put { .. } | Mutation::Delete { .. } => Problem::from(Refusal::Register),
        _ => Problem::new(Code::BadRequest, "the condition does not hold"),
    };
    let (acks, hinted, problem, found) = (Vec::new(), Vec::new(), Some(problem), Some(found));
    Written {
        outcome: Outcome::NotApplied,
        context: None,
        dot: None,
        siblings: 0,
        acks,
        hinted,
        problem,
        found,
    }
}
