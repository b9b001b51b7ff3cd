//! Tracks whether the replicas respond to the requests that this node forwards to them.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::id::{NodeId, RequestId};
use starling_core::latency::{Latency, Stall};
use starling_core::time::Moment;

/// A timed request without a response makes way for another after this long.
const TIMED_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct ForwardProgress(BTreeMap<NodeId, Replica>);

#[derive(Debug, Default)]
struct Replica {
    latency: Latency,
    /// The request that is being timed, and when it was sent. Its response counts even if it comes too late to be
    /// used.
    timed: Option<(RequestId, Moment)>,
    answered_at: Moment,
    stall: Stall,
    /// Active from when this node takes over an update from the replica, until the replica answers a ballot or read.
    bypass: Stall,
}

impl ForwardProgress {
    pub(super) fn on_sent(&mut self, to: NodeId, request: RequestId, now: Moment) {
        let timed = &mut self.0.entry(to).or_default().timed;
        if timed.is_none_or(|(_, sent)| now.since(sent) > TIMED_MAX) {
            *timed = Some((request, now));
        }
    }

    pub(super) fn on_answer(&mut self, from: NodeId, request: RequestId, now: Moment) {
        let Some(replica) = self.0.get_mut(&from) else { return };
        replica.answered_at = now;
        replica.stall.end();
        if let Some((_, sent)) = replica.timed.take_if(|(timed, _)| *timed == request) {
            replica.latency.record(now.since(sent));
        }
    }

    /// When the replica counts as [stalled](Stall) if it responds neither to the request that was sent at `sent`
    /// nor to another. If that time has come, marks it as stalled. The replica gets at least `limit_min`.
    pub(super) fn check(&mut self, node: NodeId, sent: Moment, limit_min: Duration, now: Moment) -> Moment {
        let replica = self.0.entry(node).or_default();
        let limit = Stall::limit(replica.latency.late_after().unwrap_or_default()).max(limit_min);
        let stalled_at = sent.max(replica.answered_at) + limit;
        if now >= stalled_at {
            replica.stall.begin(now);
        }
        stalled_at
    }

    pub(super) fn is_stalled(&self, node: NodeId, now: Moment) -> bool {
        self.0.get(&node).is_some_and(|replica| replica.stall.is_active(now))
    }

    pub(super) fn on_bypass(&mut self, node: NodeId, now: Moment) {
        self.0.entry(node).or_default().bypass.begin(now);
    }

    pub(super) fn on_reply(&mut self, from: NodeId) {
        self.0.entry(from).and_modify(|replica| replica.bypass.end());
    }

    pub(super) fn is_bypassed(&self, node: NodeId, now: Moment) -> bool {
        self.0.get(&node).is_some_and(|replica| replica.bypass.is_active(now))
    }
}
