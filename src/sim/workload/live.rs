//! Runs the simulator's clients against real nodes, in real time, for soak tests.
//!
//! The clients are tasks on the caller's thread, as in a simulation. They make progress only while the caller awaits
//! one of the methods of [`LiveWorkload`].

mod facts;

use std::cell::{OnceCell, RefCell, RefMut};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_check::history::History;
use starling_check::invariants::{Invariant, Violation};
use starling_client::Client;
use starling_client::platform::Platform;
use starling_core::rng::Rng;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::Level;

use super::ordinary::{self, Ordinary, Step};
use super::tasks::final_script;
use super::{Phase, Profile, Run, SimClient, Workload};

/// How long a healed cluster may take for an operation that must succeed.
pub const REQUIRED_WITHIN: Duration = Duration::from_secs(60);

/// The time allowed for each key in the final phases, where some clients read all keys one after another.
const TIME_PER_KEY: Duration = Duration::from_millis(20);

/// The patience and the deadline of the ordinary clients, in milliseconds. The clients take them in turn.
const TIMEOUTS_MS: [(u64, u64); 4] = [(1_500, 5_000), (200, 300), (800, 3_000), (400, 1_000)];

/// The options of a [`LiveWorkload`].
#[derive(Clone, Copy, Debug)]
pub struct LiveOptions {
    /// The number of ordinary clients, which read, put and delete plain values.
    pub clients: u32,
    /// The number of keys that they share.
    pub keys: u32,
    /// The size of their values in bytes. A value is always long enough to hold its write ID.
    pub value_size: usize,
    /// The longest pause between two of their operations.
    pub think_max: Duration,
    /// Whether to add the clients of all other features, such as maps, leases and watches.
    pub has_features: bool,
}

/// The clients' access to real nodes.
pub(super) struct RealCluster {
    pub(super) platform: Arc<dyn Platform>,
    /// The addresses of the initial members, by host number.
    pub(super) seeds: Vec<SocketAddr>,
    /// The wall clock at the origin of the platform's monotonic clock.
    pub(super) epoch: WallTime,
}

/// The clients of a real cluster whose nodes all run on this machine, and so share its clocks.
pub struct LiveWorkload {
    workload: Workload,
    platform: Arc<dyn Platform>,
    started: Moment,
    violations: Vec<Violation>,
}

/// The keys that no client has taken yet in the final phase. The first client to ask fills the set.
type FinalKeys = Rc<OnceCell<RefCell<BTreeSet<Bytes>>>>;

impl LiveWorkload {
    /// Adds clients to the empty cluster of `client`, whose socket they share. `history` describes the cluster's
    /// replicas, and `wall` is the current time.
    #[must_use]
    pub fn new(
        client: &Client,
        options: LiveOptions,
        history: History,
        wall: WallTime,
        rng: Rng,
    ) -> LiveWorkload {
        let (platform, members) = (client.platform(), client.members());
        let seeds =
            Vec::from_iter(members.iter().filter_map(|member| member.entry.addresses.first().copied()));
        let (hosts, started) = (seeds.len(), platform.now());
        let epoch = wall.minus(started.since(Moment::default()));
        let run = Rc::new(Run {
            history: RefCell::new(facts::of_shared_clock(history)),
            real: Some(RealCluster { platform: Arc::clone(&platform), seeds, epoch }),
            value_size: options.value_size,
            ..Run::default()
        });
        let mut workload = Workload { run, ..Workload::new(profile(options), 0, History::default(), rng) };
        let final_keys = FinalKeys::default();
        for (patience, deadline) in TIMEOUTS_MS.into_iter().cycle().take(options.clients as usize) {
            let (attempt, deadline) = (Duration::from_millis(patience), Duration::from_millis(deadline));
            let profile = Profile { attempt, deadline, ..workload.profile.clone() };
            let (plan, final_keys) = (workload.plan(hosts, attempt, deadline), Rc::clone(&final_keys));
            workload.start(plan, |sim| run_ordinary(sim, profile, final_keys));
        }
        workload.begin(hosts);
        LiveWorkload { workload, platform, started, violations: Vec::new() }
    }

