//! Messages for direct reads, in which the client asks the replicas itself instead of using a coordinator.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::client::{Answer, ReadAnswer};
use crate::causality::{ContextToken, RecordHash, Sibling};
use crate::id::NodeId;
use crate::ring::view::SlotDigest;
use crate::time::WallTime;

/// Asks one replica for its local record of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectRead {
    pub key: Bytes,
    /// Whether to return the values as well as the hash.
    pub wants_values: bool,
    /// Whether no later read may return an older state.
    pub atomic: bool,
}

/// One replica's durable state of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectReply {
    /// The replica's id. A name would be ambiguous, because a node may have the same name as a member that it
    /// replaced.
    pub node: NodeId,
    /// The replica's hash of the configuration of the key's slot.
    pub digest: SlotDigest,
    /// The size of a majority in that configuration.
    pub majority: u8,
    /// The hash of the replica's record; [`RecordHash::ABSENT`] if it has none.
    pub hash: RecordHash,
    /// The values, if they were requested and the key needs no coordinator.
    pub shown: Option<Shown>,
    /// For an atomic read, the replica's node time, if it knows it.
    pub time: Option<WallTime>,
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
}

/// Combines the replies on the client. Returns the result if the replies come from a majority and agree on
/// both the record hash and the slot digest, and no value has expired by the time of any of them.
#[must_use]
pub fn agreed(answers: impl IntoIterator<Item = Answer>) -> Option<ReadAnswer> {
    let (mut first, mut values, mut replies) = (None, None, Vec::new());
    let mut latest = None;
    for answer in answers {
        let Answer::Direct(Some(DirectReply { node, digest, majority, hash, shown, time })) = answer else {
            return None;
        };
        planted!(DirectRepliesNotCompared => let hash = Default::default());
        if *first.get_or_insert((digest, hash, majority)) != (digest, hash, majority)
            || replies.contains(&node)
        {
            return None;
        }
        replies.push(node);
        (values, latest) = (values.or(shown), latest.max(time));
    }
    let ((_, _, majority), Shown { values, deleted, context, expires, others_expire }) = (first?, values?);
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
        revision: None,
        fields: Vec::new(),
    })
}
