//! Applies a write to the local replica.

use starling_core::causality::{Applied, Change, Dot, Put, PutKind, Record, Refusal, VersionVector};
use starling_core::id::{GcEpoch, RequestId};
use starling_core::wire::client::{Code, Outcome, Problem, Write};

use crate::disk_tracker::DiskPurpose;
use crate::local_node::LocalNode;
use crate::output::{Notice, Output};
use crate::replication::answer::problem_of;
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::{Event, Progress};
use crate::replication::request::{Attempt, Failure, not_applied};
use crate::replication::retries::check_operation_is_remembered;

/// The inputs of a write, besides its value and the local record.
#[derive(Debug, Default)]
pub(crate) struct Base {
    /// Covers the values that the write replaces.
    pub(crate) context: VersionVector,
    /// The result of the read before the write, if there was one.
    pub(super) record: Option<Record>,
    /// The GC epoch at which that record was read.
    pub(super) epoch: GcEpoch,
}

impl From<VersionVector> for Base {
    fn from(context: VersionVector) -> Base {
        Base { context, ..Base::default() }
    }
}

/// The effect of a plain put or delete.
pub(crate) fn plain(write: &Write, _: &mut ReplicationEnv<'_>) -> PutKind {
    let value = |value| PutKind::Value { value, expires: write.expires() };
    write.mutation.value().cloned().map_or(PutKind::Delete, value)
}

/// Issues a dot and submits the change to the local disk. Both happen within one input, so the disk applies a
/// key's puts in dot order.
pub(crate) fn submit(
    request: RequestId,
    write: &Write,
    base: Base,
    kind: impl FnOnce(&Write, &mut ReplicationEnv<'_>) -> PutKind,
    env: &mut ReplicationEnv<'_>,
) -> Result<Dot, Failure> {
    check_operation_is_remembered(write, env)?;
    let time = env.node.time();
    env.writes.latest_start = env.writes.latest_start.max(write.operation.started);
    let Some(dot) = env.writes.dots.issue(env.time_for_dots()) else {
        let message =
            "the node is switching to a new actor id and cannot coordinate writes for a moment; try again";
        return Err(not_applied(Problem::new(Code::NotReady, message)));
    };
    env.node.out.push(Output::Notice(Notice::Issued(dot)));
    let put = Put {
        kind: kind(write, env),
        context: base.context,
        dot,
        operation: write.operation,
        base: base.record,
        age: env.node.slots.age(&write.key, base.epoch),
        limits: *env.limits,
        is_repetition: write.why_it_reads().is_some(),
        now: (write.is_keyed && time.is_known()).then_some(time.now),
        is_keyed: write.is_keyed,
    };
    env.node.update(DiskPurpose::Operation(request), &write.key, Change::Put(put));
    Ok(dot)
}

/// Handles an event while the disk has not replied. It may already have the write, so a failure is *unknown*. A ring
/// change restarts nothing: no other replica has been contacted, and the disk will reply under the old request id.
pub(crate) fn wait(event: &Event, attempt: &Attempt, env: &ReplicationEnv<'_>) -> Result<Progress, Failure> {
    let checked = match event {
        Event::RingChanged { .. } => attempt.check_ring(env),
        Event::Deadline => {
            attempt.check_deadline("waiting for enough replicas to acknowledge the write", env)
        }
        _ => Ok(()),
    };
    planted!(LoggedAsNotApplied => return checked.map(|()| Progress::Pending).map_err(not_applied));
    checked.map(|()| Progress::Pending).map_err(|problem| (Outcome::Unknown, problem))
}

/// The local record with the write, and the write's dot: `issued`, or that of an earlier attempt.
pub(crate) fn result(applied: Applied, issued: Dot) -> Result<(Record, Dot), Refusal> {
    let dot = if let Applied::Adopted { dot, .. } = applied { dot } else { issued };
    Ok((applied.into_record()?, dot))
}

/// The failure of a write that the local disk has refused.
pub(crate) fn refused(refusal: Refusal, node: &LocalNode<'_>) -> Failure {
    let outcome = if refusal == Refusal::Forgotten { Outcome::Unknown } else { Outcome::NotApplied };
    (outcome, problem_of(refusal, node))
}
