//! The messages that the page draws. Each is put together from what its sender and its receiver saw.

use std::collections::VecDeque;

use serde::Serialize;
use starling_core::wire::tap::{Party, Purpose, RangeHash, Sighting};

use super::key::ShownBallot;

/// The two sightings of a message are matched if fewer than this many other messages lie between them.
const MATCH_DISTANCE_MAX: usize = 2_000;

/// A message between two nodes, or between a node and a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Message {
    /// Unique within a log.
    pub id: u64,
    /// The name of a client if the purpose is `Request`, and of a node otherwise.
    pub from: String,
    /// The name of a client if the purpose is `Response`, and of a node otherwise.
    pub to: String,
    pub sent_us: u64,
    /// `None` if the message was lost, or is still in flight.
    pub arrived_us: Option<u64>,
    /// `None` for heartbeats and gossip.
    pub key: Option<String>,
    pub purpose: Purpose,
    pub label: String,
    /// `None` is a tombstone.
    pub values: Vec<Option<String>>,
    /// For Paxos.
    pub ballot: Option<ShownBallot>,
    /// For a walk down the hash tree.
    pub hashes: Vec<RangeHash>,
    /// For a request or a response, the number of the client's session on the node.
    #[serde(skip)]
    pub session: Option<u64>,
}

/// How a cluster's keys, values and clients are shown.
pub trait Labels {
    fn key(&self, key: &[u8]) -> String;
    fn value(&self, value: &[u8]) -> String;
    fn client(&self, session: u64) -> String;
}

/// The most recent messages. Gossip is kept separately, so that it cannot push out the messages about keys.
#[derive(Debug)]
pub struct MessageLog {
    capacity: usize,
    about_keys: VecDeque<Entry>,
    gossip: VecDeque<Entry>,
    next_id: u64,
}

#[derive(Debug)]
struct Entry {
    message: Message,
    fingerprint: u64,
    /// Each real node reports on its own socket, so an arrival can be reported before its departure.
    has_departure: bool,
}

impl MessageLog {
    /// A log of up to `capacity` messages about keys, and as many gossip messages.
    #[must_use]
    pub fn new(capacity: usize) -> MessageLog {
        MessageLog { capacity, about_keys: VecDeque::new(), gossip: VecDeque::new(), next_id: 0 }
    }

    /// Adds a sighting that was made at this time.
    pub fn add(&mut self, at_us: u64, sighting: &Sighting, labels: &dyn Labels) {
        let name = |party: &Party| match party {
            Party::Node(name) => name.clone(),
            Party::Client(session) => labels.client(*session),
        };
        let (from, to) = (name(&sighting.from), name(&sighting.to));
        let entries = if sighting.key.is_some() { &mut self.about_keys } else { &mut self.gossip };
        // Clients have no tap, so their messages are seen only once.
        let is_complete = matches!(sighting.purpose, Purpose::Request | Purpose::Response);
        let is_other_half = |entry: &&mut Entry| {
            let Entry { message, fingerprint, has_departure } = entry;
            let is_missing = match sighting.is_sent {
                true => !*has_departure && message.arrived_us >= Some(at_us),
                false => message.arrived_us.is_none() && message.sent_us <= at_us,
            };
            is_missing && *fingerprint == sighting.fingerprint && message.from == from && message.to == to
        };
        if !is_complete
            && let Some(entry) = entries.iter_mut().rev().take(MATCH_DISTANCE_MAX).find(is_other_half)
        {
            if sighting.is_sent {
                // The sender's description wins, because the receiver may have another view of the ring.
                (entry.message.purpose, entry.message.label) = (sighting.purpose, sighting.label.clone());
                (entry.message.sent_us, entry.has_departure) = (at_us, true);
            } else {
                entry.message.arrived_us = Some(at_us);
            }
            return;
        }
        let value = |value: &Option<Vec<u8>>| value.as_ref().map(|value| labels.value(value));
        let message = Message {
            id: self.next_id,
            from,
            to,
            sent_us: at_us,
            arrived_us: (is_complete || !sighting.is_sent).then_some(at_us),
            key: sighting.key.as_ref().map(|key| labels.key(key)),
            purpose: sighting.purpose,
            label: sighting.label.clone(),
            values: sighting.values.iter().map(value).collect(),
            ballot: sighting.ballot.map(ShownBallot::of),
            hashes: sighting.hashes.clone(),
            session: match (&sighting.from, &sighting.to) {
                (Party::Client(session), _) | (_, Party::Client(session)) => Some(*session),
                _ => None,
            },
        };
        self.next_id += 1;
        if entries.len() == self.capacity {
            entries.pop_front();
        }
        let has_departure = is_complete || sighting.is_sent;
        entries.push_back(Entry { message, fingerprint: sighting.fingerprint, has_departure });
    }

    /// Whether older messages have been dropped.
    #[must_use]
    pub fn is_truncated(&self) -> bool {
        self.next_id > (self.about_keys.len() + self.gossip.len()) as u64
    }

    /// The messages, in the order in which they were sent.
    #[must_use]
    pub fn messages(&self) -> Vec<Message> {
        let entries = self.about_keys.iter().chain(&self.gossip).filter(|entry| entry.has_departure);
        let mut messages = Vec::from_iter(entries.map(|entry| entry.message.clone()));
        messages.sort_by_key(|message| (message.sent_us, message.id));
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Plain;

    impl Labels for Plain {
        fn key(&self, key: &[u8]) -> String {
            self.value(key)
        }

        fn value(&self, value: &[u8]) -> String {
            String::from_utf8_lossy(value).into_owned()
        }

        fn client(&self, session: u64) -> String {
            format!("c{session}")
        }
    }

    /// Logs sightings of one message, given as (time, whether it was sent). Returns departures and arrivals.
    fn times(capacity: usize, sightings: &[(u64, bool)]) -> Vec<(u64, Option<u64>)> {
        let mut log = MessageLog::new(capacity);
        for &(at_us, is_sent) in sightings {
            let sighting = Sighting {
                from: Party::Node("n1".to_owned()),
                to: Party::Node("n2".to_owned()),
                is_sent,
                fingerprint: 7,
                key: Some("k".into()),
                purpose: Purpose::Write,
                label: "replicate".to_owned(),
                values: Vec::new(),
                ballot: None,
                hashes: Vec::new(),
            };
            log.add(at_us, &sighting, &Plain);
        }
        log.messages().iter().map(|message| (message.sent_us, message.arrived_us)).collect()
    }

    #[test]
    fn sightings_are_matched_in_either_order() {
        assert_eq!(times(9, &[(1, true), (2, false)]), [(1, Some(2))]);
        assert_eq!(times(9, &[(2, false), (1, true)]), [(1, Some(2))]);
    }

    #[test]
    fn resend_arrives_and_the_first_copy_stays_lost() {
        assert_eq!(times(9, &[(1, true), (5, true), (6, false)]), [(1, None), (5, Some(6))]);
    }

    #[test]
    fn duplicate_does_not_count_as_the_arrival_of_a_later_resend() {
        assert_eq!(times(9, &[(1, true), (2, false), (3, false), (5, true)]), [(1, Some(2)), (5, None)]);
    }

    #[test]
    fn oldest_messages_are_dropped() {
        assert_eq!(times(2, &[(1, true), (2, true), (3, true)]), [(2, None), (3, None)]);
    }
}
