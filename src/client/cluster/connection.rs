//! A connection to one node. Requests are numbered and pipelined, and responses can arrive in any order
//! (Request Pipeline, in *Patterns of Distributed Systems*).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use starling_core::latency::Stall;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, AnswerFrame, ClientFrame, Code, NodeRequest, Problem, Request};
use starling_core::wire::frame::CLIENT_REQUEST_BYTES_MAX;

use super::latency::{Distance, RequestKind, ResponseTimes, Responses};
use super::replies::{AttemptReply, PendingRequests, Reply, ReplySender};
use super::response_sizes::ResponseSizes;
use crate::platform::{AnswerReceiver, Link, Platform, RequestSender};
use crate::retry::is_retryable;

/// An upper bound on the size of a request, excluding its key, value and context.
const REQUEST_OVERHEAD_BYTES: usize = 256;

/// A connection is *stale* if no datagram, not even an acknowledgement, has arrived for this long after a
/// request was sent. We replace a stale connection, because the node may have lost the connection state, for
/// example in a restart. QUIC on its own would only keep probing at ever longer intervals.
const STALE_AFTER: Duration = Duration::from_secs(1);

/// How often to fetch the round-trip time from QUIC, which takes a lock.
const DISTANCE_INTERVAL: Duration = Duration::from_millis(10);

/// How long to stop sending direct reads to a node that declined a whole request. The reasons for that last a
/// while, and each declined read wastes a round trip.
const DIRECT_READ_PAUSE: Duration = Duration::from_millis(200);

pub(crate) struct Connection {
    sender: Box<dyn RequestSender>,
    state: Mutex<State>,
}

struct State {
    /// The next request number.
    next: u64,
    /// Requests awaiting a response, by number.
    pending: BTreeMap<u64, PendingRequest>,
    /// The total [weight](PendingRequest::weight) of the pending requests.
    weight: usize,
    /// Why the connection closed; `None` while it is open.
    ended: Option<Problem>,
    stall: Stall,
    /// The time at which we began to wait for any datagram from the node, and the link's count of received
    /// datagrams at that time. Set when a request is sent, and cleared when a response arrives. See
    /// [`Connection::is_stale`].
    unacknowledged_since: Option<(Moment, u64)>,
    /// When the last request was sent, or the connection was opened.
    used_at: Moment,
    /// Whether to close the connection as soon as no request is pending.
    is_draining: bool,
    /// When the node last declined a direct read.
    declined_at: Option<Moment>,
    response_times: ResponseTimes,
    distance: Distance,
    /// When the distance was last fetched from QUIC.
    distance_at: Moment,
}

impl State {
    fn take_pending(&mut self, id: u64) -> Option<PendingRequest> {
        self.pending.remove(&id).inspect(|request| self.weight -= request.weight)
    }
}

/// How busy and how fast a connection is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConnectionLoad {
    /// The number of requests awaiting a response. Each key of a direct read counts as one.
    pub(crate) pending: usize,
    /// The shortest network round trip.
    pub(crate) distance: Option<Duration>,
    pub(crate) responses: Responses,
    /// See [`Stall`].
    pub(crate) is_stalled: bool,
    /// Whether the node has not declined a direct read recently.
    pub(crate) takes_direct_reads: bool,
}

struct PendingRequest {
    replies: Arc<ReplySender>,
    attempt: u32,
    kind: RequestKind,
    /// The number of keys of a direct read; otherwise 1.
    weight: usize,
    sent: Moment,
}

impl PendingRequest {
    fn reply(self, reply: Reply) {
        self.replies.send(AttemptReply { attempt: self.attempt, reply });
    }
}

/// One attempt of an operation, ready to send.
#[derive(Clone)]
pub(crate) struct Attempt {
    /// The attempt's number within its operation, starting at 1.
    pub(crate) number: u32,
    pub(crate) request: Request,
    pub(crate) deadline: Moment,
    pub(crate) replies: Arc<ReplySender>,
}

impl Attempt {
    /// Reports that the attempt was not sent.
    pub(crate) fn fail(self, problem: Problem) {
        self.replies.send(AttemptReply { attempt: self.number, reply: Reply::NotSent(problem) });
    }
}

impl PendingRequests for Connection {
    fn forget(&self, id: u64) {
        let mut state = self.state();
        state.take_pending(id);
        self.close_if_drained(&state);
    }
}

