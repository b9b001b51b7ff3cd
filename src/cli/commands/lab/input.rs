//! Turns signals and standard input into [events](starling_lab::events).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use starling_lab::control::ControlRequest;
use starling_lab::events::{self, Event, Events, Origin, Progress, Queue};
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

pub(super) struct Input {
    pub(super) queue: Queue,
    pub(super) events: Events,
    /// Whether Ctrl-C interrupts the current command instead of stopping the lab.
    sigint_is_for_command: Arc<AtomicBool>,
    prompt: Option<CloseTerminalOnDrop>,
}

impl Input {
    /// Starts listening for signals and for commands from other processes.
    pub(super) fn new(dir: &Path) -> Result<Input, Failure> {
        let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP]).map_err(Failure::failed)?;
        let (queue, events) = events::listen(dir).map_err(Failure::failed)?;
        let sigint_is_for_command = Arc::new(AtomicBool::new(false));
        let (ends, ignores_sigint) = (queue.clone(), Arc::clone(&sigint_is_for_command));
        std::thread::spawn(move || {
            for signal in signals.forever() {
                if signal == SIGINT && ignores_sigint.load(Ordering::Relaxed) {
                    continue;
                }
                if !ends.send(Event::End { failed: false }) {
                    return;
                }
            }
        });
        Ok(Input { queue, events, sigint_is_for_command, prompt: None })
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
        let mut input = EndLabOnDrop { queue: self.queue.clone(), script_is_complete: false };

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
                match input.queue.submit(request, origin, show) {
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
        let queue = self.queue.clone();
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            interrupted.store(true, Ordering::Relaxed);
            queue.send(Event::End { failed: false });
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
}

/// Notifies the lab when dropped, which happens at the end of stdin or if the reading thread panics.
struct EndLabOnDrop {
    queue: Queue,
    script_is_complete: bool,
}

impl Drop for EndLabOnDrop {
    fn drop(&mut self) {
        let end = Event::End { failed: std::thread::panicking() };
        self.queue.send(if self.script_is_complete { Event::EndOfScript } else { end });
    }
}
