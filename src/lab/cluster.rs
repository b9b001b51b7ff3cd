//! A lab cluster: its node processes, the faults on the links between them, and the commands that control
//! both.

pub mod client_faults;
pub(crate) mod commands;
mod faults;
pub mod layout;
mod members;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_client::{Client, ConnectOptions};
use starling_core::id::NodeId;
use starling_core::ring::entry::Name;
use starling_core::wire::client::{Health, RingRequest, Status, Topology};
use starling_scenario::link_faults::LinkFaults;
use starling_scenario::zones::{ZoneList, Zones};

use self::client_faults::ClientFaults;
use super::process::{NodeProcess, STOP_DEADLINE, State};
use super::record::{LabError, LabLock, LabRecord};
use super::supervisor::Supervisor;

/// How long a node may take to respond after it is started.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// How long the lab waits for a node to reply before treating it as unresponsive.
const ANSWER_DEADLINE: Duration = Duration::from_secs(2);

/// How often the lab polls while it waits.
const POLL: Duration = Duration::from_millis(50);

/// The pause before a failed request is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The status text for a node that has left.
const LEFT: &str = "has left the cluster";

/// The name in the certificate of the lab's own clients, which client faults do not affect.
const OWN_CLIENT: &str = "lab-internal";

/// A running lab. Dropping it kills the nodes; [`shutdown`](Lab::shutdown) stops them gracefully.
#[derive(Debug)]
pub struct Lab {
    dir: PathBuf,
    record: LabRecord,
    nodes: Vec<NodeProcess>,
    faults: LinkFaults,
    zones: Zones,
    client_faults: ClientFaults,
    /// The port at which nodes ask for client faults, once any has been set.
    client_fault_port: Option<u16>,
    layout: layout::SharedLayout,
    clients: BTreeMap<String, Client>,
    /// The pending membership change, which is resent until it completes.
    wanted: RingRequest,
    waits_for_changes: bool,
    /// The IDs that a scenario has chosen for the nodes that it adds.
    ids: VecDeque<NodeId>,
    new_node: Option<NodeId>,
    // Declared after `nodes`, so that it is dropped after them.
    supervisor: Supervisor,
    interrupted: Arc<AtomicBool>,
    _lock: LabLock,
}

/// The state of one node, as the lab knows it.
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// The node's name, such as `n1`.
    pub name: String,
    /// The address on which it listens.
    pub address: SocketAddr,
    /// The state of its process.
    pub state: State,
    /// The node's status, or why it could not be fetched.
    pub status: Result<Status, String>,
    /// The faults of its outgoing links, as text.
    pub faults: Vec<String>,
}

impl Lab {
    /// Opens the lab in `dir`, or creates one with the given number of nodes (default 5), replicas
    /// (default 3) and zones (default none). Does not start any nodes.
    ///
    /// Setting `interrupted` aborts long waits.
    pub fn open(
        dir: &Path,
        nodes: Option<u16>,
        replicas: Option<u8>,
        zones: Option<&ZoneList>,
        interrupted: Arc<AtomicBool>,
    ) -> Result<Lab, LabError> {
        let failed = |error| LabError::File { path: dir.to_owned(), error };
        std::fs::create_dir_all(dir).map_err(failed)?;
        let dir = dir.canonicalize().map_err(failed)?;
        let lock = LabLock::take(&dir)?;
        let assign =
            |nodes: u16| zones.map(|zones| zones.assign(nodes)).transpose().map_err(LabError::Mismatch);
        let record = if LabRecord::exists(&dir) {
            let record = LabRecord::load(&dir)?;
            let (has, wants) = (record.nodes.len(), nodes.map(usize::from));
            if wants.is_some_and(|wants| wants != has) {
                return Err(LabError::Mismatch(format!(
                    "the lab in {} has {}; start it without --nodes, or create a new lab in another directory",
                    dir.display(),
                    starling_text::counted(has, "node")
                )));
            }
            if replicas.is_some_and(|replicas| replicas != record.replicas) {
                return Err(LabError::Mismatch(format!(
                    "the lab in {} was created with {} replicas per key; start it without --replicas, and \
                     use the command `replicas N` to change the number",
                    dir.display(),
                    record.replicas
                )));
            }
            if assign(has as u16)?.is_some_and(|zones| zones.names() != record.zones().names()) {
                return Err(LabError::Mismatch(format!(
                    "the lab in {} was not created with these zones; start it without --zones, or create a \
                     new lab in another directory",
                    dir.display()
                )));
            }
            record
        } else {
            let nodes = nodes.unwrap_or(5);
            LabRecord::new(nodes, replicas.unwrap_or(3), &assign(nodes)?.unwrap_or_default())?
        };
        record.create_missing_authority()?;
        let nodes = record.nodes.iter().map(|node| NodeProcess::new(&dir, &node.name, Some(node.address)));
        let nodes = nodes.collect::<Result<_, _>>()?;
        let (faults, clients) = (LinkFaults::default(), BTreeMap::new());
        Ok(Lab {
            dir,
            zones: record.zones(),
            record,
            nodes,
            faults,
            client_faults: ClientFaults::default(),
            client_fault_port: None,
            layout: layout::SharedLayout::default(),
            clients,
            wanted: RingRequest::QUESTION,
            waits_for_changes: true,
            ids: VecDeque::new(),
            new_node: None,
            supervisor: Supervisor::start()?,
            interrupted,
            _lock: lock,
        })
    }

