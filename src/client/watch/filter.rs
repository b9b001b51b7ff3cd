//! Keeps the changes of each key in causal order, and drops duplicates.
//!
//! A key's states reach the client from two sources: the replicas' logs, which may lag, and majority reads,
//! which may be ahead of the logs. Contexts alone cannot order them, because contexts also shrink: a register
//! forgets old writers, and tombstone GC compacts plain keys. So a state from a log is delivered only if it
//! provably follows the last delivered one, and is dropped if it is provably the same or older. If the filter
//! cannot prove either, the client reads the key.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use super::expiries::first_expiry;
use starling_core::causality::{ContextToken, VersionVector};
use starling_core::time::Timestamp;
use starling_core::wire::changes::Lineage;
use starling_core::wire::client::ReadAnswer;

/// The filter remembers at least this many of the most recently changed keys.
const KEYS_MIN: usize = 32_768;

/// Replaces `KEYS_MIN` while the watch is catching up, when a read may be far ahead of the logs.
const KEYS_MIN_WHILE_BEHIND: usize = 8 * KEYS_MIN;

/// The last delivered state of each key, indexed by the key's hash.
#[derive(Debug, Default)]
pub(super) struct OrderFilter {
    recent: BTreeMap<u128, Summary>,
    older: BTreeMap<u128, Summary>,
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
}

impl OrderFilter {
    /// Orders a state from a page of changes.
    pub(super) fn admit_logged(&mut self, key: &[u8], state: &ReadAnswer, lineage: Option<Lineage>) -> Order {
        self.admit(key, Summary::new(state, lineage), Summary::order_of_logged)
    }

    /// Orders the result of an atomic read, which includes every delivered state. Never returns `Unknown`.
    pub(super) fn admit_read(&mut self, key: &[u8], state: &ReadAnswer) -> Order {
        self.admit(key, Summary::new(state, None), Summary::order_of_read)
    }

    fn admit(&mut self, key: &[u8], new: Summary, order: impl Fn(&Summary, &Summary) -> Order) -> Order {
        let key = xxh3_128(key);
        let last = self.recent.get(&key).or_else(|| self.older.get(&key));
        let order = last.map_or(Order::Newer, |last| order(last, &new));
        if order == Order::Newer || (order == Order::Same && new.lineage.is_some()) {
            self.recent.insert(key, new);
        }
        order
    }

    /// Forgets the least recently changed keys.
    pub(super) fn trim(&mut self, is_behind: bool) {
        if self.recent.len() >= if is_behind { KEYS_MIN_WHILE_BEHIND } else { KEYS_MIN } {
            self.older = std::mem::take(&mut self.recent);
        }
    }
}

impl Summary {
    fn new(state: &ReadAnswer, lineage: Option<Lineage>) -> Summary {
        let values = state.values.iter().filter_map(|sibling| sibling.value.as_ref());
        Summary {
            context: state.context.as_ref().and_then(ContextToken::peek).unwrap_or_default(),
            lineage,
            values: state.values.len(),
            values_hash: values.fold(0, |hash, value| xxh3_64_with_seed(value, hash)),
            has_expiry: first_expiry(state).is_some(),
        }
    }

    fn order_of_logged(&self, new: &Summary) -> Order {
        starling_core::planted!(WatchDeliversUnordered if !self.context.dominates(&new.context) => return Order::Newer);
        if self.context.is_empty() || new.context.is_empty() {
            return Order::Unknown;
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
                Order::Unknown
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
        // If a key is written again after tombstone GC, its new context does not cover the writes in the
        // tombstone's context, but all its dots are newer.
        let is_recreated = || self.values == 0 && new.context.iter().all(|dot| dot.at > self.newest());
        match (new.context.dominates(self.live()), self.context.dominates(&new.context)) {
            (true, true) => self.order_of_same_writes(new),
            (true, false) => Order::Newer,
            (false, true) => Order::Older,
            (false, false) if is_recreated() => Order::Newer,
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
