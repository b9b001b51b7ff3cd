//! Detects the duplicates of a write with an idempotency key, so that only those are pinned.
//!
//! A retry of an ordinary write knows that it is one. An attempt with an idempotency key does not, because another
//! client may have sent the same request. But every such attempt first reads a majority, and each replica remembers
//! that read. The reads of two attempts overlap, so a replica sees the later one as a duplicate, and pins the operation.
//! Its coordinator finds the pin in the reply, and goes on as with a retry.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use starling_core::causality::{OperationId, START_ERROR_MAX};
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::Actor;
use starling_core::time::Moment;
use starling_core::wire::peer::KeyedAttempt;

use super::increments::{REMEMBERED_FOR, REMEMBERED_MAX};
use crate::membership::NodeTime;

/// The reads that this process has recently served for writes with an idempotency key.
#[derive(Debug)]
pub struct KeyedReads {
    /// The coordinator that read for each operation, or `None` if several did.
    readers: BTreeMap<OperationId, Option<Actor>>,
    /// The same operations, in insertion order.
    order: VecDeque<(Moment, OperationId)>,
    /// Earlier reads may have been evicted, lost in a restart, or served by other replicas.
    complete_since: Moment,
}

impl KeyedReads {
    /// Creates an empty table for a process that starts at `now`.
    #[must_use]
    pub fn new(now: Moment) -> KeyedReads {
        planted!(RestartsForgetKeyedReads => let now = Moment::default());
        KeyedReads { readers: BTreeMap::new(), order: VecDeque::new(), complete_since: now }
    }

    /// Reports a new ring version. This node may have become a replica in place of one that served a read.
    pub fn on_ring_change(&mut self, now: Moment) {
        self.complete_since = now;
    }

    /// Remembers a read, and evicts entries that are too old or over the limit.
    pub fn add(&mut self, KeyedAttempt { operation, coordinator }: KeyedAttempt, now: Moment) {
        match self.readers.entry(operation) {
            Entry::Occupied(mut reader) => _ = reader.get_mut().take_if(|first| *first != coordinator),
            Entry::Vacant(place) => {
                place.insert(Some(coordinator));
                self.order.push_back((now, operation));
            }
        }
        while let Some(&(at, oldest)) = self.order.front()
            && (now.since(at) > REMEMBERED_FOR || self.order.len() > REMEMBERED_MAX)
        {
            self.complete_since = self.complete_since.max(at);
            self.order.pop_front();
            self.readers.remove(&oldest);
        }
    }

    /// Whether this node has served the read of another attempt.
    pub(crate) fn has_rival(&self, attempt: KeyedAttempt) -> bool {
        planted!(KeyedDuplicatesUnnoticed => return false);
        self.readers.get(&attempt.operation).is_some_and(|reader| *reader != Some(attempt.coordinator))
    }

    /// Whether this node may have served such a read and forgotten it.
    pub(crate) fn may_have_forgotten(&self, operation: OperationId, now: Moment, time: NodeTime) -> bool {
        let age = now.since(self.complete_since);
        let latest_start = time.now.minus(age).plus(START_ERROR_MAX + CLOCK_SKEW_MAX);
        age <= REMEMBERED_FOR && (!time.is_known() || operation.started <= latest_start)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use starling_core::time::WallTime;

    use super::*;
    use crate::membership::TimeSource;

    fn attempt(started_s: u64, coordinator: u64) -> KeyedAttempt {
        let operation = OperationId { started: WallTime(started_s * 1_000), nonce: 1 };
        KeyedAttempt { operation, coordinator: Actor(coordinator) }
    }

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    fn suspects(reads: &KeyedReads, attempt: KeyedAttempt, seconds: u64) -> bool {
        let time =
            NodeTime { now: WallTime(seconds * 1_000), source: TimeSource::Majority, is_settled: true };
        reads.may_have_forgotten(attempt.operation, at(seconds), time)
    }

    #[test]
    fn a_second_coordinator_makes_both_attempts_rivals() {
        let mut reads = KeyedReads::new(at(0));
        reads.add(attempt(100, 1), at(100));
        reads.add(attempt(100, 1), at(101));
        assert!(!reads.has_rival(attempt(100, 1)) && !suspects(&reads, attempt(100, 1), 101));
        assert!(reads.has_rival(attempt(100, 2)));
        reads.add(attempt(100, 2), at(102));
        assert!(reads.has_rival(attempt(100, 1)));
    }

    #[test]
    fn a_restarted_node_suspects_operations_that_it_may_have_served() {
        let reads = KeyedReads::new(at(100));
        assert!(suspects(&reads, attempt(95, 1), 105));
        assert!(suspects(&reads, attempt(109, 1), 109), "the client's clock may be 10 s fast");
        assert!(!suspects(&reads, attempt(111, 1), 111));
    }
}
