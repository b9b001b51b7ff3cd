//! Records: what a replica stores for a key, and [`Record::apply`], the one function that changes them.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use super::short_list::ShortList;
use super::{Dot, KeyState, OperationId, OperationMark, Operations, RecordAge, VersionVector};
use crate::protocol::config::Limits;
use crate::protocol::id::{Actor, ReapEpoch};
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::time::WallTime;

mod compaction;
mod counter;
mod encoding;
mod expiry;
mod hash;
mod refusal;
mod register;
mod shown;
mod size;

pub use compaction::Compact;
use encoding::DecodedParts;
use expiry::Expiry;
pub use hash::RecordHash;
pub use refusal::Refusal;
use register::Register;
pub use register::{Condition, ConditionalWrite, Decision, Guard};
use size::Size;

/// One of several concurrent values of a key: a Versioned Value (*Patterns of Distributed Systems*). A deletion is a
/// sibling without a value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sibling {
    /// The write that created it.
    pub dot: Dot,
    /// Its bytes; `None` for a deletion.
    pub value: Option<Bytes>,
}

/// The state of a key at one replica: siblings, context, and a *mark* for each attempt of a recent operation
/// ([`OperationMark`]), by which a retry is recognised.
///
/// [`merge`](Record::merge) is the join of a semilattice: commutative, associative, idempotent and monotone (no
/// knowledge of either side is lost, and what either side saw superseded stays superseded). Equal records have
/// equal bytes. `laws.rs` checks this exhaustively for small runs and at random for longer ones, against a naive
/// second implementation.
///
/// Associativity holds only within the window of [`Operations`]. A merged record may drop old marks in favour of
/// newer ones *after* they were used. If a key sees more operations than the window holds, the order of merges may
/// decide whether a second attempt of a dropped operation is still recognised as superseded. Beyond the window the
/// join stays commutative, idempotent and absorbing (`b ⊔ (a ⊔ b) = a ⊔ b`); contexts and marks stay associative;
/// every order supersedes at least what plain version vectors supersede; and replicas that exchange until nothing
/// changes end equal.
///
/// A client's context carries no marks. A replica that executes a put whose context covers writes it has not merged
/// knows that one attempt is dead before it knows that another dot is an attempt of the same operation. Until their
/// marks meet, a merge of a few replicas may show the superseded value of a retried operation beside the new one.
/// Such a put is therefore refused as [`Behind`](Refusal::Behind) until its coordinator has asked a majority.
///
/// # Invariants
/// * Every sibling's dot is covered by the context, and so is the dot of every remembered operation.
/// * Siblings are sorted by dot, no dot twice.
/// * A dot that is covered and not among the siblings is *dead*: its value was superseded, and stays so.
/// * The remembered attempts of one operation are all dead or all alive.
///
/// Clones share their content until one of them changes: a record is sent to all owners of its key and seldom
/// changed twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "DecodedParts")]
pub struct Record {
    parts: Arc<Parts>,
}

/// The content of a record. Its canonical bytes are those of epoch, context, siblings and operations; see [`encoding`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Parts {
    epoch: ReapEpoch,
    context: VersionVector,
    siblings: ShortList<Sibling, 1>,
    operations: Operations,
    /// Of the values that expire, sorted by dot.
    expiries: Vec<Expiry>,
    /// The dots of the siblings that are subtotals of a counter, sorted.
    subtotals: Vec<Dot>,
    /// If the key is a register.
    register: Option<Register>,
}

/// A change to the record of one key. It is sent to the disk as data and executed there by [`Record::apply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A client's write, executed by its coordinator.
    Put(Put),
    /// Another replica's record: a write's fan-out, a repair. Exempt from all limits.
    Merge {
        /// The other replica's record.
        record: Record,
        /// The receiving node's own actor. A record that covers more of its writes than this node holds proves that
        /// the node has lost data.
        own: Actor,
        /// The reap epochs of the record.
        age: RecordAge,
    },
    /// The result of a certified round of reaping for one record. It is skipped if the record has changed since.
    Compact(Compact),
}

