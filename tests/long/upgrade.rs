//! Upgrades clusters that run the last release. `.ci/full upgrade` builds that release and runs this. With a binary at
//! hand:
//!
//! `STARLING_OLD=PATH cargo test --test long_upgrade`
#![cfg(feature = "cli")]
#![allow(clippy::disallowed_methods, reason = "tests wait with real deadlines")]
#![allow(clippy::unwrap_used, reason = "a test that panics has failed, which is what it is for")]

#[path = "../support/cluster.rs"]
mod cluster;
#[path = "upgrade/install.rs"]
mod install;
#[path = "../support/program.rs"]
mod program;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use cluster::{Cluster, all_are_there};
use program::{Node, Place, Process, Ran, eventually, free_address, signal, wait};
use serde_json::Value;

/// Part of the message with which this release reports a node or client that it cannot talk to.
const REFUSAL: &str = "another release";

fn old_binary() -> PathBuf {
    let path =
        std::env::var("STARLING_OLD").expect("STARLING_OLD must be the path of the last release's binary");
    fs::canonicalize(path).unwrap()
}

fn new_binary() -> PathBuf {
    env!("CARGO_BIN_EXE_starling").into()
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn stop(mut node: Node) {
    signal(node.child.id().into(), "-TERM");
    assert!(node.child.wait().unwrap().success(), "{}", node.log());
}

/// The complete lines of a file that a process may still be writing.
fn json_lines_in(file: &Path) -> Vec<Value> {
    let text = fs::read_to_string(file).unwrap();
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    lines.map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn files_in(path: &Path) -> BTreeMap<PathBuf, blake3::Hash> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files_in(&entry.unwrap().path())).collect(),
        Err(_) => [(path.to_owned(), blake3::hash(&fs::read(path).unwrap()))].into(),
    }
}

impl Cluster {
    fn of_old_release(flags: &[&str]) -> Cluster {
        let addresses = Vec::from_iter((0..3).map(|_| free_address().to_string()));
        let mut cluster = Cluster { place: Place::new(), addresses, nodes: Vec::new() };
        let flags = [&["--found", "3"], flags].concat();
        cluster.nodes = (0..3).map(|index| cluster.start_old(index, &flags)).collect();
        cluster.run_old("status --wait 2m").ok();
        cluster
    }

    fn start_old(&self, index: usize, flags: &[&str]) -> Node {
        let name = format!("n{}", index + 1);
        let (data, listen) = (self.place.text(&name), &self.addresses[index]);
        let arguments = ["--data", &data, "--name", &name, "--listen", listen, "--seed", &self.addresses[0]];
        self.place.node_of(&old_binary(), &[&arguments, flags].concat())
    }

    fn command(&self, binary: &Path, line: &str) -> std::process::Command {
        self.place.command_of(binary, &[words(line), vec!["--connect", &self.addresses[0]]].concat())
    }

    fn run_old(&self, line: &str) -> Ran {
        Place::run_command(self.command(&old_binary(), line), "")
    }

    fn run_new(&self, line: &str) -> Ran {
        Place::run_command(self.command(&new_binary(), line), "")
    }

    /// Starts a command, whose output goes to a file.
    fn spawn(&self, binary: &Path, line: &str, file: &str) -> Process {
        let output = File::create(self.place.path(file)).unwrap();
        Process(self.command(binary, line).stdin(Stdio::piped()).stdout(output).spawn().unwrap())
    }

    /// Writes keys whose values are their names.
    fn write_old_keys(&self, count: usize) -> Vec<String> {
        let keys = Vec::from_iter((0..count).map(|number| format!("key-{number}")));
        let puts = String::from_iter(keys.iter().map(|key| format!("put {key} {key} w=all\n")));
        Place::run_command(self.command(&old_binary(), "shell"), &puts).ok();
        keys
    }

    /// Stops the nodes that still run, and starts all with this release.
    fn upgrade(&mut self, flags: &[&str]) {
        self.nodes.drain(..).for_each(stop);
        self.nodes = (0..self.addresses.len()).map(|index| self.start(index, flags)).collect();
        self.run_new("status --wait 2m").ok();
    }
}

