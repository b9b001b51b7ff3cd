//! An [outage](FaultKind::Outage) that outlasts every window of the protocol.

use std::time::Duration;

use starling_core::causality::OPERATION_LIFETIME;

use crate::faults::{FaultKind, both_ways};
use crate::host;
use crate::world::event_loop::World;

/// The clients stay busy for this long, so that some attempts are stranded on the machine and then overwritten.
const BUSY_FOR: Duration = Duration::from_secs(5);

/// Afterwards they pause this many times as long as usual.
const SLOWDOWN: u32 = 10;

/// Runs the safety phase, with an outage somewhere in it if the seed has one.
pub(super) fn run_with_faults_for(world: &mut World, duration: Duration) {
    if !world.cluster.swarm.kinds.contains(&FaultKind::Outage) || world.cluster.hosts.len() < 3 {
        return world.run_for(duration);
    }
    let before = world.cluster.random_millis((0, duration.as_millis() as u64));
    world.run_for(before);
    if world.cluster.inject(FaultKind::Outage) {
        run(world);
    }
    world.run_for(duration - before);
}

fn run(world: &mut World) {
    let cluster = &mut world.cluster;
    let machine = cluster.hosts.of_machine(cluster.rng.index(cluster.hosts.len()));
    let others = Vec::from_iter((0..cluster.hosts.len()).filter(|host| !machine.contains(host)));
    let (links, span) =
        (both_ways(&machine, &others), OPERATION_LIFETIME + cluster.random_millis((5_000, 25_000)));
    cluster
        .note(|| format!("the machine of {} is cut off for {:?}", host::name(machine[0]), BUSY_FOR + span));
    cluster.network.cut(&links);
    world.run_for(BUSY_FOR);
    world.clients.workload.set_slowdown(SLOWDOWN);
    world.run_for(span);
    world.clients.workload.set_slowdown(1);
    world.cluster.note(|| "the outage ends".to_owned());
    world.cluster.network.heal(&links);
}
