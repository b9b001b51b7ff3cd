//! A parsed scenario.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::Condition;
use starling_core::id::NodeId;
use starling_core::ring::replicas::Replicas;
use starling_core::wire::client::Level;
pub use starling_text::request::ContextSource;

use super::command::Command;
use super::expectation::Expectation;
use super::parse::{self, ScenarioError};
use super::zones::{ZoneList, Zones};

/// A scenario: the cluster, the steps, and the expected results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// The first comment line.
    pub title: String,
    /// The line number of `only in sim`, if the scenario runs only in the simulator.
    pub only_in_sim: Option<usize>,
    /// The initial number of nodes. Default 5.
    pub nodes: u16,
    /// The number of nodes that steps add. They are numbered after the initial nodes.
    pub added: u16,
    /// The initial replication factor. Default 3.
    pub replicas: Replicas,
    /// The number of keys that are stored before the first step, and that no step uses.
    pub other_keys: u32,
    /// The zones of the initial nodes. Default none.
    pub zones: ZoneList,
    /// The IDs of the nodes, in the order in which they first start. IDs determine the ring. Further nodes get
    /// random ones.
    pub ids: Vec<NodeId>,
    /// In the simulator, a request without `via` tries a key's replicas from this index on. Scripts cannot set it.
    pub first_replica: usize,
    /// The keys that are pinned to particular replicas.
    pub keys: Vec<KeyReplicas>,
    pub steps: Vec<Step>,
}

/// A key name that is pinned to particular replicas.
///
/// Placement depends on random node IDs, so the runner searches for a key with these replicas once the
/// cluster is up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyReplicas {
    /// The line number in the script.
    pub line: usize,
    /// The name in the script.
    pub key: String,
    /// The replicas, in preference order.
    pub replicas: Vec<String>,
}

/// A step and its expected results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The line number in the script.
    pub line: usize,
    /// The source text, without the start time and comment.
    pub text: String,
    pub start: StepStart,
    pub action: StepAction,
    pub expectations: Vec<Expectation>,
}

/// When a step starts. It never starts before the previous step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepStart {
    /// This long after the start of the scenario, or once the previous steps have started if that is later.
    At(Duration),
    /// Once all earlier steps have completed.
    Then,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepAction {
    /// A node or network command, as at the lab's prompt.
    Command(Command),
    /// A fault that only the simulator can inject.
    SimFault(SimFault),
    Request(ClientRequest),
}

/// A fault that occurs on real machines, but that the lab cannot inject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SimFault {
    /// Changes the state of these nodes' disks.
    Disk(Vec<String>, DiskState),
    /// Flips a bit in this key's record in these nodes' stores.
    Rot(Vec<String>, String),
    /// Silently drops this key's record from these nodes' stores when they are next opened.
    Lose(Vec<String>, String),
    /// Until the next `heal`, every message that carries records from a node in the first list to a node in
    /// the second is delivered again after this delay.
    Echo(Duration, Vec<String>, Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    /// Every operation takes a hundred times as long.
    Slow,
    /// Synced log entries are not flushed to the store.
    Lagging,
    /// Syncs do not return.
    Hung,
    /// The disk holds this many bytes of records, and refuses writes when less than a quarter of that is free.
    Size(u64),
    /// Normal speed, unlimited space, and the store has caught up with the log.
    Well,
    /// A bit flips in the log while the node is down. The bit is never at the very end of the log, because
    /// corruption there could be mistaken for a torn write.
    Corrupt,
}

/// A client request in a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRequest {
    /// The client's name. An anonymous client keeps no contexts.
    pub client: Option<String>,
    /// The node to send the request to; by default a replica of the key.
    pub via: Option<String>,
    /// How long the client waits.
    pub deadline: Duration,
    /// Whether the request is a `set`: a get, and then this put with the context of the get.
    pub reads_first: bool,
    pub repeat: Option<Repeat>,
    pub operation: ClientOperation,
}

