//! Tests `starling import` against a real node: malformed files, refused records, and imports that end early.

mod files;

use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::program::{Node, Place, Ran, eventually, is_installed, signal};

/// A cluster of one node, and a directory for files.
struct ImportTest {
    place: Place,
    address: String,
    node: Node,
}

impl ImportTest {
    fn new() -> ImportTest {
        let place = Place::new();
        let (node, address) = place.lone_node();
        ImportTest { place, address, node }
    }

    fn import(&self, name: &str, content: &[u8], more: &[&str]) -> Ran {
        let file = self.place.write(name, content);
        self.place.run(&[&["import", &file, "--json", "--connect", &self.address], more].concat())
    }

    fn get(&self, key: &str) -> Value {
        self.place.run(&["get", key, "--json", "--connect", &self.address]).ok().json()["values"].clone()
    }
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

fn gzip(text: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(text, flate2::Compression::fast()).read_to_end(&mut packed).unwrap();
    packed
}

#[test]
fn text_in_tab_separated_files_is_stored_unchanged() {
    let test = ImportTest::new();
    let ran = test.import("quotes.tsv", b"q\t\"a, b\"\nt\tx\ty\nc\t a;b,c \n", &[]).ok();
    for warning in ["line 2: everything after the first tab", "line 3: white space around values"] {
        assert!(ran.err.contains(warning), "{ran:#?}");
    }
    assert!(ran.err.contains("line 1: quotes around values") && ran.err.contains("--format csv"), "{ran:#?}");
    assert_eq!(
        (test.get("q"), test.get("t"), test.get("c")),
        (json!(["\"a, b\""]), json!(["x\ty"]), json!([" a;b,c "]))
    );
    test.import("quotes.tsv", b"q\t\"a, b\"\n", &["--format", "csv", "--columns", "1,2"]).ok();
    assert_eq!(test.get("q"), json!(["a, b"]));
    test.import("bytes.tsv", b"raw\t\xff\xfe\n", &["--encoding", "binary"]).ok();
    assert_eq!(test.get("raw"), json!([{"base64": "//4="}]));
}

#[test]
fn errors_are_reported_once_with_their_position_and_the_rest_is_loaded() {
    let test = ImportTest::new();
    let latin: Vec<u8> = (0..50).flat_map(|n| format!("k{n}\tM%ller\n").into_bytes()).collect();
    let mut umlauts = [0xfc, 0xf6, 0xe4].into_iter().cycle();
    let latin: Vec<u8> =
        latin.into_iter().map(|byte| if byte == b'%' { umlauts.next().unwrap() } else { byte }).collect();
    let ran = test.import("latin.tsv", &[&latin[..], b"ok\t1\n"].concat(), &[]);
    let ran = ran.failed(1, "line 1, column 5: ").failed(1, "--encoding windows-1252");
    assert_eq!((ran.err.matches("\nline ").count(), &ran.json()["malformed"]), (1, &json!(50)), "{ran:#?}");
    assert_eq!(test.get("ok"), json!(["1"]));

    for (name, content, why) in [
        (
            "comma.jsonl",
            "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"ok\",\"value\":\"2\",}\n",
            "line 2, column 25: trailing comma",
        ),
        ("deep.json", "[\n {\"key\":\"a\",\n  \"value\":null}\n]", "line 3, column 11: the value is null"),
        ("cut.json", "[{\"key\":\"a\",\"value\":\"1\"},\n", "end of file inside the array"),
        ("map.json", "{\"price\":\"12.50\",\"size\":\"XL\"}", "jq -c 'to_entries[]'"),
        ("wide.csv", "key,value\na,1\nb,Hello, world\n", "line 3: 3 columns instead of 2"),
        ("quote.csv", "key,value\na,1\nb,\"x\nc,3\n", "line 3, column 3: unterminated quoted cell"),
        (
            "stray.csv",
            "key,value\nb,\"x\"y\na,1\n",
            "line 2, column 6: unexpected text after the closing quote",
        ),
        (
            "long.tsv",
            &format!("{}\na\t1\n", "x".repeat(17 << 20)),
            "line 1: the record exceeds the limit of 16 MiB",
        ),
    ] {
        let ran = test.import(name, content.as_bytes(), &[]).failed(1, why);
        let summary = ran.json();
        let loaded = if matches!(name, "deep.json" | "map.json") { 0 } else { 1 };
        assert_eq!(
            (&summary["records"], &summary["malformed"]),
            (&json!(loaded), &json!(1)),
            "{name}: {ran:#?}"
        );
    }
    assert_eq!(test.import("quote.csv", b"key,value\na,\"1\n", &[]).json()["stopped_at_line"], 2);

    for (name, content, why) in [
        ("ids.csv", &b"id,name,price\n1,a,2\n"[..], "--columns 1,2"),
        ("book.xlsx", b"PK\x03\x04xxxx", "save the sheet as CSV"),
        ("packed.xz", b"\xfd7zXZ\0xx", "xz -dc FILE | starling import -"),
    ] {
        let ran = test.import(name, content, &[]).failed(1, why);
        assert!(ran.out.is_empty() && ran.err.lines().count() == 1, "{ran:#?}");
    }
    let packed = gzip(&latin);
    let cut = test.import("cut.gz", &packed[..packed.len() - 12], &["--encoding", "latin1"]);
    assert!(!cut.failed(1, "cannot read the rest of").json()["stopped_at_line"].is_null());
}

#[test]
fn resumed_import_skips_only_loaded_records() {
    let test = ImportTest::new();
    let progress = test.place.text("progress");
    let resume = ["--resume", &progress];
    let records = |ran: &Ran| ran.json()["records"].as_u64().unwrap();

    test.import("r.tsv", b"r1\tone\nr2 two\nr3\tthree\n", &resume).failed(1, "line 2: ");
    test.import("r.tsv", b"r1\tone\nr2 two\nr3\tthree\n", &resume).failed(1, "line 2: ");
    let fixed = test.import("r.tsv", b"r1\tone\nr2\ttwo\nr3\tthree\n", &resume).ok();
    assert_eq!((records(&fixed), test.get("r2")), (2, json!(["two"])), "{fixed:#?}");
    let longer = test.import("r.tsv", b"r1\tone\nr2\ttwo\nr3\tthree\nr4\tfour\n", &resume).ok();
    assert_eq!((records(&longer), test.get("r4")), (1, json!(["four"])), "{longer:#?}");

    // A last line without a line feed may become longer when the file grows.
    std::fs::remove_file(&progress).unwrap();
    assert_eq!(records(&test.import("g.tsv", b"g1\t1\ng2\t2", &resume).ok()), 2);
    let grown = test.import("g.tsv", b"g1\t1\ng2\t25 red\tx\n", &resume).ok();
    assert_eq!((records(&grown), test.get("g2")), (1, json!(["25 red\tx"])), "{grown:#?}");

    let other = test.import("s.tsv", b"s1\tone\ns2\ttwo\ns3\tthree\ns4\tfour\ns5\tfive\n", &resume).ok();
    assert!(records(&other) == 5 && other.err.contains("different input file"), "{other:#?}");
    let encoded = test.import("s.tsv", b"s1\tone\n", &["--base64", "--resume", &progress]);
    assert!(encoded.err.contains("different format options"), "{encoded:#?}");

    // The records before the resume position still count as earlier occurrences of their keys.
    std::fs::remove_file(&progress).unwrap();
    test.import("t.tsv", b"t1\tone\n", &resume).ok();
    let repeated = test.import("t.tsv", b"t1\tone\nt1\ttwo\n", &resume).failed(1, "resuming at line 2");
    assert_eq!((&repeated.json()["repeated"], test.get("t1")), (&json!(1), json!(["one"])));

    test.import("t.tsv", b"t1\tone\n", &["--resume", "/dev/zero"]).failed(1, "would be overwritten");
    test.place.write("progress", b"my\tdata\n");
    test.import("t.tsv", b"t1\tone\n", &resume).failed(1, "would be overwritten");
    assert_eq!(std::fs::read(&progress).unwrap(), b"my\tdata\n");

    let text = "key\tvalue\r\nu1\t1\r\nu2\t2\r\n";
    let array = r#"[{"key":"u1","value":"1"},{"key":"u2","value":"2"}]"#;
    for (name, content) in [
        ("u.txt", utf16(&format!("\u{feff}{text}"), u16::to_le_bytes)),
        ("u.tsv.gz", gzip(text.as_bytes())),
        ("u.csv", text.replace('\t', ",").into()),
        ("u.json", array.into()),
    ] {
        std::fs::remove_file(&progress).unwrap();
        assert_eq!(records(&test.import(name, &content, &resume).ok()), 2, "{name}");
        let again = test.import(name, &content, &resume).ok();
        assert_eq!(records(&again), 0, "{name}: {again:#?}");
    }

    std::fs::remove_file(&progress).unwrap();
    test.import("v.json", br#"[{"key":"v1"},{"key":"v2","value":"2"}]"#, &resume).failed(1, "missing field");
    let fixed =
        test.import("v.json", br#"[{"key":"v1","value":"1"},{"key":"v2","value":"2"}]"#, &resume).ok();
    assert_eq!((records(&fixed), test.get("v1")), (2, json!(["1"])), "{fixed:#?}");

    // Progress of an import into another cluster is not used.
    let elsewhere = ImportTest::new();
    let there = elsewhere.import("u.json", array.as_bytes(), &resume).ok();
    assert!(records(&there) == 2 && there.err.contains("different cluster"), "{there:#?}");
}

#[test]
fn import_stops_when_the_cluster_accepts_no_writes() {
    let test = ImportTest::new();
    let lines: String = (0..10_000).map(|n| format!("k{n}\tv\n")).collect();
    let mut child = test
        .place
        .command(&["import", "-", "--json", "--patience", "8s", "--connect", &test.address])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"first\t1\n").unwrap();
    eventually("the first record is imported", || test.get("first") == json!(["1"]));
    signal(test.node.child.id().into(), "-STOP");
    // A write error means that the import ended before it read everything.
    let _ = input.write_all(lines.as_bytes());
    drop(input);
    let ended = child.wait_with_output().unwrap();
    signal(test.node.child.id().into(), "-CONT");
    let errors = String::from_utf8(ended.stderr).unwrap();
    assert_eq!(ended.status.code(), Some(1), "{errors}");
    assert!(errors.contains("others are waiting for the cluster: "), "{errors}");
    assert!(errors.contains("the cluster has not accepted a record for"), "{errors}");
    let summary: Value = serde_json::from_slice(&ended.stdout).unwrap();
    assert_eq!(summary["written"], 1, "{summary}");
    assert!(summary["failed"].as_u64().unwrap() > 0 && !summary["stopped_at_line"].is_null(), "{summary}");
}

#[test]
fn interrupted_import_prints_its_summary() {
    let test = ImportTest::new();
    let mut child = test
        .place
        .command(&["import", "-", "--json", "--connect", &test.address])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"first\t1\nhalf\t12").unwrap();
    eventually("the first record is imported", || test.get("first") == json!(["1"]));
    signal(child.id().into(), "-INT");
    let ended = child.wait_with_output().unwrap();
    assert_eq!(ended.status.signal(), Some(2));
    let summary: Value = serde_json::from_slice(&ended.stdout).unwrap();
    assert_eq!((&summary["written"], &summary["stopped_at_line"]), (&json!(1), &json!(2)), "{summary}");
    assert_eq!(test.get("half"), json!([]), "a partial line must not be imported");
    drop(input);
}

#[test]
fn new_keys_are_bulk_inserted_and_no_key_gets_a_sibling() {
    let test = ImportTest::new();
    let run = |arguments: &[&str]| test.place.run(&[arguments, &["--connect", &test.address]].concat()).ok();
    for (key, value) in [("k1", "old"), ("k2", "v"), ("k3", "deleted")] {
        run(&["put", key, value]);
    }
    run(&["delete", "k3"]);
    let lines = String::from_iter((0..3_000).map(|number| format!("k{number}\tv\n"))) + "k0\tlast\n";
    // An idle node admits two batches of 1,024 records at a time.
    let summary = test
        .import("many.tsv", lines.as_bytes(), &["--in-flight", "4096", "--allow-repeated-keys"])
        .ok()
        .json();
    assert_eq!((&summary["written"], &summary["unchanged"]), (&json!(3_000), &json!(1)), "{summary}");
    let values = ["k0", "k1", "k2", "k3", "k2999"].map(|key| test.get(key));
    assert_eq!(values, ["last", "v", "v", "v", "v"].map(|value| json!([value])));
    let status = run(&["status", "--json"]).json_lines().remove(0);
    assert!(
        status["counts"]["reads"].as_u64().unwrap() < 2_000,
        "the import must not read every key: {status}"
    );
}

#[test]
fn expiry_columns_are_used() {
    let test = ImportTest::new();
    let stored = || test.place.run(&["export", "-", "--connect", &test.address]).ok().json_lines();
    for (name, content) in [
        ("a.csv", "key,value,expires_at_ms\nold,a,1000000000000\nnew,b,4102444800000\nkept,c,\n"),
        ("a.tsv", "Expires At Ms\tkey\tvalue\n1000000000000\told\ta\n4102444800000.0\tnew\tb\n"),
        ("a.jsonl", r#"{"KEY":"new","VALUE":"b","expiresAtMs":"4102444800000"}"#),
    ] {
        assert_eq!(test.import(name, content.as_bytes(), &[]).ok().err, "", "{name}");
        let new = json!({"key": "new", "value": "b", "expires_at_ms": 4_102_444_800_000_u64});
        assert_eq!(stored(), [json!({"key": "kept", "value": "c"}), new], "{name}");
    }
    test.import("a.csv", b"key,value,expires_at_ms\nk,v,2030-01-01\n", &[])
        .failed(1, "line 2: `expires_at_ms` must");
}

#[test]
fn refused_records_are_not_stored() {
    let test = ImportTest::new();
    test.import("a.csv", b"key,value,ttl\ntoken,abc,60\n", &[]).failed(1, "Nothing was imported");
    test.import("a.json", br#"{"key":"token","value":"abc","ttl":60}"#, &[]).failed(1, "would be lost");
    test.import("a.json", br#"[{"key":"token","flags":0,"value":"YWJj"}]"#, &[]).failed(1, "Consul");
    assert_eq!(test.get("token"), json!([]));

    let towns = b"town,region,people\nNeustadt,Hessen,9\nUlm,Schwaben,5\nNeustadt,Pfalz,53\nUlm,Donau,5\n";
    let options = ["--columns", "town,people", "--allow-repeated-keys"];
    let ran =
        test.import("towns.csv", towns, &options[..2]).failed(1, "line 4: the key \"Neustadt\" is repeated");
    assert_eq!((&ran.json()["repeated"], test.get("Neustadt")), (&json!(1), json!(["9"])));
    test.import("towns.csv", towns, &options).ok();
    assert_eq!(test.get("Neustadt"), json!(["53"]));
}

#[test]
fn export_is_read_back_whole_without_any_flag() {
    let test = ImportTest::new();
    let run = |arguments: &[&str]| test.place.run(&[arguments, &["--connect", &test.address]].concat()).ok();
    for words in [
        &["cart", "100"][..],
        &["cart", "200", "--ttl", "1h"],
        &["cart", "\\N"],
        &["twins", "same"],
        &["twins", "same"],
        &["/w==", "/g==", "--base64"],
        &["/w==", "AA==", "--base64"],
        &["year", "v", "--ttl", "365d"],
        &["key", "value"],
        &["typed", r#"{"S":"x"}"#],
        &[" padded", "\"\u{fffd}\""],
        &["session", "web-1 4711 0123456789abcdef", "--ttl", "1h"],
    ] {
        run(&[&["put"], words].concat());
    }
    run(&["map", "put", "map", "eggs", "12", "--ttl", "1h"]);
    run(&["increment", "counter", "5"]);
    let exported = run(&["export", "-"]).out;
    assert!(exported.contains(r#""values":["100","200","\\N"],"expires_at_ms":[null,"#), "{exported}");
    for file in [&exported, &run(&["export", "-", "--siblings"]).out] {
        let target = ImportTest::new();
        target.import("old.tsv", b"cart\told\n", &[]).ok();
        for written in [10, 0] {
            let summary = target.import("all.jsonl", file.as_bytes(), &[]).ok().json();
            assert_eq!((&summary["written"], &summary["siblings"]), (&json!(written), &json!(2)), "{file}");
            assert_eq!(target.place.run(&["export", "-", "--connect", &target.address]).ok().out, exported);
        }
    }
}

#[test]
fn dry_run_shows_the_first_records_and_every_warning_without_a_cluster() {
    let place = Place::new();
    let records = String::from_iter((0..20).map(|number| format!("k{number},v,\n")));
    let file = place.write(
        "users.csv",
        format!("key,value,expires_at_ms\nold,v,1000000000000\n{records}last, v,\nbroken\n").as_bytes(),
    );
    let ran = place
        .run(&["import", &file, "--dry-run", "--prefix", "users/"])
        .failed(1, "line 23: white space around values");
    assert!(ran.err.contains("line 24: only 1 of 3 columns"), "{}", ran.err);
    assert!(
        ran.out.contains("users/k9") && !ran.out.contains("k10") && !ran.out.contains("old"),
        "{}",
        ran.out
    );
    assert!(
        ran.out.ends_with("21 records would be imported; 1 skipped as expired; 1 malformed lines\n"),
        "{}",
        ran.out
    );
    let lines = place.run(&["import", &file, "--dry-run", "--json"]).json_lines();
    assert_eq!(lines[0], json!({"line": 3, "key": "k0", "value": "v", "expires_at_ms": null}));
    assert_eq!((&lines[10]["records"], &lines[10]["written"]), (&json!(22), &json!(0)));
}

#[test]
fn exports_of_other_stores_are_recognised_and_the_manuals_recipes_convert_them() {
    if !is_installed(&["jq", "--version"], "apt install jq") {
        return;
    }
    let test = ImportTest::new();
    let recipes = include_str!("../../docs/applications/import.md")
        .lines()
        .filter(|line| line.contains("| starling import -"));
    let files = ["consul.json", "etcd.json", "dynamodb.json", "cassandra.csv"];
    assert_eq!(recipes.clone().count(), files.len());
    for (recipe, file) in recipes.clone().zip(files) {
        let advice = recipe
            .strip_prefix("jq")
            .map_or("escaped with a backslash", |rest| rest.split_once(file).unwrap().0);
        let ran = test.place.run(&["import", &format!("tests/golden/exports/{file}"), "--dry-run"]);
        ran.failed(1, advice);

        let recipe = recipe.replace("starling import", "\"$0\" import");
        let line = format!("cd tests/golden/exports && {recipe} --prefix {file}/ --connect {}", test.address);
        let shell = test.place.command_of("sh".as_ref(), &["-c", &line, env!("CARGO_BIN_EXE_starling")]);
        assert_eq!(Place::run_command(shell, "").ok().err, "", "{file}");
        for (key, value) in [("empty", ""), ("host", "db.example"), ("motd", "say \"hi\", C:\\new\nnaïve ☃")]
        {
            assert_eq!(test.get(&format!("{file}/{key}")), json!([value]), "{file}");
        }
    }

    // Sort keys become part of the key, leased keys are left out, and Consul's flags are not lost.
    let item =
        |sort| format!(r#"{{"Item":{{"id":{{"S":"a"}},"sort":{{"N":"{sort}"}},"body":{{"S":"v"}}}}}}"#);
    let inputs = [
        (r#"[{"key":"a","flags":7,"value":"dg=="}]"#.to_owned(), 1, &[][..]),
        (
            r#"{"kvs":[{"key":"YQ==","value":"dg==","lease":7},{"key":"Yg==","value":"dg=="}]}"#.to_owned(),
            0,
            &["b"],
        ),
        (item(1) + &item(2), 0, &["a/1", "a/2"]),
    ];
    for ((recipe, file), (content, code, keys)) in recipes.zip(files).zip(inputs) {
        let recipe = recipe.replace("starling import", "\"$0\" import");
        let line = recipe.replace(file, &test.place.write(file, content.as_bytes())) + " --dry-run --json";
        let shell = test.place.command_of("sh".as_ref(), &["-c", &line, env!("CARGO_BIN_EXE_starling")]);
        let ran = Place::run_command(shell, "");
        let lines = ran.json_lines();
        let found = Vec::from_iter(lines.iter().filter_map(|line| line["key"].as_str()));
        assert_eq!((ran.code, &found[..]), (Some(code), keys), "{ran:#?}");
    }
}
