//! Receives the signals that `starling lease` forwards to its job.

use std::sync::Arc;

use nix::libc::SI_KERNEL;
use nix::sys::signal::SigSet;
use nix::sys::signal::Signal::{self, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;

use super::processes::Process;

pub(super) struct Signals(SignalFd);

pub(super) struct Received {
    pub(super) signal: Signal,
    /// Whether the terminal sent it, in which case the whole foreground process group received it.
    pub(super) is_from_terminal: bool,
}

impl Signals {
    /// Must be called before the first thread is spawned, because threads inherit the signal mask.
    pub(super) fn catch(is_foreground: bool) -> std::io::Result<Signals> {
        // Signals that the caller ignores, as `nohup` does, stay ignored.
        let this = Process::find(Pid::this());
        let is_ignored = |signal: &Signal| this.as_ref().is_some_and(|this| this.ignores(*signal));
        let forwarded = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];
        let forwarded = SigSet::from_iter(forwarded.into_iter().filter(|signal| !is_ignored(signal)));
        forwarded.thread_block()?;
        if !is_foreground {
            // Ctrl-Z would suspend the renewals but not the job.
            SigSet::from(SIGTSTP).thread_block()?;
        }
        // If the caller ignores SIGCHLD, the kernel discards exit statuses. Installing a handler undoes that.
        signal_hook::flag::register(SIGCHLD as i32, Arc::default())?;
        Ok(Signals(SignalFd::with_flags(&forwarded, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?))
    }

    /// Drains the pending signals.
    pub(super) fn pending(&self) -> impl Iterator<Item = Received> {
        std::iter::from_fn(|| {
            let info = self.0.read_signal().ok()??;
            let signal = Signal::try_from(info.ssi_signo as i32).ok()?;
            Some(Received { signal, is_from_terminal: info.ssi_code == SI_KERNEL })
        })
    }

    /// Drains the pending signals, and returns whether one of them cancels the wait for the lease.
    pub(super) fn is_cancelled(&self) -> bool {
        self.pending().any(|received| !matches!(received.signal, SIGUSR1 | SIGUSR2))
    }
}
