//! Decides when a compaction starts, and when its next step may run.

use std::time::{Duration, Instant};

use starling_core::id::Lsn;

use super::{Progress, Target};
use crate::options::DiskOptions;
use crate::records::usage::StoreSize;

/// Even on a full disk, it is not worth moving all values to free less than this share of the value log.
/// Segments without live data are deleted regardless.
pub(super) const GARBAGE_PERCENT_MIN: u64 = 2;

/// sled's file is compacted when it exceeds this many times the size of the headers. In a store that has not
/// shrunk, it is a few times their size.
const DATABASE_FACTOR_MAX: u64 = 16;

/// On a full disk, it is compacted once the headers have shrunk by this share.
const FULL_DISK_SHRINK_PERCENT: u64 = 5;

/// After an outdated copy of the database, the next one waits this many times as long as it took.
const BACK_OFF_FACTOR: u32 = 10;

#[derive(Debug, Default)]
pub(crate) struct CompactionSchedule {
    state: State,
    /// The target of the current or last compaction.
    pub(crate) target: Target,
    pub(crate) database: DatabaseHistory,
    /// Number of completed compactions.
    pub(crate) count: u64,
}

/// The outcome of earlier compactions of sled's file, which can delay the next one.
#[derive(Debug, Default)]
pub(crate) struct DatabaseHistory {
    /// The size of the file and of the headers after the last compaction. The next one waits until the file
    /// has doubled or the headers have halved.
    pub(crate) compacted: (u64, u64),
    /// The largest size of the headers since the last attempt that ran to its end; `None` before the first.
    peak_headers: Option<u64>,
    started: Option<Instant>,
    not_before: Option<Instant>,
    /// A failed database stays in memory, so there is no second attempt.
    has_failed: bool,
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
    /// Starts a compaction if sled's file, which takes `bytes`, is much larger than its contents, or if a full disk would
    /// get back the space of removed keys.
    pub(crate) fn shrink_database_if_needed(
        &mut self,
        bytes: u64,
        size: StoreSize,
        is_full: bool,
        options: &DiskOptions,
    ) {
        self.database.peak_headers = self.database.peak_headers.map(|peak| peak.max(size.headers()));
        let has_shrunk = |peak| 100 * size.headers() < (100 - FULL_DISK_SHRINK_PERCENT) * peak;
        let frees_space = is_full
            && bytes > options.compact_floor_bytes
            && self.database.peak_headers.is_none_or(has_shrunk);
        let DatabaseHistory { compacted: (last_bytes, last_headers), not_before, has_failed, .. } =
            self.database;
        let is_too_large = bytes > (size.headers() * DATABASE_FACTOR_MAX).max(options.compact_floor_bytes);
        let has_changed = bytes > 2 * last_bytes || 2 * size.headers() < last_headers;
        let may_start = !self.is_running() && !has_failed && not_before <= Some(Instant::now());
        if (is_too_large && has_changed || frees_space) && may_start {
            tracing::info!(bytes, live_bytes = size.headers(), "compacting sled's file");
            self.request(Target::Database);
        }
    }

    /// Starts a compaction if the value log is too large for its live data, or if its garbage exceeds the
    /// disk space that is left for writes.
    pub(crate) fn collect_values_if_needed(
        &mut self,
        size: StoreSize,
        free_bytes: u64,
        options: &DiskOptions,
    ) {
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
            self.request(Target::ValueLog);
        }
    }

    /// Starts a compaction regardless of the store's size.
    pub(crate) fn request(&mut self, target: Target) {
        (self.state, self.target) = (State::Running(Instant::now()), target);
        if target == Target::Database {
            self.database.started = Some(Instant::now());
        }
    }

    /// Whether the database is being copied. A flush would make the copy outdated.
    pub(crate) fn is_copying_database(&self) -> bool {
        self.is_running() && self.target == Target::Database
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
        if self.target == Target::Database && matches!(progress, Progress::Finished | Progress::OutOfSpace) {
            self.database.peak_headers = Some(0);
        }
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
            Progress::Outdated => {
                tracing::info!("too many writes to compact sled's file now; the node will try again later");
                let wait = self.database.started.map(|started| started.elapsed() * BACK_OFF_FACTOR);
                self.database.not_before = wait.map(|wait| Instant::now() + wait);
                State::Idle
            }
            Progress::Failed => {
                self.database.has_failed = true;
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
            schedule.collect_values_if_needed(size, free << 20, &options);
            schedule.is_running()
        };
        assert!(starts(300, 301, 100, 1_000) && !starts(300, 300, 100, 1_000));
        assert!(starts(300, 65, 0, 1_000) && !starts(300, 64, 0, 1_000));
        assert!(starts(300, 150, 100, 149) && !starts(300, 150, 100, 150));
        assert!(starts(0, 500, 100, 499) && !starts(0, 500, 100, 1_000));
        assert!(starts(50, 103, 100, 0) && !starts(50, 101, 100, 0));
    }

    #[test]
    fn database_is_compacted_again_only_if_it_has_changed_and_never_after_a_failure() {
        let options = DiskOptions { compact_floor_bytes: 100, ..Default::default() };
        let starts = |compacted, has_failed, bytes, headers| {
            let database = DatabaseHistory { compacted, has_failed, ..Default::default() };
            let mut schedule = CompactionSchedule { database, ..Default::default() };
            schedule.shrink_database_if_needed(
                bytes,
                StoreSize { live: headers, ..Default::default() },
                false,
                &options,
            );
            schedule.is_copying_database()
        };
        assert!(starts((0, 0), false, 161, 10) && !starts((0, 0), false, 160, 10));
        assert!(starts((0, 0), false, 101, 0) && !starts((0, 0), false, 100, 0));
        assert!(starts((500, 10), false, 1_001, 10) && !starts((500, 10), false, 1_000, 10));
        assert!(starts((500, 10), false, 500, 4) && !starts((500, 0), false, 500, 0));
        assert!(!starts((0, 0), true, 1_000, 0));
    }

    #[test]
    fn full_disk_compacts_the_database_each_time_that_it_has_shrunk() {
        let options = DiskOptions { compact_floor_bytes: 100, ..Default::default() };
        let mut schedule = CompactionSchedule::default();
        let steps =
            [(100, false), (100, true), (100, true), (200, true), (190, true), (189, true), (189, true)];
        let started = steps.map(|(live, is_full)| {
            schedule.shrink_database_if_needed(
                400,
                StoreSize { live, ..Default::default() },
                is_full,
                &options,
            );
            let is_started = schedule.is_copying_database();
            if is_started {
                schedule.on_step(Progress::Finished, Lsn(1), &options);
            }
            is_started
        });
        assert_eq!(started, [false, true, false, false, false, true, false]);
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
