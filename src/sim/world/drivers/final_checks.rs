//! The checks at the end of a run, once everything has healed and all clients have finished.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::run_history::HistoryCheck;
use starling_protocol::node::Node;

use super::{liveness, sessions};
use crate::host;
use crate::hosts::Hosts;
use crate::invariants::common_time::{self, NodeTimes};
use crate::invariants::{hints_known, requests_end, zones_spread};
use crate::world::event_loop::World;

/// How long a node may have work in progress after the last response. Longer than any client's deadline.
const REQUESTS_MAX: Duration = Duration::from_secs(60);

/// Checks the invariants that clients cannot observe, and stops at the first that is violated.
pub(super) fn run(world: &mut World) {
    liveness::await_unlocked(world);
    world.run_until(REQUESTS_MAX, |world| {
        world.cluster.hosts.nodes().all(|node| requests_end::is_at_rest(node.resource_usage()))
    });
    let cluster = &mut world.cluster;
    if cluster.is_ok() {
        let usage = cluster.hosts.named_nodes().map(|(name, node)| (name, node.resource_usage()));
        cluster.checkers.report(requests_end::check(&usage.collect::<Vec<_>>()));
    }
    if cluster.is_ok() {
        cluster.checkers.report(cluster.hosts.iter_mut().find_map(hints_known::check));
    }
    if cluster.is_ok() {
        cluster.checkers.report(check_zones(&cluster.hosts, &world.clients.workload.keys()));
    }
    if cluster.is_ok() {
        cluster.checkers.report(check_run_histories(&cluster.hosts));
    }
    // A stopped node has no node time.
    if cluster.is_ok() && cluster.hosts.iter().all(|host| host.process.is_some()) {
        cluster.checkers.report(common_time::check(&node_times(&cluster.hosts, cluster.queue.now())));
    }
    // Records that GC removes after this point must not excuse a bad read in the history.
    world.clients.workload.history().collected = Some(world.cluster.checkers.observer.collected());
    // A tombstone with a timestamp an hour ahead is kept for that long.
    if world.clients.workload.profile.awaits_gc_rounds && world.clients.workload.history().retries_are_exact {
        liveness::await_gc(world);
    }
    if world.clients.workload.profile.ends_with_sessions && world.cluster.is_ok() {
        sessions::run(world);
    }
}

/// The simulated network has no connections, so this checks only that real ones would not be refused by mistake.
fn check_run_histories(hosts: &Hosts) -> Option<Violation> {
    let history = |node: &Node, peer: &Node| node.membership().runs().history(peer.id());
    hosts.named_nodes().find_map(|(name, node)| {
        let mut peers = hosts.nodes().filter(|peer| peer.id() > node.id());
        let found = peers.find_map(|peer| {
            Some(history(node, peer).check(&history(peer, node)))
                .filter(|found| *found != HistoryCheck::Consistent)
        })?;
        Some(Violation::general(
            Invariant::ViewsAgree,
            format!("{name} would refuse a connection: {found:?}"),
        ))
    })
}

fn check_zones(hosts: &Hosts, keys: &BTreeSet<Bytes>) -> Vec<Violation> {
    let mut rings = hosts.nodes().filter_map(|node| node.ring().zip(node.ring_view()));
    let Some((ring, view)) = rings.find(|(ring, view)| ring.version() == view.version()) else {
        return Vec::new();
    };
    // The last node of a zone may have left the ring, or may still be joining it.
    let zones = ring.members().ids().filter_map(|node| hosts.zone_of(node)).collect::<BTreeSet<_>>().len();
    let zones_of = |key| {
        let current_replicas = view.slot(Slot::of_key(key)).quorum_sets().next().unwrap_or_default();
        current_replicas.iter().filter_map(|node| hosts.zone_of(*node)).collect()
    };
    Vec::from_iter(zones_spread::check(zones, keys.iter().map(|key| (key, zones_of(key)))))
}

fn node_times(hosts: &Hosts, now: Moment) -> Vec<NodeTimes> {
    let times = hosts.iter().enumerate().map(|(index, host)| NodeTimes {
        node: host::name(index),
        zone: host.id.and_then(|id| hosts.zone_of(id)).unwrap_or_default(),
        wall: host.clock.now(now).wall,
        client_time: host.client_time(now),
        sampled: host
            .node()
            .into_iter()
            .flat_map(|node| node.membership().clock().sampled())
            .filter_map(|id| hosts.index_of(id))
            .collect(),
    });
    times.collect()
}
