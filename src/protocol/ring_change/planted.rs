//! Deliberately wrong ring change rules, for [planted bugs](starling_core::planted).

use starling_core::consensus::{Request, Voter};
use starling_core::id::NodeId;
use starling_core::ring::version::{RingVersion, VersionedRing};
use starling_core::ring::view::RingView;
use starling_core::wire::boot::LogProgress;
use starling_core::wire::ring::RingMessage;

use super::env::{Effect, LeaderEnv};

/// Votes on a version that has already been chosen, as if this node had never voted on it.
pub(super) fn revote(to: NodeId, version: RingVersion, request: Request<VersionedRing>) -> Effect {
    let response = Voter::default().handle(request);
    Effect::Send {
        to,
        message: RingMessage::Response { version, response, progress: LogProgress::default() },
    }
}

/// Finishes the change as soon as one new replica of each slot has synchronised.
pub(super) fn finish(env: &LeaderEnv<'_>, is_done: impl Fn(NodeId) -> bool) -> Option<VersionedRing> {
    let has_one = |slot| env.view.next_replicas(slot).iter().any(|node| is_done(*node));
    env.ring.finish().filter(|_| env.view.changed_slots().iter().all(has_one))
}

/// Whether the current change lowers the number of replicas.
pub(super) fn is_shrinking(view: &RingView) -> bool {
    view.representative_slots()
        .any(|slot| view.next_replicas(slot).len() < view.ring().replicas_of(slot).len())
}

/// Asks for a version without asking for the ones before it.
pub(super) fn skip_to(from: NodeId, version: RingVersion) -> Effect {
    Effect::Send { to: from, message: RingMessage::AskVersions { after: RingVersion(version.0 - 1) } }
}
