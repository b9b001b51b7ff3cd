//! One connection to one node. Requests are numbered and pipelined; answers arrive in any order (Request Pipeline).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::clock;
use super::replies::{AttemptReply, Reply, ReplySender};
use crate::protocol::codec;
use crate::protocol::wire::client::{Answer, AnswerFrame, ClientFrame, Code, Problem, Request};
use crate::protocol::wire::client_frame::unsupported;
use crate::protocol::wire::envelope::ProtocolVersion;
use crate::protocol::wire::frame::CLIENT_REQUEST_BYTES_MAX;
use crate::transport::link::{CloseCode, Link, LinkError, LinkReceiver, LinkSender, PushError};

/// An upper bound for the bytes of a request besides its key, value and context.
const REQUEST_OVERHEAD_BYTES: usize = 256;

/// A connection is silent when a request has waited this long and no answer to any request arrived since.
const SILENT_AFTER: Duration = Duration::from_millis(300);

/// A connection is no longer called silent after this time, so that it is tried again: perhaps all requests that it
/// had to answer were given up by their callers.
const SILENCE_FORGIVEN_AFTER: Duration = Duration::from_secs(3);

/// A connection is stale when a request was sent this long ago and no datagram has arrived since, not even an
/// acknowledgement. It is replaced by a new one: the node may have lost the state of the connection, for example in a
/// restart, and QUIC would repeat its probes at ever longer intervals.
const STALE_AFTER: Duration = Duration::from_secs(1);

/// A batch attracts further requests up to this size in bytes; beyond it, spreading the load gains more.
const BATCH_BYTES_MAX: usize = 32 << 10;

/// A connection is prompt while none of its requests has waited this long.
const PROMPT_WITHIN: Duration = Duration::from_millis(20);

/// A node that has declined a direct read gets none for this long. Most reasons last, and each try costs a round trip.
const DIRECT_READ_PAUSE: Duration = Duration::from_millis(200);

/// One connection to one node.
pub(super) struct Connection {
    sender: LinkSender,
    state: Mutex<State>,
}

struct State {
    /// The number of the next request.
    next: u64,
    /// Requests without an answer so far, by number.
    pending: BTreeMap<u64, PendingRequest>,
    /// Why the connection ended, once it has.
    ended: Option<Problem>,
    /// When the first request was sent after which no answer arrived.
    unanswered_since: Option<Instant>,
    /// When a request was sent after which no datagram is known to have arrived, and the count of datagrams received
    /// by then.
    unacknowledged_since: Option<(Instant, u64)>,
    /// When the last request was sent, or the connection was opened.
    used_at: Instant,
    /// Whether the connection is closed as soon as no request is pending.
    is_draining: bool,
    /// When the node last declined a direct read.
    declined_at: Option<Instant>,
}

/// How busy a connection is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ConnectionLoad {
    /// The number of requests without an answer.
    pub(super) pending: usize,
    /// Whether some requests are about to be sent, so that another one would share their datagrams.
    pub(super) has_open_batch: bool,
    /// Whether it has pending requests, all younger than [`PROMPT_WITHIN`].
    pub(super) is_prompt: bool,
    /// Whether requests have waited for more than [`SILENT_AFTER`] without any answer.
    pub(super) is_silent: bool,
    /// Whether the link can carry direct reads, and the node has not just declined one.
    pub(super) takes_direct_reads: bool,
}

struct PendingRequest {
    replies: Arc<ReplySender>,
    attempt: u32,
    sent_at: Instant,
    is_direct_read: bool,
}

impl PendingRequest {
    fn reply(self, reply: Reply) {
        self.replies.send(AttemptReply { attempt: self.attempt, reply });
    }
}

/// One attempt of an operation, to be sent.
#[derive(Clone)]
pub(super) struct Attempt {
    /// Its number within its operation, from 1.
    pub(super) number: u32,
    pub(super) request: Request,
    pub(super) deadline: Instant,
    /// Where the reply goes.
    pub(super) replies: Arc<ReplySender>,
}

impl Attempt {
    /// Reports that the attempt was not sent.
    pub(super) fn fail(self, problem: Problem) {
        self.replies.send(AttemptReply { attempt: self.number, reply: Reply::NotSent(problem) });
    }
}

impl Connection {
    /// Takes over a link and starts a task that reads from it, on async-std's threads. `on_end` runs once, after the
    /// connection has ended.
    pub(super) fn start(link: Link, on_end: impl FnOnce() + Send + 'static) -> Arc<Connection> {
        let state = State {
            next: 1,
            pending: BTreeMap::new(),
            ended: None,
            unanswered_since: None,
            unacknowledged_since: None,
            used_at: clock::now(),
            is_draining: false,
            declined_at: None,
        };
        let connection = Arc::new(Connection { sender: link.sender, state: Mutex::new(state) });
        let reader = Arc::clone(&connection);
        async_std::task::spawn(async move {
            let problem = reader.read(link.receiver).await;
            let pending = reader.end(&problem);
            // Before the replies: an operation that retries at once must not get this connection again.
            on_end();
            for request in pending.into_values() {
                request.reply(Reply::Lost(problem.clone()));
            }
        });
        connection
    }

