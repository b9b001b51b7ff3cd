//! Nodes join, leave, and are removed or replaced, while clients write.

use crate::cluster::{Cluster, Writers, all_are_there, write_keys};
use crate::program::{PATIENCE, eventually, free_address, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use starling::client::Level;

#[test]
fn new_nodes_acquire_their_slots_without_failed_requests() {
    let mut cluster = Cluster::found();
    let client = cluster.client();
    let writers = Writers::start(&client);
    cluster.add();
    cluster.add();
    cluster.await_replicas();
    let (written, failed) = writers.stop();
    assert!(failed.is_empty(), "{failed:?}");
    all_are_there(&client, &written);
    let members = cluster.place.run(&["members", "--json", "--connect", &cluster.addresses[4]]);
    assert_eq!(members.out.matches(r#""stage":"active""#).count(), 5, "{}", members.out);
    eventually("`status` shows no ring change", || {
        !cluster.place.run(&["status", "--connect", &cluster.addresses[0]]).out.contains("ring:")
    });
}

#[test]
#[ignore = "runs in .ci/full"]
fn join_survives_kill_9_of_the_new_node_and_an_initial_member() {
    let mut cluster = Cluster::found();
    let client = cluster.client();
    let writers = Writers::start(&client);
    cluster.add();
    eventually("the ring change begins", || cluster.nodes[0].log().contains("the ring is changing"));
    cluster.restart(3);
    cluster.restart(1);
    cluster.await_replicas();
    let (written, _) = writers.stop();
    all_are_there(&client, &written);
}

#[test]
#[ignore = "runs in .ci/full"]
fn joined_member_recovers_from_a_lost_disk_and_ring_changes_continue() {
    let mut cluster = Cluster::found();
    let client = cluster.client();
    cluster.add();
    cluster.await_replicas();
    let keys = write_keys(&client, 500, Level::Majority);
    cluster.nodes[3].child.kill().unwrap();
    cluster.nodes[3].child.wait().unwrap();
    std::fs::remove_dir_all(cluster.place.path("n4")).unwrap();

    let mut unmounted = cluster.start(3, &[]);
    eventually("the node without its disk exits", || unmounted.child.try_wait().unwrap().is_some());
    let log = unmounted.log();
    assert!(log.contains("already has a member named n4") && log.contains("--recover"), "{log}");

    cluster.nodes[3] = cluster.start(3, &["--recover"]);
    eventually("the node has its slots back", || {
        let statuses = cluster.statuses();
        let recovered = statuses.iter().find(|status| status["node"] == "n4");
        recovered.is_some_and(|status| {
            status["slots_owned"].as_u64() > Some(0) && status["counts"]["slots_refilling"] == 0
        })
    });
    cluster.add();
    cluster.await_replicas();
    all_are_there(&client, &keys);
}

#[test]
#[ignore = "runs in .ci/full"]
fn leaving_member_hands_off_its_data_and_exits() {
    let mut cluster = Cluster::found();
    let client = cluster.client();
    cluster.add();
    cluster.await_replicas();
    let alone = write_keys(&client, 200, Level::One);
    let writers = Writers::start(&client);
    let before = cluster.ring_members();
    let shown = cluster.members(&["leave", "n2", "--dry-run"]);
    assert!(shown.out.contains("records") && shown.out.contains("n2"), "{}", shown.out);
    assert_eq!(cluster.ring_members(), before, "nothing has changed");
    let left = cluster.members(&["leave", "N2"]).ok();
    assert!(
        left.out.starts_with("done after") && left.out.contains("the ring has 3 members"),
        "{}",
        left.out
    );
    assert!(left.err.contains("records to copy"), "the plan goes to stderr without a terminal: {}", left.err);
    assert_eq!(cluster.ring_members(), ["n1", "n3", "n4"]);
    let log = cluster.await_superseded(1);
    assert!(log.contains("n2 has left the cluster and handed over all of its data"), "{log}");
    let (written, failed) = writers.stop();
    assert!(failed.is_empty(), "{failed:?}");
    all_are_there(&client, &written);
    all_are_there(&client, &alone);
    cluster.nodes[1] = cluster.start(1, &[]);
    cluster.await_superseded(1);
    std::fs::remove_dir_all(cluster.place.path("n2")).unwrap();
    cluster.nodes[1] = cluster.start(1, &[]);
    eventually("a new n2 joins", || cluster.ring_members() == ["n1", "n2", "n3", "n4"]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn lost_member_is_removed_and_another_one_replaced() {
    let mut cluster = Cluster::found();
    let client = cluster.client();
    let keys = write_keys(&client, 500, Level::Majority);
    cluster.add();
    cluster.await_replicas();
    cluster.members(&["remove", "n3"]).failed(1, "n3 is still running: use `starling members leave n3`");
    cluster.nodes[2].child.kill().unwrap();
    cluster.nodes[2].child.wait().unwrap();
    eventually("the other nodes detect the failure", || {
        cluster.members(&["leave", "n3", "--dry-run"]).code == Some(1)
    });
    cluster.members(&["remove", "n3"]).ok();
    assert_eq!(cluster.ring_members(), ["n1", "n2", "n4"]);
    cluster.nodes[2] = cluster.start(2, &[]);
    let log = cluster.await_superseded(2);
    assert!(log.contains("n3 has left the cluster") && log.contains("removed as lost"), "{log}");

    cluster.addresses.push(free_address().to_string());
    let node = cluster.start(4, &["--join", "manual"]);
    cluster.nodes.push(node);
    eventually("n5 is known", || cluster.members(&["replace", "n4=n5", "--dry-run"]).code == Some(0));
    assert_eq!(cluster.ring_members(), ["n1", "n2", "n4"], "n5 waits to be admitted");
    eventually("n5 logs how to admit it", || {
        cluster.nodes[4].log().contains("run `starling members add` to admit it")
    });

    // The change cannot proceed while the new node is suspended.
    let fifth = Pid::from_raw(cluster.nodes[4].child.id() as i32);
    kill(fifth, Signal::SIGSTOP).unwrap();
    let mut replacing = cluster.start_members(&["replace", "n4=n5"]);
    eventually("the change is cancelled", || cluster.members(&["cancel"]).code == Some(0));
    eventually("the replace command exits", || replacing.try_wait().unwrap().is_some());
    assert_eq!(replacing.wait().unwrap().code(), Some(1));
    kill(fifth, Signal::SIGCONT).unwrap();
    assert_eq!(cluster.ring_members(), ["n1", "n2", "n4"]);
    eventually("n5 is back", || cluster.members(&["replace", "n4=n5", "--dry-run"]).code == Some(0));
    cluster.members(&["replace", "n4=n5"]).ok();
    assert_eq!(cluster.ring_members(), ["n1", "n2", "n5"]);
    cluster.await_superseded(3);
    cluster.members(&["set", "n5", "weight=2", "zone=b"]).ok();
    let listed = cluster.members(&["--json"]).json_lines();
    let fifth = listed.iter().find(|member| member["node"] == "n5").unwrap();
    assert!(fifth["weight"] == 2 && fifth["zone"] == "b", "{fifth}");
    all_are_there(&client, &keys);
}

#[test]
fn leader_that_was_stopped_cleanly_can_be_removed() {
    let mut cluster = Cluster::found();
    cluster.await_replicas();
    let members = cluster.members(&["--json"]).ok().json_lines();
    let lowest = members.iter().min_by_key(|member| member["id"].as_str()).unwrap()["node"].as_str().unwrap();
    let index = lowest[1..].parse::<usize>().unwrap() - 1;
    crate::program::signal(cluster.nodes[index].child.id().into(), "-TERM");
    cluster.nodes[index].child.wait().unwrap();
    let remove = ["members", "remove", lowest, "--connect", &cluster.addresses[(index + 1) % 3]];
    eventually("another member leads the removal", || cluster.place.run(&remove).code == Some(0));
}

#[test]
fn single_node_cluster_adds_and_removes_a_second_member_by_command() {
    let mut cluster = Cluster::of(1);
    let client = cluster.client();
    let keys = write_keys(&client, 100, Level::Majority);
    cluster.add();
    eventually("the new node logs why it is waiting", || {
        cluster.nodes[1].log().contains("a third node is needed")
    });
    let added = cluster.members(&["add", "n2"]).ok();
    assert!(added.err.contains("with two members, both must be up"), "{}", added.err);
    assert_eq!(cluster.ring_members(), ["n1", "n2"]);
    cluster.members(&["leave", "n1", "n2"]).failed(1, "at least one member");
    cluster.nodes[1].child.kill().unwrap();
    eventually("a dead member of two cannot be removed", || {
        cluster.members(&["remove", "n2"]).err.contains("needs 2 members to agree, but only 1 can be reached")
    });
    cluster.restart(1);
    eventually("n2 is back", || cluster.members(&["leave", "n2", "--dry-run"]).code == Some(0));
    cluster.members(&["leave", "n2"]).ok();
    cluster.await_superseded(1);
    all_are_there(&client, &keys);
}

#[test]
#[ignore = "runs in .ci/full"]
fn last_member_continues_after_all_others_are_force_removed() {
    let mut cluster = Cluster::found();
    let keys = write_keys(&cluster.client(), 200, Level::All);
    for lost in [1, 2] {
        cluster.nodes[lost].child.kill().unwrap();
        cluster.nodes[lost].child.wait().unwrap();
    }
    // No other member is left to confirm that n1's directory is not a stale copy.
    cluster.restart(0);
    eventually("the command says what to do", || {
        let refused = cluster.members(&["remove", "n2", "n3"]);
        refused.code == Some(1) && refused.err.contains("`starling members remove n2 n3 --data-lost`")
    });
    let give_up = ["remove", "n2", "n3", "--data-lost"];
    cluster
        .members(&["remove", "n2", "--data-lost"])
        .failed(1, "Cannot reach n3: start them first, or remove them too");
    cluster
        .members(&give_up)
        .failed(1, "--data-lost needs confirmation, and there is no terminal: add --yes");
    let shown = cluster.members(&[&give_up[..], &["--dry-run"]].concat()).ok();
    assert!(shown.out.contains("100% of all keys may lose their latest writes"), "{}", shown.out);
    let done = cluster.members(&[&give_up[..], &["--yes"]].concat()).ok();
    assert!(done.out.contains("the ring has 1 member "), "{}", done.out);
    let client = cluster.client();
    all_are_there(&client, &keys);
    cluster.nodes[1] = cluster.start(1, &[]);
    cluster.await_superseded(1);
    cluster.add();
    cluster.add();
    eventually("the new nodes join", || cluster.ring_members() == ["n1", "n4", "n5"]);
    all_are_there(&client, &keys);
}

#[test]
#[ignore = "runs in .ci/full"]
fn replacement_that_has_joined_by_itself_is_accepted() {
    let mut cluster = Cluster::found();
    let client = cluster.client();
    let keys = write_keys(&client, 200, Level::Majority);
    cluster.members(&["replace", "n3=n2"]).failed(1, "n2 is already a member, so it cannot replace n3");
    cluster.nodes[2].child.kill().unwrap();
    eventually("a plan mentions the member that is down", || {
        cluster.members(&["set", "n1", "weight=2", "--dry-run"]).out.contains("warning: cannot reach n3")
    });
    cluster.add();
    eventually("n4 begins to join", || cluster.nodes[0].log().contains("the ring is changing"));
    let replaced = cluster.members(&["replace", "n3=n4"]).ok();
    assert!(replaced.err.contains("n4 has already joined"), "{}", replaced.err);
    assert_eq!(cluster.ring_members(), ["n1", "n2", "n4"]);
    let status = cluster.place.run(&["status", "--connect", &cluster.addresses[0]]).out;
    assert!(!status.contains("upgrade"), "{status}");
    all_are_there(&client, &keys);

    cluster.add();
    eventually("n5 has joined", || cluster.members(&["replace", "n4=n2", "--dry-run"]).code == Some(0));
    cluster.members(&["replace", "n4=n2"]).failed(1, "pass --yes");
}

#[test]
fn clients_get_past_a_seed_that_knows_no_cluster() {
    let mut cluster = Cluster::of(1);
    let keys = write_keys(&cluster.client(), 1, Level::Majority);
    let (stray, data) = (free_address().to_string(), cluster.place.text("stray"));
    let nowhere = free_address().to_string();
    let _stray =
        cluster.place.node(&["--data", &data, "--name", "n2", "--listen", &stray, "--seed", &nowhere]);
    eventually("the stray node responds", || {
        cluster.place.run(&["status", "--connect", &stray]).code == Some(0)
    });

    // This client can reach only the stray node at first.
    cluster.nodes[0].child.kill().unwrap();
    cluster.nodes[0].child.wait().unwrap();
    cluster.addresses.push(stray.clone());
    let client = cluster.client();
    cluster.nodes[0] = cluster.start(0, &[]);
    wait(client.get(&keys[0]).deadline(PATIENCE)).unwrap();

    let seeds = format!("{stray},{}", cluster.addresses[0]);
    eventually("status shows the cluster", || {
        cluster.place.run(&["status", "--connect", &seeds]).out.contains("healthy")
    });
}
