//! The checks that a write must pass before a dot is issued.

use starling_core::causality::{
    ContextError, ContextToken, Refusal, Step, TRANSACTION_KEYS_MAX, VersionVector,
};
use starling_core::wire::client::{Code, MapEdit, Problem, Write};

use crate::replication::env::ReplicationEnv;
use crate::replication::quorum::Quorum;
use crate::replication::request::{Attempt, Failure, check_key, not_applied};
use crate::replication::retries::check_operation_is_remembered;
use crate::replication::{round, time};

/// Refuses a write that is invalid or cannot reach its quorum. Returns the verified context.
pub(crate) fn check(attempt: &Attempt, env: &ReplicationEnv<'_>) -> Result<VersionVector, Failure> {
    let write = &attempt.write;
    let context = check_content(write, env)?;
    check_operation_is_remembered(write, env)?;
    time::check_knows_time(write, &env.node).map_err(not_applied)?;
    let slot = env.node.slots.of_key(&write.key);
    let mut quorum = Quorum::of_writes(&slot, write.w);
    if !round::is_possible(&quorum, attempt.sloppy_slot(), &env.node) {
        let problem = env.unavailable(&quorum);
        return Err(not_applied(if write.mutation.is_conditional() {
            problem
        } else {
            problem.unless_a_register()
        }));
    }
    if quorum.required() > 1 && !env.node.slots.is_readable(&write.key) {
        quorum.decline(env.node.id);
        if !round::is_possible(&quorum, attempt.sloppy_slot(), &env.node) {
            return Err(not_applied(env.copies_lost(&quorum)));
        }
    }
    Ok(context)
}

/// Refuses a write that is too large, or whose context is not valid for writing its key. Returns the verified context.
pub(crate) fn check_content(write: &Write, env: &ReplicationEnv<'_>) -> Result<VersionVector, Failure> {
    check_size(write, env).map_err(not_applied)?;
    let context = match write.mutation.context() {
        Some(token) => token.open(&write.key, env.secret).map_err(|error| {
            let code = match error {
                ContextError::AnotherKey => Code::ContextOfAnotherKey,
                ContextError::Corrupt => Code::ContextDamaged,
            };
            not_applied(Problem::new(code, error.to_string()))
        })?,
        None => VersionVector::new(),
    };
    let is_read_only = write.mutation.context().is_some_and(ContextToken::is_read_only);
    planted!(CounterContextsWrite => let is_read_only = false);
    if is_read_only {
        return Err(not_applied(Problem::from(Refusal::Counter)));
    }
    Ok(context)
}

/// Refuses a key or value that exceeds the size limits.
fn check_size(write: &Write, env: &ReplicationEnv<'_>) -> Result<(), Problem> {
    check_key(&write.key, env.limits.key_bytes_max)?;
    let other_locks = write.mutation.as_step().map(Step::other_locks).unwrap_or_default();
    if other_locks.len() > TRANSACTION_KEYS_MAX {
        let message = format!("a transaction may have at most {TRANSACTION_KEYS_MAX} keys");
        return Err(Problem::new(Code::BadRequest, message));
    }
    other_locks.iter().try_for_each(|lock| check_key(&lock.key, env.limits.key_bytes_max))?;
    let edit = write.mutation.as_map_edit();
    edit.map_or(Ok(()), |edit| check_names(edit, env.limits.key_bytes_max))?;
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

/// Checks the lengths of an edit's field names.
fn check_names(edit: &MapEdit, bytes_max: usize) -> Result<(), Problem> {
    let mut names = edit.items().iter().flat_map(|item| &item.field).chain(edit.name());
    match names.find(|name| name.is_empty() || name.len() > bytes_max) {
        None => Ok(()),
        Some(name) => {
            let message = format!("a field's name must have 1 to {bytes_max} bytes, not {}", name.len());
            Err(Problem::new(Code::BadKey, message))
        }
    }
}
