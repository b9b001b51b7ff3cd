//! Takes snapshots of a lab. It queries every node directly, so it sees all sides of a partition. It causes
//! no traffic between nodes, so inspecting a key does not trigger read repair.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use futures_lite::future::zip;
use serde::Serialize;
use starling_client::{Client, ConnectOptions};
use starling_core::codec;
use starling_core::ring::entry::Name;
use starling_core::ring::version::VersionedRing;
use starling_core::wire::client::{LocalRecord, RingRequest, Status, Topology};
use starling_core::wire::count::Count;
use starling_scenario::snapshot::{
    self, FaultyLink, Held, KeySnapshot, Message, NodeSnapshot, Placement, ProcessState, Rings,
    ShownOperation, Snapshot,
};

use super::cluster::layout::{Layout, SharedLayout};
use super::journal::{self, Journal};
use super::messages::Messages;
use super::process::State;

/// A node that takes longer than this is shown as unresponsive.
const ANSWER_DEADLINE: Duration = Duration::from_millis(1_500);

/// Connections to a lab's nodes, and the ring versions that those nodes have reported.
#[derive(Debug)]
pub struct Monitor {
    layout: SharedLayout,
    options: ConnectOptions,
    /// Keyed by PID, so that a restarted node gets a new connection immediately.
    clients: BTreeMap<u32, Client>,
    rings: Rings,
    messages: Messages,
    journal: Journal,
}

/// The state of the lab, and what has happened recently. Times are in microseconds since the Unix epoch.
#[derive(Debug, Serialize)]
pub struct Observation {
    at_us: u64,
    snapshot: Snapshot,
    messages: Vec<Message>,
    operations: Vec<ShownOperation>,
}

/// One node's replies.
struct Answers {
    client: Client,
    topology: Topology,
    status: Status,
    record: Result<LocalRecord, String>,
    /// The node's ring, if it is newer than any ring that the monitor has seen.
    ring: Option<VersionedRing>,
}

impl Monitor {
    /// Creates a monitor that connects on first use, with the credentials in `options`.
    #[must_use]
    pub fn new(layout: SharedLayout, journal: Journal, mut options: ConnectOptions) -> Monitor {
        options.deadlines.connect = ANSWER_DEADLINE;
        options.deadlines.request = ANSWER_DEADLINE;
        Monitor {
            layout,
            options,
            clients: BTreeMap::new(),
            rings: Rings::default(),
            messages: Messages::default(),
            journal,
        }
    }

    /// The placement (the assignment of slots to nodes) with this number. Snapshots refer to placements by
    /// number.
    #[must_use]
    pub fn placement(&self, number: usize) -> Option<Placement> {
        self.rings.placement(number)
    }

    /// Takes a snapshot that includes `key`. From now on, the nodes report their messages about that key.
    pub async fn observe(&mut self, key: &str, gossip: bool) -> Observation {
        let layout = self.layout.get();
        self.messages.follow(&layout.sockets, key, gossip);
        let mut snapshot = self.snapshot(&layout, key).await;
        let mut messages = self.messages.recent();
        self.journal.name_clients(&mut messages);
        let operations = self.journal.operations(key).into_iter();
        let mut dots = self.journal.dots();
        let mut operations = Vec::from_iter(operations.map(|operation| ShownOperation::of(operation, &dots)));
        dots.number_writes(&mut snapshot.keys, &mut operations);
        Observation { at_us: journal::now_us(), snapshot, messages, operations }
    }

    /// Queries all running nodes concurrently for their own state and for one key.
    async fn snapshot(&mut self, layout: &Layout, key: &str) -> Snapshot {
        let mut tasks = Vec::new();
        for (name, address, state) in &layout.nodes {
            if let State::Running { pid } = state {
                tasks.push((name, *pid, async_std::task::spawn(self.ask(name, *address, *pid, key))));
            }
        }
        self.clients.retain(|pid, _| tasks.iter().any(|(_, running, _)| running == pid));
        let mut answered = BTreeMap::new();
        for (name, pid, task) in tasks {
            if let Some(answers) = task.await {
                self.learn(name, &answers);
                self.clients.insert(pid, answers.client.clone());
                answered.insert(name, answers);
            }
        }
        let nodes =
            layout.nodes.iter().map(|(name, _, state)| node_snapshot(name, state, answered.get(name)));
        let mut nodes: Vec<NodeSnapshot> = nodes.collect();
        mark_removed(&mut nodes, self.rings.version());
        let names: Vec<String> = layout.nodes.iter().map(|(name, ..)| name.clone()).collect();
        let held = answered
            .iter()
            .map(|(name, answers)| ((*name).clone(), self.held(answers).unwrap_or_else(Held::unknown)));
        let held = layout.wiped.iter().map(|name| (name.clone(), Held::default())).chain(held);
        Snapshot {
            nodes,
            faults: FaultyLink::between(&names, |from, to| layout.faults.of(&names[from], &names[to])),
            zones: snapshot::ZoneSnapshot::all(&layout.zones),
            ring: self.rings.newest(),
            keys: vec![KeySnapshot::new(key, key.as_bytes(), held.collect())],
        }
    }

