//! Measures real nodes and clients in three sites, with delays injected below QUIC: request latency, the speed
//! of repair and joins, and false suspicions.
//!
//! `cargo test --release --test long_sites -- --nocapture --test-threads 1` prints the figures.
//! `STARLING_KEYS` sets the number of keys to copy (default 50,000), and `STARLING_SECONDS` how long to look
//! for suspicions (default 120).

#![cfg(feature = "cli")]
#![allow(clippy::disallowed_methods, reason = "it measures, and waits with real deadlines")]
#![allow(clippy::unwrap_used, reason = "a test that panics has failed, which is what it is for")]

#[path = "../support/cluster.rs"]
mod cluster;
#[path = "../support/program.rs"]
mod program;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use async_std::task::block_on;
use cluster::Cluster;
use program::{Place, environment_number, eventually, free_address};
use starling::client::{Client, Condition, ConnectOptions, Decided, Level, Name};
use starling::protocol::wire::client::{AdminRequest, Fault};
use starling::transport::{Authority, Role};

/// The round trips between the sites, in milliseconds. Node `n`, counting from 0, is at site `n % 3`.
type RoundTrips = [[u32; 3]; 3];

const APART: RoundTrips = [[0, 5, 40], [5, 0, 100], [40, 100, 0]];
const SITES: [&str; 3] = ["a", "b", "c"];

/// Requests per median.
const SAMPLES: usize = 101;

const VALUE: [u8; 1_024] = [7; 1_024];

fn all_apart(millis: u32) -> RoundTrips {
    [[0, millis, millis], [millis, 0, millis], [millis, millis, 0]]
}

fn name(node: usize) -> Name {
    Name::new(format!("n{}", node + 1)).unwrap()
}

struct Sites {
    cluster: Cluster,
    /// A client without delays.
    admin: Client,
}

impl Sites {
    fn start(nodes: usize) -> Sites {
        let addresses = (0..nodes).map(|_| free_address().to_string()).collect();
        let mut cluster = Cluster { place: Place::new(), addresses, nodes: Vec::new() };
        let start = |node| {
            cluster.start(node, &["--faults", "--zone", SITES[node % 3], "--found", &nodes.to_string()])
        };
        cluster.nodes = (0..nodes).map(start).collect();
        eventually("the nodes serve", || cluster.all(nodes, "serving", &true.into()));
        // Until a coordinator's pings reach a replica, it stores hints instead, and `r=one` can miss those writes.
        let admin = cluster.client();
        let reaches_all = |node| {
            let members = block_on(admin.topology_of(&name(node))).map(|topology| topology.members);
            members.is_ok_and(|members| members.iter().filter(|member| member.reachable).count() == nodes)
        };
        eventually("the nodes reach each other", || (0..nodes).all(reaches_all));
        Sites { admin, cluster }
    }

    fn address(&self, node: usize) -> SocketAddr {
        self.cluster.addresses[node].parse().unwrap()
    }

    fn set_fault(&self, node: usize, peer: SocketAddr, outbound: Fault) {
        let request = AdminRequest::SetFault { peer, outbound, inbound: Fault::default() };
        block_on(self.admin.admin(&name(node), request)).unwrap();
    }

    /// Delays the datagrams between sites, and drops some in each direction.
    fn separate(&self, round_trips: RoundTrips, loss_per_mille: u16) {
        let nodes = self.cluster.nodes.len();
        for from in 0..nodes {
            for to in (0..nodes).filter(|to| to % 3 != from % 3) {
                let delay_ms = (round_trips[from % 3][to % 3] + u32::from(from < to)) / 2;
                self.set_fault(
                    from,
                    self.address(to),
                    Fault { delay_ms, loss_per_mille, ..Fault::default() },
                );
            }
        }
    }

    /// Places a client, or a node that has not started yet, at a site. The nodes of the other sites delay
    /// their datagrams to it by a whole round trip.
    fn place(&self, peer: SocketAddr, site: usize, round_trips: RoundTrips) {
        for node in (0..self.cluster.nodes.len()).filter(|node| node % 3 != site) {
            self.set_fault(node, peer, Fault { delay_ms: round_trips[site][node % 3], ..Fault::default() });
        }
    }

