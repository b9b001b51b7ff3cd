//! Per-key queues for the conditional writes that this node coordinates.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::RequestId;
use starling_core::time::Timestamp;
use starling_core::wire::client::Replace;

use super::stage::{Job, Next, StageResult};
use super::steps;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::ChosenState;
use crate::replication::routing::forward::has_queue_elsewhere;

/// Runs the conditional writes to each key one at a time, in arrival order. If they ran concurrently, their
/// ballots would pre-empt each other.
///
/// Each write passes the resulting state to the next, so a write whose condition no longer holds can be
/// refused without any messages.
///
/// A write that finds a lock is *parked* at the head of the queue. Only the steps that never wait for a lock pass it, such
/// as the release that it is waiting for.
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

    /// Gives the turn to the first waiting write that `passes`, and returns it.
    pub(crate) fn let_pass(&mut self, key: &Bytes, passes: impl Fn(RequestId) -> bool) -> Option<RequestId> {
        let writes = self.by_key.get_mut(key)?;
        let request = writes.remove(writes.iter().position(|request| passes(*request))?)?;
        writes.push_front(request);
        Some(request)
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

/// Starts a write whose turn has come. `state` is the one that the previous write has left.
pub(super) fn on_turn(state: Option<ChosenState>, job: &Job, env: &ReplicationEnv<'_>) -> StageResult {
    let Some(state) = state else { return Ok(Next::Check) };
    let record = &state.record;
    if is_busy_elsewhere(record, job, env) {
        return Ok(Next::Forward);
    }
    if job.proposal.is_blocked_by(record) {
        return Ok(steps::blocked(job));
    }
    let is_known = record.operations().find(job.attempt.write.operation).is_some();
    if is_known || job.proposal.applies_to(record, env.node.node_time()) {
        return Ok(Next::Propose(record.promised()));
    }
    // The condition fails on that state. This justifies a refusal only if the write was already queued when the
    // replicas voted on the state. If it arrived later, another node may have changed the register in between. A
    // repetition always needs a ballot, because the replicas must record its refusal.
    let is_decided = job.attempt.arrived < state.after && !job.proposal.is_repetition();
    planted!(RefusedByOlderStates => let is_decided = true);
    if is_decided && job.proposal.step().is_none() {
        job.unchanged(state, false, env)
    } else {
        Ok(Next::Check)
    }
}

/// Whether this is a client's atomic update, which has not been forwarded to the key's queue.
pub(super) fn bypasses_queue(job: &Job, env: &ReplicationEnv<'_>) -> bool {
    matches!(job.attempt.origin, Origin::Client { .. }) && has_queue_elsewhere(&job.attempt.write, env)
}

/// Any replica may update an idle key, so that a client's writes share one coordinator and its syncs. On a busy key, the
/// ballot would pre-empt the writes in the first replica's queue.
pub(super) fn is_busy_elsewhere(record: &Record, job: &Job, env: &ReplicationEnv<'_>) -> bool {
    let busy_until = record.promised().map(|ballot| Timestamp(ballot.round).millis().plus(Replace::BUSY_FOR));
    busy_until >= Some(env.node.node_time()) && bypasses_queue(job, env)
}
