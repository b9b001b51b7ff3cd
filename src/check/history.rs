//! The history of a run: every client operation with its result. This is the input to the checkers in
//! [`invariants`](super::invariants).
//!
//! A history holds only facts that clients can observe, so the same checkers work on the simulator and on a
//! real cluster. The central fact is which values a client was **shown**, that is, which values its reads
//! returned. A write may supersede a value only if its client was shown that value and sent the context that
//! came with it. The checkers never trust the contexts themselves, because a context that covers too much is
//! exactly the kind of bug that loses acknowledged writes.

mod lost_disks;
pub mod maps;
mod registers;
pub mod shared_keys;
pub mod transactions;
pub mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::causality::{Dot, Record, Sibling};
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::time::Moment;
use starling_core::wire::client::{Level, Outcome};
use starling_core::wire::keys::KeyRange;

use crate::exemptions::Exemption;
pub use lost_disks::LostDisk;
pub use registers::{REGISTER_OPERATIONS_MAX, Register, RegisterAction, RegisterOperation, RegisterResult};

/// Formats a consistency level as on the command line.
#[must_use]
pub fn show_level(level: Level) -> String {
    match level {
        Level::One => "one".to_owned(),
        Level::Majority => "majority".to_owned(),
        Level::All => "all".to_owned(),
        Level::Count(count) => count.to_string(),
        Level::CountAndMajority(count) => format!("{count} and a majority"),
    }
}

/// Identifies one put or delete in a history. A put embeds the ID in its value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

impl WriteId {
    /// The value that this write stores.
    #[must_use]
    pub fn to_value(self) -> Bytes {
        Bytes::from(format!("v{}", self.0))
    }

    /// The value, padded to `size` bytes unless it is already that long. The size is embedded in the value,
    /// so a truncated value matches no write.
    #[must_use]
    pub fn to_sized_value(self, size: usize) -> Bytes {
        let mut value = format!("v{}/{size}/", self.0).into_bytes();
        if value.len() > size {
            return self.to_value();
        }
        value.resize(size, b'.');
        Bytes::from(value)
    }

    /// The value for a write in a scenario, such as `v3=apple`, padded with zeros to `size` bytes.
    #[must_use]
    pub fn to_labelled_value(self, word: &str, size: usize) -> Bytes {
        let mut value = format!("{self}={word}").into_bytes();
        value.resize(value.len().max(size), 0);
        Bytes::from(value)
    }

    /// The label in a scenario's value, or the whole value if it has no label.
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

