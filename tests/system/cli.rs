//! Tests the command line against a real node: output, exit codes and invalid input.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use serde_json::json;

use crate::program::{Place, eventually, free_address};
use crate::terminal::AtTerminal;

#[test]
fn invalid_command_lines_exit_with_2() {
    let place = Place::new();
    for arguments in [
        &["frobnicate"][..],
        &["put", "k"],
        &["get", "k", "--r", "most"],
        &["get", "k", "--ca", "x"],
        &["put", "k", "v", "--context", "%"],
        &["lab", "status"],
        &["lab", "--detach"],
        &["get", "k", "--connect", "nowhere"],
        &["put", "!", "v", "--base64"],
        &["put", "k", "--help"],
        &["put", "k", "v", "--context", "last"],
        &["delete", "--al"],
        &["get", "--al", "--json"],
    ] {
        let ran = place.run(arguments);
        assert_eq!(ran.code, Some(2), "{arguments:?} {ran:#?}");
        assert!(ran.out.is_empty() && !ran.err.is_empty(), "{ran:#?}");
    }
    place.run(&["--help"]).ok();
    place.run(&["lab", "--help"]).ok();
    assert!(place.run(&["completions", "bash"]).ok().out.contains("starling"));
}

#[test]
fn scenario_accepts_a_seed_and_no_random_options() {
    let place = Place::new();
    let scenario = place.write("one.scenario", b"at 1s put k v\nexpect committed\n");
    let run = |more: &[&str]| place.run(&[&["sim", "--scenario", &scenario], more].concat());
    for more in [
        &["--count", "2"][..],
        &["--jobs", "1"],
        &["--nodes", "3"],
        &["--clients", "1"],
        &["--keys", "1"],
        &["--rate", "9"],
        &["--replicas", "1"],
        &["--minutes", "1"],
        &["--seconds", "9"],
        &["--faults", "crash"],
        &["--only-faults", "1"],
        &["--twice"],
        &["--short"],
        &["--no-shrink"],
        &["--stop-after", "1"],
    ] {
        run(more).failed(2, more[0]);
    }
    let trace = |more: &[&str]| run(&[&["--trace", "all"], more].concat()).ok().out;
    assert_eq!(trace(&[]), trace(&["--seed", "1"]));
    assert_ne!(trace(&[]), trace(&["--seed", "2"]));
}

#[test]
fn unreachable_cluster_is_reported_as_json() {
    let place = Place::new();
    place.create_ca();
    let address = free_address().to_string();
    let get = place.run(&["get", "k", "--json", "--connect", &address]).failed(1, "no node could be reached");
    let answer = get.json();
    assert_eq!((&answer["outcome"], &answer["error"]["code"]), (&json!("unavailable"), &json!("connection")));
    let put = place.run(&["put", "k", "v", "--json", "--connect", &address]).failed(1, &address);
    assert_eq!(put.json()["outcome"], "not_applied");
    place.run(&["get", "k", "--lab", &place.text("none")]).failed(1, "there is no lab in");
}

