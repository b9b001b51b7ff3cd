//! Formats the result of an operation as a JSON object or as a line of text.
//!
//! The names and order of the JSON fields are stable, because scripts and test suites depend on them.

use std::time::SystemTime;

use serde::Serialize;
use starling_client::{Concluded, WriteError};
use starling_core::causality::{ContextToken, Record};
use starling_core::id::NodeId;
use starling_core::wire::client::{Code, Explanation, Outcome, Problem, ReadAnswer, Written};
use starling_http::json::ErrorJson;
use starling_text::map::{FieldJson, values_text};
use starling_text::request::{Action, Operation};
use starling_text::to_line;
use starling_text::{self as text, Text};

use super::atomic::Update;
use super::gc_status::{self, GcStatusJson};
use super::key_list::{self, KeyList};
use super::lock::{self, LockJson};
use super::transaction::Transacted;
use crate::output::node_names::NodeNames;
use crate::output::{OutputOptions, duration_text};

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The result of a set, put, delete, increment or map edit.
    Written(Written),
    Updated(Update),
    Read(ReadAnswer),
    Explained(Result<Explanation, Problem>),
    Listed(Result<KeyList, Problem>),
    Transacted(Transacted),
}

#[derive(Serialize)]
struct WriteJson {
    op: &'static str,
    key: Text,
    outcome: &'static str,
    context: Option<String>,
    dot: Option<String>,
    siblings: u32,
    acks: Vec<String>,
    hinted: Vec<String>,
    error: Option<ErrorJson>,
    /// For a conditional write: the new version, or the key's current version if the condition was not met.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    /// The key's current values, if the condition was not met.
    #[serde(skip_serializing_if = "Option::is_none")]
    values: Option<Vec<Text>>,
}

#[derive(Serialize)]
struct ReadJson {
    op: &'static str,
    key: Text,
    outcome: &'static str,
    values: Vec<Text>,
    deleted: bool,
    context: Option<String>,
    replies: Vec<String>,
    error: Option<ErrorJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    /// The version of the newest value. It is a string because some JSON parsers round large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<FieldJson>>,
}

#[derive(Serialize)]
struct ExplainJson {
    op: &'static str,
    key: Text,
    outcome: &'static str,
    slot: Option<u16>,
    replicas: Vec<ReplicaJson>,
    #[serde(rename = "reaping")]
    gc_status: Option<GcStatusJson>,
    error: Option<ErrorJson>,
}

#[derive(Serialize)]
struct ReplicaJson {
    node: String,
    reachable: bool,
    siblings: Vec<SiblingJson>,
    context: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lock: Option<LockJson>,
    error: Option<ErrorJson>,
}

#[derive(Serialize)]
struct SiblingJson {
    dot: String,
    value: Option<Text>,
    deleted: bool,
    /// The name of the field, for a map entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<Text>,
}

#[derive(Serialize)]
struct BadLineJson {
    op: Option<&'static str>,
    line: u64,
    outcome: &'static str,
    error: ErrorJson,
}

/// The `shell --json` output for a line that is not a valid operation.
pub(crate) fn bad_line_json(line: u64, message: &str) -> String {
    let error = ErrorJson { code: Code::BadRequest.name(), message: message.to_owned() };
    to_line(&BadLineJson { op: None, line, outcome: "not_applied", error })
}

impl Answer {
    /// The result of an operation that was never sent.
    pub(crate) fn failed(operation: &Operation, problem: Problem) -> Answer {
        match operation.action {
            _ if operation.is_atomic_update() => {
                Answer::Updated(Update::Failed(WriteError::NotApplied { problem }))
            }
            Action::Set(_)
            | Action::Put(_)
            | Action::Delete
            | Action::Increment(_)
            | Action::Expire(_)
            | Action::MapPut { .. }
            | Action::MapRemove { .. } => Answer::Written(Written {
                outcome: Outcome::NotApplied,
                context: operation.options.context.clone(),
                dot: None,
                siblings: 0,
                acks: Vec::new(),
                hinted: Vec::new(),
                problem: Some(problem),
                found: None,
            }),
            Action::Get | Action::MapGet => {
                Answer::Read(ReadAnswer { available: false, problem: Some(problem), ..ReadAnswer::default() })
            }
            Action::Explain => Answer::Explained(Err(problem)),
            Action::List => Answer::Listed(Err(problem)),
            Action::Transaction(ref clauses) => Answer::Transacted(Transacted {
                clauses: clauses.clone(),
                result: Err(WriteError::NotApplied { problem }),
            }),
        }
    }

