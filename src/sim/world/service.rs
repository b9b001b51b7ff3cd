//! Checks that the nodes serve requests and that ring changes finish.

use std::time::Duration;

use starling_check::invariants::{Invariant, Violation};
use starling_core::ring::version::RingStage;
use starling_protocol::node::Node;

use super::super::host;
use super::World;

/// The time limit for ring changes after healing, including the pauses between retries.
const RING_CHANGES_MAX: Duration = Duration::from_secs(240);

impl World {
    pub(super) fn all_serve(&self) -> bool {
        (0..self.hosts.len()).all(|host| self.serves(host))
    }

    /// Whether a node is serving, or is not required to. Frozen hosts are exempt.
    pub(super) fn serves(&self, host: usize) -> bool {
        // A node that lost its disk legitimately waits for nodes that know its identity.
        let waits = |id| self.hosts[host].needs_refill && self.known_to_others(host, id).is_none();
        let is_waiting = self.hosts[host].process.is_none() && self.hosts[host].id.is_some_and(waits);
        let host = &self.hosts[host];
        is_waiting || host.is_frozen || host.process.as_ref().is_some_and(|process| process.node.is_serving())
    }

    /// Whether no ring change is in progress or proposed, and every node is a member.
    fn is_ring_settled(&self) -> bool {
        let nodes = self.hosts.iter().map(|host| host.process.as_ref().map(|process| &process.node));
        // A node that is restoring its vote may find a proposal that others accepted, and complete it.
        let is_quiet = |node: &&Node| !node.is_proposing_ring() && !node.has_forgotten_votes();
        let mut rings = nodes.map(|node| node.filter(is_quiet)?.ring());
        rings.all(|ring| {
            ring.is_some_and(|ring| {
                *ring.stage() == RingStage::Stable && ring.members().as_slice().len() == self.hosts.len()
            })
        })
    }

    /// Whether so many members have forgotten their Paxos votes that the votes cannot be restored, which
    /// leaves the ring stuck. Restoring a vote takes a majority of the other members.
    pub(super) fn has_lost_votes_for_ever(&self) -> bool {
        let nodes = || self.hosts.iter().filter_map(|host| Some(&host.process.as_ref()?.node));
        let Some(newest) = nodes().filter_map(Node::ring).max_by_key(|ring| ring.version()) else {
            return false;
        };
        let votes = |node: &&Node| newest.members().contains(node.id()) && !node.has_forgotten_votes();
        let others = newest.members().as_slice().len() - 1;
        nodes().filter(votes).count() <= others / 2
    }

    /// Checks that all ring changes finish and all new nodes join.
    pub(super) fn check_ring_changes_end(&mut self) {
        if !self.swarm.changes_ring() {
            return;
        }
        self.run_until(self.now + RING_CHANGES_MAX, World::is_ring_settled);
        if self.violations.is_empty() && !self.is_ring_settled() && !self.has_lost_votes_for_ever() {
            let rings = self.hosts.iter().enumerate().map(|(index, host)| {
                let node = host.process.as_ref().map(|process| &process.node);
                let Some((node, ring)) = node.and_then(|node| Some((node, node.ring()?))) else {
                    return format!("{} has no ring", host::name(index));
                };
                let (version, stage) = (ring.version().0, ring.stage().name());
                // Requests fail between nodes that disagree on amnesia generations.
                let generations: Vec<u32> =
                    ring.all_members().map(|member| node.membership().durable_amnesia_of(member)).collect();
                format!("{} has version {version}, {stage}, generations {generations:?}", host::name(index))
            });
            let rings: Vec<String> = rings.collect();
            let evidence =
                format!("ring changes did not finish within {RING_CHANGES_MAX:?}: {}", rings.join(", "));
            self.violations.push(Violation::general(Invariant::Liveness, evidence));
        }
    }

    pub(super) fn check_service(&mut self, when: &str, within: Duration) {
        if !self.violations.is_empty() || self.all_serve() {
            return;
        }
        let silent = (0..self.hosts.len()).filter(|&host| !self.serves(host));
        let names: Vec<String> = silent.map(host::name).collect();
        let evidence = format!("{} did not serve within {within:?} {when}", names.join(", "));
        self.violations.push(Violation::general(Invariant::Liveness, evidence));
    }
}
