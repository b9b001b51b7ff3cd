//! Short seeds: a small cluster, seconds of dense faults, and one focus each.
//!
//! A short seed draws its faults like any other, and then adds the faults and clients of its focus. Each focus is a
//! configuration that reaches some of the [rare branches](crate::probes) more often than a random one does.

use std::time::Duration;

use starling_core::rng::Rng;

use crate::faults::FaultKind::{self, *};
use crate::faults::Swarm;
use crate::options::Options;
use crate::workload::Profile;

/// Selected by a seed's last digit: the number of nodes, the faults to add, and a change to the clients.
type Focus = (u16, &'static [FaultKind], fn(&mut Profile));

const FOCUSES: [Focus; 10] = [
    (3, &[Echo, Clog], |clients| (clients.map_editors, clients.weights[4]) = (true, 40)),
    (3, &[Aim, Rot, LostDisk], |clients| clients.page_keys = Some(1)),
    (4, &[Aim, Ring, Rot, LostDisk], |_| {}),
    (4, &[Ring, Partition], |clients| (clients.odd_level_per_mille, clients.transactors) = (400, true)),
    (4, &[Partition, Echo], |clients| (clients.sloppy_per_mille, clients.adder) = (500, true)),
    (3, &[Delay, ClientLoss, Clog, Stop], |clients| {
        (clients.keyed_per_mille, clients.attempts_max, clients.transactors) = (500, 4, true)
    }),
    (3, &[Crash, Backup, Clone, Clog], |clients| clients.direct_reader = true),
    (3, &[Crash, Sync, CrashApplied], |clients| {
        (clients.swappers, clients.watcher, clients.transactors) = (true, true, true)
    }),
    (4, &[Partition, Delay], |clients| {
        (clients.sharers, clients.swappers) = (true, true);
        (clients.atomic_clients, clients.atomic_clients_read) = (true, true);
    }),
    (3, &[WrongClock, VmPause], |clients| (clients.expirer, clients.lessees) = (true, true)),
];

/// Fills in the options that a short seed chooses differently.
pub(super) fn complete(options: &Options) -> Options {
    let (nodes, added, _) = FOCUSES[(options.seed % 10) as usize];
    let mut rng = Rng::from_number(options.seed ^ 0x0073_686f_7274); // An independent random stream.
    let mut kinds = Swarm::draw(&mut rng, None).kinds;
    kinds.retain(|kind| !matches!(kind, Aim | Ring | Outage | Idle));
    if added.contains(&Aim) || added.contains(&WrongClock) {
        kinds.retain(|kind| !matches!(kind, Skew | Jump | Step | Schedules));
    }
    kinds.extend(added);
    Options {
        nodes: options.nodes.or(Some(nodes)),
        clients: options.clients.or(Some(rng.between(1, 6) as u32)),
        keys: options.keys.or(Some(rng.between(1, 8) as u32)),
        rate: options.rate.or(Some(rng.between(10, 40) as u32)),
        faults: options.faults.clone().or(Some(kinds)),
        ..options.clone()
    }
}

/// Makes faults frequent and brief, and extends delays to the clients' links.
pub(super) fn tune_faults(swarm: Swarm) -> Swarm {
    let second = Duration::from_secs(1);
    let (interval, span_max) = (swarm.interval.min(second), swarm.span_max.min(6 * second));
    Swarm { interval, span_max, delays_responses: swarm.kinds.contains(&Delay), ..swarm }
}

/// Adds the clients of the focus, and makes tombstone GC start within the run.
pub(super) fn tune_clients(seed: u64, clients: &mut Profile) {
    (FOCUSES[(seed % 10) as usize].2)(clients);
    clients.weights[4] = clients.weights[4].max(8);
    clients.gc_rest = Duration::from_secs(if clients.clocks_agree { 2 } else { 10 });
}
