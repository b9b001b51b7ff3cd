//! `starling gateway --http`.

use serde_json::{Value, json};

use super::Gateway;
use super::connection::Connection;
use crate::lab::{TestLab, poll};
use crate::program::{Place, eventually, signal};

impl Gateway {
    /// Sends HTTP/1.0, so that the response is not chunked and ends with the connection.
    fn send(&self, request: &str, headers: &[&str], body: &str) -> Connection {
        let mut connection = Connection::open(self.http_url.as_ref().unwrap()).unwrap();
        let headers = String::from_iter(headers.iter().flat_map(|header| [header, "\r\n"]));
        connection
            .send(format!("{request} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len()));
        connection
    }

    fn status(&self, request: &str, headers: &[&str]) -> u16 {
        self.send(request, headers, "").rest().split(' ').nth(1).unwrap().parse().unwrap()
    }

    #[track_caller]
    fn json(&self, request: &str, body: &str) -> Value {
        let response = self.send(request, &[], body).rest();
        assert!(response.starts_with("HTTP/1.0 200"), "{response}");
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }
}

#[test]
fn requests_survive_a_killed_node_and_readiness_follows_the_cluster() {
    let lab = TestLab::start(3);
    let client = lab.client();
    let first_replica = client.name_of(client.owners("hits")[0]).unwrap();
    let gateway = Gateway::start(&lab, &["--http", "127.0.0.1:0"]);
    for count in 1..=20 {
        if count == 10 {
            lab.command(&format!("kill {first_replica}")).ok();
        }
        assert_eq!(gateway.json("POST /v1/counters/hits?atomic", "")["value"], count);
    }
    assert!(gateway.send("GET /metrics", &[], "").line_with("code=\"200\"").ends_with(" 20"));
    assert_eq!(gateway.status("GET /v1/status", &[]), 404);
    eventually("the gateway is ready", || gateway.status("GET /ready", &[]) == 200);
    lab.command("kill n1,n2,n3").ok();
    assert_eq!(["GET /ready", "GET /health"].map(|request| gateway.status(request, &[])), [503, 200]);
}

#[test]
fn transaction_is_all_or_nothing_and_counts_once() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &["--http", "127.0.0.1:0", "--prefix", "app/"]);
    let post = |headers: &[&str], body: Value| {
        let response = gateway.send("POST /v1/transaction", headers, &body.to_string()).rest();
        (
            response[9..12].parse::<u16>().unwrap(),
            serde_json::from_str::<Value>(response.split_once("\r\n\r\n").unwrap().1).unwrap(),
        )
    };
    let millis = format!("{:012x}", lab.client().node_time().0);
    let once = format!("Idempotency-Key: {}-{}-7000-8000-000000000001", &millis[..8], &millis[8..]);
    let then = json!([{"op": "set", "key": "a", "value": "x"}, {"op": "increment", "key": "n", "by": 5}]);
    let sign_up = json!({"if": [{"key": "a", "absent": true}], "then": then});
    let results = json!([{"key": "a"}, {"key": "n", "value": 5}]);
    assert_eq!(post(&[&once], sign_up.clone()), (200, json!({"outcome": "committed", "results": results})));
    assert_eq!(post(&[&once], sign_up.clone()), (200, json!({"outcome": "committed"})));
    assert_eq!(post(&[&once], json!({"then": then})).0, 422);

    let (status, failed) = post(&[], sign_up);
    let version = &gateway.json("GET /v1/entry?key=a", "")["version"];
    assert_eq!(
        (status, &failed["compared"]),
        (412, &json!([{"key": "a", "values": ["x"], "version": version}]))
    );
    let many = Vec::from_iter((0..10_001).map(|key| json!({"op": "delete", "key": key.to_string()})));
    for (then, status) in [
        (json!([{"op": "delete", "key": "n"}, {"op": "increment", "key": "a"}]), 409),
        (json!([{"op": "delete", "key": "n"}, {"op": "delete", "key": ""}]), 400),
        (json!(many), 413),
    ] {
        assert_eq!(post(&[], json!({"then": then})).0, status);
    }
    let listed = gateway.json("GET /v1/keys?consistent&values", "");
    assert_eq!([&listed["keys"], &listed["entries"][1]["values"]], [&json!(["a", "n"]), &json!(["5"])]);
    let write = r#"{"operations":[{"op":"delete","key":"a"}]}"#;
    assert!(gateway.send("POST /v1/batch?consistent", &[], write).rest().contains("can only get"));
}

