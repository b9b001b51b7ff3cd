//! The seed addresses through which a node finds its cluster.

use std::net::SocketAddr;

use bytes::Bytes;

use crate::storage::op::MetaKey;

/// The seeds in use. They are stored on disk, so that the node does not bootstrap its own cluster if it is
/// later started with no seeds configured.
#[derive(Debug)]
pub(super) struct Seeds {
    current: Vec<SocketAddr>,
    /// Seeds that are on disk and no longer configured; the next write removes them.
    stale: Vec<SocketAddr>,
}

impl Seeds {
    /// Uses the configured seeds, or the stored ones if none are configured.
    pub(super) fn new(stored: Vec<SocketAddr>, configured: Vec<SocketAddr>) -> Seeds {
        let mut seeds = Seeds { current: stored, stale: Vec::new() };
        seeds.replace(configured);
        seeds
    }

    pub(super) fn current(&self) -> &[SocketAddr] {
        &self.current
    }

    /// Replaces the seeds, and returns whether they changed. An empty list is ignored: it may only mean that
    /// the host names do not resolve right now.
    pub(super) fn replace(&mut self, seeds: Vec<SocketAddr>) -> bool {
        if seeds.is_empty() || seeds == self.current {
            return false;
        }
        self.stale = std::mem::replace(&mut self.current, seeds);
        self.stale.retain(|seed| !self.current.contains(seed));
        true
    }

    /// The metadata entries that bring the disk up to date.
    pub(super) fn take_entries(&mut self) -> Vec<(MetaKey, Option<Bytes>)> {
        let removed = self.stale.drain(..).map(|seed| (MetaKey::Seed(seed), None));
        removed.chain(self.current.iter().map(|&seed| (MetaKey::Seed(seed), Some(Bytes::new())))).collect()
    }
}
