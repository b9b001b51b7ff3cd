//! `MULTI`, `EXEC` and `WATCH`: commands are queued in the gateway, and then run as one [`Plan`].

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_lite::future;
use starling_client::Revision;

use crate::commands::{Command, Kind, Unsupported};
use crate::error::{Error, Result};
use crate::executor;
use crate::limits::{QUEUED_COMMANDS_MAX, REQUEST_BYTES_MAX};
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
#[derive(Default)]
enum Watch {
    #[default]
    None,
    Key(Bytes, Revision),
    /// The cluster was unavailable. The key counts as changed, so that the client's retry loop starts over.
    /// redis-py returns such a connection to its pool without `UNWATCH`, so other keys are not affected.
    Failed(Bytes),
    /// The `WATCH` can never succeed, so a retry loop would not end.
    Refused,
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
            let rule = format!("'{}' is not allowed in a transaction", command.name);
            return Err(Unsupported::SeveralKeys.across_keys(command.name, rule));
        }
        // Queued commands are authorised now, so they must run under the same token.
        if command.authenticates() {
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
        self.watch = Watch::None;
        Ok(Reply::OK)
    }

    pub(crate) async fn watch(&mut self, session: &Session, names: &[Bytes]) -> Result<Reply> {
        let several_keys = || Unsupported::SeveralKeys.across_keys("watch", "only one key can be watched");
        if self.is_open() {
            return Err(Error::generic("WATCH inside MULTI is not allowed"));
        }
        let key = session.key(&names[0]);
        // Every early return below leaves the watch refused, unless it says otherwise.
        self.watch = match std::mem::replace(&mut self.watch, Watch::Refused) {
            _ if names.iter().any(|name| *name != names[0]) => return Err(several_keys()),
            Watch::Key(watched, _) if watched != key => return Err(several_keys()),
            Watch::Failed(watched) if watched == key => Watch::Failed(key),
            earlier @ (Watch::Key(..) | Watch::Refused) => earlier,
            Watch::None | Watch::Failed(_) => {
                let revision = executor::atomic(&session.gateway.client, &key).revision().await;
                let revision = revision.map_err(Error::from);
                if revision.as_ref().is_err_and(Error::is_temporary) {
                    self.watch = Watch::Failed(key.clone());
                }
                Watch::Key(key, revision?)
            }
        };
        Ok(Reply::OK)
    }

    pub(crate) async fn execute(&mut self, session: &mut Session) -> Result<Reply> {
        let queue = self.queue.take().ok_or(Error::fixed("ERR EXEC without MULTI"))?;
        let watch = std::mem::take(&mut self.watch);
        if queue.has_failed {
            return Err(Error::fixed("EXECABORT Transaction discarded because of previous errors."));
        }
        if let Watch::Refused = watch {
            return Err(Error::fixed("EXECABORT Transaction discarded because WATCH failed."));
        }
        // Commands such as `SELECT` change a copy of the session, which is dropped if the transaction aborts.
        let (mut plan, mut updated) = (Plan::default(), session.clone());
        // A command that is refused for its keys has no steps, but the other commands must not run without it.
        let mut keys = BTreeSet::new();
        for (command, arguments) in queue.commands {
            keys.extend(command.key_names(&arguments).map(|name| updated.key(name)));
            plan.add(Work::of(&mut updated, command, arguments));
            // A script without a key has just run, so give other connections a turn.
            if let Kind::Script { .. } = command.kind {
                future::yield_now().await;
            }
        }
        let gateway = &session.gateway;
        let replies = match watch {
            Watch::Key(watched, _) if keys.iter().any(|key| *key != watched) => {
                Unsupported::SeveralKeys.report("exec");
                return Err(Error::fixed(
                    "EXECABORT Transaction discarded: after WATCH it may use only the watched key, because \
                     Starling has no atomic operations on several keys",
                ));
            }
            // After `TRYAGAIN`, go-redis would resend the transaction without its `WATCH`.
            Watch::Key(key, revision) => match plan.run_if_unchanged(gateway, &key, revision).await {
                Err(error) if error.as_try_again().is_some() => None,
                result => result?,
            },
            Watch::Failed(key) if keys.is_empty() || keys.contains(&key) => None,
            _ => {
                if keys.len() > 1 {
                    gateway.allowed.check_non_atomic("multi", "EXECABORT", "Transaction discarded: MULTI")?;
                }
                Some(plan.run(gateway).await?)
            }
        };
        let Some(replies) = replies else { return Ok(Reply::NullArray) };
        *session = updated;
        Ok(Reply::Array(replies))
    }
}
