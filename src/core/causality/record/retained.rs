//! The marks that a record keeps outside its [window](crate::causality::Operations), so that a retried write stays deleted.
//!
//! An attempt can be *stranded* on a replica that is cut off, while a retry commits on the others. If the value is
//! then deleted, only the marks of the two attempts show that the stranded one is deleted too. So:
//!
//! * A live sibling keeps its mark, however old.
//! * A retry *pins* its mark. The pin stays until a GC round has found it on every replica.
//!
//! The pin and the deletion are each on a majority, so any majority read that meets the stranded attempt drops it.
//! See `docs/design/causality.md`.

use std::sync::Arc;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::{Parts, Record, RecordHash};
use crate::causality::{Dot, OperationId, OperationMark};
use crate::codec;
use crate::time::WallTime;

/// The number of pins at which a record accepts no more retries. Merges are exempt, and no pin is ever evicted.
pub const PINS_MAX: usize = 1_024;

/// Clock skew and ordinary delays reorder operations by less than this.
const OVERTAKEN_AFTER: Duration = Duration::from_secs(2);

/// Whether a put pins its mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pin {
    /// The write leaves no mark, or the cluster has no pins yet.
    No,
    /// A first attempt. It counts as [`IfRoom`](Pin::IfRoom) if operations that seem to have started much later would
    /// push its mark out of the window early, as they do after the clocks have stepped back.
    IfOvertaken,
    /// Probably a first attempt. It pins its mark while the record has less than half of [`PINS_MAX`].
    IfRoom,
    /// A retry, which is refused if the record has no room.
    Required,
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

    pub(super) fn iter(&self) -> impl Iterator<Item = &OperationMark> {
        self.pins.iter().chain(&self.live)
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

    /// Whether a mark of this operation is pinned.
    #[must_use]
    pub fn is_pinned(&self, operation: OperationId) -> bool {
        self.parts.retained.pins.binary_search_by_key(&operation, |pin| pin.operation).is_ok()
    }

    /// The dot of an attempt of this operation, if the record has a mark of one.
    pub(super) fn attempt_of(&self, operation: OperationId) -> Option<Dot> {
        let retained = || self.parts.retained.iter().find(|mark| mark.operation == operation);
        self.operations().find(operation).or_else(|| retained().map(|mark| mark.dot))
    }

    /// Pins a mark, unless its operation has a pin. Returns whether the record changed.
    pub(super) fn pin(&mut self, mark: OperationMark, pin: Pin) -> bool {
        planted!(RetriesUnpinned => return false);
        let has_room = self.pins() < PINS_MAX / 2;
        let is_wanted = match pin {
            Pin::No => false,
            Pin::IfOvertaken => {
                has_room && self.operations().newest() > Some(mark.operation.started.plus(OVERTAKEN_AFTER))
            }
            Pin::IfRoom => has_room,
            Pin::Required => true,
        };
        let is_new = is_wanted
            && !self.is_pinned(mark.operation)
            && mark.operation.started >= self.parts.retained.released_before;
        if is_new {
            add_all(&mut Arc::make_mut(&mut self.parts).retained.pins, &[mark]);
        }
        is_new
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
    /// Releases the pins that a GC round has [certified](Record::has_certified_pins). Every replica holds them, so
    /// every stranded attempt has been superseded, or has a live sibling next to it whose mark links the two.
    pub(super) fn release_pins(&mut self, certified: RecordHash) {
        self.retained.released_before = WallTime(certified.0 as u64);
        self.settle_marks();
    }

    /// Brings the marks and siblings into canonical form after a change. Returns whether any sibling was removed.
    pub(super) fn settle_marks(&mut self) -> bool {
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
                && other.pins.iter().all(|pin| has(&own.pins, pin))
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
