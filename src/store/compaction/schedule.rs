//! Decides when a compaction starts, and when its next step may run.

use std::time::{Duration, Instant};

use starling_core::id::Lsn;

use super::Progress;
use crate::DiskOptions;
use crate::usage::StoreSize;

/// Even on a full disk, it is not worth moving all values to free less than this share of the value log.
/// Segments without live data are deleted regardless.
pub(super) const GARBAGE_PERCENT_MIN: u64 = 2;

#[derive(Debug, Default)]
pub(crate) struct CompactionSchedule {
    state: State,
    /// Number of completed compactions.
    pub(crate) count: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Idle,
    /// The next step is due at this time.
    Running(Instant),
    /// The victims may be deleted once a checkpoint has a low-water mark beyond this LSN. A sync of sled
    /// would not be enough: corruption after the last checkpoint looks like a torn write, and rolls sled
    /// back.
    AwaitingCheckpoint(Lsn),
}

impl CompactionSchedule {
    /// Starts a compaction if the value log is too large for its live data, or if its garbage exceeds the
    /// disk space that is left for writes.
    pub(crate) fn start_if_needed(&mut self, size: StoreSize, free_bytes: u64, options: &DiskOptions) {
        let StoreSize { live_bodies, value_log, .. } = size;
        let garbage = value_log.saturating_sub(live_bodies);
        let limit =
            (live_bodies.saturating_mul(options.compact_percent) / 100).max(options.compact_floor_bytes);
        let is_too_large = options.compact_percent > 0 && value_log > limit;
        let is_space_short = garbage > free_bytes.saturating_sub(options.free_space_floor);
        if !self.is_running()
            && (is_too_large || is_space_short)
            && (garbage > value_log * GARBAGE_PERCENT_MIN / 100 || size.dead_segments > 0)
        {
            tracing::info!(bytes = value_log, live_bytes = live_bodies, "compacting the value log");
            self.request();
        }
    }

    /// Starts a compaction regardless of the store's size.
    pub(crate) fn request(&mut self) {
        self.state = State::Running(Instant::now());
    }

    pub(crate) fn is_running(&self) -> bool {
        self.state != State::Idle
    }

    pub(crate) fn awaits_checkpoint(&self) -> bool {
        matches!(self.state, State::AwaitingCheckpoint(_))
    }

    /// When the next step is due, if there is one.
    pub(crate) fn due(&self) -> Option<Instant> {
        if let State::Running(due) = self.state { Some(due) } else { None }
    }

    /// Handles the result of a step. `last` is the LSN of the latest log entry.
    pub(crate) fn on_step(&mut self, progress: Progress, last: Lsn, options: &DiskOptions) {
        self.state = match progress {
            Progress::Continues(bytes) => {
                let micros = bytes * 1_000_000 / options.compact_bytes_per_second.max(1);
                State::Running(Instant::now() + Duration::from_micros(micros))
            }
            Progress::Emptied => State::AwaitingCheckpoint(last),
            Progress::Finished => {
                tracing::info!("compaction finished");
                self.count += 1;
                State::Idle
            }
            Progress::OutOfSpace => {
                tracing::warn!("the store needs compaction, but there is not enough free space");
                State::Idle
            }
        };
    }

    /// Call when a checkpoint's log entry has been synced.
    pub(crate) fn on_checkpoint(&mut self, low_water: Lsn) {
        if matches!(self.state, State::AwaitingCheckpoint(last) if low_water > last) {
            self.state = State::Running(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_starts_when_the_log_is_mostly_garbage_or_space_is_short() {
        let starts = |compact_percent, value_log: u64, live: u64, free: u64| {
            let options = DiskOptions { compact_percent, free_space_floor: 100 << 20, ..Default::default() };
            let size = StoreSize {
                live: live << 20,
                live_bodies: live << 20,
                value_log: value_log << 20,
                dead_segments: 0,
            };
            let mut schedule = CompactionSchedule::default();
            schedule.start_if_needed(size, free << 20, &options);
            schedule.is_running()
        };
        assert!(starts(300, 301, 100, 1_000) && !starts(300, 300, 100, 1_000));
        assert!(starts(300, 65, 0, 1_000) && !starts(300, 64, 0, 1_000));
        assert!(starts(300, 150, 100, 149) && !starts(300, 150, 100, 150));
        assert!(starts(0, 500, 100, 499) && !starts(0, 500, 100, 1_000));
        assert!(starts(50, 103, 100, 0) && !starts(50, 101, 100, 0));
    }

    #[test]
    fn victims_are_deleted_only_after_a_checkpoint_beyond_the_last_move() {
        let mut schedule = CompactionSchedule::default();
        schedule.on_step(Progress::Emptied, Lsn(7), &DiskOptions::default());
        schedule.on_checkpoint(Lsn(7));
        assert!(schedule.due().is_none());
        schedule.on_checkpoint(Lsn(8));
        assert!(schedule.due().is_some());
    }
}
