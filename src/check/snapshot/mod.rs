//! The state of a cluster at one moment, as the lab's web page draws it. The lab takes snapshots of real nodes, the
//! simulator of simulated ones. Nodes appear by name.

mod key;
mod ring;
mod traffic;

use std::collections::BTreeMap;

use serde::Serialize;

pub use key::{ActorNames, Held, KeySnapshot};
pub use ring::{Placement, RingSnapshot, Rings};
pub use traffic::Traffic;

use super::scenario::link_faults;
use crate::protocol::wire::client::{Fault, Health, MemberView};

/// A cluster at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Snapshot {
    /// All nodes that were ever started.
    pub nodes: Vec<NodeSnapshot>,
    /// The directed links that have a fault.
    pub faults: Vec<FaultyLink>,
    /// The newest version of the ring that any node has shown.
    pub ring: Option<RingSnapshot>,
    /// The keys that are watched.
    pub keys: Vec<KeySnapshot>,
}

/// The state of a node's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessState {
    /// It runs.
    Running,
    /// It is suspended.
    Paused,
    /// It was killed or stopped, or has failed.
    #[default]
    Down,
    /// It has ended, and is no member any more.
    Left,
}

/// One node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NodeSnapshot {
    /// Its name.
    pub name: String,
    /// Its process.
    pub process: ProcessState,
    /// Why it does not serve, or what else is wrong with it.
    pub note: Option<String>,
    /// What it believes of each member; `None` if it does not answer.
    pub beliefs: Option<BTreeMap<String, &'static str>>,
    /// The version of its ring; 0 if unknown.
    pub ring_version: u64,
    /// The number of its records, if known.
    pub keys: Option<u64>,
    /// The hints that it keeps for others.
    pub hints: u64,
    /// The slots that it has lost and copies from the other owners.
    pub slots_refilling: u64,
    /// How far its clock is from the median of the others, in whole seconds.
    pub clock_offset_s: i64,
}

/// A directed link with a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FaultyLink {
    from: String,
    to: String,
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
                cut: fault.cut,
                text: link_faults::words(&fault),
            })
        };
        links.filter_map(faulty).collect()
    }
}

/// What a node believes of a member, in one word.
#[must_use]
pub fn belief(member: &MemberView) -> &'static str {
    match member.health {
        Health::Alive if member.reachable => "alive",
        Health::Alive => "unreachable",
        Health::Suspect => "suspect",
        Health::Down => "down",
        Health::Stopped => "stopped",
    }
}

/// What a node believes of these members, by name.
pub fn beliefs<'a>(members: impl IntoIterator<Item = &'a MemberView>) -> BTreeMap<String, &'static str> {
    members.into_iter().map(|member| (member.entry.name.to_string(), belief(member))).collect()
}
