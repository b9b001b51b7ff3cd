//! The messages of watches. Links of version 1 do not carry them.
//!
//! ```text
//! client ──PollChanges { cursor }──▶ node      any node; it keeps nothing between two polls
//! node   ──Ask { Changes }─────────▶ members   what have you logged behind the cursor?
//! node   ──Ask { Snapshot }────────▶ owners    what did you hold of these keys at the cursor?
//! client ◀─ChangePage { cursor }──── node
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::client::ReadAnswer;
use crate::protocol::codec;
use crate::protocol::id::{ClusterId, Incarnation, NodeId, RequestId};
use crate::protocol::ring::version::RingVersion;
use crate::protocol::storage::history::{HistoryQuery, HistoryReply};
use crate::protocol::storage::op::Lsn;
use crate::protocol::time::WallTime;

/// A client asks for the next changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollChanges {
    /// The beginning of the keys.
    pub prefix: Bytes,
    /// That of the last page; `None` asks for a cursor of the present.
    pub cursor: Option<WatchCursor>,
}

/// The changes behind a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePage {
    /// The changes; those of one key in causal order.
    pub changes: Vec<KeyChange>,
    /// Keys that may have changed further. The client reads them before it goes on.
    pub undecided: Vec<Bytes>,
    /// For the next poll.
    pub cursor: WatchCursor,
    /// Whether changes behind the client's cursor are forgotten. The new cursor is one of the present.
    pub is_reset: bool,
    /// Whether the next poll will find more at once.
    pub has_more: bool,
}

/// A key after a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChange {
    /// The key.
    pub key: Bytes,
    /// What a read would have returned, without `expires`, which its frozen encoding lacks.
    state: ReadAnswer,
    expires: Option<WallTime>,
}

impl KeyChange {
    /// The change after which a read of `key` returns `state`.
    #[must_use]
    pub fn new(key: Bytes, mut state: ReadAnswer) -> KeyChange {
        state.others_expire.clear();
        KeyChange { key, expires: state.expires.take(), state }
    }

    /// The key, and what a read would have returned.
    #[must_use]
    pub fn into_parts(self) -> (Bytes, ReadAnswer) {
        (self.key, ReadAnswer { expires: self.expires, ..self.state })
    }
}

/// How far a watch has read the log of each member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchCursor {
    /// The cluster.
    pub cluster: ClusterId,
    /// The ring whose members these are.
    pub ring: RingVersion,
    /// When the watch last had every committed write, in node time.
    pub caught_up_at: WallTime,
    /// The positions.
    pub logs: BTreeMap<NodeId, LogCursor>,
}

/// How far a watch has read one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCursor {
    /// The incarnation in which the node's data directory was created; `None` if the node has not answered yet.
    pub directory: Option<Incarnation>,
    /// The last entry that was read; `None` if the node has not answered since the watch began.
    pub position: Option<Lsn>,
    /// When the watch skipped entries, until the other owners have made up for them.
    pub gap_at: Option<WallTime>,
}

/// The first byte of a stored cursor.
const CURSOR_FORMAT: u8 = 1;

impl WatchCursor {
    /// The form in which clients store it: format, fields, checksum.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![CURSOR_FORMAT];
        codec::encode_into(self, &mut bytes);
        bytes.extend(checksum(&bytes));
        bytes
    }

    /// Reads a stored cursor; `None` if it is damaged.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<WatchCursor> {
        let (body, _) = bytes.split_last_chunk().filter(|(body, sum)| checksum(body) == **sum)?;
        codec::decode(body.strip_prefix(&[CURSOR_FORMAT])?).ok()
    }
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    (xxh3_64(bytes) as u32).to_le_bytes()
}

/// A message between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryMessage {
    /// Asks about the receiver's history.
    Ask {
        /// Comes back with the answer.
        request: RequestId,
        /// The data directory whose log the position refers to. A node with another one answers from its beginning.
        directory: Option<Incarnation>,
        /// The question.
        query: HistoryQuery,
    },
    /// Answers `Ask`.
    Reply {
        /// Of the `Ask`.
        request: RequestId,
        /// The sender's data directory.
        directory: Incarnation,
        /// The answer.
        reply: HistoryReply,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_and_every_cut_of_a_stored_cursor_is_noticed() {
        let log = LogCursor { directory: Some(Incarnation(1)), position: Some(Lsn(9)), gap_at: None };
        let cursor = WatchCursor {
            cluster: ClusterId(7),
            ring: RingVersion::FIRST,
            caught_up_at: WallTime(5),
            logs: [(NodeId(3), log)].into(),
        };
        let bytes = cursor.to_bytes();
        assert_eq!(WatchCursor::from_bytes(&bytes), Some(cursor));
        for bit in 0..8 * bytes.len() {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(WatchCursor::from_bytes(&damaged), None);
            assert_eq!(WatchCursor::from_bytes(&bytes[..bit / 8]), None);
        }
    }
}
