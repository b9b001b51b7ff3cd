//! `starling shell`: runs operations from standard input and prints their results in order.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::answer;
use super::completion::Completion;
use super::connection::ConnectionArgs;
use super::failure::{CommandResult, Failure};
use super::lines::{Line, LineReader};
use super::operation::{self, Operation};
use super::output::{self, OutputOptions};
use super::prompt::{PromptText, say, without_prompt};
use super::session::{Session, ShownContexts};
use super::terminal::{CloseTerminalOnDrop, Terminal};
use super::words;

/// Run operations from standard input, one per line
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Every line is answered by one line, in order and at once; only a list has a line for each key, unless with --json. A line that is no operation is answered by an error, and the \
shell goes on. It ends at the end of input or at `exit`; the exit code is 1 if any line failed.

Lines are words, quoted as in a shell, with options as w=one; or JSON objects:
  put KEY VALUE|--file FILE [context=C] [w=one|majority|all|N] [sloppy|strict] [ttl=10m] [via=NAME] [deadline=2s]
  put KEY VALUE if-absent|if-value=OLD|if-version=N [ttl=10m] [via=NAME] [deadline=2s]
  get KEY [r=one|majority|all|N] [atomic] [latest] [via=NAME] [deadline=2s]
  delete KEY [context=C] [w=...] [sloppy|strict] [if-value=OLD|if-version=N] [via=NAME] [deadline=2s]
  increment KEY [NUMBER] [w=...] [sloppy|strict] [via=NAME] [deadline=2s]
  explain KEY [via=NAME]
  list [PREFIX] [from=KEY] [to=KEY] [after=KEY] [limit=N] [values] [count]
  {\"op\":\"put\",\"key\":\"k\",\"value\":\"v\",\"w\":\"all\"}
  {\"op\":\"get\",\"key\":{\"base64\":\"/w==\"}}
  {\"op\":\"increment\",\"key\":\"k\",\"value\":5}
context=last is the context that was shown last for the key. Behind -- the next words are key and value, whatever they look \
like.

Examples:
  starling shell --lab ./lab
  printf 'put a 1\\nget a\\n' | starling shell --json --lab ./lab")]
pub(crate) struct ShellArgs {
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

const WORDS: &[&str] = &["put", "get", "delete", "increment", "explain", "list", "help", "exit"];

const PROMPT: PromptText =
    PromptText { prompt: "starling>", how_to_leave: "to leave, press Ctrl-C again or Ctrl-D, or type exit" };

const HELP: &str = "\
put KEY VALUE, put KEY --file FILE, get KEY, delete KEY, increment KEY NUMBER, explain KEY, list PREFIX; options: w= r= context= via= atomic latest \
sloppy strict ttl= deadline= if-absent if-value= if-version=; of list, which shows 1,000 keys at a time: from= to= after= limit= values count; \
context=last is what was shown last for the key; exit";

impl ShellArgs {
    /// Runs it.
    pub(crate) fn run(self) -> CommandResult {
        let mut session = Session::connect(&self.connection)?;
        let names = session.client().members().iter().map(|member| member.entry.name.to_string()).collect();
        let interrupted = Arc::new(AtomicBool::new(false));
        let terminal = Terminal::of_standard_input(&interrupted);
        if let Some(terminal) = &terminal {
            terminal.close_on(&[SIGTERM, SIGHUP, SIGQUIT])?;
            signal_hook::flag::register(SIGINT, Arc::clone(&interrupted)).map_err(Failure::failed)?;
            session.interrupt_by(interrupted);
        }
        let is_person = terminal.is_some();
        let _closes = terminal.clone().map(CloseTerminalOnDrop);
        let mut lines = LineReader::standard_input(terminal, PROMPT, Completion::new(WORDS, names))?;
        let mut contexts = ShownContexts::default();
        let mut failed = false;
        let mut number = 0;
        while let Some(line) = lines.next() {
            number += 1;
            let line = match line {
                Line::Text(text) => text,
                Line::Bad(message) => {
                    failed = true;
                    refuse(self.shown.json, number, &message);
                    continue;
                }
            };
            let line = without_prompt(&line);
            match line.to_lowercase().as_str() {
                "" => continue,
                _ if line.starts_with('#') => continue,
                "exit" | "quit" => break,
                text if text.split(' ').next() == Some("help") && !self.shown.json => {
                    output::line(HELP);
                    continue;
                }
                _ => {}
            }
            match self.read(line, is_person).and_then(|operation| contexts.fill_in(operation)) {
                Ok(operation) => {
                    let answer = session.run(&operation, is_person);
                    failed |= !answer.is_success();
                    output::line(&if self.shown.json {
                        answer.json(&operation, session.names(), self.shown.base64)
                    } else {
                        answer.line(&operation, session.names(), self.shown.base64)
                    });
                    contexts.remember(&operation, &answer);
                    if is_person {
                        operation.options.assumed.iter().for_each(|assumed| say(assumed));
                    }
                }
                Err(message) => {
                    failed = true;
                    refuse(self.shown.json, number, &message);
                }
            }
        }
        if failed && !is_person { Err(Failure::AlreadyReported) } else { Ok(()) }
    }

    fn read(&self, line: &str, is_person: bool) -> Result<Operation, String> {
        if is_person && !line.starts_with('{') {
            operation::refuse_options_as_arguments(&words::split(line)?)?;
        }
        Operation::parse_line(line, self.shown.base64)
    }
}

/// Prints the error for a line that is no operation.
fn refuse(json: bool, number: u64, message: &str) {
    if json {
        output::line(&answer::bad_line_json(number, message));
    } else {
        output::line(&format!("line {number}: {message}"));
    }
}
