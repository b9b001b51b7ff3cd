//! Runs scenarios on a simulated cluster, without random faults or clients.

mod members;
#[cfg(test)]
mod restarts;
#[cfg(test)]
mod sites;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use starling_client::Deadlines;
use starling_core::id::NodeId;
use starling_core::ring::entry::Name;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Level, Problem, RingRequest};
use starling_core::wire::insert::Insertion;
use starling_scenario::command::{Command, WAIT_DEFAULT};
use starling_scenario::explain::Replica;
use starling_scenario::link_faults::LinkFaults;
use starling_scenario::requests::Requests;
use starling_scenario::script::{DiskState, SimFault};
use starling_scenario::target::{
    ReplicaContent, ReplicaState, Reply, ScenarioTarget, TargetKind, TargetRequest,
};
use starling_scenario::zones::Zones;
use starling_scenario::{Outcome, Scenario, clients, run_on};
use starling_storage::op::Stored;

use super::liveness::{BOOTSTRAP_MAX, RECOVERY_MAX};
use crate::faults::FaultKind;
use crate::host;
use crate::options::{Options, Recording};
use crate::platform::Route;
use crate::workload::Plan;
use crate::world::cluster::{Event, FOREVER};
use crate::world::event_loop::World;
use crate::world::parts::disk_faults;
use crate::world::parts::recorder::Recorder;
use crate::world::parts::schedule_runner::SLOWNESS;

/// A disk size that no scenario can fill.
const UNLIMITED_BYTES: u64 = 1 << 50;

/// Runs a scenario on a simulated cluster, calling `say` with each line of the report as it is produced.
///
/// The same scenario and seed give the same report on every machine. The seed determines ids, microsecond
/// delays, and which messages a lossy link drops. If `recording` is enabled, the outcome also contains the
/// nodes' trace.
pub fn run_scenario(
    scenario: &Scenario,
    seed: u64,
    recording: Recording,
    say: &mut dyn FnMut(&str),
) -> Outcome {
    SimTarget::new(scenario, &options(scenario, seed, recording)).run(scenario, say)
}

/// Runs a scenario on a new simulated cluster that has a planted bug.
#[cfg(feature = "planted-bugs")]
#[must_use]
pub fn simulate_with_bug(scenario: &Scenario, seed: u64, bug: crate::planted::Planted) -> Outcome {
    let planted = Some(crate::planted::PlantMode::Alone(bug));
    let options = Options { planted, ..options(scenario, seed, Recording::Nothing) };
    SimTarget::new(scenario, &options).run(scenario, &mut |_| {})
}

/// Like [`run_scenario`], but also returns the recorder with its frames.
pub(crate) fn record(scenario: &Scenario, seed: u64, recorder: Recorder) -> (Outcome, Recorder) {
    let mut target = SimTarget::new(scenario, &options(scenario, seed, Recording::Nothing));
    target.world.recorder = Some(recorder);
    let outcome = target.run(scenario, &mut |_| {});
    (outcome, target.world.end_recording())
}

/// Options for a scenario. They fix everything that the scenario controls, so that the seed cannot vary it.
fn options(scenario: &Scenario, seed: u64, recording: Recording) -> Options {
    let ring = scenario.changes_ring().then_some(FaultKind::Ring);
    Options {
        nodes: Some(scenario.nodes + scenario.added),
        replicas: Some(scenario.replicas),
        clients: Some(0),
        faults: Some(ring.into_iter().collect()),
        recording,
        ..Options::new(seed)
    }
}

/// A simulated cluster as the target of a scenario.
struct SimTarget {
    world: World,
    /// The virtual time at which the scenario began.
    began: Moment,
    faults: LinkFaults,
    zones: Zones,
    names: Vec<String>,
    /// The IDs for the nodes that steps add.
    ids: VecDeque<NodeId>,
    first_replica: usize,
    /// The membership changes that the scenario has requested.
    wanted: RingRequest,
    requests: Requests,
    /// The replies that the scenario has not taken yet, by the number of their request.
    replies: Rc<RefCell<VecDeque<(usize, Reply)>>>,
}

