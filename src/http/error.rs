//! Maps errors to HTTP status codes and JSON bodies.

use hyper::StatusCode;
use serde::Serialize;
use starling_client::{Code, Problem, ReadError, Reason, WriteError};

use super::limits::BUDGET_BYTES;
use super::message::{Response, json, set_header};
use crate::json::ErrorJson;

/// A failed request. Nothing was changed, unless the status is 504.
#[derive(Debug, Serialize)]
pub(super) struct HttpError {
    #[serde(skip)]
    pub(super) status: StatusCode,
    error: ErrorJson,
    /// Set if the request failed only because the [budget](super::budget) had no room for this many bytes.
    #[serde(skip)]
    pub(super) room_needed: Option<usize>,
}

impl HttpError {
    pub(super) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> HttpError {
        HttpError { status, error: ErrorJson { code, message: message.into() }, room_needed: None }
    }

    pub(super) fn bad_request(message: impl Into<String>) -> HttpError {
        Problem::new(Code::BadRequest, message).into()
    }

    pub(super) fn idempotency_key_reused(message: impl Into<String>) -> HttpError {
        HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_reused", message)
    }

    /// The node or gateway has reached its limit of `max` for `what`.
    pub(super) fn too_many(what: &str, max: usize) -> HttpError {
        Problem::new(
            Code::Overloaded,
            format!("this server has reached its limit of {max} {what}; retry later or use another one"),
        )
        .into()
    }

    pub(super) fn no_room(bytes: usize) -> HttpError {
        let error = HttpError::too_many("MiB of unsent responses", BUDGET_BYTES >> 20);
        HttpError { room_needed: Some(bytes), ..error }
    }

    pub(super) fn into_response(self) -> Response {
        let mut response = json(self.status, &self);
        set_header(
            &mut response,
            "www-authenticate",
            (self.status == StatusCode::UNAUTHORIZED).then_some("Bearer"),
        );
        set_header(
            &mut response,
            "retry-after",
            (self.status == StatusCode::SERVICE_UNAVAILABLE).then_some(1),
        );
        response
    }
}

impl From<Problem> for HttpError {
    fn from(problem: Problem) -> HttpError {
        if problem.is(&Reason::ReusedIdempotencyKey) {
            return HttpError::idempotency_key_reused(problem.message);
        }
        if problem.is(&Reason::KeyIsACounter) {
            return HttpError::new(StatusCode::CONFLICT, "conflict", problem.message);
        }
        let status = match problem.code {
            Code::BadKey | Code::BadRequest | Code::ContextOfAnotherKey | Code::ContextDamaged => {
                StatusCode::BAD_REQUEST
            }
            Code::Forbidden => StatusCode::FORBIDDEN,
            Code::TooManySiblings | Code::ContextTooLong => StatusCode::CONFLICT,
            Code::ValueTooLarge | Code::RecordTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Code::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
            Code::Unavailable
            | Code::Timeout
            | Code::Overloaded
            | Code::NotReady
            | Code::RingChanged
            | Code::OperationExpired
            | Code::RecordLost
            | Code::Connection => StatusCode::SERVICE_UNAVAILABLE,
        };
        HttpError::new(status, problem.code.name(), problem.message)
    }
}

impl From<ReadError> for HttpError {
    fn from(error: ReadError) -> HttpError {
        error.problem().clone().into()
    }
}

impl From<WriteError> for HttpError {
    fn from(error: WriteError) -> HttpError {
        match error {
            WriteError::NotApplied { problem } => problem.into(),
            WriteError::Unknown(unknown) => {
                HttpError::new(StatusCode::GATEWAY_TIMEOUT, "unknown_outcome", unknown.to_string())
            }
        }
    }
}
