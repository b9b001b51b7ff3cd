//! The history of a run: all operations of clients with their results. It is the input of the checkers in
//! [`invariants`](super::invariants).
//!
//! A history holds client-visible facts only, so that the same checkers serve the simulator and a real cluster. The
//! central fact is which values a client was **shown**, that is, which values its reads returned: a write may supersede
//! a value only if its client had been shown that value and sent the context that came with it. The checkers do not
//! trust the contexts themselves: a context that covers too much is exactly the kind of bug that loses acknowledged
//! writes.

mod registers;
pub mod shared_keys;
pub mod watch;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use crate::protocol::causality::{Dot, Record, Sibling};
use crate::protocol::id::NodeId;
use crate::protocol::time::Moment;
use crate::protocol::wire::client::{Level, Outcome};

pub use registers::{REGISTER_OPERATIONS_MAX, Register, RegisterAction, RegisterOperation, RegisterResult};

/// Identifies one write operation of a history, deletes included. The value of a put contains it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

impl WriteId {
    /// The value that the write puts.
    #[must_use]
    pub fn to_value(self) -> Bytes {
        Bytes::from(format!("v{}", self.0))
    }

    /// The value padded to `size` bytes; unpadded if it is that long already. The value states its size, so a value
    /// that lost bytes matches no write.
    #[must_use]
    pub fn to_sized_value(self, size: usize) -> Bytes {
        let mut value = format!("v{}/{size}/", self.0).into_bytes();
        if value.len() > size {
            return self.to_value();
        }
        value.resize(size, b'.');
        Bytes::from(value)
    }

    /// The value of a write of a scenario: `v3=apple`, padded with zeros to `size` bytes.
    #[must_use]
    pub fn to_labelled_value(self, word: &str, size: usize) -> Bytes {
        let mut value = format!("{self}={word}").into_bytes();
        value.resize(value.len().max(size), 0);
        Bytes::from(value)
    }

    /// The label in a scenario's value; the whole value if there is none.
    #[must_use]
    pub fn label_of(value: &[u8]) -> String {
        let text = String::from_utf8_lossy(value);
        match text.split_once('=') {
            Some((id, word)) if WriteId::of_value(id.as_bytes()).is_some() => {
                word.trim_end_matches('\0').to_owned()
            }
            _ => text.into_owned(),
        }
    }

    /// The write that put this value; `None` if no write of a history did.
    #[must_use]
    pub fn of_value(value: &[u8]) -> Option<WriteId> {
        let text = std::str::from_utf8(value).ok()?.strip_prefix('v')?;
        // Values of scenarios have a label behind the number.
        if let Some((Ok(id), _)) = text.split_once('=').map(|(id, word)| (id.parse(), word)) {
            return Some(WriteId(id));
        }
        let Some((id, rest)) = text.split_once('/') else { return text.parse().ok().map(WriteId) };
        let (size, padding) = rest.split_once('/')?;
        let is_whole = size.parse() == Ok(value.len()) && padding.bytes().all(|byte| byte == b'.');
        id.parse().ok().filter(|_| is_whole).map(WriteId)
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}", self.0)
    }
}

impl fmt::Debug for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The operations of all clients, and the facts about the run that the checkers need.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// How many owners each key has: the smaller of the replicas and the nodes.
    pub owners: usize,
    /// Whether ring changes give keys other owners. Then only writes and reads of a majority are sure to meet.
    pub owners_change: bool,
    /// All operations, ordered by the time at which they were invoked.
    pub operations: Vec<Operation>,
    /// The indexes of the writes that are entries of bulk inserts, ascending.
    pub inserts: Vec<usize>,
    /// The pages of keys that clients were told.
    pub listings: Vec<Listing>,
    /// Whether a healthy cluster was asked for all of its keys and has not told them.
    pub owes_listing: bool,
    /// The watch of a client, once the healthy cluster was asked for its last changes.
    pub watch: Option<watch::Watched>,
    /// Values that expire, each under a key of its own.
    pub expiring: Vec<ExpiringValue>,
    /// Counters, to which one client adds.
    pub counters: Vec<Counter>,
    /// Registers, which clients write on conditions.
    pub registers: Vec<Register>,
    /// Keys on which clients combine all features.
    pub shared_keys: Vec<shared_keys::SharedKey>,
    /// Whether an operation takes effect at most once however often it is attempted. False while the clocks of the
    /// nodes differ by more than the lifetime of an operation id, which is how long nodes remember ids.
    pub retries_are_exact: bool,
    /// The machines that lost their disk, each with the time. Of earlier writes only those that a majority
    /// acknowledged, or that an atomic read returned, must survive: others may have been on that disk alone.
    pub lost_disks: Vec<(Moment, usize)>,
    /// The number of hints that each node still kept at the end; only nodes that reported it.
    pub hints: Vec<(String, u64)>,
    /// The last reads of each key that was read from all owners at the end, after healing.
    pub final_reads: BTreeMap<Bytes, FinalReads>,
    /// For each key the dots that a certified round of reaping has forgotten, so that records need not cover them.
    /// `None` if the rounds were not observed.
    pub reaped: Option<BTreeMap<Bytes, BTreeSet<Dot>>>,
}

