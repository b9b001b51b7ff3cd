//! Compaction: copies all records into a new store, because sled's file never shrinks.
//!
//! ```text
//!  store ── copied in chunks, in key order ──▶ store-2
//!    ▲                                            ▲
//!  all updates                                  updates to keys already copied
//!
//!  then: verify the copy against the slot checksums, sync it, replace the file `current`, delete the old store
//! ```
//!
//! The store thread runs every step, one chunk at a time between flush batches, so no key changes while it is
//! being copied. Updates to keys that have been copied go to both stores; the other keys are copied later,
//! with their new contents. Until the file `current` is replaced, the old store is complete, durable and in
//! use, even after a crash.

use std::time::{Duration, Instant};

use starling_core::id::Lsn;
use starling_core::ring::slot::{SLOTS, Slot};

use super::options::DiskOptions;
use super::sled::SledStore;

/// Bytes copied per chunk. A flush batch may have to wait for one chunk.
const CHUNK_BYTES: u64 = if cfg!(test) { 16 << 10 } else { 256 << 10 };

/// The largest chunk, used when copying has fallen behind `compact_bytes_per_second`.
const CHUNK_BYTES_MAX: u64 = 8 * CHUNK_BYTES;

/// The maximum number of slots of the copy to verify per chunk.
const COMPARED_SLOTS_MAX: u64 = if cfg!(test) { 4_096 } else { 256 };

/// A compaction step, run by the store thread.
#[derive(Debug)]
pub(super) enum CompactionTask {
    /// Open a new store next to the current one.
    CreateCopy,
    /// Copy about this many bytes.
    Copy(u64),
    /// Sync the copy, then make it the current store. The copy has all log entries up to this LSN.
    Switch(Lsn),
    /// Close and delete the old store.
    RemoveOld,
    /// Close and delete the copy.
    Abort,
    /// Remove a key from the copy.
    #[cfg(test)]
    CorruptCopy,
}

/// The store thread's report on a finished step.
#[derive(Debug)]
pub(super) enum CompactionEvent {
    /// The new store is open.
    CopyCreated,
    /// This many bytes were copied; `is_all` says whether the copy is complete.
    Copied { bytes: u64, is_all: bool },
    /// The copy is now the current store. Carries a handle to it.
    Switched(SledStore),
    /// The old store or the copy has been deleted.
    Removed,
    #[cfg(test)]
    CopyCorrupted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No compaction is requested.
    Idle,
    /// The store is too large; the first step is due.
    Requested,
    /// The new store is being opened.
    CreatingCopy,
    /// Records are being copied.
    Copying,
    /// The copy is being verified against the slot checksums in the log. Holds the next slot to check.
    Comparing(u16),
    /// The copy is complete and verified, and is becoming the current store.
    Switching,
    /// The copy is the current store; the old one is being removed.
    RemovingOld,
    /// The copy is being removed.
    Aborting,
}

/// Decides when the store is compacted, and which step comes next.
#[derive(Debug)]
pub(super) struct Compaction {
    phase: Phase,
    /// When the next step may begin; limits the rate to `compact_bytes_per_second`.
    due: Instant,
    /// The store is not compacted again until it exceeds this size on disk. Set when a compaction finishes or
    /// is aborted.
    tolerated_bytes: u64,
    /// The size of the live data when `tolerated_bytes` was set. If the live data shrinks below this size,
    /// the tolerated size is scaled down in proportion. With a fixed tolerance, an emptied store would never
    /// release its space.
    tolerated_for_live: u64,
    /// Whether the node was refusing writes when the compaction began.
    began_on_full_disk: bool,
    /// Number of completed compactions.
    pub(super) count: u64,
}

/// The next action of a compaction.
pub(super) enum NextStep {
    Run(CompactionTask),
    /// Verify this range of slots of the copy against the slot checksums in the log.
    Compare(Slot, Slot),
}

impl Compaction {
    pub(super) fn new(now: Instant) -> Compaction {
        Compaction {
            phase: Phase::Idle,
            due: now,
            tolerated_bytes: 0,
            tolerated_for_live: 0,
            began_on_full_disk: false,
            count: 0,
        }
    }

    /// `tolerated_bytes`, scaled down if the live data has shrunk to `live` bytes.
    fn tolerated_size(&self, live: u64) -> u64 {
        if live >= self.tolerated_for_live {
            return self.tolerated_bytes;
        }
        (u128::from(self.tolerated_bytes) * u128::from(live) / u128::from(self.tolerated_for_live)) as u64
    }

