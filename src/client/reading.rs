//! The result of a read.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::context::Context;
use crate::protocol::causality::{ContextToken, Sibling};
use crate::protocol::id::NodeId;
use crate::protocol::time::WallTime;
use crate::protocol::wire::client::{self, Problem};

/// The result of a read: every current value of the key, and the context that a write needs to replace them.
///
/// There is more than one value after concurrent writes, for example on both sides of a partition. The store keeps
/// them all until a client writes one value *with the context of a reading that contained them*: only the application
/// can tell how to merge them. [`latest`](Reading::latest) is for applications to which it does not matter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    context: Context,
    siblings: Vec<Sibling>,
    values: Vec<Bytes>,
    deleted: bool,
    replies: Vec<NodeId>,
    coordinator: NodeId,
    expires: Option<WallTime>,
    others_expire: Vec<Option<WallTime>>,
}

/// The answer of the nodes to a read, for programs that pass answers on. Its fields are those of the first release, since
/// programs may build one; what nodes tell each other has more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadAnswer {
    /// Whether enough owners replied. If not, the rest of the answer is empty.
    pub available: bool,
    /// The concurrent values, oldest dot first. Siblings with equal bytes appear once.
    pub values: Vec<Sibling>,
    /// Whether the key was deleted, not merely absent.
    pub deleted: bool,
    /// For the next write of this key; `None` if no replica knows of it.
    pub context: Option<ContextToken>,
    /// The owners whose replies were merged.
    pub replies: Vec<NodeId>,
    /// Why it is not available.
    pub problem: Option<Problem>,
}

/// A key has several concurrent values where one was expected; the field says how many. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the key has {0} concurrent values; merge them with `update`, or choose with `latest`")]
pub struct Conflict(pub usize);

impl Reading {
    pub(super) fn new(key: Bytes, answer: client::ReadAnswer, coordinator: NodeId) -> Reading {
        let values = answer.values.iter().filter_map(|sibling| sibling.value.clone()).collect();
        Reading {
            context: Context::new(key, answer.context),
            siblings: answer.values,
            values,
            deleted: answer.deleted,
            replies: answer.replies,
            coordinator,
            expires: answer.expires,
            others_expire: answer.others_expire,
        }
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        self.context.key()
    }

    /// The concurrent values, oldest write first. Empty if the key is absent.
    #[must_use]
    pub fn values(&self) -> &[Bytes] {
        &self.values
    }

    /// The value; `None` if the key is absent; an error if there are several.
    pub fn single(&self) -> Result<Option<&Bytes>, Conflict> {
        match self.values.as_slice() {
            [] => Ok(None),
            [value] => Ok(Some(value)),
            several => Err(Conflict(several.len())),
        }
    }

    /// The value with the newest timestamp; `None` if the key is absent.
    ///
    /// The timestamps come from the clocks of the nodes that coordinated the writes, which may differ by half a
    /// second. Of two concurrent writes this is an arbitrary one, but the same for every reader.
    #[must_use]
    pub fn latest(&self) -> Option<&Bytes> {
        let newest = self.siblings.iter().max_by_key(|sibling| (sibling.dot.at, sibling.dot.actor))?;
        newest.value.as_ref()
    }

