//! Keeps a write from taking effect twice when it is retried or its message is duplicated.
//!
//! A record lists the operations that recently changed it, as *marks*. A retry first reads a majority, and adopts
//! the dot of an earlier attempt if it finds its mark.

pub(super) mod pins;
pub(super) mod receiver;

use starling_core::causality::{OPERATION_LIFETIME, Step};
use starling_core::ring::slot::Slot;
use starling_core::wire::client::{Code, Outcome, Problem, Write};

use super::env::ReplicationEnv;
use super::request::Failure;

/// Refuses a retry whose earlier attempts may have been forgotten, because it could apply the operation
/// twice. Records remember operations for 60 s, and tombstone GC may have removed the whole record.
pub(super) fn check_operation_is_remembered(write: &Write, env: &ReplicationEnv<'_>) -> Result<(), Failure> {
    planted!(AttemptsAfterGc => return Ok(()));
    // Locks and releases do not depend on marks.
    if matches!(write.mutation.as_step(), Some(Step::Lock { .. } | Step::Release { .. })) {
        return Ok(());
    }
    let (started, time) = (write.operation.started, env.node.time());
    let is_expired = time.is_known() && time.now > started.plus(OPERATION_LIFETIME);
    let (epochs, slot) = (env.node.slots.gc_epochs, Slot::of_key(&write.key));
    // If this node has lost time, the operation would seem to have started after the round.
    let latest_time = || {
        let reports = env.node.slots.view.slot(slot).read_set().iter().filter_map(|replica| {
            env.node.peers.reported_time(*replica).filter(|_| env.node.can_reach(*replica))
        });
        reports.map(|report| report.time).fold(time.now, Ord::max)
    };
    let is_collected = started < epochs.newest(slot).forgotten
        && started < epochs.forgotten_before(slot, env.node.now.monotonic, latest_time());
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
