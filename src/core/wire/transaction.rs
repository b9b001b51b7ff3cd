//! Messages for transactions and consistent reads. The requests of a transaction are [steps](crate::causality::Step).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::client::ReadAnswer;
use super::keys::KeyRange;
use crate::causality::{Dot, LockId};

/// The response to a step. Except for a refused lock, it describes a state that Paxos has chosen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stepped {
    /// The owner holds this lock. `found` is the key's state, if the step has asked for it.
    Locked { dot: Dot, found: Option<Box<ReadAnswer>> },
    /// The operation has committed, possibly in an earlier attempt.
    Committed {
        /// Whether the key has the decision for the step's own lock.
        has_decision: bool,
    },
    /// The lock is gone, or has become this decision. Clients get an empty list, because they know their own keys and
    /// may have no right to see those of others.
    Released { decision: Option<Vec<LockId>> },
    /// The key is locked or has changed. For a commit: the transaction has been aborted.
    Refused,
}

/// Asks a node to delay the writes that it coordinates, so that a reader can finish. No result depends on a hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// Chosen at random. A request with the id of an existing hold adds its keys to that hold.
    pub id: u64,
    pub keys: HeldKeys,
    /// Whether to delay only the locks of transactions.
    pub locks_only: bool,
    /// At most [`Hold::DURATION_MAX`]. Zero ends the hold.
    pub duration: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeldKeys {
    Keys(BTreeSet<Bytes>),
    Range(KeyRange),
}

impl Hold {
    pub const DURATION_MAX: Duration = Duration::from_secs(1);

    /// The request that ends a hold.
    #[must_use]
    pub fn end(id: u64) -> Hold {
        Hold { id, keys: HeldKeys::Keys(BTreeSet::new()), locks_only: false, duration: Duration::ZERO }
    }
}

impl HeldKeys {
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            HeldKeys::Keys(keys) => keys.contains(key),
            HeldKeys::Range(range) => range.contains(key),
        }
    }
}
