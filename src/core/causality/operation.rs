//! Deduplication of retried writes (Idempotent Receiver).
//!
//! A client uses one [`OperationId`] for all attempts of a write. Each record keeps an [`OperationMark`] for
//! every recent attempt that was applied, so a coordinator can recognise a retry instead of applying it
//! again.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Dot;
use super::short_list::ShortList;
use crate::codec;
use crate::config::CLOCK_SKEW_MAX;
use crate::time::WallTime;

/// How long an operation can be retried. A later attempt is refused with the outcome *unknown*.
pub const OPERATION_LIFETIME: Duration = Duration::from_secs(60);

/// How far an operation's start may be from node time when its first attempt arrives. An operation from the
/// future would push the others out of a record's window, and one from the past would not fit into it.
pub const START_ERROR_MAX: Duration = Duration::from_secs(10);

/// The maximum number of operations that a record remembers. The retry of an older one is refused.
pub const OPERATIONS_MAX: usize = 64;

/// Identifies a client's operation across all its attempts.
///
/// The start time is in *node time*, the time that the nodes agree on. Clients learn it during the
/// handshake, so a client's own clock does not matter. Nodes refuse an id whose start time is too far in the
/// future: a record remembers only the operations that started shortly before its newest one, so such an id
/// would evict all the others.
///
/// Encoded as one `u128`, like a [`Dot`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "u128", into = "u128")]
pub struct OperationId {
    /// When the client started the operation. This field comes first so that operations sort by age.
    pub started: WallTime,
    /// 64 random bits.
    pub nonce: u64,
}

/// The half of a keyed operation's nonce that depends on the request. The other half identifies the idempotency key.
const REQUEST_BITS: u64 = u32::MAX as u64;

impl OperationId {
    /// The operation of one request that has this id as its idempotency key.
    #[doc(hidden)]
    #[must_use]
    pub fn of_request(self, request: &impl Serialize) -> OperationId {
        let key = xxh3_64(&self.nonce.to_le_bytes());
        let request = xxh3_64_with_seed(&codec::encode(request), self.nonce);
        OperationId { nonce: key & !REQUEST_BITS | request & REQUEST_BITS, ..self }
    }

    /// Whether both are [operations](OperationId::of_request) of one idempotency key, but of different requests.
    pub(super) fn reuses_key_of(self, other: OperationId) -> bool {
        planted!(ReusedKeysUnnoticed => return false);
        self != other && self.started == other.started && (self.nonce ^ other.nonce) & !REQUEST_BITS == 0
    }
}

impl From<OperationId> for u128 {
    fn from(operation: OperationId) -> u128 {
        u128::from(operation.nonce) << 64 | u128::from(operation.started.0)
    }
}

impl From<u128> for OperationId {
    fn from(both: u128) -> OperationId {
        OperationId { started: WallTime(both as u64), nonce: (both >> 64) as u64 }
    }
}

impl fmt::Debug for OperationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OperationId({}-{:016x})", self.started.0, self.nonce)
    }
}

/// Records that one attempt of an operation was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OperationMark {
    pub operation: OperationId,
    pub dot: Dot,
}

/// The marks of a key's recent operations.
///
/// The set holds a *window* of operations, with the marks of all their attempts. An operation is in the
/// window if it started within [`OPERATION_LIFETIME`] of the newest operation, and is among the
/// [`OPERATIONS_MAX`] newest. The window is part of the encoding, and decoding rejects marks outside it.
///
/// Sets merge by union and are then pruned to the window. Pruning depends only on the set itself, so the
/// resulting marks are the same for any merge order. The resulting siblings can differ, however: a mark can
/// cause a retry's sibling to be superseded, and in another merge order that mark may already have been
/// pruned. A [`Record`](super::Record) therefore retains some marks outside the window.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Marks")]
pub struct Operations(Marks);

type Marks = ShortList<OperationMark, 2>;

impl Operations {
    /// Adds a mark without pruning. The caller must call [`prune`](Operations::prune) once it has used the
    /// marks.
    pub(super) fn insert(&mut self, mark: OperationMark) {
        if let Err(at) = self.0.binary_search(&mark) {
            self.0.insert(at, mark);
        }
    }

