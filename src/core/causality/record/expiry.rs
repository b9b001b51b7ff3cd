//! Values with a time to live (TTL).
//!
//! A value's expiry time never changes and is merged along with the value, so merging needs no clock. Expired
//! values are filtered out only when a record is shown to a client.
//!
//! The expiry time is the start of the operation plus the TTL, so it is the same for all attempts of a write.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{Parts, Record, Sibling};
use crate::causality::Dot;
use crate::time::WallTime;

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    pub(super) dot: Dot,
    /// The expiry time, in node time.
    pub(super) at: WallTime,
    /// Whether the value is a [lease](super::lease).
    pub(super) is_lease: bool,
}

impl Expiry {
    /// The expiry of a value that is not a lease.
    pub(super) fn new(dot: Dot, at: WallTime) -> Expiry {
        Expiry { dot, at, is_lease: false }
    }
}

impl Record {
    /// Whether any of the values has an expiry time.
    #[must_use]
    pub fn has_expiry(&self) -> bool {
        !self.parts.expiries.is_empty()
    }

    /// Whether any value expires within this span of node time.
    #[must_use]
    pub fn expires_within(&self, span: RangeInclusive<WallTime>) -> bool {
        self.parts.expiries.iter().any(|expiry| span.contains(&expiry.at))
    }

    /// The node time at which the last value expires, or zero for a tombstone. Returns `None` if any value
    /// never expires, and under a lock or decision.
    #[must_use]
    pub fn gone_from(&self) -> Option<WallTime> {
        let Parts { siblings, expiries, .. } = &*self.parts;
        let values = siblings.iter().filter(|sibling| sibling.value.is_some()).count();
        planted!(CollectedWithExpiredSibling if self.has_expiry() => let values = expiries.len());
        let last = expiries.iter().map(|expiry| expiry.at).max().unwrap_or_default();
        let is_final = !self.has_late_increments() && self.lock().is_none();
        planted!(GcIgnoresLocks => let is_final = !self.has_late_increments());
        (!self.is_empty() && is_final && values == expiries.len()).then_some(last)
    }

    /// When `value` expires, in node time. Returns `None` if any sibling with this value never expires.
    ///
    /// `value` is one of the values in `shown`, this record [as a client sees it](Record::shown_at). It may
    /// differ from the stored value, because it includes a counter's increments.
    #[must_use]
    pub fn expiry_of(&self, value: &Bytes, shown: &Record) -> Option<WallTime> {
        let sibling = shown.siblings().iter().find(|sibling| sibling.value.as_ref() == Some(value))?;
        self.expiries_of(std::slice::from_ref(sibling), shown).pop()?
    }

    /// Like [`expiry_of`](Record::expiry_of), for each of these siblings of `shown`.
    #[doc(hidden)]
    #[must_use]
    pub fn expiries_of(&self, values: &[Sibling], shown: &Record) -> Vec<Option<WallTime>> {
        let mut latest = BTreeMap::new();
        for sibling in shown.siblings() {
            let at = self.parts.expiry_of(sibling.dot);
            let known = latest.entry(shown.content_of(sibling)).or_insert(at);
            *known = known.zip(at).map(|(known, at)| known.max(at));
        }
        values.iter().map(|sibling| *latest.get(&shown.content_of(sibling))?).collect()
    }
}

impl Parts {
    pub(super) fn expiry_of(&self, dot: Dot) -> Option<WallTime> {
        self.expiries.binary_search_by_key(&dot, |expiry| expiry.dot).ok().map(|at| self.expiries[at].at)
    }

    /// Updates the list of expiry times: adds those in `more`, and drops those whose values are gone.
    pub(super) fn settle_expiries(&mut self, more: &[Expiry]) {
        let Parts { siblings, expiries, .. } = self;
        if expiries.is_empty() && more.is_empty() {
            return;
        }
        for expiry in more {
            if let Err(place) = expiries.binary_search_by_key(&expiry.dot, |known| known.dot) {
                expiries.insert(place, *expiry);
            }
        }
        expiries.retain(|expiry| siblings.get(expiry.dot).is_some_and(|sibling| sibling.value.is_some()));
    }
}
