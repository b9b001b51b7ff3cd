//! `MULTI`, `EXEC` and `WATCH`: commands are queued in the gateway, and then run as one [`Plan`].

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::commands::{Command, Kind, Unsupported};
use crate::error::{Error, Result};
use crate::executor::{self, Watched};
use crate::limits::{QUEUED_COMMANDS_MAX, REQUEST_BYTES_MAX, WATCHED_MAX};
use crate::plan::{Plan, Work};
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

/// `WATCH` does not fail in Redis, so a client may ignore its reply. If it fails here, the transaction must not
/// run unguarded.
enum Watch {
    /// The watched keys, and the size of their names.
    Keys(Watched, usize),
    /// The cluster was unavailable. The keys count as changed, so that the client's retry loop starts over.
    Failed,
    /// The `WATCH` can never succeed, so a retry loop would not end.
    Refused,
}

impl Default for Watch {
    fn default() -> Watch {
        Watch::Keys(Watched::new(), 0)
    }
}

impl Transaction {
    pub(crate) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    pub(crate) fn retained_bytes(&self) -> usize {
        let watched = if let Watch::Keys(_, bytes) = self.watch { bytes } else { 0 };
        watched + self.queue.as_ref().map_or(0, |queue| queue.bytes)
    }

    pub(crate) fn begin(&mut self) -> Result<Reply> {
        if self.is_open() {
            return Err(Error::generic("MULTI calls can not be nested"));
        }
        self.queue = Some(Queue::default());
        Ok(Reply::OK)
    }

    pub(crate) fn enqueue(&mut self, command: &'static Command, request: Request) -> Result<Reply> {
        let lists_keys = matches!(command.kind, Kind::Keyspace(_));
        if lists_keys {
            Unsupported::SeveralKeys.report(command.name);
        }
        // Queued commands are authorised now, so they must run under the same token.
        if lists_keys || command.authenticates() {
            return Err(Error::generic(format!("'{}' is not allowed in a transaction", command.name)));
        }
        let queue = self.queue.get_or_insert_default();
        if queue.has_failed {
            return Ok(Reply::status("QUEUED"));
        }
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
            *queue = Queue { has_failed: true, ..Queue::default() };
        }
    }

    /// Makes the next `EXEC` fail, because a `WATCH` was refused.
    pub(crate) fn refuse_watch(&mut self) {
        self.watch = Watch::Refused;
    }

    pub(crate) fn discard(&mut self) -> Result<Reply> {
        self.queue.take().ok_or(Error::fixed("ERR DISCARD without MULTI"))?;
        self.unwatch()
    }

    pub(crate) fn unwatch(&mut self) -> Result<Reply> {
        self.watch = Watch::default();
        Ok(Reply::OK)
    }

    pub(crate) async fn watch(&mut self, session: &Session, names: &[Bytes]) -> Result<Reply> {
        if self.is_open() {
            return Err(Error::generic("WATCH inside MULTI is not allowed"));
        }
        let Watch::Keys(watched, bytes) = &mut self.watch else { return Ok(Reply::OK) };
        let (client, database) = (&session.gateway.client, session.database());
        let new = BTreeSet::from_iter(
            names.iter().map(|name| database.key(name)).filter(|key| !watched.contains_key(key)),
        );
        *bytes += new.iter().map(Bytes::len).sum::<usize>();
        let revisions = if watched.len() + new.len() > WATCHED_MAX.0 || *bytes > WATCHED_MAX.1 {
            let (keys, mebibytes) = (WATCHED_MAX.0, WATCHED_MAX.1 >> 20);
            Err(Error::generic(format!("at most {keys} keys, with {mebibytes} MiB of names, can be watched")))
        } else {
            executor::on_each(client, new.iter().cloned().collect(), |key| async move {
                Ok(key.revision().await?)
            })
            .await
        };
        match revisions {
            // A copy does not keep the whole request in memory.
            Ok(revisions) => watched.extend(new.iter().map(|key| Bytes::copy_from_slice(key)).zip(revisions)),
            Err(error) => {
                self.watch = if error.is_temporary() { Watch::Failed } else { Watch::Refused };
                return Err(error);
            }
        }
        Ok(Reply::OK)
    }

    pub(crate) async fn execute(&mut self, session: &mut Session) -> Result<Reply> {
        let queue = self.queue.take().ok_or(Error::fixed("ERR EXEC without MULTI"))?;
        let watched = match std::mem::take(&mut self.watch) {
            _ if queue.has_failed => {
                return Err(Error::fixed("EXECABORT Transaction discarded because of previous errors."));
            }
            Watch::Refused => {
                return Err(Error::fixed("EXECABORT Transaction discarded because WATCH failed."));
            }
            Watch::Failed => return Ok(Reply::NullArray),
            Watch::Keys(watched, _) => watched,
        };
        // Commands such as `SELECT` change a copy of the session, which is dropped if the transaction aborts.
        let (mut plan, mut updated, is_watched) = (Plan::default(), session.clone(), !watched.is_empty());
        for (command, arguments) in queue.commands {
            plan.add(Work::of(&mut updated, command, arguments));
        }
        let replies = match plan.run(&session.gateway, watched).await {
            // After `TRYAGAIN`, go-redis would resend the transaction without its `WATCH`.
            Err(error) if is_watched && error.as_try_again().is_some() => None,
            result => result?,
        };
        let Some(replies) = replies else { return Ok(Reply::NullArray) };
        *session = updated;
        Ok(Reply::Array(replies))
    }
}
