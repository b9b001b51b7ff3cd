//! A client that lists the cluster's keys page by page. Enabled for some seeds.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::Listing;
use starling_core::wire::client::{ListKeys, ListedKeys};
use starling_core::wire::keys::KeyRange;

use super::{Phase, SimClient};

pub(super) async fn run(mut sim: SimClient) {
    let mut from = Bytes::new();
    while sim.pause(Duration::from_millis(300)).await {
        from = list_page(&mut sim, from).await.unwrap_or_default();
    }
    // In the final phase, one full listing must complete.
    let _required = sim.enter(Phase::Final).await;
    sim.history().owes_listing = true;
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        sim.pause(Duration::ZERO).await;
        next = list_page(&mut sim, from).await;
    }
    sim.history().owes_listing = false;
}

/// Requests one page. Returns where to continue, or `None` after the last page.
async fn list_page(sim: &mut SimClient, from: Bytes) -> Option<Bytes> {
    let (keys_max, invoked) = ([1, 3, 1_000][sim.rng.index(3)], sim.now());
    let ask = ListKeys { range: KeyRange { from: from.clone(), to: None }, keys_max, judges_expiry: true };
    let Ok(ListedKeys { keys, undecided, through }) = sim.client.list("").request(ask).await else {
        return Some(from);
    };
    let next = through.as_ref().map(|through| [through, &b"\0"[..]].concat().into());
    let (client, ended) = (sim.id(), sim.now());
    sim.history().listings.push(Listing { client, from, through, keys, undecided, invoked, ended });
    next
}
