//! Tests for node panics, the core phase, full and failing disks, stale copies and zombies.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_check::history::{Action, Ending, Operation};
use starling_check::invariants::{Invariant, Violation};
use starling_core::id::NodeId;
use starling_core::ring::replicas::Replicas;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_protocol::input::Input;
use starling_storage::op::{CorruptionKind, DiskReply};

use super::cluster::{Event, FOREVER, FaultEnd};
use super::drivers::liveness::{BOOTSTRAP_MAX, RECOVERY_MAX};
use super::drivers::{core_phase, run};
use super::event_loop::World;
use super::parts::disk_faults;
use crate::faults::{FaultKind, Swarm};
use crate::host::CopyState;
use crate::network::{Network, NetworkConditions};
use crate::options::Options;
use crate::planted::{PlantMode, Planted};
use crate::report::Report;

/// A fault-free cluster whose clients have not started.
fn bootstrapped(seed: u64, nodes: u16) -> World {
    let options = Options {
        nodes: Some(nodes),
        replicas: Some(Replicas::THREE),
        clients: Some(8),
        keys: Some(30),
        ..Options::new(seed)
    };
    let mut world = World::new(&options);
    world.cluster.swarm = Swarm::calm();
    for host in 0..usize::from(nodes) {
        world.cluster.queue.push_after(Duration::ZERO, Event::Start { host });
    }
    world.run_until(BOOTSTRAP_MAX, all_serve);
    world
}

/// A fault-free cluster that is serving active clients.
fn at_work(seed: u64, nodes: u16) -> World {
    let mut world = bootstrapped(seed, nodes);
    world.start_clients();
    world.run_for(Duration::from_secs(2));
    assert!(
        world.cluster.hosts.all_serve() && world.cluster.is_ok(),
        "{:?}",
        world.cluster.checkers.violations
    );
    world
}

/// The operations that began and ended in the last `span`.
fn within(world: &World, span: Duration) -> impl Iterator<Item = Operation> {
    let now = world.cluster.now();
    let since = Moment(now.0 - u64::try_from(span.as_micros()).unwrap());
    world.clients.workload.history().operations.clone().into_iter().filter(move |operation| {
        operation.invoked > since && operation.ended <= now && operation.ending != Ending::Open
    })
}

fn all_serve(world: &World) -> bool {
    world.cluster.hosts.all_serve()
}

fn violations_at_the_end(world: World) -> Vec<Violation> {
    run::report(world, &Options::new(0)).violations
}

#[test]
fn corruption_in_a_foreign_slot_is_harmless() {
    let mut world = at_work(7, 5);
    let node = &world.cluster.hosts[0].process.as_ref().unwrap().node;
    let view = node.ring_view().unwrap();
    let slot = Slot::all().find(|slot| !view.slot(*slot).is_replica(node.id())).unwrap();
    world.input(
        0,
        Input::Disk(DiskReply::CorruptionFound { slots: vec![slot], why: CorruptionKind::Corrupt }),
    );
    assert!(!world.cluster.hosts.is_readable(0, slot));
    world.run_for(Duration::from_secs(10));
    let is_whole = world.cluster.hosts[0].node().unwrap().slots().incomplete().is_empty();
    assert!(
        is_whole && world.cluster.hosts.is_readable(0, slot) && world.cluster.is_ok(),
        "{:?}",
        world.cluster.checkers.violations
    );
}

#[test]
fn replica_that_lost_one_slot_must_still_serve_the_others() {
    let mut world = at_work(1, 3);
    let core = [0, 1];
    let used = world.clients.workload.keys();
    let slots: BTreeSet<Slot> = used.iter().map(|key| Slot::of_key(key)).collect();
    let lost = *slots.first().unwrap();
    world.input(
        0,
        Input::Disk(DiskReply::CorruptionFound { slots: vec![lost], why: CorruptionKind::Corrupt }),
    );
    let owed = core_phase::keys_to_serve(&mut world.cluster, &world.clients.workload, &core);
    assert!(!owed.is_empty() && owed.iter().all(|key| Slot::of_key(key) != lost), "{owed:?}");
    let expected = used.iter().filter(|key| Slot::of_key(key) != lost).count();
    assert_eq!(owed.len(), expected.min(12).min(world.clients.workload.profile.requests_max));
}

