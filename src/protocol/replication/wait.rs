//! Wait reasons of operations in flight. Used only to explain slow requests.

use starling_core::id::NodeId;

use super::quorum::Quorum;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    LocalDisk,
    /// Some of these replicas, which may include this node.
    Replicas(Vec<NodeId>),
    /// Other conditional writes to the same key.
    Contention,
}

impl Wait {
    pub(super) fn for_quorum(quorum: &Quorum) -> Wait {
        Wait::Replicas(quorum.unanswered().collect())
    }
}
