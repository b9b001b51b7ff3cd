//! A second process with the identity of a running node: a clone or a [zombie](super::zombies).
//!
//! A *clone* is started from a copy of the node's directory.
//!
//! ```text
//!  n2  ◀─────▶ n1, n3      the original must keep running
//!  n2' ──────▶ n1, n3      sends its boot record; a node that relies on data missing from the copy objects, and n2' exits
//! ```
//!
//! Once a node has received a message from the clone, it sends all messages for the original to the clone
//! instead. This mirrors the transport, which prefers the connection with the higher incarnation when two
//! have the same identity. The original therefore gets no responses from such nodes while the clone runs.
//!
//! As in [`backups`](super::backups), a copy is used only if other nodes can detect that it is stale, and the
//! clone must exit before it becomes readable. If no node that could detect the copy is available, the
//! simulated operator stops the clone when it is about to become readable. The clone's network has no faults.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_check::history::LostDisk;
use starling_check::invariants::Invariant;
use starling_core::id::{NodeId, SessionId};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{KeyRequest, Level, Read, Request, Topology};
use starling_core::wire::gossip::{Body, Gossip};
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;
use starling_protocol::node::Node;
use starling_protocol::output::{Destination, Notice, Output};
use starling_storage::op::MetaKey;

use super::backups::{Backups, Dependent};
use super::clients::Clients;
use super::zombies::{self, Zombie};
use crate::clock::Clock;
use crate::disk::Disk;
use crate::faults::FaultKind;
use crate::host::{self, CopyState, Process};
use crate::world::cluster::{Cluster, DuplicateEvent, Event};

/// The delay of messages to and from the second process.
const DELAY_MICROS: (u64, u64) = (100, 2_000);

/// Selects the independent random stream for zombies.
const ZOMBIE_STREAM: u64 = 0x7a6f_6d62;

/// The time between two opportunities for a zombie.
const ZOMBIE_EVERY_MS: (u64, u64) = (2_000, 30_000);

/// The duration of a zombie's partition. It is extended until the node has been recovered.
const PARTITION_MS: (u64, u64) = (500, 30_000);

/// Starts clones and zombies. At most one runs at a time.
pub(crate) struct Duplicates {
    pub(crate) running: Option<DuplicateProcess>,
    /// The number of processes started so far.
    started: u64,
    /// Decides when a node becomes a zombie.
    zombie_rng: Rng,
}

/// A clone or zombie, on its own machine.
pub(crate) struct DuplicateProcess {
    /// Distinguishes this process from earlier clones and zombies.
    number: u64,
    /// The host whose directory was copied, or whose node was recovered.
    original: usize,
    id: NodeId,
    clock: Clock,
    disk: Disk,
    process: Process,
    /// The hosts that have heard from this process, and so may route messages for its node to it.
    met: BTreeSet<usize>,
    kind: Kind,
    has_exited: bool,
}

enum Kind {
    Clone {
        /// How other nodes can detect the copy that it runs from.
        state: CopyState,
        dependents: BTreeSet<Dependent>,
        started_at: Moment,
    },
    Zombie(Zombie),
}

impl Duplicates {
    pub(crate) fn new(seed: u64) -> Duplicates {
        Duplicates { running: None, started: 0, zombie_rng: Rng::from_number(seed ^ ZOMBIE_STREAM) }
    }

