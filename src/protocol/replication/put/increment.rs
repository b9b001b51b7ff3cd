//! The parts of a write that are specific to counter increments.

use starling_core::causality::{Applied, Dot, Record, Refusal, VersionVector};
use starling_core::id::{NodeId, RequestId};
use starling_core::ring::view::SlotDigest;
use starling_core::wire::client::{Answer, Code, Level, Outcome, Problem, Write, Written};

use super::{Put, State, issue, uncommitted};
use crate::disk_tracker::{DiskPurpose, Reply};
use crate::local_node::RecordAtEpoch;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::Progress;
use crate::replication::quorum::{Quorum, QuorumStatus};
use crate::replication::reads::repair::bring_up_to_date;
use crate::replication::state::increments::{Execution, Memory, forgotten};

/// Tracks an increment that raced with a deletion: this node added it to a partial sum (one actor's total in
/// the counter) that another replica had already deleted. The client may retry only once that deletion is
/// durable on a majority. If it retried sooner, a read could count both this attempt and the retry.
/// Until the increment is refused, a read may include it.
#[derive(Debug)]
pub(super) struct Withdrawal {
    /// The replicas that have the deletion.
    quorum: Quorum,
    digest: SlotDigest,
    /// The increment's dot, which marks the response as [a withdrawal](Written::is_withdrawal).
    dot: Dot,
}

/// Starts an increment. If an earlier attempt was already applied, reads back the local record instead.
pub(super) fn start(
    request: RequestId,
    origin: Origin,
    write: &Write,
    env: &mut ReplicationEnv<'_>,
) -> Result<State, (Outcome, Problem)> {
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
            env.node.merge(DiskPurpose::Operation(request), &write.key, nothing);
            Ok(State::Recalling { dot })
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
            let dot = issue(request, write, VersionVector::new(), None, env)?;
            let execution = Execution { dot, digest, is_made: false };
            env.writes.increments.add(write.operation, Memory::Executed(execution), now);
            Ok(State::Applying { issued: dot })
        }
    }
}

/// Whether the record still has the partial sum that this increment was added to. If that sum has been
/// deleted, there is no way to tell whether the increment came before or after the deletion.
fn includes(record: &Record, increment: Dot) -> bool {
    record.context().covers(increment)
        && record.subtotal_of(increment.actor).is_some_and(|first| first <= increment)
}

impl Put {
    /// Handles the local record that should include an earlier attempt.
    pub(super) fn on_recalled(&mut self, applied: Applied, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::Recalling { dot } = self.state else { return Progress::Pending };
        let memory = env.writes.increments.find(self.write.operation, env.node.now.monotonic);
        let (outcome, problem) = match (memory, applied) {
            (
                Memory::Executed(Execution { dot: made, is_made: true, .. }),
                Applied::Changed { record, .. } | Applied::Unchanged { record },
            ) if made == dot && includes(&record, dot) => {
                self.is_repetition = true;
                return self.start_replicating(record, dot, env);
            }
            (Memory::Nothing | Memory::Forgotten, _) => {
                let message = "an earlier attempt was refused; try again";
                (Outcome::NotApplied, Problem::new(Code::NotReady, message))
            }
            _ => forgotten(),
        };
        env.answer(self.origin, Answer::Written(uncommitted(outcome, problem)));
        Progress::Done
    }

    /// Handles a replica that sent its record instead of an acknowledgement. Either the key has become a
    /// register on that replica, or this increment's partial sum has been deleted. The record is merged into
    /// the local replica.
    pub(super) fn on_replica_disagrees(
        &mut self,
        from: NodeId,
        reply: Reply,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        let State::Replicating { record, dot, .. } = &self.state else { return Progress::Pending };
        let Some(theirs) = reply.record else { return Progress::Pending };
        let is_register = theirs.is_register();
        let is_gone = self.write.mutation.is_increment()
            && record.subtotal_of(dot.actor).is_some_and(|partial_sum| theirs.is_dead(partial_sum));
        if self.is_answered || !(is_gone || is_register) {
            return Progress::Pending;
        }
        let theirs = RecordAtEpoch { record: theirs, epoch: reply.raised };
        if self.withdrawal.is_none() {
            env.node.merge(DiskPurpose::Repair, &self.write.key, theirs.clone());
            self.fallbacks.abandon(&self.write.key, &mut env.node);
        }
        if is_register {
            // The register's first state may or may not include this write. A retry will find out.
            let problem = match self.write.mutation.is_increment() {
                true => Problem::new(Code::BadRequest, Refusal::Register.to_string()),
                false => Problem::new(
                    Code::NotReady,
                    "the write raced with a conditional write to the same key; try again",
                ),
            };
            return self.give_up(problem, env);
        }
        // An earlier attempt may have been acknowledged before the deletion.
        if self.is_repetition {
            return self.give_up(forgotten().1, env);
        }
        if self.withdrawal.is_none() {
            self.start_withdrawal(from, &theirs, env);
        }
        self.on_deletion_stored(from, env)
    }

    /// Sends the deletion, followed by the increment, to all replicas except `source`, the replica that
    /// reported the deletion. Each of them answers the increment as `source` did, by sending its record once
    /// that record is durable. That reply proves that the replica has the deletion.
    fn start_withdrawal(&mut self, source: NodeId, deletion: &RecordAtEpoch, env: &mut ReplicationEnv<'_>) {
        let State::Replicating { record, epoch, dot, .. } = &self.state else { return };
        let (key, slot) = (&self.write.key, env.node.slots.of_key(&self.write.key));
        let quorum = Quorum::of_writes(&slot, Level::Majority);
        for replica in quorum.members().filter(|replica| *replica != source) {
            if replica == env.node.id {
                env.node.read_for_operation(self.request, key);
            } else if env.node.can_reach(replica) {
                bring_up_to_date(replica, key, deletion, env);
                env.replicate(replica, self.request, dot.actor, key, record, *epoch);
            }
        }
        self.withdrawal = Some(Box::new(Withdrawal { quorum, digest: slot.digest, dot: *dot }));
    }

    fn on_deletion_stored(&mut self, replica: NodeId, env: &mut ReplicationEnv<'_>) -> Progress {
        let Some(withdrawal) = &mut self.withdrawal else { return Progress::Pending };
        if withdrawal.digest != env.node.slots.of_key(&self.write.key).digest {
            return self.give_up(forgotten().1, env);
        }
        withdrawal.quorum.accept(replica);
        if withdrawal.quorum.status() != QuorumStatus::Reached {
            return Progress::Pending;
        }
        env.writes.increments.remove(self.write.operation);
        let message = "the counter was concurrently deleted or replaced; try again";
        let refusal = uncommitted(Outcome::NotApplied, Problem::new(Code::NotReady, message));
        env.answer(self.origin, Answer::Written(Written { dot: Some(withdrawal.dot), ..refusal }));
        Progress::Done
    }
}
