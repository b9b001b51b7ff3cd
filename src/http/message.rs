//! Requests and responses, independent of the HTTP version.

use std::time::Duration;

use std::sync::Arc;

use async_std::future::timeout;
use bytes::Bytes;
use futures_lite::stream::{Boxed, StreamExt};
use hyper::StatusCode;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use serde::Serialize;
use starling_client::{Code, Problem};
use starling_transport::meter::Meter;

use super::error::HttpError;
use super::limits::BODY_TIMEOUT;
use crate::text::to_line;

pub(super) const TEXT: &str = "text/plain; charset=utf-8";

pub(super) const JSON: &str = "application/json";

/// How much of a rejected request's body is read and discarded.
const SKIPPED_BYTES_MAX: usize = 16 << 20;

/// A request whose body has not been read yet.
pub(super) struct Request {
    pub(super) head: Parts,
    /// The chunks of the body. An `Err` item says why the body is incomplete.
    pub(super) body: Boxed<Result<Bytes, String>>,
    /// How much of the body has been read.
    pub(super) body_bytes: usize,
    /// Set once the caller has authenticated.
    pub(super) meter: Option<Arc<Meter>>,
}

pub(super) type Response = hyper::Response<Body>;

pub(super) enum Body {
    Whole(Bytes),
    Stream(Boxed<Bytes>),
}

impl Body {
    /// `None` for a stream.
    pub(super) fn length(&self) -> Option<usize> {
        if let Body::Whole(content) = self { Some(content.len()) } else { None }
    }
}

impl Request {
    pub(super) fn new(head: Parts, body: Boxed<Result<Bytes, String>>) -> Request {
        Request { head, body, body_bytes: 0, meter: None }
    }

    /// Returns a header that must not appear more than once.
    pub(super) fn header(&self, name: &str) -> Result<Option<&str>, HttpError> {
        let mut values = self.head.headers.get_all(name).iter();
        match (values.next().map(HeaderValue::to_str), values.next()) {
            (None, _) => Ok(None),
            (Some(Ok(value)), None) => Ok(Some(value.trim())),
            _ => Err(HttpError::bad_request(format!("the {name} header must be ASCII and appear only once"))),
        }
    }

    /// The length of the body, if the client has announced it.
    pub(super) fn content_length(&self) -> Result<Option<usize>, HttpError> {
        Ok(self.header("content-length")?.and_then(|length| length.parse().ok()))
    }

    /// Reads the whole body.
    pub(super) async fn read_body(&mut self, bytes_max: usize) -> Result<Bytes, HttpError> {
        let is_encoded =
            self.header("content-encoding")?.is_some_and(|coding| !coding.eq_ignore_ascii_case("identity"));
        if is_encoded || self.header("content-range")?.is_some() {
            return Err(HttpError::bad_request(
                "Content-Encoding and Content-Range are not supported: the body is stored verbatim",
            ));
        }
        let too_large = || {
            Problem::new(Code::ValueTooLarge, format!("the body exceeds the limit of {bytes_max} bytes"))
                .into()
        };
        let announced = self.content_length()?;
        if announced > Some(bytes_max) {
            return Err(too_large());
        }
        let incomplete = |why: String| HttpError::bad_request(format!("the body is incomplete: {why}"));
        let read = async {
            let mut body = Vec::new();
            while let Some(chunk) = self.body.try_next().await.map_err(incomplete)? {
                if body.len() + chunk.len() > bytes_max {
                    return Err(too_large());
                }
                body.extend_from_slice(&chunk);
                self.body_bytes = body.len();
            }
            match announced.filter(|announced| *announced != body.len()) {
                Some(announced) => Err(incomplete(format!("received {} of {announced} bytes", body.len()))),
                None => Ok(body.into()),
            }
        };
        timeout(BODY_TIMEOUT, read).await.unwrap_or_else(|_| {
            let message = format!("the body did not arrive within {} s", BODY_TIMEOUT.as_secs());
            Err(HttpError::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", message))
        })
    }

    /// Discards the rest of the body, until it ends or stalls. If we closed the connection instead while the
    /// client was still sending, the client might report a connection reset instead of our response.
    pub(super) async fn skip_body(mut self, pause_max: Duration) {
        let skip = async {
            let mut skipped = 0;
            while skipped < SKIPPED_BYTES_MAX
                && let Ok(Some(Ok(chunk))) = timeout(pause_max, self.body.next()).await
            {
                skipped += chunk.len();
            }
        };
        let _ = timeout(BODY_TIMEOUT, skip).await;
    }
}

pub(super) fn response(
    status: StatusCode,
    content_type: &'static str,
    content: impl Into<Bytes>,
) -> Response {
    let mut response = Response::new(Body::Whole(content.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Builds a response whose body is one line of JSON.
pub(super) fn json(status: StatusCode, content: &impl Serialize) -> Response {
    response(status, JSON, to_line(content) + "\n")
}

/// Sets a header, unless `value` is `None`.
pub(super) fn set_header(response: &mut Response, name: &'static str, value: Option<impl ToString>) {
    if let Some(Ok(value)) = value.map(|value| HeaderValue::try_from(value.to_string())) {
        response.headers_mut().insert(name, value);
    }
}