    /// Starts a clone from a copy of a running node's directory. If there is no detectably stale copy yet,
    /// makes a copy for next time.
    pub(crate) fn clone_node(
        &mut self,
        cluster: &mut Cluster,
        backups: &mut Backups,
        clients: &Clients,
        index: usize,
    ) {
        // With a single replica, no peer could detect the clone.
        let has_peers = cluster.hosts.len() >= 3 && cluster.fewest_replicas() > 1;
        let is_running = cluster.hosts[index].process.is_some();
        if self.running.is_some() || !is_running || !has_peers || !cluster.hosts.are_bootstrapped() {
            return;
        }
        let (state, mut dependents) = backups.state_if_restored(cluster, index);
        let Some(copy) = backups.disk(index).filter(|_| state != CopyState::Undetectable) else {
            return backups.copy(cluster, index);
        };
        let mut disk = copy.copy(&mut cluster.rng);
        // Skip a copy that cannot be opened or has no identity yet.
        let Ok(meta) = disk.open() else { return };
        let Some(id) = cluster.hosts[index].id.filter(|_| meta.contains_key(&MetaKey::Identity)) else {
            return;
        };
        cluster.note(|| format!("a second process starts from a copy of the disk of {}", host::name(index)));
        let mut config = cluster.hosts[index].config.clone();
        config.addresses = vec![host::address(cluster.hosts.len())];
        let clock = Clock::new(cluster.rng.below(1 << 40), 0, 0);
        let (now, end) = (clock.now(cluster.now()), disk.end().unwrap_or_default());
        let mut outputs = Vec::new();
        let process = match Node::start(config, &meta, end, now, cluster.rng.fork(), &mut outputs) {
            Ok(node) => Process::new(node),
            Err(error) => {
                return cluster.report_malfunction(index, &format!("failed to start from a copy: {error}"));
            }
        };
        // As for a restored backup, a member that the copy has no record of does not count, because the clone
        // does not know to ask it.
        let membership = process.node.membership();
        dependents.retain(|by| cluster.hosts[by.host].id.is_some_and(|id| membership.entry(id).is_some()));
        let kind = Kind::Clone { state, dependents, started_at: cluster.now() };
        let clone = self.add(cluster, index, id, (clock, disk, process), kind);
        clone.execute(cluster, backups, clients, outputs);
        self.running.take_if(|clone| clone.has_exited);
    }

    /// Schedules the next opportunity to declare a running host lost, if this fault is enabled.
    pub(crate) fn schedule_zombie(&mut self, cluster: &mut Cluster) {
        if cluster.swarm.kinds.contains(&FaultKind::Zombie) {
            let delay = self.zombie_rng.between(ZOMBIE_EVERY_MS.0, ZOMBIE_EVERY_MS.1);
            cluster.queue.push_after(Duration::from_millis(delay), Event::ZombieStart);
        }
    }

    /// Declares a random host lost, if that is safe, and schedules the next opportunity.
    pub(crate) fn maybe_declare_lost(
        &mut self,
        cluster: &mut Cluster,
        backups: &mut Backups,
        clients: &mut Clients,
    ) {
        let index = self.zombie_rng.index(cluster.hosts.len());
        let partition = Duration::from_millis(self.zombie_rng.between(PARTITION_MS.0, PARTITION_MS.1));
        if self.running.is_none()
            && zombies::is_candidate(cluster, index)
            && cluster.inject(FaultKind::Zombie)
        {
            let down = cluster.down_time();
            self.declare_lost(cluster, backups, clients, index, partition, down);
        }
        self.schedule_zombie(cluster);
    }

    /// Partitions a running host from all other nodes, and from all clients but one. The operator assumes
    /// that it is lost, and recovers its node on another machine after `down`.
    pub(crate) fn declare_lost(
        &mut self,
        cluster: &mut Cluster,
        backups: &mut Backups,
        clients: &mut Clients,
        index: usize,
        partition: Duration,
        down: Duration,
    ) {
        let host = &mut cluster.hosts[index];
        let (Some(id), Some(process)) = (host.id, host.process.take()) else { return };
        let disk =
            std::mem::replace(&mut host.disk, Disk::new(cluster.swarm.flush_per_mille, &mut cluster.rng));
        host.clock.resume(cluster.queue.now());
        let machine =
            (host.clock.clone(), disk, Process { wakes_at: Moment::NEVER, disk_is_busy: true, ..process });
        backups.discard(index);
        cluster.queue.discard_held(index);
        cluster.note(|| {
            format!(
                "{} is partitioned for {partition:?} and declared lost, but keeps running",
                host::name(index)
            )
        });
        cluster.checkers.observer.became_zombie(index);
        cluster.lose_disk(index);
        cluster.queue.push_after(down, Event::Start { host: index });
        let client = clients.workload.add_directed_client();
        let kind = Kind::Zombie(Zombie::new(index, client, cluster.now(), partition));
        let zombie = self.add(cluster, index, id, machine, kind);
        // Its pending disk requests continue.
        for event in [DuplicateEvent::DiskExecute, DuplicateEvent::DiskSynced, DuplicateEvent::ClientWake] {
            zombie.enqueue(cluster, event);
        }
        zombie.schedule_wake(cluster);
    }

