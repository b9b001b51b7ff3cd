//! Messages between nodes.

use std::time::Duration;

use starling_core::id::NodeId;
#[cfg(test)]
use starling_core::ring::slot::Slot;
use starling_core::wire::client::Request;
use starling_core::wire::exchange::Exchange;
use starling_core::wire::insert::InsertMessage;
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;
use starling_protocol::output::Destination;

use super::super::faults::FaultKind;
use super::super::host::{self, Process};
use super::super::invariants::incarnations::NodeAction;
use super::super::invariants::message_encoding;
use super::super::trace::{About, SendOutcome, key_of};
use super::{Event, World};

/// The delay of a late duplicate. Often long enough for a tombstone to be garbage-collected.
const ECHO_MS: (u64, u64) = (2_000, 90_000);

/// One message in this many is encoded and decoded as a check.
const DECODED_EVERY: u64 = 64;

impl World {
    pub(super) fn send(&mut self, from: usize, to: Destination, message: PeerMessage) {
        let Some(process) = &self.hosts[from].process else { return };
        // A node that switches to a new actor keeps its incarnation, and may keep sending.
        if let Some(violation) = self.starts.check_action(from, NodeAction::Send, process.has_started) {
            self.violations.push(violation);
            return;
        }
        let id = process.node.id();
        #[cfg(test)]
        let Some(message) = self.planted.alter_message(&process.node, &to, message) else { return };
        let destination = to;
        let to = match to {
            Destination::Node { id, .. } => self.ids.get(&id).copied(),
            Destination::Address(address) => host::at_address(address),
        };
        let Some(to) = to.filter(|to| *to < self.hosts.len() && *to != from) else { return };
        #[cfg(test)]
        let to = self.substitute(from, to, &message).unwrap_or(to);
        self.check_message(&message);
        let secret = self.hosts[from].process.as_ref().and_then(Process::secret);
        if let Some(receiver) = self.hosts[to].id {
            self.observer.sent(from, receiver, self.now, &message, secret);
        }
        // Divert only after observing: a second process also replies, and the observer must have seen the
        // request.
        let Some(message) = self.divert_to_duplicate(from, id, &destination, message) else { return };
        self.counts.messages += 1;
        // A connection belongs to two processes, so a message is lost if no process is listening, or if the
        // receiver exits before it arrives.
        let is_heard = self.hosts[to].process.as_ref().is_some_and(|process| process.has_started);
        let mut arrivals = self.network.route(from, to, self.now, &mut self.rng);
        if self.schedule_loses(to, &message) {
            arrivals.0 = [None, None];
        }
        self.trace.event(self.now, b'm', from, to as u64);
        if let PeerMessage::Ring(message) = &message {
            self.trace.named_content(message);
        } else if let PeerMessage::History(message) = &message {
            self.trace.named_content(message);
        } else if let PeerMessage::Keys(message) = &message {
            self.trace.named_content(message);
        } else if let PeerMessage::Insert(message) = &message {
            self.trace.content(message);
        } else if let PeerMessage::Equal(message) = &message {
            self.trace.content(message);
        } else {
            self.trace.content(&message);
        }
        if self.counts.messages.is_multiple_of(DECODED_EVERY) {
            let bytes = message_encoding::encode(&message);
            self.violations.extend(message_encoding::check_message(&message, &bytes));
        }
        let outcome = match arrivals.0[0] {
            _ if !is_heard => SendOutcome::Unheard,
            Some(at) => SendOutcome::Arrives(at),
            None => SendOutcome::Lost,
        };
        self.trace.sent(self.now, from, to, &message, &outcome);
        self.maybe_repeat_later(from, id, to, &message);
        if !is_heard {
            return;
        }
        let boot = self.hosts[to].boot;
        if let [Some(at), Some(again)] = arrivals.0 {
            self.enqueue(again, Event::Deliver { to, boot, from: id, message: Box::new(message.clone()) });
            self.enqueue(at, Event::Deliver { to, boot, from: id, message: Box::new(message) });
        } else if let Some(at) = arrivals.0[0] {
            self.enqueue(at, Event::Deliver { to, boot, from: id, message: Box::new(message) });
        }
    }

