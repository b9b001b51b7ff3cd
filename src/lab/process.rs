//! A node process of the lab, which can be stopped, killed, paused and started again.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::program;
use super::record::{LabError, LabRecord};
use super::supervisor::{Identity, Supervisor};

/// How long a node may take to stop in good order before it is killed.
pub const STOP_DEADLINE: Duration = Duration::from_secs(15);

/// The exit code of a node that must not be started again: it has left the cluster, or was removed.
const NO_MEMBER_CODE: i32 = 3;

/// The bearer tokens of all nodes, in the directory of the lab.
pub const TOKENS_FILE: &str = "tokens";

/// The state of a node process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// It runs.
    Running {
        /// Its process id.
        pid: u32,
    },
    /// It is stopped by SIGSTOP.
    Paused {
        /// Its process id.
        pid: u32,
    },
    /// The lab killed or stopped it, or it was not started yet.
    Down(String),
    /// It ended by itself.
    Failed(String),
    /// It ended since it is no member any more.
    Left,
}

impl State {
    /// Whether it can answer.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self, State::Running { .. })
    }
}

/// One node of the lab.
#[derive(Debug)]
pub struct NodeProcess {
    /// n1, n2, ...
    pub name: String,
    directory: PathBuf,
    running: Option<Running>,
    paused: bool,
    /// Whether it owns nothing before a command admits it.
    waits_to_join: bool,
    /// Why it does not run.
    ended: State,
}

#[derive(Debug)]
struct Running {
    child: Child,
    identity: Identity,
}

impl NodeProcess {
    /// The node with this name of the lab in `dir`, not started.
    #[must_use]
    pub fn new(dir: &Path, name: &str) -> NodeProcess {
        NodeProcess {
            name: name.to_owned(),
            directory: dir.join(name),
            running: None,
            paused: false,
            waits_to_join: false,
            ended: State::Down("not started".to_owned()),
        }
    }

    /// The path of its log.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// Deletes the disk of a stopped node. A marker beside it makes the next start recover the node.
    pub fn wipe(&mut self) -> Result<(), LabError> {
        let failed = |error: std::io::Error| {
            LabError::Process(format!("the disk of {} cannot be wiped: {error}", self.name))
        };
        File::create(self.lost_marker()).map_err(failed)?;
        remove_tree(&self.directory.join("data")).map_err(failed)
    }

    /// Makes a node that does not run a new one, without data.
    pub fn empty(&mut self, joins: bool) -> Result<(), LabError> {
        self.waits_to_join = !joins;
        self.ended = State::Down("not started".to_owned());
        remove_tree(&self.directory.join("data")).map_err(|error| {
            LabError::Process(format!("the disk of {} cannot be emptied: {error}", self.name))
        })
    }

    /// Copies the disk at one moment; a running node is paused meanwhile. An earlier copy is replaced.
    pub fn back_up(&mut self) -> Result<(), LabError> {
        let is_mine = !self.paused && self.pause();
        let (data, copy) = (self.directory.join("data"), self.copy());
        // An interrupted copy must neither count as one nor destroy the earlier one.
        let begun = self.directory.join("backup.begun");
        let copied = remove_tree(&begun)
            .and_then(|()| copy_tree(&data, &begun))
            .and_then(|()| remove_tree(&copy))
            .and_then(|()| fs::rename(&begun, &copy));
        if is_mine {
            self.resume();
        }
        copied.map_err(|error| {
            LabError::Process(format!("the disk of {} cannot be copied: {error}", self.name))
        })
    }

    /// Whether there is a copy of its disk.
    #[must_use]
    pub fn has_copy(&self) -> bool {
        self.copy().exists()
    }

    /// Replaces the disk of a stopped node with its last copy. If other nodes remember more of the node, the next
    /// start recovers it.
    pub fn restore(&mut self) -> Result<(), LabError> {
        let data = self.directory.join("data");
        let restored = File::create(self.lost_marker())
            .and_then(|_| remove_tree(&data))
            .and_then(|()| copy_tree(&self.copy(), &data));
        restored.map_err(|error| {
            LabError::Process(format!("the disk of {} cannot be put back: {error}", self.name))
        })
    }

    fn copy(&self) -> PathBuf {
        self.directory.join("backup")
    }

    /// The node answers: removes the marker of a lost disk.
    pub fn clear_lost_marker(&self) {
        let _ = fs::remove_file(self.lost_marker());
    }

    /// Whether the node has lost its disk, and has not been recovered since.
    #[must_use]
    pub fn has_lost_disk(&self) -> bool {
        self.lost_marker().exists()
    }

    fn lost_marker(&self) -> PathBuf {
        self.directory.join("lost-its-disk")
    }

