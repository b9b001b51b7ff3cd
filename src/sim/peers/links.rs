//! The links between peers. Like a QUIC stream, a link delivers its frames in order until it closes. It opens only if
//! each side admits the other's key.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::access::{ListPart, NotAdmitted};
use starling_core::time::Moment;
use starling_core::wire::peer::PeerMessage;
use starling_protocol::access::Exchange;
use starling_protocol::input::Input;

use super::world::{Duty, Event, World};
use crate::host;

#[derive(Default)]
pub(super) struct Links {
    /// The two ends of each open link, by the hosts at this end and at the other.
    ends: BTreeMap<(usize, usize), End>,
    /// Each host's side of the partition; empty without one.
    sides: Vec<bool>,
    last_link: u64,
}

struct End {
    link: u64,
    exchange: Exchange,
    /// Whether the next part must be merged before any other frame is handled.
    awaits_part: bool,
    /// When the last frame that this end has sent arrives.
    busy_until: Moment,
}

pub(super) struct Frame {
    link: u64,
    from: usize,
    to: usize,
    content: Content,
}

enum Content {
    Message(Box<PeerMessage>),
    Part(Box<ListPart>),
}

impl Links {
    pub(super) fn are_connected(&self, one: usize, other: usize) -> bool {
        self.sides.get(one) == self.sides.get(other)
    }

    pub(super) fn has_any(&self, host: usize) -> bool {
        self.ends.keys().any(|(own, _)| *own == host)
    }

    /// Closes the links between the pairs that match in either order. Their frames in flight are lost.
    pub(super) fn close(&mut self, matches: impl Fn(usize, usize) -> bool) {
        self.ends.retain(|(one, other), _| !matches(*one, *other) && !matches(*other, *one));
    }
}

impl World {
    /// Partitions the hosts, or with no sides, heals the network.
    pub(super) fn set_sides(&mut self, sides: Vec<bool>) {
        let cut_off = Vec::from_iter((0..sides.len()).filter(|host| sides[*host]).map(host::name));
        self.note(format!("cut off: [{}]", cut_off.join(", ")));
        self.links.close(|one, other| sides.get(one) != sides.get(other));
        self.links.sides = sides;
    }

    pub(super) fn send(&mut self, from: usize, to: usize, message: PeerMessage) -> Result<(), String> {
        if !self.links.ends.contains_key(&(from, to)) {
            self.dial(from, to)?;
        }
        self.push(from, to, Content::Message(Box::new(message)));
        Ok(())
    }

    /// Closes the links that a host's list no longer admits, and sends its changes on the others.
    pub(super) fn spread(&mut self, host: usize) {
        let Some(list) = self.peers[host].list.clone() else { return };
        self.links.close(|own, other| own == host && list.admit(self.peers[other].key).is_err());
        for other in 0..self.peers.len() {
            if let Some(part) =
                self.links.ends.get_mut(&(host, other)).and_then(|end| end.exchange.next_part(&list))
            {
                self.push(host, other, Content::Part(Box::new(part)));
            }
        }
    }

    pub(super) fn deliver(&mut self, Frame { link, from, to, content }: Frame) -> Result<(), String> {
        let Some(end) = self.links.ends.get_mut(&(to, from)).filter(|end| end.link == link) else {
            return Ok(());
        };
        match (content, self.peers[from].host.id) {
            (Content::Part(part), _) => {
                end.exchange.on_part(&part);
                self.peers[to].keeper.on_entries(part.entries);
                if std::mem::take(&mut end.awaits_part) {
                    return self.update(to, None).map(drop);
                }
                self.schedule_duty(to, 5_000, Duty::Upkeep { repeats: false });
                Ok(())
            }
            (Content::Message(_), _) if end.awaits_part => {
                Err("a link began without its part of the list".to_owned())
            }
            (Content::Message(message), Some(from)) => {
                self.input(to, Input::Peer { from, message: *message })
            }
            (Content::Message(_), None) => Ok(()),
        }
    }

    fn dial(&mut self, from: usize, to: usize) -> Result<(), String> {
        let (dialler, acceptor) = (&self.peers[from], &self.peers[to]);
        let is_there = from != to && self.links.are_connected(from, to) && acceptor.host.is_listening();
        let (true, Some(own), Some(theirs)) = (is_there, dialler.list.clone(), acceptor.list.clone()) else {
            return Ok(());
        };
        match (own.admit(acceptor.key), theirs.admit(dialler.key)) {
            (Ok(_), Ok(_)) => {}
            (Ok(_), Err(NotAdmitted::Revoked)) => {
                let now = dialler.host.clock.now(self.now).monotonic;
                self.peers[from].keeper.on_refused(now);
                return Ok(());
            }
            _ => return Ok(()),
        }
        self.links.last_link += 1;
        let ends = [(from, to, &own, &theirs), (to, from, &theirs, &own)];
        for (host, other, own, theirs) in ends {
            let exchange = Exchange::new(Some(&own.digest), Some(theirs.digest.clone()));
            let (link, awaits_part) = (self.links.last_link, exchange.awaits_part());
            self.links.ends.insert((host, other), End { link, exchange, awaits_part, busy_until: self.now });
        }
        for (host, other, own, _) in ends {
            self.spread(host);
            let (key, node) = (self.peers[other].key, self.peers[other].host.id);
            if node.is_some_and(|node| self.peers[host].keeper.on_link(own, key, node)) {
                let _ = self.update(host, None)?;
            }
        }
        Ok(())
    }

    fn push(&mut self, from: usize, to: usize, content: Content) {
        let Some(end) = self.links.ends.get_mut(&(from, to)) else { return };
        end.busy_until = end.busy_until.max(self.now + Duration::from_micros(self.rng.between(200, 10_000)));
        let (delay, frame) = (end.busy_until.since(self.now), Frame { link: end.link, from, to, content });
        self.schedule(delay, Event::Frame(frame));
    }
}
