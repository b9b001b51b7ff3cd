//! Reads one node's local record of a key, whether the node holds that record as a replica or as a hint.
//! The node replies even while it is rebuilding the slot. The lab's web page uses this.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::Actor;

/// Asks a node for its local record of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadLocal {
    pub key: Bytes,
}

/// The response to [`ReadLocal`]. It may be stale and does not count towards any quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalRecord {
    /// The actor the node currently issues dots under.
    pub actor: Actor,
    /// The client-visible form of the [record](crate::causality::Record), in its canonical
    /// encoding.
    pub record: Option<Bytes>,
}
