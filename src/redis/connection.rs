//! One client's connection: reads its requests, starts them when their turn comes, and sends the replies.
//!
//! ```text
//!                     ┌─ a command on keys ──▶ waits for earlier ones on its keys ─┐
//! socket ─▶ request ──┤                                                            ├─▶ replies, in order ─▶ socket
//!                     └─ anything else ──────▶ waits for all, and runs alone ──────┘
//! ```

mod backlog;
mod batch;
mod buffered;
mod inbox;
mod key_order;
mod pipeline;
mod socket;
mod stream;

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;

use async_std::io::timeout;
use futures_lite::future::{self, Boxed};
use starling_transport::admission::Slot;
use starling_transport::latch::Latch;

pub(crate) use self::batch::Batching;
use self::buffered::Buffered;
use self::inbox::{Inbox, Refusal, Started};
use self::pipeline::Pipeline;
pub use self::pipeline::Pipelines;
use self::socket::{BufferedSocket, READ_BYTES};
use self::stream::Peer;
pub(crate) use self::stream::Stream;
use crate::Gateway;
use crate::commands::Command;
use crate::dispatch::Dispatcher;
use crate::error::Error;
use crate::limits::{REQUEST_BYTES_MAX, WRITE_TIMEOUT};
use crate::metrics::Timing;
use crate::plan::Work;
use crate::resp::{Reply, Request};
use crate::session::Session;

pub(crate) struct Connection {
    gateway: Arc<Gateway>,
    socket: BufferedSocket,
    inbox: Inbox,
    pipeline: Pipeline,
    dispatcher: Dispatcher,
    unsent: Buffered,
    /// Set when the gateway stops.
    stopping: Latch,
    /// Waits for `stopping`. It is kept between waits, because all connections share that latch's list of waiters.
    stopped: Boxed<()>,
}

impl Connection {
    pub(crate) fn new(stream: Stream, session: Session, stopping: Latch) -> Connection {
        let gateway = Arc::clone(&session.gateway);
        Connection {
            socket: BufferedSocket::new(stream),
            inbox: Inbox::new(&gateway),
            pipeline: Pipeline::new(gateway.pipelines),
            dispatcher: Dispatcher::new(session),
            unsent: Buffered::new(&gateway.unsent_bytes),
            stopping: stopping.clone(),
            stopped: Box::pin(async move { stopping.wait().await }),
            gateway,
        }
    }

    /// Until the client authenticates, the connection can be evicted to make room for another one.
    pub(crate) async fn run(mut self, slot: Arc<Slot>) -> io::Result<()> {
        let evicted = async {
            slot.evicted().await;
            Err(io::Error::other("evicted before it authenticated"))
        };
        if !future::or(evicted, self.serve_while(Session::is_anonymous)).await? {
            return Ok(());
        }
        slot.authenticate();
        let result = self.serve_while(|_| true).await;
        // Losing its client must not leave a command on several keys half done.
        self.pipeline.finish_running().await;
        result.map(drop)
    }

    /// Returns whether the connection is still open.
    async fn serve_while(&mut self, condition: fn(&Session) -> bool) -> io::Result<bool> {
        while condition(&self.dispatcher.session) {
            let has_replied = self.send_replies()?;
            self.receive_requests()?;
            self.refuse_requests();
            self.start_commands(has_replied).await?;
            if !self.socket.is_input_open() && self.inbox.is_empty() && self.pipeline.is_empty() {
                return self.socket.close().await.map(|()| false);
            }
            self.wait(has_replied).await?;
        }
        Ok(true)
    }

    /// Returns whether there were any new replies.
    fn send_replies(&mut self) -> io::Result<bool> {
        let mut has_replied = false;
        while let Some((mut reply, timing)) = self.pipeline.pop_reply() {
            // go-redis resends a whole pipeline if the first reply is `TRYAGAIN`, including the later commands
            // that have succeeded.
            if let Some(try_again) = reply.error().and_then(Error::as_try_again)
                && self.pipeline.is_empty()
                && self.inbox.is_empty()
                && !self.socket.has_input()?
            {
                reply = Reply::Error(try_again);
            }
            self.gateway.metrics.count_reply(timing, &reply);
            let queued = self.socket.output_bytes();
            self.socket.queue(&reply, self.dispatcher.session.protocol);
            if let Some(meter) = &self.dispatcher.session.meter {
                meter.count(timing.request_bytes, reply.error().is_some());
                meter.count_sent(self.socket.output_bytes() - queued);
            }
            has_replied = true;
        }
        self.socket.try_write()?;
        self.unsent.set(self.socket.output_bytes() + self.pipeline.reply_bytes());
        Ok(has_replied)
    }

    /// Reads at most once, so that a fast client cannot starve the others.
    fn receive_requests(&mut self) -> io::Result<()> {
        self.fill_pipeline();
        if self.stopping.is_set() {
            self.read_remaining_input()?;
        } else if self.wants_input() && self.socket.try_read()? {
            self.fill_pipeline();
        }
        Ok(())
    }

    /// Ends the input after the requests that have arrived. If a pipeline were cut short, its client would send all
    /// of it again.
    fn read_remaining_input(&mut self) -> io::Result<()> {
        self.socket.expect_input();
        for _ in 0..REQUEST_BYTES_MAX / READ_BYTES {
            if (self.dispatcher.session.is_anonymous() && self.inbox.is_full()) || !self.socket.try_read()? {
                break;
            }
            self.fill_pipeline();
        }
        self.socket.stop_reading();
        Ok(())
    }