    /// The write that stored this value, or `None` if no write could have produced it.
    #[must_use]
    pub fn of_value(value: &[u8]) -> Option<WriteId> {
        let text = std::str::from_utf8(value).ok()?.strip_prefix('v')?;
        // In scenarios, a label follows the number.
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

/// The operations of all clients, plus the facts about the run that the checkers need.
///
/// A soak saves its history. It has its own format for the skipped fields that it uses.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// The number of replicas per key: the replication factor, capped at the number of nodes. If it changes
    /// during the run, this is its largest value, since a level that is a majority of that many replicas is also
    /// a majority of fewer.
    pub replicas: usize,
    /// Each number of replicas per key, and when it took effect. Empty if the number never changed.
    pub replica_counts: Vec<(Moment, usize)>,
    /// Whether the run has ring changes, which move keys between nodes. If it does, only majority reads and
    /// writes are guaranteed to overlap.
    pub replicas_change: bool,
    /// All operations, in order of invocation.
    #[serde(skip)]
    pub operations: Vec<Operation>,
    /// The indexes of the writes that were part of a bulk insert, in ascending order.
    pub inserts: Vec<usize>,
    /// The listing pages that clients received.
    pub listings: Vec<Listing>,
    /// Whether the healed cluster was asked to list all its keys and never completed the listing.
    pub owes_listing: bool,
    /// The watch's events. `None` until the watch starts to poll the healed cluster for the final changes.
    pub watch: Option<watch::Watched>,
    /// Values with a TTL, each under its own key.
    pub expiring: Vec<ExpiringValue>,
    /// The terms of all leases, in the order in which they were granted.
    pub leases: Vec<LeaseTerm>,
    /// The number of clients that asked the healed cluster for a free lease, and never got it.
    pub leases_owed: u32,
    /// Each time that all clocks jumped, and when the last node had followed them.
    pub time_steps: Vec<(Moment, Moment)>,
    /// The periods in which a node on a resumed virtual machine had not yet made up for the time that it lost.
    pub lost_time: Vec<(NodeId, Moment, Moment)>,
    /// The periods in which such a node shared these slots with a replica that did not know the time, and so could
    /// not contradict it.
    pub lagging_quorums: Vec<(SlotSet, Moment, Moment)>,
    /// Whether several clocks are wrong by different amounts, so that nothing is promised about expiry.
    pub clocks_diverge: bool,
    /// The largest error of node time on any node, if it is known.
    pub clock_error: Option<Duration>,
    /// Whether several clocks may differ by more than leases allow.
    pub clocks_are_skewed: bool,
    /// Counters, each incremented by a single client.
    pub counters: Vec<Counter>,
    /// Keys that clients update by compare-and-set.
    pub registers: Vec<Register>,
    /// For each key that became a register, when a replica first promised a ballot. Clients cannot tell, because a
    /// refused conditional write may or may not have run one.
    pub first_ballots: BTreeMap<Bytes, Moment>,
    /// Keys that clients edit as maps.
    pub maps: Vec<maps::MapHistory>,
    /// Whether the healed cluster was asked to edit and read the maps, and has not done so.
    pub owes_maps: bool,
    /// Keys on which clients combine all features.
    pub shared_keys: Vec<shared_keys::SharedKey>,
    /// Keys that clients change in transactions.
    pub key_groups: Vec<transactions::KeyGroup>,
    /// Whether the healed cluster was asked to run a transaction and read those keys, and has not done so.
    pub owes_transactions: bool,
    /// Whether an operation takes effect at most once, however often it is retried. False if node clocks
    /// differ by more than the deduplication window (the lifetime of an operation ID).
    pub retries_are_exact: bool,
    /// The exemptions that were used while the run was in progress.
    #[serde(skip)]
    pub excused: BTreeSet<Exemption>,
    /// An exemption that the checkers must do without.
    #[serde(skip)]
    pub withheld: Option<Exemption>,
    /// Each loss of data. A write that the disk held is required to survive only if a majority acknowledged it
    /// or an atomic read returned it; any other write may have existed only on that disk.
    #[serde(skip)]
    pub lost_disks: Vec<LostDisk>,
    /// The dot in the response to each write that [`History::after_lost_disks`] changed to *unknown*, by the
    /// index of the operation. The write's client saw its value under that dot, even if no read did.
    #[serde(skip)]
    pub downgraded_dots: BTreeMap<usize, Dot>,
    /// The first response that named fewer replicas than its client had asked for.
    #[serde(skip)]
    pub short_quorum: Option<ShortQuorum>,
    /// The number of hints left on each node at the end, for the nodes that reported it.
    pub hints: Vec<(String, u64)>,
    /// For each key, the final read from all replicas after healing.
    #[serde(skip)]
    pub final_reads: BTreeMap<Bytes, FinalReads>,
    /// For each key, the dots that tombstone GC removed in rounds that all replicas agreed to. A
    /// record's context need not cover these dots. `None` if the run knows nothing about GC rounds.
    pub collected: Option<BTreeMap<Bytes, BTreeSet<Dot>>>,
}

/// One client operation, including all its attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub client: u32,
    pub key: Bytes,
    /// The client's request.
    pub action: Action,
    /// When the first attempt was sent.
    pub invoked: Moment,
    /// When the client got its response or gave up; [`Moment::NEVER`] while it is still waiting.
    pub ended: Moment,
    pub ending: Ending,
    pub attempts: u32,
    /// The deadline by which the operation had to succeed because enough of the cluster was healthy, or
    /// `None` if it was allowed to fail. Checked by [`liveness`](super::invariants::liveness).
    pub must_succeed_by: Option<Moment>,
}

/// A successful read or strict write whose response names too few replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShortQuorum {
    pub key: Bytes,
    pub at: Moment,
    pub level: Level,
    pub replicas: usize,
}

