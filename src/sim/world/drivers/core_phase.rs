//! The first half of the liveness phase: a random majority (the *core*) heals, while the other nodes keep
//! their faults.
//!
//! ```text
//!      core: a majority, healed          rest: frozen
//!   ┌──────────────────────────┐   ┌───────────────────────┐
//!   │ n1 ◀────▶ n4 ◀────▶ n2   │──▶│ n3 down    n5 deaf    │    dropped links between the two stay dropped,
//!   └──────────────────────────┘   └───────────────────────┘    in one direction or in both
//! ```
//!
//! The cluster must work with the nodes that are healthy. Every node in the core must serve a key if a
//! majority of the key's replicas are in the core and are readable (they count towards read quorums). Partly
//! failed nodes make this hard: some can send but not receive, and others are reachable from only part of the
//! core.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_check::exemptions::Exemption;
use starling_check::history::Operation;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;

use super::liveness::{self, RECOVERY_MAX};
use crate::faults::FaultKind;
use crate::host;
use crate::hosts::Hosts;
use crate::workload::Workload;
use crate::world::cluster::Cluster;
use crate::world::event_loop::World;

/// The time that the core gets to detect unreachable nodes.
const DETECTION: Duration = Duration::from_secs(10);

/// The time limit for all operations in the core.
const CORE_PHASE_MAX: Duration = Duration::from_secs(60);

/// The maximum number of keys to check.
const KEYS_MAX: usize = 12;

/// The state of a node outside the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutsideState {
    /// The node stays as the last faults left it.
    AsItIs,
    Down,
    Paused,
    /// All its links to and from the core are dropped.
    Apart,
    Deaf,
    Mute,
    /// A random subset of its links to and from the core is dropped.
    Odd,
}

/// Ends the safety phase, heals a core, freezes the other nodes, and checks that the core serves requests.
pub(crate) fn run(world: &mut World) {
    let cluster = &mut world.cluster;
    let hosts = cluster.hosts.len();
    // Until bootstrap completes, the cluster legitimately waits for all its nodes.
    if hosts < 3 || !cluster.hosts.are_bootstrapped() || !cluster.is_ok() {
        return;
    }
    let mut order: Vec<usize> = (0..hosts).collect();
    cluster.rng.shuffle(&mut order);
    let outside = cluster.rng.between(1, (hosts as u64 - 1) / 2) as usize;
    let (core, rest) = order.split_at(hosts - outside);
    cluster.note(|| {
        let names: Vec<String> = core.iter().map(|&index| host::name(index)).collect();
        format!("{} heal; the other nodes keep their faults", names.join(", "))
    });
    world.end_safety_phase();
    world.cluster.heal(core);
    for &index in rest {
        freeze(&mut world.cluster, index, core);
    }
    liveness::await_service(world, RECOVERY_MAX, "after the core healed");
    world.run_for(DETECTION);
    let World { cluster, clients, .. } = world;
    let keys = keys_to_serve(cluster, &clients.workload, core);
    clients.workload.begin_core_phase(core, &keys, &cluster.hosts);
    world.flush_clients();
    let lost_majorities = run_and_follow_the_ring(world, core, &keys);
    let history = &mut *world.clients.workload.history();
    history.excused.extend((!lost_majorities.is_empty()).then_some(Exemption::SlowMajority));
    release_from_deadlines(&mut history.operations, &lost_majorities);
}

/// Runs until the clients have finished. Returns the keys that lost their majority in the core meanwhile, and when.
///
/// That happens if a ring change advances, and a key's new majority needs a node that responds but is slow. A key
/// that needs an unreachable node is not exempt, because the ring change must then wait.
fn run_and_follow_the_ring(world: &mut World, core: &[usize], keys: &[Bytes]) -> BTreeMap<Bytes, Moment> {
    let version = |world: &World| newest_view(&world.cluster.hosts, core).map(RingView::version);
    let deadline = world.cluster.now() + CORE_PHASE_MAX;
    let mut lost_majorities = BTreeMap::new();
    loop {
        let before = version(world);
        world.run_to(deadline, |world| world.clients.workload.is_idle() || version(world) != before);
        let hosts = &world.cluster.hosts;
        let Some(view) = newest_view(hosts, core).filter(|view| Some(view.version()) != before) else {
            return lost_majorities;
        };
        for key in keys.iter().filter(|key| needs_slow_host(&world.cluster, view, core, key)) {
            lost_majorities.entry(key.clone()).or_insert(world.cluster.now());
        }
    }
}

/// Whether a key has a majority only together with hosts outside the core that its replicas in the core can reach.
fn needs_slow_host(cluster: &Cluster, view: &RingView, core: &[usize], key: &[u8]) -> bool {
    let Cluster { hosts, network, .. } = cluster;
    let is_reachable = |host: usize, slot: Slot| {
        let replicas = view.slot(slot).quorum_sets().flatten().filter_map(|id| hosts.index_of(*id));
        let mut inside = replicas.filter(|replica| core.contains(replica));
        hosts[host].node().is_some()
            && !cluster.is_paused(host)
            && inside.all(|replica| !network.fault(host, replica).cut && !network.fault(replica, host).cut)
    };
    !has_majority(hosts, view, key, |host, _| core.contains(&host))
        && has_majority(hosts, view, key, is_reachable)
}