#[test]
fn cluster_that_is_killed_under_load_keeps_every_acknowledged_write() {
    let mut cluster = Cluster::of_old_release(&[]);
    let files = ["a", "b", "c", "d"];
    let mut writers = Vec::from(files.map(|file| cluster.spawn(&old_binary(), "shell --json", file)));
    for (writer, name) in writers.iter_mut().zip(files) {
        let mut input = writer.0.stdin.take().unwrap();
        // The thread ends when the writer is killed.
        std::thread::spawn(move || {
            (0..).try_for_each(|n: u64| write!(input, "put {name}{n} {name}{n}\nincrement hits\n"))
        });
    }
    let answers = |place: &Place| files.map(|file| json_lines_in(&place.path(file)));
    eventually("clients write", || answers(&cluster.place).iter().all(|lines| lines.len() > 400));
    cluster.nodes.iter_mut().for_each(|node| node.child.kill().unwrap());
    cluster.nodes.clear();
    drop(writers);

    let (puts, increments): (Vec<_>, Vec<_>) =
        answers(&cluster.place).concat().into_iter().partition(|answer| answer["op"] == "put");
    let is_committed = |answer: &&Value| answer["outcome"] == "committed";
    let keys =
        Vec::from_iter(puts.iter().filter(is_committed).map(|put| put["key"].as_str().unwrap().to_owned()));
    let counted = increments.iter().filter(is_committed).count();
    assert!(keys.len() > 400 && counted > 400, "{} puts and {counted} increments", keys.len());

    cluster.upgrade(&[]);
    all_are_there(&cluster.client(), &keys);
    let hits: usize = cluster.run_new("get hits --r all").ok().out.trim().parse().unwrap();
    // Each writer may have had an increment in flight.
    assert!((counted..=increments.len() + files.len()).contains(&hits), "{hits} after {counted} increments");
}

#[test]
fn ring_change_that_was_in_progress_completes() {
    let settings = Place::new();
    let slow = settings.write("slow.toml", b"exchange.keys_per_second = 1");
    let mut cluster = Cluster::of_old_release(&["--config", &slow]);
    let keys = cluster.write_old_keys(1_000);
    cluster.addresses.push(free_address().to_string());
    cluster.nodes.push(cluster.start_old(3, &["--config", &slow, "--join", "manual"]));
    eventually("n4 is known", || cluster.run_old("members add n4 --dry-run").code == Some(0));
    let adding = cluster.spawn(&old_binary(), "members add n4", "adding");
    eventually("n4 has some of its keys", || {
        let statuses = cluster.run_old("status --json").json_lines();
        let counts =
            |node: &str| statuses.iter().find(|line| line["node"] == node).map(|line| &line["counts"]);
        ["n1", "n2", "n3", "n4"]
            .iter()
            .all(|node| counts(node).is_some_and(|counts| counts["ring_changing"] == 1))
            && counts("n4").is_some_and(|counts| (1..500).contains(&counts["keys"].as_u64().unwrap()))
    });
    drop(adding);

    // Nothing would admit n4 a second time.
    cluster.upgrade(&["--join", "manual"]);
    cluster.await_replicas();
    assert_eq!(cluster.ring_members(), ["n1", "n2", "n3", "n4"]);
    all_are_there(&cluster.client(), &keys);
    cluster.members(&["leave", "n2"]).ok();
    assert_eq!(cluster.ring_members(), ["n1", "n3", "n4"]);
    all_are_there(&cluster.client(), &keys);
}

