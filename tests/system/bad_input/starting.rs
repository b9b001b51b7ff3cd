//! Nodes that are started with invalid settings, addresses or data.

use super::*;
use crate::program::free_address;

fn free_address_text() -> String {
    free_address().to_string()
}

#[test]
fn unknown_setting_error_lists_the_known_ones() {
    let place = Place::new();
    let data = place.text("data");
    for (text, words) in [
        (format!("data = '{data}'\nsegment = 1\n"), ["unknown field `segment`", "`seeds`", "line 2"]),
        (
            format!("data = '{data}'\n[disk]\nsegment_byte = 1\n"),
            ["unknown field `segment_byte`", "`segment_bytes`", "line 3"],
        ),
        (format!("data = '{data}'\n[dsk]\n"), ["unknown field `dsk`", "`disk`", "line 2"]),
        (format!("data = '{data}'\nweight = 'two'\n"), ["invalid type", "u16", "line 2"]),
        ("data = \n".to_owned(), ["line 1", "node.toml", "invalid configuration file"]),
    ] {
        let config = place.write("node.toml", text.as_bytes());
        let ran = place.run(&["node", "--config", &config]).failed(1, &config);
        words.iter().for_each(|word| assert!(ran.err.contains(word), "{word:?} is not in {}", ran.err));
    }
    assert!(!place.path("data").exists(), "the data directory must not be created");
    place.run(&["node", "--config", &place.text("none.toml")]).failed(1, "none.toml");
}

#[test]
fn endless_file_is_refused_wherever_a_small_one_is_expected() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    for command in [
        "sim --scenario /dev/zero",
        "node --config /dev/zero",
        "token list --file /dev/zero",
        &format!("watch --cursor-file /dev/zero --connect {address}"),
        &format!("get k --ca /dev/zero --cert /dev/zero --key /dev/zero --connect {address}"),
    ] {
        place.run(&Vec::from_iter(command.split(' '))).failed(1, "exceeds the limit of 16 MiB");
    }
}

#[test]
fn invalid_settings_fail_before_the_node_starts() {
    let place = Place::new();
    let data = place.text("data");
    for (arguments, words) in [
        (&["--seed", "nowhere:port"][..], "seeds: "),
        (&["--listen", "127.0.0.1:70000"], "listen: "),
        (&["--name", "not a name"], "name: "),
        (&["--found", "0"], "found: "),
        (&["--weight", "0"], "weight: "),
        (&["--replicas", "0"], "replicas: "),
        (&["--cert", "x.pem"], "specify all three"),
    ] {
        let ran = place.run(&[&["node", "--data", &data], arguments].concat());
        ran.failed(1, words);
    }
    assert!(!place.path("data").exists());
    place.run(&["node", "--weight", "x"]).failed(2, "--weight");
}

#[test]
fn start_fails_when_the_port_is_in_use() {
    let mut target = TestNode::start();
    let (data, address) = (target.place.text("other"), target.address.clone());
    let node = ["node", "--data", &data, "--name", "n2", "--listen", &address];
    let port = target.address().port();
    target.place.run_unreserved(&node).failed(1, &format!("UDP port {port} at 127.0.0.1 is in use"));
    target.assert_unharmed();
}

#[test]
fn start_fails_when_the_directory_is_in_use() {
    let mut target = TestNode::start();
    let data = target.place.text("data");
    let node = ["node", "--data", &data, "--name", "n1", "--listen", &free_address_text()];
    target.place.run(&node).failed(1, &format!("{data} is in use by another process"));
    target.assert_unharmed();
}

/// Stops the node, asserts that starting on its data with `arguments` fails with `words`, and restarts the
/// original node.
fn assert_start_fails_with_data_of(mut target: TestNode, arguments: &[&str], words: &str) {
    target.node.child.kill().unwrap();
    target.node.child.wait().unwrap();
    let (data, address) = (target.place.text("data"), target.address.clone());
    let node = ["node", "--data", &data, "--listen", &address];
    target.place.run(&[&node, arguments].concat()).failed(1, words);
    (target.node, target.address) = target.place.lone_node();
    target.assert_unharmed();
}

#[test]
fn start_fails_with_data_of_another_node() {
    let words = "the data belongs to node n1, not to n2: start it as n1, or give n2 its own data directory";
    assert_start_fails_with_data_of(TestNode::start(), &["--name", "n2"], words);
}

#[test]
fn start_fails_with_data_of_another_cluster() {
    let words = "belongs to cluster starling, not to shop: start the node with --cluster starling";
    assert_start_fails_with_data_of(TestNode::start(), &["--name", "n1", "--cluster", "shop"], words);
}