    /// Requests a compaction if the store's files (`disk_bytes`) are too large for its keys and records
    /// (`live`). `free` is the file system's free space in bytes.
    pub(super) fn start_if_needed(&mut self, disk_bytes: u64, live: u64, free: u64, options: &DiskOptions) {
        let limit = (live.saturating_mul(options.compact_percent) / 100).max(options.compact_floor_bytes);
        let is_too_large = options.compact_percent > 0 && disk_bytes > limit.max(self.tolerated_size(live));
        if self.phase != Phase::Idle || !is_too_large {
            return;
        }
        self.began_on_full_disk = free < options.free_space_floor;
        // Estimate the size of the copy as the smaller of the original's size and `limit`. If the estimate is
        // too low, the compaction aborts when space runs out.
        if free < self.free_bytes_min(options).saturating_add(disk_bytes.min(limit)) {
            tracing::warn!(
                taken = disk_bytes,
                live,
                free,
                "the store needs compaction, but there is not enough free space"
            );
            (self.tolerated_bytes, self.tolerated_for_live) = (disk_bytes + disk_bytes / 4, live);
            return;
        }
        tracing::info!(taken = disk_bytes, live, "compacting the store");
        self.phase = Phase::Requested;
    }

    /// Requests a compaction regardless of the store's size.
    #[cfg(test)]
    pub(super) fn request(&mut self) {
        self.phase = Phase::Requested;
    }

    /// Whether the copy is being verified against the slot checksums in the log.
    pub(super) fn is_comparing(&self) -> bool {
        matches!(self.phase, Phase::Comparing(_))
    }

    /// Whether a compaction is requested or in progress.
    pub(super) fn is_running(&self) -> bool {
        self.phase != Phase::Idle
    }

    /// When the next step is due; `None` if no compaction is running.
    pub(super) fn due(&self) -> Option<Instant> {
        self.is_running().then_some(self.due)
    }

    /// The next step, if one is due. The store has all entries up to `flushed_through` and holds about `live`
    /// bytes.
    pub(super) fn next(
        &mut self,
        flushed_through: Lsn,
        live: u64,
        now: Instant,
        options: &DiskOptions,
    ) -> Option<NextStep> {
        if self.due > now {
            return None;
        }
        let task = match self.phase {
            Phase::Idle | Phase::CreatingCopy => return None,
            Phase::Requested => {
                // Take the live size now, not at the end: a record that is removed after it was copied still
                // takes space in the copy, which only the next compaction reclaims.
                self.tolerated_for_live = live;
                self.phase = Phase::CreatingCopy;
                CompactionTask::CreateCopy
            }
            // Large flushes delay the chunks. A late chunk is made larger to catch up, because a copy that is
            // slower than the incoming writes would never finish.
            Phase::Copying => {
                let late_millis = now.duration_since(self.due).as_millis() as u64;
                let late_bytes = late_millis.saturating_mul(options.compact_bytes_per_second) / 1_000;
                CompactionTask::Copy(CHUNK_BYTES.saturating_add(late_bytes).min(CHUNK_BYTES_MAX))
            }
            Phase::Comparing(next) => {
                let slots = (CHUNK_BYTES / (live / u64::from(SLOTS) + 1)).clamp(1, COMPARED_SLOTS_MAX) as u16;
                let last = (next + (slots - 1)).min(SLOTS - 1);
                return Some(NextStep::Compare(Slot::new(next).ok()?, Slot::new(last).ok()?));
            }
            Phase::Switching => CompactionTask::Switch(flushed_through),
            Phase::RemovingOld => CompactionTask::RemoveOld,
            Phase::Aborting => CompactionTask::Abort,
        };
        Some(NextStep::Run(task))
    }

