//! Limits on the size of the record that a put leaves.

use super::{Record, Refusal, Sibling};
use crate::protocol::config::Limits;
#[cfg(test)]
use crate::protocol::planted::{self, Planted};

/// The sizes of a record that [`Limits`] bound.
#[derive(Clone, Copy)]
pub(super) struct Size {
    siblings: usize,
    bytes: u64,
    actors: usize,
}

impl Size {
    pub(super) fn of(record: &Record) -> Size {
        Size {
            // The number of subtotals is bounded by that of the actors.
            siblings: record.alternatives(),
            bytes: record.encoded_len(),
            actors: record.context().len(),
        }
    }

    /// Returns why a put that leaves a record of this size is refused, if at all. `actors_before` is the length of
    /// the context before the put.
    ///
    /// Merges are exempt from the limits, so a record may exceed one already. A put that replaces all siblings by
    /// one value is always within the limits of siblings and bytes; any other put has to leave the record within
    /// them. Each owner's own puts therefore stay within the limits, and a record is at most that large for each
    /// owner.
    ///
    /// A put cannot shorten a context, so it only must not lengthen one that exceeds the limit.
    pub(super) fn refusal(self, actors_before: usize, limits: &Limits) -> Option<Refusal> {
        if self.siblings > limits.siblings_max {
            return Some(Refusal::TooManySiblings(clamped(self.siblings - 1)));
        }
        #[cfg(test)]
        if planted::is(Planted::RecordsUnbounded) {
            return None;
        }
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
    /// Whether changing `stored` into this record can be part of a delete: it adds no value, and starts Paxos only for a key
    /// that has something to delete. A full disk still accepts such changes.
    #[must_use]
    pub fn may_be_deletion_of(&self, stored: Option<&Record>) -> bool {
        let before = stored.map_or(&[][..], Record::siblings);
        // An increment changes the value of a partial sum and keeps its dot, so both are compared.
        let is_new = |sibling: &Sibling| sibling.value.is_some() && !before.contains(sibling);
        let adds_value = self.siblings().iter().any(is_new);
        let is_bare_promise = self.is_register() && self.siblings().is_empty();
        !adds_value && !is_bare_promise
    }
}

/// Converts a count for a message.
fn clamped(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
