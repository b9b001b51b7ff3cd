//! The interactive prompt: a line editor with history and completion.

use std::collections::VecDeque;
use std::io::{ErrorKind, IsTerminal, stdin, stdout};
use std::mem;

use nix::sys::termios::{FlushArg, tcflush};
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{Editor, ExternalPrinter};
use starling_text::words::{self, without_prompt};

use super::completion::Completion;
use super::terminal::Terminal;
use crate::failure::Failure;

/// The strings that differ between prompts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PromptText {
    /// The prompt itself, such as `lab>`.
    pub(crate) prompt: &'static str,
    /// How to leave, printed after Ctrl-C on an empty line.
    pub(crate) how_to_leave: &'static str,
}

type LineEditor = Editor<Completion, DefaultHistory>;

type Printer = Box<dyn ExternalPrinter + Send>;

/// Reads lines from a terminal.
pub(crate) struct Prompt {
    editor: LineEditor,
    /// Never used for printing. If the editor has an external printer, it waits for signals as well as for
    /// keys. Without a printer, it notices a window resize only if the signal is delivered to the editor's
    /// own thread.
    printer: Option<Printer>,
    terminal: Terminal,
    text: PromptText,
    /// Pasted lines that have not been returned yet.
    pasted: VecDeque<String>,
    /// Whether the last input was Ctrl-C on an empty line. A second one exits.
    is_leaving: bool,
}

impl Prompt {
    pub(crate) fn new(
        terminal: Terminal,
        text: PromptText,
        mut completion: Completion,
    ) -> Result<Prompt, Failure> {
        let observer = terminal.clone();
        completion.on_display(move || observer.entered_raw_mode());
        let mut editor = LineEditor::new().map_err(Failure::failed)?;
        editor.set_helper(Some(completion));
        let printer = printer_of(&mut editor);
        Ok(Prompt { editor, printer, terminal, text, pasted: VecDeque::new(), is_leaving: false })
    }

    /// Returns the next line, or `None` when the user quits or the terminal is closed.
    pub(crate) fn next(&mut self) -> Option<String> {
        if self.terminal.take_interrupt() {
            self.discard_pending_input();
        }
        loop {
            if let Some(line) = self.pasted.pop_front() {
                return Some(line);
            }
            let is_supported = self.editor_supports_terminal();
            if !self.terminal.before_reading(is_supported) {
                return None;
            }
            let read = self.editor.readline(&format!("{} ", self.text.prompt));
            if !self.terminal.after_reading() {
                return None;
            }
            match read {
                Ok(text) => {
                    self.is_leaving = false;
                    self.add_lines(if is_supported { &text } else { after_last_ctrl_c(&text) });
                }
                Err(ReadlineError::Interrupted) => {
                    let was_empty = self.editor.helper().is_none_or(Completion::line_is_empty);
                    if was_empty && self.is_leaving {
                        return None;
                    }
                    self.is_leaving = was_empty;
                    if was_empty {
                        say(self.text.how_to_leave);
                    }
                }
                Err(ReadlineError::Eof) => return None,
                Err(ReadlineError::Io(error)) if error.kind() == ErrorKind::InvalidData => {
                    // Drop the rest of the invalid line, so that it is not read as a separate line.
                    let _ = tcflush(stdin(), FlushArg::TCIFLUSH);
                    say(
                        "ignored a line that is not valid UTF-8; set the terminal to UTF-8. Binary data can \
                         be passed as base64: \
                         {\"op\":\"put\",\"key\":\"k\",\"value\":{\"base64\":\"/w==\"}}",
                    );
                }
                Err(error) => {
                    say(&format!("starling: terminal error: {error}"));
                    return None;
                }
            }
        }
    }

    /// Whether line editing works. A missing printer means that the terminal is unsupported, unless stdout is
    /// not a terminal, in which case the editor never provides a printer.
    fn editor_supports_terminal(&self) -> bool {
        self.printer.is_some() || !stdout().is_terminal()
    }

    /// Discards lines that were pasted or typed after a command that was interrupted.
    fn discard_pending_input(&mut self) {
        if !self.pasted.is_empty() {
            self.pasted.clear();
            say("discarded the remaining pasted commands");
        }
        // The editor cannot drop its read-ahead input, so it is replaced by a new one.
        let Ok(mut editor) = LineEditor::new() else { return };
        mem::swap(editor.history_mut(), self.editor.history_mut());
        if let Some(completion) = self.editor.helper_mut() {
            editor.set_helper(Some(mem::replace(completion, Completion::new(Vec::new(), Vec::new()))));
        }
        self.printer = printer_of(&mut editor);
        self.editor = editor;
    }

    /// Queues what was typed or pasted, which may be several lines.
    fn add_lines(&mut self, text: &str) {
        let lines = commands(text);
        for line in &lines {
            // History errors are harmless.
            let _ = self.editor.add_history_entry(line);
        }
        self.pasted.extend(lines);
    }
}

/// Creates the editor's external printer. Unsupported terminals have none.
fn printer_of(editor: &mut LineEditor) -> Option<Printer> {
    editor.create_external_printer().ok().map(|printer| Box::new(printer) as Printer)
}

/// Splits pasted text into commands. If some lines start with a prompt, the text is a copied session and the
/// other lines are treated as output.
fn commands(text: &str) -> Vec<String> {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let has_prompt = |line: &&&str| without_prompt(line) != **line;
    if lines.len() > 1 && lines.iter().any(|line| has_prompt(&line)) {
        let commands = lines.iter().filter(has_prompt).map(|line| without_prompt(line).to_owned());
        return commands.filter(|line| !line.is_empty()).collect();
    }
    words::commands(without_prompt(text)).into_iter().map(str::to_owned).collect()
}

/// Returns what was typed after the last Ctrl-C, which discards everything before it.
fn after_last_ctrl_c(line: &str) -> &str {
    line.rsplit('\x03').next().unwrap_or(line)
}

/// Prints a line on standard error. Errors are ignored, since the terminal may be closed.
pub(crate) fn say(text: &str) {
    eprintln!("{text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_commands_of_a_pasted_transcript_are_run() {
        let session = "lab> put fruit pear\nfruit: committed at n2\n\nlab> get fruit\nfruit: pear\nlab> \n";
        assert_eq!(commands(session), ["put fruit pear", "get fruit"]);
        assert_eq!(commands("put a 1\nget a"), ["put a 1", "get a"]);
        assert_eq!(commands("lab> get k"), ["get k"]);
        assert_eq!(commands(" \n"), [""; 0]);
        assert_eq!(commands("#it's\nput k 'two\nlines'\nheal"), ["#it's", "put k 'two\nlines'", "heal"]);
    }
}
