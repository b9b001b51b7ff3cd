//! Runs a single operation from the command line. Shared by `set`, `put`, `get`, `delete`, `increment`,
//! `expire`, `map`, `transaction` and `explain`.

use std::io::{IsTerminal, Write, stdout};
use std::path::Path;

use starling_core::causality::ContextToken;
use starling_core::wire::client::{Explanation, Written};
use starling_text as text;
use starling_text::request::{self, Action, Operation, Options};

use super::answer::{self, Answer};
use super::atomic::Update;
use super::session::Session;
use super::transaction::Transacted;
use crate::args::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::node_names::NodeNames;
use crate::output::{self, Columns, OutputOptions, coloured};

/// Parses a context given on the command line.
pub(crate) fn parse_context(text: &str) -> Result<ContextToken, String> {
    if text.eq_ignore_ascii_case(request::LAST_CONTEXT) {
        return Err(
            "`last` only works in `starling lab` and `starling shell`; pass the context that a get printed"
                .to_owned(),
        );
    }
    text::parse_context(text)
}

/// Connects, runs the operation and prints its result.
pub(crate) fn run(
    connection: &ConnectionArgs,
    shown: OutputOptions,
    key: &str,
    action: Action,
    options: Options,
) -> CommandResult {
    run_all(connection, shown, &[key], &action, &options)
}

/// Connects, runs the operation on all keys concurrently, and prints the results in order.
pub(crate) fn run_all(
    connection: &ConnectionArgs,
    shown: OutputOptions,
    keys: &[&str],
    action: &Action,
    options: &Options,
) -> CommandResult {
    let operations =
        keys.iter().map(|key| operation(shown, key, action, options)).collect::<Result<Vec<_>, _>>()?;
    run_operations(connection, shown, &operations)
}

pub(crate) fn run_operations(
    connection: &ConnectionArgs,
    shown: OutputOptions,
    operations: &[Operation],
) -> CommandResult {
    // With `--json`, a connection failure is reported as a JSON object like any other error.
    let mut session = match Session::connect(connection) {
        Ok(session) => session,
        Err(Failure::Failed(message)) if shown.json => {
            let problem = starling_core::wire::client::Problem::new(
                starling_core::wire::client::Code::Connection,
                message.clone(),
            );
            for operation in operations {
                let answer = Answer::failed(operation, problem.clone());
                output::line(&answer.json(operation, &NodeNames::default(), shown.base64));
            }
            return Err(Failure::Failed(message));
        }
        Err(failure) => return Err(failure),
    };
    let answers = session.run_all(operations, stdout().is_terminal());
    for (operation, answer) in operations.iter().zip(&answers) {
        if shown.json || operations.len() > 1 && answer.is_success() {
            output::line(&answer.render(operation, session.names(), shown));
        } else {
            print(answer, operation, &session, shown.base64)?;
        }
    }
    match answers.iter().find(|answer| !answer.is_success()) {
        None => Ok(()),
        Some(
            Answer::Written(Written { found: Some(_), .. })
            | Answer::Updated(Update::Absent)
            | Answer::Transacted(Transacted { result: Ok(_), .. }),
        ) => Err(Failure::NotDone),
        Some(_) => Err(Failure::AlreadyReported),
    }
}

/// Builds the operation for a key given on the command line.
fn operation(
    shown: OutputOptions,
    key: &str,
    action: &Action,
    options: &Options,
) -> Result<Operation, Failure> {
    // clap has consumed the options that it knows, and passes a misspelled option on as the key. Reject it,
    // or else `starling delete` would delete the key of that name.
    if key.starts_with("--") && key != "--" && !std::env::args_os().any(|argument| argument == "--") {
        let verb = action.name();
        return Err(Failure::Usage(format!(
            "{verb} has no option {key}; for a key of that name, write `starling {verb} [OPTIONS] -- {key}`"
        )));
    }
    let key = text::parse_bytes(key, shown.base64).map_err(Failure::Usage)?;
    Operation { action: action.clone(), key, options: options.clone() }.check_quorum().map_err(Failure::Usage)
}

