//! Tests `status`, `/ready` and `ok-to-stop` on nodes that respond, but would fail.

use crate::deployment::Cluster;
use crate::program::eventually;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn slow_disk_makes_its_node_unready_unless_all_are_slow() {
    let cluster = Cluster::with_slow_disks(3);
    let has_synced_slowly = |node| {
        cluster.http(node).get("/v1/status").json()["counts"]["log_sync_latest_micros"].as_u64()
            >= Some(1_500_000)
    };
    cluster.write("n3.sync", "1500000");
    eventually("n3 notices without any writes", || has_synced_slowly(2));
    eventually("n3 is unready", || cluster.http(2).get("/ready").status == 503);
    cluster.run("members ok-to-stop n1").failed(1, "slow disk");
    cluster.run("members ok-to-stop n3 --wait 1m").ok();
    assert!(cluster.run("status").out.contains("verdict: degraded"));

    ["n1.sync", "n2.sync"].iter().for_each(|file| cluster.write(file, "1500000"));
    eventually("all disks are slow", || (0..3).all(has_synced_slowly));
    eventually("all nodes are ready", || (0..3).all(|node| cluster.http(node).get("/ready").status == 200));

    ["n1.sync", "n2.sync", "n3.sync"].iter().for_each(|file| cluster.write(file, "0"));
    cluster.run("status --wait 1m").ok();
}
