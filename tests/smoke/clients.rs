//! Access to keys from the command line, over HTTP and through the Redis gateway. `tests/client` covers the Rust
//! library.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use serde_json::json;

use crate::lab::TestLab;
use crate::program::{PATIENCE, Place};

/// The value of a shell variable in the output of a lab command.
fn variable<'a>(printed: &'a str, name: &str) -> &'a str {
    printed.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('=')).unwrap()
}

#[test]
fn readme_commands_print_the_documented_output() {
    let example = include_str!("../../README.md").split("```console\n").nth(2).unwrap();
    let steps =
        example.split("```").next().unwrap().split("$ starling ").filter_map(|step| step.split_once('\n'));
    let place = Place::new();
    let run = |line: &str| {
        place.command(&Vec::from_iter(line.split(' '))).current_dir(place.path("")).output().unwrap()
    };
    // Run them all first, because the last one stops the lab.
    let results = Vec::from_iter(steps.map(|(line, shown)| (run(line), shown)));
    assert_eq!(results.len(), 4);
    for (ran, shown) in results {
        let printed = [&ran.stdout[..], &ran.stderr].concat();
        assert!(
            ran.status.success() && printed.starts_with(shown.split('…').next().unwrap().as_bytes()),
            "{ran:?}"
        );
    }
}

#[test]
fn value_put_over_http_is_watched_through_another_node() {
    let lab = TestLab::start(3);
    let printed = lab.command("http").ok().out;
    let [token, n1, n2] = ["TOKEN", "N1", "N2"].map(|name| variable(&printed, name));
    let bearer = format!("Bearer {token}");
    let agent =
        ureq::Agent::from(ureq::Agent::config_builder().proxy(None).timeout_global(Some(PATIENCE)).build());
    agent.put(format!("{n1}/v1/value?key=fruit")).header("Authorization", &bearer).send("apple").unwrap();
    let watch = agent.get(format!("{n2}/v1/watch?prefix=fruit&existing")).header("Authorization", &bearer);
    let mut events =
        BufReader::new(watch.call().unwrap().into_body().into_reader()).lines().map(Result::unwrap);
    let event = events.find(|line| line.contains("fruit")).unwrap();
    assert!(event.contains("apple"), "{event}");
}

#[test]
fn redis_commands_work_while_a_node_is_down() {
    let lab = TestLab::start(3);
    let printed = lab.command("redis concurrent").ok().out;
    let url = variable(&printed, "REDIS_URL").strip_prefix("redis://default:").unwrap();
    let (token, address) = url.split_once('@').unwrap();
    lab.command("kill n2").ok();
    let mut redis = TcpStream::connect(address).unwrap();
    redis.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(redis, "AUTH {token}\r\nSET hits 41\r\nINCR hits\r\nQUIT\r\n").unwrap();
    let mut replies = String::new();
    redis.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, "+OK\r\n+OK\r\n:42\r\n+OK\r\n");
    assert_eq!(lab.run(&["get", "hits"]).ok().out, "42\n");
}

#[test]
fn operations_work_as_single_commands() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let run = |arguments: &[&str]| place.run(&[arguments, &["--connect", &address]].concat());

    let absent = run(&["get", "k", "--json"]).ok().json();
    assert_eq!(
        (&absent["values"], &absent["deleted"], &absent["context"]),
        (&json!([]), &json!(false), &json!(null))
    );
    let put = run(&["put", "k", "v1", "--json"]).ok().json();
    assert_eq!(
        (&put["outcome"], &put["siblings"], &put["acks"]),
        (&json!("committed"), &json!(1), &json!(["n1"]))
    );
    let got = run(&["get", "k"]).ok();
    assert_eq!(got.out, "v1\n");
    assert!(got.err.contains("context=") && got.err.contains("n1 replied"), "{got:#?}");
    let blind = run(&["put", "k", "v2", "--json"]).ok().json();
    assert_eq!(blind["siblings"], 2);
    let both = run(&["get", "k", "--json", "--atomic"]).ok().json();
    assert_eq!(both["values"].as_array().unwrap().len(), 2);
    assert_eq!(run(&["get", "k", "--latest"]).ok().out, "v2\n");
    let context = both["context"].as_str().unwrap();

    run(&["put", "other", "x", "--context", context]).failed(1, "another key");
    let mut forged = context.to_owned();
    forged.replace_range(20..21, if &forged[20..21] == "A" { "B" } else { "A" });
    let refused = run(&["put", "k", "x", "--context", &forged, "--json"]);
    assert_eq!((refused.code, &refused.json()["error"]["code"]), (Some(1), &json!("context_damaged")));
    run(&["put", &"k".repeat(5_000), "v"]).failed(1, "key");
    assert_eq!(
        run(&["get", "k", "--json"]).ok().json()["values"].as_array().unwrap().len(),
        2,
        "nothing changed"
    );

    run(&["put", "k", "v3", "--context", context]).ok();
    assert_eq!(run(&["get", "k", "--json"]).ok().json()["values"], json!(["v3"]));
    run(&["delete", "k"]).ok();
    let deleted = run(&["get", "k", "--json"]).ok().json();
    assert_eq!((&deleted["values"], &deleted["deleted"]), (&json!([]), &json!(true)));

    run(&["put", "/w==", "AP8=", "--base64"]).ok();
    assert_eq!(run(&["get", "/w==", "--base64"]).ok().out, "AP8=\n");
    let bytes = run(&["get", "/w==", "--base64", "--json"]).ok().json();
    assert_eq!((&bytes["key"], &bytes["values"]), (&json!({"base64": "/w=="}), &json!([{"base64": "AP8="}])));

    assert!(run(&["explain", "k"]).ok().out.contains("a deletion by"));
    assert_eq!(run(&["members", "--json"]).ok().json()["stage"], "active");
    assert_eq!(run(&["ring", "--json"]).ok().json()["slots"], 16_384);
    assert_eq!(run(&["ring", "k", "--json"]).ok().json()["owners"], json!(["n1"]));
    run(&["get", "k", "--via", "n7"]).failed(1, "no node n7");
    let behind = |arguments: &[&str]| {
        place.run(&[&[arguments[0], "--connect", &address, "--"], &arguments[1..]].concat())
    };
    behind(&["put", "--al", "--help"]).ok();
    assert_eq!(behind(&["get", "--al"]).ok().out, "--help\n");
    behind(&["delete", "--al"]).ok();
}
