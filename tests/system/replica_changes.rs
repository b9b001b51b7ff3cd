//! The number of replicas changes while clients write.

use async_std::task::block_on;
use starling::client::Level;

use crate::cluster::{Cluster, Writers, all_are_there, write_keys};
use crate::program::eventually;

/// The number of records on all nodes together.
fn copies(cluster: &Cluster) -> usize {
    cluster.statuses().iter().filter_map(|status| status["counts"]["keys"].as_u64()).sum::<u64>() as usize
}

#[test]
#[ignore = "runs in .ci/full"]
fn replica_count_goes_up_and_down_without_failed_requests() {
    let mut cluster = Cluster::of(5);
    let client = cluster.client();
    let mut keys = write_keys(&client, 200, Level::Majority);
    cluster.members(&["set", "--replicas", "8"]).failed(2, "use 1 to 7");
    cluster.members(&["set", "replicas=5"]).failed(2, "use --replicas");
    assert!(cluster.members(&["set", "--replicas", "3"]).ok().out.starts_with("nothing to change"));
    let plan = cluster.members(&["set", "--replicas", "5", "--dry-run"]).ok().out;
    assert!(plan.contains("100.0%") && plan.contains("r=2, w=2 no longer overlap at 5"), "{plan}");

    let writers = Writers::start(&client);
    for count in [5, 3] {
        let done = cluster.members(&["set", "--replicas", &count.to_string()]).ok().out;
        assert!(done.contains(&format!("{count} replicas per key")), "{done}");
        eventually("all replicas have the key", || {
            let replicas = block_on(client.explain(keys[0].clone())).unwrap().replicas;
            replicas.len() == count && replicas.iter().all(|replica| matches!(replica.record, Ok(Some(_))))
        });
    }
    let (written, failed) = writers.stop();
    assert!(failed.is_empty(), "{failed:?}");
    keys.extend(written);
    eventually("the dropped replicas delete their copies", || copies(&cluster) == 3 * keys.len());
    cluster.restart(1);
    all_are_there(&client, &keys);
}

/// The node that bootstraps first pings the others before they can answer, and repeats that only after a pause.
#[test]
fn change_right_after_bootstrap_does_not_take_members_for_lost() {
    let cluster = Cluster::found();
    cluster.members(&["set", "--replicas", "1", "--dry-run"]).ok();
}

#[test]
fn cancelled_change_keeps_the_replica_count() {
    let mut cluster = Cluster::found();
    let client = cluster.client();
    let keys = write_keys(&client, 100, Level::All);
    // The change cannot finish, because n3 would be the only replica of some keys.
    cluster.nodes[2].child.kill().unwrap();
    let mut change = cluster.start_members(&["set", "--replicas", "1"]);
    eventually("`status` shows the change", || {
        cluster
            .place
            .run(&["status", "--connect", &cluster.addresses[0]])
            .out
            .contains("replicas from 3 to 1")
    });
    let cancelled = cluster.members(&["cancel"]).ok().out;
    assert!(cancelled.contains("3 replicas per key"), "{cancelled}");
    assert_eq!(change.wait().unwrap().code(), Some(1));
    all_are_there(&client, &keys);
}

/// The sample is a single node with 20 keys whose replica count went from 3 to 5. Never regenerate it.
#[test]
fn directory_of_format_10_keeps_its_replica_count() {
    let cluster = Cluster::of_sample(10);
    let client = cluster.client();
    assert_eq!(block_on(client.topology()).unwrap().replicas.get(), 5);
    all_are_there(&client, &Vec::from_iter((0..20).map(|number| format!("key-{number}"))));
}
