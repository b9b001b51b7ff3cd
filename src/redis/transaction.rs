//! `MULTI`, `EXEC` and `WATCH`: commands are queued in the gateway, and then run as one [`Plan`].

use bytes::Bytes;
use futures_lite::future;
use starling_client::Revision;

use crate::commands::{Command, Kind};
use crate::error::{Error, Result};
use crate::limits::{QUEUED_COMMANDS_MAX, REQUEST_BYTES_MAX};
use crate::plan::Plan;
use crate::resp::{Reply, Request};
use crate::session::Session;

#[derive(Default)]
pub(crate) struct Transaction {
    /// Present between `MULTI` and `EXEC`.
    queue: Option<Queue>,
    watch: Watch,
}

#[derive(Default)]
struct Queue {
    commands: Vec<(&'static Command, Vec<Bytes>)>,
    bytes: usize,
    /// Whether a command was rejected, in which case none of them may run.
    has_failed: bool,
}

#[derive(Default)]
enum Watch {
    #[default]
    None,
    Key(Bytes, Revision),
    /// `WATCH` does not fail in Redis, so a client may ignore its reply. The transaction must not run
    /// unguarded in that case.
    Failed,
}

impl Transaction {
    pub(crate) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.bytes)
    }

    pub(crate) fn begin(&mut self) -> Result<Reply> {
        if self.is_open() {
            return Err(Error::generic("MULTI calls can not be nested"));
        }
        self.queue = Some(Queue::default());
        Ok(Reply::OK)
    }

    pub(crate) fn enqueue(&mut self, command: &'static Command, request: Request) -> Result<Reply> {
        if let Kind::Keyspace(_) = command.kind {
            return Err(Error::generic(format!(
                "'{}' is not allowed in a transaction: Starling has no atomic operations on several keys",
                command.name
            )));
        }
        // Queued commands are authorised now, so they must run under the same token.
        if command.authenticates() {
            return Err(Error::generic(format!("'{}' is not allowed in a transaction", command.name)));
        }
        let queue = self.queue.get_or_insert_default();
        let bytes = queue.bytes + request.size();
        if queue.commands.len() == QUEUED_COMMANDS_MAX || bytes > REQUEST_BYTES_MAX {
            return Err(Error::generic(format!(
                "a transaction is limited to {QUEUED_COMMANDS_MAX} commands and {} MiB",
                REQUEST_BYTES_MAX >> 20
            )));
        }
        queue.bytes = bytes;
        queue.commands.push((command, request.arguments));
        Ok(Reply::status("QUEUED"))
    }

    /// Makes `EXEC` discard the open transaction, if there is one.
    pub(crate) fn fail(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.has_failed = true;
        }
    }

    /// Makes the next `EXEC` fail, because a `WATCH` was refused.
    pub(crate) fn fail_watch(&mut self) {
        self.watch = Watch::Failed;
    }

    pub(crate) fn discard(&mut self) -> Result<Reply> {
        self.queue.take().ok_or(Error::fixed("ERR DISCARD without MULTI"))?;
        self.unwatch()
    }

    pub(crate) fn unwatch(&mut self) -> Result<Reply> {
        self.watch = Watch::None;
        Ok(Reply::OK)
    }

    pub(crate) async fn watch(&mut self, session: &Session, names: &[Bytes]) -> Result<Reply> {
        const SEVERAL_KEYS: Error = Error::fixed(
            "ERR only one key can be watched: Starling has no atomic operations on several keys",
        );
        if self.is_open() {
            return Err(Error::generic("WATCH inside MULTI is not allowed"));
        }
        let key = session.key(&names[0]);
        // Every early return below leaves the watch failed.
        self.watch = match std::mem::replace(&mut self.watch, Watch::Failed) {
            _ if names.iter().any(|name| *name != names[0]) => return Err(SEVERAL_KEYS),
            Watch::Key(watched, _) if watched != key => return Err(SEVERAL_KEYS),
            Watch::None => Watch::Key(key.clone(), session.gateway.client.atomic(key).revision().await?),
            earlier => earlier,
        };
        Ok(Reply::OK)
    }

    pub(crate) async fn execute(&mut self, session: &mut Session) -> Result<Reply> {
        let queue = self.queue.take().ok_or(Error::fixed("ERR EXEC without MULTI"))?;
        let watched = match std::mem::take(&mut self.watch) {
            _ if queue.has_failed => {
                return Err(Error::fixed("EXECABORT Transaction discarded because of previous errors."));
            }
            Watch::Failed => {
                return Err(Error::fixed("EXECABORT Transaction discarded because WATCH failed."));
            }
            Watch::Key(key, revision) => Some((key, revision)),
            Watch::None => None,
        };
        // Commands such as `SELECT` change a copy of the session, which is dropped if the transaction aborts.
        let (mut plan, mut updated) = (Plan::default(), session.clone());
        for (command, arguments) in queue.commands {
            plan.add(&mut updated, command, arguments);
            // A script without a key has just run, so give other connections a turn.
            if let Kind::Script { .. } = command.kind {
                future::yield_now().await;
            }
        }
        let client = &session.gateway.client;
        let replies = match watched {
            Some((key, revision)) => plan.run_if_unchanged(client, &key, revision).await?,
            None => Some(plan.run(client).await?),
        };
        let Some(replies) = replies else { return Ok(Reply::NullArray) };
        *session = updated;
        Ok(Reply::Array(replies))
    }
}
