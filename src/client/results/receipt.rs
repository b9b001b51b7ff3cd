//! The result of a committed write.

use bytes::Bytes;
use starling_core::causality::Dot;
use starling_core::id::NodeId;
use starling_core::wire::client::Written;

use super::context::Context;

/// The result of a committed write: one that is on disk on as many nodes as its consistency level requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The context for the next write of the key. It covers the context that was passed to this write. It
    /// also covers the write itself, but only if the key has no concurrent values. This ensures that the next
    /// write cannot replace a value that the writer has not read.
    pub context: Context,
    /// The write's dot (its unique id), if known.
    pub dot: Option<Dot>,
    /// The number of values that the key had after the write, as seen by the coordinator, or 0 if unknown.
    /// Includes the written value, and counts equal values once. If there is more than one, read the key and
    /// merge them. If a retry finds that another client has already replaced the written value, neither this
    /// count nor `context` includes that value.
    pub siblings: u32,
    /// The replicas that have the write on disk.
    pub acks: Vec<NodeId>,
    /// The nodes that hold the write as a hint for an unreachable replica.
    pub hinted: Vec<NodeId>,
    /// The node that coordinated the write.
    pub coordinator: NodeId,
    /// The number of the attempt that succeeded, starting at 1.
    pub attempt: u32,
}

impl Receipt {
    /// Returns the version of the written value, if known. On a register, later writes always have higher
    /// versions, so this can serve as a fencing token.
    #[must_use]
    pub fn version(&self) -> Option<u64> {
        self.dot.map(|dot| dot.at.0)
    }

    pub(crate) fn new(key: Bytes, written: Written, coordinator: NodeId, attempt: u32) -> Receipt {
        Receipt {
            context: Context::new(key, written.context),
            dot: written.dot,
            siblings: written.siblings,
            acks: written.acks,
            hinted: written.hinted,
            coordinator,
            attempt,
        }
    }
}
