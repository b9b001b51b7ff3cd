//! A client that increments, deletes and reads counters. Enabled for some seeds.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Counter, INCREMENTS_MAX, Increment, Sum};
use starling_core::wire::client::{Level, Mutation};

use super::{Phase, SimClient};

const PAUSE_MAX: Duration = Duration::from_millis(400);

pub(super) async fn run(mut sim: SimClient) {
    while sim.pause(PAUSE_MAX).await {
        let counters = sim.history().counters.len();
        if counters > 0 && sim.rng.chance(300) {
            let index = sim.rng.index(counters);
            read(&sim, index).await;
        } else if counters > 0 && sim.rng.chance(40) {
            delete(&sim, counters - 1).await;
        } else {
            // An increment by zero is not checked. It only serves to fill the counter with partial sums.
            let is_zero = sim.rng.chance(700);
            increment(&sim, is_zero).await;
        }
    }
    let _required = sim.enter(Phase::Final).await;
    let counters = sim.history().counters.len();
    for index in 0..counters {
        while !read(&sim, index).await {
            sim.pause(PAUSE_MAX).await;
        }
    }
}

async fn increment(sim: &SimClient, is_zero: bool) {
    let (index, key, place) = {
        let counters = &mut sim.history().counters;
        if counters.last().is_none_or(|counter| counter.increments.len() == INCREMENTS_MAX) {
            counters.push(Counter {
                key: Bytes::from(format!("counter {}", counters.len())),
                ..Counter::default()
            });
        }
        let index = counters.len() - 1;
        let Counter { key, increments, .. } = &mut counters[index];
        let place = (!is_zero).then_some(increments.len());
        increments.extend(place.map(|_| Increment { started: sim.now(), ..Increment::default() }));
        (index, key.clone(), place)
    };
    let written =
        sim.write(&key, Mutation::Increment { by: place.map_or(0, Counter::number) }).answer().await;
    if let Some(place) = place {
        let recorded = &mut sim.history().counters[index].increments[place];
        (recorded.outcome, recorded.ended) = (written.outcome, sim.now());
    }
}

/// Deletes what the coordinator finds of the counter. A retry could delete later increments, so there is none.
async fn delete(sim: &SimClient, index: usize) {
    let key = sim.history().counters[index].key.clone();
    sim.history().counters[index].deletions.push(Increment { started: sim.now(), ..Increment::default() });
    let written = sim.write(&key, Mutation::Delete { context: None }).attempts(1).answer().await;
    if let Some(deletion) = sim.history().counters[index].deletions.last_mut() {
        (deletion.outcome, deletion.ended) = (written.outcome, sim.now());
    }
}

/// Returns whether the read succeeded.
async fn read(sim: &SimClient, index: usize) -> bool {
    let (key, invoked) = (sim.history().counters[index].key.clone(), sim.now());
    let Some(read) = sim.read(&key, Level::Majority, false).await else { return false };
    let values = read.values.into_iter().filter_map(|sibling| sibling.value).collect();
    sim.history().counters[index].sums.push(Sum { invoked, ended: sim.now(), values });
    true
}
