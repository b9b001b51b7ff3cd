//! The cluster that a scenario runs on: a simulated one, or real processes.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::wire::client::{Answer, Level, Mutation, PollChanges};

use super::command::Command;
use super::explain::Replica;
use super::script::{AtomicUpdates, Repeat, SimFault, Transaction};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetKind {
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

/// A client request, including its retries.
#[derive(Clone, Debug)]
pub struct TargetRequest {
    /// The node to send the request to; by default a replica of the key.
    pub via: Option<String>,
    /// How long the client waits, across all attempts.
    pub deadline: Duration,
    pub repeat: Option<Repeat>,
    pub operation: TargetOperation,
}

/// A request's operation, with key names resolved to actual keys.
#[derive(Clone, Debug)]
pub enum TargetOperation {
    Write {
        key: Bytes,
        mutation: Mutation,
        ttl: Option<Duration>,
        w: Level,
        /// Whether hints count towards `w`.
        sloppy: bool,
    },
    /// A put that replaces whatever the key holds.
    Set {
        key: Bytes,
        mutation: Mutation,
        ttl: Option<Duration>,
        w: Level,
        sloppy: bool,
    },
    /// The response is that of the last update, or of the first that fails.
    AtomicUpdates {
        key: Bytes,
        updates: AtomicUpdates,
    },
    /// A bulk insert of one key.
    Insert {
        key: Bytes,
        mutation: Mutation,
        w: Level,
    },
    Read {
        key: Bytes,
        r: Level,
        /// Whether the values must be on a majority before they are returned.
        atomic: Option<bool>,
    },
    /// One attempt of a majority read without a coordinator.
    DirectRead {
        key: Bytes,
        atomic: Option<bool>,
        /// The nodes to ask. The first returns the values, the others only a hash.
        from: Vec<String>,
        /// Another key in the same messages, whose result is dropped.
        beside: Option<Bytes>,
    },
    Transaction(Transaction<Bytes>),
    ConsistentRead {
        keys: Vec<Bytes>,
    },
    /// Delays new transactions, as a backup does.
    Hold,
    /// Fetches each replica's record through a coordinator.
    Explain {
        key: Bytes,
    },
    /// Fetches each replica's record directly.
    ReadReplicas {
        key: Bytes,
        replicas: Vec<Replica>,
    },
    /// Fetches the node's membership view.
    Members,
    /// Polls for the next changes.
    Watch(PollChanges),
    /// Lists up to a thousand keys.
    List {
        prefix: Bytes,
        r: Level,
        reverse: bool,
    },
    /// Deletes the keys with this prefix.
    DeletePrefix {
        prefix: Bytes,
    },
}

impl TargetOperation {
    /// The first key or the prefix that the operation concerns; empty if there is none.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        match self {
            TargetOperation::Write { key, .. }
            | TargetOperation::Set { key, .. }
            | TargetOperation::AtomicUpdates { key, .. }
            | TargetOperation::Insert { key, .. }
            | TargetOperation::Read { key, .. }
            | TargetOperation::DirectRead { key, .. }
            | TargetOperation::Explain { key }
            | TargetOperation::ReadReplicas { key, .. }
            | TargetOperation::Watch(PollChanges { prefix: key, .. })
            | TargetOperation::DeletePrefix { prefix: key }
            | TargetOperation::List { prefix: key, .. } => key,
            TargetOperation::Transaction(transaction) => transaction.keys().next().map_or(&[], |key| key),
            TargetOperation::ConsistentRead { keys } => keys.first().map_or(&[], |key| key),
            TargetOperation::Members | TargetOperation::Hold => &[],
        }
    }
}

/// The response to a request.
#[derive(Clone, Debug)]
pub struct Reply {
    pub response: Response,
    /// When it arrived, measured from the start of the scenario.
    pub at: Duration,
    pub attempts: u32,
}

/// The result across all attempts: a write is *not applied* only if every attempt was rejected.
#[derive(Clone, Debug)]
pub enum Response {
    /// A result that a node could have sent.
    Answer(Box<Answer>),
    /// The values of each key of a consistent read.
    Values(BTreeMap<Bytes, Vec<Bytes>>),
    /// The values of each key with a condition, after one of a transaction's conditions has failed.
    ConditionFailed(BTreeMap<Bytes, Vec<Bytes>>),
    /// A transaction's client has stopped after its step.
    Stopped,
}

impl From<Answer> for Response {
    fn from(answer: Answer) -> Response {
        Response::Answer(Box::new(answer))
    }
}

impl Reply {
    /// The response, if a node could have sent it.
    #[must_use]
    pub fn answer(&self) -> Option<&Answer> {
        if let Response::Answer(answer) = &self.response { Some(answer) } else { None }
    }
}

/// A replica's copy of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    pub content: ReplicaContent,
    pub lock: Option<ReplicaLock>,
}

impl From<ReplicaContent> for ReplicaState {
    fn from(content: ReplicaContent) -> ReplicaState {
        ReplicaState { content, lock: None }
    }
}

/// A transaction's lock or decision on a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaLock {
    Primary,
    /// With its staged write, if it has one.
    Secondary(Option<ReplicaContent>),
    Decision,
}

/// The values of a replica's copy of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaContent {
    /// No record.
    Nothing,
    /// A tombstone.
    Deletion,
    /// These values, in alphabetical order.
    Values(Vec<String>),
    /// The node is down.
    Down,
}

/// A cluster that scenarios can run on, and its clock. It is fully formed and healthy when the scenario
/// starts.
pub trait ScenarioTarget {
    fn kind(&self) -> TargetKind;

    /// Time since the start of the scenario.
    fn now(&mut self) -> Duration;

    /// A key's replicas, in preference order.
    fn replicas_of(&mut self, key: &[u8]) -> Vec<NodeId>;

    /// The nodes that store a key in the newest ring that any node has. During a ring change, these are its old
    /// and its new replicas.
    fn holders_of(&mut self, key: &[u8]) -> Vec<Replica>;

    fn name(&mut self, node: NodeId) -> String;

    fn command(&mut self, command: &Command) -> Result<(), String>;

    /// Injects a fault that only the simulator supports. `key` is the affected key, if any.
    fn sim_fault(&mut self, sim_fault: &SimFault, key: &[u8]) -> Result<(), String>;

    /// Sends a request under this number without waiting for the reply.
    fn send(&mut self, number: usize, target_request: TargetRequest);

    /// The next reply, or `None` once `until` has passed. If `until` is `None`, the caller must have a
    /// request in flight.
    fn next_reply(&mut self, until: Option<Duration>) -> Option<(usize, Reply)>;

    /// The key's contents on these nodes' disks, or `None` if the target cannot inspect disks.
    fn contents(&mut self, key: &[u8], replicas: &[NodeId]) -> Option<Vec<ReplicaState>>;

    /// Called just before the step with this number starts. The number after the last step means the final
    /// checks. `keys` maps the script's key names to actual keys.
    fn before_step(&mut self, _number: usize, _keys: &BTreeMap<String, Bytes>) {}

    /// Removes all faults, starts or resumes all nodes, and waits until they all see each other.
    fn recover(&mut self) -> Result<(), String>;
}

/// The names of nodes, sorted.
pub(super) fn names(target: &mut dyn ScenarioTarget, nodes: &[NodeId]) -> Vec<String> {
    let mut names: Vec<String> = nodes.iter().map(|node| target.name(*node)).collect();
    names.sort();
    names
}
