//! Connects the coordinator to parked writes and the settler.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::OperationId;
use starling_core::id::RequestId;
use starling_core::wire::client::{Level, Mutation, Write};

use super::Coordinator;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::Event;

/// The timeout of the settler's releases.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

impl Coordinator {
    /// If the write that has the key's turn is parked, gives the turn to a step that need not wait, and returns that step.
    pub(super) fn let_pass(&mut self, key: &Bytes, env: &mut ReplicationEnv<'_>) -> Option<RequestId> {
        let first = self.turns.first(key)?;
        self.running.get(&first).filter(|first| first.operation.is_parked())?;
        let passes =
            |request| self.running.get(&request).is_some_and(|queued| queued.operation.passes_parked());
        let step = self.turns.let_pass(key, passes)?;
        self.deliver(first, Event::Claimed, env);
        Some(step)
    }

    /// Sends the settler's releases. Any event may have shown it a lock, or answered one of them.
    pub(super) fn settle(&mut self, env: &mut ReplicationEnv<'_>) {
        while let Some((request, key, release)) = env.writes.settler.next_release(env.node.now.monotonic) {
            let write = Write {
                key,
                mutation: Mutation::Step(Box::new(release)),
                operation: OperationId {
                    started: env.node.node_time(),
                    nonce: env.node.actor.0.wrapping_add(request),
                },
                is_keyed: false,
                has_read: false,
                attempt: 1,
                w: Level::Majority,
                sloppy: false,
                sent: None,
            };
            self.admit(Origin::Settler(request), write.into(), RELEASE_TIMEOUT, env);
        }
        self.settler_due = env.writes.settler.due();
    }
}
