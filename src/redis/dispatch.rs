//! Runs a connection's requests in order: checks each one, and passes it to the module that handles its kind.

use std::collections::VecDeque;
use std::time::Duration;

use async_io::Timer;
use bytes::{Bytes, BytesMut};
use starling_client::ClientFault;

use crate::commands::{Command, Control, Kind};
use crate::error::Result;
use crate::plan::Plan;
use crate::resp::{Reply, Request};
use crate::session::Session;
use crate::transaction::Transaction;
use crate::{access, faults, keyspace};

pub(crate) struct Dispatcher {
    pub(crate) session: Session,
    transaction: Transaction,
    pub(crate) has_quit: bool,
}

impl Dispatcher {
    pub(crate) fn new(session: Session) -> Dispatcher {
        Dispatcher { session, transaction: Transaction::default(), has_quit: false }
    }

    /// Runs `request`, and any requests at the front of `pipeline` that can share its update.
    pub(crate) async fn run(
        &mut self,
        request: Request,
        pipeline: &mut VecDeque<Request>,
        output: &mut BytesMut,
    ) {
        if self.session.gateway.faults.as_ref().is_some_and(|faults| faults.is_active()) {
            Box::pin(self.run_with_faults(request, output)).await;
        } else {
            self.respond(request, pipeline, output).await;
        }
    }

    /// Runs `request` on its own, so that a fault hits exactly one command.
    async fn run_with_faults(&mut self, request: Request, output: &mut BytesMut) {
        let gateway = &self.session.gateway;
        let is_write =
            |command| faults::is_write(command, &request, self.transaction.is_open(), &gateway.scripts);
        let injector = gateway.faults.as_ref().filter(|_| self.check(&request).is_ok_and(is_write));
        let fault = injector.and_then(|injector| injector.next_write());
        let mut reply = BytesMut::new();
        if fault != Some(ClientFault::LoseRequest) {
            self.respond(request, &mut VecDeque::new(), &mut reply).await;
        }
        match fault {
            Some(ClientFault::LoseRequest | ClientFault::LoseReply) => self.has_quit = true,
            Some(ClientFault::DelayReply { millis }) => {
                Timer::after(Duration::from_millis(millis.into())).await;
                output.unsplit(reply);
            }
            None => output.unsplit(reply),
        }
    }

    /// Every failure becomes an error reply. Closing the connection instead would make clients send the
    /// command again, even though it may have taken effect.
    async fn respond(&mut self, request: Request, pipeline: &mut VecDeque<Request>, output: &mut BytesMut) {
        let replies = self.dispatch(request, pipeline).await.unwrap_or_else(|error| {
            self.transaction.fail();
            vec![Reply::Error(error)]
        });
        for reply in replies {
            reply.encode(self.session.protocol, output);
        }
    }

    /// The size of the input that is kept from earlier requests.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.transaction.queued_bytes() + self.session.name.as_ref().map_or(0, Bytes::len)
    }

    fn check(&self, request: &Request) -> Result<&'static Command> {
        let command = Command::find(request)?;
        access::authorize(&self.session, command, &request.arguments)?;
        Ok(command)
    }

    async fn dispatch(&mut self, request: Request, pipeline: &mut VecDeque<Request>) -> Result<Vec<Reply>> {
        let command = Command::find(&request)?;
        if let Err(error) = access::authorize(&self.session, command, &request.arguments) {
            if let Kind::Control(Control::Watch) = command.kind {
                self.transaction.fail_watch();
            }
            return Err(error);
        }
        let Dispatcher { session, transaction, has_quit } = self;
        // The rarer futures are boxed to keep each connection's task small.
        let reply = match command.kind {
            Kind::Control(Control::Quit) => {
                *has_quit = true;
                Reply::OK
            }
            Kind::Control(Control::Multi) => transaction.begin()?,
            Kind::Control(Control::Exec) => Box::pin(transaction.execute(session)).await?,
            Kind::Control(Control::Discard) => transaction.discard()?,
            Kind::Control(Control::Watch) => Box::pin(transaction.watch(session, &request.arguments)).await?,
            _ if transaction.is_open() => transaction.enqueue(command, request)?,
            Kind::Control(Control::Unwatch) => transaction.unwatch()?,
            Kind::Keyspace(command) => Box::pin(keyspace::run(session, command, &request.arguments)).await?,
            _ => return Ok(self.run_plan(command, request, pipeline).await),
        };
        Ok(vec![reply])
    }

    async fn run_plan(
        &mut self,
        command: &Command,
        request: Request,
        pipeline: &mut VecDeque<Request>,
    ) -> Vec<Reply> {
        let followers: Vec<&Command> = match command.kind {
            Kind::Key(_) => pipeline
                .iter()
                .take_while(|next| next.arguments.first() == request.arguments.first())
                .map_while(|next| {
                    self.check(next).ok().filter(|command| matches!(command.kind, Kind::Key(_)))
                })
                .collect(),
            _ => Vec::new(),
        };
        let mut plan = Plan::default();
        plan.add(&mut self.session, command, request.arguments);
        for (command, request) in followers.iter().zip(pipeline.drain(..followers.len())) {
            plan.add(&mut self.session, command, request.arguments);
        }
        let replies = plan.run(&self.session.gateway.client).await;
        replies.unwrap_or_else(|error| vec![Reply::Error(error); 1 + followers.len()])
    }
}
