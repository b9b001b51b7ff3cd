//! Clients that compete for leases. Enabled for some seeds.
//!
//! They sometimes store an ordinary value under a lease's name, and clear it with a prefix deletion. That deletion must
//! not remove a lease which another client has acquired since.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::LeaseTerm;
use starling_client::{Acquired, Lease};
use starling_core::time::Moment;

use super::{Phase, SimClient};

pub(super) const CLIENTS: usize = 3;

const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The final phase starts at least 10 s after the last renewal, so all leases have expired by then.
const TTL_MS: (u64, u64) = (3_000, 8_000);

/// In the final phase, a lease must become free for long enough that each client gets it within this time.
const FINAL_WAIT: Duration = Duration::from_secs(40);

pub(super) async fn run(mut sim: SimClient) {
    while sim.pause(PAUSE_MAX).await {
        // The second lease is rarely used, so that its record may be garbage-collected between two terms.
        let name = Bytes::from(format!("lease {}", u8::from(sim.rng.chance(15))));
        if sim.rng.chance(50) {
            let _ = sim.client.put_blind(&name, "no lease").await;
        } else if sim.rng.chance(500) {
            // Start on a whole second, to race with the other clients.
            sim.sleep_until(
                Moment::default() + Duration::from_secs(sim.now().since(Moment::default()).as_secs() + 1),
            )
            .await;
            let _ = sim.client.delete_prefix(&name).await;
        }
        if let Some((lease, term)) = acquire(&mut sim, name).await {
            hold(&mut sim, lease, term).await;
        }
    }
    // Whatever the clocks have done, a lease that is released can be acquired again.
    let _required = sim.enter(Phase::Final).await;
    let (name, until) = (Bytes::from("lease 0"), sim.now() + FINAL_WAIT);
    sim.history().leases_owed += 1;
    while sim.now() < until {
        // A lease from a time when the clocks were ahead may last for hours, so remove it as an operator would.
        if sim.now() + FINAL_WAIT / 2 > until && sim.history().has_time_steps() {
            let _ = sim.client.delete(&name).await;
        }
        let _ = sim.client.delete_prefix(&name).await;
        if let Some((lease, term)) = acquire(&mut sim, name.clone()).await {
            sim.history().leases_owed -= 1;
            return release(&sim, lease, term).await;
        }
        sim.pause(PAUSE_MAX).await;
    }
}

/// Returns the lease, and the index of its term in the history.
async fn acquire(sim: &mut SimClient, name: Bytes) -> Option<(Lease, usize)> {
    let (ttl, asked) = (Duration::from_millis(sim.rng.between(TTL_MS.0, TTL_MS.1)), sim.now());
    let Ok(Acquired::Held(lease)) = sim.client.acquire(&name, "", ttl).await else { return None };
    let (client, token, granted) = (sim.id(), lease.token(), sim.now());
    let terms = &mut sim.history().leases;
    terms.push(LeaseTerm { client, name, token, asked, granted, until: granted + lease.remaining() });
    Some((lease, terms.len() - 1))
}

/// Renews the lease a few times, sometimes too late, and then releases it or lets it expire.
async fn hold(sim: &mut SimClient, mut lease: Lease, term: usize) {
    while sim.pause(PAUSE_MAX).await && sim.rng.chance(600) && !lease.remaining().is_zero() {
        if sim.rng.chance(100) {
            sim.sleep_until(sim.now() + lease.remaining()).await;
            if !sim.pause(3 * PAUSE_MAX).await {
                return;
            }
        }
        // A renewal whose response takes longer than the TTL has expired by the time it arrives.
        if lease.renew().await == Ok(true) && !lease.remaining().is_zero() {
            sim.history().leases[term].until = sim.now() + lease.remaining();
        }
    }
    if sim.rng.chance(500) {
        release(sim, lease, term).await;
    }
}

async fn release(sim: &SimClient, lease: Lease, term: usize) {
    let until = sim.history().leases[term].until.min(sim.now());
    sim.history().leases[term].until = until;
    let _ = lease.release().await;
}