impl SimTarget {
    fn new(scenario: &Scenario, options: &Options) -> SimTarget {
        let mut world = World::new(options);
        world.cluster.hosts.are_scripted = true;
        // A node whose directory is moved aside should come back quickly, whatever the seed.
        world.cluster.swarm.span_max = Duration::from_secs(1);
        let initial_members = usize::from(scenario.nodes);
        let (zones, mut ids) = (scenario.initial_zones(), VecDeque::from(scenario.ids.clone()));
        for (index, host) in world.cluster.hosts.iter_mut().enumerate() {
            host.config.found = (index < initial_members).then_some(scenario.nodes);
            host.chosen_id = ids.pop_front_if(|_| index < initial_members);
            host.config.zone = zones.of(&host::name(index)).cloned().unwrap_or_default();
        }
        SimTarget {
            world,
            began: Moment::default(),
            faults: LinkFaults::default(),
            zones,
            names: scenario.names(),
            ids,
            first_replica: scenario.first_replica,
            wanted: RingRequest::QUESTION,
            requests: Requests::default(),
            replies: Rc::default(),
        }
    }

    fn run(&mut self, scenario: &Scenario, say: &mut dyn FnMut(&str)) -> Outcome {
        if let Err(why) = self.bootstrap().and_then(|()| self.insert_other_keys(scenario.other_keys)) {
            say(&why);
            return Outcome::not_started(why);
        }
        let mut outcome = run_on(scenario, self, say);
        for violation in std::mem::take(&mut self.world.cluster.checkers.violations) {
            say(&violation.to_string());
            outcome.lines.push(violation.to_string());
            outcome.violations.push(violation);
        }
        outcome.timeline = self.world.cluster.trace.lines.iter().map(ToString::to_string).collect();
        outcome
    }

    fn bootstrap(&mut self) -> Result<(), String> {
        self.apply_faults();
        for host in 0..self.world.cluster.hosts.len() {
            if self.world.cluster.hosts[host].config.found.is_some() {
                self.world.cluster.queue.push(Moment::default(), Event::Start { host });
            }
        }
        self.world.run_until(BOOTSTRAP_MAX, |world| members::initial_members_serve(&world.cluster.hosts));
        self.wait(BOOTSTRAP_MAX)?;
        self.began = self.world.cluster.now();
        Ok(())
    }

    fn insert_other_keys(&mut self, count: u32) -> Result<(), String> {
        if count == 0 {
            return Ok(());
        }
        let plan = Plan::new(0, vec![0], Deadlines::default().patience, BOOTSTRAP_MAX);
        let mut connector = self.world.clients.workload.connector(plan);
        let result = Rc::new(Cell::new(None));
        let is_stored = Rc::clone(&result);
        self.world.clients.workload.executor.spawn(async move {
            let Ok(sim) = connector.connect().await else { return is_stored.set(Some(false)) };
            let entries = Vec::from_iter(
                (0..count).map(|number| (Bytes::from(format!("other/{number}")), Bytes::new())),
            );
            let mut outcomes = Vec::new();
            for batch in entries.chunks(250) {
                outcomes.extend(sim.client.insert(batch, Level::All).await.0);
            }
            is_stored.set(Some(outcomes.iter().all(|outcome| matches!(outcome, Insertion::Committed(_)))));
        });
        self.world.flush_clients();
        self.world.run_to(self.world.cluster.now() + BOOTSTRAP_MAX, |_| result.get().is_some());
        self.began = self.world.cluster.now();
        if result.get() == Some(true) { Ok(()) } else { Err("the other keys could not be stored".to_owned()) }
    }

    fn hosts(&self, names: &[String]) -> Vec<usize> {
        (0..self.names.len()).filter(|index| names.contains(&self.names[*index])).collect()
    }

    fn apply_faults(&mut self) {
        if let Some(recorder) = &mut self.world.recorder {
            recorder.zones = self.zones.clone();
        }
        for (from, sender) in self.names.iter().enumerate() {
            for (to, receiver) in self.names.iter().enumerate() {
                let fault = self.zones.delayed(sender, receiver, self.faults.of(sender, receiver));
                self.world.cluster.network.set_fault((from, to), fault);
            }
        }
    }

