//! The simulation of one run: machines, network, clients, and one event heap that orders everything.

mod backups;
mod clients;
mod core_phase;
mod departures;
mod dependencies;
mod disks;
mod duplicates;
mod faults;
mod final_checks;
mod lost_disks;
mod messages;
mod node_checks;
mod processes;
mod queued_event;
pub(super) mod recorder;
pub(super) mod scenario;
mod schedule_run;
mod service;
#[cfg(test)]
mod tests;
mod zombies;

use std::any::Any;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use starling_check::history::{Action, Ending, History};
use starling_check::invariants::{self, Invariant, Violation};
use starling_core::id::{NodeId, SessionId};
use starling_core::ring::replicas::Replicas;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::Answer;
use starling_protocol::input::Input;
use starling_protocol::output::Output;

use super::check_counts;
use super::clock::Clock;
use super::cluster::Cluster;
use super::disk::Disk;
use super::fault_filter::FaultFilter;
use super::faults::{FaultKind, Swarm};
use super::host::{self, Host};
use super::invariants::forward_loops::ForwardCounts;
use super::invariants::incarnations::Starts;
use super::invariants::issued_dots::Dots;
use super::network::Network;
use super::observer::Observer;
use super::options::Options;
use super::report::{Counts, Report};
use super::trace::{About, Trace};
use super::workload::{ClientAction, Profile, Workload};
pub(super) use backups::{CopyState, DiskCopy};
use duplicates::DuplicateProcess;
use queued_event::{Event, FaultEnd, QueuedEvent};

/// The time limit for a fault-free cluster to bootstrap and serve on all nodes.
const FOUNDING_MAX: Duration = Duration::from_secs(30);

/// The time limit for a healed node to start serving.
const RECOVERY_MAX: Duration = Duration::from_secs(60);

/// The time between healing and the final phase, which lets operations in flight finish.
const SETTLING: Duration = Duration::from_secs(10);

/// The time limit for the final phase, by which every operation must succeed and every key must converge.
const FINAL_PHASE_MAX: Duration = Duration::from_secs(60);

/// A node that is woken more often than this in one virtual millisecond is in a busy loop, which is a
/// violation.
const WAKES_PER_MILLI_MAX: u32 = 2_000;

/// More events than this per node in one virtual millisecond are also a violation.
const EVENTS_PER_MILLI_MAX: usize = 10_000;

/// The state of one run.
pub(super) struct World {
    options: Options,
    replicas: Replicas,
    swarm: Swarm,
    now: Moment,
    heap: BinaryHeap<Reverse<QueuedEvent>>,
    sequence: u64,
    hosts: Vec<Host>,
    /// The zone of each host.
    zones: Vec<usize>,
    duplicate: Option<DuplicateProcess>,
    duplicates: u64,
    /// Events of paused hosts, which are handled when the host resumes.
    held_events: Vec<Vec<Event>>,
    /// The host of each node.
    ids: BTreeMap<NodeId, usize>,
    network: Network,
    workload: Workload,
    actions: Vec<ClientAction>,
    outputs: Vec<Output>,
    rng: Rng,
    /// Draws the individual faults, independently of all other random choices.
    fault_rng: Rng,
    zombie_rng: Rng,
    fault_filter: FaultFilter,
    clients: u32,
    keys: u32,
    /// When the clients started.
    begun: Moment,
    trace: Trace,
    dots: Dots,
    starts: Starts,
    observer: Observer,
    forward_counts: ForwardCounts,
    counts: Counts,
    violations: Vec<Violation>,
    in_safety_phase: bool,
    schedule_run: Option<schedule_run::ScheduleRun>,
    schedules: u64,
    /// The scenario's requests, if a scenario is running.
    scenario_calls: Option<scenario::Calls>,
    /// Takes snapshots, if the run is to be replayed.
    recorder: Option<recorder::Recorder>,
    events_this_milli: (u64, u32),
    #[cfg(test)]
    planted: super::planted::BugInjector,
}

