//! A rolling upgrade from an earlier release under load, including a rollback. `.ci/full upgrade` builds the last
//! release and runs this. For another one, `STARLING_OLD` names its binary:
//!
//! `STARLING_OLD=PATH cargo test --release --test long_upgrade -- --nocapture`
#![cfg(feature = "cli")]
#![allow(clippy::disallowed_methods, reason = "tests wait with real deadlines")]
#![allow(clippy::unwrap_used, reason = "a test that panics has failed, which is what it is for")]

#[path = "../support/program.rs"]
mod program;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_std::task::{JoinHandle, block_on, spawn};
use program::{Node, Place, Ran, eventually, signal, unreserved_address};
use starling::client::{Authority, Client, ConnectOptions, Role};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// Concurrent writers.
const WRITERS: usize = 8;

/// How many keys each writer must add before the next node is restarted.
const KEYS_BETWEEN_RESTARTS: usize = 200;

struct Cluster {
    place: Place,
    addresses: Vec<String>,
    nodes: BTreeMap<&'static str, Node>,
}

impl Cluster {
    fn start(&mut self, name: &'static str, program: &Path, flags: &[&str]) {
        let index = NAMES.iter().position(|other| *other == name).unwrap();
        let data = self.place.text(name);
        let mut arguments = vec!["--data", &data, "--name", name, "--listen", &self.addresses[index]];
        arguments.extend(flags);
        for (seed, _) in self.addresses.iter().zip(NAMES).filter(|(_, other)| *other != name) {
            arguments.extend(["--seed", seed]);
        }
        self.nodes.insert(name, self.place.node_of(program, &arguments));
        if self.nodes.len() == NAMES.len() {
            eventually("the node serves", || {
                let status = self.place.run(&["status", "--json", "--connect", &self.addresses[index]]);
                status.json_lines().iter().any(|node| node["node"] == name && node["serving"] == true)
            });
        }
    }

    /// Stops a node gracefully and restarts it with `program`.
    fn restart(&mut self, name: &'static str, program: &Path) {
        let node = self.nodes.get_mut(name).unwrap();
        signal(u64::from(node.child.id()), "-TERM");
        assert!(node.child.wait().unwrap().success(), "{}", node.log());
        let is_new = program == Path::new(env!("CARGO_BIN_EXE_starling"));
        if !is_new {
            // The earlier release cannot read the migrated directory, so the node is rebuilt.
            std::fs::remove_dir_all(self.place.path(name)).unwrap();
        }
        self.start(name, program, if is_new { &["--found", "3"] } else { &["--recover"] });
    }

    fn set_replicas(&self, count: &str) -> Ran {
        self.place.run(&["members", "set", "--replicas", count, "--connect", &self.addresses[0]])
    }

    fn finish_upgrade(&self) -> Ran {
        self.place.run(&["members", "finish-upgrade", "--connect", &self.addresses[0]])
    }

    fn put_field(&self) -> Ran {
        self.place.run(&["map", "put", "cart", "eggs", "12", "--connect", &self.addresses[0]])
    }

    /// Checks that this binary works as a client.
    fn serves_client(&self, program: &Path) {
        let mut get = self.place.command_of(program, &["get", "0-0", "--connect", &self.addresses[0]]);
        let got = get.stdin(Stdio::null()).output().unwrap();
        assert!(String::from_utf8_lossy(&got.stdout).contains("0-0"), "{got:?}");
    }

    fn client(&self) -> Client {
        let authority = Authority::load_or_create(&self.place.path("config/authority")).unwrap();
        let credentials = authority.issue_client("upgrade", Role::Admin).unwrap().credentials().unwrap();
        let addresses: Vec<SocketAddr> =
            self.addresses.iter().map(|address| address.parse().unwrap()).collect();
        block_on(Client::connect(ConnectOptions::new(addresses, credentials))).unwrap()
    }
}

/// Whether this binary is release 0.`minor`.0 or later.
fn is_at_least(program: &Path, minor: u32) -> bool {
    let version = Command::new(program).arg("--version").output().unwrap().stdout;
    !(1..minor).any(|old| version.starts_with(format!("starling 0.{old}.").as_bytes()))
}