    fn add(
        &mut self,
        cluster: &mut Cluster,
        original: usize,
        id: NodeId,
        (clock, disk, process): (Clock, Disk, Process),
        kind: Kind,
    ) -> &mut DuplicateProcess {
        self.started += 1;
        let (number, met) = (self.started, BTreeSet::new());
        cluster.hash_event(b'T', original, number);
        self.running.insert(DuplicateProcess {
            number,
            original,
            id,
            clock,
            disk,
            process,
            met,
            kind,
            has_exited: false,
        })
    }

    /// Handles an event for the process with this number, if it still runs.
    pub(crate) fn handle(
        &mut self,
        cluster: &mut Cluster,
        backups: &mut Backups,
        clients: &mut Clients,
        number: u64,
        event: DuplicateEvent,
    ) {
        if let Some(duplicate) = self.running.as_mut().filter(|duplicate| duplicate.number == number) {
            duplicate.handle(cluster, backups, clients, event);
            self.running.take_if(|duplicate| duplicate.has_exited);
        }
    }

    /// The clone or zombie, if it receives the messages that the node on `from` addresses to `to`.
    pub(crate) fn intercepting(
        &mut self,
        cluster: &Cluster,
        from: usize,
        to: &Destination,
    ) -> Option<&mut DuplicateProcess> {
        self.running.as_mut().filter(|duplicate| {
            matches!(to, Destination::Node { id, .. } if *id == duplicate.id)
                && duplicate.met.contains(&from)
                // A zombie has the lower incarnation, so it gets messages only while the recovered process is
                // down.
                && (matches!(duplicate.kind, Kind::Clone { .. }) || !cluster.hosts[duplicate.original].is_listening())
        })
    }

    /// The zombie, if this is the client on its side of the partition.
    pub(crate) fn zombie_of_client(&self, client: usize) -> Option<&DuplicateProcess> {
        let duplicate = self.running.as_ref()?;
        matches!(&duplicate.kind, Kind::Zombie(zombie) if zombie.client == client).then_some(duplicate)
    }

    /// The operator stops the second process, if there is one.
    pub(crate) fn stop(&mut self, cluster: &mut Cluster) {
        if let Some(mut duplicate) = self.running.take() {
            duplicate.exit(cluster, "is stopped by the operator");
        }
    }
}

impl DuplicateProcess {
    /// Sends a message to this process.
    pub(crate) fn deliver(
        &mut self,
        cluster: &mut Cluster,
        backups: &Backups,
        from: NodeId,
        message: PeerMessage,
    ) {
        // A member may have lost its newer boot record since the clone started. If a member then confirms
        // that the clone's directory is up to date, we no longer require boot records to expose the clone,
        // even if the member later learns the lost record again. Only nodes that rely on data missing from
        // the copy must still detect the clone.
        if let PeerMessage::Gossip(Gossip { body: Body::Known { nonce, boot_record: None }, .. }) = &message
            && let Kind::Clone { state: state @ CopyState::KnownOutdated, .. } = &mut self.kind
            && *nonce == self.process.node.membership().runs().claim().now.nonce
            && !backups.is_outdated(&cluster.hosts, self.original)
        {
            *state = CopyState::LacksAcknowledged;
        }
        self.enqueue(cluster, DuplicateEvent::Input(Box::new(Input::Peer { from, message })));
    }

