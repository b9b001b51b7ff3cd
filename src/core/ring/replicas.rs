//! The replication factor.

use std::fmt;
use std::num::NonZeroU8;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The replication factor, Dynamo's N: how many nodes store each slot, provided the cluster has that many.
///
/// The cluster's identity contains the initial value, and a ring change can [replace](ReplicaChange) it.
/// Choose an odd number, because the next even one costs another copy without tolerating more failures. With
/// 3 replicas a majority survives the loss of one node, and with 5 it survives the loss of two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct Replicas(NonZeroU8);

impl Replicas {
    /// The largest replication factor. A write waits for a majority of replicas, so more would be expensive
    /// for no benefit.
    pub const MAX: u8 = 7;

    /// Three, the default.
    pub const THREE: Replicas = Replicas(NonZeroU8::MIN.saturating_add(2));

    /// Validates a replication factor, which must be in 1..=[`Replicas::MAX`].
    pub fn new(count: u8) -> Result<Replicas, BadReplicas> {
        match NonZeroU8::new(count) {
            Some(number) if count <= Self::MAX => Ok(Replicas(number)),
            _ => Err(BadReplicas(count)),
        }
    }

    /// The replication factor as an integer.
    #[must_use]
    pub fn get(self) -> usize {
        usize::from(self.0.get())
    }
}

impl Default for Replicas {
    fn default() -> Replicas {
        Replicas::THREE
    }
}

impl fmt::Display for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<Replicas> for u8 {
    fn from(replicas: Replicas) -> u8 {
        replicas.0.get()
    }
}

impl TryFrom<u8> for Replicas {
    type Error = BadReplicas;

    fn try_from(count: u8) -> Result<Replicas, BadReplicas> {
        Replicas::new(count)
    }
}

/// The replication factor before and after a ring change. The two are equal unless the change alters it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    pub from: Replicas,
    pub to: Replicas,
}

impl ReplicaChange {
    /// The factor stays at `replicas`.
    #[must_use]
    pub fn none(replicas: Replicas) -> ReplicaChange {
        ReplicaChange { from: replicas, to: replicas }
    }
}

/// A replication factor outside the valid range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid number of replicas {0}: choose 1 to 7")]
pub struct BadReplicas(pub u8);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replication_factor_must_be_between_1_and_7() {
        assert_eq!(Replicas::new(0), Err(BadReplicas(0)));
        assert_eq!(Replicas::new(8), Err(BadReplicas(8)));
        assert_eq!(Replicas::new(7).map(Replicas::get), Ok(7));
        assert_eq!(Replicas::default().get(), 3);
    }
}
