//! Counter increments. A replica adds an increment to its actor's partial sum, and [replicates](super::replicate) the
//! record as a put does. It reads first only if it [may be behind](super::writes::kinds), and recognises retries
//! [from memory](super::state::increments).

use starling_core::causality::{Applied, Dot, PutKind, Record, Refusal};
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Level, Problem};

use super::answer::state_of_key;
use super::env::{Origin, ReplicationEnv};
use super::operation::{Event, Operation, Progress};
use super::put::State;
use super::replicate::Replicate;
use super::request::{Attempt, Failure, not_applied};
use super::state::increments::{Execution, Memory, forgotten};
use super::wait::Wait;
use super::writes::apply::{self, Base};
use super::writes::catch_up::CatchUp;
use super::writes::check::check;
use crate::disk_tracker::{DiskPurpose, Reply};
use crate::local_node::RecordAtEpoch;

#[derive(Debug)]
pub(super) struct Increment {
    attempt: Attempt,
    by: i64,
    state: State,
    /// Whether an earlier attempt was applied, so that the local disk only reads the record back.
    is_repetition: bool,
}

impl Increment {
    /// Starts adding `by`. If that is refused up front, responds immediately and returns `None`.
    pub(super) fn start(attempt: Attempt, by: i64, env: &mut ReplicationEnv<'_>) -> Option<Increment> {
        let started = check(&attempt, env).and_then(|context| {
            match CatchUp::first(&attempt, &context, Level::Majority, env)? {
                None => apply_once(&attempt, by, Base::default(), env),
                Some(read) => Ok((State::Reading(read), false)),
            }
        });
        let (state, is_repetition) = started.map_err(|failure| attempt.fail(failure, env)).ok()?;
        Some(Increment { attempt, by, state, is_repetition })
    }

