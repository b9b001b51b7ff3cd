//! A client that lists the cluster's keys page by page, in either direction. Enabled for some seeds.

use std::time::Duration;

use starling_check::history::Listing;
use starling_client::{KeyPage, List};
use starling_core::wire::client::{Level, ListKeys, ListedKeys};
use starling_core::wire::keys::KeyRange;

use super::{Phase, SimClient};

pub(super) async fn run(mut sim: SimClient) {
    let mut rest = None;
    while sim.pause(Duration::from_millis(300)).await {
        let range = rest.unwrap_or_else(|| all_keys(&mut sim));
        let r = if sim.rng.index(4) == 0 { Level::One } else { Level::Majority };
        rest = match r == Level::Majority && sim.rng.chance(400) {
            true => fill_page(&mut sim, range).await,
            false => list_page(&mut sim, range, r).await,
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
    let list = sim.client.list("").from(&range.from).limit([2, 3, 1_000][sim.rng.index(3)]);
    let (list, invoked) = (range.to.iter().fold(list, List::to), sim.now());
    let Ok(KeyPage { keys, next: through }) = if range.reverse { list.reverse() } else { list }.await else {
        return Some(range);
    };
    let rest = through.as_ref().map(|through| range.clone().after(through));
    let (client, ended, r, undecided) = (sim.id(), sim.now(), Level::Majority, Vec::new());
    sim.history().listings.push(Listing { client, range, r, through, keys, undecided, invoked, ended });
    rest
}
