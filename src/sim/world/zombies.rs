//! Zombies: old processes that keep running after their node has been recovered on another machine.
//!
//! ```text
//!  n3 (old)  ┊ partition ┊  n1, n2      keeps running, and serves the client on its side
//!                           n1, n2 ◀──▶ n3, recovered on another disk
//!  n3 (old) ────────────▶   n1, n2      after healing, n3 (old) learns of the recovered process and exits
//! ```
//!
//! The other nodes send the node's messages to the recovered process. This mirrors the transport, which
//! prefers the connection with the higher incarnation when two have the same identity. To the old process
//! they send only [`Membership::later_process`](starling_protocol::membership::Membership::later_process),
//! except while the recovered process is down.
//!
//! Writes that only the old process acknowledged during the partition count as lost with its disk when it
//! exits.

use std::time::Duration;

use starling_core::id::SessionId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Level, Read, Request};
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;

use super::super::disk::Disk;
use super::super::faults::FaultKind;
use super::super::host::{self, Host, Process};
use super::super::invariants::one_process;
use super::super::trace::About;
use super::super::workload::Task;
use super::duplicates::{DuplicateEvent, DuplicateProcess};
use super::{CopyState, Event, World};

/// Selects this fault's independent random stream.
const STREAM: u64 = 0x7a6f_6d62;

/// The time between two opportunities for this fault.
const PAUSE_MS: (u64, u64) = (2_000, 30_000);

/// The duration of the partition. It is extended until the node has been recovered.
const CUT_MS: (u64, u64) = (500, 30_000);

/// The time between two operations of the zombie's client.
const THINK_MS: (u64, u64) = (50, 1_000);

/// How often a host tells a zombie about the recovered process.
const TOLD_EVERY: Duration = Duration::from_secs(1);

/// The state of a zombie.
pub(super) struct Zombie {
    cut_until: Moment,
    is_cut: bool,
    /// The client that can reach only this process.
    client: usize,
    /// When each host last told it about the recovered process.
    last_told: Vec<Option<Moment>>,
    /// The first host that it reached after the partition and that knows of the recovery, as (host, boot,
    /// time).
    met: Option<(usize, u64, Moment)>,
}

/// The random number generator that decides when this fault occurs.
pub(super) fn stream(seed: u64) -> Rng {
    Rng::from_number(seed ^ STREAM)
}

impl World {
    /// Schedules the next opportunity to declare a running machine lost, if this fault is enabled.
    pub(super) fn enqueue_zombie(&mut self) {
        if self.swarm.kinds.contains(&FaultKind::Zombie) {
            let pause = Duration::from_millis(self.zombie_rng.between(PAUSE_MS.0, PAUSE_MS.1));
            self.enqueue(self.now + pause, Event::ZombieStart);
        }
    }

    pub(super) fn maybe_declare_lost(&mut self) {
        if !self.in_safety_phase {
            return;
        }
        let index = self.zombie_rng.index(self.hosts.len());
        let cut = Duration::from_millis(self.zombie_rng.between(CUT_MS.0, CUT_MS.1));
        if self.can_be_declared_lost(index) && self.inject(FaultKind::Zombie) {
            let down = self.down_time();
            self.declare_lost(index, cut, down);
        }
        self.enqueue_zombie();
    }

    fn can_be_declared_lost(&self, index: usize) -> bool {
        let host = &self.hosts[index];
        let runs = host.process.as_ref().is_some_and(|process| process.has_started && !process.is_stopping);
        let is_sound = host.copied == CopyState::Original && !host.needs_refill && !host.disk.is_rotten();
        runs && is_sound
            && host.paused_until <= self.now
            && self.duplicate.is_none()
            && self.may_lose_disk(index)
    }

    /// Partitions a running machine from all other nodes, and from all clients but one. The operator assumes
    /// that it is lost, and recovers its node on another machine after `down`.
    pub(super) fn declare_lost(&mut self, index: usize, cut: Duration, down: Duration) {
        let host = &mut self.hosts[index];
        let (Some(id), Some(process)) = (host.id, host.process.take()) else { return };
        let disk = std::mem::replace(&mut host.disk, Disk::new(self.swarm.feed_per_mille, &mut self.rng));
        let mut machine = Host::new(host.config.clone(), host.clock.clone(), disk);
        machine.process = Some(Process { wakes_at: Moment::NEVER, disk_is_busy: true, ..process });
        host.copy = None;
        self.held_events[index].clear();
        self.note(About::All, || {
            format!("{} is partitioned for {cut:?} and declared lost, but keeps running", host::name(index))
        });
        self.observer.became_zombie(index);
        self.lose_disk(index);
        self.enqueue(self.now + down, Event::Start { host: index });
        let zombie = Zombie {
            cut_until: self.now + cut,
            is_cut: true,
            client: self.workload.add_directed_client(&mut self.rng),
            last_told: vec![None; self.hosts.len()],
            met: None,
        };
        let number = self.next_duplicate(index);
        let mut duplicate = DuplicateProcess::new(number, index, id, machine);
        duplicate.zombie = Some(zombie);
        // Its pending disk requests continue.
        for event in [DuplicateEvent::DiskExecute, DuplicateEvent::DiskSynced, DuplicateEvent::ClientActs] {
            self.enqueue_for_duplicate(number, event);
        }
        self.execute_outputs_of_duplicate(duplicate, Vec::new());
    }

