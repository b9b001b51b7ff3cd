//! The reports from which the lab's web page draws messages. These types travel over
//! a local socket between two processes of the same binary, so their encoding may change freely.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::consensus::Ballot;

/// The messages that a node should report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follow {
    /// Report requests and messages about these keys.
    pub keys: Vec<Bytes>,
    /// Also report heartbeats and gossip.
    pub gossip: bool,
}

/// A message, as seen by its sender or its receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sighting {
    pub from: Party,
    pub to: Party,
    /// Whether the sender saw it. Otherwise the receiver did.
    pub is_sent: bool,
    /// A hash of a message between nodes, which matches its two sightings.
    pub fingerprint: u64,
    /// `None` for heartbeats and gossip.
    pub key: Option<Bytes>,
    pub purpose: Purpose,
    /// A word or two, such as `replicate` or `promise`.
    pub label: String,
    /// The start of each value that the message carries. `None` is a tombstone.
    pub values: Vec<Option<Vec<u8>>>,
    /// The ballot that a Paxos request carries, or that the sender of a reply has promised.
    pub ballot: Option<Ballot>,
    /// The part of the hash tree that an anti-entropy message carries.
    pub hashes: Vec<RangeHash>,
}

/// The hash of a range of slots, or of some records within one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeHash {
    pub first_slot: u16,
    pub last_slot: u16,
    pub hash: u32,
}

/// One end of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Party {
    /// A node, by name.
    Node(String),
    /// A client, by the number of its session.
    Client(u64),
}

/// The mechanism that a message belongs to. A reply has the purpose of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Purpose {
    /// From a client to a node.
    Request,
    /// From a node to a client.
    Response,
    /// A client's request, passed on to a replica.
    Forward,
    Write,
    Read,
    Hint,
    /// Read repair, the records of anti-entropy, rebuilds and tombstone GC.
    Repair,
    /// Anti-entropy's walk down the hash tree.
    Hashes,
    Paxos,
    Gossip,
}
