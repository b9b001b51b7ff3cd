//! QUIC streams from which h3 can read only so much ahead.
//!
//! h3 0.0.8 collects every frame but DATA in memory, however long it claims to be, before it checks any limit. So a client
//! without credentials could fill the node's memory with one endless head.

use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h3::error::Code;
use h3::quic::{self, ConnectionErrorIncoming, StreamErrorIncoming, StreamId, WriteBuf};

use crate::http::limits::HEAD_BYTES_MAX;

/// The budget of a stream. Above the limit of a head, so that one which is somewhat too long gets its status.
const BUDGET_BYTES: usize = 2 * HEAD_BYTES_MAX;

/// The bytes that may still be read from a stream.
#[derive(Clone)]
pub(super) struct ReadBudget(Arc<AtomicIsize>);

impl ReadBudget {
    /// So many bytes of the body have left h3.
    pub(super) fn refund(&self, bytes: usize) {
        self.0.fetch_add(bytes as isize, Ordering::Relaxed);
    }
}

/// A stream with a budget. When that is used up, reads do not complete, until a refund or the caller's timeout.
pub(super) struct Bounded<S> {
    stream: S,
    budget: ReadBudget,
    /// h3-quinn 0.0.10 panics in `recv_id` and `stop_sending` while a read is pending.
    id: StreamId,
    is_reading: bool,
}

impl<S: quic::RecvStream> Bounded<S> {
    fn new(stream: S) -> Bounded<S> {
        let budget = ReadBudget(Arc::new(AtomicIsize::new(BUDGET_BYTES as isize)));
        Bounded { id: stream.recv_id(), stream, budget, is_reading: false }
    }
}

impl<S: quic::RecvStream<Buf = Bytes>> quic::RecvStream for Bounded<S> {
    type Buf = Bytes;

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        if self.budget.0.load(Ordering::Relaxed) < 0 {
            // Needs no waker: the task that reads is the one that refunds.
            return Poll::Pending;
        }
        self.is_reading = true;
        let read = ready!(self.stream.poll_data(context));
        self.is_reading = false;
        if let Ok(Some(chunk)) = &read {
            self.budget.0.fetch_sub(chunk.len() as isize, Ordering::Relaxed);
        }
        Poll::Ready(read)
    }

    fn stop_sending(&mut self, code: u64) {
        // Otherwise it stops when it is dropped.
        if !self.is_reading {
            self.stream.stop_sending(code);
        }
    }

    fn recv_id(&self) -> StreamId {
        self.id
    }
}

type Bidirectional = Bounded<h3_quinn::BidiStream<Bytes>>;

impl quic::SendStream<Bytes> for Bidirectional {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        self.stream.poll_ready(context)
    }

    fn send_data<T: Into<WriteBuf<Bytes>>>(&mut self, data: T) -> Result<(), StreamErrorIncoming> {
        self.stream.send_data(data)
    }

    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        self.stream.poll_finish(context)
    }

    fn reset(&mut self, code: u64) {
        self.stream.reset(code);
    }

    fn send_id(&self) -> StreamId {
        self.id
    }
}

impl quic::BidiStream<Bytes> for Bidirectional {
    type SendStream = h3_quinn::SendStream<Bytes>;
    type RecvStream = Bounded<h3_quinn::RecvStream>;

    fn split(self) -> (Self::SendStream, Self::RecvStream) {
        let Bounded { stream, budget, id, is_reading } = self;
        let (sending, stream) = stream.split();
        (sending, Bounded { stream, budget, id, is_reading })
    }
}

/// A connection whose streams have budgets, or the part of one that opens streams.
pub(super) struct BoundedConnection<C = h3_quinn::Connection> {
    connection: C,
    budgets: Sender<ReadBudget>,
}

impl BoundedConnection {
    /// The receiver gets the budget of each request when it is accepted.
    pub(super) fn new(connection: h3_quinn::Connection) -> (BoundedConnection, Receiver<ReadBudget>) {
        let (budgets, accepted) = channel();
        (BoundedConnection { connection, budgets }, accepted)
    }
}

impl<C: quic::OpenStreams<Bytes, BidiStream = h3_quinn::BidiStream<Bytes>>> quic::OpenStreams<Bytes>
    for BoundedConnection<C>
{
    type BidiStream = Bidirectional;
    type SendStream = C::SendStream;

    fn poll_open_bidi(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Bidirectional, StreamErrorIncoming>> {
        self.connection.poll_open_bidi(context).map_ok(Bounded::new)
    }

    fn poll_open_send(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<C::SendStream, StreamErrorIncoming>> {
        self.connection.poll_open_send(context)
    }

    fn close(&mut self, code: Code, reason: &[u8]) {
        self.connection.close(code, reason);
    }
}

impl quic::Connection<Bytes> for BoundedConnection {
    type RecvStream = Bounded<h3_quinn::RecvStream>;
    type OpenStreams = BoundedConnection<h3_quinn::OpenStreams>;

    fn poll_accept_recv(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Self::RecvStream, ConnectionErrorIncoming>> {
        quic::Connection::<Bytes>::poll_accept_recv(&mut self.connection, context).map_ok(Bounded::new)
    }

    fn poll_accept_bidi(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Bidirectional, ConnectionErrorIncoming>> {
        let stream = Bounded::new(ready!(self.connection.poll_accept_bidi(context))?);
        let _ = self.budgets.send(stream.budget.clone());
        Poll::Ready(Ok(stream))
    }

    fn opener(&self) -> Self::OpenStreams {
        BoundedConnection {
            connection: quic::Connection::<Bytes>::opener(&self.connection),
            budgets: self.budgets.clone(),
        }
    }
}
