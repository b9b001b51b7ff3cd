//! Runs a set, delete or increment as an atomic update, because its key has turned out to be a register. It then takes
//! turns with the other updates of the key, instead of pre-empting their ballots and pushing out their marks.

use std::sync::{Arc, Mutex};

use starling_core::causality::Refusal;
use starling_core::id::NodeId;
use starling_core::wire::client::{Mutation, Outcome, Problem, Replace, Written};

use super::call::{Access, CallOptions, Finished};
use super::entry::AtomicEntry;
use super::queue::{self, Queues};
use crate::cluster::Cluster;
use crate::error::WriteError;
use crate::lock::lock;
use crate::operation::outcome::Success;
use crate::write::outcome::WriteResult;
use crate::write::plan::Plan;
use crate::write::send::send;

/// No earlier attempt of the write may take effect.
pub(crate) async fn run(cluster: &Arc<Cluster>, queues: &Arc<Queues>, plan: Plan) -> WriteResult {
    let (started, time) = (cluster.now(), cluster.time());
    let (value, expiry) = (plan.mutation.value().cloned(), plan.expiry);
    let w = plan.w.at_least_majority();
    let amount = if let Mutation::Increment { by } = plan.mutation { Some(by) } else { None };
    // A repetition needs its own mark, so it cannot share a batch.
    if plan.repeats.is_some() && amount.is_none() {
        let expires = expiry.map(|expiry| expiry.time(time.at(started)));
        let mutation = Mutation::Replace(Replace::overwrite(value, expires));
        return send(cluster, Plan { mutation, w, sloppy: false, ..plan }).await;
    }
    let last_result = Arc::new(Mutex::new(Ok(())));
    let (result, clock) = (Arc::clone(&last_result), Arc::clone(cluster));
    let function = move |entry: &mut AtomicEntry| match (amount, &value) {
        (Some(amount), _) => *lock(&result) = increment(entry, amount),
        (None, Some(value)) => {
            let start = entry.now().minus(clock.now().since(started));
            entry.overwrite(value.clone(), expiry.map(|expiry| expiry.time(start)));
        }
        (None, None) => entry.delete(),
    };
    let access = if amount.is_some() { Access::Update } else { Access::Overwrite };
    let options = CallOptions {
        access,
        w,
        deadline: started + plan.options.deadline,
        wait_for_owners: plan.options.wait_for_owners,
    };
    let Finished { dot, context, acks, .. } =
        queue::call(cluster, queues, &plan.key, Box::new(function), options).await?;
    lock(&last_result).clone()?;
    let node = acks.first().copied().unwrap_or(NodeId(0));
    // The caller of an increment has not seen the sum.
    let (context, acks, hinted) = (context.filter(|_| amount.is_none()), acks.to_vec(), Vec::new());
    let value = Written {
        outcome: Outcome::Committed,
        context,
        dot,
        siblings: 1,
        acks,
        hinted,
        problem: None,
        found: None,
    };
    Ok(Success { value, node, attempt: 1, latency: cluster.now().since(started) })
}

/// As on a plain key, an increment refuses a value that expires.
fn increment(entry: &mut AtomicEntry, amount: i64) -> Result<(), WriteError> {
    if entry.expires().is_some() {
        return Err(WriteError::NotApplied { problem: Problem::from(Refusal::ExpiringNumber) });
    }
    entry.add(amount, None).map(drop)
}