    /// Adds all marks of `other` without pruning. The caller must call [`prune`](Operations::prune) once it
    /// has used the marks.
    pub(super) fn insert_all(&mut self, other: &Operations) {
        if self.0 != other.0 {
            other.0.iter().for_each(|mark| self.insert(*mark));
        }
    }

    /// Whether this set contains every mark of `other`.
    pub(super) fn contains_all(&self, other: &Operations) -> bool {
        // Both lists are sorted, so a single pass is enough.
        let mut own = self.0.iter();
        other.0.len() <= self.0.len() && other.0.iter().all(|mark| own.any(|own| own == mark))
    }

    pub(super) fn contains(&self, mark: &OperationMark) -> bool {
        self.0.binary_search(mark).is_ok()
    }

    pub(super) fn as_slice(&self) -> &[OperationMark] {
        &self.0
    }

    /// Groups the marks by operation, oldest first. Each group holds the known attempts of one operation.
    fn by_operation(&self) -> impl Iterator<Item = &[OperationMark]> {
        self.0.chunk_by(|a, b| a.operation == b.operation)
    }

    /// Drops operations that started before `moment`. The caller guarantees that they can no longer be
    /// retried.
    pub(super) fn forget_before(&mut self, moment: WallTime) {
        self.0.retain(|mark| mark.operation.started >= moment);
    }

    /// Returns the remembered operation from the same [session](super::Session) as `operation`.
    pub(super) fn of_session(&self, operation: OperationId) -> Option<OperationId> {
        self.0.iter().map(|mark| mark.operation).find(|known| super::is_same_session(*known, operation))
    }

    /// Drops an operation. The caller must insert a later one in its place: a full window has to stay full,
    /// or [`may_have_forgotten`](Operations::may_have_forgotten) would overlook the evicted operations.
    pub(super) fn remove(&mut self, operation: OperationId) {
        self.0.retain(|mark| mark.operation != operation);
    }

    /// When the newest operation started.
    #[must_use]
    pub fn newest(&self) -> Option<WallTime> {
        self.0.last().map(|mark| mark.operation.started)
    }

    /// Drops the marks outside the window.
    pub(super) fn prune(&mut self) {
        self.evict().for_each(drop);
    }

    /// Like [`prune`](Operations::prune), but returns the marks.
    pub(super) fn evict(&mut self) -> impl Iterator<Item = OperationMark> {
        let beyond = self.beyond_window();
        self.0.drain(..beyond)
    }

    /// How many of the oldest marks the window excludes.
    fn beyond_window(&self) -> usize {
        let Some(newest) = self.0.last() else { return 0 };
        let floor = newest.operation.started.0.saturating_sub(OPERATION_LIFETIME.as_millis() as u64);
        let mut keep_from = self.0.len();
        let mut distinct = 0;
        while keep_from > 0 {
            let mark = &self.0[keep_from - 1];
            let starts_operation = self.0.get(keep_from).is_none_or(|next| next.operation != mark.operation);
            if starts_operation {
                if mark.operation.started.0 < floor || distinct == OPERATIONS_MAX {
                    break;
                }
                distinct += 1;
            }
            keep_from -= 1;
        }
        keep_from
    }

    /// Returns the dot of a remembered attempt of `operation`. If there are several, returns the lowest; all
    /// attempts are superseded together, so any would do.
    #[must_use]
    pub fn find(&self, operation: OperationId) -> Option<Dot> {
        let at = self.0.partition_point(|mark| mark.operation < operation);
        self.0.get(at).filter(|mark| mark.operation == operation).map(|mark| mark.dot)
    }

    /// Returns the operation that wrote `dot`, if it is still remembered.
    #[must_use]
    pub fn of(&self, dot: Dot) -> Option<OperationId> {
        self.0.iter().find(|mark| mark.dot == dot).map(|mark| mark.operation)
    }

