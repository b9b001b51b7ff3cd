//! The channel that carries the replies to all attempts of one operation.
//!
//! ```text
//! operation ──attempt 1──▶ connection A ─┐
//!     │     ──attempt 2──▶ connection B ─┤
//!     ▼                                  ▼
//! ReplyReceiver ◀──── AttemptReply ── ReplySender
//! ```
//!
//! An operation can have several attempts in flight on different connections, as with a hedged read or a
//! write whose first coordinator does not respond. Replies are processed in arrival order, and a late reply
//! to an earlier attempt still counts.

use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use futures_lite::future::Boxed;
use smallvec::SmallVec;
use starling_core::wire::client::{Answer, Problem};

/// A connection's requests that await a response.
pub(crate) trait PendingRequests: fmt::Debug + Send + Sync {
    /// Abandons a request. Its response will be ignored.
    fn forget(&self, id: u64);
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "the largest variant is the usual one")]
pub(crate) enum Reply {
    /// The node responded.
    Answer(Answer),
    /// The connection broke after the request was sent. The node may or may not have executed it.
    Lost(Problem),
    /// The request never left this process.
    NotSent(Problem),
}

/// The reply to one attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AttemptReply {
    /// The attempt's number within its operation, starting at 1.
    pub(crate) attempt: u32,
    pub(crate) reply: Reply,
}

/// Sized for the common cases: most operations make one attempt, and most direct reads query two replicas.
pub(crate) type Replies = SmallVec<[AttemptReply; 2]>;

/// The sending end, which connections hold.
#[derive(Debug, Default)]
pub(crate) struct ReplySender(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Oldest first.
    arrived: Replies,
    /// Woken once `awaited` replies have arrived.
    waker: Option<Waker>,
    awaited: usize,
    /// Requests that were sent or are about to be. When the operation ends, each is removed from its
    /// connection's pending requests.
    sent: SmallVec<[SentRequest; 2]>,
    /// Attempts that must no longer be sent.
    withdrawn: Vec<u32>,
    /// The operation ended or its future was dropped.
    closed: bool,
}

#[derive(Debug)]
struct SentRequest {
    connection: Arc<dyn PendingRequests>,
    /// The number of the request on its connection.
    request: u64,
    attempt: u32,
}

impl ReplySender {
    fn state(&self) -> MutexGuard<'_, State> {
        // The state is consistent after every statement below, so poisoning can be ignored.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the operation is still waiting for replies. If not, there is no need to send its requests.
    pub(crate) fn is_open(&self) -> bool {
        !self.state().closed
    }

    /// Hands a reply to the operation. Does nothing if the operation has ended.
    pub(crate) fn send(&self, reply: AttemptReply) {
        let mut state = self.state();
        if state.closed {
            return;
        }
        state.arrived.push(reply);
        let waker = if state.arrived.len() >= state.awaited { state.waker.take() } else { None };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Records that an attempt is about to be sent over `connection` as request number `request`. Returns
    /// false if the operation has ended or the attempt was withdrawn, in which case the caller must not send
    /// it.
    pub(crate) fn register_request(
        &self,
        connection: Arc<dyn PendingRequests>,
        request: u64,
        attempt: u32,
    ) -> bool {
        let mut state = self.state();
        let is_wanted = !state.closed && !state.withdrawn.contains(&attempt);
        if is_wanted {
            state.sent.push(SentRequest { connection, request, attempt });
        }
        is_wanted
    }
}

/// The receiving end, which the operation holds. Dropping it makes the connections forget the operation's
/// requests. Other requests on the same connections are not affected.
#[derive(Debug)]
pub(crate) struct ReplyReceiver(Arc<ReplySender>);

impl ReplyReceiver {
    pub(crate) fn new() -> ReplyReceiver {
        ReplyReceiver(Arc::default())
    }

    pub(crate) fn sender(&self) -> &Arc<ReplySender> {
        &self.0
    }

