//! What a cluster of one to three nodes says about itself, and about nodes that cannot join.

use super::machine::Machine;
use super::{assert_says, wait_for_log};
use crate::cluster::Cluster;
use crate::program::{Place, Ran, eventually, free_address};

fn run(cluster: &Cluster, line: &str) -> Ran {
    cluster.place.run(&Vec::from_iter(line.split(' ').chain(["--connect", &cluster.addresses[0]])))
}

fn wait_for_members(cluster: &Cluster, count: usize) {
    eventually("the nodes meet", || {
        cluster.members(&["--json"]).out.matches(r#""reachable":true"#).count() == count
    });
}

#[test]
fn wait_covers_nodes_that_will_be_admitted_and_warns_of_the_others() {
    let mut cluster = Cluster::of(1);
    let wait = |cluster: &Cluster| run(cluster, "status --wait 2m").ok().err;
    assert_says(&wait(&cluster), "warning: only n1 stores data");
    cluster.add();
    wait_for_members(&cluster, 2);
    assert_says(&wait(&cluster), "A third node is needed; n2 stores nothing");
    run(&cluster, "set k v").ok();
    for line in ["set k v --w 2", "get k --r 3", "delete k --w 2", "delete --prefix k --yes --w 2"] {
        run(&cluster, line).failed(1, "but the key has only 1");
    }

    cluster.add();
    wait_for_members(&cluster, 3);
    assert_eq!(wait(&cluster), "");
    assert_eq!(run(&cluster, "set fruit apple --w 3").ok().err, "");
    assert!(cluster.all(3, "slots_owned", &16_384.into()));

    cluster.addresses.push(free_address().to_string());
    let _n4 = cluster.start(3, &["--join", "manual"]);
    wait_for_members(&cluster, 4);
    assert_says(&wait(&cluster), "Waiting for `starling members add` or for disk space: n4");
    let port = cluster.addresses[3].trim_start_matches("127.0.0.1");
    assert_says(&cluster.members(&["add", port, "--dry-run"]).ok().out, "n4");
    cluster.members(&["leave", "127.0.0.1"]).failed(1, "several nodes have the address");
    cluster.members(&["leave", "127.0.0.1:1"]).failed(1, "has no node 127.0.0.1:1");
}

/// As behind NAT, the new peer advertises an address at which nobody reaches it.
#[test]
fn peer_that_only_dials_out_is_asked_through_the_others() {
    let ([first, ..], _nodes) = &Machine::three();
    let fourth = Machine::new();
    let _n4 = fourth.join_with(first, "n4", &["--advertise", &free_address().to_string()]);
    assert_says(&first.run("status --wait 2m").ok().out, "4 of 4 nodes up");
    assert_says(&first.run("members ok-to-stop n1 --wait 2m").ok().out, "can be stopped");
}

#[test]
fn node_that_has_just_died_is_not_taken_for_one_behind_nat() {
    let mut cluster = Cluster::of(3);
    run(&cluster, "status --wait 2m").ok();
    drop(cluster.nodes.pop());
    eventually("the other two answer in time", || {
        let status = run(&cluster, "status --deadline 500ms").ok().out;
        assert!(!status.contains("3 of 3 nodes up"), "{status}");
        status.contains("2 of 3 nodes up")
    });
}

#[test]
fn node_without_a_name_keeps_its_stored_one_on_a_new_address() {
    let place = Place::new();
    let names = [free_address(), free_address()].map(|address| {
        let port = address.port().to_string();
        let _node = place.node(&["--data", &place.text("data"), "--listen", &port]);
        place.run(&["status", "--wait", "2m", "--json", "--connect", &port]).ok().json_lines()[0]["node"]
            .clone()
    });
    assert!(names[0] == names[1] && names[0].as_str().unwrap().starts_with("127.0.0.1-"), "{names:?}");
}

#[test]
fn both_sides_name_the_reason_why_a_node_cannot_join() {
    let (place, elsewhere) = (Place::new(), Place::new());
    let (n1, seed) = place.lone_node();
    let cases = [(&elsewhere, "starling", "untrusted CA"), (&place, "prod", "cluster prod")];
    let nodes = cases.map(|(place, cluster, _)| {
        let (data, address) = (place.text("joining"), free_address().to_string());
        (place.node(&["--data", &data, "--listen", &address, "--seed", &seed, "--cluster", cluster]), address)
    });
    for ((place, _, reason), (node, address)) in cases.iter().zip(&nodes) {
        wait_for_log(node, "not serving yet");
        wait_for_log(node, reason);
        assert_says(node.log().lines().last().unwrap(), reason);
        assert_says(&place.run(&["status", "--connect", address]).ok().out, reason);
        wait_for_log(&n1, reason);
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn status_says_that_a_peer_which_restarts_alone_serves_nothing() {
    let ([first, ..], nodes) = Machine::three();
    drop(nodes);
    let n1 = first.start(&[]);
    super::wait_for_log(&n1, "now use this peer");
    crate::program::eventually("the peer has its ring", || {
        first.run("status").out.contains("\nn1: not serving: ")
    });
    let table = first.run("status").ok().out;
    assert!(
        table.lines().take(4).all(|row| row.len() < 120) && table.contains("\nn3: no answer: "),
        "{table}"
    );
    assert_eq!(first.run("status --json").ok().json_lines()[0]["serving"], false);
}