/// A value with a TTL, and the reads of its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiringValue {
    pub key: Bytes,
    /// When the write started.
    pub started: Moment,
    /// Measured from `started`.
    pub ttl: Duration,
    /// The expiry time that a read reported. It differs from `started + ttl` by the error of the client's estimate
    /// of node time.
    pub stored_expiry: Option<Moment>,
    /// When the client learned that the write was committed.
    pub committed: Option<Moment>,
    /// The successful reads: start, end, and whether a value was returned.
    pub reads: Vec<(Moment, Moment, bool)>,
}

/// The time for which one client believed that it held a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTerm {
    pub client: u32,
    pub name: Bytes,
    /// The fencing token.
    pub token: u64,
    pub asked: Moment,
    pub granted: Moment,
    /// When the client began to release the lease, or when its last renewal ran out.
    pub until: Moment,
}

/// The operations on one counter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counter {
    pub key: Bytes,
    /// The increments and decrements, at most [`INCREMENTS_MAX`].
    pub increments: Vec<Increment>,
    /// The deletes. Each removes the part of the counter that its coordinator knows about.
    pub deletions: Vec<Increment>,
    /// The successful reads.
    pub sums: Vec<Sum>,
    /// Reads that start after this time ask all replicas of a healed cluster.
    pub final_from: Option<Moment>,
}

/// The maximum number of increments per counter, so that the sum of their amounts does not overflow.
pub const INCREMENTS_MAX: usize = 30;

impl Counter {
    /// The amount of the increment with this index. It is a power of four, so a sum reveals how often each
    /// increment was counted. Every third amount is negative.
    #[must_use]
    pub fn number(place: usize) -> i64 {
        (if place % 3 == 2 { -1 } else { 1 }) << (2 * place)
    }

    /// Decodes a sum: how often (0 to 3) each of the first `places` increments was counted, and what is left
    /// of the sum after those, in units of 4^`places`.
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

/// An increment of a counter, or a delete of the counter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Increment {
    pub started: Moment,
    /// When the client learned the outcome.
    pub ended: Moment,
    /// The outcome across all attempts.
    pub outcome: Outcome,
    /// Whether one replica was enough to commit it.
    pub is_weak: bool,
}

impl Default for Increment {
    fn default() -> Increment {
        Increment {
            started: Moment::default(),
            ended: Moment::NEVER,
            outcome: Outcome::Unknown,
            is_weak: false,
        }
    }
}

/// A read of a counter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sum {
    pub invoked: Moment,
    pub ended: Moment,
    /// The values that the read returned.
    pub values: Vec<Bytes>,
}

/// One page of a listing, as a client received it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub client: u32,
    pub range: KeyRange,
    pub r: Level,
    /// The last key that the page covers, or `None` if it extends to the end of the range.
    pub through: Option<Bytes>,
    pub keys: Vec<Bytes>,
    /// The indexes in `keys` of the keys that may or may not exist.
    pub undecided: Vec<u32>,
    pub invoked: Moment,
    pub ended: Moment,
}

impl Listing {
    /// Like [`reports`](Listing::reports), but `None` if the page may be stale.
    #[must_use]
    pub fn states(&self, key: &Bytes) -> Option<bool> {
        self.reports(key).filter(|_| self.r == Level::Majority)
    }

    /// Whether the key exists according to this page, or `None` if the key is out of range or in `undecided`.
    #[must_use]
    pub fn reports(&self, key: &Bytes) -> Option<bool> {
        if !self.range.contains(key) || !self.range.reaches(self.through.as_ref(), key) {
            return None;
        }
        match self.keys.iter().position(|listed| listed == key) {
            Some(place) => (!self.undecided.contains(&(place as u32))).then_some(true),
            None => Some(false),
        }
    }
}

/// The request of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A put or a delete.
    Write {
        id: WriteId,
        deletes: bool,
        /// The values that the write may supersede.
        basis: Basis,
        /// The write consistency level.
        w: Level,
        /// Whether hints may have counted towards `w`. False if the response named enough replicas to satisfy
        /// `w` without hints.
        sloppy: bool,
    },
    Read {
        /// The read consistency level.
        r: Level,
        /// Whether the values must be on a majority of the replicas before they are returned.
        atomic: bool,
    },
    /// A comparison of the records on all replicas.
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
                    Basis::CurrentValues => write!(f, "without a context)"),
                    Basis::Nothing => write!(f, "with an invalid context)"),
                }
            }
            Action::Read { r, atomic } => {
                write!(f, "the {}read (r={r:?})", if *atomic { "atomic " } else { "" })
            }
            Action::Compare => write!(f, "the comparison of all replicas"),
        }
    }
}