impl World {
    /// The initial state for a seed.
    pub(super) fn new(options: &Options) -> World {
        let mut rng = Rng::from_number(options.seed);
        let cluster = Cluster::draw(&mut rng.fork(), options);
        let mut swarm_rng = rng.fork();
        #[cfg_attr(not(test), expect(unused_mut, reason = "bugs are planted in tests only"))]
        let mut swarm = Swarm::draw(&mut swarm_rng, options.faults.as_ref());
        #[cfg(test)]
        let planted = super::planted::BugInjector::new(options.planted, options.seed);
        #[cfg(test)]
        planted.tune_faults(&mut swarm);
        let cluster = if swarm.changes_ring() { cluster.with_newcomers(options.seed) } else { cluster };
        let history = History {
            owners: cluster.owners(),
            owners_change: swarm.changes_ring(),
            retries_are_exact: swarm.clocks_agree_within(40_000),
            ..History::default()
        };
        let fault_rng = rng.fork();
        let mut client_rng = rng.fork();
        let most = [3, 10, 10, 40][client_rng.index(4)];
        let drawn = client_rng.between(1, most) as u32;
        let clients = options.clients.unwrap_or(drawn);
        let mut profile = Profile::draw(&mut client_rng, options.keys, options.rate, clients);
        if clients == 0 {
            // A scenario must give the same results on real nodes.
            profile = profile.with_default_bounds();
        } else {
            profile = profile.with_own_draws(options.seed);
        }
        #[cfg(test)]
        planted.tune_clients(&mut profile);
        if profile.sharers.is_some() && options.rate.is_none() {
            // The shared-key clients replace some ordinary operations, so that the run takes no longer.
            profile.think_max *= 2;
        }
        profile.clocks_agree = swarm.clocks_agree_within(1_000);
        let keys = profile.keys;
        let hosts = (0..cluster.nodes()).filter_map(|index| {
            let mut config = host::config(index, cluster.nodes()).ok()?;
            cluster.configure(index, &mut config);
            #[cfg(test)]
            planted.alter_config(&mut config);
            profile.bound(&mut config);
            let drift = rng.between(0, 2 * u64::from(swarm.drift_ppm)) as i32 - swarm.drift_ppm as i32;
            let skew = rng.between(0, 2 * swarm.skew_ms) as i64 - swarm.skew_ms as i64;
            let mut disk = Disk::new(swarm.feed_per_mille, &mut rng);
            disk.page_keys = profile.page_keys;
            Some(Host::new(config, Clock::new(0, drift, skew), disk))
        });
        let hosts: Vec<Host> = hosts.collect();
        let observer = Observer::new(&hosts, history.owners, swarm.changes_ring());
        #[cfg_attr(not(test), expect(unused_mut, reason = "bugs are planted in tests only"))]
        let mut workload = Workload::new(profile, clients, history, &mut client_rng);
        #[cfg(test)]
        {
            workload.forgets_attempts = planted.is(super::planted::Planted::LastAttemptDecides);
        }
        World {
            network: Network::new(hosts.len(), swarm.conditions.clone()),
            trace: Trace::new(options.recording.clone()),
            #[cfg(test)]
            planted,
            options: options.clone(),
            replicas: cluster.replicas,
            swarm,
            now: Moment::default(),
            heap: BinaryHeap::new(),
            sequence: 0,
            held_events: hosts.iter().map(|_| Vec::new()).collect(),
            hosts,
            zones: cluster.zones(),
            duplicate: None,
            duplicates: 0,
            ids: BTreeMap::new(),
            workload,
            actions: Vec::new(),
            outputs: Vec::new(),
            rng,
            fault_rng,
            zombie_rng: zombies::stream(options.seed),
            fault_filter: FaultFilter::new(options.only_faults.clone()),
            clients,
            keys,
            begun: Moment::default(),
            dots: Dots::default(),
            starts: Starts::default(),
            observer,
            forward_counts: ForwardCounts::default(),
            counts: Counts::default(),
            violations: Vec::new(),
            in_safety_phase: true,
            schedule_run: None,
            schedules: 0,
            scenario_calls: None,
            recorder: None,
            events_this_milli: (0, 0),
        }
    }

    /// Runs both phases and the final checks.
    pub(super) fn run(mut self) -> Report {
        self.run_phases();
        self.report()
    }

