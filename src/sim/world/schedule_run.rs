//! Executes *schedules*, the scripted sequences of faults and requests in `sim::schedules`. A step can wait
//! for an event, its *trigger*.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_core::ring::slot::Slot;
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::ring::RingMessage;
use starling_protocol::storage::op::{DiskReply, DiskRequest, Ticket};

use super::super::faults::FaultKind;
use super::super::host;
use super::super::schedules::{
    Content, OWNERS_MIN, RING_SCHEDULES, RING_SCHEDULES_WITH_COPIES, Roles, SCHEDULES, SCHEDULES_OF_FIVE,
    Step, Trigger,
};
use super::super::trace::{self, About};
use super::{CopyState, Event, World};

/// The fraction of schedules that are about ring changes, in runs with the `ring` fault.
const RING_SCHEDULES_PER_MILLE: u32 = 700;

/// The fraction of schedules that need five replicas, if the key has that many.
const FIVE_OWNERS_PER_MILLE: u32 = 100;

/// How long a schedule waits for a trigger.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long it waits for the next stage of a ring change. The schedule's own partition may hold that stage
/// up.
const RING_TRIGGER_TIMEOUT: Duration = Duration::from_secs(8);

/// How long it waits for tombstone GC or a rebuild.
const LONG_TRIGGER_TIMEOUT: Duration = Duration::from_secs(20);

/// A crash or pause caused by a schedule ends after this time, even if the schedule never ends it.
const FAULT_SPAN_MAX: Duration = Duration::from_secs(120);

/// The extra delay of a clogged link.
const CLOG_DELAY: Duration = Duration::from_secs(3);

/// The extra latency of a slow disk, in thousandths of its normal latency.
const SLOWNESS: u64 = 100_000;

/// A schedule in progress.
pub(super) struct ScheduleRun {
    number: u64,
    key: Bytes,
    steps: Vec<Step>,
    /// The index of the next step.
    next_step: usize,
    trigger: Option<Trigger>,
    clients: Vec<usize>,
    /// Pending disk requests that write or remove the key.
    tickets: BTreeSet<(usize, Ticket)>,
    cuts: Vec<Vec<(usize, usize)>>,
    clogs: Vec<(usize, usize)>,
    /// The kinds of message to drop, and their destinations.
    losses: Vec<(Content, Vec<usize>)>,
    slow: Vec<usize>,
}

impl World {
    /// Starts a random schedule, unless one is in progress or the cluster is too small.
    pub(super) fn begin_schedule(&mut self) {
        let number = self.schedules + 1;
        // Sometimes use a key that all clients use.
        let key = match self.rng.chance(300) {
            true => Bytes::from_static(b"k0"),
            false => Bytes::from(format!("f{number}")),
        };
        let Some(mut roles) = self.roles(&key).filter(|_| self.schedule_run.is_none()) else { return };
        let is_about_the_ring = self.swarm.changes_ring() && self.rng.chance(RING_SCHEDULES_PER_MILLE);
        if is_about_the_ring {
            let preference = self.fallback_hosts(&key);
            roles.others.sort_by_key(|host| preference.iter().position(|preferred| preferred == host));
        }
        let schedules = match (is_about_the_ring, self.swarm.kinds.contains(&FaultKind::Backup)) {
            (true, true) => &RING_SCHEDULES_WITH_COPIES[..],
            (true, false) => &RING_SCHEDULES[..],
            (false, _) if roles.owners.len() == 5 && self.rng.chance(FIVE_OWNERS_PER_MILLE) => {
                &SCHEDULES_OF_FIVE[..]
            }
            (false, _) => &SCHEDULES[..],
        };
        let (name, schedule) = schedules[self.rng.index(schedules.len())];
        let steps = schedule(&roles, &mut self.rng);
        self.schedules = number;
        let client_counts = steps
            .iter()
            .filter_map(|step| if let Step::Request(by, ..) = step { Some(by + 1) } else { None });
        let clients = (0..client_counts.max().unwrap_or(0))
            .map(|_| self.workload.add_directed_client(&mut self.rng))
            .collect();
        self.note(About::All, || {
            format!("scripted sequence {number} starts on {}: {name}", trace::show_key(&key))
        });
        self.schedule_run = Some(ScheduleRun {
            number,
            key,
            steps,
            next_step: 0,
            trigger: None,
            clients,
            tickets: BTreeSet::new(),
            cuts: Vec::new(),
            clogs: Vec::new(),
            losses: Vec::new(),
            slow: Vec::new(),
        });
        self.resume_schedule(number, 0);
    }

    /// The hosts that are not replicas of a key, in preference-list order.
    fn fallback_hosts(&self, key: &Bytes) -> Vec<usize> {
        let view = self.hosts.iter().find_map(|host| host.process.as_ref()?.node.ring_view());
        let fallback_nodes = view.into_iter().flat_map(|view| view.fallback_nodes(Slot::of_key(key)));
        fallback_nodes.filter_map(|id| self.ids.get(&id).copied()).collect()
    }