#[test]
fn record_is_not_corrupted_while_only_hints_could_restore_it() {
    let mut world = at_work(1, 5);
    world.cluster.crash(0, Duration::from_secs(3_600), "crashes");
    world.run_for(Duration::from_secs(15));
    world.cluster.hosts[1].disk.catch_up().unwrap();
    let picked: BTreeSet<_> =
        (0..200).filter_map(|_| disk_faults::pick_record(&mut world.cluster, 1)).collect();
    assert!(!picked.is_empty());
    for (slot, key) in picked {
        let replicas = world.cluster.hosts.newest_view().unwrap().slot(slot).read_set().to_vec();
        let record = world.cluster.hosts[1].disk.holds_durably(&key);
        for replica in replicas {
            let host = world.cluster.hosts.index_of(replica).unwrap();
            assert_eq!(world.cluster.hosts[host].disk.holds_durably(&key), record, "{key:?}");
        }
    }
}

fn is_committed(operation: &Operation) -> bool {
    matches!(operation.ending, Ending::Committed(_))
}

/// A stopped machine that has acknowledged a write after its disk was copied.
fn copied_a_moment_ago(seed: u64) -> World {
    let mut world = relied_on_a_moment_ago(seed);
    world.cluster.crash(0, Duration::from_secs(3_600), "crashes");
    world
}

/// A running machine that has acknowledged a write after its disk was copied.
fn relied_on_a_moment_ago(seed: u64) -> World {
    let mut world = at_work(seed, 3);
    // Other nodes must be able to respond in time, and a random network may delay messages by four seconds.
    world.cluster.network = Network::new(3, NetworkConditions::good());
    // Try several times, because the write rate is random, and a write that is acknowledged after the copy
    // was made may already be in the copy.
    for _ in 0..30 {
        world.backups.copy(&mut world.cluster, 0);
        // Shorter than the heartbeat interval.
        for _ in 0..18 {
            world.run_for(Duration::from_millis(50));
            if !world.backups.find_dependents(&mut world.cluster, 0).is_empty() {
                return world;
            }
        }
    }
    panic!("seed {seed}: nothing was written")
}

