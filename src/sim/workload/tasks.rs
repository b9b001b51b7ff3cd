//! Clients that execute assigned tasks instead of choosing their own operations.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use starling_core::config::Limits;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Level, Request};

use super::{Client, ClientAction, ClusterView, Step, Workload};

/// A node rejects an operation whose start time is more than this far ahead of its own node time.
const FUTURE_REFUSED_AFTER: Duration = Duration::from_secs(10);

/// Where a client sends its attempts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in super::super) enum Route {
    /// Any host.
    #[default]
    Anywhere,
    /// Any of these hosts.
    Among(Vec<usize>),
    /// These hosts in order, one attempt each.
    InOrder(Vec<usize>),
}

/// The workload for the *core*: the majority of nodes that heals first while the rest keep their faults (see
/// `world::core_phase`).
pub(in super::super) struct CoreWorkload {
    /// The hosts that coordinate its requests.
    pub(in super::super) hosts: Vec<usize>,
    /// Keys with a majority of healthy replicas.
    pub(in super::super) keys: Vec<Bytes>,
}

/// An operation that a client has to execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Task {
    /// Read at this consistency level.
    Read(Level),
    /// Write with the context that the client holds.
    Put(Level),
    /// Write without a context.
    PutBlind(Level),
    /// Delete with the context that the client holds.
    Delete(Level),
}

impl Route {
    /// The host for an attempt. Attempts are numbered from 0.
    pub(super) fn host(&self, attempt: u32, hosts: usize, rng: &mut Rng) -> usize {
        match self {
            Route::Anywhere => rng.index(hosts),
            Route::Among(among) => rng.pick(among).copied().unwrap_or_default(),
            Route::InOrder(order) => {
                order.get(attempt as usize).or(order.last()).copied().unwrap_or_default()
            }
        }
    }
}

impl Task {
    fn step(self) -> (Step, Level) {
        match self {
            Task::Read(level) => (Step::Read(level), level),
            Task::Put(level) => (Step::Put, level),
            Task::PutBlind(level) => (Step::PutBlind, level),
            Task::Delete(level) => (Step::Delete, level),
        }
    }
}

impl Workload {
    /// This run's limit on requests in flight per node.
    pub(in super::super) fn requests_max(&self) -> usize {
        self.profile.requests_max
    }

    /// Whether the run waits for tombstone GC to finish.
    pub(in super::super) fn awaits_reaps(&self) -> bool {
        self.profile.awaits_reaps
    }

    /// Disables sloppy writes and atomic reads, and sets the timeouts of an attempt and of an operation.
    pub(in super::super) fn use_plain_requests(&mut self, attempt: Duration, deadline: Duration) {
        (self.profile.attempt, self.profile.deadline) = (attempt, deadline);
        (self.profile.sloppy_per_mille, self.profile.atomic_per_mille) = (0, 0);
    }

    /// Every key that was used.
    pub(in super::super) fn keys(&self) -> BTreeSet<Bytes> {
        self.history.operations.iter().map(|operation| operation.key.clone()).collect()
    }

    /// Stops clients from starting unscripted operations before `until`.
    pub(in super::super) fn pause_clients(&mut self, until: Moment) {
        self.idle_until = self.idle_until.max(until);
    }

    /// Tells the probes that the run's last write has completed, so that they can make their final
    /// observations.
    pub(in super::super) fn after_last_write(&mut self) {
        self.probes.values_mut().for_each(|probe| probe.after_last_write(&mut self.history));
    }

    /// Starts the final phase. Each key gets a client that may write it once, then reads it from all replicas
    /// and compares their records until they converge. All of these operations must succeed.
    ///
    /// With `checks_anti_entropy`, the client first waits for the records to become equal without reading the
    /// key, since a read would repair it.
    pub(in super::super) fn begin_final_phase(
        &mut self,
        now: Moment,
        must_succeed_by: Moment,
        checks_anti_entropy: bool,
        rng: &mut Rng,
        actions: &mut Vec<ClientAction>,
    ) {
        let keys: BTreeSet<Bytes> = self.history.operations.iter().map(|op| op.key.clone()).collect();
        self.probes.values_mut().for_each(|probe| probe.begin_final_phase(&mut self.history));
        for client in self.probes.keys().copied().collect::<Vec<_>>() {
            self.wake_at(client, now + Duration::from_millis(1), actions);
        }
        for key in keys {
            let mut script = VecDeque::new();
            // Write only some keys, because a write that resolves all siblings would hide earlier failures.
            if rng.chance(500) {
                script.extend([Step::Read(Level::Majority), Step::Put].map(|step| (key.clone(), step)));
            }
            if checks_anti_entropy {
                script.push_back((key.clone(), Step::Compare));
            }
            let last = [Step::Read(Level::All), Step::Read(Level::All), Step::Compare];
            script.extend(last.map(|step| (key.clone(), step)));
            let mut client = Client::new(rng.fork());
            client.script = script;
            client.must_succeed_by = Some(must_succeed_by);
            self.clients.push(client);
            self.wake_at(self.clients.len() - 1, now + Duration::from_millis(rng.between(1, 500)), actions);
        }
    }