#[test]
fn siblings_are_never_piped_as_one_value() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let run = |arguments: &[&str]| place.run(&[arguments, &["--connect", &address]].concat());
    for (key, value) in [("k", "v1"), ("k", "v2"), ("one", "v1 | v2")] {
        run(&["put", key, value]).ok();
    }
    for arguments in [&["get", "k"][..], &["get", "aw==", "--base64"]] {
        assert_eq!(run(arguments).failed(1, "--json").failed(1, "--latest").out, "");
    }
    assert_eq!(run(&["get", "k", "--latest"]).ok().out, "v2\n");
    assert_eq!(run(&["get", "k", "--json"]).ok().json()["values"], json!(["v1", "v2"]));
    for arguments in [&["get", "k", "one"], &["list", "", "--values"]] {
        let out = run(arguments).ok().out;
        assert!(out.contains("k: v1 | v2") && out.contains(r#"one: "v1 | v2""#), "{out}");
    }
    AtTerminal::run(&place, &["get", "k", "--connect", &address]).see("v1\r\nv2\r\n");
}

#[test]
fn several_keys_are_read_at_once() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let run = |arguments: &[&str]| place.run(&[arguments, &["--connect", &address]].concat());
    for key in ["a", "b"] {
        run(&["put", key, &format!("of-{key}")]).ok();
    }
    let got = run(&["get", "a", "none", "b", "--r", "all"]).ok().out;
    let lines: Vec<&str> = got.lines().collect();
    assert!(lines[0].starts_with("a: of-a  (") && lines[2].starts_with("b: of-b  ("), "{got}");
    assert!(lines[1].starts_with("none: absent") && lines.len() == 3, "{got}");
    let answers = run(&["get", "b", "a", "--json"]).ok().json_lines();
    let values: Vec<_> = answers.iter().map(|answer| &answer["values"][0]).collect();
    assert_eq!(values, ["of-b", "of-a"]);
    let mixed = run(&["get", "a", &"k".repeat(5_000)]).failed(1, "key");
    assert!(mixed.out.starts_with("a: of-a"), "{mixed:?}");
    run(&["get", "a", "--al"]).failed(2, "--al");
}

