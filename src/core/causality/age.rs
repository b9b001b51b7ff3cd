//! Detects received records that predate a tombstone GC round.

use super::Record;
use crate::id::GcEpoch;

/// The GC epochs that determine whether a received record is too old to merge. They stop a delayed message
/// from resurrecting a value whose tombstone has been garbage-collected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordAge {
    /// The slot's *raised* epoch (the last GC round agreed to) on the node that read the record, at the time
    /// of the read. For a record merged from several replies, this is the lowest of their epochs.
    pub read: GcEpoch,
    /// The slot's *committed* epoch (the last GC round completed) on the receiver. If the receiver has no
    /// record of the key, this round or an earlier one may have removed it.
    pub committed: GcEpoch,
}

impl RecordAge {
    /// Whether the received record was read before the GC epoch of the `stored` record or, if the key is
    /// absent, before the last committed GC round. Merging such a record could resurrect a deleted value.
    #[must_use]
    pub fn predates_gc(&self, stored: Option<&Record>) -> bool {
        planted!(LateAccepted => return false);
        planted!(LateMeetsRecreated if stored.is_some() => return false);
        self.read < stored.map_or(self.committed, Record::epoch)
    }
}
