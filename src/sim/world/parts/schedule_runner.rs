//! Executes *schedules*, the scripted sequences of faults and requests in [`crate::schedules`]. A step can
//! wait for an event, its *trigger*.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_core::ring::slot::Slot;
use starling_core::wire::antientropy::AntiEntropyMessage;
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::ring::RingMessage;
use starling_storage::op::{DiskReply, DiskRequest, Ticket};

use crate::faults::FaultKind;
use crate::host;
use crate::hosts::Hosts;
use crate::network::Network;
use crate::schedules::{
    Content, REPLICA_SCHEDULES, REPLICAS_MIN, RING_SCHEDULES, RING_SCHEDULES_WITH_COPIES, Roles, SCHEDULES,
    SCHEDULES_OF_FIVE, Step, Trigger,
};
use crate::trace;
use crate::workload::Workload;
use crate::world::cluster::{Cluster, Event};

/// The fraction of schedules that are about ring changes, in runs with the `ring` fault.
const RING_SCHEDULES_PER_MILLE: u32 = 700;

/// The fraction of schedules that need five replicas, if the key has that many.
const FIVE_REPLICAS_PER_MILLE: u32 = 100;

/// How long a schedule waits for a trigger.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for the next stage of a ring change, which the schedule's own partition may delay.
const RING_TRIGGER_TIMEOUT: Duration = Duration::from_secs(8);

/// The timeout for tombstone GC or a rebuild.
const LONG_TRIGGER_TIMEOUT: Duration = Duration::from_secs(20);

/// A crash or pause caused by a schedule ends after this time, even if the schedule never ends it.
pub(crate) const FAULT_SPAN_MAX: Duration = Duration::from_secs(120);

/// The extra delay of a clogged link.
const CLOG_DELAY: Duration = Duration::from_secs(3);

/// The extra latency of a slow disk, in thousandths of its normal latency.
pub(crate) const SLOWNESS: u64 = 100_000;

/// The schedule in progress, if any, and the faults that it has to undo.
#[derive(Default)]
pub(crate) struct ScheduleRunner {
    /// The number of the current or last schedule.
    number: u64,
    /// The key that the schedule uses. `None` between schedules.
    key: Option<Bytes>,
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

impl ScheduleRunner {
    /// Starts a random schedule. Returns false if one is in progress or the cluster is too small.
    pub(crate) fn begin(&mut self, cluster: &mut Cluster, workload: &mut Workload) -> bool {
        let number = self.number + 1;
        // Sometimes use a key that all clients use.
        let key = match cluster.rng.chance(300) {
            true => Bytes::from_static(b"k0"),
            false => Bytes::from(format!("f{number}")),
        };
        let Some(mut roles) = draw_roles(cluster, &key).filter(|_| self.key.is_none()) else { return false };
        let Cluster { rng, swarm, hosts, .. } = cluster;
        let is_about_the_ring = swarm.changes_ring() && rng.chance(RING_SCHEDULES_PER_MILLE);
        if is_about_the_ring {
            let preference = fallback_hosts(hosts, &key);
            roles.others.sort_by_key(|host| preference.iter().position(|preferred| preferred == host));
        }
        let schedules = match (is_about_the_ring, swarm.kinds.contains(&FaultKind::Backup)) {
            (true, _) if swarm.replicas_min.is_some() && rng.chance(700) => {
                roles.replicas = replica_hosts(hosts, &key);
                &REPLICA_SCHEDULES[..]
            }
            (true, true) => &RING_SCHEDULES_WITH_COPIES[..],
            (true, false) => &RING_SCHEDULES[..],
            (false, _) if roles.replicas.len() == 5 && rng.chance(FIVE_REPLICAS_PER_MILLE) => {
                &SCHEDULES_OF_FIVE[..]
            }
            (false, _) => &SCHEDULES[..],
        };
        let (name, schedule) = schedules[rng.index(schedules.len())];
        let steps = schedule(&roles, rng);
        let client_counts = steps
            .iter()
            .filter_map(|step| if let Step::Request(by, ..) = step { Some(by + 1) } else { None });
        let clients = (0..client_counts.max().unwrap_or(0)).map(|_| workload.add_directed_client()).collect();
        cluster.note(|| format!("scripted sequence {number} starts on {}: {name}", trace::show_key(&key)));
        *self = ScheduleRunner { number, key: Some(key), steps, clients, ..ScheduleRunner::default() };
        true
    }

