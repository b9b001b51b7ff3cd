//! Queries on a node's change history, which a coordinator sends when it serves a watch or a backup.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::decisions::DecisionPage;
use crate::consensus::Ballot;
use crate::id::{Actor, Lsn};
use crate::ring::version::RingVersion;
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
    /// Requests what surrounds a page: the records that some keys had at its start, `at`, and what became of them
    /// after its end, `through`.
    Snapshot { at: Lsn, through: Lsn, keys: Vec<Bytes> },
    /// Requests the keys of the transactions whose decisions were logged after an LSN.
    Decisions {
        /// The coordinator's ring version. A node with another version does not reply.
        ring: RingVersion,
        /// `None` only asks where the log ends.
        after: Option<Lsn>,
        /// Only keys with this prefix are returned.
        prefix: Bytes,
    },
}

/// The reply to a [`HistoryQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryReply {
    /// Reply to `Changes`.
    Changes(HistoryPage),
    /// Reply to `Snapshot`, for as many of the first keys as fit in one reply. A key has `None` if its record is
    /// corrupt, or if the history no longer reaches back to the page.
    Snapshot { through: Lsn, keys: Vec<(Bytes, Option<KeySnapshot>)> },
    /// Reply to `Decisions`.
    Decisions(DecisionPage),
}

/// One key on one node, before and after a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySnapshot {
    /// The record at the start of the page. Empty if the key was absent.
    pub before: StoredValue,
    /// The last durable record after the page, up to the key's next removal.
    pub latest: Option<StoredValue>,
    /// The first few ballots that the node has voted for after the page.
    pub votes: Vec<Ballot>,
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
    /// The node's current actor. Each write of this actor has an entry of its own in this log.
    pub actor: Actor,
}