impl Connection {
    /// Takes ownership of a link and spawns a task that reads from it. `on_end` runs once, after the
    /// connection closes.
    pub(crate) fn start(
        platform: &Arc<dyn Platform>,
        sizes: &Arc<ResponseSizes>,
        link: Link,
        is_probably_near: bool,
        on_end: impl FnOnce() + Send + 'static,
    ) -> Arc<Connection> {
        let now = platform.now();
        let state = State {
            next: 1,
            pending: BTreeMap::new(),
            weight: 0,
            ended: None,
            stall: Stall::default(),
            unacknowledged_since: None,
            used_at: now,
            is_draining: false,
            declined_at: None,
            response_times: ResponseTimes::default(),
            distance: Distance::new(link.sender.shortest_round_trip(), is_probably_near),
            distance_at: now,
        };
        let connection = Arc::new(Connection { sender: link.sender, state: Mutex::new(state) });
        let (reader, clock, sizes) = (Arc::clone(&connection), Arc::clone(platform), Arc::clone(sizes));
        platform.spawn(Box::pin(async move {
            let problem = reader.read(link.receiver, &*clock, &sizes).await;
            let pending = reader.end(&problem);
            // Call `on_end` before failing the pending requests, so that an operation that retries
            // immediately cannot pick this connection again.
            on_end();
            for request in pending.into_values() {
                request.reply(Reply::Lost(problem.clone()));
            }
        }));
        connection
    }

    /// Sends a request. The reply goes to `attempt.replies`, immediately if the request cannot be sent. Hands
    /// the attempt back if this connection has been [replaced](Connection::drain).
    #[must_use]
    pub(crate) fn send(self: &Arc<Connection>, attempt: Attempt, now: Moment) -> Option<Attempt> {
        let deadline_ms = remaining_ms(now, attempt.deadline);
        if let Some(problem) = reason_not_to_send(&attempt.request, deadline_ms) {
            attempt.fail(problem);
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
            state.unacknowledged_since.get_or_insert_with(|| (now, self.sender.datagrams_received()));
            state.used_at = now;
            let kind = RequestKind::of(&attempt.request);
            state.response_times.on_sent(kind, id, now);
            let weight = if let Request::Node(NodeRequest::DirectRead(read)) = &attempt.request {
                read.keys.len()
            } else {
                1
            };
            state.weight += weight;
            let request = PendingRequest {
                replies: Arc::clone(&attempt.replies),
                attempt: attempt.number,
                kind,
                weight,
                sent: now,
            };
            state.pending.insert(id, request);
            id
        };
        if !attempt.replies.register_request(Arc::clone(self) as _, id, attempt.number) {
            self.forget(id);
            return None;
        }
        // Give the node a shorter deadline, so that its timeout response still reaches us in time.
        let frame = ClientFrame {
            id,
            deadline_ms: deadline_ms - (deadline_ms / 8).min(250),
            request: attempt.request,
        };
        if let Err(problem) = self.sender.send(frame) {
            // The code that removes a request from `pending` must reply to it. If the reader task has already
            // exited, it has done both.
            let request = self.state().take_pending(id);
            if let Some(request) = request {
                request.reply(Reply::NotSent(problem));
            }
        }
        None
    }

    /// Stops accepting requests, and closes the connection once the pending ones have completed or been
    /// abandoned.
    pub(crate) fn drain(&self) {
        let mut state = self.state();
        state.is_draining = true;
        self.close_if_drained(&state);
    }

    fn close_if_drained(&self, state: &State) {
        if state.is_draining && state.pending.is_empty() {
            self.close();
        }
    }

    /// The figures that routing uses to choose a node for a request of this kind.
    pub(crate) fn load(&self, kind: RequestKind, now: Moment) -> ConnectionLoad {
        let mut state = self.state();
        if now.since(state.distance_at) >= DISTANCE_INTERVAL {
            (state.distance.measured, state.distance_at) = (self.sender.shortest_round_trip(), now);
        }
        let takes_direct_reads = state.declined_at.is_none_or(|at| now >= at + DIRECT_READ_PAUSE);
        ConnectionLoad {
            pending: state.weight,
            distance: Some(state.distance.get()),
            responses: state.response_times.responses(kind, now),
            is_stalled: state.stall.is_active(now),
            takes_direct_reads,
        }
    }

    /// When the node counts as [stalled](Stall) if it does not respond to the request that was sent at `sent`, or
    /// to another of its kind. If that time has come, marks the node as stalled.
    pub(crate) fn check_progress(
        &self,
        kind: RequestKind,
        sent: Moment,
        patience: Duration,
        now: Moment,
    ) -> Moment {
        let mut state = self.state();
        let limit = state.response_times.stall_limit(kind, state.distance.measured);
        let stalled_at = state.response_times.silent_since(kind, sent) + limit.min(patience);
        if now >= stalled_at {
            state.stall.begin(now);
        }
        stalled_at
    }

    /// The shortest network round trip.
    pub(crate) fn distance(&self) -> Duration {
        self.state().distance.get()
    }

