//! The result of a read.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_core::causality::{FieldTag, Revision, Sibling};
use starling_core::id::NodeId;
use starling_core::time::WallTime;
use starling_core::wire::client::ReadAnswer;
use thiserror::Error;

use super::context::Context;
use crate::positions::Tick;

/// The result of a read: the key's current values, and the context that a write needs to replace them.
///
/// Concurrent writes, for example on both sides of a partition, leave a key with several values (*siblings*).
/// Only the application knows how to merge them, so the store keeps them all until a client writes a value
/// *with the context of a read that returned them*. If your application can use any one of the values, use
/// [`latest`](Reading::latest).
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
    pub(crate) is_lease: bool,
    pub(crate) has_expired: bool,
    fields: Vec<FieldTag>,
    has_skipped: bool,
    /// Set only by a peek that has not found the key busy.
    pub(crate) revision: Option<Revision>,
    /// Set by a peek if a majority had this state from then on.
    pub(crate) unchanged_since: Option<Tick>,
}

/// A key has several concurrent values where one was expected. The field is the number of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the key has {0} concurrent values; merge them with `update`, or pick one with `latest`")]
pub struct Conflict(pub usize);

impl Reading {
    pub(crate) fn new(key: Bytes, answer: ReadAnswer, coordinator: NodeId) -> Reading {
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
            is_lease: answer.is_lease,
            has_expired: answer.has_expired,
            fields: answer.fields,
            has_skipped: false,
            revision: answer.revision,
            unchanged_since: None,
        }
    }

    pub(crate) fn with_skipped(self, has_skipped: bool) -> Reading {
        Reading { has_skipped, ..self }
    }

    /// Returns whether a [watch](crate::Client::watch) may have skipped states of the key before this one, because of
    /// a fault. Always `false` for the result of a get.
    #[must_use]
    pub fn has_skipped(&self) -> bool {
        self.has_skipped
    }

    /// Returns the key that was read.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        self.context.key()
    }

    /// Returns the concurrent values, oldest first. Empty if the key is absent.
    #[must_use]
    pub fn values(&self) -> &[Bytes] {
        &self.values
    }

    /// Returns the key's only value, or `None` if the key is absent. Fails if there are several values.
    pub fn single(&self) -> Result<Option<&Bytes>, Conflict> {
        match self.values.as_slice() {
            [] => Ok(None),
            [value] => Ok(Some(value)),
            several => Err(Conflict(several.len())),
        }
    }

    /// Returns the value with the newest timestamp (last write wins), or `None` if the key is absent or the
    /// newest write is a delete.
    ///
    /// Timestamps come from the clocks of the coordinating nodes, which may differ by half a second. The
    /// choice between two concurrent writes is therefore arbitrary, but every reader makes the same one.
    #[must_use]
    pub fn latest(&self) -> Option<&Bytes> {
        let newest = self.siblings.iter().max_by_key(|sibling| (sibling.dot.at, sibling.dot.actor))?;
        newest.value.as_ref()
    }

    /// Returns the values with the dots of their writes, along with any concurrent deletes. Equal values
    /// appear once, with the dot of the first write.
    #[must_use]
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// Returns whether the key is a [map](crate::Map) with at least one [field](Reading::fields). Its
    /// [values](Reading::values) then have the form `FIELD=VALUE`.
    #[must_use]
    pub fn is_map(&self) -> bool {
        !self.fields.is_empty()
    }

    /// Whether the key is a held [lease](crate::Lease).
    #[doc(hidden)]
    #[must_use]
    pub fn is_lease(&self) -> bool {
        self.is_lease
    }

    /// Returns whether the key has no value.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns whether the key has no value because it was deleted. Tombstones are eventually
    /// garbage-collected, so `false` does not mean that the key was never deleted.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.deleted
    }

    /// Returns the version of the newest value, for use with
    /// [`Condition::Version`](crate::Condition::Version). Later writes have higher versions.
    #[must_use]
    pub fn version(&self) -> Option<u64> {
        self.siblings.last().map(|newest| newest.dot.at.0)
    }

    /// Returns when the [latest](Reading::latest) value expires, or `None` if it has no TTL or there is no
    /// value. See [`Put::ttl`](crate::Put::ttl).
    #[must_use]
    pub fn expires(&self) -> Option<SystemTime> {
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(self.expires?.0))
    }

    /// The expiry time of each value.
    #[doc(hidden)]
    pub fn expiries(&self) -> impl Iterator<Item = Option<WallTime>> {
        let others =
            (1..self.values.len()).map(|number| self.others_expire.get(number - 1).copied().flatten());
        others.chain([self.expires]).take(self.values.len())
    }

    /// Returns the context to pass to a write that replaces these values.
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Like [`context`](Reading::context), but consumes the reading to avoid a clone.
    #[must_use]
    pub fn into_context(self) -> Context {
        self.context
    }

    /// Returns the replicas whose replies were merged.
    #[must_use]
    pub fn replies(&self) -> &[NodeId] {
        &self.replies
    }

    /// Returns the node that coordinated the read or, for a [direct read](crate::Get::coordinated), the
    /// replica that sent the values.
    #[must_use]
    pub fn coordinator(&self) -> NodeId {
        self.coordinator
    }
}

impl From<Reading> for ReadAnswer {
    fn from(reading: Reading) -> ReadAnswer {
        ReadAnswer {
            available: true,
            deleted: reading.deleted,
            context: reading.context.token().cloned(),
            values: reading.siblings,
            replies: reading.replies,
            problem: None,
            expires: reading.expires,
            others_expire: reading.others_expire,
            is_lease: reading.is_lease,
            has_expired: reading.has_expired,
            revision: None,
            fields: reading.fields,
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_core::causality::Dot;
    use starling_core::id::Actor;
    use starling_core::time::Timestamp;

    use super::*;

    fn sibling(actor: u64, at: u64, value: Option<&'static str>) -> Sibling {
        Sibling { dot: Dot { actor: Actor(actor), at: Timestamp(at) }, value: value.map(Bytes::from) }
    }

    fn reading(siblings: Vec<Sibling>) -> Reading {
        let answer = ReadAnswer {
            available: true,
            deleted: false,
            values: siblings,
            context: None,
            replies: vec![],
            problem: None,
            expires: None,
            others_expire: Vec::new(),
            is_lease: false,
            has_expired: false,
            revision: None,
            fields: Vec::new(),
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
    fn reading_converts_back_to_its_response() {
        let answer = ReadAnswer {
            available: true,
            deleted: false,
            values: vec![sibling(1, 5, Some("v")), sibling(2, 9, None)],
            context: Some(Bytes::from("token").into()),
            replies: vec![NodeId(1), NodeId(3)],
            problem: None,
            expires: Some(WallTime(61_000)),
            others_expire: Vec::new(),
            is_lease: false,
            has_expired: false,
            revision: None,
            fields: Vec::new(),
        };
        let reading = Reading::new(Bytes::from("k"), answer.clone(), NodeId(1));
        assert_eq!(reading.expires(), Some(SystemTime::UNIX_EPOCH + Duration::from_secs(61)));
        assert_eq!(ReadAnswer::from(reading), answer);
    }

    #[test]
    fn latest_breaks_ties_of_timestamps_by_actor() {
        let (a, b) = (sibling(1, 5, Some("a")), sibling(2, 5, Some("b")));
        assert_eq!(reading(vec![a.clone(), b.clone()]).latest(), reading(vec![b, a]).latest());
    }
}