/// How a put or delete is repeated. Only the simulator supports this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// All steps with this idempotency key are attempts of one operation.
    Once(String),
    /// The step runs this many separate operations, one after the other.
    Times(u32),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientOperation {
    Put {
        key: String,
        value: String,
        /// Whether to send it as a bulk insert, which skips existing keys.
        is_bulk: bool,
        /// The minimum size of the value in bytes.
        size: usize,
        w: Level,
        /// Whether hints count towards `w`.
        sloppy: bool,
        context: ContextSource,
        ttl: Option<Duration>,
        /// The write's precondition.
        condition: Option<Condition>,
    },
    Delete {
        key: String,
        /// Whether to send a bulk insert.
        is_bulk: bool,
        w: Level,
        /// Whether hints count towards `w`.
        sloppy: bool,
        /// Without a context, the delete removes whatever it finds.
        context: ContextSource,
        /// The write's precondition.
        condition: Option<Condition>,
    },
    /// Puts a field of a map, or removes it if `value` is `None`.
    MapEdit {
        key: String,
        field: String,
        value: Option<String>,
        w: Level,
        sloppy: bool,
        /// An edit has a context only if the step names one.
        context: Option<ContextSource>,
        ttl: Option<Duration>,
    },
    Atomic {
        key: String,
        updates: AtomicUpdates,
    },
    Increment {
        key: String,
        /// The amount to add.
        number: i64,
        w: Level,
        sloppy: bool,
    },
    Get {
        key: String,
        r: Level,
        /// Whether the values must be on a majority before they are returned.
        atomic: Option<bool>,
        /// The nodes for a direct read; empty to go through a coordinator.
        from: Vec<String>,
        /// Another key in the same direct read.
        beside: Option<String>,
    },
    Transaction(Transaction<String>),
    /// Reads a state that all of these keys had at one instant.
    ConsistentGet {
        keys: Vec<String>,
    },
    /// Delays new transactions, as a backup does.
    Hold,
    /// Fetches each replica's record.
    Explain {
        key: String,
    },
    /// Fetches a node's membership view.
    Members,
    /// Polls for the changes since the client's last `watch`.
    Watch {
        prefix: String,
    },
    /// Lists the keys with this prefix.
    List {
        prefix: String,
        r: Level,
        reverse: bool,
    },
    /// Deletes the keys with this prefix.
    DeletePrefix {
        prefix: String,
    },
}

/// Writes that take effect together if all conditions hold. `K` is a key, or its name in the script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction<K> {
    /// If there are none, this is a `batch`: the tentative transaction of a Redis pipeline.
    pub conditions: Vec<(K, Condition)>,
    /// `None` deletes the key.
    pub writes: Vec<(K, Option<Bytes>)>,
    pub stop_after: Option<StopAfter>,
}

/// The last step that a transaction's client completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopAfter {
    /// The lock of the primary.
    Primary,
    /// All locks.
    Locks,
    Commit,
    /// The release of the secondaries, which leaves only the decision.
    Secondaries,
}

impl<K> Transaction<K> {
    /// The keys of the conditions, and then those of the writes.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.conditions.iter().map(|(key, _)| key).chain(self.writes.iter().map(|(key, _)| key))
    }

    pub(super) fn map_keys<L>(&self, map: impl Fn(&K) -> L) -> Transaction<L> {
        Transaction {
            conditions: self
                .conditions
                .iter()
                .map(|(key, condition)| (map(key), condition.clone()))
                .collect(),
            writes: self.writes.iter().map(|(key, value)| (map(key), value.clone())).collect(),
            stop_after: self.stop_after,
        }
    }
}

/// One client's atomic updates of a key, one after the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AtomicUpdates {
    pub change: AtomicChange,
    pub times: u32,
    /// The idempotency key.
    pub once: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AtomicChange {
    Add(i64),
    Overwrite(String),
    Delete,
}

impl Scenario {
    /// Parses a scenario.
    ///
    /// # Errors
    /// The first syntax error, with its position and a suggested fix.
    pub fn parse(text: &str) -> Result<Scenario, ScenarioError> {
        parse::scenario(text)
    }

    /// Checks that the scenario can run on real processes.
    ///
    /// # Errors
    /// The scenario is marked `only in sim`. The message says how to run it instead.
    pub fn check_for_lab(&self) -> Result<(), String> {
        self.only_in_sim.map_or(Ok(()), |line| {
            Err(format!(
                "this scenario is only for the simulator (line {line}), because it uses faults that the lab \
                 cannot inject; run it with: starling sim --scenario FILE"
            ))
        })
    }

