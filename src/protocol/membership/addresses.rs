//! Member addresses, and address changes at run time.

use std::net::SocketAddr;

use starling_core::id::{Incarnation, NodeId};
use starling_core::time::Now;
use starling_core::wire::gossip::{ADDRESSES_MAX, Body, Gossip};

use super::{Effect, Membership};

impl Membership {
    /// The incarnation in which this node's data directory was created.
    #[must_use]
    pub fn directory(&self) -> Incarnation {
        self.boot_records.claim().now.directory
    }

    /// The addresses that a member or bootstrap candidate advertises, in order of preference.
    #[must_use]
    pub fn addresses(&self, id: NodeId) -> &[SocketAddr] {
        let candidate = || self.founding.as_ref().and_then(|founding| founding.entry(id));
        self.entry(id).or_else(candidate).map_or(&[], |entry| &entry.addresses)
    }

    /// Builds a message that makes a superseded process of a member exit. It contains the member's current
    /// entry, and is returned only if the member was recovered onto another disk after `incarnation` started.
    ///
    /// The caller must send it on the old process's connection, since all other messages go to the recovered
    /// process.
    #[must_use]
    pub fn later_process(&self, member: NodeId, incarnation: Incarnation) -> Option<Gossip> {
        self.boot_records.last_recovery(member).filter(|recovery| *recovery > incarnation)?;
        let update = self.table.get(member)?.clone();
        let cluster = self.cluster.as_ref()?.id;
        Some(Gossip { cluster: Some(cluster), body: Body::Correction { updates: vec![update] } })
    }

    /// The first of a member's [`addresses`](Membership::addresses).
    #[must_use]
    pub fn address(&self, id: NodeId) -> Option<SocketAddr> {
        self.addresses(id).first().copied()
    }

    /// Replaces this node's addresses and seeds. New addresses are gossiped under a higher entry version.
    pub fn relocate(
        &mut self,
        now: Now,
        mut own: Vec<SocketAddr>,
        seeds: Vec<SocketAddr>,
        out: &mut Vec<Effect>,
    ) {
        if !self.advance_to(now) {
            return;
        }
        own.truncate(ADDRESSES_MAX);
        // An empty list means that the host names do not resolve right now, so keep the old addresses.
        if !own.is_empty() && own != self.table.own().addresses {
            let mut entry = self.table.own().clone();
            entry.addresses = own;
            entry.version = entry.version.saturating_add(1);
            self.table.write_own(entry);
            if self.cluster.is_some() {
                self.spread(self.id);
            }
        }
        // The same holds for the seeds.
        if !seeds.is_empty() && seeds != self.seeds {
            let old = std::mem::replace(&mut self.seeds, seeds);
            self.stale_seeds = old.into_iter().filter(|seed| !self.seeds.contains(seed)).collect();
            self.save_seeds(out);
        }
        if let Some(founding) = &mut self.founding {
            founding.relocate(self.table.own().clone(), self.seeds.clone());
        }
        self.run_due(out);
    }
}