    /// Handles the store thread's report on a step. `disk_bytes` is the size of the current store's files.
    pub(super) fn on_event(
        &mut self,
        event: &CompactionEvent,
        disk_bytes: u64,
        now: Instant,
        options: &DiskOptions,
    ) {
        match event {
            // The compaction may have been aborted meanwhile.
            CompactionEvent::CopyCreated if self.phase == Phase::CreatingCopy => self.phase = Phase::Copying,
            CompactionEvent::CopyCreated => {}
            CompactionEvent::Copied { bytes, is_all } => {
                self.pace(*bytes, now, options);
                if *is_all && self.phase == Phase::Copying {
                    self.phase = Phase::Comparing(0);
                }
            }
            CompactionEvent::Switched(_) => {
                self.phase = Phase::RemovingOld;
                self.count += 1;
            }
            CompactionEvent::Removed => {
                // Compact again only after the store has grown by half. The size limit alone could trigger
                // endless compactions, because with small records even a freshly compacted sled file may
                // exceed it.
                self.tolerated_bytes = disk_bytes + disk_bytes / 2;
                tracing::info!(
                    taken = disk_bytes,
                    rewritten = self.phase == Phase::RemovingOld,
                    "compaction ended"
                );
                self.phase = Phase::Idle;
            }
            #[cfg(test)]
            CompactionEvent::CopyCorrupted => {}
        }
    }

    /// Handles the result of verifying a chunk of the copy. `is_valid` says whether it had the expected
    /// contents.
    pub(super) fn on_compared(
        &mut self,
        last: Slot,
        bytes: u64,
        is_valid: bool,
        now: Instant,
        options: &DiskOptions,
    ) {
        self.pace(bytes, now, options);
        if let Phase::Comparing(_) = self.phase {
            self.phase = match last.get() + 1 {
                _ if !is_valid => Phase::Aborting,
                SLOTS.. => Phase::Switching,
                next => Phase::Comparing(next),
            };
        }
    }

    /// The free space that a compaction must leave. Normally this is `free_space_floor`, so that the
    /// compaction does not make the node refuse writes. If the node was already refusing writes, the
    /// compaction may use more of the space, because compacting may be the only way to recover.
    fn free_bytes_min(&self, options: &DiskOptions) -> u64 {
        if self.began_on_full_disk { options.free_space_reserve() } else { options.free_space_floor }
    }

    /// Aborts the compaction if free space has dropped below the amount that it must leave free.
    pub(super) fn abort_if_out_of_space(&mut self, free: u64, now: Instant, options: &DiskOptions) {
        if free < self.free_bytes_min(options) {
            self.abort(now);
        }
    }

    /// Aborts the compaction unless the copy is already the current store. Called when space runs out and
    /// when the disk is closed. The cleanup is due immediately, regardless of the configured rate.
    pub(super) fn abort(&mut self, now: Instant) {
        self.due = self.due.min(now);
        match self.phase {
            Phase::CreatingCopy | Phase::Copying | Phase::Comparing(_) => self.phase = Phase::Aborting,
            Phase::Requested => self.phase = Phase::Idle,
            // Nothing to abort. In `Switching` the store thread may already be making the copy current, and
            // in the later phases only cleanup is left.
            Phase::Idle | Phase::Switching | Phase::RemovingOld | Phase::Aborting => {}
        }
    }

