//! Parts of the answer to a write.
//!
//! The problem says *why* the write is not committed, never whether it was applied: that is the outcome, and
//! other attempts of the same write may have another one.

use super::{Put, State};
use crate::protocol::causality::{Dot, Record, Refusal};
use crate::protocol::local_node::LocalNode;
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::replication::coordinator::Progress;
use crate::protocol::replication::env::ReplicationEnv;
use crate::protocol::wire::client::{Answer, Code, Outcome, Problem, Written};

impl Put {
    /// Answers the write, which may go on to send hints.
    pub(super) fn answer(
        &mut self,
        outcome: Outcome,
        problem: Option<Problem>,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        let mut written = without_copies(outcome, problem);
        if let State::Replicating { record, dot, quorum, .. } = &self.state {
            let record = record.shown_at(env.node.node_time());
            let others = count_other_values(&record, *dot);
            written.dot = Some(*dot);
            // Equal values count once, as in the answer to a get: a client must not be told of a conflict
            // where a get shows a single value.
            written.siblings =
                others.map_or_else(|| record.values().len().max(1), |others| others + 1) as u32;
            written.acks = quorum.accepted().to_vec();
            written.hinted = self.fallbacks.holding();
            // The record's context also covers values that this client has not read. With that context the
            // client's next write would erase them, so the client gets it only if there is no other value.
            // Whoever adds does not learn the sum.
            let is_only_value = others == Some(0) && self.write.adds.is_none();
            #[cfg(test)]
            let is_only_value = is_only_value || planted::is(Planted::ContextOfSiblings);
            written.context = if is_only_value {
                Some(env.keyring.seal(record.context(), &self.write.key))
            } else {
                self.write.context.clone()
            };
        }
        env.answer(self.origin, Answer::Written(written));
        self.is_answered = true;
        self.progress()
    }
}

/// The answer to a write that is not committed.
pub(in crate::protocol::replication) fn uncommitted(outcome: Outcome, problem: Problem) -> Written {
    without_copies(outcome, Some(problem))
}

/// An answer that names no copy of the write.
fn without_copies(outcome: Outcome, problem: Option<Problem>) -> Written {
    let (acks, hinted) = Default::default();
    Written { outcome, context: None, dot: None, siblings: 0, acks, hinted, problem, found: None }
}

/// Why the own disk refused a write.
pub(super) fn problem_of(refusal: Refusal, node: &LocalNode<'_>) -> Problem {
    let code = match refusal {
        Refusal::TooManySiblings(_) => Code::TooManySiblings,
        Refusal::RecordTooLarge(_) => Code::RecordTooLarge,
        Refusal::ContextTooLong(_) => Code::ContextTooLong,
        Refusal::DiskFull { .. } | Refusal::OutOfInodes(_) => {
            let message = format!("{} takes no writes: {refusal}", node.peers.name(node.id));
            return Problem::new(Code::DiskFull, message);
        }
        Refusal::Overloaded => Code::Overloaded,
        Refusal::Amnesia | Refusal::Behind | Refusal::Reaped => Code::NotReady,
        Refusal::Lost => Code::RecordLost,
        Refusal::Register
        | Refusal::NotANumber
        | Refusal::ExpiringNumber
        | Refusal::CounterOverflow
        | Refusal::UnseenCounter => Code::BadRequest,
    };
    Problem::new(code, refusal.to_string())
}

/// The number of values that a get of the record shows beside the value written with `dot`. Equal values
/// count once, and tombstones do not count. `None` if the write is superseded already.
fn count_other_values(record: &Record, dot: Dot) -> Option<usize> {
    let own = record.siblings().iter().find(|sibling| sibling.dot == dot)?;
    if record.siblings().len() == 1 {
        return Some(0);
    }
    Some(record.values().iter().filter(|value| own.value.as_ref() != Some(*value)).count())
}
