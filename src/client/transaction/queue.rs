//! Forms batches of transactions: a Request Batch (*Patterns of Distributed Systems*).
//!
//! A transaction keeps a key for five ballots, which would allow only some hundred a second on a busy key. So it waits in the
//! client while it shares a key with an earlier one, and the waiting transactions that share keys then run as one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use super::batch;
use super::request::{Ending, Request, TransactionCall};
use crate::atomic::call::{Call, CallOptions, CallResult};
use crate::atomic::queue::Queues;
use crate::cluster::Cluster;
use crate::lock::lock;

/// A batch has no more keys than this, unless it is a single transaction.
const BATCH_KEYS_MAX: usize = 128;

const BATCH_CALLS_MAX: usize = 1_024;

#[derive(Default)]
pub(crate) struct TransactionQueue {
    state: Mutex<State>,
    ballot_time: Mutex<Duration>,
}

#[derive(Default)]
struct State {
    /// The keys of the batches that have not settled.
    busy: BTreeSet<Bytes>,
    /// In order of arrival.
    waiting: Vec<TransactionCall>,
    /// The keys of the waiting calls. Later calls must not take them first.
    wanted: BTreeSet<Bytes>,
}

#[derive(Default)]
struct Batch {
    keys: BTreeSet<Bytes>,
    calls: Vec<TransactionCall>,
}

/// Runs the transaction in one of the next batches. `executor` starts their tasks.
pub(crate) async fn call(
    cluster: &Arc<Cluster>,
    (queue, executor): (&Arc<TransactionQueue>, &Arc<Queues>),
    request: Request,
    options: CallOptions,
) -> CallResult<Ending> {
    request.check_size()?;
    let gives_up_at = request.gives_up_at;
    let (call, caller) = Call::new(request, options);
    let batches = lock(&queue.state).admit([call]);
    start(batches, cluster, queue, executor);
    match gives_up_at {
        Some(at) => caller
            .result_unless_waiting(at, &*cluster.platform)
            .await
            .unwrap_or(Ok(Ending::GaveUp(Vec::new()))),
        None => caller.result(&*cluster.platform).await,
    }
}

impl TransactionQueue {
    /// The number of keys of the batches that have not settled.
    pub(crate) fn busy_keys(&self) -> usize {
        lock(&self.state).busy.len()
    }

    pub(crate) fn is_busy(&self, key: &Bytes) -> bool {
        let state = lock(&self.state);
        state.busy.contains(key) || state.wanted.contains(key)
    }
}

fn start(batches: Vec<Batch>, cluster: &Arc<Cluster>, queue: &Arc<TransactionQueue>, executor: &Arc<Queues>) {
    for Batch { keys, calls } in batches {
        let shared = (Arc::clone(cluster), Arc::clone(queue), Arc::clone(executor));
        let task = async move {
            let (cluster, queue, executor) = shared;
            batch::run(&cluster, &queue.ballot_time, calls).await;
            let batches = lock(&queue.state).on_settled(&keys);
            start(batches, &cluster, &queue, &executor);
        };
        executor.spawn(cluster, Box::pin(task));
    }
}

impl State {
    fn on_settled(&mut self, keys: &BTreeSet<Bytes>) -> Vec<Batch> {
        keys.iter().for_each(|key| _ = self.busy.remove(key));
        if keys.is_disjoint(&self.wanted) {
            return Vec::new();
        }
        self.wanted.clear();
        let waiting = std::mem::take(&mut self.waiting);
        self.admit(waiting.into_iter().filter(|call| !call.is_abandoned()))
    }

