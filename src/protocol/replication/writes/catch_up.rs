//! The quorum read before some writes. A retry must [announce itself](pins) and find its earlier attempts, and a
//! local replica that is behind the client's context must catch up. So must one that may not know [the key's kind](kinds).

use starling_core::causality::{Record, VersionVector};
use starling_core::id::{GcEpoch, RequestId};
use starling_core::wire::client::{Level, Outcome, Problem};
use starling_core::wire::peer::Repetition;

use super::apply::Base;
use super::kinds;
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::Event;
use crate::replication::quorum::QuorumStatus;
use crate::replication::reads::quorum_read::{MergedReplies, QuorumRead};
use crate::replication::request::{Attempt, Failure, not_applied};
use crate::replication::retries::pins;

#[derive(Debug)]
pub(crate) struct CatchUp {
    pub(crate) read: QuorumRead,
    /// The client's verified context.
    context: VersionVector,
}

/// The end of the read.
pub(crate) struct CaughtUp {
    pub(crate) base: Base,
    /// Why too few replicas could be read. A first attempt can usually do without them, because its consistency
    /// level requires only W replicas.
    pub(crate) skipped: Option<Problem>,
}

impl CatchUp {
    /// Starts the read with which a write begins, if it needs one.
    pub(crate) fn first(
        attempt: &Attempt,
        context: &VersionVector,
        level: Level,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Option<Box<CatchUp>>, Failure> {
        if attempt.write.why_it_reads().is_none() {
            let is_wanted = kinds::must_read(&attempt.write, env);
            return Ok(is_wanted.then(|| CatchUp::if_possible(attempt, level, env).ok()).flatten());
        }
        planted!(RetriesReadOneReplica => let level = Level::One);
        let repetition = Some(pins::repetition(&attempt.write, env));
        let read = QuorumRead::start_for(repetition, attempt.request, &attempt.write.key, level, env)
            .map_err(not_applied)?;
        Ok(Some(Box::new(CatchUp { read, context: context.clone() })))
    }

    /// Starts a read that the write can do without, or skips it.
    pub(crate) fn if_possible(
        attempt: &Attempt,
        level: Level,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Box<CatchUp>, Box<CaughtUp>> {
        let (key, token) = (&attempt.write.key, attempt.write.mutation.context());
        let context = token.and_then(|token| token.open(key, env.secret).ok()).unwrap_or_default();
        match QuorumRead::start(attempt.request, key, level, env) {
            Ok(read) => Ok(Box::new(CatchUp { read, context })),
            Err(cause) => Err(Box::new(skipped(context, cause))),
        }
    }

    /// Restarts the read under the request id `fresh`, after a ring change.
    pub(crate) fn restart(
        &mut self,
        fresh: RequestId,
        attempt: &mut Attempt,
        level: Level,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<(), Failure> {
        attempt.check_ring(env).map_err(not_applied)?;
        self.read = self.read.restart(fresh, level, env).map_err(not_applied)?;
        attempt.request = fresh;
        Ok(())
    }

    /// Handles any other event. Returns `None` while the read continues.
    pub(crate) fn handle(
        &mut self,
        event: Event,
        attempt: &Attempt,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Option<CaughtUp>, Failure> {
        let check_deadline = |env: &ReplicationEnv<'_>| {
            attempt
                .check_deadline("reading from the key's replicas before the write", env)
                .map_err(not_applied)
        };
        match event {
            Event::Deadline => check_deadline(env)?,
            // The write will wait for the local disk in any case.
            Event::AwaitsSync(_) => return Ok(None),
            _ => {}
        }
        let write = &attempt.write;
        match self.read.on_event(event, env) {
            QuorumStatus::Pending => Ok(None),
            QuorumStatus::Reached if self.read.has_found_rival() => {
                let retry = Some(Repetition::Certain(write.operation));
                self.read = QuorumRead::start_for(retry, attempt.request, &write.key, Level::Majority, env)
                    .map_err(not_applied)?;
                Ok(None)
            }
            QuorumStatus::Reached => {
                // If the client has timed out, do not start to write now.
                check_deadline(env)?;
                let MergedReplies { record, epoch, .. } = self.read.finish();
                let (context, record) = (std::mem::take(&mut self.context), Some(record.unwrap_or_default()));
                planted!(DeletesReadInEachAttempt if matches!(write.mutation, starling_core::wire::client::Mutation::Delete { .. }) =>
                    let context = record.iter().flat_map(|record| record.context().iter()).collect());
                Ok(Some(CaughtUp { base: Base { context, record, epoch }, skipped: None }))
            }
            // With an idempotency key, the client does not know all attempts.
            QuorumStatus::Impossible if write.is_keyed && self.read.has_too_many_pins() => {
                Err((Outcome::Unknown, self.read.problem(env)))
            }
            QuorumStatus::Impossible if write.why_it_reads().is_none() => {
                Ok(Some(skipped(std::mem::take(&mut self.context), self.read.problem(env))))
            }
            QuorumStatus::Impossible => Err(not_applied(self.read.problem(env))),
        }
    }
}

fn skipped(context: VersionVector, cause: Problem) -> CaughtUp {
    let base = Base { context, record: Some(Record::default()), epoch: GcEpoch::default() };
    CaughtUp { base, skipped: Some(cause) }
}
