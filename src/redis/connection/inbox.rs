//! The requests that a connection has read but not started.
//!
//! Clients resend a whole pipeline if sending it times out or the connection closes, including the commands that
//! have run. They do not retry an error reply. So an authenticated connection never stops reading, and is never
//! closed for lack of memory. Requests that do not fit are dropped and only counted, and each gets an error in
//! its turn.
//!
//! ```text
//! socket ─▶ overflow (a count) ─▶ backlog (packed) ─▶ next ─▶ pipeline
//! ```

use bytes::Bytes;

use super::backlog::{Backlog, Waiting};
use super::buffered::Buffered;
use super::socket::BufferedSocket;
use crate::Gateway;
use crate::dispatch::Dropped;
use crate::error::Error;
use crate::limits::{PIPELINE_COMMANDS_MAX, REQUEST_BYTES_MAX, UNAUTHENTICATED_REQUEST_BYTES_MAX};
use crate::resp::{ProtocolError, Request};

const OUT_OF_MEMORY: Error = Error::fixed(
    "OOM the gateway's request buffers are full, so this command did not run; send shorter pipelines",
);

pub(super) struct Inbox {
    /// The oldest request, which cannot join the pipeline yet.
    next: Option<Waiting>,
    backlog: Backlog,
    /// Present from the first request that does not fit until the client has stopped sending and all requests
    /// are answered, so that the rest of a pipeline does not run without its middle.
    overflow: Option<Overflow>,
    /// The protocol error that ended the input.
    last_error: Option<Error>,
    started: Started,
    input: Buffered,
    read_ahead: Buffered,
}

/// The size of the requests that have left the inbox, but are still in memory.
#[derive(Clone, Copy, Default)]
pub(super) struct Started {
    /// The oldest unfinished request, and what the connection keeps from earlier ones.
    pub(super) current: usize,
    pub(super) pipelined: usize,
}

#[derive(Default)]
struct Overflow {
    unanswered: usize,
    dropped: Dropped,
}

/// Consecutive requests that get the same error.
pub(super) struct Refusal {
    pub(super) error: Error,
    pub(super) count: usize,
    pub(super) dropped: Dropped,
}

impl Inbox {
    pub(super) fn new(gateway: &Gateway) -> Inbox {
        Inbox {
            next: None,
            backlog: Backlog::default(),
            overflow: None,
            last_error: None,
            started: Started::default(),
            input: Buffered::new(&gateway.input_bytes),
            read_ahead: Buffered::new(&gateway.read_ahead_bytes),
        }
    }

    /// Whether no request waits for its turn, or for its error.
    pub(super) fn is_empty(&self) -> bool {
        !self.has_waiting()
            && self.last_error.is_none()
            && self.overflow.as_ref().is_none_or(|overflow| overflow.unanswered == 0)
    }

    fn has_waiting(&self) -> bool {
        self.next.is_some() || !self.backlog.is_empty()
    }

    pub(super) fn has_next_request(&self) -> bool {
        matches!(self.next, Some(Waiting::Request(_)))
    }

    pub(super) fn is_full(&self) -> bool {
        self.input.is_over_input_limit() || self.read_ahead.is_over_read_ahead_limit()
    }

    /// Returns the oldest request, unless a [refusal](Inbox::take_refusal) comes first.
    pub(super) fn take_request(
        &mut self,
        socket: &mut BufferedSocket,
        is_anonymous: bool,
    ) -> Option<Request> {
        match self.next.take().or_else(|| self.backlog.pop()).or_else(|| self.parse(socket, is_anonymous))? {
            Waiting::Request(request) => Some(request),
            too_large => {
                self.next = Some(too_large);
                None
            }
        }
    }

    /// Undoes [`take_request`](Inbox::take_request).
    pub(super) fn put_back(&mut self, request: Request) {
        self.next = Some(Waiting::Request(request));
    }

