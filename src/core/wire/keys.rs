//! Messages for listing keys in order. Requires protocol version 2.
//!
//! ```text
//! client ──ListKeys────────────▶ node      any node; it need not store any of the keys
//! node   ──KeysMessage::Ask────▶ replicas  of all slots
//! node   ◀─KeysMessage::Page──── replica   its keys in the range, once they are durable
//! client ◀─ListedKeys─────────── node      once a majority of every slot's replicas has replied
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::boot::LogProgress;
use crate::causality::KeyState;
use crate::id::RequestId;
use crate::ring::view::SlotDigest;

/// The maximum number of keys in a response. The limit is needed because a node handles no other request
/// while it reads the keys from its index.
pub const KEYS_MAX: u32 = 1_000;

/// A client's request for the keys in a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListKeys {
    pub range: KeyRange,
    /// The maximum number of keys to return, capped at [`KEYS_MAX`].
    pub keys_max: u32,
    /// Whether keys with an unexpired TTL count as decided. Watches leave this unset, to find the keys that expire.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub judges_expiry: bool,
}

/// The first keys of the range. The page may be short, or even empty, although the range has more keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedKeys {
    /// In ascending order.
    pub keys: Vec<Bytes>,
    /// The positions in `keys` of keys that may not exist. The replicas disagree, or one of them
    /// [cannot tell](KeyState::Mixed). The client must read such a key to find out whether it exists.
    #[serde(default)]
    pub undecided: Vec<u32>,
    /// The page covers the range up to and including this key; `None` if it covers the whole range.
    pub through: Option<Bytes>,
}

/// A message between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeysMessage {
    /// Requests the keys in a range from the slots that the receiver owns.
    Ask {
        request: RequestId,
        /// The sender's hash of the configuration of the whole ring. The receiver refuses if its own differs.
        digest: SlotDigest,
        range: KeyRange,
        keys_max: u32,
    },
    /// Reply to `Ask`.
    Page {
        request: RequestId,
        page: KeyPage,
        /// The sender's log position, which covers everything in the page.
        #[serde(default)]
        progress: LogProgress,
    },
}

/// A range of keys in byte order, across all slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The inclusive start; empty for no lower bound.
    pub from: Bytes,
    /// The exclusive end; `None` for no upper bound.
    #[serde(default)]
    pub to: Option<Bytes>,
}

impl KeyRange {
    /// The range of keys that start with `prefix`.
    #[must_use]
    pub fn of_prefix(prefix: &[u8]) -> KeyRange {
        let last = prefix.iter().rposition(|byte| *byte < 0xff);
        let to = last.map(|last| {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end.into()
        });
        KeyRange { from: Bytes::copy_from_slice(prefix), to }
    }
}

/// A page of the keys stored on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// Keys in order, each with a summary of whether its siblings are values or deletions.
    pub keys: Vec<(Bytes, KeyState)>,
    /// The page covers the range up to and including this key; `None` if it covers the whole range.
    pub through: Option<Bytes>,
}
