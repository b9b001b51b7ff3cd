//! Measures how traffic, failure detection and convergence change with the size of the cluster.

use std::time::Duration;

use serde::Serialize;

pub use crate::world::scale::measure;

/// The parameters of one measurement.
#[derive(Clone, Copy, Debug)]
pub struct ScaleOptions {
    pub seed: u64,
    /// The final size of the cluster, at least 4.
    pub nodes: u16,
    /// With fewer than three zones, requests fail while a zone restarts.
    pub zones: u16,
    /// How long the network loses 2 % of the messages.
    pub lossy_for: Duration,
}

/// The results for one cluster size. All times are virtual.
#[derive(Clone, Debug, Serialize)]
pub struct Measurement {
    pub nodes: u16,
    pub idle: Traffic,
    /// From a crash until all other nodes have marked the node as down; the worst of three crashes.
    pub crash_known_ms: u64,
    /// From the end of a half-and-half partition until all member tables are equal and every node can reach
    /// every other.
    pub convergence_ms: u64,
    /// How often a node marked a member as down while the network was lossy.
    pub false_verdicts: u64,
    /// The last tenth of the nodes join together.
    pub join: Disruption,
    /// All nodes of one zone crash and restart together.
    pub zone_restart: Disruption,
}

/// The traffic of one phase. Bytes include an estimate of the transport's overhead.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Traffic {
    /// The mean over all nodes and the whole phase.
    pub mean_bytes_per_second: u64,
    /// The mean over all nodes, in the busiest second.
    pub peak_mean_messages_per_second: u64,
    /// The most that any node sent in any second.
    pub busiest_node_messages_per_second: u64,
    /// The most that any node sent in the whole phase.
    pub busiest_node_bytes: u64,
}

/// An event that the cluster goes through while it serves majority reads and writes.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Disruption {
    /// From the start of the nodes until all are members, serve their slots and can reach each other.
    pub settled_ms: u64,
    pub requests: usize,
    /// Clients do not retry, so this counts every failed attempt.
    pub failed_requests: usize,
    pub traffic: Traffic,
}
