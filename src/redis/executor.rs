//! Runs the steps of one key atomically, with the cheapest request that can do so: a read, an overwrite, or a
//! read-modify-write.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use starling_client::{AtomicEntry, Client, Revision};

use crate::commands::Action;
use crate::error::{Error, Result};
use crate::limits::{REPLY_BYTES_MAX, UPDATE_TIME_MAX};
use crate::resp::Reply;
use crate::script::Invocation;

/// A function of one key's entry. It has no side effects, because the client library may run it again.
pub(crate) enum Step {
    /// An action, and the arguments after the key.
    Command(Action, Vec<Bytes>),
    Script(Invocation),
}

impl Step {
    fn apply(&self, entry: &mut AtomicEntry) -> Result<Reply> {
        match self {
            Step::Command(action, arguments) => action.apply(entry, arguments),
            Step::Script(invocation) => invocation.run(entry),
        }
    }

    fn may_write(&self) -> bool {
        match self {
            Step::Command(action, _) => action.writes(),
            Step::Script(invocation) => invocation.may_write(),
        }
    }
}

/// Limits the total size of replies that are held in memory together.
#[derive(Default)]
pub(crate) struct ReplyBudget(AtomicUsize);

impl ReplyBudget {
    pub(crate) fn admit(&self, result: Result<Reply>) -> Result<Reply> {
        let reply = result?;
        let size = reply.size();
        let total = self.0.fetch_add(size, Ordering::Relaxed) + size;
        if total > REPLY_BYTES_MAX { Err(Error::REPLY_TOO_LARGE) } else { Ok(reply) }
    }
}

/// Applies all steps, or none if they would keep the gateway's other clients waiting for too long.
fn apply(steps: &[Step], entry: &mut AtomicEntry) -> Vec<Result<Reply>> {
    const TOO_SLOW: Error =
        Error::fixed("ERR the commands on this key exceeded the time limit and changed nothing");
    let budget = ReplyBudget::default();
    if let [step] = steps {
        return vec![budget.admit(step.apply(entry))];
    }
    let (mut draft, started) = (entry.clone(), Instant::now());
    let mut results = Vec::with_capacity(steps.len());
    for step in steps {
        if started.elapsed() > UPDATE_TIME_MAX {
            return vec![Err(TOO_SLOW); steps.len()];
        }
        results.push(budget.admit(step.apply(&mut draft)));
    }
    *entry = draft;
    results
}

/// Returns the result of each step, or an error if the request to the cluster failed.
pub(crate) async fn run(client: &Client, key: &[u8], steps: Vec<Step>) -> Result<Vec<Result<Reply>>> {
    let key = client.atomic(key);
    if !steps.iter().any(Step::may_write) {
        return Ok(apply(&steps, &mut key.get().await?));
    }
    if let [Step::Command(Action::Set(parse), arguments)] = &steps[..] {
        let now = client.node_time();
        if let Some((value, ttl)) = parse(arguments, now).ok().and_then(|set| set.into_overwrite(now)) {
            key.set(value, ttl).await?;
            return Ok(vec![Ok(Reply::OK)]);
        }
    }
    Ok(key.update(move |entry| apply(&steps, entry)).await?)
}

pub(crate) async fn run_if_unchanged(
    client: &Client,
    key: &[u8],
    steps: Vec<Step>,
    revision: Revision,
) -> Result<Option<Vec<Result<Reply>>>> {
    let key = client.atomic(key);
    Ok(key.update(move |entry| entry.is_unchanged_since(revision).then(|| apply(&steps, entry))).await?)
}

/// Runs several keys concurrently. No more keys are started after a failure, since each of them could wait
/// for its whole deadline.
pub(crate) async fn run_each(
    client: &Client,
    keys: Vec<(Bytes, Vec<Step>)>,
    budget: &ReplyBudget,
) -> Vec<Vec<Result<Reply>>> {
    const SKIPPED: Error = Error::fixed("TRYAGAIN this key was skipped, because another key failed");
    let has_failed = &AtomicBool::new(false);
    let requests = keys.into_iter().map(|(key, steps)| async move {
        let count = steps.len();
        let results =
            if has_failed.load(Ordering::Relaxed) { Err(SKIPPED) } else { run(client, &key, steps).await };
        match results {
            Ok(results) => results.into_iter().map(|result| budget.admit(result)).collect(),
            Err(error) => {
                has_failed.store(true, Ordering::Relaxed);
                vec![Err(error); count]
            }
        }
    });
    client.batch(requests).await
}
