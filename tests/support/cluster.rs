//! A cluster of node processes for testing membership changes, and clients that write to it.
#![allow(dead_code, reason = "not every test file uses all of it")]

use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_std::task::{JoinHandle, block_on, spawn};
use starling::client::{Client, ConnectOptions, Level};
use starling::transport::{Authority, Credentials, Role};

use crate::program::{Node, Place, Ran, eventually, free_address};

const WRITERS: usize = 2;

/// A cluster on this machine.
pub(crate) struct Cluster {
    pub(crate) place: Place,
    /// Each node's listen address. Node 0 is named n1, node 1 is n2, and so on.
    pub(crate) addresses: Vec<String>,
    pub(crate) nodes: Vec<Node>,
}

impl Cluster {
    pub(crate) fn found() -> Cluster {
        Cluster::of(3)
    }

    pub(crate) fn of(initial_members: usize) -> Cluster {
        let place = Place::new();
        let addresses: Vec<String> = (0..initial_members).map(|_| free_address().to_string()).collect();
        let mut cluster = Cluster { place, addresses, nodes: Vec::new() };
        for index in 0..initial_members {
            let node = cluster.start(index, &["--found", &initial_members.to_string()]);
            cluster.nodes.push(node);
        }
        eventually("the initial members serve", || cluster.all(initial_members, "serving", &true.into()));
        cluster
    }

