//! Lists keys on real nodes while nodes are killed, join and leave.

use std::collections::BTreeSet;

use crate::cluster::Cluster;
use crate::program::eventually;

/// Runs a listing and asserts that its keys are sorted and unique.
fn list(cluster: &Cluster, arguments: &[&str]) -> Vec<String> {
    let addresses = cluster.addresses.join(",");
    let all = [&["list"], arguments, &["--deadline", "60s", "--connect", &addresses]].concat();
    let keys: Vec<String> = cluster.place.run(&all).ok().out.lines().map(str::to_owned).collect();
    assert!(keys.is_sorted_by(|one, other| one < other), "{keys:?}");
    keys
}

#[test]
fn last_node_lists_in_reverse_from_its_own_replica() {
    let mut cluster = Cluster::found();
    let address = cluster.addresses[0].clone();
    for key in ["a1", "a2", "a3", "b"] {
        cluster.place.run(&["set", key, "value", "--w", "all", "--connect", &address]).ok();
    }
    cluster.nodes[1..].iter_mut().for_each(|node| node.child.kill().unwrap());
    let list = |flags: &[&str]| cluster.place.run(&[&["list", "a", "--connect", &address], flags].concat());
    eventually("the error suggests a lower level", || list(&[]).err.contains("r=one would succeed"));
    let first = list(&["--r", "one", "--reverse", "--limit", "2"]).ok();
    assert!(first.out == "a3\na2\n" && first.err.contains("--after a2"), "{first:?}");
    assert_eq!(list(&["--r", "one", "--reverse", "--after", "a2", "--values"]).ok().out, "a1: value\n");
    list(&["--r", "all"]).failed(2, "one or majority");
}

#[test]
#[ignore = "runs in .ci/full"]
fn listing_is_complete_through_crashes_and_ring_changes() {
    let mut cluster = Cluster::found();
    let rows: String = (0..3_000).map(|number| format!("key {number:04}\tvalue\n")).collect();
    let file = cluster.place.write("rows.tsv", rows.as_bytes());
    let import = ["import", &file, "--connect", &cluster.addresses[0]];
    cluster.place.run(&import).ok();
    let all: Vec<String> = (0..3_000).map(|number| format!("\"key {number:04}\"")).collect();
    assert_eq!(list(&cluster, &[]), all);

    // List with one of three nodes down, and then after killing and restarting each.
    cluster.nodes[1].child.kill().unwrap();
    assert_eq!(list(&cluster, &[]), all);
    for index in [1, 2, 0] {
        cluster.restart(index);
        let owned = serde_json::Value::from(true);
        eventually("all nodes serve", || cluster.all(3, "serving", &owned));
        assert_eq!(list(&cluster, &["key 2"]), all[2_000..]);
    }

    // List while a new node acquires slots and another leaves.
    cluster.add();
    let mut seen = BTreeSet::new();
    eventually("the new node owns slots", || {
        assert_eq!(list(&cluster, &[]), all);
        seen.insert(cluster.ring_members().len());
        cluster.ring_members().len() == 4
    });
    let mut leaving = cluster.start_members(&["leave", "n2"]);
    eventually("n2 has left", || {
        assert_eq!(list(&cluster, &["--after", "key 1499"]), all[1_500..]);
        leaving.try_wait().unwrap().is_some()
    });
    assert_eq!(list(&cluster, &[]), all);
}
