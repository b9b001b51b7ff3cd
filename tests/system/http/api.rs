//! The routes, over HTTP/1.1.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use serde_json::json;

use crate::deployment::{Cluster, Http};
use crate::program::eventually;

#[test]
fn keys_are_written_read_listed_and_deleted() {
    let cluster = Cluster::start(1, "");
    let http = cluster.http(0);
    let absent = http.get("/v1/keys/a/b").is(404, "not_found");
    for value in ["old", "apple"] {
        http.send("PUT /v1/keys/a/b", &[], value).is(200, "committed");
    }
    assert_eq!(cluster.run("get a/b").ok().out, "apple\n");
    http.send("PUT /v1/keys/a%2Fb", &[("Starling-Context", absent.header("starling-context"))], "pear");
    let both = http.get("/v1/keys/a/b").is(409, r#"["apple","pear"]"#);
    assert_eq!(http.get("/v1/keys/a/b?latest").body, "pear");
    http.get("/v1/value?key=a/b").is(409, r#"["apple","pear"]"#);
    http.get("/v1/entry?key=a/b").is(200, r#"["apple","pear"]"#);
    assert_eq!(http.get("/v1/value?key=a%2Fb&latest").body, "pear");
    let context = [("Starling-Context", both.header("starling-context"))];
    http.send("PUT /v1/keys/other", &context, "x").is(400, "context_of_another_key");
    http.send("PUT /v1/keys/a/b?blind", &[], "plum");
    http.send("PUT /v1/keys/a/b", &context, "both");
    http.get("/v1/keys/a/b?json").is(200, r#"["plum","both"]"#);
    http.send("DELETE /v1/keys/a/b", &[], "").is(200, "");
    http.get("/v1/keys/a/b").is(404, "");

    let largest = vec![0xff; 1 << 20];
    for (key, value) in [("k%FF", &largest[..]), ("k+%20%26", b""), ("k%C3%BC", b"<script>")] {
        http.send(&format!("PUT /v1/keys/{key}"), &[], value).is(200, "");
        let read = http.get(&format!("/v1/keys/{key}")).is(200, "");
        assert!(read.body == value && read.header("x-content-type-options") == "nosniff");
    }
    assert_eq!(http.send("HEAD /v1/keys/k%FF", &[], "").header("content-length"), "1048576");
    let listed = |query: &str| {
        let (mut keys, mut next) = (Vec::new(), json!(format!("/v1/keys?prefix=k&limit=1{query}")));
        while let Some(page) = next.as_str().map(|next| http.get(next).json()) {
            keys.extend(page["keys"].as_array().unwrap().clone());
            next = page["next"].clone();
        }
        json!(keys)
    };
    assert_eq!(listed(""), json!(["k+ &", "kü", {"base64": "a/8="}]));
    assert_eq!(listed("&reverse&values&after="), json!([{"base64": "a/8="}, "kü", "k+ &"]));
    assert_eq!(listed("&reverse&from=ka"), json!([{"base64": "a/8="}, "kü"]));
    http.get("/v1/keys?r=one&values").is(200, "entries");
    http.get("/v1/keys?r=all").is(400, "one or majority");

    for path in ["n", "n?by=10", "n?by=-3"] {
        http.send(&format!("POST /v1/counters/{path}"), &[], "").is(200, "");
    }
    http.send("POST /v1/counters/n", &[], "5").is(400, "?by=NUMBER");
    let total = http.get("/v1/keys/n");
    for (line, body) in [("PUT /v1/keys/n", "0"), ("DELETE /v1/keys/n", "")] {
        http.send(line, &[("Starling-Context", total.header("starling-context"))], body).is(409, "counter");
    }
    assert_eq!(http.get("/v1/keys/n").body, "8");
    http.send("PUT /v1/keys/brief?ttl=300ms", &[], "x").is(200, "");
    eventually("the value expires", || http.get("/v1/keys/brief").status == 404);
}

#[test]
fn exactly_one_competing_conditional_write_succeeds() {
    let cluster = Cluster::start(3, "");
    let put = |node, header, value| cluster.http(node).send("PUT /v1/keys/k?deadline=60s", &[header], value);
    put(0, ("If-Match", "*"), "a").is(412, "condition_failed");
    let first = put(0, ("If-None-Match", "*"), "a").is(200, "");
    put(1, ("If-None-Match", "*"), "b").is(412, r#""values":["a"]"#);
    let tag = ("If-Match", first.header("etag"));
    let mut statuses = std::thread::scope(|scope| {
        [0, 1, 2]
            .map(|node| scope.spawn(move || put(node, tag, "c").status))
            .map(|rival| rival.join().unwrap())
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 412, 412]);
    put(0, ("Starling-Context", first.header("starling-context")), "d").is(409, r#"["c"]"#);
    put(0, ("If-Match", "*"), "e").is(200, "");
    let http = cluster.http(2);
    http.send("DELETE /v1/keys/k", &[tag], "").is(412, "");
    http.send("DELETE /v1/keys/k", &[("If-Match", http.get("/v1/keys/k").header("etag"))], "").is(200, "");
    http.get("/v1/keys/k").is(404, "");
}

#[test]
fn bad_requests_say_why_and_change_nothing() {
    let cluster = Cluster::start(1, "");
    let http = cluster.http(0);
    for (line, headers, status, why) in [
        ("PUT /v1/keys/k?tll=1s", &[][..], 400, "this request accepts ttl"),
        ("PUT /v1/keys/k?ttl=10", &[], 400, "ttl: "),
        ("PUT /v1/keys/k?w=some", &[], 400, "one, majority, all"),
        ("PUT /v1/keys/k?deadline=1h", &[], 400, "60s"),
        ("PUT /v1/keys/k?blind", &[("If-Match", "*")], 400, "mutually exclusive"),
        ("PUT /v1/keys/k", &[("If-Match", "W/\"1\"")], 400, "single strong ETag"),
        ("PUT /v1/keys/k", &[("Starling-Context", "AAAA")], 400, "context_damaged"),
        ("PUT /v1/keys/k", &[("Content-Encoding", "gzip")], 400, "stored verbatim"),
        ("PUT /v1/keys/k", &[("Origin", "https://other.example")], 403, "http.origins"),
        (&format!("PUT /v1/keys/{}", "k".repeat(4_097)), &[], 400, "bad_key"),
        ("POST /v1/keys/k", &[], 405, "GET, PUT, DELETE"),
        ("PUT /v1/value", &[], 400, "?key=KEY"),
        ("PUT /v1/value?key=", &[], 400, "the key is empty"),
        ("PUT /v1/keys/k?key=other", &[], 400, "unknown parameter"),
        ("GET /v1/keys/", &[], 400, "the key is empty"),
        ("PUT /k", &[], 404, "/v1/keys/KEY"),
        ("GET /v1/watch?after=x", &[], 400, "invalid cursor"),
    ] {
        http.send(line, headers, "value").is(status, why);
    }
    http.send("PUT /v1/keys/k", &[], vec![0; 5 << 20]).is(413, "1048576 bytes");
    for (rest, status) in [
        ("Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\nbroken\r\n".to_owned(), "400"),
        (
            format!("Transfer-Encoding: chunked\r\n\r\n100001\r\n{}\r\n0\r\n\r\n", "x".repeat(0x10_0001)),
            "413",
        ),
        (format!("Long: {}", "x".repeat(50_000)), "431"),
    ] {
        let mut stream = TcpStream::connect(cluster.address(0, "http")).unwrap();
        let request = format!("PUT /v1/keys/k HTTP/1.1\r\nAuthorization: Bearer {}\r\n{rest}", cluster.token);
        let _ = stream.write_all(request.as_bytes());
        let line = BufReader::new(stream).lines().next().unwrap().unwrap();
        assert!(line.contains(status), "{line}");
    }
    http.get("/v1/keys").is(200, r#""keys":[]"#);
}

#[test]
fn every_documented_route_checks_its_role_and_revoking_a_token_ends_its_watch() {
    let cluster = Cluster::start(1, "http.public_metrics = false");
    let with =
        |token: Option<&str>| Http { token: token.map(|token| token.trim().to_owned()), ..cluster.http(0) };
    let reader = with(Some(&cluster.local("token add viewer --role Reader --file @tokens")));
    eventually("the token is accepted", || reader.get("/v1/status").status == 200);
    let held_lease = |key: &str| {
        let lease = cluster.http(0).send(&format!("POST /v1/lease?key={key}&ttl=1h"), &[], "").json();
        format!("?key={key}&id={}", lease["id"].as_str().unwrap())
    };
    for (path, methods) in with(None).get("/v1/openapi.json").json()["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let query = match operation["parameters"].to_string() {
                parameters if parameters.contains("leaseId") => &held_lease(method),
                parameters if parameters.contains("leaseTtl") || parameters.contains("newTtl") => {
                    "?key=l&ttl=1h"
                }
                _ if path == "/v1/map" && method == "get" => "?key=m",
                _ if path == "/v1/map" => "?key=m&field=f",
                parameters if parameters.contains("queryKey") => "?key=k",
                parameters if parameters.contains("confirm") => "?prefix=k&confirm",
                _ => "",
            };
            let line = format!("{} {}{query}", method.to_uppercase(), path.replace("{key}", "k"));
            let body = match path.as_str() {
                "/v1/batch" => r#"{"operations":[]}"#,
                "/v1/transaction" => r#"{"then":[{"op":"delete","key":"t"}]}"#,
                _ => "",
            };
            let statuses = [with(None), with(Some("wrong")), reader.clone(), cluster.http(0)].map(|http| {
                let status = http.open(&line, &[], body.as_bytes()).status();
                assert!(operation["responses"].get(status.as_str()).is_some(), "{line}: {status}");
                // The key may be absent.
                if status == 404 { 200 } else { status.as_u16() }
            });
            let expected = match operation["security"][0]["token"][0].as_str() {
                None => [200; 4],
                Some("reader") => [401, 401, 200, 200],
                Some(_) => [401, 401, 403, 200],
            };
            assert_eq!(statuses, expected, "{line}");
        }
    }
    reader
        .send("POST /v1/batch", &[], r#"{"operations":[{"op":"delete","key":"k"}]}"#)
        .is(200, r#""status":403"#);
    let mut events = reader.open("GET /v1/watch", &[], b"").into_body().into_reader();
    cluster.local("token remove viewer --file @tokens");
    eventually("the token is revoked", || reader.get("/v1/status").status == 401);
    cluster.run("put secret x").ok();
    let mut text = String::new();
    events.read_to_string(&mut text).unwrap();
    assert!(text.contains("checkpoint") && !text.contains("secret"), "{text}");
}

#[test]
fn hints_count_for_an_increment_only_if_it_is_sloppy() {
    let mut cluster = Cluster::start(4, "");
    let client = cluster.client();
    let name = |node| client.name_of(node).unwrap().to_string();
    // Pick a key whose replicas are n1, n2 and n3, so that n4 stores the hints.
    let mut keys = (0..).map(|number| format!("k{number}"));
    let key = keys.find(|key| client.owners(key).into_iter().all(|node| name(node) != "n4")).unwrap();
    let http = cluster.http(0);
    let increment = |query: &str| http.send(&format!("POST /v1/counters/{key}?{query}"), &[], "");
    let all = increment("w=all&deadline=60s").is(200, r#""hinted":[]"#);
    assert_eq!(all.json()["acks"].as_array().unwrap().len(), 3);

    cluster.nodes.drain(1..3);
    increment("sloppy&deadline=60s").is(200, r#""acks":["n1"],"hinted":["n4"]"#);
    for query in ["w=all", "sloppy=false", "by=1"] {
        assert!(matches!(increment(query).status, 503 | 504), "{query}");
    }
    cluster.addresses.truncate(1);
    cluster.run(&format!("increment {key} --sloppy --deadline 60s")).ok();
    assert_eq!(cluster.run(&format!("increment {key} --deadline 1s")).code, Some(1));
}

#[test]
fn atomic_increments_return_the_value_and_ttls_can_be_changed() {
    let cluster = Cluster::start(1, "");
    let http = cluster.http(0);
    let send = |request: &str| http.send(request, &[], "");
    let expires = || http.get("/v1/entry?key=n").json()["expires_at_ms"].as_u64();
    send("PUT /v1/ttl?key=n&ttl=1h").is(404, "not_found");
    send("POST /v1/counter?key=n&by=5&ttl=1h").is(200, r#""value":5"#);
    let first = expires().unwrap();
    send("POST /v1/counters/n?atomic").is(200, r#""value":6"#);
    for misuse in
        ["POST /v1/counters/n?atomic&w=one", "POST /v1/counters/n?atomic=false&ttl=1s", "PUT /v1/ttl?key=n"]
    {
        send(misuse).is(400, "bad_request");
    }
    assert_eq!(expires(), Some(first));
    send("PUT /v1/ttl?key=n&ttl=never").is(200, "committed");
    assert_eq!(expires(), None);
    http.send("PUT /v1/keys/n", &[], "text").is(200, "");
    send("POST /v1/counters/n?atomic").is(409, "not a 64-bit integer");
}

#[test]
fn lease_has_one_holder_and_a_former_holder_cannot_touch_it() {
    let cluster = Cluster::start(1, "");
    let http = cluster.http(0);
    let send = |method: &str, query: &str| http.send(&format!("{method} /v1/lease?key=job&{query}"), &[], "");
    let acquire = || {
        let lease = send("POST", "ttl=1h&holder=web1").is(200, "").json();
        (
            format!("id={}", lease["id"].as_str().unwrap()),
            lease["token"].as_str().unwrap().parse::<u64>().unwrap(),
        )
    };
    let (first, first_token) = acquire();
    send("POST", "ttl=1h").is(409, "web1");
    for _ in 0..2 {
        send("PUT", &first).is(200, &first_token.to_string());
    }
    send("DELETE", &first).is(200, "");
    let (second, second_token) = acquire();
    assert!(second_token > first_token);
    send("PUT", &first).is(409, "lease_lost");
    send("DELETE", &first).is(200, "");
    send("PUT", &second).is(200, "");
    send("PUT", "id=AAAA").is(400, "id must be");
    send("POST", "ttl=1s").is(400, "at least 3 s");
}

#[test]
fn batches_report_each_result_and_large_results_are_split() {
    let cluster = Cluster::start(1, "");
    let http = cluster.http(0);
    let batch = |operations| http.send("POST /v1/batch", &[], json!({"operations": operations}).to_string());
    let statuses = |operations| {
        let reply = batch(operations).is(200, "").json();
        Vec::from_iter(
            reply["results"].as_array().unwrap().iter().map(|result| result["status"].as_u64().unwrap()),
        )
    };
    let set = json!({"op": "set", "key": "a&ttl=1ms", "value": {"base64": "/w=="}, "if_absent": true});
    for bad in [json!({"op": "set", "key": "b"}), json!({"op": "get", "key": "b", "tll": "1s"}), set.clone()]
    {
        batch(json!([set, bad])).is(400, "bad_request");
    }
    assert_eq!(statuses(json!([set, {"op": "expire", "key": "b", "ttl": "1h"}])), [200, 404]);
    assert_eq!(statuses(json!([set, {"op": "increment", "key": "n", "by": -2}])), [412, 200]);
    http.get("/v1/keys?values")
        .is(200, r#""key":"a&ttl=1ms","values":[{"base64":"/w=="}]"#)
        .is(200, r#"["-2"]"#);

    let keys = Vec::from_iter((10..27).map(|number| format!("large{number}")));
    // Sixteen results fit in 8 MiB.
    for key in &keys {
        http.send(&format!("PUT /v1/keys/{key}"), &[], "x".repeat(500 << 10)).is(200, "");
    }
    let gets = Vec::from_iter(keys.iter().map(|key| json!({"op": "get", "key": key})));
    assert_eq!(statuses(json!(gets))[15..], [200, 413]);
    let first = http.get("/v1/keys?prefix=large&values&deadline=60s").json();
    let second = http.get(first["next"].as_str().unwrap()).json();
    assert_eq!([first, second].map(|page| page["entries"].as_array().unwrap().len()), [16, 1]);
}
