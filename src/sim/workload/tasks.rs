//! Clients that execute assigned operations instead of choosing their own.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::Level;

use super::ordinary::{Contexts, Ordinary, Step};
use super::{Phase, Plan, Profile, Workload};
use crate::hosts::Hosts;
use crate::platform::{Route, TaskId};

/// The longest pause between operations that share a deadline. The cap is needed because, with many clients
/// and a low rate, the normal pauses alone would exceed the deadline.
const THINK_MAX_BEFORE_DEADLINE: Duration = Duration::from_secs(2);

/// The longest wait before a client's first required operation.
const START_MAX: Duration = Duration::from_millis(500);

/// A client that only executes [tasks](Task). It reconnects for each, but keeps its contexts.
#[derive(Default)]
pub(super) struct Directed {
    held: Contexts,
    task: Option<TaskId>,
}

/// An operation that a client has to execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// Read at this consistency level.
    Read(Level),
    /// Write with the context that the client holds.
    Put(Level),
    /// Write without a context.
    PutBlind(Level),
    /// Delete with the context that the client holds.
    Delete(Level),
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

/// The operations on a key in the final phase.
pub(super) fn final_script(rng: &mut Rng, checks_anti_entropy: bool) -> Vec<Step> {
    let mut script = Vec::new();
    // Write only some keys, because a write that resolves all siblings would hide earlier failures.
    if rng.chance(500) {
        script.extend([Step::Read(Level::Majority), Step::Put]);
    }
    if checks_anti_entropy {
        script.push(Step::Compare);
    }
    script.extend([Step::Read(Level::All), Step::Read(Level::All), Step::Compare]);
    script
}

impl Workload {
    /// Starts the final phase. Each key gets a client that may write it once, then reads it from all replicas
    /// and compares their records until they converge. All of these operations must succeed.
    ///
    /// With `checks_anti_entropy`, the client first waits for the records to become equal without reading the
    /// key, since a read would repair it.
    pub(crate) fn begin_final_phase(
        &mut self,
        hosts: usize,
        must_succeed_by: Moment,
        checks_anti_entropy: bool,
    ) {
        self.enter(Phase::Final);
        for key in self.keys() {
            let script = final_script(&mut self.rng, checks_anti_entropy);
            let plan = self.plan(hosts, self.profile.attempt, self.profile.core_deadline);
            self.require(plan, key, script, move |_| must_succeed_by);
        }
    }

    /// Adds a client per key that reads, writes and reads again, with the nodes of the healed majority (the
    /// core) as coordinators. Each operation has its own deadline.
    pub(crate) fn begin_core_phase(&mut self, core: &[usize], keys: &[Bytes], hosts: &Hosts) {
        let deadline = self.profile.core_deadline;
        for key in keys {
            let mut plan = Plan::new(self.next_client(), core.to_vec(), self.profile.attempt, deadline);
            self.rng.shuffle(&mut plan.seeds);
            plan.route = Route::Among(hosts.ids_of(core));
            let script = vec![Step::Read(Level::Majority), Step::Put, Step::Read(Level::Majority)];
            self.require(plan, key.clone(), script, move |now| now + deadline);
        }
    }

    /// Starts a client whose operations must succeed. `deadline` gets the time at which each starts.
    fn require(
        &mut self,
        plan: Plan,
        key: Bytes,
        script: Vec<Step>,
        deadline: impl Fn(Moment) -> Moment + 'static,
    ) {
        let (profile, required) = (self.profile.clone(), Rc::clone(&self.run.required));
        self.start(plan, move |sim| async move {
            let (_required, mut client, mut pause) = (required, Ordinary::new(sim, profile), START_MAX);
            for step in script {
                client.sim.pause(pause).await;
                pause = client.profile.think_max.min(THINK_MAX_BEFORE_DEADLINE);
                client.must_succeed_by = Some(deadline(client.sim.now()));
                if !client.execute(&key, step).await {
                    return;
                }
            }
        });
    }

    /// Adds a client that only executes tasks; see [`run_task`](Workload::run_task).
    pub(crate) fn add_directed_client(&mut self) -> usize {
        self.next_client()
    }

    /// Makes a directed client abandon its current operation and start `task`, with one attempt per host in
    /// `route`.
    pub(crate) fn run_task(
        &mut self,
        client: usize,
        key: &Bytes,
        task: Task,
        route: &[usize],
        hosts: &Hosts,
        now: Moment,
    ) {
        let Directed { held, task: current } = self.directed.remove(&client).unwrap_or_default();
        if let Some(current) = current {
            self.executor.cancel(current, now);
        }
        let profile = Profile { attempts_max: route.len() as u32, ..self.profile.clone() };
        let plan = Plan::new(client, route.to_vec(), profile.attempt, profile.deadline);
        let mut connector = self.connector(Plan { route: Route::InOrder(hosts.ids_of(route)), ..plan });
        let (key, contexts, (step, level)) = (key.clone(), Rc::clone(&held), task.step());
        let task = self.executor.spawn(async move {
            let Ok(sim) = connector.connect().await else { return };
            let mut client = Ordinary::new(sim, profile);
            (client.held, client.level) = (contexts, Some(level));
            client.execute(&key, step).await;
        });
        self.directed.insert(client, Directed { held, task: Some(task) });
    }

    /// Whether a directed client has an operation in flight.
    pub(crate) fn is_waiting(&self, client: usize) -> bool {
        self.directed
            .get(&client)
            .and_then(|client| client.task)
            .is_some_and(|task| self.executor.is_running(task))
    }
}