/// The values that a write may supersede.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The values that the client was shown along with the context it sends. Empty for a blind put.
    Shown(BTreeSet<WriteId>),
    /// Whatever the client library's own read finds, before it sends a set or a delete.
    CurrentValues,
    /// Nothing: the client sends a corrupt context or another key's context, and the write must be rejected.
    Nothing,
}

/// The result of an operation, as its client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Still in flight.
    Open,
    /// The write is on as many disks as requested. Holds its dot, if the response included one.
    Committed(Option<Dot>),
    /// The write may have taken effect, may take effect later, or may never do so.
    Unknown,
    /// The write did not and will not take effect: every attempt was rejected before anything was logged.
    NotApplied,
    /// The read succeeded with this result.
    Answered(Seen),
    /// The read failed: too few replicas replied in time.
    Unavailable,
    /// All replicas hold identical records.
    Equal,
}

/// The result of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The values and their dots.
    pub values: Vec<(WriteId, Dot)>,
    /// Values that no client ever wrote.
    pub foreign: Vec<Bytes>,
    /// Whether the response reported the key as deleted.
    pub deleted: bool,
}

impl Seen {
    /// Decodes the siblings in a read response.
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

/// The final state of a key: a read from all replicas, and each replica's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalReads {
    /// The index of the read in [`History::operations`].
    pub read: usize,
    /// Each replica's record. `None` means that the replica did not reply, and `Some(None)` that it has no
    /// record.
    pub replicas: Vec<(NodeId, Option<Option<Record>>)>,
}

/// A view of a write operation, with its index in the history.
#[derive(Clone, Copy, Debug)]
pub struct IndexedWrite<'a> {
    /// Its index in [`History::operations`].
    pub index: usize,
    pub operation: &'a Operation,
    pub id: WriteId,
    pub deletes: bool,
    /// The values that the write may supersede.
    pub basis: &'a Basis,
    /// The write consistency level.
    pub w: Level,
    /// Whether hints may have counted towards `w`.
    pub sloppy: bool,
}

impl IndexedWrite<'_> {
    /// Whether the write may have taken effect: it was not rejected, and its context was valid.
    #[must_use]
    pub fn is_possible(&self) -> bool {
        self.operation.ending != Ending::NotApplied && *self.basis != Basis::Nothing
    }

    /// Whether the client was told that the write was committed.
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

    /// The consistency level and the result, if this is a successful read.
    #[must_use]
    pub fn as_answered(&self) -> Option<(Level, &Seen)> {
        match (&self.action, &self.ending) {
            (Action::Read { r, .. }, Ending::Answered(seen)) => Some((*r, seen)),
            _ => None,
        }
    }

    /// The result, if this is a successful atomic read.
    #[must_use]
    pub fn as_atomic(&self) -> Option<&Seen> {
        match (&self.action, &self.ending) {
            (Action::Read { atomic: true, .. }, Ending::Answered(seen)) => Some(seen),
            _ => None,
        }
    }
}

impl History {
    /// Whether tombstone GC may have removed this dot. Always true if the history has no record of GC rounds.
    #[must_use]
    pub fn may_be_collected(&self, key: &Bytes, dot: Dot) -> bool {
        let of_key = self.collected.as_ref().map(|collected| collected.get(key));
        of_key.is_none_or(|collected| collected.is_some_and(|dots| dots.contains(&dot)))
    }

    /// Whether most clocks may have jumped at some point of the run.
    #[must_use]
    pub fn has_time_steps(&self) -> bool {
        self.clocks_diverge || !self.time_steps.is_empty()
    }

    /// Whether the key's replicas kept the right time from `from` to `to`. If not, a value may have expired early, or
    /// returned after it had expired.
    #[must_use]
    pub fn is_time_steady(&self, key: &Bytes, from: Moment, to: Moment) -> bool {
        !self.clocks_diverge
            && self.time_steps.iter().all(|(stepped, followed)| to < *stepped || *followed < from)
            && !self.may_quorum_lag(key, from, to)
    }

