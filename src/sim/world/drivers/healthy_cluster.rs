//! A cluster without random faults or clients, for tests that bring their own.

use std::sync::Arc;
use std::time::Duration;

use starling_client::platform::Platform;
use starling_client::{Client, Deadlines};
use starling_core::id::SessionId;
use starling_core::ring::replicas::Replicas;
use starling_core::time::Moment;
use starling_core::wire::client::Fault;
use starling_protocol::node::Node;

use crate::options::Options;
use crate::platform::TaskId;
use crate::workload::Plan;
use crate::world::cluster::{Event, FOREVER};
use crate::world::event_loop::World;

/// A way in which a node stops working, or slows down.
#[derive(Clone, Copy, Debug)]
pub enum Failure {
    Killed,
    Paused,
    /// The other nodes cannot reach it, but clients can.
    CutOff,
    DiskHangs,
    /// Messages to and from the node take this many times as long.
    SlowLink(u32),
    SlowDisk(u32),
    SlowCpu(u32),
}

/// A serving cluster with three replicas per key. Its hosts are numbered from 0.
pub struct HealthyCluster {
    world: World,
    /// The main task of each client.
    clients: Vec<TaskId>,
}

impl HealthyCluster {
    #[must_use]
    pub fn new(seed: u64, nodes: u16) -> HealthyCluster {
        let mut world = World::new(&Options {
            nodes: Some(nodes),
            replicas: Some(Replicas::THREE),
            clients: Some(0),
            faults: Some(Default::default()),
            ..Options::new(seed)
        });
        (0..nodes.into()).for_each(|host| world.cluster.queue.push(Moment::default(), Event::Start { host }));
        world.run_for(Duration::from_secs(10));
        assert!(world.cluster.hosts.all_serve());
        HealthyCluster { world, clients: Vec::new() }
    }

    #[must_use]
    pub fn now(&self) -> Moment {
        self.world.cluster.now()
    }

    /// The nodes that are running.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.world.cluster.hosts.nodes()
    }

    /// The host of a key's first replica.
    #[must_use]
    pub fn first_replica(&self, key: &[u8]) -> usize {
        let hosts = &self.world.cluster.hosts;
        hosts.indexes_of(hosts.first_view().expect("the cluster serves").ring().replicas_of_key(key))[0]
    }

    /// Puts each node at its own site, this far from all others. Clients stay close to every node.
    pub fn set_round_trip(&mut self, round_trip_ms: u32) {
        let cluster = &mut self.world.cluster;
        let fault = Fault { delay_ms: round_trip_ms / 2, ..Fault::default() };
        let hosts = 0..cluster.hosts.len();
        for link in hosts.clone().flat_map(|from| hosts.clone().map(move |to| (from, to))) {
            cluster.network.set_fault(link, fault);
        }
    }

    /// Limits every link to this rate.
    pub fn set_bandwidth(&mut self, bytes_per_second: u64) {
        self.world.cluster.network.bytes_per_second = bytes_per_second;
    }

    /// Limits the link of each client to this rate, and makes the nodes keep to their reply budgets.
    pub fn set_client_bandwidth(&mut self, bytes_per_second: u64) {
        self.world.client_links.get_or_insert_default().bytes_per_second = bytes_per_second;
    }

    /// Ends a client, counted from 0, without telling the nodes.
    pub fn kill_client(&mut self, number: usize) {
        self.world.clients.workload.executor.cancel(self.clients[number], self.world.cluster.now());
        self.world.client_links.iter_mut().for_each(|links| _ = links.dead.insert(SessionId(number as u64)));
    }

    /// Ends a host's failure.
    pub fn recover(&mut self, host: usize) {
        let cluster = &mut self.world.cluster;
        (cluster.hosts[host].has_hung_disk, cluster.hosts[host].slowdown) = Default::default();
        cluster.heal(&Vec::from_iter(0..cluster.hosts.len()));
    }

    pub fn fail(&mut self, host: usize, failure: Failure) {
        let cluster = &mut self.world.cluster;
        match failure {
            Failure::Killed => cluster.crash(host, FOREVER, "is killed"),
            Failure::Paused => cluster.pause(host, FOREVER),
            Failure::CutOff => {
                let links = (0..cluster.hosts.len()).flat_map(|other| [(host, other), (other, host)]);
                cluster.network.cut(&links.collect::<Vec<_>>());
            }
            Failure::DiskHangs => cluster.hosts[host].has_hung_disk = true,
            Failure::SlowLink(factor) => cluster.hosts[host].slowdown.link = factor - 1,
            Failure::SlowDisk(factor) => cluster.hosts[host].slowness = u64::from(factor - 1) * 1_000,
            Failure::SlowCpu(factor) => cluster.hosts[host].slowdown.cpu = factor - 1,
        }
    }

    /// Runs `task` with a client that has the library's own routing and default settings.
    pub fn start_client<F: Future<Output = ()>>(
        &mut self,
        task: impl FnOnce(Client, Arc<dyn Platform>) -> F + 'static,
    ) {
        let Deadlines { patience, request, .. } = Deadlines::default();
        let plan =
            Plan::new(self.clients.len(), (0..self.world.cluster.hosts.len()).collect(), patience, request);
        let workload = &mut self.world.clients.workload;
        let mut connector = workload.connector(plan);
        self.clients.push(workload.executor.spawn(async move {
            let connected = connector.connect().await.expect("the cluster serves");
            task(connected.client.clone(), connected.platform.clone()).await;
        }));
        self.world.flush_clients();
    }

    /// Advances virtual time. Panics if an invariant is violated.
    pub fn run_for(&mut self, span: Duration) {
        self.world.run_for(span);
        assert_eq!(self.world.cluster.checkers.violations, []);
    }
}
