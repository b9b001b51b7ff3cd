//! Enforces the size limits on the record that results from a put.

use super::{Lock, Record, Refusal, Sibling};
use crate::config::Limits;

/// The dimensions of a record that [`Limits`] restricts.
#[derive(Clone, Copy)]
pub(super) struct Size {
    siblings: usize,
    bytes: u64,
    actors: usize,
}

impl Size {
    pub(super) fn of(record: &Record) -> Size {
        Size {
            // Partial sums count as one sibling; the limit on actors already bounds their number.
            siblings: record.alternatives(),
            bytes: record.encoded_len(),
            actors: record.context().len(),
        }
    }

    /// Checks the size of the record after a put, and returns the limit that it violates, if any.
    /// `actors_before` is the length of the context before the put.
    ///
    /// Merges are exempt from the limits, so a record may already exceed them. A put that replaces all
    /// siblings with one value always passes the sibling and byte limits. Any other put must leave the record
    /// within them. No replica can therefore exceed the limits through its own puts, and the size of a merged
    /// record is at most the limit multiplied by the number of replicas. A restore has a higher limit on siblings,
    /// because it recreates merged records, but the same limit on bytes.
    ///
    /// A put cannot shorten a context, so an oversized context is accepted as long as the put does not
    /// lengthen it.
    pub(super) fn refusal(self, actors_before: usize, limits: &Limits) -> Option<Refusal> {
        if self.siblings > limits.siblings_max {
            return Some(Refusal::TooManySiblings(clamped(self.siblings - 1)));
        }
        planted!(RecordsUnbounded => return None);
        if self.siblings > 1 && self.bytes > limits.record_bytes_max {
            return Some(Refusal::RecordTooLarge(self.bytes));
        }
        if self.actors > limits.context_entries_max.max(actors_before) {
            return Some(Refusal::ContextTooLong(clamped(self.actors)));
        }
        None
    }
}

impl Record {
    /// Whether the change from `stored` to this record could be part of a delete: it adds no value, and it is
    /// not a Paxos promise for a key that has no siblings. A full disk still accepts such changes.
    #[must_use]
    pub fn may_be_deletion_of(&self, stored: Option<&Record>) -> bool {
        let before = stored.map_or(&[][..], Record::siblings);
        // An increment changes the value of a partial sum and keeps its dot, so compare values as well as
        // dots.
        let is_new = |sibling: &Sibling| sibling.value.is_some() && !before.contains(sibling);
        let staged = self.lock().and_then(Lock::staged).filter(|staged| staged.value.is_some());
        let stages_value = staged.is_some() && staged != stored.and_then(Record::lock).and_then(Lock::staged);
        let adds_value = self.siblings().iter().any(is_new) || stages_value;
        let is_bare_promise = self.is_register() && self.siblings().is_empty();
        !adds_value && !is_bare_promise
    }
}

/// Narrows a count for an error message, saturating on overflow.
fn clamped(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
