//! The seed addresses through which a node finds its cluster.

use std::net::SocketAddr;

use bytes::Bytes;
use starling_storage::op::MetaKey;

use crate::membership::effect::Effect;
use crate::membership::env::Env;
use crate::membership::persistence::{MetadataWriter, WritePurpose};
use crate::membership::table::SMALL_CLUSTER_MAX;

/// The chance, per mille, that a round also sends the member table's hash to a seed.
const SEED_DIGEST_PER_MILLE: u32 = 100;

/// The seeds in use. They are stored on disk, so that the node does not bootstrap its own cluster if it is
/// later started with no seeds configured.
#[derive(Debug)]
pub(crate) struct Seeds {
    current: Vec<SocketAddr>,
    /// Seeds that are on disk and no longer configured; the next write removes them.
    stale: Vec<SocketAddr>,
}

impl Seeds {
    /// Uses the configured seeds, or the stored ones if none are configured.
    pub(crate) fn new(stored: Vec<SocketAddr>, configured: Vec<SocketAddr>) -> Seeds {
        let mut seeds = Seeds { current: stored, stale: Vec::new() };
        seeds.replace(configured);
        seeds
    }

    pub(crate) fn current(&self) -> &[SocketAddr] {
        &self.current
    }

    /// Replaces the seeds, and returns whether they changed. An empty list is ignored: it may only mean that
    /// the host names do not resolve right now.
    pub(crate) fn replace(&mut self, seeds: Vec<SocketAddr>) -> bool {
        if seeds.is_empty() || seeds == self.current {
            return false;
        }
        self.stale = std::mem::replace(&mut self.current, seeds);
        self.stale.retain(|seed| !self.current.contains(seed));
        true
    }

    /// Picks the seed, if any, to gossip with in this round. A node that reaches no member always picks one.
    pub(super) fn pick(&self, is_isolated: bool, env: &mut Env) -> Option<SocketAddr> {
        // The load on the seeds must not grow with the cluster.
        let per_mille = SEED_DIGEST_PER_MILLE.div_ceil(env.table.len().div_ceil(SMALL_CLUSTER_MAX) as u32);
        if !is_isolated && !env.rng.chance(per_mille) {
            return None;
        }
        let others = self.current.iter().filter(|seed| !env.table.own().addresses.contains(seed));
        env.rng.pick(&Vec::from_iter(others.copied())).copied()
    }

    /// Brings the disk up to date.
    pub(crate) fn save(&mut self, writer: &mut MetadataWriter, out: &mut Vec<Effect>) {
        let mut entries = Vec::from_iter(self.stale.drain(..).map(|seed| (MetaKey::Seed(seed), None)));
        entries.extend(self.current.iter().map(|&seed| (MetaKey::Seed(seed), Some(Bytes::new()))));
        if !entries.is_empty() {
            writer.persist(WritePurpose::Seeds, entries, out);
        }
    }
}