/// Adds keys until told to stop, and returns how many. Every write must commit.
fn write(client: Client, writer: usize, is_over: Arc<AtomicBool>) -> JoinHandle<usize> {
    spawn(async move {
        let mut written = 0;
        while !is_over.load(Ordering::Relaxed) {
            let key = format!("{writer}-{written}");
            client.put_blind(&key, key.clone()).await.unwrap_or_else(|error| panic!("{key}: {error}"));
            written += 1;
        }
        written
    })
}

#[test]
fn nodes_of_two_versions_serve_together() {
    let old = PathBuf::from(
        std::env::var("STARLING_OLD").expect("STARLING_OLD must be the path of an older binary"),
    );
    let new = Path::new(env!("CARGO_BIN_EXE_starling"));
    let addresses = NAMES.map(|_| unreserved_address().to_string()).to_vec();
    let mut cluster = Cluster { place: Place::new(), addresses, nodes: BTreeMap::new() };
    for name in NAMES {
        cluster.start(name, &old, &["--found", "3"]);
    }
    let client = cluster.client();
    let is_over = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> =
        (0..WRITERS).map(|writer| write(client.clone(), writer, Arc::clone(&is_over))).collect();
    let wait_for_writes = |round: usize| {
        let last = (round + 1) * KEYS_BETWEEN_RESTARTS;
        eventually("clients write", || {
            let key = format!("0-{last}");
            block_on(client.get(&key).into_future()).is_ok_and(|reading| !reading.values().is_empty())
        });
    };
    // Upgrade each node, then roll the last one back and forward again.
    let restarts = [("n1", new), ("n2", new), ("n3", new), ("n3", &*old), ("n3", new)];
    for (round, (name, program)) in restarts.into_iter().enumerate() {
        wait_for_writes(round);
        cluster.restart(name, program);
        let members = cluster.place.run(&["members", "--json", "--connect", &cluster.addresses[0]]).ok();
        println!("{name} restarted with {}:\n{}", program.display(), members.out);
        cluster.serves_client(&old);
        if round == 1 {
            let edit = cluster.put_field();
            assert_eq!(edit.code, Some(if is_at_least(&old, 4) { 0 } else { 1 }), "{edit:?}");
            if !is_at_least(&old, 6) {
                for node in NAMES {
                    let list = ["list", "--reverse", "--via", node, "--connect", &cluster.addresses[0]];
                    cluster.place.run(&list).failed(1, "upgrade");
                }
            }
            if !is_at_least(&old, 5) {
                cluster.finish_upgrade().failed(1, "n3");
            }
        }
    }
    let status = || cluster.place.run(&["status", "--connect", &cluster.addresses[0]]);
    eventually("the cluster is healthy, and mentions the next step if there is one", || {
        let out = status().out;
        out.contains("verdict: healthy") && out.contains("finish-upgrade") != is_at_least(&old, 5)
    });
    cluster.finish_upgrade().ok();
    eventually("the upgrade is finished", || !status().out.contains("finish-upgrade"));
    cluster.put_field().ok();
    cluster.set_replicas("2").ok();
    cluster.serves_client(&old);
    for verb in ["get", "explain"] {
        let ran = cluster
            .place
            .command_of(&old, &[verb, "cart", "--connect", &cluster.addresses[0]])
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&ran.stdout).contains("eggs=12"), "{ran:?}");
    }
    wait_for_writes(restarts.len());
    is_over.store(true, Ordering::Relaxed);
    let written: Vec<usize> = writers.into_iter().map(block_on).collect();
    println!("{} keys were written", written.iter().sum::<usize>());
    for (writer, count) in written.into_iter().enumerate() {
        for key in (0..count).map(|number| format!("{writer}-{number}")) {
            let reading = block_on(client.get(&key).into_future()).unwrap();
            assert_eq!(reading.values(), [key.as_bytes()], "{key}");
        }
    }
    let versions = || block_on(client.program_versions()).unwrap_or_default();
    eventually("every node reports its version", || versions().len() == NAMES.len());
}
