//! Clones: a second process with the identity of a running node, started from a copy of its directory.
//!
//! ```text
//!  n2  ◀─────▶ n1, n3      the original must keep running
//!  n2' ──────▶ n1, n3      sends its boot record; a node that relies on data missing from the copy objects, and n2' exits
//! ```
//!
//! Once a node has received a message from the clone, it sends the clone everything addressed to the
//! original. This mirrors the transport, which prefers the connection with the higher incarnation when two
//! have the same identity. The original therefore gets no responses from such nodes while the clone runs.
//!
//! As in [`backups`](super::backups), the copy is always one that other nodes can detect, and the clone must
//! exit before it becomes readable. If no node that could detect it is available, the simulated operator
//! stops it at that point. The clone's network has no faults.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_check::invariants::{Invariant, Violation};
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::gossip::{Body, Gossip};
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;
use starling_protocol::node::Node;
use starling_protocol::output::{Destination, Notice, Output};
use starling_protocol::storage::op::MetaKey;

use super::super::clock::Clock;
use super::super::host::{self, Host, Process};
use super::super::trace::About;
use super::zombies::Zombie;
use super::{CopyState, Event, World};

/// The delay of messages to and from the second process.
const DELAY_MICROS: (u64, u64) = (100, 2_000);

/// A clone or zombie: a second process of a node, on its own machine.
pub(super) struct DuplicateProcess {
    /// Distinguishes this process from earlier clones and zombies.
    pub(super) number: u64,
    /// The host whose directory was copied, or whose node was recovered.
    pub(super) original: usize,
    pub(super) id: NodeId,
    pub(super) machine: Host,
    /// The hosts that send the node's messages to this process.
    met: BTreeSet<usize>,
    /// Set if this is a zombie rather than a clone.
    pub(super) zombie: Option<Zombie>,
}

impl DuplicateProcess {
    pub(super) fn new(number: u64, original: usize, id: NodeId, machine: Host) -> DuplicateProcess {
        DuplicateProcess { number, original, id, machine, met: BTreeSet::new(), zombie: None }
    }
}

/// An event for the second process.
pub(super) enum DuplicateEvent {
    Hears {
        from: NodeId,
        message: Box<PeerMessage>,
    },
    Wakes,
    DiskExecute,
    DiskSynced,
    /// A client request. Only zombies have a client.
    Asked(Box<Input>),
    ClientActs,
}

impl World {
    /// Starts a clone from a copy of a running node's directory. If there is no detectably stale copy yet,
    /// makes a copy for next time.
    pub(super) fn clone_node(&mut self, index: usize) {
        // With a single replica, no peer could detect the clone.
        let has_peers = self.hosts.len() >= 3 && self.replicas.get() > 1;
        let is_founded = has_peers && self.hosts.iter().all(|host| host.has_served);
        if self.duplicate.is_some() || self.hosts[index].process.is_none() || !is_founded {
            return;
        }
        let (copied, dependents) = self.copy_state(index);
        let Some(copy) = self.hosts[index].copy.as_ref().filter(|_| copied != CopyState::Undetectable) else {
            return self.copy_disk(index);
        };
        let mut disk = copy.disk.copy(&mut self.rng);
        // Skip a copy that cannot be opened or has no identity yet.
        let Ok(meta) = disk.open() else { return };
        let Some(id) = self.hosts[index].id.filter(|_| meta.contains_key(&MetaKey::Identity)) else { return };
        self.note(About::All, || {
            format!("a second process starts from a copy of the disk of {}", host::name(index))
        });
        let mut config = self.hosts[index].config.clone();
        config.addresses = vec![host::address(self.hosts.len())];
        let clock = Clock::new(self.rng.below(1 << 40), 0, 0);
        let (now, end, rng) = (clock.now(self.now), disk.end().unwrap_or_default(), self.rng.fork());
        let mut outputs = Vec::new();
        let node = match Node::start(config.clone(), &meta, end, now, rng, &mut outputs) {
            Ok(node) => node,
            Err(error) => {
                return self.report_malfunction(index, &format!("failed to start from a copy: {error}"));
            }
        };
        let mut machine = Host::new(config, clock, disk);
        (machine.copied, machine.dependents, machine.started_at) = (copied, dependents, self.now);
        machine.process = Some(Process {
            node,
            has_started: false,
            wakes_at: Moment::NEVER,
            disk_is_busy: false,
            is_stopping: false,
        });
        let number = self.next_duplicate(index);
        self.execute_outputs_of_duplicate(DuplicateProcess::new(number, index, id, machine), outputs);
    }

