//! Adapts quinn streams to h3's traits.
//!
//! The usual adapter, h3-quinn 0.0.10, cannot stop a stream after a read on it has returned `Pending`, and
//! does not limit read-ahead. h3 0.0.9 needs such a limit: it buffers a HEADERS frame of up to 1 MiB in full
//! before it checks the configured size. An unauthenticated client could therefore fill that much of the node's
//! memory with each stream.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures_lite::future::Boxed;
use h3::error::Code;
use h3::quic::{self, ConnectionErrorIncoming, StreamErrorIncoming, StreamId, WriteBuf};
use quinn::{ConnectionError, ReadError, StoppedError, VarInt, WriteError};

/// The bytes that may still be read from a stream.
#[derive(Clone)]
pub struct ReadBudget(Arc<AtomicIsize>);

impl ReadBudget {
    /// Returns `bytes` to the budget once that much body data has left h3's buffers.
    pub fn refund(&self, bytes: usize) {
        self.0.fetch_add(bytes as isize, Ordering::Relaxed);
    }
}

/// The receiving half of a stream. Once its budget is spent, reads stay pending until a refund or the
/// caller's timeout.
pub struct RecvHalf {
    stream: quinn::RecvStream,
    pub(super) budget: ReadBudget,
}

impl RecvHalf {
    pub fn new(stream: quinn::RecvStream, budget_bytes: usize) -> RecvHalf {
        RecvHalf { stream, budget: ReadBudget(Arc::new(AtomicIsize::new(budget_bytes as isize))) }
    }
}

impl quic::RecvStream for RecvHalf {
    type Buf = Bytes;

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        if self.budget.0.load(Ordering::Relaxed) < 0 {
            // No waker is needed: the task that reads is also the one that refunds.
            return Poll::Pending;
        }
        // The waker stays with the stream when this future is dropped.
        let read = ready!(pin!(self.stream.read_chunk(usize::MAX, true)).poll(context));
        let chunk = read.map_err(read_error)?.map(|chunk| chunk.bytes);
        self.budget.0.fetch_sub(chunk.as_ref().map_or(0, Bytes::len) as isize, Ordering::Relaxed);
        Poll::Ready(Ok(chunk))
    }

    fn stop_sending(&mut self, code: u64) {
        // Fails only if the stream has already ended or been stopped.
        let _ = self.stream.stop(error_code(code));
    }

    fn recv_id(&self) -> StreamId {
        stream_id(self.stream.id())
    }
}

impl Drop for RecvHalf {
    /// Stops the stream with `H3_NO_ERROR`, which tells the client that the response is still valid (RFC
    /// 9114, 4.1). With quinn's default code, 0, curl discards the response.
    fn drop(&mut self) {
        quic::RecvStream::stop_sending(self, Code::H3_NO_ERROR.value());
    }
}

/// The sending half of a stream.
pub struct SendHalf {
    stream: quinn::SendStream,
    /// The rest of the frame that is being written.
    frame: Option<WriteBuf<Bytes>>,
    /// Set when the stream is finished. The future completes when the client has acknowledged all of the
    /// stream's data, or has stopped the stream.
    delivered: Option<Boxed<Result<Option<VarInt>, StoppedError>>>,
}

impl From<quinn::SendStream> for SendHalf {
    fn from(stream: quinn::SendStream) -> SendHalf {
        SendHalf { stream, frame: None, delivered: None }
    }
}

impl quic::SendStream<Bytes> for SendHalf {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        while let Some(frame) = self.frame.as_mut().filter(|frame| frame.has_remaining()) {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, frame.chunk()));
            frame.advance(written.map_err(write_error)?);
        }
        self.frame = None;
        Poll::Ready(Ok(()))
    }

    fn send_data<T: Into<WriteBuf<Bytes>>>(&mut self, frame: T) -> Result<(), StreamErrorIncoming> {
        if self.frame.is_some() {
            return Err(StreamErrorIncoming::Unknown("the previous frame has not been written yet".into()));
        }
        self.frame = Some(frame.into());
        Ok(())
    }

    /// Finishes the stream and waits until the client has acknowledged its data, because closing a QUIC
    /// connection discards the data that is still in flight.
    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        if self.delivered.is_none() {
            self.stream.finish().map_err(|closed| write_error(closed.into()))?;
        }
        let delivered = self.delivered.get_or_insert_with(|| Box::pin(self.stream.stopped()));
        delivered.as_mut().poll(context).map_ok(drop).map_err(|error| write_error(error.into()))
    }

    fn reset(&mut self, code: u64) {
        // Fails only if the stream is already closed.
        let _ = self.stream.reset(error_code(code));
    }

    fn send_id(&self) -> StreamId {
        stream_id(self.stream.id())
    }
}

/// A request stream.
pub struct Bidirectional(pub SendHalf, pub RecvHalf);

impl quic::RecvStream for Bidirectional {
    type Buf = Bytes;

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        self.1.poll_data(context)
    }

    fn stop_sending(&mut self, code: u64) {
        self.1.stop_sending(code);
    }

    fn recv_id(&self) -> StreamId {
        self.1.recv_id()
    }
}

impl quic::SendStream<Bytes> for Bidirectional {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        self.0.poll_ready(context)
    }

    fn send_data<T: Into<WriteBuf<Bytes>>>(&mut self, frame: T) -> Result<(), StreamErrorIncoming> {
        self.0.send_data(frame)
    }

    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        self.0.poll_finish(context)
    }

    fn reset(&mut self, code: u64) {
        self.0.reset(code);
    }

    fn send_id(&self) -> StreamId {
        self.0.send_id()
    }
}

impl quic::BidiStream<Bytes> for Bidirectional {
    type SendStream = SendHalf;
    type RecvStream = RecvHalf;

    fn split(self) -> (SendHalf, RecvHalf) {
        (self.0, self.1)
    }
}

pub fn error_code(code: u64) -> VarInt {
    VarInt::from_u64(code).expect("HTTP/3 error codes fit in 62 bits")
}

fn stream_id(id: quinn::StreamId) -> StreamId {
    u64::from(id).try_into().expect("stream ids fit in 62 bits")
}

pub fn connection_error(error: ConnectionError) -> ConnectionErrorIncoming {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            ConnectionErrorIncoming::ApplicationClose { error_code: close.error_code.into() }
        }
        ConnectionError::ConnectionClosed(close) => {
            ConnectionErrorIncoming::ConnectionClosed { error_code: close.error_code.into() }
        }
        ConnectionError::TimedOut => ConnectionErrorIncoming::Timeout,
        other => ConnectionErrorIncoming::Undefined(Arc::new(other)),
    }
}

pub fn connection_lost(error: ConnectionError) -> StreamErrorIncoming {
    StreamErrorIncoming::ConnectionErrorIncoming { connection_error: connection_error(error) }
}

fn read_error(error: ReadError) -> StreamErrorIncoming {
    match error {
        ReadError::Reset(code) => StreamErrorIncoming::StreamTerminated { error_code: code.into() },
        ReadError::ConnectionLost(error) => connection_lost(error),
        other => StreamErrorIncoming::Unknown(other.into()),
    }
}

fn write_error(error: WriteError) -> StreamErrorIncoming {
    match error {
        WriteError::Stopped(code) => StreamErrorIncoming::StreamTerminated { error_code: code.into() },
        WriteError::ConnectionLost(error) => connection_lost(error),
        other => StreamErrorIncoming::Unknown(other.into()),
    }
}
