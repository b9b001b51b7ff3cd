//! Supervises a job: the command that runs under a lease, and all of its descendants.

use std::ffi::OsString;
use std::process::Command;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{self, SIGCONT, SIGHUP, SIGKILL, SIGTERM, SIGUSR1, SIGUSR2};
use nix::sys::signal::{kill, killpg};
use nix::unistd::{Pid, getpgrp};
use starling_client::Lease;

use crate::process_table::Process;
use crate::processes::Descendants;
use crate::signals::Received;
use crate::watchdog::{Report, Watchdog};
use crate::{POLL_INTERVAL, Warn};

/// The time between SIGTERM and SIGKILL without `--grace`. It equals systemd's default stop timeout.
pub const GRACE_DEFAULT: Duration = Duration::from_secs(90);

/// How long descendants may outlive the command before the user is told about them.
const LINGER_NOTICE_AFTER: Duration = Duration::from_secs(1);

/// The maximum number of processes named in that notice.
const NAMED_PROCESSES_MAX: usize = 5;

pub struct JobOptions<'a> {
    /// The name of the lease.
    pub name: &'a str,
    /// The command and its arguments.
    pub command: &'a [OsString],
    /// How long the job may take to shut down after a stop signal.
    pub grace: Option<Duration>,
    /// Whether the command shares this process's group, and so its terminal.
    pub foreground: bool,
    pub warn: Warn,
}

pub struct Job<'a> {
    options: JobOptions<'a>,
    watchdog: Watchdog,
    /// Set while the command runs.
    command: Option<Pid>,
    exit_code: Option<u8>,
    /// Whether the job was asked to stop.
    is_stopping: bool,
    /// Descendants that did not receive the stop signal, or may ignore it. They get SIGTERM once the command
    /// has exited.
    missed: Vec<Process>,
    kill_at: Option<Instant>,
    linger_notice_at: Option<Instant>,
    /// Whether the job is being stopped because the lease was lost or could not be renewed.
    is_evicted: bool,
}