/// Reads a key and writes its value to a file. The file is left untouched unless there is exactly one value.
pub(crate) fn save(
    connection: &ConnectionArgs,
    shown: OutputOptions,
    key: &str,
    options: &Options,
    file: &Path,
) -> CommandResult {
    let operation = operation(shown, key, &Action::Get, options)?;
    let mut session = Session::connect(connection)?;
    let answer = session.run(&operation, stdout().is_terminal());
    let read = match &answer {
        Answer::Read(read) if read.available => read,
        _ => {
            print(&answer, &operation, &session, shown.base64)?;
            return Err(Failure::AlreadyReported);
        }
    };
    if !read.fields.is_empty() {
        return Err(Failure::Failed(format!(
            "{key} is a map; use `starling map get --json`. Nothing was written"
        )));
    }
    let values = answer::shown_values(read, &operation);
    let [value] = values.as_slice() else {
        let why = match values.len() {
            0 => "has no value".to_owned(),
            count => has_siblings(count),
        };
        return Err(Failure::Failed(format!("{key} {why}. Nothing was written to {}", file.display())));
    };
    crate::private::file()
        .truncate(true)
        .open(file)
        .and_then(|mut file| file.write_all(value))
        .map_err(|error| Failure::Failed(format!("cannot write {}: {error}", file.display())))?;
    eprintln!("{} bytes{}", value.len(), answer::read_note(read, 1, session.names()));
    Ok(())
}

fn has_siblings(count: usize) -> String {
    format!("has {count} concurrent values; use --json to get all of them, or --latest to get the newest")
}

/// Prints a result as text. For a get, the values go to stdout and everything else to stderr, so that
/// `starling get` works in a pipeline. There it fails on siblings, which would look like one value of several lines.
fn print(answer: &Answer, operation: &Operation, session: &Session, base64: bool) -> CommandResult {
    match answer {
        Answer::Read(read) if !read.fields.is_empty() => {
            for item in text::map::by_field(&read.items()) {
                match item.field {
                    Some(_) => output::line(&text::map::item_text(item, base64)),
                    None => eprintln!("the key also has a plain value: {}", text::shown(&item.value, base64)),
                }
            }
            eprintln!("{}", answer::read_note(read, 0, session.names()));
        }
        Answer::Read(read) if read.available => {
            let values = answer::shown_values(read, operation);
            if values.len() > 1 && !stdout().is_terminal() {
                let key = text::shown(&operation.key, base64);
                return Err(Failure::Failed(format!("{key} {}", has_siblings(values.len()))));
            }
            for value in &values {
                output::data_line(&printed(value, base64));
            }
            let absent = match (values.is_empty(), read.deleted) {
                (false, _) => "",
                (true, true) => "deleted",
                (true, false) => "absent",
            };
            eprintln!("{absent}{}", answer::read_note(read, values.len(), session.names()));
        }
        Answer::Explained(Ok(explained)) => {
            output::line(&replica_table(explained, session.names(), base64));
        }
        Answer::Updated(Update::Number(number)) => output::line(&number.to_string()),
        _ if answer.is_success() => output::line(&answer.line(operation, session.names(), base64)),
        _ => eprintln!("starling: {}", answer.line(operation, session.names(), base64)),
    }
    Ok(())
}

/// Formats the replicas and their records as a table.
fn replica_table(explained: &Explanation, names: &NodeNames, base64: bool) -> String {
    let mut columns = Columns::new(&["replica", "reachable", "holds", "context"]);
    for replica in &explained.replicas {
        let context = match &replica.record {
            Ok(Some(record)) => {
                record.context().iter().map(|dot| dot.to_string()).collect::<Vec<_>>().join(" ")
            }
            _ => String::new(),
        };
        columns.row([
            names.of(replica.node).into(),
            coloured(if replica.reachable { "yes" } else { "no" }, replica.reachable),
            answer::record_text(&replica.record, base64).into(),
            context.into(),
        ]);
    }
    let mut text = format!("slot {}\n{}", explained.slot, columns.text());
    if let Some(gc_status) = &explained.reaping {
        text += &format!("\n{}", super::gc_status::sentence(gc_status, names));
    }
    text
}

/// A value as text if it is UTF-8, as base64 otherwise.
fn printed(value: &[u8], base64: bool) -> String {
    match std::str::from_utf8(value) {
        Ok(text) if !base64 => text.to_owned(),
        _ => base64_of(value),
    }
}

fn base64_of(value: &[u8]) -> String {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.encode(value)
}
