//! Steady load through the library's own routing, with its default settings, while something goes wrong.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use starling_client::platform::Platform;
use starling_client::{Client, Condition, Deadlines, WriteError};
use starling_core::planted::{self, Planted};
use starling_core::ring::replicas::Replicas;
use starling_core::wire::client::Fault;

use super::*;
use crate::workload::{Plan, SimClient};

/// A request that has ended.
#[derive(Clone, Debug)]
struct Sample {
    kind: Kind,
    started: Moment,
    took: Duration,
    error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Put,
    Get,
    CompareAndSet,
    /// The atomic update behind a Redis SET.
    AtomicSet,
    /// The atomic update behind a Redis INCR. All of these use one key.
    HotIncrement,
    CounterIncrement,
}

const KINDS: [Kind; 6] =
    [Kind::Put, Kind::Get, Kind::CompareAndSet, Kind::AtomicSet, Kind::HotIncrement, Kind::CounterIncrement];

/// A healthy cluster, and the requests that have ended so far.
struct Load {
    world: World,
    samples: Rc<RefCell<Vec<Sample>>>,
}

impl Load {
    fn new(seed: u64, nodes: u16) -> Load {
        let (replicas, faults) = (Some(Replicas::THREE), Some(Default::default()));
        let mut world = World::new(&Options {
            nodes: Some(nodes),
            replicas,
            clients: Some(0),
            faults,
            ..Options::new(seed)
        });
        (0..nodes.into()).for_each(|host| world.cluster.queue.push(Moment::default(), Event::Start { host }));
        world.run_for(Duration::from_secs(10));
        assert!(world.cluster.hosts.all_serve());
        Load { world, samples: Rc::default() }
    }

    /// Puts each node at its own site, this far from all others. Clients stay close to every node.
    fn across_sites(mut self, round_trip_ms: u32) -> Load {
        let (cluster, fault) =
            (&mut self.world.cluster, Fault { delay_ms: round_trip_ms / 2, ..Fault::default() });
        let hosts = 0..cluster.hosts.len();
        for link in hosts.clone().flat_map(|from| hosts.clone().map(move |to| (from, to))) {
            cluster.network.set_fault(link, fault);
        }
        self.run_for(5);
        self
    }

    fn start_client<F: Future<Output = ()>>(&mut self, task: impl FnOnce(SimClient) -> F + 'static) {
        let Deadlines { patience, request, .. } = Deadlines::default();
        let plan = Plan::new(0, (0..self.world.cluster.hosts.len()).collect(), patience, request);
        let mut connector = self.world.clients.workload.connector(plan);
        self.world
            .clients
            .workload
            .executor
            .spawn(async move { task(connector.connect().await.unwrap()).await });
        self.world.flush_clients();
    }

    /// Starts a client that sends a request at fixed intervals, whether or not the earlier ones have ended.
    fn start_requests(&mut self, interval: Duration) {
        let samples = Rc::clone(&self.samples);
        self.start_client(move |sim| async move {
            let (sender, receiver) = std::sync::mpsc::channel();
            for (number, kind) in (0..).zip(KINDS.into_iter().cycle()) {
                let (client, platform, sender) = (sim.client.clone(), sim.platform.clone(), sender.clone());
                sim.platform.spawn(Box::pin(async move {
                    let (started, error) = (platform.now(), request(&client, kind, number).await.err());
                    let _ = sender.send(Sample { kind, started, took: platform.now().since(started), error });
                }));
                sim.platform.sleep(interval).await;
                samples.borrow_mut().extend(receiver.try_iter());
            }
        });
    }

    fn run_for(&mut self, seconds: u64) {
        self.world.run_for(Duration::from_secs(seconds));
        assert_eq!(self.world.cluster.checkers.violations, []);
    }
}

async fn request(client: &Client, kind: Kind, number: u64) -> Result<(), String> {
    let key = format!("{kind:?} {}", number % 997);
    let written: Result<(), WriteError> = match kind {
        Kind::Get => {
            return client
                .get(format!("Put {}", number % 997))
                .await
                .map(drop)
                .map_err(|error| error.to_string());
        }
        Kind::Put => client.put_blind(key, "v").await.map(drop),
        Kind::CompareAndSet => client.put_if(key, Condition::Absent, "v").await.map(drop),
        Kind::AtomicSet => client.atomic(key).set("v", Some(Duration::from_secs(60))).await,
        Kind::HotIncrement => client.atomic("hot").increment(1, None).await.map(drop),
        Kind::CounterIncrement => client.increment(key, 1).await.map(drop),
    };
    written.map_err(|error| error.to_string())
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    Killed,
    Paused,
    /// The other nodes cannot reach it, but the client can.
    CutOff,
    DiskHangs,
}

const FAILURES: [Failure; 4] = [Failure::Killed, Failure::Paused, Failure::CutOff, Failure::DiskHangs];