#[test]
fn start_fails_with_an_unknown_format_or_a_file_as_directory() {
    let place = Place::new();
    let data = place.text("data");
    std::fs::create_dir(&data).unwrap();
    place.write("data/format", b"starling-data 99 00\n");
    let node = ["node", "--name", "n1", "--listen", &free_address_text(), "--data"];
    place.run(&[&node[..], &[&data]].concat()).failed(1, "Use the version of starling that wrote it");
    let file = place.write("file", b"x");
    place.run(&[&node[..], &[&file]].concat()).failed(1, "file is not a directory");
}

#[test]
fn clusters_with_the_same_name_do_not_merge() {
    let mut one = TestNode::start();
    let (data, address) = (one.place.text("two"), free_address_text());
    let two = ["--data", &data, "--name", "n2", "--listen", &address];
    let run = |place: &Place, words: &[&str]| place.run(&[words, &["--connect", &address]].concat());
    let node = one.place.node(&two);
    eventually("the second cluster accepts a write", || {
        run(&one.place, &["put", "k", "two"]).code == Some(0)
    });
    drop(node);
    let mut node = one.place.node(&[&two[..], &["--seed", &one.address]].concat());
    wait_for_log(&node, "this node to cluster");
    eventually("the second cluster serves its own data", || run(&one.place, &["get", "k"]).out == "two\n");
    assert_eq!(one.run(&["get", "k", "--json"]).ok().json()["values"], serde_json::json!([]));
    assert_eq!(one.run(&["members", "--json"]).ok().json_lines().len(), 1);
    assert_eq!(node.child.try_wait().unwrap(), None);
    // Whichever node notices first closes the link; the other one logs the reason from its own side.
    one.wait_for_log("this node to cluster");
    one.assert_unharmed();
    let count = one.node.log().matches("refused a peer").count();
    assert_eq!(count, 1, "the refusal must be logged only once:\n{}", one.node.log());
}

#[test]
fn node_reports_an_unreachable_seed_and_waits_for_it() {
    let place = Place::new();
    let (seed, own, data) = (free_address_text(), free_address_text(), place.text("late"));
    let late = place.node(&["--data", &data, "--name", "n2", "--listen", &own, "--seed", &seed]);
    wait_for_log(&late, &format!("no response from {seed}"));
    let status = place.run(&["status", "--json", "--connect", &own]).ok().json();
    assert_eq!(status["serving"], serde_json::json!(false), "{status}");
    let get = place.run(&["get", "k", "--deadline", "1s", "--connect", &own]);
    assert_eq!(get.code, Some(1), "{get:?}");
    let first = place.text("first");
    let _seed = place.node(&["--data", &first, "--name", "n1", "--listen", &seed]);
    eventually("the waiting node joins", || {
        place.run(&["members", "--json", "--connect", &seed]).out.lines().count() == 2
    });
    let count = late.log().matches(&format!("no response from {seed}")).count();
    assert_eq!(count, 1, "the problem must be logged only once:\n{}", late.log());
}

#[test]
fn extra_initial_member_is_told_to_drop_the_bootstrap_flag() {
    let place = Place::new();
    let (one, two) = (free_address_text(), free_address_text());
    let found = |name: &str, listen: &str, seed: &str| {
        let data = place.text(name);
        place.node(&["--data", &data, "--name", name, "--listen", listen, "--seed", seed, "--found", "2"])
    };
    let (_n1, _n2) = (found("n1", &one, &two), found("n2", &two, &one));
    eventually("the cluster accepts a write", || {
        place.run(&["put", "k", "v", "--connect", &one]).code == Some(0)
    });
    let (three, data) = (free_address_text(), place.text("n3"));
    let surplus = found("n3", &three, &one);
    let words = "was bootstrapped without this node; restart it without --found";
    wait_for_log(&surplus, words);
    assert!(
        place.run(&["status", "--connect", &three]).ok().out.contains(words),
        "status gives the same advice"
    );
    place.run(&["get", "k", "--deadline", "1s", "--connect", &three]).failed(1, words);
    drop(surplus);
    let _n3 = place.node(&["--data", &data, "--name", "n3", "--listen", &three, "--seed", &one]);
    eventually("n3 joins in the learning phase", || {
        place.run(&["members", "--json", "--connect", &one]).out.contains("learning")
    });
    place.run(&["get", "k", "--connect", &two]).ok();
}
