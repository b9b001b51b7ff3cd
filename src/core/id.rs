//! Identifiers. Each kind is a newtype, so that they cannot be mixed up.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! random_id {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:016x})"), self.0)
            }
        }
    };
}

random_id!(
    /// A node's identity: 64 random bits, generated and persisted the first time it starts.
    ///
    /// The id survives restarts. A node that was removed from the cluster never returns under the same id.
    NodeId
);
random_id!(
    /// The writer id in a [dot](crate::causality::Dot): 64 random bits.
    ///
    /// A node generates a new actor **every time it starts**, and persists it before issuing any dot. No
    /// crash, clone or restored backup can therefore cause a dot to be reused.
    Actor
);
random_id!(
    /// The id that rendezvous hashing uses for a node, initially the node's own id. A node that replaces
    /// another inherits the old node's place, so it takes over exactly that node's slots.
    Place
);
random_id!(
    /// A cluster's identity. It is fixed at bootstrap, together with the replication factor and the placement
    /// version.
    ClusterId
);

/// A node's Generation Clock (*Patterns of Distributed Systems*). It is incremented and persisted at every
/// start, before the node sends any message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// Returns the next incarnation.
    #[must_use]
    pub fn next(self) -> Self {
        Incarnation(self.0.saturating_add(1))
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A GC epoch: the number of a slot's latest tombstone GC round. Every message that carries a stored
/// record also carries the epoch at which it was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GcEpoch(pub u64);

/// Identifies a request that a node has in flight. Unique until the node restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId(pub u64);

/// Identifies a client connection. The transport layer assigns these ids and uses them to deliver responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

/// A log sequence number: the position of an entry in a node's log. Zero precedes the first entry. LSNs keep
/// increasing across restarts, and a durable one is never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lsn(pub u64);
