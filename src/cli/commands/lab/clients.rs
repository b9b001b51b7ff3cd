//! Named clients at the lab's prompt (`put cart milk as alice`), and the journal that the web page shows.

use starling_client::WriteError;
use starling_core::wire::client::Outcome;
use starling_lab::journal::Journal;
use starling_lab::messages::OTHER_CLIENT;
use starling_scenario::snapshot::Verdict;
use starling_text::request::{Action, Operation};

use crate::output::escape::without_styles;
use crate::requests::answer::Answer;
use crate::requests::atomic::Update;
use crate::requests::session::Session;

/// Runs an operation and records it. As in a scenario, a named client sends its latest context for the key
/// with each put and delete, unless the command has a context or a condition.
pub(super) fn run(
    session: &mut Session,
    journal: &Journal,
    operation: &Operation,
    is_interactive: bool,
) -> Answer {
    let mut operation = operation.clone();
    let Operation { action, key, options } = &mut operation;
    let client = options.scenario.client.clone();
    if let Some(client) = &client
        && matches!(action, Action::Put(_) | Action::Delete)
        && options.condition.is_none()
    {
        options.context = options.context.take().or_else(|| journal.context(client, key));
    }
    let via = options.via.as_ref().map(|via| via.as_str().to_lowercase());
    journal.begin(client.as_deref().unwrap_or(OTHER_CLIENT), via, key, &request_text(action));

    let answer = session.run(&operation, is_interactive);
    match (&client, &answer) {
        (Some(client), Answer::Written(written)) if answer.is_success() && written.context.is_some() => {
            journal.set_context(client, &operation.key, written.context.clone());
        }
        (Some(client), Answer::Read(read)) if read.available => {
            journal.set_context(client, &operation.key, read.context.clone());
        }
        _ => {}
    }
    journal.end(&operation.key, verdict(&answer), &response_text(&answer, &operation, session));
    answer
}

fn request_text(action: &Action) -> String {
    match action {
        Action::Put(value)
        | Action::Set(value)
        | Action::MapPut { field: value, .. }
        | Action::MapRemove { field: value } => {
            format!("{} {}", action.name(), String::from_utf8_lossy(value))
        }
        Action::Increment(number) => format!("increment {number}"),
        _ => action.name().to_owned(),
    }
}

/// The line that the prompt prints, without the key and the context.
fn response_text(answer: &Answer, operation: &Operation, session: &Session) -> String {
    let line = without_styles(&answer.line(operation, session.names(), false));
    let line =
        line.strip_prefix(&format!("{}: ", starling_text::shown(&operation.key, false))).unwrap_or(&line);
    line.rsplit_once("  context=").map_or(line, |(response, _)| response).to_owned()
}

fn verdict(answer: &Answer) -> Verdict {
    match answer {
        _ if answer.is_success() => Verdict::Ok,
        Answer::Written(written) if written.outcome == Outcome::Unknown => Verdict::Unknown,
        Answer::Updated(Update::Failed(WriteError::Unknown(_))) => Verdict::Unknown,
        _ => Verdict::Failed,
    }
}
