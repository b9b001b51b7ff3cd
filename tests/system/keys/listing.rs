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
