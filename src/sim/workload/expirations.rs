//! A client that writes values with a TTL and reads them before and after they expire. Enabled for some
//! seeds.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::ExpiringValue;
use starling_core::wire::client::{Level, Mutation};

use super::{Phase, SimClient};

const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The longest time to live, in milliseconds.
const TTL_MS_MAX: u64 = 20_000;

pub(super) async fn run(mut sim: SimClient) {
    let mut written = 0;
    while sim.pause(PAUSE_MAX).await {
        if written == 0 || sim.rng.chance(400) {
            put(&mut sim, written).await;
            written += 1;
        } else {
            let index = sim.rng.index(written);
            read(&sim, index).await;
        }
    }
    let _required = sim.enter(Phase::Final).await;
    for index in 0..written {
        while !read(&sim, index).await {
            sim.pause(PAUSE_MAX).await;
        }
    }
}

async fn put(sim: &mut SimClient, index: usize) {
    let key = Bytes::from(format!("expiring {index}"));
    let ttl = Duration::from_millis(sim.rng.between(2_000, TTL_MS_MAX));
    let (started, reads, committed) = (sim.now(), Vec::new(), None);
    sim.history().expiring.push(ExpiringValue { key: key.clone(), started, ttl, committed, reads });
    if sim.write(&key, Mutation::plain(Some("gone soon".into()), None)).ttl(ttl).await.is_ok() {
        sim.history().expiring[index].committed = Some(sim.now());
    }
}

/// Returns whether the read succeeded.
async fn read(sim: &SimClient, index: usize) -> bool {
    let (key, invoked) = (sim.history().expiring[index].key.clone(), sim.now());
    let Some(read) = sim.read(&key, Level::Majority, false).await else { return false };
    sim.history().expiring[index].reads.push((invoked, sim.now(), !read.values.is_empty()));
    true
}