    /// Takes the request that was put back, to run it outside the pipeline.
    pub(super) fn start_next_request(&mut self) -> Option<Request> {
        let next = self.next.take_if(|next| matches!(next, Waiting::Request(_)));
        let Some(Waiting::Request(request)) = next else { return None };
        self.started.current += request.size();
        Some(request)
    }

    /// Returns the next errors, if it is their turn. The count is limited, because replies take memory too.
    pub(super) fn take_refusal(&mut self, socket: &BufferedSocket) -> Option<Refusal> {
        let mut dropped = Dropped::default();
        if let Some(Waiting::TooLarge(name)) = &self.next {
            dropped.add(name);
            self.next = None;
            let error = Error::generic(format!("the request is larger than {REQUEST_BYTES_MAX} bytes"));
            return Some(Refusal { error, count: 1, dropped });
        }
        if self.has_waiting() {
            return None;
        }
        if let Some(overflow) = &mut self.overflow {
            let count = overflow.unanswered.min(PIPELINE_COMMANDS_MAX);
            overflow.unanswered -= count;
            std::mem::swap(&mut dropped, &mut overflow.dropped);
            self.overflow.take_if(|overflow| overflow.unanswered == 0 && !socket.has_partial_request());
            if count > 0 {
                return Some(Refusal { error: OUT_OF_MEMORY, count, dropped });
            }
        }
        self.last_error.take().map(|error| Refusal { error, count: 1, dropped })
    }

    /// Takes in everything that the socket has read. Only for an authenticated client.
    pub(super) fn read_ahead(&mut self, socket: &mut BufferedSocket) {
        while let Some(waiting) = self.parse(socket, false) {
            if self.has_waiting() {
                self.backlog.push(&waiting);
            } else {
                self.next = Some(waiting);
            }
        }
        self.count(socket);
        // Waiting for memory could deadlock, because incomplete requests release theirs only after more input.
        if self.input.is_over_input_limit() && socket.is_inside_array() {
            self.drop_request(&socket.skip_request());
            self.read_ahead(socket);
        }
    }

    /// Returns the next request that there is room for.
    fn parse(&mut self, socket: &mut BufferedSocket, is_anonymous: bool) -> Option<Waiting> {
        let bytes_max = if is_anonymous { UNAUTHENTICATED_REQUEST_BYTES_MAX } else { REQUEST_BYTES_MAX };
        let reason = loop {
            let waiting = match socket.next_request(bytes_max) {
                Ok(request) => Waiting::Request(request?),
                Err(ProtocolError::TooLarge) if !is_anonymous => Waiting::TooLarge(socket.skip_request()),
                Err(ProtocolError::TooLarge) => {
                    break format!("the request is larger than {bytes_max} bytes");
                }
                Err(ProtocolError::Malformed(reason)) => break reason.to_owned(),
                Err(ProtocolError::Http) => {
                    tracing::warn!("closing a connection that sent HTTP to the Redis port");
                    socket.discard_input();
                    return None;
                }
            };
            if is_anonymous || (self.overflow.is_none() && !self.is_full()) {
                return Some(waiting);
            }
            let (Waiting::Request(Request { name, .. }) | Waiting::TooLarge(name)) = waiting;
            self.drop_request(&name);
        };
        socket.discard_input();
        self.last_error = Some(Error::generic(format!("Protocol error: {reason}")));
        None
    }

    fn drop_request(&mut self, name: &Bytes) {
        let overflow = self.overflow.get_or_insert_default();
        overflow.unanswered += 1;
        overflow.dropped.add(name);
    }

    pub(super) fn set_started(&mut self, started: Started, socket: &BufferedSocket) {
        self.started = started;
        self.count(socket);
    }

    /// Updates this connection's part of the gateway's totals.
    fn count(&mut self, socket: &BufferedSocket) {
        let next = if let Some(Waiting::Request(request)) = &self.next { request.size() } else { 0 };
        self.input.set(self.started.current + next + socket.input_bytes());
        self.read_ahead.set(self.started.pipelined + self.backlog.bytes());
    }
}