    /// Whether the node appears not to be receiving our datagrams; see [`STALE_AFTER`]. Call this before
    /// sending a request.
    pub(crate) fn is_stale(&self, now: Moment) -> bool {
        let mut state = self.state();
        // On a long path, leave time for QUIC to retransmit.
        let limit = STALE_AFTER.max(state.distance.get() * 4);
        let Some((_, before)) = state.unacknowledged_since.filter(|(since, _)| now.since(*since) >= limit)
        else {
            return false;
        };
        let received = self.sender.datagrams_received();
        if received != before {
            // No response yet, but some datagram has arrived since the request was sent. Restart the timeout.
            state.unacknowledged_since = Some((now, received));
        }
        received == before
    }

    /// Whether no request is pending and none was sent since `moment`.
    pub(crate) fn is_unused_since(&self, moment: Moment) -> bool {
        let state = self.state();
        state.pending.is_empty() && state.used_at < moment
    }

    pub(crate) fn close(&self) {
        self.sender.close();
    }

    /// Reads responses until the link closes, and returns the reason.
    async fn read(
        &self,
        mut receiver: Box<dyn AnswerReceiver>,
        platform: &dyn Platform,
        sizes: &ResponseSizes,
    ) -> Problem {
        let mut frames = Vec::new();
        loop {
            let result = receiver.receive(&mut frames).await;
            let now = platform.now();
            frames.iter().for_each(|frame| sizes.record(frame.answer.largest_value_bytes(), now));
            self.dispatch(&mut frames, now);
            if let Err(problem) = result {
                return problem;
            }
        }
    }

    /// Delivers responses to the operations waiting for them.
    fn dispatch(&self, frames: &mut Vec<AnswerFrame>, now: Moment) {
        let mut answered = Vec::with_capacity(frames.len());
        {
            let mut state = self.state();
            state.unacknowledged_since = None;
            state.distance.on_round_trip();
            for frame in frames.drain(..) {
                let request = state.take_pending(frame.id);
                // A node that is cut off refuses new requests at once, while its earlier ones still hang.
                let code = frame.answer.problem().map(|problem| problem.code);
                let is_progress = !code.is_some_and(is_retryable);
                state.stall.on_response(code, now);
                let completed =
                    request.as_ref().filter(|_| is_progress).map(|request| (request.kind, request.sent));
                state.response_times.on_response(frame.id, completed, frame.answer.is_refusal(), now);
                let Some(request) = request else { continue };
                if request.kind == RequestKind::DirectRead && !matches!(frame.answer, Answer::Direct(Some(_)))
                {
                    state.declined_at = Some(now);
                }
                answered.push((request, frame.answer));
            }
            self.close_if_drained(&state);
        }
        for (request, answer) in answered {
            request.reply(Reply::Answer(answer));
        }
    }

    /// Marks the connection as closed, so that nothing more is sent, and returns the requests still pending.
    fn end(&self, problem: &Problem) -> BTreeMap<u64, PendingRequest> {
        let mut state = self.state();
        (state.ended, state.weight) = (Some(problem.clone()), 0);
        std::mem::take(&mut state.pending)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing in this file panics with the lock held.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

/// Rejects a request locally if its deadline has passed, or if the request is so large that the node would
/// close the connection.
fn reason_not_to_send(request: &Request, deadline_ms: u32) -> Option<Problem> {
    if deadline_ms == 0 {
        return Some(Problem::new(Code::Timeout, "the deadline passed before the request could be sent"));
    }
    let (key, value, context) = request.field_lengths();
    let bytes = REQUEST_OVERHEAD_BYTES + key + value + context;
    (bytes > CLIENT_REQUEST_BYTES_MAX).then(|| too_long(key >= value, bytes))
}

pub(crate) fn too_long(is_key: bool, bytes: usize) -> Problem {
    let (code, what) = if is_key { (Code::BadKey, "key") } else { (Code::ValueTooLarge, "value") };
    Problem::new(
        code,
        format!(
            "the {what} is too long: a request may be at most {CLIENT_REQUEST_BYTES_MAX} bytes, but this \
             one is {bytes}"
        ),
    )
}

/// Milliseconds from `now` until `deadline`, or 0 if it has passed. Rounds up, so that the last fraction of a
/// millisecond is not lost.
pub(crate) fn remaining_ms(now: Moment, deadline: Moment) -> u32 {
    u32::try_from(deadline.since(now).as_micros().div_ceil(1_000)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_rounded_up_and_never_negative() {
        assert_eq!(remaining_ms(Moment(0), Moment(1_001)), 2);
        assert_eq!(remaining_ms(Moment(0), Moment(5_000)), 5);
        assert_eq!(remaining_ms(Moment(1_000_000), Moment(0)), 0);
    }
}
