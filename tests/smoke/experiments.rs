//! Experiments in the lab and the simulator.

use std::process::Stdio;

use crate::lab::TestLab;
use crate::program::Place;

#[test]
fn readme_cart_prints_the_documented_output() {
    let example = include_str!("../../README.md").split("```console\n").nth(1).unwrap();
    let mut steps = example.split("```").next().unwrap().split("lab> ");
    assert_eq!(steps.next(), Some("$ starling lab --nodes 3\n"));
    let lab = TestLab::start(3);
    for (command, shown) in steps.map(|step| step.split_once('\n').unwrap()) {
        let printed = lab.command(command).ok().out;
        assert!(printed.starts_with(shown.split('…').next().unwrap().trim_end()), "{command}: {printed}");
    }
    assert_eq!(lab.run(&["map", "get", "cart"]).ok().out, "eggs=12\n");
}

#[test]
fn lab_runs_commands_from_stdin_and_exits_at_eof() {
    let place = Place::new();
    let dir = place.text("lab");
    let script = "# a comment\nput k 'v 1'\nget k\nstatus\nring k\nmembers n2\nhelp\nstop\n";
    let ran = place.run_with(&["lab", "--dir", &dir, "--nodes", "3"], script).ok();
    assert!(ran.out.contains("k: committed at ") && ran.out.contains(r#"k: "v 1""#), "{ran:#?}");
    assert!(ran.out.contains("k: slot ") && ran.err.contains("3 nodes are running"), "{ran:#?}");
    let failing = "kill n9\nget k\n";
    let ran = place.run_with(&["lab", "--dir", &dir, "--json"], failing).failed(1, "there is no node \"n9\"");
    let lines = ran.json_lines();
    assert_eq!((&lines[0]["command"], &lines[0]["done"]), (&"kill".into(), &false.into()));
    assert_eq!(lines[1]["values"], serde_json::json!(["v 1"]), "the same cluster came back: {lines:?}");
    place.run(&["get", "k", "--lab", &dir]).failed(1, "no node could be reached");
    place.run(&["lab", "--dir", &dir, "status"]).failed(1, "no lab is running in");
    place.run(&["lab", "--dir", &dir, "--nodes", "4"]).failed(1, "has 3 nodes");
}

#[test]
fn partition_serves_keys_with_a_majority_and_heals_to_siblings() {
    let lab = TestLab::start(3);
    let get = |flags: &[&str]| lab.run(&[&["get", "k", "--json"], flags].concat());
    lab.run(&["put", "k", "old", "--w", "all"]).ok();
    let context = get(&[]).ok().json()["context"].as_str().unwrap().to_owned();
    lab.command("partition n1 | n2,n3").ok();
    let refused = get(&["--via", "n1", "--deadline", "2s"]);
    assert_eq!(refused.code, Some(1), "{refused:#?}");
    assert_eq!(refused.json()["outcome"], "unavailable");
    let one = get(&["--via", "n1", "--r", "one"]).ok().json();
    assert_eq!((&one["values"], &one["replies"]), (&serde_json::json!(["old"]), &serde_json::json!(["n1"])));
    let put = |value: &str, via: &str, w: &str| {
        lab.run(&["put", "k", value, "--context", &context, "--via", via, "--w", w, "--json"]).ok().json()
    };
    assert_eq!(put("left", "n1", "one")["acks"], serde_json::json!(["n1"]));
    assert_eq!(put("right", "n2", "majority")["acks"], serde_json::json!(["n2", "n3"]));
    lab.command("heal").ok();
    lab.command("wait").ok();
    let mut both = get(&["--r", "all"]).ok().json();
    let values = both["values"].as_array_mut().unwrap();
    values.sort_by_key(|value| value.as_str().unwrap().to_owned());
    assert_eq!(*values, ["left", "right"]);
    let context = both["context"].as_str().unwrap();
    lab.run(&["put", "k", "merged", "--context", context, "--w", "all"]).ok();
    assert_eq!(get(&["--r", "all"]).ok().json()["values"], serde_json::json!(["merged"]));
}

#[test]
fn lab_serves_its_web_page() {
    let lab = TestLab::start(1);
    let printed = lab.command("web").ok().out;
    let url = printed.split_whitespace().find(|word| word.starts_with("http://")).unwrap();
    let agent = ureq::Agent::from(ureq::Agent::config_builder().proxy(None).build());
    let page = agent.get(url).call().unwrap().into_body().read_to_string().unwrap();
    assert!(page.contains("<title>Starling"), "{page}");
}

#[test]
fn command_runs_under_chaos_and_decides_the_exit_code() {
    let place = Place::new();
    let script =
        r#""$BINARY" set fruit apple --deadline 1m >&2 && "$BINARY" get fruit --deadline 1m; exit 7"#;
    let mut command = place.command(&["lab", "--nodes", "3", "--chaos", "7", "--exec", script]);
    let ran = command.env("BINARY", env!("CARGO_BIN_EXE_starling")).stdin(Stdio::null()).output().unwrap();
    assert_eq!((ran.status.code(), &ran.stdout[..]), (Some(7), &b"apple\n"[..]), "{ran:?}");
}

#[test]
fn exit_code_reports_the_result_of_a_scenario() {
    let place = Place::new();
    let good = place.write("good", b"nodes 3\nat 1s put k v\nexpect committed\n");
    let ran = place.run(&["sim", "--scenario", &good]).ok();
    assert!(ran.out.contains("expectations: 1 met; no invariant violations"), "{ran:#?}");
    let ran = place.run(&["sim", "--scenario", &good, "--trace", "key=k"]).ok();
    assert!(ran.out.contains("replicate #"), "{ran:#?}");
    let json = place.run(&["sim", "--scenario", &good, "--json"]).ok().json();
    assert_eq!((&json["ok"], &json["held"]), (&true.into(), &1.into()));
    let bad = place.write("bad", b"nodes 3\nat 1s put k v\nexpect unknown\n");
    place.run(&["sim", "--scenario", &bad]).failed(1, "line 3: expect unknown, but got: committed by 2");
    let wrong = place.write("wrong", b"at 1s put k v\nat 1s fly n1\n");
    place.run(&["sim", "--scenario", &wrong]).failed(1, "wrong: line 2, column 7: \"fly\" is not a command");
    let clocks = place.write("clocks", b"# x\nonly in sim\nat 1s clock n1 +1h\n");
    place.run(&["lab", "--scenario", &clocks]).failed(1, "only for the simulator (line 2)");
}
