//! Receives the signals that are forwarded to a job.

use std::sync::Arc;

use nix::sys::signal::SigSet;
use nix::sys::signal::Signal::{self, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2};

use self::queue::Queue;

/// The signals that are forwarded to the job. If the parent process has set one of them to be ignored, as
/// `nohup` does with SIGHUP, it stays ignored.
const FORWARDED: [Signal; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

pub struct Signals(Queue);

pub struct Received {
    pub signal: Signal,
    /// Whether the terminal sent the signal. If so, and unless it is SIGHUP, the whole foreground process group
    /// received it.
    pub is_from_terminal: bool,
}

impl Signals {
    /// Must be called before the first thread is spawned, because threads inherit the signal mask.
    pub fn catch(is_foreground: bool) -> std::io::Result<Signals> {
        if !is_foreground {
            // Block Ctrl-Z, which would suspend this process and its lease renewals while the job keeps
            // running.
            SigSet::from(SIGTSTP).thread_block()?;
        }
        // If the parent process has set SIGCHLD to be ignored, we inherit that, and the kernel discards the
        // exit statuses of our children. Installing a handler undoes that.
        signal_hook::flag::register(SIGCHLD as i32, Arc::default())?;
        Queue::open().map(Signals)
    }

    /// Drains the pending signals.
    pub fn pending(&self) -> impl Iterator<Item = Received> {
        std::iter::from_fn(|| self.0.pop())
    }

    /// Drains the pending signals, and returns whether one of them cancels a job that has not started yet.
    pub fn is_cancelled(&self) -> bool {
        self.pending().any(|received| !matches!(received.signal, SIGUSR1 | SIGUSR2))
    }
}

#[cfg(target_os = "linux")]
mod queue {
    use nix::libc::SI_KERNEL;
    use nix::sys::signal::{SigSet, Signal};
    use nix::sys::signalfd::{SfdFlags, SignalFd};
    use nix::unistd::Pid;

    use super::{FORWARDED, Received};
    use crate::process_table::Process;

    pub(super) struct Queue(SignalFd);

    impl Queue {
        pub(super) fn open() -> std::io::Result<Queue> {
            // Leave ignored signals unblocked so that they stay ignored. Linux would queue them if they were
            // blocked, and we would then forward them.
            let this = Process::find(Pid::this());
            let is_ignored = |signal: &Signal| this.as_ref().is_some_and(|this| this.may_ignore(*signal));
            let signals = SigSet::from_iter(FORWARDED.into_iter().filter(|signal| !is_ignored(signal)));
            signals.thread_block()?;
            Ok(Queue(SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?))
        }

        pub(super) fn pop(&self) -> Option<Received> {
            let info = self.0.read_signal().ok()??;
            let signal = Signal::try_from(info.ssi_signo as i32).ok()?;
            Some(Received { signal, is_from_terminal: info.ssi_code == SI_KERNEL })
        }
    }
}

#[cfg(target_os = "macos")]
mod queue {
    use std::fs::File;
    use std::sync::mpsc::{Receiver, channel};

    use nix::sys::signal::{SigSet, Signal};
    use nix::unistd::{getpgrp, tcgetpgrp};

    use super::{FORWARDED, Received};

    pub(super) struct Queue(Receiver<Signal>);

    impl Queue {
        pub(super) fn open() -> std::io::Result<Queue> {
            // Ignored signals need no special care here, because macOS discards an ignored signal even if it
            // is blocked.
            let signals = SigSet::from_iter(FORWARDED);
            signals.thread_block()?;
            let (sender, receiver) = channel();
            std::thread::spawn(
                move || while signals.wait().ok().is_none_or(|signal| sender.send(signal).is_ok()) {},
            );
            Ok(Queue(receiver))
        }

        pub(super) fn pop(&self) -> Option<Received> {
            let signal = self.0.try_recv().ok()?;
            // `sigwait` does not report the sender. Assume that SIGINT and SIGQUIT come from the terminal if
            // this process is in the foreground process group.
            let is_from_terminal = matches!(signal, Signal::SIGINT | Signal::SIGQUIT)
                && File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()));
            Some(Received { signal, is_from_terminal })
        }
    }
}
