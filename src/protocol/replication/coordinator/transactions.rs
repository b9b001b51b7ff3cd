//! Connects the coordinator to parked writes, holds and the settler.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::OperationId;
use starling_core::id::RequestId;
use starling_core::wire::client::{KeyRequest, Level, Mutation, Write};
use starling_core::wire::transaction::Hold;

use super::{Coordinator, check_arrival};
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::Event;
use crate::replication::request::refusal_of;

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

    /// Places or ends a hold.
    pub fn hold(&mut self, hold: Hold, env: &mut ReplicationEnv<'_>) {
        self.holds.place(hold, env.node.now.monotonic);
        self.release_holds(env);
    }

    /// Starts the writes whose holds have ended.
    pub(super) fn release_holds(&mut self, env: &mut ReplicationEnv<'_>) {
        for (arrival, write) in self.holds.release(env.node.now.monotonic) {
            let write = KeyRequest::Write(write);
            match check_arrival(write.key(), arrival.deadline, env) {
                Ok(()) => self.route(arrival, write, Vec::new(), env),
                Err(problem) => env.answer(arrival.origin, refusal_of(&write, problem)),
            }
        }
        self.settle(env);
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
        self.transactions_due = env.writes.settler.due().min(self.holds.due());
    }
}
