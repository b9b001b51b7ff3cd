//! Runs atomic increments and TTL changes, and formats their results.

use std::time::Duration;

use serde::Serialize;
use starling_client::{AtomicKey, Client, WriteError};
use starling_http::json::ErrorJson;
use starling_text::request::Operation;
use starling_text::{Text, to_line};

use crate::output::duration_text;

/// The result of an atomic update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Update {
    /// The value after an increment.
    Number(i64),
    /// The key's new TTL.
    Ttl(Option<Duration>),
    /// The key has no value, so its TTL was not changed.
    Absent,
    Failed(WriteError),
}

#[derive(Serialize)]
struct UpdateJson {
    op: &'static str,
    key: Text,
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<i64>,
    error: Option<ErrorJson>,
}

/// The operation's key, with its time limits.
pub(super) fn key_of(client: &Client, operation: &Operation, wait_for_owners: Duration) -> AtomicKey {
    let key = client.atomic(&operation.key).wait_for_owners(wait_for_owners);
    if let Some(deadline) = operation.options.deadline { key.deadline(deadline) } else { key }
}

impl Update {
    pub(super) async fn increment(key: AtomicKey, amount: i64, ttl: Option<Duration>) -> Update {
        key.increment(amount, ttl).await.map_or_else(Update::Failed, Update::Number)
    }

    pub(super) async fn expire(key: AtomicKey, ttl: Option<Duration>) -> Update {
        match key.set_ttl(ttl).await {
            Ok(true) => Update::Ttl(ttl),
            Ok(false) => Update::Absent,
            Err(error) => Update::Failed(error),
        }
    }

    pub(super) fn json(&self, op: &'static str, key: Text) -> String {
        let (outcome, value, problem) = match self {
            Update::Number(number) => ("committed", Some(*number), None),
            Update::Ttl(_) => ("committed", None, None),
            Update::Absent => ("not_done", None, None),
            Update::Failed(WriteError::NotApplied { problem }) => ("not_applied", None, Some(problem)),
            Update::Failed(WriteError::Unknown(unknown)) => ("unknown", None, Some(&unknown.problem)),
        };
        to_line(&UpdateJson { op, key, outcome, value, error: problem.map(ErrorJson::from) })
    }

    pub(super) fn text(&self) -> String {
        match self {
            Update::Number(number) => number.to_string(),
            Update::Ttl(Some(ttl)) => {
                format!("expires in {}", duration_text(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)))
            }
            Update::Ttl(None) => "never expires".to_owned(),
            Update::Absent => "not done, the key has no value".to_owned(),
            Update::Failed(WriteError::NotApplied { problem }) => {
                format!("not applied, nothing was changed: {problem}")
            }
            Update::Failed(WriteError::Unknown(unknown)) => {
                format!("unknown: {}; read the key before you try again", unknown.problem)
            }
        }
    }
}
