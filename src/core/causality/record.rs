//! The record that a replica stores for each key: a [`SiblingSet`], plus operation marks, expiry times, and the state of
//! counters, maps and registers.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;

use super::siblings::SiblingSet;
use super::{Dot, KeyState, OperationMark, Operations, RecordAge, Sibling, VersionVector};
use crate::consensus::Ballot;
use crate::id::{Actor, GcEpoch};

mod compaction;
mod counter;
mod due_time;
mod encoding;
mod expiry;
mod hash;
mod kind_check;
mod late_increments;
mod lease;
mod lock;
mod map;
#[cfg(feature = "planted-bugs")]
mod planted;
mod proposal;
mod put;
mod refusal;
mod register;
mod retained;
mod revision;
mod shown;
mod size;
mod summary;

pub use compaction::Compact;
pub use counter::number_in;
use encoding::DecodedParts;
use expiry::Expiry;
pub use hash::RecordHash;
pub use kind_check::{KindCheck, WriteKind};
use late_increments::LateIncrements;
pub use lease::{lease_holder, lease_value};
pub use lock::{
    Basis, Lock, LockId, LockRole, ProposedStep, Staged, Step, TRANSACTION_KEYS_MAX, patience_max,
};
pub use map::{FieldTag, Item, LOADED_ENTRIES_MAX, MAP_FIELDS_MAX, MapTarget, MapWrite};
pub use proposal::Proposal;
pub use put::{Put, PutKind};
pub use refusal::Refusal;
use register::Register;
pub use register::{Condition, ConditionalWrite, Decision, Guard};
use retained::RetainedMarks;
pub use retained::{Announcement, PINS_MAX};
pub use revision::{Expected, Revision};
use size::Size;
pub use summary::{IndexState, RecordSummary};

/// The state of a key on one replica: its siblings, its causal context, and an [`OperationMark`] for each
/// attempt of a recent operation, which is used to recognise retries.
///
/// Records form a join-semilattice under [`merge`](Record::merge), which is commutative, associative,
/// idempotent and monotonic. A merge loses no information from either side, and a value that is superseded on
/// either side stays superseded. Equal records have equal encodings. `laws.rs` checks these laws against a
/// naive reference implementation, exhaustively for short sequences of operations and randomly for longer
/// ones.
///
/// Cloning is cheap, because clones share their contents until one is modified. A record is sent to all
/// replicas of its key and is rarely modified twice. It is always sent whole: a replica that missed one delta and
/// merged the next would have a context that covers values it never received.
///
/// # Invariants
/// * The context covers the dot of every sibling and of every remembered operation.
/// * The remembered attempts of an operation are either all [dead](Record::is_dead) or all alive.
///
/// # Limits
/// Associativity holds only within the window of [`Operations`]. If a key sees more operations than the
/// window holds, old marks are dropped unless they are [retained], and the merge order can determine whether a retry of such an
/// operation is recognised as superseded. Even then:
///
/// * merging is commutative, idempotent and absorbing (`b ⊔ (a ⊔ b) = a ⊔ b`);
/// * contexts and marks merge associatively;
/// * in any order, merging supersedes at least the values that plain version vectors would supersede;
/// * replicas converge if they keep exchanging records until nothing changes.
///
/// A register's state replaces the plain writes that it meets. So the merge order also decides whether a plain write
/// that raced with the register survives its closing, and whether such a delete removes a late increment.
///
/// A client's context carries no marks. Suppose a put's context covers a write that the replica has not yet
/// merged. If the replica applied the put, it would learn that the write is superseded, but not which
/// operation the write belongs to. A retry of that operation has a different dot, so the replica would keep
/// the retry's value. Until the missing mark arrived, a read could return the overwritten value next to the
/// new one. To prevent this, such a put is refused as [`Behind`](Refusal::Behind) until its coordinator has
/// read from a majority. That finds the marks, because the client's read has stored them on a majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "DecodedParts")]
pub struct Record {
    parts: Arc<Parts>,
}

