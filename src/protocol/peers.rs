//! The membership information that replication and anti-entropy need.

use std::net::SocketAddr;

use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::entry::Entry;
use starling_core::time::Now;

use crate::membership::NodeTime;

/// This node's current view of the other members.
pub trait Peers {
    /// Whether this node can reach `node`, judging by its own pings rather than by gossip.
    fn is_reachable(&self, node: NodeId) -> bool;
    /// The node's preferred address, if known.
    fn address(&self, node: NodeId) -> Option<SocketAddr>;
    /// The node's name, for errors and logs.
    fn name(&self, node: NodeId) -> String;
    /// The node's gossip entry.
    fn entry(&self, node: NodeId) -> Option<Entry>;
    /// How far this node's wall clock is ahead of node time, in milliseconds.
    fn clock_offset(&self) -> i64;
    /// The node time when the local clocks read `now`.
    fn time(&self, now: Now) -> NodeTime;

    /// The node's incarnation, if it is reachable.
    fn reachable_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        let entry = self.is_reachable(node).then(|| self.entry(node)).flatten();
        entry.map(|entry| entry.incarnation)
    }
}
