//! Compare-and-set (CAS): one Paxos ballot reads a register, checks the condition, and writes the next state.
//!
//! ```text
//! client ──"b, if it is a"──▶ coordinator ──promise ballot 7?──▶ replicas
//!                             coordinator ◀──promised; "a"────── a majority      the condition holds
//!                             coordinator ──accept "b" at 7?───▶ replicas
//! client ◀────committed────── coordinator ◀──accepted─────────── a majority      "b" is chosen
//! ```
//!
//! The [proposer](super::proposer) runs both phases. Between them, [`Record::next_state`] decides the write. Two writes
//! cannot both replace "a": the majority that promises the higher ballot overlaps any that accepts the lower one. So
//! either the higher ballot sees the other write, or the lower one is never chosen, and starts again.
//!
//! If the condition fails, the ballot proposes the unchanged state. The response shows that state, so it must be chosen
//! too. A retry finds the *mark* that its first attempt has left in the state, and changes nothing.

use starling_core::causality::{Decision, Dot, Record, Refusal};
use starling_core::consensus::Ballot;
use starling_core::wire::client::{Answer, Code, Outcome, Problem, Written};

use super::proposer::{RegisterProposer, Step};
use super::stage::{Job, Next, StageResult, refusal};
use super::steps;
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::{ChosenState, Event};
use crate::replication::request::{Failure, not_applied};
use crate::replication::retries::check_operation_is_remembered;

#[derive(Debug)]
pub(super) struct Cas {
    pub(super) proposer: RegisterProposer,
}

impl Cas {
    /// Starts a ballot that is higher than `seen`.
    pub(super) fn propose(
        job: &Job,
        seen: Option<Ballot>,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Cas, Failure> {
        // A full disk accepts promises, because a delete needs them, and each one logs the whole record.
        if let Some(refusal) = env.disk_refusal().filter(|_| job.proposal.has_value()) {
            let message = format!("{} is refusing writes: {refusal}", env.node.peers.name(env.node.id));
            return Err(not_applied(Problem::new(Code::Unavailable, message)));
        }
        let write = &job.attempt.write;
        let proposer =
            RegisterProposer::start(job.attempt.request, &write.key, job.proposal.clone(), seen, env);
        Ok(Cas { proposer: proposer.with_level(write.w) })
    }

    pub(super) fn handle(&mut self, event: Event, job: &Job, env: &mut ReplicationEnv<'_>) -> StageResult {
        // While the write waited, tombstone GC may have removed the decision on another attempt.
        if self.proposer.is_preparing() {
            check_operation_is_remembered(&job.attempt.write, env)
                .map_err(|(outcome, problem)| (self.outcome_unless(outcome), problem))?;
        }
        match self.proposer.on_event(event, env) {
            Step::Pending => Ok(Next::Wait),
            Step::Failed(problem) => Err(self.failure(problem)),
            Step::Chosen(record, decision) => {
                env.observe_lock(&job.attempt.write.key, &record);
                self.answer(ChosenState { record, after: self.proposer.phase_began() }, decision, job, env)
            }
        }
    }

    fn answer(
        &self,
        state: ChosenState,
        decision: Option<Decision>,
        job: &Job,
        env: &ReplicationEnv<'_>,
    ) -> StageResult {
        let is_repetition = job.proposal.is_repetition();
        match decision {
            Some(Decision::Locked) => Ok(steps::blocked(job)),
            Some(decision @ (Decision::Done(_) | Decision::Refused))
                if let Some(step) = job.proposal.step() =>
            {
                steps::answer(step, decision, state, job, env)
            }
            Some(Decision::Done(dot)) => {
                let written = self.committed(&state.record, dot, job, env);
                Ok(Next::Answer(Box::new(Answer::Written(written)), Some(state)))
            }
            // The replicas have recorded the refusal of a repetition, so it holds for all attempts. The exception is a
            // plain write, which a replica that has missed the register might still store.
            Some(Decision::Refused) | None => {
                job.unchanged(state, is_repetition && job.attempt.write.mutation.is_conditional(), env)
            }
            Some(Decision::ReusedKey) => Err(self.failure(Refusal::ReusedKey.into())),
            Some(Decision::TooEarly) => Err(self.failure(Refusal::TooEarly.into())),
            Some(Decision::Forgotten) if is_repetition || self.proposer.may_be_done() => {
                Err((Outcome::Unknown, Refusal::Forgotten.into()))
            }
            Some(Decision::Forgotten) => refusal(
                Code::OperationExpired,
                "retries cannot be deduplicated, because the key has changed too many times since the operation \
                 started; start a new operation",
            ),
        }
    }

    fn committed(&self, record: &Record, dot: Dot, job: &Job, env: &ReplicationEnv<'_>) -> Written {
        let write = &job.attempt.write;
        // If an earlier attempt succeeded, the register may by now hold a newer value. With that value's context, the
        // client could overwrite it without having read it.
        let is_newest = matches!(record.siblings(), [only] if only.dot == dot);
        planted!(ContextOfLaterStates => let is_newest = true);
        let context = is_newest.then(|| env.secret.sign(record.context(), &write.key));
        let is_repeatable =
            write.mutation.as_replace().is_some_and(|replace| replace.expected.is_repeatable());
        Written {
            outcome: Outcome::Committed,
            context: context.or_else(|| write.mutation.context().cloned()),
            dot: Some(dot),
            siblings: record.values().len().max(1) as u32,
            acks: self.proposer.accepted_by().to_vec(),
            hinted: Vec::new(),
            problem: None,
            found: is_repeatable.then(|| job.shown(record, env)),
        }
    }

    /// A state with the write may be chosen later, if any ballot has proposed one.
    fn outcome_unless(&self, otherwise: Outcome) -> Outcome {
        if self.proposer.may_be_done() { Outcome::Unknown } else { otherwise }
    }

    pub(super) fn failure(&self, problem: Problem) -> Failure {
        (self.outcome_unless(Outcome::NotApplied), problem)
    }
}
