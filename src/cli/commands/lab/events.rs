//! The lab's event queue: signals, and commands from stdin, other processes and the web page. The lab runs
//! one command at a time.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use starling_lab::control::{self, ControlReply, ControlRequest};
use starling_text::words::without_prompt;

use crate::failure::Failure;
use crate::output::OutputOptions;
use crate::prompt::completion::Completion;
use crate::prompt::editor::{PromptText, say};
use crate::prompt::lines::{Line, LineReader};
use crate::prompt::terminal::{CloseTerminalOnDrop, Terminal};

const PROMPT: PromptText = PromptText {
    prompt: "lab>",
    how_to_leave: "to stop the lab, press Ctrl-C again or Ctrl-D, or type stop",
};

/// A [tick](Event::Tick) is generated after this long without any other event.
const TICK: Duration = Duration::from_millis(500);

/// Where a command comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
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
    pub(super) fn is_standard_input(self) -> bool {
        matches!(self, Origin::Person | Origin::Script)
    }
}

pub(super) enum Event {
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
pub(super) struct PendingCommand {
    pub(super) request: ControlRequest,
    pub(super) origin: Origin,
    reply: Sender<ControlReply>,
    /// Receives whether the reply could be delivered.
    passed_on: Receiver<bool>,
}

impl PendingCommand {
    /// Sends the reply and waits for it to be delivered, because the process may exit right afterwards.
    /// Returns false if delivery failed.
    pub(super) fn answer(self, reply: ControlReply) -> bool {
        self.reply.send(reply).is_ok() && self.passed_on.recv().unwrap_or(false)
    }
}

pub(super) struct Events {
    sender: Sender<Event>,
    receiver: Receiver<Event>,
    /// Whether Ctrl-C interrupts the current command instead of stopping the lab.
    sigint_is_for_command: Arc<AtomicBool>,
    prompt: Option<CloseTerminalOnDrop>,
}

impl Events {
    /// Starts listening for signals and for commands from other processes.
    pub(super) fn new(dir: &Path) -> Result<Events, Failure> {
        let (sender, receiver) = channel();
        let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP]).map_err(Failure::failed)?;
        let ends = sender.clone();
        let sigint_is_for_command = Arc::new(AtomicBool::new(false));
        let ignores_sigint = Arc::clone(&sigint_is_for_command);
        std::thread::spawn(move || {
            for signal in signals.forever() {
                if signal == SIGINT && ignores_sigint.load(Ordering::Relaxed) {
                    continue;
                }
                if ends.send(Event::End { failed: false }).is_err() {
                    return;
                }
            }
        });
        let listener = control::listen(dir).map_err(Failure::failed)?;
        let commands = sender.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let commands = commands.clone();
                // Each connection has its own thread, so a client that sends nothing does not block the other
                // clients.
                std::thread::spawn(move || {
                    let mut stream = stream;
                    if let Ok(request) = control::read_request(&stream) {
                        // The result is ignored, because the client may exit before the reply is ready.
                        submit(&commands, request, Origin::OtherProcess, |progress| {
                            let written = match progress {
                                Progress::Working => control::write_keep_alive(&mut stream),
                                Progress::Finished(reply) => control::write_reply(&mut stream, &reply),
                            };
                            written.is_ok()
                        });
                    }
                });
            }
        });
        Ok(Events { sender, receiver, sigint_is_for_command, prompt: None })
    }

    /// Starts reading commands from stdin as well. The lab stops at EOF. On a terminal this shows a prompt,
    /// and Ctrl-C only interrupts commands.
    pub(super) fn read_standard_input(
        &mut self,
        terminal: Option<Terminal>,
        shown: OutputOptions,
        completion: Completion,
    ) -> Result<(), Failure> {
        let origin = if terminal.is_some() { Origin::Person } else { Origin::Script };
        let mut lines = LineReader::standard_input(terminal.clone(), PROMPT, completion)?;
        if let Some(terminal) = &terminal {
            terminal.close_on(&[SIGQUIT])?;
            self.sigint_is_for_command.store(true, Ordering::Relaxed);
            self.prompt = Some(CloseTerminalOnDrop(terminal.clone()));
        }
        let mut input = EndLabOnDrop { events: self.sender.clone(), script_is_complete: false };

        std::thread::spawn(move || {
            // Capture the whole guard in the closure, not just the fields that it uses.
            let input = &mut input;
            loop {
                let Some(line) = lines.next() else {
                    input.script_is_complete = origin == Origin::Script;
                    break;
                };
                let line = match line {
                    Line::Text(line) => line,
                    Line::Bad(message) => {
                        eprintln!("{message}");
                        // An empty JSON object is an invalid operation, so this line counts as a failed command.
                        "{}".to_owned()
                    }
                };
                let command = without_prompt(&line);
                if command.is_empty() || command.starts_with('#') {
                    continue;
                }
                let is_interactive = origin == Origin::Person;
                let request = ControlRequest { line, json: shown.json, base64: shown.base64, is_interactive };
                let show = |progress| match progress {
                    Progress::Working => true,
                    Progress::Finished(reply) => super::print(&reply),
                };
                match submit(&input.events, request, origin, show) {
                    Some(true) => {}
                    // Standard output is closed.
                    Some(false) => break,
                    None => return,
                }
            }
            if terminal.is_some_and(|terminal| terminal.is_open()) {
                say("stopping the lab");
            }
        });
        Ok(())
    }

    /// Stops the lab when stdin is closed, and sets `interrupted` to abort the current command.
    pub(super) fn end_with_standard_input(&self, interrupted: Arc<AtomicBool>) {
        let events = self.sender.clone();
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            interrupted.store(true, Ordering::Relaxed);
            let _ = events.send(Event::End { failed: false });
        });
    }

    /// Closes the prompt and restores the terminal. From now on, Ctrl-C stops the lab.
    pub(super) fn close_prompt(&mut self) {
        self.sigint_is_for_command.store(false, Ordering::Relaxed);
        self.prompt = None;
    }

    pub(super) fn has_prompt(&self) -> bool {
        self.prompt.is_some()
    }

    /// Blocks until the next event.
    pub(super) fn next(&mut self) -> Event {
        self.receiver.recv_timeout(TICK).unwrap_or(Event::Tick)
    }

    /// A handle through which the web page queues commands.
    pub(super) fn web_commands(&self) -> WebCommands {
        WebCommands(self.sender.clone())
    }
}