    /// Whether the operation succeeded. A get of a missing key counts as a success.
    pub(crate) fn is_success(&self) -> bool {
        match self {
            Answer::Written(written) => written.outcome == Outcome::Committed,
            Answer::Updated(update) => matches!(update, Update::Number(_) | Update::Ttl(_)),
            Answer::Read(read) => read.available,
            Answer::Explained(explained) => explained.is_ok(),
            Answer::Listed(listed) => listed.is_ok(),
            Answer::Transacted(transacted) => {
                matches!(transacted.result, Ok(Concluded::Done(_) | Concluded::Repeated))
            }
        }
    }

    /// The context that a successful read or write returned.
    pub(crate) fn context(&self) -> Option<ContextToken> {
        match self {
            Answer::Written(Written { context, .. }) | Answer::Read(ReadAnswer { context, .. }) => {
                context.clone().filter(|_| self.is_success())
            }
            Answer::Updated(_) | Answer::Explained(_) | Answer::Listed(_) | Answer::Transacted(_) => None,
        }
    }

    /// Like [`render`](Answer::render), for a person at a prompt. A context would bury the result, so it is shown
    /// only if there are siblings to resolve, or on request.
    pub(crate) fn render_briefly(
        &self,
        operation: &Operation,
        names: &NodeNames,
        shown: OutputOptions,
    ) -> String {
        let brief = match self {
            _ if shown.json || operation.options.shows_context => None,
            Answer::Written(written) if written.siblings <= 1 => {
                Some(Answer::Written(Written { context: None, ..written.clone() }))
            }
            Answer::Read(read) if shown_values(read, operation).len() <= 1 || !read.fields.is_empty() => {
                Some(Answer::Read(ReadAnswer { context: None, ..read.clone() }))
            }
            _ => None,
        };
        brief.as_ref().unwrap_or(self).render(operation, names, shown)
    }

    /// Formats the result as text or as JSON.
    pub(crate) fn render(&self, operation: &Operation, names: &NodeNames, shown: OutputOptions) -> String {
        let format = if shown.json { Answer::json } else { Answer::line };
        format(self, operation, names, shown.base64)
    }

    /// Formats the result as one line of JSON.
    pub(crate) fn json(&self, operation: &Operation, names: &NodeNames, base64: bool) -> String {
        let key = Text::of(&operation.key, base64);
        let op = operation.action.name();
        match self {
            Answer::Written(written) => to_line(&WriteJson {
                op,
                key,
                outcome: if written.found.is_some() { "not_done" } else { outcome_name(written.outcome) },
                context: written.context.as_ref().map(text::context_text),
                dot: written.dot.map(|dot| dot.to_string()),
                siblings: written.siblings,
                acks: names.all(&written.acks),
                hinted: names.all(&written.hinted),
                error: written.problem.as_ref().filter(|_| written.found.is_none()).map(ErrorJson::from),
                version: version_of(written, operation),
                values: written.found.as_ref().map(|found| {
                    found
                        .values
                        .iter()
                        .filter_map(|sibling| Some(Text::of(sibling.value.as_deref()?, base64)))
                        .collect()
                }),
            }),
            Answer::Updated(update) => update.json(op, key),
            Answer::Read(read) => to_line(&ReadJson {
                op,
                key,
                outcome: if read.available { "ok" } else { "unavailable" },
                values: shown_values(read, operation).iter().map(|value| Text::of(value, base64)).collect(),
                deleted: read.deleted,
                context: read.context.as_ref().map(text::context_text),
                replies: names.all(&read.replies),
                error: read.problem.as_ref().map(ErrorJson::from),
                expires_at_ms: read.expires.filter(|_| read.fields.is_empty()).map(|at| at.0),
                version: newest_version(read),
                fields: FieldJson::list(&read.items(), base64)
                    .or((operation.action == Action::MapGet).then(Vec::new)),
            }),
            Answer::Explained(explained) => to_line(&explained_json(explained, op, key, names, base64)),
            Answer::Listed(listed) => key_list::json(listed, operation, base64),
            Answer::Transacted(transacted) => transacted.json(op, base64),
        }
    }

