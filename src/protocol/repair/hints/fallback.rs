//! The coordinator's side of hinted handoff: choosing the nodes that hold a write for unreachable replicas.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::wire::peer::PeerMessage;

use super::holders::HintHolders;
use crate::local_node::LocalNode;
use crate::slots::table::SlotStatus;

/// The number of fallback nodes to try for each replica. If they all fail, anti-entropy delivers the write
/// instead.
const ATTEMPTS_PER_REPLICA_MAX: usize = 2;

/// The fallback nodes of one write. For each unreachable replica, the next non-replica in the preference list
/// holds the record (hinted handoff; the Dynamo paper, section 4.6).
///
/// ```text
/// Registering ─────────▶ Asked ───────▶ Held
///   syncing the entry      the record     the record is
///   in the hint-holder     has been       durable on the
///   list                   sent           fallback node
/// ```
#[derive(Debug, Default)]
pub struct FallbackNodes {
    assignments: Vec<Assignment>,
}

/// An unreachable replica, and the node that holds the write for it.
#[derive(Debug)]
struct Assignment {
    replica: NodeId,
    fallback: NodeId,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The fallback node's entry in the hint-holder list is not yet durable.
    Registering,
    /// The record has been sent to the fallback node.
    Asked,
    /// The fallback node has stored the record durably.
    Held,
    /// The fallback node refused or became unreachable.
    Failed,
}

/// A write to be stored as a hint.
pub struct HintedWrite<'a> {
    pub request: RequestId,
    pub key: &'a Bytes,
    /// The record after the write.
    pub record: &'a Record,
    /// The GC epoch at which the record was read from the local store.
    pub epoch: GcEpoch,
    /// The unreachable replicas that have not acknowledged the write.
    pub unreachable: &'a [NodeId],
}

impl HintedWrite<'_> {
    /// Returns whether the replicas would accept this record from a hint holder. If they would not, this
    /// method also reacts: it either leaves the write to anti-entropy, or starts rereading the record from
    /// the local store.
    pub fn prepare(&self, node: &mut LocalNode<'_>) -> bool {
        if node.slots.status_of(self.key) != SlotStatus::Readable {
            // While this node cannot serve reads for the slot, it may not know the latest GC epochs. If the
            // hint carried an outdated epoch, replicas would refuse it as garbage-collected, even though they
            // never had the record.
            self.unreachable.iter().for_each(|replica| node.report_missed_write(*replica, self.key));
            return false;
        }
        if self.epoch < node.slots.read_epoch(Slot::of_key(self.key)) {
            // This node has agreed to a GC round since it read the record, so replicas would refuse the hint
            // as garbage-collected. Reread the record to get the new epoch.
            node.read_for_operation(self.request, self.key);
            return false;
        }
        true
    }
}

impl FallbackNodes {
    /// The number of reachable nodes that could hold hints for the slot.
    #[must_use]
    pub fn count_available(slot: Slot, node: &LocalNode<'_>) -> usize {
        node.slots.view.fallback_nodes(slot).filter(|fallback| node.can_reach(*fallback)).count()
    }

    /// Assigns a fallback node to every unreachable replica that has none.
    pub fn assign(&mut self, write: &HintedWrite<'_>, holders: &mut HintHolders, node: &mut LocalNode<'_>) {
        for replica in write.unreachable {
            let of_replica = || self.assignments.iter().filter(|assignment| assignment.replica == *replica);
            if of_replica().any(|assignment| assignment.state != State::Failed) {
                continue;
            }
            if of_replica().count() >= ATTEMPTS_PER_REPLICA_MAX
                || !self.assign_next(*replica, write, holders, node)
            {
                // No fallback node is left, so leave the write to anti-entropy.
                node.report_missed_write(*replica, write.key);
            }
        }
    }

    /// Sends the record to `fallback`, now that its entry in the hint-holder list is durable.
    pub fn on_holder_added(&mut self, fallback: NodeId, write: &HintedWrite<'_>, node: &mut LocalNode<'_>) {
        for assignment in &mut self.assignments {
            if assignment.fallback == fallback && assignment.state == State::Registering {
                assignment.state = State::Asked;
                send(assignment, write, node);
            }
        }
    }