/// A client's write. Its dot was issued by the coordinator for this attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The context that the client sent: what it had read.
    pub context: VersionVector,
    /// The dot of this attempt. Puts of one key must reach the disk in the order in which their dots were issued: a
    /// record that holds a later dot of this actor claims to have seen this one.
    pub dot: Dot,
    /// The bytes; `None` deletes.
    pub value: Option<Bytes>,
    /// The operation that this is an attempt of.
    pub operation: OperationId,
    /// The record that a majority holds, merged before the put looks for its operation. `None` if no majority was
    /// asked; a context that covers writes this replica has not merged is then refused as
    /// [`Behind`](Refusal::Behind).
    pub base: Option<Record>,
    /// The reap epochs of the base.
    pub age: RecordAge,
    /// The limits that the resulting record must respect.
    pub limits: Limits,
    /// When the value expires, in node time; `None` if it does not.
    pub expires: Option<WallTime>,
    /// Adds this to the number that is there, instead of writing a value. The record keeps no mark of the operation: the
    /// coordinator recognises repetitions.
    pub adds: Option<i64>,
}

/// The result of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The record changed.
    Changed {
        /// The new record.
        record: Record,
        /// Whether the change proved that this node lost data; see [`Change::Merge`].
        amnesia: bool,
    },
    /// The change had no effect.
    Unchanged {
        /// The record.
        record: Record,
    },
    /// An earlier attempt of the same operation is already in the record. It may have been superseded since.
    Adopted {
        /// The record, which may have grown by the put's base.
        record: Record,
        /// The dot of the earlier attempt.
        dot: Dot,
        /// Whether the record changed (by the base).
        changed: bool,
        /// See [`Change::Merge`]: the base had seen more of the put's actor than the node has applied.
        amnesia: bool,
    },
    /// Nothing was changed.
    Refused(Refusal),
}

impl Record {
    /// The writes that the record covers.
    #[must_use]
    pub fn context(&self) -> &VersionVector {
        &self.parts.context
    }

    /// The concurrent values and deletions, sorted by dot.
    #[must_use]
    pub fn siblings(&self) -> &[Sibling] {
        &self.parts.siblings
    }

    /// The marks of the recent operations.
    #[must_use]
    pub fn operations(&self) -> &Operations {
        &self.parts.operations
    }

    /// The round of reaping after which this record was created, or in which it was compacted. Records read before
    /// that round may hold what it removed, so they are never merged into this one.
    #[must_use]
    pub fn epoch(&self) -> ReapEpoch {
        self.parts.epoch
    }

    /// The distinct values, oldest dot first. Siblings with equal bytes read as one.
    #[must_use]
    pub fn values(&self) -> Vec<Bytes> {
        let mut values: Vec<Bytes> = Vec::new();
        for value in self.parts.siblings.iter().filter_map(|sibling| sibling.value.as_ref()) {
            if !values.contains(value) {
                values.push(value.clone());
            }
        }
        values
    }

