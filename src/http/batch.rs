//! `POST /v1/batch`. Each operation becomes an ordinary request, so it is authorised and answered like one.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use futures_lite::{StreamExt, future, stream};
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde::Deserialize;
use starling_client::{Client, Code, Problem};
use starling_text::Text;

use super::access::Peer;
use super::budget::{BUDGET, Room, stalled};
use super::error::HttpError;
use super::limits::{BATCH_OPERATIONS_MAX, BATCH_TIME_MAX, BULK_BYTES_MAX, BULK_CONCURRENCY, HEAD_BYTES_MAX};
use super::message::{Body, JSON, Request, Response, response};
use super::results::Results;
use super::{Gateway, idempotency, routes};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    operations: Vec<Operation>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Operation {
    op: Verb,
    key: Text,
    value: Option<Text>,
    by: Option<i64>,
    ttl: Option<String>,
    atomic: Option<bool>,
    context: Option<String>,
    if_version: Option<String>,
    if_absent: Option<bool>,
    idempotency_key: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Verb {
    Get,
    Set,
    Delete,
    Increment,
    Expire,
}

/// The request that is equivalent to an operation.
type Part = hyper::Request<Option<Bytes>>;

impl Operation {
    /// The key, and the equivalent request.
    fn into_request(self, authorization: Option<&str>) -> Result<(Bytes, Part), String> {
        if self.value.is_some() != (self.op == Verb::Set) {
            return Err("a set needs a value, and no other operation has one".to_owned());
        }
        let (method, path) = match self.op {
            Verb::Get => ("GET", "/v1/entry"),
            Verb::Set => ("PUT", "/v1/value"),
            Verb::Delete => ("DELETE", "/v1/value"),
            Verb::Increment => ("POST", "/v1/counter"),
            Verb::Expire => ("PUT", "/v1/ttl"),
        };
        let key = self.key.into_bytes()?;
        let mut uri = format!("{path}?key={}", percent_encode(&key, NON_ALPHANUMERIC));
        let (by, atomic) = (self.by.map(|by| by.to_string()), self.atomic.map(|atomic| atomic.to_string()));
        for (name, value) in [("by", by), ("ttl", self.ttl), ("atomic", atomic)] {
            uri.extend(
                value.map(|value| format!("&{name}={}", percent_encode(value.as_bytes(), NON_ALPHANUMERIC))),
            );
        }
        let mut request = hyper::Request::builder().method(method).uri(uri);
        for (name, value) in [
            ("authorization", authorization),
            ("starling-context", self.context.as_deref()),
            ("if-match", self.if_version.as_deref()),
            ("if-none-match", (self.if_absent == Some(true)).then_some("*")),
            (idempotency::HEADER, self.idempotency_key.as_deref()),
        ] {
            if let Some(value) = value {
                request = request.header(name, value);
            }
        }
        let value = self.value.map(Text::into_bytes).transpose()?;
        Ok((key, request.body(value).map_err(|error| error.to_string())?))
    }
}

/// Runs a batch. The future is boxed because routing is recursive.
pub(super) fn run<'a>(
    gateway: &'a Arc<Gateway>,
    peer: &'a Arc<Peer>,
    request: &'a mut Request,
    room: &'a Room,
) -> Pin<Box<dyn Future<Output = Result<Response, HttpError>> + Send + 'a>> {
    Box::pin(async move {
        let mut ends_at = Instant::now() + BATCH_TIME_MAX;
        // A large body needs room, and so the batch cannot wait later. It takes room for its results too.
        let announced = request.content_length()?.unwrap_or(BULK_BYTES_MAX);
        if (HEAD_BYTES_MAX..=BULK_BYTES_MAX).contains(&announced) {
            room.wait_within(BATCH_TIME_MAX, announced + BULK_BYTES_MAX).await?;
        }
        let upload_started = Instant::now();
        let body = read_body(request).await?;
        let parts = parse(&body, request)?;
        drop(body);
        ends_at += upload_started.elapsed();
        let base = if request.body_bytes < HEAD_BYTES_MAX { 0 } else { request.body_bytes };
        if base == 0 {
            room.hold(0);
        }
        // The gets run first, because they can be repeated after waiting for room.
        let (gets, writes): (Vec<_>, Vec<_>) =
            parts.into_iter().enumerate().partition(|(_, part)| part.method() == Method::GET);
        let client = gateway.client().await?;
        let (execution, mut done) = loop {
            let execution =
                Execution { gateway, peer, room, results: Results::new(room, base, gets.len()), ends_at };
            match execution.run_all(&client, &gets, base == 0).await {
                Ok(done) => break (execution, done),
                Err(bytes) => {
                    room.wait_within(ends_at.saturating_duration_since(Instant::now()), bytes).await?
                }
            }
        };
        room.hold(base + done.iter().map(|(_, result)| result.len()).sum::<usize>());
        done.extend(execution.run_all(&client, &writes, false).await.into_iter().flatten());
        done.sort_unstable_by_key(|(index, _)| *index);
        let results = Vec::from_iter(done.into_iter().map(|(_, result)| result)).join(",");
        Ok(response(StatusCode::OK, JSON, ["{\"results\":[", &results, "]}\n"].concat()))
    })
}

