//! A long series of ring changes (leave, remove, replace, reweight) while clients write and other nodes are
//! killed or suspended.
//!
//! `STARLING_CHANGES=200 cargo test --release --test long_ring_changes -- --nocapture`
#![cfg(feature = "cli")]
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests wait with real deadlines and may panic"
)]

#[path = "../support/cluster.rs"]
mod cluster;
#[path = "../support/program.rs"]
mod program;

use std::time::{Duration, Instant};

use cluster::{Cluster, Writers, all_are_there};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use program::eventually;
use starling::protocol::rng::Rng;

const NODES: usize = 5;

/// Injects a fault during a ring change: kills and restarts a node, or suspends it for a while.
fn disturb(cluster: &mut Cluster, index: usize, rng: &mut Rng) {
    std::thread::sleep(Duration::from_millis(rng.below(3_000)));
    if rng.chance(500) {
        cluster.restart(index);
    } else {
        let process = Pid::from_raw(cluster.nodes[index].child.id() as i32);
        kill(process, Signal::SIGSTOP).unwrap();
        std::thread::sleep(Duration::from_millis(rng.below(4_000)));
        kill(process, Signal::SIGCONT).unwrap();
    }
}

/// Starts a fresh node in place of one that has left.
fn start_anew(cluster: &mut Cluster, index: usize) {
    std::fs::remove_dir_all(cluster.place.path(&format!("n{}", index + 1))).unwrap();
    cluster.nodes[index] = cluster.start(index, &[]);
}

#[test]
fn no_acknowledged_write_is_lost_over_many_changes() {
    let changes: u64 = std::env::var("STARLING_CHANGES").map_or(20, |text| text.parse().unwrap());
    let mut rng = Rng::from_number(1);
    let mut cluster = Cluster::found();
    let client = cluster.client();
    let writers = Writers::start(&client);
    (3..NODES).for_each(|_| cluster.add());
    cluster.await_replicas();
    let mut done = 0;
    while done < changes {
        let began = Instant::now();
        // Spare the first node, which the commands connect to.
        let changed = 1 + rng.index(NODES - 1);
        let other = 1 + (changed + rng.index(NODES - 2)) % (NODES - 1);
        let name = format!("n{}", changed + 1);
        let kind = ["leave", "remove", "set"][rng.index(3)];
        let weight = format!("weight={}", 1 + rng.below(3));
        let arguments = if kind == "set" { vec![kind, &name, &weight] } else { vec![kind, &name] };
        if kind == "remove" {
            cluster.nodes[changed].child.kill().unwrap();
            cluster.nodes[changed].child.wait().unwrap();
            eventually("the other nodes detect the failure", || {
                cluster.members(&["remove", &name, "--dry-run"]).code == Some(0)
            });
        }
        let mut command = cluster.start_members(&arguments);
        disturb(&mut cluster, other, &mut rng);
        eventually("the ring change completes", || command.try_wait().unwrap().is_some());
        assert!(command.wait().unwrap().success(), "{arguments:?}");
        done += 1;
        if kind != "set" {
            if kind == "leave" {
                cluster.await_superseded(changed);
            }
            start_anew(&mut cluster, changed);
            done += 1;
        }
        cluster.await_replicas();
        println!("{done}: {} after {:.1} s", arguments.join(" "), began.elapsed().as_secs_f64());
    }
    let (written, failed) = writers.stop();
    println!("{} writes were acknowledged, {} failed", written.len(), failed.len());
    all_are_there(&client, &written);
}