    /// Records that `fallback` has stored the hint. Returns the replica that it stands in for.
    pub fn on_hinted(&mut self, fallback: NodeId) -> Option<NodeId> {
        let assignment = self.assignments.iter_mut().find(|assignment| assignment.fallback == fallback)?;
        assignment.state = State::Held;
        Some(assignment.replica)
    }

    /// Handles a refusal. If it came from a fallback node, tries another one.
    pub fn on_refused(
        &mut self,
        from: NodeId,
        write: &HintedWrite<'_>,
        holders: &mut HintHolders,
        node: &mut LocalNode<'_>,
    ) {
        let mut assignments = self.assignments.iter_mut();
        let refused =
            assignments.find(|assignment| assignment.fallback == from && assignment.state == State::Asked);
        if let Some(assignment) = refused {
            assignment.state = State::Failed;
            self.assign(write, holders, node);
        }
    }

    /// Resends the record to fallback nodes that have not replied, and replaces any that have become
    /// unreachable.
    pub fn resend(&mut self, write: &HintedWrite<'_>, holders: &mut HintHolders, node: &mut LocalNode<'_>) {
        let slot = Slot::of_key(write.key);
        for assignment in self.assignments.iter_mut().filter(|assignment| assignment.is_open()) {
            if !node.can_reach(assignment.fallback) {
                assignment.state = State::Failed;
            } else if holders.add(slot, assignment.fallback, write.request, node) {
                assignment.state = State::Asked;
                send(assignment, write, node);
            } else {
                // The fallback node's entry in the hint-holder list is not yet durable, or was removed and is
                // being written again.
                assignment.state = State::Registering;
            }
        }
        self.assign(write, holders, node);
    }

    /// Stops waiting for outstanding hints, and reports to anti-entropy that the replicas they were meant for
    /// have missed the write.
    pub fn abandon(&self, key: &[u8], node: &mut LocalNode<'_>) {
        for assignment in self.assignments.iter().filter(|assignment| assignment.is_open()) {
            node.report_missed_write(assignment.replica, key);
        }
    }

    /// Whether all fallback nodes have replied or failed.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        !self.assignments.iter().any(Assignment::is_open)
    }

    /// The fallback nodes that hold the record.
    #[must_use]
    pub fn holding(&self) -> Vec<NodeId> {
        planted!(HintedWhenAsked => return self.fallbacks_in(&[State::Asked, State::Held]));
        self.fallbacks_in(&[State::Held])
    }

    fn fallbacks_in(&self, states: &[State]) -> Vec<NodeId> {
        let assignments = self.assignments.iter().filter(|assignment| states.contains(&assignment.state));
        assignments.map(|assignment| assignment.fallback).collect()
    }

    /// Assigns the first node in the preference list that is reachable, is not a replica, and has no
    /// assignment yet. Returns whether there was such a node. Each fallback node stands in for only one
    /// replica, so that the number of copies reported to the client is accurate.
    fn assign_next(
        &mut self,
        replica: NodeId,
        write: &HintedWrite<'_>,
        holders: &mut HintHolders,
        node: &mut LocalNode<'_>,
    ) -> bool {
        let slot = Slot::of_key(write.key);
        let is_free = |id: NodeId| self.assignments.iter().all(|assignment| assignment.fallback != id);
        let next = node.slots.view.fallback_nodes(slot).find(|id| is_free(*id) && node.can_reach(*id));
        let Some(fallback) = next else { return false };
        let mut assignment = Assignment { replica, fallback, state: State::Registering };
        if holders.add(slot, fallback, write.request, node) {
            assignment.state = State::Asked;
            send(&assignment, write, node);
        }
        self.assignments.push(assignment);
        true
    }
}

impl Assignment {
    /// Whether the fallback node has yet to reply.
    fn is_open(&self) -> bool {
        matches!(self.state, State::Registering | State::Asked)
    }
}

fn send(assignment: &Assignment, write: &HintedWrite<'_>, node: &mut LocalNode<'_>) {
    let message = PeerMessage::Hint {
        request: write.request,
        digest: node.slots.of_key(write.key).digest,
        epoch: write.epoch,
        target: assignment.replica,
        key: write.key.clone(),
        record: write.record.clone(),
    };
    node.send(assignment.fallback, message);
}
