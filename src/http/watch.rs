//! Watches as server-sent events. Checkpoint events carry the cursor as their id, so a browser resumes
//! automatically.

use std::sync::Arc;
use std::time::Duration;

use async_std::future::timeout;
use bytes::Bytes;
use futures_lite::future;
use futures_lite::stream::{self, StreamExt};
use hyper::StatusCode;
use serde::Serialize;
use starling_client::{BadCursor, Changes, Cursor, ReadError, Role, WatchEvent};

use super::access::Caller;
use super::budget::BUDGET;
use super::error::HttpError;
use super::limits::{Permit, WATCHES_MAX};
use super::message::{Body, Response, response, set_header};
use super::namespace::Namespace;
use super::query::Query;
use super::{Gateway, not_ready};
use crate::json::EventJson;
use crate::text::to_line;

/// When the stream has been idle for this long, a comment line is sent so that proxies keep the connection
/// open.
const KEEP_ALIVE: Duration = Duration::from_secs(6);
const COMMENT: &str = ":\n\n";

/// How long clients should wait before they reconnect.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

struct EventStream {
    gateway: Arc<Gateway>,
    caller: Caller,
    prefix: Bytes,
    changes: Changes,
    _permit: Permit,
}

#[derive(Serialize)]
struct WaitingJson<'a> {
    event: &'static str,
    #[serde(flatten)]
    error: &'a HttpError,
}

/// Starts a watch. It reports the writes that begin after the response headers are sent.
pub(super) async fn open(
    gateway: &Arc<Gateway>,
    caller: Caller,
    last_event_id: Option<&str>,
    query: &Query,
) -> Result<Response, HttpError> {
    let parse = |text: &str| text.parse::<Cursor>().map_err(|error: BadCursor| error.to_string());
    let resumed = last_event_id.map(parse).transpose().map_err(HttpError::bad_request)?;
    let cursor = resumed.clone().or(query.parsed("after", parse)?);
    let with_existing = query.flag("existing")?;
    let start = async {
        let _permit =
            gateway.watches.take(WATCHES_MAX).ok_or_else(|| HttpError::too_many("watches", WATCHES_MAX))?;
        let prefix = gateway.namespace.key(query.bytes("prefix").unwrap_or_default());
        let watch = gateway.client().await?.watch(&prefix);
        let watch = if let Some(cursor) = cursor { watch.after(cursor) } else { watch };
        let changes = if with_existing { watch.with_existing() } else { watch }.await?;
        Ok(EventStream { gateway: Arc::clone(gateway), caller, prefix, changes, _permit })
    };
    match future::or(stopping(gateway), start).await {
        Ok(events) => {
            let next = async |events: Option<EventStream>| events?.next().await;
            Ok(event_stream(Body::Stream(stream::unfold(Some(events), next).boxed())))
        }
        Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => {
            Ok(retry_later(&error, resumed.as_ref()))
        }
        Err(error) => Err(error),
    }
}

/// Reports a temporary error as a stream of one event. A browser's `EventSource` reconnects when a stream
/// ends, but gives up for good after any status other than 200.
pub(super) fn retry_later(error: &HttpError, last_event_id: Option<&Cursor>) -> Response {
    // Send the id again, because some clients forget their last event id if a stream contains no id.
    let id = last_event_id.map(|cursor| format!("id: {cursor}\n")).unwrap_or_default();
    event_stream(Body::Whole((id + &waiting_event(error)).into()))
}

fn event_stream(body: Body) -> Response {
    let mut response = response(StatusCode::OK, "text/event-stream", "");
    *response.body_mut() = body;
    // Asks nginx not to buffer events.
    set_header(&mut response, "x-accel-buffering", Some("no"));
    response
}

fn waiting_event(error: &HttpError) -> String {
    format!(
        "retry: {}\nevent: waiting\ndata: {}\n\n",
        RECONNECT_DELAY.as_millis(),
        to_line(&WaitingJson { event: "waiting", error })
    )
}

/// Waits until the server begins to shut down, then returns an error.
async fn stopping<T>(gateway: &Gateway) -> Result<T, HttpError> {
    gateway.draining.wait().await;
    Err(not_ready(gateway.stopping_reason()))
}

impl EventStream {
    /// Returns the next event and the stream to continue with. The stream is `None` if that event is the
    /// last. The stream ends without an event when the caller's token or certificate is no longer valid.
    async fn next(mut self) -> Option<(Bytes, Option<EventStream>)> {
        let gateway = Arc::clone(&self.gateway);
        let text = match future::or(stopping(&gateway), async { Ok(self.next_text().await) }).await {
            Ok(text) => text,
            Err(error) => return Some((waiting_event(&error).into(), None)),
        };
        self.caller.authorize(Role::Reader, Some(&self.prefix), &self.gateway, &mut None).await.ok()?;
        Some((text, Some(self)))
    }

    /// Waits for an event, and then for room in the budget. A watch has no deadline for either.
    async fn next_text(&mut self) -> Bytes {
        let (event, room) = (timeout(KEEP_ALIVE, self.changes.next_event()).await.ok(), BUDGET.room());
        let encode =
            || event.as_ref().map_or(COMMENT.to_owned(), |event| encode(event, &self.gateway.namespace));
        let mut text = encode();
        let bytes = text.len();
        if room.try_hold(bytes).is_err() {
            drop(text);
            room.wait_for(bytes).await;
            text = encode();
        }
        room.attach(text.into())
    }
}

fn encode(event: &Result<WatchEvent, ReadError>, namespace: &Namespace) -> String {
    let event = match event {
        // No name maps to this key.
        Ok(WatchEvent::Changed(reading)) if namespace.name(reading.key()).is_empty() => {
            return COMMENT.to_owned();
        }
        Ok(event) => event,
        Err(error) => return waiting_event(&error.clone().into()),
    };
    let data = to_line(&match event {
        WatchEvent::Changed(reading) => EventJson::Change(namespace.reading_json(reading)),
        other => EventJson::of(other, false),
    });
    match event {
        WatchEvent::Changed(_) => format!("event: change\ndata: {data}\n\n"),
        WatchEvent::Checkpoint(cursor) => format!("event: checkpoint\nid: {cursor}\ndata: {data}\n\n"),
        WatchEvent::Reset => format!("event: reset\ndata: {data}\n\n"),
    }
}