    pub(super) fn next_duplicate(&mut self, index: usize) -> u64 {
        self.duplicates += 1;
        self.trace.event(self.now, b'T', index, self.duplicates);
        self.duplicates
    }

    /// Diverts a message to the second process if the sender has received a message from that process.
    /// Otherwise returns the message.
    pub(super) fn divert_to_duplicate(
        &mut self,
        from: usize,
        id: NodeId,
        to: &Destination,
        message: PeerMessage,
    ) -> Option<PeerMessage> {
        // A zombie has the lower incarnation, so it gets messages only while the recovered process is down.
        let is_used = |duplicate: &DuplicateProcess| {
            let other = self.hosts[duplicate.original].process.as_ref();
            duplicate.zombie.is_none() || other.is_none_or(|process| !process.has_started)
        };
        let meets = |duplicate: &&DuplicateProcess| {
            let is_meant = matches!(to, Destination::Node { id, .. } if *id == duplicate.id);
            is_meant && duplicate.met.contains(&from) && is_used(duplicate)
        };
        let Some(number) = self.duplicate.as_ref().filter(meets).map(|duplicate| duplicate.number) else {
            return Some(message);
        };
        if let PeerMessage::Gossip(Gossip { body: Body::Known { nonce, boot_record: None }, .. }) = &message {
            self.clone_confirmed(*nonce);
        }
        let event = DuplicateEvent::Hears { from: id, message: Box::new(message) };
        self.enqueue_for_duplicate(number, event);
        None
    }

    /// A member has confirmed the boot claim with this nonce. If it is the clone's claim, and a member has
    /// lost its newer boot record since the clone started, only nodes that rely on missing data must detect
    /// the clone. That holds even if the member learns the record again later.
    fn clone_confirmed(&mut self, nonce: u64) {
        let Some(original) = self.duplicate.as_ref().map(|duplicate| duplicate.original) else { return };
        if self.is_copy_old(original) {
            return;
        }
        let Some(duplicate) = &mut self.duplicate else { return };
        let machine = &mut duplicate.machine;
        let claimed = machine.process.as_ref().map(|process| process.node.membership().claim().now.nonce);
        if claimed == Some(nonce) && machine.copied == CopyState::KnownOutdated {
            machine.copied = CopyState::LacksAcknowledged;
        }
    }

    pub(super) fn enqueue_for_duplicate(&mut self, number: u64, event: DuplicateEvent) {
        let delay = Duration::from_micros(self.rng.between(DELAY_MICROS.0, DELAY_MICROS.1));
        self.enqueue(self.now + delay, Event::DuplicateProcess { number, event });
    }

    pub(super) fn handle_duplicate_event(&mut self, number: u64, event: DuplicateEvent) {
        let Some(mut duplicate) = self.duplicate.take_if(|duplicate| duplicate.number == number) else {
            return;
        };
        let Some(process) = &mut duplicate.machine.process else { return };
        let replies = match event {
            DuplicateEvent::Hears { from, message } => {
                return self.input_to_duplicate(duplicate, Input::Peer { from, message: *message });
            }
            DuplicateEvent::Wakes if process.wakes_at > self.now => {
                self.duplicate = Some(duplicate);
                return;
            }
            DuplicateEvent::Wakes => {
                process.wakes_at = Moment::NEVER;
                return self.input_to_duplicate(duplicate, Input::Deadline);
            }
            DuplicateEvent::DiskExecute => {
                process.disk_is_busy = false;
                duplicate.machine.disk.execute()
            }
            DuplicateEvent::DiskSynced => duplicate.machine.disk.sync(&mut self.rng),
            DuplicateEvent::Asked(input) => return self.input_to_duplicate(duplicate, *input),
            DuplicateEvent::ClientActs => {
                self.duplicate = Some(duplicate);
                return self.zombie_client_acts();
            }
        };
        let replies = match replies {
            Ok(replies) => replies,
            Err(error) => {
                return self.report_malfunction(
                    duplicate.original,
                    &format!("cannot use a copy of its disk: {error}"),
                );
            }
        };
        if duplicate.machine.disk.write().is_some() {
            self.enqueue_for_duplicate(number, DuplicateEvent::DiskSynced);
        }
        self.duplicate = Some(duplicate);
        for reply in replies {
            self.observer.duplicate_disk_replied(&reply);
            let Some(duplicate) = self.duplicate.take() else { return };
            self.input_to_duplicate(duplicate, Input::Disk(reply));
        }
    }

