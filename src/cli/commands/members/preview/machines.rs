//! Checks a ring change against the nodes' disks and hosts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use starling_core::id::NodeId;
use starling_core::ring::{Ring, Slot};

use super::Preview;

impl Preview {
    /// Describes each node that has too little disk space for the slots that it gains.
    pub(in super::super) fn space_shortages(&self) -> Vec<String> {
        let shortages = self.disks.keys().filter_map(|node| self.shortage(&[*node]));
        let mut shortages = Vec::from_iter(shortages);
        shortages.sort();
        shortages
    }

    /// Describes the shortage if these nodes' new slots do not fit on one disk.
    fn shortage(&self, nodes: &[NodeId]) -> Option<String> {
        let to_copy = |node: &NodeId| {
            // A new node may still have records from an earlier attempt.
            let left_over = self
                .disks
                .get(node)
                .filter(|_| !self.before.contains(*node))
                .map_or(0, |disk| disk.data_bytes);
            ((self.gained(*node) as f64 * self.per_slot.1) as u64).saturating_sub(left_over)
        };
        let (disk, bytes) = (self.disks.get(nodes.first()?)?, nodes.iter().map(to_copy).sum());
        let needed = disk.needed_to_copy(bytes);
        (bytes > 0 && disk.free_bytes < needed).then(|| {
            let (names, free) = (self.names.all(nodes).join(" and "), disk.free_bytes >> 20);
            format!(
                "{names} would need about {} MiB of free disk space, but only {free} MiB are free",
                needed.div_ceil(1 << 20)
            )
        })
    }

    /// Warnings about nodes that share a host, and so probably a disk.
    pub(super) fn host_warnings(&self) -> Vec<String> {
        let mut by_host: BTreeMap<IpAddr, Vec<NodeId>> = BTreeMap::new();
        for (node, host) in self.hosts.iter().filter(|(node, _)| self.after.contains(**node)) {
            by_host.entry(*host).or_default().push(*node);
        }
        let fit_alone = |nodes: &&Vec<NodeId>| nodes.iter().all(|node| self.shortage(&[*node]).is_none());
        let shortages = by_host.values().filter(fit_alone).filter_map(|nodes| self.shortage(nodes));
        let mut warnings =
            Vec::from_iter(shortages.map(|shortage| format!("if they share a disk, {shortage}")));
        let shares_host = |ring: &Ring| {
            Slot::all().any(|slot| {
                let hosts =
                    Vec::from_iter(ring.replicas_of(slot).iter().filter_map(|node| self.hosts.get(node)));
                (1..hosts.len()).any(|at| hosts[..at].contains(&hosts[at]))
            })
        };
        if by_host.len() > 1 && shares_host(&self.after) && !shares_host(&self.before) {
            warnings.push("some keys will have two replicas on the same host".to_owned());
        }
        warnings
    }
}
