//! Per-key queues for the conditional writes that this node coordinates.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use starling_core::id::RequestId;

/// Runs the conditional writes to each key one at a time, in arrival order. If they ran concurrently, their
/// ballots would pre-empt each other.
///
/// Each write passes the resulting state to the next, so a write whose condition no longer holds can be
/// refused without any messages.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    /// The first write in each queue is running, and the others are waiting.
    by_key: BTreeMap<Bytes, VecDeque<RequestId>>,
}

impl Turns {
    /// Whether a new write to the key can run immediately.
    pub(crate) fn is_free(&self, key: &Bytes) -> bool {
        !self.by_key.contains_key(key)
    }

    /// Appends a write to the key's queue.
    pub(crate) fn join(&mut self, key: &Bytes, request: RequestId) {
        self.by_key.entry(key.clone()).or_default().push_back(request);
    }

    /// The write whose turn it is.
    pub(crate) fn first(&self, key: &Bytes) -> Option<RequestId> {
        self.by_key.get(key)?.front().copied()
    }

    /// Moves a waiting write ahead of the other waiting writes.
    pub(crate) fn promote(&mut self, key: &Bytes, request: RequestId) {
        if let Some(writes) = self.by_key.get_mut(key)
            && let Some(place @ 2..) = writes.iter().position(|other| *other == request)
        {
            writes.remove(place);
            writes.insert(1, request);
        }
    }

    /// Removes a finished write, and returns the write now at the head of the queue.
    pub(crate) fn leave(&mut self, key: &Bytes, request: RequestId) -> Option<RequestId> {
        let writes = self.by_key.get_mut(key)?;
        writes.retain(|other| *other != request);
        let first = writes.front().copied();
        if first.is_none() {
            self.by_key.remove(key);
        }
        first
    }

    /// Updates a queued write's request id.
    pub(crate) fn renumber(&mut self, key: &Bytes, from: RequestId, to: RequestId) {
        let writes = self.by_key.get_mut(key).into_iter().flatten();
        writes.filter(|request| **request == from).for_each(|request| *request = to);
    }
}
