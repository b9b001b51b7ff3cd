//! Runs a scenario's requests with the client library, on both kinds of target.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_client::{
    AskError, AtomicEntry, AtomicKey, Client, Entries, Name, Put, ReadError, Transacted, WriteError,
};
use starling_core::causality::OperationId;
use starling_core::rng::Rng;
use starling_core::wire::client::{Answer, Code, Inserted, ListedKeys, Outcome, Problem, Written};

use super::explain::read_replicas;
use super::script::{AtomicChange, AtomicUpdates, Repeat, Transaction};
use super::stop::StoppingClient;
use super::target::{Response, TargetOperation, TargetRequest};

/// Runs the requests of one scenario. Clones share the operation id of each idempotency key.
#[derive(Clone, Debug, Default)]
pub struct Requests {
    operations: Arc<Mutex<BTreeMap<String, OperationId>>>,
    /// Counts the clients that stop, to give each its own random numbers.
    stopping_clients: Arc<AtomicU64>,
}

impl Requests {
    /// Runs a request with all its retries. `client` must already be pinned to the request's `via`.
    pub async fn run(&self, client: &Client, request: TargetRequest) -> Response {
        let deadline = request.deadline;
        let send = async |write: Put, w, sloppy| {
            let write = if sloppy { write.sloppy() } else { write };
            self.write(client, write.w(w).deadline(deadline), request.repeat).await
        };
        let write = |key, mutation, ttl: Option<Duration>| {
            ttl.into_iter().fold(client.write(key, mutation), Put::ttl)
        };
        let answer = match request.operation {
            TargetOperation::Write { key, mutation, ttl, w, sloppy } => {
                send(write(key, mutation, ttl), w, sloppy).await
            }
            TargetOperation::Set { key, mutation, ttl, w, sloppy } => {
                send(write(key, mutation, ttl).replacing_current(), w, sloppy).await
            }
            TargetOperation::AtomicUpdates { key, updates } => {
                self.update(client, &client.atomic(key).deadline(deadline), updates).await
            }
            TargetOperation::Insert { key, mutation, w } => Answer::Inserted(Inserted {
                outcomes: client.write_in_bulk(&[(key, mutation)], w, deadline).await.0,
            }),
            TargetOperation::Read { key, r, atomic } => {
                let get = client.get(&key).coordinated().r(r).deadline(deadline);
                get.atomic_if_set(atomic).await.map_or_else(unread, |reading| Answer::Read(reading.into()))
            }
            TargetOperation::DirectRead { key, atomic, from, beside } => {
                let why = "these nodes are not a majority of replicas with the same record";
                let agreed =
                    client.get_from(&key, beside.as_slice(), atomic != Some(false), &from, deadline).await;
                agreed.map_or_else(|| Answer::Refused(Problem::new(Code::Unavailable, why)), Answer::Read)
            }
            TargetOperation::Transaction(transaction) => {
                return self.transact_or_stop(client, transaction, request.via, deadline).await;
            }
            TargetOperation::ConsistentRead { keys } => {
                match client.get_many(keys).deadline(deadline).consistent().await {
                    Ok(readings) => {
                        let values =
                            readings.iter().map(|reading| (reading.key().clone(), reading.values().to_vec()));
                        return Response::Values(values.collect());
                    }
                    Err(error) => unread(error),
                }
            }
            TargetOperation::Hold => {
                client.hold_transactions().await;
                written(Outcome::Committed, None)
            }
            TargetOperation::Explain { key } => {
                client.explain(&key).await.map_or_else(unanswered, Answer::Explained)
            }
            TargetOperation::ReadReplicas { key, replicas } => {
                Answer::Explained(read_replicas(&key, &replicas, |_| Ok(client.clone())).await)
            }
            TargetOperation::Members => client.topology().await.map_or_else(unanswered, Answer::Topology),
            TargetOperation::Watch(ask) => {
                client.poll_changes(ask).await.map_or_else(unread, |(page, _)| Answer::Changes(page))
            }
            TargetOperation::DeletePrefix { prefix } => {
                match client.delete_prefix(&prefix).allow_empty_prefix().deadline(deadline).await {
                    Ok(_) => written(Outcome::Committed, None),
                    Err(error) if error.deleted + error.unknown == 0 => {
                        written(Outcome::NotApplied, Some(error.problem))
                    }
                    Err(error) => written(Outcome::Unknown, Some(error.problem)),
                }
            }
            TargetOperation::List { prefix, r, reverse } => {
                let list = client.list(&prefix).r(r).deadline(deadline);
                if reverse { list.reverse() } else { list }.await.map_or_else(unread, |page| {
                    Answer::Keys(ListedKeys { keys: page.keys, undecided: Vec::new(), through: page.next })
                })
            }
        };
        answer.into()
    }