    /// Whether a mark of this operation may have been dropped.
    pub fn may_have_forgotten(&self, operation: OperationId) -> bool {
        let Some((oldest, newest)) = self.0.first().zip(self.0.last()) else { return false };
        let is_full = self.by_operation().count() == OPERATIONS_MAX;
        let floor = newest.operation.started.0.saturating_sub(OPERATION_LIFETIME.as_millis() as u64);
        (is_full && operation < oldest.operation) || operation.started.0 < floor
    }

    /// Whether the marks are so far in the future that an operation that starts at `now` would be forgotten at
    /// once. This happens when clocks that were ahead are corrected.
    #[must_use]
    pub fn are_ahead_of(&self, now: WallTime) -> bool {
        let started = now.plus(START_ERROR_MAX);
        self.newest() > Some(started) && self.may_have_forgotten(OperationId { started, nonce: u64::MAX })
    }

    /// Whether a new operation has to wait, because it is ahead of node time `now` and so is half of the window.
    /// Otherwise one client with a fast clock would push everyone else's operations out as soon as they start.
    #[must_use]
    pub fn is_too_early(&self, operation: OperationId, now: WallTime) -> bool {
        let latest = now.plus(CLOCK_SKEW_MAX);
        let ahead = || self.by_operation().filter(|marks| marks[0].operation.started > latest);
        operation.started > latest && ahead().count() >= OPERATIONS_MAX / 2
    }

    /// All marks, oldest operation first.
    pub fn iter(&self) -> impl Iterator<Item = &OperationMark> {
        self.0.iter()
    }

    /// The number of marks.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no marks.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl TryFrom<Marks> for Operations {
    type Error = &'static str;

    fn try_from(marks: Marks) -> Result<Self, Self::Error> {
        let sorted = marks.windows(2).all(|pair| pair[0] < pair[1]);
        let operations = Operations(marks);
        if sorted && operations.beyond_window() == 0 {
            Ok(operations)
        } else {
            Err("operation marks are not in canonical form")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::id::Actor;
    use crate::time::Timestamp;

    fn mark(started: u64, attempt: u64) -> OperationMark {
        OperationMark {
            operation: OperationId { started: WallTime(started), nonce: started },
            dot: Dot { actor: Actor(attempt), at: Timestamp(started + 1) },
        }
    }

    #[test]
    fn operations_older_than_the_lifetime_are_dropped_with_all_attempts() {
        let mut operations = Operations::default();
        operations.insert(mark(1_000, 1));
        operations.insert(mark(1_000, 2));
        operations.insert(mark(2_000, 1));
        operations.insert(mark(61_500, 1));
        operations.prune();
        assert_eq!(operations.iter().map(|m| m.operation.started.0).collect::<Vec<_>>(), [2_000, 61_500]);
    }

    #[test]
    fn at_most_the_newest_sixty_four_operations_are_kept_with_all_their_attempts() {
        let mut operations = Operations::default();
        for started in 0..70 {
            operations.insert(mark(started, 1));
            operations.insert(mark(started, 2));
            operations.prune();
        }
        assert_eq!(operations.len(), 2 * OPERATIONS_MAX);
        assert_eq!(operations.find(mark(5, 1).operation), None);
        assert_eq!(operations.find(mark(6, 1).operation), Some(mark(6, 1).dot));
    }

    #[test]
    fn non_canonical_bytes_do_not_decode() {
        let decodes = |marks: &[OperationMark]| codec::decode::<Operations>(&codec::encode(marks)).is_ok();
        assert!(decodes(&[]) && decodes(&[mark(1_000, 1), mark(1_000, 2), mark(61_000, 1)]));
        assert!(!decodes(&[mark(1_000, 2), mark(1_000, 1)]), "unsorted");
        assert!(!decodes(&[mark(1_000, 1), mark(1_000, 1)]), "a duplicate mark");
        assert!(!decodes(&[mark(1_000, 1), mark(61_001, 1)]), "beyond the lifetime");
        let many: Vec<_> = (0..=OPERATIONS_MAX as u64).map(|started| mark(started, 1)).collect();
        assert!(decodes(&many[1..]) && !decodes(&many), "one operation too many");
    }
}
