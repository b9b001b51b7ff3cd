//! A lab node's process, which can be stopped, killed, paused and restarted.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use starling_core::id::NodeId;
use starling_transport::reservation::{RESERVED_PORT_VARIABLE, ReservedPort};

use super::program;
use super::record::{LabError, LabRecord};
use super::supervisor::{Identity, Supervisor};

/// The environment variable that names the file with the offset of a lab node's wall clock.
pub const CLOCK_FILE_VARIABLE: &str = "STARLING_LAB_CLOCK_FILE";

/// The environment variable with the ID that a new lab node must use, in decimal.
pub const NODE_ID_VARIABLE: &str = "STARLING_LAB_NODE_ID";

/// How long a node gets to shut down gracefully before it is killed.
pub const STOP_DEADLINE: Duration = Duration::from_secs(15);

/// The exit code of a node that must not be restarted, because it has left the cluster or was removed.
const NO_MEMBER_CODE: i32 = 3;

/// The name of the bearer token file that all nodes share, in the lab's directory.
pub const TOKENS_FILE: &str = "tokens";

/// The state of a node process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// The process is running.
    Running {
        /// The process ID.
        pid: u32,
    },
    /// The process is suspended by SIGSTOP.
    Paused {
        /// The process ID.
        pid: u32,
    },
    /// The lab killed or stopped the process, or has not started it yet.
    Down(String),
    /// The process exited unexpectedly.
    Failed(String),
    /// The process exited because the node is no longer a member.
    Left,
}

impl State {
    /// Whether the process is running and not paused.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self, State::Running { .. })
    }
}

/// One node of the lab.
#[derive(Debug)]
pub struct NodeProcess {
    /// The node's name, such as `n1`.
    pub name: String,
    /// The ID that a scenario has chosen. It applies to the next start, if the node is new.
    pub(super) chosen_id: Option<NodeId>,
    directory: PathBuf,
    running: Option<Running>,
    paused: bool,
    /// Whether to start the node with `--join manual`.
    waits_to_join: bool,
    quic_port: ReservedPort,
    http_port: ReservedPort,
    /// The state to report while there is no process.
    ended: State,
}

#[derive(Debug)]
struct Running {
    child: Child,
    identity: Identity,
    /// The other end of the process's stdin. The node exits if it is closed, and reports messages over it.
    socket: Arc<UnixStream>,
}

impl NodeProcess {
    /// Creates a handle for the named node of the lab in `dir`, without starting it, and reserves its ports.
    /// The node keeps its `former` address, unless that is in use.
    pub fn new(dir: &Path, name: &str, former: Option<SocketAddr>) -> Result<NodeProcess, LabError> {
        let failed = |error| LabError::Process(format!("cannot reserve a port for {name}: {error}"));
        let kept = former.and_then(|address| ReservedPort::udp(address.port()).ok());
        Ok(NodeProcess {
            name: name.to_owned(),
            chosen_id: None,
            directory: dir.join(name),
            running: None,
            paused: false,
            waits_to_join: false,
            quic_port: kept.map_or_else(|| ReservedPort::udp(0), Ok).map_err(failed)?,
            http_port: ReservedPort::tcp().map_err(failed)?,
            ended: State::Down("not started".to_owned()),
        })
    }

