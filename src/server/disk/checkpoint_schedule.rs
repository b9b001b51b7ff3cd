//! When the next checkpoint is due, and whether the last one is complete.

use std::time::{Duration, Instant};

use crate::protocol::storage::op::Lsn;

/// A checkpoint is due when no record was read or written for this long, and the last one is as old. Under load it would
/// take the CPU of seconds of requests, to save a start less than that; now nobody waits for it.
pub(super) const QUIET_SPAN: Duration = Duration::from_secs(30);

/// The state of the checkpoints of one disk.
pub(super) struct CheckpointSchedule {
    /// Bytes written to the log since the last checkpoint began.
    pub(super) logged_bytes: u64,
    /// When a record was last read or written.
    pub(super) used_at: Instant,
    /// Whether one was since `used_at` was set, which happens once for a batch.
    pub(super) is_used: bool,
    /// When the last checkpoint began.
    pub(super) last: Instant,
    /// The position of the last checkpoint's log entry.
    pub(super) entry: Lsn,
    /// A checkpoint is due, and has to contain everything up to here.
    pub(super) wanted: Option<Lsn>,
    /// The store was written since the last checkpoint began.
    pub(super) is_fed_since: bool,
    /// The store is durable up to here, but the log entry that records it is not synced yet.
    pub(super) unconfirmed_low_water: Option<Lsn>,
    /// A checkpoint is due as soon as the replay after a start is over.
    pub(super) after_replay: bool,
}

impl CheckpointSchedule {
    /// The schedule after a start. `entry` is the last entry that needs no further checkpoint.
    pub(super) fn new(now: Instant, entry: Lsn, after_replay: bool) -> CheckpointSchedule {
        CheckpointSchedule {
            logged_bytes: 0,
            used_at: now,
            is_used: false,
            last: now,
            entry,
            wanted: None,
            is_fed_since: false,
            unconfirmed_low_water: None,
            after_replay,
        }
    }
}
