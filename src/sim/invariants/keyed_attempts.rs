//! Part of invariant 36: a replica pins an attempt with an idempotency key if the operation may predate its start, or its
//! ring version. Another attempt may then have read from its earlier process, or from the replica that it has replaced.
//!
//! Without the pin, a deleted value returns only if that other attempt stays stranded until the key has forgotten it. So
//! this checker looks at the disk request with which a replica serves each such read.

use bytes::Bytes;
use starling_core::causality::{OPERATION_LIFETIME, OperationId, START_ERROR_MAX};
use starling_core::ring::version::RingVersion;
use starling_core::time::Moment;
use starling_core::wire::client::{KeyRequest, Mutation, Request};
use starling_core::wire::peer::PeerMessage::{Fetch, Forward};
use starling_core::wire::peer::Repetition;
use starling_protocol::input::Input;
use starling_protocol::node::Node;
use starling_storage::op::DiskRequest;

use super::preconditions::Unmet;
use crate::host::Host;

/// The state of this checker for one process. Its times are on the process's monotonic clock.
#[derive(Default)]
pub(crate) struct KeyedAttempts {
    /// The attempt that the current input asks this node to read for.
    current: Option<(Bytes, OperationId)>,
    /// The node's ring version before the latest input, and when that input arrived.
    before: Option<(RingVersion, Moment)>,
    ring_changed_at: Option<Moment>,
}

impl KeyedAttempts {
    /// Called before the node handles an input.
    pub(crate) fn input(&mut self, node: &Node, monotonic: Moment, input: &Input) {
        let ring = node.ring_view().map(|view| (view.version(), monotonic));
        if let (Some((earlier, at)), Some((version, _))) = (std::mem::replace(&mut self.before, ring), ring)
            && earlier != version
        {
            self.ring_changed_at = Some(at);
        }
        self.current = match input {
            Input::Peer {
                message: Fetch { key, attempt: Some(Repetition::Possible(attempt)), .. }, ..
            } => Some((key.clone(), attempt.operation)),
            Input::Client { request: Request::Key(KeyRequest::Write(write)), .. }
            | Input::Peer { message: Forward { ask: KeyRequest::Write(write), .. }, .. }
                if write.is_keyed
                    && matches!(write.mutation, Mutation::Put { .. } | Mutation::Delete { .. }) =>
            {
                Some((write.key.clone(), write.operation))
            }
            _ => None,
        };
    }

    /// A read that pins is an update, so a plain read is wrong.
    pub(crate) fn check_disk_request(&self, host: &Host, now: Moment, request: &DiskRequest) -> Unmet {
        let DiskRequest::Read { key, .. } = request else { return None };
        let (_, operation) = self.current.as_ref().filter(|(of, _)| of == key)?;
        let clocks = host.clock.now(now);
        let time = host.node()?.membership().time(clocks);
        let age = clocks.monotonic.since(self.ring_changed_at.unwrap_or(host.started_monotonic));
        // An idempotency key's timestamp may be ahead of node time.
        let may_predate = !time.is_known() || operation.started <= time.now.minus(age).plus(START_ERROR_MAX);
        (may_predate && age <= OPERATION_LIFETIME + START_ERROR_MAX)
            .then_some("does not pin a keyed attempt that may predate its start or its ring version")
    }
}
