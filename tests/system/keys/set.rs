//! `set` on real nodes: as a command, at the prompts, in scenarios and in the library.

use std::time::Duration;

use async_std::task::block_on;
use serde_json::{Value, json};
use starling::client::{Condition, Level};

use crate::cluster::Cluster;
use crate::program::{Place, Ran};

fn run(cluster: &Cluster, line: &str, input: &str) -> Ran {
    let line = format!("{line} --json --deadline 30s --connect {}", cluster.addresses.join(","));
    cluster.place.run_with(&Vec::from_iter(line.split(' ')), input)
}

#[test]
fn set_replaces_values_siblings_counters_and_registers() {
    let cluster = Cluster::found();
    let ok = |line: &str| run(&cluster, line, "").ok().json();
    for (key, before) in [
        ("new", &[][..]),
        ("value", &["set value old"]),
        ("siblings", &["put siblings a", "put siblings b"]),
        ("deleted", &["set deleted old", "delete deleted"]),
        ("expiring", &["set expiring old --ttl 1h"]),
        ("counter", &["increment counter 5 --w all"]),
        ("register", &["put register old --if-absent"]),
    ] {
        before.iter().for_each(|line| drop(ok(line)));
        let set = ok(&format!("set {key} 100"));
        assert_eq!(
            (&set["op"], &set["outcome"], &set["siblings"]),
            (&json!("set"), &json!("committed"), &json!(1)),
            "{set}"
        );
        let read = ok(&format!("get {key} --r all"));
        assert_eq!((&read["values"], &read["expires_at_ms"]), (&json!(["100"]), &Value::Null), "{read}");
    }
    ok("increment counter 1 --w all");
    assert_eq!(ok("get counter")["values"], json!(["101"]));
    ok("put register 101 --if-value 100");

    let file = cluster.place.write("value", b"from a file\n");
    ok(&format!("set value --file {file} --w all --ttl 1h"));
    let read = ok("get value");
    assert!(read["values"] == json!(["from a file\n"]) && read["expires_at_ms"].is_u64(), "{read}");
    run(&cluster, "set value --stdin", "from stdin").ok();
    assert_eq!(ok("get value")["values"], json!(["from stdin"]));

    let lines = "set k a\n{\"op\":\"set\",\"key\":\"k\",\"value\":\"b\"}\nset k #c w=all\nget k\n";
    assert_eq!(run(&cluster, "shell", lines).ok().json_lines()[3]["values"], json!(["#c"]));
}

#[test]
fn concurrent_sets_of_a_register_all_commit_and_leave_one_value() {
    let cluster = Cluster::found();
    let (client, patience) = (cluster.client(), Duration::from_secs(60));
    assert!(
        block_on(client.put_if("k", Condition::Absent, "first").deadline(patience).into_future())
            .unwrap()
            .is_done()
    );
    let sets = (0..4).map(|number| client.set("k", number.to_string()).w(Level::One).deadline(patience));
    for result in block_on(client.batch(sets)) {
        result.unwrap();
    }
    let reading = block_on(client.get("k").r(Level::All).deadline(patience).into_future()).unwrap();
    assert!(matches!(reading.values(), [value] if value != "first"), "{reading:?}");
}

#[test]
fn set_at_the_lab_prompt_needs_no_more_replicas_than_its_write() {
    let script = "set k a w=all\nkill n2\nkill n3\nset k b via n1 deadline=1s\nset k c w=one via n1\nget k r=one via n1\n";
    let ran = Place::new().run_with(&["lab", "--nodes", "3", "--json"], script);
    let answers: Vec<Value> = ran.json_lines().into_iter().filter(|line| line["op"].is_string()).collect();
    let outcomes = Vec::from_iter(answers.iter().map(|answer| &answer["outcome"]));
    assert_eq!(outcomes, ["committed", "not_applied", "committed", "ok"], "{answers:?}");
    assert_eq!(answers[3]["values"], json!(["c"]));
}

#[test]
fn set_in_a_scenario_replaces_what_it_read() {
    let script = "nodes 3
        at 1s put k a w=all
        then put k b w=all
        then set k c w=all
        expect siblings 1
        then partition n1 | n2,n3
        then set k refused via n1 deadline=2s
        expect not applied
        then set k d via n1 w=one as alice
        expect committed
        then set k e via n2
        expect committed
        then heal
        then wait
        then get k r=all
        expect values d e";
    let place = Place::new();
    place.run(&["sim", "--scenario", &place.write("set.scenario", script.as_bytes())]).ok();
}