    /// The node names n1, n2, ..., including the nodes that steps add.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        (1..=self.nodes + self.added).map(|number| format!("n{number}")).collect()
    }

    /// Where the initial nodes are.
    #[must_use]
    pub fn initial_zones(&self) -> Zones {
        self.zones.assign(self.nodes).unwrap_or_default()
    }

    /// Whether any step starts a ring change.
    #[must_use]
    pub fn changes_ring(&self) -> bool {
        self.steps.iter().any(|step| match &step.action {
            StepAction::Command(command) => command.changes_ring(),
            _ => false,
        })
    }

    /// The initial number of replicas per key, capped at the number of nodes.
    #[must_use]
    pub fn replica_count(&self) -> usize {
        self.replicas.get().min(usize::from(self.nodes))
    }

    /// The number of replicas per key after each step.
    pub fn replicas_by_step(&self) -> impl Iterator<Item = usize> {
        let mut members: BTreeSet<String> = self.names().into_iter().take(self.nodes.into()).collect();
        let mut replicas = self.replicas;
        self.steps.iter().map(move |step| {
            if let StepAction::Command(command) = &step.action {
                match command {
                    Command::Replicas(count) => replicas = *count,
                    Command::Add(name, _) => members.extend(name.clone()),
                    Command::Replace(old, new) => {
                        members.remove(old);
                        members.extend(new.clone());
                    }
                    Command::Leave(names) | Command::Remove(names) | Command::GiveUp(names) => {
                        members.retain(|name| !names.contains(name))
                    }
                    _ => {}
                }
            }
            replicas.get().min(members.len())
        })
    }

    /// The names of the keys that a step increments, edits as a map, deletes by prefix, names in a transaction, or
    /// writes conditionally or repeatedly. The checkers skip these keys, because they track only plain puts and who has read
    /// them.
    #[must_use]
    pub fn unchecked_keys(&self) -> BTreeSet<&str> {
        let is_special = |step: &&Step| {
            let StepAction::Request(ClientRequest { operation, repeat, .. }) = &step.action else {
                return false;
            };
            repeat.is_some()
                || matches!(
                    operation,
                    ClientOperation::Increment { .. }
                        | ClientOperation::Atomic { .. }
                        | ClientOperation::MapEdit { .. }
                        | ClientOperation::Transaction(_)
                        | ClientOperation::Put { condition: Some(_), .. }
                        | ClientOperation::Delete { condition: Some(_), .. }
                )
        };
        let is_deleted_by_prefix = |key: &&str| {
            self.steps.iter().any(|step| {
                matches!(
                    &step.action,
                    StepAction::Request(ClientRequest { operation: ClientOperation::DeletePrefix { prefix }, .. })
                        if key.starts_with(prefix)
                )
            })
        };
        let special = self.steps.iter().filter(is_special).flat_map(|step| step.action.keys());
        special.chain(self.used_keys().into_iter().filter(is_deleted_by_prefix)).collect()
    }

    /// The names of all keys that the steps use.
    #[must_use]
    pub fn used_keys(&self) -> BTreeSet<&str> {
        let beside = self.steps.iter().filter_map(|step| match &step.action {
            StepAction::Request(ClientRequest { operation: ClientOperation::Get { beside, .. }, .. }) => {
                beside.as_deref()
            }
            _ => None,
        });
        self.steps.iter().flat_map(|step| step.action.keys()).chain(beside).collect()
    }
}

impl ClientRequest {
    /// The name under which the client is shown.
    #[must_use]
    pub fn client_name(&self) -> &str {
        self.client.as_deref().unwrap_or("client")
    }
}

impl StepAction {
    /// All keys that the step acts on.
    #[must_use]
    pub fn keys(&self) -> Vec<&str> {
        match self {
            StepAction::Request(ClientRequest {
                operation: ClientOperation::Transaction(transaction),
                ..
            }) => transaction.keys().map(String::as_str).collect(),
            StepAction::Request(ClientRequest {
                operation: ClientOperation::ConsistentGet { keys }, ..
            }) => keys.iter().map(String::as_str).collect(),
            _ => Vec::from_iter(self.key()),
        }
    }

    /// The first key that the step acts on, if any.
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
    /// The first key that the operation acts on, if any.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        match self {
            ClientOperation::Put { key, .. }
            | ClientOperation::Delete { key, .. }
            | ClientOperation::Increment { key, .. }
            | ClientOperation::Atomic { key, .. }
            | ClientOperation::MapEdit { key, .. }
            | ClientOperation::Get { key, .. }
            | ClientOperation::Explain { key } => Some(key),
            ClientOperation::Transaction(transaction) => transaction.keys().next().map(String::as_str),
            ClientOperation::ConsistentGet { keys } => keys.first().map(String::as_str),
            ClientOperation::Members
            | ClientOperation::Hold
            | ClientOperation::List { .. }
            | ClientOperation::Watch { .. }
            | ClientOperation::DeletePrefix { .. } => None,
        }
    }
}
