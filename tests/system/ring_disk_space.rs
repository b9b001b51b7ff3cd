//! Ring changes that need more disk space than a node has. A huge floor stands in for a small disk.

use starling::client::Level;

use crate::cluster::{Cluster, all_are_there, write_keys};
use crate::program::{eventually, free_address};

#[test]
#[ignore = "runs in .ci/full"]
fn node_without_space_is_not_admitted_and_a_forced_change_pauses() {
    let mut cluster = Cluster::found();
    let client = cluster.client();
    let keys = write_keys(&client, 200, Level::All);
    let config = cluster.place.write("n4.toml", b"disk.free_space_floor_bytes = 1000000000000000");
    cluster.addresses.push(free_address().to_string());
    let node = cluster.start(3, &["--config", &config]);
    cluster.nodes.push(node);
    let status_says = |text: &str| {
        eventually(text, || {
            cluster.place.run(&["status", "--connect", &cluster.addresses[0]]).out.contains(text)
        });
    };
    status_says("ring: waiting: n4 cannot join: it needs about");
    assert!(cluster.nodes[3].log().contains("this node cannot join"));
    let plan = cluster.members(&["add", "n4", "--dry-run"]).ok().out;
    assert!(plan.contains("warning: n4 would need about"), "{plan}");
    cluster.members(&["add", "n4"]).failed(1, "nothing was changed, because the data would not fit");
    assert!(cluster.all(4, "ring_version", &1.into()));

    let mut adding = cluster.start_members(&["add", "n4", "--ignore-disk-space"]);
    status_says("waiting: n4 has paused copying");
    cluster.place.write("n4.toml", b"");
    cluster.await_replicas();
    assert!(adding.wait().unwrap().success());
    all_are_there(&client, &keys);
}
