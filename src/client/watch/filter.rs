//! Keeps the changes of each key in causal order, and drops duplicates.
//!
//! A key's states reach the client from two sources: the replicas' logs, which may lag, and majority reads,
//! which may be ahead of the logs. Contexts alone cannot order them, because contexts also shrink: a register
//! forgets old writers, and tombstone GC compacts plain keys. So a state from a log is delivered only if it
//! provably follows the last delivered one, and is dropped if it is provably the same or older. If the filter
//! cannot prove either, the client reads the key. That includes a key that the filter has forgotten, if the state is old
//! enough to precede the forgotten one.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use super::expiries::first_expiry;
use starling_core::causality::{ContextToken, VersionVector};
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::changes::{KeyChange, Lineage};
use starling_core::wire::client::ReadAnswer;

/// The filter remembers at least this many of the most recently changed keys.
pub(super) const KEYS_MIN: usize = 32_768;

/// The last delivered state of each key, indexed by the key's hash.
#[derive(Debug, Default)]
pub(super) struct OrderFilter {
    recent: BTreeMap<u128, Summary>,
    older: BTreeMap<u128, Summary>,
    /// The newest write in any forgotten state.
    forgotten: Option<Timestamp>,
    /// The same, for the states that a read has delivered ahead of the logs.
    forgotten_ahead: Option<Timestamp>,
}

/// How a state relates to the last delivered state of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// Deliver it. The filter has recorded it as delivered.
    Newer,
    Same,
    Older,
    /// Only a read can determine the current state.
    Unknown,
}

#[derive(Debug)]
struct Summary {
    /// The state's context. Empty if the client does not know it, for example after reading a key that was
    /// garbage-collected.
    context: VersionVector,
    lineage: Option<Lineage>,
    values: usize,
    values_hash: u64,
    has_expiry: bool,
    /// When the last value expires, if all of them do. Zero if there are none.
    ends_at: Option<WallTime>,
    /// Whether the logs may still bring earlier states.
    is_ahead: bool,
}

impl OrderFilter {
    /// Orders a state from a page of changes.
    pub(super) fn admit_logged(&mut self, change: &KeyChange) -> Order {
        let new = Summary::new(&change.state, change.lineage.clone());
        let forgotten = if change.may_repeat { self.forgotten } else { self.forgotten_ahead };
        let order = match self.last(&change.key) {
            Some(last) => last.order_of_logged(&new, change.may_repeat),
            None if Some(new.newest()) <= forgotten => Order::Unknown,
            None => Order::Newer,
        };
        self.admit(&change.key, new, order)
    }

    /// Whether the watch has delivered every write in the result of a read.
    pub(super) fn has_delivered(&self, key: &[u8], state: &ReadAnswer) -> bool {
        self.last(key).is_some_and(|last| last.context.dominates(&context_of(state)))
    }

    /// Orders the result of an atomic read that is not ahead of the logs. Never returns `Unknown`. Also returns whether
    /// the result differs from the last delivered state by more than an expiry can explain.
    pub(super) fn admit_read(&mut self, key: &[u8], state: &ReadAnswer) -> (Order, bool) {
        let (read, last) = (Summary::new(state, None), self.last(key));
        let order = last.map_or(Order::Newer, |last| last.order_of_read(&read));
        let has_skipped =
            last.is_some_and(|last| !(last.has_expiry && last.context.dominates(&read.context)));
        (self.admit(key, read, order), has_skipped)
    }

    /// Orders the result of an atomic read of an undecided key. Never returns `Unknown`.
    pub(super) fn admit_undecided(&mut self, key: &[u8], state: &ReadAnswer) -> Order {
        let read = Summary { is_ahead: true, ..Summary::new(state, None) };
        let order = self.last(key).map_or(Order::Newer, |last| match last.order_of_read(&read) {
            // The values are the same, but GC may have removed the traces of other states in between.
            Order::Same if read.context.is_empty() || read.context != last.context => Order::Newer,
            order => order,
        });
        self.admit(key, read, order)
    }

    fn last(&self, key: &[u8]) -> Option<&Summary> {
        let key = xxh3_128(key);
        self.recent.get(&key).or_else(|| self.older.get(&key))
    }

    fn admit(&mut self, key: &[u8], new: Summary, order: Order) -> Order {
        if order == Order::Newer || (order == Order::Same && new.lineage.is_some()) {
            self.recent.insert(xxh3_128(key), new);
        }
        order
    }