impl<'a> Job<'a> {
    /// Starts the job. `starling` runs the binary that has the watchdog's hidden command.
    pub fn start(starling: Command, options: JobOptions<'a>, lease: &Lease) -> Result<Job<'a>, String> {
        let watchdog = Watchdog::start(starling, &options, lease)
            .map_err(|error| format!("cannot start the lease watchdog: {error}"))?;
        let mut job = Job {
            options,
            watchdog,
            command: None,
            exit_code: None,
            is_stopping: false,
            missed: Vec::new(),
            kill_at: None,
            linger_notice_at: None,
            is_evicted: false,
        };
        // Wait for the watchdog's first report, because signals can only be forwarded once the command has
        // started.
        if let Ok(report) = job.watchdog.reports.recv() {
            job.on_report(&report);
        }
        Ok(job)
    }

    /// Waits for up to [`POLL_INTERVAL`]. Returns false once the watchdog has exited.
    pub fn poll(&mut self) -> bool {
        self.watchdog.tree.track();
        let now = Instant::now();
        if self.kill_at.is_some_and(|at| at <= now) {
            self.descendants().signal(SIGKILL);
        } else if self.linger_notice_at.take_if(|at| *at <= now).is_some() {
            self.name_lingering_processes();
        }
        match self.watchdog.reports.recv_timeout(POLL_INTERVAL) {
            Ok(report) => self.on_report(&report),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return false,
        }
        true
    }

    /// Extends the job's deadline after a renewal.
    pub fn extend(&mut self, lease: &Lease) {
        self.watchdog.extend(lease);
    }

    /// Returns the exit code of the command. No process of the job is left afterwards.
    pub fn finish(self) -> Result<u8, String> {
        let name = &self.options.name;
        match (self.watchdog.finish(), self.exit_code) {
            _ if self.is_evicted => Err(format!("could not renew the lease {name}, so the job was stopped")),
            (true, Some(code)) => Ok(code),
            _ => Err(format!("the watchdog of the lease {name} died, so the job was killed")),
        }
    }

    pub fn forward(&mut self, Received { signal, is_from_terminal }: Received) {
        match (signal, self.command) {
            (SIGUSR1 | SIGUSR2, Some(command)) => drop(kill(command, signal)),
            (SIGUSR1 | SIGUSR2, None) => {}
            // Many services reload their configuration on SIGHUP, so SIGHUP stops the job only if the command
            // dies from it.
            (SIGHUP, Some(command)) => {
                let send = if self.options.foreground { kill::<Signal> } else { killpg::<Signal> };
                let _ = send(command, SIGHUP).and_then(|()| send(command, SIGCONT));
            }
            (SIGHUP, None) => self.stop(SIGTERM),
            // The terminal has already sent this Ctrl-C to the command, so do not send it again. The command
            // may well keep running, so no kill timer starts yet.
            _ if is_from_terminal && self.options.foreground => {
                let is_missed = |process: &Process| process.group != getpgrp() || process.may_ignore(signal);
                self.missed = self.descendants().processes.into_iter().filter(is_missed).collect();
                self.is_stopping = true;
            }
            _ => self.stop(signal),
        }
        self.stop_leftovers();
    }

    /// Stops the job because the lease is ending, and kills it after `grace` at the latest.
    pub fn evict(&mut self, grace: Duration) {
        if !std::mem::replace(&mut self.is_evicted, true) {
            self.stop(SIGTERM);
        }
        self.kill_within(grace);
    }

    fn on_report(&mut self, report: &Report) {
        match *report {
            Report::Started { pid } => {
                let command = Pid::from_raw(pid);
                self.watchdog.tree.add_group(command);
                self.command = Some(command);
            }
            Report::Exited { code } => {
                (self.command, self.exit_code) = (None, Some(code));
                self.linger_notice_at = Some(Instant::now() + LINGER_NOTICE_AFTER);
                if code == 128 + SIGHUP as u8 && !self.is_stopping {
                    self.stop(SIGTERM);
                }
                self.stop_leftovers();
            }
            Report::Expired => self.is_evicted = true,
        }
    }

    fn stop(&mut self, signal: Signal) {
        let descendants = self.descendants();
        descendants.signal(signal);
        // A suspended process cannot handle the signal.
        descendants.signal(SIGCONT);
        // Shells start background processes with SIGINT and SIGQUIT ignored.
        let is_missed = |process: &Process| signal != SIGTERM && process.may_ignore(signal);
        self.missed = descendants.processes.into_iter().filter(is_missed).collect();
        self.is_stopping = true;
        if let Some(grace) = self.options.grace {
            self.kill_within(grace);
        }
    }

    /// Once the job is stopping and its command has exited, sends SIGTERM to the `missed` descendants and
    /// sets a time limit for all descendants. Descendants that are already shutting down get no second
    /// signal, because many services treat that as an order to abort.
    fn stop_leftovers(&mut self) {
        if self.is_stopping && self.command.is_none() {
            for process in self.missed.drain(..) {
                process.signal(SIGTERM);
                process.signal(SIGCONT);
            }
            self.kill_within(self.options.grace.unwrap_or(GRACE_DEFAULT));
        }
    }

    fn kill_within(&mut self, grace: Duration) {
        self.kill_at = self.kill_at.into_iter().chain(Instant::now().checked_add(grace)).min();
    }

    fn descendants(&mut self) -> Descendants {
        self.watchdog.tree.descendants()
    }

    fn name_lingering_processes(&mut self) {
        let processes = self.descendants().processes;
        let name = |process: &Process| format!("{} (pid {})", process.name.escape_debug(), process.pid);
        let mut names = Vec::from_iter(processes.iter().take(NAMED_PROCESSES_MAX).map(name));
        if processes.len() > names.len() {
            names.push(format!("{} more", processes.len() - names.len()));
        }
        if !names.is_empty() {
            (self.options.warn)(format_args!(
                "starling: the command has exited; holding the lease {} while its descendants run: {}",
                self.options.name,
                names.join(", ")
            ));
        }
    }
}
