//! A write to a register as its stages see it, and the ways in which a stage can end.

use starling_core::causality::{Condition, ConditionalWrite, Guard, Proposal, ProposedStep, Record, Refusal};
use starling_core::consensus::Ballot;
use starling_core::wire::client::{Answer, Code, Mutation, Problem, ReadAnswer};

use crate::replication::answer::shown;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::ChosenState;
use crate::replication::request::{Attempt, Failure, not_applied};

#[derive(Debug)]
pub(super) struct Job {
    pub(super) attempt: Attempt,
    pub(super) proposal: Proposal,
}

/// The result of an event, unless the write has failed.
#[derive(Debug)]
pub(super) enum Next {
    /// The stage goes on.
    Wait,
    /// Start the [precheck](super::precheck).
    Check,
    /// Start a ballot that is higher than this one.
    Propose(Option<Ballot>),
    /// The write belongs in another replica's queue.
    Forward,
    /// Wait for a transaction to end.
    Park,
    /// Respond, and pass the key's state to the next queued write.
    Answer(Box<Answer>, Option<ChosenState>),
}

pub(super) type StageResult = Result<Next, Failure>;

impl Job {
    /// Returns `None` if registers refuse this kind of write.
    pub(super) fn proposal_of(attempt: &Attempt, env: &ReplicationEnv<'_>) -> Option<Proposal> {
        let write = &attempt.write;
        let guard = match &write.mutation {
            Mutation::Increment { .. } | Mutation::Map(_) => return None,
            Mutation::Fetch => return Some(Proposal::Fetch(write.operation)),
            Mutation::Step(step) => {
                let (operation, is_repetition, is_keyed) =
                    (write.operation, write.attempt > 1, write.is_keyed);
                let step = ProposedStep { step: (**step).clone(), operation, is_repetition, is_keyed };
                return Some(Proposal::Step(Box::new(step)));
            }
            Mutation::PutIf { condition, .. } | Mutation::DeleteIf { condition } => {
                Guard::Condition(condition.clone())
            }
            Mutation::Replace(replace) => Guard::Atomic(replace.expected),
            // The node is deleting an expired value that it found on its disk. That state may never have been chosen,
            // and its context also covers the value that it was meant to replace.
            Mutation::Delete { .. } if attempt.origin == Origin::Local => Guard::Condition(Condition::Absent),
            Mutation::Put { context, .. } | Mutation::Delete { context } => match context {
                Some(token) => Guard::Unchanged(token.open(&write.key, env.secret).ok()?),
                // A blind put would add a sibling to an existing value, which a register does not allow.
                None => Guard::Condition(Condition::Absent),
            },
        };
        Some(Proposal::Write(ConditionalWrite {
            guard,
            value: write.mutation.value().cloned(),
            expires: write.expires(),
            is_lease: matches!(write.mutation, Mutation::PutIf { is_lease: true, .. }),
            operation: write.operation,
            is_repetition: write.attempt > 1,
            is_keyed: write.is_keyed,
        }))
    }

    /// Responds with the key's state, which the write has not changed. `is_final` says that no other attempt can either.
    pub(super) fn unchanged(
        &self,
        state: ChosenState,
        is_final: bool,
        env: &ReplicationEnv<'_>,
    ) -> StageResult {
        let found = self.shown(&state.record, env);
        // With the state, an atomic update would go on to replace all fields with one value.
        if !found.fields.is_empty() {
            return Err(not_applied(Problem::from(Refusal::IsAMap)));
        }
        let answer = match self.proposal {
            Proposal::Fetch(_) => Answer::Read(*found),
            Proposal::Write(_) | Proposal::Step(_) => Answer::ConditionFailed { found, is_final },
        };
        Ok(Next::Answer(Box::new(answer), Some(state)))
    }

    /// The key's state, for a response.
    pub(super) fn shown(&self, record: &Record, env: &ReplicationEnv<'_>) -> Box<ReadAnswer> {
        let revision = self.is_atomic().then(|| record.revision_at(env.node.node_time()));
        Box::new(ReadAnswer { revision, ..shown(Some(record), &self.attempt.write.key, Vec::new(), env) })
    }

    /// Whether the request is part of an atomic update. Those accept a counter, and a key with concurrent values.
    pub(super) fn is_atomic(&self) -> bool {
        self.attempt.write.mutation.is_atomic()
    }
}

pub(super) fn refusal<T>(code: Code, message: &str) -> Result<T, Failure> {
    Err(not_applied(Problem::new(code, message)))
}
