//! A client that writes values with a TTL and reads them before and after they expire. Enabled for some
//! seeds.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::ExpiringValue;
use starling_core::time::Moment;
use starling_core::wire::client::{Level, Mutation};

use super::{Phase, SimClient};

const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Aimed reads start within this time of an expiry.
const AIM: Duration = Duration::from_millis(150);

/// The longest time to live, in milliseconds.
const TTL_MS_MAX: u64 = 20_000;

pub(super) async fn run(mut sim: SimClient) {
    let mut written = 0;
    while sim.pause(PAUSE_MAX).await {
        if written == 0 || sim.rng.chance(400) {
            put(&mut sim, written).await;
            written += 1;
        } else if let Some((index, at)) = next_to_expire(&sim).filter(|_| sim.rng.chance(600)) {
            let offset = Duration::from_micros(sim.rng.below(2 * AIM.as_micros() as u64));
            sim.sleep_until(at - AIM + offset).await;
            read(&sim, index).await;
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

/// A value that expires within the next second, and its expiry time.
fn next_to_expire(sim: &SimClient) -> Option<(usize, Moment)> {
    let soon = sim.now() + AIM..sim.now() + Duration::from_secs(1);
    let history = sim.history();
    let mut times = history.expiring.iter().enumerate();
    times.find_map(|(index, value)| Some((index, value.stored_expiry.filter(|at| soon.contains(at))?)))
}

async fn put(sim: &mut SimClient, index: usize) {
    let key = Bytes::from(format!("expiring {index}"));
    let ttl = Duration::from_millis(sim.rng.between(2_000, TTL_MS_MAX));
    let (started, reads, committed) = (sim.now(), Vec::new(), None);
    sim.history().expiring.push(ExpiringValue {
        key: key.clone(),
        started,
        ttl,
        stored_expiry: None,
        committed,
        reads,
    });
    if sim.write(&key, Mutation::plain(Some("gone soon".into()), None)).ttl(ttl).await.is_ok() {
        sim.history().expiring[index].committed = Some(sim.now());
        read(sim, index).await;
    }
}

/// Returns whether the read succeeded.
async fn read(sim: &SimClient, index: usize) -> bool {
    let (key, invoked) = (sim.history().expiring[index].key.clone(), sim.now());
    let Some(read) = sim.read(&key, Level::Majority, false).await else { return false };
    let value = &mut sim.history().expiring[index];
    value.reads.push((invoked, sim.now(), !read.values.is_empty()));
    value.stored_expiry = read.expires.map(|wall| sim.moment_of(wall)).or(value.stored_expiry);
    true
}
