//! What one node holds of a key, as an owner or as a hint. Only links of version 2 carry these messages.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::protocol::id::Actor;

/// Asks a node for its own record of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadLocal {
    /// The key.
    pub key: Bytes,
}

/// The answer to [`ReadLocal`]. It may be stale, and counts for no quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalRecord {
    /// The actor with which the node issues dots now.
    pub actor: Actor,
    /// The [record](crate::protocol::causality::Record) as clients are shown it, in its canonical encoding.
    pub record: Option<Bytes>,
}
