//! All simulated machines, and queries about the nodes that run on them.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use starling_core::id::NodeId;
use starling_core::ring::entry::Entry;
use starling_core::ring::slot::Slot;
use starling_core::ring::version::VersionedRing;
use starling_core::ring::view::RingView;
use starling_protocol::node::Node;
use starling_protocol::output::Destination;
use starling_protocol::slots::table::SlotStatus;

use super::host::{self, Host};

/// The hosts of a run. A host is identified by its index.
pub(super) struct Hosts {
    hosts: Vec<Host>,
    /// The zone of each host.
    zones: Vec<usize>,
    /// The host of each node.
    ids: BTreeMap<NodeId, usize>,
    /// Whether a scenario, rather than the simulated operator, decides when nodes start, join and leave.
    pub(super) are_scripted: bool,
    /// Whether the hosts of a zone are one physical machine.
    pub(super) zones_are_machines: bool,
}

impl Deref for Hosts {
    type Target = [Host];

    fn deref(&self) -> &[Host] {
        &self.hosts
    }
}

impl DerefMut for Hosts {
    fn deref_mut(&mut self) -> &mut [Host] {
        &mut self.hosts
    }
}

impl Hosts {
    pub(super) fn new(hosts: Vec<Host>, zones: Vec<usize>) -> Hosts {
        Hosts { hosts, zones, ids: BTreeMap::new(), are_scripted: false, zones_are_machines: false }
    }

    /// Records the id of the node on a host.
    pub(super) fn set_id(&mut self, index: usize, id: NodeId) {
        self.hosts[index].id = Some(id);
        self.ids.insert(id, index);
    }

    /// Forgets a host's node, so that its next process starts as a new node.
    pub(super) fn forget_node(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        (host.needs_rebuild, host.has_served) = (false, false);
        // If this setting were kept, the new node would try to bootstrap a cluster instead of joining this
        // one.
        host.config.found = None;
        if let Some(id) = host.id.take() {
            self.ids.remove(&id);
        }
    }

    /// Every node whose id has been recorded, with its host.
    pub(super) fn ids(&self) -> impl Iterator<Item = (NodeId, usize)> {
        self.ids.iter().map(|(id, index)| (*id, *index))
    }

    pub(super) fn index_of(&self, id: NodeId) -> Option<usize> {
        self.ids.get(&id).copied()
    }

    /// The nodes on these hosts, skipping hosts that have none yet.
    pub(super) fn ids_of(&self, hosts: &[usize]) -> Vec<NodeId> {
        hosts.iter().filter_map(|host| self[*host].id).collect()
    }

    /// The hosts of these nodes. Skips unknown nodes.
    pub(super) fn indexes_of<'a>(&self, ids: impl IntoIterator<Item = &'a NodeId>) -> Vec<usize> {
        ids.into_iter().filter_map(|id| self.index_of(*id)).collect()
    }

    pub(super) fn zone_of(&self, id: NodeId) -> Option<usize> {
        Some(self.zones[self.index_of(id)?])
    }

    /// The hosts that share a physical machine with this one, including itself.
    pub(super) fn of_machine(&self, index: usize) -> Vec<usize> {
        let is_shared = |other: &usize| self.zones_are_machines && self.zones[*other] == self.zones[index];
        (0..self.len()).filter(|other| *other == index || is_shared(other)).collect()
    }

    /// The host that a message goes to. `None` if the destination matches no host, or is the sender itself.
    pub(super) fn receiver(&self, from: usize, to: &Destination) -> Option<usize> {
        let to = match to {
            Destination::Node { id, .. } => self.index_of(*id),
            Destination::Address(address) => host::at_address(*address),
        };
        to.filter(|to| *to < self.len() && *to != from)
    }

    /// All hosts except one.
    pub(super) fn others(&self, index: usize) -> impl Iterator<Item = &Host> {
        self.iter().enumerate().filter(move |(other, _)| *other != index).map(|(_, host)| host)
    }

    /// The other hosts of the cluster. In a seeded run that is all of them, because every host joins sooner or
    /// later. A scenario also has hosts that have left for good, or have not been added yet.
    fn peers(&self, index: usize) -> impl Iterator<Item = &Host> {
        self.others(index).filter(|host| !self.are_scripted || self.is_member(host))
    }

    /// Whether a host has a node, running or not, that has not left the cluster.
    pub(super) fn is_member(&self, host: &Host) -> bool {
        host.id.is_some_and(|id| !self.newest_ring().is_some_and(|ring| ring.is_retired(id)))
    }

    /// The running nodes.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.iter().filter_map(Host::node)
    }

    /// The running nodes, with their names.
    pub(super) fn named_nodes(&self) -> impl Iterator<Item = (String, &Node)> {
        self.iter().enumerate().filter_map(|(index, host)| Some((host::name(index), host.node()?)))
    }

    /// The ring view of the first running node that has one.
    pub(super) fn first_view(&self) -> Option<&RingView> {
        self.nodes().find_map(Node::ring_view)
    }

    /// The ring view with the newest version among the running nodes.
    pub(super) fn newest_view(&self) -> Option<&RingView> {
        self.nodes().filter_map(Node::ring_view).max_by_key(|view| view.version())
    }

    /// The newest ring version among the running nodes.
    pub(super) fn newest_ring(&self) -> Option<&VersionedRing> {
        self.nodes().filter_map(Node::ring).max_by_key(|ring| ring.version())
    }

    /// Whether every host's node has served requests at some point.
    pub(super) fn are_bootstrapped(&self) -> bool {
        self.iter().all(|host| host.has_served)
    }

    pub(super) fn all_serve(&self) -> bool {
        (0..self.len()).all(|index| self.serves(index))
    }

    /// Whether a node is serving, or is not required to. Frozen hosts, which keep their faults until
    /// everything heals, are exempt.
    pub(super) fn serves(&self, index: usize) -> bool {
        let host = &self.hosts[index];
        // A node that lost its disk may stay down until enough of the nodes that know its identity are
        // running.
        let waits = |id| host.needs_rebuild && self.known_to_others(index, id).is_none();
        host.is_frozen || host.node().map_or_else(|| host.id.is_some_and(waits), Node::is_serving)
    }

    /// Whether a host's replica of a slot counts towards read quorums.
    pub(super) fn is_readable(&self, index: usize, slot: Slot) -> bool {
        let host = &self.hosts[index];
        !host.needs_rebuild
            && host.node().is_some_and(|node| node.slots().status(slot) == SlotStatus::Readable)
    }

    /// The newest membership entry that the other running nodes have for `id`. `None` if too few of them have
    /// an entry for the node to be recovered.
    pub(super) fn known_to_others(&self, index: usize, id: NodeId) -> Option<Entry> {
        let running = self.peers(index).filter_map(Host::node);
        let known: Vec<&Entry> = running.filter_map(|node| node.membership().entry(id)).collect();
        let members = self.peers(index).count() + 1;
        if known.len() < (members / 2 + 1).min(members - 1) {
            return None;
        }
        let mut newest = Entry::clone(known.iter().max_by_key(|entry| entry.age())?);
        newest.amnesia = known.iter().map(|entry| entry.amnesia).max()?;
        Some(newest)
    }

    /// Whether a node lost its disk before it had joined, so that no other node knows its identity.
    pub(super) fn was_never_known(&self, index: usize, id: NodeId) -> bool {
        let mut running = self.others(index).filter_map(Host::node).peekable();
        self.hosts[index].config.found.is_none()
            && running.peek().is_some()
            && running.all(|node| node.membership().entry(id).is_none())
    }
}