    /// Forgets the least recently changed keys.
    pub(super) fn trim(&mut self) {
        if self.recent.len() < KEYS_MIN {
            return;
        }
        for (_, state) in self.older.iter().filter(|(key, _)| !self.recent.contains_key(key)) {
            let newest = Some(state.newest());
            self.forgotten = self.forgotten.max(newest);
            self.forgotten_ahead = self.forgotten_ahead.max(newest.filter(|_| state.is_ahead));
        }
        self.older = std::mem::take(&mut self.recent);
    }
}

fn context_of(state: &ReadAnswer) -> VersionVector {
    state.context.as_ref().and_then(ContextToken::peek).unwrap_or_default()
}

impl Summary {
    fn new(state: &ReadAnswer, lineage: Option<Lineage>) -> Summary {
        let values = state.values.iter().filter_map(|sibling| sibling.value.as_ref());
        Summary {
            context: context_of(state),
            lineage,
            values: state.values.len(),
            values_hash: values.fold(0, |hash, value| xxh3_64_with_seed(value, hash)),
            has_expiry: first_expiry(state).is_some(),
            ends_at: state.items().iter().try_fold(WallTime(0), |end, item| Some(end.max(item.expires?))),
            is_ahead: false,
        }
    }

    fn order_of_logged(&self, new: &Summary, may_repeat: bool) -> Order {
        starling_core::planted!(WatchDeliversUnordered if !self.context.dominates(&new.context) => return Order::Newer);
        // A read has found no record. GC removes one only long after the watch has caught up with its last write.
        if self.context.is_empty() && !may_repeat {
            return Order::Newer;
        }
        if self.context.is_empty() || new.context.is_empty() {
            return Order::Unknown;
        }
        // If a key is written again after tombstone GC, its new context does not cover the writes in the
        // old one, but all its dots are newer.
        let is_after = |end| new.context.iter().all(|dot| dot.at > self.newest() && dot.at.millis() >= end);
        if self.ends_at.is_some_and(is_after) {
            return Order::Newer;
        }
        match (&self.lineage, &new.lineage) {
            (Some(Lineage::Register(last)), Some(Lineage::Register(version))) => match version.cmp(last) {
                Ordering::Greater => Order::Newer,
                Ordering::Equal => self.order_of_same_writes(new),
                Ordering::Less => Order::Older,
            },
            (_, Some(Lineage::Register(version))) if *version > self.newest() => Order::Newer,
            // When a key becomes a register, its first state may discard plain writes.
            (Some(Lineage::Plain(_)), Some(Lineage::Register(_))) if self.values_hash != new.values_hash => {
                match self.order_by_contexts(new) {
                    Order::Newer => Order::Newer,
                    _ => Order::Unknown,
                }
            }
            (Some(Lineage::Register(_)), Some(Lineage::Plain(_))) => Order::Unknown,
            _ => self.order_by_contexts(new),
        }
    }

    /// The part of the context that GC cannot compact, or all of it if that part is unknown.
    fn live(&self) -> &VersionVector {
        match &self.lineage {
            Some(Lineage::Plain(live)) => live,
            _ => &self.context,
        }
    }

    fn order_by_contexts(&self, new: &Summary) -> Order {
        match (new.context.dominates(self.live()), self.context.dominates(&new.context)) {
            (true, true) => self.order_of_same_writes(new),
            (true, false) => Order::Newer,
            (false, true) => Order::Older,
            (false, false) => Order::Unknown,
        }
    }

    /// A read is never behind the last delivered state, so a smaller context is one that GC has compacted. It may hide
    /// later writes, such as increments whose partial sums have been combined.
    fn order_of_read(&self, read: &Summary) -> Order {
        if read.context.is_empty() {
            return if self.values == 0 { Order::Same } else { Order::Newer };
        }
        match self.context.dominates(&read.context).then(|| self.order_of_same_writes(read)) {
            None | Some(Order::Unknown) => Order::Newer,
            Some(order) => order,
        }
    }

    /// Orders two views of the same writes, which can differ only in expired values. A node whose clock is
    /// behind may still return a value that another node has reported as expired.
    fn order_of_same_writes(&self, new: &Summary) -> Order {
        match new.values.cmp(&self.values) {
            Ordering::Less => Order::Newer,
            Ordering::Equal if new.values_hash == self.values_hash => Order::Same,
            // When a number in a counter expires, the increments remain as a value without an expiry.
            Ordering::Equal if new.has_expiry && !self.has_expiry => Order::Older,
            Ordering::Greater if new.has_expiry => Order::Older,
            _ => Order::Unknown,
        }
    }

    fn newest(&self) -> Timestamp {
        self.context.iter().map(|dot| dot.at).max().unwrap_or_default()
    }
}