    fn disk_is_well(&mut self, host: usize) -> Result<(), String> {
        let flush_per_mille = self.world.cluster.swarm.flush_per_mille;
        let host = &mut self.world.cluster.hosts[host];
        host.slowness = 0;
        host.has_hung_disk = false;
        host.disk.size = host.disk.size.and(Some(UNLIMITED_BYTES));
        if host.disk.flush_per_mille != flush_per_mille {
            host.disk.flush_per_mille = flush_per_mille;
            host.disk.catch_up()?;
        }
        Ok(())
    }

    fn pause(&mut self, host: usize) -> Result<(), String> {
        let is_running = self.world.cluster.hosts[host].process.is_some();
        if !is_running || self.world.cluster.is_paused(host) {
            return Err(format!("{} is not running", host::name(host)));
        }
        self.world.cluster.pause(host, FOREVER);
        Ok(())
    }

    fn resume(&mut self, host: usize) {
        self.world.cluster.resume_within(host, Duration::ZERO);
    }

    fn restart(&mut self, host: usize) {
        if self.world.cluster.hosts[host].process.is_some() {
            self.resume(host);
            self.world.stop(host, Duration::from_millis(100));
        } else {
            self.world.cluster.queue.push_after(Duration::ZERO, Event::Start { host });
        }
    }

    /// Waits for these hosts to restart, as a lab does.
    fn await_service(&mut self, hosts: &[usize]) -> Result<(), String> {
        let boots: Vec<u64> = hosts.iter().map(|host| self.world.cluster.hosts[*host].boot).collect();
        let deadline = self.world.cluster.now() + RECOVERY_MAX;
        loop {
            let is_there = |(host, boot): (&usize, &u64)| {
                let host = &self.world.cluster.hosts[*host];
                host.boot > *boot && host.is_listening()
            };
            let Some((&host, _)) = hosts.iter().zip(&boots).find(|pair| !is_there(*pair)) else {
                return Ok(());
            };
            if self.world.cluster.now() >= deadline || !self.world.cluster.is_ok() {
                return Err(format!("{} failed to start: {}", host::name(host), self.why_not_started(host)));
            }
            self.world.run_for(Duration::from_millis(1));
        }
    }

    fn why_not_started(&self, index: usize) -> &'static str {
        let host = &self.world.cluster.hosts[index];
        if !self.world.cluster.is_ok() {
            "the run was aborted"
        } else if host.process.is_none() && host.needs_rebuild {
            "it has lost its disk, and can be recovered only while a majority of the members is running"
        } else if host.has_hung_disk {
            "its disk is hung"
        } else {
            "it exits during startup; `--trace faults` shows why"
        }
    }
}

impl ScenarioTarget for SimTarget {
    fn kind(&self) -> TargetKind {
        TargetKind::Sim
    }

    fn now(&mut self) -> Duration {
        self.world.cluster.now().since(self.began)
    }

    fn replicas_of(&mut self, key: &[u8]) -> Vec<NodeId> {
        let view = self.world.cluster.hosts.first_view();
        view.map(|view| view.slot(Slot::of_key(key)).read_set().to_vec()).unwrap_or_default()
    }

    fn holders_of(&mut self, key: &[u8]) -> Vec<Replica> {
        let cluster = &self.world.cluster;
        let holders = cluster.hosts.newest_view().map(|view| view.holders(Slot::of_key(key)).to_vec());
        let replica = |node| {
            let host = cluster.hosts.index_of(node);
            let is_running = |host: usize| cluster.hosts[host].is_listening() && !cluster.is_paused(host);
            let name = host.map_or_else(|| node.to_string(), host::name);
            Replica { node, name, is_running: host.is_some_and(is_running) }
        };
        holders.into_iter().flatten().map(replica).collect()
    }

    fn name(&mut self, node: NodeId) -> String {
        self.world.cluster.hosts.index_of(node).map_or_else(|| node.to_string(), host::name)
    }