    /// The response to a client that connects to this process.
    pub(crate) fn topology(&self, now: Moment) -> Topology {
        self.process.node.topology(self.clock.now(now))
    }

    /// Sends a client request to this process.
    pub(crate) fn ask(
        &self,
        cluster: &mut Cluster,
        client: usize,
        id: u64,
        deadline_ms: u32,
        request: Request,
    ) {
        // Drop reads at level one, because they would return values from before the partition, even if all
        // replicas have since acknowledged newer values.
        if !matches!(&request, Request::Key(KeyRequest::Read(Read { r: Level::One, .. }))) {
            let input = Input::Client { session: SessionId(client as u64), id, deadline_ms, request };
            self.enqueue(cluster, DuplicateEvent::Input(Box::new(input)));
        }
    }

    fn enqueue(&self, cluster: &mut Cluster, event: DuplicateEvent) {
        let delay = cluster.random_micros(DELAY_MICROS);
        cluster.queue.push_after(delay, Event::DuplicateProcess { number: self.number, event });
    }

    fn handle(
        &mut self,
        cluster: &mut Cluster,
        backups: &mut Backups,
        clients: &mut Clients,
        event: DuplicateEvent,
    ) {
        let replies = match event {
            DuplicateEvent::Input(input) => return self.input(cluster, backups, clients, *input),
            DuplicateEvent::Wake if self.process.wakes_at > cluster.now() => return,
            DuplicateEvent::Wake => {
                self.process.wakes_at = Moment::NEVER;
                return self.input(cluster, backups, clients, Input::Deadline);
            }
            DuplicateEvent::ClientWake => {
                if let Kind::Zombie(zombie) = &self.kind {
                    let pause = cluster.random_millis(zombies::THINK_MS);
                    cluster.queue.push_after(pause, Event::DuplicateProcess { number: self.number, event });
                    zombie.start_operation(cluster, clients);
                }
                return;
            }
            DuplicateEvent::DiskExecute => {
                self.process.disk_is_busy = false;
                self.disk.execute()
            }
            DuplicateEvent::DiskSynced => self.disk.sync(&mut cluster.rng),
        };
        let replies = match replies {
            Ok(replies) => replies,
            Err(error) => {
                self.has_exited = true;
                return cluster
                    .report_malfunction(self.original, &format!("cannot use a copy of its disk: {error}"));
            }
        };
        if self.disk.write().is_some() {
            self.enqueue(cluster, DuplicateEvent::DiskSynced);
        }
        for reply in replies {
            cluster.checkers.observer.duplicate_disk_replied(&reply);
            if self.has_exited {
                return;
            }
            self.input(cluster, backups, clients, Input::Disk(reply));
        }
    }

    fn input(&mut self, cluster: &mut Cluster, backups: &mut Backups, clients: &Clients, input: Input) {
        let mut outputs = Vec::new();
        self.process.node.handle(self.clock.now(cluster.now()), input, &mut outputs);
        self.check_clone_unreadable(cluster, backups);
        if !self.has_exited {
            self.execute(cluster, backups, clients, outputs);
        }
    }