    fn options(&self, seed: usize) -> ConnectOptions {
        let authority = Authority::load_or_create(&self.cluster.place.path("config/authority")).unwrap();
        let credentials = authority.issue_client("test", Role::Admin).unwrap().credentials().unwrap();
        ConnectOptions::new([self.address(seed)], credentials)
    }

    /// Has every node coordinate reads, because it needs four samples to believe that a peer has moved away.
    fn measure_distances(&self) {
        for node in 0..self.cluster.nodes.len() {
            let client = block_on(Client::connect(self.options(node).via(name(node)))).unwrap();
            let id = client.members().iter().find(|member| member.entry.name == name(node)).unwrap().entry.id;
            let keys = (0..).map(|number| format!("missing/{number}"));
            for key in keys.filter(|key| client.owners(key).contains(&id)).take(SAMPLES) {
                block_on(client.get(key).into_future()).unwrap();
            }
        }
    }

    fn client_at(&self, site: usize, round_trips: RoundTrips) -> Client {
        let client = block_on(Client::connect(self.options(site))).unwrap();
        self.place(SocketAddr::new(self.address(site).ip(), client.local_port()), site, round_trips);
        client
    }

    fn count(&self, node: usize, counter: &str) -> Option<u64> {
        let status = block_on(self.admin.status(&name(node))).ok()?;
        Some(status.counts.iter().find(|(known, _)| known == counter).unwrap().1)
    }

    fn suspicions(&self) -> usize {
        self.cluster.nodes.iter().map(|node| node.log().matches("Suspect").count()).sum()
    }
}

/// Runs a request, and returns its result and its milliseconds.
fn timed<T>(request: impl IntoFuture<Output = T>) -> (T, f64) {
    let began = Instant::now();
    let result = block_on(request.into_future());
    (result, began.elapsed().as_secs_f64() * 1e3)
}

/// Takes one sample per key, one at a time, and prints the median and the 90th percentile.
fn print_latency(keys: &[String], sample: impl FnMut(&String) -> f64) {
    let mut took: Vec<f64> = keys.iter().map(sample).collect();
    took.sort_by(f64::total_cmp);
    print!(" {:.1} ({:.1}) |", took[took.len() / 2], took[took.len() * 9 / 10]);
}

/// Prints the latencies that one client sees. `prefix` keeps its keys apart from those of other clients.
fn print_latencies(client: &Client, prefix: &str) {
    let keys: Vec<String> = (0..SAMPLES).map(|number| format!("{prefix}/plain/{number}")).collect();
    print_latency(&keys, |key| timed(async { client.put_blind(key, &VALUE[..]).await.unwrap() }).1);
    for r in [Level::Majority, Level::One] {
        print_latency(&keys, |key| {
            let (reading, took) = timed(client.get(key).r(r));
            assert_eq!(reading.unwrap().values(), [&VALUE[..]]);
            took
        });
    }
    let members = client.members();
    for site in SITES {
        let is_at_site = |key: &String| {
            let first = client.owners(key)[0];
            members.iter().any(|member| member.entry.id == first && member.entry.zone.to_string() == site)
        };
        let keys = (0..).map(|number| format!("{prefix}/register/{number}"));
        let keys: Vec<String> = keys.filter(is_at_site).take(SAMPLES).collect();
        // One at a time, because a batch can make a first replica look slow.
        for key in &keys {
            block_on(client.put_if(key, Condition::Absent, "old").into_future()).unwrap();
        }
        // One stall of the machine makes the first replica look slow for up to 10 s. Only its own writes are samples.
        let mut stalls = 0;
        print_latency(&keys, |key| {
            let swap = |old: &[u8]| {
                let (decided, took) =
                    timed(client.put_if(key, Condition::Value(old.to_vec().into()), &VALUE[..]));
                let Decided::Done(receipt) = decided.unwrap() else { panic!("the condition failed") };
                (receipt.coordinator == client.owners(key)[0]).then_some(took)
            };
            let mut took = swap(b"old");
            if took.is_none() {
                stalls += 1;
                eventually("the client returns to the first replica", || {
                    took = swap(&VALUE);
                    took.is_some()
                });
            }
            took.unwrap()
        });
        assert!(stalls <= 3, "the client left site {site} {stalls} times");
    }
    println!();
}

