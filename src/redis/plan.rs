//! Splits commands into steps that each touch one key, and assembles the replies from the steps' results.
//!
//! ```text
//! MSET a 1 b 2        key a:  SET 1, EXPIRE 60      one atomic update
//! EXPIRE a 60    ─▶   key b:  SET 2, GET            another one, run concurrently
//! GET b
//! ```

use bytes::Bytes;
use indexmap::IndexMap;
use starling_client::{AtomicEntry, Client, Revision};

use crate::commands::arguments::groups;
use crate::commands::{Combine, Command, Control, Kind};
use crate::error::{Error, Result};
use crate::executor::{self, ReplyBudget, Step};
use crate::resp::Reply;
use crate::script::Invocation;
use crate::session::Session;

/// A single command, consecutive pipelined commands on one key, or a transaction.
#[derive(Default)]
pub(crate) struct Plan {
    /// Each key's steps, in command order.
    steps: IndexMap<Bytes, Vec<Step>>,
    /// One per command.
    replies: Vec<PendingReply>,
    budget: ReplyBudget,
}

enum PendingReply {
    /// The command does not need the cluster, or is invalid.
    Ready(Result<Reply>),
    /// The result of the next step of the key with this index.
    Key(usize),
    Keys {
        indexes: Vec<usize>,
        combine: Combine,
        writes: bool,
    },
}

impl Plan {
    /// Adds a command. One that touches no key runs immediately, so a `SELECT` affects the commands after it.
    pub(crate) fn add(&mut self, session: &mut Session, command: &Command, arguments: Vec<Bytes>) {
        let reply = match self.split(session, command, arguments) {
            Ok(PendingReply::Ready(result)) => PendingReply::Ready(self.budget.admit(result)),
            Ok(pending) => pending,
            Err(error) => PendingReply::Ready(Err(error)),
        };
        self.replies.push(reply);
    }

    fn split(
        &mut self,
        session: &mut Session,
        command: &Command,
        mut arguments: Vec<Bytes>,
    ) -> Result<PendingReply> {
        Ok(match command.kind {
            Kind::Key(action) => {
                let key = session.key(&arguments.remove(0));
                PendingReply::Key(self.push(key, Step::Command(action, arguments)))
            }
            Kind::EachKey { action, stride, combine } => {
                let indexes = groups(&arguments, stride, command.name)?
                    .map(|group| {
                        self.push(session.key(&group[0]), Step::Command(action, group[1..].to_vec()))
                    })
                    .collect();
                PendingReply::Keys { indexes, combine, writes: action.writes() }
            }
            Kind::Script { by_digest } => {
                let invocation = Invocation::parse(
                    &session.gateway.scripts,
                    by_digest,
                    &arguments,
                    session.access()?.role,
                )?;
                match invocation.key_name() {
                    Some(name) => PendingReply::Key(self.push(session.key(name), Step::Script(invocation))),
                    None => {
                        let now = session.gateway.client.node_time();
                        PendingReply::Ready(invocation.run(&mut AtomicEntry::new(None, None, now)))
                    }
                }
            }
            Kind::Stateless(run) => PendingReply::Ready(run(session.gateway.client.node_time(), &arguments)),
            Kind::Local(run) => PendingReply::Ready(run(session, &arguments)),
            // Queued in a transaction, whose `EXEC` ends the watch anyway.
            Kind::Control(Control::Unwatch) => PendingReply::Ready(Ok(Reply::OK)),
            Kind::Keyspace(_) | Kind::Control(_) => unreachable!("the dispatcher runs these commands itself"),
        })
    }

    /// Appends a step, and returns the index of its key.
    fn push(&mut self, key: Bytes, step: Step) -> usize {
        let entry = self.steps.entry(key);
        let index = entry.index();
        entry.or_default().push(step);
        index
    }

    /// Returns one reply per command. A plan with one key fails as a whole. With several keys, only the
    /// commands on the failed keys get an error.
    pub(crate) async fn run(mut self, client: &Client) -> Result<Vec<Reply>> {
        let results = if self.steps.len() > 1 {
            // Boxed, so that the state of this rare case does not enlarge every connection's task.
            Box::pin(executor::run_each(client, self.steps.into_iter().collect(), &self.budget)).await
        } else if let Some((key, steps)) = self.steps.pop() {
            vec![executor::run(client, &key, steps).await?]
        } else {
            Vec::new()
        };
        Ok(assemble(self.replies, results))
    }

    /// Like [`run`](Plan::run), but returns `None` and does nothing if `key` may have changed since
    /// `revision`.
    pub(crate) async fn run_if_unchanged(
        mut self,
        client: &Client,
        key: &Bytes,
        revision: Revision,
    ) -> Result<Option<Vec<Reply>>> {
        let steps = self.steps.swap_remove(key).unwrap_or_default();
        if !self.steps.is_empty() {
            return Err(Error::fixed(
                "EXECABORT Transaction discarded: after WATCH it may use only the watched key, because \
                 Starling has no atomic operations on several keys",
            ));
        }
        let results = executor::run_if_unchanged(client, key, steps, revision).await?;
        Ok(results.map(|results| assemble(self.replies, vec![results])))
    }
}

fn assemble(replies: Vec<PendingReply>, results_by_key: Vec<Vec<Result<Reply>>>) -> Vec<Reply> {
    let mut results_by_key: Vec<_> = results_by_key.into_iter().map(Vec::into_iter).collect();
    let mut next = |index: usize| results_by_key[index].next().expect("every step has a result");
    let results = replies.into_iter().map(|reply| match reply {
        PendingReply::Ready(result) => result,
        PendingReply::Key(index) => next(index),
        PendingReply::Keys { indexes, combine, writes } => {
            let may_be_partial = writes && indexes.len() > 1;
            // Take all results even if one is an error, or later commands would receive them.
            let results: Vec<_> = indexes.into_iter().map(&mut next).collect();
            combine
                .apply(results.into_iter())
                .map_err(|error| if may_be_partial { error.partial() } else { error })
        }
    });
    results.map(Reply::from).collect()
}