    fn roles(&mut self, key: &Bytes) -> Option<Roles> {
        let view = self.hosts.iter().find_map(|host| host.process.as_ref()?.node.ring_view())?;
        let owners = view.slot(Slot::of_key(key)).read_set();
        let mut owners: Vec<usize> = owners.iter().filter_map(|id| self.ids.get(id).copied()).collect();
        if owners.len() < OWNERS_MIN {
            return None;
        }
        self.rng.shuffle(&mut owners);
        let mut others: Vec<usize> = (0..self.hosts.len()).filter(|host| !owners.contains(host)).collect();
        self.rng.shuffle(&mut others);
        Some(Roles { owners, others })
    }

    /// Continues at `next_step`, if the schedule is still waiting there.
    pub(super) fn resume_schedule(&mut self, number: u64, next_step: usize) {
        let Some(schedule_run) = &mut self.schedule_run else { return };
        // Ignore the timeout of an earlier step or another schedule.
        if schedule_run.number != number || schedule_run.next_step != next_step {
            return;
        }
        schedule_run.trigger = None;
        self.run_steps(number);
    }

    fn run_steps(&mut self, number: u64) {
        loop {
            let Some(schedule_run) = &mut self.schedule_run else { return };
            let Some(step) = schedule_run.steps.get(schedule_run.next_step).cloned() else {
                return self.end_schedule();
            };
            schedule_run.next_step += 1;
            let next_step = schedule_run.next_step;
            let wait = match step {
                Step::Await(trigger) => {
                    let client = match trigger {
                        Trigger::Answered(by) => schedule_run.clients.get(by).copied(),
                        _ => None,
                    };
                    if self.has_happened(trigger, client) {
                        continue;
                    }
                    let Some(schedule_run) = &mut self.schedule_run else { return };
                    schedule_run.trigger = Some(trigger);
                    match trigger {
                        Trigger::Reaped(_) | Trigger::Refilled(_) => LONG_TRIGGER_TIMEOUT,
                        Trigger::Prepares(_) | Trigger::Joint(_) | Trigger::Changed(_) => {
                            RING_TRIGGER_TIMEOUT
                        }
                        _ => TRIGGER_TIMEOUT,
                    }
                }
                Step::Wait(span) => span,
                step => {
                    self.execute_step(step);
                    continue;
                }
            };
            let event = Event::ScheduleStep { schedule: number, step: next_step };
            return self.enqueue(self.now + wait, event);
        }
    }

    /// Whether the trigger's condition already holds.
    fn has_happened(&self, trigger: Trigger, client: Option<usize>) -> bool {
        match trigger {
            Trigger::Answered(_) => client.is_none_or(|client| !self.workload.is_waiting(client)),
            Trigger::Serves(host) => self.serves(host),
            Trigger::Refilled(host) => !self.hosts[host].needs_refill && self.serves(host),
            Trigger::Prepares(host) | Trigger::Joint(host) | Trigger::Changed(host) => {
                let process = self.hosts[host].process.as_ref();
                let ring = process.and_then(|process| process.node.ring());
                ring.is_some_and(|ring| Trigger::of_stage(host, ring.stage()) == trigger)
            }
            _ => false,
        }
    }

    fn execute_step(&mut self, step: Step) {
        let Some(schedule_run) = &mut self.schedule_run else { return };
        match step {
            Step::Request(by, task, route) => {
                let (client, key) = (schedule_run.clients[by], schedule_run.key.clone());
                self.with_workload(|workload, cluster, actions| {
                    workload.run_task(client, &key, task, route, cluster, actions);
                });
            }
            Step::Crash(host) => self.crash(host, FAULT_SPAN_MAX, "crashes"),
            Step::Stop(host) => self.stop(host, Duration::from_millis(1)),
            Step::Start(host) => self.enqueue(self.now, Event::Start { host }),
            Step::Pause(host) => self.pause(host, FAULT_SPAN_MAX),
            Step::Resume(host) => self.wake_up(host),
            Step::Cut(links) => {
                self.network.cut(&links);
                schedule_run.cuts.push(links);
            }
            Step::Clog(links) => {
                for &link in &links {
                    self.network.clog(link, CLOG_DELAY);
                }
                schedule_run.clogs.extend(links);
            }
            Step::Lose(content, hosts) => schedule_run.losses.push((content, hosts)),
            Step::Heal => {
                schedule_run.losses.clear();
                for links in std::mem::take(&mut schedule_run.cuts) {
                    self.network.heal(&links);
                }
                for link in std::mem::take(&mut schedule_run.clogs) {
                    self.network.unclog(link);
                }
            }
            Step::SlowDisk(host) => {
                self.hosts[host].slowness += SLOWNESS;
                schedule_run.slow.push(host);
            }
            Step::LoseDisk(host) => {
                if self.hosts[host].process.is_none() && self.may_lose_disk(host) {
                    self.lose_disk(host);
                }
            }
            Step::CopyDisk(host) => self.copy_disk(host),
            Step::Leave(host) => self.leave(host),
            Step::RestoreCopy(host) => {
                if self.hosts[host].process.is_none()
                    && self.may_lose_disk(host)
                    && self.copy_state(host).0 != CopyState::Undetectable
                {
                    self.restore_copy(host);
                }
            }
            Step::Await(_) | Step::Wait(_) => {}
        }
    }

