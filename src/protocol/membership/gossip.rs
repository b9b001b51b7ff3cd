//! Gossip Dissemination (*Patterns of Distributed Systems*; Demers et al., *Epidemic Algorithms*, 1987).
//!
//! Every node keeps a table with each member's health and *entry*: its name, addresses and zone. A new node knows only the
//! configured addresses of a few *seeds*. As in Dynamo, it reconciles its table with a seed's or a random member's every
//! second. It also pushes each change to a few members as a *rumour*, which is faster but can miss some.
//!
//! ```text
//! A ──Digest─────▶ B    one hash of A's table; if B's is the same, the exchange ends
//! A ◀─Listing───── B    a hash for each member (large tables compare Buckets first)
//! A ──Items──────▶ B    the entries that differ, and a Request for those that A is missing
//! A ◀─Correction── B    the entries that were newer at B
//! ```

mod comparison;
mod identity;
mod seeds;
#[cfg(test)]
mod tests;

use starling_core::id::NodeId;
use starling_core::wire::gossip::{Body, MemberUpdate};

pub(super) use self::comparison::ask_for_entry;
use self::identity::Identity;
pub(super) use self::seeds::Seeds;
use super::effect::Effect;
use super::env::Env;
use super::heartbeats::Prober;
use super::persistence::MetadataWriter;
use super::runs::Runs;
use crate::output::Destination;

/// How many members each node pushes a change to. With four, rumours reach about 98 % within a few round trips.
const FANOUT: usize = 4;

/// The chance, per mille, that a round also contacts a down or stopped member.
const GONE_DIGEST_PER_MILLE: u32 = 200;

#[derive(Debug)]
pub(super) struct Gossiper {
    pub(super) seeds: Seeds,
    identity: Identity,
}

/// The parts that act on merged entries.
pub(super) type Listeners<'a> = (&'a mut Prober, &'a mut Runs, &'a mut MetadataWriter);

impl Gossiper {
    pub(super) fn new(seeds: Seeds) -> Gossiper {
        Gossiper { seeds, identity: Identity::default() }
    }

    /// Runs once per period. Starts an exchange with one of the `live` members, preferably a reachable one.
    pub(super) fn round(&self, live: &[NodeId], prober: &Prober, env: &mut Env, out: &mut Vec<Effect>) {
        let digest = comparison::digest(&env.table);
        let reachable = Vec::from_iter(live.iter().copied().filter(|&id| prober.links.is_reachable(id)));
        if let Some(&partner) = env.rng.pick(if reachable.is_empty() { live } else { &reachable }) {
            env.send(partner, digest.clone(), out);
        }
        // Also contact down members and seeds, or two sides that have declared each other down would never reconnect.
        if env.rng.chance(GONE_DIGEST_PER_MILLE)
            && let Some(&gone) = env.rng.pick(env.table.index().gone())
        {
            env.send(gone, digest.clone(), out);
        }
        if let Some(seed) = self.seeds.pick(reachable.is_empty(), env) {
            env.send_to(Destination::Address(seed), digest, out);
        }
    }

    /// Takes the next step of an exchange, or handles a rumour.
    pub(super) fn receive(
        &mut self,
        from: NodeId,
        body: Body,
        listeners: Listeners<'_>,
        env: &mut Env,
        out: &mut Vec<Effect>,
    ) {
        let (table, rng) = (&env.table, &mut env.rng);
        let answers = match body {
            Body::Digest { hash } => comparison::on_digest(table, hash, rng),
            Body::Buckets { hashes } => comparison::on_buckets(table, &hashes, rng),
            Body::Listing { low, high, members } => comparison::on_listing(table, low, high, &members, rng),
            Body::Request { members } => comparison::on_request(table, &members, rng),
            Body::Items { updates } => comparison::corrections(self.merge(updates, listeners, env, out)),
            Body::Correction { updates } => {
                self.merge(updates, listeners, env, out);
                Vec::new()
            }
            _ => Vec::new(),
        };
        for answer in answers {
            env.send(from, answer, out);
        }
    }

    /// Merges updates into the table, and returns the local entries that are newer than the updates.
    ///
    /// The entry with the higher (incarnation, version) wins. A member raises its incarnation at every start, and its
    /// version at every change. Between equal entries the worse health wins, so a suspicion clears only when the
    /// member raises its version. Tables therefore converge, whatever the order of messages.
    pub(super) fn merge(
        &mut self,
        updates: Vec<MemberUpdate>,
        (prober, runs, writer): Listeners<'_>,
        env: &mut Env,
        out: &mut Vec<Effect>,
    ) -> Vec<MemberUpdate> {
        let mut newer_here = Vec::new();
        for update in updates {
            let id = update.entry.id;
            let was_newer_here = if id == env.id {
                self.identity.merge(update, runs, writer, env, out)
            } else {
                runs.on_gossip(&update.entry, &env.table);
                let health_before = env.table.health(id);
                let merged = env.table.merge(update);
                if merged.changed {
                    env.spread(id);
                }
                if merged.ring_changed {
                    writer.ring_entries.mark_unsaved(id);
                }
                if merged.health_changed {
                    prober.on_health_changed(id, health_before, env, out);
                }
                identity::warn_of_duplicates(id, merged, env, out);
                merged.was_newer_here
            };
            newer_here.extend(env.table.get(id).filter(|_| was_newer_here).cloned());
        }
        newer_here
    }
}

/// Pushes the changes queued by [`Env::spread`] to a few random members, which pass on any that are new to them.
pub(super) fn push_rumours(env: &mut Env, out: &mut Vec<Effect>) {
    let changed = env.take_rumours();
    let messages = comparison::items(changed.into_iter().filter_map(|id| env.table.get(id).cloned()));
    let mut members = env.sample_live_members();
    env.rng.shuffle(&mut members);
    for &to in members.iter().take(FANOUT) {
        messages.iter().for_each(|message| env.send(to, message.clone(), out));
    }
}