#[test]
fn context_token_and_watch_cursor_stay_valid() {
    let mut cluster = Cluster::of_old_release(&[]);
    cluster.run_old("put fruit apple --w all").ok();
    let context = cluster.run_old("get fruit --json").ok().json()["context"].as_str().unwrap().to_owned();
    let watch = cluster.spawn(&old_binary(), "watch fruit --json", "old-events");
    let events = |cluster: &Cluster, file: &str| json_lines_in(&cluster.place.path(file));
    let cursor = || {
        events(&cluster, "old-events").iter().find_map(|event| event["cursor"].as_str().map(str::to_owned))
    };
    eventually("the watch has a cursor", || cursor().is_some());
    drop(watch);
    let cursor = cursor().unwrap();
    cluster.run_old("put fruit pear --w all").ok();
    cluster.run_old("put fruit/old fig --w all").ok();

    cluster.upgrade(&[]);
    cluster.run_new(&format!("put fruit plum --context={context}")).ok();
    assert_eq!(wait(cluster.client().get("fruit")).unwrap().values(), ["pear", "plum"]);
    let _watch = cluster.spawn(&new_binary(), &format!("watch fruit --json --after={cursor}"), "new-events");
    let reported = || Value::from(events(&cluster, "new-events")).to_string();
    eventually("changes from both sides of the upgrade are reported", || {
        reported().contains(r#"["fig"]"#) && reported().contains(r#"["pear","plum"]"#)
    });
    assert!(!reported().contains("reset"), "{}", reported());
}

#[test]
fn invited_peers_start_from_their_files() {
    let machines = [(); 4].map(|()| (Place::new(), free_address().to_string()));
    let start = |binary: &Path, index: usize, flags: &[&str]| {
        let place = &machines[index].0;
        place.node_of(binary, &[&["--data", &place.text("data")], flags].concat())
    };
    let (first, first_address) = &machines[0];
    let invite = |binary: &Path, index: usize| {
        let mut command = first.command_of(binary, &["invite", "--port", "0", "--connect", first_address]);
        let mut inviter = Process(command.stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(inviter.0.stdout.take().unwrap()).lines();
        let line = lines.next().unwrap().unwrap();
        let peer = start(binary, index, &["--listen", &machines[index].1, "--invite", &line]);
        eventually("the peer joins", || inviter.0.try_wait().unwrap().is_some());
        assert!(inviter.0.wait().unwrap().success(), "{}", peer.log());
        peer
    };
    let on_first = |binary: &Path, line: &str| {
        Place::run_command(
            first.command_of(binary, &[words(line), vec!["--connect", first_address]].concat()),
            "",
        )
    };
    let (old, new) = (old_binary(), new_binary());
    let mut peers = vec![start(&old, 0, &["--new", "--listen", first_address])];
    eventually("the first peer serves", || peers[0].log().contains("serving"));
    peers.extend([invite(&old, 1), invite(&old, 2)]);
    assert!(on_first(&old, "status --wait 2m").ok().out.contains("3 of 3 nodes up"));
    on_first(&old, "put fruit apple --w all").ok();

    peers.drain(..).for_each(stop);
    peers.extend([start(&new, 0, &["--listen", first_address]), start(&new, 1, &[]), start(&new, 2, &[])]);
    assert!(on_first(&new, "status --wait 2m").ok().out.contains("3 of 3 nodes up"));
    // Commands on a peer's machine still find that peer and its certificate.
    assert_eq!(machines[2].0.run(&["get", "fruit", "--r", "all"]).ok().out, "apple\n");
    assert!(first.run(&["status", "--wait", "2m"]).ok().out.contains("3 of 3 nodes up"));
    peers.push(invite(&new, 3));
    assert!(on_first(&new, "status --wait 2m").ok().out.contains("4 of 4 nodes up"));
}

#[test]
fn old_release_refuses_an_upgraded_directory() {
    let mut cluster = Cluster::of_old_release(&[]);
    let keys = cluster.write_old_keys(10);
    cluster.upgrade(&[]);
    cluster.nodes.drain(..).for_each(stop);
    let before = files_in(&cluster.place.path("n1"));
    let mut node = cluster.start_old(0, &[]);
    eventually("the node exits", || node.child.try_wait().unwrap().is_some());
    assert!(
        node.child.wait().unwrap().code() == Some(1) && node.log().contains("has format 15"),
        "{}",
        node.log()
    );
    assert_eq!(files_in(&cluster.place.path("n1")), before);
    cluster.upgrade(&[]);
    all_are_there(&cluster.client(), &keys);
}

#[test]
fn old_node_and_old_client_are_refused_and_change_nothing() {
    let mut cluster = Cluster::of_old_release(&[]);
    cluster.run_old("put fruit apple --w all").ok();
    cluster.nodes.drain(..2).for_each(stop);
    cluster.nodes.splice(..0, [cluster.start(0, &[]), cluster.start(1, &[])]);
    // The old node is reported once for the connections that n1 dials, and once for those that it accepts.
    let refusals = |cluster: &Cluster| {
        let log = cluster.nodes[0].log();
        let lines = || log.lines().filter(|line| line.contains(REFUSAL));
        let dialled = lines().filter(|line| line.contains("cannot reach a peer")).count();
        dialled.max(lines().count() - dialled)
    };
    eventually("n1 reports the old node", || refusals(&cluster) > 0);
    eventually("the upgraded nodes serve", || cluster.run_new("put new yes").code == Some(0));

    let ask_n3 = |binary: &Path, line: &str| {
        let arguments = [words(line), vec!["--connect", &cluster.addresses[2]]].concat();
        Place::run_command(cluster.place.command_of(binary, &arguments), "")
    };
    ask_n3(&new_binary(), "put fruit pear").failed(1, REFUSAL);
    // n3 keeps dialling while it waits for a majority.
    assert_ne!(ask_n3(&old_binary(), "get new --via n3").code, Some(0));
    assert_eq!(
        ask_n3(&old_binary(), "get new --via n3 --r one --json").json()["values"],
        Value::Array(Vec::new())
    );
    assert_eq!(refusals(&cluster), 1, "{}", cluster.nodes[0].log());

    assert_ne!(cluster.run_old("put fruit plum").code, Some(0));
    assert!(refusals(&cluster) <= 2, "{}", cluster.nodes[0].log());

    stop(cluster.nodes.pop().unwrap());
    cluster.nodes.push(cluster.start(2, &[]));
    cluster.run_new("status --wait 2m").ok();
    assert_eq!(cluster.run_new("get fruit --r all").ok().out, "apple\n");
}
