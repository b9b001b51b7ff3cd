//! A parsed scenario.

use std::collections::BTreeSet;
use std::time::Duration;

use super::command::Command;
use super::expectation::Expectation;
use super::parse::{self, ScenarioError};
use crate::protocol::causality::Condition;
use crate::protocol::ring::replicas::Replicas;
use crate::protocol::wire::client::Level;

/// A scenario: the cluster, the steps, and the expected results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// The first line of the comment at the top.
    pub title: String,
    /// The line of `only in sim`, if the scenario can run in the simulator only.
    pub only_in_sim: Option<usize>,
    /// The number of nodes at the beginning. Default 5.
    pub nodes: u16,
    /// The number of nodes that steps add. They have the next numbers.
    pub added: u16,
    /// The number of replicas of every key. Default 3.
    pub replicas: Replicas,
    /// Keys with given owners.
    pub keys: Vec<KeyOwners>,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

/// A name that stands for a key with these owners.
///
/// The owners of a key depend on random node ids, so a key that has the wanted owners is searched once the cluster
/// is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyOwners {
    /// The name in the script.
    pub key: String,
    /// The owners, in the ring's order of preference.
    pub owners: Vec<String>,
}

/// A step and its expected results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Its line in the script.
    pub line: usize,
    /// Its text in the script.
    pub text: String,
    /// When it begins.
    pub start: StepStart,
    /// What it does.
    pub action: StepAction,
    /// The expected results.
    pub expectations: Vec<Expectation>,
}

/// When a step begins; never before the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepStart {
    /// This long after the start of the scenario, or when the previous steps have begun if that is later.
    At(Duration),
    /// When all earlier steps are answered.
    Then,
}

/// What a step does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepAction {
    /// A command to the nodes or to the network, as in the lab.
    Command(Command),
    /// A fault that only the simulator can inject.
    SimFault(SimFault),
    /// A request of a client.
    Request(ClientRequest),
}

/// A fault that real machines have, but that a lab cannot cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SimFault {
    /// Sets the wall clocks of these nodes by so many milliseconds.
    Clock(Vec<String>, i64),
    /// Changes the state of the disks of these nodes.
    Disk(Vec<String>, DiskState),
    /// Flips a bit in what the stores of these nodes hold of this key.
    Rot(Vec<String>, String),
    /// The stores of these nodes lack the record of this key when they are opened next, and report no error.
    Lose(Vec<String>, String),
    /// Messages with records from the first to the second nodes are delivered a second time, this much later, until
    /// everything heals.
    Echo(Duration, Vec<String>, Vec<String>),
}

/// The state of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    /// Every operation takes a hundred times as long.
    Slow,
    /// Synced log entries are not written to the store.
    Lagging,
    /// Normal speed; the store has caught up with its log.
    Well,
    /// A bit of the log flips while the node is down; not at its very end, where it could pass for a torn write.
    Damaged,
}

/// A request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRequest {
    /// The name of the client; a client without a name keeps no contexts.
    pub client: Option<String>,
    /// The node that gets the request; otherwise an owner of the key.
    pub via: Option<String>,
    /// How long the client waits.
    pub deadline: Duration,
    /// The operation.
    pub operation: ClientOperation,
}

