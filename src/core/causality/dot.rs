//! Dots: unique identifiers of writes.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::Actor;
use crate::time::Timestamp;

/// Identifies one write by the actor that coordinated it and that actor's hybrid timestamp. A dot is never
/// reused; the simulator asserts this on every issue and every merge.
///
/// A node takes a new [`Actor`] whenever it restarts, because keeping the old one could silently destroy
/// acknowledged writes in two ways. The node could issue the same dot twice. Or it could lose one of its
/// writes and then write the key again: the new dot would cover the lost write, so the other replicas would
/// drop it.
///
/// A dot is encoded as one `u128` with the timestamp in the upper half. That is faster than two integers, and
/// records contain many dots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "u128", into = "u128")]
pub struct Dot {
    /// The writer id of the node that coordinated the write.
    pub actor: Actor,
    /// The write's timestamp, strictly increasing for each actor.
    pub at: Timestamp,
}

impl From<Dot> for u128 {
    fn from(dot: Dot) -> u128 {
        u128::from(dot.at.0) << 64 | u128::from(dot.actor.0)
    }
}

impl From<u128> for Dot {
    fn from(both: u128) -> Dot {
        Dot { actor: Actor(both as u64), at: Timestamp((both >> 64) as u64) }
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.actor, self.at)
    }
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Dot({self})")
    }
}
