//! `starling shell`: runs operations from standard input and prints their results in order.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use starling_text::help;
use starling_text::request::{self, Operation, ShownContexts};
use starling_text::verbs::Dialect;
use starling_text::words::{self, without_prompt};

use crate::args::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, OutputOptions};
use crate::prompt::completion::Completion;
use crate::prompt::editor::{PromptText, say};
use crate::prompt::lines::{Line, LineReader};
use crate::prompt::terminal::{CloseTerminalOnDrop, Terminal};
use crate::requests::answer::{self, Answer};
use crate::requests::session::Session;

/// Run operations interactively or from stdin, one per line
#[derive(Debug, clap::Args)]
#[command(after_help = format!("\
Each operation runs as soon as it is read and prints one line; without --json, `list` prints one line per \
key. An invalid line prints an error and does not stop the shell. The shell exits at the end of input or \
on `exit`. Unless stdin is a terminal, the exit code is 1 if any line failed.

Operations are words, quoted as in a Unix shell:
{OPERATIONS}

or JSON objects:
  {{\"op\":\"set\",\"key\":\"k\",\"value\":\"v\",\"w\":\"all\"}}
  {{\"op\":\"get\",\"key\":{{\"base64\":\"/w==\"}}}}
  {{\"op\":\"increment\",\"key\":\"k\",\"value\":5}}
  {{\"op\":\"map put\",\"key\":\"k\",\"field\":\"f\",\"value\":\"v\"}}
  {{\"op\":\"list\",\"prefix\":\"user:\"}}
  {{\"op\":\"transaction\",\"then\":[{{\"op\":\"delete\",\"key\":\"k\"}}]}}

set replaces the current value; put without a context or condition adds a sibling. \
Every operation also accepts via=NAME and deadline=2s. LEVEL is one, majority, all or a number. \
context=last uses the latest context of the key. After --, the next words are the key and \
value even if they look like options.

Examples:
  starling shell --lab ./lab
  printf 'put a 1\\nget a\\n' | starling shell --json --lab ./lab"))]
pub(crate) struct ShellArgs {
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

const WORDS: &[&str] = &[
    "set",
    "put",
    "get",
    "delete",
    "increment",
    "expire",
    "map",
    "transaction",
    "explain",
    "list",
    "help",
    "exit",
];

const PROMPT: PromptText =
    PromptText { prompt: "starling>", how_to_leave: "to quit, press Ctrl-C again or Ctrl-D, or type exit" };

const OPERATIONS: &str = "  set KEY VALUE|--file FILE [w=LEVEL] [sloppy|strict] [ttl=10m]
  put KEY VALUE|--file FILE [context=C] [w=LEVEL] [sloppy|strict] [ttl=10m]
  put KEY VALUE if-absent|if-value=OLD|if-version=N [ttl=10m]
  get KEY [r=LEVEL] [atomic] [latest] [show-context]
  delete KEY [context=C] [w=LEVEL] [sloppy|strict]
  delete KEY if-value=OLD|if-version=N
  increment KEY [NUMBER] [w=LEVEL] [sloppy|strict]
  increment KEY [NUMBER] atomic [ttl=10m]
  expire KEY 10m|never
  map put KEY FIELD [VALUE] [context=C] [w=LEVEL] [sloppy|strict] [ttl=10m]
  map remove KEY FIELD [context=C] [w=LEVEL] [sloppy|strict]
  map get KEY [r=LEVEL] [atomic]
  explain KEY
  list [PREFIX] [from=KEY] [to=KEY] [after=KEY] [limit=N] [values] [count]
  list [PREFIX] consistent [from=KEY] [to=KEY] [values] [count]
  transaction if-absent KEY if-value KEY OLD set KEY VALUE delete KEY ...";

/// The text that `help` prints below the operations.
const NOTES: &str = "\
set replaces the current value; put alone adds a sibling.
Every operation also accepts via=NAME and deadline=2s.
`help put` explains the options of put, and exit quits.";

impl ShellArgs {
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
        let mut lines = LineReader::standard_input(terminal, PROMPT, Completion::new(WORDS.to_vec(), names))?;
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
                    let of_verb =
                        text.split_whitespace().nth(1).and_then(|verb| help::of_verb(verb, Dialect::Prompt));
                    output::line(&of_verb.unwrap_or_else(|| format!("Operations:\n{OPERATIONS}\n\n{NOTES}")));
                    continue;
                }
                _ => {}
            }
            match self.read(line, is_person).and_then(|operation| contexts.fill_in(operation)) {
                Ok(operation) => {
                    let answer = session.run(&operation, is_person);
                    failed |= !answer.is_success();
                    let render = if is_person { Answer::render_briefly } else { Answer::render };
                    output::line(&render(&answer, &operation, session.names(), self.shown));
                    contexts.remember(&operation.key, answer.context());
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
            request::refuse_options_as_arguments(&words::split(line)?)?;
        }
        Operation::parse_line(line, self.shown.base64)
    }
}

/// Prints the error for a line that is not a valid operation.
fn refuse(json: bool, number: u64, message: &str) {
    if json {
        output::line(&answer::bad_line_json(number, message));
    } else {
        output::line(&format!("line {number}: {message}"));
    }
}
