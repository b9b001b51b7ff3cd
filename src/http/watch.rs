//! A watch as server-sent events. The id of an event is its cursor, so a browser resumes by itself.

use std::sync::Arc;
use std::time::Duration;

use async_std::future::timeout;
use bytes::Bytes;
use futures_lite::stream::{self, StreamExt};
use hyper::StatusCode;

use super::Gateway;
use super::access::Caller;
use super::error::HttpError;
use super::limits::{Permit, WATCHES_MAX};
use super::message::{Body, Response, response, set_header};
use super::query::Query;
use crate::client::{BadCursor, Changes, Cursor, Role, WatchEvent};
use crate::json::{EventJson, to_line};

/// After this much silence a comment is sent, so that proxies keep the connection.
const KEEP_ALIVE: Duration = Duration::from_secs(6);

struct EventStream {
    gateway: Arc<Gateway>,
    caller: Caller,
    changes: Changes,
    _permit: Permit,
}

/// Begins a watch. Changes count from the moment at which the head of the response is sent.
pub(super) async fn open(
    gateway: &Arc<Gateway>,
    caller: Caller,
    last_event_id: Option<&str>,
    query: &Query,
) -> Result<Response, HttpError> {
    let _permit =
        gateway.watches.take(WATCHES_MAX).ok_or_else(|| HttpError::too_many("watches", WATCHES_MAX))?;
    let parse = |text: &str| text.parse::<Cursor>().map_err(|error: BadCursor| error.to_string());
    let resumed = last_event_id.map(parse).transpose().map_err(HttpError::bad_request)?;
    let mut watch = gateway.client().await?.watch(query.bytes("prefix").unwrap_or_default());
    if let Some(cursor) = resumed.or(query.parsed("after", parse)?) {
        watch = watch.after(cursor);
    }
    if query.flag("existing")? {
        watch = watch.with_existing();
    }
    let events = EventStream { gateway: Arc::clone(gateway), caller, changes: watch.await?, _permit };
    let mut response = response(StatusCode::OK, "text/event-stream", "");
    *response.body_mut() = Body::Stream(stream::unfold(events, EventStream::next).boxed());
    // Asks nginx not to hold events back.
    set_header(&mut response, "x-accel-buffering", Some("no"));
    Ok(response)
}

impl EventStream {
    /// Ends when the caller's token or certificate is withdrawn.
    async fn next(mut self) -> Option<(Bytes, EventStream)> {
        let text = match timeout(KEEP_ALIVE, self.changes.next_event()).await {
            Ok(Ok(event)) => {
                let data = to_line(&EventJson::of(&event, false));
                match event {
                    WatchEvent::Changed(_) => format!("event: change\ndata: {data}\n\n"),
                    WatchEvent::Checkpoint(cursor) => {
                        format!("event: checkpoint\nid: {cursor}\ndata: {data}\n\n")
                    }
                    WatchEvent::Reset => format!("event: reset\ndata: {data}\n\n"),
                }
            }
            Ok(Err(error)) => format!("event: waiting\ndata: {}\n\n", to_line(&HttpError::from(error))),
            Err(_) => ":\n\n".to_owned(),
        };
        self.caller.authorize(Role::Reader, &self.gateway).await.ok()?;
        Some((text.into(), self))
    }
}