    /// The lab's directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The lab's persistent description.
    #[must_use]
    pub fn record(&self) -> &LabRecord {
        &self.record
    }

    /// Where the nodes are.
    #[must_use]
    pub fn zones(&self) -> &Zones {
        &self.zones
    }

    /// Starts all nodes and waits until they can all reach each other. `say` receives progress messages.
    pub fn start(&mut self, say: &mut dyn FnMut(&str)) -> Result<(), LabError> {
        for (node, process) in self.record.nodes.iter_mut().zip(&self.nodes) {
            let former = std::mem::replace(&mut node.address, process.address());
            if former != node.address && former.port() != 0 {
                say(&format!("moving {} to {}: its old port is in use", node.name, node.address));
            }
        }
        // Save the lab record before any node starts. If the lab were killed with nodes started but no record
        // saved, the next start would generate a new cluster name and find data that belongs to the old one.
        self.record.save(&self.dir)?;
        for index in 0..self.nodes.len() {
            self.start_process(index)?;
        }
        self.wait(START_DEADLINE, say).map_err(LabError::Process)
    }

    fn start_process(&mut self, index: usize) -> Result<(), LabError> {
        self.clients.remove(&self.nodes[index].name);
        self.nodes[index].start(&self.record, &mut self.supervisor)?;
        self.publish_layout();
        Ok(())
    }

    /// Starts one node and waits until it responds.
    fn start_and_wait(&mut self, index: usize) -> Result<(), LabError> {
        if self.nodes[index].state(&mut self.supervisor) == State::Left {
            let name = &self.nodes[index].name;
            let why = format!("{name} has left the cluster: `add {name}` starts a new node with this name");
            return Err(LabError::Process(why));
        }
        self.start_process(index)?;
        let deadline = Instant::now() + START_DEADLINE;
        loop {
            match self.nodes[index].state(&mut self.supervisor) {
                State::Running { .. } => {}
                // The node was removed while it was down, and found out on startup.
                State::Left => return Ok(()),
                State::Failed(how) => return Err(self.failed(index, &how)),
                _ => return Err(self.failed(index, "was stopped during startup")),
            }
            let name = self.nodes[index].name.clone();
            if self.nodes[index].may_be_listening() && self.status_of(&name).is_ok() {
                self.nodes[index].clear_lost_marker();
                return Ok(());
            }
            if Instant::now() > deadline || self.is_interrupted() {
                return Err(self.failed(index, "started, but is not responding"));
            }
            std::thread::sleep(POLL);
        }
    }

    fn failed(&self, index: usize, how: &str) -> LabError {
        let node = &self.nodes[index];
        LabError::Process(format!("{} {how}\n{}", node.name, node.log_tail()))
    }

    /// Repeats a request until it succeeds or `span` has passed, because a busy node can miss [`ANSWER_DEADLINE`].
    fn retry<T>(&mut self, span: Duration, ask: impl Fn(&mut Lab) -> Result<T, String>) -> Result<T, String> {
        let deadline = Instant::now() + span;
        loop {
            match ask(self) {
                Err(_) if Instant::now() < deadline && !self.is_interrupted() => {
                    std::thread::sleep(RETRY_INTERVAL)
                }
                result => return result,
            }
        }
    }

