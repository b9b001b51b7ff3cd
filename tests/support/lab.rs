//! A lab of real processes, started through the real binary and stopped when its test ends.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use async_std::task::spawn;
use futures_lite::future::block_on;
use starling::client::{Client, ConnectOptions};
use starling::lab::record::LabRecord;
use starling::protocol::ring::entry::Name;
use starling::protocol::wire::client::ReplicaView;

use crate::program::{Place, Ran, children, eventually, processes_with};

/// Calls `look` until it returns a value.
#[track_caller]
pub(crate) fn poll<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let mut seen = None;
    eventually(what, || {
        seen = look();
        seen.is_some()
    });
    seen.unwrap()
}

/// One of a node's status counters, or `None` if the node does not respond.
pub(crate) fn count(client: &Client, node: &str, name: &str) -> Option<u64> {
    let status = block_on(client.status(&Name::new(node).unwrap())).ok()?;
    status.counts.iter().find(|(known, _)| known == name).map(|(_, count)| *count)
}

/// The number of keys on which the three replicas disagree. Uses `explain`, which queries all replicas and
/// repairs nothing.
pub(crate) fn unequal(client: &Client, keys: impl IntoIterator<Item = String>) -> usize {
    const WORKERS: usize = 16;
    let keys: Vec<String> = keys.into_iter().collect();
    let worker = |keys: &[String]| {
        let (client, keys) = (client.clone(), keys.to_vec());
        spawn(async move {
            let mut unequal = 0;
            for key in keys {
                let is_equal = client.explain(key).await.is_ok_and(|explanation| {
                    let held = |replica: &ReplicaView| replica.record.as_ref().ok().cloned().flatten();
                    let mut records = explanation.replicas.iter().map(held);
                    let first = records.next().flatten();
                    explanation.replicas.len() == 3
                        && first.is_some()
                        && records.all(|record| record == first)
                });
                unequal += usize::from(!is_equal);
            }
            unequal
        })
    };
    let workers: Vec<_> = keys.chunks(keys.len().div_ceil(WORKERS).max(1)).map(worker).collect();
    workers.into_iter().map(block_on).sum()
}

/// A lab in a temporary directory. It reads commands from a pipe held by this process, so it exits however
/// the test ends.
pub(crate) struct TestLab {
    pub(crate) place: Place,
    child: Child,
}

impl TestLab {
    /// Starts a lab and waits until all its nodes are serving.
    pub(crate) fn start(nodes: u16) -> TestLab {
        TestLab::start_with(nodes, &[])
    }

    pub(crate) fn start_with(nodes: u16, flags: &[&str]) -> TestLab {
        TestLab::start_in(Place::new(), &[&["--nodes", &nodes.to_string()], flags].concat())
    }

    /// Starts a lab in the subdirectory `lab`, which may hold a stopped one.
    pub(crate) fn start_in(place: Place, flags: &[&str]) -> TestLab {
        let said = std::fs::File::create(place.path("said")).unwrap();
        let child = place
            .command(&["lab", "--dir", &place.text("lab")])
            .args(flags)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(said)
            .spawn()
            .unwrap();
        let mut lab = TestLab { place, child };
        eventually("the lab starts", || {
            let said = std::fs::read_to_string(lab.place.path("said")).unwrap_or_default();
            assert!(lab.child.try_wait().unwrap().is_none(), "the lab exited: {said}");
            said.contains("store data:")
        });
        lab
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.place.path("lab")
    }

    /// A node's process id, if it is running.
    pub(crate) fn pid_of(&self, node: &str) -> Option<u64> {
        let dir = self.dir().canonicalize().unwrap();
        processes_with(&format!("--data {}/{node}/data ", dir.display())).first().copied()
    }

    /// All of the lab's processes: the lab itself, its supervisor and its nodes.
    pub(crate) fn processes(&self) -> Vec<u64> {
        let dir = self.dir().canonicalize().unwrap();
        let mut all = processes_with(&format!("--data {}/", dir.display()));
        all.extend(children(self.child.id()));
        all.push(self.child.id().into());
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Starts a second process for a running node, with a different data directory and port.
    pub(crate) fn start_beside(&self, node: &str, data: &Path, further: &[&str]) -> Child {
        self.command_line_of(node).start(data, further)
    }

    /// How a node's process was started. Linux only.
    pub(crate) fn command_line_of(&self, node: &str) -> CommandLine {
        let pid = self.pid_of(node).unwrap();
        let read = |name| std::fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap();
        CommandLine { words: read("cmdline"), environment: read("environ") }
    }

    /// Sends the lab a command from a separate process.
    pub(crate) fn command(&self, line: &str) -> Ran {
        self.place.run(&["lab", "--dir", &self.place.text("lab"), line])
    }

    /// Runs any other `starling` command against the lab.
    pub(crate) fn run(&self, arguments: &[&str]) -> Ran {
        self.place.run(&[arguments, &["--lab", &self.place.text("lab")]].concat())
    }

    /// Sends SIGKILL to the lab process itself.
    pub(crate) fn kill_the_lab(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Connection options with all of the lab's nodes as seeds.
    pub(crate) fn options(&self) -> ConnectOptions {
        let record = LabRecord::load(&self.dir()).unwrap();
        ConnectOptions::new(record.addresses(), record.client_credentials().unwrap())
    }

    /// A client that sends everything to one node.
    pub(crate) fn client_via(&self, node: &str) -> Client {
        let options = self.options().via(Name::new(node).unwrap());
        poll("a client connects", || block_on(Client::connect(options.clone())).ok())
    }

    /// A client with normal routing.
    pub(crate) fn client(&self) -> Client {
        poll("a client connects", || block_on(Client::connect(self.options())).ok())
    }
}

impl Drop for TestLab {
    fn drop(&mut self) {
        if let Some(mut pipe) = self.child.stdin.take() {
            let _ = pipe.write_all(b"stop\n");
        }
        let _ = self.child.wait();
        if std::thread::panicking() {
            for node in 1..=9 {
                let log = self.dir().join(format!("n{node}/log"));
                if let Ok(text) = std::fs::read_to_string(&log) {
                    let lines: Vec<&str> = text.lines().rev().take(8).collect();
                    eprintln!("-- last log lines of n{node}, newest first:\n{}", lines.join("\n"));
                }
            }
        }
    }
}

/// The command line and the environment of a node's process.
pub(crate) struct CommandLine {
    words: String,
    environment: String,
}

impl CommandLine {
    /// Starts the node with a different data directory and port.
    pub(crate) fn start(&self, data: &Path, further: &[&str]) -> Child {
        let mut words: Vec<&str> = self.words.split('\0').filter(|word| !word.is_empty()).collect();
        for (name, value) in
            [("--data", data.to_str().unwrap()), ("--listen", "127.0.0.1:0"), ("--http", "127.0.0.1:0")]
        {
            let at = words.iter().position(|word| *word == name).unwrap();
            words[at + 1] = value;
        }
        Command::new(words[0])
            .args(&words[1..])
            .args(further)
            .envs(self.environment.split('\0').filter_map(|entry| entry.split_once('=')))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }
}
