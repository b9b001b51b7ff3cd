//! Enabling the web page, and its server's access control.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use super::WebLab;
use crate::program::{PATIENCE, Place};

/// Sends a request and returns the raw response, including its headers.
fn send(server: &str, start: &str, headers: &[&str], body: &str) -> String {
    let mut stream = TcpStream::connect(server).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let (headers, length) = (headers.join("\r\n"), body.len());
    let request = format!(
        "{start} HTTP/1.1\r\n{headers}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn commands_require_the_same_origin_and_the_token() {
    let lab = WebLab::start("1");
    let (server, token) = lab.address.strip_prefix("http://").unwrap().split_once("/#").unwrap();
    assert!(server.starts_with("127.0.0.1:"));
    let (host, token) = (&*format!("Host: {server}"), &*format!("Authorization: Bearer {token}"));
    for headers in [
        &[host][..],
        &[token],
        &[host, &token[..token.len() - 1]],
        &[host, token, "Origin: http://site.example"],
        &[host, token, "Origin: http://127.0.0.1:1"],
        &[host, token, "Origin: null"],
        &["Host: localhost.site.example", token, "Origin: http://localhost.site.example"],
    ] {
        for start in ["POST /api/command", "POST /api/state"] {
            let response = send(server, start, headers, "put k v");
            assert!(response.starts_with("HTTP/1.1 403"), "{headers:?}: {response}");
        }
    }
    let command = |line: &str| send(server, "POST /api/command", &[host, token], line);
    assert!(command(&format!("put k --file {}", lab.place.write("own", b"v"))).contains("cannot read files"));
    assert!(command(&"x".repeat((2 << 20) + 1)).contains("limited to 2 MiB"));
    assert!(command("get k").contains("k: absent"));
    let forwarded = ["Host: localhost:8000", "Origin: http://localhost:8000", token];
    assert!(send(server, "POST /api/command", &forwarded, "put k v").contains("committed"));
    assert!(send(server, "GET /", &[host], "").contains("default-src 'self'"));
    assert!(send(server, "GET /../mod.rs", &[host], "").starts_with("HTTP/1.1 404"));
    assert_eq!(lab.run("web").ok().out.trim(), lab.address);
}

#[test]
fn page_is_enabled_by_a_command_or_in_a_detached_lab() {
    let place = Place::new();
    let dir = place.text("lab");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().port().to_string();
    place.run(&["lab", "--dir", &dir, "--web", &taken]).failed(1, "choose another port");
    assert!(!place.path("lab").exists());

    let script = place.run_with(&["lab", "--dir", &dir, "--nodes", "1"], "web\nstop\n").ok();
    assert!(script.out.starts_with("http://127.0.0.1:"), "{script:?}");
    let detached = place.run(&["lab", "--dir", &dir, "--detach", "--web"]).ok();
    let address = place.run(&["lab", "--dir", &dir, "web"]);
    place.run(&["lab", "--dir", &dir, "stop"]).ok();
    assert!(detached.out.contains(&address.ok().out), "{detached:?}");
}

#[test]
fn many_people_can_run_a_scenario_at_once() {
    let lab = WebLab::start("1");
    let (server, token) = lab.address.strip_prefix("http://").unwrap().split_once("/#").unwrap();
    let headers = [&*format!("Host: {server}"), &*format!("Authorization: Bearer {token}")];
    let run = || send(server, "POST /api/scenario", &headers, "nodes 1\nat 1s put k v");
    std::thread::scope(|scope| {
        for person in Vec::from_iter((0..12).map(|_| scope.spawn(run))) {
            let response = person.join().unwrap();
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        }
    });
}
