//! Logs the node's notices, and acts on those that end the process.

use starling_core::id::NodeId;
use starling_core::ring::version::{RingStage, VersionedRing};
use starling_protocol::output::{Notice, Suspension};

use super::{Driver, DriverState};
use crate::RunError;

impl Driver {
    pub(super) fn on_notice(&self, state: &DriverState, notice: &Notice) {
        let name = |node| state.name_of(node);
        match notice {
            Notice::Started => tracing::info!(incarnation = state.node.incarnation().0, "started"),
            Notice::Serving => {
                let cluster = state.node.cluster().map(|id| id.to_string()).unwrap_or_default();
                tracing::info!(cluster, "serving");
            }
            Notice::Issued(_) | Notice::DeletesExpired(..) => {}
            Notice::Health { member, health } => {
                tracing::info!(member = name(*member), ?health, "health changed")
            }
            Notice::Ring(ring) => {
                log_ring(ring, name);
                self.upkeep_due.notify(1);
            }
            Notice::NewActor(Suspension::Routine) => {
                tracing::info!("switching to a new actor id, after a ring change, tombstone GC or a rebuild")
            }
            Notice::NewActor(Suspension::ClockJump) => {
                tracing::warn!("switching to a new actor id, because the clock jumped back")
            }
            Notice::NewActor(Suspension::LostWrite) => tracing::warn!(
                "switching to a new actor id, because another replica has a write of this node that is missing here; \
                 check whether the disk honours fsync"
            ),
            Notice::CorruptionFound { slots, why } => {
                tracing::error!(
                    slots,
                    ?why,
                    "corrupt or missing records in some slots; rebuilding them from other replicas. If there are none \
                     (replicas = 1), restart the node with --accept-loss to serve the remaining records"
                );
            }
            Notice::Rebuilding { slots_left, records, per_second, left_for } => {
                let seconds_left = left_for.map(|span| span.as_secs());
                tracing::info!(slots_left, records, per_second, seconds_left, "rebuilding slots");
            }
            Notice::Rebuilt { records, took } => {
                tracing::info!(
                    records,
                    ms = took.as_millis() as u64,
                    "rebuild complete: the node counts towards read quorums for all of its slots"
                );
            }
            Notice::Fenced { generation } => {
                self.fail(RunError::Fenced { generation: *generation });
            }
            Notice::Denied { by, remembers, claim } => {
                let error = RunError::StaleDirectory {
                    by: name(*by),
                    remembers: *remembers,
                    claim: Box::new(claim.clone()),
                };
                self.fail(error);
            }
            Notice::NameTaken { member } => {
                let name = state.node.membership().own().name.clone();
                self.fail(RunError::NameTaken { name, member: *member });
            }
            Notice::Retired { has_handed_over } => {
                let name = state.node.membership().own().name.clone();
                self.fail(RunError::Retired { name, has_handed_over: *has_handed_over });
            }
            Notice::Trouble(trouble) if state.node.cluster().is_none() => {
                tracing::warn!("{}", self.peers.with_dial_problems(trouble))
            }
            Notice::Trouble(trouble) => tracing::warn!("{trouble}"),
            Notice::Stopped => {
                let _ = self.stopped.0.try_send(());
            }
        }
    }
}

/// Logs a new ring version, with the members that are joining and leaving.
fn log_ring(ring: &VersionedRing, name: impl Fn(NodeId) -> String) {
    let version = ring.version().0;
    if *ring.stage() == RingStage::Stable {
        let members = ring.members().as_slice().len();
        return tracing::info!(version, members, "the ring is stable");
    }
    let joining = ring.joining().map(&name).collect::<Vec<_>>().join(", ");
    let leaving = ring.leaving().map(&name).collect::<Vec<_>>().join(", ");
    let replicas = ring.replica_change().map(|change| change.to.get());
    tracing::info!(version, stage = ring.stage().name(), joining, leaving, replicas, "the ring is changing");
}