    fn input_to_duplicate(&mut self, mut duplicate: DuplicateProcess, input: Input) {
        let Some(process) = &mut duplicate.machine.process else { return };
        let mut outputs = Vec::new();
        process.node.handle(duplicate.machine.clock.now(self.now), input, &mut outputs);
        if duplicate.zombie.is_none() && process.node.membership().claim().votes {
            return self.check_duplicate_vote(&duplicate);
        }
        self.execute_outputs_of_duplicate(duplicate, outputs);
    }

    pub(super) fn execute_outputs_of_duplicate(
        &mut self,
        mut duplicate: DuplicateProcess,
        outputs: Vec<Output>,
    ) {
        let number = duplicate.number;
        for output in outputs {
            match output {
                Output::Send { to, message } => self.send_for_duplicate(&mut duplicate, to, message),
                Output::Disk { ticket, request } => {
                    self.observer.duplicate_disk_requested(ticket, &request);
                    duplicate.machine.disk.submit(ticket, request);
                    let is_busy = duplicate.machine.process.as_mut().map(|process| &mut process.disk_is_busy);
                    if is_busy.is_some_and(|is_busy| !std::mem::replace(is_busy, true)) {
                        self.enqueue_for_duplicate(number, DuplicateEvent::DiskExecute);
                    }
                }
                Output::Notice(Notice::Denied { .. } | Notice::Fenced { .. } | Notice::Stopped) => {
                    self.duplicate = Some(duplicate);
                    return self.end_duplicate("learns of the other process and exits");
                }
                Output::Respond { session, id, answer } => {
                    self.zombie_responds(duplicate.original, session, id, answer);
                }
                Output::Notice(Notice::Issued(dot)) => {
                    self.violations.extend(self.dots.issued(duplicate.original, dot));
                }
                Output::Notice(_) => {}
            }
        }
        self.check_zombie_ends(&mut duplicate);
        let Host { clock, process, .. } = &mut duplicate.machine;
        if let Some(process) = process {
            let at = clock.when(process.node.next_deadline()).max(self.now + Duration::from_micros(1));
            if at < process.wakes_at {
                process.wakes_at = at;
                self.enqueue(at, Event::DuplicateProcess { number, event: DuplicateEvent::Wakes });
            }
        }
        self.duplicate = Some(duplicate);
    }

    fn send_for_duplicate(
        &mut self,
        duplicate: &mut DuplicateProcess,
        to: Destination,
        message: PeerMessage,
    ) {
        let to = match to {
            Destination::Node { id, .. } => self.ids.get(&id).copied(),
            Destination::Address(address) => host::at_address(address),
        };
        let Some(to) = to.filter(|to| *to < self.hosts.len() && *to != duplicate.original) else { return };
        let listens = self.hosts[to].process.as_ref().is_some_and(|process| process.has_started);
        if listens && self.zombie_reaches(duplicate, to) {
            duplicate.met.insert(to);
            if let PeerMessage::Gossip(Gossip { body: Body::Known { boot_record: None, .. }, .. }) = message {
                self.confirmed_by_duplicate(to, duplicate.original);
            }
            let delay = Duration::from_micros(self.rng.between(DELAY_MICROS.0, DELAY_MICROS.1));
            let boot = self.hosts[to].boot;
            let event = Event::Deliver { to, boot, from: duplicate.id, message: Box::new(message) };
            self.enqueue(self.now + delay, event);
        }
    }

    /// Checks a clone that is about to become readable. Its further messages are dropped.
    fn check_duplicate_vote(&mut self, duplicate: &DuplicateProcess) {
        let Host { copied, dependents, started_at, .. } = &duplicate.machine;
        let could_tell = |(by, boot): &&(usize, u64)| {
            self.is_dependent_running(*by, *boot) && self.hosts[*by].paused_until <= *started_at
        };
        let why = match (copied, dependents.iter().find(could_tell)) {
            (CopyState::KnownOutdated, _) if self.is_copy_old(duplicate.original) => {
                "no node has noticed".to_owned()
            }
            (_, Some((by, _))) => format!("{} relies on missing data but was ignored", host::name(*by)),
            (_, None) => {
                let name = host::name(duplicate.original);
                return self.note(About::All, || {
                    format!("the operator stops the second process of {name}, which no node can detect")
                });
            }
        };
        let name = host::name(duplicate.original);
        let evidence = format!("a clone of {name} became readable on a stale copy of its disk, and {why}");
        self.violations.push(Violation::general(Invariant::NoMalfunction, evidence));
    }

    pub(super) fn end_duplicate(&mut self, how: &str) {
        if let Some(duplicate) = self.duplicate.take() {
            self.record_zombie_disk_loss(&duplicate);
            self.note(About::All, || {
                format!("the second process of {} {how}", host::name(duplicate.original))
            });
        }
    }
}
