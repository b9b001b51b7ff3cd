//! Clients that write in bulk. Enabled for some seeds. One inserts both new and existing keys. The other replaces or
//! deletes what it has read, like a restore or prefix deletion, while the ordinary clients write the same keys.
//!
//! Each entry is recorded in the history as a put or delete, so all write checkers see it.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Action, Basis, Ending, Seen, WriteId};
use starling_core::wire::client::{Level, Outcome, ReadAnswer};
use starling_core::wire::insert::Insertion;

use super::profile::Profile;
use super::{SimClient, crowded_slots};

/// The first write id, above those of all other clients.
const FIRST_WRITE: u64 = 1_000_000_000;

/// The first write id of the client that replaces values.
const FIRST_REPLACEMENT: u64 = FIRST_WRITE + 100_000_000;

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

pub(super) async fn run_replacing(mut sim: SimClient, profile: Profile) {
    let w = Level::Majority;
    while sim.pause(Duration::from_secs(1)).await {
        let draw = |_| crowded_slots::name(sim.rng.below(profile.keys.into()), profile.page_keys.is_some());
        let keys = BTreeSet::from_iter((0..4).map(draw));
        let mut readings = Vec::new();
        for key in keys {
            let index = sim.history().operations.len();
            sim.history().operations.push(sim.operation(&key, Action::Read { r: w, atomic: true }));
            let read = sim.client.get(&key).await.ok().map(|reading| {
                let read = ReadAnswer::from(reading.clone());
                (reading, Seen::of(&read.values, read.deleted))
            });
            sim.end(
                index,
                read.as_ref().map_or(Ending::Unavailable, |(_, seen)| Ending::Answered(seen.clone())),
            );
            readings.extend(read);
        }
        // Give other clients time to write.
        if !sim.pause(Duration::from_millis(200)).await {
            return;
        }
        let (first, mut entries) = (sim.history().operations.len(), Vec::new());
        for (reading, seen) in readings {
            let (id, deletes) =
                (WriteId(FIRST_REPLACEMENT + (first + entries.len()) as u64), sim.rng.chance(500));
            let Some(entry) = reading.bulk_entry((!deletes).then(|| id.to_value())) else { continue };
            let action = Action::Write { id, deletes, basis: Basis::Shown(seen.ids()), w, sloppy: false };
            sim.history().operations.push(sim.operation(&entry.0, action));
            entries.push(entry);
        }
        let (outcomes, operation) = sim.client.write_in_bulk(&entries, w, Duration::MAX).await;
        for (index, ((key, mutation), outcome)) in (first..).zip(entries.into_iter().zip(outcomes)) {
            let ending = match outcome {
                Insertion::Committed(dot) => Ending::Committed(Some(dot)),
                Insertion::NotApplied => Ending::NotApplied,
                Insertion::Unknown if !sim.is_running() => Ending::Unknown,
                Insertion::Unknown => {
                    sim.history().operations[index].attempts += 1;
                    let retry = sim.write(&key, mutation).repeating(operation).attempts(1);
                    let written = sim.send(&key, retry, w, false).await;
                    if written.outcome == Outcome::Committed {
                        Ending::Committed(written.dot)
                    } else {
                        Ending::Unknown
                    }
                }
            };
            sim.end(index, ending);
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