    /// Sends a request. The reply goes to `attempt.replies`, at once if the request cannot be sent. Returns the attempt if
    /// another connection has [replaced](Connection::drain) this one.
    #[must_use]
    pub(super) fn send(self: &Arc<Connection>, attempt: Attempt, now: Instant) -> Option<Attempt> {
        let deadline_ms = clock::remaining_ms(now, attempt.deadline);
        if let Some(problem) = reason_not_to_send(&attempt.request, deadline_ms) {
            attempt.fail(problem);
            return None;
        }
        if self.sender.version() < ClientFrame::since(&attempt.request) {
            // What the node itself would answer, if it could read the request.
            let reply = Reply::Answer(Answer::Refused(unsupported()));
            attempt.replies.send(AttemptReply { attempt: attempt.number, reply });
            return None;
        }
        let id = {
            let mut state = self.state();
            if state.is_draining {
                return Some(attempt);
            }
            if let Some(problem) = &state.ended {
                let problem = problem.clone();
                drop(state);
                attempt.fail(problem);
                return None;
            }
            let id = state.next;
            state.next += 1;
            state.unanswered_since.get_or_insert(now);
            state.unacknowledged_since.get_or_insert_with(|| (now, self.sender.datagrams_received()));
            state.used_at = now;
            let request = PendingRequest {
                replies: Arc::clone(&attempt.replies),
                attempt: attempt.number,
                sent_at: now,
                is_direct_read: matches!(attempt.request, Request::DirectRead(_)),
            };
            state.pending.insert(id, request);
            id
        };
        if !attempt.replies.register_request(Arc::clone(self), id, attempt.number) {
            self.forget(id);
            return None;
        }
        // The node gets an earlier deadline, so that its answer about a timeout still arrives in time.
        let frame = ClientFrame {
            id,
            deadline_ms: deadline_ms - (deadline_ms / 8).min(250),
            request: attempt.request,
        };
        if let Err(error) = self.sender.push(|out| frame.encode(self.sender.version(), out)) {
            // Whoever removes the pending request replies to it: this function, or the reader if it ended first.
            let request = self.state().pending.remove(&id);
            if let Some(request) = request {
                request.reply(Reply::NotSent(push_problem(error)));
            }
        }
        None
    }

    /// Forgets a request: its answer will be ignored.
    pub(super) fn forget(&self, id: u64) {
        let mut state = self.state();
        state.pending.remove(&id);
        self.close_if_drained(&state);
    }

    /// Takes no more requests, and closes the connection once its requests are answered or forgotten.
    pub(super) fn drain(&self) {
        let mut state = self.state();
        state.is_draining = true;
        self.close_if_drained(&state);
    }

    fn close_if_drained(&self, state: &State) {
        if state.is_draining && state.pending.is_empty() {
            self.close();
        }
    }

    /// What the choice of a node depends on.
    pub(super) fn load(&self, now: Instant) -> ConnectionLoad {
        let has_open_batch = (1..BATCH_BYTES_MAX).contains(&self.sender.queued_bytes());
        let mut state = self.state();
        state.unanswered_since.take_if(|since| now - *since > SILENCE_FORGIVEN_AFTER);
        let is_silent = state.unanswered_since.is_some_and(|since| now - since > SILENT_AFTER);
        let is_prompt =
            state.pending.values().next().is_some_and(|oldest| now - oldest.sent_at < PROMPT_WITHIN);
        let takes_direct_reads = self.sender.version() > ProtocolVersion::V1
            && state.declined_at.is_none_or(|at| now >= at + DIRECT_READ_PAUSE);
        ConnectionLoad {
            pending: state.pending.len(),
            has_open_batch,
            is_prompt,
            is_silent,
            takes_direct_reads,
        }
    }

    /// Whether the node seems not to receive what is sent: see [`STALE_AFTER`]. Call it before a request is sent.
    pub(super) fn is_stale(&self, now: Instant) -> bool {
        let mut state = self.state();
        let Some((_, before)) = state.unacknowledged_since.filter(|(since, _)| now - *since >= STALE_AFTER)
        else {
            return false;
        };
        let received = self.sender.datagrams_received();
        if received != before {
            // The node was there after the request, though it has not answered: measure anew from now.
            state.unacknowledged_since = Some((now, received));
        }
        received == before
    }

    /// Whether no request is pending and none was sent since `moment`.
    pub(super) fn is_unused_since(&self, moment: Instant) -> bool {
        let state = self.state();
        state.pending.is_empty() && state.used_at < moment
    }

    /// Closes the connection.
    pub(super) fn close(&self) {
        self.sender.close(CloseCode::DONE, "the client is done");
    }