    /// Occasionally delivers a message that carries records a second time, much later, as if it had been
    /// stuck in a queue. A GC round may have completed meanwhile.
    fn maybe_repeat_later(&mut self, host: usize, from: NodeId, to: usize, message: &PeerMessage) {
        let carries_records = matches!(
            message,
            PeerMessage::Replicate { .. }
                | PeerMessage::Hint { .. }
                | PeerMessage::Fetched { .. }
                | PeerMessage::Equal(_)
                | PeerMessage::Insert(_)
                | PeerMessage::Exchange(Exchange::Records { .. } | Exchange::PulledRecords { .. })
        );
        if !carries_records || !self.in_safety_phase {
            return;
        }
        let mut after = self.scenario_echo(host, to);
        if self.swarm.echo_per_mille > 0
            && self.rng.chance(self.swarm.echo_per_mille)
            && self.inject(FaultKind::Echo)
        {
            after = Some(Duration::from_millis(self.rng.between(ECHO_MS.0, ECHO_MS.1)));
        }
        if let Some(after) = after {
            let event = Event::LateCopy { to, from, message: Box::new(message.clone()) };
            self.enqueue(self.now + after, event);
        }
    }

    /// Delivers a late duplicate, unless the safety phase is over.
    pub(super) fn deliver_late_copy(&mut self, to: usize, from: NodeId, message: PeerMessage) {
        if self.in_safety_phase && self.hosts[to].process.as_ref().is_some_and(|process| process.has_started)
        {
            let about = key_of(&message).map_or(About::Chatter, |key| About::Key(key));
            self.note(about, || format!("{} receives a late duplicate:", host::name(to)));
            let boot = self.hosts[to].boot;
            self.deliver(to, boot, from, message);
        }
    }

    fn check_message(&mut self, message: &PeerMessage) {
        match message {
            PeerMessage::Replicate { key, record, .. } => {
                let violation = self.dots.passed(key, record);
                self.violations.extend(violation);
            }
            PeerMessage::Exchange(Exchange::Records { items, .. }) => {
                for item in items {
                    let violation = self.dots.passed(&item.key, &item.record);
                    self.violations.extend(violation);
                }
            }
            PeerMessage::Insert(InsertMessage::Replicate { records, .. }) => {
                self.violations
                    .extend(records.iter().filter_map(|item| self.dots.passed(&item.key, &item.record)));
            }
            PeerMessage::Forward { ask: Request::Write(write), .. } => {
                let violation = self.forward_counts.passed_on(write);
                self.violations.extend(violation);
            }
            _ => {}
        }
    }

    pub(super) fn deliver(&mut self, to: usize, boot: u64, from: NodeId, message: PeerMessage) {
        if self.hosts[to].boot != boot || self.hosts[to].process.is_none() {
            return;
        }
        #[cfg(test)]
        let Some((from, message)) = self.alter_arrival(to, from, message) else { return };
        self.trace.event(self.now, b'>', to, from.0);
        let trigger = self.trigger_of_message(to, &message);
        self.trace.received(self.now, to, self.ids.get(&from).copied(), &message);
        self.input(to, Input::Peer { from, message });
        if let Some(trigger) = trigger {
            self.trigger(trigger);
        }
    }

    /// Planted bug: a message for a replica that is down goes to another node, which replies to it.
    #[cfg(test)]
    fn substitute(&mut self, from: usize, to: usize, message: &PeerMessage) -> Option<usize> {
        use super::super::planted::Planted;

        let listens = |host: &super::Host| host.process.as_ref().is_some_and(|process| process.has_started);
        if !self.planted.is(Planted::StrangersAnswer) || listens(&self.hosts[to]) {
            return None;
        }
        let view = self.hosts[from].process.as_ref()?.node.ring_view()?;
        let owners = view.slot(Slot::of_key(key_of(message)?)).read_set();
        let strangers: Vec<NodeId> =
            self.hosts.iter().filter(|host| listens(host)).filter_map(|host| host.id).collect();
        let strangers: Vec<NodeId> = strangers.into_iter().filter(|id| !owners.contains(id)).collect();
        let stranger = self.planted.substitute(from, self.hosts[to].id?, message, &strangers)?;
        self.ids.get(&stranger).copied()
    }

    /// Planted bugs: alters an incoming message or its sender.
    #[cfg(test)]
    fn alter_arrival(
        &mut self,
        to: usize,
        from: NodeId,
        message: PeerMessage,
    ) -> Option<(NodeId, PeerMessage)> {
        use super::super::planted::DeliveryFate;

        let (wall, limits) = (self.hosts[to].clock.now(self.now).wall, self.hosts[to].config.limits);
        match self.planted.alter_arrival(to, from, message, wall, &limits, self.in_safety_phase) {
            DeliveryFate::As(from, message) => Some((from, message)),
            DeliveryFate::Nowhere => None,
            DeliveryFate::Answered(answer) => {
                self.send(to, Destination::Node { id: from, address: None }, answer);
                None
            }
        }
    }
}