/// An operation need not succeed if its key lost its majority before the operation ended or was overdue.
fn release_from_deadlines(operations: &mut [Operation], lost_majorities: &BTreeMap<Bytes, Moment>) {
    for operation in operations {
        if let Some(lost_at) = lost_majorities.get(&operation.key) {
            operation.must_succeed_by.take_if(|deadline| operation.ended.min(*deadline) > *lost_at);
        }
    }
}

fn newest_view<'a>(hosts: &'a Hosts, core: &[usize]) -> Option<&'a RingView> {
    core.iter().filter_map(|&index| hosts[index].node()?.ring_view()).max_by_key(|view| view.version())
}

/// Whether the hosts that count for the key's slot are a majority of each of its replica sets.
fn has_majority(hosts: &Hosts, view: &RingView, key: &[u8], counts: impl Fn(usize, Slot) -> bool) -> bool {
    let slot = Slot::of_key(key);
    let is_counted = |id: &&NodeId| hosts.index_of(**id).is_some_and(|host| counts(host, slot));
    let mut sets = view.slot(slot).quorum_sets();
    sets.all(|replicas| replicas.iter().filter(is_counted).count() > replicas.len() / 2)
}

fn freeze(cluster: &mut Cluster, index: usize, core: &[usize]) {
    let has = |kind: FaultKind| cluster.swarm.kinds.contains(&kind);
    let mut states = vec![OutsideState::AsItIs];
    let drawn = [
        (OutsideState::Down, has(FaultKind::Crash) || has(FaultKind::Stop)),
        (OutsideState::Paused, has(FaultKind::Pause)),
        (OutsideState::Apart, has(FaultKind::Partition)),
        (OutsideState::Deaf, has(FaultKind::OneWay)),
        (OutsideState::Mute, has(FaultKind::OneWay)),
        (OutsideState::Odd, has(FaultKind::Odd)),
    ];
    states.extend(drawn.into_iter().filter(|(_, is_on)| *is_on).map(|(state, _)| state));
    let state = states[cluster.rng.index(states.len())];
    let how = match state {
        OutsideState::AsItIs => "keeps its faults",
        OutsideState::Down => "is down",
        OutsideState::Paused => "is paused",
        OutsideState::Apart => "is cut off from them",
        OutsideState::Deaf => "cannot hear them",
        OutsideState::Mute => "cannot reach them",
        OutsideState::Odd => "loses some of its links to them",
    };
    cluster.note(|| format!("{} is not among the healed nodes, and {how}", host::name(index)));
    let from_core = core.iter().map(|&other| (other, index));
    let to_core = core.iter().map(|&other| (index, other));
    match state {
        OutsideState::AsItIs => {}
        // The node restarts when everything heals.
        OutsideState::Down => cluster.crash(index, Duration::ZERO, "crashes until everything heals"),
        OutsideState::Paused => cluster.pause(index, CORE_PHASE_MAX * 10),
        OutsideState::Apart => cluster.network.cut(&from_core.chain(to_core).collect::<Vec<_>>()),
        OutsideState::Deaf => cluster.network.cut(&from_core.collect::<Vec<_>>()),
        OutsideState::Mute => cluster.network.cut(&to_core.collect::<Vec<_>>()),
        OutsideState::Odd => {
            let all = from_core.chain(to_core);
            let links: Vec<_> = all.filter(|_| cluster.rng.chance(500)).collect();
            cluster.network.cut(&links);
        }
    }
    // A paused host stays paused, so that its held events are handled when everything heals.
    if cluster.is_paused(index) {
        cluster.hosts[index].paused_until = Moment::NEVER;
    }
    cluster.hosts[index].is_frozen = true;
}

/// The used keys that have a majority of their replicas in the core, or a sample if there are many.
pub(crate) fn keys_to_serve(cluster: &mut Cluster, workload: &Workload, core: &[usize]) -> Vec<Bytes> {
    let hosts = &cluster.hosts;
    let Some(view) = newest_view(hosts, core) else { return Vec::new() };
    let mut keys = Vec::from_iter(workload.keys());
    // A replica that lost this slot's data may need a node outside the core to rebuild it. The state of other
    // slots does not matter.
    let can_serve = |host: usize, slot: Slot| core.contains(&host) && hosts.is_readable(host, slot);
    keys.retain(|key| has_majority(hosts, view, key, can_serve));
    cluster.rng.shuffle(&mut keys);
    // Each key gets a client. Use no more keys than a node's request limit, because with more clients a node
    // could legitimately report overload.
    keys.truncate(KEYS_MAX.min(workload.profile.requests_max));
    keys
}

#[cfg(test)]
mod tests {
    use starling_check::invariants::fixture::HistoryBuilder;

    use super::*;

    #[test]
    fn only_operations_that_met_a_lost_majority_are_released() {
        let mut builder = HistoryBuilder::new(3);
        builder.on("a").unknown_put(1, &[], 0..10).unknown_put(2, &[], 0..60).unknown_put(3, &[], 10..60);
        builder.on("b").unknown_put(4, &[], 10..60);
        let operations = &mut builder.history.operations;
        for (operation, deadline) in operations.iter_mut().zip([50, 15, 50, 50]) {
            operation.must_succeed_by = Some(Moment(deadline));
        }
        release_from_deadlines(operations, &[(Bytes::from("a"), Moment(20))].into());
        let are_required =
            Vec::from_iter(operations.iter().map(|operation| operation.must_succeed_by.is_some()));
        assert_eq!(are_required, [true, true, false, true]);
    }
}