    /// Whether Ctrl-C was pressed during the current command.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    /// Waits until all running nodes are serving and see each other as alive and reachable, and no membership
    /// change is in progress.
    pub fn wait(&mut self, span: Duration, say: &mut dyn FnMut(&str)) -> Result<(), String> {
        let deadline = Instant::now() + span;
        let mut last_message = String::new();
        loop {
            self.publish_layout();
            let missing = match self.check_complete() {
                Ok(()) => return Ok(()),
                Err(Incomplete::Failed(why)) => return Err(why),
                Err(Incomplete::NotYet(why)) => why,
            };
            if missing != last_message {
                say(&missing);
                last_message.clone_from(&missing);
            }
            if self.is_interrupted() {
                return Err(format!("interrupted while {missing}"));
            }
            if Instant::now() > deadline {
                return Err(format!("timed out after {} s, still {missing}", span.as_secs()));
            }
            std::thread::sleep(POLL);
        }
    }

    /// Checks the condition that `wait` waits for.
    fn check_complete(&mut self) -> Result<(), Incomplete> {
        let mut running = Vec::new();
        for index in 0..self.nodes.len() {
            match self.nodes[index].state(&mut self.supervisor) {
                State::Running { .. } => running.push(self.nodes[index].name.clone()),
                State::Failed(how) => return Err(Incomplete::Failed(self.failed(index, &how).to_string())),
                State::Paused { .. } | State::Down(_) | State::Left => {}
            }
        }
        for name in &running {
            let topology = match self.topology_of(name) {
                Ok(topology) => topology,
                Err(_) => return Err(Incomplete::NotYet(format!("waiting for {name} to respond"))),
            };
            let sees = |other: &String| {
                topology.members.iter().any(|member| {
                    member.entry.name.as_str() == other && member.health == Health::Alive && member.reachable
                })
            };
            if let Some(unseen) = running.iter().find(|other| *other != name && !sees(other)) {
                return Err(Incomplete::NotYet(format!("waiting for {name} to see {unseen}")));
            }
            match self.status_of(name) {
                Ok(Status { waiting_for: None, .. }) => {}
                Ok(Status { waiting_for: Some(what), .. }) => {
                    return Err(Incomplete::NotYet(format!(
                        "waiting for {name}, which is not serving yet: {what}"
                    )));
                }
                Err(_) => return Err(Incomplete::NotYet(format!("waiting for {name} to respond"))),
            }
        }
        match self.drive_change() {
            Some(what) => Err(Incomplete::NotYet(what)),
            None => Ok(()),
        }
    }

    /// Reports the state of every node, querying those that are running.
    pub fn report(&mut self) -> Vec<NodeReport> {
        let mut reports = Vec::new();
        for index in 0..self.nodes.len() {
            let name = self.nodes[index].name.clone();
            let state = self.nodes[index].state(&mut self.supervisor);
            let status = match &state {
                State::Running { .. } => self.status_of(&name),
                State::Paused { .. } => Err("paused".to_owned()),
                State::Left => Err(LEFT.to_owned()),
                State::Down(how) | State::Failed(how) => Err(how.clone()),
            };
            let (address, faults) = (self.record.nodes[index].address, self.faults.described(&name));
            reports.push(NodeReport { name, address, state, status, faults });
        }
        reports
    }

    /// Sends SIGKILL to these nodes.
    pub fn kill(&mut self, names: &[String]) -> Vec<String> {
        let kill = |lab: &mut Lab, index: usize| match lab.nodes[index].state(&mut lab.supervisor) {
            State::Left => LEFT.to_owned(),
            State::Down(how) | State::Failed(how) => format!("not running: {how}"),
            _ => {
                lab.nodes[index].kill(&mut lab.supervisor);
                "killed".to_owned()
            }
        };
        self.each(names, kill)
    }

    /// Kills these nodes and deletes their data. On their next start they rebuild it from the other replicas.
    pub fn wipe(&mut self, names: &[String]) -> Result<Vec<String>, String> {
        self.kill(names);
        self.each_or_fail(names, NodeProcess::wipe, "data wiped")
    }

    /// Takes a point-in-time copy of each node's data directory, replacing any earlier copy.
    pub fn backup(&mut self, names: &[String]) -> Result<Vec<String>, String> {
        self.each_or_fail(names, NodeProcess::back_up, "backed up")
    }

