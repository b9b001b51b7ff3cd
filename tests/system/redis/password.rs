//! The password that a gateway generates.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use super::connection::Connection;
use crate::deployment::Http;
use crate::lab::TestLab;
use crate::program::{Place, Process, free_tcp_address};

/// Starts a gateway with no other flags, and returns the variables that it prints.
fn start(place: &Place, lab: &TestLab, flags: &[&str]) -> (Process, BTreeMap<String, String>) {
    let mut command = place.command(&[&["gateway", "--deadline", "30s", "--log", "warn"], flags].concat());
    let mut process = Process(command.arg("--lab").arg(lab.dir()).stdout(Stdio::piped()).spawn().unwrap());
    let mut output = BufReader::new(process.0.stdout.take().unwrap());
    let printed = str::from_utf8(output.fill_buf().unwrap()).unwrap().lines();
    let variables = printed.map(|line| line.split_once('=').unwrap()).map(|(a, b)| (a.into(), b.into()));
    (process, variables.collect())
}

#[test]
fn tcp_ports_need_a_password_that_survives_restarts() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let flags = ["--redis", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    let (gateway, printed) = start(&place, &lab, &flags);
    let (url, file) = (&printed["REDIS_URL"], &printed["PASSWORD_FILE"]);
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
    let password = fs::read_to_string(file).unwrap().trim().to_owned();
    Connection::open(url).unwrap().check("SET k v", "+OK");
    Connection::open(url.split_once('@').unwrap().1).unwrap().check("AUTH default wrong; GET k", "-NOAUTH");
    let http =
        |token: Option<&str>| Http { url: printed["HTTP_URL"].clone(), token: token.map(str::to_owned) };
    http(None).get("/v1/keys/k").is(401, "PASSWORD_FILE");
    http(Some("wrong")).get("/v1/keys/k").is(401, "token");
    http(Some(&password)).get("/v1/keys/k").is(200, "v");

    drop(gateway);
    let redis_url = |flags: &[&str]| start(&place, &lab, flags).1["REDIS_URL"].clone();
    assert!(redis_url(&flags).starts_with(&format!("redis://default:{password}@")));
    assert!(!redis_url(&["--redis", &free_tcp_address().to_string()]).contains(&password));
    fs::write(file, "\u{feff}my-own\r\n").unwrap();
    assert!(redis_url(&flags).starts_with("redis://default:my-own@"));
    for text in ["\n", "p@ss"] {
        fs::write(file, text).unwrap();
        place.run(&[&["gateway"], &flags[..]].concat()).failed(1, "delete the file");
    }
    place.run(&["gateway", "--no-auth", "--tokens", "tokens"]).failed(2, "cannot be used with");
}

#[test]
fn unix_socket_needs_no_password_and_http_alone_opens_no_redis_port() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let (_gateway, printed) = start(&place, &lab, &["--http", &place.text("http.sock")]);
    assert_eq!(Vec::from_iter(printed.keys()), ["HTTP_URL"]);
    let mut http = Connection::open(&printed["HTTP_URL"]).unwrap();
    http.send("GET /v1/keys HTTP/1.0\r\n\r\n");
    assert!(http.rest().starts_with("HTTP/1.0 200"));
    place.run(&["gateway", "--http", "127.0.0.1:0", "--pipelines", "concurrent"]).failed(2, "--redis");

    let (_gateway, printed) =
        start(&place, &lab, &["--http", "127.0.0.1:0", "--redis", &place.text("redis.sock")]);
    Connection::open(&printed["REDIS_URL"]).unwrap().check("SET k v", "+OK");
    Http { url: printed["HTTP_URL"].clone(), token: None }.get("/v1/keys/k").is(401, "PASSWORD_FILE");
}