#[test]
fn keys_are_listed_in_order_and_exported_for_an_import() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let run = |arguments: &[&str], input: &str| {
        place.run_with(&[arguments, &["--connect", &address]].concat(), input)
    };
    run(&["list"], "").ok();
    let rows = "user:2\tb\nuser:1\ta\nuser:10\tc\nother\td\n";
    run(&["import", &place.write("rows.tsv", rows.as_bytes())], "").ok();
    run(&["put", "/w==", "//8=", "--base64"], "").ok();
    run(&["put", "user:2", "b2"], "").ok();
    let list = |arguments: &[&str]| run(&[&["list"], arguments].concat(), "").ok();
    assert_eq!(list(&["user:"]).out, "user:1\nuser:10\nuser:2\n");
    assert_eq!(list(&[]).out, "other\nuser:1\nuser:10\nuser:2\nbase64:/w==\n");
    let page = list(&["user:", "--limit", "2"]);
    assert!(page.out == "user:1\nuser:10\n" && page.err.contains("--after user:10"), "{page:?}");
    assert_eq!(list(&["user:", "--after", "user:10", "--limit", "2"]).out, "user:2\n");
    assert_eq!(list(&["--from", "p", "--to", "user:2"]).out, "user:1\nuser:10\n");
    assert_eq!(list(&["user:2", "--values"]).out, "user:2: b | b2\n");
    assert_eq!((list(&["--count"]).out, list(&["none"]).out), ("5\n".to_owned(), String::new()));
    let json = list(&["user:1", "--values", "--json"]).json();
    assert_eq!((&json["keys"], &json["next"]), (&json!(["user:1", "user:10"]), &json!(null)));
    assert_eq!(json["records"][1]["values"], json!(["c"]));
    run(&["list", "--limit", "0"], "").failed(2, "--limit");

    let file = place.text("all.jsonl");
    let exported = run(&["export", &file, "--newest"], "").ok();
    assert!(exported.err.contains("5 keys exported; 1 of them have concurrent values"), "{exported:?}");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains(r#"{"key":"user:2","value":"b2"}"#), "{text}");
    assert!(text.contains(r#"{"key":{"base64":"/w=="},"value":{"base64":"//8="}}"#), "{text}");
    let (first, rest) = text.split_once('\n').unwrap();
    place.write("all.jsonl.partial", format!("{first}\n{}", &rest[..9]).as_bytes());
    run(&["export", &file, "--resume", "--newest"], "").ok();
    assert_eq!(
        std::fs::read_to_string(&file).unwrap(),
        text,
        "a partial file without its cursor is exported again"
    );
    let imported = run(&["import", &file, "--json"], "").ok().json();
    assert_eq!(imported["unchanged"], 4, "{imported}");
    let siblings =
        run(&["export", "-", "--siblings", "--prefix", "user:1", "--after", "user:1"], "").ok().json();
    assert_eq!((&siblings["key"], &siblings["values"]), (&json!("user:10"), &json!(["c"])));
    run(&["export", &place.text("none/all.jsonl")], "").failed(1, "cannot create");
    run(&["delete", "user:1"], "").ok();

    let lines = "list user:\nlist limit=1 values\n{\"op\":\"list\",\"prefix\":\"user:\",\"count\":true}\n";
    let answers = run(&["shell", "--json"], lines).ok().json_lines();
    assert_eq!((&answers[0]["keys"], &answers[2]["count"]), (&json!(["user:10", "user:2"]), &json!(2)));
    assert_eq!((&answers[1]["records"][0]["values"], &answers[1]["next"]), (&json!(["d"]), &json!("other")));
}

#[test]
fn value_comes_from_a_file_or_from_standard_input() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let run = |arguments: &[&str], input: &str| {
        place.run_with(&[arguments, &["--connect", &address]].concat(), input)
    };
    let file = place.write("value", b"\xff\0--w\r\n");
    run(&["put", "k", "--file", &file], "").ok();
    assert_eq!(run(&["get", "k", "--json"], "").ok().json()["values"], json!([{"base64": "/wAtLXcNCg=="}]));
    let copy = place.text("copy");
    run(&["get", "k", "--file", &copy], "").ok();
    assert_eq!(std::fs::read(&copy).unwrap(), std::fs::read(&file).unwrap());
    run(&["get", "none", "--file", &copy], "").failed(1, "has no value");
    run(&["put", "k", "another"], "").ok();
    run(&["get", "k", "--file", &copy], "").failed(1, "2 concurrent values");
    assert_eq!(std::fs::read(&copy).unwrap(), std::fs::read(&file).unwrap(), "nothing was written");
    run(&["get", "k", "--latest", "--file", &copy], "").ok();
    assert_eq!(std::fs::read(&copy).unwrap(), b"another");
    run(&["put", "text", "--stdin"], "Grüße\n").ok();
    assert_eq!(run(&["get", "text", "--json"], "").ok().json()["values"], json!(["Grüße\n"]));
    run(&["put", "empty", "--stdin"], "").ok();
    assert_eq!(run(&["get", "empty", "--json"], "").ok().json()["values"], json!([""]));

    run(&["put", "k2", "v", "--file", &file], "").failed(2, "cannot be used with");
    run(&["put", "k2", "--stdin", "--file", &file], "").failed(2, "cannot be used with");
    run(&["put", "k2", "--file", &place.text("none")], "").failed(1, "cannot open");
    run(&["put", "k2", "--file", &place.text("")], "").failed(1, "cannot read");
    let endless = ["put", "k2", "--file", "/dev/zero"];
    run(&endless, "").failed(1, "too large for a value");
    assert_eq!(run(&["get", "k2", "--json"], "").ok().json()["values"], json!([]));
}

#[test]
fn connection_settings_come_from_the_environment_and_a_file() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let run = |variables: &[(&str, &str)]| {
        let mut command = place.command(&["get", "k", "--json"]);
        command.envs(variables.iter().copied());
        let output = command.output().unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stdout).unwrap() + &String::from_utf8_lossy(&output.stderr),
        )
    };
    assert_eq!(run(&[("STARLING_CONNECT", &address)]).0, Some(0));
    let settings = place.path("config/client.toml");
    let write = |text: &str| std::fs::write(&settings, text).unwrap();
    write(&format!("connect = {address:?}"));
    assert_eq!(run(&[]).0, Some(0));
    let elsewhere = free_address().to_string();
    let (code, said) = run(&[("STARLING_CONNECT", &elsewhere)]);
    assert!(code == Some(1) && said.contains(&elsewhere), "the environment overrides the file: {said}");

    let refused = |variables: &[(&str, &str)], reason: &str| {
        let (code, said) = run(variables);
        assert!(code == Some(2) && said.contains(reason), "{reason:?}: {code:?} {said}");
    };
    refused(&[("STARLING_CONNECT", &address), ("STARLING_CA", "ca.pem")], "STARLING_CERT is missing");
    refused(&[("STARLING_CONNECT", &address), ("STARLING_LAB", "lab")], "are mutually exclusive");
    write("conect = 'a:1'");
    refused(&[], "client.toml");
    refused(&[], "conect");
    write("key = '-----BEGIN PRIVATE KEY-----'");
    refused(&[], "contains a private key");
    place.run(&["get", "k", "--lab", &place.text("none")]).failed(1, "there is no lab in");
}

