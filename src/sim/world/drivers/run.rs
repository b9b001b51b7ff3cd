//! A seeded run: bootstrap, the safety phase, the liveness phase, and the report.

use std::time::Duration;

use bytes::Bytes;
use starling_check::exemptions::{self, Exemption};
use starling_check::history::{Action, Ending};
use starling_check::invariants::{self, Invariant};
use starling_core::time::Moment;

use super::liveness::{self, BOOTSTRAP_MAX, RECOVERY_MAX};
use super::{core_phase, final_checks, outage};
use crate::check_counts::{self, ObserverCounts};
use crate::faults::FaultKind;
use crate::options::Options;
use crate::report::Report;
use crate::world::cluster::Event;
use crate::world::event_loop::World;
use crate::world::parts::clock_faults;
use crate::world::parts::recorder::Recorder;

/// The time between healing and the final phase, which lets operations in flight finish.
const SETTLING: Duration = Duration::from_secs(10);

/// The time limit for the final phase, by which every operation must succeed and every key must converge.
const FINAL_PHASE_MAX: Duration = Duration::from_secs(60);

/// Runs both phases and the final checks.
pub(crate) fn run(options: &Options) -> Report {
    let mut world = World::new(options);
    safety_phase(&mut world, options.duration);
    liveness_phase(&mut world);
    report(world, options)
}

/// Like [`run`], but tracks one key and also returns the recorder with its frames.
pub(crate) fn record(options: &Options, key: Bytes, mut recorder: Recorder) -> (Report, Recorder) {
    let mut world = World::new(options);
    recorder.track(Moment::default(), vec![(String::from_utf8_lossy(&key).into_owned(), key)]);
    world.recorder = Some(recorder);
    safety_phase(&mut world, options.duration);
    liveness_phase(&mut world);
    let recorder = world.end_recording();
    (report(world, options), recorder)
}

fn safety_phase(world: &mut World, duration: Duration) {
    clock_faults::set_initial_clocks(&mut world.cluster);
    for host in 0..world.cluster.hosts.len() {
        let delay = world.cluster.random_millis((0, 300));
        world.cluster.queue.push_after(delay, Event::Start { host });
    }
    if !world.cluster.swarm.from_the_start {
        liveness::await_service(world, BOOTSTRAP_MAX, "in a fault-free bootstrap");
        if world.cluster.swarm.grows {
            // The network may already be lossy, so the joins only have to finish after healing.
            world.run_until(BOOTSTRAP_MAX, |world| liveness::is_ring_settled(&world.cluster.hosts));
        }
    }
    world.start_clients();
    world.nemesis.begin(&mut world.cluster);
    world.duplicates.schedule_zombie(&mut world.cluster);
    outage::run_with_faults_for(world, duration);
}

fn liveness_phase(world: &mut World) {
    core_phase::run(world);
    world.heal();
    // Nodes that cannot agree on the time neither read values with a TTL nor collect tombstones.
    let profile = &world.clients.workload.profile;
    if profile.has_ttls() || profile.awaits_gc_rounds || world.cluster.rng.chance(500) {
        clock_faults::correct(&mut world.cluster);
    }
    liveness::await_service(world, RECOVERY_MAX, "after healing");
    liveness::await_ring_changes(world);
    if world.cluster.swarm.changes_ring() && liveness::is_ring_stuck(&world.cluster.hosts) {
        // Too many Paxos votes were lost for the ring to change again. If that happened in the middle of a
        // ring change, some slots stay unreadable, so skip the remaining checks.
        world.clients.workload.history().excused.insert(Exemption::StuckRing);
        return;
    }
    world.run_for(SETTLING);
    liveness::await_hints(world);

    let now = world.cluster.now();
    let checks_anti_entropy = world.cluster.rng.chance(500);
    world.clients.workload.begin_final_phase(
        world.cluster.hosts.len(),
        now + FINAL_PHASE_MAX,
        checks_anti_entropy,
    );
    world.flush_clients();
    world.run_until_idle(FINAL_PHASE_MAX + Duration::from_secs(1));
    if checks_anti_entropy {
        liveness::await_idle_anti_entropy(world);
    }
    // A stale node exits only once healing has exposed it, so it may not have had its time to settle yet.
    let last_start = world.cluster.hosts.iter().map(|host| host.started_at).max().unwrap_or_default();
    if last_start + SETTLING > world.cluster.now() {
        world.run_to(last_start + SETTLING, |_| false);
    }
    liveness::check_slots_rebuilt(&mut world.cluster);
    liveness::await_equal_views(world);
    liveness::await_hints(world);
    // Count the remaining hints only if there was no violation, because a violation stops the run before the
    // hints can be delivered.
    if world.cluster.is_ok() {
        world.clients.workload.history().hints = liveness::hints(&world.cluster.hosts).collect();
    }
    // Without a request, a node finds a lock only once it is older than node time.
    if world.clients.workload.is_idle() && world.clients.workload.history().retries_are_exact {
        liveness::await_unlocked(world);
    }
    if world.cluster.is_ok() && world.clients.workload.is_idle() {
        world.clients.workload.after_last_write();
        world.flush_clients();
        world.run_until_idle(FINAL_PHASE_MAX);
    }
    final_checks::run(world);
}

