//! The operations on one map. Every value is written only once, so an entry identifies its write.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::causality::Dot;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::Outcome;

/// A field, and one of its values.
pub type MapEntry = (Bytes, Bytes);

/// The entries that a read returned, with their dots.
pub type MapEntries = BTreeMap<MapEntry, Dot>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MapHistory {
    pub key: Bytes,
    pub writes: Vec<MapWrite>,
    /// The successful reads.
    pub reads: Vec<MapRead>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MapWrite {
    pub kind: MapWriteKind,
    pub adds: Vec<MapEntry>,
    pub ttl: Option<Duration>,
    /// The entries that came with the write's context; `None` if the client passed no context.
    pub seen: Option<MapEntries>,
    pub quorum: QuorumSize,
    pub started: Moment,
    pub ended: Moment,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MapWriteKind {
    /// A put or removal of this field.
    Field(Bytes),
    /// A delete of the key, or the load of a whole map.
    Whole,
    /// A plain put, which a map must refuse.
    Put,
    Increment,
    /// A compare-and-set or atomic update. It removes no field, but may turn the key into a register.
    Conditional,
}

/// How many replicas took part in an operation, not counting hints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuorumSize {
    Minority,
    Majority,
    All,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MapRead {
    pub entries: MapEntries,
    /// Only the final read of the healed cluster uses [`QuorumSize::All`].
    pub quorum: QuorumSize,
    /// The node that decided which entries had expired.
    pub coordinator: NodeId,
    pub invoked: Moment,
    pub ended: Moment,
}
