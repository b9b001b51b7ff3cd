//! Requests that are repeated with an `Idempotency-Key`.

use std::time::SystemTime;

use serde_json::{Value, json};

use crate::deployment::Cluster;

/// A version 7 UUID from a clock that is off by some seconds.
fn uuid(number: usize, offset: i64) -> String {
    let ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + 1_000 * offset;
    format!("{ms:012x}70008{number:015x}")
}

#[test]
fn repetitions_through_any_node_take_effect_once() {
    let cluster = Cluster::start(3, "");
    let nodes = [0, 1, 2].map(|node| cluster.http(node));
    let send = |node: usize, line: &str, id: &str, body: &str| {
        nodes[node].send(&format!("{line}&deadline=40s"), &[("Idempotency-Key", id)], body)
    };
    let value = |key: &str| nodes[0].get(&format!("/v1/keys/{key}?deadline=40s")).is(200, "").body;

    let ids = Vec::from_iter((0..10).map(|number| uuid(number, 0)));
    std::thread::scope(|threads| {
        for (node, id) in ids.iter().flat_map(|id| [(0, id), (1, id), (2, id)]) {
            threads.spawn(move || send(node, "POST /v1/counter?key=n", id, "").is(200, "value"));
        }
    });
    assert_eq!(value("n"), "10");

    for (number, (line, body)) in (10..).zip([("PUT /v1/value?key=k", "old"), ("DELETE /v1/value?key=k", "")])
    {
        let id = uuid(number, 0);
        send(0, line, &id, body).is(200, "");
        nodes[1].send("PUT /v1/keys/k", &[], "new").is(200, "");
        send(2, line, &id, body).is(200, "");
        assert_eq!(value("k"), "new");
    }
    let id = uuid(20, 0);
    for node in &nodes {
        node.send("PUT /v1/keys/lock", &[("Idempotency-Key", &id), ("If-None-Match", "*")], "mine")
            .is(200, "");
    }

    for line in ["POST /v1/counter?key=n", "DELETE /v1/value?key=n", "PUT /v1/value?key=k"] {
        send(0, line, &uuid(21, -61), "").is(504, "unknown_outcome");
        send(0, line, &uuid(22, 600), "").is(400, "check your clock");
        send(0, line, "order-7", "").is(400, "version 7 UUID");
    }
    assert_eq!([value("n"), value("k")], ["10", "new"]);

    send(0, "PUT /v1/value?key=late&ttl=20s", &uuid(23, -25), "kept").is(200, "");
    assert_eq!(value("late"), "kept", "the TTL does not count from the client's clock");
    send(0, "PUT /v1/value?key=early&ttl=2s", &uuid(24, 9), "brief").is(200, "");
    let in_three_seconds = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 3_000;
    let entry = nodes[0].get("/v1/entry?key=early&deadline=40s");
    let expires = || entry.json()["expires_at_ms"].as_u64().unwrap();
    assert!(entry.status == 404 || expires() < in_three_seconds, "nor from one that is ahead");
}