    /// Whether every sibling is a deletion, and there is at least one.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        let is_known = !self.parts.siblings.is_empty() || self.has_ballots();
        is_known && self.parts.siblings.iter().all(|sibling| sibling.value.is_none())
    }

    /// What the siblings are.
    #[must_use]
    pub fn key_state(&self) -> KeyState {
        let deletions = self.parts.siblings.iter().filter(|sibling| sibling.value.is_none()).count();
        #[cfg(test)]
        if planted::is(Planted::NegativeCountersUnlisted)
            && self.parts.subtotals.iter().any(|dot| self.subtotal(*dot) < Some(0))
        {
            return KeyState::Deleted;
        }
        match self.parts.siblings.len() {
            // Whether the key exists depends on the time.
            _ if self.has_expiry() => KeyState::Mixed,
            0 => KeyState::Deleted,
            all if all == deletions => KeyState::Deleted,
            _ if deletions == 0 => KeyState::Values,
            _ => KeyState::Mixed,
        }
    }

    /// Whether the write `dot` is known and superseded.
    #[must_use]
    pub fn is_dead(&self, dot: Dot) -> bool {
        self.parts.context.covers(dot) && self.find(dot).is_err()
    }

    /// The size of the canonical bytes.
    #[must_use]
    pub fn encoded_len(&self) -> u64 {
        let Parts { context, siblings, operations, .. } = &*self.parts;
        let values = siblings.iter().filter_map(|sibling| sibling.value.as_ref());
        let (values, bytes) =
            values.fold((0, 0), |(count, sum), value| (count + 1, sum + value.len() as u64));
        let deletions = siblings.len() as u64 - values;
        let expiries = 8 * self.parts.expiries.len() as u64;
        let register = self.parts.register.as_ref().map_or(0, Register::encoded_len);
        Record::size_of(context.len() as u64, values, operations.len() as u64)
            + bytes
            + 17 * deletions
            + expiries
            + register
    }

    /// The size of a record with so many actors in its context, so many empty values and so many marks of operations.
    pub(in crate::protocol) fn size_of(actors: u64, values: u64, marks: u64) -> u64 {
        // Must agree with `Parts` under the codec: fixed-width integers, 64-bit lengths, one byte for an option.
        8 + (8 + 16 * actors) + (8 + (16 + 1 + 8) * values) + (8 + 32 * marks)
    }

    /// Executes a change on what is stored (`None`: the key is absent, which is the empty record).
    ///
    /// All changes of records go through this function, on the real disk and on the simulated one.
    #[must_use]
    pub fn apply(change: &Change, stored: Option<&Record>) -> Applied {
        let current = || stored.cloned().unwrap_or_default();
        match change {
            Change::Put(put) => Record::apply_put(put, stored),
            Change::Merge { record, own, age } => {
                if age.predates_reap(stored) {
                    return Applied::Refused(Refusal::Reaped);
                }
                let current = current();
                let amnesia = current.has_lost_writes_of(*own, record);
                let mut merged = match stored {
                    // Late records must not meet the promise of a ballot that knows nothing of them.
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

    fn apply_put(put: &Put, stored: Option<&Record>) -> Applied {
        let predates_reap =
            put.base.as_ref().is_some_and(|base| !base.is_empty()) && put.age.predates_reap(stored);
        if predates_reap {
            return Applied::Refused(Refusal::Reaped);
        }
        let mut record = stored.cloned().unwrap_or_else(|| Record::empty_since(put.age.committed));
        let amnesia = put.base.as_ref().is_some_and(|base| record.has_lost_writes_of(put.dot.actor, base));
        let changed = put.base.as_ref().is_some_and(|base| record.merge(base));
        let is_register = record.is_register();
        #[cfg(test)]
        let is_register = is_register && !planted::is(Planted::PlainWritesOfRegisters);
        if is_register {
            return Applied::Refused(Refusal::Register);
        }
        // An earlier attempt may have been executed through another coordinator; a second dot would bring a
        // superseded value back. This check precedes all other refusals: an executed operation cannot be refused
        // any more.
        if let Some(dot) = record.operations().find(put.operation) {
            return Applied::Adopted { record, dot, changed, amnesia };
        }
        // The client's context does not prove amnesia: it may name writes that a certified round of reaping removed
        // here. It cannot name a dot that was not issued yet, though.
        #[cfg(test)]
        let amnesia = amnesia && !planted::is(Planted::EqualDotsDropped);
        let is_used = record.context().covers(put.dot) || put.context.covers(put.dot);
        #[cfg(test)]
        let is_used = is_used && !planted::is(Planted::EqualDotsDropped);
        if amnesia || is_used {
            return Applied::Refused(Refusal::Amnesia);
        }
        if put.base.is_none() && !record.context().dominates(&put.context) {
            return Applied::Refused(Refusal::Behind);
        }
        let actors_before = record.context().len();
        if let Err(refusal) = record.write(put) {
            return Applied::Refused(refusal);
        }
        match Size::of(&record).refusal(actors_before, &put.limits) {
            Some(refusal) => Applied::Refused(refusal),
            None => Applied::Changed { record, amnesia: false },
        }
    }

    /// An empty record for an absent key. Later messages from before `epoch`, the round in which the key may have
    /// been reaped, are not merged into it.
    fn empty_since(epoch: ReapEpoch) -> Record {
        Record { parts: Arc::new(Parts { epoch, ..Parts::default() }) }
    }

    /// Whether the record covers no write, and no ballot was promised.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parts.context.is_empty() && !self.has_ballots()
    }

    /// Whether `witness` covers writes of `actor` that this record lacks, although only this record's node writes
    /// as `actor`.
    fn has_lost_writes_of(&self, actor: Actor, witness: &Record) -> bool {
        let is_state = |record: &Record| record.accepted().is_some();
        !is_state(self) && !is_state(witness) && witness.context().get(actor) > self.context().get(actor)
    }

    /// Adds to a counter, or puts a value.
    fn write(&mut self, put: &Put) -> Result<(), Refusal> {
        match put.adds {
            Some(by) => match self.refuses_addition(put) {
                Some(refusal) => Err(refusal),
                None => Arc::make_mut(&mut self.parts).add(put.dot, by),
            },
            None if self.is_unseen_counter(put) => Err(Refusal::UnseenCounter),
            None => {
                self.put(put);
                Ok(())
            }
        }
    }

    /// Removes the siblings that the client's context covers and adds the new one.
    fn put(&mut self, put: &Put) {
        let parts = Arc::make_mut(&mut self.parts);
        parts.siblings.retain(|sibling| !put.context.covers(sibling.dot));
        parts.context.join(&put.context);
        parts.context.note(put.dot);
        let sibling = Sibling { dot: put.dot, value: put.value.clone() };
        if let Err(at) = parts.siblings.binary_search_by_key(&put.dot, |s| s.dot) {
            parts.siblings.insert(at, sibling);
        }
        parts.operations.insert(OperationMark { operation: put.operation, dot: put.dot });
        parts.supersede_all_attempts();
        parts.operations.prune();
        let expires = put.expires;
        #[cfg(test)]
        let expires = expires.or(parts
            .expiries
            .first()
            .map(|other| other.at)
            .filter(|_| planted::is(Planted::ExpiryInherited)));
        let expiry = expires.map(|at| Expiry { dot: put.dot, at });
        parts.settle_expiries(expiry.as_slice());
        parts.settle_subtotals(&[]);
    }

    /// Merges another record into this one: the join of the semilattice. Returns whether this one changed.
    pub fn merge(&mut self, other: &Record) -> bool {
        if self.has_ballots() || other.has_ballots() {
            return self.merge_register(other);
        }
        if self.includes_without_merging(other) {
            return false;
        }
        // The usual case where an owner gets a write: it needs no copy.
        let is_replaced = other.includes_without_merging(self);
        #[cfg(test)]
        let is_replaced = is_replaced
            && ![Planted::EqualDotsDropped, Planted::ExpiriesNotMerged, Planted::LaterClockWins]
                .into_iter()
                .any(planted::is);
        if is_replaced {
            self.parts = Arc::clone(&other.parts);
            return true;
        }
        // Marks outside the window are dropped again and are no change, so the final marks are compared.
        let marks = self.parts.operations.clone();
        let mut changed = false;
        let (mine, theirs) = (Arc::make_mut(&mut self.parts), &other.parts);
        let held = mine.siblings.len();
        #[cfg(test)]
        if planted::is(Planted::EqualDotsDropped) {
            mine.siblings
                .retain(|s| other.find(s.dot).map_or(true, |at| theirs.siblings[at].value == s.value));
        }
        // A sibling survives if the other side holds it too or has never seen it.
        mine.siblings.retain(|s| !theirs.context.covers(s.dot) || other.find(s.dot).is_ok());
        changed |= mine.siblings.len() < held;
        for sibling in theirs.siblings.iter() {
            match mine.siblings.binary_search_by_key(&sibling.dot, |s| s.dot) {
                // One dot names one value. Should that ever be broken, both sides must at least end up with the same
                // bytes; the simulator asserts that it is not.
                Ok(at) if mine.siblings[at].value < sibling.value => {
                    mine.siblings[at] = sibling.clone();
                    changed = true;
                }
                Ok(_) => {}
                // Not covered: the context changes as well, below.
                Err(at) if !mine.context.covers(sibling.dot) => mine.siblings.insert(at, sibling.clone()),
                Err(_) => {}
            }
        }
        if !mine.context.dominates(&theirs.context) {
            mine.context.join(&theirs.context);
            changed = true;
        }
        if mine.epoch < theirs.epoch {
            mine.epoch = theirs.epoch;
            changed = true;
        }
        mine.operations.insert_all(&theirs.operations);
        changed |= mine.supersede_all_attempts();
        mine.operations.prune();
        #[cfg(test)]
        let is_forgotten = planted::is(Planted::ExpiriesNotMerged);
        #[cfg(not(test))]
        let is_forgotten = false;
        mine.settle_expiries(if is_forgotten { &[] } else { &theirs.expiries });
        mine.settle_subtotals(&theirs.subtotals);
        #[cfg(test)]
        if planted::is(Planted::LaterClockWins) {
            let newest = mine.siblings.iter().map(|s| s.dot.at).max();
            mine.siblings.retain(|s| Some(s.dot.at) == newest);
        }
        changed | (mine.operations != marks)
    }

    /// [`merge`](Record::merge), leaving both sides as they are.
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
        // Contexts only grow, so a context that is not dominated decides without a copy.
        self.context().dominates(other.context())
            && (self.includes_without_merging(other) || !self.clone().merge(other))
    }

    /// Whether a comparison without a merge shows that `other` adds nothing. May return false although nothing
    /// would change: when `other` holds marks that were dropped here.
    fn includes_without_merging(&self, other: &Record) -> bool {
        let (mine, theirs) = (&self.parts, &other.parts);
        mine.epoch >= theirs.epoch
            && mine.context.dominates(&theirs.context)
            && mine.siblings.iter().all(|s| !theirs.context.covers(s.dot) || other.find(s.dot).is_ok())
            && theirs
                .siblings
                .iter()
                .all(|s| self.find(s.dot).map_or(true, |at| mine.siblings[at].value >= s.value))
            && mine.operations.contains_all(&theirs.operations)
    }

    fn find(&self, dot: Dot) -> Result<usize, usize> {
        self.parts.siblings.binary_search_by_key(&dot, |sibling| sibling.dot)
    }
}

impl Parts {
    /// Supersedes all attempts of an operation if one of them is superseded. Otherwise an attempt through another
    /// coordinator, merged after the value was overwritten or deleted, would bring the value back. Returns whether any
    /// sibling was removed.
    ///
    /// One pass is enough, since a dot belongs to one operation. Few operations have a second attempt, so nothing
    /// is allocated.
    fn supersede_all_attempts(&mut self) -> bool {
        let Parts { context, siblings, operations, .. } = self;
        let held = siblings.len();
        for attempts in operations.by_operation().filter(|attempts| attempts.len() > 1) {
            let is_alive = |mark: &OperationMark| siblings.binary_search_by_key(&mark.dot, |s| s.dot).is_ok();
            let is_dead = |mark: &OperationMark| context.covers(mark.dot) && !is_alive(mark);
            if attempts.iter().any(is_dead) && attempts.iter().any(is_alive) {
                siblings.retain(|sibling| attempts.iter().all(|mark| mark.dot != sibling.dot));
            }
        }
        siblings.len() < held
    }
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.parts.serialize(serializer)
    }
}

#[cfg(test)]
mod tests;
