//! Many clients at once, some of which do not read their responses.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use serde_json::json;

use crate::deployment::{Cluster, Http};
use crate::program::{PATIENCE, eventually, wait};

#[test]
fn many_clients_read_small_pages_and_batches_without_a_refusal() {
    let cluster = Cluster::start(1, "");
    let http = cluster.http(0);
    let operations = |op: &str, value| {
        let operations = (0..20).map(|key| json!({"op": op, "key": format!("k{key}"), "value": value}));
        json!({"operations": Vec::from_iter(operations)}).to_string()
    };
    http.send("POST /v1/batch", &[], operations("set", Some("v"))).is(200, "committed");
    let gets = operations("get", None);
    let client = || {
        for _ in 0..3 {
            for reply in [http.get("/v1/keys?values&deadline=60s"), http.send("POST /v1/batch", &[], &gets)] {
                assert_eq!(String::from_utf8_lossy(&reply.body).matches(r#"["v"]"#).count(), 20, "{reply:?}");
            }
        }
    };
    thread::scope(|scope| (0..100).for_each(|_| drop(scope.spawn(client))));
}

/// A node with a key that JSON makes 6 MiB long, so that 19 responses fit in the budget.
fn node_with_a_large_value() -> (Cluster, Http) {
    let cluster = Cluster::start(1, "");
    let http = cluster.http(0);
    http.send("PUT /v1/value?key=large", &[], vec![0; 1 << 20]).is(200, "");
    (cluster, http)
}

#[test]
fn unread_responses_are_dropped_when_others_need_their_room() {
    let (_cluster, http) = node_with_a_large_value();
    let open = |number: usize| match number % 3 {
        0 => http.open("GET /v1/entry?key=large&deadline=60s", &[], b""),
        1 => http.open("GET /v1/keys?values&deadline=60s", &[], b""),
        _ => http.open("POST /v1/batch", &[], br#"{"operations":[{"op":"get","key":"large"}]}"#),
    };
    let unread = Vec::from_iter((0..22).map(open));
    let is_complete = |response: ureq::http::Response<ureq::Body>| {
        assert!(response.status() == 200 && response.body().content_length() > Some(6 << 20));
        io::copy(&mut response.into_body().into_reader(), &mut io::sink()).is_ok()
    };
    let complete = Vec::from_iter(unread.into_iter().map(is_complete));
    // An eviction may hit any response that has been stalled for long enough.
    assert!(complete.contains(&false) && complete[21], "{complete:?}");
}

#[test]
fn stalled_uploads_make_way_for_a_watch_event() {
    let (cluster, http) = node_with_a_large_value();
    // Each takes 15 MiB, for its body and its results.
    let uploads = [(); 8].map(|()| {
        let mut stream = TcpStream::connect(cluster.address(0, "http")).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = format!("Authorization: Bearer {}\r\nContent-Length: {}", cluster.token, 7 << 20);
        write!(stream, "POST /v1/batch HTTP/1.1\r\n{head}\r\nExpect: 100-continue\r\n\r\n").unwrap();
        stream.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();
        stream
    });
    http.get("/v1/keys").is(200, "large");
    let events = http.open("GET /v1/watch?existing", &[], b"").into_body().into_reader();
    assert!(BufReader::new(events).lines().any(|line| line.unwrap().len() > 6 << 20));
    // One eviction makes enough room, and it may hit any upload. The timeout for any body has another message.
    let is_evicted = |upload: &TcpStream| {
        let mut reply = [0; 4_096];
        upload.set_nonblocking(true).unwrap();
        let length = upload.peek(&mut reply).unwrap_or(0);
        reply.starts_with(b"HTTP/1.1 408") && String::from_utf8_lossy(&reply[..length]).contains("too slowly")
    };
    eventually("an upload is evicted", || uploads.iter().any(is_evicted));
}

#[test]
fn watches_share_the_reads_of_expiring_keys() {
    const KEYS: u64 = 300;
    let cluster = Cluster::start(1, "");
    let (http, client) = (cluster.http(0), cluster.client());
    let puts =
        (0..KEYS).map(|key| client.put_blind(format!("basket/{key}"), "x").ttl(Duration::from_secs(10)));
    assert!(wait(client.batch(puts)).iter().all(Result::is_ok));
    let reads = || http.get("/v1/status").json()["counts"]["reads"].as_u64().unwrap();
    let before = reads();
    let watches =
        [(); 20].map(|()| http.open("GET /v1/watch?prefix=basket/", &[], b"").into_body().into_reader());
    // A watch makes progress only while its events are read.
    thread::scope(|scope| {
        for watch in watches {
            let events = BufReader::new(watch).lines().map(Result::unwrap);
            scope.spawn(|| {
                events.filter(|line| line.contains(r#""values":[]"#)).nth(KEYS as usize - 1).unwrap()
            });
        }
    });
    let reads = reads() - before;
    assert!(reads < 15 * KEYS, "{reads} reads, where each watch on its own needs {}", 2 * KEYS);
}