/// The operation that a client requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientOperation {
    /// Store a value.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: String,
        /// Whether it is sent as a bulk insert, which writes only a key that is new.
        is_bulk: bool,
        /// The minimum size of the value in bytes.
        size: usize,
        /// How many owners must have it on disk.
        w: Level,
        /// Whether hints count as owners.
        sloppy: bool,
        /// The context that the write carries.
        context: ContextSource,
        /// How long the value stays.
        ttl: Option<Duration>,
        /// What has to hold of the key.
        condition: Option<Condition>,
    },
    /// Delete.
    Delete {
        /// The key.
        key: String,
        /// How many owners must have it on disk.
        w: Level,
        /// Whether hints count as owners.
        sloppy: bool,
        /// The context that the delete carries. Without one it deletes whatever it finds.
        context: ContextSource,
        /// What has to hold of the key.
        condition: Option<Condition>,
    },
    /// Add to a number.
    Increment {
        /// The key.
        key: String,
        /// What is added.
        number: i64,
        /// How many owners must have it on disk, or other nodes for them.
        w: Level,
    },
    /// Read.
    Get {
        /// The key.
        key: String,
        /// How many owners must reply.
        r: Level,
        /// Whether the values must be on a majority before they are returned.
        atomic: bool,
        /// The nodes that the client reads from directly; empty if it asks a coordinator.
        from: Vec<String>,
    },
    /// Ask what each owner holds.
    Explain {
        /// The key.
        key: String,
    },
    /// Ask a node for its view of the members.
    Members,
    /// Ask for the changes since the client's last `watch`.
    Watch {
        /// The beginning of the keys.
        prefix: String,
    },
    /// List the keys that begin like this.
    List {
        /// The beginning.
        prefix: String,
    },
}

/// The origin of the context that a write carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContextSource {
    /// The last context of the client itself.
    Own,
    /// None.
    Blind,
    /// The last context of another client.
    OtherClient(String),
    /// The last context that another client got for another key, which no client should send.
    OtherKey(String, String),
}

impl Scenario {
    /// Parses a scenario.
    ///
    /// # Errors
    /// The first thing that is wrong with it, with its place and what would be right.
    pub fn parse(text: &str) -> Result<Scenario, ScenarioError> {
        parse::scenario(text)
    }

    /// Whether real processes can perform it.
    ///
    /// # Errors
    /// Why not, and what to do instead.
    pub fn check_for_lab(&self) -> Result<(), String> {
        self.only_in_sim.map_or(Ok(()), |line| {
            Err(format!(
                "this scenario is only for the simulator, as its line {line} says: it has troubles that a \
                 lab cannot make; run it with: starling sim --scenario FILE"
            ))
        })
    }

    /// The names of the nodes: n1, n2, ...; those that steps add are the last ones.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        (1..=self.nodes + self.added).map(|number| format!("n{number}")).collect()
    }

    /// Whether members join or leave.
    #[must_use]
    pub fn changes_members(&self) -> bool {
        self.steps.iter().any(|step| match &step.action {
            StepAction::Command(command) => command.changes_members(),
            _ => false,
        })
    }

    /// The number of owners of each key.
    #[must_use]
    pub fn owners(&self) -> usize {
        self.replicas.get().min(usize::from(self.nodes))
    }

    /// The names of the keys that a step adds to, or writes on a condition. The checkers, which know the values of puts and
    /// who has seen them, leave these out.
    #[must_use]
    pub fn unchecked_keys(&self) -> BTreeSet<&str> {
        let is_special = |step: &&Step| {
            let StepAction::Request(ClientRequest { operation, .. }) = &step.action else { return false };
            matches!(
                operation,
                ClientOperation::Increment { .. }
                    | ClientOperation::Put { condition: Some(_), .. }
                    | ClientOperation::Delete { condition: Some(_), .. }
            )
        };
        self.steps.iter().filter(is_special).filter_map(|step| step.action.key()).collect()
    }

    /// The names of the keys that its steps use.
    #[must_use]
    pub fn used_keys(&self) -> BTreeSet<&str> {
        self.steps.iter().filter_map(|step| step.action.key()).collect()
    }
}

impl StepAction {
    /// The key that the step concerns, if any.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        match self {
            StepAction::Request(request) => request.operation.key(),
            StepAction::SimFault(SimFault::Rot(_, key) | SimFault::Lose(_, key)) => Some(key),
            StepAction::SimFault(_) | StepAction::Command(_) => None,
        }
    }
}

impl ClientOperation {
    /// The key that the operation concerns, if any.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        match self {
            ClientOperation::Put { key, .. }
            | ClientOperation::Delete { key, .. }
            | ClientOperation::Increment { key, .. }
            | ClientOperation::Get { key, .. }
            | ClientOperation::Explain { key } => Some(key),
            ClientOperation::Members | ClientOperation::List { .. } | ClientOperation::Watch { .. } => None,
        }
    }
}
