//! Tests `starling import` against a real node: file formats, malformed files, and imports that end early.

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
#[ignore = "runs in .ci/full"]
fn common_file_formats_are_detected() {
    let test = ImportTest::new();
    // Every file contains the key K with the value 12.50 and the key L with the value XL.
    let two = "K\t12.50\r\nL\tXL\r\n";
    let files: Vec<(&str, Vec<u8>, &[&str])> = vec![
        ("mark.tsv", format!("\u{feff}{two}").into(), &[]),
        ("joined.tsv", "\u{feff}K\t12.50\n\u{feff}L\tXL\n".into(), &[]),
        ("unicode-text.txt", utf16(&format!("\u{feff}{two}"), u16::to_le_bytes), &[]),
        ("big-endian.txt", utf16(&format!("\u{feff}{two}"), u16::to_be_bytes), &[]),
        ("no-mark.txt", utf16(two, u16::to_le_bytes), &[]),
        ("old-mac.txt", "K\t12.50\rL\tXL\r".into(), &[]),
        ("heading.TSV", "Key\tValue\nK\t12.50\nL\tXL\n".into(), &[]),
        ("title.txt", "Prices of today\n\nKEY\tVALUE\nK\t12.50\nL\tXL\n".into(), &[]),
        ("order.tsv", "value\tnote\tkey\n12.50\t\tK\nXL\tx\tL\n".into(), &[]),
        ("packed.tsv.gz", gzip(two.as_bytes()), &[]),
        ("two-members", [gzip(b"K\t12.50\n"), gzip(b"L\tXL\n")].concat(), &[]),
        ("zstd.tsv.zst", ruzstd::encoding::compress_to_vec(two.as_bytes(), ruzstd::encoding::CompressionLevel::Fastest), &[]),
        ("comma.csv", "\u{feff}key,value\r\nK,12.50\r\nL,\"XL\"\r\n".into(), &[]),
        ("semicolon.csv", "Prices;\r\n;\r\nKey;Value\r\n\"K\";12.50\r\nL;XL\r\n;\r\n".into(), &[]),
        ("separator.csv", "sep=|\r\nkey|value\r\nK|12.50\r\nL|XL\r\n".into(), &[]),
        ("comma.txt", "K,12.50\nL,XL\n".into(), &[]),
        ("columns.csv", "id,size,amount\nK,x,12.50\nL,\"a,b\",XL\n".into(), &["--columns", "ID,amount"]),
        ("numbers.csv", "x,K,12.50\nx,L,XL\n".into(), &["--columns", "2,3"]),
        ("equals.env", "K=12.50\nL=XL\n".into(), &["--delimiter", "="]),
        ("array.json", "[\n  {\n    \"key\": \"K\",\n    \"value\": \"12.50\"\n  },\n  {\"key\":\"L\",\"value\":\"XL\"}\n]".into(), &[]),
        ("array", r#"[{"key":"K","value":"12.50"},{"key":"L","value":"XL"}]"#.into(), &[]),
        ("pretty.json", "{\n  \"key\": \"K\",\n  \"value\": 12.50\n}\n{\n  \"key\": \"L\",\n  \"value\": \"XL\"\n}\n".into(), &[]),
        ("capitals.jsonl", "{\"Key\":\"K\",\"Value\":12.50}\r\n{\"Key\":\"L\",\"Value\":\"XL\"}\r\n".into(), &[]),
    ];
    for (name, content, more) in files {
        for key in ["K", "L"] {
            test.place.run(&["delete", key, "--connect", &test.address]).ok();
        }
        let ran = test.import(name, &content, more).ok();
        assert_eq!(ran.json()["written"], 2, "{name}: {ran:#?}");
        assert_eq!((test.get("K"), test.get("L")), (json!(["12.50"]), json!(["XL"])), "{name}: {ran:#?}");
    }
    let latin = test.import("latin.csv", b"key;value\nstra\xdfe;M\xfcller\n", &["--encoding", "latin1"]).ok();
    assert_eq!((latin.json()["written"].clone(), test.get("straße")), (json!(1), json!(["Müller"])));
    let cells = "key,value\nletter,\"Dear \"\"Sir\"\",\nyours\"\n";
    assert_eq!(test.import("cells.csv", cells.as_bytes(), &[]).ok().json()["written"], 1);
    assert_eq!(test.get("letter"), json!(["Dear \"Sir\",\nyours"]));
    let wrapped = "{\"key\":\"w\",\"value\":{\"base64\":\"SGVs\\nbG8=\\n\"}}\n";
    test.import("wrapped.jsonl", wrapped.as_bytes(), &[]).ok();
    assert_eq!(test.get("w"), json!(["Hello"]));
}

#[test]
fn text_in_tab_separated_files_is_stored_unchanged() {
    let test = ImportTest::new();
    let ran = test.import("quotes.tsv", b"q\t\"a, b\"\nt\tx\ty\nc\t a;b,c \n", &[]).ok();
    assert!(
        ran.err.contains("line 1: quotes around keys and values") && ran.err.contains("--format csv"),
        "{ran:#?}"
    );
    assert_eq!(
        (test.get("q"), test.get("t"), test.get("c")),
        (json!(["\"a, b\""]), json!(["x\ty"]), json!([" a;b,c "]))
    );
    test.import("quotes.tsv", b"q\t\"a, b\"\n", &["--format", "csv"]).ok();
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

    // Earlier releases stored only a position.
    test.place.write("progress", b"7\n");
    let old = test.import("t.tsv", b"t1\tone\nt2\ttwo\n", &resume).ok();
    assert!(records(&old) == 2 && old.err.contains("Importing from the beginning"), "{old:#?}");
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
    let summary = test.import("many.tsv", lines.as_bytes(), &["--in-flight", "4096"]).ok().json();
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
fn expiry_columns_are_used_and_other_columns_and_padding_are_reported() {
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

    for (name, content, options, warning) in [
        ("b.csv", "key,value,ttl\nk,v,60\n", "", "the column \"ttl\" is ignored; only expires_at_ms"),
        ("b.csv", "key,value,Value\nk,v,w\n", "", "the column \"Value\" is ignored"),
        ("b.csv", "k,x,v\n", "--columns 1,3", "column 2 is ignored"),
        ("b.csv", "Title\nlost,\nkey,value\nk,v\n", "", "above the header: \"lost\""),
        ("b.csv", "key,value\nk,v\nkey,value\n", "", "line 3: this looks like a repeated header"),
        (
            "b.csv",
            "key,value,expires_at_ms\nk,v,4102444800\n",
            "",
            "line 2: expires_at_ms is in the early 1970s",
        ),
        ("b.csv", "key,value\nk,v\nl, v\nm, v\n", "", "line 3: white space around values"),
        ("b.csv", "key,value\nk\u{a0},v\n", "", "line 2: white space around keys"),
        ("b.csv", "key,value\nk, \"v\"\n", "--trim", "line 2: quotes that follow white space"),
        ("b.tsv", "k\tv\t60\n", "", "line 1: everything after the first tab"),
        (
            "b.json",
            r#"[{"key":"k","value":"v","n":1},{"key":"l","value":"v","n":2}]"#,
            "",
            "the field \"n\" is ignored",
        ),
        ("b.json", r#"{"key":"k ","value":"v"}"#, "", "white space around keys"),
    ] {
        let ran = test.import(name, content.as_bytes(), &Vec::from_iter(options.split_whitespace())).ok();
        assert_eq!(ran.err.matches(warning).count(), 1, "{content:?}: {ran:#?}");
    }
    assert_eq!(test.import("c.csv", b"key , value\n padded , a b \n", &["--trim"]).ok().err, "");
    assert_eq!(test.get("padded"), json!(["a b"]));
    test.import("c.csv", b"key,value\n ,v\n", &["--trim"]).failed(1, "the key is empty");
}

#[test]
fn tab_separated_files_from_other_programs_and_json_values_are_read() {
    let test = ImportTest::new();
    let warned = test.import("header.tsv", b"Login\tName\na\tAda\n", &[]).ok().err;
    assert!(warned.contains("If that row is a header, import it with --columns 'Login,Name'"), "{warned}");
    test.import("quoted.tsv", b"\"key\"\t\"value\"\n\"b\"\t\"Ada\"\n", &[]).ok();
    test.import("trailing.tsv", b"key\tvalue\t\nc\tAda\t\n", &[]).ok();
    test.import("prefixed.csv", b"key,value\nd,Ada\n", &["--prefix", "users/"]).ok();
    for key in ["a", "b", "c", "users/d"] {
        assert_eq!(test.get(key), json!(["Ada"]), "{key}");
    }
    test.import("objects.jsonl", br#"{"key":"e","value":{"name":"Ada"}}"#, &[]).ok();
    assert_eq!(test.get("e"), json!([r#"{"name":"Ada"}"#]));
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
    for (recipe, file) in recipes.zip(files) {
        let warning = test.place.run(&["import", &format!("tests/golden/exports/{file}"), "--dry-run"]).err;
        let advice = recipe.strip_prefix("jq").map_or("Cassandra", |rest| rest.split_once(file).unwrap().0);
        assert!(warning.contains(advice), "{file}: {warning}");

        let recipe = recipe.replace("starling import", "\"$0\" import");
        let line = format!("cd tests/golden/exports && {recipe} --prefix {file}/ --connect {}", test.address);
        let shell = test.place.command_of("sh".as_ref(), &["-c", &line, env!("CARGO_BIN_EXE_starling")]);
        assert_eq!(Place::run_command(shell, "").ok().err, "", "{file}");
        for (key, value) in [("empty", ""), ("host", "db.example"), ("motd", "say \"hi\", C:\\new\nnaïve ☃")]
        {
            assert_eq!(test.get(&format!("{file}/{key}")), json!([value]), "{file}");
        }
    }
}

#[test]
fn options_without_effect_cause_a_warning() {
    let test = ImportTest::new();
    let ran = test.import("a.json", br#"{"key":"k","value":"dg=="}"#, &["--base64"]).ok();
    assert!(ran.err.contains("--base64 has no effect") && test.get("k") == json!(["dg=="]), "{}", ran.err);
    let ran = test.import("a.tsv", "\u{feff}k\tv\n".as_bytes(), &["--encoding", "latin1"]).ok();
    assert!(ran.err.contains("--encoding has no effect"), "{}", ran.err);
}
