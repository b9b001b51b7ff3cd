//! The read before a retry, which pins the operation on the replicas that reply. No attempt can then bring the value
//! back after it is deleted. See `docs/design/causality.md`.

use bytes::Bytes;
use starling_core::causality::{Announcement, Change};
use starling_core::ring::slot::Slot;
use starling_core::wire::client::Write;
use starling_core::wire::peer::{KeyedAttempt, Repetition};

use crate::disk_tracker::DiskPurpose;
use crate::replication::env::ReplicationEnv;

/// Identifies an attempt that [reads first](Write::why_it_reads) to the replicas.
pub(crate) fn repetition(write: &Write, env: &ReplicationEnv<'_>) -> Repetition {
    match write.is_retry() {
        true => Repetition::Certain(write.operation),
        false => {
            Repetition::Possible(KeyedAttempt { operation: write.operation, coordinator: env.node.actor })
        }
    }
}

/// Reads the local record. If the read is for an attempt that may have a rival, first pins its operation.
pub(crate) fn read(
    purpose: DiskPurpose,
    key: &Bytes,
    attempt: Option<Repetition>,
    env: &mut ReplicationEnv<'_>,
) {
    planted!(RetriesUnpinned => let attempt = None);
    let (reads, now) = (&mut env.writes.keyed_reads, env.node.now.monotonic);
    let (operation, is_precaution) = match attempt {
        None => return env.node.read(purpose, key),
        Some(Repetition::Certain(operation)) => (operation, false),
        Some(Repetition::Possible(attempt)) => {
            reads.add(attempt, now);
            if !reads.has_rival(attempt) && !reads.may_have_forgotten(attempt.operation, now, env.node.time())
            {
                return env.node.read(purpose, key);
            }
            (attempt.operation, !reads.has_rival(attempt))
        }
    };
    let epoch = env.node.slots.gc_epochs.newest(Slot::of_key(key)).committed;
    env.node.update(purpose, key, Change::Announce(Announcement { operation, is_precaution, epoch }));
}
