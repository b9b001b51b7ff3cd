//! Takes a write to a register through its stages.
//!
//! ```text
//! Queued ─────────▶ Checking ─────────▶ Proposing ─────────▶ committed or refused
//!   turns.rs          precheck.rs         cas.rs
//! ```
//!
//! The first two stages may skip ahead, or refuse the write. Any stage may find a transaction's lock. The write is then
//! *parked*, and checks again now and then.
//!
//! The write is a compare-and-set, a step of an atomic update or a transaction, or a plain write whose key has turned out
//! to be a register.

use starling_core::causality::{Refusal, Step};
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, KeyRequest, Level, Problem, Replace};
use starling_core::wire::transaction::Stepped;

use super::cas::Cas;
use super::precheck::Precheck;
use super::rereads::{LockPolls, Rereads};
use super::reservation::Reservation;
use super::stage::{Job, Next, StageResult};
use super::turns::on_turn;
use crate::replication::answer::uncommitted;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::{ChosenState, Event, Operation, Progress};
use crate::replication::quorum::Quorum;
use crate::replication::request::{Attempt, Failure, not_applied};
use crate::replication::routing::forward::Forward;
use crate::replication::time;
use crate::replication::transactions::holds::Awaited;
use crate::replication::wait::Wait;
use crate::replication::writes::check::check;

#[derive(Debug)]
pub(crate) struct RegisterWrite {
    job: Job,
    stage: Stage,
    rereads: Rereads,
    polls: LockPolls,
    holds: Awaited,
    /// The final state, to pass to the next queued write to the key.
    left: Option<ChosenState>,
}

#[derive(Debug)]
enum Stage {
    Queued,
    /// Waiting until this time to read a locked key again.
    Parked(Moment),
    /// Waiting until this time to check whether the holds of consistent reads have ended.
    Held(Moment),
    Checking(Precheck),
    Proposing(Box<Cas>),
}