    /// Kills these nodes and restores the last copy of their data directories. On its next start, each node
    /// detects whether its copy is stale.
    pub fn restore(&mut self, names: &[String]) -> Result<Vec<String>, String> {
        let has_none = |node: &&NodeProcess| names.contains(&node.name) && !node.has_copy();
        if let Some(node) = self.nodes.iter().find(has_none) {
            return Err(format!("{0} has no backup; create one with `backup {0}`", node.name));
        }
        self.kill(names);
        self.each_or_fail(names, NodeProcess::restore, "restored from its backup")
    }

    fn each_or_fail(
        &mut self,
        names: &[String],
        act: impl Fn(&mut NodeProcess) -> Result<(), LabError>,
        done: &str,
    ) -> Result<Vec<String>, String> {
        let mut failed = None;
        let results = self.each(names, |lab, index| match act(&mut lab.nodes[index]) {
            Ok(()) => done.to_owned(),
            Err(error) => {
                failed = Some(error.to_string());
                error.to_string()
            }
        });
        match failed {
            Some(error) => Err(error),
            None => Ok(results),
        }
    }

    /// Sends SIGSTOP to these nodes.
    pub fn pause(&mut self, names: &[String]) -> Vec<String> {
        self.each(names, |lab, index| match lab.nodes[index].state(&mut lab.supervisor) {
            State::Running { .. } if lab.nodes[index].pause() => "paused".to_owned(),
            State::Paused { .. } => "already paused".to_owned(),
            _ => "not running".to_owned(),
        })
    }

    /// Sets the wall clocks of these nodes forward, or back if `by_ms` is negative. They stay shifted across
    /// restarts.
    pub fn shift_clocks(&mut self, names: &[String], by_ms: i64) -> Result<Vec<String>, String> {
        let (direction, by) =
            (if by_ms < 0 { "back" } else { "forward" }, Duration::from_millis(by_ms.unsigned_abs()));
        let done = format!("clock set {direction} by {}", starling_text::span_text(by));
        self.each_or_fail(names, |node| node.shift_clock(by_ms), &done)
    }

    /// Sends SIGCONT to these nodes, and applies any link faults that changed while they were paused.
    pub fn resume(&mut self, names: &[String]) -> Result<Vec<String>, String> {
        let mut resumed = Vec::new();
        let results = self.each(names, |lab, index| {
            if lab.nodes[index].resume() {
                resumed.push(lab.nodes[index].name.clone());
                "resumed".to_owned()
            } else {
                "was not paused".to_owned()
            }
        });
        self.apply_faults(&resumed)?;
        Ok(results)
    }

    /// Starts these nodes, first stopping any that are running. Their link faults are reapplied as soon as
    /// they respond. Until then, partitions still hold, because the node at the other end of each link
    /// enforces them too. Delay and random loss, however, do not apply to a restarted node's outgoing
    /// datagrams in that interval.
    pub fn restart(&mut self, names: &[String]) -> Result<Vec<String>, String> {
        let chosen: Vec<usize> =
            (0..self.nodes.len()).filter(|index| names.contains(&self.nodes[*index].name)).collect();
        let addresses = self.record.addresses();
        self.stop(names);
        for index in &chosen {
            self.start_and_wait(*index).map_err(|error| error.to_string())?;
        }
        if self.record.addresses() == addresses {
            self.apply_faults(names)?;
        } else if self.has_faults() {
            // Faults are keyed by address, so every node must be updated when an address changes.
            self.apply_faults(&self.record.names())?;
        }
        Ok(self.each(names, |lab, index| match lab.nodes[index].state(&mut lab.supervisor) {
            State::Running { pid } => format!("restarted, process {pid}"),
            State::Left => LEFT.to_owned(),
            other => format!("{other:?}"),
        }))
    }

    /// Stops these nodes gracefully. Returns the names of those that had to be killed.
    pub fn stop(&mut self, names: &[String]) -> Vec<String> {
        let chosen = |node: &&mut NodeProcess| names.contains(&node.name);
        self.nodes.iter_mut().filter(chosen).for_each(NodeProcess::ask_to_stop);
        let deadline = Instant::now() + STOP_DEADLINE;
        let mut killed = Vec::new();
        for node in self.nodes.iter_mut().filter(chosen) {
            if !node.await_end(deadline, &mut self.supervisor) {
                killed.push(node.name.clone());
            }
        }
        killed
    }

