//! The liveness checks. Each runs the cluster until it reaches some state, and reports a violation if that
//! takes too long.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};
use starling_core::ring::version::{RingStage, RingVersion};
use starling_core::time::Moment;
use starling_protocol::node::Node;

use crate::host;
use crate::hosts::Hosts;
use crate::invariants::{no_garbage, views_agree};
use crate::world::cluster::Cluster;
use crate::world::cluster::checkers::views;
use crate::world::event_loop::World;

/// The time limit for a fault-free cluster to bootstrap and serve on all nodes.
pub(crate) const BOOTSTRAP_MAX: Duration = Duration::from_secs(30);

/// The time limit for a healed node to start serving.
pub(crate) const RECOVERY_MAX: Duration = Duration::from_secs(60);

/// The time limit for ring changes after healing, including the pauses between retries.
const RING_CHANGES_MAX: Duration = Duration::from_secs(240);

/// How long after the final phase the views may differ.
const ONE_VIEW_MAX: Duration = Duration::from_secs(30);

/// How long hints may remain after healing: the longest retry interval plus the delivery time.
const HINTS_DRAIN_MAX: Duration = Duration::from_secs(60);

/// The time limit for anti-entropy to repair the keys that no client compares. Several of its slowest cycles.
const CONVERGENCE_MAX: Duration = Duration::from_secs(120);

/// How often views and disks are compared while waiting for them to converge.
const COMPARE_EVERY: Duration = Duration::from_secs(1);

/// The time allowed for anti-entropy sessions that started before the replicas converged.
const SESSIONS_END_MAX: Duration = Duration::from_secs(5);

/// After that, anti-entropy must send no records for this long. Longer than the slowest anti-entropy cycle.
const IDLE_SPAN: Duration = Duration::from_secs(35);

/// The time limit for collecting all garbage: twice the longest pause between two GC rounds of a
/// slot, plus the sweep interval.
const GC_MAX: Duration = Duration::from_secs(480);

/// How often the disks are scanned for garbage meanwhile.
const GC_CHECK_EVERY: Duration = Duration::from_secs(5);

/// Repeats a check at an interval until it passes. Reports its violation if it still fails after `limit`.
fn poll(
    world: &mut World,
    limit: Duration,
    interval: Duration,
    check: impl Fn(&mut Hosts, Moment) -> Option<Violation>,
) {
    let deadline = world.cluster.now() + limit;
    while world.cluster.is_ok()
        && let Some(violation) = check(&mut world.cluster.hosts, world.cluster.queue.now())
    {
        if world.cluster.now() >= deadline {
            return world.cluster.checkers.report([violation]);
        }
        world.run_for(interval);
    }
}

/// Waits for all nodes to serve. `when` names the situation in the violation.
pub(super) fn await_service(world: &mut World, limit: Duration, when: &str) {
    world.run_until(limit, |world| world.cluster.hosts.all_serve());
    let hosts = &world.cluster.hosts;
    let silent: Vec<String> = (0..hosts.len()).filter(|&host| !hosts.serves(host)).map(host::name).collect();
    if world.cluster.is_ok() && !silent.is_empty() {
        let evidence = format!("{} did not serve within {limit:?} {when}", silent.join(", "));
        world.cluster.fail(Invariant::Liveness, evidence);
    }
}

/// Waits for all ring changes to finish and all new nodes to join.
pub(super) fn await_ring_changes(world: &mut World) {
    if !world.cluster.swarm.changes_ring() {
        return;
    }
    world.run_until(RING_CHANGES_MAX, |world| is_ring_settled(&world.cluster.hosts));
    let hosts = &world.cluster.hosts;
    if !world.cluster.is_ok() || is_ring_settled(hosts) || is_ring_stuck(hosts) {
        return;
    }
    let rings = hosts.iter().enumerate().map(|(index, host)| {
        let Some((node, ring)) = host.node().and_then(|node| Some((node, node.ring()?))) else {
            return format!("{} has no ring", host::name(index));
        };
        let (version, stage) = (ring.version().0, ring.stage().name());
        // Report the amnesia generations (which count a node's data losses) too, because requests fail
        // between nodes that disagree on them.
        let generations: Vec<u32> =
            ring.all_members().map(|member| node.membership().ring_entries().amnesia_of(member)).collect();
        format!("{} has version {version}, {stage}, generations {generations:?}", host::name(index))
    });
    let rings: Vec<String> = rings.collect();
    let evidence = format!("ring changes did not finish within {RING_CHANGES_MAX:?}: {}", rings.join(", "));
    world.cluster.fail(Invariant::Liveness, evidence);
}

/// Whether no ring change is in progress or proposed, and every node is a member.
pub(super) fn is_ring_settled(hosts: &Hosts) -> bool {
    // A node that is restoring its lost Paxos vote can still change the ring: it may find a proposal that
    // other nodes accepted, and complete it.
    let is_quiet = |node: &&Node| !node.is_proposing_ring() && !node.has_forgotten_votes();
    hosts.iter().all(|host| {
        host.node().filter(is_quiet).and_then(Node::ring).is_some_and(|ring| {
            *ring.stage() == RingStage::Stable && ring.members().as_slice().len() == hosts.len()
        })
    })
}