#[test]
fn latency() {
    println!("\nmedian (90th percentile) in ms; CAS by the site of the key's coordinator");
    println!("| nodes | client | put | get | get r=one | CAS at a | CAS at b | CAS at c |");
    for nodes in [3, 9] {
        let sites = Sites::start(nodes);
        print!("| {nodes} | no delays |");
        print_latencies(&sites.client_at(0, all_apart(0)), "together");
        sites.separate(APART, 0);
        sites.measure_distances();
        for (site, label) in SITES.iter().enumerate() {
            print!("| {nodes} | at {label} |");
            print_latencies(&sites.client_at(site, APART), label);
        }
    }
}

/// Waits for a transfer, and returns how many seconds it took.
fn time_until(mut is_done: impl FnMut() -> bool) -> f64 {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < Duration::from_secs(3_600), "the transfer did not finish");
        std::thread::sleep(Duration::from_millis(200));
    }
    began.elapsed().as_secs_f64()
}

#[test]
fn repair_and_join() {
    let keys = environment_number("STARLING_KEYS", 50_000);
    println!("\n| round trip | anti-entropy of {keys} records | join |");
    for millis in [0, 100] {
        let mut sites = Sites::start(3);
        sites.cluster.nodes.pop();
        for first in (0..keys).step_by(256) {
            let put = |number| {
                sites.admin.put_blind(format!("key-{number}"), &VALUE[..]).deadline(Duration::from_secs(60))
            };
            assert!(
                block_on(sites.admin.batch((first..keys.min(first + 256)).map(put)))
                    .iter()
                    .all(Result::is_ok)
            );
        }
        sites.place(sites.address(2), 2, all_apart(millis));
        sites.cluster.nodes.push(sites.cluster.start(2, &["--faults", "--zone", SITES[2]]));
        let repair = time_until(|| sites.count(2, "exchange_keys_received") >= Some(keys));

        // The new node is in a fourth site, so all its records come from far away.
        sites.separate(all_apart(millis), 0);
        sites.cluster.addresses.push(free_address().to_string());
        (0..3).for_each(|node| {
            sites.set_fault(node, sites.address(3), Fault { delay_ms: millis, ..Fault::default() })
        });
        sites.cluster.nodes.push(sites.cluster.start(3, &["--zone", "d"]));
        let copied = || sites.count(3, "exchange_keys_received");
        let join = time_until(|| copied() > Some(0) && sites.count(3, "ring_changing") == Some(0));
        println!("| {millis} ms | {repair:.1} s | {join:.1} s for {} records |", copied().unwrap());
    }
}

#[test]
fn nobody_is_suspected_on_long_lossy_links() {
    let span = Duration::from_secs(environment_number("STARLING_SECONDS", 120));
    println!();
    for millis in [300, 600] {
        let mut sites = Sites::start(9);
        sites.separate(all_apart(millis), 10);
        let (client, began, mut puts) = (sites.client_at(0, all_apart(millis)), Instant::now(), 0);
        while began.elapsed() < span {
            let batch = (puts..puts + 16).map(|number| client.put_blind(format!("key-{number}"), &VALUE[..]));
            for result in block_on(client.batch(batch)) {
                result.unwrap();
                puts += 1;
            }
        }
        let suspicions = sites.suspicions();
        println!("round trips of {millis} ms, 1 % loss, {span:?}: {puts} puts, {suspicions} suspicions");
        assert_eq!(suspicions, 0);
        sites.cluster.nodes.pop();
        eventually("a node that was killed is suspected", || sites.suspicions() > 0);
    }
}
