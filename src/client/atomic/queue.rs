//! Runs the calls for each key in batches: a Singular Update Queue and a Request Batch (*Patterns of
//! Distributed Systems*).
//!
//! A key with pending calls has one task. The task applies their functions, in order, to the last state that
//! it knows, and sends the result as one conditional write. Calls that arrive meanwhile form the next batch.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::Boxed;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Mutation, Replace, Written};

use super::call::{Access, Call, CallOptions, CallResult, Finished, Function};
use super::entry::AtomicEntry;
use super::recent::RecentWrites;
use super::updater::{Snapshot, Updater};
use crate::cluster::Cluster;
use crate::cluster::node_time::NodeTime;
use crate::error::WriteError;
use crate::lock::lock;
use crate::retry::is_retryable;
use crate::write::outcome::final_response;
use crate::write::plan::Plan;
use crate::write::send::{send, send_for};

/// A batch is closed once its functions have run for this long, so that slow functions do not outlast a
/// reservation or the deadlines of the calls before them.
const BATCH_TIME_MAX: Duration = Duration::from_millis(10);

type Spawner = Box<dyn Fn(Boxed<()>) + Send + Sync>;

#[derive(Default)]
pub(crate) struct Queues {
    /// For each key that has a task, the calls that the task has not picked up yet.
    pending: Mutex<BTreeMap<Bytes, Vec<Call>>>,
    recent: Mutex<RecentWrites>,
    /// `None` selects the platform's executor.
    spawner: RwLock<Option<Spawner>>,
}

impl Queues {
    pub(crate) fn set_spawner(&self, spawner: Spawner) {
        *self.spawner.write().unwrap_or_else(PoisonError::into_inner) = Some(spawner);
    }

    /// Starts a task that runs the application's functions.
    pub(crate) fn spawn(&self, cluster: &Cluster, task: Boxed<()>) {
        match &*self.spawner.read().unwrap_or_else(PoisonError::into_inner) {
            Some(spawn) => spawn(task),
            None => cluster.platform.spawn(task),
        }
    }

    pub(crate) fn is_busy(&self, key: &Bytes) -> bool {
        lock(&self.pending).contains_key(key)
    }
}

/// Applies `function` to the key in one of its next batches.
pub(crate) async fn call(
    cluster: &Arc<Cluster>,
    queues: &Arc<Queues>,
    key: &Bytes,
    function: Function,
    options: CallOptions,
) -> CallResult {
    let (call, caller) = Call::new(function, options);
    push(cluster, queues, key, call);
    caller.result(&*cluster.platform).await
}

/// Queues a call, and starts the key's task if there is none.
fn push(cluster: &Arc<Cluster>, queues: &Arc<Queues>, key: &Bytes, call: Call) {
    match lock(&queues.pending).entry(key.clone()) {
        Entry::Occupied(mut queue) => return queue.get_mut().push(call),
        Entry::Vacant(place) => place.insert(Vec::new()),
    };
    let now = cluster.now();
    let (guess, age) = lock(&queues.recent).take(key, now).unzip();
    let is_live = |guess: &Snapshot| guess.expires.is_none_or(|at| at > cluster.time().at(now));
    let task = KeyTask {
        is_busy: age.is_some_and(|age| age < Replace::BUSY_FOR),
        updated_at: None,
        cluster: Arc::clone(cluster),
        queues: Arc::clone(queues),
        key: key.clone(),
        updater: Updater::guessing(guess.flatten().filter(is_live)),
        calls: VecDeque::from([Queued { call, precedes_snapshot: false }]),
        batch_max: usize::MAX,
    };
    queues.spawn(cluster, Box::pin(task.run()));
}

struct KeyTask {
    cluster: Arc<Cluster>,
    queues: Arc<Queues>,
    key: Bytes,
    updater: Updater,
    /// The calls in order of arrival. A batch is a prefix of them.
    calls: VecDeque<Queued>,
    /// Lowered to single out a call whose value is too large, so that only this call fails.
    batch_max: usize,
    /// Whether this client has just updated the key, so that other replicas would forward to the first one.
    is_busy: bool,
    /// When the last committed update, other than an overwrite, was sent.
    updated_at: Option<Moment>,
}

struct Queued {
    call: Call,
    /// Whether the call was made before the request that produced the updater's snapshot. If so, the
    /// snapshot is a linearizable read for this call.
    precedes_snapshot: bool,
}

impl KeyTask {
    async fn run(mut self) {
        while self.collect_calls() {
            self.run_batch().await;
        }
    }

    /// Drops the calls that have timed out, and picks up new ones. If there are none left, unregisters the
    /// task and returns `false`.
    fn collect_calls(&mut self) -> bool {
        let now = self.cluster.now();
        loop {
            self.calls.retain(|Queued { call, .. }| now < call.options.deadline && !call.is_abandoned());
            let mut queues = lock(&self.queues.pending);
            let new = queues.get_mut(&self.key).map(std::mem::take).unwrap_or_default();
            if new.is_empty() {
                if self.calls.is_empty() {
                    if let Some((snapshot, at)) = self.updater.snapshot().zip(self.updated_at) {
                        lock(&self.queues.recent).insert(&self.key, snapshot, at);
                    }
                    queues.remove(&self.key);
                }
                return !self.calls.is_empty();
            }
            self.calls.extend(new.into_iter().map(|call| Queued { call, precedes_snapshot: false }));
        }
    }

