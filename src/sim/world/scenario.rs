//! Runs scenarios on a simulated cluster, without random faults or clients.

mod calls;
mod members;
#[cfg(test)]
mod planted_bugs;
#[cfg(test)]
mod restarts;

use std::time::Duration;

use bytes::Bytes;
use starling_check::scenario::command::{Command, WAIT_DEFAULT};
use starling_check::scenario::link_faults::LinkFaults;
use starling_check::scenario::script::{DiskState, SimFault};
use starling_check::scenario::target::{
    ReplicaContent, Reply, ScenarioTarget, TargetKind, TargetOperation, TargetRequest,
};
use starling_check::scenario::{Outcome, Scenario, clients, run_on};
use starling_core::causality::OperationId;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{Insert, ListKeys, Read, Request, RingRequest, Write};
use starling_core::wire::keys::{KEYS_MAX, KeyRange};
use starling_protocol::storage::op::Stored;

use super::super::faults::FaultKind;
use super::super::host::{self, Loss};
use super::super::options::{Options, Recording};
use super::super::trace::About;
use super::recorder::Recorder;
use super::{Event, FOUNDING_MAX, RECOVERY_MAX, World};
pub(super) use calls::Calls;

/// The extra latency of a slow disk, in thousandths of its normal latency.
const SLOWNESS: u64 = 100_000;

/// The duration of a kill or pause: effectively for ever, until the scenario ends it.
pub(super) const FOR_GOOD: Duration = Duration::from_secs(1 << 40);

/// Runs a scenario on a new simulated cluster.
pub(crate) fn simulate(
    scenario: &Scenario,
    seed: u64,
    recording: Recording,
    say: &mut dyn FnMut(&str),
) -> Outcome {
    SimTarget::new(scenario, &options(scenario, seed, recording)).run(scenario, say)
}

/// Like [`simulate`], but also returns the recorder with its frames.
pub(crate) fn record(scenario: &Scenario, seed: u64, recorder: Recorder) -> (Outcome, Recorder) {
    let mut target = SimTarget::new(scenario, &options(scenario, seed, Recording::Nothing));
    target.world.recorder = Some(recorder);
    let outcome = target.run(scenario, &mut |_| {});
    (outcome, target.world.end_recording())
}

/// Options for a scenario. They fix everything that the scenario controls, so that the seed cannot vary it.
fn options(scenario: &Scenario, seed: u64, recording: Recording) -> Options {
    let ring = scenario.changes_members().then_some(FaultKind::Ring);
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
    names: Vec<String>,
    /// The membership changes that the scenario has requested.
    wanted: RingRequest,
}

impl SimTarget {
    fn new(scenario: &Scenario, options: &Options) -> SimTarget {
        let mut world = World::new(options);
        world.scenario_calls = Some(Calls::default());
        // A node whose directory is moved aside should come back quickly, whatever the seed.
        world.swarm.span_max = Duration::from_secs(1);
        let founders = usize::from(scenario.nodes);
        for (index, host) in world.hosts.iter_mut().enumerate() {
            host.config.found = (index < founders).then_some(scenario.nodes);
        }
        SimTarget {
            world,
            began: Moment::default(),
            faults: LinkFaults::default(),
            names: scenario.names(),
            wanted: RingRequest::QUESTION,
        }
    }

    fn run(&mut self, scenario: &Scenario, say: &mut dyn FnMut(&str)) -> Outcome {
        if let Err(why) = self.found() {
            say(&why);
            return Outcome::not_begun(why);
        }
        let mut outcome = run_on(scenario, self, say);
        for violation in std::mem::take(&mut self.world.violations) {
            say(&violation.to_string());
            outcome.lines.push(violation.to_string());
            outcome.violations.push(violation);
        }
        outcome.timeline = self.world.trace.lines.iter().map(ToString::to_string).collect();
        outcome
    }

    fn found(&mut self) -> Result<(), String> {
        for host in 0..self.world.hosts.len() {
            if self.world.hosts[host].config.found.is_some() {
                self.world.enqueue(Moment::default(), Event::Start { host });
            }
        }
        self.world.run_until(self.world.now + FOUNDING_MAX, World::founders_serve);
        self.wait(FOUNDING_MAX)?;
        self.began = self.world.now;
        Ok(())
    }

    fn hosts(&self, names: &[String]) -> Vec<usize> {
        (0..self.names.len()).filter(|index| names.contains(&self.names[*index])).collect()
    }

    fn apply_faults(&mut self) {
        for (from, sender) in self.names.iter().enumerate() {
            for (to, receiver) in self.names.iter().enumerate() {
                self.world.network.set_fault((from, to), self.faults.of(sender, receiver));
            }
        }
    }