    fn ask(
        &self,
        name: &str,
        address: SocketAddr,
        pid: u32,
        key: &str,
    ) -> impl Future<Output = Option<Answers>> + use<> {
        let options = ConnectOptions { seeds: vec![address], ..self.options.clone() };
        let (client, known_version) = (self.clients.get(&pid).cloned(), self.rings.version());
        let (name, key) = (Name::new(name), key.to_owned());
        async move {
            let name = name.ok()?;
            let client = match client {
                Some(client) => client,
                None => Client::connect(options.via(name.clone())).await.ok()?,
            };
            let about_node = zip(client.topology(), client.status(&name));
            let ((topology, status), record) =
                zip(about_node, client.local_record(&name, key.as_bytes())).await;
            let (topology, status) = (topology.ok()?, status.ok()?);
            let ring = match status.count(Count::RingVersion).unwrap_or(0) > known_version {
                true => client.ring(None, RingRequest::QUESTION).await.ok().map(|answer| answer.ring),
                false => None,
            };
            Some(Answers {
                client,
                topology,
                status,
                record: record.map_err(|error| error.to_string()),
                ring,
            })
        }
    }

    fn learn(&mut self, name: &str, answers: &Answers) {
        for member in &answers.topology.members {
            self.rings.name(member.entry.id, member.entry.name.as_str());
        }
        if let Some(ring) = &answers.ring {
            self.rings.update(ring, answers.topology.replicas);
        }
        if let Ok(local) = &answers.record {
            self.journal.dots().learn_actor(local.actor, name);
        }
    }

    fn held(&self, answers: &Answers) -> Result<Held, String> {
        let Some(encoded) = answers.record.clone()?.record else { return Ok(Held::default()) };
        let record = codec::decode(&encoded).map_err(|error| error.to_string())?;
        Ok(Held::of(&record, &self.journal.dots(), |value| String::from_utf8_lossy(value).into_owned()))
    }
}

fn node_snapshot(name: &str, state: &State, answers: Option<&Answers>) -> NodeSnapshot {
    let (process, note) = match state {
        State::Running { .. } => (ProcessState::Running, Some("not responding".to_owned())),
        State::Paused { .. } => (ProcessState::Paused, None),
        State::Down(how) | State::Failed(how) => (ProcessState::Down, Some(how.clone())),
        State::Left => (ProcessState::Left, None),
    };
    let silent = NodeSnapshot { name: name.to_owned(), process, note, ..NodeSnapshot::default() };
    let Some(Answers { topology, status, .. }) = answers else { return silent };
    NodeSnapshot {
        note: status.waiting_for.clone(),
        beliefs: Some(snapshot::beliefs(&topology.members)),
        ring_version: status.count(Count::RingVersion).unwrap_or(0),
        keys: Some(status.count(Count::Keys).unwrap_or(0)),
        hints: status.count(Count::Hints).unwrap_or(0),
        slots_refilling: status.count(Count::SlotsRefilling).unwrap_or(0),
        clock_offset_s: status.clock_offset_ms / 1_000,
        ..silent
    }
}

/// Sets the state of a node to `Left` if it was removed from the cluster while it was down. Such a node has
/// no process that could report the removal.
fn mark_removed(nodes: &mut [NodeSnapshot], ring_version: u64) {
    let up_to_date = nodes.iter().filter(|node| node.ring_version == ring_version && ring_version > 1);
    let members: BTreeSet<String> =
        up_to_date.flat_map(|node| &node.beliefs).flat_map(BTreeMap::keys).cloned().collect();
    for node in nodes.iter_mut().filter(|node| node.process == ProcessState::Down) {
        if !members.is_empty() && !members.contains(&node.name) {
            node.process = ProcessState::Left;
        }
    }
}