#[test]
fn reused_key_is_refused_and_a_repetition_never_gets_the_number_of_another_client() {
    let cluster = Cluster::start(3, "");
    let ids = Vec::from_iter((0..4).map(|number| uuid(number, 0)));
    let send = |node, line: &str, id: usize, body: &str| {
        cluster.http(node).send(&format!("{line}&deadline=40s"), &[("Idempotency-Key", &ids[id])], body)
    };
    send(0, "PUT /v1/value?key=k", 0, "tea").is(200, "");
    send(1, "PUT /v1/value?key=k&w=all", 0, "tea").is(200, "");
    for (line, body) in [
        ("PUT /v1/value?key=k", "milk"),
        ("PUT /v1/value?key=k&ttl=1h", "tea"),
        ("DELETE /v1/value?key=k", ""),
    ] {
        send(2, line, 0, body).is(422, "idempotency_key_reused");
    }
    assert_eq!(send(0, "GET /v1/value?key=k", 0, "").is(200, "").body, "tea");

    send(0, "POST /v1/counter?key=n", 1, "").is(200, r#""value":1"#);
    send(1, "POST /v1/counter?key=n", 1, "").is(200, r#""value":1"#);
    send(1, "POST /v1/counter?key=n&by=2", 1, "").is(422, "idempotency_key_reused");
    send(1, "POST /v1/counter?key=n", 2, "").is(200, r#""value":2"#);
    send(2, "POST /v1/counter?key=n", 1, "").is(200, r#""value":null"#);
}

#[test]
fn repetition_of_a_forgotten_put_or_delete_changes_nothing() {
    let cluster = Cluster::start(3, "");
    let nodes = [0, 1, 2].map(|node| cluster.http(node));
    // For their first 10.5 s, the nodes suspect a duplicate in every request, and pin its mark.
    std::thread::sleep(std::time::Duration::from_secs(13));
    let (put, delete) = ("PUT /v1/keys/k?deadline=40s", "DELETE /v1/keys/k?deadline=40s");
    let requests = [(put, uuid(1, -1), "old"), (delete, uuid(2, -1), "")];
    for (line, id, body) in &requests {
        nodes[0].send(line, &[("Idempotency-Key", id)], body).is(200, "");
    }
    for _ in 0..64 {
        nodes[1].send(put, &[], "new").is(200, "");
    }
    for node in &nodes {
        for (line, id, body) in &requests {
            node.send(line, &[("Idempotency-Key", id)], body).is(504, "changed too many times");
        }
        assert_eq!(node.get("/v1/keys/k?deadline=40s").is(200, "").body, "new");
    }
    nodes[2].send(put, &[("Idempotency-Key", &uuid(3, 1))], "newest").is(200, "");
}

#[test]
fn increment_that_counted_stays_committed_when_it_could_not_be_applied_again() {
    let cluster = Cluster::start(3, "");
    let node = cluster.http(0);
    let set = |value: &str| node.send("PUT /v1/keys/n?deadline=40s", &[], value).is(200, "");
    let increment =
        |id: &str| node.send("POST /v1/counter?key=n&deadline=40s", &[("Idempotency-Key", id)], "");
    let (counted, refused) = (uuid(1, 0), uuid(2, 0));

    set("text");
    increment(&refused).is(409, "not a 64-bit integer");
    // The key is still plain: a register would refuse a blind put.
    node.send("PUT /v1/keys/n?blind=true&deadline=40s", &[], "sibling").is(200, "");

    set(&(i64::MAX - 1).to_string());
    for _ in 0..2 {
        increment(&counted).is(200, &i64::MAX.to_string());
    }
    increment(&refused).is(409, "does not fit");

    set("text");
    increment(&counted).is(200, r#""value":null"#);
    increment(&refused).is(409, "not a 64-bit integer");
    increment(&uuid(3, -61)).is(504, "unknown_outcome");

    set("1");
    increment(&refused).is(200, r#""value":2"#);
}

#[test]
fn write_of_a_batch_counts_once_however_it_is_repeated() {
    let cluster = Cluster::start(1, "");
    let (http, id) = (cluster.http(0), uuid(0, 0));
    let send = |line: &str, body: &str| http.send(line, &[("Idempotency-Key", &id)], body);
    let batch =
        |operations: &[&Value]| send("POST /v1/batch", &json!({"operations": operations}).to_string());
    let results = |operations: &[&Value], field: &str| {
        let reply = batch(operations).is(200, "").json();
        Value::from_iter(
            reply["results"].as_array().unwrap().iter().map(|result| result.pointer(field).cloned()),
        )
    };
    let add = |key: &str, by: i64| json!({"op": "increment", "key": key, "by": by});
    let (a, b, c, d) = (add("a", 1), add("b", 1), add("c", 1), add("d", 1));
    let set = json!({"op": "set", "key": "k", "value": "old"});

    send("POST /v1/counter?key=a", "").is(200, "");
    assert_eq!(results(&[&set, &a, &b], "/status"), json!([200, 200, 200]));
    http.send("PUT /v1/keys/k", &[], "new").is(200, "");
    for repeated in [&[&b][..], &[&b, &a, &set], &[&c, &set, &a, &b]] {
        assert_eq!(results(repeated, "/status"), json!(vec![200; repeated.len()]));
    }
    send("POST /v1/counter?key=b", "").is(200, r#""value":1"#);
    send("PUT /v1/value?key=k", "old").is(200, "");
    assert_eq!(results(&[&a, &a, &add("b", 2)], "/status"), json!([422, 422, 422]));

    // Increments of one key are one write, even if they outnumber the deduplication window.
    let (two, five) = (add("n", 2), add("n", 5));
    assert_eq!(results(&[&two, &a, &five, &two], "/body/value"), json!([2, 1, 7, 9]));
    assert_eq!(results(&[&five, &two, &two], "/body/value"), json!([5, 7, 9]));
    assert_eq!(results(&[&two], "/status"), json!([422]));
    send("POST /v1/counter?key=n&by=2", "").is(422, "idempotency_key_reused");
    for _ in 0..2 {
        assert_eq!(results(&[&add("many", 1); 100], "/body/value"), Value::from_iter(1..=100));
    }

    let mut expire = json!({"op": "expire", "key": "c", "ttl": "1h"});
    for other in [&expire, &json!({"op": "increment", "key": "c", "ttl": "1h"}), &add("c", i64::MAX)] {
        batch(&[&d, &c, other]).is(422, "its own idempotency_key");
    }
    http.get("/v1/keys/d").is(404, "");
    expire["idempotency_key"] = uuid(1, 0).into();
    assert_eq!(results(&[&c, &expire], "/status"), json!([200, 200]));

    let values = ["a", "b", "c", "n", "k"].map(|key| http.get(&format!("/v1/keys/{key}")).body);
    assert_eq!(values, ["1", "1", "1", "9", "new"]);
}

#[test]
fn ttl_changes_leases_and_batches_can_be_repeated() {
    let cluster = Cluster::start(3, "");
    let ids = Vec::from_iter((0..8).map(|number| uuid(number, 0)));
    let send = |node, line: &str, id: usize, body: &str| {
        cluster.http(node).send(line, &[("Idempotency-Key", &ids[id])], body)
    };
    let batch = r#"{"operations":[{"op":"increment","key":"n"},{"op":"increment","key":"n"}]}"#;
    (0..3).for_each(|node| drop(send(node, "POST /v1/batch", 0, batch).is(200, "committed")));
    assert_eq!(cluster.http(0).get("/v1/keys/n").body, "2");

    send(0, "PUT /v1/ttl?key=n&ttl=1h", 1, "").is(200, "");
    send(1, "PUT /v1/ttl?key=n&ttl=never", 2, "").is(200, "");
    send(2, "PUT /v1/ttl?key=n&ttl=1h", 1, "").is(200, "");
    assert!(cluster.http(0).get("/v1/entry?key=n").json()["expires_at_ms"].is_null());
    send(0, "DELETE /v1/keys?prefix=n&confirm", 3, "").is(400, "omit the Idempotency-Key");
    cluster.http(0).send("DELETE /v1/keys?prefix=n&confirm", &[], "").is(200, r#""deleted":1"#);
    send(1, "PUT /v1/ttl?key=n&ttl=1h", 1, "").is(200, "");
    send(1, "PUT /v1/ttl?key=n&ttl=1h", 4, "").is(404, "");

    let acquire = |node, id| send(node, "POST /v1/lease?key=job&ttl=5m", id, "");
    let [first, second] = [0, 1].map(|node| acquire(node, 5).is(200, "").json());
    assert!(first["id"] == second["id"] && second["valid_ms"].as_u64() > Some(0), "{first} {second}");
    acquire(2, 6).is(409, "lease_taken");
    for method in ["PUT", "PUT", "DELETE", "DELETE"] {
        let line = format!("{method} /v1/lease?key=job&id={}", first["id"].as_str().unwrap());
        send(2, &line, 7, "").is(400, "omit the Idempotency-Key");
        cluster.http(2).send(&line, &[], "").is(200, "");
    }
    acquire(0, 5).is(409, "lease_lost");
}