/// Queues the commands of the web page.
#[derive(Clone)]
pub(super) struct WebCommands(Sender<Event>);

impl starling_lab::web::Commands for WebCommands {
    fn parse_seed(&self, line: &str) -> Result<starling_sim::Options, String> {
        crate::commands::sim::SimArgs::parse_seed(line)
    }

    fn run(&self, line: String) -> Option<ControlReply> {
        let request = ControlRequest { line, json: false, base64: false, is_interactive: true };
        let mut replied = None;
        submit(&self.0, request, Origin::WebPage, |progress| {
            if let Progress::Finished(reply) = progress {
                replied = Some(reply);
            }
            true
        });
        replied
    }
}

/// Notifies the lab when dropped, which happens at the end of stdin or if the reading thread panics.
struct EndLabOnDrop {
    events: Sender<Event>,
    script_is_complete: bool,
}

impl Drop for EndLabOnDrop {
    fn drop(&mut self) {
        let end = Event::End { failed: std::thread::panicking() };
        let _ = self.events.send(if self.script_is_complete { Event::EndOfScript } else { end });
    }
}

/// A progress update for whoever is waiting for a command.
enum Progress {
    /// The command is queued or running. Sent periodically as a keep-alive.
    Working,
    /// The command has finished.
    Finished(ControlReply),
}

/// Queues a command, and reports its progress to `pass_on` until it finishes. Returns whether the reply was
/// delivered, or `None` if the lab stopped without replying.
fn submit(
    commands: &Sender<Event>,
    request: ControlRequest,
    origin: Origin,
    mut pass_on: impl FnMut(Progress) -> bool,
) -> Option<bool> {
    let (reply, replied) = channel();
    let (done, passed_on) = channel();
    let pending = PendingCommand { request, origin, reply, passed_on };
    if commands.send(Event::Command(pending)).is_err() {
        return None;
    }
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
