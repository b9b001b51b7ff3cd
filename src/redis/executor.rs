//! Runs the steps of one key atomically, with the cheapest request that can do so: a read, an overwrite, or a
//! read-modify-write.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_client::{AtomicEntry, AtomicKey, Client, Revision, WriteError};

use crate::Gateway;
use crate::commands::Action;
use crate::error::{Error, Result};
use crate::limits::{BATCH_REPLY_BYTES_MAX, BATCH_TIME_MAX, REPLY_BYTES_MAX, UPDATE_TIME_MAX};
use crate::resp::Reply;
use crate::script::Invocation;

/// A function of one key's entry. It has no side effects, because the client library may run it again.
#[derive(Clone)]
pub(crate) enum Step {
    /// An action, and the arguments after the key.
    Command(Action, Vec<Bytes>),
    Script(Invocation),
}

impl Step {
    /// Commands see only the newest of a key's siblings. So only a blind write may replace them, and not if it
    /// `follows_read` of the key in the same transaction.
    fn apply(&self, entry: &mut AtomicEntry, value_bytes_max: usize, follows_read: bool) -> Result<Reply> {
        let mut draft = entry.clone();
        let reply = match self {
            Step::Command(action, arguments) => action.apply(&mut draft, arguments)?,
            Step::Script(invocation) => invocation.run(&mut draft)?,
        };
        draft.check_siblings()?;
        if entry.has_siblings() && !draft.has_siblings() && (follows_read || !self.is_blind(entry)) {
            return Err(WriteError::concurrent_values().into());
        }
        if draft.value().is_some_and(|value| value.len() > value_bytes_max) && draft.value() != entry.value()
        {
            return Err(Error::VALUE_TOO_LARGE);
        }
        *entry = draft;
        Ok(reply)
    }

    fn is_blind(&self, entry: &AtomicEntry) -> bool {
        matches!(self, Step::Command(action, arguments) if action.is_blind(arguments, entry.now()))
    }

    pub(crate) fn may_write(&self) -> bool {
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

/// A handle that does not wait for replicas that have been down for a while. Waiting would hold up the replies
/// for all other keys on the connection.
pub(crate) fn atomic(client: &Client, key: &[u8]) -> AtomicKey {
    let atomic = client.atomic(key);
    if client.is_quorum_down(key) { atomic.wait_for_owners(Duration::ZERO) } else { atomic }
}

type Results = Vec<Result<Reply>>;

/// Applies steps from the front while the time and the size of their replies allow. If `must_progress`, the first
/// step is applied whatever its reply.
fn apply_leading(
    steps: &[Step],
    entry: &mut AtomicEntry,
    value_bytes_max: usize,
    must_progress: bool,
) -> Results {
    let (mut results, mut bytes, started) = (Vec::new(), 0, Instant::now());
    for step in steps {
        let mut draft = entry.clone();
        let result = ReplyBudget::default().admit(step.apply(&mut draft, value_bytes_max, false));
        bytes += result.as_ref().map_or(0, Reply::size);
        if bytes > BATCH_REPLY_BYTES_MAX && !(must_progress && results.is_empty()) {
            break;
        }
        *entry = draft;
        results.push(result);
        if started.elapsed() > BATCH_TIME_MAX {
            break;
        }
    }
    results
}

/// Applies all steps, or none if they would keep the gateway's other clients waiting for too long.
fn apply_all(steps: &[Step], entry: &mut AtomicEntry, value_bytes_max: usize, is_watched: bool) -> Results {
    const TOO_SLOW: Error =
        Error::fixed("ERR the commands on this key exceeded the time limit and changed nothing");
    let budget = ReplyBudget::default();
    let (mut draft, started) = (entry.clone(), Instant::now());
    let mut results = Vec::with_capacity(steps.len());
    for step in steps {
        if started.elapsed() > UPDATE_TIME_MAX {
            return vec![Err(TOO_SLOW); steps.len()];
        }
        // If the key still has siblings, no earlier step was a successful blind write.
        let follows_read = is_watched || !results.is_empty();
        results.push(budget.admit(step.apply(&mut draft, value_bytes_max, follows_read)));
    }
    *entry = draft;
    results
}

/// Runs independent commands together, and returns the replies to the first ones. The others have had no effect.
/// Only if `must_progress` is there at least one reply, which may then be large.
pub(crate) async fn run_leading(
    gateway: &Gateway,
    key: &[u8],
    steps: Vec<Step>,
    must_progress: bool,
) -> Vec<Reply> {
    let (count, limit) = (steps.len(), gateway.value_limit.bytes());
    match request(gateway, key, steps, move |steps, entry| apply_leading(steps, entry, limit, must_progress))
        .await
    {
        Ok(results) => results.into_iter().map(Reply::from).collect(),
        Err(error) => vec![Reply::Error(error); count],
    }
}

/// Returns the result of each step, or an error if the request to the cluster failed.
pub(crate) async fn run(gateway: &Gateway, key: &[u8], steps: Vec<Step>) -> Result<Results> {
    let limit = gateway.value_limit.bytes();
    request(gateway, key, steps, move |steps, entry| apply_all(steps, entry, limit, false)).await
}

async fn request(
    gateway: &Gateway,
    key: &[u8],
    steps: Vec<Step>,
    apply: impl Fn(&[Step], &mut AtomicEntry) -> Results + Send + 'static,
) -> Result<Results> {
    let (client, key) = (&gateway.client, atomic(&gateway.client, key));
    if !steps.iter().any(Step::may_write) {
        return Ok(apply(&steps, &mut key.get().await?));
    }
    if let [Step::Command(Action::Set(parse), arguments)] = &steps[..] {
        let now = client.node_time();
        if let Some((value, ttl)) = parse(arguments, now).ok().and_then(|set| set.into_overwrite(now)) {
            if value.len() > gateway.value_limit.bytes() {
                return Ok(vec![Err(Error::VALUE_TOO_LARGE)]);
            }
            key.set(value, ttl).await?;
            return Ok(vec![Ok(Reply::OK)]);
        }
    }
    Ok(key.update(move |entry| apply(&steps, entry)).await?)
}

pub(crate) async fn run_if_unchanged(
    gateway: &Gateway,
    key: &[u8],
    steps: Vec<Step>,
    revision: Revision,
) -> Result<Option<Results>> {
    let (key, limit) = (atomic(&gateway.client, key), gateway.value_limit.bytes());
    Ok(key
        .update(move |entry| {
            entry.is_unchanged_since(revision).then(|| apply_all(&steps, entry, limit, true))
        })
        .await?)
}

/// Runs several keys concurrently. No more keys are started after a failure, since each of them could wait
/// for its whole deadline.
pub(crate) async fn run_each(
    gateway: &Gateway,
    keys: Vec<(Bytes, Vec<Step>)>,
    budget: &ReplyBudget,
) -> Vec<Results> {
    const SKIPPED: Error = Error::fixed("NOTAPPLIED this key was skipped, because another key failed");
    let has_failed = &AtomicBool::new(false);
    let requests = keys.into_iter().map(|(key, steps)| async move {
        let count = steps.len();
        let results =
            if has_failed.load(Ordering::Relaxed) { Err(SKIPPED) } else { run(gateway, &key, steps).await };
        match results {
            Ok(results) => results.into_iter().map(|result| budget.admit(result)).collect(),
            Err(error) => {
                has_failed.fetch_or(error != Error::IS_A_MAP, Ordering::Relaxed);
                vec![Err(error); count]
            }
        }
    });
    gateway.client.batch(requests).await
}
