//! TTLs on real nodes.

use std::time::{Duration, SystemTime};

use crate::cluster::Cluster;
use crate::program::{Node, Ran, eventually, signal};

fn run(cluster: &Cluster, arguments: &[&str]) -> Ran {
    let addresses = cluster.addresses.join(",");
    cluster.place.run(&[arguments, &["--deadline", "30s", "--connect", &addresses]].concat())
}

fn values(cluster: &Cluster, key: &str) -> usize {
    run(cluster, &["get", key, "--json"]).ok().json()["values"].as_array().unwrap().len()
}

#[test]
fn value_expires_on_every_node_including_a_killed_node() {
    let mut cluster = Cluster::found();
    run(&cluster, &["put", "stays", "v"]).ok();
    run(&cluster, &["put", "later", "v", "--ttl", "1h", "--w", "all"]).ok();
    run(&cluster, &["put", "soon", "v", "--ttl", "8s", "--w", "all"]).ok();
    assert_eq!(values(&cluster, "soon"), 1);
    cluster.nodes[2].child.kill().unwrap();
    eventually("the value expires", || values(&cluster, "soon") == 0);
    cluster.restart(2);
    eventually("the node serves again", || cluster.all(3, "serving", &true.into()));
    let on_n3 = run(&cluster, &["get", "soon", "--r", "one", "--via", "n3"]).ok();
    assert!(on_n3.out.is_empty() && on_n3.err.starts_with("deleted"), "{on_n3:?}");
    assert_eq!(run(&cluster, &["list"]).ok().out, "later\nstays\n");
    assert_eq!(values(&cluster, "later"), 1);
}

#[test]
fn an_exported_value_expires_at_the_same_moment_after_its_import() {
    let cluster = Cluster::of(1);
    run(&cluster, &["put", "stays", "v"]).ok();
    run(&cluster, &["put", "session", "v", "--ttl", "1h"]).ok();
    let read = run(&cluster, &["get", "session", "--json"]).ok().json();
    let expires = read["expires_at_ms"].as_u64().unwrap();
    let shown = run(&cluster, &["get", "session"]).ok();
    assert!(shown.err.contains("expires in 59m"), "{shown:?}");
    run(&cluster, &["put", "mixed", "stays"]).ok();
    run(&cluster, &["put", "mixed", "goes", "--ttl", "1h"]).ok();
    let file = cluster.place.text("all.jsonl");
    run(&cluster, &["export", &file, "--newest"]).ok();
    let exported = std::fs::read_to_string(&file).unwrap();
    let mixed = exported.lines().find(|line| line.contains("mixed")).unwrap();
    assert!(mixed.contains(r#""value":"goes","expires_at_ms""#), "{mixed}");
    for key in ["stays", "session", "mixed"] {
        run(&cluster, &["delete", key]).ok();
    }
    std::fs::write(
        cluster.place.path("old.jsonl"),
        r#"{"key":"long-gone","value":"v","expires_at_ms":1000000000000}"#,
    )
    .unwrap();
    let old = run(&cluster, &["import", &cluster.place.text("old.jsonl"), "--json"]).ok().json();
    assert_eq!((&old["expired"], &old["written"]), (&1.into(), &0.into()));
    for written in [3, 0] {
        let imported = run(&cluster, &["import", &file, "--json"]).ok().json();
        assert_eq!(imported["written"], written, "{imported}");
    }
    let read = run(&cluster, &["get", "session", "--json"]).ok().json();
    assert_eq!(read["expires_at_ms"], expires);
    assert!(run(&cluster, &["get", "stays", "--json"]).ok().json()["expires_at_ms"].is_null());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn node_that_wakes_offline_grants_the_whole_ttl() {
    let mut cluster = Cluster::of(2);
    cluster.nodes[0].child.kill().unwrap();
    cluster.nodes[0].child.wait().unwrap();
    let (data, slept) = (cluster.place.text("n1"), cluster.place.path("slept"));
    let mut command = cluster.place.command(&["node", "--data", &data, "--listen", &cluster.addresses[0]]);
    command.env("LD_PRELOAD", cluster.place.preload_library("wrong_clock")).env("SLEEP_FILE", &slept);
    cluster.nodes[0] = Node::spawn(command);
    run(&cluster, &["put", "awake", "v", "--ttl", "1h", "--w", "all", "--via", "n1"]).ok();

    cluster.nodes[1].child.kill().unwrap();
    let laptop = cluster.nodes[0].child.id().into();
    signal(laptop, "-STOP");
    std::thread::sleep(Duration::from_millis(3_100));
    std::os::unix::fs::symlink("3", &slept).unwrap();
    signal(laptop, "-CONT");

    let earliest = SystemTime::UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(3_599);
    run(&cluster, &["put", "ticket", "v", "--ttl", "1h", "--w", "one", "--via", "n1"]).ok();
    let read = run(&cluster, &["get", "ticket", "--json", "--r", "one", "--via", "n1"]).ok().json();
    assert!(Duration::from_millis(read["expires_at_ms"].as_u64().unwrap()) > earliest, "{read}");
}