/// Checks the clients' history, and summarises the run.
pub(crate) fn report(world: World, options: &Options) -> Report {
    let World { cluster, clients, nemesis, coverage, .. } = world;
    let observer = &cluster.checkers.observer;
    let mut history = std::mem::take(&mut *clients.workload.history());
    history.collected.get_or_insert_with(|| observer.collected());
    history.clock_error = cluster.swarm.clock_error_within(cluster.now().since(Moment::default()));
    history.lost_disks = cluster.lost_disks;
    history.first_ballots = cluster.checkers.first_ballots;

    let mut violations = cluster.checkers.violations;
    violations.extend(cluster.checkers.pins.check(&history));
    // A malfunction aborts the run, so unfinished operations do not count as liveness violations.
    let was_aborted = violations.iter().any(|v| v.invariant == Invariant::NoMalfunction);
    let found = invariants::check(&history).into_iter();
    violations.extend(found.filter(|v| !was_aborted || v.invariant != Invariant::Liveness));
    #[cfg(feature = "planted-bugs")]
    cluster.planted.keep_counted(&mut violations);

    let mut counts = cluster.counts;
    counts.lost = cluster.network.lost;
    counts.duplicated = cluster.network.duplicated;
    counts.ring_versions = cluster.hosts.newest_ring().map_or(0, |ring| ring.version().0 - 1);
    for operation in &history.operations {
        counts.operations += 1;
        let count = match (&operation.action, &operation.ending) {
            (_, Ending::Committed(_)) => &mut counts.committed,
            (Action::Write { .. }, Ending::NotApplied) => &mut counts.not_applied,
            (Action::Write { .. }, _) => &mut counts.unknown,
            (_, Ending::Answered(_) | Ending::Equal) => &mut counts.answered,
            _ => &mut counts.unavailable,
        };
        *count += 1;
    }
    let injected = cluster.fault_filter.injected;
    let seen = ObserverCounts {
        starts: counts.starts,
        hint_removals: observer.hint_removals,
        named_nodes: observer.acks_checked,
        zombies: injected.iter().filter(|fault| fault.kind == FaultKind::Zombie).count() as u64,
        has_awaited_gc_rounds: cluster.checkers.has_awaited_gc,
    };
    Report {
        checked: check_counts::count(&history, &seen),
        coverage: coverage.reached,
        probes: coverage.probes,
        exemptions: (options.counts_exemptions && violations.is_empty())
            .then(|| exemptions::needed(&history)),
        failure: None,
        options: options.clone(),
        nodes: cluster.hosts.len(),
        replicas: cluster.replicas,
        clients: clients.workload.ordinary_clients,
        keys: clients.workload.profile.keys,
        begun: nemesis.begun(),
        swarm: cluster.swarm,
        trace_hash: cluster.trace.hash(),
        violations,
        counts,
        injected,
        simulated: cluster.queue.now().since(Moment::default()),
        disk_contents: cluster.trace.disk_contents(),
        timeline: cluster.trace.lines,
        history,
    }
}
