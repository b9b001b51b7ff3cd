//! The event loop. [`World`] routes each event, and each output of a node, to the part that handles it.

mod client_links;
mod setup;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use starling_check::invariants::Invariant;
use starling_core::id::{NodeId, SessionId};
use starling_core::ring::version::VersionedRing;
use starling_core::time::Moment;
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;
use starling_protocol::output::{Destination, Output};
use starling_storage::op::DiskReply;

use self::client_links::ClientLinks;
use super::cluster::{Cluster, Event};
use super::parts::aim::{self, Aim};
use super::parts::backups::Backups;
use super::parts::clients::Clients;
use super::parts::coverage_meter::CoverageMeter;
use super::parts::dependencies::Cause;
use super::parts::disk_faults::{self, DiskFaults};
use super::parts::duplicates::Duplicates;
use super::parts::messages::{self, Connections};
use super::parts::meter::Meter;
use super::parts::nemesis::{self, Nemesis};
use super::parts::quorum_check::{self, QuorumCheck};
use super::parts::recorder::Recorder;
use super::parts::schedule_runner::{self, FAULT_SPAN_MAX, ScheduleRunner};
use super::parts::{clock_faults, disk_io, processes};
use crate::faults::Fault;
use crate::host::{self, PerMillisecond};
use crate::options::Options;
use crate::schedules::Step;

/// A node that is woken more often than this in one virtual millisecond is in a busy loop, which is a
/// violation. A node is woken at most once per microsecond, so this must be below 1,000.
const WAKES_PER_MILLI_MAX: usize = 250;

/// More events than this per node in one virtual millisecond are also a violation.
const EVENTS_PER_MILLI_MAX: usize = 10_000;

/// A node that resumes after a pause handles its whole backlog at once, which is not a busy loop. Each event
/// in the backlog raises the limit by this much: the event itself, the reply, and the sender's next request.
const EVENTS_PER_HELD_EVENT: usize = 3;

/// The parts of one simulation.
pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) clients: Clients,
    pub(super) client_links: Option<ClientLinks>,
    pub(super) connections: Connections,
    pub(super) nemesis: Nemesis,
    schedule: ScheduleRunner,
    aim: Aim,
    quorum_check: QuorumCheck,
    pub(super) coverage: CoverageMeter,
    pub(super) disk_faults: DiskFaults,
    pub(super) backups: Backups,
    pub(super) duplicates: Duplicates,
    /// Takes snapshots, if the run is to be replayed.
    pub(super) recorder: Option<Recorder>,
    /// Counts traffic and verdicts, in a scale measurement.
    pub(super) meter: Option<Meter>,
    events: PerMillisecond,
    /// An empty buffer for a node's outputs, kept to avoid allocations.
    outputs: Vec<Output>,
}

impl World {
    /// The initial state for a seed.
    pub(super) fn new(options: &Options) -> World {
        let (cluster, clients, nemesis) = setup::draw(options);
        World {
            cluster,
            clients,
            client_links: None,
            connections: Connections::default(),
            nemesis,
            schedule: ScheduleRunner::default(),
            aim: Aim::new(options.seed),
            quorum_check: QuorumCheck::default(),
            coverage: CoverageMeter::default(),
            disk_faults: DiskFaults::default(),
            backups: Backups::default(),
            duplicates: Duplicates::new(options.seed),
            recorder: None,
            meter: None,
            events: PerMillisecond::default(),
            outputs: Vec::new(),
        }
    }

    pub(super) fn run_for(&mut self, span: Duration) {
        self.run_until(span, |_| false);
    }

    /// Runs until all clients have finished, for at most `limit`.
    pub(super) fn run_until_idle(&mut self, limit: Duration) {
        self.run_until(limit, |world| world.clients.workload.is_idle());
    }

    /// Runs until `is_done` returns true, for at most `limit`.
    pub(super) fn run_until(&mut self, limit: Duration, is_done: fn(&World) -> bool) {
        self.run_to(self.cluster.now() + limit, is_done);
    }