    /// Whether a quorum of the key may have used the time of a paused virtual machine between `from` and `to`.
    #[must_use]
    pub fn may_quorum_lag(&self, key: &Bytes, from: Moment, to: Moment) -> bool {
        let mut periods = self.lagging_quorums.iter();
        periods
            .any(|(slots, began, ended)| *began <= to && from <= *ended && slots.contains(Slot::of_key(key)))
    }

    /// Whether another write that has started may have replaced this one. The response to a retry then counts
    /// that write's value as the only sibling, and just echoes the request's context.
    #[must_use]
    pub fn may_be_replaced(&self, key: &Bytes, write: WriteId) -> bool {
        self.operations.iter().filter(|operation| operation.key == key).any(|operation| {
            match &operation.action {
                Action::Write { basis: Basis::Shown(shown), .. } => shown.contains(&write),
                action => matches!(action, Action::Write { basis: Basis::CurrentValues, .. }),
            }
        })
    }

    /// Records the number of replicas per key from this time on.
    pub fn set_replica_count(&mut self, at: Moment, replicas: usize) {
        if self.replicas_since(at).any(|current| current != replicas) {
            if self.replica_counts.is_empty() {
                self.replica_counts.push((Moment::default(), self.replicas));
            }
            self.replica_counts.push((at, replicas));
            self.replicas = self.replicas.max(replicas);
        }
    }

    /// The number of replicas per key at this time, followed by its later values.
    pub fn replicas_since(&self, time: Moment) -> impl Iterator<Item = usize> {
        let (earlier, later) =
            self.replica_counts.split_at(self.replica_counts.partition_point(|(at, _)| *at <= time));
        let first = earlier.last().map_or(self.replicas, |(_, replicas)| *replicas);
        std::iter::once(first).chain(later.iter().map(|(_, replicas)| *replicas))
    }

    /// Whether a majority of the replicas acknowledged the write, not counting hints.
    #[must_use]
    pub fn is_at_majority(&self, write: &IndexedWrite<'_>) -> bool {
        write.is_committed() && !write.sloppy && self.is_majority(write.w)
    }

    /// Whether the level is at least a majority of the replicas.
    #[must_use]
    pub fn is_majority(&self, level: Level) -> bool {
        level.of(self.replicas) >= Level::Majority.of(self.replicas)
    }

    /// Clears a write's `sloppy` flag if `acks` replicas satisfy its consistency level, since no hint was
    /// needed then. Does nothing in runs with ring changes, where a write also needs a quorum of the new
    /// replicas.
    pub fn set_acks(&mut self, index: usize, acks: usize) {
        if self.replicas_change {
            return;
        }
        let replicas = self.replicas;
        if let Some(Operation { action: Action::Write { w, sloppy, basis, .. }, .. }) =
            self.operations.get_mut(index)
        {
            // A sloppy set has also read only one replica.
            *sloppy &= acks < w.of(replicas) || *basis == Basis::CurrentValues;
        }
    }

    /// Records how many replicas the response to a successful read or strict write has named. `level` is what the
    /// application asked for, whatever the client library then sent.
    pub fn note_quorum(&mut self, key: &Bytes, at: Moment, level: Level, replicas: usize) {
        let fewest = self.replica_counts.iter().map(|(_, count)| *count).min().unwrap_or(self.replicas);
        let required = if let Level::Count(count) = level { usize::from(count) } else { level.of(fewest) };
        if replicas < required {
            self.short_quorum.get_or_insert(ShortQuorum { key: key.clone(), at, level, replicas });
        }
    }

    /// The indexes of each key's operations, in order.
    #[must_use]
    pub fn by_key(&self) -> BTreeMap<&Bytes, Vec<usize>> {
        let mut keys: BTreeMap<&Bytes, Vec<usize>> = BTreeMap::new();
        for (index, operation) in self.operations.iter().enumerate() {
            keys.entry(&operation.key).or_default().push(index);
        }
        keys
    }

    /// Whether every read at level `r` and every write at level `w` have a replica in common.
    #[must_use]
    pub fn quorums_overlap(&self, r: Level, w: Level) -> bool {
        let (r, w, majority) = (r.of(self.replicas), w.of(self.replicas), Level::Majority.of(self.replicas));
        // A ring change copies the writes that a majority acknowledged. Other writes reach the new replicas
        // only later, as hints. With ring changes, only majorities are therefore sure to overlap.
        if self.replicas_change { r.min(w) >= majority } else { r + w > self.replicas }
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