#[test]
fn recent_copy_is_detected_by_nodes_that_rely_on_missing_writes() {
    for seed in 1..=5 {
        let mut world = copied_a_moment_ago(seed);
        world.backups.restore(&mut world.cluster, 0);
        assert_eq!(
            world.cluster.hosts[0].copied,
            CopyState::LacksAcknowledged,
            "seed {seed}: not every node has a newer boot record"
        );
        world.start(0);
        world.run_until(Duration::from_secs(1), |world| world.cluster.counts.disks_lost > 0);
        assert_eq!(world.cluster.checkers.violations, [], "seed {seed}");
        assert_eq!(
            (world.cluster.hosts[0].copied, world.cluster.counts.disks_lost),
            (CopyState::Original, 1),
            "seed {seed}: the stale copy was not detected"
        );
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn recent_clone_exits_and_the_original_keeps_running() {
    for seed in 1..=5 {
        let mut world = relied_on_a_moment_ago(seed);
        let boot = world.cluster.hosts[0].boot;
        world.duplicates.clone_node(&mut world.cluster, &mut world.backups, &world.clients, 0);
        assert!(world.duplicates.running.is_some(), "seed {seed}");
        world.run_for(Duration::from_secs(10));
        assert_eq!(world.cluster.checkers.violations, [], "seed {seed}");
        assert!(world.duplicates.running.is_none(), "seed {seed}");
        assert!(
            world.cluster.hosts[0].boot == boot && world.cluster.hosts.serves(0),
            "seed {seed}: the original was stopped"
        );
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn directory_of_an_abandoned_recovery_does_not_stop_the_recovered_node() {
    let recover = |world: &mut World| {
        world.cluster.crash(0, FOREVER, "is killed");
        world.cluster.lose_disk(0);
        world.start(0);
    };
    // Only in some seeds does the copy have the higher generation, and hear of the other process before it is denied.
    for seed in 1..=50 {
        let mut world = bootstrapped(seed, 3);
        let links = [(0, 1), (0, 2), (1, 0), (2, 0)];
        recover(&mut world);
        world.cluster.network.cut(&links);
        world.run_for(Duration::from_secs(5));
        world.backups.copy(&mut world.cluster, 0);
        world.cluster.network.heal(&links);
        recover(&mut world);
        world.run_until(Duration::from_secs(60), |world| world.backups.is_outdated(&world.cluster.hosts, 0));
        world.duplicates.clone_node(&mut world.cluster, &mut world.backups, &world.clients, 0);
        assert!(world.duplicates.running.is_some(), "seed {seed}");
        world.run_for(Duration::from_secs(5));
        assert_eq!(world.cluster.checkers.violations, [], "seed {seed}");
        assert!(world.duplicates.running.is_none(), "seed {seed}");
        assert_eq!(world.cluster.counts.disks_lost, 2, "seed {seed}: the recovered process was stopped");
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn zombie_exits_and_the_recovered_node_keeps_running() {
    for seed in 1..=5 {
        let mut world = at_work(seed, 3);
        let is_of_zombie = |operation: &Operation| operation.client > 8 && is_committed(operation);
        let (partition, down) = (Duration::from_secs(15), Duration::from_secs(1));
        let World { duplicates, cluster, backups, clients, .. } = &mut world;
        duplicates.declare_lost(cluster, backups, clients, 0, partition, down);
        world.run_for(Duration::from_secs(14));
        assert!(
            world.duplicates.running.is_some() && world.cluster.hosts.serves(0),
            "seed {seed}: both processes should be running"
        );
        let written =
            world.clients.workload.history().operations.iter().filter(|op| is_of_zombie(op)).count();
        assert!(written > 0, "seed {seed}: the old process has acknowledged nothing");
        world.run_for(Duration::from_secs(4));
        assert!(world.duplicates.running.is_none(), "seed {seed}: the zombie is still running");
        world.run_until(Duration::from_secs(20), |world| !world.cluster.hosts[0].needs_rebuild);
        assert!(
            world.cluster.hosts.serves(0) && !world.cluster.hosts[0].needs_rebuild,
            "seed {seed}: the recovered process was stopped"
        );
        assert_eq!(world.cluster.checkers.violations, [], "seed {seed}");
    }
}

#[test]
fn node_that_cannot_restore_its_ring_vote_finishes_rebuilding_but_stays_unready() {
    let mut world = bootstrapped(1, 5);
    world.run_for(Duration::from_secs(2));
    // n1 and n2 lose their disks. With n3 paused, they get only two of the three promises that they need to
    // restore their votes. Then n3 loses its disk.
    world.cluster.pause(2, Duration::from_secs(60));
    for hosts in [&[0, 1][..], &[2]] {
        for &host in hosts {
            world.cluster.crash(host, Duration::from_secs(1), "crashes");
            world.cluster.lose_disk(host);
        }
        world.run_for(Duration::from_secs(20));
    }
    assert_eq!(world.cluster.checkers.violations, []);
    for host in &world.cluster.hosts[..3] {
        let node = &host.process.as_ref().unwrap().node;
        let counts = node.status(host.clock.now(world.cluster.now())).counts;
        let count = |name: &str| counts.iter().find(|(known, _)| known == name).unwrap().1;
        assert_eq!((count("slots_refilling"), count("ring_vote_lost")), (0, 1));
        assert!(node.why_unready().unwrap().contains("cannot vote on ring changes"));
        assert!(host.needs_rebuild, "the node reported its recovery");
    }
}

#[test]
fn crashed_processes_have_no_dependencies() {
    let mut world = copied_a_moment_ago(1);
    let dependents = world.backups.find_dependents(&mut world.cluster, 0);
    assert!(!dependents.is_empty());
    dependents.iter().for_each(|by| world.cluster.crash(by.host, Duration::from_secs(3_600), "crashes"));
    assert!(world.backups.find_dependents(&mut world.cluster, 0).is_empty());
    world.backups.restore(&mut world.cluster, 0);
    assert_eq!(world.cluster.hosts[0].copied, CopyState::Undetectable);
}

#[test]
fn panic_is_a_violation_and_other_seeds_still_run() {
    let run = |seed| {
        let planted = Some(PlantMode::Alone(Planted::Panics));
        crate::run(&Options { planted, duration: Duration::from_secs(1), ..Options::new(seed) })
    };
    // Some one-second runs write nothing.
    let reports: Vec<Report> = (1..=9).map(run).filter(|report| !report.is_ok()).take(3).collect();
    assert_eq!(reports.len(), 3);
    for report in &reports {
        let [violation] = &report.violations[..] else { panic!("{:?}", report.violations) };
        assert_eq!(violation.invariant, Invariant::NoMalfunction);
        assert!(violation.evidence.starts_with("the node on n"), "{violation}");
        assert!(violation.evidence.ends_with("panicked: planted for a test"), "{violation}");
        // The report covers the events up to the panic.
        assert!(report.counts.events > 0 && report.failure.is_some() && !report.is_ok());
    }
    // The evidence names the node that panicked.
    let host = reports[0].violations[0].evidence.split(' ').nth(3).unwrap().to_owned();
    let trace = reports[0].failure.as_ref().map(ToString::to_string).unwrap_or_default();
    assert!(trace.contains(&format!("the node on {host} panics: planted for a test")), "{trace}");
}

#[test]
#[ignore = "runs in .ci/full"]
fn healed_core_serves_while_other_nodes_keep_their_faults() {
    let (mut owed, mut down, mut unreached) = (0, 0, 0);
    for seed in 1..=12 {
        let mut world = at_work(seed, 5);
        world.cluster.swarm.kinds =
            [FaultKind::Crash, FaultKind::Pause, FaultKind::Partition, FaultKind::OneWay, FaultKind::Odd]
                .into();
        // Inject some faults before the core phase.
        world.cluster.crash(0, Duration::from_secs(3_600), "crashes");
        world.cluster.network.cut(&[(1, 2), (2, 1), (3, 4)]);
        world.run_for(Duration::from_secs(1));
        core_phase::run(&mut world);
        assert_eq!(world.cluster.checkers.violations, [], "seed {seed}");
        let (rest, core): (Vec<usize>, Vec<usize>) =
            (0..5).partition(|&host| world.cluster.hosts[host].is_frozen);
        assert!((1..=2).contains(&rest.len()), "seed {seed}: {rest:?}");
        for (&from, &to) in core.iter().flat_map(|from| core.iter().map(move |to| (from, to))) {
            let process = world.cluster.hosts[from].process.as_ref().unwrap();
            let other = world.cluster.hosts[to].id.unwrap();
            assert!(from == to || process.node.membership().is_reachable(other), "seed {seed}");
        }
        let operations = world.clients.workload.history().operations.clone();
        let promised: Vec<&Operation> = operations.iter().filter(|op| op.must_succeed_by.is_some()).collect();
        for operation in &promised {
            let went_well = matches!(operation.ending, Ending::Committed(_) | Ending::Answered(_));
            assert!(
                went_well && Some(operation.ended) <= operation.must_succeed_by,
                "seed {seed}: {operation:?}"
            );
        }
        owed += promised.len();
        down += rest.iter().filter(|&&host| world.cluster.hosts[host].process.is_none()).count();
        let observer = world.cluster.hosts[core[0]].node().unwrap().membership();
        let ids = rest.iter().filter_map(|&host| world.cluster.hosts[host].id);
        unreached += ids.filter(|id| !observer.is_reachable(*id)).count();

        world.heal();
        world.run_until(RECOVERY_MAX, all_serve);
        assert!(
            world.cluster.hosts.all_serve() && world.cluster.hosts.iter().all(|host| !host.is_frozen),
            "seed {seed}"
        );
    }
    assert!(owed > 100 && down > 0 && unreached > down, "{owed} {down} {unreached}");
}

#[test]
fn core_serves_only_keys_with_a_majority_of_replicas() {
    // In seeds with ring changes, some nodes are not members yet.
    let is_complete = |world: &World| world.cluster.hosts.first_view().unwrap().members().count() == 5;
    let mut world = (1..).map(|seed| at_work(seed, 5)).find(is_complete).unwrap();
    world.run_for(Duration::from_secs(5));
    let core = [0, 1, 2];
    let inside: BTreeSet<NodeId> = core.iter().map(|&host| world.cluster.hosts[host].id.unwrap()).collect();
    let owed = core_phase::keys_to_serve(&mut world.cluster, &world.clients.workload, &core);
    let view = world.cluster.hosts[0].node().unwrap().ring_view().unwrap();
    let has_majority = |key: &bytes::Bytes| {
        view.slot(Slot::of_key(key)).read_set().iter().filter(|replica| inside.contains(replica)).count() >= 2
    };
    let used = world.clients.workload.keys();
    let (kept, lost): (Vec<_>, Vec<_>) = used.iter().partition(|key| has_majority(key));
    assert!(!lost.is_empty() && !kept.is_empty());
    assert!(
        owed.iter().all(has_majority)
            && owed.len() == kept.len().min(12).min(world.clients.workload.profile.requests_max),
        "{owed:?}"
    );
}

#[test]
fn no_core_phase_with_too_few_nodes_or_before_bootstrap() {
    let mut world = at_work(1, 1);
    core_phase::run(&mut world);
    assert!(world.cluster.in_safety_phase && world.cluster.hosts.iter().all(|host| !host.is_frozen));
    let mut unstarted = World::new(&Options { nodes: Some(5), ..Options::new(1) });
    core_phase::run(&mut unstarted);
    assert!(unstarted.cluster.in_safety_phase && unstarted.cluster.hosts.iter().all(|host| !host.is_frozen));
}

#[test]
fn full_disks_refuse_writes_but_serve_reads() {
    let mut world = at_work(1, 3);
    for host in 0..3 {
        world.cluster.hosts[host].disk.is_full = true;
    }
    // Let operations that started earlier finish.
    world.run_for(Duration::from_secs(3));
    let span = Duration::from_secs(5);
    world.run_for(span);
    // Deletes free space, so a full disk accepts them.
    let is_put = |operation: &Operation| matches!(operation.action, Action::Write { deletes: false, .. });
    let writes: Vec<Operation> = within(&world, span).filter(is_put).collect();
    assert!(writes.len() > 5 && !writes.iter().any(is_committed), "{writes:?}");
    assert!(writes.iter().any(|write| write.ending == Ending::NotApplied));
    assert!(within(&world, span).any(|operation| matches!(operation.ending, Ending::Answered(_))));
    for host in 0..3 {
        world.cluster.queue.push_after(Duration::ZERO, Event::EndFault(FaultEnd::FullDisk { host }));
    }
    world.run_for(span);
    assert!(within(&world, span).filter(is_put).any(|write| is_committed(&write)));
    assert!(world.cluster.hosts.iter().all(|host| host.boot == 1), "a full disk must not stop a node");
    assert_eq!(violations_at_the_end(world), []);
}

#[test]
fn node_exits_on_failed_sync_and_restarts_from_durable_state() {
    let mut world = at_work(1, 3);
    let incarnation = world.cluster.hosts[0].node().unwrap().incarnation();
    world.cluster.hosts[0].sync_fails = true;
    world.run_until(Duration::from_secs(5), |world| world.cluster.hosts[0].process.is_none());
    assert!(world.cluster.hosts[0].process.is_none() && !world.cluster.hosts[0].sync_fails);
    assert_eq!(world.cluster.counts.crashes, 1);
    world.run_until(RECOVERY_MAX, all_serve);
    let process = world.cluster.hosts[0].process.as_ref().unwrap();
    assert!(process.node.incarnation() > incarnation && world.cluster.hosts[0].boot == 2);
    world.run_for(Duration::from_secs(5));
    // All checkers have run: no acknowledged write is lost.
    assert!(world.clients.workload.history().operations.len() > 50);
    assert_eq!(violations_at_the_end(world), []);
}

#[test]
#[ignore = "runs in .ci/full"]
fn gossip_does_not_grow_with_late_and_duplicated_messages() {
    let mut world = at_work(3, 7);
    let late = NetworkConditions {
        delay_spread: Duration::from_millis(100),
        tail_per_mille: 50,
        ..NetworkConditions::good()
    };
    world.cluster.network = Network::new(7, NetworkConditions { duplicate_per_mille: 500, ..late });
    // A one-way partition, so that there is always a suspicion to raise and refute.
    world.cluster.network.cut(&[(0, 1)]);
    let mut said = Vec::new();
    for _ in 0..5 {
        let before = world.cluster.counts.messages;
        world.run_for(Duration::from_secs(10));
        said.push(world.cluster.counts.messages - before);
    }
    assert!(said[4] < 2 * said[1], "{said:?}");
}

#[test]
fn slow_clients_finish_the_final_phase_in_time() {
    let options = Options {
        nodes: Some(3),
        clients: Some(100),
        rate: Some(1),
        keys: Some(100),
        faults: Some(BTreeSet::new()),
        duration: Duration::from_secs(30),
        ..Options::new(1)
    };
    assert_eq!(run::run(&options).violations, []);
}
