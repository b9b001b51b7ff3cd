//! A client that increments, deletes and reads counters. Enabled for some seeds.
//!
//! Every second counter is *mixed*: it is never deleted, but gets atomic increments, which make it a register, next to
//! plain ones that need only one replica.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Counter, INCREMENTS_MAX, Increment, Sum};
use starling_client::WriteError;
use starling_core::wire::client::{Level, Outcome};

use super::{Phase, SimClient};

const PAUSE_MAX: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// An increment by zero is not checked. It only serves to fill the counter with partial sums.
    Zero,
    Strict,
    Weak,
    Atomic,
}

fn is_mixed(sim: &SimClient, index: usize) -> bool {
    index % 2 == 1 && sim.history().retries_are_exact
}

pub(super) async fn run(mut sim: SimClient) {
    while sim.pause(PAUSE_MAX).await {
        let counters = sim.history().counters.len();
        if counters > 0 && sim.rng.chance(300) {
            let index = sim.rng.index(counters);
            read(&sim, index, Level::Majority).await;
        } else if counters > 0 && is_mixed(&sim, counters - 1) {
            let kind = [Kind::Atomic, Kind::Strict, Kind::Weak, Kind::Weak, Kind::Weak][sim.rng.index(5)];
            increment(&mut sim, kind).await;
        } else if counters > 0 && sim.rng.chance(40) {
            delete(&sim, counters - 1).await;
        } else {
            let kind = if sim.rng.chance(700) { Kind::Zero } else { Kind::Strict };
            increment(&mut sim, kind).await;
        }
    }
    let _required = sim.enter(Phase::Final).await;
    let counters = sim.history().counters.len();
    for index in 0..counters {
        sim.history().counters[index].final_from = Some(sim.now());
        while !read(&sim, index, Level::All).await {
            sim.pause(PAUSE_MAX).await;
        }
    }
}

async fn increment(sim: &mut SimClient, mut kind: Kind) {
    let (index, key, place) = {
        let counters = &mut sim.history().counters;
        if counters.last().is_none_or(|counter| counter.increments.len() == INCREMENTS_MAX) {
            kind = Kind::Strict;
            counters.push(Counter {
                key: Bytes::from(format!("counter {}", counters.len())),
                ..Counter::default()
            });
        }
        let index = counters.len() - 1;
        let Counter { key, increments, .. } = &mut counters[index];
        let place = (kind != Kind::Zero).then_some(increments.len());
        increments.extend(place.map(|_| Increment {
            started: sim.now(),
            is_weak: kind == Kind::Weak,
            ..Increment::default()
        }));
        (index, key.clone(), place)
    };
    let by = place.map_or(0, Counter::number);
    let outcome = match kind {
        Kind::Zero | Kind::Strict => {
            sim.send(&key, sim.client.increment(&key, by), Level::Majority, false).await.outcome
        }
        Kind::Weak => sim.send(&key, sim.client.increment(&key, by), Level::One, false).await.outcome,
        Kind::Atomic => match sim.client.atomic(key).increment(by, None).await {
            Ok(_) => Outcome::Committed,
            Err(WriteError::NotApplied { .. }) => Outcome::NotApplied,
            Err(WriteError::Unknown(_)) => Outcome::Unknown,
        },
    };
    if let Some(place) = place {
        let recorded = &mut sim.history().counters[index].increments[place];
        (recorded.outcome, recorded.ended) = (outcome, sim.now());
    }
}

async fn delete(sim: &SimClient, index: usize) {
    let key = sim.history().counters[index].key.clone();
    sim.history().counters[index].deletions.push(Increment { started: sim.now(), ..Increment::default() });
    let written = sim.send(&key, sim.client.delete(&key), Level::Majority, false).await;
    if let Some(deletion) = sim.history().counters[index].deletions.last_mut() {
        (deletion.outcome, deletion.ended) = (written.outcome, sim.now());
    }
}

/// Returns whether the read succeeded.
async fn read(sim: &SimClient, index: usize, r: Level) -> bool {
    let (key, invoked) = (sim.history().counters[index].key.clone(), sim.now());
    let Some(read) = sim.read(&key, r, false).await else { return false };
    let values = read.values.into_iter().filter_map(|sibling| sibling.value).collect();
    sim.history().counters[index].sums.push(Sum { invoked, ended: sim.now(), values });
    true
}