    /// Starts the process.
    pub fn start(
        &mut self,
        record: &LabRecord,
        address: SocketAddr,
        supervisor: &mut Supervisor,
    ) -> Result<(), LabError> {
        let failed =
            |error: std::io::Error| LabError::Process(format!("{} cannot be started: {error}", self.name));
        let data = self.directory.join("data");
        fs::create_dir_all(&data).map_err(failed)?;
        let log = File::options().create(true).append(true).open(self.log()).map_err(failed)?;
        let (variable, config_dir) = record.environment();
        let mut command = program::command().map_err(failed)?;
        command.arg("node").arg("--data").arg(data);
        command.args(["--name", &self.name, "--cluster", &record.cluster, "--faults", "--exit-with-stdin"]);
        command.args(["--listen", &address.to_string(), "--replicas", &record.replicas.to_string()]);
        let tokens = self.directory.with_file_name(TOKENS_FILE);
        File::options().create(true).append(true).open(&tokens).map_err(failed)?;
        command.args(["--http", "127.0.0.1:0", "--tokens"]).arg(tokens);
        if record.nodes.iter().any(|node| node.name == self.name && !node.joined) {
            command.args(["--found", &record.founders().to_string()]);
        }
        if self.waits_to_join {
            command.args(["--join", "manual"]);
        }
        if self.has_lost_disk() {
            command.arg("--recover");
        }
        for seed in record.nodes.iter().filter(|node| node.name != self.name) {
            command.args(["--seed", &seed.address.to_string()]);
        }
        let child = command
            .env(variable, config_dir)
            .stdin(Stdio::piped())
            .stdout(log.try_clone().map_err(failed)?)
            .stderr(log)
            // Signals of the terminal go to the lab only.
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        let mut running = Running { identity: Identity { pid: child.id(), started: 0 }, child };
        // A child that has ended already is a zombie until it is waited for, so it still has an identity.
        match Identity::of(running.child.id()) {
            Some(identity) => running.identity = identity,
            None => {
                let _ = running.child.kill();
                return Err(LabError::Process(format!("{} vanished as it started", self.name)));
            }
        }
        let watched = supervisor.watch(running.identity);
        self.running = Some(running);
        self.paused = false;
        watched
    }

    /// The current state.
    pub fn state(&mut self, supervisor: &mut Supervisor) -> State {
        let Some(running) = &mut self.running else { return self.ended.clone() };
        match running.child.try_wait() {
            Ok(None) => {
                let pid = running.identity.pid;
                if self.paused { State::Paused { pid } } else { State::Running { pid } }
            }
            Ok(Some(status)) if status.code() == Some(NO_MEMBER_CODE) => {
                self.has_ended(State::Left, supervisor);
                State::Left
            }
            Ok(Some(status)) => {
                let state = State::Failed(format!("{}; see {}", end_of(status), self.log().display()));
                self.has_ended(state.clone(), supervisor);
                state
            }
            Err(error) => State::Failed(error.to_string()),
        }
    }

    /// Sends SIGKILL and waits for the end.
    pub fn kill(&mut self, supervisor: &mut Supervisor) {
        if let Some(running) = &mut self.running {
            running.identity.signal(Signal::SIGKILL);
            let _ = running.child.wait();
            self.has_ended(State::Down("killed".to_owned()), supervisor);
        }
    }

    /// Asks it to stop in good order; resumes it first if it is paused.
    pub fn ask_to_stop(&mut self) {
        if let Some(running) = &self.running {
            running.identity.signal(Signal::SIGTERM);
            if self.paused {
                running.identity.signal(Signal::SIGCONT);
                self.paused = false;
            }
        }
    }

    /// Waits until it has ended, and kills it at the deadline. Returns whether it ended by itself.
    pub fn await_end(&mut self, deadline: Instant, supervisor: &mut Supervisor) -> bool {
        loop {
            let Some(running) = &mut self.running else { return true };
            if !matches!(running.child.try_wait(), Ok(None)) {
                self.has_ended(State::Down("stopped".to_owned()), supervisor);
                return true;
            }
            if Instant::now() >= deadline {
                self.kill(supervisor);
                return false;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Sends SIGSTOP. Returns whether a process was there.
    pub fn pause(&mut self) -> bool {
        let paused = self.running.as_ref().is_some_and(|running| running.identity.signal(Signal::SIGSTOP));
        self.paused |= paused;
        paused
    }

    /// Sends SIGCONT. Returns whether it was paused.
    pub fn resume(&mut self) -> bool {
        let was_paused = std::mem::take(&mut self.paused);
        was_paused && self.running.as_ref().is_some_and(|running| running.identity.signal(Signal::SIGCONT))
    }

    fn has_ended(&mut self, state: State, supervisor: &mut Supervisor) {
        if let Some(running) = self.running.take() {
            // A dead supervisor is reported when the next node starts.
            let _ = supervisor.forget(running.identity);
        }
        self.paused = false;
        self.ended = state;
    }

    /// The last lines of its log, for messages.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = fs::read(self.log()).unwrap_or_default();
        let text = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = text.lines().rev().take(3).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Some(running) = &mut self.running {
            let _ = running.child.kill();
            let _ = running.child.wait();
        }
    }
}

/// Removes a directory tree, if it exists.
fn remove_tree(path: &Path) -> std::io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Copies a directory tree.
fn copy_tree(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

fn end_of(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("ended by itself with code {code}"),
        (_, Some(signal)) => format!("ended by signal {signal}"),
        _ => "ended".to_owned(),
    }
}