    /// Waits for the next reply. Returns `None` if `timer` fires first.
    pub(crate) async fn next(&self, timer: Boxed<()>) -> Option<AttemptReply> {
        self.wait_for(1, timer, |arrived| arrived.remove(0)).await
    }

    /// Waits for `count` replies and returns all that have arrived. Returns `None` if `timer` fires first.
    pub(crate) async fn all(&self, count: usize, timer: Boxed<()>) -> Option<Replies> {
        self.wait_for(count, timer, std::mem::take).await
    }

    async fn wait_for<T>(
        &self,
        count: usize,
        mut timer: Boxed<()>,
        take: impl Fn(&mut Replies) -> T,
    ) -> Option<T> {
        poll_fn(|context| {
            let mut state = self.0.state();
            if state.arrived.len() >= count {
                return Poll::Ready(Some(take(&mut state.arrived)));
            }
            state.awaited = count;
            if !state.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                state.waker = Some(context.waker().clone());
            }
            drop(state);
            timer.as_mut().poll(context).map(|()| None)
        })
        .await
    }

    /// Whether this attempt's reply has arrived and not been consumed yet.
    pub(crate) fn has_arrived(&self, attempt: u32) -> bool {
        self.0.state().arrived.iter().any(|reply| reply.attempt == attempt)
    }

    /// The attempts sent so far. Others may still be waiting for a connection.
    pub(crate) fn sent_attempts(&self) -> Vec<u32> {
        self.0.state().sent.iter().map(|sent| sent.attempt).collect()
    }

    /// Prevents an attempt from being sent. Returns false if it has already been sent.
    pub(crate) fn withdraw(&self, attempt: u32) -> bool {
        let mut state = self.0.state();
        let is_sent = state.sent.iter().any(|sent| sent.attempt == attempt);
        if !is_sent {
            state.withdrawn.push(attempt);
        }
        !is_sent
    }

    /// Ends the operation, so that no more attempts are sent, and returns the attempts that were already
    /// sent.
    pub(crate) fn close(self) -> Vec<u32> {
        self.close_and_forget_requests().into_vec()
    }

    fn close_and_forget_requests(&self) -> SmallVec<[u32; 4]> {
        let sent = {
            let mut state = self.0.state();
            state.closed = true;
            state.arrived.clear();
            std::mem::take(&mut state.sent)
        };
        let forget = |sent: SentRequest| {
            sent.connection.forget(sent.request);
            sent.attempt
        };
        sent.into_iter().map(forget).collect()
    }
}

impl Drop for ReplyReceiver {
    fn drop(&mut self) {
        self.close_and_forget_requests();
    }
}

#[cfg(test)]
mod tests {
    use async_std::task;
    use futures_lite::future::{pending, ready};
    use starling_core::wire::client::Code;

    use super::*;

    fn reply_to(attempt: u32) -> AttemptReply {
        let reply = Reply::NotSent(Problem::new(Code::Connection, "nobody there"));
        AttemptReply { attempt, reply }
    }

    #[test]
    fn replies_arrive_in_order_and_wake_the_receiver() {
        let receiver = ReplyReceiver::new();
        let sender = Arc::clone(receiver.sender());
        sender.send(reply_to(1));
        task::block_on(async {
            assert_eq!(receiver.next(Box::pin(pending())).await, Some(reply_to(1)));
            let later = task::spawn(async move { sender.send(reply_to(2)) });
            assert_eq!(receiver.next(Box::pin(pending())).await, Some(reply_to(2)));
            later.await;
            assert_eq!(receiver.next(Box::pin(ready(()))).await, None);
        });
    }

    #[test]
    fn replies_are_dropped_after_the_receiver_is_gone() {
        let receiver = ReplyReceiver::new();
        let sender = Arc::clone(receiver.sender());
        assert!(sender.is_open());
        drop(receiver);
        assert!(!sender.is_open());
        sender.send(reply_to(1));
        assert!(sender.state().arrived.is_empty());
    }
}
