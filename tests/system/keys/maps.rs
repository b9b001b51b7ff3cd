//! Maps on real nodes: the command line, HTTP, watches and bulk commands.

use std::time::Duration;

use async_std::future::timeout;
use serde_json::{Value, json};
use starling::client::{Code, WatchEvent};

use crate::deployment::Cluster;
use crate::program::{PATIENCE, eventually, wait};

fn fields(cluster: &Cluster, key: &str) -> Value {
    cluster.run(&format!("map get {key} --json")).ok().json()["fields"].take()
}

#[test]
fn commands_http_and_watches_see_the_same_map() {
    let cluster = Cluster::start(3, "");
    let (client, http) = (cluster.client(), cluster.http(0));
    let mut changes = wait(client.watch("cart")).unwrap();
    assert_eq!(http.get("/v1/map?key=cart").is(200, "").json()["fields"], json!([]));
    cluster.run("map put cart eggs 6 --w all --deadline 40s").ok();
    let read = http.get("/v1/map?key=cart").is(200, "");
    let seen = [("Starling-Context", read.header("starling-context"))];
    let put = http.send("PUT /v1/map?key=cart&field=eggs", &[], "12").is(200, "committed");
    assert_eq!(put.json()["context"], Value::Null);
    http.send("DELETE /v1/map?key=cart&field=eggs", &seen, "").is(200, "\"siblings\":1");
    http.send("PUT /v1/map?key=cart&field=%FF", &[], "").is(200, "committed");
    cluster.run("map put cart offer --ttl 2s").ok();
    let expected = json!([{"name": "eggs", "value": "12"}, {"name": {"base64": "/w=="}, "value": ""}]);
    eventually("the offer expires", || fields(&cluster, "cart") == expected);
    assert_eq!(http.get("/v1/entry?key=cart").json()["fields"], expected);
    assert_eq!(cluster.run("get cart").ok().out, "eggs=12\nbase64:/w==\n");
    assert!(cluster.run("explain cart --json").ok().out.contains(r#""field":"eggs""#));

    for line in ["set cart x", "put cart x --if-absent", "increment cart", "expire cart 1h"] {
        cluster.run(line).failed(1, "the key is a map");
    }
    http.get("/v1/value?key=cart&latest").is(409, "the key is a map");
    http.send("DELETE /v1/map?key=cart", &[], "").is(400, "the field is missing");
    http.send("DELETE /v1/map?key=cart&field=", &[], "").is(400, "1 to 4096 bytes");
    cluster.run("set plain eggs=12").ok();
    cluster.run("map get plain").failed(1, "not a map");
    cluster.run("map remove plain eggs").failed(1, "not a map");
    cluster.run("map put cart eggs --tll").failed(2, "--ttl");

    cluster.run("map remove cart eggs").ok();
    let last = wait(client.map("cart").get()).unwrap().fields();
    assert_eq!(Vec::from_iter(last.keys()), [&b"\xff"[..]]);
    let watched = async {
        while !matches!(changes.next_event().await, Ok(WatchEvent::Changed(cart)) if cart.fields() == last) {}
    };
    wait(timeout(PATIENCE, watched)).unwrap();
}

#[test]
fn backup_and_export_keep_maps_whole() {
    let cluster = Cluster::start(1, "");
    let client = cluster.client();
    let unseen = client.map_with(wait(client.get("cart")).unwrap().context());
    for put in [
        unseen.put("eggs", "6"),
        unseen.put("eggs", "12").ttl(Duration::from_secs(3_600)),
        unseen.put([0xff, b'='], "n1 (starling-lease) 0123456789abcdef"),
        client.put_blind("plain", "eggs=6"),
    ] {
        wait(put.deadline(PATIENCE)).unwrap();
    }
    // As after a merge, this map is past both limits, and does not fit in one request.
    let large = Vec::from_iter(
        (0..600).map(|name| json!({"name": format!("{name:03}"), "value": "v".repeat(4_000)})),
    );
    cluster.write("large.jsonl", &json!({"key": "large", "fields": large}).to_string());
    cluster.run("import @large.jsonl").ok();
    assert_eq!(wait(client.map("large").put("new", "")).unwrap_err().problem().code, Code::RecordTooLarge);
    let cart = fields(&cluster, "cart");
    assert_eq!(cart.as_array().unwrap().len(), 3);

    cluster.run("backup @backup").ok();
    cluster.run("export @all.jsonl").ok();
    for command in ["restore @backup --overwrite", "import @all.jsonl"] {
        for line in
            ["delete cart", "set cart x", "map remove large 007", "delete plain", "map put plain eggs 6"]
        {
            cluster.run(line).ok();
        }
        cluster.run(command).ok();
        assert_eq!(fields(&cluster, "cart"), cart, "{command}");
        assert!(fields(&cluster, "large") == json!(large), "{command}");
        let plain = wait(client.get("plain")).unwrap();
        assert!(!plain.is_map() && plain.values() == ["eggs=6"], "{command}");
    }
    assert_eq!(cluster.run("import @all.jsonl --json").ok().json()["unchanged"], 3);
}

/// The samples are a single node with one map, and its backup. Never regenerate them.
#[test]
fn directory_of_format_11_and_backup_of_format_2_keep_their_map() {
    let cluster = crate::cluster::Cluster::of_sample(11);
    let address = cluster.addresses[0].clone();
    let run = |words: &[&str]| cluster.place.run(&[words, &["--connect", &address]].concat()).ok();
    let expected = json!([
        {"name": "eggs", "value": "12", "expires_at_ms": 4_102_444_800_000_u64},
        {"name": "milk", "value": ""},
    ]);
    assert_eq!(run(&["map", "get", "cart", "--json"]).json()["fields"], expected);
    run(&["delete", "cart"]);
    run(&["restore", "tests/golden/backup-format-2"]);
    assert_eq!(run(&["map", "get", "cart", "--json"]).json()["fields"], expected);
}
