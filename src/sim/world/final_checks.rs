//! The checks at the end of a run, once everything has healed and all clients have finished.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_protocol::node::ResourceUsage;

use super::super::host::{self, Process};
use super::super::invariants::common_time::{self, NodeTimes};
use super::super::invariants::{deletions_forgotten, hints_known, requests_end, zones_spread};
use super::World;

/// How long a node may have work in progress after the last response. Longer than any client's deadline.
const REQUESTS_MAX: Duration = Duration::from_secs(60);

/// The time limit for garbage-collecting all tombstones: twice the longest pause between two GC rounds of a
/// slot, plus the sweep interval.
const REAPING_MAX: Duration = Duration::from_secs(480);

/// How often the disks are scanned for tombstones meanwhile.
const LOOK_EVERY: Duration = Duration::from_secs(10);

impl World {
    /// Checks the invariants that clients cannot observe.
    pub(super) fn run_final_checks(&mut self) {
        self.check_requests_ended();
        self.check_hints_known();
        self.check_zones_spread();
        self.check_common_time();
        if self.awaits_reaps() {
            self.check_deletions_forgotten();
        }
    }

    /// Whether the run waits for tombstone GC to finish.
    pub(super) fn awaits_reaps(&self) -> bool {
        self.workload.awaits_reaps() && self.workload.history.retries_are_exact
    }

    fn check_requests_ended(&mut self) {
        let are_at_rest = |world: &World| {
            world.resource_usage().all(|(_, resource_usage)| requests_end::is_at_rest(resource_usage))
        };
        self.run_until(self.now + REQUESTS_MAX, are_at_rest);
        if self.violations.is_empty() {
            let resource_usage: Vec<(String, ResourceUsage)> = self.resource_usage().collect();
            self.violations.extend(requests_end::check(&resource_usage));
        }
    }

    fn resource_usage(&self) -> impl Iterator<Item = (String, ResourceUsage)> + '_ {
        let hosts = self.hosts.iter().enumerate();
        hosts.filter_map(|(index, host)| {
            Some((host::name(index), host.process.as_ref()?.node.resource_usage()))
        })
    }

    fn check_hints_known(&mut self) {
        if !self.violations.is_empty() {
            return;
        }
        let mut unknown = Vec::new();
        for (index, host) in self.hosts.iter_mut().enumerate() {
            let Some(Process { node, .. }) = &host.process else { continue };
            let Some(view) = node.ring_view() else { continue };
            let is_unknown =
                |slot, key: &Bytes| !view.is_holder(node.id(), slot) && !node.hints().keeps(slot, key);
            let keys = host.disk.keys().into_iter();
            let keys = keys.filter(|(slot, key)| is_unknown(*slot, key)).map(|(_, key)| key).collect();
            unknown.push((host::name(index), keys));
        }
        self.violations.extend(hints_known::check(&unknown));
    }

    fn check_zones_spread(&mut self) {
        let view = self.hosts.iter().find_map(|host| host.process.as_ref()?.node.ring_view());
        let Some(view) = view.filter(|_| self.violations.is_empty()) else { return };
        let zone_of = |node: &NodeId| self.ids.get(node).map(|host| self.zones[*host]);
        // The last node of a zone may have left the ring.
        let zones = view.members().filter_map(|node| zone_of(&node)).collect::<BTreeSet<_>>().len();
        let owners = |key| view.slot(Slot::of_key(key)).read_set().iter().filter_map(zone_of).collect();
        let keys = self.workload.keys();
        self.violations.extend(zones_spread::check(zones, keys.iter().map(|key| (key, owners(key)))));
    }

    fn check_common_time(&mut self) {
        let hosts = self.hosts.iter().enumerate();
        let client_time = hosts.map(|(index, host)| NodeTimes {
            node: host::name(index),
            wall: host.clock.now(self.now).wall,
            client_time: host.client_time(self.now),
        });
        // A stopped node has no node time.
        if self.violations.is_empty() && self.hosts.iter().all(|host| host.process.is_some()) {
            self.violations.extend(common_time::check(&client_time.collect::<Vec<_>>()));
        }
    }

    fn check_deletions_forgotten(&mut self) {
        let deadline = self.now + REAPING_MAX;
        while self.violations.is_empty() {
            let hosts = self.hosts.iter_mut().enumerate();
            let tombstones: Vec<(String, usize)> =
                hosts.map(|(index, host)| (host::name(index), host.disk.tombstones())).collect();
            let Some(violation) = deletions_forgotten::check(&tombstones) else { return };
            if self.now >= deadline {
                return self.violations.push(violation);
            }
            self.run_until(self.now + LOOK_EVERY, |_| false);
        }
    }
}