    /// Handles events until `deadline`, until `is_done` returns true, or until the first violation. Later
    /// violations might only be consequences of the first.
    pub(super) fn run_to(&mut self, deadline: Moment, is_done: impl Fn(&World) -> bool) {
        // `is_done` usually looks at every host, which is too slow to do after each event of a large cluster.
        let check_every = if self.cluster.swarm.grows { self.cluster.hosts.len() as u64 } else { 1 };
        while self.cluster.is_ok()
            && !(self.cluster.counts.events.is_multiple_of(check_every) && is_done(self))
            && let Some(event) = self.cluster.queue.pop(deadline)
        {
            if let Some(recorder) = &mut self.recorder {
                recorder.record_if_due(&mut self.cluster);
            }
            self.cluster.counts.events += 1;
            if self.events.count(self.cluster.now()) > EVENTS_PER_MILLI_MAX * self.cluster.hosts.len() {
                let evidence = "virtual time is not advancing: too many events in one millisecond";
                self.cluster.fail(Invariant::NoMalfunction, evidence);
            }
            let host = event.host();
            // A panic fails this seed but must not abort the campaign. Only the history is used afterwards.
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.handle_event(event))) {
                report_panic(&mut self.cluster, host, panic.as_ref());
            }
            #[cfg(feature = "planted-bugs")]
            self.cluster.planted.keep_counted(&mut self.cluster.checkers.violations);
        }
    }

    pub(super) fn start_clients(&mut self) {
        self.clients.workload.begin(self.cluster.hosts.len());
        self.flush_clients();
    }

    pub(super) fn flush_clients(&mut self) {
        self.clients.flush(&mut self.cluster, &self.duplicates);
        for index in self.clients.workload.take_prefix_deletes() {
            quorum_check::check_write(&mut self.cluster, &self.clients.workload.history(), index);
        }
    }

    /// Stops the clients, and injects no new faults from here on.
    pub(super) fn end_safety_phase(&mut self) {
        self.cluster.in_safety_phase = false;
        self.schedule.abandon();
        self.duplicates.stop(&mut self.cluster);
        self.clients.workload.stop();
    }

    /// Ends all faults, except that clocks stay wrong.
    pub(super) fn heal(&mut self) {
        self.cluster.note(|| "everything heals".to_owned());
        self.end_safety_phase();
        self.cluster.heal(&Vec::from_iter(0..self.cluster.hosts.len()));
    }

    /// Takes the last frame, and returns the recorder.
    pub(super) fn end_recording(&mut self) -> Recorder {
        let mut recorder = self.recorder.take().unwrap_or_default();
        recorder.take_frame(&self.cluster, true);
        recorder
    }

    fn handle_event(&mut self, event: Event) {
        let World { cluster, clients, backups, duplicates, .. } = self;
        if let Some(host) = event.host().filter(|host| cluster.is_paused(*host)) {
            return cluster.queue.hold(host, event);
        }
        // The last event may have set a fault number without recording a line.
        cluster.trace.fault(None);
        let Some(event) = self.aim.admit(cluster, event) else { return };
        match event {
            // The process that the event was meant for has exited.
            Event::Deliver { to: host, boot, .. }
            | Event::Wake { host, boot }
            | Event::DiskExecute { host, boot }
            | Event::DiskLoaded { host, boot, .. }
            | Event::DiskSynced { host, boot }
            | Event::PowerLoss { host, boot, .. }
            | Event::StopTimeout { host, boot, .. }
                if !cluster.hosts[host].runs(boot) => {}
            Event::DiskSynced { host, .. } if cluster.hosts[host].has_hung_disk => {
                cluster.queue.push_after(Duration::from_millis(100), event);
            }
            // All faults end at once when the safety phase ends.
            Event::NextFault | Event::EndFault(_) | Event::PowerLoss { .. } | Event::ZombieStart
                if !cluster.in_safety_phase => {}

            Event::Start { host } => self.start(host),
            Event::Wake { host, .. } => self.wake(host),
            Event::Deliver { to, from, message, .. } => self.deliver(to, from, *message),
            Event::LateCopy { to, from, message } => {
                if messages::admit_late_copy(cluster, to, &message) {
                    self.deliver(to, from, *message);
                }
            }
            Event::DiskExecute { host, .. } => self.execute_disk_requests(host),
            Event::DiskLoaded { host, ticket, request, .. } => {
                disk_io::enqueue(cluster, host, ticket, *request)
            }
            Event::DiskSynced { host, .. } => self.sync_disk(host),
            Event::Scrub { host } => {
                let replies = disk_faults::scrub(cluster, host);
                self.deliver_disk_replies(host, replies);
                disk_faults::repeat_scrub(&mut self.cluster, host);
            }

            Event::Asked { host, boot, client, id, deadline_ms, request } => {
                if aim::is_active(cluster) {
                    self.quorum_check.run_if_due(cluster, &clients.workload.history());
                }
                let changes_ring = self.aim.on_request(cluster, &request);
                if cluster.hosts[host].runs(boot) {
                    clients.acknowledge(id);
                    cluster.hash_event(b'q', host, id);
                    let session = SessionId(client as u64);
                    self.admit(host, Input::Client { session, id, deadline_ms, request: *request });
                }
                if changes_ring {
                    self.apply_fault(Fault::Ring { host });
                }
            }
            Event::Answered { id, answer } => {
                clients.receive(cluster, id, *answer);
                self.clients_acted();
            }
            Event::Acknowledged { host, session, bytes } => self.acknowledge(host, session, bytes),
            Event::SessionClosed { host, session } => self.close_session(host, session),
            Event::Reset(connection) => {
                connection.close();
                self.clients_acted();
            }
            Event::ClientTimer => self.clients_acted(),

            Event::NextFault => {
                if let Some(fault) = self.nemesis.draw(cluster) {
                    backups.maybe_copy_any(cluster);
                    self.apply_fault(fault);
                }
                self.nemesis.schedule_next(&mut self.cluster);
            }
            Event::StepCheck => clock_faults::check_step(cluster, &mut clients.workload.history()),
            Event::ResumeCheck { since } => {
                clock_faults::check_resumed(cluster, &mut clients.workload.history(), since)
            }
            Event::EndFault(end) => nemesis::end_fault(cluster, end),
            Event::Resume { host } if cluster.is_paused(host) => {}
            Event::Resume { host } => {
                let now = cluster.now();
                if cluster.hosts[host].clock.resume(now) {
                    clock_faults::check_resumed(cluster, &mut clients.workload.history(), now);
                }
                self.events.exempt(cluster.queue.release_held(host) * EVENTS_PER_HELD_EVENT)
            }
            Event::PowerLoss { host, down, .. } => cluster.crash(host, down, "crashes"),
            Event::StopTimeout { host, down, .. } => {
                cluster.crash(host, down, "is killed after a shutdown timeout")
            }
            Event::ScheduleStep { schedule, step } => {
                if self.schedule.resume(schedule, step) {
                    self.run_schedule();
                }
            }
            Event::ZombieStart => duplicates.maybe_declare_lost(cluster, backups, clients),
            Event::DuplicateProcess { number, event } => {
                duplicates.handle(cluster, backups, clients, number, event);
                self.flush_clients();
            }
        }
    }

    fn clients_acted(&mut self) {
        self.flush_clients();
        self.schedule.fire(&mut self.cluster, self.schedule.trigger_of_clients(&self.clients.workload));
    }

    fn apply_fault(&mut self, fault: Fault) {
        let cluster = &mut self.cluster;
        match fault {
            Fault::Crash { host, down } => {
                for host in cluster.hosts.of_machine(host) {
                    self.backups.maybe_copy_then_crash(cluster, host, down);
                }
            }
            Fault::Stop { host, down } => self.stop(host, down),
            Fault::Pause { host, span } => {
                cluster.hosts.of_machine(host).into_iter().for_each(|host| cluster.pause(host, span))
            }
            Fault::VmPause { span, is_corrected } => {
                clock_faults::pause_virtual_machine(cluster, span, is_corrected)
            }
            Fault::Cut { shape, links, span } => nemesis::partition(cluster, &shape, links, span),
            Fault::Clog { link, delay, span } => nemesis::clog(cluster, link, delay, span),
            Fault::Jump { host, by_ms } => clock_faults::jump(cluster, host, by_ms),
            Fault::WrongClock { off_ms } => clock_faults::set_wrong_clock(cluster, off_ms),
            Fault::Step { by_ms } => clock_faults::step(cluster, &mut self.clients.workload.history(), by_ms),
            Fault::SlowDisk { host, slowness, span } => nemesis::slow_disk(cluster, host, slowness, span),
            Fault::SyncError { host } => nemesis::fail_next_sync(cluster, host),
            Fault::FullDisk { host, span } => nemesis::fill_disk(cluster, host, span),
            Fault::Rot { host } => self.disk_faults.corrupt_random_record(cluster, host),
            Fault::Clone { host } => {
                self.duplicates.clone_node(cluster, &mut self.backups, &self.clients, host)
            }
            Fault::Ring { host } => {
                let ring = self.nemesis.draw_ring(cluster, host);
                self.propose(host, ring);
            }
            Fault::Idle { span } => {
                cluster.note(|| format!("the clients pause for {span:?}"));
                self.clients.workload.pause_clients(cluster.now() + span);
            }
            Fault::Schedule => {
                if self.schedule.begin(cluster, &mut self.clients.workload) {
                    self.run_schedule();
                }
            }
        }
    }

    /// Executes the schedule's steps until one has to wait.
    fn run_schedule(&mut self) {
        while let Some(step) = self.schedule.next_step(&mut self.cluster) {
            let World { cluster, schedule, clients, backups, .. } = self;
            match step {
                Step::Wait(span) => return schedule.wait(cluster, span),
                Step::Await(trigger) if schedule.has_happened(&cluster.hosts, &clients.workload, trigger) => {
                }
                Step::Await(trigger) => return schedule.wait_for(cluster, trigger),
                Step::Request(by, task, route) => {
                    if let Some((client, key)) = schedule.client(by) {
                        clients.workload.run_task(client, key, task, &route, &cluster.hosts, cluster.now());
                        self.flush_clients();
                    }
                }
                Step::Crash(host) => cluster.crash(host, FAULT_SPAN_MAX, "crashes"),
                Step::Stop(host) => self.stop(host, Duration::from_millis(1)),
                Step::Start(host) => cluster.queue.push_after(Duration::ZERO, Event::Start { host }),
                Step::Pause(host) => cluster.pause(host, FAULT_SPAN_MAX),
                Step::Resume(host) => schedule_runner::resume_host(cluster, host),
                Step::Cut(links) => schedule.cut(&mut cluster.network, links),
                Step::Clog(links) => schedule.clog(&mut cluster.network, links),
                Step::Lose(content, hosts) => schedule.lose(content, hosts),
                Step::Heal => schedule.heal(&mut cluster.network),
                Step::SlowDisk(host) => schedule.slow_disk(&mut cluster.hosts, host),
                Step::LoseDisk(host) => {
                    if cluster.is_expendable(host) {
                        cluster.lose_disk(host);
                    }
                }
                Step::CopyDisk(host) => backups.copy(cluster, host),
                Step::RestoreCopy(host) => {
                    if backups.may_restore(cluster, host) {
                        backups.restore(cluster, host);
                    }
                }
                Step::SetReplicas(host, count) => {
                    self.propose(host, nemesis::ring_with_replicas(&self.cluster, host, count));
                }
                Step::Leave(host) => self.propose(host, nemesis::ring_without(&self.cluster, host)),
            }
        }
    }

    /// Starts a host's node, unless it is running or the host is frozen (kept as it is until everything
    /// heals).
    pub(super) fn start(&mut self, index: usize) {
        if self.cluster.hosts[index].process.is_some() || self.cluster.hosts[index].is_frozen {
            return;
        }
        match processes::start(&mut self.cluster, &mut self.backups, &mut self.disk_faults, index) {
            Ok(outputs) => {
                self.clients.workload.note_start();
                self.execute_outputs(index, outputs);
            }
            Err(what) => self.cluster.report_malfunction(index, &what),
        }
    }

    /// Shuts a node down cleanly. If that takes too long, the node is killed and stays down for `down`.
    pub(super) fn stop(&mut self, index: usize, down: Duration) {
        if self.cluster.begin_shutdown(index, down) {
            self.input(index, Input::Stop);
        }
    }

    fn propose(&mut self, index: usize, ring: Option<VersionedRing>) {
        if let Some(ring) = ring {
            self.input(index, Input::ProposeRing(ring));
        }
    }

    fn wake(&mut self, index: usize) {
        let now = self.cluster.now();
        let host = &mut self.cluster.hosts[index];
        let Some(process) = host.process.as_mut().filter(|process| process.wakes_at <= now) else { return };
        process.wakes_at = Moment::NEVER;
        if host.wakes.count(now) > WAKES_PER_MILLI_MAX {
            self.cluster.report_malfunction(index, "keeps requesting immediate wake-ups");
        } else if process.node.next_deadline() <= host.clock.now(now).monotonic {
            self.cluster.hash_event(b'w', index, 0);
            self.report_disk_space(index);
            self.input(index, Input::Deadline);
        } else {
            self.cluster.schedule_wake(index);
        }
    }

    fn deliver(&mut self, to: usize, from: NodeId, message: PeerMessage) {
        let cluster = &mut self.cluster;
        let now = cluster.now();
        #[cfg(feature = "planted-bugs")]
        if let Some(ack) = cluster.planted.false_ack(&message, cluster.in_safety_phase) {
            return self.send(to, &Destination::Node { id: from, address: None }, ack);
        }
        #[cfg(feature = "planted-bugs")]
        let Some((from, message)) = cluster.planted.alter_arrival(&cluster.hosts, to, now, from, message)
        else {
            return;
        };
        cluster.hash_event(b'>', to, from.0);
        cluster.trace.received(now, to, cluster.hosts.index_of(from), &message);
        self.aim.on_message(cluster, to, &message);
        let trigger = self.schedule.trigger_of_message(to, &message);
        self.input(to, Input::Peer { from, message });
        self.schedule.fire(&mut self.cluster, trigger);
    }

    fn report_disk_space(&mut self, index: usize) {
        let host = &mut self.cluster.hosts[index];
        let space = host.disk.space();
        if host
            .process
            .as_mut()
            .is_some_and(|process| std::mem::replace(&mut process.disk_space, space) != space)
        {
            self.input(index, Input::DiskSpace(space));
        }
    }

    fn execute_disk_requests(&mut self, index: usize) {
        let host = &mut self.cluster.hosts[index];
        if let Some(process) = &mut host.process {
            process.disk_is_busy = false;
        }
        match host.disk.execute() {
            Ok(replies) => {
                let has_applied = replies.iter().any(|reply| matches!(reply, DiskReply::Applied { .. }));
                self.report_disk_space(index);
                self.deliver_disk_replies(index, replies);
                self.write_log(index);
                if has_applied {
                    self.nemesis.maybe_crash_before_sync(&mut self.cluster, index);
                }
            }
            Err(error) => {
                self.cluster.report_malfunction(index, &format!("cannot execute disk requests: {error}"))
            }
        }
    }

    fn sync_disk(&mut self, index: usize) {
        let host = &mut self.cluster.hosts[index];
        if host.sync_fails {
            // After a failed sync the disk's contents are unknown, because some systems drop the pages that
            // they could not write. The node must exit, and recover from whatever it finds at the next start.
            return self.cluster.crash_for_a_while(index, "exits after a failed sync");
        }
        match host.disk.sync(&mut self.cluster.rng) {
            Ok(replies) => {
                self.deliver_disk_replies(index, replies);
                self.write_log(index);
                self.nemesis.maybe_crash_after_sync(&mut self.cluster, index);
            }
            Err(error) => self.cluster.report_malfunction(index, &format!("cannot sync its disk: {error}")),
        }
    }

    fn write_log(&mut self, index: usize) {
        let cluster = &mut self.cluster;
        let _through = disk_io::write_log(cluster, index);
        #[cfg(feature = "planted-bugs")]
        self.deliver_disk_replies(
            index,
            self.cluster.planted.replies_before_sync(&self.cluster.hosts[index], _through),
        );
    }

    fn deliver_disk_replies(&mut self, index: usize, replies: Vec<DiskReply>) {
        for reply in replies {
            // The previous reply may have made the node exit.
            if self.cluster.hosts[index].process.is_none() {
                return;
            }
            #[cfg(feature = "planted-bugs")]
            let Some(reply) = self.cluster.planted.alter_disk_reply(reply) else { continue };
            disk_io::observe_reply(&mut self.cluster, index, &reply);
            let trigger = self.schedule.trigger_of_reply(index, &reply);
            self.input(index, Input::Disk(reply));
            self.schedule.fire(&mut self.cluster, trigger);
        }
    }

    /// Passes an input to a host's node, if it is running, and executes the outputs.
    pub(super) fn input(&mut self, index: usize, input: Input) {
        self.coverage.observe(&self.cluster, index, &input);
        let Cluster { hosts, checkers, queue, replicas, .. } = &mut self.cluster;
        let host = &mut hosts[index];
        let Some(process) = &mut host.process else { return };
        let admission = checkers.input(
            index,
            (&process.node, &host.disk),
            (queue.now(), host.clock.now(queue.now())),
            &input,
        );
        if let Some(ring) = checkers.rings.newest().filter(|ring| ring.stated_replicas().is_some()) {
            let count = ring.replicas(*replicas).get().min(ring.members().as_slice().len());
            self.clients.workload.history().set_replica_count(queue.now(), count);
        }
        let cause = Cause::of(&input);
        if let Some(recorder) = &mut self.recorder {
            recorder.observe(index, queue.now(), |tap| tap.input(&process.node, &input));
        }
        let mut outputs = std::mem::take(&mut self.outputs);
        process.node.handle(host.clock.now(queue.now()), input, &mut outputs);
        checkers.check_bounds(index, &process.node, admission, &outputs);
        checkers.check_outputs(hosts, index, queue.now(), &outputs);
        self.backups.record_dependencies(hosts, index, cause, &outputs);
        self.execute_outputs(index, outputs);
        self.backups.check_detected(&mut self.cluster, index);
    }

    /// Executes the outputs of a node in order, and schedules its next wake-up.
    fn execute_outputs(&mut self, index: usize, mut outputs: Vec<Output>) {
        for output in outputs.drain(..) {
            let cluster = &mut self.cluster;
            if let (Some(recorder), Some(node)) = (&mut self.recorder, cluster.hosts[index].node()) {
                recorder.observe(index, cluster.now(), |tap| tap.output(node, &output));
            }
            match output {
                Output::Send { to, message } => self.send(index, &to, message),
                Output::Respond { session, id, answer } => self.respond(index, session, id, answer),
                // An earlier output has ended the process, and the host may have a new disk.
                Output::Disk { .. } if cluster.hosts[index].process.is_none() => {}
                Output::Disk { ticket, request } => {
                    self.schedule.saw_disk_request(index, ticket, &request);
                    disk_io::submit(cluster, index, ticket, request);
                }
                Output::Notice(notice) => {
                    if let Some(meter) = &mut self.meter {
                        meter.notice(&notice);
                    }
                    self.aim.on_notice(cluster, &notice);
                    let trigger = processes::handle_notice(cluster, &mut self.backups, index, &notice);
                    self.schedule.fire(cluster, trigger);
                }
            }
        }
        self.outputs = outputs;
        self.cluster.checkers.collect();
        self.cluster.schedule_wake(index);
    }

    fn send(&mut self, from: usize, destination: &Destination, message: PeerMessage) {
        let cluster = &mut self.cluster;
        let Some(process) = &cluster.hosts[from].process else { return };
        let sender = process.node.id();
        #[cfg(feature = "planted-bugs")]
        let Some(message) = cluster.planted.alter_message(&process.node, destination, message) else {
            return;
        };
        let Some(to) = cluster.hosts.receiver(from, destination) else { return };
        #[cfg(feature = "planted-bugs")]
        let to = cluster.planted.substitute(&cluster.hosts, from, to, &message).unwrap_or(to);
        // Show the message to the checkers even if a clone or zombie intercepts it, because that process
        // replies too.
        cluster.checkers.sent(&cluster.hosts, from, to, cluster.queue.now(), &message);
        if let Some(duplicate) = self.duplicates.intercepting(cluster, from, destination) {
            return duplicate.deliver(cluster, &self.backups, sender, message);
        }
        if let Some(meter) = &mut self.meter {
            meter.sent(cluster.now(), (from, to), &message);
        }
        let is_dropped = self.schedule.loses(to, &message);
        self.connections.send(cluster, sender, (from, to), message, is_dropped);
    }
}

fn report_panic(cluster: &mut Cluster, host: Option<usize>, panic: &(dyn Any + Send)) {
    let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let message = message.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
    let whose = host.map_or("the simulator".to_owned(), |host| format!("the node on {}", host::name(host)));
    cluster.note(|| format!("{whose} panics: {message}"));
    cluster.fail(Invariant::NoMalfunction, format!("{whose} panicked: {message}"));
}
