//! Starts a put, delete, increment or map edit, once the [holds](super::transactions::holds) on its key have ended.

use starling_core::time::Moment;
use starling_core::wire::client::{Code, KeyRequest, Mutation, Problem};

use super::counters::Increment;
use super::env::{Origin, ReplicationEnv};
use super::maps::MapPut;
use super::operation::{Event, Operation, Progress, Successor, boxed};
use super::put::Put;
use super::request::{Attempt, not_applied};
use super::routing::dispatch::{Dispatch, dispatch};
use super::transactions::holds::Awaited;
use super::wait::Wait;

/// Returns `None` if the write has been refused up front.
pub(super) fn start(attempt: Attempt, env: &mut ReplicationEnv<'_>) -> Option<Box<dyn Operation>> {
    let mut holds = Awaited::default();
    match holds.check(&attempt.write, &mut env.writes.holds, env.node.now.monotonic) {
        Some(check_at) => boxed(Some(HeldWrite { attempt, holds, check_at })),
        None => start_now(attempt, env),
    }
}

fn start_now(attempt: Attempt, env: &mut ReplicationEnv<'_>) -> Option<Box<dyn Operation>> {
    match attempt.write.mutation {
        Mutation::Increment { by } => boxed(Increment::start(attempt, by, env)),
        Mutation::Map(_) => boxed(MapPut::start(attempt, env)),
        _ => boxed(Put::start(attempt, env)),
    }
}

#[derive(Debug)]
struct HeldWrite {
    attempt: Attempt,
    holds: Awaited,
    check_at: Moment,
}

impl HeldWrite {
    fn on_deadline(&mut self, env: &mut ReplicationEnv<'_>) -> Result<Progress, Problem> {
        let attempt = &self.attempt;
        attempt.check_deadline("waiting for a consistent read of the key", env)?;
        if let Some(at) = self.holds.check(&attempt.write, &mut env.writes.holds, env.node.now.monotonic) {
            self.check_at = at;
            return Ok(Progress::Pending);
        }
        match dispatch(&KeyRequest::Write(attempt.write.clone()), attempt.origin, env) {
            Dispatch::Coordinate => {
                let started = start_now(attempt.clone(), env);
                Ok(started.map_or(Progress::Done, |write| Progress::Replaced(Successor::Started(write))))
            }
            _ => Err(Problem::new(
                Code::NotReady,
                "the node can no longer coordinate the write; try another replica",
            )),
        }
    }
}

impl Operation for HeldWrite {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        let Event::Deadline = event else { return Progress::Pending };
        Progress::of_write(self.on_deadline(env).map_err(not_applied), &self.attempt, env)
    }

    fn due(&self) -> Moment {
        self.check_at.min(self.attempt.deadline)
    }

    fn wait(&self) -> Option<(Origin, Wait)> {
        Some((self.attempt.origin, Wait::Contention))
    }
}
