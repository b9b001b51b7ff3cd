//! The nginx configuration of `docs/operations/http.md`, in front of a real node.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use crate::deployment::{Cluster, Http};
use crate::program::{Process, eventually, free_tcp_address, is_installed};

/// Debian installs nginx outside the `PATH` of ordinary users.
const NGINX: &str = "/usr/sbin/nginx";

/// Starts nginx with the documented configuration and these two upstream servers.
fn start_nginx(cluster: &Cluster, upstreams: [&str; 2]) -> (Process, Http) {
    let address = free_tcp_address().to_string();
    let manual = include_str!("../../../docs/operations/http.md");
    let documented = manual.split_once("```nginx").unwrap().1.split_once("```").unwrap().0;
    let documented = documented
        .replace("192.0.2.1:7480", upstreams[0])
        .replace("192.0.2.2:7480", upstreams[1])
        .replace("127.0.0.1:8080", &address);
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path .;"));
    cluster.write(
        "nginx.conf",
        &format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
             http {{ access_log off; gzip on; gzip_types *; {} {documented} }}",
            temporary.concat()
        ),
    );
    let nginx = cluster
        .with_words("-p @ -c @nginx.conf -e @nginx.log", |words| Command::new(NGINX).args(words).spawn());
    let nginx = Process(nginx.unwrap());
    eventually("nginx listens", || TcpStream::connect(&address).is_ok());
    (nginx, Http { url: format!("http://{address}"), ..cluster.http(0) })
}

#[test]
fn nginx_neither_repeats_writes_nor_weakens_etags_nor_ends_watches() {
    if !is_installed(&[NGINX, "-v"], "apt install nginx-light") {
        return;
    }
    let mut cluster = Cluster::start(1, "");
    // Stands in for a node that crashes after it has received a request.
    let crashing = TcpListener::bind("127.0.0.1:0").unwrap();
    let crashing_address = crashing.local_addr().unwrap().to_string();
    std::thread::spawn(move || BufReader::new(crashing.accept().unwrap().0).lines().next());
    let upstreams = [&format!("{crashing_address} fail_timeout=1h"), &cluster.address(0, "http")];
    let (_nginx, proxy) = start_nginx(&cluster, upstreams.map(String::as_str));

    proxy.send("PUT /v1/value?key=k", &[], "once").is(502, "");
    cluster.http(0).get("/v1/value?key=k").is(404, "");

    let path = format!("/v1/value?key={}", "%2F".repeat(4_096));
    proxy.send(&format!("PUT {path}"), &[], "x".repeat(1 << 20)).is(200, "");
    let read = proxy.send(&format!("GET {path}"), &[("Accept-Encoding", "gzip")], "").is(200, "xxx");
    let headers = [("If-Match", read.header("etag")), ("Origin", &proxy.url)];
    proxy.send(&format!("PUT {path}"), &headers, "y").is(200, "committed");
    proxy.get("/metrics").is(404, "");

    let events = proxy.open("GET /v1/watch", &[], b"").into_body().into_reader();
    assert_eq!(BufReader::new(events).lines().next().unwrap().unwrap(), "event: checkpoint");
    cluster.nodes.clear();
    assert_eq!(proxy.get("/v1/watch").is(200, "retry: ").header("content-type"), "text/event-stream");
}
