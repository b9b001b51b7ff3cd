//! JSON output shared by the command line and the HTTP API.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_client::{Concluded, Effect, Found, Name, Problem, Reading, Status, WatchEvent, WriteError};
use starling_core::clauses::Clauses;

use crate::text::map::FieldJson;
use crate::text::{self, Text};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ErrorJson {
    pub code: &'static str,
    pub message: String,
}

impl From<&Problem> for ErrorJson {
    fn from(problem: &Problem) -> ErrorJson {
        ErrorJson { code: problem.code.name(), message: problem.message.clone() }
    }
}

/// A key with its values.
#[derive(Serialize)]
pub struct ReadingJson {
    key: Text,
    /// Oldest first; empty if the key is absent.
    values: Vec<Text>,
    context: Option<String>,
    /// A string, since JavaScript would round the number.
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<FieldJson>>,
    /// Only in a watch's events.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    skipped: bool,
}

impl ReadingJson {
    pub fn of(reading: &Reading, base64: bool) -> ReadingJson {
        ReadingJson::named(reading.key(), reading, base64)
    }

    pub(crate) fn named(name: &[u8], reading: &Reading, base64: bool) -> ReadingJson {
        ReadingJson {
            key: Text::of(name, base64),
            values: reading.values().iter().map(|value| Text::of(value, base64)).collect(),
            context: reading.context().token().map(text::context_text),
            version: reading.version().map(|version| version.to_string()),
            expires_at_ms: expires_at_ms(reading),
            fields: reading.is_map().then(|| FieldJson::list(&reading.items(), base64)).flatten(),
            skipped: reading.has_skipped(),
        }
    }
}

/// When the newest value expires, in milliseconds since the Unix epoch. A map's fields have their own times.
pub fn expires_at_ms(reading: &Reading) -> Option<u64> {
    text::unix_millis(reading.expires().filter(|_| !reading.is_map())?)
}

/// The result of a transaction.
#[derive(Default, Serialize)]
pub struct TransactedJson {
    outcome: &'static str,
    /// One for each action. A repetition has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    results: Option<Vec<EffectJson>>,
    /// The keys of all conditions, if one has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    compared: Option<Vec<EffectJson>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorJson>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum EffectJson {
    Written { key: Text },
    Found { key: Text, values: Vec<Text>, version: Option<String> },
    Number { key: Text, value: i64 },
    Exists { key: Text, exists: bool },
}

impl TransactedJson {
    /// `name` turns a stored key into the one in `clauses`.
    pub fn of(
        clauses: &Clauses,
        result: &Result<Concluded, WriteError>,
        name: impl Fn(&[u8]) -> &[u8],
        base64: bool,
    ) -> TransactedJson {
        let found = |key, Found { values, version }: &Found| EffectJson::Found {
            key,
            values: values.iter().map(|value| Text::of(value, base64)).collect(),
            version: version.map(|version| version.to_string()),
        };
        let effect = |key, effect: &Effect| match *effect {
            Effect::Written => EffectJson::Written { key },
            Effect::Found(ref state) => found(key, state),
            Effect::Number(value) => EffectJson::Number { key, value },
            Effect::Exists(exists) => EffectJson::Exists { key, exists },
        };
        let ended = |outcome, error| TransactedJson { outcome, error, ..TransactedJson::default() };
        match result {
            Ok(Concluded::Done(effects)) => {
                let results = clauses
                    .actions
                    .iter()
                    .zip(effects)
                    .map(|((key, _), done)| effect(Text::of(key, base64), done));
                TransactedJson { results: Some(results.collect()), ..ended("committed", None) }
            }
            Ok(Concluded::Repeated) => ended("committed", None),
            Ok(Concluded::NotDone(states)) => {
                let compared = states.iter().map(|(key, state)| found(Text::of(name(key), base64), state));
                let error = ErrorJson { code: "condition_failed", message: "a condition failed".to_owned() };
                TransactedJson { compared: Some(compared.collect()), ..ended("not_done", Some(error)) }
            }
            Err(WriteError::NotApplied { problem }) => ended("not_applied", Some(problem.into())),
            Err(WriteError::Unknown(unknown)) => ended("unknown", Some((&unknown.problem).into())),
        }
    }
}

/// A watch event.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum EventJson {
    Change(ReadingJson),
    Checkpoint { cursor: String },
    Reset,
}

impl EventJson {
    pub fn of(event: &WatchEvent, base64: bool) -> EventJson {
        match event {
            WatchEvent::Changed(reading) => EventJson::Change(ReadingJson::of(reading, base64)),
            WatchEvent::Checkpoint(cursor) => EventJson::Checkpoint { cursor: cursor.to_string() },
            WatchEvent::Reset => EventJson::Reset,
        }
    }
}

/// A node's status, or the error that prevented fetching it.
#[derive(Serialize)]
pub struct StatusJson<'a> {
    node: &'a str,
    id: Option<String>,
    address: Option<String>,
    cluster: Option<String>,
    serving: bool,
    waiting_for: Option<&'a str>,
    incarnation: Option<u64>,
    uptime_ms: Option<u64>,
    slots_owned: Option<u32>,
    requests: Option<u32>,
    clock_offset_ms: Option<i64>,
    counts: BTreeMap<&'a str, u64>,
    error: Option<ErrorJson>,
}

impl<'a> StatusJson<'a> {
    pub fn of(name: &'a Name, answer: &'a Result<Status, Problem>) -> StatusJson<'a> {
        let status = answer.as_ref().ok();
        StatusJson {
            node: name.as_str(),
            id: status.map(|status| status.node.to_string()),
            address: status.and_then(|status| status.address).map(|address| address.to_string()),
            cluster: status.and_then(|status| status.cluster).map(|cluster| cluster.to_string()),
            serving: status.is_some_and(|status| status.why_not_serving().is_none()),
            waiting_for: status.and_then(Status::why_not_serving),
            incarnation: status.map(|status| status.incarnation.0),
            uptime_ms: status.map(|status| status.uptime_ms),
            slots_owned: status.map(|status| status.slots_owned),
            requests: status.map(|status| status.requests),
            clock_offset_ms: status.map(|status| status.clock_offset_ms),
            counts: status
                .map(|status| status.counts.iter().map(|(name, count)| (name.as_str(), *count)).collect())
                .unwrap_or_default(),
            error: answer.as_ref().err().map(ErrorJson::from),
        }
    }
}
