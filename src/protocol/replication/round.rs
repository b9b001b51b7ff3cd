//! One round of requests to replicas: send, count the replies, resend to the silent replicas, and give up.
//!
//! Messages may be lost, so a round resends with exponential backoff. It does not wait for its operation's deadline
//! during a partition: it gives up at the first resend at which too few replicas are reachable.
//!
//! Replies from before and after a ring change must not count together, so an operation then starts a new round, under
//! a new request id.

use std::cell::Cell;
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;

use super::env::ReplicationEnv;
use super::quorum::{Quorum, Tally};
use super::wait::Wait;
use crate::local_node::LocalNode;
use crate::repair::hints::fallback::FallbackNodes;

#[derive(Debug)]
pub(super) struct Round<Q = Quorum> {
    /// The replies so far.
    pub(super) quorum: Q,
    /// The slot whose fallback nodes may stand in for unreachable replicas, if the quorum is sloppy.
    sloppy: Option<Slot>,
    resend_at: Moment,
    /// The current resend interval. Doubles with each resend.
    pause: Duration,
}

/// The action to take when the timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timeout {
    Wait,
    Resend,
    GiveUp,
}

impl Round {
    /// Starts a round on one key. It waits longer for distant replicas.
    pub(super) fn start(quorum: Quorum, env: &mut ReplicationEnv<'_>) -> Round {
        let pause = env.resend_after(&quorum);
        Round::resending_after(pause, quorum, env)
    }

    pub(super) fn sloppy(self, sloppy: Option<Slot>) -> Round {
        Round { sloppy, ..self }
    }

    pub(super) fn wait(&self) -> Wait {
        Wait::Replicas(self.quorum.unanswered().collect())
    }
}

impl<Q: Tally> Round<Q> {
    pub(super) fn resending_after(pause: Duration, quorum: Q, env: &ReplicationEnv<'_>) -> Round<Q> {
        Round { quorum, sloppy: None, resend_at: env.node.now.monotonic + pause, pause }
    }

    /// Calls `send` for every other reachable replica that has not replied. The local disk loses no requests, so
    /// it is asked only once, by the operation.
    pub(super) fn send(
        &self,
        env: &mut ReplicationEnv<'_>,
        mut send: impl FnMut(NodeId, &mut ReplicationEnv<'_>),
    ) {
        for replica in self.quorum.unanswered() {
            if replica != env.node.id && env.node.can_reach(replica) {
                send(replica, env);
            }
        }
    }

    /// Whether the reachable nodes can still complete the quorum.
    pub(super) fn is_possible(&self, env: &ReplicationEnv<'_>) -> bool {
        is_possible(&self.quorum, self.sloppy, &env.node)
    }

    /// When to call [`on_deadline`](Round::on_deadline).
    pub(super) fn due(&self) -> Moment {
        self.resend_at
    }

    pub(super) fn on_deadline(&mut self, env: &ReplicationEnv<'_>) -> Timeout {
        let now = env.node.now.monotonic;
        if now < self.resend_at {
            return Timeout::Wait;
        }
        self.pause *= 2;
        self.resend_at = now + self.pause;
        if self.is_possible(env) { Timeout::Resend } else { Timeout::GiveUp }
    }

    /// Asks the failure detector to probe the replicas that have not replied.
    pub(super) fn report_silent(&self, env: &mut ReplicationEnv<'_>) {
        let own = env.node.id;
        for replica in self.quorum.unanswered().filter(|replica| *replica != own) {
            env.node.report_unresponsive(replica);
        }
    }

    /// If too few nodes are left, brings the next check forward, so that the round gives up soon unless they return.
    pub(super) fn on_members_change(&mut self, env: &ReplicationEnv<'_>) {
        if !self.is_possible(env) {
            self.resend_at = env.recheck_at().min(self.resend_at);
        }
    }
}

/// Whether enough replicas are reachable. In a sloppy quorum, a fallback node can stand in for each unreachable one.
pub(super) fn is_possible(quorum: &impl Tally, sloppy: Option<Slot>, node: &LocalNode<'_>) -> bool {
    let with_fallbacks = |slot| {
        let fallbacks_left = Cell::new(FallbackNodes::count_available(slot, node));
        let take_fallback = || fallbacks_left.replace(fallbacks_left.get().saturating_sub(1)) > 0;
        quorum.is_possible(|replica| node.can_reach(replica) || take_fallback())
    };
    quorum.is_possible(|replica| node.can_reach(replica)) || sloppy.is_some_and(with_fallbacks)
}
