//! The scrub: repeatedly verifies the store against the slot checksums in the log, slot by slot.
//!
//! sled can open a corrupt file without an error and silently drop keys, and data that is never read can rot
//! on disk.

use std::time::{Duration, Instant};

use starling_core::ring::slot::{SLOTS, Slot};
use starling_storage::engine::Depth;

/// The approximate limits of a chunk, small enough not to delay flushes noticeably.
const CHUNK_SLOTS_MAX: u64 = 256;
const CHUNK_RECORDS: u64 = 1_024;
const CHUNK_BYTES: u64 = 256 << 10;

/// The verification reads values if it finds a difference.
const VERIFICATION_CHUNK_BYTES: u64 = 16 << 20;

/// The minimum interval between the chunks of a routine pass, however small they are.
const CHUNK_INTERVAL_MIN: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 1_000 });

const FIRST_PASS_BYTES_PER_SECOND: u64 = 16 << 20;

/// The passes over all slots after a start, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    /// Checks the headers, as fast as flushing allows. Listings wait for this.
    Verification,
    /// Reads the values too, to find any that were corrupted while the node was down.
    First,
    /// Like `First`, but at the configured rate and within the node's repair budget. Repeats forever.
    Routine,
}

/// The scrub's position and schedule.
#[derive(Debug)]
pub(crate) struct Scrub {
    pass: Pass,
    next: u16,
    due: Instant,
    bytes_per_second: u64,
    /// Bytes read by routine passes since the last [`take_uncharged_bytes`](Scrub::take_uncharged_bytes).
    uncharged_bytes: u64,
    pub(crate) bytes: u64,
    /// The number of completed passes that have read the values.
    pub(crate) passes: u64,
}

impl Scrub {
    /// `is_fresh` says that the store has always been empty.
    pub(crate) fn new(is_fresh: bool, bytes_per_second: u64, now: Instant) -> Scrub {
        let (pass, due) =
            if is_fresh { (Pass::Routine, now + CHUNK_INTERVAL_MIN) } else { (Pass::Verification, now) };
        Scrub { pass, next: 0, due, bytes_per_second, uncharged_bytes: 0, bytes: 0, passes: is_fresh.into() }
    }

    /// Whether all slots have been checked for missing records since startup.
    pub(crate) fn is_verified(&self) -> bool {
        self.pass != Pass::Verification
    }

    /// When the next chunk is due; `None` if the scrub is disabled.
    pub(crate) fn due(&self) -> Option<Instant> {
        (self.pass != Pass::Routine || self.bytes_per_second > 0).then_some(self.due)
    }

    /// The first and last slot of the next chunk, for a store with this many records and bytes.
    pub(crate) fn next_chunk(&self, records: u64, bytes: u64) -> Option<(Slot, Slot, Depth)> {
        let (wanted, total, depth) = match self.pass {
            Pass::Verification if bytes / VERIFICATION_CHUNK_BYTES > records / CHUNK_RECORDS => {
                (VERIFICATION_CHUNK_BYTES, bytes, Depth::Hashes)
            }
            Pass::Verification => (CHUNK_RECORDS, records, Depth::Hashes),
            Pass::First | Pass::Routine => (CHUNK_BYTES, bytes, Depth::Values),
        };
        // The result is at most `CHUNK_SLOTS_MAX`, so the cast cannot truncate.
        let slots = (wanted * u64::from(SLOTS) / total.max(1)).clamp(1, CHUNK_SLOTS_MAX) as u16;
        let last = (self.next + (slots - 1)).min(SLOTS - 1);
        Some((Slot::new(self.next).ok()?, Slot::new(last).ok()?, depth))
    }

    /// Records that the chunk ending at slot `last` was verified, reading `bytes` of records.
    pub(crate) fn on_compared(&mut self, last: Slot, bytes: u64, now: Instant) {
        self.bytes += bytes;
        let time_at = |rate: u64| Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1));
        if self.pass == Pass::Routine {
            self.uncharged_bytes += bytes;
            self.due = now + time_at(self.bytes_per_second).max(CHUNK_INTERVAL_MIN);
        } else {
            self.due = now + time_at(self.bytes_per_second.max(FIRST_PASS_BYTES_PER_SECOND));
        }
        self.next = (last.get() + 1) % SLOTS;
        if self.next == 0 {
            self.passes += u64::from(self.is_verified());
            self.pass = if self.is_verified() { Pass::Routine } else { Pass::First };
        }
    }

    /// Returns the bytes to be charged to the node's repair budget.
    pub(crate) fn take_uncharged_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.uncharged_bytes)
    }

    /// If a chunk of a routine pass is due, delays it by `wait` to stay within the budget.
    pub(crate) fn postpone(&mut self, now: Instant, wait: Duration) {
        if self.pass == Pass::Routine && self.due <= now {
            self.due = now + wait;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pass_covers_every_slot_once_at_its_own_rate() {
        let now = Instant::now();
        let mut scrub = Scrub::new(false, 1 << 20, now);
        for (slots, depth, bytes, seconds) in
            [(16, Depth::Hashes, 0, 0), (4, Depth::Values, 16 << 20, 1), (4, Depth::Values, 16 << 20, 16)]
        {
            assert_eq!(scrub.is_verified(), depth == Depth::Values);
            for first in (0..SLOTS).step_by(slots.into()) {
                let last = Slot::new(first + slots - 1).unwrap();
                assert_eq!(
                    scrub.next_chunk(1 << 20, 1 << 30),
                    Some((Slot::new(first).unwrap(), last, depth))
                );
                scrub.on_compared(last, bytes, now);
                assert_eq!(scrub.due(), Some(now + Duration::from_secs(seconds)));
            }
        }
        assert_eq!(scrub.passes, 2);
    }

    #[test]
    fn only_routine_passes_are_charged_and_delayed() {
        let (now, wait) = (Instant::now(), Duration::from_secs(5));
        let mut scrub = Scrub::new(false, 1 << 20, now);
        for bytes in [0, 16 << 20] {
            scrub.postpone(now, wait);
            assert_eq!(scrub.due(), Some(now));
            scrub.on_compared(Slot::new(SLOTS - 1).unwrap(), bytes, now);
        }
        let due = now + Duration::from_secs(1);
        scrub.postpone(now, wait);
        assert_eq!(scrub.due(), Some(due), "a chunk that is not yet due is not postponed");
        scrub.postpone(due, wait);
        assert_eq!(scrub.due(), Some(due + wait));
        scrub.on_compared(Slot::new(3).unwrap(), 9, now);
        assert_eq!((scrub.take_uncharged_bytes(), scrub.take_uncharged_bytes()), (9, 0));
    }

    #[test]
    fn chunk_covers_at_least_one_slot() {
        let scrub = Scrub::new(true, 1, Instant::now());
        assert_eq!([u64::MAX, 0].map(|bytes| scrub.next_chunk(0, bytes).unwrap().1.get()), [0, 255]);
    }
}
