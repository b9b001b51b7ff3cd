//! Checks each request, and runs those that need the connection to themselves.

use std::time::Duration;

use async_io::Timer;
use bytes::Bytes;
use starling_client::ClientFault;

use crate::commands::{Command, Control, Kind};
use crate::error::{Error, Result};
use crate::plan::Work;
use crate::resp::{Reply, Request};
use crate::session::Session;
use crate::transaction::Transaction;
use crate::{FaultInjector, access, faults, keyspace};

pub(crate) struct Dispatcher {
    pub(crate) session: Session,
    transaction: Transaction,
    pub(crate) has_quit: bool,
}

/// The effect that a run of dropped requests would have had on the connection's state.
#[derive(Default)]
pub(crate) struct Dropped {
    ends_transaction: bool,
    /// This and `watches` count only the requests after the last `EXEC` or `DISCARD`.
    begins_transaction: bool,
    watches: bool,
    selects: bool,
}

impl Dropped {
    pub(crate) fn add(&mut self, name: &[u8]) {
        let is = |command: &str| name.eq_ignore_ascii_case(command.as_bytes());
        if is("exec") || is("discard") {
            *self = Dropped { ends_transaction: true, selects: self.selects, ..Dropped::default() };
        }
        self.begins_transaction |= is("multi");
        self.watches |= is("watch");
        self.selects |= is("select");
    }
}

impl Dispatcher {
    pub(crate) fn new(session: Session) -> Dispatcher {
        Dispatcher { session, transaction: Transaction::default(), has_quit: false }
    }

    /// The request's command, if it depends only on the keys that it names, and so may overlap with others.
    /// While the lab injects faults none does, so that a fault hits exactly one command.
    pub(crate) fn command_on_keys(&self, request: &Request) -> Option<&'static Command> {
        if self.transaction.is_open() || self.active_faults().is_some() {
            return None;
        }
        self.permitted(request).filter(|command| {
            matches!(
                command.kind,
                Kind::Key(_) | Kind::EachKey { .. } | Kind::Keys { .. } | Kind::Script { .. }
            ) && command.key_names(&request.arguments).next().is_some()
        })
    }

    /// Runs a request of any kind. Returns `None` if an injected fault has lost the request or its reply.
    pub(crate) async fn run(&mut self, request: Request) -> Option<Reply> {
        let scripts = &self.session.application.scripts;
        let is_write = |command| faults::is_write(command, &request, self.transaction.is_open(), scripts);
        let injector = self.active_faults().filter(|_| self.permitted(&request).is_some_and(is_write));
        let fault = injector.and_then(FaultInjector::next_write);
        let reply =
            if fault == Some(ClientFault::LoseRequest) { None } else { Some(self.respond(request).await) };
        match fault {
            Some(ClientFault::LoseRequest | ClientFault::LoseReply) => {
                self.has_quit = true;
                return None;
            }
            Some(ClientFault::DelayReply { millis }) => {
                Timer::after(Duration::from_millis(millis.into())).await;
            }
            Some(ClientFault::KillTransaction { .. }) | None => {}
        }
        reply
    }

    /// Keeps later commands from running outside their transaction, without their `WATCH`, or in the wrong database.
    pub(crate) fn account_for(&mut self, dropped: &Dropped) {
        if dropped.ends_transaction {
            self.transaction = Transaction::default();
        }
        if dropped.begins_transaction {
            // This fails only if a transaction is open already.
            let _ = self.transaction.begin();
        }
        if dropped.watches {
            self.transaction.refuse_watch();
        }
        self.transaction.fail();
        self.session.needs_select |= dropped.selects;
    }

    /// The size of the input that is kept from earlier requests.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.transaction.retained_bytes() + self.session.name.as_ref().map_or(0, Bytes::len)
    }

    fn active_faults(&self) -> Option<&dyn FaultInjector> {
        self.session.gateway.faults.as_deref().filter(|faults| faults.is_active())
    }

    /// The request's command, unless it will be refused.
    fn permitted(&self, Request { name, arguments }: &Request) -> Option<&'static Command> {
        let command = Command::named(name).filter(|command| command.accepts(arguments))?;
        self.check(command, arguments).is_ok().then_some(command)
    }

    fn check(&self, command: &Command, arguments: &[Bytes]) -> Result<()> {
        access::authorize(&self.session, command, arguments)?;
        if self.session.needs_select
            && (matches!(command.kind, Kind::Keyspace(_) | Kind::Script(_))
                || command.key_names(arguments).next().is_some())
        {
            return Err(Error::fixed(
                "ERR an earlier SELECT was dropped, so this command did not run; send SELECT again, or reconnect",
            ));
        }
        Ok(())
    }

    /// Every failure becomes an error reply. Closing the connection instead would make clients send the
    /// command again, even though it may have taken effect.
    async fn respond(&mut self, request: Request) -> Reply {
        self.dispatch(request).await.inspect_err(|_| self.transaction.fail()).into()
    }

    async fn dispatch(&mut self, request: Request) -> Result<Reply> {
        let command = Command::find(&request)?;
        if let Err(error) = self.check(command, &request.arguments) {
            if let Kind::Control(Control::Watch) = command.kind {
                self.transaction.refuse_watch();
            }
            return Err(error);
        }
        let Dispatcher { session, transaction, has_quit } = self;
        match command.kind {
            Kind::Control(Control::Quit) => {
                *has_quit = true;
                Ok(Reply::OK)
            }
            Kind::Control(Control::Multi) => transaction.begin(),
            Kind::Control(Control::Exec) => transaction.execute(session).await,
            Kind::Control(Control::Discard) => transaction.discard(),
            Kind::Control(Control::Watch) => transaction.watch(session, &request.arguments).await,
            _ if transaction.is_open() => transaction.enqueue(command, request),
            Kind::Control(Control::Unwatch) => transaction.unwatch(),
            Kind::Keyspace(command) => keyspace::run(session, command, &request.arguments).await,
            _ => Ok(Work::of(session, command, request.arguments).run(&session.gateway).await),
        }
    }
}
