//! Clusters that begin with the development CA, and get an access list later.

use std::process::Command;
use std::time::Instant;

use super::machine::Machine;
use super::{assert_says, wait_for_log};
use crate::deployment;
use crate::program::{Node, PATIENCE, eventually};

/// Three nodes on machines that have copies of one development CA.
fn cluster() -> ([Machine; 3], [Node; 3]) {
    let machines = [(); 3].map(|()| Machine::new());
    machines[0].place.create_ca();
    for machine in &machines[1..] {
        let (from, to) = (machines[0].place.text("config"), machine.place.text("config"));
        assert!(Command::new("cp").args(["-r", &from, &to]).status().unwrap().success());
    }
    let nodes = [0, 1, 2].map(|index| start(&machines, index));
    assert_says(&on(&machines[0], "status --wait 2m").ok().out, "3 of 3 nodes up");
    on(&machines[0], "set fruit apple --w all").ok();
    (machines, nodes)
}

fn start(machines: &[Machine; 3], index: usize) -> Node {
    machines[index].start(&[
        "--name",
        &format!("n{}", index + 1),
        "--found",
        "3",
        "--seed",
        &machines[0].address,
    ])
}

fn on(machine: &Machine, line: &str) -> crate::program::Ran {
    machine.run(&format!("{line} --connect {}", machine.address))
}

#[test]
fn cluster_is_converted_with_a_member_down_which_is_then_invited_again() {
    let (machines, [_n1, _n2, n3]) = cluster();
    let [first, second, third] = &machines;
    on(first, "invite --port 0").failed(1, "run `starling access enable`");
    on(first, "token create ci").failed(1, "run `starling access enable`");
    assert_says(&on(first, "members leave n3 --dry-run").ok().err, "a removed node keeps its access");

    // A clean stop closes the links at once.
    crate::program::signal(n3.child.id().into(), "-TERM");
    wait_for_log(&n3, "stopped");
    let mut enable = on(first, "access enable");
    eventually("n3 is known to be down", || {
        let must_wait = enable.err.contains("not known to be down");
        if must_wait {
            enable = on(first, "access enable");
        }
        !must_wait
    });
    let enabled = enable.ok().out;
    assert_says(&enabled, "clients need new credentials");
    assert_says(&enabled, "starling invite --name n3");
    assert_eq!(first.run("access enable").ok().out, enabled);
    first.run("set fruit pear").ok();
    // This machine still has only the development CA.
    third.run(&format!("get fruit --connect {}", second.address)).failed(1, "untrusted CA");

    let _n3 = third.join(first, "n3");
    third.wait_for_three();
    assert_eq!(third.run("get fruit --r all").ok().out, "pear\n");
}

#[test]
fn node_that_is_killed_during_the_conversion_keeps_its_place() {
    for file in ["peer.key", "access.toml", "peer.toml"] {
        let (machines, [n1, _n2, _n3]) = cluster();
        let first = &machines[0];
        let enable = Node::spawn(first.place.command(&["access", "enable", "--connect", &first.address]));
        let began = Instant::now();
        // The steps are too close together for `eventually`.
        while !first.place.path("data").join(file).exists() {
            assert!(began.elapsed() < PATIENCE, "{}", enable.log());
            std::thread::yield_now();
        }
        drop((n1, enable));
        let n1 = start(&machines, 0);
        wait_for_log(&n1, "serving");
        assert_says(&on(first, "status --wait 2m").ok().out, "3 of 3 nodes up");
        on(first, "access enable").ok();
        eventually("all have the list", || first.listed() == ["n1", "n2", "n3"]);
        assert_eq!(first.run("get fruit --r all --deadline 1m").ok().out, "apple\n", "{file}");
    }
}

#[test]
fn invitation_converts_a_lone_node() {
    let (first, second) = (Machine::new(), Machine::new());
    let n1 = first.start(&[]);
    wait_for_log(&n1, "serving");
    on(&first, "set fruit apple").ok();
    let invite = first.invite(&["--connect", &first.address]);
    let _n2 = second.start(&["--invite", &invite.text()]);
    assert_says(&invite.finish().ok().err, "clients need new credentials");
    assert_eq!(second.run("get fruit").ok().out, "apple\n");
    drop(n1);
    let _n1 = first.place.node(&[]);
    first.run("status --wait 1m").ok();
    assert_eq!(first.run("get fruit").ok().out, "apple\n");
}

#[test]
fn cluster_with_its_own_ca_is_not_converted() {
    let cluster = deployment::Cluster::start(1, "");
    for line in ["access enable", "invite --port 0", "access list"] {
        cluster.run(line).failed(1, "`starling init DIR`");
    }
    cluster.run("set fruit apple").ok();
}