#[test]
fn transactions_and_consistent_reads_check_every_key_against_the_token() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let file = place.text("tokens");
    let token = place.run(&["token", "add", "shop", "--prefix", "shop/", "--file", &file]).ok().out;
    let gateway = Gateway::start(&lab, &["--http", "127.0.0.1:0", "--tokens", &file]);
    let bearer = format!("Authorization: Bearer {}", token.trim());
    let gets = r#"[{"op":"get","key":"shop/a"},{"op":"get","key":"bank/a"}]"#;
    for (request, body) in [
        ("POST /v1/transaction", format!(r#"{{"then":{gets}}}"#)),
        (
            "POST /v1/transaction",
            r#"{"if":[{"key":"bank/a","value":""}],"then":[{"op":"get","key":"shop/a"}]}"#.into(),
        ),
        ("POST /v1/batch?consistent", format!(r#"{{"operations":{gets}}}"#)),
    ] {
        assert!(gateway.send(request, &[&bearer], &body).rest().starts_with("HTTP/1.0 403"), "{body}");
    }
}

#[test]
fn prefix_is_added_to_requests_and_removed_from_responses() {
    let lab = TestLab::start(1);
    for key in ["a", "app/", "k1"] {
        lab.run(&["set", key, "foreign"]).ok();
    }
    let gateway = Gateway::start(&lab, &["--http", "127.0.0.1:0", "--prefix", "app/"]);
    assert_eq!(gateway.status("GET /v1/keys/k1", &[]), 404);
    gateway.json("PUT /v1/keys/k1", "1");
    assert!(gateway.send("GET /v1/watch?existing", &[], "").line_with("\"key\"").contains(r#""key":"k1""#));
    gateway.json("POST /v1/batch", r#"{"operations":[{"op":"set","key":"k2","value":"2"}]}"#);
    gateway.json("POST /v1/lease?key=lock&ttl=10m", "");
    gateway.connect().check("MGET k1 k2", r#"*["1", "2"]"#);
    assert_eq!(gateway.json("GET /v1/entry?key=k2", "")["key"], "k2");

    let page = gateway.json("GET /v1/keys?limit=1&values", "");
    assert_eq!([&page["keys"][0], &page["entries"][0]["key"]], ["k1", "k1"]);
    assert_eq!(gateway.json(&format!("GET {}", page["next"].as_str().unwrap()), "")["keys"], json!(["k2"]));
    assert_eq!(gateway.json("GET /v1/keys?from=k2&to=l", "")["keys"], json!(["k2"]));

    for request in ["GET /v1/value?key=", "DELETE /v1/keys/", "DELETE /v1/keys?confirm"] {
        assert_eq!(gateway.status(request, &[]), 400, "{request}");
    }
    assert_eq!(gateway.json("DELETE /v1/keys?prefix=k&confirm", "")["deleted"], 2);
    assert_eq!(lab.run(&["list"]).ok().out, "a\napp/\napp/lock\nk1\n");
}

#[test]
fn web_pages_cannot_use_a_gateway_without_tokens() {
    let lab = TestLab::start(1);
    lab.run(&["gateway", "--http", "0.0.0.0:0"]).failed(2, "no TLS");
    let gateway = Gateway::start(&lab, &["--http", "127.0.0.1:0"]);
    for (headers, status) in [
        (&["Host: localhost:80"][..], 200),
        (&["Host: 127.0.0.1"], 200),
        (&["Host: [::1]:80", "Sec-Fetch-Site: none"], 200),
        (&["Host: localhost.example"], 403),
        (&["Host: page.example", "Origin: http://page.example"], 403),
        (&["Host: localhost", "Origin: null"], 403),
        (&["Host: localhost", "Sec-Fetch-Site: cross-site"], 403),
        (&["Authorization: Bearer unchecked"], 401),
    ] {
        assert_eq!(gateway.status("POST /v1/counters/k", headers), status, "{headers:?}");
    }
    gateway.connect().check("GET k", "\"3\"");
}

#[test]
fn tokens_grant_their_role_and_scope_until_they_are_removed() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let file = place.text("tokens");
    let [writer, reader] = ["writer", "reader"].map(|role| {
        let added = place.run(&["token", "add", role, "--role", role, "--prefix", "app/a", "--file", &file]);
        format!("Authorization: Bearer {}", added.ok().out.trim())
    });
    let gateway = Gateway::start(&lab, &["--http", "127.0.0.1:0", "--prefix", "app/", "--tokens", &file]);
    assert_eq!(gateway.status("GET /v1/keys/a", &[]), 401);
    for (request, token, status) in [
        ("PUT /v1/keys/a", &writer, 200),
        ("PUT /v1/keys/b", &writer, 403),
        ("PUT /v1/keys/a", &reader, 403),
        ("GET /v1/keys?prefix=a", &reader, 200),
        ("GET /v1/keys", &reader, 403),
    ] {
        assert_eq!(gateway.status(request, &[token]), status, "{request}");
    }
    std::fs::remove_file(&file).unwrap();
    eventually("the token is revoked", || gateway.status("GET /v1/keys/a", &[&writer]) == 401);
    assert_eq!(gateway.status("GET /v1/keys/a", &[]), 401);
}

#[test]
fn sigterm_drains_and_removes_a_unix_socket() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let mut gateway = Gateway::start(&lab, &["--http", &place.text("http.sock")]);
    let mut upload = Connection::open(gateway.http_url.as_ref().unwrap()).unwrap();
    upload.send("PUT /v1/keys/k HTTP/1.1\r\nHost: any\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n");
    upload.line_with("100 Continue");
    signal(gateway.process.0.id().into(), "-TERM");
    eventually("the socket is removed", || !place.path("http.sock").exists());
    upload.send("v");
    assert!(upload.rest().contains("committed"));
    assert!(poll("the gateway exits", || gateway.process.0.try_wait().unwrap()).success());
}
