//! The clients of a run. Each is a task that chooses operations, runs them with the real client library, and
//! records them in the history.
//!
//! The *ordinary* clients read and write plain values. The other modules add clients for one feature each,
//! which run in some of the seeds. [`live`] runs the same clients against real nodes.

mod atomic_updates;
mod client;
mod crowded_slots;
mod direct_reads;
mod expirations;
mod increments;
mod inserts;
mod leases;
mod listings;
pub mod live;
mod maps;
mod ordinary;
mod profile;
mod shared_keys;
mod swaps;
mod tasks;
mod transactions;
mod watches;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use event_listener::Event;
use starling_check::history::History;
use starling_core::rng::Rng;
use starling_core::time::Moment;

pub(super) use self::client::{Plan, SimClient};
use self::live::RealCluster;
pub(super) use self::profile::Profile;
use self::tasks::Directed;
pub(super) use self::tasks::Task;
use super::platform::Executor;

/// All clients, and the history of what they did and saw.
pub(super) struct Workload {
    pub(super) profile: Profile,
    pub(super) executor: Executor,
    /// The number of ordinary clients in the safety phase.
    pub(super) ordinary_clients: u32,
    run: Rc<Run>,
    rng: Rng,
    /// The number of clients so far.
    clients: usize,
    /// The clients that only execute assigned tasks, by number.
    directed: BTreeMap<usize, Directed>,
}

/// The state that all clients share.
#[derive(Default)]
struct Run {
    history: RefCell<History>,
    /// `None` in a simulation.
    real: Option<RealCluster>,
    /// The ordinary clients pad their values to this many bytes.
    value_size: usize,
    phase: Cell<Phase>,
    phase_changed: Event,
    /// The number of the last write of an ordinary client.
    writes: Cell<u64>,
    /// Ordinary clients start no operations until this time.
    idle_until: Cell<Moment>,
    /// Ordinary clients pause this many times as long as usual, unless it is zero.
    slowdown: Cell<u32>,
    /// How often the simulation has started a node.
    starts: Cell<u64>,
    /// The history indexes of the deletes that prefix deletions have committed, until the simulation takes them.
    prefix_deletes: RefCell<Vec<usize>>,
    /// One reference per client that the run must wait for, in addition to this one.
    required: Rc<()>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// The safety phase.
    #[default]
    Running,
    /// Clients start only the operations that are assigned to them.
    Stopped,
    /// The cluster is healthy and must respond. Clients make their final reads.
    Final,
    /// The last write of the run has completed.
    AfterLastWrite,
}

impl Workload {
    pub(super) fn new(profile: Profile, ordinary_clients: u32, history: History, rng: Rng) -> Workload {
        let run = Rc::new(Run { history: RefCell::new(history), ..Run::default() });
        let (executor, directed) = Default::default();
        Workload { profile, executor, ordinary_clients, run, rng, clients: 0, directed }
    }