    /// Adds a client per key that reads, writes and reads again, with the nodes of the healed majority (the
    /// core) as coordinators. Each operation has its own deadline.
    pub(in super::super) fn begin_core_phase(
        &mut self,
        part: CoreWorkload,
        now: Moment,
        rng: &mut Rng,
        actions: &mut Vec<ClientAction>,
    ) {
        for key in part.keys {
            let client = self.add_directed_client(rng);
            let steps = [Step::Read(Level::Majority), Step::Put, Step::Read(Level::Majority)];
            let actor = &mut self.clients[client];
            actor.script.extend(steps.map(|step| (key.clone(), step)));
            actor.succeeds_within = Some(self.profile.core_deadline);
            actor.route = Route::Among(part.hosts.clone());
            self.wake_at(client, now + Duration::from_millis(rng.between(1, 500)), actions);
        }
    }

    /// Adds a client that only executes tasks; see [`run_task`](Workload::run_task).
    pub(in super::super) fn add_directed_client(&mut self, rng: &mut Rng) -> usize {
        self.clients.push(Client { is_directed: true, ..Client::new(rng.fork()) });
        self.clients.len() - 1
    }

    /// Makes a directed client (one that only executes tasks) abandon its current operation and start `task`,
    /// with one attempt per host in `route`.
    pub(in super::super) fn run_task(
        &mut self,
        client: usize,
        key: &Bytes,
        task: Task,
        route: Vec<usize>,
        cluster: &ClusterView<'_>,
        actions: &mut Vec<ClientAction>,
    ) {
        self.give_up(client, cluster.now, actions);
        let (step, level) = task.step();
        let actor = &mut self.clients[client];
        actor.level = Some(level);
        actor.route = Route::InOrder(route);
        actor.script.clear();
        actor.script.push_back((key.clone(), step));
        self.begin_operation(client, cluster, actions);
    }

    /// Whether clock skew is so large that one node rejects an operation timestamped by another as being in
    /// the future.
    ///
    /// Node time is the median of the clock readings that a node receives. If most clocks are off by hours
    /// and some nodes reach only part of the cluster, the medians differ. Nodes refuse an operation from the
    /// future, because its timestamp would push the operations that a record remembers out of the
    /// deduplication window. Only a retry can be refused for this reason: the first attempt carries the time
    /// of the node that receives it, and is not checked again when it is forwarded.
    pub(super) fn is_time_disputed(&self, client: usize, cluster: &ClusterView<'_>) -> bool {
        if self.clients[client].active.as_ref().is_none_or(|active| active.attempts <= 1) {
            return false;
        }
        let Client { route, active, must_succeed_by, .. } = &self.clients[client];
        let Route::Among(hosts) = route else {
            // The operation may have been timestamped by a node with a wrong clock, before that node received
            // its peers' clock readings.
            let Some(Request::Write(write)) = active.as_ref().map(|active| &active.request) else {
                return false;
            };
            let is_ahead = |host| write.operation.started > cluster.time(host).plus(FUTURE_REFUSED_AFTER);
            return must_succeed_by.is_some() && (0..cluster.hosts.len()).any(is_ahead);
        };
        let times = || hosts.iter().map(|&host| cluster.time(host));
        let (earliest, latest) = (times().min(), times().max());
        earliest.zip(latest).is_some_and(|(earliest, latest)| latest > earliest.plus(FUTURE_REFUSED_AFTER))
    }

    /// Whether a required write was refused only because the seed chose very low limits. With low limits, the
    /// operation ids that a record keeps for deduplication (for up to a minute) can fill the record on their
    /// own. With the default limits, the write must still succeed.
    pub(super) fn is_full(&self, client: usize, code: Code) -> bool {
        let is_cap = matches!(code, Code::RecordTooLarge | Code::TooManySiblings);
        is_cap && self.clients[client].must_succeed_by.is_some() && self.profile.limits != Limits::default()
    }

    /// Waives the current required operation, and moves the client on to the next.
    pub(super) fn waive_required_operation(
        &mut self,
        client: usize,
        now: Moment,
        actions: &mut Vec<ClientAction>,
    ) {
        self.clients[client].script.pop_front();
        self.start_over(client, now, actions);
    }

    /// Whether a client has an operation in flight.
    pub(in super::super) fn is_waiting(&self, client: usize) -> bool {
        self.clients.get(client).is_some_and(|client| client.active.is_some())
    }
}