    fn command(&mut self, command: &Command) -> Result<(), String> {
        self.world.cluster.note(|| format!("scenario: {command:?}"));
        match command {
            Command::Partition(groups) => self.faults.partition(groups),
            Command::Fault(links, change) => self.faults.change(links, *change, &self.names),
            Command::RoundTrip(pairs, millis) => self.zones.set_round_trip(pairs, *millis),
            Command::Heal => {
                self.faults.heal();
                self.world.connections.echoes.clear();
            }
            Command::Kill(names) => {
                for host in self.hosts(names) {
                    if self.world.cluster.hosts[host].process.is_none() {
                        return Err(format!("{} is not running", host::name(host)));
                    }
                    self.world.cluster.crash(host, FOREVER, "is killed");
                }
            }
            Command::Wipe(names) => {
                for host in self.hosts(names) {
                    self.world.cluster.crash(host, FOREVER, "is killed");
                    self.world.cluster.lose_disk(host);
                }
            }
            Command::Backup(names) => {
                for host in self.hosts(names) {
                    self.world.backups.copy(&mut self.world.cluster, host);
                }
            }
            Command::Restore(names) => {
                for host in self.hosts(names) {
                    if self.world.backups.disk(host).is_none() {
                        return Err(format!("there is no backup of {}", host::name(host)));
                    }
                    self.world.cluster.crash(host, FOREVER, "is killed");
                    self.world.backups.restore(&mut self.world.cluster, host);
                }
            }
            Command::Restart(names) => {
                let hosts = self.hosts(names);
                hosts.iter().for_each(|host| self.restart(*host));
                self.await_service(&hosts)?;
            }
            Command::Pause(names) => {
                for host in self.hosts(names) {
                    self.pause(host)?;
                }
            }
            Command::Resume(names) => self.hosts(names).into_iter().for_each(|host| self.resume(host)),
            Command::Clock(names, by_ms) => {
                for host in self.hosts(names) {
                    self.world.cluster.hosts[host].clock.jump(*by_ms);
                }
            }
            Command::Wait(span) => self.wait(*span)?,
            Command::Add(..)
            | Command::Replicas(_)
            | Command::Leave(_)
            | Command::Remove(_)
            | Command::GiveUp(_)
            | Command::Replace(..) => self.change_members(command)?,
            Command::Status | Command::Stop => {
                return Err("this command is not available in a scenario".to_owned());
            }
        }
        self.apply_faults();
        Ok(())
    }

