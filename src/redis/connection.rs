//! One client's socket: reads requests, and writes replies as fast as the client accepts them.
//!
//! Some clients send a whole pipeline before they read anything. Blocking on a write would deadlock with
//! them, so replies are buffered while reading continues, up to a limit.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

use async_std::io::timeout;
use bytes::{Buf, BytesMut};
use futures_lite::future;
use starling_transport::admission::Slot;
use starling_transport::latch::Latch;

use crate::buffered::Buffered;
use crate::dispatch::Dispatcher;
use crate::error::Error;
use crate::limits::{
    PIPELINE_WINDOW, REQUEST_BYTES_MAX, TOTAL_INPUT_BYTES_MAX, UNAUTHENTICATED_REQUEST_BYTES_MAX,
    WRITE_TIMEOUT,
};
use crate::resp::{Parser, ProtocolError, Reply, Request};
use crate::session::Session;
use crate::stream::Stream;

const READ_BYTES: usize = 16 << 10;
/// An output buffer that has grown beyond this is freed once it is empty.
const IDLE_OUTPUT_BYTES_MAX: usize = 8 << 10;
/// How long a closing connection waits for the client to close its side.
const LINGER: Duration = Duration::from_secs(1);

pub(crate) struct Connection {
    stream: Stream,
    parser: Parser,
    /// Updated before each read, so a large request still counts while it runs.
    input: Buffered,
    /// Requests that are parsed but not started.
    pipeline: VecDeque<Request>,
    dispatcher: Dispatcher,
    output: BytesMut,
    unsent: Buffered,
    /// Set when the gateway stops.
    stopping: Latch,
}

impl Connection {
    pub(crate) fn new(stream: Stream, session: Session, stopping: Latch) -> Connection {
        Connection {
            stream,
            parser: Parser::default(),
            input: Buffered::new(&session.gateway.input_bytes),
            pipeline: VecDeque::new(),
            unsent: Buffered::new(&session.gateway.unsent_bytes),
            dispatcher: Dispatcher::new(session),
            output: BytesMut::new(),
            stopping,
        }
    }

    /// Until the client authenticates, the connection can be evicted to make room for another one.
    pub(crate) async fn run(mut self, slot: Arc<Slot>) -> io::Result<()> {
        let evicted = async {
            slot.evicted().await;
            Err(io::Error::other("evicted before it authenticated"))
        };
        if future::or(evicted, self.serve_while(Session::is_anonymous)).await? {
            slot.authenticate();
            self.serve_while(|_| true).await?;
        }
        Ok(())
    }

    /// Returns whether the connection is still open.
    async fn serve_while(&mut self, condition: fn(&Session) -> bool) -> io::Result<bool> {
        while !self.dispatcher.has_quit {
            if !condition(&self.dispatcher.session) {
                return Ok(true);
            }
            match self.next_request() {
                Ok(Some(request)) => {
                    self.dispatcher.run(request, &mut self.pipeline, &mut self.output).await;
                    self.flush_while(|connection| connection.unsent.is_over_output_limit()).await?;
                    // Commands that never wait, such as `PING`, must not starve other connections.
                    future::yield_now().await;
                }
                Ok(None) => {
                    if !self.admit_input() || !self.receive().await? {
                        break;
                    }
                }
                Err(error) => {
                    self.report(error);
                    break;
                }
            }
        }
        self.close().await.map(|()| false)
    }

    fn request_bytes_max(&self) -> usize {
        if self.dispatcher.session.is_anonymous() {
            UNAUTHENTICATED_REQUEST_BYTES_MAX
        } else {
            REQUEST_BYTES_MAX
        }
    }

    fn next_request(&mut self) -> Result<Option<Request>, ProtocolError> {
        while self.pipeline.len() < PIPELINE_WINDOW {
            match self.parser.next(self.request_bytes_max()) {
                Ok(Some(request)) => self.pipeline.push_back(request),
                Err(error) if self.pipeline.is_empty() => return Err(error),
                // Run the earlier requests first. One of them may be an `AUTH` that raises the size limit.
                Ok(None) | Err(_) => break,
            }
        }
        Ok(self.pipeline.pop_front())
    }

    /// Counts the buffered input towards the gateway's total. If there is no room, drops the incomplete
    /// request, replies with an error and returns `false`.
    fn admit_input(&mut self) -> bool {
        let retained = self.dispatcher.retained_bytes();
        self.input.set(retained + self.parser.buffered_bytes());
        if !self.input.is_over_input_limit() {
            return true;
        }
        self.parser = Parser::default();
        self.input.set(retained);
        let error = Error::generic(format!(
            "the gateway has reached its limit of {} MiB of buffered requests; reconnect and try again",
            TOTAL_INPUT_BYTES_MAX >> 20
        ));
        Reply::Error(error).encode(self.dispatcher.session.protocol, &mut self.output);
        false
    }

    fn report(&mut self, error: ProtocolError) {
        let reason = match error {
            ProtocolError::Malformed(reason) => reason.to_owned(),
            ProtocolError::TooLarge => {
                format!("the request is larger than {} bytes", self.request_bytes_max())
            }
            ProtocolError::Http => {
                tracing::warn!("closing a connection that sent HTTP to the Redis port");
                return;
            }
        };
        let reply = Reply::Error(Error::generic(format!("Protocol error: {reason}")));
        reply.encode(self.dispatcher.session.protocol, &mut self.output);
    }

    /// Waits for more input, and meanwhile sends buffered output. Returns `false` if the client has closed
    /// its side or the gateway is stopping.
    async fn receive(&mut self) -> io::Result<bool> {
        while !self.stopping.is_set() {
            match self.try_read() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Ok(result? > 0),
            }
            let readable = future::or(self.stream.socket.readable(), async {
                self.stopping.wait().await;
                Ok(())
            });
            if !self.has_output() {
                readable.await?;
            } else {
                timeout(WRITE_TIMEOUT, future::or(readable, self.stream.socket.writable())).await?;
                self.try_write()?;
            }
        }
        Ok(false)
    }

    /// Not async, so that the buffer is on the stack rather than in every idle connection's task.
    fn try_read(&mut self) -> io::Result<usize> {
        let mut buffer = [0; READ_BYTES];
        let count = self.stream.read(&mut buffer)?;
        self.parser.feed(&buffer[..count]);
        Ok(count)
    }

    fn has_output(&self) -> bool {
        !self.output.is_empty() || self.stream.needs_flush()
    }

    /// Sends as much output as the socket accepts without blocking.
    fn try_write(&mut self) -> io::Result<()> {
        let result = self.write_all();
        self.unsent.set(self.output.len());
        result.or_else(|error| if error.kind() == ErrorKind::WouldBlock { Ok(()) } else { Err(error) })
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

    async fn flush_while(&mut self, condition: impl Fn(&Connection) -> bool) -> io::Result<()> {
        self.try_write()?;
        while condition(self) {
            timeout(WRITE_TIMEOUT, self.stream.socket.writable()).await?;
            self.try_write()?;
        }
        Ok(())
    }

    /// Closing a socket with unread input resets the connection, which can destroy the last replies. So this
    /// discards input until the client closes too.
    async fn close(&mut self) -> io::Result<()> {
        self.flush_while(Connection::has_output).await?;
        self.stream.finish();
        self.flush_while(Connection::has_output).await?;
        self.stream.socket.get_ref().shutdown(Shutdown::Write)?;
        let discard = async {
            while self.stream.socket.read_with(|mut socket| socket.read(&mut [0; READ_BYTES])).await? > 0 {
                future::yield_now().await;
            }
            Ok(())
        };
        timeout(LINGER, discard).await
    }
}
