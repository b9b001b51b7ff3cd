//! The Redis gateway, in front of real nodes.

mod access;
mod connection;
mod differential;
mod faults;
mod generator;
mod http;
mod in_node;
mod libraries;
mod serving;
mod storage;
mod transactions;

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use self::connection::Connection;
use crate::lab::TestLab;
use crate::program::{Place, Process};

/// A running `starling gateway`.
struct Gateway {
    process: Process,
    url: String,
    http_url: Option<String>,
    _place: Place,
}

impl Gateway {
    fn start(lab: &TestLab, flags: &[&str]) -> Gateway {
        Gateway::with_flags(&[&["--lab", lab.dir().to_str().unwrap()], flags].concat())
    }

    fn with_flags(flags: &[&str]) -> Gateway {
        let place = Place::new();
        let mut command = place.command(&[&["gateway", "--log", "error"], flags].concat());
        // The long deadline keeps a busy machine from failing requests.
        for default in [["--redis", "127.0.0.1:0"], ["--deadline", "30s"]] {
            if !flags.contains(&default[0]) {
                command.args(default);
            }
        }
        let mut process = Process(command.stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(process.0.stdout.take().unwrap()).lines();
        let mut variable =
            |name| lines.next().expect("a URL").unwrap().strip_prefix(name).unwrap().to_owned();
        let url = variable("REDIS_URL=");
        let http_url = flags.contains(&"--http").then(|| variable("HTTP_URL="));
        Gateway { process, url, http_url, _place: place }
    }

    fn connect(&self) -> Connection {
        Connection::open(&self.url).unwrap()
    }
}
