//! The marks that a record keeps outside its [window](crate::causality::Operations), so that a retried write stays deleted.
//!
//! An attempt can be *stranded* on a replica that is cut off, while a retry commits on the others. If the value is
//! then deleted, only the marks of the two attempts show that the stranded one is deleted too. So:
//!
//! * A live sibling keeps its mark, however old.
//! * Before a retry writes, it *pins* its operation on a majority. A record keeps every mark of a pinned operation,
//!   including those that arrive later, until a GC round has found them on every replica.
//! * A replica acknowledges a record only if that has its [pins](Record::pins_missing_from).
//!
//! A client sees an attempt only after a majority has acknowledged it, and that majority overlaps the retry's. So
//! either the retry finds the attempt, or the attempt's mark is pinned on a majority before anyone can replace it.
//! See `docs/design/causality.md`.

use std::sync::Arc;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::{Applied, Parts, Record, RecordHash, Refusal};
use crate::causality::{Dot, OperationId, OperationMark};
use crate::codec;
use crate::id::{Actor, GcEpoch};
use crate::time::{Timestamp, WallTime};

/// The number of pins at which a record accepts no more retries. Merges are exempt, and no pin is ever evicted.
pub const PINS_MAX: usize = 1_024;

/// The dot of an *intent*: the pin of an operation of which the record has no mark yet.
const INTENT: Dot = Dot { actor: Actor(0), at: Timestamp(0) };

/// Pins an operation on one replica, as part of a retry's majority read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement {
    pub operation: OperationId,
    /// Whether another attempt is only suspected. Suspicion may fill half of [`PINS_MAX`], and is then ignored, so
    /// that a busy key stays writable, and real retries still fit.
    pub is_precaution: bool,
    /// The slot's last completed GC round.
    pub epoch: GcEpoch,
}

/// Both lists are sorted, and merge by union.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RetainedMarks {
    /// The marks of live siblings that have left the window.
    pub(super) live: Vec<OperationMark>,
    /// A pinned mark may be in the window or in `live` as well.
    pub(super) pins: Vec<OperationMark>,
    /// The pins of operations that started before this time are released. It merges by maximum, so that a replica
    /// which has yet to release them cannot bring them back.
    pub(super) released_before: WallTime,
}

impl RetainedMarks {
    pub(super) fn is_empty(&self) -> bool {
        self.live.is_empty() && self.pins.is_empty() && self.released_before == WallTime::default()
    }

    /// The marks of attempts, without the intents.
    fn iter(&self) -> impl Iterator<Item = &OperationMark> {
        self.pins.iter().filter(|pin| pin.dot != INTENT).chain(&self.live)
    }

    fn is_pinned(&self, operation: OperationId) -> bool {
        self.pins.binary_search_by_key(&operation, |pin| pin.operation).is_ok()
    }

    pub(super) fn join(&mut self, other: &RetainedMarks) {
        add_all(&mut self.live, &other.live);
        add_all(&mut self.pins, &other.pins);
        self.released_before = self.released_before.max(other.released_before);
    }

    fn pins_before(&self, time: WallTime) -> &[OperationMark] {
        &self.pins[..self.pins.partition_point(|pin| pin.operation.started < time)]
    }
}

fn add_all(marks: &mut Vec<OperationMark>, more: &[OperationMark]) {
    if !more.is_empty() && marks != more {
        marks.extend(more);
        marks.sort();
        marks.dedup();
    }
}

impl Record {
    /// The number of pinned marks.
    #[must_use]
    pub fn pins(&self) -> usize {
        self.parts.retained.pins.len()
    }

    /// Whether this operation is pinned.
    #[must_use]
    pub fn is_pinned(&self, operation: OperationId) -> bool {
        self.parts.retained.is_pinned(operation)
    }

    /// Whether a GC round has released the pins of operations as old as this one.
    #[must_use]
    pub fn has_released(&self, operation: OperationId) -> bool {
        operation.started < self.parts.retained.released_before
    }

    /// The dot of an attempt of this operation, if the record has a mark of one.
    pub(super) fn attempt_of(&self, operation: OperationId) -> Option<Dot> {
        let retained = || self.parts.retained.iter().find(|mark| mark.operation == operation);
        self.operations().find(operation).or_else(|| retained().map(|mark| mark.dot))
    }

    /// Whether the record has a mark of a different request with this operation's idempotency key.
    #[must_use]
    pub fn has_other_request_of(&self, operation: OperationId) -> bool {
        self.parts.marks().any(|mark| operation.reuses_key_of(mark.operation))
    }

    /// Pins an operation, however many pins the record has.
    pub fn announce(&mut self, operation: OperationId) {
        let parts = Arc::make_mut(&mut self.parts);
        add_all(&mut parts.retained.pins, &[OperationMark { operation, dot: INTENT }]);
        parts.settle_marks();
    }

    pub(super) fn apply_announcement(announcement: &Announcement, stored: Option<&Record>) -> Applied {
        let Announcement { operation, is_precaution, epoch } = *announcement;
        let mut record = stored.cloned().unwrap_or_else(|| Record::empty_since(epoch));
        // Paxos deduplicates the writes to a register.
        if record.is_register()
            || record.is_pinned(operation)
            || is_precaution && record.pins() >= PINS_MAX / 2
        {
            return Applied::Unchanged { record };
        }
        if record.pins() >= PINS_MAX {
            return Applied::Refused(Refusal::TooManyPins);
        }
        record.announce(operation);
        Applied::Changed { record, amnesia: false }
    }

