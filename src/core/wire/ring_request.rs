//! Client requests to read or change the ring.
//!
//! ```text
//! client ──RingRequest──▶ leader of ring changes      once a second until the change ends
//! client ◀─RingAnswer──── leader
//! ```

use serde::{Deserialize, Serialize};

use super::ring::RingWait;
use crate::id::NodeId;
use crate::ring::edit::RingEdit;
use crate::ring::version::{RingVersion, VersionedRing};

/// The maximum number of edits in one request.
pub const EDITS_MAX: usize = 1_000;

/// Fetches the ring and optionally requests changes. Only the leader of ring changes acts on the requested
/// edits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingRequest {
    /// The requested edits. The node discards them after a few seconds unless the request is repeated.
    pub edits: Vec<RingEdit>,
    /// The ring version at which the client first requested the edits. The leader ignores the edits if a ring
    /// change was cancelled after that version.
    pub since: RingVersion,
    /// Cancels the change in progress, provided that the ring is still at this version.
    pub cancel: Option<RingVersion>,
}

impl RingRequest {
    /// A read-only request.
    pub const QUESTION: RingRequest =
        RingRequest { edits: Vec::new(), since: RingVersion::FIRST, cancel: None };

    /// Whether the request is read-only.
    #[must_use]
    pub fn is_question(&self) -> bool {
        self.edits.is_empty() && self.cancel.is_none()
    }
}

/// A node's view of the ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingAnswer {
    /// The current version.
    pub ring: VersionedRing,
    /// The node that the sender believes leads ring changes.
    pub leader: Option<NodeId>,
    /// The reason why the next step has not started, if the sender is the leader.
    pub waits_for: Option<RingWait>,
    /// The nodes that bootstrapped the cluster.
    pub initial_members: Vec<NodeId>,
}
