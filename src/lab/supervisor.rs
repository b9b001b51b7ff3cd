//! The supervisor (`lab-guardian`): a small process that kills the nodes if the lab process is
//! killed.
//!
//! A lab that exits normally stops its nodes first, but one that is killed cannot. Nodes exit when their
//! stdin is closed, but a paused node (SIGSTOP) does not notice. So the supervisor reads from a pipe whose
//! write end only the lab holds. The lab sends it the PID of each node, and when the pipe closes, the
//! supervisor sends SIGKILL to those that still exist. SIGKILL also terminates paused processes.
//!
//! PIDs can be reused, so each one is paired with the start time of its process.

use std::collections::BTreeMap;
use std::io::{BufRead, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use starling_job::process_table::Process;

use super::program;
use super::record::LabError;

/// The hidden command that runs a supervisor.
pub const COMMAND: &str = "lab-guardian";

/// Uniquely identifies a process by its PID and start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// The process ID.
    pub pid: u32,
    /// See [`Process::started`].
    pub started: u64,
}

impl Identity {
    /// The identity of the process that currently has this PID.
    #[must_use]
    pub fn of(pid: u32) -> Option<Identity> {
        Some(Identity { pid, started: Process::find(Pid::from_raw(pid.try_into().ok()?))?.started })
    }

    /// Whether the process still exists. On Linux, a zombie counts.
    #[must_use]
    pub fn exists(&self) -> bool {
        Identity::of(self.pid) == Some(*self)
    }

    /// Sends a signal, unless the process has exited. Returns whether it was sent.
    pub fn signal(&self, signal: Signal) -> bool {
        let Ok(pid) = i32::try_from(self.pid) else { return false };
        self.exists() && kill(Pid::from_raw(pid), signal).is_ok()
    }
}

/// The lab's handle to its supervisor process.
#[derive(Debug)]
pub struct Supervisor {
    child: Child,
    pipe: Option<ChildStdin>,
}

impl Supervisor {
    pub fn start() -> Result<Supervisor, LabError> {
        let failed = |error: std::io::Error| {
            LabError::Process(format!("cannot start the lab-guardian process: {error}"))
        };
        let mut child = program::command()
            .map_err(failed)?
            .arg(COMMAND)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Keep Ctrl-C away from the supervisor; only the lab handles it.
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        let pipe = child.stdin.take();
        Ok(Supervisor { child, pipe })
    }

    /// Registers a node process, to be killed if the lab dies.
    pub fn watch(&mut self, process: Identity) -> Result<(), LabError> {
        self.send('+', process)
    }

    /// Unregisters a node process that has exited.
    pub fn forget(&mut self, process: Identity) -> Result<(), LabError> {
        self.send('-', process)
    }

    fn send(&mut self, sign: char, Identity { pid, started }: Identity) -> Result<(), LabError> {
        let gone = || {
            LabError::Process(
                "the lab-guardian process has exited; stop the lab and start it again".to_owned(),
            )
        };
        let pipe = self.pipe.as_mut().ok_or_else(gone)?;
        writeln!(pipe, "{sign}{pid} {started}").map_err(|_| gone())
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // Closing the pipe makes the supervisor exit.
        self.pipe = None;
        let _ = self.child.wait();
    }
}

/// Runs a supervisor until the pipe is closed.
pub fn run(orders: impl BufRead) {
    let mut watched = BTreeMap::new();
    for line in orders.lines() {
        // Treat a read error as EOF.
        let Ok(line) = line else { break };
        handle_line(&line, &mut watched);
    }
    for process in watched.into_values() {
        process.signal(Signal::SIGKILL);
    }
}

fn handle_line(line: &str, watched: &mut BTreeMap<u32, Identity>) {
    let parse = || {
        let (pid, started) = line.get(1..)?.split_once(' ')?;
        Some(Identity { pid: pid.parse().ok()?, started: started.parse().ok()? })
    };
    match (line.chars().next(), parse()) {
        (Some('+'), Some(process)) => {
            watched.insert(process.pid, process);
        }
        (Some('-'), Some(process)) => {
            watched.remove(&process.pid);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn sleeper() -> Child {
        Command::new("sleep").arg("600").spawn().unwrap()
    }

    #[test]
    fn watched_process_is_killed_when_the_pipe_closes_even_if_paused() {
        let mut stopped = sleeper();
        let mut spared = sleeper();
        let identity = Identity::of(stopped.id()).unwrap();
        let other = Identity::of(spared.id()).unwrap();
        assert!(identity.signal(Signal::SIGSTOP));
        let orders = format!(
            "+{} {}\n+{} {}\n-{} {}\n",
            identity.pid, identity.started, other.pid, other.started, other.pid, other.started
        );
        run(orders.as_bytes());
        let status = stopped.wait().unwrap();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9));
        assert_eq!(spared.try_wait().unwrap(), None);
        spared.kill().unwrap();
        spared.wait().unwrap();
    }

    #[test]
    fn reused_process_id_is_not_killed() {
        let mut stranger = sleeper();
        let identity = Identity::of(stranger.id()).unwrap();
        run(format!("+{} {}\n", identity.pid, identity.started + 1).as_bytes());
        assert_eq!(stranger.try_wait().unwrap(), None);
        stranger.kill().unwrap();
        stranger.wait().unwrap();
        assert!(!identity.exists());
    }

    #[test]
    fn invalid_lines_are_ignored() {
        run("".as_bytes());
        run("\n+\n+x y\nhello\n\u{e9}\n".as_bytes());
    }
}
