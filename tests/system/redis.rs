//! The Redis gateway, in front of real nodes.

mod access;
mod bank;
mod connection;
mod connection_order;
mod differential;
mod faults;
mod generator;
mod http;
mod in_node;
mod libraries;
mod long_pipelines;
mod migration;
mod operating;
mod password;
mod pipelines;
mod resending_client;
mod serving;
mod siblings;
mod storage;
mod transactions;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use self::connection::Connection;
use crate::lab::{TestLab, poll};
use crate::program::{Place, Process, is_installed};

/// A running `starling gateway`.
pub(crate) struct Gateway {
    process: Process,
    pub(crate) url: String,
    http_url: Option<String>,
    metrics_url: Option<String>,
    place: Place,
}

impl Gateway {
    pub(crate) fn start(lab: &TestLab, flags: &[&str]) -> Gateway {
        Gateway::with_flags(&[&["--lab", lab.dir().to_str().unwrap()], flags].concat())
    }

    /// Without `--tokens`, the gateway needs no password.
    fn with_flags(flags: &[&str]) -> Gateway {
        let place = Place::new();
        let mut command = place.command(&[&["gateway"], flags].concat());
        command.args((!flags.contains(&"--tokens")).then_some("--no-auth"));
        command.stderr(File::create(place.path("log")).unwrap());
        // The long deadline keeps a busy machine from failing requests.
        for default in [["--redis", "127.0.0.1:0"], ["--deadline", "30s"]] {
            if !flags.contains(&default[0]) {
                command.args(default);
            }
        }
        let mut process = Process(command.stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(process.0.stdout.take().unwrap()).lines();
        let mut variable = |name| {
            let line = lines.next().unwrap_or_else(|| panic!("{:?}", fs::read_to_string(place.path("log"))));
            line.unwrap().strip_prefix(name).unwrap().to_owned()
        };
        let url = variable("REDIS_URL=");
        let http_url = flags.contains(&"--http").then(|| variable("HTTP_URL="));
        let metrics_url = flags.contains(&"--metrics").then(|| variable("METRICS_URL="));
        Gateway { process, url, http_url, metrics_url, place }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.place.path("log")).unwrap()
    }

    fn connect(&self) -> Connection {
        Connection::open(&self.url).unwrap()
    }
}

/// A running `valkey-server`.
struct Valkey {
    url: String,
    port: u16,
    _process: Process,
    place: Place,
}

impl Valkey {
    /// Returns `None` if Valkey is not installed.
    fn start() -> Option<Valkey> {
        let advice = "install valkey-server 9.1, for example from conda-forge";
        is_installed(&["valkey-server", "--version"], advice).then_some(())?;
        // Valkey cannot choose its own port, so another process may take it first.
        Some(poll("Valkey starts", || {
            let (place, port) =
                (Place::new(), TcpListener::bind("127.0.0.1:0").ok()?.local_addr().ok()?.port());
            let socket = place.text("valkey.sock");
            let mut command = Command::new("valkey-server");
            command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--unixsocket", &socket]);
            command.args(["--save", "", "--dir", &place.text("")]).stdout(Stdio::null());
            let (mut process, url) = (Process(command.spawn().unwrap()), format!("unix://{socket}"));
            let is_up = poll("Valkey listens or exits", || match process.0.try_wait().unwrap() {
                Some(_) => Some(false),
                None => Connection::open(&url).ok().map(|_| true),
            });
            is_up.then_some(Valkey { url, port, _process: process, place })
        }))
    }

    fn connect(&self) -> Connection {
        Connection::open(&self.url).unwrap()
    }
}