    fn run_phases(&mut self) {
        for host in 0..self.hosts.len() {
            let at = self.now + Duration::from_millis(self.rng.between(0, 300));
            self.enqueue(at, Event::Start { host });
        }
        if !self.swarm.from_the_start {
            self.run_until(self.now + FOUNDING_MAX, World::all_serve);
            self.check_service("in a fault-free bootstrap", FOUNDING_MAX);
        }
        self.begun = self.now;
        self.workload.begin(self.now, &mut self.actions);
        self.run_client_actions();
        if !self.swarm.single_kinds.is_empty() {
            self.enqueue(self.now, Event::NextFault);
        }
        self.enqueue_zombie();
        self.run_until(self.now + self.options.duration, |_| false);

        self.run_core_phase();
        self.heal();
        self.run_until(self.now + RECOVERY_MAX, World::all_serve);
        self.check_service("after healing", RECOVERY_MAX);
        self.check_ring_changes_end();
        if self.swarm.changes_ring() && self.has_lost_votes_for_ever() {
            // The ring is stuck, possibly in the middle of a change, and some slots stay unreadable.
            return;
        }
        self.run_until(self.now + SETTLING, |_| false);
        self.await_hints();
        let (now, deadline) = (self.now, self.now + FINAL_PHASE_MAX);
        let mut rng = self.rng.fork();
        let checks_anti_entropy = rng.chance(500);
        self.workload.begin_final_phase(now, deadline, checks_anti_entropy, &mut rng, &mut self.actions);
        self.run_client_actions();
        self.run_until(deadline + Duration::from_secs(1), |world| world.workload.is_idle());
        if checks_anti_entropy {
            self.check_exchanges_idle();
        }
        self.check_slots_refilled();
        self.check_views_converge();
        self.await_hints();
        // A violation stops the run before the hints can be delivered.
        if self.violations.is_empty() {
            self.workload.history.hints = self.hints().collect();
        }
        if self.violations.is_empty() && self.workload.is_idle() {
            self.workload.after_last_write();
            self.run_until(self.now + FINAL_PHASE_MAX, |world| world.workload.is_idle());
        }
        self.run_final_checks();
    }

    fn report(mut self) -> Report {
        self.workload.history.reaped = Some(self.observer.reaped());
        let was_broken_off = self.violations.iter().any(|v| v.invariant == Invariant::NoMalfunction);
        let found = invariants::check(&self.workload.history).into_iter();
        // A malfunction aborts the run, so unfinished operations do not count as liveness violations.
        self.violations.extend(found.filter(|v| !was_broken_off || v.invariant != Invariant::Liveness));
        #[cfg(test)]
        self.planted.keep_counted(&mut self.violations);
        self.counts.lost = self.network.lost;
        self.counts.duplicated = self.network.duplicated;
        for operation in &self.workload.history.operations {
            self.counts.operations += 1;
            let count = match (&operation.action, &operation.ending) {
                (_, Ending::Committed(_)) => &mut self.counts.committed,
                (Action::Write { .. }, Ending::NotApplied) => &mut self.counts.not_applied,
                (Action::Write { .. }, _) => &mut self.counts.unknown,
                (_, Ending::Answered(_) | Ending::Equal) => &mut self.counts.answered,
                _ => &mut self.counts.unavailable,
            };
            *count += 1;
        }
        let rings = self.hosts.iter().filter_map(|host| host.process.as_ref()?.node.ring());
        self.counts.ring_versions = rings.map(|ring| ring.version().0 - 1).max().unwrap_or(0);
        let seen = check_counts::ObserverCounts {
            starts: self.counts.starts,
            hint_removals: self.observer.hint_removals(),
            named_nodes: self.observer.acks_checked(),
            zombies: self.fault_filter.injected.iter().filter(|fault| fault.kind == FaultKind::Zombie).count()
                as u64,
            has_awaited_reaps: self.awaits_reaps(),
        };
        let checked = check_counts::count(&self.workload.history, &seen);
        Report {
            checked,
            failure: None,
            options: self.options,
            nodes: self.hosts.len(),
            replicas: self.replicas,
            clients: self.clients,
            keys: self.keys,
            begun: self.begun,
            swarm: self.swarm,
            trace_hash: self.trace.hash(),
            violations: self.violations,
            counts: self.counts,
            injected: self.fault_filter.injected,
            simulated: self.now.since(Moment::default()),
            disk_contents: self.trace.disk_contents(),
            timeline: self.trace.lines,
            history: self.workload.history,
        }
    }

    fn enqueue(&mut self, at: Moment, event: Event) {
        self.sequence += 1;
        self.heap.push(Reverse(QueuedEvent { at: at.max(self.now), sequence: self.sequence, event }));
    }