/// Makes a node fail at 1,000 requests a second. Returns the slowest request, or one that failed.
///
/// A counter increment cannot move to another node, so those that the node received around the time of its
/// failure are left out.
fn worst_request(mut load: Load, host: usize, failure: Failure) -> Sample {
    load.start_requests(Duration::from_millis(1));
    load.run_for(1);
    let (cluster, for_ever) = (&mut load.world.cluster, scenario::FOREVER);
    match failure {
        Failure::Killed => cluster.crash(host, for_ever, "is killed"),
        Failure::Paused => cluster.pause(host, for_ever),
        Failure::CutOff => {
            let links = (0..cluster.hosts.len()).flat_map(|other| [(host, other), (other, host)]);
            cluster.network.cut(&links.collect::<Vec<_>>());
        }
        Failure::DiskHangs => cluster.hosts[host].has_hung_disk = true,
    }
    let sent_until = cluster.now() + Duration::from_millis(100);
    load.run_for(6);
    let samples = load.samples.borrow();
    assert!(samples.len() > 6_000);
    let counts = |sample: &&Sample| sample.kind != Kind::CounterIncrement || sample.started > sent_until;
    samples.iter().filter(counts).max_by_key(|sample| (sample.error.is_some(), sample.took)).unwrap().clone()
}

/// By default, only the first replica of the hot key fails, which is the worst case.
fn assert_unnoticed(load: impl Fn() -> Load, limit: Duration) {
    let hosts = load().world.cluster.hosts;
    let first = hosts.indexes_of(hosts.first_view().unwrap().ring().replicas_of_key(b"hot"))[0];
    let failing =
        (0..hosts.len()).filter(|host| *host == first || std::env::var_os("STARLING_EVERY_NODE").is_some());
    let cases = failing.flat_map(|host| FAILURES.map(|failure| (host, failure)));
    let worst =
        Vec::from_iter(cases.map(|(host, failure)| (host, failure, worst_request(load(), host, failure))));
    worst.iter().for_each(|case| println!("{} nodes: {case:?}", hosts.len()));
    assert!(worst.iter().all(|(.., worst)| worst.error.is_none() && worst.took < limit));
}

const UNNOTICED: Duration = Duration::from_millis(250);

#[test]
fn failure_of_one_of_three_nodes_goes_unnoticed() {
    assert_unnoticed(|| Load::new(1, 3), UNNOTICED);
}

#[test]
fn failure_of_one_of_five_nodes_goes_unnoticed() {
    assert_unnoticed(|| Load::new(1, 5), UNNOTICED);
}

#[test]
fn failure_of_a_site_costs_a_few_round_trips_more() {
    assert_unnoticed(|| Load::new(1, 3).across_sites(40), UNNOTICED + 6 * Duration::from_millis(40));
}

#[test]
fn without_stall_detection_a_killed_node_delays_requests_for_the_whole_patience() {
    let load = Load::new(1, 3);
    let _planted = planted::plant(Some(Planted::StallsUnnoticed));
    assert!(worst_request(load, 0, Failure::Killed).took >= Deadlines::default().patience);
}

/// A way to move values of 1 MiB.
#[derive(Clone, Copy, Debug)]
enum Transfer {
    Put,
    /// The atomic update behind a Redis DEL or FLUSHDB, which fetches the value first.
    Delete,
}

/// Saturates links of 8 Mbit/s with large values. Returns whether any node was suspected, and the slowest or
/// failed small request.
fn under_large_values(transfer: Transfer, bug: Option<Planted>) -> (bool, Sample) {
    let keys = |count| (0..count).map(|number| format!("large {number}"));
    let value = || Bytes::from(vec![7; 1 << 20]);
    let mut load = Load::new(1, 3);
    let _planted = planted::plant(bug);
    if let Transfer::Delete = transfer {
        load.start_client(move |sim| async move {
            for key in keys(24) {
                sim.client.atomic(key).set(value(), None).await.unwrap();
            }
        });
        load.run_for(2);
    }
    load.world.cluster.network.bytes_per_second = 1_000_000;
    load.start_requests(Duration::from_millis(20));
    load.start_client(move |SimClient { client, .. }| async move {
        let delete = async |key| client.atomic(key).update(|entry| entry.delete()).await;
        match transfer {
            Transfer::Put => {
                let value = value();
                drop(client.batch(keys(1_000).map(|key| client.put_blind(key, value.clone()))).await);
            }
            Transfer::Delete => drop(client.batch(keys(24).map(&delete)).await),
        }
    });
    let mut is_suspected = false;
    for _ in 0..15 {
        load.run_for(1);
        let mut members = load.world.cluster.hosts.nodes().flat_map(|node| node.membership().members());
        is_suspected |= members.any(|member| !member.reachable);
    }
    let samples = load.samples.borrow();
    (is_suspected, samples.iter().max_by_key(|sample| (sample.error.is_some(), sample.took)).unwrap().clone())
}

#[test]
fn large_values_delay_neither_pings_nor_small_requests() {
    for transfer in [Transfer::Put, Transfer::Delete] {
        let (is_suspected, worst) = under_large_values(transfer, None);
        assert!(!is_suspected && worst.error.is_none() && worst.took < UNNOTICED, "{transfer:?}: {worst:?}");
        let (is_suspected, worst) = under_large_values(transfer, Some(Planted::LargeFramesDelayPings));
        assert!(is_suspected && worst.error.is_some(), "{transfer:?}: {worst:?}");
    }
}
