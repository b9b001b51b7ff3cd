//! The state that an atomic update reads and changes.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Revision, number_in};
use starling_core::time::WallTime;
use starling_core::wire::client::{Code, Problem};

use super::updater::Snapshot;
use crate::error::WriteError;
use crate::results::reading::Reading;

/// A key's value and expiry time, as seen by an [atomic update](crate::AtomicKey::update).
///
/// All times are in *node time*, the cluster's wall clock, so the local clock does not matter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AtomicEntry {
    value: Option<Bytes>,
    expires: Option<WallTime>,
    now: WallTime,
    /// The stored value, if it is a lease.
    lease: Option<Bytes>,
    /// The revision of the stored state that the entry started from, if it has a value or a tombstone.
    pub(crate) revision: Option<Revision>,
    pub(crate) is_changed: bool,
    /// Whether a change would also replace other, older values.
    pub(crate) has_siblings: bool,
    /// Whether the key stores an expired value. A node whose time is a little behind still shows it, so a delete must write.
    has_expired: bool,
}

impl AtomicEntry {
    /// Creates an entry that belongs to no key, for example to test an update function.
    #[must_use]
    pub fn new(value: Option<Bytes>, expires: Option<WallTime>, now: WallTime) -> AtomicEntry {
        let expires = expires.filter(|_| value.is_some());
        AtomicEntry {
            value,
            expires,
            now,
            lease: None,
            revision: None,
            is_changed: false,
            has_siblings: false,
            has_expired: false,
        }
    }

    pub(crate) fn of(snapshot: &Snapshot, now: WallTime) -> AtomicEntry {
        let revision = snapshot.is_written().then_some(snapshot.revision);
        AtomicEntry {
            lease: snapshot.is_lease.then(|| snapshot.value.clone()).flatten(),
            revision,
            has_siblings: snapshot.has_siblings,
            has_expired: snapshot.has_expired,
            ..AtomicEntry::new(snapshot.value.clone(), snapshot.expires, now)
        }
    }

    /// The entry of a key that is no map, for a function that only reads.
    #[doc(hidden)]
    #[must_use]
    pub fn of_reading(reading: &Reading, now: WallTime) -> AtomicEntry {
        let mut entry =
            AtomicEntry::new(reading.values().last().cloned(), reading.expiries().last().flatten(), now);
        entry.has_siblings = reading.values().len() > 1;
        entry
    }

    /// Applies the changes that a function made to a copy of this entry. The function may also have assigned
    /// a different entry to its argument, which must not hide the changes made earlier in the batch.
    pub(crate) fn adopt(&mut self, draft: AtomicEntry) -> Result<(), WriteError> {
        draft.check_siblings()?;
        self.is_changed |= draft.is_changed || draft.expires != self.expires || draft.value != self.value;
        self.has_siblings &= !self.is_changed;
        (self.value, self.expires) = (draft.value, draft.expires);
        Ok(())
    }

    /// Refuses a change that keeps the newest of the key's concurrent values, and so would drop the others.
    #[doc(hidden)]
    pub fn check_siblings(&self) -> Result<(), WriteError> {
        if self.is_changed && self.has_siblings { Err(WriteError::concurrent_values()) } else { Ok(()) }
    }

    /// Returns whether the key has concurrent values besides [`value`](AtomicEntry::value), which is the newest.
    #[must_use]
    pub fn has_siblings(&self) -> bool {
        self.has_siblings
    }

    /// Returns the value, or `None` if the key is absent or has expired.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        self.value.as_ref()
    }

    /// Within an update, returns whether the value is a held [lease](crate::Lease).
    #[doc(hidden)]
    #[must_use]
    pub fn is_lease(&self) -> bool {
        self.expires.is_some() && self.lease == self.value
    }

    /// Returns when the value expires, or `None` if it has no TTL or there is no value.
    #[must_use]
    pub fn expires(&self) -> Option<WallTime> {
        self.expires
    }

    /// Returns the time left until the value [expires](AtomicEntry::expires).
    #[must_use]
    pub fn ttl(&self) -> Option<Duration> {
        self.expires.map(|at| Duration::from_millis(at.0.saturating_sub(self.now.0)))
    }

    /// Returns the node time. It does not advance while an update function runs.
    #[must_use]
    pub fn now(&self) -> WallTime {
        self.now
    }

    /// Within an update, returns whether the key has been neither written nor deleted, and has not expired,
    /// since it had this [revision](crate::AtomicKey::revision). Returns `false` if that cannot be proved,
    /// as when the key's tombstone has been garbage-collected.
    #[must_use]
    pub fn is_unchanged_since(&self, revision: Revision) -> bool {
        !self.is_changed && self.revision == Some(revision)
    }

    /// Replaces the value, and keeps the expiry time.
    pub fn set(&mut self, value: impl Into<Bytes>) {
        self.value = Some(value.into());
        self.is_changed = true;
    }

    /// Replaces the value, its expiry time and any concurrent values.
    pub fn overwrite(&mut self, value: impl Into<Bytes>, expires: Option<WallTime>) {
        self.delete();
        self.set(value);
        self.set_expires(expires);
    }

    /// Deletes the value, along with its expiry time and any concurrent values.
    pub fn delete(&mut self) {
        starling_core::planted!(ExpiredValuesNotDeleted => self.has_expired = false);
        self.is_changed |= self.value.take().is_some() || self.has_expired;
        (self.expires, self.has_siblings) = (None, false);
    }

    /// Sets or removes the expiry time. A time that has already passed deletes the value. Does nothing if
    /// there is no value.
    pub fn set_expires(&mut self, expires: Option<WallTime>) {
        if expires.is_some_and(|at| at <= self.now) {
            self.delete();
        } else if self.value.is_some() {
            self.is_changed |= self.expires != expires;
            self.expires = expires;
        }
    }

    /// Like [`set_expires`](AtomicEntry::set_expires), but counts from [now](AtomicEntry::now).
    pub fn set_ttl(&mut self, ttl: Option<Duration>) {
        self.set_expires(ttl.map(|ttl| self.now.plus(ttl)));
    }

    /// The function of an [increment](crate::AtomicKey::increment).
    pub(crate) fn add(&mut self, amount: i64, ttl: Option<Duration>) -> Result<i64, WriteError> {
        if self.has_siblings {
            return Err(WriteError::concurrent_values());
        }
        let refusal = |why| WriteError::NotApplied { problem: Problem::new(Code::BadRequest, why) };
        let number = self.value().map_or(Some(0), number_in);
        let number = number.ok_or_else(|| refusal("the value is not a 64-bit integer"))?;
        let sum =
            number.checked_add(amount).ok_or_else(|| refusal("the sum does not fit in a 64-bit integer"))?;
        self.set(sum.to_string());
        if self.expires().is_none() {
            self.set_ttl(ttl);
        }
        Ok(sum)
    }
}
