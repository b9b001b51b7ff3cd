//! Queries on a node's change history, which a coordinator sends when it serves a watch.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::Lsn;
use crate::stored_value::StoredValue;

/// A query on one node's change history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryQuery {
    /// Requests the durable changes after an LSN.
    Changes {
        /// `None` only asks where the history ends.
        after: Option<Lsn>,
        /// Only keys with this prefix are returned.
        prefix: Bytes,
        changes_max: usize,
    },
    /// Requests the records that some keys had at an LSN.
    Snapshot { at: Lsn, keys: Vec<Bytes> },
}

/// The reply to a [`HistoryQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryReply {
    /// Reply to `Changes`.
    Changes(HistoryPage),
    /// Reply to `Snapshot`. An absent key has an empty record. A key is omitted if its record is corrupt, if
    /// the node no longer has the record as of that LSN, or if the record would exceed the reply's size
    /// limit.
    Snapshot(Vec<(Bytes, StoredValue)>),
}

/// Consecutive changes on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPage {
    /// The page starts after this LSN.
    pub after: Lsn,
    /// Whether the requested LSN is outside the history. If so, the page starts at the end of the history.
    pub has_gap: bool,
    /// The LSN, key and new record of each change.
    pub changes: Vec<(Lsn, Bytes, StoredValue)>,
    /// Keys whose records were garbage-collected and may have held a value that expired. Other
    /// garbage-collected keys are omitted, because clients see no change in them.
    pub collected: Vec<Bytes>,
    /// The page has every change up to this LSN.
    pub through: Lsn,
    /// The end of the synced log.
    pub end: Lsn,
    /// Whether the node's register states since `after` are Paxos votes, because it has not restarted, been rebuilt or
    /// seen a ring change in that time.
    pub is_steady: bool,
}