#[test]
fn shell_answers_every_line_in_order_and_survives_invalid_ones() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let mut child = place
        .command(&["shell", "--json", "--connect", &address])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    // Each answer is read before the next line is written, so this fails if output is buffered.
    let mut ask = |line: &str| -> serde_json::Value {
        writeln!(input, "{line}").unwrap();
        let mut answer = String::new();
        output.read_line(&mut answer).unwrap();
        serde_json::from_str(&answer).unwrap()
    };
    assert_eq!(ask(r#"put "my key" 'v 1' w=all"#)["key"], "my key");
    let got = ask(r#"{"op":"get","key":"my key"}"#);
    assert_eq!(got["values"], json!(["v 1"]));
    let bad = ask("put k");
    assert_eq!((&bad["op"], &bad["error"]["code"]), (&json!(null), &json!("bad_request")));
    assert_eq!(ask("{\"op\":\"get\"")["outcome"], "not_applied");
    let context = got["context"].as_str().unwrap();
    assert_eq!(ask(&format!("put 'my key' v2 context={context}"))["siblings"], 1);
    assert_eq!(ask("delete 'my key'")["op"], "delete");
    assert_eq!(ask("get absent r=1 atomic")["outcome"], "ok");
    drop(input);
    assert_eq!(child.wait().unwrap().code(), Some(1), "two lines were bad");
    let words = place.run_with(&["shell", "--connect", &address], "put a 1\nget a\n\nexit\nget b\n").ok();
    assert_eq!(words.out.lines().count(), 2, "{words:#?}");
    let script =
        "starling> PUT color #ff0000 VIA=N1\nput color #00ff00 context=last # resolves\nget color\nEXIT\n";
    let words = place.run_with(&["shell", "--connect", &address], script).ok();
    assert!(words.out.contains("\ncolor: #00ff00  (n1 replied)"), "{words:#?}");
    place.run_with(&["shell", "--connect", &address], "put new v context=last\n").failed(1, "");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn node_named_in_another_case_uses_one_connection() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let mut shell = place.command(&["shell", "--connect", &address]);
    let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut input, output) = (shell.stdin.take().unwrap(), shell.stdout.take().unwrap());
    let mut answers = BufReader::new(output).lines();
    let sockets = [(); 3].map(|()| {
        input.write_all(b"get k via=N1\n").unwrap();
        assert!(answers.next().unwrap().unwrap().starts_with("k: absent"));
        let open = std::fs::read_dir(format!("/proc/{}/fd", shell.id())).unwrap();
        let links = open.filter_map(|file| std::fs::read_link(file.unwrap().path()).ok());
        links.filter(|link| link.to_string_lossy().starts_with("socket:")).count()
    });
    drop(input);
    assert!(shell.wait().unwrap().success());
    assert_eq!(sockets, [sockets[0]; 3]);
}

#[test]
fn import_reports_invalid_lines_and_repeating_it_changes_nothing() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let mut lines: Vec<String> = (0..300)
        .map(|n| json!({"key": format!("p{n}"), "value": format!("v{n}\n"), "x": n}).to_string())
        .collect();
    lines.insert(7, "{broken".to_owned());
    lines.push(json!({"key": "p0", "value": "last"}).to_string());
    lines.push(json!({"key": "big", "value": "x".repeat(2 << 20)}).to_string());
    let file = place.write("packages.jsonl", lines.join("\n").as_bytes());
    let flags = ["--json", "--ignore-extra", "--allow-repeated-keys", "--connect", &address];
    let import = || place.run(&[&["import", &file][..], &flags].concat());
    let first = import().failed(1, "line 8, column 2: ");
    assert!(first.err.contains("line 303: not loaded"), "{}", first.err);
    let summary = first.json();
    assert_eq!(
        (&summary["written"], &summary["failed"], &summary["malformed"]),
        (&json!(301), &json!(1), &json!(1))
    );
    let get = |key: &str| place.run(&["get", key, "--json", "--connect", &address]).ok().json();
    assert_eq!((&get("p0")["values"], &get("p299")["values"]), (&json!(["last"]), &json!(["v299\n"])));
    let before = get("p5");
    let second = import().failed(1, "line 8, column 2: ").json();
    // p0 is in the file twice: the first line restores the old value, which the last line replaces again.
    assert_eq!((&second["written"], &second["unchanged"]), (&json!(2), &json!(299)));
    assert_eq!(get("p5"), before);
    assert_eq!(get("p0")["values"], json!(["last"]));

    let tsv = place.write("words.tsv", b"key\tvalue\na\t1\nb\t2\n");
    let progress = place.text("progress");
    let import = ["import", &tsv, "--resume", &progress, "--connect", &address];
    assert!(place.run(&import).ok().out.starts_with("2 records, 2 written"));
    assert!(place.run(&import).ok().out.starts_with("0 records"), "nothing is left to do");
    place.run(&["import", &place.text("none"), "--connect", &address]).failed(1, "cannot read");
}