    pub(super) fn history(&self) -> RefMut<'_, History> {
        self.run.history.borrow_mut()
    }

    /// Starts all clients, in a cluster with this many hosts.
    pub(super) fn begin(&mut self, hosts: usize) {
        let profile = self.profile.clone();
        for _ in 0..self.ordinary_clients {
            let (plan, profile) = (self.plan(hosts, profile.attempt, profile.deadline), profile.clone());
            self.start(plan, |sim| ordinary::run(sim, profile));
        }
        let uses_expiry = profile.clocks_agree;
        if profile.lister {
            self.start_anywhere(hosts, listings::run);
        }
        if profile.expirer {
            self.start_anywhere(hosts, expirations::run);
        }
        for _ in (0..leases::CLIENTS).filter(|_| profile.lessees) {
            self.start_anywhere(hosts, leases::run);
        }
        if profile.adder {
            self.start_anywhere(hosts, increments::run);
        }
        for _ in (0..swaps::CLIENTS).filter(|_| profile.swappers) {
            self.start_anywhere(hosts, move |sim| swaps::run(sim, uses_expiry));
        }
        let mostly_reads = profile.atomic_clients_read;
        for (patience, deadline) in atomic_updates::TIMEOUTS.into_iter().filter(|_| profile.atomic_clients) {
            let plan = self.plan(hosts, patience, deadline);
            self.start(plan, move |sim| atomic_updates::run(sim, uses_expiry, mostly_reads));
        }
        if profile.watcher {
            self.start_anywhere(hosts, watches::run);
        }
        if profile.inserter {
            self.start_anywhere(hosts, inserts::run);
            let profile = profile.clone();
            self.start_anywhere(hosts, move |sim| inserts::run_replacing(sim, profile));
        }
        if profile.direct_reader {
            self.start_anywhere(hosts, direct_reads::run);
            self.start_anywhere(hosts, direct_reads::run_many);
        }
        let (seed, is_aimed) = (self.rng.bits(), profile.is_aimed);
        for number in (0..shared_keys::CLIENTS).filter(|_| profile.sharers) {
            self.start_anywhere(hosts, move |sim| {
                shared_keys::run(sim, seed, uses_expiry, is_aimed, number == 0)
            });
        }
        for number in (0..maps::CLIENTS).filter(|_| profile.map_editors) {
            self.start_anywhere(hosts, move |sim| maps::run(sim, uses_expiry, is_aimed, number == 0));
        }
        let shared = Rc::default();
        for (role, patience, deadline) in transactions::CLIENTS.into_iter().filter(|_| profile.transactors) {
            let plan = self.plan(hosts, Duration::from_millis(patience), Duration::from_millis(deadline));
            let shared = Rc::clone(&shared);
            self.start(plan, move |sim| transactions::run(sim, shared, role, uses_expiry));
        }
    }

    /// The plan of a new client that may use any host.
    fn plan(&mut self, hosts: usize, patience: Duration, deadline: Duration) -> Plan {
        let mut plan = Plan::new(self.next_client(), (0..hosts).collect(), patience, deadline);
        self.rng.shuffle(&mut plan.seeds);
        plan.follows_members = !self.rng.chance(self.profile.routed_per_mille);
        plan
    }

    fn next_client(&mut self) -> usize {
        self.clients += 1;
        self.clients - 1
    }

    /// Starts a client for one feature. Its attempts overlap if a node is slow.
    fn start_anywhere<F: Future<Output = ()>>(
        &mut self,
        hosts: usize,
        task: impl FnOnce(SimClient) -> F + 'static,
    ) {
        let plan = self.plan(hosts, Duration::from_millis(800), Duration::from_secs(4));
        self.start(plan, task);
    }

    /// Runs `task` with a new client, as soon as that has connected.
    fn start<F: Future<Output = ()>>(&mut self, plan: Plan, task: impl FnOnce(SimClient) -> F + 'static) {
        let connector = self.connector(plan);
        self.executor.spawn(async move { task(connector.connect_patiently().await).await });
    }

    /// Stops clients from starting new operations.
    pub(super) fn stop(&mut self) {
        self.enter(Phase::Stopped);
    }

    /// Lets the clients make the observations that must follow the run's last write.
    pub(super) fn after_last_write(&mut self) {
        self.enter(Phase::AfterLastWrite);
    }

    fn enter(&mut self, phase: Phase) {
        self.run.phase.set(phase);
        self.run.phase_changed.notify(usize::MAX);
    }

    /// Whether all operations that the run must wait for have ended.
    pub(super) fn is_idle(&self) -> bool {
        Rc::strong_count(&self.run.required) == 1
    }

    /// Every key that the ordinary clients have used.
    pub(super) fn keys(&self) -> BTreeSet<Bytes> {
        self.run.keys()
    }

    /// Releases the clients that wait for a restart to repeat a write.
    pub(super) fn note_start(&self) {
        self.run.starts.update(|starts| starts + 1);
    }

    /// The history indexes of the deletes that prefix deletions have committed since the last call.
    pub(super) fn take_prefix_deletes(&self) -> Vec<usize> {
        self.run.prefix_deletes.take()
    }

    /// Makes the ordinary clients pause this many times as long as usual.
    pub(super) fn set_slowdown(&mut self, factor: u32) {
        self.run.slowdown.set(factor);
    }

    /// Stops the ordinary clients from starting operations before `until`.
    pub(super) fn pause_clients(&mut self, until: Moment) {
        self.run.idle_until.set(self.run.idle_until.get().max(until));
    }
}