    fn wake_up(&mut self, host: usize) {
        if self.hosts[host].paused_until > self.now {
            self.note(About::All, || format!("{} resumes", host::name(host)));
            self.resume_by(host, self.now);
        }
    }

    fn end_schedule(&mut self) {
        self.execute_step(Step::Heal);
        let Some(schedule_run) = self.schedule_run.take() else { return };
        for host in schedule_run.slow {
            self.hosts[host].slowness -= SLOWNESS;
        }
        self.note(About::All, || format!("scripted sequence {} ends", schedule_run.number));
    }

    /// Whether the current schedule drops this message.
    pub(super) fn schedule_loses(&self, to: usize, message: &PeerMessage) -> bool {
        let content = match message {
            PeerMessage::Ring(RingMessage::Versions { .. } | RingMessage::Snapshot { .. }) => Content::Ring,
            PeerMessage::Replicate { .. } => Content::Write,
            _ => return false,
        };
        let losses = self.schedule_run.iter().flat_map(|schedule_run| &schedule_run.losses);
        losses.into_iter().any(|(lost, hosts)| *lost == content && hosts.contains(&to))
    }

    /// Reports an event that a schedule may wait for.
    pub(super) fn trigger(&mut self, trigger: Trigger) {
        let Some(schedule_run) = &mut self.schedule_run else { return };
        if schedule_run.trigger == Some(trigger) {
            let (schedule, step) = (schedule_run.number, schedule_run.next_step);
            // Resume just after the current event. The checkers treat an operation that starts at the moment
            // another ends as concurrent with it.
            self.enqueue(self.now + Duration::from_micros(1), Event::ScheduleStep { schedule, step });
        }
    }

    /// Fires `Trigger::Answered` if this client belongs to the schedule and its operation has ended.
    pub(super) fn trigger_client(&mut self, client: usize) {
        let Some(schedule_run) = &self.schedule_run else { return };
        let number = schedule_run.clients.iter().position(|&client_counts| client_counts == client);
        if let Some(number) = number.filter(|_| !self.workload.is_waiting(client)) {
            self.trigger(Trigger::Answered(number));
        }
    }

    pub(super) fn schedule_saw_disk_request(&mut self, index: usize, ticket: Ticket, request: &DiskRequest) {
        if let (Some(schedule_run), DiskRequest::Update { key, .. } | DiskRequest::Remove { key, .. }) =
            (&mut self.schedule_run, request)
            && schedule_run.key == *key
        {
            schedule_run.tickets.insert((index, ticket));
        }
    }

    /// The trigger that a disk reply fires, if any.
    pub(super) fn trigger_of_reply(&mut self, index: usize, reply: &DiskReply) -> Option<Trigger> {
        let schedule_run = self.schedule_run.as_mut()?;
        match reply {
            DiskReply::Applied { ticket, .. } => {
                schedule_run.tickets.remove(&(index, *ticket)).then_some(Trigger::Applied(index))
            }
            DiskReply::Removed { ticket, .. } => {
                schedule_run.tickets.remove(&(index, *ticket)).then_some(Trigger::Reaped(index))
            }
            DiskReply::MetaApplied { .. } => Some(Trigger::MetaApplied(index)),
            DiskReply::Durable { .. } => Some(Trigger::Durable(index)),
            DiskReply::Read { .. }
            | DiskReply::Sums { .. }
            | DiskReply::Listed { .. }
            | DiskReply::KeysListed { .. }
            | DiskReply::History { .. }
            | DiskReply::ReadHash { .. }
            | DiskReply::ReadMany { .. }
            | DiskReply::Compared { .. }
            | DiskReply::Mended { .. }
            | DiskReply::DamageFound { .. } => None,
        }
    }

    /// The trigger that an incoming message fires, if any.
    pub(super) fn trigger_of_message(&self, to: usize, message: &PeerMessage) -> Option<Trigger> {
        match (&self.schedule_run, message) {
            (Some(schedule_run), PeerMessage::Replicate { key, .. }) if schedule_run.key == *key => {
                Some(Trigger::Received(to))
            }
            _ => None,
        }
    }
}