    fn sim_fault(&mut self, sim_fault: &SimFault, key: &[u8]) -> Result<(), String> {
        match sim_fault {
            SimFault::Disk(names, state) => {
                for host in self.hosts(names) {
                    match state {
                        DiskState::Slow => self.world.cluster.hosts[host].slowness = SLOWNESS,
                        DiskState::Lagging => {
                            let disk = &mut self.world.cluster.hosts[host].disk;
                            disk.catch_up()?;
                            disk.flush_per_mille = 0;
                        }
                        DiskState::Hung => self.world.cluster.hosts[host].has_hung_disk = true,
                        DiskState::Size(bytes) => {
                            // The leader of a ring change estimates the size of the data from its own disk.
                            for other in self.world.cluster.hosts.iter_mut() {
                                other.disk.size.get_or_insert(UNLIMITED_BYTES);
                            }
                            self.world.cluster.hosts[host].disk.size = Some(*bytes);
                        }
                        DiskState::Well => self.disk_is_well(host)?,
                        DiskState::Corrupt => {
                            if !self.world.disk_faults.corrupt_log(&mut self.world.cluster, host) {
                                let name = host::name(host);
                                return Err(format!(
                                    "cannot corrupt the log: {name} is running, or its log is too short"
                                ));
                            }
                        }
                    }
                }
            }
            SimFault::Rot(names, _) => {
                let key = Bytes::copy_from_slice(key);
                for host in self.hosts(names) {
                    disk_faults::corrupt_record(&mut self.world.cluster, host, &key)?;
                }
            }
            SimFault::Lose(names, _) => {
                let key = Bytes::copy_from_slice(key);
                for host in self.hosts(names) {
                    if self.world.cluster.hosts[host].disk.holds_durably(&key).is_none() {
                        return Err(format!("the disk of {} has no record of this key", host::name(host)));
                    }
                    self.world.disk_faults.lose_at_next_start(host, key.clone());
                }
            }
            SimFault::Echo(after, from, to) => {
                for from in self.hosts(from) {
                    for to in self.hosts(to) {
                        self.world.connections.echoes.insert((from, to), *after);
                    }
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, number: usize, request: TargetRequest) {
        let mut replicas = self.replicas_of(request.operation.key());
        let first = self.first_replica % replicas.len().max(1);
        replicas.rotate_left(first);
        let (via, hosts) = (self.hosts(request.via.as_slice()), &self.world.cluster.hosts);
        let seeds = via.into_iter().chain(hosts.indexes_of(&replicas)).chain(0..hosts.len()).collect();
        let mut connector = self.world.clients.workload.connector(Plan {
            // Trying the replicas in ring order makes the coordinator predictable.
            route: Route::InOrder(replicas),
            via: request.via.clone().and_then(|name| Name::new(name).ok()),
            ..Plan::new(number, seeds, Deadlines::default().patience, request.deadline)
        });
        let (requests, replies, began) = (self.requests.clone(), Rc::clone(&self.replies), self.began);
        self.world.clients.workload.executor.spawn(async move {
            let (response, attempts) = match connector.connect().await {
                Ok(sim) => (requests.run(&sim.client, request).await, sim.platform.take_requests()),
                Err(error) => (Answer::Refused(Problem::new(Code::Connection, error.to_string())).into(), 0),
            };
            replies
                .borrow_mut()
                .push_back((number, Reply { response, at: connector.now().since(began), attempts }));
        });
        self.world.flush_clients();
    }

    fn next_reply(&mut self, until: Option<Duration>) -> Option<(usize, Reply)> {
        // Every request ends by its deadline, so this cannot wait for ever.
        let deadline = until.map_or(Moment::NEVER, |until| self.began + until);
        self.world.run_to(deadline, |_| !self.replies.borrow().is_empty());
        self.replies.borrow_mut().pop_front()
    }

    fn contents(&mut self, key: &[u8], replicas: &[NodeId]) -> Option<Vec<ReplicaState>> {
        let (slot, key) = (Slot::of_key(key), Bytes::copy_from_slice(key));
        let hosts = self.world.cluster.hosts.indexes_of(replicas);
        let held = |host: usize| match self.world.cluster.hosts[host].disk.look(slot, &key) {
            Some(Stored::Present(record)) => clients::state_of(Some(&record)),
            Some(_) => ReplicaContent::Nothing.into(),
            None => ReplicaContent::Down.into(),
        };
        Some(hosts.into_iter().map(held).collect())
    }

    fn before_step(&mut self, number: usize, keys: &BTreeMap<String, Bytes>) {
        let Some(recorder) = &mut self.world.recorder else { return };
        recorder.track(self.began, keys.iter().map(|(name, key)| (name.clone(), key.clone())));
        if let Some((_, span)) = recorder.pause.take_if(|(before, _)| *before == number) {
            self.world.run_for(span);
        }
        if let Some(recorder) = &mut self.world.recorder {
            recorder.begin_step(&self.world.cluster, number);
        }
    }

    fn recover(&mut self) -> Result<(), String> {
        self.command(&Command::Heal)?;
        (0..self.names.len()).try_for_each(|host| self.disk_is_well(host))?;
        for host in 0..self.names.len() {
            self.resume(host);
        }
        let is_down =
            |host: &usize| self.world.cluster.hosts[*host].process.is_none() && self.is_member(*host);
        let down: Vec<usize> = (0..self.names.len()).filter(is_down).collect();
        down.iter().for_each(|host| self.restart(*host));
        self.await_service(&down)?;
        self.wait(WAIT_DEFAULT)
    }
}
