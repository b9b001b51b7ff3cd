//! Messages for direct reads, in which the client asks the replicas itself instead of using a coordinator.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::boot::LogProgress;
use super::client::ReadAnswer;
use crate::causality::{ContextToken, RecordHash, Revision, Sibling};
use crate::id::{Lsn, NodeId};
use crate::ring::version::RingVersion;
use crate::ring::view::SlotDigest;
use crate::time::WallTime;

/// The most keys in one [`DirectRead`].
pub const KEYS_MAX: usize = 128;

/// Asks one replica for its local records of a *vector* of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectRead {
    pub keys: Vec<DirectKey>,
    /// Whether to return the values as well as the hashes.
    pub wants_values: bool,
    /// Whether no later read may return an older state.
    pub atomic: bool,
    /// Whether the values come with their revision, as for a [peek](super::client::ReadMode::Peek).
    pub peeks: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectKey {
    pub key: Bytes,
    /// The reply for this key, if the server has decided it before the node sees the request.
    #[serde(skip)]
    pub skipped: Option<Skipped>,
}

impl DirectRead {
    pub fn new(keys: impl IntoIterator<Item = Bytes>, wants_values: bool, atomic: bool) -> DirectRead {
        let keys = keys.into_iter().map(|key| DirectKey { key, skipped: None }).collect();
        DirectRead { keys, wants_values, atomic, peeks: false }
    }

    /// The key of a vector of one. Only such a read may wait for the disk or the reply budget, because it delays
    /// no other key.
    #[must_use]
    pub fn lone_key(&self) -> Option<&Bytes> {
        if let [DirectKey { key, skipped: None }] = &self.keys[..] { Some(key) } else { None }
    }

    /// Skips the remaining keys for which `is_skipped` returns true.
    pub fn skip(&mut self, why: Skipped, mut is_skipped: impl FnMut(&Bytes) -> bool) {
        for DirectKey { key, skipped } in &mut self.keys {
            *skipped = skipped.or_else(|| is_skipped(key).then_some(why));
        }
    }
}

/// One replica's reply to a [`DirectRead`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectReply {
    /// The replica's id. A name would be ambiguous, because a node may have the same name as a member that it
    /// replaced.
    pub node: NodeId,
    /// For an atomic read, the replica's node time, if it knows it.
    pub time: Option<WallTime>,
    pub position: Position,
    /// One result for each key, in request order.
    pub keys: Vec<Result<Held, Skipped>>,
}

/// How far a replica has got when it replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub log: LogProgress,
    pub ring: RingVersion,
}

impl Position {
    /// Whether the replica already had the record `held` when it reported this position. `now` is its position in the reply
    /// with `held`. Under another ring version, its record may not have counted towards a majority.
    #[must_use]
    pub fn includes(self, held: &Held, now: Position) -> bool {
        planted!(RecentChangesUnnoticed => return true);
        (self.log.nonce, self.ring) == (now.log.nonce, now.ring) && held.changed_by <= self.log.position
    }
}

/// Why a reply has no state for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Skipped {
    /// The key needs a coordinator.
    Declined,
    /// The record is not cached, not synced or too large, and would delay the other keys. Ask for it alone.
    Later,
}

/// One replica's durable state of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The replica's hash of the configuration of the key's slot.
    pub digest: SlotDigest,
    /// The size of a majority in that configuration.
    pub majority: u8,
    /// The hash of the replica's record; [`RecordHash::ABSENT`] if it has none.
    pub hash: RecordHash,
    /// The record has not changed after this entry of the replica's log.
    pub changed_by: Lsn,
    /// The values, if they were requested and the key needs no coordinator.
    pub shown: Option<Shown>,
}

/// The client-visible part of a record. The fields match those of [`ReadAnswer`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    /// The concurrent values.
    pub values: Vec<Sibling>,
    /// Whether the key was deleted.
    pub deleted: bool,
    /// The causal context for the next write.
    pub context: Option<ContextToken>,
    /// When the newest value expires.
    pub expires: Option<WallTime>,
    /// When each of the other values expires.
    pub others_expire: Vec<Option<WallTime>>,
    /// Whether the only value is a lease.
    pub is_lease: bool,
    pub revision: Option<Revision>,
}

/// Combines the replies for one key on the client, each with its [node](DirectReply::node) and [time](DirectReply::time).
/// Returns the result if the replies come from a majority and agree on
/// both the record hash and the slot digest, and no value has expired by the time of any of them.
#[must_use]
pub fn agreed(states: impl IntoIterator<Item = (NodeId, Option<WallTime>, Held)>) -> Option<ReadAnswer> {
    let (mut first, mut values, mut replies) = (None, None, Vec::new());
    let mut latest = None;
    for (node, time, Held { digest, majority, hash, shown, .. }) in states {
        planted!(DirectRepliesNotCompared => let hash = Default::default());
        if *first.get_or_insert((digest, hash, majority)) != (digest, hash, majority)
            || replies.contains(&node)
        {
            return None;
        }
        replies.push(node);
        (values, latest) = (values.or(shown), latest.max(time));
    }
    let ((_, _, majority), Shown { values, deleted, context, expires, others_expire, is_lease, revision }) =
        (first?, values?);
    let is_live = others_expire.iter().chain([&expires]).flatten().all(|at| Some(*at) > latest);
    (is_live && replies.len() >= usize::from(majority)).then_some(ReadAnswer {
        available: true,
        values,
        deleted,
        context,
        replies,
        problem: None,
        expires,
        others_expire,
        is_lease,
        // Only a coordinator may say that a value has expired.
        has_expired: false,
        revision,
        fields: Vec::new(),
    })
}
