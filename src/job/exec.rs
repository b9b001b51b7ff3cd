//! Runs the command of `--exec`, forwards signals to it, and stops the processes that it leaves behind.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{self, SIGCONT, SIGHUP, SIGKILL, SIGTERM};
use nix::sys::signal::{SigSet, SigmaskHow, kill};
use nix::unistd::Pid;
use rustix::process::{WaitOptions, wait};

use crate::POLL_INTERVAL;
use crate::process_table::Process;
use crate::processes::{ProcessTree, become_subreaper};
use crate::signals::{Received, Signals};

/// How long leftover processes get to exit after each signal.
const GRACE: Duration = Duration::from_secs(5);

/// The shell and all of its descendants.
struct Job {
    shell: Pid,
    exit_code: Option<u8>,
    tree: ProcessTree,
    /// Our other child, which is not part of the job.
    lab: Pid,
}

/// Returns the command's exit code, or 128 plus the number of the signal that killed it.
pub fn run(command: &mut Command, signals: &Signals, lab: u32) -> Result<u8, String> {
    if let Some(Received { signal, .. }) = signals.pending().next() {
        return Ok(128 + signal as u8);
    }
    become_subreaper().map_err(|error| error.to_string())?;
    let shell = spawn(command).map_err(|error| format!("cannot run /bin/sh: {error}"))?;
    let (tree, lab) = (ProcessTree::new(Pid::this()), Pid::from_raw(lab.cast_signed()));
    let mut job = Job { shell, exit_code: None, tree, lab };
    let mut last_signal = None;
    loop {
        job.reap();
        for Received { signal, is_from_terminal } in signals.pending() {
            last_signal = Some(signal);
            // The terminal sends its signals to the job itself, but it reports a hangup only to the session leader.
            if !is_from_terminal || signal == SIGHUP {
                job.signal(signal);
            }
        }
        if let Some(code) = job.exit_code {
            job.stop_leftovers(last_signal);
            return Ok(code);
        }
        job.tree.track();
        sleep(POLL_INTERVAL);
    }
}

/// Starts the command with no signals blocked.
fn spawn(command: &mut Command) -> std::io::Result<Pid> {
    let blocked = SigSet::empty().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    let child = command.spawn();
    blocked.thread_set_mask()?;
    Ok(Pid::from_raw(child?.id().cast_signed()))
}

impl Job {
    fn processes(&mut self) -> Vec<Process> {
        let mut processes = self.tree.descendants().processes;
        processes.retain(|process| process.pid != self.lab && process.parent != self.lab);
        processes
    }

    /// Signals every process, because a shell does not pass signals on.
    fn signal(&mut self, signal: Signal) {
        let (processes, shell) = (self.processes(), self.shell);
        // The shell comes first, or it might run its next command.
        if self.exit_code.is_none() {
            let _ = kill(shell, signal);
        }
        processes.iter().filter(|process| process.pid != shell).for_each(|process| process.signal(signal));
    }

    /// Reaps the children that have exited, including adopted ones.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid.as_raw_nonzero().get() == self.shell.as_raw() {
                let signal = status.terminating_signal().unwrap_or_default();
                self.exit_code =
                    Some(u8::try_from(status.exit_status().unwrap_or(128 + signal)).unwrap_or(1));
            }
        }
    }

    fn stop_leftovers(&mut self, last_signal: Option<Signal>) {
        // A signal can kill the shell while the test runner is still tearing down. Let the runner finish.
        if let Some(signal) = last_signal {
            self.wait_for(|process| !process.may_ignore(signal));
        }
        for signal in [SIGTERM, SIGKILL] {
            self.signal(signal);
            self.signal(SIGCONT);
            self.wait_for(|_| true);
        }
    }

    /// Waits up to [`GRACE`] for the matching processes to exit.
    fn wait_for(&mut self, is_awaited: impl Fn(&Process) -> bool) {
        let deadline = Instant::now() + GRACE;
        while self.processes().iter().any(&is_awaited) && Instant::now() < deadline {
            sleep(POLL_INTERVAL);
            self.reap();
        }
    }
}
