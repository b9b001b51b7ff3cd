//! The coverage matrix of operation kinds and fragile states. Most bugs show only in one such combination, so a
//! combination that few seeds reach is a blind spot.

use starling_core::wire::client::{KeyRequest, Mutation, NodeRequest, RangeRequest, Request};

/// A kind of client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    Read,
    Put,
    Delete,
    Increment,
    /// A conditional write, or a step of an atomic update.
    Cas,
    MapEdit,
    Insert,
    Listing,
    Watch,
}

/// A state of a key, at the moment when a request for it reaches a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FragileState {
    /// The request needs a quorum of both the old and the new replicas. Column `joint`.
    Joint,
    /// A former replica still stores the key. Column `handover`.
    Handover,
    /// A replica is rebuilding the key's slot. Column `rebuild`.
    Rebuild,
    /// A running replica is missing a write that another has had for a while. Column `stale`.
    Stale,
    /// A replica's record is corrupt or missing, and has not been dropped yet. Column `corrupt`.
    Corrupt,
    /// A replica has agreed to a GC round for the key's slot, and is waiting for the commit. Column `gc`.
    GcRound,
    /// The key's latest value with a TTL is just expiring. Column `expiry`.
    Expiry,
    /// The request is an attempt of a write that a later write has overtaken. Column `late`.
    LateAttempt,
}

/// One cell of the matrix.
pub type Cell = (OperationKind, FragileState);

/// The rows of the matrix, with their names.
pub const OPERATION_KINDS: [(OperationKind, &str); 9] = [
    (OperationKind::Read, "read"),
    (OperationKind::Put, "put"),
    (OperationKind::Delete, "delete"),
    (OperationKind::Increment, "increment"),
    (OperationKind::Cas, "cas"),
    (OperationKind::MapEdit, "map"),
    (OperationKind::Insert, "insert"),
    (OperationKind::Listing, "listing"),
    (OperationKind::Watch, "watch"),
];

/// The columns of the matrix, with their names.
pub const FRAGILE_STATES: [(FragileState, &str); 8] = [
    (FragileState::Joint, "joint"),
    (FragileState::Handover, "handover"),
    (FragileState::Rebuild, "rebuild"),
    (FragileState::Stale, "stale"),
    (FragileState::Corrupt, "corrupt"),
    (FragileState::GcRound, "gc"),
    (FragileState::Expiry, "expiry"),
    (FragileState::LateAttempt, "late"),
];

/// Whether the combination can occur. Only single writes are retried under the same operation id.
#[must_use]
pub fn is_meaningful((kind, state): Cell) -> bool {
    use OperationKind::{Cas, Delete, Increment, MapEdit, Put};
    state != FragileState::LateAttempt || matches!(kind, Put | Delete | Increment | Cas | MapEdit)
}

impl OperationKind {
    pub(crate) fn of(request: &Request) -> Option<OperationKind> {
        Some(match request {
            Request::Key(KeyRequest::Read(_)) | Request::Node(NodeRequest::DirectRead(_)) => {
                OperationKind::Read
            }
            Request::Key(KeyRequest::Write(write)) => match &write.mutation {
                Mutation::Increment { .. } => OperationKind::Increment,
                Mutation::Map(_) => OperationKind::MapEdit,
                mutation if mutation.is_conditional() => OperationKind::Cas,
                mutation if mutation.value().is_some() => OperationKind::Put,
                _ => OperationKind::Delete,
            },
            Request::Range(RangeRequest::Insert(_)) => OperationKind::Insert,
            Request::Range(RangeRequest::ListKeys(_)) => OperationKind::Listing,
            Request::Range(RangeRequest::PollChanges(_)) => OperationKind::Watch,
            _ => return None,
        })
    }
}
