//! Messages for listing keys in order.
//!
//! ```text
//! client ──ListKeys────────────▶ node      any node; it need not store any of the keys
//! node   ──KeysMessage::Ask────▶ replicas  of all slots
//! node   ◀─KeysMessage::Page──── replica   its keys in the range, once they are durable
//! client ◀─ListedKeys─────────── node      once R replicas of every slot have replied
//! ```

use std::cmp::Ordering;
use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::boot::LogProgress;
use super::client::Level;
use crate::causality::KeyState;
use crate::id::RequestId;
use crate::ring::slot_set::SlotSet;
use crate::ring::view::SlotDigest;

/// The maximum number of keys in a response.
pub const KEYS_MAX: u32 = 1_000;

/// A page of keys, from a disk or from a node, ends with the key that brings it to this size.
pub const KEY_PAGE_BYTES_MAX: usize = 256 << 10;

/// A client's request for the keys in a range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListKeys {
    pub range: KeyRange,
    /// The maximum number of keys to return, capped at [`KEYS_MAX`].
    pub keys_max: u32,
    /// Whether keys with an unexpired TTL count as decided. Watches leave this unset, to find the keys that expire.
    pub judges_expiry: bool,
    /// How many replicas of each slot must reply.
    pub r: Level,
    /// Whether deleted keys are listed, as undecided. The replicas that reply may hold different tombstones, and a delete
    /// that only one of them has leaves its value readable on the others.
    pub includes_deleted: bool,
}

/// The first keys of the range. The page may be short, or even empty, although the range has more keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedKeys {
    /// In the range's order.
    pub keys: Vec<Bytes>,
    /// The positions in `keys` of keys that may not exist. The replicas disagree, or one of them
    /// [cannot tell](KeyState::Mixed). The client must read such a key to find out whether it exists.
    pub undecided: Vec<u32>,
    /// The page covers the range up to and including this key; `None` if it covers the whole range.
    pub through: Option<Bytes>,
}

/// A page of a listing that may leave out slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AvailableKeys {
    pub listed: ListedKeys,
    /// The slots that had too few replicas. The page has none of their keys.
    pub gaps: SlotSet,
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
        progress: LogProgress,
    },
}

/// A range of keys across all slots, and the order in which to list them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The inclusive lower bound; empty for none.
    pub from: Bytes,
    /// The exclusive upper bound; `None` for none.
    pub to: Option<Bytes>,
    /// Descending instead of ascending byte order.
    pub reverse: bool,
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
        KeyRange { from: Bytes::copy_from_slice(prefix), to, reverse: false }
    }

    /// The bounds, which are never crossed.
    #[must_use]
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let to = self.to.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(&to.max(&self.from)[..]));
        (Bound::Included(&self.from[..]), to)
    }

    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.from && self.to.as_ref().is_none_or(|to| key < to)
    }

    /// Compares two keys in the range's order.
    #[must_use]
    pub fn compare(&self, one: &[u8], other: &[u8]) -> Ordering {
        if self.reverse { other.cmp(one) } else { one.cmp(other) }
    }

    /// Iterates over ascending items in the range's order.
    pub fn walk<I: DoubleEndedIterator>(&self, mut ascending: I) -> impl Iterator<Item = I::Item> + use<I> {
        let reverse = self.reverse;
        std::iter::from_fn(move || if reverse { ascending.next_back() } else { ascending.next() })
    }

    /// Whether a page that ends at `through` gets as far as `key`.
    #[must_use]
    pub fn reaches(&self, through: Option<&Bytes>, key: &[u8]) -> bool {
        through.is_none_or(|through| self.compare(key, through).is_le())
    }

    /// The end of the page that ends first; `None` if all of them cover the whole range.
    pub fn first_end(&self, ends: impl IntoIterator<Item = Option<Bytes>>) -> Option<Bytes> {
        ends.into_iter().flatten().min_by(|one, other| self.compare(one, other))
    }

    /// The part of the range that follows `key`.
    #[must_use]
    pub fn after(mut self, key: &[u8]) -> KeyRange {
        if self.reverse {
            self.to = self.to.into_iter().chain([Bytes::copy_from_slice(key)]).min();
        } else {
            self.from = self.from.max([key, b"\0"].concat().into());
        }
        self
    }
}

/// A page of the keys stored on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// Keys in order, each with a summary of whether its siblings are values or deletions.
    pub keys: Vec<(Bytes, KeyState)>,
    /// The page covers the range up to and including this key; `None` if it covers the whole range.
    pub through: Option<Bytes>,
    /// The slots that the node cannot read, for example while it rebuilds them. The page says nothing about their keys.
    pub gaps: SlotSet,
}
