//! Membership changes, and nodes that have left the ring.
//!
//! When a node leaves, its machine gets an empty disk and rejoins as a new node with the same name. Every
//! machine is therefore a member again by the end of the run.

use starling_core::id::NodeId;
use starling_core::ring::Weight;
use starling_core::ring::edit::{self, RingEdit};
use starling_core::ring::version::VersionedRing;
use starling_protocol::input::Input;

use super::super::host;
use super::super::trace::About;
use super::World;
use super::scenario::FOR_GOOD;

/// The maximum number of edits in one ring change.
const EDITS_MAX: usize = 3;

impl World {
    /// Makes a node cancel the ring change in progress, or start one in which members leave, are removed as
    /// lost, or change weight.
    pub(super) fn change_ring(&mut self, index: usize) {
        if !self.swarm.changes_ring() {
            return;
        }
        let Some(ring) = self.hosts[index].process.as_ref().and_then(|process| process.node.ring().cloned())
        else {
            return;
        };
        let is_cancelled = self.fault_rng.chance(300);
        let next = ring.cancel().filter(|_| is_cancelled).or_else(|| {
            let mut edits = Vec::new();
            while edits.is_empty() || (edits.len() < EDITS_MAX && self.fault_rng.chance(300)) {
                edits.push(self.draw_edit(&ring, edits.len())?);
            }
            edit::apply(&ring, &edits, |_| None).ok().flatten()
        });
        let Some(next) = next else { return };
        self.note(About::All, || format!("{} proposes {next:?}", host::name(index)));
        self.input(index, Input::ProposeRing(next));
    }

    /// Makes a node propose to leave the ring, if enough members would remain.
    pub(super) fn leave(&mut self, index: usize) {
        let node = self.hosts[index].process.as_ref().map(|process| &process.node);
        let Some((id, ring)) = node.and_then(|node| Some((node.id(), node.ring()?.clone()))) else { return };
        if ring.members().as_slice().len() <= self.replicas.get().max(3) {
            return;
        }
        let edit = RingEdit::Remove { node: id, is_lost: false };
        if let Ok(Some(next)) = edit::apply(&ring, &[edit], |_| None) {
            self.input(index, Input::ProposeRing(next));
        }
    }

    fn draw_edit(&mut self, ring: &VersionedRing, others: usize) -> Option<RingEdit> {
        let members = ring.members().as_slice();
        let member = &members[self.fault_rng.index(members.len())];
        // Keep enough members to hold all replicas, and to tolerate one failure.
        if members.len() > self.replicas.get().max(3) + others && self.fault_rng.chance(500) {
            return Some(RingEdit::Remove { node: member.node, is_lost: self.may_be_removed(member.node) });
        }
        let weight = Weight::new(member.weight.get() % 4 + 1).ok()?;
        Some(RingEdit::Set { node: member.node, zone: None, weight: Some(weight) })
    }

    /// Whether a node is down and enough other nodes have all its data.
    fn may_be_removed(&self, node: NodeId) -> bool {
        let host = self.ids.get(&node).copied();
        host.is_some_and(|host| self.hosts[host].process.is_none() && self.may_lose_disk(host))
    }

    /// Handles a node that has left the ring and exits.
    pub(super) fn retired(&mut self, index: usize, has_handed_over: bool) {
        // In a scenario, the script decides when the node restarts.
        let down = if self.scenario_calls.is_some() { FOR_GOOD } else { self.down_time() };
        self.crash(index, down, "exits after leaving the ring");
        if has_handed_over {
            self.replace_disk(index);
        } else {
            self.lose_disk(index);
        }
        self.forget_node(index);
    }

    /// Gives the machine's next node a new identity.
    pub(super) fn forget_node(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        (host.needs_refill, host.has_served) = (false, false);
        host.copy = None;
        // Otherwise the new node would try to bootstrap a cluster.
        host.config.found = None;
        if let Some(id) = host.id.take() {
            self.ids.remove(&id);
        }
        self.starts.replaced(index);
    }

    /// Whether a node lost its disk before it had joined, so that no other node knows its identity.
    pub(super) fn was_never_known(&self, index: usize, id: NodeId) -> bool {
        let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != index);
        let mut running = others.filter_map(|(_, host)| host.process.as_ref()).peekable();
        self.hosts[index].config.found.is_none()
            && running.peek().is_some()
            && running.all(|process| process.node.membership().entry(id).is_none())
    }
}
