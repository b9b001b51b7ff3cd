//! The attempts of one operation: where they go, and what their responses mean.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::Arc;

use starling_core::causality::OPERATION_LIFETIME;
use starling_core::id::NodeId;
use starling_core::wire::client::{Answer, Code, Outcome, Problem, Request, Write, Written};
use starling_core::wire::frame::LARGE_BYTES;

use super::outcome::{FailedWrite, ReportedCopies, WriteResult};
use super::plan::Plan;
use super::response::{Response, failed_condition, has_revision};
use crate::cluster::Cluster;
use crate::cluster::latency::RequestKind;
use crate::cluster::node_time::NodeTime;
use crate::cluster::routing::Preference;
use crate::operation::outcome::{AttemptOutcome, OperationOutcome};
use crate::operation::{self, Effect, Interpretation, Operation, Policy, Target};

/// A longer value costs its coordinator more than the sync, so it gains little from group commit.
const SMALL_VALUE_BYTES_MAX: usize = 4 << 10;

/// Sends `write` and its retries. `synchronised_with` is the node whose time the client has just adopted.
pub(super) async fn run<T: Response>(
    cluster: &Arc<Cluster>,
    write: Write,
    plan: &Plan,
    synchronised_with: Option<NodeId>,
) -> WriteResult<T> {
    let (mut reported, mut found) = (ReportedCopies::default(), None);
    let attempts = Attempts {
        write: &write,
        reported: &mut reported,
        found: &mut found,
        cluster,
        time: write.depends_on_time().then(|| plan.computed_at.unwrap_or_else(|| cluster.time())),
        is_synchronised: Cell::new(synchronised_with.is_some()),
        response: PhantomData,
    };
    let policy =
        Policy { first_node: synchronised_with.or(plan.first_node), ..policy(cluster, &write, plan) };
    operation::run(cluster, policy, attempts).await.map_err(|failure| {
        let found = found.filter(|_| failure.outcome == OperationOutcome::NotApplied);
        Box::new(FailedWrite { failure, reported, found })
    })
}

fn policy<'a>(cluster: &'a Cluster, write: &'a Write, plan: &Plan) -> Policy<'a> {
    let (mutation, bytes) = (&write.mutation, write.mutation.value_bytes());
    let preference = match plan.is_key_busy || write.needs_first_replica() {
        true => Some(Preference::First),
        false => (bytes > SMALL_VALUE_BYTES_MAX).then_some(Preference::LeastBusy),
    };
    let throttle = match bytes > LARGE_BYTES {
        true => Some((&cluster.large_write_throttle, bytes)),
        false => (!mutation.is_urgent()).then_some((&cluster.write_throttle, 1)),
    };
    let target = cluster.via().map_or(Target::Key(&write.key), Target::Node);
    Policy {
        kind: RequestKind::of_write(write),
        effect: if mutation.is_increment() { Effect::Increment } else { Effect::Write },
        preference,
        throttle,
        last_start: cluster.now() + OPERATION_LIFETIME,
        ..cluster.policy(target, plan.options)
    }
}

struct Attempts<'a, T> {
    write: &'a Write,
    reported: &'a mut ReportedCopies,
    found: &'a mut Option<Written>,
    cluster: &'a Cluster,
    /// The estimate of node time that nodes must verify.
    time: Option<NodeTime>,
    /// Whether the next attempt goes to the node whose time the client has just adopted. Only a slow network could
    /// fail that node's check. The other nodes still check, because that node may have lost time.
    is_synchronised: Cell<bool>,
    response: PhantomData<fn() -> T>,
}

impl<T: Response> Operation for Attempts<'_, T> {
    type Output = T;

    fn request(&self, attempt: u32) -> Request {
        let is_checked = !self.is_synchronised.take();
        let sent = self.time.filter(|_| is_checked).map(|time| time.at(self.cluster.now()));
        Request::from(Write { attempt: self.write.attempt - 1 + attempt, sent, ..self.write.clone() })
    }

    fn interpret(&mut self, answer: Answer) -> Interpretation<T> {
        let written = match T::of(answer, self.write).map_err(|answer| *answer) {
            Ok(response) => return Interpretation::Success(response),
            Err(Answer::Written(written)) => written,
            Err(Answer::ConditionFailed { found, .. }) if has_revision(&found, self.write) => {
                failed_condition(found, self.write)
            }
            Err(Answer::Refused(problem)) => return Interpretation::refused_write(problem),
            Err(_) => return Interpretation::wrong_kind(),
        };
        let outcome = match written.outcome {
            Outcome::Committed => return Interpretation::wrong_kind(),
            Outcome::Unknown => AttemptOutcome::Unknown,
            Outcome::NotApplied => AttemptOutcome::NotApplied,
        };
        let no_reason = || Problem::new(Code::Unavailable, "too few of the key's replicas have the write");
        let problem = written.problem.clone().unwrap_or_else(no_reason);
        if written.found.is_some() {
            *self.found = Some(written);
        } else if outcome == AttemptOutcome::Unknown {
            self.reported.add(written);
        }
        Interpretation::Failure(outcome, problem)
    }
}
