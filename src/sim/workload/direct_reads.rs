//! Clients that read directly from replicas. Enabled for some seeds. One never falls back to a coordinator,
//! because the other clients cover that path. The other reads many keys at once, as an application does.
//!
//! Each read is recorded in the history as a majority read, so all read checkers see it.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Action, Ending, Operation, Seen};
use starling_core::wire::client::{Level, ReadAnswer};

use super::SimClient;

/// How long the client waits for the replies.
const TIMEOUT: Duration = Duration::from_millis(300);

/// Keys are chosen from this many of the most recent writes, because some replica may still be missing those.
const LATEST: usize = 10;

const MANY_KEYS_MAX: usize = 12;

/// The fraction of reads that go to arbitrary nodes, as if the client had a stale topology.
const MISDIRECTED_PER_MILLE: u32 = 200;

pub(super) async fn run(mut sim: SimClient) {
    while sim.pause(Duration::from_millis(100)).await {
        let Some(key) = draw_key(&mut sim) else { continue };
        let atomic = sim.rng.chance(300);
        // These keys may have other replicas, so a node must judge each key by itself.
        let beside = Vec::from_iter((0..sim.rng.index(3)).filter_map(|_| draw_key(&mut sim)));
        let index = sim.history().operations.len();
        sim.history().operations.push(sim.operation(&key, Action::Read { r: Level::Majority, atomic }));
        let seen =
            read(&mut sim, &key, &beside, atomic).await.map(|read| Seen::of(&read.values, read.deleted));
        let operation = &mut sim.history().operations[index];
        (operation.ended, operation.ending) = (sim.now(), seen.map_or(Ending::Unavailable, Ending::Answered));
    }
}

pub(super) async fn run_many(mut sim: SimClient) {
    while sim.pause(Duration::from_millis(200)).await {
        let count = 1 + sim.rng.index(MANY_KEYS_MAX);
        let keys = Vec::from_iter((0..count).filter_map(|_| draw_key(&mut sim)));
        let first = sim.history().operations.len();
        for key in &keys {
            sim.history()
                .operations
                .push(sim.operation(key, Action::Read { r: Level::Majority, atomic: true }));
        }
        let results = sim.client.get_many(&keys).await;
        assert_eq!(results.len(), keys.len());
        for (operation, result) in sim.history().operations[first..].iter_mut().zip(results) {
            let seen = result.map(ReadAnswer::from).map(|read| Seen::of(&read.values, read.deleted));
            (operation.ended, operation.ending) =
                (sim.now(), seen.map_or(Ending::Unavailable, Ending::Answered));
        }
    }
}

fn draw_key(SimClient { rng, run, .. }: &mut SimClient) -> Option<Bytes> {
    let operations = &run.history.borrow().operations;
    let is_write = |operation: &&Operation| matches!(operation.action, Action::Write { .. });
    let latest = Vec::from_iter(operations.iter().rev().filter(is_write).take(LATEST));
    rng.pick(&latest).map(|operation| operation.key.clone())
}

/// Reads from a majority of the key's replicas. A misdirected read goes to the same number of arbitrary
/// members, possibly with duplicates.
pub(super) async fn read(
    SimClient { client, rng, .. }: &mut SimClient,
    key: &Bytes,
    beside: &[Bytes],
    atomic: bool,
) -> Option<ReadAnswer> {
    let mut nodes = client.owners(key);
    rng.shuffle(&mut nodes);
    nodes.truncate(Level::Majority.of(nodes.len()));
    if rng.chance(MISDIRECTED_PER_MILLE) {
        let members = client.members();
        nodes.fill_with(|| members[rng.index(members.len())].entry.id);
    }
    let names = Vec::from_iter(nodes.into_iter().filter_map(|node| Some(client.name_of(node)?.to_string())));
    client.get_from(key, beside, atomic, &names, TIMEOUT).await
}