    /// Runs a transaction. If it is to stop after a step, it gets a client of its own.
    async fn transact_or_stop(
        &self,
        client: &Client,
        transaction: Transaction<Bytes>,
        via: Option<String>,
        deadline: Duration,
    ) -> Response {
        let Some(after) = transaction.stop_after else {
            return transact(client, transaction, deadline).await;
        };
        let rng = Rng::from_number(self.stopping_clients.fetch_add(1, Ordering::Relaxed)).fork();
        let via = via.and_then(|name| Name::new(name).ok());
        let stopping = match StoppingClient::connect(client, via, after, rng).await {
            Ok(stopping) => stopping,
            Err(error) => return Answer::Refused(Problem::new(Code::Connection, error.to_string())).into(),
        };
        let stopped = async {
            stopping.stopped().await;
            Response::Stopped
        };
        let finished = async {
            let timeout = client.platform().sleep(deadline);
            let response = transact(&stopping.client, transaction, deadline).await;
            // After the commit, the client responds first, and then releases its locks in the background.
            if !matches!(response, Response::ConditionFailed(_)) {
                timeout.await;
            }
            response
        };
        let response = future::or(stopped, finished).await;
        stopping.client.close().await;
        response
    }

    /// Runs a write as often as `repeat` says, and stops at the first failure.
    async fn write(&self, client: &Client, write: Put, repeat: Option<Repeat>) -> Answer {
        let (write, mut left) = match repeat {
            Some(Repeat::Once(name)) => (write.idempotency_key(self.operation(client, name)), 1),
            Some(Repeat::Times(times)) => (write, times),
            None => (write, 1),
        };
        loop {
            left = left.saturating_sub(1);
            match write.clone().answer().await {
                Written { outcome: Outcome::Committed, found: None, .. } if left > 0 => {}
                Written { outcome: Outcome::NotApplied, found: None, problem: Some(problem), .. } => {
                    return Answer::Refused(problem);
                }
                written => return Answer::Written(written),
            }
        }
    }

    /// Repeats an atomic update, and stops at the first failure.
    async fn update(&self, client: &Client, key: &AtomicKey, updates: AtomicUpdates) -> Answer {
        let once = updates.once.map(|name| self.operation(client, name));
        for _ in 0..updates.times {
            let result = match (&updates.change, once) {
                (AtomicChange::Add(by), Some(operation)) => {
                    key.increment_once(operation, *by, None).await.map(drop)
                }
                (AtomicChange::Add(by), None) => key.increment(*by, None).await.map(drop),
                (AtomicChange::Overwrite(value), _) => key.set(value.clone(), None).await,
                (AtomicChange::Delete, _) => key.update(AtomicEntry::delete).await,
            };
            match result {
                Ok(()) => {}
                Err(error) => return unwritten(error),
            }
        }
        written(Outcome::Committed, None)
    }

    /// The operation id of an idempotency key. The operation starts when the key is first used.
    fn operation(&self, client: &Client, name: String) -> OperationId {
        let mut known = self.operations.lock().unwrap_or_else(PoisonError::into_inner);
        let nonce = Rng::from_number(known.len() as u64).bits();
        *known.entry(name).or_insert(OperationId { started: client.node_time(), nonce })
    }
}

async fn transact(client: &Client, transaction: Transaction<Bytes>, deadline: Duration) -> Response {
    let mut conditions = transaction.conditions.into_iter();
    let Some((key, condition)) = conditions.next() else {
        return run_batch(client, transaction.writes, deadline).await.into();
    };
    let when =
        conditions.fold(client.when(key, condition), |when, (key, condition)| when.and(key, condition));
    let when = transaction.writes.into_iter().fold(when, |when, (key, value)| match value {
        Some(value) => when.set(key, value),
        None => when.delete(key),
    });
    match when.deadline(deadline).await {
        Ok(Transacted::Done) => written(Outcome::Committed, None).into(),
        Ok(Transacted::NotDone(found)) => {
            Response::ConditionFailed(found.into_iter().map(|(key, found)| (key, found.values)).collect())
        }
        Err(error) => unwritten(error).into(),
    }
}

/// Overwrites the keys as the Redis gateway does for a pipeline.
async fn run_batch(client: &Client, writes: Vec<(Bytes, Option<Bytes>)>, deadline: Duration) -> Answer {
    let keys = Vec::from_iter(writes.iter().map(|(key, _)| key.clone()));
    let batch = client.transaction(&keys).overwriting(keys).deadline(deadline);
    let function = move |entries: &mut Entries| {
        for (key, value) in &writes {
            match value {
                Some(value) => entries[key].overwrite(value.clone(), None),
                None => entries[key].delete(),
            }
        }
    };
    match batch.run_tentatively(function).await {
        Ok(Ok(())) => written(Outcome::Committed, None),
        Ok(Err(_)) => Answer::Refused(Problem::new(Code::Unavailable, "the batch has given up")),
        Err(error) => unwritten(error),
    }
}

fn unwritten(error: WriteError) -> Answer {
    match error {
        WriteError::NotApplied { problem } => Answer::Refused(problem),
        WriteError::Unknown(unknown) => written(Outcome::Unknown, Some(unknown.problem)),
    }
}

fn written(outcome: Outcome, problem: Option<Problem>) -> Answer {
    let (acks, hinted) = Default::default();
    Answer::Written(Written {
        outcome,
        context: None,
        dot: None,
        siblings: 0,
        acks,
        hinted,
        problem,
        found: None,
    })
}

fn unread(error: ReadError) -> Answer {
    Answer::Refused(error.problem().clone())
}

fn unanswered(error: AskError) -> Answer {
    Answer::Refused(match error {
        AskError::Unavailable(problem) | AskError::Refused(problem) => problem,
        AskError::NoSuchNode(_) => Problem::new(Code::BadRequest, error.to_string()),
    })
}
