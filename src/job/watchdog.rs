//! The watchdog: a process between `starling lease` and its job.
//!
//! ```text
//! starling lease ──deadlines──▶ watchdog ──▶ command ──▶ its descendants
//!                ◀──reports────
//! ```
//!
//! The watchdog [tracks](crate::processes) the command's descendants, including orphans, and exits
//! when the last one has exited. It kills them all if `starling lease` dies, or if the lease expires without
//! a renewal, for example because `starling lease` is suspended.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, IsTerminal, PipeWriter, Read, Write, stdin};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{sleep, spawn};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, close, setpgid};
use rustix::process::{WaitOptions, wait};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_client::Lease;
use starling_text::to_line;

use crate::lease::JobOptions;
use crate::process_table::Process;
use crate::processes::{ProcessTree, become_subreaper};
use crate::{POLL_INTERVAL, Warn};

/// The hidden command that runs a watchdog.
pub const WATCHDOG_COMMAND: &str = "lease-watchdog";

/// A message from the watchdog to `starling lease`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    Started {
        pid: i32,
    },
    /// The command has exited or could not be run. `code` is what a shell would report.
    Exited {
        code: u8,
    },
    /// The deadline has passed, and the job is being killed.
    Expired,
}

/// The parent's handle to the watchdog process.
pub(super) struct Watchdog {
    child: Child,
    /// The processes of the job.
    pub(super) tree: ProcessTree,
    /// The start time of the watchdog process.
    started: u64,
    deadlines: PipeWriter,
    /// Disconnects when the watchdog exits.
    pub(super) reports: Receiver<Report>,
}

impl Watchdog {
    /// Starts a watchdog, which starts the command.
    pub(super) fn start(
        mut command: Command,
        options: &JobOptions<'_>,
        lease: &Lease,
    ) -> io::Result<Watchdog> {
        // If the watchdog is killed, its descendants are reparented to this process.
        become_subreaper()?;
        let ((deadline_reader, deadlines), (reports, report_writer)) = (io::pipe()?, io::pipe()?);
        fcntl(&deadline_reader, FcntlArg::F_SETFD(FdFlag::empty()))?;
        fcntl(&report_writer, FcntlArg::F_SETFD(FdFlag::empty()))?;
        command.arg(WATCHDOG_COMMAND).arg(deadline_of(lease)?.to_string());
        command.args([deadline_reader.as_raw_fd(), report_writer.as_raw_fd()].map(|fd| fd.to_string()));
        command.env("STARLING_LEASE", options.name).env("STARLING_LEASE_TOKEN", lease.token().to_string());
        if options.foreground {
            command.arg("--foreground");
        } else {
            command.process_group(0);
            // Detach stdin from the terminal, because a background process that reads from the terminal would
            // be suspended.
            if stdin().is_terminal() {
                command.stdin(Stdio::null());
            }
        }
        let child = command.arg("--").args(options.command).spawn()?;
        let pid = Pid::from_raw(child.id().cast_signed());
        let started = Process::find(pid).map_or(0, |process| process.started);
        Ok(Watchdog { child, tree: ProcessTree::new(pid), started, deadlines, reports: receive(reports) })
    }

    /// Extends the deadline after a renewal.
    pub(super) fn extend(&mut self, lease: &Lease) {
        // On failure the previous deadline still applies.
        if let Ok(deadline) = deadline_of(lease) {
            send(&mut self.deadlines, &deadline);
        }
    }

    /// Waits for the watchdog to exit, and returns whether it exited normally. If it did not, kills whatever
    /// is left of the job.
    pub(super) fn finish(mut self) -> bool {
        if self.child.wait().is_ok_and(|status| status.success()) {
            return true;
        }
        self.tree.root = Pid::this();
        loop {
            let mut orphans = self.tree.descendants().processes;
            // Children that are older than the watchdog are not part of the job. They were inherited from a
            // shell that ran `exec starling lease`.
            orphans.retain(|process| process.started >= self.started);
            if orphans.is_empty() {
                return false;
            }
            for orphan in orphans {
                orphan.signal(Signal::SIGKILL);
                let _ = waitpid(orphan.pid, Some(WaitPidFlag::WNOHANG));
            }
            sleep(POLL_INTERVAL);
        }
    }
}

