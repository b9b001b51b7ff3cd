//! Drops duplicates of forwarded attempts.

use std::collections::{BTreeSet, VecDeque};

use starling_core::id::{NodeId, RequestId};

/// The number of forwarded attempts to remember. A duplicate that arrives after this many other attempts is
/// executed again. If the original was applied, the record remembers the operation, so the duplicate adds no
/// second sibling. But if the original was reported as *not applied*, the duplicate could still apply the
/// write.
const ATTEMPTS_MAX: usize = 1 << 16;

/// An Idempotent Receiver (*Patterns of Distributed Systems*) for forwarded writes: each attempt is executed
/// once, however often its message arrives.
///
/// Records already deduplicate attempts that were *applied*. This type covers attempts that were *refused*.
/// The client has been told that the write was not applied, so a late duplicate must not apply it.
#[derive(Debug, Default)]
pub(crate) struct IdempotentReceiver {
    seen: BTreeSet<Attempt>,
    /// The same attempts in arrival order, for evicting the oldest.
    order: VecDeque<Attempt>,
}

/// The forwarding node, its request id, and the attempt number.
type Attempt = (NodeId, RequestId, u32);

impl IdempotentReceiver {
    /// Whether an attempt has arrived before.
    pub(crate) fn has_seen(&self, from: NodeId, request: RequestId, attempt: u32) -> bool {
        self.seen.contains(&(from, request, attempt))
    }

    /// Remembers an attempt. Returns whether it is new.
    pub(crate) fn admit(&mut self, from: NodeId, request: RequestId, attempt: u32) -> bool {
        let attempt = (from, request, attempt);
        if !self.seen.insert(attempt) {
            return false;
        }
        if self.order.len() == ATTEMPTS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.seen.remove(&oldest);
        }
        self.order.push_back(attempt);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempt_is_admitted_once() {
        let mut receiver = IdempotentReceiver::default();
        assert!(!receiver.has_seen(NodeId(1), RequestId(1), 1));
        assert!(receiver.admit(NodeId(1), RequestId(5), 1));
        assert!(!receiver.admit(NodeId(1), RequestId(5), 1));
        assert!(receiver.admit(NodeId(1), RequestId(5), 2));
        assert!(receiver.admit(NodeId(2), RequestId(5), 1));
    }

    #[test]
    fn oldest_attempt_is_forgotten_when_the_bound_is_reached() {
        let mut receiver = IdempotentReceiver::default();
        for number in 0..=ATTEMPTS_MAX as u64 {
            assert!(receiver.admit(NodeId(1), RequestId(number), 1));
        }
        assert_eq!((receiver.seen.len(), receiver.order.len()), (ATTEMPTS_MAX, ATTEMPTS_MAX));
        assert!(!receiver.admit(NodeId(1), RequestId(1), 1));
        assert!(receiver.admit(NodeId(1), RequestId(0), 1));
    }
}
