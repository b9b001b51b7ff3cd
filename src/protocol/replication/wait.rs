//! Wait reasons of operations in flight. Used only to explain slow requests.

use starling_core::id::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    LocalDisk,
    /// Some of these replicas, which may include this node.
    Replicas(Vec<NodeId>),
    /// Other conditional writes to the same key.
    Contention,
}
