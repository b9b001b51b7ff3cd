//! Fetches a page of keys for `list`, and formats it as text or JSON.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::StreamExt;
use serde::Serialize;
use starling_bulk::batches::{BYTES_MAX, value_bytes};
use starling_client::{Client, ReadError};
use starling_core::wire::client::{Problem, ReadAnswer};
use starling_http::json::ErrorJson;
use starling_text::map::{FieldJson, values_text};
use starling_text::request::Operation;
use starling_text::{self as text, Text, to_line};

/// The result of a `list`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyList {
    pub(crate) keys: Vec<Bytes>,
    /// The values of each key, if requested.
    readings: Option<Vec<ReadAnswer>>,
    /// The number of keys, if only a count was requested.
    pub(crate) count: Option<u64>,
    /// The key after which the next page starts.
    pub(crate) next: Option<Bytes>,
}

#[derive(Serialize)]
struct ListJson {
    op: &'static str,
    prefix: Text,
    outcome: &'static str,
    keys: Vec<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records: Option<Vec<RecordJson>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
    next: Option<Text>,
    error: Option<ErrorJson>,
}

#[derive(Serialize)]
struct RecordJson {
    key: Text,
    values: Vec<Text>,
    context: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<FieldJson>>,
}

impl KeyList {
    /// Lists a page, or counts all keys.
    pub(crate) async fn read(
        client: &Client,
        operation: &Operation,
        wait_for_owners: Duration,
    ) -> Result<KeyList, Problem> {
        let options = &operation.options;
        let problem = |(ReadError::Unavailable(problem) | ReadError::Refused(problem))| problem;
        let mut list = client.list(&operation.key).r(options.r).wait_for_owners(wait_for_owners);
        if options.reverse {
            list = list.reverse();
        }
        if let Some(from) = &options.from {
            list = list.from(from);
        }
        if let Some(to) = &options.to {
            list = list.to(to);
        }
        if let Some(limit) = options.limit {
            list = list.limit(limit);
        }
        if let Some(deadline) = options.deadline {
            list = list.deadline(deadline);
        }
        if let Some(after) = &options.after {
            list = list.after(after);
        }
        if options.consistent {
            let readings = list.consistent().await.map_err(problem)?;
            if options.count {
                return Ok(KeyList { count: Some(readings.len() as u64), ..KeyList::default() });
            }
            let keys = readings.iter().map(|reading| reading.key().clone()).collect();
            let readings = options.values.then(|| readings.into_iter().map(ReadAnswer::from).collect());
            return Ok(KeyList { keys, readings, count: None, next: None });
        }
        if options.count {
            let count = list.keys().try_fold(0, |count, _| Ok(count + 1)).await.map_err(problem)?;
            return Ok(KeyList { count: Some(count), ..KeyList::default() });
        }
        let mut page = list.await.map_err(problem)?;
        if !options.values {
            return Ok(KeyList { keys: page.keys, readings: None, count: None, next: page.next });
        }
        let mut unread = client.get_many(&page.keys).r(options.r).wait_for_owners(wait_for_owners).stream();
        let (mut readings, mut bytes) = (Vec::new(), 0);
        while bytes < BYTES_MAX
            && let Some(reading) = unread.try_next().await.map_err(problem)?
        {
            bytes += value_bytes(&reading);
            readings.push(ReadAnswer::from(reading));
        }
        // Large values end the page early.
        if readings.len() < page.keys.len() {
            page.keys.truncate(readings.len());
            page.next = page.keys.last().cloned();
        }
        Ok(KeyList { keys: page.keys, readings: Some(readings), count: None, next: page.next })
    }

    /// Formats one line per key.
    pub(crate) fn lines(&self, base64: bool) -> Vec<String> {
        match &self.readings {
            None => self.keys.iter().map(|key| text::shown(key, base64)).collect(),
            Some(readings) => {
                let line = |(key, read): (&Bytes, &ReadAnswer)| {
                    format!("{}: {}", text::shown(key, base64), values_text(&read.items(), base64))
                };
                self.keys.iter().zip(readings).map(line).collect()
            }
        }
    }

    /// Formats the result as text.
    pub(crate) fn text(&self, base64: bool) -> String {
        if let Some(count) = self.count {
            return count.to_string();
        }
        let mut lines = self.lines(base64);
        match &self.next {
            Some(next) => {
                lines.push(match text::word(next, base64) {
                    Some(next) => format!("(more keys follow: repeat with after={next})"),
                    None => {
                        "(more keys follow, but the last key is not plain text: use --base64 or --json to \
                         continue)"
                            .to_owned()
                    }
                });
            }
            None if lines.is_empty() => lines.push("(no keys)".to_owned()),
            None => {}
        }
        lines.join("\n")
    }
}

/// The result as one line of JSON.
pub(crate) fn json(listed: &Result<KeyList, Problem>, operation: &Operation, base64: bool) -> String {
    let text = |bytes: &Bytes| Text::of(bytes, base64);
    let none = KeyList::default();
    let list = listed.as_ref().unwrap_or(&none);
    let record = |(key, read): (&Bytes, &ReadAnswer)| RecordJson {
        key: text(key),
        values: read.values.iter().filter_map(|sibling| sibling.value.as_ref()).map(text).collect(),
        context: read.context.as_ref().map(text::context_text),
        expires_at_ms: read.expires.filter(|_| read.fields.is_empty()).map(|at| at.0),
        fields: FieldJson::list(&read.items(), base64),
    };
    to_line(&ListJson {
        op: operation.action.name(),
        prefix: text(&operation.key),
        outcome: if listed.is_ok() { "ok" } else { "unavailable" },
        keys: list.keys.iter().map(text).collect(),
        records: list.readings.as_ref().map(|readings| list.keys.iter().zip(readings).map(record).collect()),
        count: list.count,
        next: list.next.as_ref().map(text),
        error: listed.as_ref().err().map(ErrorJson::from),
    })
}