    fn disk_is_well(&mut self, host: usize) -> Result<(), String> {
        let feed_per_mille = self.world.swarm.feed_per_mille;
        let host = &mut self.world.hosts[host];
        host.slowness = 0;
        if host.disk.feed_per_mille != feed_per_mille {
            host.disk.feed_per_mille = feed_per_mille;
            host.disk.catch_up()?;
        }
        Ok(())
    }

    fn pause(&mut self, host: usize) -> Result<(), String> {
        let is_running = self.world.hosts[host].process.is_some();
        if !is_running || self.world.hosts[host].paused_until > self.world.now {
            return Err(format!("{} is not running", host::name(host)));
        }
        self.world.pause(host, FOR_GOOD);
        Ok(())
    }

    fn resume(&mut self, host: usize) {
        self.world.resume_by(host, self.world.now);
    }

    fn restart(&mut self, host: usize) {
        if self.world.hosts[host].process.is_some() {
            self.resume(host);
            self.world.stop(host, Duration::from_millis(100));
        } else {
            self.world.enqueue(self.world.now, Event::Start { host });
        }
    }

    /// Waits for these hosts to restart, as a lab does.
    fn await_service(&mut self, hosts: &[usize]) -> Result<(), String> {
        let boots: Vec<u64> = hosts.iter().map(|host| self.world.hosts[*host].boot).collect();
        let deadline = self.world.now + RECOVERY_MAX;
        loop {
            let is_there = |(host, boot): (&usize, &u64)| {
                let host = &self.world.hosts[*host];
                host.boot > *boot && host.process.as_ref().is_some_and(|process| process.has_started)
            };
            if hosts.iter().zip(&boots).all(is_there) {
                return Ok(());
            }
            if self.world.now >= deadline || !self.world.violations.is_empty() {
                return Err("a node failed to start".to_owned());
            }
            self.world.run_until(self.world.now + Duration::from_millis(1), |_| false);
        }
    }
}

impl ScenarioTarget for SimTarget {
    fn kind(&self) -> TargetKind {
        TargetKind::Sim
    }

    fn now(&mut self) -> Duration {
        self.world.now.since(self.began)
    }

    fn owners(&mut self, key: &[u8]) -> Vec<NodeId> {
        let mut processes = self.world.hosts.iter().filter_map(|host| host.process.as_ref());
        let view = processes.find_map(|process| process.node.ring_view());
        view.map(|view| view.slot(Slot::of_key(key)).read_set().to_vec()).unwrap_or_default()
    }

    fn name(&mut self, node: NodeId) -> String {
        self.world.ids.get(&node).map_or_else(|| node.to_string(), |index| host::name(*index))
    }