    /// Forgets the schedule without undoing its faults.
    pub(crate) fn abandon(&mut self) {
        *self = ScheduleRunner { number: self.number, ..ScheduleRunner::default() };
    }

    /// Ends the wait, if schedule `number` is still waiting to execute `next_step`. Returns false for the
    /// timeout of an earlier step or another schedule.
    pub(crate) fn resume(&mut self, number: u64, next_step: usize) -> bool {
        let is_current = (self.number, self.next_step) == (number, next_step);
        if is_current {
            self.trigger = None;
        }
        is_current
    }

    /// Takes the next step. If there is none, ends the schedule and its network and disk faults.
    pub(crate) fn next_step(&mut self, cluster: &mut Cluster) -> Option<Step> {
        if let Some(step) = self.steps.get(self.next_step) {
            self.next_step += 1;
            return Some(step.clone());
        }
        self.heal(&mut cluster.network);
        for &host in &self.slow {
            cluster.hosts[host].slowness -= SLOWNESS;
        }
        cluster.note(|| format!("scripted sequence {} ends", self.number));
        self.abandon();
        None
    }

    /// The workload's number for one of the schedule's clients, and the key that it uses.
    pub(crate) fn client(&self, by: usize) -> Option<(usize, &Bytes)> {
        Some((*self.clients.get(by)?, self.key.as_ref()?))
    }

    /// Continues with the next step after `span`.
    pub(crate) fn wait(&self, cluster: &mut Cluster, span: Duration) {
        cluster.queue.push_after(span, Event::ScheduleStep { schedule: self.number, step: self.next_step });
    }

    /// Continues with the next step when the trigger fires or times out.
    pub(crate) fn wait_for(&mut self, cluster: &mut Cluster, trigger: Trigger) {
        self.trigger = Some(trigger);
        let timeout = match trigger {
            Trigger::Collected(_) | Trigger::Rebuilt(_) => LONG_TRIGGER_TIMEOUT,
            Trigger::Prepares(_) | Trigger::Joint(_) | Trigger::Changed(_) => RING_TRIGGER_TIMEOUT,
            _ => TRIGGER_TIMEOUT,
        };
        self.wait(cluster, timeout);
    }

    /// Whether the trigger's condition already holds.
    pub(crate) fn has_happened(&self, hosts: &Hosts, workload: &Workload, trigger: Trigger) -> bool {
        match trigger {
            Trigger::Answered(by) => self.clients.get(by).is_none_or(|client| !workload.is_waiting(*client)),
            Trigger::Serves(host) => hosts.serves(host),
            Trigger::Rebuilt(host) => !hosts[host].needs_rebuild && hosts.serves(host),
            Trigger::Prepares(host) | Trigger::Joint(host) | Trigger::Changed(host) => {
                let ring = hosts[host].node().and_then(|node| node.ring());
                ring.is_some_and(|ring| Trigger::of_stage(host, ring.stage()) == trigger)
            }
            _ => false,
        }
    }

    pub(crate) fn cut(&mut self, network: &mut Network, links: Vec<(usize, usize)>) {
        network.cut(&links);
        self.cuts.push(links);
    }

    pub(crate) fn clog(&mut self, network: &mut Network, links: Vec<(usize, usize)>) {
        links.iter().for_each(|link| network.clog(*link, CLOG_DELAY));
        self.clogs.extend(links);
    }

    /// Drops all messages of one kind to these hosts.
    pub(crate) fn lose(&mut self, content: Content, hosts: Vec<usize>) {
        self.losses.push((content, hosts));
    }

    /// Ends the schedule's network faults.
    pub(crate) fn heal(&mut self, network: &mut Network) {
        self.losses.clear();
        self.cuts.drain(..).for_each(|links| network.heal(&links));
        self.clogs.drain(..).for_each(|link| network.unclog(link));
    }

    pub(crate) fn slow_disk(&mut self, hosts: &mut Hosts, host: usize) {
        hosts[host].slowness += SLOWNESS;
        self.slow.push(host);
    }

    /// Whether the schedule drops this message.
    pub(crate) fn loses(&self, to: usize, message: &PeerMessage) -> bool {
        let content = match message {
            PeerMessage::Ring(
                RingMessage::Versions { .. } | RingMessage::Deltas { .. } | RingMessage::Snapshot { .. },
            ) => Content::Ring,
            PeerMessage::Replicate { .. } => Content::Write,
            PeerMessage::AntiEntropy(AntiEntropyMessage::Records { .. }) => Content::Repair,
            _ => return false,
        };
        self.losses.iter().any(|(lost, hosts)| *lost == content && hosts.contains(&to))
    }

