//! The lab's event queue: signals, and commands from stdin, other processes and the web page. The lab runs
//! one command at a time.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use crate::control::{self, ControlReply, ControlRequest};
use crate::record::LabError;

/// A [tick](Event::Tick) is generated after this long without any other event.
const TICK: Duration = Duration::from_millis(500);

/// Where a command comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A user at the lab's own prompt.
    Person,
    /// Standard input, when it is not a terminal.
    Script,
    /// Another process, through the control socket in the lab's directory.
    OtherProcess,
    /// The lab's web page.
    WebPage,
}

impl Origin {
    /// Whether the command comes from the lab's standard input, so that its reply goes to standard output.
    pub fn is_standard_input(self) -> bool {
        matches!(self, Origin::Person | Origin::Script)
    }
}

pub enum Event {
    /// A command to execute.
    Command(PendingCommand),
    /// Nothing has happened for a while. A node may have exited in the meantime.
    Tick,
    /// A script on standard input has ended.
    EndOfScript,
    /// The user left the prompt, stdout was closed, or a signal arrived.
    End {
        /// Whether the thread that reads stdin panicked.
        failed: bool,
    },
}

/// A queued command, and the channel for its reply.
pub struct PendingCommand {
    pub request: ControlRequest,
    pub origin: Origin,
    reply: Sender<ControlReply>,
    /// Receives whether the reply could be delivered.
    passed_on: Receiver<bool>,
}

impl PendingCommand {
    /// Sends the reply and waits for it to be delivered, because the process may exit right afterwards.
    /// Returns false if delivery failed.
    pub fn answer(self, reply: ControlReply) -> bool {
        self.reply.send(reply).is_ok() && self.passed_on.recv().unwrap_or(false)
    }
}

/// A progress update for the caller of a command.
pub enum Progress {
    /// The command is queued or running. Sent periodically as a keep-alive.
    Working,
    /// The command has finished.
    Finished(ControlReply),
}

/// The sending end of the event queue.
#[derive(Clone)]
pub struct Queue(Sender<Event>);

/// The receiving end of the event queue.
pub struct Events(Receiver<Event>);

/// Creates the event queue, and starts listening for commands from other processes.
pub fn listen(dir: &Path) -> Result<(Queue, Events), LabError> {
    let (listener, (sender, receiver)) = (control::listen(dir)?, channel());
    let queue = Queue(sender.clone());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let queue = queue.clone();
            // Each connection has its own thread, so a client that sends nothing does not block the other clients.
            std::thread::spawn(move || queue.serve(stream));
        }
    });
    Ok((Queue(sender), Events(receiver)))
}

impl Events {
    /// Blocks until the next event.
    pub fn wait(&self) -> Event {
        self.0.recv_timeout(TICK).unwrap_or(Event::Tick)
    }
}

impl Queue {
    /// Returns false if the lab has stopped.
    pub fn send(&self, event: Event) -> bool {
        self.0.send(event).is_ok()
    }

    /// Queues a command, and reports its progress to `pass_on` until it finishes. Returns whether the reply was
    /// delivered, or `None` if the lab stopped without replying.
    pub fn submit(
        &self,
        request: ControlRequest,
        origin: Origin,
        mut pass_on: impl FnMut(Progress) -> bool,
    ) -> Option<bool> {
        let (reply, replied) = channel();
        let (done, passed_on) = channel();
        self.0.send(Event::Command(PendingCommand { request, origin, reply, passed_on })).ok()?;
        loop {
            match replied.recv_timeout(control::KEEP_ALIVE_INTERVAL) {
                Ok(reply) => {
                    let is_passed_on = pass_on(Progress::Finished(reply));
                    let _ = done.send(is_passed_on);
                    return Some(is_passed_on);
                }
                Err(RecvTimeoutError::Timeout) => {
                    pass_on(Progress::Working);
                }
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }

    /// Runs a command from the web page and waits for its reply. Returns `None` if the lab has stopped.
    pub(crate) fn run_for_page(&self, line: String) -> Option<ControlReply> {
        let request = ControlRequest { line, json: false, base64: false, is_interactive: true };
        let mut replied = None;
        self.submit(request, Origin::WebPage, |progress| {
            if let Progress::Finished(reply) = progress {
                replied = Some(reply);
            }
            true
        });
        replied
    }

    /// Runs the command of another process.
    fn serve(&self, mut stream: UnixStream) {
        let Ok(request) = control::read_request(&stream) else { return };
        // The result is ignored, because the client may exit before the reply is ready.
        self.submit(request, Origin::OtherProcess, |progress| match progress {
            Progress::Working => control::write_keep_alive(&mut stream).is_ok(),
            Progress::Finished(reply) => control::write_reply(&mut stream, &reply).is_ok(),
        });
    }
}