    /// The history so far.
    #[must_use]
    pub fn history(&self) -> RefMut<'_, History> {
        self.workload.history()
    }

    pub async fn run_for(&mut self, span: Duration) {
        self.run_until(span, |_| false).await;
    }

    /// Stops the clients from starting operations, and waits for those in flight.
    pub async fn stop(&mut self) {
        self.workload.stop();
        let are_waiting = |workload: &Workload| {
            workload.run.phase_changed.total_listeners() == workload.executor.unfinished()
        };
        self.require(REQUIRED_WITHIN, "their operations in flight", are_waiting).await;
    }

    /// Runs the operations that a healed cluster must serve, and the final reads. Call [`stop`](LiveWorkload::stop)
    /// first, and wait until the hints are delivered.
    ///
    /// Returns the history, and the violations that it does not show.
    pub async fn finish(mut self) -> (History, Vec<Violation>) {
        // The features use more keys the longer they run.
        let keys = u32::try_from(self.workload.keys().len()).unwrap_or(u32::MAX);
        let limit = 2 * REQUIRED_WITHIN + self.platform.now().since(self.started) + TIME_PER_KEY * keys;
        self.workload.enter(Phase::Final);
        if self.require(limit, "their final writes and reads", Workload::is_idle).await {
            self.workload.after_last_write();
            let have_ended = |workload: &Workload| workload.executor.unfinished() == 0;
            self.require(limit, "the final reads of maps and watches", have_ended).await;
        }
        let mut history = std::mem::take(&mut *self.history());
        facts::infer(&mut history, self.platform.now());
        (history, self.violations)
    }

    /// Like `run_until`, but exceeding the limit is a violation.
    async fn require(&mut self, limit: Duration, what: &str, is_done: impl Fn(&Workload) -> bool) -> bool {
        let is_in_time = self.run_until(limit, is_done).await;
        if !is_in_time {
            let evidence = format!("after healing, the clients did not finish {what} within {limit:.0?}");
            self.violations.push(Violation::general(Invariant::Liveness, evidence));
        }
        is_in_time
    }

    /// Returns whether the condition held within the limit.
    async fn run_until(&mut self, limit: Duration, is_done: impl Fn(&Workload) -> bool) -> bool {
        let timer = self.platform.sleep(limit);
        let clients = future::poll_fn(|context: &mut Context<'_>| {
            self.workload.executor.poll(context.waker());
            if is_done(&self.workload) { Poll::Ready(true) } else { Poll::Pending }
        });
        let timeout = async {
            timer.await;
            false
        };
        future::or(clients, timeout).await
    }
}

fn profile(LiveOptions { keys, think_max, has_features, .. }: LiveOptions) -> Profile {
    Profile {
        keys: keys.max(1),
        think_max,
        attempts_max: u32::MAX,
        routed_per_mille: 700,
        odd_level_per_mille: 200,
        atomic_per_mille: 250,
        sloppy_per_mille: 100,
        keyed_per_mille: 100,
        // Deletes without a context are rare, because each excuses the loss of all earlier values of its key.
        weights: [50, 80, 12, 30, 20, 4, 1],
        clocks_agree: true,
        lister: has_features,
        expirer: has_features,
        lessees: has_features,
        adder: has_features,
        swappers: has_features,
        atomic_clients: has_features,
        watcher: has_features,
        inserter: has_features,
        direct_reader: has_features,
        sharers: has_features,
        map_editors: has_features,
        transactors: has_features,
        ..Profile::default()
    }
}

/// Runs an ordinary client, and then its share of the final phase. A simulation connects a new client for each key
/// instead, but only the clients that lived through the faults show whether their connections have recovered.
async fn run_ordinary(mut sim: SimClient, profile: Profile, final_keys: FinalKeys) {
    ordinary::run(sim.fork(), profile.clone()).await;
    let _required = sim.enter(Phase::Final).await;
    let keys = final_keys.get_or_init(|| RefCell::new(sim.run.keys()));
    let (next_key, mut client) = (|| keys.borrow_mut().pop_first(), Ordinary::new(sim, profile));
    while let Some(key) = next_key() {
        // The first read shows the state that the faults left behind, even if the script overwrites it.
        for step in [Step::Read(Level::All)].into_iter().chain(final_script(&mut client.sim.rng, false)) {
            client.sim.update_route();
            client.must_succeed_by = Some(client.sim.now() + REQUIRED_WITHIN);
            // The history now has a violation, and each further key might take as long to fail.
            if !client.execute(&key, step).await {
                return;
            }
        }
    }
}
