//! The requests that are routed to a replica of their key.

use bytes::Bytes;
use starling_core::wire::client::{Answer, Code, Outcome, Problem, Read, Request, Write};

use super::answer::{unavailable, uncommitted};

/// A request that one of its key's replicas must coordinate. Other nodes [forward](super::routing::forward) it.
#[derive(Clone, Debug)]
pub(super) enum KeyRequest {
    Write(Write),
    Read(Read),
    Explain { key: Bytes },
}

impl KeyRequest {
    pub(super) fn key(&self) -> &Bytes {
        match self {
            KeyRequest::Write(Write { key, .. })
            | KeyRequest::Read(Read { key, .. })
            | KeyRequest::Explain { key } => key,
        }
    }

    /// The write, if the request is an increment.
    pub(super) fn increment(&self) -> Option<&Write> {
        match self {
            KeyRequest::Write(write) => write.mutation.is_increment().then_some(write),
            KeyRequest::Read(_) | KeyRequest::Explain { .. } => None,
        }
    }

    /// The response to a request that failed. `outcome` applies only to writes.
    pub(super) fn failure(&self, outcome: Outcome, problem: Problem) -> Answer {
        match self {
            KeyRequest::Write(_) => Answer::Written(uncommitted(outcome, problem)),
            KeyRequest::Read(_) => Answer::Read(unavailable(problem)),
            KeyRequest::Explain { .. } => Answer::Refused(problem),
        }
    }

    /// The response to a request that had no effect.
    pub(super) fn refusal(&self, problem: Problem) -> Answer {
        self.failure(Outcome::NotApplied, problem)
    }
}

impl From<KeyRequest> for Request {
    fn from(request: KeyRequest) -> Request {
        match request {
            KeyRequest::Write(write) => Request::Write(write),
            KeyRequest::Read(read) => Request::Read(read),
            KeyRequest::Explain { key } => Request::Explain { key },
        }
    }
}

/// Checks the length of a key.
pub(super) fn check_key(key: &Bytes, bytes_max: usize) -> Result<(), Problem> {
    match key.len() {
        0 => Err(Problem::new(Code::BadKey, "the key is empty; keys must be at least one byte long")),
        len if len > bytes_max => Err(Problem::new(
            Code::BadKey,
            format!("the key has {len} bytes; at most {bytes_max} are allowed"),
        )),
        _ => Ok(()),
    }
}
