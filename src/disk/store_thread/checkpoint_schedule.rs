//! Tracks when the next checkpoint is due and whether the last one is complete.

use std::time::{Duration, Instant};

use starling_core::id::Lsn;

use crate::options::DiskOptions;

/// A checkpoint is due once this long has passed without record reads, record writes or checkpoints. An idle
/// node can make a checkpoint without delaying any requests. On a busy node, checkpoints this frequent would
/// cost more CPU time than they save in log replay at the next start.
pub(crate) const QUIET_SPAN: Duration = Duration::from_secs(30);

/// Flushing a full memtable ends with a checkpoint if at least this many bytes were logged since the last
/// checkpoint. This ensures that the records to replay after a restart fit in memory.
const FLUSH_CHECKPOINT_BYTES: u64 = 16 << 20;

/// The time to replay small entries depends on their number, not on their size.
const REPLAY_ENTRIES_MAX: u64 = 1_000_000;

/// The checkpoint interval on a nearly full disk, where deletes must free their space quickly.
pub(crate) const FULL_DISK_INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 2 });

/// The parts of the disk's state that decide whether a checkpoint is due.
#[derive(Default)]
pub(crate) struct DiskState {
    /// Whether anything has changed since the last checkpoint.
    pub(crate) is_dirty: bool,
    pub(crate) is_replayed: bool,
    pub(crate) is_nearly_full: bool,
    pub(crate) is_memtable_full: bool,
    /// Whether a compaction needs a checkpoint to delete its segments.
    pub(crate) is_compaction_waiting: bool,
    pub(crate) memtable_bytes: u64,
    pub(crate) unflushed_entries: u64,
    /// How much unflushed data the free space allows.
    pub(crate) deferred_bytes_max: u64,
}

pub(crate) struct CheckpointSchedule {
    /// The bytes of log that the last checkpoint does not cover.
    pub(crate) logged_bytes: u64,
    /// The value of `logged_bytes` when the latest flush began.
    pub(crate) flushed_bytes: u64,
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
            flushed_bytes: 0,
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

    /// Whether to make a checkpoint as soon as the memtable has been flushed.
    pub(crate) fn is_due(&self, disk: &DiskState, options: &DiskOptions, now: Instant) -> bool {
        let (logged, age) = (self.logged_bytes, now.duration_since(self.last));
        let bounds_replay = logged >= options.checkpoint_bytes
            || disk.unflushed_entries >= REPLAY_ENTRIES_MAX
            || logged >= FLUSH_CHECKPOINT_BYTES && disk.is_memtable_full
            || age >= options.checkpoint_interval;
        let frees_space = logged >= disk.deferred_bytes_max
            || disk.is_nearly_full && age >= FULL_DISK_INTERVAL
            || disk.is_compaction_waiting && disk.memtable_bytes < FLUSH_CHECKPOINT_BYTES;
        let is_cheap =
            age.min(now.duration_since(self.used_at)) >= QUIET_SPAN || self.after_replay && disk.is_replayed;
        disk.is_dirty
            && self.unconfirmed_low_water.is_none()
            && (self.wanted.is_some() || bounds_replay || frees_space || is_cheap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut CheckpointSchedule, &mut DiskState);

    /// Whether a checkpoint is due after these changes to a busy disk that made its last one 5 s ago.
    fn is_due(changes: &[Change]) -> bool {
        let last = Instant::now() + Duration::from_secs(3_600);
        let mut schedule = CheckpointSchedule::new(last, Lsn(1), false);
        let mut disk = DiskState { is_dirty: true, deferred_bytes_max: u64::MAX, ..DiskState::default() };
        disk.memtable_bytes = FLUSH_CHECKPOINT_BYTES;
        changes.iter().for_each(|change| change(&mut schedule, &mut disk));
        schedule.is_due(&disk, &DiskOptions::default(), last + Duration::from_secs(5))
    }

    #[test]
    fn each_trigger_needs_all_of_its_conditions_a_change_and_no_checkpoint_in_progress() {
        let triggers: [&[Change]; 10] = [
            &[|_, disk| disk.unflushed_entries = REPLAY_ENTRIES_MAX],
            &[|schedule, _| schedule.wanted = Some(Lsn(2))],
            &[|schedule, _| schedule.logged_bytes = DiskOptions::default().checkpoint_bytes],
            &[
                |schedule, _| schedule.logged_bytes = FLUSH_CHECKPOINT_BYTES,
                |_, disk| disk.is_memtable_full = true,
            ],
            &[|schedule, _| schedule.last -= DiskOptions::default().checkpoint_interval],
            &[|schedule, _| schedule.logged_bytes = 9, |_, disk| disk.deferred_bytes_max = 9],
            &[|_, disk| disk.is_nearly_full = true],
            &[|_, disk| disk.is_compaction_waiting = true, |_, disk| disk.memtable_bytes -= 1],
            &[|schedule, _| schedule.last -= QUIET_SPAN, |schedule, _| schedule.used_at -= QUIET_SPAN],
            &[|schedule, _| schedule.after_replay = true, |_, disk| disk.is_replayed = true],
        ];
        let obstacles: [Change; 2] =
            [|_, disk| disk.is_dirty = false, |schedule, _| schedule.unconfirmed_low_water = Some(Lsn(1))];
        for (number, trigger) in triggers.into_iter().enumerate() {
            assert!(is_due(trigger), "trigger {number}");
            assert!(!is_due(&trigger[1..]) && !is_due(&trigger[..trigger.len() - 1]), "trigger {number}");
            assert!(
                obstacles.iter().all(|obstacle| !is_due(&[trigger, &[*obstacle]].concat())),
                "trigger {number}"
            );
        }
    }
}