    fn on_event(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Result<Progress, Failure> {
        let attempt = &mut self.attempt;
        match (&mut self.state, event) {
            (State::Reading(read), Event::RingChanged { fresh }) => {
                read.restart(fresh, attempt, Level::Majority, env)?;
                Ok(Progress::Renumbered)
            }
            (State::Reading(read), event) => {
                if let Some(read) = read.handle(event, attempt, env)? {
                    (self.state, self.is_repetition) = apply_once(attempt, self.by, read.base, env)?;
                }
                Ok(Progress::Pending)
            }
            (&mut State::Applying(dot), Event::Applied(applied)) => self.on_applied(applied, dot, env),
            (State::Applying(_), event) => apply::wait(&event, attempt, env),
            // If the local record has lost the sum, replicas would acknowledge it without the increment.
            (State::Replicating(replicate), Event::Fetched { from, reply })
                if from != env.node.id || deletes_sum(&reply, replicate) =>
            {
                Ok(on_replica_disagrees(reply, replicate, attempt, env))
            }
            (State::Replicating(replicate), event) => Ok(replicate.handle(event, attempt, env)),
        }
    }

    fn on_applied(
        &mut self,
        applied: Applied,
        issued: Dot,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Progress, Failure> {
        let (write, increments) = (&self.attempt.write, &mut env.writes.increments);
        let written = apply::result(applied, issued);
        if self.is_repetition {
            match (increments.find(write.operation, env.node.now.monotonic), &written) {
                (Memory::Executed(Execution { dot, is_made: true, .. }), Ok((record, _)))
                    if dot == issued && includes(record, dot) => {}
                (Memory::Nothing | Memory::Forgotten, _) => {
                    return Err(not_applied(Problem::new(
                        Code::NotReady,
                        "an earlier attempt was refused; try again",
                    )));
                }
                _ => return Err(forgotten()),
            }
        }
        let written = written.map_err(|refusal| {
            increments.remove(write.operation);
            apply::refused(refusal, &env.node)
        })?;
        increments.confirm(write.operation);
        self.state = State::Replicating(Replicate::start(&self.attempt, written, state_of_key, env));
        Ok(Progress::Pending)
    }
}

impl Operation for Increment {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        Progress::of_write(self.on_event(event, env), &self.attempt, env)
    }

    fn due(&self) -> Moment {
        self.state.due().min(self.attempt.deadline)
    }

    fn wait(&self) -> Option<(Origin, Wait)> {
        Some((self.attempt.origin, self.state.wait()))
    }
}

/// Submits the increment to the local disk, or reads the record back if an earlier attempt was applied. Returns the
/// next state, and whether it is such a repetition.
fn apply_once(
    Attempt { request, origin, write, .. }: &Attempt,
    by: i64,
    base: Base,
    env: &mut ReplicationEnv<'_>,
) -> Result<(State, bool), Failure> {
    let slot = env.node.slots.of_key(&write.key);
    let (slot, digest) = (slot.slot, slot.digest);
    let now = env.node.now.monotonic;
    match env.writes.increments.find(write.operation, now) {
        Memory::Executed(Execution { dot, digest: before, .. }) => {
            if before != digest || dot.actor != env.writes.dots.actor() {
                return Err(forgotten());
            }
            let epoch = env.node.slots.read_epoch(slot);
            let nothing = RecordAtEpoch { record: Record::default(), epoch };
            env.node.merge(DiskPurpose::Operation(*request), &write.key, nothing);
            Ok((State::Applying(dot), true))
        }
        Memory::PassedOn => Err(forgotten()),
        Memory::Forgotten if write.attempt > 1 => Err(forgotten()),
        // This may be a duplicate of a message that the node handled before it restarted.
        Memory::Forgotten
            if matches!(origin, Origin::Peer { .. })
                && env.writes.increments.may_be_older(write.operation, now, env.node.node_time()) =>
        {
            Err(forgotten())
        }
        Memory::Nothing | Memory::Forgotten => {
            let dot = apply::submit(*request, write, base, |_, _| PutKind::Increment(by), env)?;
            let execution = Execution { dot, digest, is_made: false };
            env.writes.increments.add(write.operation, Memory::Executed(execution), now);
            Ok((State::Applying(dot), false))
        }
    }
}

/// Handles a replica that sent its record instead of an acknowledgement. Either the key has become a
/// register on that replica, or this increment's partial sum has been deleted.
fn on_replica_disagrees(
    reply: Reply,
    replicate: &mut Replicate,
    attempt: &Attempt,
    env: &mut ReplicationEnv<'_>,
) -> Progress {
    let is_gone = deletes_sum(&reply, replicate);
    let Some(record) = reply.record else {
        return Progress::Pending;
    };
    let is_register = record.is_register();
    if replicate.is_answered || !(is_gone || is_register) {
        return Progress::Pending;
    }
    let theirs = RecordAtEpoch { record, epoch: reply.raised };
    replicate.yield_to(&theirs, attempt, env);
    // A read may have counted the increment before the deletion, so it must not move to a new sum.
    let message = "the counter was deleted or overwritten while the increment was in flight; read it to find out \
                       whether the increment counts";
    let problem = if is_register {
        Problem::from(Refusal::Register)
    } else {
        Problem::new(Code::OperationExpired, message)
    };
    replicate.give_up(problem, attempt, env)
}

/// Whether the reply shows that the partial sum of an unanswered increment has been deleted.
fn deletes_sum(reply: &Reply, replicate: &Replicate) -> bool {
    let sum = replicate.record.subtotal_of(replicate.dot.actor);
    !replicate.is_answered && reply.record.as_ref().zip(sum).is_some_and(|(record, sum)| record.is_dead(sum))
}

/// Whether the record still has the partial sum that this increment was added to. If that sum has been
/// deleted, there is no way to tell whether the increment came before or after the deletion.
fn includes(record: &Record, increment: Dot) -> bool {
    record.context().covers(increment)
        && record.subtotal_of(increment.actor).is_some_and(|first| first <= increment)
}