/// One operation of a client, with all of its attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The number of the client.
    pub client: u32,
    /// The key.
    pub key: Bytes,
    /// What the client requested.
    pub action: Action,
    /// When the first attempt was sent.
    pub invoked: Moment,
    /// When the client had its answer or gave up; [`Moment::NEVER`] while it waits.
    pub ended: Moment,
    /// How it ended.
    pub ending: Ending,
    /// How many attempts were made.
    pub attempts: u32,
    /// The time by which the operation had to succeed, since enough of the cluster was healthy; `None` if it was
    /// allowed to fail. Checked by [`liveness`](super::invariants::liveness).
    pub must_succeed_by: Option<Moment>,
}

/// A value that expires, and what its key was seen to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiringValue {
    /// The key.
    pub key: Bytes,
    /// When the write began.
    pub started: Moment,
    /// How long after that it expires.
    pub ttl: Duration,
    /// When the client learned that the write was committed.
    pub committed: Option<Moment>,
    /// The reads that were answered: begin, end, and whether there was a value.
    pub reads: Vec<(Moment, Moment, bool)>,
}

/// A counter, and what it was seen to be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counter {
    /// The key.
    pub key: Bytes,
    /// What was added to it, at most [`ADDITIONS_MAX`] times.
    pub additions: Vec<Addition>,
    /// Deletes, each of which ends the counter as far as its node knows it.
    pub deletions: Vec<Addition>,
    /// The reads that were answered.
    pub sums: Vec<Sum>,
}

/// The most additions to a counter whose numbers fit into a sum.
pub const ADDITIONS_MAX: usize = 30;

impl Counter {
    /// The amount of the increment at this place: a power of four, so that a sum shows how often each one counts. Every third
    /// one is negative.
    #[must_use]
    pub fn number(place: usize) -> i64 {
        (if place % 3 == 2 { -1 } else { 1 }) << (2 * place)
    }

    /// How often (0 to 3) each of the first `places` increments counts in a sum, and the rest in units of 4^`places`.
    #[must_use]
    pub fn counts(sum: i64, places: usize) -> (Vec<i64>, i128) {
        let mut rest = i128::from(sum);
        let count = |place| {
            let sign = i128::from(Counter::number(place).signum());
            let count = (sign * rest).rem_euclid(4);
            rest = (rest - sign * count) / 4;
            count as i64
        };
        ((0..places).map(count).collect(), rest)
    }
}

/// An addition to a counter, or a deletion of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addition {
    /// When it began.
    pub started: Moment,
    /// When its outcome was known.
    pub ended: Moment,
    /// Its outcome over all attempts.
    pub outcome: Outcome,
}

impl Default for Addition {
    fn default() -> Addition {
        Addition { started: Moment::default(), ended: Moment::NEVER, outcome: Outcome::Unknown }
    }
}

/// A read of a counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sum {
    /// When it began.
    pub invoked: Moment,
    /// When it was answered.
    pub ended: Moment,
    /// The values that were shown.
    pub values: Vec<Bytes>,
}

/// A page of keys that a client was told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The number of the client.
    pub client: u32,
    /// The first key that was asked for.
    pub from: Bytes,
    /// The last key that the page covers; `None` if it covers all others.
    pub through: Option<Bytes>,
    /// The keys.
    pub keys: Vec<Bytes>,
    /// The places of those that may exist or not.
    pub undecided: Vec<u32>,
    /// When the client asked.
    pub invoked: Moment,
    /// When it had the answer.
    pub ended: Moment,
}

impl Listing {
    /// Whether the page says that the key exists; `None` if it leaves that open.
    #[must_use]
    pub fn states(&self, key: &Bytes) -> Option<bool> {
        if *key < self.from || self.through.as_ref().is_some_and(|through| key > through) {
            return None;
        }
        match self.keys.iter().position(|listed| listed == key) {
            Some(place) => (!self.undecided.contains(&(place as u32))).then_some(true),
            None => Some(false),
        }
    }
}

