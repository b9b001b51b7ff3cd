//! The scrub: repeatedly verifies the store against the slot checksums in the log, slot by slot.

use std::time::{Duration, Instant};

use starling_core::ring::slot::{SLOTS, Slot};

/// The maximum number of slots verified per chunk. Flushing continues between chunks.
const CHUNK_SLOTS_MAX: u64 = 256;

/// The approximate size of a chunk, small enough not to delay flushes noticeably. The first pass after a
/// start uses the larger [`FIRST_CHUNK_BYTES`] instead, which is the most that can be read without delaying a
/// flush for too long.
const CHUNK_BYTES: u64 = 256 << 10;
const FIRST_CHUNK_BYTES: u64 = 4 << 20;

/// The minimum interval between chunks, however small they are.
const CHUNK_INTERVAL_MIN: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 1_000 });

/// The scrub's position and schedule.
///
/// sled can open a corrupt file without an error and silently drop keys, and data that is never read can rot
/// on disk, so all slots are reread continuously. The first pass after a start runs as fast as flushing
/// allows, because a slot with missing records goes undetected until it is checked. That pass skips the slots
/// that the warm-up has already verified during startup. Later passes are slow.
#[derive(Debug)]
pub(super) struct Scrub {
    next: u16,
    is_first_pass: bool,
    due: Instant,
    bytes_per_second: u64,
    /// Bytes read since the last [`take_uncharged_bytes`](Scrub::take_uncharged_bytes), excluding the first
    /// pass.
    uncharged_bytes: u64,
    pub(super) bytes: u64,
    pub(super) passes: u64,
}

impl Scrub {
    /// `is_fresh` says that the store has always been empty.
    pub(super) fn new(is_fresh: bool, bytes_per_second: u64, now: Instant) -> Scrub {
        let passes = u64::from(is_fresh);
        Scrub {
            next: 0,
            is_first_pass: !is_fresh,
            due: now + CHUNK_INTERVAL_MIN,
            bytes_per_second,
            uncharged_bytes: 0,
            bytes: 0,
            passes,
        }
    }

    /// Whether all slots have been verified since startup.
    pub(super) fn is_verified(&self) -> bool {
        !self.is_first_pass
    }

    /// When the next chunk is due; `None` if the scrub is disabled.
    pub(super) fn due(&self) -> Option<Instant> {
        (self.is_first_pass || self.bytes_per_second > 0).then_some(self.due)
    }

    /// Whether a chunk is due.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.is_first_pass || self.bytes_per_second > 0 && self.due <= now
    }

    /// The first and last slot of the next chunk, for a store that holds about `bytes`.
    pub(super) fn next_chunk(&self, bytes: u64) -> Option<(Slot, Slot)> {
        let wanted = if self.is_first_pass { FIRST_CHUNK_BYTES } else { CHUNK_BYTES };
        let per_slot = bytes / u64::from(SLOTS) + 1;
        // The result is at most `CHUNK_SLOTS_MAX`, so the cast cannot truncate.
        let slots = (wanted / per_slot).clamp(1, CHUNK_SLOTS_MAX) as u16;
        let last = (self.next + (slots - 1)).min(SLOTS - 1);
        Some((Slot::new(self.next).ok()?, Slot::new(last).ok()?))
    }

    /// Records that the chunk ending at slot `last` was verified, reading `bytes`. Returns whether this
    /// completes a pass.
    pub(super) fn on_compared(&mut self, last: Slot, bytes: u64, now: Instant) -> bool {
        self.bytes += bytes;
        if !self.is_first_pass {
            self.uncharged_bytes += bytes;
        }
        let micros = bytes.saturating_mul(1_000_000) / self.bytes_per_second.max(1);
        self.due = now + Duration::from_micros(micros).max(CHUNK_INTERVAL_MIN);
        self.next = last.get() + 1;
        let is_over = self.next >= SLOTS;
        if is_over {
            self.next = 0;
            self.passes += 1;
            self.is_first_pass = false;
        }
        is_over
    }

    /// Returns the bytes read since the last call, to be charged to the node's repair budget. The first pass
    /// is not charged, because the node is waiting for it.
    pub(super) fn take_uncharged_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.uncharged_bytes)
    }

    /// If a chunk is due, delays it by `wait` to stay within the budget.
    pub(super) fn postpone(&mut self, now: Instant, wait: Duration) {
        if !self.is_first_pass && self.due <= now {
            self.due = now + wait;
        }
    }

    /// Starts over with a first pass.
    pub(super) fn restart_verification(&mut self) {
        (self.next, self.is_first_pass) = (0, true);
    }

    /// Stops the scrub, before the disk is closed.
    pub(super) fn stop(&mut self) {
        self.is_first_pass = false;
        self.bytes_per_second = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_covers_every_slot_once_at_the_configured_rate() {
        let now = Instant::now();
        let mut scrub = Scrub::new(false, 1 << 20, now);
        // With 64 KiB per slot, a chunk has 64 slots in the first pass and four after that.
        let bytes = u64::from(SLOTS) << 16;
        for (at_once, is_first) in [(63, true), (3, false)] {
            let mut expected = 0;
            loop {
                assert_eq!(scrub.is_due(now), is_first);
                let (first, last) = scrub.next_chunk(bytes).unwrap();
                assert_eq!(first.get(), expected);
                assert!(
                    (at_once..=at_once + 1).contains(&(last.get() - first.get() + 1))
                        || last.get() == SLOTS - 1
                );
                expected = last.get() + 1;
                if scrub.on_compared(last, 3 << 20, now) {
                    break;
                }
                assert_eq!(scrub.due, now + Duration::from_secs(3));
            }
            assert_eq!(expected, SLOTS);
            assert!(scrub.is_verified());
        }
        assert_eq!(scrub.passes, 2);
        assert!(scrub.is_due(now + Duration::from_secs(3)));
        scrub.stop();
        assert!(!scrub.is_due(now + Duration::from_secs(3_600)) && scrub.due().is_none());
    }

    #[test]
    fn scrub_is_charged_and_delayed_only_after_the_first_pass() {
        let now = Instant::now();
        let mut scrub = Scrub::new(false, 1 << 20, now);
        let wait = Duration::from_secs(5);
        scrub.postpone(now + CHUNK_INTERVAL_MIN, wait);
        assert!(scrub.is_due(now + CHUNK_INTERVAL_MIN), "the node waits for the first pass");
        assert!(scrub.on_compared(Slot::new(SLOTS - 1).unwrap(), 7 << 20, now));
        assert_eq!(scrub.take_uncharged_bytes(), 0);
        scrub.postpone(now, wait);
        assert_eq!(scrub.due, now + Duration::from_secs(7), "a step that is not yet due is not postponed");
        let now = now + Duration::from_secs(7);
        scrub.postpone(now, wait);
        assert!(!scrub.is_due(now) && scrub.is_due(now + wait));
        scrub.on_compared(Slot::new(3).unwrap(), 9, now);
        scrub.on_compared(Slot::new(7).unwrap(), 1, now);
        assert_eq!((scrub.take_uncharged_bytes(), scrub.take_uncharged_bytes()), (10, 0));
    }

    #[test]
    fn scrub_step_covers_at_least_one_slot() {
        let scrub = Scrub::new(true, 1, Instant::now());
        let (first, last) = scrub.next_chunk(u64::MAX).unwrap();
        assert_eq!((first.get(), last.get()), (0, 0));
        let (first, last) = scrub.next_chunk(0).unwrap();
        assert_eq!((first.get(), last.get()), (0, 255));
    }
}
