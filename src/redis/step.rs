//! A command or script on keys, as a function of a [`View`]. It has no side effects, because it may run again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use smallvec::SmallVec;
use starling_client::{AtomicEntry, WallTime};

use crate::commands::{Action, Combine, Command, Kind, Set};
use crate::error::{Error, Result};
use crate::limits::{BATCH_REPLY_BYTES_MAX, BATCH_TIME_MAX, REPLY_BYTES_MAX, UPDATE_TIME_MAX};
use crate::namespace::Database;
use crate::resp::Reply;
use crate::script::Invocation;
use crate::view::View;

pub(crate) type Results = Vec<Result<Reply>>;

pub(crate) struct Step {
    /// The keys that the step is expected to use, in order and without repetitions. A script may use others.
    pub(crate) keys: SmallVec<[Bytes; 1]>,
    database: Database,
    call: Call,
}

enum Call {
    Command(&'static Command, Vec<Bytes>),
    Script(Invocation),
}

impl Step {
    pub(crate) fn command(database: Database, command: &'static Command, arguments: Vec<Bytes>) -> Arc<Step> {
        let mut keys = SmallVec::from_iter(command.key_names(&arguments).map(|name| database.key(name)));
        keys.sort_unstable();
        keys.dedup();
        Arc::new(Step { keys, database, call: Call::Command(command, arguments) })
    }

    pub(crate) fn script(database: Database, invocation: Invocation) -> Arc<Step> {
        let keys = invocation.likely_key(&database).into_iter().collect();
        Arc::new(Step { keys, database, call: Call::Script(invocation) })
    }

    pub(crate) fn may_write(&self) -> bool {
        match &self.call {
            Call::Command(command, _) => command.writes(),
            Call::Script(invocation) => invocation.may_write(),
        }
    }

    /// The action, if the step applies one to each of its [keys](Step::keys), and uses no others.
    pub(crate) fn action(&self) -> Option<Action> {
        match self.call {
            Call::Command(Command { kind: Kind::Key(action) | Kind::EachKey { action, .. }, .. }, _) => {
                Some(*action)
            }
            _ => None,
        }
    }

    /// Whether the step replaces its keys without reading them.
    pub(crate) fn overwrites(&self, now: WallTime) -> bool {
        match &self.call {
            Call::Command(Command { kind: Kind::EachKey { action: Action::Set(_), .. }, .. }, _) => true,
            _ => self.as_set(now).is_some_and(|set| set.is_blind()),
        }
    }

    /// The value and its TTL, if the step only stores them in one key.
    pub(crate) fn as_overwrite(&self, now: WallTime) -> Option<(Bytes, Option<Duration>)> {
        self.as_set(now)?.into_overwrite(now)
    }

    /// The reply as a function of the entry, if the step only reads one key.
    pub(crate) fn as_read(&self) -> Option<impl Fn(&AtomicEntry) -> Result<Reply>> {
        let Call::Command(Command { kind: Kind::Key(Action::Read(read)), .. }, arguments) = &self.call else {
            return None;
        };
        Some(|entry: &AtomicEntry| ReplyBudget::default().admit(read(entry, &arguments[1..])))
    }

    fn as_set(&self, now: WallTime) -> Option<Set> {
        let Call::Command(command, arguments) = &self.call else { return None };
        match command.kind {
            Kind::Key(Action::Set(parse)) => parse(&arguments[1..], now).ok(),
            Kind::EachKey { action: Action::Set(parse), stride, .. } if stride == arguments.len() => {
                parse(&arguments[1..], now).ok()
            }
            _ => None,
        }
    }

    /// Splits a write of many independent keys.
    pub(crate) fn halves(&self) -> Option<([Arc<Step>; 2], Combine)> {
        let Call::Command(command, arguments) = &self.call else { return None };
        let Kind::EachKey { action, stride, combine } = command.kind else { return None };
        let (first, second) = arguments.split_at(arguments.len() / stride / 2 * stride);
        let half = |arguments: &[Bytes]| Step::command(self.database.clone(), command, arguments.to_vec());
        (action.writes() && !first.is_empty()).then(|| ([first, second].map(half), combine))
    }

    /// Leaves the step's changes in the view's draft. A step that fails has none.
    fn draft(&self, view: &mut View, value_bytes_max: usize) -> Result<Reply> {
        view.database = self.database.clone();
        let result = match &self.call {
            Call::Command(command, arguments) => command.apply(view, arguments),
            Call::Script(invocation) => invocation.run(view),
        };
        result
            .and_then(|reply| view.check_draft(value_bytes_max).map(|()| reply))
            .inspect_err(|_| view.discard_draft())
    }
}

/// Limits the total size of replies that are held in memory together.
#[derive(Default)]
pub(crate) struct ReplyBudget(usize);

impl ReplyBudget {
    pub(crate) fn admit(&mut self, result: Result<Reply>) -> Result<Reply> {
        let reply = result?;
        self.0 += reply.size();
        if self.0 > REPLY_BYTES_MAX { Err(Error::REPLY_TOO_LARGE) } else { Ok(reply) }
    }
}

/// Applies independent steps from the front, while the view has their keys, and the time and the size of their replies
/// allow. If `is_first`, no earlier reply is waiting, and the first step's may have any size.
pub(crate) fn apply_leading(
    steps: &[Arc<Step>],
    view: &mut View,
    value_bytes_max: usize,
    is_first: bool,
) -> Vec<Reply> {
    let (mut replies, mut bytes, started) = (Vec::new(), 0, Instant::now());
    for step in steps {
        view.half_read.clear();
        let reply = Reply::from(ReplyBudget::default().admit(step.draft(view, value_bytes_max)));
        bytes += reply.size();
        if view.is_incomplete || (bytes > BATCH_REPLY_BYTES_MAX && !(is_first && replies.is_empty())) {
            break;
        }
        view.keep_draft();
        replies.push(reply);
        if started.elapsed() > BATCH_TIME_MAX {
            break;
        }
    }
    replies
}

/// Applies all steps, or none if they would keep the gateway's other clients waiting for too long. Returns `None`, and
/// applies none either, if the view is incomplete.
pub(crate) fn apply_all(steps: &[Arc<Step>], view: &mut View, value_bytes_max: usize) -> Option<Results> {
    const TOO_SLOW: Error = Error::fixed("ERR the transaction exceeded the time limit and changed nothing");
    let (mut budget, started) = (ReplyBudget::default(), Instant::now());
    let (original, mut results) = (view.entries.clone(), Vec::with_capacity(steps.len()));
    for step in steps {
        if started.elapsed() > UPDATE_TIME_MAX {
            view.entries = original;
            return Some(vec![Err(TOO_SLOW); steps.len()]);
        }
        results.push(budget.admit(step.draft(view, value_bytes_max)));
        view.keep_draft();
    }
    if view.is_incomplete {
        view.entries = original;
    }
    (!view.is_incomplete).then_some(results)
}