#[test]
fn bench_measures_puts_and_gets() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let arguments =
        ["bench", "--seconds", "1", "--keys", "100", "--in-flight", "8", "--json", "--connect", &address];
    let result = place.run(&arguments).ok().json();
    assert_eq!(result["failed"], 0, "{result}");
    for kind in ["put", "get"] {
        assert!(result[kind]["operations"].as_u64().unwrap() > 0, "{result}");
        assert!(result[kind]["p99_us"].as_u64().unwrap() >= result[kind]["p50_us"].as_u64().unwrap());
    }
    assert!(result["nodes_cpu_us_per_operation"].as_f64().unwrap() > 0.0, "{result}");
}

#[test]
fn bench_keeps_to_its_rate() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let load = ["bench", "--mix", "update", "--distribution", "zipf", "--rate", "100", "--keys", "50"];
    let time = ["--warm-up", "0", "--seconds", "2", "--json", "--connect", &address];
    let result = place.run(&[&load[..], &time[..]].concat()).ok().json();
    let operations = result["operations"].as_u64().unwrap();
    assert!((1..=200).contains(&operations) && result["failed"] == 0, "{result}");
    let buckets = result["update"]["histogram_us"].as_array().unwrap();
    assert_eq!(buckets.iter().map(|bucket| bucket[1].as_u64().unwrap()).sum::<u64>(), operations);
}

#[test]
#[ignore = "runs in .ci/full"]
fn simulation_of_a_seed_is_repeatable() {
    let place = Place::new();
    let run = || place.run(&["sim", "--seed", "3", "--seconds", "5", "--json"]).ok().json();
    assert_eq!(run(), run());
    assert_eq!(run()["ok"], true);
}

#[test]
#[ignore = "runs in .ci/full"]
fn simulated_seeds_are_reported_in_order_with_totals() {
    let place = Place::new();
    let run = |jobs| {
        let words = ["sim", "--seed", "3", "--count", "5", "--seconds", "2", "--json", "--jobs", jobs];
        place.run(&words).ok().json_lines()
    };
    let (alone, together) = (run("1"), run("3"));
    assert_eq!(alone.len(), 6, "five seeds and the totals");
    assert_eq!(alone[..5], together[..5]);
    let operations: u64 = alone[..5].iter().map(|seed| seed["operations"].as_u64().unwrap()).sum();
    assert_eq!(alone[5]["operations"].as_u64(), Some(operations));
    assert!(operations > 0 && alone[5]["totals"] == true && alone[5]["seeds"] == 5, "{}", alone[5]);
}

#[test]
fn trace_is_written_to_a_file() {
    let place = Place::new();
    let file = place.text("trace.txt");
    place.run(&["sim", "--seed", "3", "--seconds", "2", "--trace", &file]).ok();
    let written = std::fs::read_to_string(&file).unwrap();
    assert!(written.contains("gossip") && written.contains("everything heals"), "{written}");
    place.run(&["sim", "--count", "2", "--trace", &file]).failed(2, "one seed");
}

