//! Splits commands into steps that each touch one key, and assembles the replies from the steps' results.
//!
//! ```text
//! MSET a 1 b 2        key a:  SET 1, EXPIRE 60      one atomic update
//! EXPIRE a 60    ─▶   key b:  SET 2, GET            another one, run concurrently
//! GET b
//! ```

use bytes::Bytes;
use indexmap::IndexMap;
use starling_client::{AtomicEntry, Revision};

use crate::Gateway;
use crate::commands::{Combine, Command, Control, Kind};
use crate::error::Result;
use crate::executor::{self, ReplyBudget, Step};
use crate::resp::Reply;
use crate::script::Invocation;
use crate::session::Session;

/// The steps that one command runs on the cluster.
pub(crate) enum Work {
    /// Nothing, or the command is invalid.
    Done(Result<Reply>),
    Key(Bytes, Step),
    Keys {
        steps: Vec<(Bytes, Step)>,
        combine: Combine,
        writes: bool,
    },
}

impl Work {
    /// A command that touches no key runs immediately, so a `SELECT` affects the commands after it.
    pub(crate) fn of(session: &mut Session, command: &Command, arguments: Vec<Bytes>) -> Work {
        Work::split(session, command, arguments).unwrap_or_else(|error| Work::Done(Err(error)))
    }

    fn split(session: &mut Session, command: &Command, mut arguments: Vec<Bytes>) -> Result<Work> {
        Ok(match command.kind {
            Kind::Key(action) => {
                Work::Key(session.key(&arguments.remove(0)), Step::Command(action, arguments))
            }
            Kind::EachKey { action, stride, combine } => {
                let step =
                    |group: &[Bytes]| (session.key(&group[0]), Step::Command(action, group[1..].to_vec()));
                let steps = Vec::from_iter(combine.split(&arguments, stride, command.name)?.map(step));
                if matches!(combine, Combine::Last) && steps.iter().any(|(key, _)| *key != steps[0].0) {
                    session.gateway.allowed.check_non_atomic(
                        command.name,
                        "ERR",
                        format!("'{}'", command.name),
                    )?;
                }
                Work::Keys { steps, combine, writes: action.writes() }
            }
            Kind::Script(form) => {
                let (scripts, role) = (&session.application.scripts, session.access()?.role);
                let invocation = Invocation::parse(scripts, form, &arguments, role)?;
                match invocation.key_name() {
                    Some(name) => Work::Key(session.key(name), Step::Script(invocation)),
                    None => {
                        let now = session.gateway.client.node_time();
                        Work::Done(invocation.run(&mut AtomicEntry::new(None, None, now)))
                    }
                }
            }
            Kind::Stateless(run) => Work::Done(run(session.gateway.client.node_time(), &arguments)),
            Kind::Local(run) => Work::Done(run(session, &arguments)),
            // Queued in a transaction, whose `EXEC` ends the watch anyway.
            Kind::Control(Control::Unwatch) => Work::Done(Ok(Reply::OK)),
            Kind::Keyspace(_) | Kind::Control(_) => unreachable!("the dispatcher runs these commands itself"),
        })
    }

    pub(crate) fn key_count(&self) -> usize {
        match self {
            Work::Done(_) => 0,
            Work::Key(..) => 1,
            Work::Keys { steps, .. } => steps.len(),
        }
    }

    pub(crate) async fn run(self, gateway: &Gateway) -> Reply {
        let mut plan = Plan::default();
        plan.add(self);
        plan.run(gateway).await.map(|mut replies| replies.remove(0)).into()
    }
}

/// A single command, or a transaction.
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
    pub(crate) fn add(&mut self, work: Work) {
        let reply = match work {
            Work::Done(result) => PendingReply::Ready(self.budget.admit(result)),
            Work::Key(key, step) => PendingReply::Key(self.push(key, step)),
            Work::Keys { steps, combine, writes } => {
                let indexes = steps.into_iter().map(|(key, step)| self.push(key, step)).collect();
                PendingReply::Keys { indexes, combine, writes }
            }
        };
        self.replies.push(reply);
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
    pub(crate) async fn run(mut self, gateway: &Gateway) -> Result<Vec<Reply>> {
        let results = if self.steps.len() > 1 {
            executor::run_each(gateway, self.steps.into_iter().collect(), &self.budget).await
        } else if let Some((key, steps)) = self.steps.pop() {
            vec![executor::run(gateway, &key, steps).await?]
        } else {
            Vec::new()
        };
        Ok(assemble(self.replies, results))
    }

    /// Like [`run`](Plan::run), but returns `None` and does nothing if `key` may have changed since
    /// `revision`. The plan must use no other key.
    pub(crate) async fn run_if_unchanged(
        mut self,
        gateway: &Gateway,
        key: &Bytes,
        revision: Revision,
    ) -> Result<Option<Vec<Reply>>> {
        let steps = self.steps.swap_remove(key).unwrap_or_default();
        let results = executor::run_if_unchanged(gateway, key, steps, revision).await?;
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
