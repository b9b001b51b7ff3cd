//! Watches a node's inputs and outputs, and reports the messages about a few keys. The lab's web page draws
//! them. The simulator and lab nodes run a tap next to the node; other nodes have none.
//!
//! Replies name no key, so the tap remembers the recent requests that the node has sent and received.

mod describe;
mod hash_tree;

use std::collections::VecDeque;

use bytes::Bytes;
use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::wire::antientropy::AntiEntropyMessage;
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::tap::{Follow, Party, Purpose, Sighting};
use xxhash_rust::xxh3::xxh3_64;

use crate::input::Input;
use crate::node::Node;
use crate::output::{Destination, Output};
use describe::Description;

/// The number of requests to remember. A reply to an older one is not reported.
const REQUESTS_MAX: usize = 256;

/// The tap of one node.
#[derive(Debug, Default)]
pub struct Tap {
    follow: Follow,
    /// Recent requests, newest first.
    requests: VecDeque<(RequestKey, Bytes, Description)>,
}

/// The sender of a request, and its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKey {
    Node(NodeId, u64),
    /// Anti-entropy numbers its requests separately.
    AntiEntropy(NodeId, u64),
    Client {
        session: u64,
        id: u64,
    },
}

impl Tap {
    #[must_use]
    pub fn new(follow: Follow) -> Tap {
        Tap { follow, requests: VecDeque::new() }
    }

    /// Changes what to report. Replies to earlier requests are still reported.
    pub fn follow(&mut self, follow: Follow) {
        self.follow = follow;
    }

    /// Looks at an input before `node` handles it.
    pub fn input(&mut self, node: &Node, input: &Input) -> Option<Sighting> {
        match input {
            Input::Peer { from, message } => self.peer_message(node, *from, node.id(), message),
            Input::Client { session, id, request, .. } => {
                let (key, description) = describe::request(request, &self.follow.keys)?;
                self.remember(RequestKey::Client { session: session.0, id: *id }, &key, &description);
                Some(sighting(Party::Client(session.0), party(node, node.id())?, Some(key), description))
            }
            _ => None,
        }
    }

    /// Looks at an output of `node`.
    pub fn output(&mut self, node: &Node, output: &Output) -> Option<Sighting> {
        match output {
            Output::Send { to: Destination::Node { id, .. }, message } => {
                self.peer_message(node, node.id(), *id, message)
            }
            Output::Respond { session, id, answer } => {
                let (key, _) = self.recall(RequestKey::Client { session: session.0, id: *id })?;
                let description = describe::response(answer, Purpose::Response);
                let (from, to) = (party(node, node.id())?, Party::Client(session.0));
                Some(sighting(from, to, Some(key.clone()), description))
            }
            _ => None,
        }
    }

    fn peer_message(
        &mut self,
        node: &Node,
        from: NodeId,
        to: NodeId,
        message: &PeerMessage,
    ) -> Option<Sighting> {
        let (key, description) = if let PeerMessage::Gossip(gossip) = message {
            (None, self.follow.gossip.then(|| describe::gossip(gossip))?)
        } else if let Some(id) = describe::reply_to(message) {
            let (key, request) = self.recall(RequestKey::Node(to, id))?;
            (Some(key.clone()), describe::reply(message, request))
        } else if let PeerMessage::AntiEntropy(message) = message
            && let Some((key, description)) = self.hash_tree_message(node, from, to, message)
        {
            (Some(key), description)
        } else {
            let sender_is_replica = |key: &[u8]| is_replica(node, from, key);
            let (key, id, description) =
                describe::peer_request(message, &self.follow.keys, sender_is_replica)?;
            self.remember(RequestKey::Node(from, id), &key, &description);
            (Some(key), description)
        };
        let sighting = sighting(party(node, from)?, party(node, to)?, key, description);
        Some(Sighting {
            is_sent: from == node.id(),
            fingerprint: xxh3_64(&codec::encode(message)),
            ..sighting
        })
    }

    fn hash_tree_message(
        &mut self,
        node: &Node,
        from: NodeId,
        to: NodeId,
        message: &AntiEntropyMessage,
    ) -> Option<(Bytes, Description)> {
        if let Some(id) = hash_tree::reply_to(message) {
            let (key, _) = self.recall(RequestKey::AntiEntropy(to, id))?;
            return Some((key.clone(), hash_tree::reply(message, key)));
        }
        let is_shared = |key: &&Bytes| is_replica(node, from, key) && is_replica(node, to, key);
        let (key, id, description) = hash_tree::request(message, self.follow.keys.iter().filter(is_shared))?;
        self.remember(RequestKey::AntiEntropy(from, id), &key, &description);
        Some((key, description))
    }

    fn remember(&mut self, request: RequestKey, key: &Bytes, description: &Description) {
        self.requests.truncate(REQUESTS_MAX - 1);
        self.requests.push_front((request, key.clone(), description.clone()));
    }

    fn recall(&self, wanted: RequestKey) -> Option<(&Bytes, &Description)> {
        let (_, key, description) = self.requests.iter().find(|(request, ..)| *request == wanted)?;
        Some((key, description))
    }
}

fn is_replica(node: &Node, member: NodeId, key: &[u8]) -> bool {
    let slot = Slot::of_key(key);
    node.ring_view().is_none_or(|view| view.slot(slot).is_replica(member))
}

fn party(node: &Node, member: NodeId) -> Option<Party> {
    Some(Party::Node(node.membership().name(member)?.to_string()))
}

fn sighting(from: Party, to: Party, key: Option<Bytes>, description: Description) -> Sighting {
    let Description { purpose, label, values, ballot, hashes } = description;
    Sighting {
        is_sent: matches!(from, Party::Node(_)),
        from,
        to,
        fingerprint: 0,
        key,
        purpose,
        label,
        values,
        ballot,
        hashes,
    }
}
