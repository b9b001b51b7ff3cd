//! The state of a cluster at one moment, as the lab's web page draws it. The lab takes snapshots of real
//! nodes, and the simulator of simulated ones. Nodes are identified by name.

mod dots;
mod key;
mod messages;
mod operation;
mod ring;
mod traffic;

use std::collections::BTreeMap;

use serde::Serialize;
use starling_core::wire::client::{Fault, Health, MemberView};

use super::link_faults;
use super::zones::Zones;
pub use dots::DotNames;
pub use key::{Held, KeySnapshot, ShownBallot};
pub use messages::{Labels, Message, MessageLog};
pub use operation::{Operation, OperationEnding, ShownOperation, Verdict};
pub use ring::{Placement, RingSnapshot, Rings};
pub use traffic::Traffic;

/// A cluster at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Snapshot {
    /// All nodes that were ever started.
    pub nodes: Vec<NodeSnapshot>,
    /// The directed links that have a fault.
    pub faults: Vec<FaultyLink>,
    /// Empty if the cluster has no zones.
    pub zones: Vec<ZoneSnapshot>,
    /// The latest ring version that any node has reported.
    pub ring: Option<RingSnapshot>,
    /// The keys that the page is following.
    pub keys: Vec<KeySnapshot>,
}

/// The state of a node's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessState {
    Running,
    Paused,
    /// Killed, stopped or crashed.
    #[default]
    Down,
    /// Exited, and no longer a member.
    Left,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NodeSnapshot {
    pub name: String,
    pub process: ProcessState,
    /// Why the node is not serving, or any other problem it has.
    pub note: Option<String>,
    /// The node's view of each member, or `None` if it does not respond.
    pub beliefs: Option<BTreeMap<String, &'static str>>,
    /// Its ring version, or 0 if unknown.
    pub ring_version: u64,
    /// The number of records it stores, if known.
    pub keys: Option<u64>,
    /// The number of hints it holds for other nodes.
    pub hints: u64,
    /// The number of lost slots that it is rebuilding from the other replicas.
    pub slots_refilling: u64,
    /// Its clock's offset from node time, in whole seconds.
    pub clock_offset_s: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ZoneSnapshot {
    name: String,
    nodes: Vec<String>,
    /// The round-trip times to the zones that come later in the list, unless they are zero.
    round_trips_ms: BTreeMap<String, u32>,
}

impl ZoneSnapshot {
    #[must_use]
    pub fn all(zones: &Zones) -> Vec<ZoneSnapshot> {
        let snapshots = zones.names().into_iter().map(|zone| {
            let round_trips = zones.round_trips().iter().filter(|((first, _), _)| first == zone);
            ZoneSnapshot {
                name: zone.to_string(),
                nodes: zones.nodes_in(zone),
                round_trips_ms: round_trips
                    .map(|((_, other), millis)| (other.to_string(), *millis))
                    .collect(),
            }
        });
        snapshots.collect()
    }
}

/// A directed link with a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FaultyLink {
    from: String,
    to: String,
    /// Whether all traffic is dropped.
    cut: bool,
    text: String,
}

impl FaultyLink {
    /// The faulty links between these nodes. `fault_of` gets the indices of sender and receiver.
    pub fn between(names: &[String], fault_of: impl Fn(usize, usize) -> Fault) -> Vec<FaultyLink> {
        let links = (0..names.len()).flat_map(|from| (0..names.len()).map(move |to| (from, to)));
        let faulty = |(from, to): (usize, usize)| {
            let fault = fault_of(from, to);
            (from != to && !fault.is_none()).then(|| FaultyLink {
                from: names[from].clone(),
                to: names[to].clone(),
                cut: fault.cut || fault.loss_per_mille >= 1_000,
                text: link_faults::words(&fault),
            })
        };
        links.filter_map(faulty).collect()
    }
}

/// A node's view of a member, in one word.
#[must_use]
pub fn belief(member: &MemberView) -> &'static str {
    match member.health {
        Health::Alive if !member.reachable => "unreachable",
        health => health_name(health),
    }
}

/// The name in JSON, in tables and in reports.
#[must_use]
pub fn health_name(health: Health) -> &'static str {
    match health {
        Health::Alive => "alive",
        Health::Stopped => "stopped",
        Health::Suspect => "suspect",
        Health::Down => "down",
    }
}

/// A node's view of these members, by name.
pub fn beliefs<'a>(members: impl IntoIterator<Item = &'a MemberView>) -> BTreeMap<String, &'static str> {
    members.into_iter().map(|member| (member.entry.name.to_string(), belief(member))).collect()
}
