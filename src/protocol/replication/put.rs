//! A quorum put or delete.
//!
//! A client may contact any node, which forwards the write to a reachable replica of the key. That replica is the
//! *coordinator*. It gives the write a dot and applies it locally, replacing the values that the client's context covers.
//! It then [replicates](super::replicate) the record, and responds once W of the N replicas have it on disk.
//!
//! ```text
//! (Reading) ─────────▶ Applying ─────────▶ Replicating ─────▶ committed
//!   a majority           to the local        until W replicas
//!                        replica             have the record
//! ```
//!
//! Most puts read nothing. A coordinator reads first if its record is behind the client's context, or
//! [may be behind](super::writes::kinds) after an outage. So do retries, which therefore need a majority whatever W is.
//!
//! Once a partition is detected, [`check`] refuses a write that cannot reach W replicas, as *not applied*. Until then,
//! the write is applied locally and ends as *unknown*. With a low W or a sloppy quorum, both sides may accept a write to
//! the same key. Neither context covers the other write, so the merge keeps both values when the partition heals.
//!
//! A *register* is a key that has had a conditional write, and uses Paxos; other writes are *plain*. Skip registers, and
//! the *partial sums* of counters, on a first reading.

use starling_core::causality::{Applied, Dot, Refusal};
use starling_core::time::Moment;
use starling_core::wire::client::Level;

use super::answer::state_of_key;
use super::env::{Origin, ReplicationEnv};
use super::operation::{Event, Operation, Progress, Successor};
use super::replicate::Replicate;
use super::request::{Attempt, Failure};
use super::wait::Wait;
use super::writes::apply::{self, Base};
use super::writes::catch_up::CatchUp;
use super::writes::check::check;

#[derive(Debug)]
pub(super) struct Put {
    attempt: Attempt,
    state: State,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "every put uses the largest variant")]
pub(super) enum State {
    Reading(Box<CatchUp>),
    Applying(Dot),
    Replicating(Replicate),
}

impl Put {
    /// Starts a write. If it is refused up front, responds immediately and returns `None`.
    pub(super) fn start(attempt: Attempt, env: &mut ReplicationEnv<'_>) -> Option<Put> {
        let state = check(&attempt, env).and_then(|context| {
            match CatchUp::first(&attempt, &context, Level::Majority, env)? {
                None => apply_locally(&attempt, context.into(), env),
                Some(read) => Ok(State::Reading(read)),
            }
        });
        let state = state.map_err(|failure| attempt.fail(failure, env)).ok()?;
        Some(Put { attempt, state })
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
                    self.state = apply_locally(attempt, read.base, env)?;
                }
                Ok(Progress::Pending)
            }
            (&mut State::Applying(dot), Event::Applied(applied)) => self.on_applied(applied, dot, env),
            (State::Applying(_), event) => apply::wait(&event, attempt, env),
            (State::Replicating(replicate), event) => Ok(replicate.handle(event, attempt, env)),
        }
    }

    fn on_applied(
        &mut self,
        applied: Applied,
        dot: Dot,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Progress, Failure> {
        let attempt = &self.attempt;
        self.state = match apply::result(applied, dot) {
            Ok(written) => State::Replicating(Replicate::start(attempt, written, state_of_key, env)),
            // The client's context covers writes that the local replica is missing.
            Err(Refusal::Behind | Refusal::Collected) => {
                match CatchUp::if_possible(attempt, Level::Majority, env) {
                    Ok(read) => State::Reading(read),
                    Err(skipped) => apply_locally(attempt, skipped.base, env)?,
                }
            }
            Err(Refusal::Register) => {
                return Ok(Progress::Replaced(Successor::RegisterWrite(Box::new(attempt.clone()))));
            }
            Err(refusal) => return Err(apply::refused(refusal, &env.node)),
        };
        Ok(Progress::Pending)
    }
}

/// Issues the write's dot, and submits the write to the local disk, which replies with [`Event::Applied`].
fn apply_locally(attempt: &Attempt, base: Base, env: &mut ReplicationEnv<'_>) -> Result<State, Failure> {
    apply::submit(attempt.request, &attempt.write, base, apply::plain, env).map(State::Applying)
}

impl Operation for Put {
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

impl State {
    pub(super) fn due(&self) -> Moment {
        match self {
            State::Reading(catch_up) => catch_up.read.due(),
            State::Applying(_) => Moment::NEVER,
            State::Replicating(replicate) => replicate.round.due(),
        }
    }

    pub(super) fn wait(&self) -> Wait {
        match self {
            State::Reading(catch_up) => catch_up.read.wait(),
            State::Applying(_) => Wait::LocalDisk,
            State::Replicating(replicate) => replicate.round.wait(),
        }
    }
}

#[cfg(test)]
mod tests;