    /// The values with the dots of their writes, and deletions that are concurrent to them. Several writes of equal
    /// values are one value here, with the dot of the first of them.
    #[must_use]
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// Whether the key has no value.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.values.is_empty()
    }

    /// Whether the key has no value because it was deleted. Tombstones are removed after a while, so `false` does not
    /// mean that the key was never deleted.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.deleted
    }

    /// The version of the newest value, for [`Condition::Version`](super::Condition::Version): later writes have higher ones.
    #[must_use]
    pub fn version(&self) -> Option<u64> {
        self.siblings.last().map(|newest| newest.dot.at.0)
    }

    /// When the [latest](Reading::latest) value expires; `None` if it stays, or there is none. See
    /// [`Put::ttl`](super::Put::ttl).
    #[must_use]
    pub fn expires(&self) -> Option<SystemTime> {
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(self.expires?.0))
    }

    /// When each of the values expires.
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only backups need it"))]
    pub(crate) fn expiries(&self) -> impl Iterator<Item = Option<WallTime>> {
        let others =
            (1..self.values.len()).map(|number| self.others_expire.get(number - 1).copied().flatten());
        others.chain([self.expires]).take(self.values.len())
    }

    /// The context for the write that replaces these values.
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Like [`context`](Reading::context), without a copy.
    #[must_use]
    pub fn into_context(self) -> Context {
        self.context
    }

    /// The owners whose replies were merged.
    #[must_use]
    pub fn replies(&self) -> &[NodeId] {
        &self.replies
    }

    /// The node that coordinated the read; of a [direct](super::Get::coordinated) one, the owner that sent the values.
    #[must_use]
    pub fn coordinator(&self) -> NodeId {
        self.coordinator
    }
}

impl From<Reading> for client::ReadAnswer {
    fn from(reading: Reading) -> client::ReadAnswer {
        client::ReadAnswer {
            available: true,
            deleted: reading.deleted,
            context: reading.context.token().cloned(),
            values: reading.siblings,
            replies: reading.replies,
            problem: None,
            expires: reading.expires,
            others_expire: reading.others_expire,
        }
    }
}

impl From<Reading> for ReadAnswer {
    fn from(reading: Reading) -> ReadAnswer {
        let client::ReadAnswer { available, values, deleted, context, replies, problem, .. } = reading.into();
        ReadAnswer { available, values, deleted, context, replies, problem }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::causality::Dot;
    use crate::protocol::id::Actor;
    use crate::protocol::time::Timestamp;

    fn sibling(actor: u64, at: u64, value: Option<&'static str>) -> Sibling {
        Sibling { dot: Dot { actor: Actor(actor), at: Timestamp(at) }, value: value.map(Bytes::from) }
    }

    fn reading(siblings: Vec<Sibling>) -> Reading {
        let answer = client::ReadAnswer {
            available: true,
            deleted: false,
            values: siblings,
            context: None,
            replies: vec![],
            problem: None,
            expires: None,
            others_expire: Vec::new(),
        };
        Reading::new(Bytes::from("k"), answer, NodeId(1))
    }

    #[test]
    fn latest_is_none_when_the_newest_write_deleted() {
        assert_eq!(reading(vec![]).latest(), None);
        let two = reading(vec![sibling(1, 5, Some("old")), sibling(2, 9, Some("new"))]);
        assert_eq!(two.latest(), Some(&Bytes::from("new")));
        assert_eq!(two.single(), Err(Conflict(2)));
        let deleted = reading(vec![sibling(1, 5, Some("old")), sibling(2, 9, None)]);
        assert_eq!(deleted.latest(), None);
        assert_eq!(deleted.single(), Ok(Some(&Bytes::from("old"))));
    }

    #[test]
    fn reading_converts_back_to_its_answer() {
        let answer = client::ReadAnswer {
            available: true,
            deleted: false,
            values: vec![sibling(1, 5, Some("v")), sibling(2, 9, None)],
            context: Some(Bytes::from("token").into()),
            replies: vec![NodeId(1), NodeId(3)],
            problem: None,
            expires: Some(WallTime(61_000)),
            others_expire: Vec::new(),
        };
        let reading = Reading::new(Bytes::from("k"), answer.clone(), NodeId(1));
        assert_eq!(reading.expires(), Some(SystemTime::UNIX_EPOCH + Duration::from_secs(61)));
        assert_eq!(client::ReadAnswer::from(reading), answer);
    }

    #[test]
    fn latest_breaks_ties_of_timestamps_by_actor() {
        let (a, b) = (sibling(1, 5, Some("a")), sibling(2, 5, Some("b")));
        assert_eq!(reading(vec![a.clone(), b.clone()]).latest(), reading(vec![b, a]).latest());
    }
}
