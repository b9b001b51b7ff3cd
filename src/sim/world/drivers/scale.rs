//! Drives a [scale measurement](crate::scale): grows one cluster, and takes it through each experiment.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::Ending;
use starling_core::ring::entry::Stage;
use starling_core::ring::replicas::Replicas;
use starling_core::wire::client::{Health, Level};
use starling_protocol::node::Node;

use super::run;
use crate::faults::{FaultKind, both_ways};
use crate::hosts::Hosts;
use crate::options::Options;
use crate::scale::{Disruption, Measurement, ScaleOptions};
use crate::workload::Task;
use crate::world::cluster::{Event, FOREVER};
use crate::world::event_loop::World;
use crate::world::parts::meter::Meter;

const INITIAL_MEMBERS: usize = 3;
/// The resolution of all measured times.
const STEP: Duration = Duration::from_millis(100);
/// Under load, each step starts this many writes, and as many reads.
const WRITES_PER_STEP: usize = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A measurement fails if the cluster takes longer than this to reach an expected state.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// How long a partition or a zone outage lasts.
const OUTAGE: Duration = Duration::from_secs(30);
/// The time for background work to finish after a disruption. It counts towards the disruption's traffic.
const AFTERMATH: Duration = Duration::from_secs(40);
/// Two anti-entropy cycles.
const IDLE: Duration = Duration::from_secs(60);
const LOSS_PER_MILLE: u32 = 20;

/// Runs all experiments on one cluster. `progress` is called often, with the phase and the virtual time.
/// Fails if an invariant is violated or the cluster does not settle.
pub fn measure(scale: ScaleOptions, progress: &mut dyn FnMut(&str, Duration)) -> Result<Measurement, String> {
    let options = Options {
        nodes: Some(scale.nodes),
        zones: Some(scale.zones),
        replicas: Some(Replicas::default()),
        clients: Some(0),
        // This only tells the checkers that the ring changes. No random faults are injected.
        faults: Some([FaultKind::Ring].into()),
        ..Options::new(scale.seed)
    };
    let mut driver =
        Driver { world: World::new(&options), progress, phase: "", coordinators: Vec::new(), keys: 0 };
    let nodes = usize::from(scale.nodes);
    let before_join = nodes - nodes.div_ceil(10);
    driver.grow(before_join)?;
    let join = driver.join(before_join..nodes)?;
    driver.begin("idle");
    driver.run_for(IDLE)?;
    let idle = driver.take_meter().traffic(driver.world.cluster.now());
    let measurement = Measurement {
        nodes: scale.nodes,
        join,
        idle,
        crash_known_ms: driver.crash(0)?.max(driver.crash(nodes / 2)?).max(driver.crash(nodes - 1)?),
        zone_restart: driver.restart_zone(usize::from(scale.zones))?,
        convergence_ms: driver.partition()?,
        false_verdicts: driver.lose_messages(scale.lossy_for)?,
    };
    run::report(driver.world, &options)
        .violations
        .first()
        .map_or(Ok(measurement), |violation| Err(violation.to_string()))
}

struct Driver<'a> {
    world: World,
    progress: &'a mut dyn FnMut(&str, Duration),
    phase: &'static str,
    /// The hosts that receive requests once they are members. Empty while there is no load.
    coordinators: Vec<usize>,
    /// The number of keys written so far.
    keys: usize,
}