    /// Continues the schedule if it is waiting for this trigger.
    pub(crate) fn fire(&self, cluster: &mut Cluster, trigger: Option<Trigger>) {
        if trigger.is_some() && trigger == self.trigger {
            // Resume just after the current event. If the next operation started at the very moment that the
            // previous one ended, the checkers would treat the two as concurrent.
            self.wait(cluster, Duration::from_micros(1));
        }
    }

    /// The awaited trigger, if it is the end of a client's operation and that has happened.
    pub(crate) fn trigger_of_clients(&self, workload: &Workload) -> Option<Trigger> {
        let Some(Trigger::Answered(by)) = self.trigger else { return None };
        self.trigger.filter(|_| self.clients.get(by).is_some_and(|client| !workload.is_waiting(*client)))
    }

    /// The trigger that an incoming message fires, if any.
    pub(crate) fn trigger_of_message(&self, to: usize, message: &PeerMessage) -> Option<Trigger> {
        matches!(message, PeerMessage::Replicate { key, .. } if self.key.as_ref() == Some(key))
            .then_some(Trigger::Received(to))
    }

    pub(crate) fn saw_disk_request(&mut self, index: usize, ticket: Ticket, request: &DiskRequest) {
        if let DiskRequest::Update { key, .. } | DiskRequest::Remove { key, .. } = request
            && self.key.as_ref() == Some(key)
        {
            self.tickets.insert((index, ticket));
        }
    }

    /// The trigger that a disk reply fires, if any.
    pub(crate) fn trigger_of_reply(&mut self, index: usize, reply: &DiskReply) -> Option<Trigger> {
        match reply {
            DiskReply::Applied { ticket, .. } => {
                self.tickets.remove(&(index, *ticket)).then_some(Trigger::Applied(index))
            }
            DiskReply::Removed { ticket, .. } => {
                self.tickets.remove(&(index, *ticket)).then_some(Trigger::Collected(index))
            }
            DiskReply::MetaApplied { .. } => Some(Trigger::MetaApplied(index)),
            DiskReply::Durable { .. } => Some(Trigger::Durable(index)),
            DiskReply::Read { .. }
            | DiskReply::Sums { .. }
            | DiskReply::Listed { .. }
            | DiskReply::DueListed { .. }
            | DiskReply::KeysListed { .. }
            | DiskReply::History { .. }
            | DiskReply::ReadHash { .. }
            | DiskReply::ReadMany { .. }
            | DiskReply::Compared { .. }
            | DiskReply::CorruptDropped { .. }
            | DiskReply::CorruptionFound { .. } => None,
        }
    }
}

/// The replicas of a key, in preference order.
fn replica_hosts(hosts: &Hosts, key: &Bytes) -> Vec<usize> {
    hosts.first_view().map_or_else(Vec::new, |view| hosts.indexes_of(view.slot(Slot::of_key(key)).read_set()))
}

/// The hosts that are not replicas of a key, in preference-list order.
fn fallback_hosts(hosts: &Hosts, key: &Bytes) -> Vec<usize> {
    let nodes = hosts.first_view().into_iter().flat_map(|view| view.fallback_nodes(Slot::of_key(key)));
    nodes.filter_map(|id| hosts.index_of(id)).collect()
}

/// A key's replicas and the other hosts, each in random order. `None` if there are too few replicas.
fn draw_roles(cluster: &mut Cluster, key: &Bytes) -> Option<Roles> {
    let mut replicas = replica_hosts(&cluster.hosts, key);
    if replicas.len() < REPLICAS_MIN {
        return None;
    }
    cluster.rng.shuffle(&mut replicas);
    let mut others: Vec<usize> = (0..cluster.hosts.len()).filter(|host| !replicas.contains(host)).collect();
    cluster.rng.shuffle(&mut others);
    Some(Roles { replicas, others })
}

/// Ends a host's pause, if it is paused.
pub(crate) fn resume_host(cluster: &mut Cluster, host: usize) {
    if cluster.is_paused(host) {
        cluster.note(|| format!("{} resumes", host::name(host)));
        cluster.resume_within(host, Duration::ZERO);
    }
}