    /// Starts an operation of the zombie's client, usually a write at consistency level one.
    pub(super) fn zombie_client_acts(&mut self) {
        let Some(DuplicateProcess { number, original, zombie: Some(zombie), .. }) = &self.duplicate else {
            return;
        };
        let (number, client, route) = (*number, zombie.client, vec![*original]);
        let pause = Duration::from_millis(self.rng.between(THINK_MS.0, THINK_MS.1));
        self.enqueue(self.now + pause, Event::DuplicateProcess { number, event: DuplicateEvent::ClientActs });
        let keys: Vec<_> = self.workload.keys().into_iter().collect();
        let Some(key) = self.rng.pick(&keys).cloned() else { return };
        let tasks = [
            Task::PutBlind(Level::One),
            Task::PutBlind(Level::One),
            Task::Put(Level::One),
            Task::Delete(Level::One),
            Task::PutBlind(Level::Majority),
            Task::Read(Level::Majority),
        ];
        let task = tasks[self.rng.index(tasks.len())];
        self.with_workload(|workload, cluster, actions| {
            workload.run_task(client, &key, task, route, cluster, actions)
        });
    }

    /// Diverts a request to the zombie if it comes from the zombie's client. Otherwise returns the request.
    pub(super) fn divert_to_zombie(
        &mut self,
        client: usize,
        id: u64,
        deadline_ms: u32,
        request: Request,
    ) -> Option<Request> {
        let is_near = |duplicate: &&DuplicateProcess| {
            duplicate.zombie.as_ref().is_some_and(|zombie| zombie.client == client)
        };
        let Some(number) = self.duplicate.as_ref().filter(is_near).map(|duplicate| duplicate.number) else {
            return Some(request);
        };
        // A read at level one would return values from before the partition, even if all replicas have since
        // acknowledged newer ones.
        let is_stale = matches!(&request, Request::Read(Read { r: Level::One, .. }));
        if !is_stale {
            let session = SessionId(client as u64);
            let input = Input::Client { session, id, deadline_ms, request };
            self.enqueue_for_duplicate(number, DuplicateEvent::Asked(Box::new(input)));
        }
        None
    }

    /// The zombie responds to its client.
    pub(super) fn zombie_responds(&mut self, from: usize, session: SessionId, id: u64, answer: Answer) {
        let client = session.0 as usize;
        let key = self.workload.key_of(client, id).cloned();
        self.trace.answered(self.now, from, client, key.as_ref(), &answer);
        let event = Event::Answered { client, id, answer: Box::new(answer) };
        self.enqueue(self.now + Duration::from_micros(500), event);
    }

    /// Whether a second process can reach a host. If it is a zombie, the host tells it about the recovered
    /// process.
    pub(super) fn zombie_reaches(&mut self, duplicate: &mut DuplicateProcess, to: usize) -> bool {
        let Some(zombie) = &mut duplicate.zombie else { return true };
        let is_back =
            self.hosts[duplicate.original].process.as_ref().is_some_and(|process| process.has_started);
        if zombie.is_cut && (self.now < zombie.cut_until || !is_back) {
            return false;
        }
        if std::mem::replace(&mut zombie.is_cut, false) {
            self.trace.line(self.now, About::All, || {
                format!("the old process of {} reaches the others again", host::name(duplicate.original))
            });
        }
        let host = &self.hosts[to];
        let Some(process) = host.process.as_ref().filter(|_| host.paused_until <= self.now) else {
            return true;
        };
        let Some(own) = duplicate.machine.process.as_ref().map(|process| process.node.membership().own())
        else {
            return true;
        };
        let known = process.node.membership().entry(duplicate.id);
        if zombie.met.is_none() && known.is_some_and(|known| one_process::is_later(known, own)) {
            zombie.met = Some((to, host.boot, self.now));
        }
        let is_due = zombie.last_told[to].is_none_or(|at| self.now.since(at) >= TOLD_EVERY);
        let message = process.node.membership().later_process(duplicate.id, own.incarnation);
        let message = message.filter(|_| is_back && is_due);
        if let Some(message) = message {
            zombie.last_told[to] = Some(self.now);
            let event = DuplicateEvent::Hears {
                from: process.node.id(),
                message: Box::new(PeerMessage::Gossip(message)),
            };
            self.enqueue_for_duplicate(duplicate.number, event);
        }
        true
    }

    /// Checks that a zombie exits soon after it reaches a node that knows of the recovery.
    pub(super) fn check_zombie_ends(&mut self, duplicate: &mut DuplicateProcess) {
        let Some(zombie) = &mut duplicate.zombie else { return };
        let Some((by, boot, since)) = zombie.met else { return };
        let host = &self.hosts[by];
        let could_tell = host.boot == boot
            && host.process.is_some()
            && host.paused_until <= since
            && self.hosts[duplicate.original].process.is_some()
            && self.network.is_prompt_since(by, duplicate.original, since);
        if !could_tell {
            zombie.met = None;
            return;
        }
        let name = host::name(duplicate.original);
        self.violations.extend(one_process::check(&name, &host::name(by), self.now.since(since)));
    }

    /// Records that a zombie's disk is lost when it exits.
    pub(super) fn record_zombie_disk_loss(&mut self, duplicate: &DuplicateProcess) {
        if duplicate.zombie.is_some() {
            self.workload.history.lost_disks.push((self.now, duplicate.original));
        }
    }
}
