//! Messages with which a backup learns which keys transactions have written during its scan.
//!
//! ```text
//! client ──PollDecisions { cursor }──▶ node      any node; it keeps no state between polls
//! node   ──Ask { Decisions }─────────▶ members   which decisions have you logged after the cursor?
//! client ◀─DecidedKeys { cursor }───── node
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, Incarnation, Lsn, NodeId};
use crate::ring::version::RingVersion;

/// Requests the keys of the transactions whose decisions were logged after a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollDecisions {
    /// Only keys with this prefix are returned.
    pub prefix: Bytes,
    /// The cursor from the previous response, or `None` to start from now.
    pub cursor: Option<DecisionCursor>,
    /// Whether to respond as soon as the poll is complete. The cursor then falls behind in the logs of slow members.
    pub is_urgent: bool,
}

/// The response to [`PollDecisions`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecidedKeys {
    pub keys: BTreeSet<Bytes>,
    /// The cursor for the next poll.
    pub cursor: DecisionCursor,
    pub coverage: Coverage,
    /// Whether any member that replied has ever logged a decision, for any key.
    pub has_transactions: bool,
}

/// Whether the polls so far have reported every transaction that committed between the first one and the start of this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Coverage {
    Complete,
    /// The logs have more decisions than fit in one response.
    Behind,
    /// A log that is needed could not be read. A later poll may be complete.
    Blocked,
    /// No poll from this cursor will ever be complete.
    Lost,
}

/// A position in the log of each member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecisionCursor {
    pub cluster: ClusterId,
    /// The ring version of the last complete poll.
    pub ring: RingVersion,
    /// The fewest replicas that a slot had in that version.
    pub replicas: usize,
    /// The members of that version and of later ones.
    pub logs: BTreeMap<NodeId, LogPosition>,
}

/// How much of one member's log the polls have read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogPosition {
    /// The member has not replied yet, so its log is read from the beginning.
    Unread,
    /// The polls have read through this LSN, in the data directory that this incarnation created.
    Through(Incarnation, Lsn),
    /// The polls have missed a part of the log, so it never counts again.
    Broken,
}

/// Consecutive decisions in one member's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecisionPage {
    /// The primaries and secondaries under the prefix. Includes decisions that are not durable yet, which the next page
    /// repeats.
    pub keys: BTreeSet<Bytes>,
    /// Where the next page starts. `None` if the requested LSN is outside the history.
    pub through: Option<Lsn>,
    pub has_more: bool,
    /// Whether this log has ever had a decision.
    pub has_transactions: bool,
}