/// The contents of a record. The canonical encoding consists of the epoch, context, siblings and operations;
/// see [`encoding`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Parts {
    epoch: GcEpoch,
    siblings: SiblingSet,
    operations: Operations,
    /// The expiry times of values that have one, sorted by dot.
    expiries: Vec<Expiry>,
    /// The dots of the siblings that are a counter's partial sums, sorted.
    partial_sums: Vec<Dot>,
    /// The siblings that are map entries, sorted by dot.
    fields: Vec<FieldTag>,
    /// The Paxos state, if the key is or was a register.
    register: Option<Register>,
    retained: RetainedMarks,
    /// Only a register's state has these.
    late: Option<Box<LateIncrements>>,
    /// Covers the partial sums that the register had when tombstone GC closed it. Never empty.
    void_sums: Option<Box<VersionVector>>,
    /// Part of a register's state.
    lock: Option<Box<Lock>>,
}

/// A change to one key's record. It is sent to the disk as data and executed there by [`Record::apply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A client's write, executed by its coordinator.
    Put(Put),
    /// A record from another replica, sent by replication or repair. Exempt from all size limits.
    Merge {
        /// The other replica's record.
        record: Record,
        /// The receiving node's actor. If `record` covers a write by this actor that the stored record does
        /// not, the node has lost one of its own writes.
        own: Actor,
        /// The GC epochs that determine whether `record` is too old to merge.
        age: RecordAge,
        kind: MergeKind,
    },
    /// A retry's announcement.
    Announce(Announcement),
    /// A compaction agreed in a tombstone GC round. It is skipped if the record has changed since the
    /// replicas agreed, unless it only releases pins.
    Compact(Compact),
}

/// The conditions under which a [`Change::Merge`] is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeKind {
    Plain,
    /// A read waits for the change, so a disk that accepts only deletes accepts it too.
    WriteBack,
    /// The record is a register's next state, which its proposer has computed from the state at ballot `base` alone. It
    /// is refused unless the stored record [adds nothing](Record::adds_nothing_to) to that, or has the new state already.
    FastAccept {
        base: Option<Ballot>,
    },
}

/// The result of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The record changed.
    Changed {
        /// The new record.
        record: Record,
        /// Whether the change proved that this node has lost data; see [`Change::Merge`].
        amnesia: bool,
    },
    /// The change had no effect.
    Unchanged { record: Record },
    /// The record already contains an earlier attempt of the same operation, which may since have been
    /// superseded.
    Adopted {
        /// The record, after merging the put's base.
        record: Record,
        /// The dot of the earlier attempt.
        dot: Dot,
        /// Whether merging the base changed the record.
        changed: bool,
        /// Whether the base proves that this node has lost some of its own writes; see [`Change::Merge`].
        amnesia: bool,
    },
    /// The change was refused, and the record is unchanged.
    Refused(Refusal),
}

impl Applied {
    /// The stored record after the change.
    pub fn into_record(self) -> Result<Record, Refusal> {
        match self {
            Applied::Changed { record, .. }
            | Applied::Unchanged { record }
            | Applied::Adopted { record, .. } => Ok(record),
            Applied::Refused(refusal) => Err(refusal),
        }
    }
}

impl Record {
    /// The record's causal context: all the writes that it has seen.
    #[must_use]
    pub fn context(&self) -> &VersionVector {
        &self.parts.siblings.context
    }

    /// The concurrent values and deletions, sorted by dot.
    #[must_use]
    pub fn siblings(&self) -> &[Sibling] {
        &self.parts.siblings.live
    }

    /// The marks of the key's recent operations.
    #[must_use]
    pub fn operations(&self) -> &Operations {
        &self.parts.operations
    }

    /// The tombstone GC round after which this record was created, or in which it was last compacted. A
    /// record that was read before that round is never merged into this one, because it may contain data that
    /// the round removed.
    #[must_use]
    pub fn epoch(&self) -> GcEpoch {
        self.parts.epoch
    }

