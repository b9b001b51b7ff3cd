//! Tracks when the next checkpoint is due and whether the last one is complete.

use std::time::{Duration, Instant};

use starling_core::id::Lsn;

/// A checkpoint is due once this long has passed without record reads, record writes or checkpoints. An idle
/// node can make a checkpoint without delaying any requests. On a busy node, checkpoints this frequent would
/// cost more CPU time than they save in log replay at the next start.
pub(crate) const QUIET_SPAN: Duration = Duration::from_secs(30);

pub(crate) struct CheckpointSchedule {
    /// Bytes written to the log since the last checkpoint began.
    pub(crate) logged_bytes: u64,
    /// When a record was last read or written.
    pub(crate) used_at: Instant,
    /// Whether a record has been read or written since `used_at` was set. This flag lets `used_at` be updated
    /// only once per batch.
    pub(crate) is_used: bool,
    /// When the last checkpoint began.
    pub(crate) last: Instant,
    /// The LSN of the last checkpoint entry.
    pub(crate) entry: Lsn,
    /// Set when a checkpoint is due: the LSN that it must cover.
    pub(crate) wanted: Option<Lsn>,
    /// Whether a flush batch has been sent to the store since the last checkpoint began.
    pub(crate) is_flushed_since: bool,
    /// Set while a checkpoint is incomplete: the store is durable up to this LSN, but the checkpoint's log
    /// entry is not synced yet, so older segments cannot be freed.
    pub(crate) unconfirmed_low_water: Option<Lsn>,
    /// Whether a checkpoint is due as soon as replay finishes.
    pub(crate) after_replay: bool,
}

impl CheckpointSchedule {
    /// The schedule at startup. `entry` is the last LSN that needs no further checkpoint.
    pub(crate) fn new(now: Instant, entry: Lsn, after_replay: bool) -> CheckpointSchedule {
        CheckpointSchedule {
            logged_bytes: 0,
            used_at: now,
            is_used: false,
            last: now,
            entry,
            wanted: None,
            is_flushed_since: false,
            unconfirmed_low_water: None,
            after_replay,
        }
    }
}
