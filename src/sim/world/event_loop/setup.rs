//! Derives the initial state of a run from its seed.

use std::time::Duration;

use starling_check::history::History;
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::ring::Replicas;
use starling_core::rng::Rng;

use crate::clock::Clock;
use crate::disk::Disk;
use crate::fault_filter::FaultFilter;
use crate::faults::{FaultKind, Swarm};
use crate::host::{self, Host};
use crate::hosts::Hosts;
use crate::layout::{INITIAL_MEMBERS_MAX, Layout};
use crate::network::Network;
use crate::observer::Observer;
use crate::options::Options;
use crate::report::Counts;
use crate::short;
use crate::trace::Trace;
use crate::workload::{Profile, Workload};
use crate::world::cluster::checkers::Checkers;
use crate::world::cluster::{Cluster, EventQueue};
use crate::world::parts::clients::Clients;
use crate::world::parts::clock_faults::RETRIES_EXACT_WITHIN_MS;
use crate::world::parts::nemesis::Nemesis;

/// Draws the hosts, the clients and the kinds of fault.
pub(super) fn draw(options: &Options) -> (Cluster, Clients, Nemesis) {
    let options = &if options.short { short::complete(options) } else { options.clone() };
    #[cfg(feature = "planted-bugs")]
    let planted = crate::planted::BugInjector::new(options.planted, options.seed);
    let mut rng = Rng::from_number(options.seed);
    let layout = Layout::draw(&mut rng.fork(), options);
    let swarm = Swarm::draw(&mut rng.fork(), options.faults.as_ref());
    let swarm = if options.short { short::tune_faults(swarm) } else { swarm };
    #[cfg(feature = "planted-bugs")]
    let swarm = planted.tune_faults(swarm);
    let swarm = Swarm { grows: layout.nodes() > INITIAL_MEMBERS_MAX, ..swarm };
    let layout = if swarm.changes_ring() { layout.with_newcomers(options.seed) } else { layout };
    let layout = if swarm.shares_hosts() { layout.on_three_machines(&mut rng.fork()) } else { layout };
    let nemesis = Nemesis::new(rng.fork());

    let mut client_rng = rng.fork();
    let most = [3, 10, 10, 40][client_rng.index(4)];
    let client_count = options.clients.unwrap_or(client_rng.between(1, most) as u32);
    let profile = Profile::draw(&mut client_rng, options.keys, options.rate, client_count);
    // A scenario (a run without random clients) uses the default limits, because it must give the same
    // results on real nodes.
    let mut profile =
        if client_count == 0 { profile.with_default_bounds() } else { profile.with_own_draws(options.seed) };
    if swarm.kinds.contains(&FaultKind::Aim) && client_count > 0 {
        profile = profile.for_aiming();
        profile.keys = options.keys.map_or(profile.keys, |keys| keys.max(1));
        if options.rate.is_none() {
            // At most 30 operations a second, because the other clients are busy too.
            profile.think_max = profile.think_max.max(Duration::from_secs(client_count.into()) / 15);
        }
    }
    #[cfg(feature = "planted-bugs")]
    planted.tune_clients(&mut profile);
    if (profile.sharers || profile.transactors) && options.rate.is_none() {
        // Slow the ordinary clients down, so that those clients do not make the run more expensive.
        profile.think_max *= 2;
    }
    let steps = swarm.kinds.contains(&FaultKind::Step);
    // A single wrong clock is outvoted only if the other clocks agree closely.
    let allowed_ms = if steps
        || [FaultKind::WrongClock, FaultKind::VmPause].iter().any(|kind| swarm.kinds.contains(kind))
    {
        100
    } else {
        1_000
    };
    let clocks_diverge = !swarm.clocks_agree_within(allowed_ms);
    profile.clocks_agree = !clocks_diverge && !steps;
    if options.short {
        short::tune_clients(options.seed, &mut profile);
    }

    let hosts = (0..layout.nodes()).filter_map(|index| {
        let mut config = host::config(index, layout.nodes()).ok()?;
        layout.configure(index, &mut config);
        #[cfg(feature = "planted-bugs")]
        planted.alter_config(&mut config);
        profile.bound(&mut config);
        let drift = rng.between(0, 2 * u64::from(swarm.drift_ppm)) as i32 - swarm.drift_ppm as i32;
        let skew = rng.between(0, 2 * swarm.skew_ms) as i64 - swarm.skew_ms as i64;
        let skew = if index < swarm.skewed_hosts { skew } else { 0 };
        let mut disk = Disk::new(swarm.flush_per_mille, &mut rng);
        disk.page_keys = profile.page_keys;
        Some(Host::new(config, Clock::new(0, drift, skew), disk))
    });
    let mut hosts = Hosts::new(hosts.collect(), layout.zones());
    hosts.zones_are_machines = swarm.shares_hosts();
    for index in 0..hosts.len() {
        let first = hosts.of_machine(index)[0];
        hosts[index].clock = hosts[first].clock.clone();
    }
    let history = History {
        replicas: layout.replica_count(),
        replicas_change: swarm.changes_ring(),
        retries_are_exact: swarm.clocks_agree_within(RETRIES_EXACT_WITHIN_MS),
        clocks_diverge,
        clocks_are_skewed: !swarm.clocks_agree_within(CLOCK_SKEW_MAX.as_millis() as u64),
        ..History::default()
    };
    let replicas_max =
        swarm.replicas_min.map_or(layout.replica_count(), |_| hosts.len().min(Replicas::MAX.into()));
    let cluster = Cluster {
        network: Network::new(hosts.len(), swarm.conditions.clone()),
        checkers: Checkers::new(Observer::new(&hosts, replicas_max, swarm.changes_ring())),
        hosts,
        replicas: layout.replicas,
        queue: EventQueue::default(),
        rng,
        swarm,
        fault_filter: FaultFilter::new(options.only_faults.clone()),
        in_safety_phase: true,
        trace: Trace::new(options.recording.clone()),
        counts: Counts::default(),
        lost_disks: Vec::new(),
        stepped_ms: 0,
        #[cfg(feature = "planted-bugs")]
        planted,
    };
    (cluster, Clients::new(Workload::new(profile, client_count, history, client_rng)), nemesis)
}
