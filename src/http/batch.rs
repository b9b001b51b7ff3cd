//! `POST /v1/batch`. Each operation becomes an ordinary request, so it is authorised and answered like one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_lite::{FutureExt, StreamExt, future, stream};
use hyper::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde::Deserialize;
use starling_client::{Code, Problem};
use starling_text::Text;

use super::access::Peer;
use super::error::HttpError;
use super::limits::{BATCH_OPERATIONS_MAX, BATCH_TIME_MAX, BULK_BYTES_MAX, BULK_CONCURRENCY};
use super::message::{Body, JSON, Request, Response, response};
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

impl Operation {
    /// The key, and the equivalent request.
    fn into_request(self, authorization: Option<&str>) -> Result<(Bytes, Request), String> {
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
        let (head, ()) = request.body(()).map_err(|error| error.to_string())?.into_parts();
        let value = self.value.map(Text::into_bytes).transpose()?;
        Ok((key, Request::new(head, stream::iter(value.map(Ok)).boxed())))
    }
}

/// Runs a batch. The future is boxed because routing is recursive.
pub(super) fn run(
    gateway: &Arc<Gateway>,
    peer: &Arc<Peer>,
    requests: Vec<Request>,
) -> future::Boxed<Response> {
    let (gateway, peer) = (Arc::clone(gateway), Arc::clone(peer));
    async move {
        let mut results: Vec<String> = Vec::new();
        let (mut requests, started) = (requests.into_iter(), Instant::now());
        while requests.len() > 0 {
            let bytes = results.iter().map(String::len).sum();
            let start = |mut request| {
                let (gateway, peer) = (Arc::clone(&gateway), Arc::clone(&peer));
                async_std::task::spawn(async move {
                    check_budget(bytes, started)?;
                    routes::dispatch(&gateway, &peer, &mut request, false, None).await
                })
            };
            for task in Vec::from_iter(requests.by_ref().take(BULK_CONCURRENCY).map(start)) {
                results.push(result_json(&task.await.unwrap_or_else(HttpError::into_response)));
            }
        }
        response(StatusCode::OK, JSON, format!("{{\"results\":[{}]}}\n", results.join(",")))
    }
    .boxed()
}

/// Reads a batch from the body of `request`.
pub(super) async fn parse(request: &mut Request) -> Result<Vec<Request>, HttpError> {
    let body = request.read_body(BULK_BYTES_MAX).await?;
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body);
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

/// Refuses to start an operation once the batch has used up its space or time.
fn check_budget(result_bytes: usize, started: Instant) -> Result<(), HttpError> {
    if result_bytes >= BULK_BYTES_MAX {
        let message = "the earlier results have filled the response: send this operation in another batch";
        return Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "results_too_large", message));
    }
    if started.elapsed() > BATCH_TIME_MAX {
        let message = "the batch ran out of time before this operation started";
        return Err(Problem::new(Code::Timeout, message).into());
    }
    Ok(())
}
