//! Tracks the load's acknowledged writes, and checks later reads against them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

/// The numbers of acknowledged, checked and lost writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct WriteCounts {
    /// Writes that a majority has committed.
    pub acknowledged: u64,
    /// Acknowledged writes that a later majority read has checked.
    pub checked: u64,
    /// Acknowledged writes for which a read returned neither that value nor a newer one.
    pub lost: u64,
}

/// The state of each key, by key number.
#[derive(Debug, Default)]
pub(super) struct WriteChecker {
    /// The last acknowledged value of each key.
    acknowledged: BTreeMap<u32, u64>,
    /// Keys that have not been read since their last acknowledged write.
    unchecked: BTreeSet<u32>,
    in_flight: BTreeSet<u32>,
    /// The round-robin cursor for updates.
    next: u32,
    /// The round-robin cursor for reads that only check.
    next_unchecked: u32,
    /// The highest value issued so far. Values are never reused. If they were, a write with an unknown
    /// outcome could supply the same value as a lost write, and so hide the loss.
    issued: u64,
    counts: WriteCounts,
}

impl WriteChecker {
    pub(super) fn counts(&self) -> WriteCounts {
        self.counts
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn unchecked(&self) -> usize {
        self.unchecked.len()
    }

    /// Whether every write has finished and has been checked.
    pub(super) fn is_settled(&self) -> bool {
        self.in_flight.is_empty() && self.unchecked.is_empty()
    }

    /// Reserves the next key below `keys` that has no update in flight.
    pub(super) fn begin_next(&mut self, keys: u32) -> Option<u32> {
        let key = (self.next..keys).chain(0..keys).find(|key| self.in_flight.insert(*key))?;
        self.next = key + 1;
        Some(key)
    }

    /// Reserves the next key whose last write has not been checked.
    pub(super) fn begin_unchecked(&mut self) -> Option<u32> {
        let key = *self
            .unchecked
            .range(self.next_unchecked..)
            .chain(&self.unchecked)
            .find(|key| self.in_flight.insert(**key))?;
        self.next_unchecked = key + 1;
        Some(key)
    }

    /// Checks a read against the key's last acknowledged write. `highest` is the highest value that the read
    /// returned, or 0 if the key had no value. Returns the next value to write.
    pub(super) fn on_read(&mut self, key: u32, highest: u64) -> u64 {
        self.counts.checked += u64::from(self.unchecked.remove(&key));
        let acknowledged = self.acknowledged.get(&key).copied().unwrap_or(0);
        if highest < acknowledged {
            self.counts.lost += 1;
            self.acknowledged.remove(&key);
        }
        self.issued = self.issued.max(highest).saturating_add(1);
        self.issued
    }

    pub(super) fn on_acknowledged(&mut self, key: u32, value: u64) {
        self.counts.acknowledged += 1;
        self.acknowledged.insert(key, value);
        self.unchecked.insert(key);
    }

    /// Releases a reserved key.
    pub(super) fn end(&mut self, key: u32) {
        self.in_flight.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_write_counts_once_and_a_newer_value_is_not_a_loss() {
        let mut checker = WriteChecker::default();
        checker.on_acknowledged(0, 5);
        assert_eq!(checker.on_read(0, 6), 7, "a write of unknown outcome has appeared");
        assert_eq!(checker.counts(), WriteCounts { acknowledged: 1, checked: 1, lost: 0 });
        checker.on_read(0, 4);
        checker.on_read(0, 4);
        assert_eq!(checker.counts(), WriteCounts { acknowledged: 1, checked: 1, lost: 1 });
    }

    #[test]
    fn a_key_has_one_update_at_a_time() {
        let mut checker = WriteChecker::default();
        assert_eq!([(); 3].map(|()| checker.begin_next(2)), [Some(0), Some(1), None]);
        checker.on_acknowledged(1, 1);
        assert_eq!(checker.begin_unchecked(), None);
        checker.end(0);
        checker.end(1);
        assert!(!checker.is_settled());
        assert_eq!(checker.begin_unchecked(), Some(1));
    }
}