    /// Reads answers until the link ends, and returns why it ended.
    async fn read(&self, mut receiver: LinkReceiver) -> Problem {
        let mut payloads = Vec::new();
        loop {
            if let Err(error) = receiver.next_batch(&mut payloads).await {
                return link_problem(&self.sender, &error);
            }
            if let Err(error) = self.dispatch(&mut payloads) {
                // Later answers cannot be trusted either, so the link is closed. The node may be dialled again.
                self.sender.close(CloseCode::VIOLATION, "an answer does not decode");
                let from = self.sender.remote_address();
                return Problem::new(Code::Connection, format!("{from} answered with garbage: {error}"));
            }
        }
    }

    /// Hands answers to the operations that wait for them.
    fn dispatch(&self, payloads: &mut Vec<Bytes>) -> Result<(), codec::DecodeError> {
        let mut answered = Vec::with_capacity(payloads.len());
        let mut decode_error = None;
        {
            let mut state = self.state();
            (state.unanswered_since, state.unacknowledged_since) = (None, None);
            for payload in payloads.drain(..) {
                match AnswerFrame::decode(self.sender.version(), &payload) {
                    Ok(Some(frame)) => {
                        let Some(request) = state.pending.remove(&frame.id) else { continue };
                        if request.is_direct_read && !matches!(frame.answer, Answer::Direct(Some(_))) {
                            state.declined_at = Some(clock::now());
                        }
                        answered.push((request, frame.answer));
                    }
                    Ok(None) => {}
                    Err(error) => {
                        decode_error = Some(error);
                        break;
                    }
                }
            }
            if !state.pending.is_empty() {
                state.unanswered_since = Some(clock::now());
            }
            self.close_if_drained(&state);
        }
        for (request, answer) in answered {
            request.reply(Reply::Answer(answer));
        }
        decode_error.map_or(Ok(()), Err)
    }

    /// Marks the connection as ended, so that nothing more is sent, and returns the requests that remain without an
    /// answer.
    fn end(&self, problem: &Problem) -> BTreeMap<u64, PendingRequest> {
        let mut state = self.state();
        state.ended = Some(problem.clone());
        std::mem::take(&mut state.pending)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing in this file panics with the lock held.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("sender", &self.sender).finish_non_exhaustive()
    }
}

/// Why a request is not sent at all: its deadline has passed, or it is so long that the node would close the
/// connection.
fn reason_not_to_send(request: &Request, deadline_ms: u32) -> Option<Problem> {
    if deadline_ms == 0 {
        return Some(Problem::new(Code::Timeout, "the deadline passed before the request could be sent"));
    }
    let (key, value, context) = match request {
        Request::Write(write) => (
            write.key.len(),
            write.value.as_ref().map_or(0, Bytes::len),
            write.context.as_ref().map_or(0, |context| context.as_bytes().len()),
        ),
        Request::Read(read) => (read.key.len(), 0, 0),
        Request::DirectRead(read) => (read.key.len(), 0, 0),
        Request::Explain { key } => (key.len(), 0, 0),
        Request::ReadLocal(ask) => (ask.key.len(), 0, 0),
        Request::PollChanges(ask) => (ask.prefix.len(), 0, 0),
        Request::ListKeys(ask) => (ask.range.from.len() + ask.range.to.as_ref().map_or(0, Bytes::len), 0, 0),
        // Its link refuses one that is too long.
        Request::Insert(_)
        | Request::Topology
        | Request::Status
        | Request::Admin(_)
        | Request::Programs
        | Request::Settings
        | Request::Ring(_) => (0, 0, 0),
    };
    let bytes = REQUEST_OVERHEAD_BYTES + key + value + context;
    (bytes > CLIENT_REQUEST_BYTES_MAX).then(|| too_long(key >= value, bytes))
}

fn too_long(is_key: bool, bytes: usize) -> Problem {
    let (code, what) = if is_key { (Code::BadKey, "key") } else { (Code::ValueTooLarge, "value") };
    Problem::new(
        code,
        format!(
            "the {what} is too long: a request has at most {CLIENT_REQUEST_BYTES_MAX} bytes, this one {bytes}"
        ),
    )
}

fn push_problem(error: PushError) -> Problem {
    match error {
        PushError::Closed => Problem::new(Code::Connection, "the connection was just closed"),
        PushError::Full => Problem::new(
            Code::Overloaded,
            "too many requests wait to be sent; wait for answers before you send more",
        ),
        PushError::TooLong { bytes, .. } => too_long(false, bytes),
    }
}

fn link_problem(sender: &LinkSender, error: &LinkError) -> Problem {
    let forbidden = matches!(error, LinkError::ClosedThere { code: CloseCode::FORBIDDEN, .. });
    let code = if forbidden { Code::Forbidden } else { Code::Connection };
    Problem::new(code, format!("the connection to {} is over: {error}", sender.remote_address()))
}