/// What an operation requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A put or a delete.
    Write {
        /// Which write it is.
        id: WriteId,
        /// Whether it is a delete.
        deletes: bool,
        /// What it may supersede.
        basis: Basis,
        /// How many owners must have it.
        w: Level,
        /// Whether hints may have counted towards `w`. False if the answer named enough owners.
        sloppy: bool,
    },
    /// A read.
    Read {
        /// How many owners must reply.
        r: Level,
        /// Whether the values must be on a majority of owners before they are returned.
        atomic: bool,
    },
    /// A comparison of the records of all owners.
    Compare,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Write { id, deletes, basis, w, sloppy } => {
                let what = if *deletes { "the delete" } else { "the put" };
                write!(f, "{what} {id} (w={w:?}{}, ", if *sloppy { ", sloppy" } else { "" })?;
                match basis {
                    Basis::Shown(shown) if shown.is_empty() => write!(f, "blind)"),
                    Basis::Shown(shown) => write!(f, "after {shown:?})"),
                    Basis::CurrentValues => write!(f, "of whatever is there)"),
                    Basis::Nothing => write!(f, "with a context that must be refused)"),
                }
            }
            Action::Read { r, atomic } => {
                write!(f, "the {}read (r={r:?})", if *atomic { "atomic " } else { "" })
            }
            Action::Compare => write!(f, "the comparison of all owners"),
        }
    }
}

/// What a write may supersede.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The values that the client was shown together with the context that it sends; none for a blind put.
    Shown(BTreeSet<WriteId>),
    /// The values that the coordinator found: a delete without a context reads the key first and deletes what it read.
    CurrentValues,
    /// Nothing: the client sends a damaged context or one of another key, and the write must be refused.
    Nothing,
}

/// The result of an operation as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It has not ended.
    Open,
    /// The write is on as many disks as were requested; with its dot, if the answer contained it.
    Committed(Option<Dot>),
    /// The write may have happened, may still happen, or may never happen.
    Unknown,
    /// A write never happened and never will: every attempt was refused before anything was logged.
    NotApplied,
    /// The read returned this.
    Answered(Seen),
    /// The read failed: too few owners replied in time.
    Unavailable,
    /// All owners hold equal records.
    Equal,
}

/// What a read returned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The values and their dots.
    pub values: Vec<(WriteId, Dot)>,
    /// Values that no client ever wrote.
    pub foreign: Vec<Bytes>,
    /// Whether the answer said that the key was deleted.
    pub deleted: bool,
}

impl Seen {
    /// What a client sees of these siblings.
    #[must_use]
    pub fn of(siblings: &[Sibling], deleted: bool) -> Seen {
        let mut seen = Seen { deleted, ..Seen::default() };
        for sibling in siblings {
            match sibling.value.as_ref().map(|value| (value, WriteId::of_value(value))) {
                Some((_, Some(id))) => seen.values.push((id, sibling.dot)),
                Some((value, None)) => seen.foreign.push(value.clone()),
                None => {}
            }
        }
        seen
    }

    /// The writes whose values were returned.
    #[must_use]
    pub fn ids(&self) -> BTreeSet<WriteId> {
        self.values.iter().map(|(id, _)| *id).collect()
    }
}

/// The last reads of a key: what a client was shown by all owners, and the record of each owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalReads {
    /// The index of the read of all owners in [`History::operations`].
    pub read: usize,
    /// The record of each owner: outer `None` if the owner did not reply, inner `None` if it has no record.
    pub owners: Vec<(NodeId, Option<Option<Record>>)>,
}

/// An operation that is a write, with its index in the history.
#[derive(Clone, Copy, Debug)]
pub struct IndexedWrite<'a> {
    /// Its index in [`History::operations`].
    pub index: usize,
    /// The operation.
    pub operation: &'a Operation,
    /// Which write it is.
    pub id: WriteId,
    /// Whether it deletes.
    pub deletes: bool,
    /// What it may supersede.
    pub basis: &'a Basis,
    /// How many owners must have it.
    pub w: Level,
    /// Whether hints may have stood in for some of them.
    pub sloppy: bool,
}

impl IndexedWrite<'_> {
    /// Whether the write may have happened: it was not refused, and did not have to be.
    #[must_use]
    pub fn is_possible(&self) -> bool {
        self.operation.ending != Ending::NotApplied && *self.basis != Basis::Nothing
    }

    /// Whether the client was told that the write happened.
    #[must_use]
    pub fn is_committed(&self) -> bool {
        matches!(self.operation.ending, Ending::Committed(_))
    }
}

