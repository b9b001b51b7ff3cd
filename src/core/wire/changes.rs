//! Messages for watches.
//!
//! ```text
//! client ──PollChanges { cursor }──▶ node      any node; it keeps no state between polls
//! node   ──Ask { Changes }─────────▶ members   what have you logged after the cursor?
//! node   ──Ask { Snapshot }────────▶ replicas  what did these keys hold at the cursor, and afterwards?
//! client ◀─ChangePage { cursor }──── node
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::client::ReadAnswer;
use crate::causality::{Record, VersionVector};
use crate::codec;
use crate::id::{ClusterId, Incarnation, Lsn, NodeId, RequestId};
use crate::ring::version::RingVersion;
use crate::time::{Timestamp, WallTime};
use crate::wire::history::{HistoryQuery, HistoryReply};

/// A client's request for the next page of changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollChanges {
    /// Only keys with this prefix are watched.
    pub prefix: Bytes,
    /// The cursor from the previous page, or `None` to start from now.
    pub cursor: Option<WatchCursor>,
}

/// A page of the changes after a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePage {
    /// Changes to the same key are in causal order.
    pub changes: Vec<KeyChange>,
    /// Keys that may have changed in ways that this page does not show. The client reads them, and marks the
    /// result as having skipped states.
    pub undecided: Vec<Bytes>,
    /// Keys whose records were garbage-collected, and may have held a value that expired.
    pub collected: Vec<Bytes>,
    /// The keys whose changes are left for a later page. Any other key is up to date as of the start of the poll.
    /// `None` if the poll has not seen the ends of enough logs to tell.
    pub pending: Option<Vec<Bytes>>,
    /// Whether `pending` relies on logs with gaps, and so may be incomplete.
    pub has_gaps: bool,
    /// The cursor for the next poll.
    pub cursor: WatchCursor,
    /// Whether changes after the client's cursor are no longer available. If so, the new cursor starts from
    /// now.
    pub is_reset: bool,
    /// Whether more changes are available immediately.
    pub has_more: bool,
}

/// The state of a key after a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChange {
    pub key: Bytes,
    /// The result that a read would have returned.
    pub state: ReadAnswer,
    /// `None` if the record has no siblings.
    pub lineage: Option<Lineage>,
    /// Whether committed states may be missing between the key's previous change and this one.
    pub has_skipped: bool,
    /// Whether an earlier page may have had this state or a later one.
    pub may_repeat: bool,
}

/// Lets a client order the states of a key even if their contexts have shrunk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lineage {
    /// The context entries of the actors that have a sibling. Every later state of the key covers these
    /// entries, until those siblings are superseded.
    Plain(VersionVector),
    /// The version of a register's value or deletion. Later states have higher versions.
    Register(Timestamp),
}

impl Lineage {
    /// `None` if the record has no siblings.
    #[must_use]
    pub fn of(record: &Record) -> Option<Lineage> {
        let dots = || record.siblings().iter().map(|sibling| sibling.dot);
        let version = dots().map(|dot| dot.at).max()?;
        let live = record.context().iter().filter(|entry| dots().any(|dot| dot.actor == entry.actor));
        Some(if record.accepted().is_some() {
            Lineage::Register(version)
        } else {
            Lineage::Plain(live.collect())
        })
    }
}

/// A watch's position in the log of each member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchCursor {
    pub cluster: ClusterId,
    /// The ring version whose members are listed in `logs`.
    pub ring: RingVersion,
    /// The node time at which the watch last caught up, meaning that it had seen every committed write.
    pub caught_up_at: WallTime,
    pub logs: BTreeMap<NodeId, LogCursor>,
    /// The peak replica count that the watch has seen, if it is above three.
    pub most_replicas: Option<u8>,
    /// The timestamp of the newest write that the cursor has passed while its key was undecided. The cursor has
    /// passed later writes only by reporting them.
    pub undecided_through: Option<Timestamp>,
}

/// A watch's position in one member's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCursor {
    /// The incarnation that created the node's data directory; `None` if the node has not replied yet.
    pub directory: Option<Incarnation>,
    /// The last entry read; `None` if the node has not replied since the watch started.
    pub position: Option<Lsn>,
    /// The time at which the watch skipped entries of this log, if it did. Cleared once the other replicas'
    /// logs have covered the gap.
    pub gap_at: Option<WallTime>,
}

/// Everything that a client stores to resume a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The log positions.
    pub cursor: WatchCursor,
    /// Keys that changed before those positions and still have to be read.
    pub undecided: Vec<Bytes>,
}

/// The first byte of a stored checkpoint without undecided keys.
const CURSOR_ONLY: u8 = 1;

/// The first byte of a stored checkpoint with undecided keys.
const WITH_KEYS: u8 = 2;

/// The first byte of a stored checkpoint whose cursor has `most_replicas`.
const WITH_REPLICAS: u8 = 3;