    fn command(&mut self, command: &Command) -> Result<(), String> {
        self.world.note(About::All, || format!("scenario: {command:?}"));
        match command {
            Command::Partition(groups) => self.faults.partition(groups),
            Command::Fault(links, change) => self.faults.change(links, *change, &self.names),
            Command::Heal => {
                self.faults.heal();
                self.world.scenario_calls.iter_mut().for_each(|calls| calls.echoes.clear());
            }
            Command::Kill(names) => {
                for host in self.hosts(names) {
                    if self.world.hosts[host].process.is_none() {
                        return Err(format!("{} is not running", host::name(host)));
                    }
                    self.world.crash(host, FOR_GOOD, "is killed");
                }
            }
            Command::Wipe(names) => {
                for host in self.hosts(names) {
                    if self.world.hosts[host].process.is_some() {
                        self.world.crash(host, FOR_GOOD, "is killed");
                    }
                    self.world.lose_disk(host);
                }
            }
            Command::Backup(names) => {
                self.hosts(names).into_iter().for_each(|host| self.world.copy_disk(host));
            }
            Command::Restore(names) => {
                for host in self.hosts(names) {
                    if self.world.hosts[host].copy.is_none() {
                        return Err(format!("there is no backup of {}", host::name(host)));
                    }
                    if self.world.hosts[host].process.is_some() {
                        self.world.crash(host, FOR_GOOD, "is killed");
                    }
                    self.world.restore_copy(host);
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
            Command::Wait(span) => self.wait(*span)?,
            Command::Add(_)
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
            SimFault::Clock(names, by_ms) => {
                for host in self.hosts(names) {
                    self.world.hosts[host].clock.jump(*by_ms);
                }
            }
            SimFault::Disk(names, state) => {
                for host in self.hosts(names) {
                    match state {
                        DiskState::Slow => self.world.hosts[host].slowness = SLOWNESS,
                        DiskState::Lagging => {
                            let disk = &mut self.world.hosts[host].disk;
                            disk.catch_up()?;
                            disk.feed_per_mille = 0;
                        }
                        DiskState::Well => self.disk_is_well(host)?,
                        DiskState::Damaged if self.world.damage_log(host) => {}
                        DiskState::Damaged => {
                            let name = host::name(host);
                            return Err(format!(
                                "cannot corrupt the log: {name} is running, or its log is too short"
                            ));
                        }
                    }
                }
            }
            SimFault::Rot(names, _) => {
                let key = Bytes::copy_from_slice(key);
                for host in self.hosts(names) {
                    self.world.damage(host, &key)?;
                }
            }
            SimFault::Lose(names, _) => {
                let key = Bytes::copy_from_slice(key);
                for host in self.hosts(names) {
                    if self.world.hosts[host].disk.holds_durably(&key).is_none() {
                        return Err(format!("the disk of {} has no record of this key", host::name(host)));
                    }
                    self.world.hosts[host].loses = Loss::Of(key.clone());
                }
            }
            SimFault::Echo(after, from, to) => {
                for from in self.hosts(from) {
                    for to in self.hosts(to) {
                        if let Some(calls) = &mut self.world.scenario_calls {
                            calls.echoes.insert((from, to), *after);
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, number: usize, target_request: TargetRequest) {
        let (key, request) = match target_request.operation {
            TargetOperation::Write { key, value, context, w, sloppy, ttl, adds, condition } => {
                let operation = OperationId { started: WallTime(0), nonce: 0 };
                let key_of_write = key.clone();
                let write = Write {
                    key: key_of_write,
                    value,
                    context,
                    operation,
                    attempt: 1,
                    w,
                    sloppy,
                    ttl,
                    adds,
                    condition: condition.map(Box::new),
                };
                (key, Request::Write(write))
            }
            TargetOperation::Insert { key, value, w } => {
                let operation = OperationId { started: WallTime(0), nonce: 0 };
                (key.clone(), Request::Insert(Insert { entries: vec![(key, value)], operation, w }))
            }
            TargetOperation::Read { key, r, atomic } => (key.clone(), Request::Read(Read { key, r, atomic })),
            TargetOperation::DirectRead { key, from } => {
                let hosts = self.hosts(&from);
                return self.world.call_directly(number, &hosts, target_request.deadline, &key);
            }
            TargetOperation::Explain { key } => (key.clone(), Request::Explain { key }),
            TargetOperation::Members => (Bytes::new(), Request::Topology),
            TargetOperation::Watch(ask) => (ask.prefix.clone(), Request::PollChanges(ask)),
            TargetOperation::List { prefix } => {
                let range = KeyRange::of_prefix(&prefix);
                (prefix, Request::ListKeys(ListKeys { range, keys_max: KEYS_MAX }))
            }
        };
        let mut hosts = match &target_request.via {
            Some(name) => self.hosts(std::slice::from_ref(name)),
            None => {
                let owners = self.owners(&key);
                owners.iter().filter_map(|owner| self.world.ids.get(owner).copied()).collect()
            }
        };
        if hosts.is_empty() {
            hosts.push(0);
        }
        self.world.call(number, hosts, target_request.deadline, request);
    }

    fn next_reply(&mut self, until: Option<Duration>) -> Option<(usize, Reply)> {
        // Every request ends by its deadline, so this cannot wait for ever.
        let deadline = until.map_or(Moment::NEVER, |until| self.began + until);
        self.world.run_until(deadline, World::has_reply);
        let (number, answer, at, attempts) = self.world.scenario_calls.as_mut()?.done.pop_front()?;
        Some((number, Reply { answer, at: at.since(self.began), attempts }))
    }

    fn contents(&mut self, key: &[u8], owners: &[NodeId]) -> Option<Vec<ReplicaContent>> {
        let (slot, key) = (Slot::of_key(key), Bytes::copy_from_slice(key));
        let hosts: Vec<usize> =
            owners.iter().filter_map(|owner| self.world.ids.get(owner).copied()).collect();
        let held = |host: usize| match self.world.hosts[host].disk.look(slot, &key) {
            Some(Stored::Present(record)) => clients::content_of(Some(&record)),
            Some(_) => ReplicaContent::Nothing,
            None => ReplicaContent::Down,
        };
        Some(hosts.into_iter().map(held).collect())
    }

    fn before_step(&mut self, number: usize, keys: Vec<(String, Bytes)>) {
        self.world.record_step(number, self.began, keys);
    }

    fn recover(&mut self) -> Result<(), String> {
        self.command(&Command::Heal)?;
        (0..self.names.len()).try_for_each(|host| self.disk_is_well(host))?;
        for host in 0..self.names.len() {
            self.resume(host);
        }
        let is_down = |host: &usize| self.world.hosts[*host].process.is_none() && self.is_member(*host);
        let down: Vec<usize> = (0..self.names.len()).filter(is_down).collect();
        down.iter().for_each(|host| self.restart(*host));
        self.await_service(&down)?;
        self.wait(WAIT_DEFAULT)
    }
}
