//! The changes that a node makes to the member table when it moves or stops, and when members leave.

use std::net::SocketAddr;

use starling_core::id::NodeId;
use starling_core::ring::entry::Phase;
use starling_core::wire::gossip::ADDRESSES_MAX;

use super::effect::Effect;
use super::env::Env;
use super::persistence::RingEntries;

/// How many members a node notifies directly when it shuts down. The others find out by gossip.
const STOP_RECIPIENTS_MAX: usize = 64;

pub(super) fn announce_stop(env: &mut Env, out: &mut Vec<Effect>) {
    // Raise the entry's version, so that *stopped* outranks any suspicion about the previous version.
    env.table.update_own(|_| ());
    env.table.mark_own_stopped();
    let mut members = env.table.index().live().to_vec();
    env.rng.shuffle(&mut members);
    for &to in members.iter().take(STOP_RECIPIENTS_MAX) {
        env.send_own_entry(to, out);
    }
}

pub(super) fn set_addresses(mut addresses: Vec<SocketAddr>, env: &mut Env) {
    addresses.truncate(ADDRESSES_MAX);
    // An empty list means that the host names do not resolve right now, so keep the old addresses.
    if !addresses.is_empty() && addresses != env.table.own().addresses {
        env.table.update_own(|own| own.addresses = addresses);
        if env.cluster.is_some() {
            env.spread(env.id);
        }
    }
}

pub(super) fn retire(id: NodeId, ring_entries: &mut RingEntries, env: &mut Env) {
    env.clock.forget(id);
    let known = env.table.get(id).filter(|update| update.entry.phase < Phase::RETIRED);
    let Some(mut update) = known.cloned() else { return };
    update.entry.phase = Phase::RETIRED;
    if id == env.id {
        env.table.write_own(update.entry);
    } else {
        env.table.merge(update);
    }
    ring_entries.mark_unsaved(id);
    env.spread(id);
}
