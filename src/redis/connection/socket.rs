//! A client's socket, with its input and output buffers.
//!
//! Some clients send a whole pipeline before they read anything. Blocking on a write would deadlock with
//! them, so nothing here blocks until the connection closes.

use std::cell::RefCell;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::task::{Context, Poll};
use std::time::Duration;

use async_std::io::timeout;
use bytes::{Buf, Bytes, BytesMut};
use futures_lite::future;

use super::stream::{Peer, Stream};
use crate::limits::WRITE_TIMEOUT;
use crate::resp::{Parser, Protocol, ProtocolError, Reply, Request};

pub(super) const READ_BYTES: usize = 16 << 10;
/// An output buffer that has grown beyond this is freed once it is empty.
const IDLE_OUTPUT_BYTES_MAX: usize = 8 << 10;
/// How long a closing connection waits for the client to close its side.
const LINGER: Duration = Duration::from_secs(1);

thread_local! {
    /// Shared, so that an idle connection has none, and a read need not zero one.
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

pub(super) struct BufferedSocket {
    stream: Stream,
    parser: Parser,
    output: BytesMut,
    is_input_open: bool,
    /// `false` from a read that drained the socket until the next readiness event.
    may_be_readable: bool,
}

impl BufferedSocket {
    pub(super) fn new(stream: Stream) -> BufferedSocket {
        let (parser, output) = Default::default();
        BufferedSocket { stream, parser, output, is_input_open: true, may_be_readable: true }
    }

    pub(super) fn peer(&self) -> Peer {
        self.stream.peer()
    }

    pub(super) fn next_request(&mut self, bytes_max: usize) -> Result<Option<Request>, ProtocolError> {
        self.parser.next(bytes_max)
    }

    pub(super) fn skip_request(&mut self) -> Bytes {
        self.parser.skip()
    }

    pub(super) fn is_inside_array(&self) -> bool {
        self.parser.is_inside_array()
    }

    pub(super) fn has_partial_request(&self) -> bool {
        !self.parser.is_empty()
    }

    pub(super) fn input_bytes(&self) -> usize {
        self.parser.buffered_bytes()
    }

    pub(super) fn is_input_open(&self) -> bool {
        self.is_input_open
    }

    /// Ends the input after the requests that have already been read.
    pub(super) fn stop_reading(&mut self) {
        self.is_input_open = false;
    }

    pub(super) fn discard_input(&mut self) {
        self.stop_reading();
        self.parser = Parser::default();
    }

    /// Makes the next read ask the kernel, without waiting for a readiness event.
    pub(super) fn expect_input(&mut self) {
        self.may_be_readable = true;
    }

    /// Whether any part of another request has arrived.
    pub(super) fn has_input(&mut self) -> io::Result<bool> {
        self.expect_input();
        Ok(self.has_partial_request() || self.try_read()?)
    }

    /// Returns whether anything was read.
    pub(super) fn try_read(&mut self) -> io::Result<bool> {
        if !self.is_input_open || !self.may_be_readable {
            return Ok(false);
        }
        READ_BUFFER.with_borrow_mut(|buffer| self.read_through(buffer))
    }

    fn read_through(&mut self, buffer: &mut [u8]) -> io::Result<bool> {
        let count = match self.stream.read(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            result => result.inspect(|count| self.is_input_open = *count > 0)?,
        };
        self.may_be_readable = count == READ_BYTES || (count > 0 && self.stream.is_encrypted());
        self.parser.feed(&buffer[..count]);
        Ok(count > 0)
    }

    pub(super) fn queue(&mut self, reply: &Reply, protocol: Protocol) {
        reply.encode(protocol, &mut self.output);
    }

    pub(super) fn output_bytes(&self) -> usize {
        self.output.len()
    }

    pub(super) fn has_output(&self) -> bool {
        !self.output.is_empty() || self.stream.needs_flush()
    }

    /// Sends as much output as the socket accepts.
    pub(super) fn try_write(&mut self) -> io::Result<()> {
        self.write_all()
            .or_else(|error| if error.kind() == ErrorKind::WouldBlock { Ok(()) } else { Err(error) })
    }

    fn write_all(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            let count = self.stream.write(&self.output)?;
            self.output.advance(count);
        }
        if self.output.try_reclaim(IDLE_OUTPUT_BYTES_MAX + 1) {
            self.output = BytesMut::new();
        }
        self.stream.flush()
    }

    /// Waits until input can be read.
    pub(super) async fn readable(&mut self) -> io::Result<()> {
        if !self.may_be_readable {
            self.stream.socket.readable().await?;
            self.may_be_readable = true;
        }
        Ok(())
    }

    /// Ready if output can be sent, or if input is wanted and can be read.
    pub(super) fn poll_ready(
        &mut self,
        context: &mut Context<'_>,
        wants_input: bool,
    ) -> Poll<io::Result<()>> {
        if wants_input && (self.may_be_readable || self.stream.socket.poll_readable(context)?.is_ready()) {
            self.may_be_readable = true;
            return Poll::Ready(Ok(()));
        }
        if self.has_output() { self.stream.socket.poll_writable(context) } else { Poll::Pending }
    }

    /// Closing a socket with unread input resets the connection, which can destroy the last replies. So this
    /// discards input until the client closes too.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.flush().await?;
        self.stream.finish();
        self.flush().await?;
        self.stream.socket.get_ref().shutdown(Shutdown::Write)?;
        let discard = async {
            while self.stream.socket.read_with(|mut socket| socket.read(&mut [0; READ_BYTES])).await? > 0 {
                future::yield_now().await;
            }
            Ok(())
        };
        timeout(LINGER, discard).await
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.try_write()?;
        while self.has_output() {
            timeout(WRITE_TIMEOUT, self.stream.socket.writable()).await?;
            self.try_write()?;
        }
        Ok(())
    }
}