    fn fill_pipeline(&mut self) {
        let is_anonymous = self.dispatcher.session.is_anonymous();
        self.count_input();
        while let Some(request) = self.inbox.take_request(&mut self.socket, is_anonymous) {
            let Some(command) =
                self.dispatcher.command_on_keys(&request).filter(|_| self.pipeline.has_room())
            else {
                self.inbox.put_back(request);
                break;
            };
            let names = self.pipeline.names(command.key_names(&request.arguments));
            let timing = Timing::start(Some(command), request.size());
            match Work::of(&mut self.dispatcher.session, command, request.arguments) {
                Work::Step(step) => self.pipeline.push(step, names, timing),
                Work::Done(result) => self.pipeline.push_reply(result.into(), timing),
            }
        }
        self.count_input();
        if !is_anonymous {
            self.inbox.read_ahead(&mut self.socket);
        }
    }

    fn count_input(&mut self) {
        let (oldest, pipelined) = self.pipeline.request_bytes();
        let current = self.dispatcher.retained_bytes() + oldest;
        self.inbox.set_started(Started { current, pipelined }, &self.socket);
    }

    /// Answers dropped requests once their turn has come, and only as fast as the client reads.
    fn refuse_requests(&mut self) {
        if self.pipeline.is_empty()
            && !self.socket.has_output()
            && let Some(Refusal { error, count, dropped }) = self.inbox.take_refusal(&self.socket)
        {
            self.dispatcher.account_for(&dropped);
            for _ in 0..count {
                self.pipeline.push_reply(Reply::Error(error.clone()), Timing::start(None, 0));
            }
        }
    }

    /// A client may use the memory for reading ahead only once it has authenticated.
    fn wants_input(&self) -> bool {
        self.socket.is_input_open() && (self.inbox.is_empty() || !self.dispatcher.session.is_anonymous())
    }

    /// Whether the client has sent more than the command that is running.
    fn is_pipelining(&self) -> bool {
        self.pipeline.has_several() || !self.inbox.is_empty() || self.socket.has_partial_request()
    }

    async fn start_commands(&mut self, has_replied: bool) -> io::Result<()> {
        let runs_alone = self.inbox.has_next_request() && self.pipeline.is_empty();
        // Replies that wait for an earlier command count as unsent, but must not keep it from starting.
        let has_room = !self.unsent.is_over_output_limit()
            || (self.socket.output_bytes() == 0 && !self.pipeline.is_running());
        if !has_room || !(runs_alone || self.pipeline.can_start()) {
            return Ok(());
        }
        // The check is a system call, and one read does no harm if its client has gone.
        let peer = if self.pipeline.is_one_read() { Peer::Open } else { self.socket.peer() };
        let requests_max = match peer {
            Peer::Gone => return Err(io::Error::other("the client has gone; its commands were dropped")),
            // Over TCP, only the next reply shows whether such a client is still there.
            Peer::HalfClosed if !has_replied => 1,
            _ if self.unsent.is_over_output_limit() => 1,
            _ => self.gateway.client.concurrent_requests_max(),
        };
        if runs_alone && let Some(request) = self.inbox.start_next_request() {
            let timing = Timing::start(Command::named(&request.name), request.size());
            // Boxed, so that the state of these rarer commands does not enlarge every connection's task.
            if let Some(reply) = Box::pin(self.run_alone(request)).await {
                self.pipeline.push_reply(reply, timing);
            }
            if self.dispatcher.has_quit {
                self.socket.discard_input();
                self.inbox = Inbox::new(&self.gateway);
            }
        }
        self.pipeline.start(&self.gateway, requests_max);
        Ok(())
    }

    /// Keeps reading a pipeline meanwhile, because a command such as `FLUSHDB` can take long.
    async fn run_alone(&mut self, request: Request) -> Option<Reply> {
        let reads = self.is_pipelining() && !self.dispatcher.session.is_anonymous();
        let Connection { socket, inbox, dispatcher, .. } = self;
        let reading = async {
            while reads && socket.is_input_open() {
                // A broken connection must not cancel the command. Sending the reply reports the error.
                match socket.readable().await.and_then(|()| socket.try_read()) {
                    Ok(_) => inbox.read_ahead(socket),
                    Err(_) => socket.stop_reading(),
                }
                future::yield_now().await;
            }
            future::pending().await
        };
        future::or(dispatcher.run(request), reading).await
    }

    /// Waits until a command finishes, the socket is ready, or the gateway stops.
    async fn wait(&mut self, has_replied: bool) -> io::Result<()> {
        let (mut wants_input, has_output) = (self.wants_input(), self.socket.has_output());
        // Watching a socket is expensive. A client that has sent a single command is waiting for its reply, and
        // its next request has often arrived once the other connections have had their turn.
        if self.gateway.pipelines == Pipelines::Ordered {
            wants_input &= self.pipeline.is_empty() || self.is_pipelining();
            if has_replied {
                self.socket.expect_input();
            }
        }
        let is_input_open = self.socket.is_input_open();
        let Connection { socket, pipeline, stopping, stopped, .. } = self;
        let mut has_waited = false;
        let event = poll_fn(|context| {
            let (pipeline, socket) = (pipeline.poll(context), socket.poll_ready(context, wants_input)?);
            let mut must_stop =
                || is_input_open && (stopping.is_set() || stopped.as_mut().poll(context).is_ready());
            if pipeline.is_ready() || socket.is_ready() || must_stop() {
                return Poll::Ready(Ok(()));
            }
            has_waited = true;
            Poll::Pending
        });
        if has_output {
            timeout(WRITE_TIMEOUT, event).await?
        } else {
            event.await?
        }
        // Commands that never wait, such as `PING`, must not starve other connections.
        if !has_waited {
            future::yield_now().await;
        }
        Ok(())
    }
}
