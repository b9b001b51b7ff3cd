//! The cluster that a scenario runs on: a simulated one, or real processes.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use super::command::Command;
use super::script::SimFault;
use crate::protocol::causality::{Condition, ContextToken};
use crate::protocol::id::NodeId;
use crate::protocol::wire::client::{Answer, Code, Level, PollChanges, Problem, ReadAnswer};

/// The kind of cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetKind {
    /// The simulator.
    Sim,
    /// Real processes.
    Lab,
}

impl fmt::Display for TargetKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TargetKind::Sim => "sim",
            TargetKind::Lab => "lab",
        })
    }
}

/// A request of a client, with all of its attempts.
#[derive(Clone, Debug)]
pub struct TargetRequest {
    /// The node that gets the request; otherwise an owner of the key.
    pub via: Option<String>,
    /// How long the client waits, over all attempts.
    pub deadline: Duration,
    /// The operation.
    pub operation: TargetOperation,
}

/// The operation of a request, with the key as the cluster knows it.
#[derive(Clone, Debug)]
pub enum TargetOperation {
    /// A put, a delete or an addition.
    Write {
        /// The key.
        key: Bytes,
        /// The value; `None` deletes.
        value: Option<Bytes>,
        /// The context that is sent.
        context: Option<ContextToken>,
        /// How many owners must have it on disk.
        w: Level,
        /// Whether hints count as owners.
        sloppy: bool,
        /// How long the value stays.
        ttl: Option<Duration>,
        /// Adds this instead of a value.
        adds: Option<i64>,
        /// What has to hold of the key.
        condition: Option<Condition>,
    },
    /// A bulk insert of one key.
    Insert {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// How many owners must have it on disk.
        w: Level,
    },
    /// A read.
    Read {
        /// The key.
        key: Bytes,
        /// How many owners must reply.
        r: Level,
        /// Whether the values must be on a majority before they are returned.
        atomic: bool,
    },
    /// One attempt of a majority read without a coordinator.
    DirectRead {
        /// The key.
        key: Bytes,
        /// The nodes that are asked; the first one for the values.
        from: Vec<String>,
    },
    /// Ask what each owner holds.
    Explain {
        /// The key.
        key: Bytes,
    },
    /// Ask the node for its view of the members.
    Members,
    /// Ask for the next changes.
    Watch(PollChanges),
    /// List keys, up to a thousand.
    List {
        /// The beginning of the keys.
        prefix: Bytes,
    },
}

/// The answer to a [direct read](TargetOperation::DirectRead), from what the nodes have agreed on.
#[must_use]
pub fn direct_answer(agreed: Option<ReadAnswer>) -> Answer {
    let problem =
        || Problem::new(Code::Unavailable, "these nodes are no majority of owners with the same record");
    agreed.map_or_else(|| Answer::Refused(problem()), Answer::Read)
}

/// The answer to a request.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The result over all attempts: a write is *not applied* only if every attempt was refused.
    pub answer: Answer,
    /// When it arrived, since the start of the scenario.
    pub at: Duration,
    /// How many attempts were made.
    pub attempts: u32,
}

/// What the disk of a node holds of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaContent {
    /// No record.
    Nothing,
    /// A deletion.
    Deletion,
    /// These values, in alphabetical order.
    Values(Vec<String>),
    /// The node is down.
    Down,
}

/// A cluster that is complete and healthy at the start of the scenario, and its clock.
pub trait ScenarioTarget {
    /// The kind of cluster.
    fn kind(&self) -> TargetKind;

    /// Time since the start of the scenario.
    fn now(&mut self) -> Duration;

    /// The owners of a key, in the order of preference.
    fn owners(&mut self, key: &[u8]) -> Vec<NodeId>;

    /// The name of a node.
    fn name(&mut self, node: NodeId) -> String;

    /// Executes a command. Fails if that is impossible.
    fn command(&mut self, command: &Command) -> Result<(), String>;

    /// Injects a fault that only the simulator supports; `key` is the key that it concerns, if any.
    fn sim_fault(&mut self, sim_fault: &SimFault, key: &[u8]) -> Result<(), String>;

    /// Sends a request with this number and returns at once.
    fn send(&mut self, number: usize, target_request: TargetRequest);

    /// The next reply; `None` when `until` has passed. Without `until`, a request must be open.
    fn next_reply(&mut self, until: Option<Duration>) -> Option<(usize, Reply)>;

    /// What the disks of these nodes hold of a key; `None` if the target cannot look at disks.
    fn contents(&mut self, key: &[u8], owners: &[NodeId]) -> Option<Vec<ReplicaContent>>;

    /// The step with this number is about to begin; the number after the last stands for the final checks. `keys` has
    /// the names of the script with their keys.
    fn before_step(&mut self, _number: usize, _keys: Vec<(String, Bytes)>) {}

    /// Ends all faults, starts or resumes all nodes, and waits until all see each other.
    fn recover(&mut self) -> Result<(), String>;
}

/// The names of nodes, sorted.
pub(super) fn names(target: &mut dyn ScenarioTarget, nodes: &[NodeId]) -> Vec<String> {
    let mut names: Vec<String> = nodes.iter().map(|node| target.name(*node)).collect();
    names.sort();
    names
}