#[derive(Debug, clap::Args)]
pub struct WatchdogArgs {
    /// When to kill the job, in milliseconds since boot
    deadline: u64,
    /// The pipe on which later deadlines arrive
    deadlines: RawFd,
    /// The pipe for reports
    reports: RawFd,
    #[arg(long)]
    foreground: bool,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl WatchdogArgs {
    pub fn watch(&self, warn: Warn) -> io::Result<()> {
        let deadlines = adopt(self.deadlines, false)?;
        let mut reports = adopt(self.reports, true)?;
        become_subreaper()?;
        if uptime_ms()? >= self.deadline {
            send(&mut reports, &Report::Expired);
            return Ok(());
        }
        let Some(command) = self.spawn(&mut reports, warn)? else { return Ok(()) };
        let mut tree = ProcessTree::new(Pid::this());
        tree.add_group(command);
        let mut command = Some(command);
        let (deadlines, mut deadline) = (receive(deadlines), self.deadline);
        let mut is_killing = false;
        while reap(&mut command, &mut reports) || tree.has_orphans() {
            tree.track();
            if is_killing {
                tree.descendants().signal(Signal::SIGKILL);
                sleep(POLL_INTERVAL);
                continue;
            }
            match deadlines.recv_timeout(POLL_INTERVAL) {
                Ok(later) => deadline = later,
                Err(RecvTimeoutError::Timeout) if uptime_ms().is_ok_and(|now| now < deadline) => {}
                Err(_) => {
                    send(&mut reports, &Report::Expired);
                    is_killing = true;
                }
            }
        }
        Ok(())
    }

    /// Starts the command. Returns `None` after reporting that it cannot be run.
    fn spawn(&self, reports: &mut File, warn: Warn) -> io::Result<Option<Pid>> {
        let (program, arguments) = self.command.split_first().ok_or(ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        if !self.foreground {
            command.process_group(0);
        }
        // The command inherits our signal mask and, with `--foreground`, our process group. So clear the mask
        // for the spawn. Afterwards, block all signals and move to our own process group, so that signals
        // meant for the job do not reach the watchdog.
        SigSet::empty().thread_set_mask()?;
        let spawned = command.args(arguments).spawn().map(|child| child.id().cast_signed());
        SigSet::all().thread_set_mask()?;
        setpgid(Pid::this(), Pid::this())?;
        match &spawned {
            &Ok(pid) => send(reports, &Report::Started { pid }),
            Err(error) => {
                warn(format_args!("starling: cannot run {}: {error}", program.to_string_lossy()));
                send(
                    reports,
                    &Report::Exited { code: if error.kind() == ErrorKind::NotFound { 127 } else { 126 } },
                );
            }
        }
        Ok(spawned.ok().map(Pid::from_raw))
    }
}

/// Reaps the children that have exited, and reports the exit code of the command. Returns whether any
/// children are left.
fn reap(command: &mut Option<Pid>, reports: &mut File) -> bool {
    loop {
        // Use rustix, because nix's `waitpid` cannot decode the status of a process that a real-time signal
        // killed.
        let (pid, status) = match wait(WaitOptions::NOHANG) {
            Ok(Some(exited)) => exited,
            Err(rustix::io::Errno::CHILD) => return false,
            Ok(None) | Err(_) => return true,
        };
        if command.take_if(|command| command.as_raw() == pid.as_raw_nonzero().get()).is_some() {
            let code =
                status.exit_status().unwrap_or_else(|| 128 + status.terminating_signal().unwrap_or_default());
            send(reports, &Report::Exited { code: u8::try_from(code).unwrap_or(1) });
        }
    }
}

/// Takes ownership of an inherited pipe, so that the command does not inherit it too.
fn adopt(fd: RawFd, is_for_writing: bool) -> io::Result<File> {
    let dir = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };
    let pipe = File::options().read(!is_for_writing).write(is_for_writing).open(format!("{dir}/{fd}"))?;
    // On macOS the open is a `dup`, so do not rely on its `O_CLOEXEC`.
    fcntl(&pipe, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    close(fd)?;
    Ok(pipe)
}

/// Sends a message to the other process. Errors are ignored: if that process has died, we notice when the
/// pipe in the opposite direction closes.
fn send(pipe: &mut impl Write, message: &impl Serialize) {
    let _ = pipe.write_all((to_line(message) + "\n").as_bytes());
}

fn receive<T: DeserializeOwned + Send + 'static>(pipe: impl Read + Send + 'static) -> Receiver<T> {
    let (sender, receiver) = channel();
    let lines = BufReader::new(pipe).lines();
    spawn(move || {
        lines.map_while(|line| serde_json::from_str(&line.ok()?).ok()).try_for_each(|m| sender.send(m))
    });
    receiver
}

/// When the lease expires, in milliseconds since boot.
fn deadline_of(lease: &Lease) -> io::Result<u64> {
    // Read the uptime first, so that a pause between the two readings makes the deadline earlier, not later.
    let now = uptime_ms()?;
    Ok(now.saturating_add(u64::try_from(lease.remaining().as_millis()).unwrap_or(u64::MAX)))
}

/// A clock that both processes share, and that keeps running while the machine is suspended.
fn uptime_ms() -> io::Result<u64> {
    let uptime =
        starling_client::system::uptime().ok_or_else(|| io::Error::other("cannot read the uptime"))?;
    Ok(uptime.as_millis() as u64)
}