impl Operation {
    /// The operation as a write, if it is one.
    #[must_use]
    pub fn as_write(&self, index: usize) -> Option<IndexedWrite<'_>> {
        match &self.action {
            Action::Write { id, deletes, basis, w, sloppy } => Some(IndexedWrite {
                index,
                operation: self,
                id: *id,
                deletes: *deletes,
                basis,
                w: *w,
                sloppy: *sloppy,
            }),
            _ => None,
        }
    }

    /// The read level and what the client was shown, if this is a read that was answered.
    #[must_use]
    pub fn as_answered(&self) -> Option<(Level, &Seen)> {
        match (&self.action, &self.ending) {
            (Action::Read { r, .. }, Ending::Answered(seen)) => Some((*r, seen)),
            _ => None,
        }
    }

    /// What the client was shown, if this is an atomic read that was answered.
    #[must_use]
    pub fn as_atomic(&self) -> Option<&Seen> {
        match (&self.action, &self.ending) {
            (Action::Read { atomic: true, .. }, Ending::Answered(seen)) => Some(seen),
            _ => None,
        }
    }
}

impl History {
    /// Whether a certified round of reaping may have forgotten this dot.
    #[must_use]
    pub fn may_be_reaped(&self, key: &Bytes, dot: Dot) -> bool {
        let of_key = self.reaped.as_ref().map(|reaped| reaped.get(key));
        of_key.is_none_or(|reaped| reaped.is_some_and(|dots| dots.contains(&dot)))
    }

    /// The number of machines that lost their disk at `since` or later.
    fn disks_lost_since(&self, since: Moment) -> usize {
        let lost = self.lost_disks.iter().filter(|(at, _)| *at >= since);
        lost.map(|(_, machine)| machine).collect::<BTreeSet<_>>().len()
    }

    /// The history as it must be checked after disks were lost: a write that fewer than a majority of owners
    /// acknowledged counts as unknown if at least as many machines have lost their disks since.
    #[must_use]
    pub fn after_lost_disks(&self) -> Cow<'_, History> {
        if self.lost_disks.is_empty() {
            return Cow::Borrowed(self);
        }
        let mut history = self.clone();
        let majority = Level::Majority.of(self.owners);
        for operation in history.operations.iter_mut() {
            if let (Action::Write { w, sloppy, .. }, Ending::Committed(_)) =
                (&operation.action, &operation.ending)
                && (*sloppy || w.of(self.owners) < majority)
                && self.disks_lost_since(operation.invoked) >= w.of(self.owners)
            {
                operation.ending = Ending::Unknown;
            }
        }
        Cow::Owned(history)
    }

    /// Whether a value that this read showed must survive, given whether its write was committed.
    #[must_use]
    pub fn is_binding_read(&self, read: &Operation, is_committed: bool) -> bool {
        self.disks_lost_since(read.invoked) == 0 || is_committed || read.as_atomic().is_some()
    }

    /// Whether a majority of the owners has acknowledged a write, without hints.
    #[must_use]
    pub fn is_at_majority(&self, write: &IndexedWrite<'_>) -> bool {
        let has_majority = write.w.of(self.owners) >= Level::Majority.of(self.owners);
        write.is_committed() && !write.sloppy && has_majority
    }

    /// Records how many owners acknowledged a write. If they are as many as requested, no hint counted; but not in a
    /// change of the owners, which needs as many of the new ones.
    pub fn set_acks(&mut self, index: usize, acks: usize) {
        if self.owners_change {
            return;
        }
        let owners = self.owners;
        if let Some(Operation { action: Action::Write { w, sloppy, .. }, .. }) =
            self.operations.get_mut(index)
        {
            *sloppy &= acks < w.of(owners);
        }
    }

    /// Every key with the indexes of its operations, in order.
    #[must_use]
    pub fn by_key(&self) -> BTreeMap<&Bytes, Vec<usize>> {
        let mut keys: BTreeMap<&Bytes, Vec<usize>> = BTreeMap::new();
        for (index, operation) in self.operations.iter().enumerate() {
            keys.entry(&operation.key).or_default().push(index);
        }
        keys
    }

    /// Whether every read of `r` owners and every write of `w` owners have at least one owner in common.
    #[must_use]
    pub fn quorums_overlap(&self, r: Level, w: Level) -> bool {
        let (r, w, majority) = (r.of(self.owners), w.of(self.owners), Level::Majority.of(self.owners));
        // A change of owners copies what a majority has acknowledged. The rest follows later, as hints.
        if self.owners_change { r.min(w) >= majority } else { r + w > self.owners }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_identifies_its_write_only_if_complete() {
        for size in [0, 3, 7, 8, 100, 5_000] {
            let value = WriteId(42).to_sized_value(size);
            assert_eq!(WriteId::of_value(&value), Some(WriteId(42)), "{size}");
            assert!(value.len() == size || value == WriteId(42).to_value(), "{size}");
        }
        let whole = WriteId(42).to_sized_value(100);
        assert_eq!(WriteId::of_value(&whole[..99]), None);
        let mut altered = whole.to_vec();
        altered[60] = 0;
        assert_eq!(WriteId::of_value(&altered), None);
    }
}