    /// The address on which the node listens for QUIC.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.quic_port.address()
    }

    /// False if the node's port is known to be closed. A handshake that starts then would back off for seconds.
    pub fn may_be_listening(&self) -> bool {
        let probe = || {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.connect(self.address())?;
            socket.send(&[0])?;
            socket.take_error()
        };
        !matches!(probe(), Ok(Some(error)) if error.kind() == ErrorKind::ConnectionRefused)
    }

    /// The path of the node's log file.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// Deletes a stopped node's data directory. A marker file makes the next start use `--recover`.
    pub fn wipe(&mut self) -> Result<(), LabError> {
        let failed = |error: std::io::Error| {
            LabError::Process(format!("cannot wipe the data of {}: {error}", self.name))
        };
        File::create(self.lost_marker()).map_err(failed)?;
        remove_tree(&self.directory.join("data")).map_err(failed)
    }

    /// Whether the node has a data directory.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.directory.join("data").exists()
    }

    /// Deletes a stopped node's data, so that it next starts as a new node.
    pub fn empty(&mut self, joins: bool) -> Result<(), LabError> {
        self.waits_to_join = !joins;
        self.ended = State::Down("not started".to_owned());
        remove_tree(&self.directory.join("data")).map_err(|error| {
            LabError::Process(format!("cannot delete the old data of {}: {error}", self.name))
        })
    }

    /// Takes a point-in-time copy of the data directory, replacing any earlier copy. A running node is paused
    /// during the copy.
    pub fn back_up(&mut self) -> Result<(), LabError> {
        let is_mine = !self.paused && self.pause();
        let (data, copy) = (self.directory.join("data"), self.copy());
        // Copy to a temporary name, so that an interrupted copy is never used and does not destroy the
        // previous one.
        let begun = self.directory.join("backup.begun");
        let copied = remove_tree(&begun)
            .and_then(|()| copy_tree(&data, &begun))
            .and_then(|()| remove_tree(&copy))
            .and_then(|()| fs::rename(&begun, &copy));
        if is_mine {
            self.resume();
        }
        copied
            .map_err(|error| LabError::Process(format!("cannot back up the data of {}: {error}", self.name)))
    }

    /// Whether a copy of the data directory exists.
    #[must_use]
    pub fn has_copy(&self) -> bool {
        self.copy().exists()
    }

    /// Replaces a stopped node's data directory with its last copy. The next start uses `--recover`, so the
    /// node rebuilds its data if the other nodes' records show that the copy is stale.
    pub fn restore(&mut self) -> Result<(), LabError> {
        let data = self.directory.join("data");
        let restored = File::create(self.lost_marker())
            .and_then(|_| remove_tree(&data))
            .and_then(|()| copy_tree(&self.copy(), &data));
        restored
            .map_err(|error| LabError::Process(format!("cannot restore the data of {}: {error}", self.name)))
    }

    fn copy(&self) -> PathBuf {
        self.directory.join("backup")
    }

    /// Removes the lost-disk marker. Called once the node responds again.
    pub fn clear_lost_marker(&self) {
        let _ = fs::remove_file(self.lost_marker());
    }

    /// Whether the node has lost its disk, and has not been recovered since.
    #[must_use]
    pub fn has_lost_disk(&self) -> bool {
        self.lost_marker().exists()
    }

    /// Holds the offset of the node's wall clock, in milliseconds. The node polls this file.
    fn clock_file(&self) -> PathBuf {
        self.directory.join("clock")
    }

    /// Adds to the offset of the node's wall clock.
    pub fn shift_clock(&self, by_ms: i64) -> Result<(), LabError> {
        let (file, next) = (self.clock_file(), self.directory.join("clock.next"));
        let offset: i64 = std::fs::read_to_string(&file).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        std::fs::write(&next, offset.saturating_add(by_ms).to_string())
            .and_then(|()| std::fs::rename(&next, &file))
            .map_err(|error| LabError::Process(format!("cannot set the clock of {}: {error}", self.name)))
    }

    fn lost_marker(&self) -> PathBuf {
        self.directory.join("lost-its-disk")
    }

    pub fn start(&mut self, record: &LabRecord, supervisor: &mut Supervisor) -> Result<(), LabError> {
        let failed =
            |error: std::io::Error| LabError::Process(format!("cannot start {}: {error}", self.name));
        let data = self.directory.join("data");
        fs::create_dir_all(&data).map_err(failed)?;
        // Also covers the node's log and backup in an existing lab. Some file systems have no modes.
        let _ = fs::set_permissions(&self.directory, fs::Permissions::from_mode(0o700));
        let log = File::options().create(true).append(true).open(self.log()).map_err(failed)?;
        let (variable, config_dir) = record.environment();
        let mut command = program::command().map_err(failed)?;
        command.arg("node").arg("--data").arg(data);
        command.args(["--name", &self.name, "--cluster", &record.cluster, "--faults", "--exit-with-stdin"]);
        command.args(["--listen", &self.address().to_string(), "--replicas", &record.replicas.to_string()]);
        let tokens = self.directory.with_file_name(TOKENS_FILE);
        File::options().create(true).append(true).open(&tokens).map_err(failed)?;
        command.args(["--http", &self.http_port.address().to_string(), "--tokens"]).arg(tokens);
        if record.nodes.iter().any(|node| node.name == self.name && !node.joined) {
            command.args(["--found", &record.initial_members().to_string()]);
        }
        if let Some(zone) = record.zones().of(&self.name) {
            command.args(["--zone", zone.as_str()]);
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
        let (socket, stdin) = UnixStream::pair().map_err(failed)?;
        let child = command
            .env(variable, config_dir)
            .env(RESERVED_PORT_VARIABLE, "1")
            .env(CLOCK_FILE_VARIABLE, self.clock_file())
            .envs(self.chosen_id.take().map(|id| (NODE_ID_VARIABLE, id.0.to_string())))
            .stdin(OwnedFd::from(stdin))
            .stdout(log.try_clone().map_err(failed)?)
            .stderr(log)
            // Keep terminal signals away from the node; only the lab handles them.
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        let identity = Identity { pid: child.id(), started: 0 };
        let mut running = Running { identity, child, socket: Arc::new(socket) };
        // On Linux, a child that has already exited still has an identity, as a zombie.
        match Identity::of(running.child.id()) {
            Some(identity) => running.identity = identity,
            None => {
                let _ = running.child.kill();
                return Err(LabError::Process(format!(
                    "{} disappeared right after it was started",
                    self.name
                )));
            }
        }
        let watched = supervisor.watch(running.identity);
        self.running = Some(running);
        self.paused = false;
        watched
    }

    /// The socket over which the process reports messages.
    #[must_use]
    pub fn socket(&self) -> Option<Arc<UnixStream>> {
        self.running.as_ref().map(|running| Arc::clone(&running.socket))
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

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self, supervisor: &mut Supervisor) {
        if let Some(running) = &mut self.running {
            running.identity.signal(Signal::SIGKILL);
            let _ = running.child.wait();
            self.has_ended(State::Down("killed".to_owned()), supervisor);
        }
    }

    /// Sends SIGTERM, and resumes the process if it is paused.
    pub fn ask_to_stop(&mut self) {
        if let Some(running) = &self.running {
            running.identity.signal(Signal::SIGTERM);
            if self.paused {
                running.identity.signal(Signal::SIGCONT);
                self.paused = false;
            }
        }
    }

    /// Waits for the process to exit, and kills it at the deadline. Returns false if it had to be killed.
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

    /// Sends SIGSTOP. Returns false if there is no process.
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
            // Ignore errors: if the supervisor has died, the next start of a node reports that.
            let _ = supervisor.forget(running.identity);
        }
        self.paused = false;
        self.ended = state;
    }

    /// The last few lines of the node's log, for error messages.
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
        (Some(code), _) => format!("exited unexpectedly with code {code}"),
        (_, Some(signal)) => format!("was terminated by signal {signal}"),
        _ => "exited".to_owned(),
    }
}
