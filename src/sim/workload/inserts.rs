//! A client that sends bulk inserts of both new and existing keys. Enabled for some seeds.
//!
//! Each entry is recorded in the history as a blind put, so all write checkers see it.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Action, Basis, Ending, WriteId};
use starling_core::wire::client::Level;
use starling_core::wire::insert::Insertion;

use super::SimClient;

/// The first write id, above those of all other clients.
const FIRST_WRITE: u64 = 1_000_000_000;

/// Existing keys are chosen from this many of the most recent operations, because some replica may still be
/// missing those.
const LATEST: usize = 20;

pub(super) async fn run(mut sim: SimClient) {
    let mut batch = 0;
    while sim.pause(Duration::from_secs(1)).await {
        batch += 1;
        let w = [Level::One, Level::Majority, Level::Majority, Level::All][sim.rng.index(4)];
        let first = sim.history().operations.len();
        let entries = Vec::from_iter(draw_keys(&mut sim, batch).into_iter().map(|key| begin(&sim, key, w)));
        let (outcomes, _) = sim.client.insert(&entries, w).await;
        for (operation, outcome) in sim.history().operations[first..].iter_mut().zip(outcomes) {
            operation.ended = sim.now();
            operation.ending = match outcome {
                Insertion::Committed(dot) => Ending::Committed(Some(dot)),
                Insertion::Unknown => Ending::Unknown,
                Insertion::NotApplied => Ending::NotApplied,
            };
        }
    }
}

fn draw_keys(SimClient { rng, run, .. }: &mut SimClient, batch: u64) -> BTreeSet<Bytes> {
    let operations = &run.history.borrow().operations;
    let latest = &operations[operations.len().saturating_sub(LATEST)..];
    let draw = |number| match rng.pick(latest).filter(|_| rng.chance(600)) {
        Some(operation) => operation.key.clone(),
        None => Bytes::from(format!("new {batch}.{number}")),
    };
    (0..4).map(draw).collect()
}

/// Records the insert of a key, and returns its entry.
fn begin(sim: &SimClient, key: Bytes, w: Level) -> (Bytes, Bytes) {
    let history = &mut *sim.history();
    let id = WriteId(FIRST_WRITE + history.inserts.len() as u64);
    history.inserts.push(history.operations.len());
    let action = Action::Write { id, deletes: false, basis: Basis::Shown(BTreeSet::new()), w, sloppy: false };
    history.operations.push(sim.operation(&key, action));
    (key, id.to_value())
}
