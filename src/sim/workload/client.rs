//! One simulated client: an instance of the client library, and its access to the run.

use std::cell::RefMut;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Action, Ending, History, Operation};
use starling_client::platform::{Platform, Settings};
use starling_client::{Client, ConnectError, Deadlines, Put};
use starling_core::ring::entry::Name;
use starling_core::rng::Rng;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{Level, Mutation, Outcome, ReadAnswer, Written};

use super::{Phase, Run, Workload};
use crate::platform::{ClientPlatform, Route};
use crate::{clock, host};

/// How a client connects and routes.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) number: usize,
    /// The hosts to connect through, in order of preference.
    pub(crate) seeds: Vec<usize>,
    pub(crate) route: Route,
    /// Whether to replace `route` with a random choice among all members that the client knows.
    pub(crate) follows_members: bool,
    pub(crate) via: Option<Name>,
    pub(crate) deadlines: Deadlines,
}

impl Plan {
    /// A client that leaves routing to the library.
    pub(crate) fn new(number: usize, seeds: Vec<usize>, patience: Duration, deadline: Duration) -> Plan {
        let deadlines = Deadlines { patience, request: deadline, ..Deadlines::default() };
        Plan { number, seeds, route: Route::Library, follows_members: false, via: None, deadlines }
    }
}

/// A client that has not connected yet.
pub(crate) struct Connector {
    plan: Plan,
    platform: Arc<ClientPlatform>,
    run: Rc<Run>,
    rng: Rng,
}

impl Workload {
    pub(crate) fn connector(&mut self, plan: Plan) -> Connector {
        let route = if plan.follows_members { Route::Among(Vec::new()) } else { plan.route.clone() };
        let inner = match &self.run.real {
            Some(real) => Arc::clone(&real.platform),
            None => self.executor.platform(plan.number, route == Route::Library),
        };
        let platform = ClientPlatform::new(inner, route, self.rng.fork());
        Connector { plan, platform, run: Rc::clone(&self.run), rng: self.rng.fork() }
    }
}

impl Connector {
    pub(crate) fn now(&self) -> Moment {
        self.platform.now()
    }

    pub(crate) async fn connect(&mut self) -> Result<SimClient, ConnectError> {
        let Plan { number, follows_members, deadlines, .. } = self.plan;
        let address =
            |&host| self.run.real.as_ref().map_or_else(|| host::address(host), |real| real.seeds[host]);
        let seeds = self.plan.seeds.iter().map(address).collect();
        let settings = Settings { seeds, deadlines, via: self.plan.via.clone(), hedge: true };
        let client = Client::connect_on(Arc::clone(&self.platform) as _, settings, self.rng.fork()).await?;
        let (platform, run) = (Arc::clone(&self.platform), Rc::clone(&self.run));
        let sim = SimClient { client, rng: self.rng.fork(), number, follows_members, platform, run };
        sim.update_route();
        Ok(sim)
    }

    /// Keeps trying until a host is up.
    pub(super) async fn connect_patiently(mut self) -> SimClient {
        loop {
            match self.connect().await {
                Ok(sim) => return sim,
                Err(_) => self.platform.sleep(Duration::from_millis(100)).await,
            }
        }
    }
}

/// A connected client.
pub(crate) struct SimClient {
    pub(crate) client: Client,
    pub(super) rng: Rng,
    number: usize,
    pub(super) follows_members: bool,
    pub(crate) platform: Arc<ClientPlatform>,
    pub(super) run: Rc<Run>,
}

impl SimClient {
    /// A second task's handle to the same instance of the library.
    pub(super) fn fork(&mut self) -> SimClient {
        let (client, platform, run) = (self.client.clone(), Arc::clone(&self.platform), Rc::clone(&self.run));
        SimClient { client, rng: self.rng.fork(), platform, run, ..*self }
    }

    /// The client's number in the history.
    pub(super) fn id(&self) -> u32 {
        self.number as u32 + 1
    }

