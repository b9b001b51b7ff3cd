//! Backs up some keys of a group with the requests of `starling backup`, but with pauses in which transactions commit.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::{StreamExt, future};
use starling_check::history::transactions::{Transaction, Values};
use starling_client::DecisionTracker;

use super::requests::values_of;
use super::{BEAT, keys_of};
use crate::workload::SimClient;

const PATIENCE: Duration = Duration::from_secs(3);

/// Records each saved key as a read. A backup that fails leaves nothing.
pub(super) async fn run(sim: &mut SimClient, group: usize, prefix: &str) {
    let started = sim.now();
    let Some(mut saved) = copy(sim, prefix).await else { return };
    let (span, mut history) = ((started, sim.now()), sim.history());
    let transactions = &mut history.key_groups[group].transactions;
    let backup = Some(transactions.len());
    for key in keys_of(group).into_iter().filter(|key| key.starts_with(prefix.as_bytes())) {
        let value = saved.remove(&key).flatten();
        transactions.push(Transaction { backup, ..Transaction::read(sim.id(), span, [(key, value)].into()) });
    }
}

async fn copy(sim: &mut SimClient, prefix: &str) -> Option<Values> {
    let mut tracker = sim.client.track_decisions(prefix, PATIENCE).await.ok()?;
    let mut keys = Some(sim.client.list(prefix).keys().try_collect().await.ok()?);
    let mut saved = Values::new();
    while let Some(unread) = keys {
        saved.extend(future::or(read(sim, unread), follow(&mut tracker)).await?);
        keys = tracker.next_rereads().await.ok()?;
    }
    Some(saved)
}

async fn read(sim: &mut SimClient, keys: Vec<Bytes>) -> Option<Values> {
    let mut values = Values::new();
    for batch in keys.chunks(sim.rng.index(2) + 1) {
        sim.pause(BEAT / 2).await;
        let readings: Result<Vec<_>, _> = sim.client.get_many(batch).await.into_iter().collect();
        values.extend(values_of(&readings.ok()?));
    }
    Some(values)
}

async fn follow(tracker: &mut DecisionTracker) -> Option<Values> {
    tracker.follow().await;
    None
}
