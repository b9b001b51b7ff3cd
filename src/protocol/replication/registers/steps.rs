//! The stages of a register's write, where they differ for the [steps](Step) of a transaction.
//!
//! A lock may be refused on any evidence, because the client then only tries again, and waits. The other responses need a
//! chosen state.

use starling_core::causality::{Basis, Decision, Lock, Record, Refusal, Step};
use starling_core::wire::client::Answer;
use starling_core::wire::transaction::Stepped;

use super::stage::{Job, Next, StageResult};
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::ChosenState;
use crate::replication::request::not_applied;

fn respond(stepped: Stepped, state: Option<ChosenState>) -> Next {
    Next::Answer(Box::new(Answer::Stepped(stepped)), state)
}

/// Handles any write that another transaction blocks.
pub(super) fn blocked(job: &Job) -> Next {
    if job.proposal.step().is_none_or(Step::waits) { Next::Park } else { respond(Stepped::Refused, None) }
}

/// Decides from the local record, or returns `None` to read a majority.
pub(super) fn on_local_read(
    step: &Step,
    record: &Record,
    job: &Job,
    env: &ReplicationEnv<'_>,
) -> Option<Next> {
    if job.proposal.is_blocked_by(record) {
        return (!step.waits()).then(|| blocked(job));
    }
    // On the other replicas, the key may be a map, which a ballot would turn into a register.
    let may_be_map = matches!(step, Step::Lock { basis: Basis::Current, .. }) && !record.is_settled();
    (!may_be_map && job.proposal.applies_to(record, env.node.node_time()))
        .then(|| Next::Propose(record.promised()))
}

/// Decides from the merged record of a majority. `is_unanimous` says that all of them have it.
pub(super) fn on_majority_read(
    step: &Step,
    record: &Record,
    is_unanimous: bool,
    job: &Job,
    env: &ReplicationEnv<'_>,
) -> StageResult {
    let now = env.node.node_time();
    Ok(match step {
        _ if job.proposal.applies_to(record, now) => Next::Propose(record.promised()),
        Step::Lock { .. } if record.shown_at(now).is_map() => {
            return Err(not_applied(Refusal::IsAMap.into()));
        }
        Step::Lock { .. } => respond(Stepped::Refused, None),
        // The key may be plain by now, and should stay so.
        Step::Release { .. } if !record.is_register() || is_unanimous && record.is_settled() => {
            respond(Stepped::Released { decision: None }, None)
        }
        Step::Commit { .. } | Step::Release { .. } => Next::Propose(record.promised()),
    })
}

/// Responds to a step that Paxos has done or refused.
pub(super) fn answer(
    step: &Step,
    decision: Decision,
    state: ChosenState,
    job: &Job,
    env: &ReplicationEnv<'_>,
) -> StageResult {
    let record = &state.record;
    let decision_of = |dot| record.lock().filter(|lock| lock.dot == dot).and_then(Lock::decision);
    let stepped = match (step, decision) {
        (Step::Lock { basis, .. }, Decision::Done(dot)) => {
            Stepped::Locked { dot, found: (*basis == Basis::Current).then(|| job.shown(record, env)) }
        }
        (Step::Lock { .. }, _) if record.shown_at(env.node.node_time()).is_map() => {
            return Err(not_applied(Refusal::IsAMap.into()));
        }
        (&Step::Commit { dot, .. }, Decision::Done(_)) => {
            Stepped::Committed { has_decision: decision_of(dot).is_some() }
        }
        (&Step::Release { dot, .. }, _) => {
            Stepped::Released { decision: decision_of(dot).map(<[_]>::to_vec) }
        }
        (Step::Lock { .. } | Step::Commit { .. }, _) => Stepped::Refused,
    };
    Ok(respond(stepped, Some(state)))
}
