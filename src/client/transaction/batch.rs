//! Runs a batch of transactions as one, and tries again until each has a result or its caller has stopped waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::patience_max;

use super::attempt::{Attempt, Failure};
use super::locks::Locks;
use super::request::{Ending, TransactionCall};
use crate::atomic::call::Access;
use crate::cluster::Cluster;
use crate::error::WriteError;
use crate::lock::lock;
use crate::options::CommonOptions;
use crate::retry::is_retryable;

/// The first attempt asks nodes for this much patience, and a millisecond for each key.
const PATIENCE_MIN: Duration = Duration::from_millis(250);

/// On a slow cluster, it asks for the time of this many ballots, and one for each contended key.
const PATIENCE_BALLOTS: usize = 8;

/// `ballot_time` is the latency of the client's latest commit.
pub(super) async fn run(
    cluster: &Arc<Cluster>,
    ballot_time: &Mutex<Duration>,
    mut calls: Vec<TransactionCall>,
) {
    let (mut contended, mut patience, mut size_max) = (BTreeSet::new(), Duration::ZERO, usize::MAX);
    loop {
        let began = cluster.now();
        calls.retain(|call| began < call.options.deadline && !call.is_abandoned());
        let size = calls.len().min(size_max);
        let batch = &mut calls[..size];
        let Some(deadline) = batch.iter().map(|call| call.options.deadline).max() else { return };
        let wait_for_owners = batch.iter().map(|call| call.options.wait_for_owners).max().unwrap_or_default();
        let options = CommonOptions { wait_for_owners, ..CommonOptions::new(&cluster.options.deadlines) };
        let keys = keys_of(batch);
        // All repetitions must commit on the same primary, to find each other's marks.
        let primary = batch[0].function.operation.and(keys.keys().next().cloned());
        starling_core::planted!(RepetitionsChooseTheirPrimary => let primary = None);
        contended.extend(primary);
        let needed = *lock(ballot_time) * (PATIENCE_BALLOTS + contended.len()) as u32;
        let least = PATIENCE_MIN + Duration::from_millis(keys.len() as u64);
        patience = patience.max(needed).clamp(least, patience_max(keys.len()));

        let mut attempt =
            Attempt { cluster, keys: &keys, locks: Locks::new(cluster, patience), options, deadline };
        let result = attempt.run(batch, &contended).await;
        if let Some(time) = attempt.locks.ballot_time {
            *lock(ballot_time) = time;
        }
        let (mut results, mut conflicts) = (Vec::new(), Vec::new());
        match result {
            Ok(committed) => results = committed,
            Err(Failure::Conflict(keys)) => conflicts = keys,
            Err(Failure::Aborted) => patience = 2 * patience.max(cluster.now().since(began)),
            // The functions have used a wrong estimate of node time.
            Err(Failure::Error(_)) if !attempt.locks.time.agrees_with(cluster.time()) => {}
            // Single out the call that causes the error.
            Err(Failure::Error(error)) if size > 1 && !is_retryable(error.problem().code) => {
                size_max = size / 2
            }
            Err(Failure::Error(error)) => results = vec![Some(Err::<_, WriteError>(error)); size],
        }
        let mut results = results.into_iter();
        for call in std::mem::take(&mut calls) {
            match results.next().flatten() {
                Some(result) => call.finish(result),
                None if call.function.gives_up_at.is_some() => {
                    call.finish(Ok(Ending::GaveUp(conflicts.clone())))
                }
                None => {
                    call.leave_batch();
                    calls.push(call);
                }
            }
        }
        contended.extend(conflicts);
        attempt.locks.settle().await;
    }
}

/// A key is read if any of the calls reads it.
fn keys_of(calls: &[TransactionCall]) -> BTreeMap<Bytes, Access> {
    let mut keys = BTreeMap::new();
    for (key, access) in calls.iter().flat_map(|call| &call.function.keys) {
        let known = keys.entry(key.clone()).or_insert(*access);
        if *access == Access::Update {
            *known = Access::Update;
        }
    }
    keys
}
