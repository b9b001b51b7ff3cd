//! Paginated multi-key requests: listings and prefix deletions.

use bytes::Bytes;
use hyper::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use starling_client::{DeletePrefixError, KeyPage, Level, List};

use super::{Basis, KeyRequest};
use crate::budget::Room;
use crate::error::HttpError;
use crate::limits::{BULK_CONCURRENCY, LISTED_KEYS_MAX};
use crate::message::{Request, Response, json};
use crate::results::Results;
use crate::text::{Text, to_line};

#[derive(Serialize)]
struct PageJson {
    keys: Vec<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    entries: Option<Vec<Box<RawValue>>>,
    next: Option<String>,
}

#[derive(Serialize)]
struct DeletionJson {
    deleted: u64,
    leases_kept: u64,
    next: Option<String>,
}

#[derive(Serialize)]
struct IncompleteJson {
    #[serde(flatten)]
    error: HttpError,
    deleted: u64,
}

impl KeyRequest<'_> {
    pub(crate) async fn list(self, room: &Room) -> Result<Response, HttpError> {
        let key = |name| self.gateway.namespace.key(self.query.bytes(name).unwrap_or_default());
        // The namespace's prefix alone is no key of the namespace.
        let list =
            self.client.list(key("prefix")).from(self.gateway.namespace.key("\0".into())).from(key("from"));
        let has_cursor = self.query.bytes("after").is_some_and(|after| !after.is_empty());
        let list = if has_cursor { list.after(key("after")) } else { list }.r(self.level("r")?);
        let list = if self.query.flag("reverse")? { list.reverse() } else { list };
        let end = self.query.bytes("to").map(|end| self.gateway.namespace.key(end));
        let list = if let Some(end) = end { list.to(end) } else { list };
        let list = if let Some(limit) = self.limit()? { list.limit(limit) } else { list };
        let list = list.deadline(self.time_left()).wait_for_owners(self.wait_for_owners());
        let (page, entries) = if self.query.flag("consistent")? {
            self.list_consistently(list, room).await?
        } else {
            let mut page = list.await?;
            let entries = if self.query.flag("values")? {
                Some(self.read_values(&mut page, room).await?)
            } else {
                None
            };
            (page, entries)
        };
        let keys = page.keys.iter().map(|key| Text::of(self.gateway.namespace.name(key), false)).collect();
        let page = PageJson { keys, entries, next: page.next.map(|after| self.next_page(after)) };
        let response = json(StatusCode::OK, &page);
        if page.entries.is_some() {
            // The entries have their room already, and the rest of the page is not worth reading them again.
            room.hold(response.body().length().unwrap_or(0));
        }
        Ok(response)
    }

    /// Lists the whole range as one page, with its entries if the request asks for values.
    async fn list_consistently(
        &self,
        list: List,
        room: &Room,
    ) -> Result<(KeyPage, Option<Vec<Box<RawValue>>>), HttpError> {
        if self.limit()?.is_some() || self.level("r")? != Level::Majority {
            return Err(HttpError::bad_request(
                "a consistent listing reads its whole range from majorities: omit `limit` and `r`",
            ));
        }
        let readings = list.consistent().await?;
        let results = Results::new(room, 0, readings.len());
        let encode = |reading| {
            let entry =
                to_raw_value(&self.gateway.namespace.reading_json(reading)).expect("all keys are strings");
            match results.admit(entry.get().len() + reading.key().len(), false) {
                Err(HttpError { room_needed: None, .. }) => Err(Results::too_large_for_one_instant()),
                admitted => admitted.map(|()| entry),
            }
        };
        let entries =
            self.query.flag("values")?.then(|| readings.iter().map(encode).collect()).transpose()?;
        Ok((
            KeyPage { keys: readings.iter().map(|reading| reading.key().clone()).collect(), next: None },
            entries,
        ))
    }

    /// Reads the keys of a page. Drops those that have been deleted since, and ends the page early if the
    /// values are large or half of the time is used up.
    async fn read_values(&self, page: &mut KeyPage, room: &Room) -> Result<Vec<Box<RawValue>>, HttpError> {
        let (listed, r) = (std::mem::take(&mut page.keys), self.level("r")?);
        let (first, results) = (listed.first(), &Results::new(room, 0, listed.len()));
        let read = |key: Bytes| async move {
            results.check()?;
            let reading = self.read_key(&key).r(r).await?;
            if reading.is_absent() {
                return Ok(None);
            }
            let entry =
                to_raw_value(&self.gateway.namespace.reading_json(&reading)).expect("all keys are strings");
            // The page names the key a second time, in `keys`.
            let name = to_line(&Text::of(self.gateway.namespace.name(&key), false));
            results.admit(entry.get().len() + name.len(), Some(&key) == first)?;
            Ok::<_, HttpError>(Some(entry))
        };
        let (mut entries, mut last_read) = (Vec::new(), None);
        for keys in listed.chunks(BULK_CONCURRENCY) {
            if last_read.is_some() && self.deadline.is_half_used() {
                page.next = last_read;
                break;
            }
            for (key, entry) in
                keys.iter().zip(self.client.batch(Vec::from_iter(keys.iter().cloned().map(read))).await)
            {
                if entry.as_ref().is_err_and(|error| error.status == StatusCode::PAYLOAD_TOO_LARGE)
                    && last_read.is_some()
                {
                    page.next = last_read;
                    return Ok(entries);
                }
                if let Some(entry) = entry? {
                    page.keys.push(key.clone());
                    entries.push(entry);
                }
                last_read = Some(key.clone());
            }
        }
        Ok(entries)
    }

    pub(crate) async fn delete_prefix(self, request: &mut Request) -> Result<Response, HttpError> {
        if !matches!(self.basis(request)?, Basis::Current) {
            return Err(HttpError::bad_request("a prefix deletion cannot have a condition or context"));
        }
        let key = |name| self.gateway.namespace.key(self.query.bytes(name).unwrap_or_default());
        let deletion = self.client.delete_prefix(key("prefix")).after(key("after")).w(self.level("w")?);
        let deletion = deletion.limit(self.limit()?.unwrap_or(LISTED_KEYS_MAX) as u64);
        let deletion = deletion
            .deadline(self.time_left())
            .within(self.time_left())
            .wait_for_owners(self.wait_for_owners());
        if self.query.flag("dry_run")? {
            let count = deletion.count().await.map_err(|error| error.problem)?;
            return Ok(json(StatusCode::OK, &json!({"count": count})));
        }
        if !self.query.flag("confirm")? {
            return Err(HttpError::bad_request(
                "this deletes every key with the prefix: add `confirm`, or `dry_run` to count the keys",
            ));
        }
        match deletion.await {
            Ok(done) => {
                let next = done.next.map(|after| self.next_page(after));
                Ok(json(
                    StatusCode::OK,
                    &DeletionJson { deleted: done.deleted, leases_kept: done.leases_kept, next },
                ))
            }
            Err(DeletePrefixError { deleted: 0, unknown: 0, problem, .. }) => Err(problem.into()),
            // Use 504, because every other error status promises that nothing was changed.
            Err(stopped) => {
                let message = format!("{stopped}. Repeat the request to delete the rest");
                let error = HttpError::new(StatusCode::GATEWAY_TIMEOUT, "incomplete", message);
                Ok(json(error.status, &IncompleteJson { error, deleted: stopped.deleted }))
            }
        }
    }

    fn limit(&self) -> Result<Option<usize>, HttpError> {
        self.query.parsed("limit", |text| match text.parse() {
            Ok(limit @ 1..=LISTED_KEYS_MAX) => Ok(limit),
            _ => Err(format!("must be a number from 1 to {LISTED_KEYS_MAX}")),
        })
    }

    /// The path and query of the request that continues after this key.
    fn next_page(&self, after: Bytes) -> String {
        let after = after.slice_ref(self.gateway.namespace.name(&after));
        let kept = ["prefix", "from", "to", "reverse", "limit", "values", "confirm", "r", "w", "deadline"]
            .into_iter()
            .filter_map(|name| Some((name, self.query.bytes(name)?)));
        let pair =
            |(name, value): (&str, Bytes)| format!("{name}={}", percent_encode(&value, NON_ALPHANUMERIC));
        format!("/v1/keys?{}", Vec::from_iter(kept.chain([("after", after)]).map(pair)).join("&"))
    }
}