/// One attempt to run a batch.
struct Execution<'a> {
    gateway: &'a Arc<Gateway>,
    peer: &'a Arc<Peer>,
    room: &'a Room,
    results: Results<'a>,
    /// No operation starts after this time.
    ends_at: Instant,
}

impl Execution<'_> {
    /// Returns each operation's index and result. If one finds no room and the batch `may_wait`, returns how much to wait for.
    async fn run_all(
        &self,
        client: &Client,
        parts: &[(usize, Part)],
        may_wait: bool,
    ) -> Result<Vec<(usize, String)>, usize> {
        let mut done = Vec::new();
        for parts in parts.chunks(BULK_CONCURRENCY) {
            let results =
                client.batch(Vec::from_iter(parts.iter().map(|(_, part)| self.run_one(part)))).await;
            for ((index, _), result) in parts.iter().zip(results) {
                match result {
                    Err(HttpError { room_needed: Some(bytes), .. }) if may_wait => return Err(bytes),
                    result => done
                        .push((*index, result.unwrap_or_else(|error| result_json(&error.into_response())))),
                }
            }
        }
        Ok(done)
    }

    async fn run_one(&self, part: &Part) -> Result<String, HttpError> {
        self.results.check()?;
        if Instant::now() > self.ends_at {
            return Err(Problem::new(
                Code::Timeout,
                "the batch ran out of time before this operation started",
            )
            .into());
        }
        let (head, value) = part.clone().into_parts();
        let mut request = Request::new(head, stream::iter(value.map(Ok)).boxed());
        let response =
            routes::dispatch(self.gateway, self.peer, &mut request, self.room, false, None).await?;
        let result = result_json(&response);
        // The result of a write that may have changed something must be sent, but it is small.
        if part.method() == Method::GET || response.status().is_client_error() {
            self.results.admit(result.len(), false)?;
        }
        Ok(result)
    }
}

/// Gives up on a client that stalls, because its batch may hold room.
async fn read_body(request: &mut Request) -> Result<Bytes, HttpError> {
    let received = Arc::new(AtomicU64::new(0));
    let (counter, chunks) =
        (Arc::clone(&received), std::mem::replace(&mut request.body, stream::empty().boxed()));
    let count = move |chunk: &Bytes| _ = counter.fetch_add(chunk.len() as u64, Ordering::Relaxed);
    request.body = chunks.map(move |chunk| chunk.inspect(&count)).boxed();
    let give_up = async {
        stalled(&BUDGET, || received.load(Ordering::Relaxed)).await;
        Err(HttpError::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", "the body arrives too slowly"))
    };
    future::or(request.read_body(BULK_BYTES_MAX), give_up).await
}

fn parse(body: &[u8], request: &Request) -> Result<Vec<Part>, HttpError> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let Batch { operations } = serde_json::from_slice(body).map_err(|error| {
        HttpError::bad_request(format!(r#"expected {{"operations":[..]}} as JSON in UTF-8: {error}"#))
    })?;
    if operations.len() > BATCH_OPERATIONS_MAX {
        return Err(HttpError::bad_request(format!(
            "a batch can have at most {BATCH_OPERATIONS_MAX} operations"
        )));
    }
    let (authorization, mut written) = (request.header("authorization")?, BTreeSet::new());
    let batch = idempotency::operation_of(request)?;
    let convert = |(index, mut operation): (usize, Operation)| {
        operation.idempotency_key =
            operation.idempotency_key.or_else(|| Some(idempotency::key_of_part(batch?, index)));
        let invalid = |why: &str| HttpError::bad_request(format!("operations[{index}]: {why}"));
        let commutes = matches!(operation.op, Verb::Get | Verb::Increment);
        let (key, request) = operation.into_request(authorization).map_err(|why| invalid(&why))?;
        if !commutes && !written.insert(key) {
            return Err(invalid(
                "the batch already writes this key, and its operations run in no particular order",
            ));
        }
        Ok(request)
    };
    operations.into_iter().enumerate().map(convert).collect()
}

fn result_json(response: &Response) -> String {
    let Body::Whole(json) = response.body() else { unreachable!("a batch cannot contain a watch") };
    format!(
        r#"{{"status":{},"body":{}}}"#,
        response.status().as_u16(),
        String::from_utf8_lossy(json).trim_end()
    )
}
