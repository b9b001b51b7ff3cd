//! `POST /v1/batch`. Each operation becomes an ordinary request, so it is authorised and answered like one.

mod consistent;
mod parts;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::{StreamExt, future, stream};
use hyper::{Method, StatusCode};
use serde_json::Value;
use starling_client::{Client, Code, Problem};

use self::parts::{Part, parse};
use super::access::{Caller, Peer};
use super::budget::{BUDGET, Room, stalled};
use super::error::HttpError;
use super::limits::{BATCH_TIME_MAX, BULK_BYTES_MAX, BULK_CONCURRENCY, HEAD_BYTES_MAX};
use super::message::{Body, JSON, Request, Response, response};
use super::query::Query;
use super::results::Results;
use super::{Gateway, routes};

/// Runs a batch. The future is boxed because routing is recursive.
pub(super) fn run<'a>(
    gateway: &'a Arc<Gateway>,
    peer: &'a Arc<Peer>,
    request: &'a mut Request,
    query: &'a Query,
    room: &'a Room,
) -> Pin<Box<dyn Future<Output = Result<Response, HttpError>> + Send + 'a>> {
    Box::pin(async move {
        let started = Instant::now();
        let (body, upload_time) = read_body_in_room(request, room).await?;
        let parts = parse(&body, request)?;
        drop(body);
        if query.flag("consistent")? {
            return Ok(respond(
                &consistent::read(gateway, &Caller::of(peer, request, query)?, &parts, room).await?,
            ));
        }
        let ends_at = started + BATCH_TIME_MAX + upload_time;
        let base = if request.body_bytes < HEAD_BYTES_MAX { 0 } else { request.body_bytes };
        if base == 0 {
            room.hold(0);
        }
        // The gets run first, because they can be repeated after waiting for room.
        let (gets, writes): (Vec<_>, Vec<_>) =
            parts.into_iter().partition(|part| part.request.method() == Method::GET);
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
        Ok(respond(&Vec::from_iter(done.into_iter().map(|(_, result)| result))))
    })
}

fn respond(results: &[String]) -> Response {
    response(StatusCode::OK, JSON, ["{\"results\":[", &results.join(","), "]}\n"].concat())
}

/// Returns the body, and how long its upload has taken.
pub(super) async fn read_body_in_room(
    request: &mut Request,
    room: &Room,
) -> Result<(Bytes, Duration), HttpError> {
    // A large body needs room, and so the request cannot wait later. It takes room for its results too.
    let announced = request.content_length()?.unwrap_or(BULK_BYTES_MAX);
    if (HEAD_BYTES_MAX..=BULK_BYTES_MAX).contains(&announced) {
        room.wait_within(BATCH_TIME_MAX, announced + BULK_BYTES_MAX).await?;
    }
    let started = Instant::now();
    Ok((read_body(request).await?, started.elapsed()))
}

pub(super) fn without_bom(body: &[u8]) -> &[u8] {
    body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body)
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
        parts: &[Part],
        may_wait: bool,
    ) -> Result<Vec<(usize, String)>, usize> {
        let mut done = Vec::new();
        for parts in parts.chunks(BULK_CONCURRENCY) {
            let results = client.batch(Vec::from_iter(parts.iter().map(|part| self.run_one(part)))).await;
            for (part, result) in parts.iter().zip(results) {
                match result {
                    Err(HttpError { room_needed: Some(bytes), .. }) if may_wait => return Err(bytes),
                    result => {
                        let result = result.unwrap_or_else(|error| result_json(&error.into_response()));
                        done.extend(results_of(part, result));
                    }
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
        let (head, value) = part.request.clone().into_parts();
        let mut request = Request::new(head, stream::iter(value.map(Ok)).boxed());
        let response =
            routes::dispatch(self.gateway, self.peer, &mut request, self.room, false, None).await?;
        let result = result_json(&response);
        // The result of a write that may have changed something must be sent, but it is small.
        if part.request.method() == Method::GET || response.status().is_client_error() {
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

/// The index and result of each of a part's operations. Summed increments get the values that they would have got in turn.
fn results_of(part: &Part, result: String) -> Vec<(usize, String)> {
    if part.absorbed.is_empty() {
        return vec![(part.index, result)];
    }
    let mut result: Value = serde_json::from_str(&result).unwrap_or_default();
    let mut results = Vec::new();
    for &(index, amount) in part.absorbed.iter().rev() {
        results.push((index, result.to_string()));
        if let Some(value) = result.pointer_mut("/body/value") {
            *value = value.as_i64().and_then(|value| value.checked_sub(amount)).into();
        }
    }
    results.push((part.index, result.to_string()));
    results
}

fn result_json(response: &Response) -> String {
    let Body::Whole(json) = response.body() else { unreachable!("a batch cannot contain a watch") };
    format!(
        r#"{{"status":{},"body":{}}}"#,
        response.status().as_u16(),
        String::from_utf8_lossy(json).trim_end()
    )
}
