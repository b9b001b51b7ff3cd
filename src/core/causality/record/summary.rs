//! The facts about a record that listings and tombstone GC need. A store keeps them apart from the record's values.

use super::Record;
use crate::causality::KeyState;
use crate::time::WallTime;

/// The key index rounds an expiry time down by up to this fraction of the TTL, so that a key which is renewed all the
/// time rarely changes its entry.
const TTL_PARTS: u64 = 64;

/// See the [module](self).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSummary {
    /// The record's entry in the key index.
    pub state: IndexState,
    /// See [`Record::due_time`].
    pub due_time: Option<WallTime>,
    /// The start of a plain record's newest operation; zero for a register.
    pub newest_mark: WallTime,
}

impl RecordSummary {
    /// The due time, unless the record is a tombstone.
    #[must_use]
    pub fn value_due_time(self) -> Option<WallTime> {
        self.due_time.filter(|_| self.state != KeyState::Deleted.into())
    }
}

impl Default for RecordSummary {
    /// The summary of an unreadable record. It makes listings and GC read the record, and so notice the corruption.
    fn default() -> RecordSummary {
        let long_ago = WallTime::default();
        RecordSummary { state: KeyState::Mixed.into(), due_time: Some(long_ago), newest_mark: long_ago }
    }
}

/// An entry of the key index. A number below 256 is a [`KeyState`]. Any other is a node time, before which the record has
/// only unexpired values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexState(pub u64);

impl IndexState {
    /// The key's state at this node time, or at an unknown time.
    #[must_use]
    pub fn at(self, now: Option<WallTime>) -> KeyState {
        match u8::try_from(self.0) {
            Ok(state) => state.into(),
            Err(_) if now.is_some_and(|now| now.0 < self.0) => KeyState::Unexpired,
            Err(_) => KeyState::Mixed,
        }
    }
}

impl From<KeyState> for IndexState {
    fn from(state: KeyState) -> IndexState {
        IndexState(u8::from(state).into())
    }
}

impl Record {
    /// See [`RecordSummary`].
    #[must_use]
    pub fn summary(&self) -> RecordSummary {
        let newest_mark = self.operations().newest().filter(|_| !self.is_register()).unwrap_or_default();
        RecordSummary { state: self.index_state(), due_time: self.due_time(), newest_mark }
    }

    /// The record's entry in the key index.
    #[must_use]
    pub fn index_state(&self) -> IndexState {
        let until = self.only_values_until().filter(|until| until.0 > u8::MAX.into());
        until.map_or_else(|| self.key_state().into(), |until| IndexState(until.0))
    }

    fn only_values_until(&self) -> Option<WallTime> {
        let first = self.parts.expiries.iter().min_by_key(|expiry| expiry.at)?;
        let ttl = first.at.0.saturating_sub(first.dot.at.millis().0);
        let step = 1 << (ttl / TTL_PARTS).max(1).ilog2();
        let has_only_values = self.siblings().iter().all(|sibling| sibling.value.is_some());
        let is_certain = !self.has_late_increments() && !self.is_unsettled() && !self.is_locked();
        (has_only_values && is_certain).then_some(WallTime(first.at.0 / step * step))
    }
}