    /// The distinct values, in dot order. Siblings with equal bytes count as one value.
    #[must_use]
    pub fn values(&self) -> Vec<Bytes> {
        let (mut seen, is_alone) = (BTreeSet::new(), self.siblings().len() == 1);
        let values = self.siblings().iter().filter_map(|sibling| sibling.value.as_ref());
        values.filter(|value| is_alone || seen.insert(*value)).cloned().collect()
    }

    /// Whether the key has been written and has no values left, only deletions.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        // Two retried removals can supersede each other's deletions, and leave no sibling at all.
        !self.is_empty() && self.siblings().iter().all(|sibling| sibling.value.is_none())
    }

    /// Summarises the siblings, regardless of the time.
    #[must_use]
    pub fn key_state(&self) -> KeyState {
        let deletions = self.siblings().iter().filter(|sibling| sibling.value.is_none()).count();
        planted!(NegativeCountersUnlisted if planted::has_negative_sum(self) => return KeyState::Deleted);
        match self.siblings().len() {
            // Whether the key exists depends on the time.
            _ if self.has_expiry() => KeyState::Mixed,
            // A transaction may have changed it.
            _ if self.is_locked() => KeyState::Mixed,
            // A read adds the increments.
            _ if self.has_late_increments() => KeyState::Mixed,
            // Only a ballot can tell whether this state will be chosen.
            _ if self.is_unsettled() => KeyState::Mixed,
            0 => KeyState::Deleted,
            all if all == deletions => KeyState::Deleted,
            _ if deletions == 0 => KeyState::Values,
            _ => KeyState::Mixed,
        }
    }

    /// Whether this record has seen the write `dot`, and that write has been superseded.
    #[must_use]
    pub fn is_dead(&self, dot: Dot) -> bool {
        self.parts.siblings.is_dead(dot)
    }

    /// Whether the record has only values and deletions: no expiry, counter, register, map or retained mark.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        let has_kind = self.has_expiry() || self.is_counter() || self.has_ballots() || self.is_map();
        !has_kind && self.parts.late.is_none() && self.parts.retained.is_empty()
    }

    /// Applies a change to the stored record. `None` means that the key is absent, which is treated as an empty
    /// record.
    ///
    /// Every change to a stored record goes through this function, on both the real and the simulated disk.
    #[must_use]
    pub fn apply(change: &Change, stored: Option<&Record>) -> Applied {
        let current = || stored.cloned().unwrap_or_default();
        match change {
            Change::Put(put) => Record::apply_put(put, stored),
            Change::Announce(announcement) => Record::apply_announcement(announcement, stored),
            Change::Merge { record, own, age, kind } => {
                if age.predates_gc(stored) {
                    return Applied::Refused(Refusal::Collected);
                }
                let current = current();
                planted!(FastAcceptUnchecked => let kind = &MergeKind::Plain);
                let is_repeated = current.accepted() == record.accepted();
                if matches!(kind, MergeKind::FastAccept { base } if !is_repeated && !current.adds_nothing_to(*base, record))
                {
                    return Applied::Refused(Refusal::OtherState);
                }
                let amnesia = current.has_lost_writes_of(*own, record);
                let mut merged = match stored {
                    // Stamp a new register with the current GC epoch, so that records read before that GC
                    // round cannot be merged into it later.
                    None if record.has_ballots() => Record::empty_since(age.committed),
                    _ => current,
                };
                if merged.merge(record) {
                    Applied::Changed { record: merged, amnesia }
                } else {
                    Applied::Unchanged { record: merged }
                }
            }
            Change::Compact(round) => {
                let mut compacted = current();
                if compacted.compact(round) {
                    Applied::Changed { record: compacted, amnesia: false }
                } else {
                    Applied::Unchanged { record: compacted }
                }
            }
        }
    }

    /// Creates an empty record for an absent key. The key may have been garbage-collected in round `epoch`,
    /// so records read before that round will not be merged into the new record.
    fn empty_since(epoch: GcEpoch) -> Record {
        Record { parts: Arc::new(Parts { epoch, ..Parts::default() }) }
    }

    /// Whether the record covers no writes, has promised no ballot, and has pinned no operation.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.context().is_empty() && !self.has_ballots() && self.pins() == 0
    }

    /// Whether `witness` covers writes by `actor` that this record is missing. Only this node writes as
    /// `actor`, so a missing write proves that the node has lost data.
    fn has_lost_writes_of(&self, actor: Actor, witness: &Record) -> bool {
        let is_state = |record: &Record| record.accepted().is_some();
        !is_state(self) && !is_state(witness) && witness.context().get(actor) > self.context().get(actor)
    }

    /// [`SiblingSet::put`], plus the write's marks and expiry time.
    fn put(&mut self, put: &Put) {
        let parts = Arc::make_mut(&mut self.parts);
        parts.siblings.put(&put.context, Sibling { dot: put.dot, value: put.value().cloned() });
        parts.operations.insert(OperationMark { operation: put.operation, dot: put.dot });
        parts.settle_marks();
        let expiry = put.expires().map(|at| Expiry::new(put.dot, at));
        planted!(ExpiryInherited if expiry.is_none() => let expiry = planted::inherit_expiry(parts, put.dot));
        parts.settle_expiries(expiry.as_slice());
        parts.settle_partial_sums(&[]);
        parts.settle_fields(&[]);
    }

    /// Merges `other` into this record (the semilattice join). Returns whether this record changed.
    pub fn merge(&mut self, other: &Record) -> bool {
        if self.has_ballots() || other.has_ballots() {
            return self.merge_register(other);
        }
        if self.includes_without_merging(other) {
            return false;
        }
        planted!(EqualDotsDropped | ExpiriesNotMerged | LaterClockWins => return planted::merge(self, other));
        // Fast path for a replica receiving a write: `other` includes this record, so share it instead of
        // copying.
        if other.includes_without_merging(self) {
            self.parts = Arc::clone(&other.parts);
            return true;
        }
        self.join(other)
    }

    /// The general case of [`merge`](Record::merge), where each record may have writes that the other is
    /// missing.
    fn join(&mut self, other: &Record) -> bool {
        // Keep the old marks to compare with the final ones. A mark from `other` that falls outside the
        // window is added and then pruned, and must not count as a change.
        let (marks, retained) = (self.parts.operations.clone(), self.parts.retained.clone());
        let (mine, theirs) = (Arc::make_mut(&mut self.parts), &other.parts);
        let mut changed = mine.siblings.merge(&theirs.siblings);
        if mine.epoch < theirs.epoch {
            mine.epoch = theirs.epoch;
            changed = true;
        }
        mine.operations.insert_all(&theirs.operations);
        mine.retained.join(&theirs.retained);
        changed |= mine.settle_marks();
        mine.settle_expiries(&theirs.expiries);
        mine.settle_partial_sums(&theirs.partial_sums);
        mine.settle_fields(&theirs.fields);
        changed || mine.operations != marks || mine.retained != retained
    }

    /// Like [`merge`](Record::merge), but returns a new record.
    #[must_use]
    pub fn merged(&self, other: &Record) -> Record {
        let mut merged = self.clone();
        merged.merge(other);
        merged
    }

    /// Whether merging `other` would change nothing.
    #[must_use]
    pub fn includes(&self, other: &Record) -> bool {
        if self.has_ballots() || other.has_ballots() {
            return !self.clone().merge(other);
        }
        // If our context does not dominate the other one, a merge would extend it. In that case the result is
        // false, and no trial merge on a copy is needed.
        self.context().dominates(other.context())
            && (self.includes_without_merging(other) || !self.clone().merge(other))
    }

    /// A cheap check that `other` adds nothing. It can return a false negative when `other` has marks that
    /// this record has pruned.
    fn includes_without_merging(&self, other: &Record) -> bool {
        let (mine, theirs) = (&self.parts, &other.parts);
        mine.epoch >= theirs.epoch
            && mine.siblings.includes(&theirs.siblings)
            && mine.operations.contains_all(&theirs.operations)
            && mine.includes_retained(&theirs.retained)
    }
}

#[cfg(test)]
mod tests;
