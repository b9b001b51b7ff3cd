//! Record compaction: dropping metadata that is no longer needed. All replicas first agree on the compaction
//! in a tombstone GC round.

use std::sync::Arc;

use super::{Parts, Record, RecordHash};
use crate::id::{Actor, GcEpoch};
use crate::time::WallTime;

/// Compacts one record. A deleted register is *closed*, which turns it back into a plain key. Any other
/// record loses the context entries of actors that will never write again, and the marks of operations that
/// can no longer be retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compact {
    /// The hash of the record that all replicas agreed on. A record with a different hash is left unchanged. If
    /// this is a [release certificate](Record::release_certificate) instead, the round only releases those pins.
    pub certified: RecordHash,
    /// The GC round. Records read before it are not merged into the compacted record.
    pub epoch: GcEpoch,
    /// The actors that may still write. Their context entries are kept.
    pub writing: Vec<Actor>,
    /// Marks of operations that started before this node time are dropped.
    pub marks_before: WallTime,
}

impl Record {
    /// The number of context entries and partial sums that [`compact`](Record::compact) would remove.
    #[must_use]
    pub fn compactable(&self, writing: &[Actor], marks_before: WallTime) -> usize {
        planted!(ContextsKept => return 0);
        if self.is_register() {
            return 0;
        }
        let Parts { siblings, operations, retained, .. } = &*self.parts;
        let is_needed = |actor: Actor| {
            writing.contains(&actor)
                || siblings.iter().any(|sibling| sibling.dot.actor == actor)
                || operations
                    .iter()
                    .chain(&retained.pins)
                    .any(|mark| mark.dot.actor == actor && mark.operation.started >= marks_before)
        };
        let spare_entries = siblings.context.iter().filter(|entry| !is_needed(entry.actor)).count();
        spare_entries + self.parts.spare_partial_sums(writing)
    }

    /// Applies the compaction agreed in a GC round. Returns whether anything changed.
    ///
    /// All replicas start from equal records and end with equal records. Removing a context entry cannot
    /// resurrect the superseded writes that it covered: their actor no longer writes, every replica has
    /// already dropped them, and records read before the round are rejected by their [epoch](Record::epoch).
    pub(super) fn compact(&mut self, round: &Compact) -> bool {
        let (is_register, is_release) = (self.is_register(), self.has_certified_pins(round.certified));
        let before = self.clone();
        let parts = Arc::make_mut(&mut self.parts);
        if is_release {
            parts.release_pins(round.certified);
            parts.epoch = round.epoch.max(parts.epoch);
            return true;
        }
        if is_register {
            parts.close_register(round.epoch);
            return true;
        }
        planted!(ClosedPartialSumsReturn => parts.merge_closed_partial_sums(&round.writing));
        parts.forget_operations_before(round.marks_before);
        let Parts { epoch, siblings, operations, retained, .. } = parts;
        retained.pins.retain(|pin| pin.operation.started >= round.marks_before);
        retained.released_before = WallTime::default();
        let is_needed = |actor: Actor| {
            round.writing.contains(&actor)
                || siblings.live.iter().any(|sibling| sibling.dot.actor == actor)
                || operations.iter().chain(&retained.pins).any(|mark| mark.dot.actor == actor)
        };
        siblings.context.retain(is_needed);
        *epoch = round.epoch.max(*epoch);
        // Combine partial sums only after pruning the context. The context must keep the entries for the sums
        // that this step removes.
        parts.merge_closed_partial_sums(&round.writing);
        *self != before
    }
}
