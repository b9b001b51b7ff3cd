//! `--chaos`: sends the steps of a [schedule](chaos::schedule) to a running lab, and prints each one.

use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Instant;

use starling_lab::control::{self, ControlRequest};
use starling_lab::soak::chaos::{self, Step};

/// The thread that runs the schedule. It ends when this is dropped, or when the lab stops.
pub(super) struct Chaos {
    stop: Sender<()>,
    thread: JoinHandle<()>,
    /// The channel closes once the first fault is in effect.
    first_fault: Receiver<()>,
}

impl Chaos {
    pub(super) fn start(dir: &Path, seed: u64, nodes: Vec<String>) -> Chaos {
        let ((stop, stopped), (injected, first_fault)) = (channel(), channel());
        let dir = dir.to_owned();
        let thread = std::thread::spawn(move || {
            let (started, mut injected) = (Instant::now(), Some(injected));
            for step in chaos::schedule(seed, nodes) {
                let wait = step.at.saturating_sub(started.elapsed());
                if stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout) || !run(&dir, &step) {
                    return;
                }
                drop(injected.take());
            }
        });
        Chaos { stop, thread, first_fault }
    }

    pub(super) fn wait_for_first_fault(&self) {
        let _ = self.first_fault.recv();
    }

    /// Waits for the current step to finish, and runs no more.
    pub(super) fn stop(self) {
        drop(self.stop);
        let _ = self.thread.join();
    }
}

/// Returns false if the lab has stopped.
fn run(dir: &Path, Step { at, command }: &Step) -> bool {
    eprintln!("chaos {:5.1}s  {command}", at.as_secs_f64());
    let Ok(reply) = control::ask(dir, &ControlRequest::plain(command)) else { return false };
    if !reply.ok {
        eprintln!("chaos: `{command}` failed, continuing with the next step: {}", reply.err);
    }
    true
}
