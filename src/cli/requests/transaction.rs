//! Runs a transaction, and formats its result.

use std::time::Duration;

use serde::Serialize;
use starling_client::{Client, Concluded, Effect, Found, WriteError};
use starling_core::clauses::Clauses;
use starling_http::json::TransactedJson;
use starling_text::{self as text, to_line};

/// The result of a transaction, with the clauses that it answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transacted {
    pub(super) clauses: Clauses,
    pub(crate) result: Result<Concluded, WriteError>,
}

#[derive(Serialize)]
struct OperationJson {
    op: &'static str,
    #[serde(flatten)]
    result: TransactedJson,
}

impl Transacted {
    pub(super) async fn run(
        client: &Client,
        clauses: &Clauses,
        deadline: Option<Duration>,
        wait_for_owners: Duration,
    ) -> Transacted {
        let when = client.with_clauses(clauses.clone()).wait_for_owners(wait_for_owners);
        let when = if let Some(deadline) = deadline { when.deadline(deadline) } else { when };
        let result = when.conclude().await;
        // The process may exit next.
        if result.is_ok() {
            client.settled().await;
        }
        Transacted { clauses: clauses.clone(), result }
    }

    pub(super) fn json(&self, op: &'static str, base64: bool) -> String {
        to_line(&OperationJson {
            op,
            result: TransactedJson::of(&self.clauses, &self.result, |key| key, base64),
        })
    }

    /// One line, as for any other operation.
    pub(super) fn text(&self, base64: bool) -> String {
        let about = |key: &[u8], what: String| format!("; {}: {what}", text::shown(key, base64));
        match &self.result {
            Ok(Concluded::Done(effects)) => {
                let results =
                    self.clauses.actions.iter().zip(effects).filter_map(|((key, _), effect)| match effect {
                        Effect::Written | Effect::Exists(true) => None,
                        Effect::Exists(false) => Some(about(key, "absent".to_owned())),
                        Effect::Found(found) => Some(about(key, found_text(found, base64))),
                        Effect::Number(number) => Some(about(key, number.to_string())),
                    });
                format!("committed{}", String::from_iter(results))
            }
            Ok(Concluded::Repeated) => "committed earlier".to_owned(),
            Ok(Concluded::NotDone(found)) => {
                let compared = found.iter().map(|(key, found)| about(key, found_text(found, base64)));
                format!("not done, a condition failed{}", String::from_iter(compared))
            }
            Err(WriteError::NotApplied { problem }) => format!("not applied, nothing was changed: {problem}"),
            Err(WriteError::Unknown(unknown)) => format!(
                "unknown, either all of it takes effect or none: {}; read the keys before you try again",
                unknown.problem
            ),
        }
    }
}

fn found_text(Found { values, version }: &Found, base64: bool) -> String {
    if values.is_empty() {
        return "absent".to_owned();
    }
    let values = Vec::from_iter(values.iter().map(|value| text::shown(value, base64))).join(" | ");
    values + &version.map_or_default(|version| format!(" (version {version})"))
}