    /// Formats the result as text.
    pub(crate) fn line(&self, operation: &Operation, names: &NodeNames, base64: bool) -> String {
        let key = text::shown(&operation.key, base64);
        match self {
            Answer::Written(Written { found: Some(found), .. }) => {
                format!("{key}: not done, {}", found_text(found, base64))
            }
            Answer::Written(written) => written_line(written, &key, operation, names),
            Answer::Updated(update) => format!("{key}: {}", update.text()),
            Answer::Read(read) => {
                let values = shown_values(read, operation);
                let what = match (values.as_slice(), read.available) {
                    (_, false)
                        if let Some(problem @ Problem { code: Code::BadRequest, .. }) = &read.problem =>
                    {
                        return format!("{key}: {problem}");
                    }
                    (_, false) => return format!("{key}: unavailable: {}", reason(read.problem.as_ref())),
                    _ if !read.fields.is_empty() => values_text(&read.items(), base64),
                    ([], _) if operation.action == Action::MapGet => "{}".to_owned(),
                    ([], _) if read.deleted => "deleted".to_owned(),
                    ([], _) => "absent".to_owned(),
                    (values, _) => {
                        let shown: Vec<_> = values.iter().map(|value| text::shown(value, base64)).collect();
                        shown.join(" | ")
                    }
                };
                format!("{key}: {what}{}", read_note(read, values.len(), names))
            }
            Answer::Explained(Ok(explained)) => {
                let replicas: Vec<_> = explained
                    .replicas
                    .iter()
                    .map(|replica| {
                        let record_text = record_text(&replica.record, base64);
                        format!("{} {record_text}", names.of(replica.node))
                    })
                    .collect();
                let mut line = format!("{key}: slot {}; {}", explained.slot, replicas.join("; "));
                if let Some(gc_status) = &explained.reaping {
                    line += &format!("; {}", gc_status::sentence(gc_status, names));
                }
                line
            }
            Answer::Explained(Err(problem)) => format!("{key}: {problem}"),
            Answer::Listed(Ok(list)) => list.text(base64),
            Answer::Listed(Err(problem)) => format!("cannot list keys: {problem}"),
            Answer::Transacted(transacted) => transacted.text(base64),
        }
    }
}

/// The note printed after the values of a get: which nodes replied, the expiry and the context.
pub(crate) fn read_note(read: &ReadAnswer, values: usize, names: &NodeNames) -> String {
    let mut note = format!("  ({} replied", node_list(names, &read.replies));
    if values > 1 && read.fields.is_empty() {
        // A counter's context cannot replace it.
        let is_read_only = read.context.as_ref().is_some_and(|context| context.is_read_only());
        let remedy = if is_read_only { "set the key" } else { "put a value with this context" };
        note += &format!("; {values} concurrent values: to resolve them, {remedy}");
    }
    if let Some(expires) = read.expires.filter(|_| read.fields.is_empty()) {
        let left = expires.0.saturating_sub(now_ms());
        note += &format!("; expires in {}", duration_text(left));
    }
    note += ")";
    if let Some(context) = &read.context {
        note += &format!("  context={}", text::context_text(context));
    }
    note
}

/// Milliseconds since 1970.
fn now_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a replica's record as its siblings and their dots.
pub(crate) fn record_text(record: &Result<Option<Record>, Problem>, base64: bool) -> String {
    match record {
        Err(problem) => format!("unknown: {problem}"),
        Ok(None) => "nothing".to_owned(),
        Ok(Some(record)) => {
            let siblings: Vec<_> = record
                .siblings()
                .iter()
                .map(|sibling| match &sibling.value {
                    Some(value) => {
                        format!("{} by {}", text::shown(&text::abridged(value), base64), sibling.dot)
                    }
                    None => format!("a deletion by {}", sibling.dot),
                })
                .collect();
            let values =
                if record.is_map() { format!("{{{}}}", siblings.join(", ")) } else { siblings.join(" | ") };
            match record.lock() {
                Some(lock) if values.is_empty() => format!("nothing, {}", lock::phrase(lock, base64)),
                Some(lock) => format!("{values}, {}", lock::phrase(lock, base64)),
                None => values,
            }
        }
    }
}

/// The values to print: all of them, or only the newest with `latest`.
///
/// The newest sibling is the one with the highest timestamp across all actors. This is last-write-wins, which
/// Starling otherwise avoids; the user opted in with `latest`. If that sibling is a tombstone, there is no
/// value.
pub(crate) fn shown_values<'a>(read: &'a ReadAnswer, operation: &Operation) -> Vec<&'a [u8]> {
    if operation.options.latest && read.fields.is_empty() {
        let newest = read.values.iter().max_by_key(|sibling| (sibling.dot.at, sibling.dot.actor));
        newest.and_then(|sibling| sibling.value.as_deref()).into_iter().collect()
    } else {
        read.values.iter().filter_map(|sibling| sibling.value.as_deref()).collect()
    }
}

/// The name of an outcome in JSON.
pub(crate) fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Committed => "committed",
        Outcome::Unknown => "unknown",
        Outcome::NotApplied => "not_applied",
    }
}

/// The version of the newest value.
fn newest_version(read: &ReadAnswer) -> Option<String> {
    read.values.last().map(|newest| newest.dot.at.0.to_string())
}

/// The version to report for a conditional write.
fn version_of(written: &Written, operation: &Operation) -> Option<String> {
    operation.options.condition.as_ref()?;
    match &written.found {
        Some(found) => newest_version(found),
        None => written.dot.map(|dot| dot.at.0.to_string()),
    }
}

