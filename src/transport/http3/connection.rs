//! Adapts a quinn connection to h3's server traits.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_lite::future::{Boxed, FutureExt};
use h3::error::Code;
use h3::quic::{self, ConnectionErrorIncoming, StreamErrorIncoming};
use quinn::ConnectionError;

use super::Http3Connection;
use super::streams::{
    Bidirectional, ReadBudget, RecvHalf, SendHalf, connection_error, connection_lost, error_code,
};

/// A pending open or accept of a stream. It is kept between polls, because dropping it would drop its waker
/// too.
type Waiting<S> = Option<Boxed<Result<S, ConnectionError>>>;

/// A connection whose streams have read budgets.
pub struct Connection {
    quic: quinn::Connection,
    budget_bytes: usize,
    budgets: Sender<ReadBudget>,
    request: Waiting<(quinn::SendStream, quinn::RecvStream)>,
    incoming: Waiting<quinn::RecvStream>,
    outgoing: Waiting<quinn::SendStream>,
}

impl Connection {
    /// Lets h3 read up to `budget_bytes` ahead on each stream. The returned receiver yields each request's
    /// budget as the request is accepted.
    pub fn new(connection: &Http3Connection, budget_bytes: usize) -> (Connection, Receiver<ReadBudget>) {
        let (budgets, accepted) = channel();
        (Connection::with(connection.0.clone(), budget_bytes, budgets), accepted)
    }

    fn with(quic: quinn::Connection, budget_bytes: usize, budgets: Sender<ReadBudget>) -> Connection {
        Connection { quic, budget_bytes, budgets, request: None, incoming: None, outgoing: None }
    }
}

/// Polls the pending stream future, creating it with `begin` if there is none.
fn poll_stream<S, F: Future<Output = Result<S, ConnectionError>> + Send + 'static>(
    waiting: &mut Waiting<S>,
    quic: &quinn::Connection,
    context: &mut Context<'_>,
    begin: impl FnOnce(quinn::Connection) -> F,
) -> Poll<F::Output> {
    let stream = ready!(waiting.get_or_insert_with(|| begin(quic.clone()).boxed()).poll(context));
    *waiting = None;
    Poll::Ready(stream)
}

impl quic::OpenStreams<Bytes> for Connection {
    type BidiStream = Bidirectional;
    type SendStream = SendHalf;

    fn poll_open_bidi(&mut self, _: &mut Context<'_>) -> Poll<Result<Bidirectional, StreamErrorIncoming>> {
        Poll::Ready(Err(StreamErrorIncoming::Unknown("only clients open bidirectional streams".into())))
    }

    fn poll_open_send(&mut self, context: &mut Context<'_>) -> Poll<Result<SendHalf, StreamErrorIncoming>> {
        poll_stream(&mut self.outgoing, &self.quic, context, async |quic| quic.open_uni().await)
            .map_ok(SendHalf::from)
            .map_err(connection_lost)
    }

    fn close(&mut self, code: Code, reason: &[u8]) {
        self.quic.close(error_code(code.value()), reason);
    }
}

impl quic::Connection<Bytes> for Connection {
    type RecvStream = RecvHalf;
    type OpenStreams = Connection;

    fn poll_accept_recv(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<RecvHalf, ConnectionErrorIncoming>> {
        poll_stream(&mut self.incoming, &self.quic, context, async |quic| quic.accept_uni().await)
            .map_ok(|stream| RecvHalf::new(stream, self.budget_bytes))
            .map_err(connection_error)
    }

    fn poll_accept_bidi(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Bidirectional, ConnectionErrorIncoming>> {
        let accepted =
            poll_stream(&mut self.request, &self.quic, context, async |quic| quic.accept_bi().await);
        let (sending, receiving) = ready!(accepted).map_err(connection_error)?;
        let receiving = RecvHalf::new(receiving, self.budget_bytes);
        let _ = self.budgets.send(receiving.budget.clone());
        Poll::Ready(Ok(Bidirectional(sending.into(), receiving)))
    }

    fn opener(&self) -> Connection {
        Connection::with(self.quic.clone(), self.budget_bytes, self.budgets.clone())
    }
}