    pub(super) fn now(&self) -> Moment {
        self.platform.now()
    }

    /// The time in the history at which a correct wall clock shows `wall`.
    pub(super) fn moment_of(&self, wall: WallTime) -> Moment {
        let epoch = self.run.real.as_ref().map_or(clock::EPOCH, |real| real.epoch);
        Moment(wall.0.saturating_sub(epoch.0) * 1_000)
    }

    pub(super) fn history(&self) -> RefMut<'_, History> {
        self.run.history.borrow_mut()
    }

    /// An operation that this client starts now, with one attempt, and that may fail.
    pub(super) fn operation(&self, key: &Bytes, action: Action) -> Operation {
        Operation {
            client: self.id(),
            key: key.clone(),
            action,
            invoked: self.now(),
            ended: Moment::NEVER,
            ending: Ending::Open,
            attempts: 1,
            must_succeed_by: None,
        }
    }

    /// Ends the operation with this index in the history.
    pub(super) fn end(&self, index: usize, ending: Ending) {
        let operation = &mut self.history().operations[index];
        (operation.ended, operation.ending) = (self.now(), ending);
    }

    pub(super) async fn sleep_until(&self, moment: Moment) {
        self.platform.sleep_until(moment).await;
        self.update_route();
    }

    /// Sleeps for a random time between 1 ms and `longest`. Returns whether the safety phase still lasts.
    pub(super) async fn pause(&mut self, longest: Duration) -> bool {
        let micros = self.rng.between(1_000, (longest.as_micros() as u64).max(1_000));
        self.sleep_until(self.now() + Duration::from_micros(micros)).await;
        self.is_running()
    }

    pub(super) fn is_running(&self) -> bool {
        self.run.phase.get() == Phase::Running
    }

    pub(super) fn update_route(&self) {
        if self.follows_members {
            let members = self.client.members().into_iter().map(|member| member.entry.id);
            self.platform.set_route(Route::Among(members.collect()));
        }
    }

    /// Waits for a phase. The run then waits for this client until the result is dropped.
    pub(super) async fn enter(&self, phase: Phase) -> Rc<()> {
        self.run.reach(phase).await;
        Rc::clone(&self.run.required)
    }

    /// A write with the default options.
    pub(super) fn write(&self, key: &Bytes, mutation: Mutation) -> Put {
        self.client.write(key.clone(), mutation)
    }

    /// Runs a write at this level, and checks the quorum that its response names.
    pub(super) async fn send(&self, key: &Bytes, put: Put, w: Level, sloppy: bool) -> Written {
        let written = if sloppy { put.w(w).sloppy() } else { put.w(w) }.answer().await;
        if written.outcome == Outcome::Committed && !sloppy {
            self.history().note_quorum(key, self.now(), w, written.acks.len());
        }
        written
    }

    /// Reads a key. Only clients that leave routing to the library may read directly from the replicas.
    pub(super) fn get(&self, key: &Bytes, r: Level, atomic: bool) -> starling_client::Get {
        let get = self.client.get(key).r(r);
        let get = if self.follows_members { get.coordinated() } else { get };
        if atomic { get.atomic() } else { get }
    }

    /// Like [`get`](SimClient::get), with the default options. Returns `None` if the read fails.
    pub(super) async fn read(&self, key: &Bytes, r: Level, atomic: bool) -> Option<ReadAnswer> {
        let reading = self.get(key, r, atomic).await.ok()?;
        self.history().note_quorum(key, self.now(), r, reading.replies().len());
        Some(reading.into())
    }
}

impl Run {
    pub(super) fn keys(&self) -> BTreeSet<Bytes> {
        self.history.borrow().operations.iter().map(|operation| operation.key.clone()).collect()
    }

    pub(super) async fn reach(&self, phase: Phase) {
        while self.phase.get() < phase {
            self.phase_changed.listen().await;
        }
    }
}
