//! A snapshot of the lab's state that other threads can read while it runs a long command.

use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};

use starling_scenario::link_faults::LinkFaults;
use starling_scenario::zones::Zones;

use super::super::process::{NodeProcess, State};
use super::Lab;

/// The processes of a lab, and the faults between them.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// The name, address and state of each node.
    pub nodes: Vec<(String, SocketAddr, State)>,
    /// The names of the nodes that have no data directory.
    pub wiped: Vec<String>,
    /// The link faults in effect.
    pub faults: LinkFaults,
    /// Where the nodes are.
    pub zones: Zones,
    /// The sockets over which the processes report messages.
    pub sockets: Vec<Arc<UnixStream>>,
}

/// The layout that the lab most recently published.
#[derive(Clone, Debug, Default)]
pub struct SharedLayout(Arc<Mutex<Layout>>);

impl SharedLayout {
    /// Returns a copy of the layout.
    #[must_use]
    pub fn get(&self) -> Layout {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Lab {
    /// A handle to the layout that [`publish_layout`](Lab::publish_layout) updates.
    #[must_use]
    pub fn layout(&self) -> SharedLayout {
        self.layout.clone()
    }

    /// Checks the node processes and publishes the layout. Does not query any node.
    pub fn publish_layout(&mut self) {
        let nodes = self.nodes.iter_mut().zip(&self.record.nodes);
        let nodes = nodes
            .map(|(node, record)| (record.name.clone(), record.address, node.state(&mut self.supervisor)));
        let nodes = nodes.collect();
        let sockets = self.nodes.iter().filter_map(NodeProcess::socket).collect();
        let wiped = self.nodes.iter().filter(|node| !node.has_data()).map(|node| node.name.clone()).collect();
        let layout = Layout { nodes, wiped, faults: self.faults.clone(), zones: self.zones.clone(), sockets };
        *self.layout.0.lock().unwrap_or_else(PoisonError::into_inner) = layout;
    }
}
