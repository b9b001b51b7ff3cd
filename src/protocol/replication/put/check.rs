//! The checks that a write must pass before a dot is issued.

use std::cell::Cell;

use starling_core::causality::{Condition, ContextError, Guard, OPERATION_LIFETIME, VersionVector};
use starling_core::ring::slot::Slot;
use starling_core::wire::client::{Code, Mutation, Outcome, Problem, Write};

use crate::hints::fallback::FallbackNodes;
use crate::local_node::LocalNode;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::quorum::Quorum;
use crate::replication::request::check_key;

/// Refuses a write that is invalid or cannot reach its quorum. Returns the verified context.
pub(crate) fn check(write: &Write, env: &ReplicationEnv<'_>) -> Result<VersionVector, (Outcome, Problem)> {
    let refused = |problem| (Outcome::NotApplied, problem);
    check_size(write, env).map_err(refused)?;
    let context = match write.mutation.context() {
        Some(token) => env.keyring.open(token, &write.key).map_err(|error| {
            let code = match error {
                ContextError::AnotherKey => Code::ContextOfAnotherKey,
                ContextError::Corrupt => Code::ContextDamaged,
            };
            refused(Problem::new(code, error.to_string()))
        })?,
        None => VersionVector::new(),
    };
    check_operation_is_remembered(write, env)?;
    let slot = env.node.slots.of_key(&write.key);
    let quorum = Quorum::of_writes(&slot, write.w);
    if !can_commit(&quorum, write, &env.node) {
        return Err(refused(env.unavailable(&quorum)));
    }
    Ok(context)
}

/// Refuses a key or value that exceeds the size limits.
pub(crate) fn check_size(write: &Write, env: &ReplicationEnv<'_>) -> Result<(), Problem> {
    check_key(&write.key, env.limits.key_bytes_max)?;
    let edit = write.mutation.as_map_edit();
    edit.map_or(Ok(()), |edit| super::map::check_names(edit, env.limits.key_bytes_max))?;
    let loaded = edit.into_iter().flat_map(|edit| edit.items()).map(|item| &item.value);
    if let Some(value) =
        loaded.chain(write.mutation.value()).find(|value| value.len() > env.limits.value_bytes_max)
    {
        let message = format!(
            "the value has {} bytes; at most {} are allowed",
            value.len(),
            env.limits.value_bytes_max
        );
        return Err(Problem::new(Code::ValueTooLarge, message));
    }
    Ok(())
}

/// Whether a hint counts as an acknowledgement from the replica that it is held for.
pub(super) fn counts_hints(write: &Write) -> bool {
    planted!(HintForStrict => return true);
    write.sloppy
}

/// Whether enough replicas are reachable. In a sloppy quorum, a fallback node can stand in for each
/// unreachable replica.
pub(super) fn can_commit(quorum: &Quorum, write: &Write, node: &LocalNode<'_>) -> bool {
    if quorum.is_possible(|replica| node.can_reach(replica)) {
        return true;
    }
    if !counts_hints(write) {
        return false;
    }
    let fallbacks_left = Cell::new(FallbackNodes::count_available(Slot::of_key(&write.key), node));
    let take_fallback = || fallbacks_left.replace(fallbacks_left.get().saturating_sub(1)) > 0;
    quorum.is_possible(|replica| node.can_reach(replica) || take_fallback())
}

/// Refuses a retry whose earlier attempts may have been forgotten, because it could apply the operation
/// twice. Records remember operations for 60 s, and tombstone GC may have removed the whole record.
pub(crate) fn check_operation_is_remembered(
    write: &Write,
    env: &ReplicationEnv<'_>,
) -> Result<(), (Outcome, Problem)> {
    planted!(AttemptsAfterGc => return Ok(()));
    let (started, time) = (write.operation.started, env.node.time());
    let is_expired = time.is_known() && time.now > started.plus(OPERATION_LIFETIME);
    let epochs = env.node.slots.gc_epochs;
    let is_collected =
        started < epochs.forgotten_before(Slot::of_key(&write.key), env.node.now.monotonic, time.now);
    if write.attempt > 1 && (is_expired || is_collected) {
        let message = "the operation started more than 60 s ago, so its retries can no longer be \
                       deduplicated; read the key to find out whether it was applied";
        return Err((Outcome::Unknown, Problem::new(Code::OperationExpired, message)));
    }
    // A first attempt can be overtaken by its retry.
    if is_collected {
        let message = "the operation is too old to be deduplicated; start a new operation";
        return Err((Outcome::NotApplied, Problem::new(Code::OperationExpired, message)));
    }
    Ok(())
}

/// The precondition of a write when the key is a register, or `None` if registers refuse the write. A put
/// without a context would add a sibling to an existing value, which a register does not allow, so its
/// precondition is that the key is absent.
pub(super) fn guard_of(write: &Write, origin: Origin, env: &ReplicationEnv<'_>) -> Option<Guard> {
    // The node is deleting an expired value that it found on its disk. That state may never have been chosen, and
    // its context also covers the value that it was meant to replace.
    if origin == Origin::Local {
        return Some(Guard::Condition(Condition::Absent));
    }
    match &write.mutation {
        Mutation::Put { context: Some(token), .. }
        | Mutation::Delete { context: Some(token) }
        | Mutation::Once { context: Some(token), .. } => {
            env.keyring.open(token, &write.key).ok().map(Guard::Unchanged)
        }
        Mutation::Put { context: None, .. } | Mutation::Once { value: Some(_), context: None, .. } => {
            Some(Guard::Condition(Condition::Absent))
        }
        Mutation::Delete { context: None } | Mutation::Once { value: None, context: None, .. } => {
            Some(Guard::Nothing)
        }
        Mutation::PutIf { .. } | Mutation::DeleteIf { .. } | Mutation::Replace(_) => write.mutation.guard(),
        Mutation::Increment { .. } | Mutation::Map(_) => None,
    }
}
