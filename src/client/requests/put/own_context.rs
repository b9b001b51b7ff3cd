//! Writes whose context the client reads on the caller's behalf: deletes of a whole key, and map edits.
//!
//! All attempts then remove the same values. If each coordinator read the key instead, a late attempt could remove a
//! value that was written after the operation had taken effect.
//!
//! A counter refuses a first attempt if another node has begun counting since the read, and the client then reads again
//! (`delete_of_a_busy_counter`). A retry leaves the new partial sum instead (`retried_delete_of_a_counter`).

use std::sync::Arc;

use bytes::Bytes;
use starling_core::time::Moment;
use starling_core::wire::client::{Level, Mutation, Problem, Reason, Write, Written};

use super::{FailedWrite, Put, ReportedCopies, replicas};
use crate::operation::outcome::OperationOutcome;
use crate::operation::{Failure, Success};
use crate::options::WriteOptions;
use crate::requests::get::Get;
use crate::results::reading::Reading;

impl Put {
    /// Lets the coordinator of each attempt read what a delete removes.
    #[doc(hidden)]
    pub fn blind(self) -> Put {
        Put { deletes_key: false, ..self }
    }

    /// Lets a delete start from the caller's majority read of the key.
    pub(crate) fn after_read(mut self, reading: &Reading) -> Put {
        self.use_context(reading);
        self
    }

    /// Deletes what a majority read finds. Starts over only after a refusal, when no attempt can take effect.
    pub(super) async fn delete_key(mut self) -> Result<(Bytes, Success<Written>), FailedWrite> {
        let (until, replicas) = (self.cluster.now() + self.options.common.deadline, replicas(&self.cluster));
        if self.options.w.of(replicas) <= Level::Majority.of(replicas) {
            (self.options.w, self.options.sloppy) = (Level::Majority, Some(false));
        }
        let mut must_read = self.mutation.context().is_none();
        starling_core::planted!(DeletesReadInEachAttempt => must_read = false);
        loop {
            if must_read {
                self.read_context(until).await?;
            }
            let context = self.mutation.context().map(|token| token.without_marks());
            let mut failed = match self.clone().run_operations(&mut false).await {
                Ok((key, mut success)) => {
                    // Next to a concurrent value, the node echoes the request's context, which the caller has not sent.
                    success.value.context.take_if(|echo| Some(&*echo) == context.as_ref());
                    return Ok((key, success));
                }
                Err(failed) => failed,
            };
            let Failure { outcome, problem, unknown_because, .. } = &mut failed.failure;
            // A counter refuses the delete if a node has begun counting since the read, and each begins only once.
            must_read = problem.is(&Reason::KeyIsACounter);
            let is_register = failed.found.is_some();
            if *outcome != OperationOutcome::NotApplied || context.is_none() || !(must_read || is_register) {
                for problem in unknown_because.iter_mut().chain([problem]) {
                    *problem = self.explain(problem.clone());
                }
                return Err(failed);
            }
            // A register refuses a context that is out of date, but Paxos orders a delete without one.
            self.mutation = Mutation::Delete { context: None };
            self.options.common.deadline = until.since(self.cluster.now());
        }
    }

    /// Reads the write's context, and leaves the write the rest of the time `until` its deadline.
    pub(super) async fn read_context(&mut self, until: Moment) -> Result<(), FailedWrite> {
        let WriteOptions { w, sloppy, common } = self.options;
        let r = match sloppy {
            _ if self.deletes_key => Level::Majority,
            // The read must not need more replicas than the write.
            Some(true) => Level::One,
            _ => w,
        };
        let get = Get::new(Arc::clone(&self.cluster), self.key.clone()).coordinated().r(r);
        let get = get.context_only(self.deletes_key).deadline(until.since(self.cluster.now()));
        let reading =
            get.attempts(common.attempts).wait_for_owners(common.wait_for_owners).await.map_err(|error| {
                let failure = Failure::unsent(self.explain(error.problem().clone()));
                FailedWrite { failure, reported: ReportedCopies::default(), found: None }
            })?;
        self.use_context(&reading);
        self.options.common.deadline = until.since(self.cluster.now());
        Ok(())
    }

    fn use_context(&mut self, reading: &Reading) {
        self.read_by = Some(reading.coordinator());
        if let Some(token) = reading.context().token() {
            self.mutation.set_context(token.clone());
        }
    }

    /// Drops a node's advice to lower the consistency level, if that would not help.
    fn explain(&self, problem: Problem) -> Problem {
        match () {
            () if self.deletes_key => problem.needing_majority(Write::WHOLE_DELETE),
            () if self.mutation.has_idempotency_key() => problem.needing_majority(Write::KEYED),
            () => problem,
        }
    }
}