/// Describes the key's current state after a condition was not met.
fn found_text(found: &ReadAnswer, base64: bool) -> String {
    let values = found.values.iter().filter_map(|sibling| sibling.value.as_deref());
    let values: Vec<String> = values.map(|value| text::shown(value, base64)).collect();
    match newest_version(found) {
        Some(version) => format!("the current value is {}  version={version}", values.join(" | ")),
        None => "the key has no value".to_owned(),
    }
}

fn written_line(written: &Written, key: &str, operation: &Operation, names: &NodeNames) -> String {
    let is_delete = operation.action == Action::Delete;
    let is_increment = matches!(operation.action, Action::Increment(_));
    let reason = || reason(written.problem.as_ref());
    let mut places = String::new();
    for (how, nodes) in [(" at ", &written.acks), (", hinted at ", &written.hinted)] {
        if !nodes.is_empty() {
            places += &format!("{how}{}", node_list(names, nodes));
        }
    }
    match written.outcome {
        Outcome::NotApplied => format!("{key}: not applied, nothing was changed: {}", reason()),
        Outcome::Unknown => {
            let known = match places.as_str() {
                "" => "some replicas may have stored it".to_owned(),
                places => format!("it is on disk{places}, but too few replicas have confirmed it"),
            };
            let before = if is_increment { "add" } else { "write it" };
            format!("{key}: unknown, {known}: {}; read the key before you {before} again", reason())
        }
        Outcome::Committed => {
            let done = match operation.action {
                Action::Delete => "deleted".to_owned(),
                Action::Increment(number) => format!("{number:+} committed"),
                Action::MapRemove { .. } => "removed".to_owned(),
                _ => "committed".to_owned(),
            };
            let beside = match (written.siblings, is_delete) {
                (1.., _) if matches!(operation.action, Action::MapRemove { .. }) => {
                    "; the field remains, because it was put again concurrently".to_owned()
                }
                (all @ 2.., _) if matches!(operation.action, Action::MapPut { .. }) => {
                    format!("; the field now has {all} concurrent values")
                }
                (0 | 1, _) => String::new(),
                (2, true) => "; a concurrently written value remains".to_owned(),
                (all, true) => format!("; {} concurrently written values remain", all - 1),
                (all, false) => format!("; the key now has {all} concurrent values, read it to resolve them"),
            };
            let next = match (version_of(written, operation), &written.context) {
                (Some(version), _) => format!("  version={version}"),
                (None, Some(context)) => format!("  context={}", text::context_text(context)),
                (None, None) => String::new(),
            };
            format!("{key}: {done}{places}{beside}{next}")
        }
    }
}

fn explained_json(
    explained: &Result<Explanation, Problem>,
    op: &'static str,
    key: Text,
    names: &NodeNames,
    base64: bool,
) -> ExplainJson {
    let explanation = match explained {
        Ok(explanation) => explanation,
        Err(problem) => {
            let error = Some(ErrorJson::from(problem));
            let (replicas, gc_status) = (Vec::new(), None);
            return ExplainJson { op, key, outcome: "unavailable", slot: None, replicas, gc_status, error };
        }
    };
    let replicas = explanation.replicas.iter().map(|replica| {
        let record = replica.record.as_ref().ok().and_then(Option::as_ref);
        let siblings =
            record.map(|record| record.siblings()).unwrap_or_default().iter().map(|sibling| SiblingJson {
                dot: sibling.dot.to_string(),
                value: sibling.value.as_deref().map(|value| Text::of(value, base64)),
                deleted: sibling.value.is_none(),
                field: record.and_then(|record| record.field_of(sibling)).map(|name| Text::of(name, base64)),
            });
        let context = record.map(|record| record.context().iter().map(|dot| dot.to_string()).collect());
        ReplicaJson {
            node: names.of(replica.node),
            reachable: replica.reachable,
            siblings: siblings.collect(),
            context: context.unwrap_or_default(),
            lock: record.and_then(Record::lock).map(|lock| lock::json(lock, base64)),
            error: replica.record.as_ref().err().map(ErrorJson::from),
        }
    });
    let (slot, replicas) = (Some(explanation.slot), replicas.collect());
    let gc_status = explanation.reaping.as_ref().map(|gc_status| gc_status::json(gc_status, names));
    ExplainJson { op, key, outcome: "ok", slot, replicas, gc_status, error: None }
}

fn node_list(names: &NodeNames, nodes: &[NodeId]) -> String {
    if nodes.is_empty() { "nobody".to_owned() } else { names.all(nodes).join(", ") }
}

fn reason(problem: Option<&Problem>) -> String {
    problem.map_or_else(|| "no reason was given".to_owned(), Problem::to_string)
}

#[cfg(test)]
mod tests;
