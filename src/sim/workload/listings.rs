//! A client that lists the cluster's keys page by page, in either direction. Enabled for some seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::StreamExt;
use starling_check::history::{Action, Ending, Listing, Seen};
use starling_client::{KeyPage, List};
use starling_core::time::Moment;
use starling_core::wire::client::{Level, ListKeys, ListedKeys, ReadAnswer};
use starling_core::wire::keys::KeyRange;

use super::{Phase, SimClient};

/// A stream of values is dropped after this many.
const VALUES_MAX: usize = 20;

/// A stream's values are checked for the keys of this many of the latest operations.
const LATEST: usize = 10;

pub(super) async fn run(mut sim: SimClient) {
    let mut rest = None;
    while sim.pause(Duration::from_millis(300)).await {
        let range = rest.unwrap_or_else(|| all_keys(&mut sim));
        let r = if sim.rng.index(4) == 0 { Level::One } else { Level::Majority };
        rest = match (r, sim.rng.index(10)) {
            (Level::Majority, 0..3) => fill_page(&mut sim, range).await,
            (Level::Majority, 3..5) => stream_values(&mut sim, range).await,
            _ => list_page(&mut sim, range, r).await,
        };
    }
    // In the final phase, one full listing must complete.
    let _required = sim.enter(Phase::Final).await;
    sim.history().owes_listing = true;
    let mut rest = Some(all_keys(&mut sim));
    while let Some(range) = rest {
        sim.pause(Duration::ZERO).await;
        rest = list_page(&mut sim, range, Level::Majority).await;
    }
    sim.history().owes_listing = false;
}

fn all_keys(sim: &mut SimClient) -> KeyRange {
    KeyRange { reverse: sim.rng.index(2) == 0, ..KeyRange::default() }
}

/// Requests one page. Returns the rest of the range, or `None` after the last page.
async fn list_page(sim: &mut SimClient, range: KeyRange, r: Level) -> Option<KeyRange> {
    let (keys_max, invoked) = ([1, 3, 1_000][sim.rng.index(3)], sim.now());
    let ask = ListKeys { range: range.clone(), keys_max, judges_expiry: true, r, includes_deleted: false };
    let Ok(ListedKeys { keys, undecided, through }) = sim.client.list("").request(ask).await else {
        return Some(range);
    };
    let rest = through.as_ref().map(|through| range.clone().after(through));
    let (client, ended) = (sim.id(), sim.now());
    sim.history().listings.push(Listing { client, range, r, through, keys, undecided, invoked, ended });
    rest
}

/// Like [`list_page`], but the library fills the page from several requests, and reads the undecided keys.
async fn fill_page(sim: &mut SimClient, range: KeyRange) -> Option<KeyRange> {
    let (limit, invoked) = ([2, 3, 1_000][sim.rng.index(3)], sim.now());
    let Ok(page) = list_of(sim, &range).limit(limit).await else { return Some(range) };
    record_page(sim, range, invoked, page)
}

/// Streams keys with their values, as an export does. The history gets the keys as one page, and some values as reads.
async fn stream_values(sim: &mut SimClient, range: KeyRange) -> Option<KeyRange> {
    let (limit, invoked) = ([1, 3, VALUES_MAX][sim.rng.index(3)], sim.now());
    let (mut reads, mut values) = (begin_reads(sim, &range), list_of(sim, &range).limit(limit).values());
    let (mut keys, mut is_complete) = (Vec::new(), false);
    while keys.len() < VALUES_MAX && sim.is_running() {
        let next = values.next().await;
        is_complete = next.is_none();
        let Some(Ok(reading)) = next else { break };
        keys.push(reading.key().clone());
        if let Some(index) = reads.remove(reading.key()) {
            let read = ReadAnswer::from(reading);
            sim.end(index, Ending::Answered(Seen::of(&read.values, read.deleted)));
        }
    }
    reads.into_values().for_each(|index| sim.end(index, Ending::Unavailable));
    let next = keys.last().filter(|_| !is_complete).cloned();
    if next.is_none() && !is_complete {
        return Some(range);
    }
    record_page(sim, range, invoked, KeyPage { keys, next })
}

/// Adds a read of each recently used key in the range to the history, and returns their indexes.
fn begin_reads(sim: &SimClient, range: &KeyRange) -> BTreeMap<Bytes, usize> {
    let operations = &mut sim.history().operations;
    let keys =
        BTreeSet::from_iter(operations.iter().rev().take(LATEST).map(|operation| operation.key.clone()));
    let begin = |key| {
        operations.push(sim.operation(&key, Action::Read { r: Level::Majority, atomic: true }));
        (key, operations.len() - 1)
    };
    keys.into_iter().filter(|key| range.contains(key)).map(begin).collect()
}

fn list_of(sim: &SimClient, range: &KeyRange) -> List {
    let list = range.to.iter().fold(sim.client.list("").from(&range.from), List::to);
    if range.reverse { list.reverse() } else { list }
}

/// Adds a page without undecided keys to the history. Returns the rest of the range.
fn record_page(sim: &SimClient, range: KeyRange, invoked: Moment, page: KeyPage) -> Option<KeyRange> {
    let KeyPage { keys, next: through } = page;
    let rest = through.as_ref().map(|through| range.clone().after(through));
    let (client, ended, r, undecided) = (sim.id(), sim.now(), Level::Majority, Vec::new());
    sim.history().listings.push(Listing { client, range, r, through, keys, undecided, invoked, ended });
    rest
}