impl Driver<'_> {
    fn grow(&mut self, nodes: usize) -> Result<(), String> {
        self.begin("growing");
        let profile = &mut self.world.clients.workload.profile;
        (profile.attempt, profile.deadline) = (REQUEST_TIMEOUT, REQUEST_TIMEOUT);
        (profile.sloppy_per_mille, profile.atomic_per_mille) = (0, 0);
        // Clients only run the tasks that they are given.
        self.world.clients.workload.stop();
        for (index, host) in self.world.cluster.hosts.iter_mut().enumerate() {
            host.config.found = (index < INITIAL_MEMBERS).then_some(INITIAL_MEMBERS as u16);
        }
        let mut size = 0;
        while size < nodes {
            let next = (size * 10).max(INITIAL_MEMBERS).min(nodes);
            self.start(size..next)?;
            size = next;
        }
        // Write some keys, so that the join has records to move.
        self.coordinators = (0..nodes).collect();
        self.run_for(AFTERMATH)
    }

    fn join(&mut self, hosts: Range<usize>) -> Result<Disruption, String> {
        self.disrupt("nodes join", |driver| driver.start(hosts))
    }

    fn crash(&mut self, host: usize) -> Result<u64, String> {
        self.begin("a node crashes");
        let id = self.world.cluster.hosts[host].id;
        self.world.cluster.crash(host, FOREVER, "crashes");
        let knows = |node: &Node| id.and_then(|id| node.membership().health(id)) == Some(Health::Down);
        let known_ms = self.run_until(|hosts| hosts.nodes().all(knows))?;
        self.start([host])?;
        Ok(known_ms)
    }

    fn restart_zone(&mut self, zones: usize) -> Result<Disruption, String> {
        let zone = (0..self.world.cluster.hosts.len()).step_by(zones);
        self.disrupt("a zone restarts", |driver| {
            zone.clone().for_each(|host| driver.world.cluster.crash(host, FOREVER, "crashes"));
            driver.run_for(OUTAGE)?;
            driver.start(zone)
        })
    }

    fn partition(&mut self) -> Result<u64, String> {
        self.begin("partition");
        let hosts: Vec<usize> = (0..self.world.cluster.hosts.len()).collect();
        let (left, right) = hosts.split_at(hosts.len() / 2);
        let links = both_ways(left, right);
        self.world.cluster.network.cut(&links);
        self.run_for(OUTAGE)?;
        self.world.cluster.network.heal(&links);
        self.run_until(is_settled)
    }

    fn lose_messages(&mut self, span: Duration) -> Result<u64, String> {
        self.begin("2 % loss");
        self.world.cluster.network.set_loss(LOSS_PER_MILLE);
        self.run_for(span)?;
        Ok(self.take_meter().down_verdicts)
    }

    /// Runs `event` under load. It returns the time that the cluster took to settle.
    fn disrupt(
        &mut self,
        phase: &'static str,
        event: impl FnOnce(&mut Self) -> Result<u64, String>,
    ) -> Result<Disruption, String> {
        self.begin(phase);
        let earlier = self.world.clients.workload.history().operations.len();
        self.coordinators = (0..self.world.cluster.hosts.len()).collect();
        let settled_ms = event(self)?;
        self.run_for(AFTERMATH)?;
        self.coordinators.clear();
        self.run_for(REQUEST_TIMEOUT)?;
        let traffic = self.take_meter().traffic(self.world.cluster.now());
        let operations = &self.world.clients.workload.history().operations[earlier..];
        let failed = operations
            .iter()
            .filter(|operation| !matches!(operation.ending, Ending::Committed(_) | Ending::Answered(_)));
        Ok(Disruption { settled_ms, requests: operations.len(), failed_requests: failed.count(), traffic })
    }

    /// Starts these hosts within one step, and returns the milliseconds until the cluster has settled.
    fn start(&mut self, hosts: impl IntoIterator<Item = usize>) -> Result<u64, String> {
        for host in hosts {
            let delay = self.world.cluster.random_micros((0, STEP.as_micros() as u64 - 1));
            self.world.cluster.queue.push_after(delay, Event::Start { host });
        }
        self.run_until(is_settled)
    }

    fn begin(&mut self, phase: &'static str) {
        self.phase = phase;
        self.world.meter = Some(self.new_meter());
    }

    fn new_meter(&self) -> Meter {
        Meter::new(self.world.cluster.now(), self.world.cluster.hosts.len())
    }

    fn take_meter(&mut self) -> Meter {
        self.world.meter.take().unwrap_or_else(|| self.new_meter())
    }

    fn run_for(&mut self, span: Duration) -> Result<(), String> {
        (0..span.as_millis() / STEP.as_millis()).try_for_each(|_| self.step())
    }

    /// Returns the milliseconds until `is_done` holds.
    fn run_until(&mut self, is_done: impl Fn(&Hosts) -> bool) -> Result<u64, String> {
        for steps in 1..=WAIT_MAX.as_millis() / STEP.as_millis() {
            self.step()?;
            if is_done(&self.world.cluster.hosts) {
                return Ok((steps * STEP.as_millis()) as u64);
            }
        }
        Err(format!("{}: the cluster did not settle within {WAIT_MAX:?}", self.phase))
    }

    fn step(&mut self) -> Result<(), String> {
        self.send_requests();
        self.world.run_for(STEP);
        (self.progress)(self.phase, Duration::from_micros(self.world.cluster.now().0));
        self.world
            .cluster
            .checkers
            .violations
            .first()
            .map_or(Ok(()), |violation| Err(format!("{}: {violation}", self.phase)))
    }

    /// Writes new keys and reads earlier ones, each through a random running member.
    fn send_requests(&mut self) {
        let World { cluster, clients, .. } = &mut self.world;
        let is_up = |host: &usize| cluster.hosts[*host].node().is_some_and(is_member);
        let coordinators: Vec<usize> = self.coordinators.iter().copied().filter(is_up).collect();
        for request in 0..2 * WRITES_PER_STEP {
            let Some(&host) = cluster.rng.pick(&coordinators) else { return };
            let (task, key) = if request < WRITES_PER_STEP {
                self.keys += 1;
                (Task::PutBlind(Level::Majority), self.keys - 1)
            } else {
                (Task::Read(Level::Majority), cluster.rng.index(self.keys))
            };
            let client = clients.workload.add_directed_client();
            clients.workload.run_task(
                client,
                &Bytes::from(format!("k{key}")),
                task,
                &[host],
                &cluster.hosts,
                cluster.now(),
            );
        }
        self.world.flush_clients();
    }
}

fn is_member(node: &Node) -> bool {
    node.is_serving() && node.membership().own().phase.stage == Stage::Active
}

/// Whether all running nodes serve their slots in one stable ring, have equal member tables, and can reach
/// each other.
fn is_settled(hosts: &Hosts) -> bool {
    let Some(first) = hosts.nodes().next() else { return false };
    let is_ready = |node: &Node| {
        is_member(node)
            && node.slots().unconfirmed().is_empty()
            && node.ring_view().is_some_and(|view| !view.is_changing())
            && node.ring_view() == first.ring_view()
    };
    let sees_all = |node: &Node| {
        let view = node.membership();
        view.table()
            .entries()
            .all(|entry| view.is_reachable(entry.id) && view.health(entry.id) == Some(Health::Alive))
            && view.table().entries().eq(first.membership().table().entries())
    };
    hosts.nodes().all(is_ready) && hosts.nodes().all(sees_all)
}