    /// The operations that this record has pinned, and of which `other` has a mark without a pin.
    #[must_use]
    pub fn pins_missing_from(&self, other: &Record) -> Vec<OperationId> {
        planted!(UnpinnedAcknowledged => return Vec::new());
        if self.pins() == 0 {
            return Vec::new();
        }
        let operations = other.parts.marks().map(|mark| mark.operation);
        operations.filter(|operation| self.is_pinned(*operation) && !other.is_pinned(*operation)).collect()
    }

    /// When the operation of the pin with this index started. Pins are ordered by age.
    #[must_use]
    pub fn start_of_pin(&self, index: usize) -> Option<WallTime> {
        Some(self.parts.retained.pins.get(index)?.operation.started)
    }

    /// The certificate with which a GC round releases the pins of operations that started before `time`. It takes the
    /// place of the record's hash, which the replicas of a busy key would never agree on: the low half is a time, and
    /// the high half a hash of the pins before it.
    #[must_use]
    pub fn release_certificate(&self, time: WallTime) -> Option<RecordHash> {
        let pins = self.parts.retained.pins_before(time);
        // Not `time` itself: if the driver's clock were ahead, that would release later pins too.
        let before = pins.last()?.operation.started.plus(Duration::from_millis(1));
        Some(RecordHash(u128::from(xxh3_64(&codec::encode(&pins))) << 64 | u128::from(before.0)))
    }

    /// Whether `certified` is a [certificate](Record::release_certificate) for pins that this record holds.
    #[must_use]
    pub fn has_certified_pins(&self, certified: RecordHash) -> bool {
        self.release_certificate(WallTime(certified.0 as u64)) == Some(certified)
    }
}

impl Parts {
    /// The marks in the window and outside it.
    fn marks(&self) -> impl Iterator<Item = &OperationMark> {
        self.operations.iter().chain(self.retained.iter())
    }

    /// Pins every mark of each pinned operation. The first one replaces the intent.
    fn extend_pins(&mut self) {
        if self.retained.pins.is_empty() {
            return;
        }
        let marks = self.operations.iter().chain(&self.retained.live);
        let marks = Vec::from_iter(marks.filter(|mark| self.retained.is_pinned(mark.operation)).copied());
        add_all(&mut self.retained.pins, &marks);
        self.retained.pins.dedup_by(|later, earlier| {
            let replaces = later.operation == earlier.operation && earlier.dot == INTENT;
            if replaces {
                *earlier = *later;
            }
            replaces
        });
    }

    /// Releases the pins that a GC round has [certified](Record::has_certified_pins). Every replica holds them, so
    /// every stranded attempt has been superseded, or has a live sibling next to it whose mark links the two.
    pub(super) fn release_pins(&mut self, certified: RecordHash) {
        self.retained.released_before = WallTime(certified.0 as u64);
        self.settle_marks();
    }

    /// Brings the marks and siblings into canonical form after a change. Returns whether any sibling was removed.
    pub(super) fn settle_marks(&mut self) -> bool {
        self.extend_pins();
        let has_superseded = self.supersede_all_attempts();
        let Parts { siblings, operations, retained, .. } = self;
        let is_alive = |mark: &OperationMark| siblings.is_alive(mark.dot);
        let evicted: Vec<OperationMark> = operations.evict().filter(is_alive).collect();
        planted!(LiveMarksEvicted => let evicted = Vec::new());
        add_all(&mut retained.live, &evicted);
        retained.live.retain(|mark| is_alive(mark) && !operations.contains(mark));
        retained.pins.drain(..retained.pins_before(retained.released_before).len());
        has_superseded
    }

    /// Removes the operations that started before `time` from the window. They can no longer be retried.
    pub(super) fn forget_operations_before(&mut self, time: WallTime) {
        let old = self.operations.iter().filter(|mark| mark.operation.started < time);
        add_all(&mut self.retained.live, &Vec::from_iter(old.copied()));
        self.operations.forget_before(time);
        self.settle_marks();
    }

    /// A cheap check that the retained marks of `other` add nothing. It can return a false negative.
    pub(super) fn includes_retained(&self, other: &RetainedMarks) -> bool {
        let (own, has) = (&self.retained, |marks: &[OperationMark], mark| marks.binary_search(mark).is_ok());
        own == other
            || own.released_before >= other.released_before
                && other
                    .pins
                    .iter()
                    .all(|pin| has(&own.pins, pin) || pin.dot == INTENT && own.is_pinned(pin.operation))
                && other.live.iter().all(|mark| has(&own.live, mark))
    }

    /// If any attempt of an operation is superseded, supersedes all its attempts. Without this rule, an
    /// attempt made through another coordinator could arrive after an overwrite or delete and resurrect the
    /// value. Returns whether any sibling was removed.
    ///
    /// One pass is enough, because each dot belongs to one operation.
    fn supersede_all_attempts(&mut self) -> bool {
        let Parts { siblings, operations, retained, .. } = self;
        let mut all = Vec::new();
        let marks = if retained.iter().next().is_none() {
            operations.as_slice()
        } else {
            all.extend(retained.iter().chain(operations.iter()));
            all.sort();
            &all
        };
        let held = siblings.live.len();
        for attempts in marks.chunk_by(|a, b| a.operation == b.operation).filter(|marks| marks.len() > 1) {
            let is_alive = |mark: &OperationMark| siblings.is_alive(mark.dot);
            let is_dead = |mark: &OperationMark| siblings.is_dead(mark.dot);
            if attempts.iter().any(is_dead) && attempts.iter().any(is_alive) {
                siblings.live.retain(|sibling| attempts.iter().all(|mark| mark.dot != sibling.dot));
            }
        }
        siblings.live.len() < held
    }
}
