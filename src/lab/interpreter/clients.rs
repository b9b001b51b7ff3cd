//! Named clients at the lab's prompt (`put cart milk as alice`), and the journal that the web page shows.

use starling_scenario::snapshot::Verdict;
use starling_text::request::{Action, Operation};

use super::frontend::{Operated, Session};
use crate::control::ControlRequest;
use crate::journal::Journal;
use crate::messages::OTHER_CLIENT;

/// Runs an operation and records it. As in a scenario, a named client sends its latest context for the key
/// with each put and delete, unless the command has a context or a condition.
pub(super) fn run(
    session: &mut dyn Session,
    journal: &Journal,
    mut operation: Operation,
    request: &ControlRequest,
    is_at_prompt: bool,
) -> Operated {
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

    let answer = session.operate(&operation, request, is_at_prompt);
    // A read that finds no record clears the client's context.
    let has_read = answer.verdict == Verdict::Ok && matches!(operation.action, Action::Get | Action::MapGet);
    if let Some(client) = &client
        && (has_read || answer.context.is_some())
    {
        journal.set_context(client, &operation.key, answer.context.clone());
    }
    journal.end(&operation.key, answer.verdict, response_text(&answer.line, &operation.key));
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

/// The line that the prompt prints, without the key.
fn response_text<'a>(line: &'a str, key: &[u8]) -> &'a str {
    line.strip_prefix(&format!("{}: ", starling_text::shown(key, false))).unwrap_or(line)
}
