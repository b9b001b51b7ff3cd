//! The requests of an atomic update (read-modify-write).
//!
//! ```text
//! fetch the state ──▶ compute the next state ──▶ replace it, if the revision still matches ──▶ done
//!                               ▲                              │
//!                               └── refused, with the state ◀──┘
//! ```
//!
//! See `docs/design/atomic-updates.md`.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Expected, Revision};
use starling_core::time::WallTime;
use starling_core::wire::client::{ReadAnswer, Replace, Written};

use crate::results::reading::Reading;

/// The reservation that a client asks for after one conflict. Each further conflict quadruples it, until it
/// is long enough for the client's round trip.
/// A nearby client thus commits within two passes through the key's queue, and one that needs a second, within
/// five.
const RESERVATION_MIN: Duration = Duration::from_millis(16);

/// A state that a key has had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// The newest value, or `None` if the key is absent.
    pub(crate) value: Option<Bytes>,
    /// When the value expires, in node time.
    pub(crate) expires: Option<WallTime>,
    pub(crate) revision: Revision,
    /// Whether the key has other values besides `value`, its newest.
    pub(crate) has_siblings: bool,
    pub(crate) is_lease: bool,
    /// Whether the key still stores a value that has expired.
    pub(crate) has_expired: bool,
}

impl Snapshot {
    /// Returns `None` if the response has no revision.
    pub(crate) fn of(found: &ReadAnswer) -> Option<Snapshot> {
        Some(Snapshot {
            value: found.values.last().and_then(|newest| newest.value.clone()),
            expires: found.expires,
            revision: found.revision?,
            has_siblings: found.values.len() > 1,
            is_lease: found.is_lease,
            has_expired: found.has_expired,
        })
    }

    /// The state that a peek or a lock has found.
    pub(crate) fn of_reading(reading: &Reading) -> Snapshot {
        Snapshot {
            value: reading.values().last().cloned(),
            expires: reading.expiries().last().flatten(),
            revision: reading.revision.map_or(Revision::UNWRITTEN, Revision::in_any_epoch),
            has_siblings: reading.values().len() > 1,
            is_lease: reading.is_lease,
            has_expired: reading.has_expired,
        }
    }

    /// Whether the key has a value or a tombstone. Only then can the revision prove that nothing has changed.
    #[must_use]
    pub(crate) fn is_written(&self) -> bool {
        self.revision != Revision::UNWRITTEN
    }
}

/// Builds one client's requests for one key, and tracks what the responses say about the key.
#[derive(Debug, Default)]
pub(crate) struct Updater {
    snapshot: Option<Snapshot>,
    /// The number of consecutive writes that were refused.
    conflicts: u32,
    /// Whether the snapshot is a [guess](super::recent), whose refusal is no conflict.
    is_guess: bool,
}

impl Updater {
    pub(crate) fn guessing(snapshot: Option<Snapshot>) -> Updater {
        Updater { snapshot, conflicts: 0, is_guess: true }
    }

    /// The latest known state. Another client may have replaced it since.
    #[must_use]
    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    /// The request that replaces the [snapshot](Updater::snapshot). The expiry
    /// is an absolute time, so that a TTL does not drift when an update keeps it.
    #[must_use]
    pub(crate) fn replace(&self, value: Option<Bytes>, expires: Option<WallTime>) -> Replace {
        let revision = self.snapshot.as_ref().map_or(Revision::UNWRITTEN, |snapshot| snapshot.revision);
        let reserve = match self.conflicts.checked_sub(1) {
            Some(more) => {
                RESERVATION_MIN.saturating_mul(4_u32.saturating_pow(more)).min(Replace::RESERVATION_MAX)
            }
            None => Duration::ZERO,
        };
        Replace { expected: Expected::Revision(revision), value, expires, reserve }
    }

    pub(crate) fn on_fetched(&mut self, found: &ReadAnswer) {
        *self = Updater { snapshot: Snapshot::of(found), ..Updater::default() };
    }

    /// Handles the final response to `request`: a commit, or a refusal that holds for all attempts. Returns
    /// whether the request was applied.
    pub(crate) fn on_response(&mut self, request: Replace, response: &Written) -> bool {
        let is_applied = response.dot.is_some();
        let was_guess = std::mem::take(&mut self.is_guess);
        self.conflicts = if is_applied || was_guess { 0 } else { self.conflicts.saturating_add(1) };
        self.snapshot = match &response.found {
            Some(found) => Snapshot::of(found),
            None => {
                let Replace { expected, value, expires, .. } = request;
                let is_lease = expected != Expected::Anything
                    && expires.is_some()
                    && self.snapshot.as_ref().is_some_and(|before| before.is_lease && before.value == value);
                let revision = response.dot.map(|dot| Revision::of_writes(&[(dot, value.is_some())]));
                let (has_siblings, has_expired) = (false, false);
                revision.map(|revision| Snapshot {
                    value,
                    expires,
                    revision,
                    has_siblings,
                    is_lease,
                    has_expired,
                })
            }
        };
        is_applied
    }
}
