//! Revisions: fingerprints of a key's state, on which atomic updates are conditional.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_128;

use super::Record;
use crate::causality::Dot;
use crate::codec;
use crate::id::GcEpoch;
use crate::time::WallTime;

/// Identifies one state of a key. The revision changes with every write, including a delete, and when a value
/// expires. Revisions are not ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Revision(u128);

impl Revision {
    /// The revision of a key that has neither a value nor a tombstone. It is the only revision that can
    /// recur, because tombstone GC leaves no trace of a deleted key.
    ///
    /// That is harmless for a function of the current state. But Redis's `WATCH` asks whether anything has
    /// happened, so the client first writes a tombstone to such a key. If that tombstone is later replaced or
    /// collected, the key counts as changed.
    #[doc(hidden)]
    pub const UNWRITTEN: Revision = Revision(0);

    /// Tells the states without writes apart by the slot's newest GC round. If two reads of a key return the same such
    /// revision, the key cannot have been written, deleted and collected in between.
    #[doc(hidden)]
    #[must_use]
    pub fn in_epoch(self, committed: GcEpoch) -> Revision {
        planted!(RevisionsIgnoreGc => return self);
        if self == Revision::UNWRITTEN { Revision(committed.0.into()) } else { self }
    }

    /// The inverse of [`in_epoch`](Revision::in_epoch).
    #[doc(hidden)]
    #[must_use]
    pub fn in_any_epoch(self) -> Revision {
        if u64::try_from(self.0).is_ok() { Revision::UNWRITTEN } else { self }
    }

    /// The revision of a key with these writes, each flagged with whether its value is visible.
    #[doc(hidden)]
    #[must_use]
    pub fn of_writes(writes: &[(Dot, bool)]) -> Revision {
        let mut encoded = Vec::with_capacity(size_of::<u64>() + size_of_val(writes));
        codec::encode_into(writes, &mut encoded);
        if writes.is_empty() { Revision::UNWRITTEN } else { Revision(xxh3_128(&encoded)) }
    }
}

/// The precondition of one step of an atomic update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expected {
    /// The key still has this revision.
    Revision(Revision),
    /// Like `Revision`, for an update that the application has named with an idempotency key. Any client may
    /// repeat it under the same operation id, from any revision, so a refusal does not end the operation.
    Repeatable(Revision),
    /// No precondition: the new state does not depend on the old one.
    Anything,
    /// Only asks whether a `Repeatable` request with this operation id was applied, and is committed if so.
    AlreadyApplied,
}

impl Record {
    /// The key's revision at node time `now`. A write therefore fails its condition if the value that it was
    /// based on has expired.
    #[must_use]
    pub fn revision_at(&self, now: WallTime) -> Revision {
        let mut writes = self.shown_at(now).shown_writes();
        // An increment keeps the dot of its partial sum, and advances only the context.
        if self.is_counter() {
            writes.extend(self.context().iter().map(|dot| (dot, false)));
        }
        Revision::of_writes(&writes)
    }

    fn shown_writes(&self) -> SmallVec<[(Dot, bool); 1]> {
        self.siblings().iter().map(|sibling| (sibling.dot, sibling.value.is_some())).collect()
    }
}

impl Expected {
    /// Whether the operation has an idempotency key.
    #[must_use]
    pub fn is_repeatable(self) -> bool {
        matches!(self, Expected::Repeatable(_) | Expected::AlreadyApplied)
    }

    /// Evaluates the precondition against the client's view of a register.
    pub(super) fn holds(self, shown: &Record) -> bool {
        match self {
            Expected::Revision(revision) | Expected::Repeatable(revision) => {
                revision == Revision::of_writes(&shown.shown_writes())
            }
            Expected::Anything => true,
            Expected::AlreadyApplied => false,
        }
    }
}
