//! Additions to counters: what differs from other writes.

use super::{Put, State, issue, uncommitted};
use crate::protocol::causality::{Applied, Record, Refusal, VersionVector};
use crate::protocol::disk_tracker::{DiskPurpose, Reply};
use crate::protocol::id::{ReapEpoch, RequestId};
use crate::protocol::local_node::RecordAtEpoch;
use crate::protocol::replication::additions::{Execution, Memory};
use crate::protocol::replication::coordinator::Progress;
use crate::protocol::replication::env::{Origin, ReplicationEnv};
use crate::protocol::wire::client::{Answer, Code, Outcome, Problem, Write};

/// Executes an addition, unless an earlier attempt was executed: then the own disk is asked for the record that includes
/// it.
pub(super) fn start(
    request: RequestId,
    origin: Origin,
    write: &Write,
    env: &mut ReplicationEnv<'_>,
) -> Result<State, (Outcome, Problem)> {
    let slot = env.node.slots.of_key(&write.key);
    let (slot, digest) = (slot.slot, slot.digest);
    match env.additions.find(write.operation, env.node.now.monotonic) {
        Memory::Executed(Execution { dot, digest: before, .. }) => {
            if before != digest || dot.actor != env.dots.actor() {
                return Err(forgotten());
            }
            let epoch = env.node.slots.read_epoch(slot);
            let nothing = RecordAtEpoch { record: Record::default(), epoch };
            env.node.merge(DiskPurpose::Operation(request), &write.key, nothing);
            Ok(State::Recalling { dot })
        }
        Memory::PassedOn => Err(forgotten()),
        Memory::Forgotten if write.attempt > 1 => Err(forgotten()),
        // A copy of a message that a former process has handled.
        Memory::Forgotten
            if matches!(origin, Origin::Peer { .. }) && env.additions.may_be_older(write.operation) =>
        {
            Err(forgotten())
        }
        Memory::Nothing | Memory::Forgotten => {
            let dot = issue(request, write, VersionVector::new(), None, ReapEpoch::default(), env)?;
            let execution = Execution { dot, digest, is_made: false };
            env.additions.add(write.operation, Memory::Executed(execution), env.node.now.monotonic);
            Ok(State::Applying { issued: dot })
        }
    }
}

/// The answer to a retry of which nobody can tell whether it would add a second time.
pub(in crate::protocol::replication) fn forgotten() -> (Outcome, Problem) {
    let message = "the node that was asked cannot tell whether an earlier attempt was made: it has passed that on to an owner \
                   which does not answer, or has restarted since, or the owners of the key have changed";
    (Outcome::Unknown, Problem::new(Code::OperationExpired, message))
}

impl Put {
    /// The own disk has returned the record that should include an earlier attempt.
    pub(super) fn on_recalled(&mut self, applied: Applied, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::Recalling { dot } = self.state else { return Progress::Pending };
        let memory = env.additions.find(self.write.operation, env.node.now.monotonic);
        let (outcome, problem) = match (memory, applied) {
            (
                Memory::Executed(Execution { dot: made, is_made: true, .. }),
                Applied::Changed { record, .. } | Applied::Unchanged { record },
            ) if made == dot && record.context().covers(dot) => {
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

    /// An owner has sent its record, because this write has no place there. The own disk learns that.
    ///
    /// * The counter is deleted or replaced there, and this addition will go with it: the client adds anew.
    /// * The key has become a register.
    pub(super) fn on_owner_disagrees(&mut self, reply: Reply, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::Replicating { record, dot, .. } = &self.state else { return Progress::Pending };
        let Some(theirs) = reply.record else { return Progress::Pending };
        let is_register = theirs.is_register();
        let is_gone = self.write.adds.is_some()
            && record.subtotal_of(dot.actor).is_some_and(|subtotal| theirs.is_dead(subtotal));
        if self.is_answered || !(is_gone || is_register) {
            return Progress::Pending;
        }
        let theirs = RecordAtEpoch { record: theirs, epoch: reply.raised };
        env.node.merge(DiskPurpose::Repair, &self.write.key, theirs);
        self.fallbacks.abandon(&self.write.key, &mut env.node);
        if is_register {
            // The first state of the register may have been made with this write, or without it. A retry finds out.
            let problem = match self.write.adds {
                Some(_) => Problem::new(Code::BadRequest, Refusal::Register.to_string()),
                None => Problem::new(Code::NotReady, "somebody writes the key on a condition; try again"),
            };
            return self.give_up(problem, env);
        }
        // If an earlier attempt was answered, the deletion may have come later.
        if self.is_repetition {
            return self.give_up(forgotten().1, env);
        }
        env.additions.remove(self.write.operation);
        let message = "the counter was deleted or replaced at the same time; try again";
        self.refuse(Problem::new(Code::NotReady, message), env)
    }
}
