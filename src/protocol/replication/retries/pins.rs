//! Decides which attempts of a write pin their mark, so that no other attempt can bring the value back after it is
//! deleted. See `docs/design/causality.md`.

use starling_core::causality::{Pin, Record};
use starling_core::id::{NodeId, RequestId};
use starling_core::wire::client::Write;
use starling_core::wire::peer::{KeyedAttempt, PeerMessage, PeerRefusal};

use crate::replication::env::ReplicationEnv;

/// Identifies the attempt to the other replicas, if the write has an idempotency key.
pub(crate) fn keyed_attempt(write: &Write, env: &ReplicationEnv<'_>) -> Option<KeyedAttempt> {
    let is_tracked = write.mutation.has_idempotency_key();
    is_tracked.then_some(KeyedAttempt { operation: write.operation, coordinator: env.node.actor })
}

/// Whether the attempt pins the mark that it writes or adopts.
pub(crate) fn pin_of(write: &Write, env: &ReplicationEnv<'_>) -> Pin {
    let (reads, node) = (&env.writes.keyed_reads, &env.node);
    match keyed_attempt(write, env) {
        _ if write.mutation.is_increment() => Pin::No,
        _ if write.is_retry() => Pin::Required,
        Some(attempt) if reads.has_rival(attempt) => Pin::Required,
        Some(_) if reads.may_have_forgotten(write.operation, node.now.monotonic, node.time()) => Pin::IfRoom,
        Some(_) | None => Pin::IfOvertaken,
    }
}

/// Refuses to acknowledge a [contested](crate::replication::state::keyed_reads) attempt. Returns the request id under which to merge its
/// record, which is zero in that case.
pub fn unless_contested(
    from: NodeId,
    request: RequestId,
    attempt: Option<KeyedAttempt>,
    record: &Record,
    env: &mut ReplicationEnv<'_>,
) -> RequestId {
    let (reads, node) = (&env.writes.keyed_reads, &env.node);
    if !attempt.is_some_and(|attempt| reads.contests(attempt, record.pins(), node.now.monotonic, node.time()))
    {
        return request;
    }
    env.node.send(from, PeerMessage::Refused { request, reason: PeerRefusal::Contested });
    RequestId::default()
}