    fn execute(
        &mut self,
        cluster: &mut Cluster,
        backups: &mut Backups,
        clients: &Clients,
        outputs: Vec<Output>,
    ) {
        for output in outputs {
            match output {
                Output::Send { to, message } => self.send(cluster, backups, &to, message),
                Output::Disk { ticket, request } => {
                    cluster.checkers.dots.derived(self.original, &request);
                    cluster.checkers.observer.duplicate_disk_requested(ticket, &request);
                    self.disk.submit(ticket, request);
                    if !std::mem::replace(&mut self.process.disk_is_busy, true) {
                        self.enqueue(cluster, DuplicateEvent::DiskExecute);
                    }
                }
                Output::Respond { id, answer, .. } => {
                    cluster.checkers.duplicate_responded(
                        &cluster.hosts,
                        (self.process.node.id(), &self.disk),
                        &answer,
                    );
                    clients.trace_answer(cluster, self.original, id, &answer);
                    let event = Event::Answered { id, answer: Box::new(answer) };
                    cluster.queue.push_after(Duration::from_micros(500), event);
                }
                Output::Notice(Notice::Denied { .. } | Notice::Fenced { .. } | Notice::Stopped) => {
                    return self.exit(cluster, "learns of the other process and exits");
                }
                Output::Notice(Notice::Issued(dot)) => {
                    let violation = cluster.checkers.dots.issued(self.original, dot);
                    cluster.checkers.report(violation);
                }
                Output::Notice(_) => {}
            }
        }
        if let Kind::Zombie(zombie) = &mut self.kind {
            zombie.check_exits_in_time(cluster);
        }
        self.schedule_wake(cluster);
    }

    fn schedule_wake(&mut self, cluster: &mut Cluster) {
        let at =
            self.clock.when(self.process.node.next_deadline()).max(cluster.now() + Duration::from_micros(1));
        if at < self.process.wakes_at {
            self.process.wakes_at = at;
            cluster
                .queue
                .push(at, Event::DuplicateProcess { number: self.number, event: DuplicateEvent::Wake });
        }
    }

    fn send(&mut self, cluster: &mut Cluster, backups: &mut Backups, to: &Destination, message: PeerMessage) {
        let to = cluster.hosts.receiver(self.original, to);
        let Some(to) = to.filter(|to| cluster.hosts[*to].is_listening()) else { return };
        if let Kind::Zombie(zombie) = &mut self.kind {
            if zombie.is_partitioned(cluster) {
                return;
            }
            if let Some(reply) = zombie.reach(cluster, &self.process.node, to) {
                self.enqueue(cluster, DuplicateEvent::Input(Box::new(reply)));
            }
        }
        self.met.insert(to);
        if let PeerMessage::Gossip(Gossip { body: Body::Known { boot_record: None, .. }, .. }) = message {
            backups.confirmed_by_duplicate(&mut cluster.hosts, to, self.original);
        }
        let (delay, boot) = (cluster.random_micros(DELAY_MICROS), cluster.hosts[to].boot);
        cluster
            .queue
            .push_after(delay, Event::Deliver { to, boot, from: self.id, message: Box::new(message) });
    }

    /// Stops a clone that is about to become readable, which is a violation if any node could detect it.
    fn check_clone_unreadable(&mut self, cluster: &mut Cluster, backups: &Backups) {
        let Kind::Clone { state, dependents, started_at } = &self.kind else { return };
        if !self.process.node.membership().runs().claim().is_confirmed {
            return;
        }
        self.has_exited = true;
        let name = host::name(self.original);
        let could_object = |by: &&Dependent| {
            by.is_running(&cluster.hosts) && cluster.hosts[by.host].paused_until <= *started_at
        };
        let why = match (state, dependents.iter().find(could_object)) {
            (CopyState::KnownOutdated, _) if backups.is_outdated(&cluster.hosts, self.original) => {
                "no node has noticed".to_owned()
            }
            (_, Some(by)) => format!("{} relies on missing data but was ignored", host::name(by.host)),
            (_, None) => {
                return cluster.note(|| {
                    format!("the operator stops the second process of {name}, which no node can detect")
                });
            }
        };
        let evidence = format!("a clone of {name} became readable on a stale copy of its disk, and {why}");
        cluster.fail(Invariant::NoMalfunction, evidence);
    }

    fn exit(&mut self, cluster: &mut Cluster, how: &str) {
        self.has_exited = true;
        if let Kind::Zombie(zombie) = &self.kind {
            // The observer does not see what a zombie writes.
            cluster
                .lost_disks
                .push(LostDisk { from: zombie.since, ..LostDisk::at(cluster.now(), self.original) });
        }
        cluster.note(|| format!("the second process of {} {how}", host::name(self.original)));
    }
}
