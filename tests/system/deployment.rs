//! A cluster set up as an operator would run it, with configuration, certificate and token files, and an HTTP
//! client for it.

use std::fs;
use std::process::Command;

use serde_json::Value;
use starling::client::{Client, ConnectOptions, Credentials};
use ureq::http::{HeaderMap, Request};

use crate::lab::poll;
use crate::program::{Node, PATIENCE, Place, Ran, eventually, free_address, wait};

/// The files of a node or client `NAME` are `NAME.toml`, `NAME.ca`, `NAME.pem` and `NAME.key`.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) addresses: Vec<String>,
    /// A token with the writer role.
    pub(crate) token: String,
    pub(crate) place: Place,
}

impl Cluster {
    /// Starts nodes under the CA named `old`, and waits until all are ready.
    pub(crate) fn start(size: usize, settings: &str) -> Cluster {
        Cluster::start_with(size, settings, |_, _, _| {})
    }

    /// Like `start`, but each node's syncs take the microseconds in `NAME.sync` longer.
    pub(crate) fn with_slow_disks(size: usize) -> Cluster {
        let mut library = None;
        Cluster::start_with(size, "", |place, name, command| {
            command.env("LD_PRELOAD", library.get_or_insert_with(|| place.preload_library("faulty_disk")));
            command.env("SLOW_SYNCS_FILE", place.path(&format!("{name}.sync")));
        })
    }

    fn start_with(
        size: usize,
        settings: &str,
        mut prepare: impl FnMut(&Place, &str, &mut Command),
    ) -> Cluster {
        let addresses: Vec<String> = (0..size).map(|_| free_address().to_string()).collect();
        let mut cluster = Cluster { nodes: Vec::new(), addresses, token: String::new(), place: Place::new() };
        cluster.local("cert authority --dir @old");
        cluster.token = cluster.local("token add app --file @tokens").trim().to_owned();
        cluster.issue("old", "ops");
        cluster.trust(&["old"], "ops");
        for (number, address) in (1..).zip(&cluster.addresses) {
            let name = format!("n{number}");
            cluster.issue("old", &name);
            cluster.trust(&["old"], &name);
            cluster.write(&format!("{name}.toml"), settings);
            let line = format!(
                "node --name {name} --data @{name} --listen {address} --found {size} --seed {} --config @{name}.toml --ca @{name}.ca \
                 --cert @{name}.pem --key @{name}.key --tokens @tokens --http 127.0.0.1:0 --https 127.0.0.1:0",
                cluster.addresses.join(",")
            );
            let mut command = cluster.with_words(&line, |words| cluster.place.command(words));
            prepare(&cluster.place, &name, &mut command);
            cluster.nodes.push(Node::spawn(command));
        }
        eventually("all nodes are ready", || {
            (0..size).all(|node| cluster.http(node).get("/ready").status == 200)
        });
        cluster
    }

    /// Splits a command line into words, expanding `@NAME` to the path of that test file.
    pub(crate) fn with_words<T>(&self, line: &str, take: impl FnOnce(&[&str]) -> T) -> T {
        let word = |word: &str| word.strip_prefix('@').map_or(word.to_owned(), |name| self.place.text(name));
        let words: Vec<String> = line.split_whitespace().map(word).collect();
        take(&words.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// The output of a command that needs no node.
    pub(crate) fn local(&self, line: &str) -> String {
        self.with_words(line, |words| self.place.run(words)).ok().out
    }

    /// Runs a command as `ops`.
    pub(crate) fn run(&self, line: &str) -> Ran {
        let line = format!(
            "{line} --connect {} --ca @ops.ca --cert @ops.pem --key @ops.key",
            self.addresses.join(",")
        );
        self.with_words(&line, |words| self.place.run(words))
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::rename(self.place.write("draft", text.as_bytes()), self.place.path(file)).unwrap();
    }

    /// Issues a new certificate to a node or to `ops`.
    pub(crate) fn issue(&self, authority: &str, name: &str) {
        self.issue_for(730, authority, name);
    }

    pub(crate) fn issue_for(&self, days: u32, authority: &str, name: &str) {
        let kind = if name == "ops" { "client --role admin" } else { "node --host localhost,127.0.0.1" };
        self.local(&format!(
            "cert {kind} --name {name} --days {days} --authority @{authority} --out @{authority}.out"
        ));
        for file in [format!("{name}.pem"), format!("{name}.key")] {
            fs::rename(self.place.path(&format!("{authority}.out/{file}")), self.place.path(&file)).unwrap();
        }
    }

    pub(crate) fn trust(&self, authorities: &[&str], name: &str) {
        let read = |authority: &&str| fs::read_to_string(self.place.path(authority).join("ca.pem")).unwrap();
        self.write(&format!("{name}.ca"), &authorities.iter().map(read).collect::<String>());
    }

    pub(crate) fn credentials(&self) -> Credentials {
        let [ca, certificate, key] = ["ops.ca", "ops.pem", "ops.key"].map(|file| self.place.path(file));
        Credentials::load(&ca, &certificate, &key).unwrap()
    }

    pub(crate) fn client(&self) -> Client {
        let seeds: Vec<_> = self.addresses.iter().map(|address| address.parse().unwrap()).collect();
        poll("a client connects", || {
            wait(Client::connect(ConnectOptions::new(seeds.clone(), self.credentials()))).ok()
        })
    }

    /// The TCP address of a node for `http` or `https`.
    pub(crate) fn address(&self, node: usize, scheme: &str) -> String {
        poll("the node listens", || {
            Some(
                self.nodes[node]
                    .log()
                    .split_once(&format!("url=\"{scheme}://"))?
                    .1
                    .split_once('"')?
                    .0
                    .to_owned(),
            )
        })
    }

    pub(crate) fn http(&self, node: usize) -> Http {
        Http { url: format!("http://{}", self.address(node, "http")), token: Some(self.token.clone()) }
    }
}

/// An HTTP client for one node.
#[derive(Clone)]
pub(crate) struct Http {
    pub(crate) url: String,
    pub(crate) token: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    headers: HeaderMap,
    pub(crate) body: bytes::Bytes,
}

impl Http {
    /// `line` is the method and the path.
    pub(crate) fn open(
        &self,
        line: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> ureq::http::Response<ureq::Body> {
        let (method, path) = line.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(format!("{}{path}", self.url));
        let request = self
            .token
            .iter()
            .fold(request, |request, token| request.header("Authorization", format!("Bearer {token}")));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let config = ureq::Agent::config_builder().proxy(None).http_status_as_error(false).max_redirects(0);
        let agent: ureq::Agent =
            config.output_buffer_size(1 << 20).timeout_global(Some(PATIENCE)).build().into();
        agent.run(request.body(body).unwrap()).unwrap()
    }

    pub(crate) fn send(&self, line: &str, headers: &[(&str, &str)], body: impl AsRef<[u8]>) -> Reply {
        let (head, mut body) = self.open(line, headers, body.as_ref()).into_parts();
        Reply {
            status: head.status.as_u16(),
            headers: head.headers,
            body: body.read_to_vec().unwrap().into(),
        }
    }

    pub(crate) fn get(&self, path: &str) -> Reply {
        self.send(&format!("GET {path}"), &[], "")
    }
}

impl Reply {
    #[track_caller]
    pub(crate) fn is(self, status: u16, part: &str) -> Reply {
        assert!(self.status == status && String::from_utf8_lossy(&self.body).contains(part), "{self:?}");
        self
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().unwrap()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}