    /// Returns the batches that can start now, and queues the other calls.
    fn admit(&mut self, calls: impl IntoIterator<Item = TransactionCall>) -> Vec<Batch> {
        let (mut batches, mut batch_of) = (Vec::<Batch>::new(), BTreeMap::<Bytes, usize>::new());
        for call in calls {
            let keys = || call.function.keys.keys();
            let shared = BTreeSet::from_iter(keys().filter_map(|key| batch_of.get(key).copied()));
            let is_free = keys().all(|key| !self.busy.contains(key) && !self.wanted.contains(key));
            let new_keys = keys().filter(|key| !batch_of.contains_key(*key)).count();
            if !is_free || !may_join(&call, new_keys, shared.iter().map(|index| &batches[*index])) {
                self.wanted.extend(keys().cloned());
                self.waiting.push(call);
                continue;
            }
            let index = shared.first().copied().unwrap_or(batches.len());
            batches.resize_with(batches.len().max(index + 1), Batch::default);
            // The calls of different batches share no key, so their order does not matter.
            let others =
                Vec::from_iter(shared.iter().skip(1).map(|other| std::mem::take(&mut batches[*other])));
            for Batch { keys, calls } in
                others.into_iter().chain([Batch { keys: keys().cloned().collect(), calls: vec![call] }])
            {
                batch_of.extend(keys.iter().map(|key| (key.clone(), index)));
                batches[index].keys.extend(keys);
                batches[index].calls.extend(calls);
            }
        }
        self.busy.extend(batch_of.into_keys());
        batches.retain(|batch| !batch.calls.is_empty());
        batches
    }
}

/// Whether the call can run together with these batches. With an idempotency key, it needs a mark of its own.
fn may_join<'a>(
    call: &'a TransactionCall,
    new_keys: usize,
    batches: impl Iterator<Item = &'a Batch> + Clone,
) -> bool {
    let mut first_calls = batches.clone().map(|batch| &batch.calls[0]).chain([call]);
    batches.clone().count() == 0
        || new_keys + batches.clone().map(|batch| batch.keys.len()).sum::<usize>() <= BATCH_KEYS_MAX
            && batches.map(|batch| batch.calls.len()).sum::<usize>() < BATCH_CALLS_MAX
            && first_calls.all(|call| call.function.operation.is_none())
}

#[cfg(test)]
mod tests {
    use starling_core::time::Moment;
    use starling_core::wire::client::Level;

    use super::*;
    use crate::atomic::call::{Access, Caller};
    use crate::transaction::request::Run;

    /// Queues a transaction on keys of one letter. Returns the keys and the number of calls of each batch that starts.
    fn push(state: &mut State, callers: &mut Vec<Caller<Ending>>, keys: &str) -> Vec<(String, usize)> {
        let keys = keys.bytes().map(|key| (Bytes::from(vec![key]), Access::Update)).collect();
        let request =
            Request { keys, function: Box::new(|_| Run::Succeeded), operation: None, gives_up_at: None };
        let (access, w) = (Access::Update, Level::Majority);
        let (call, caller) = Call::new(
            request,
            CallOptions { access, w, deadline: Moment::NEVER, wait_for_owners: Duration::MAX },
        );
        callers.push(caller);
        shown(state.admit([call]))
    }

    fn shown(batches: Vec<Batch>) -> Vec<(String, usize)> {
        let show =
            |batch: &Batch| (batch.keys.iter().map(|key| char::from(key[0])).collect(), batch.calls.len());
        batches.iter().map(show).collect()
    }

    #[test]
    fn waiting_transactions_that_share_keys_run_as_one() {
        let (mut state, mut callers) = Default::default();
        assert_eq!(push(&mut state, &mut callers, "abx"), [("abx".into(), 1)]);
        for keys in ["ac", "bd", "cd", "xy"] {
            assert_eq!(push(&mut state, &mut callers, keys), [], "{keys} must not overtake");
        }
        assert_eq!(push(&mut state, &mut callers, "z"), [("z".into(), 1)]);
        let batches = state.on_settled(&["a", "b", "x"].map(Bytes::from).into());
        assert_eq!(shown(batches), [("abcd".into(), 3), ("xy".into(), 1)]);
    }
}