    /// Schedules the next step after one that read `bytes`.
    fn pace(&mut self, bytes: u64, now: Instant, options: &DiskOptions) {
        // After an abort, reports on earlier steps must not delay the cleanup.
        if !matches!(self.phase, Phase::Copying | Phase::Comparing(_)) {
            return;
        }
        let micros = bytes.saturating_mul(1_000_000) / options.compact_bytes_per_second.max(1);
        self.due = now + Duration::from_micros(micros);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn options() -> DiskOptions {
        DiskOptions { free_space_floor: 100 * MIB, ..DiskOptions::default() }
    }

    #[test]
    fn compaction_starts_when_store_is_large_mostly_dead_and_space_suffices() {
        let now = Instant::now();
        let starts = |taken: u64, live: u64, free: u64| {
            let mut compaction = Compaction::new(now);
            compaction.start_if_needed(taken * MIB, live * MIB, free * MIB, &options());
            compaction.is_running()
        };
        assert!(starts(301, 100, 1_000));
        assert!(!starts(300, 100, 1_000), "not yet above three times the live data");
        assert!(starts(65, 0, 1_000));
        assert!(!starts(64, 0, 1_000), "too small to be worth compacting");
        assert!(!starts(301, 100, 399), "the copy would use up the free space");
        assert!(starts(1_000, 0, 164), "a nearly full disk needs compaction most");
        assert!(starts(1_000, 0, 99), "below the free-space floor, compaction may use all but the reserve");
        assert!(!starts(1_000, 0, 88));
        let mut off = Compaction::new(now);
        off.start_if_needed(900 * MIB, 1, u64::MAX, &DiskOptions { compact_percent: 0, ..options() });
        assert!(!off.is_running());
    }

    #[test]
    fn compaction_without_effect_is_not_repeated_immediately() {
        let now = Instant::now();
        let mut compaction = Compaction::new(now);
        // In this test, sled's file is 400 MiB after each compaction, regardless of the live data.
        let cases = [
            (400, 100, true),
            (400, 100, false),
            (590, 100, false),
            (610, 100, true),
            (400, 70, false),
            // With less live data a compaction may help again, so one is tried.
            (400, 60, true),
            (400, 60, false),
            (400, 100, false),
            (400, 0, true),
            (400, 0, false),
        ];
        for (taken, live, is_started) in cases {
            compaction.start_if_needed(taken * MIB, live * MIB, u64::MAX, &options());
            assert_eq!(compaction.is_running(), is_started, "{taken} MiB on disk, {live} MiB live");
            if is_started {
                assert!(matches!(
                    compaction.next(Lsn(7), live * MIB, now, &options()),
                    Some(NextStep::Run(CompactionTask::CreateCopy))
                ));
                compaction.abort(now);
                compaction.on_event(&CompactionEvent::Removed, 400 * MIB, now, &options());
            }
        }
    }

    #[test]
    fn steps_run_in_order_and_a_wrong_copy_aborts() {
        let now = Instant::now();
        for is_valid in [true, false] {
            let mut compaction = Compaction::new(now);
            let task =
                |compaction: &mut Compaction, now| match compaction.next(Lsn(7), u64::MAX, now, &options()) {
                    Some(NextStep::Run(task)) => format!("{task:?}"),
                    Some(NextStep::Compare(first, last)) => {
                        format!("Compare {} to {}", first.get(), last.get())
                    }
                    None => "None".to_owned(),
                };
            assert_eq!(task(&mut compaction, now), "None");
            compaction.start_if_needed(100 * MIB, 0, u64::MAX, &options());
            assert_eq!(task(&mut compaction, now), "CreateCopy");
            compaction.on_event(&CompactionEvent::CopyCreated, 0, now, &options());
            let copy = format!("{:?}", CompactionTask::Copy(CHUNK_BYTES));
            assert_eq!(task(&mut compaction, now), copy);
            compaction.on_event(
                &CompactionEvent::Copied { bytes: 16 * MIB, is_all: false },
                0,
                now,
                &options(),
            );
            assert_eq!(task(&mut compaction, now), "None", "16 MiB uses up one second's budget");
            let now = now + Duration::from_secs(1);
            assert_eq!(task(&mut compaction, now), copy);
            let most = format!("{:?}", CompactionTask::Copy(CHUNK_BYTES_MAX));
            assert_eq!(
                task(&mut compaction, now + Duration::from_secs(9)),
                most,
                "a late step copies more to catch up"
            );
            compaction.on_event(&CompactionEvent::Copied { bytes: 0, is_all: true }, 0, now, &options());
            assert_eq!(task(&mut compaction, now), "Compare 0 to 0");
            compaction.on_compared(Slot::new(0).unwrap(), 0, is_valid, now, &options());
            if !is_valid {
                assert_eq!(task(&mut compaction, now), "Abort");
                continue;
            }
            assert_eq!(task(&mut compaction, now), "Compare 1 to 1");
            let comparing = Compaction { phase: compaction.phase, ..Compaction::new(now) };
            for phase in [Phase::CreatingCopy, Phase::Copying, comparing.phase] {
                let mut aborted = Compaction { phase, ..Compaction::new(now) };
                aborted.due = now + Duration::from_secs(1_000);
                aborted.abort(now);
                aborted.on_event(&CompactionEvent::CopyCreated, 0, now, &options());
                aborted.on_event(
                    &CompactionEvent::Copied { bytes: 99 * MIB, is_all: true },
                    0,
                    now,
                    &options(),
                );
                aborted.on_compared(Slot::new(SLOTS - 1).unwrap(), 99 * MIB, true, now, &options());
                assert_eq!(task(&mut aborted, now), "Abort", "{phase:?}");
            }
            compaction.on_compared(Slot::new(SLOTS - 1).unwrap(), 0, true, now, &options());
            assert_eq!(task(&mut compaction, now), format!("{:?}", CompactionTask::Switch(Lsn(7))));
        }
    }
}