    /// Starts a stopped node without waiting for it.
    pub fn start_without_waiting(&mut self, name: &str) -> Result<(), LabError> {
        let index = self.nodes.iter().position(|node| node.name == name);
        let index = index.ok_or_else(|| LabError::Process(format!("there is no node {name}")))?;
        self.start_process(index)
    }

    /// The nodes that exited unexpectedly, with their exit status and last log lines.
    pub fn failures(&mut self) -> Vec<(String, String)> {
        let mut failures = Vec::new();
        for node in &mut self.nodes {
            if let State::Failed(how) = node.state(&mut self.supervisor) {
                failures.push((node.name.clone(), format!("{how}\n{}", node.log_tail())));
            }
        }
        failures
    }

    /// The nodes that have not left.
    pub fn members(&mut self) -> Vec<String> {
        let mut stays = |node: &mut NodeProcess| node.state(&mut self.supervisor) != State::Left;
        self.nodes.iter_mut().filter_map(|node| stays(node).then(|| node.name.clone())).collect()
    }

    /// The nodes that are not running: those that are stopped, paused or failed, and those that have left the
    /// cluster.
    pub fn down(&mut self) -> Vec<String> {
        let running = self.running_names();
        self.record.names().into_iter().filter(|name| !running.contains(name)).collect()
    }

    /// Calls `act` with the index of each named node, and returns the results prefixed with the node names.
    fn each(&mut self, names: &[String], mut act: impl FnMut(&mut Lab, usize) -> String) -> Vec<String> {
        let mut results = Vec::new();
        for index in 0..self.nodes.len() {
            if names.contains(&self.nodes[index].name) {
                let outcome = act(self, index);
                results.push(format!("{}: {outcome}", self.nodes[index].name));
            }
        }
        results
    }

    fn running_names(&mut self) -> Vec<String> {
        let mut names = Vec::new();
        for node in &mut self.nodes {
            if node.state(&mut self.supervisor).is_running() {
                names.push(node.name.clone());
            }
        }
        names
    }

    /// Returns a client that talks only to this node, so that partitions between nodes do not affect it.
    pub fn client(&mut self, name: &str) -> Result<Client, String> {
        if let Some(client) = self.clients.get(name) {
            return Ok(client.clone());
        }
        let record = self.record.nodes.iter().find(|node| node.name == name);
        let address = record.ok_or_else(|| format!("there is no node {name}"))?.address;
        let mut options = self.connect_options(vec![address])?;
        options.via = Some(Name::new(name)?);
        options.deadlines.connect = ANSWER_DEADLINE;
        options.deadlines.request = ANSWER_DEADLINE;
        let client = block_on(Client::connect(options)).map_err(|error| error.to_string())?;
        self.clients.insert(name.to_owned(), client.clone());
        Ok(client)
    }

    /// The options for one of the lab's own clients.
    pub fn connect_options(&self, seeds: Vec<SocketAddr>) -> Result<ConnectOptions, String> {
        let credentials = self.record.credentials_named(OWN_CLIENT).map_err(|error| error.to_string())?;
        Ok(ConnectOptions::new(seeds, credentials))
    }

    fn status_of(&mut self, name: &str) -> Result<Status, String> {
        let (client, node) = (self.client(name)?, Name::new(name)?);
        block_on(client.status(&node)).map_err(|error| {
            self.clients.remove(name);
            error.to_string()
        })
    }

    /// The cluster as this node sees it.
    pub fn topology_of(&mut self, name: &str) -> Result<Topology, String> {
        let (client, node) = (self.client(name)?, Name::new(name)?);
        block_on(client.topology_of(&node)).map_err(|error| {
            self.clients.remove(name);
            error.to_string()
        })
    }

    /// Stops all nodes gracefully, and kills any that miss the deadline. Returns the names of those that were
    /// killed.
    pub fn shutdown(mut self) -> Vec<String> {
        self.clients.clear();
        self.stop(&self.record.names())
    }
}

/// Why the cluster is not ready.
enum Incomplete {
    /// It may still become ready.
    NotYet(String),
    /// A node has failed, so there is no point in waiting.
    Failed(String),
}