#[test]
fn node_that_cannot_start_says_why() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let (data, other) = (place.text("data"), place.text("other"));
    let free = free_address().to_string();
    place.run(&["node", "--data", &data, "--name", "n1", "--listen", &free]).failed(1, "data");
    place
        .run_unreserved(&["node", "--data", &other, "--name", "n2", "--listen", &address])
        .failed(1, "is in use");
    let config = place.write("node.toml", b"data = 'x'\nseed = ['a:1']\n");
    place.run(&["node", "--config", &config]).failed(1, "unknown field `seed`").failed(1, "`seeds`");
    place.run(&["node", "--listen", &free]).failed(1, "--data DIR");
    place.run(&["node", "--data", &other, "--log", "x=y=z"]).failed(2, "--log");
}

#[test]
fn only_certificates_from_the_cluster_ca_are_accepted() {
    let place = Place::new();
    let (authority, certs) = (place.text("authority"), place.text("certs"));
    place.run(&["cert", "authority", "--dir", &authority, "--name", "prod"]).ok();
    place.run(&["cert", "authority", "--dir", &authority]).failed(1, "authority");
    let issue = |arguments: &[&str]| {
        let all = [&["cert"], arguments, &["--authority", &authority, "--out", &certs]].concat();
        place.run(&all).ok();
    };
    issue(&["node", "--cluster", "prod", "--name", "n1"]);
    issue(&["client", "--name", "app"]);
    issue(&["client", "--name", "boss", "--role", "admin"]);
    issue(&["client", "--name", "guest", "--role", "reader"]);
    let file = |name: &str| place.text(&format!("certs/{name}"));
    let (ca, pem, key) = (file("ca.pem"), file("n1.pem"), file("n1.key"));
    let (address, data) = (free_address().to_string(), place.text("data"));
    let tls = ["--ca", &ca, "--cert", &pem, "--key", &key];
    let named = ["--data", &data, "--listen", &address, "--cluster", "prod"];
    place.run(&[&["node", "--name", "n2"], &named[..], &tls].concat()).failed(1, "starling cert node");
    let _node = place.node(&[&["--name", "n1"], &named[..], &tls].concat());
    let run = |arguments: &[&str], who: &str| {
        let (cert, key) = (file(&format!("{who}.pem")), file(&format!("{who}.key")));
        place
            .run(&[arguments, &["--connect", &address, "--ca", &ca, "--cert", &cert, "--key", &key]].concat())
    };
    eventually("the node serves", || run(&["put", "k", "v"], "app").code == Some(0));
    assert_eq!(run(&["get", "k"], "guest").ok().out, "v\n");
    run(&["put", "k", "v"], "guest").failed(1, "not applied");
    run(&["explain", "k"], "boss").ok();
    // Without `--ca` the client uses the development authority, which the node does not trust.
    place.create_ca();
    place.run(&["get", "k", "--connect", &address]).failed(1, "no node could be reached");
    run(&["get", "k"], "app").ok();
}

#[test]
#[ignore = "runs in .ci/full"]
fn scale_measurement_meets_its_targets_and_writes_a_plot() {
    let directory = tempfile::tempdir().unwrap();
    let plot = directory.path().join("scale.svg");
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_starling"));
    let output = command
        .args(["sim", "--scale", "10", "--minutes", "1", "--json", "--plot"])
        .arg(&plot)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    for (field, allowed) in [
        ("/idle/mean_bytes_per_second", 1..10_000),
        ("/crash_known_ms", 1..10_000),
        ("/convergence_ms", 1..30_000),
        ("/false_verdicts", 0..1),
        ("/join/requests", 1_000..10_000),
        ("/join/failed_requests", 0..1),
        ("/zone_restart/failed_requests", 0..1),
    ] {
        assert!(allowed.contains(&json.pointer(field).unwrap().as_u64().unwrap()), "{field} in {json}");
    }
    assert!(std::fs::read_to_string(plot).unwrap().contains("Idle traffic per node"));
}
