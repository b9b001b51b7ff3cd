//! When tombstone GC has work to do on a record.

use super::Record;
use crate::time::{Timestamp, WallTime};

/// A record's pins are released once it has more old ones than this. Fewer are not worth a round.
const SPARE_PINS: usize = 8;

/// A context is compacted once it has more unused entries than this. That exceeds the maximum number of replicas,
/// whose current actors must be kept, so every compaction removes some entries.
const SPARE_ENTRIES: usize = 11;

impl Record {
    /// The record's *due time*: GC need not read it until its grace period has passed since this time. `None` if
    /// GC has nothing to do until the record changes, unless its marks are [ahead of node time][ahead].
    ///
    /// [ahead]: crate::causality::Operations::are_ahead_of
    #[must_use]
    pub fn due_time(&self) -> Option<WallTime> {
        if self.has_late_increments() || self.has_long_context(WallTime(u64::MAX)) {
            return Some(WallTime::default());
        }
        // GC's scan finds the locks that no request touches.
        if let Some(lock) = self.lock() {
            return Some(lock.dot.at.millis());
        }
        let removal = self.gone_from().map(|_| self.idle_from());
        removal.into_iter().chain(self.spare_pins_from()).min()
    }

    /// The time of the newest operation or ballot, or the time at which the last value expires if that is later.
    #[must_use]
    pub fn idle_from(&self) -> WallTime {
        let gone_from = self.gone_from().unwrap_or_default();
        planted!(CollectedBeforeExpiry => let gone_from = WallTime::default());
        // A later Paxos ballot must exceed the last promised ballot even after the record is gone. Ballots are
        // derived from the time, so the clocks must have passed the time of the promised ballot.
        let promised = self.promised().map(|ballot| Timestamp(ballot.round).millis());
        let pinned = self.start_of_pin(self.pins().saturating_sub(1));
        self.operations().newest().max(pinned).max(promised).unwrap_or_default().max(gone_from)
    }

    /// Since when the record has had enough pins to be worth releasing them.
    #[must_use]
    pub fn spare_pins_from(&self) -> Option<WallTime> {
        self.start_of_pin(SPARE_PINS).filter(|_| !self.is_register())
    }

    /// Whether the context is worth compacting, if the marks before this time may be dropped.
    #[must_use]
    pub fn has_long_context(&self, marks_before: WallTime) -> bool {
        self.context().len() > SPARE_ENTRIES
            && !self.is_tombstone()
            && self.compactable(&[], marks_before) > SPARE_ENTRIES
    }
}