impl RegisterWrite {
    /// Starts the write, or queues it. If it is refused up front, responds immediately and returns `None`.
    pub(crate) fn start(
        attempt: Attempt,
        is_its_turn: bool,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<RegisterWrite> {
        let Some(proposal) = Job::proposal_of(&attempt, env) else {
            attempt.fail(not_applied(Refusal::Register.into()), env);
            return None;
        };
        if let Err((outcome, problem)) = check(&attempt, env) {
            env.answer(attempt.origin, Answer::Written(uncommitted(outcome, problem)));
            return None;
        }
        let rereads = Rereads::new(env.node.now.monotonic, attempt.deadline);
        let mut write = RegisterWrite {
            job: Job { attempt, proposal },
            stage: Stage::Queued,
            rereads,
            polls: LockPolls::default(),
            holds: Awaited::default(),
            left: None,
        };
        let is_done = is_its_turn && matches!(write.advance(Ok(Next::Check), env), Progress::Done);
        (!is_done).then_some(write)
    }

    fn on_event(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> StageResult {
        let attempt = &self.job.attempt;
        time::check_estimate(&attempt.write, attempt.arrived, &env.node)
            .map_err(|problem| self.failure(problem))?;
        match event {
            Event::Deadline => {
                attempt.check_deadline(self.activity(), env).map_err(|problem| self.failure(problem))?
            }
            Event::RingChanged { fresh } => {
                attempt.check_is_replica(env).map_err(|problem| self.failure(problem))?;
                self.job.attempt.request = fresh;
            }
            Event::Restarted { fresh } => self.job.attempt.request = fresh,
            _ => {}
        }
        match (&mut self.stage, event) {
            (Stage::Queued, Event::Turn { state }) => on_turn(state, &self.job, env),
            (Stage::Parked(_) | Stage::Held(_), Event::Claimed) => {
                self.stage = Stage::Queued;
                Ok(Next::Wait)
            }
            (Stage::Parked(until), Event::Deadline) if env.node.now.monotonic >= *until => {
                let mut precheck = Precheck::new(self.rereads, env.node.now.monotonic);
                let result = precheck.read(&self.job, env);
                self.stage = Stage::Checking(precheck);
                result
            }
            (Stage::Held(until), Event::Deadline) => {
                let next =
                    self.holds.check(&self.job.attempt.write, &mut env.writes.holds, env.node.now.monotonic);
                Ok(next.map_or(Next::Check, |at| {
                    *until = at;
                    Next::Wait
                }))
            }
            (Stage::Queued | Stage::Parked(_) | Stage::Held(_), _) => Ok(Next::Wait),
            (Stage::Checking(precheck), event) => precheck.handle(event, &self.job, env),
            (Stage::Proposing(cas), Event::RingChanged { fresh }) => {
                cas.proposer.on_ring_change(fresh, env);
                Ok(Next::Wait)
            }
            (Stage::Proposing(cas), event) => cas.handle(event, &self.job, env),
        }
    }

    fn advance(&mut self, result: StageResult, env: &mut ReplicationEnv<'_>) -> Progress {
        let (job, attempt) = (&self.job, &self.job.attempt);
        let result = match result {
            Ok(Next::Wait) => return Progress::Pending,
            Ok(Next::Check) => {
                let mut precheck = Precheck::new(self.rereads, env.node.now.monotonic);
                let result = precheck.begin(job, env);
                self.stage = Stage::Checking(precheck);
                result
            }
            Ok(Next::Propose(_)) if env.writes.holds.refuse(&attempt.write, env.node.now.monotonic) => {
                return self.respond(Answer::Stepped(Stepped::Refused), None, env);
            }
            Ok(Next::Propose(seen)) => {
                if let Some(at) =
                    self.holds.check(&attempt.write, &mut env.writes.holds, env.node.now.monotonic)
                {
                    self.stage = Stage::Held(at);
                    return Progress::Restart;
                }
                Cas::propose(job, seen, env).map(|cas| {
                    self.stage = Stage::Proposing(Box::new(cas));
                    Next::Wait
                })
            }
            Ok(Next::Park) => {
                self.rereads = Rereads::new(env.node.now.monotonic, attempt.deadline);
                self.stage = Stage::Parked(self.polls.next(&attempt.write.key, env));
                // Late replies must not count for the next read or ballot.
                return Progress::Restart;
            }
            Ok(Next::Forward) => {
                let (write, time) =
                    (KeyRequest::Write(attempt.write.clone()), attempt.arrived..attempt.deadline);
                return Progress::replaced_by(Forward::start(
                    attempt.request,
                    attempt.origin,
                    write,
                    time,
                    env,
                ));
            }
            Ok(Next::Answer(answer, state)) => return self.respond(*answer, state, env),
            Err(failure) => return self.fail(failure, env),
        };
        self.advance(result, env)
    }

    /// After a failed condition, keeps the key's turn for the client, if it has asked for that.
    fn respond(
        &mut self,
        answer: Answer,
        state: Option<ChosenState>,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        let Attempt { origin, write, .. } = &self.job.attempt;
        let has_failed = matches!(answer, Answer::ConditionFailed { .. });
        match (&answer, write.mutation.as_step()) {
            (Answer::Stepped(Stepped::Committed { .. }), _) => env.writes.counts.commits += 1,
            (Answer::Stepped(Stepped::Refused), Some(Step::Lock { .. })) => env.writes.counts.conflicts += 1,
            _ => {}
        }
        env.answer(*origin, answer);
        self.left = state.filter(|state| state.record.is_register());
        match write.mutation.as_replace().filter(|replace| has_failed && !replace.reserve.is_zero()) {
            Some(replace) => {
                let until = env.node.now.monotonic + replace.reserve.min(Replace::RESERVATION_MAX);
                Progress::replaced_by(Some(Reservation {
                    refused: write.operation,
                    until,
                    state: self.left.take(),
                }))
            }
            None => Progress::Done,
        }
    }

    fn failure(&self, problem: Problem) -> Failure {
        match &self.stage {
            Stage::Proposing(cas) => cas.failure(problem),
            _ => not_applied(problem),
        }
    }

    fn fail(&self, (outcome, mut problem): Failure, env: &mut ReplicationEnv<'_>) -> Progress {
        let Attempt { origin, write, .. } = &self.job.attempt;
        let quorum = Quorum::of_writes(&env.node.slots.of_key(&write.key), Level::Majority);
        if problem.code == Code::Unavailable
            && quorum.unreachable_set(|replica| env.node.can_reach(replica)).is_some()
        {
            let reachable = env.describe_reachable(&quorum);
            problem = Problem::partitioned(&format!("conditional writes need a majority: {reachable}"));
        }
        env.answer(*origin, Answer::Written(uncommitted(outcome, problem)));
        Progress::Done
    }

    /// Completes the message "timed out ...".
    fn activity(&self) -> &'static str {
        match &self.stage {
            Stage::Queued => "waiting for earlier writes to the same key",
            Stage::Held(_) => "waiting for a consistent read of the key",
            Stage::Parked(_) => "waiting for a transaction that has locked the key",
            Stage::Checking(precheck) if precheck.wait() == Wait::LocalDisk => {
                "waiting for the coordinator's disk"
            }
            Stage::Checking(_) | Stage::Proposing(_) => {
                "waiting for a majority of the key's replicas to agree"
            }
        }
    }
}

impl Operation for RegisterWrite {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        let request = self.job.attempt.request;
        let result = self.on_event(event, env);
        match self.advance(result, env) {
            Progress::Pending if self.job.attempt.request != request => Progress::Renumbered,
            progress => progress,
        }
    }

    fn wait(&self) -> Option<(Origin, Wait)> {
        let wait = match &self.stage {
            Stage::Queued | Stage::Parked(_) | Stage::Held(_) => Wait::Contention,
            Stage::Checking(precheck) => precheck.wait(),
            Stage::Proposing(cas) => cas.proposer.wait(),
        };
        Some((self.job.attempt.origin, wait))
    }

    fn due(&self) -> Moment {
        self.job.attempt.deadline.min(match &self.stage {
            Stage::Queued => Moment::NEVER,
            Stage::Parked(until) | Stage::Held(until) => *until,
            Stage::Checking(precheck) => precheck.due(),
            Stage::Proposing(cas) => cas.proposer.due(),
        })
    }

    fn takes_turns(&self) -> bool {
        true
    }

    fn is_parked(&self) -> bool {
        matches!(self.stage, Stage::Parked(_) | Stage::Held(_))
    }

    fn passes_parked(&self) -> bool {
        self.job.proposal.step().is_some_and(|step| !step.waits()) && !self.holds.has_waited()
    }

    fn chosen_state(&mut self) -> Option<ChosenState> {
        self.left.take()
    }
}

#[cfg(test)]
mod tests;