    async fn run_batch(&mut self) {
        let time = self.cluster.time();
        let now = time.at(self.cluster.now());
        let is_overwrite = self.calls[0].call.options.access == Access::Overwrite;
        let mut entry = match self.updater.snapshot() {
            _ if is_overwrite => AtomicEntry::new(None, None, now),
            Some(snapshot) => AtomicEntry::of(snapshot, now),
            None => return self.fetch().await,
        };
        let size = self.apply_functions(&mut entry);
        let (value, expires) = (entry.value().cloned(), entry.expires());
        match size {
            0 => {}
            _ if is_overwrite => self.write(size, Replace::overwrite(value, expires), time).await,
            _ if entry.is_changed => self.write(size, self.updater.replace(value, expires), time).await,
            _ => self.finish_reads(size).await,
        }
    }

    /// Applies the first calls to `entry`, and returns how many of them make up the batch.
    fn apply_functions(&mut self, entry: &mut AtomicEntry) -> usize {
        let (until, w) = (self.cluster.now() + BATCH_TIME_MAX, self.calls[0].call.options.w);
        let mut size = 0;
        for Queued { call, .. } in self.calls.iter_mut().take(self.batch_max) {
            if (size > 0 && self.cluster.now() > until) || call.options.w != w || !call.join_batch() {
                break;
            }
            (call.function)(entry);
            size += 1;
        }
        size
    }

    async fn write(&mut self, size: usize, request: Replace, time: NodeTime) {
        let (sent, is_update) = (self.cluster.now(), self.calls[0].call.options.access == Access::Update);
        let is_unconfirmed = is_update && !self.calls[0].precedes_snapshot;
        match self.send(size, request, time).await {
            Ok(Some(written)) => {
                if is_update {
                    (self.is_busy, self.updated_at) = (true, Some(sent));
                }
                self.batch_max = self.batch_max.saturating_mul(2);
                self.finish_successfully(size, Some(&written));
            }
            Ok(None) => self.dissolve(size),
            Err(WriteError::NotApplied { problem }) if problem.code == Code::ValueTooLarge && size > 1 => {
                self.batch_max = size / 2;
                self.dissolve(size);
            }
            // The current state might not cause this error.
            Err(WriteError::NotApplied { problem }) if is_unconfirmed && !is_retryable(problem.code) => {
                self.dissolve(size)
            }
            // The functions have used a wrong estimate of node time.
            Err(WriteError::NotApplied { .. }) if !time.agrees_with(self.cluster.time()) => {
                self.dissolve(size)
            }
            // After an unknown outcome, running the functions again could apply them twice.
            Err(error) => self.finish(size, &Err(error)),
        }
    }

    /// Completes a batch that changed nothing. No write confirms that the snapshot is still current, so the
    /// calls that are newer than the snapshot need another one.
    async fn finish_reads(&mut self, size: usize) {
        self.dissolve(size);
        let served = self.calls.iter().take(size).take_while(|queued| queued.precedes_snapshot).count();
        self.finish_successfully(served, None);
        if served < size {
            self.fetch().await;
        }
    }

    async fn fetch(&mut self) {
        let w = self.calls[0].call.options.w;
        let size = self.calls.iter().take_while(|queued| queued.call.options.w == w).count();
        match send_for(&self.cluster, self.plan(size, Mutation::Fetch)).await {
            Ok(fetched) => {
                self.updater.on_fetched(&fetched.value);
                self.calls.iter_mut().for_each(|queued| queued.precedes_snapshot = true);
            }
            Err(failed) => {
                self.updater = Updater::default();
                self.finish(size, &Err(WriteError::NotApplied { problem: failed.failure.problem }));
            }
        }
    }

    /// A request on behalf of the first `size` calls, which is retried for as long as any of them waits.
    fn plan(&self, size: usize, mutation: Mutation) -> Plan {
        let (now, batch) =
            (self.cluster.now(), || self.calls.iter().take(size).map(|queued| queued.call.options));
        let mut plan = Plan::new(&self.cluster, self.key.clone(), mutation);
        (plan.w, plan.is_key_busy) = (self.calls[0].call.options.w, self.is_busy);
        plan.options.deadline = batch().map(|call| call.deadline.since(now)).max().unwrap_or_default();
        plan.options.wait_for_owners = batch().map(|call| call.wait_for_owners).max().unwrap_or_default();
        plan
    }

    /// `time` is the estimate that the functions have used. Returns the response if the request was applied.
    async fn send(
        &mut self,
        size: usize,
        request: Replace,
        time: NodeTime,
    ) -> Result<Option<Written>, WriteError> {
        let plan = Plan { computed_at: Some(time), ..self.plan(size, Mutation::Replace(request.clone())) };
        let response = final_response(send(&self.cluster, plan).await)
            .inspect_err(|_| self.updater = Updater::default())?;
        self.calls.iter_mut().for_each(|queued| queued.precedes_snapshot = true);
        Ok(self.updater.on_response(request, &response).then_some(response))
    }

    fn finish_successfully(&mut self, size: usize, written: Option<&Written>) {
        let snapshot = self.updater.snapshot().expect("every final response yields a snapshot");
        let acks = written.map(|written| written.acks[..].into()).unwrap_or_default();
        let finished = Finished { revision: snapshot.revision, dot: None, context: None, acks };
        let (dot, context) =
            written.map(|written| (written.dot, written.context.clone())).unwrap_or_default();
        self.finish(size.saturating_sub(1), &Ok(finished.clone()));
        self.finish(size.min(1), &Ok(Finished { dot, context, ..finished }));
    }

    /// Makes the calls of a batch that had no effect wait for the next one.
    fn dissolve(&self, size: usize) {
        self.calls.iter().take(size).for_each(|queued| queued.call.leave_batch());
    }

    fn finish(&mut self, size: usize, result: &CallResult) {
        self.calls.drain(..size).for_each(|queued| queued.call.finish(result.clone()));
    }
}