    /// A single node that starts on the sample of this data format.
    pub(crate) fn of_sample(format: u32) -> Cluster {
        let mut cluster =
            Cluster { place: Place::new(), addresses: vec![free_address().to_string()], nodes: Vec::new() };
        let archive = format!("{}/tests/golden/node-format-{format}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let data = cluster.place.path("n1");
        std::fs::create_dir(&data).unwrap();
        assert!(
            std::process::Command::new("tar")
                .args(["-xzf", &archive, "-C"])
                .arg(data)
                .status()
                .unwrap()
                .success()
        );
        cluster.nodes.push(cluster.start(0, &[]));
        eventually("the node serves", || cluster.all(1, "serving", &true.into()));
        cluster
    }

    /// Runs `starling members`.
    pub(crate) fn members(&self, arguments: &[&str]) -> Ran {
        self.place.run(&[&["members"], arguments, &["--connect", &self.addresses[0]]].concat())
    }

    /// Starts `starling members` without waiting for it to finish.
    pub(crate) fn start_members(&self, arguments: &[&str]) -> Child {
        let all = [&["members"], arguments, &["--connect", &self.addresses[0]]].concat();
        self.place.command(&all).stdin(Stdio::null()).spawn().unwrap()
    }

    /// The names of the ring's members.
    pub(crate) fn ring_members(&self) -> Vec<String> {
        let ring = self.place.run(&["ring", "--json", "--connect", &self.addresses[0]]);
        ring.json_lines().iter().map(|line| line["node"].as_str().unwrap().to_owned()).collect()
    }

    /// Waits for a node to exit because it must no longer run (exit code 3), and returns its log.
    pub(crate) fn await_superseded(&mut self, index: usize) -> String {
        let node = &mut self.nodes[index];
        eventually("the node exits", || node.child.try_wait().unwrap().is_some());
        assert_eq!(node.child.wait().unwrap().code(), Some(3), "{}", node.log());
        node.log()
    }

    /// Starts or restarts the node with this index, using that index's data directory.
    pub(crate) fn start(&self, index: usize, more: &[&str]) -> Node {
        let name = format!("n{}", index + 1);
        let (data, listen) = (self.place.text(&name), &self.addresses[index]);
        let arguments = ["--data", &data, "--name", &name, "--listen", listen, "--seed", &self.addresses[0]];
        self.place.node(&[&arguments[..], more].concat())
    }

    /// Starts a node that is new to the cluster.
    pub(crate) fn add(&mut self) {
        self.addresses.push(free_address().to_string());
        let node = self.start(self.addresses.len() - 1, &[]);
        self.nodes.push(node);
    }

    /// Kills and restarts a node.
    pub(crate) fn restart(&mut self, index: usize) {
        self.nodes[index].child.kill().unwrap();
        self.nodes[index].child.wait().unwrap();
        self.nodes[index] = self.start(index, &[]);
    }

    /// Every node's status, fetched through the first node.
    pub(crate) fn statuses(&self) -> Vec<serde_json::Value> {
        let status = self.place.run(&["status", "--json", "--connect", &self.addresses[0]]);
        let mut lines = status.json_lines();
        lines.retain(|line| !line["node"].is_null());
        lines
    }

    /// Whether there are exactly `nodes` nodes and each reports `value` for `field`, as a status field or a
    /// counter.
    pub(crate) fn all(&self, nodes: usize, field: &str, value: &serde_json::Value) -> bool {
        let statuses = self.statuses();
        let has = |status: &serde_json::Value| status[field] == *value || status["counts"][field] == *value;
        statuses.len() == nodes && statuses.iter().all(has)
    }

    /// Waits until all nodes own slots and no ring change is in progress.
    pub(crate) fn await_replicas(&self) {
        let nodes = self.addresses.len();
        eventually("all nodes own slots", || {
            let replicates = |status: &serde_json::Value| status["slots_owned"].as_u64() > Some(0);
            self.all(nodes, "ring_changing", &0.into()) && self.statuses().iter().all(replicates)
        });
    }

    pub(crate) fn client(&self) -> Client {
        let authority = Authority::load_or_create(&self.place.path("config/authority")).unwrap();
        let credentials: Credentials =
            authority.issue_client("test", Role::Admin).unwrap().credentials().unwrap();
        let seeds: Vec<std::net::SocketAddr> =
            self.addresses.iter().map(|address| address.parse().unwrap()).collect();
        block_on(Client::connect(ConnectOptions::new(seeds, credentials))).unwrap()
    }
}

/// Clients that write new keys until they are told to stop.
pub(crate) struct Writers {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<(Vec<String>, Vec<String>)>>,
}

impl Writers {
    pub(crate) fn start(client: &Client) -> Writers {
        let stop = Arc::new(AtomicBool::new(false));
        let write = |worker: usize| {
            let (client, stop) = (client.clone(), Arc::clone(&stop));
            spawn(async move {
                let (mut acknowledged, mut failed) = (Vec::new(), Vec::new());
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let key = format!("w{worker}-{number}");
                    match client.put_blind(&key, key.clone()).await {
                        Ok(_) => acknowledged.push(key),
                        Err(error) => failed.push(format!("{key}: {error}")),
                    }
                }
                (acknowledged, failed)
            })
        };
        let tasks = (0..WRITERS).map(write).collect();
        Writers { stop, tasks }
    }

    /// Stops the writers. Returns the keys of the acknowledged writes, and the errors of the rest.
    pub(crate) fn stop(self) -> (Vec<String>, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let (keys, errors): (Vec<_>, Vec<_>) = self.tasks.into_iter().map(block_on).unzip();
        (keys.concat(), errors.concat())
    }
}

/// Writes `count` keys and returns them.
pub(crate) fn write_keys(client: &Client, count: usize, w: Level) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|number| format!("key-{number}")).collect();
    for key in &keys {
        block_on(client.put_blind(key, key.clone()).w(w).into_future()).unwrap();
    }
    keys
}

#[track_caller]
pub(crate) fn all_are_there(client: &Client, keys: &[String]) {
    assert!(!keys.is_empty());
    let missing = |key: &&String| {
        let got = block_on(client.get(key.as_str()).r(Level::Majority).into_future()).unwrap();
        got.values() != [key.as_bytes()]
    };
    let missing: Vec<&String> = keys.iter().filter(missing).collect();
    assert!(missing.is_empty(), "{} of {} are missing: {missing:?}", missing.len(), keys.len());
}