    /// Handles events until `deadline`, until `is_done` returns true, or until the first violation. Later
    /// violations might only be consequences of the first.
    fn run_until(&mut self, deadline: Moment, is_done: fn(&World) -> bool) {
        while self.violations.is_empty() && !is_done(self) {
            if self.heap.peek().is_none_or(|Reverse(next)| next.at > deadline) {
                self.now = deadline;
                return;
            }
            let Some(Reverse(QueuedEvent { at, event, .. })) = self.heap.pop() else { return };
            self.now = at;
            self.record_if_due();
            self.counts.events += 1;
            let millisecond = at.0 / 1_000;
            let (last, count) = self.events_this_milli;
            self.events_this_milli = (millisecond, if last == millisecond { count + 1 } else { 0 });
            if count as usize > EVENTS_PER_MILLI_MAX * self.hosts.len() {
                let what = "virtual time is not advancing: too many events in one millisecond";
                self.violations.push(Violation::general(Invariant::NoMalfunction, what));
            }
            let host = event.host();
            // A panic fails this seed but must not abort the campaign. Only the history is used afterwards.
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.handle_event(event))) {
                self.panicked(host, panic.as_ref());
            }
            #[cfg(test)]
            self.planted.keep_counted(&mut self.violations);
        }
    }

    fn panicked(&mut self, host: Option<usize>, panic: &(dyn Any + Send)) {
        let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let message = message.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
        let whose =
            host.map_or("the simulator".to_owned(), |host| format!("the node on {}", host::name(host)));
        self.note(About::All, || format!("{whose} panics: {message}"));
        self.violations
            .push(Violation::general(Invariant::NoMalfunction, format!("{whose} panicked: {message}")));
    }

    fn handle_event(&mut self, event: Event) {
        if let Some(host) = event.host()
            && self.hosts[host].paused_until > self.now
        {
            return self.held_events[host].push(event);
        }
        // The last event may have set a fault number without recording a line.
        self.trace.fault(None);
        match event {
            Event::Answered { client, id, answer } if self.scenario_calls.is_some() => {
                self.call_answered(client, id, *answer);
            }
            Event::ClientWake { client } if self.scenario_calls.is_some() => self.call_wakes(client),
            Event::Deliver { to, boot, from, message } => self.deliver(to, boot, from, *message),
            Event::LateCopy { to, from, message } => self.deliver_late_copy(to, from, *message),
            Event::Wake { host, boot } => self.wake(host, boot),
            Event::DiskExecute { host, boot } => self.disk_works(host, boot),
            Event::DiskSynced { host, boot } => self.disk_synced(host, boot),
            Event::Scrub { host } => self.disk_scrubs(host),
            Event::Asked { host, boot, client, id, deadline_ms, request } => {
                if self.hosts[host].boot == boot {
                    self.trace.event(self.now, b'q', host, id);
                    let session = SessionId(client as u64);
                    self.input(host, Input::Client { session, id, deadline_ms, request: *request });
                }
            }
            Event::Answered { client, id, answer } => {
                self.trace.event(self.now, b'a', client, id);
                match &*answer {
                    Answer::Keys(listed) => self.trace.named_content(listed),
                    Answer::Inserted(inserted) => self.trace.named_content(inserted),
                    Answer::Changes(page) => self.trace.named_content(page),
                    Answer::Direct(reply) => {
                        self.trace.content(reply);
                    }
                    answer => {
                        self.trace.content(answer);
                    }
                }
                self.with_workload(|workload, cluster, actions| {
                    workload.answer(client, id, *answer, cluster, actions)
                });
                self.trigger_client(client);
            }
            Event::ClientWake { client } => {
                self.with_workload(|workload, cluster, actions| workload.wake(client, cluster, actions));
                self.trigger_client(client);
            }
            Event::NextFault => {
                if self.in_safety_phase {
                    self.next_fault();
                    let wait = self.swarm.wait(&mut self.fault_rng);
                    self.enqueue(self.now + wait, Event::NextFault);
                }
            }
            // All faults end at once when the safety phase ends.
            Event::EndFault(_) if !self.in_safety_phase => {}
            Event::EndFault(ending) => self.end_fault(ending),
            Event::Start { host } if self.hosts[host].is_frozen => {}
            Event::Start { host } => self.start(host),
            Event::Resume { host } => self.resume(host),
            Event::PowerLoss { host, boot, down } => {
                if self.in_safety_phase && self.hosts[host].boot == boot {
                    self.crash(host, down, "crashes");
                }
            }
            Event::ScheduleStep { schedule, step } => self.resume_schedule(schedule, step),
            Event::ZombieStart => self.maybe_declare_lost(),
            Event::DuplicateProcess { number, event } => self.handle_duplicate_event(number, event),
            Event::StopTimeout { host, boot, down } => {
                if self.hosts[host].boot == boot && self.hosts[host].process.is_some() {
                    self.crash(host, down, "is killed after a shutdown timeout");
                }
            }
        }
    }

    fn input(&mut self, index: usize, input: Input) {
        let host = &mut self.hosts[index];
        let Some(process) = &mut host.process else { return };
        if let Some(view) = process.node.ring_view() {
            self.observer.set_owners(view.fewest_owners());
        }
        self.observer.input(index, self.now, &input, &mut self.dots);
        let asked =
            node_checks::asked(&input).map(|request| (request, process.node.resource_usage().requests));
        let (passed_on_to, ring_vote) = (dependencies::passed_on_to(&input), dependencies::ring_vote(&input));
        let mut outputs = std::mem::take(&mut self.outputs);
        process.node.handle(host.clock.now(self.now), input, &mut outputs);
        self.check_queues(index, asked, &outputs);
        self.record_dependencies(index, passed_on_to, &outputs);
        ring_vote.into_iter().for_each(|vote| self.record_ring_vote(index, vote));
        self.execute_outputs(index, outputs);
        self.check_old_copy_detected(index);
    }

    /// Executes the outputs of a node in order, and schedules its next wake-up.
    fn execute_outputs(&mut self, index: usize, mut outputs: Vec<Output>) {
        for output in outputs.drain(..) {
            match output {
                Output::Send { to, message } => self.send(index, to, message),
                Output::Respond { session, id, answer } => self.respond(index, session, id, answer),
                Output::Disk { ticket, request } => self.ask_disk(index, ticket, request),
                Output::Notice(notice) => self.notice(index, notice),
            }
        }
        self.outputs = outputs;
        self.violations.extend(self.observer.take_violations());
        let host = &mut self.hosts[index];
        let Some(process) = &mut host.process else { return };
        let at = host.clock.when(process.node.next_deadline());
        if at < process.wakes_at {
            // Not at the current microsecond, which the node has just handled.
            process.wakes_at = at.max(self.now + Duration::from_micros(1));
            let (at, boot) = (process.wakes_at, host.boot);
            self.enqueue(at, Event::Wake { host: index, boot });
        }
    }

    fn wake(&mut self, index: usize, boot: u64) {
        let host = &mut self.hosts[index];
        let Some(process) = &mut host.process else { return };
        if host.boot != boot || process.wakes_at > self.now {
            return;
        }
        process.wakes_at = Moment::NEVER;
        let millisecond = self.now.0 / 1_000;
        let (last, count) = host.wakes_this_milli;
        host.wakes_this_milli = (millisecond, if last == millisecond { count + 1 } else { 0 });
        if count > WAKES_PER_MILLI_MAX {
            return self.report_malfunction(index, "keeps requesting immediate wake-ups");
        }
        if process.node.next_deadline() <= host.clock.now(self.now).monotonic {
            self.trace.event(self.now, b'w', index, 0);
            self.input(index, Input::Deadline);
        } else {
            self.execute_outputs(index, Vec::new());
        }
    }

    fn note(&mut self, about: About<'_>, text: impl FnOnce() -> String) {
        self.trace.line(self.now, about, text);
    }

    fn report_malfunction(&mut self, index: usize, what: &str) {
        let evidence = format!("the node on {} {what}", host::name(index));
        self.violations.push(Violation::general(Invariant::NoMalfunction, evidence));
    }
}

impl Event {
    /// The host that handles the event, if the event must be held back while that host is paused.
    fn host(&self) -> Option<usize> {
        match self {
            Event::Deliver { to: host, .. }
            | Event::LateCopy { to: host, .. }
            | Event::Wake { host, .. }
            | Event::DiskExecute { host, .. }
            | Event::DiskSynced { host, .. }
            | Event::Asked { host, .. } => Some(*host),
            _ => None,
        }
    }
}