/// Whether so many members have forgotten their Paxos votes that the votes cannot be restored, and the ring
/// can no longer change. Restoring a vote takes a majority of the other members.
pub(super) fn is_ring_stuck(hosts: &Hosts) -> bool {
    let Some(newest) = hosts.newest_ring() else { return false };
    let votes = |node: &&Node| newest.members().contains(node.id()) && !node.has_forgotten_votes();
    let others = newest.members().as_slice().len() - 1;
    hosts.nodes().filter(votes).count() <= others / 2
}

/// Waits for hints to be delivered after healing. The history checkers verify that none remain.
pub(super) fn await_hints(world: &mut World) {
    world.run_until(HINTS_DRAIN_MAX, |world| hints(&world.cluster.hosts).all(|(_, count)| count == 0));
}

/// The number of hints on each node. A node that is still scanning its disk for hints counts as having one.
pub(super) fn hints(hosts: &Hosts) -> impl Iterator<Item = (String, u64)> {
    let count = |node: &Node| (node.hints().len() as u64).max(u64::from(!node.hints().has_none()));
    hosts.named_nodes().map(move |(name, node)| (name, count(node)))
}

/// Waits for all membership views to converge.
pub(super) fn await_equal_views(world: &mut World) {
    poll(world, ONE_VIEW_MAX, COMPARE_EVERY, |hosts, _| {
        let violation = views_agree::check_healed(&views(hosts))?;
        let evidence = format!("{ONE_VIEW_MAX:?} after the final phase, {}", violation.evidence);
        Some(Violation { evidence, ..violation })
    });
    if world.cluster.is_ok() {
        world.cluster.checkers.compare_views(&world.cluster.hosts);
    }
}

/// Waits for the replicas to converge once writes have stopped, and checks that anti-entropy then sends
/// nothing.
pub(super) fn await_idle_anti_entropy(world: &mut World) {
    let versions = |world: &World| -> Vec<Option<RingVersion>> {
        world.cluster.hosts.iter().map(|host| Some(host.node()?.ring()?.version())).collect()
    };
    let sent = |world: &World| {
        world.cluster.hosts.nodes().map(|node| node.antientropy_counts().keys_sent).sum::<u64>()
    };
    while world.cluster.is_ok() {
        poll(world, CONVERGENCE_MAX, COMPARE_EVERY, |hosts, _| check_disks_equal(hosts));
        world.run_for(SESSIONS_END_MAX);
        let (ring, before) = (versions(world), sent(world));
        world.run_for(IDLE_SPAN);
        if versions(world) != ring {
            // A ring change that was accepted before healing has made progress. New replicas have copied
            // their slots, which inflates the count of records sent, so let the change finish and measure
            // again.
            await_ring_changes(world);
            continue;
        }
        let more = sent(world) - before;
        if more > 0 {
            let evidence = format!(
                "{more} records were sent between replicas that had been equal for {SESSIONS_END_MAX:?}"
            );
            world.cluster.fail(Invariant::Convergence, evidence);
        }
        return;
    }
}

/// Waits until no disk has garbage.
pub(super) fn await_gc(world: &mut World) {
    world.cluster.checkers.has_awaited_gc = true;
    poll(world, GC_MAX, GC_CHECK_EVERY, |hosts, now| {
        hosts.iter_mut().find_map(|host| no_garbage::check(host, now))
    });
}

/// Waits until no disk has a lock or a decision.
pub(super) fn await_unlocked(world: &mut World) {
    if world.clients.workload.profile.transactors {
        poll(world, GC_MAX, COMPARE_EVERY, |hosts, _| hosts.iter_mut().find_map(no_garbage::check_locks));
    }
}

/// Checks that the replicas of all keys are equal. The clients compare only the keys of the main workload,
/// and not those of the probes (the clients that test one feature each, such as counters or registers).
fn check_disks_equal(hosts: &mut Hosts) -> Option<Violation> {
    // Do not list the keys of corrupt disks. A disk reports corruption only once, so if it reported it here,
    // the node would never find out. The other replicas have the same keys.
    let intact = hosts.iter_mut().filter(|host| !host.disk.is_rotten());
    let keys: BTreeSet<(_, Bytes)> = intact.flat_map(|host| host.disk.keys()).collect();
    let view = hosts.newest_view()?;
    let (_, key) = keys.into_iter().find(|(slot, key)| {
        let replicas = hosts.indexes_of(view.slot(*slot).read_set());
        let records: Vec<_> = replicas.into_iter().filter_map(|host| hosts[host].disk.peek(key)).collect();
        records.windows(2).any(|pair| pair[0] != pair[1])
    })?;
    let key = String::from_utf8_lossy(&key);
    let evidence = format!("the replicas of {key} still differ after {CONVERGENCE_MAX:?}");
    Some(Violation::general(Invariant::Convergence, evidence))
}

/// Checks that by the end every node is readable for all its slots, and can vote on ring changes.
pub(super) fn check_slots_rebuilt(cluster: &mut Cluster) {
    if !cluster.is_ok() {
        return;
    }
    for (name, node) in cluster.hosts.named_nodes() {
        let evidence = match node.slots().incomplete().len() + node.slots().unconfirmed().len() {
            0 if node.has_forgotten_votes() => format!("{name} still cannot vote on ring changes"),
            0 => continue,
            left => format!("{name} is still not readable for {left} slots"),
        };
        cluster.checkers.report([Violation::general(Invariant::Liveness, evidence)]);
    }
}