/// The first byte of a stored checkpoint whose cursor has `undecided_through`.
const WITH_TIMESTAMP: u8 = 4;

impl Checkpoint {
    /// Encodes the checkpoint for storage: a format byte, the fields and a checksum.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let WatchCursor { cluster, ring, caught_up_at, logs, most_replicas, undecided_through } =
            &self.cursor;
        let positions = (cluster, ring, caught_up_at, logs);
        let mut bytes = match (&self.undecided[..], most_replicas, undecided_through) {
            ([], None, None) => codec::encode(&(CURSOR_ONLY, positions)),
            (keys, None, None) => codec::encode(&(WITH_KEYS, positions, keys)),
            (keys, Some(_), None) => codec::encode(&(WITH_REPLICAS, positions, keys, most_replicas)),
            (keys, _, Some(_)) => {
                codec::encode(&(WITH_TIMESTAMP, positions, keys, most_replicas, undecided_through))
            }
        };
        bytes.extend(checksum(&bytes));
        bytes
    }

    /// Parses the stored form; `None` if it is corrupt.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Checkpoint> {
        let (body, _) = bytes.split_last_chunk().filter(|(body, sum)| checksum(body) == **sum)?;
        let ((cluster, ring, caught_up_at, logs), undecided, most_replicas, undecided_through) =
            match body.split_first()? {
                (&CURSOR_ONLY, fields) => (codec::decode(fields).ok()?, Vec::new(), None, None),
                (&WITH_KEYS, fields) => {
                    let (positions, keys) = codec::decode(fields).ok()?;
                    (positions, keys, None, None)
                }
                (&WITH_REPLICAS, fields) => {
                    let (positions, keys, most_replicas) = codec::decode(fields).ok()?;
                    (positions, keys, most_replicas, None)
                }
                (&WITH_TIMESTAMP, fields) => codec::decode(fields).ok()?,
                _ => return None,
            };
        Some(Checkpoint {
            cursor: WatchCursor { cluster, ring, caught_up_at, logs, most_replicas, undecided_through },
            undecided,
        })
    }
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    (xxh3_64(bytes) as u32).to_le_bytes()
}

/// A watch message between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryMessage {
    /// Queries the receiver's change history.
    Ask {
        request: RequestId,
        /// The data directory that the query's LSN belongs to. If the receiver now has a different directory,
        /// that LSN is meaningless, and the reply begins at the start of the receiver's log.
        directory: Option<Incarnation>,
        query: HistoryQuery,
    },
    /// Reply to `Ask`.
    Reply {
        request: RequestId,
        /// The sender's data directory.
        directory: Incarnation,
        reply: HistoryReply,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One checkpoint in each format, with its stored form.
    fn samples() -> Vec<(Checkpoint, Vec<u8>)> {
        let log = LogCursor { directory: Some(Incarnation(1)), position: Some(Lsn(9)), gap_at: None };
        let checkpoint = |keys: &[&'static str], most_replicas, undecided_through| Checkpoint {
            cursor: WatchCursor {
                cluster: ClusterId(7),
                ring: RingVersion::FIRST,
                caught_up_at: WallTime(5),
                logs: [(NodeId(3), log)].into(),
                most_replicas,
                undecided_through,
            },
            undecided: keys.iter().copied().map(Bytes::from).collect(),
        };
        let from_hex = |line: &str| {
            (0..line.len()).step_by(2).map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap()).collect()
        };
        let stored = include_str!("../../../tests/golden/watch-cursors.hex").lines().map(from_hex);
        let checkpoints = [
            checkpoint(&[], None, None),
            checkpoint(&["k"], None, None),
            checkpoint(&["k"], Some(5), None),
            checkpoint(&["k"], Some(5), Some(Timestamp(6))),
        ];
        checkpoints.into_iter().zip(stored).collect()
    }

    #[test]
    fn stored_cursors_keep_their_formats() {
        let formats = Vec::from_iter(samples().iter().map(|(_, bytes)| bytes[0]));
        assert_eq!(formats, [CURSOR_ONLY, WITH_KEYS, WITH_REPLICAS, WITH_TIMESTAMP]);
        for (checkpoint, bytes) in samples() {
            assert_eq!(checkpoint.to_bytes(), bytes);
            assert_eq!(Checkpoint::from_bytes(&bytes), Some(checkpoint));
        }
    }

    #[test]
    fn every_bit_flip_and_truncation_of_a_stored_cursor_is_detected() {
        for (_, bytes) in samples() {
            for bit in 0..8 * bytes.len() {
                let mut corrupt = bytes.clone();
                corrupt[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(Checkpoint::from_bytes(&corrupt), None);
                assert_eq!(Checkpoint::from_bytes(&bytes[..bit / 8]), None);
            }
        }
    }
}
