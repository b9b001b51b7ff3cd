//! Decides which attempts of a write pin their mark, so that no other attempt can bring the value back after it is
//! deleted. See `docs/design/causality.md`.

use starling_core::causality::{Pin, Refusal};
use starling_core::id::NodeId;
use starling_core::wire::client::{Code, Outcome, Problem, Write};
use starling_core::wire::peer::KeyedAttempt;

use super::{Put, State, can_commit};
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::Progress;

/// Identifies the attempt to the other replicas, if the write has an idempotency key.
pub(super) fn keyed_attempt(write: &Write, env: &ReplicationEnv<'_>) -> Option<KeyedAttempt> {
    let is_tracked = write.mutation.has_idempotency_key() && env.node.slots.has_format_12;
    is_tracked.then_some(KeyedAttempt { operation: write.operation, coordinator: env.node.actor })
}

/// Whether the attempt pins the mark that it writes or adopts.
pub(super) fn pin_of(write: &Write, env: &ReplicationEnv<'_>) -> Pin {
    let (reads, node) = (&env.writes.keyed_reads, &env.node);
    match keyed_attempt(write, env) {
        _ if !node.slots.has_format_12 || write.mutation.is_increment() => Pin::No,
        _ if write.is_retry() => Pin::Required,
        Some(attempt) if reads.has_rival(attempt) => Pin::Required,
        Some(_) if reads.may_have_forgotten(write.operation, node.now.monotonic, node.time()) => Pin::IfRoom,
        Some(_) | None => Pin::IfOvertaken,
    }
}

impl Put {
    /// Handles a replica's refusal to acknowledge the record without a pin. If the write cannot do without that
    /// replica, the client retries, and the retry pins the mark.
    pub(super) fn on_contested(&mut self, replica: NodeId, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::Replicating { quorum, .. } = &mut self.state else { return Progress::Pending };
        quorum.decline(replica);
        if self.is_answered || can_commit(quorum, &self.write, &env.node) {
            return Progress::Pending;
        }
        let message = "another request with the same idempotency key may be in flight; try again";
        self.give_up(Problem::new(Code::NotReady, message), env)
    }

    /// Refuses a retry for which the record has no room. If an earlier attempt of the same client commits, that
    /// counts. With an idempotency key, the client does not know all attempts.
    pub(super) fn on_too_many_pins(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let is_keyed = self.write.mutation.has_idempotency_key();
        let problem = Problem::new(Code::OperationExpired, Refusal::TooManyPins.to_string());
        self.answer(if is_keyed { Outcome::Unknown } else { Outcome::NotApplied }, Some(problem), env)
    }
}
