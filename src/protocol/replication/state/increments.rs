//! Deduplication of counter increments.
//!
//! If two replicas applied the same increment, it would count twice, and there would be no way to detect that
//! later. All attempts of an increment therefore go to the same replica, which recognises retries with this
//! in-memory table (Idempotent Receiver, *Patterns of Distributed Systems*). Other writes are deduplicated by
//! *marks*: each record lists the operations that recently changed it. That does not suit increments, because
//! a busy counter would need thousands of marks.
//!
//! An attempt may go to another replica only once the first has confirmed that it did not apply the increment.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use starling_core::causality::{Dot, OPERATION_LIFETIME, OperationId, START_ERROR_MAX};
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::ring::view::SlotDigest;
use starling_core::time::{Moment, Now, WallTime};
use starling_core::wire::client::{Code, Outcome, Problem};

/// How long an increment is remembered: [`OPERATION_LIFETIME`], plus a margin for clock skew.
pub(crate) const REMEMBERED_FOR: Duration = OPERATION_LIFETIME.saturating_add(START_ERROR_MAX);

/// The maximum number of increments remembered. A full table takes about 20 MB.
pub(crate) const REMEMBERED_MAX: usize = 1 << 18;

/// The increments that this process has recently executed or forwarded.
#[derive(Debug)]
pub struct RecentIncrements {
    known: BTreeMap<OperationId, Memory>,
    /// The same operations, in insertion order.
    order: VecDeque<(Moment, OperationId)>,
    /// Every increment received since this moment is remembered for as long as it can be retried. Earlier
    /// ones may have been evicted, or lost in a restart.
    complete_since: Moment,
    /// When the process started.
    started: Moment,
}

/// An increment that this node has executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Execution {
    pub(crate) dot: Dot,
    /// The slot digest when the increment was executed. If the digest has changed since, this node may have
    /// lost the record and copied it again from replicas that never saw the increment.
    pub(crate) digest: SlotDigest,
    /// Whether the local disk has applied the increment. Until then it may still be refused.
    pub(crate) is_made: bool,
}

/// This node's record of earlier attempts of an increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Memory {
    /// An attempt was executed here.
    Executed(Execution),
    /// An attempt was forwarded to another node, which may have executed it.
    PassedOn,
    /// No attempt has taken effect through this node.
    Nothing,
    /// An attempt may have been executed here and since forgotten.
    Forgotten,
}

impl RecentIncrements {
    /// Creates an empty table for a process that starts at `now`.
    #[must_use]
    pub fn new(now: Now) -> RecentIncrements {
        let (known, order) = Default::default();
        RecentIncrements { known, order, complete_since: now.monotonic, started: now.monotonic }
    }

    /// Looks up earlier attempts of an increment.
    pub(crate) fn find(&self, operation: OperationId, now: Moment) -> Memory {
        let is_complete = now.since(self.complete_since) > REMEMBERED_FOR;
        planted!(IncrementsForgotten => let is_complete = true);
        match self.known.get(&operation) {
            Some(memory) => *memory,
            None if is_complete => Memory::Nothing,
            None => Memory::Forgotten,
        }
    }

    /// Whether the increment is old enough that a peer may have forwarded it to this node before the last
    /// restart. This compares the operation's start time with the process's start time, both in node time.
    /// A process does not yet know node time when it starts, so its start
    /// time is computed as the current node time minus its uptime.
    pub(crate) fn may_be_older(&self, operation: OperationId, now: Moment, node_time: WallTime) -> bool {
        operation.started < node_time.minus(now.since(self.started)).plus(CLOCK_SKEW_MAX)
    }

    /// Remembers an increment, and evicts entries that are too old or over the limit.
    pub(crate) fn add(&mut self, operation: OperationId, memory: Memory, now: Moment) {
        self.known.insert(operation, memory);
        self.order.push_back((now, operation));
        while let Some((at, oldest)) = self.order.front().copied() {
            let is_old = now.since(at) > REMEMBERED_FOR;
            if !is_old && self.order.len() <= REMEMBERED_MAX {
                break;
            }
            if !is_old {
                self.complete_since = at;
            }
            self.order.pop_front();
            self.known.remove(&oldest);
        }
    }

    /// Records that the local disk has applied the increment.
    pub(crate) fn confirm(&mut self, operation: OperationId) {
        if let Some(Memory::Executed(execution)) = self.known.get_mut(&operation) {
            execution.is_made = true;
        }
    }

    /// Forgets an increment that was refused and had no effect.
    pub(crate) fn remove(&mut self, operation: OperationId) {
        self.known.remove(&operation);
    }
}

/// The *unknown* outcome for a retry that might make the increment count twice.
pub(crate) fn forgotten() -> (Outcome, Problem) {
    let message = "the node cannot tell whether an earlier attempt was applied: it forwarded that attempt \
                   to a replica that is not replying, it has restarted since, or the key's replicas have \
                   changed";
    (Outcome::Unknown, Problem::new(Code::OperationExpired, message))
}

#[cfg(test)]
mod tests {
    use starling_core::id::Actor;
    use starling_core::time::Timestamp;

    use super::*;

    fn operation(number: u64) -> OperationId {
        OperationId { started: WallTime(number), nonce: number }
    }

    fn execution(number: u64) -> Memory {
        let dot = Dot { actor: Actor(1), at: Timestamp(number) };
        Memory::Executed(Execution { dot, digest: SlotDigest(1), is_made: false })
    }

    fn since(start: Moment) -> RecentIncrements {
        RecentIncrements::new(Now { monotonic: start, wall: WallTime::default() })
    }

    #[test]
    fn increments_are_remembered_for_as_long_as_they_can_be_retried() {
        let start = Moment(5);
        let mut increments = since(start);
        increments.add(operation(1), execution(1), start);
        assert_eq!(increments.find(operation(1), start), execution(1));
        assert_eq!(increments.find(operation(2), start), Memory::Forgotten, "it may predate this run");
        let later = start + REMEMBERED_FOR + Duration::from_millis(1);
        increments.add(operation(3), execution(3), later);
        assert_eq!(increments.find(operation(1), later), Memory::Nothing);
        increments.remove(operation(3));
        assert_eq!(increments.find(operation(3), later), Memory::Nothing);
    }

    #[test]
    fn memory_is_bounded_and_evicted_increments_are_reported_as_forgotten() {
        let start = Moment(0);
        let busy = start + REMEMBERED_FOR * 2;
        let mut increments = since(start);
        for number in 0..=REMEMBERED_MAX as u64 {
            assert_eq!(increments.find(operation(number), busy), Memory::Nothing);
            increments.add(operation(number), execution(number + 1), busy);
        }
        assert_eq!((increments.known.len(), increments.order.len()), (REMEMBERED_MAX, REMEMBERED_MAX));
        assert_eq!(increments.find(operation(0), busy), Memory::Forgotten);
    }
}
