//! Per-slot checksums ("sums"): the number of records and the sum of their hashes, in 24 bytes per slot.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use starling_core::causality::RecordHash;
use starling_core::ring::slot::Slot;

use super::slot_map::SlotMap;

/// The number of records in a slot and the sum of their hashes, modulo 2^128.
///
/// It uses addition rather than XOR so that two equal hashes do not cancel out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotSum {
    /// Includes tombstones.
    pub count: u64,
    pub sum: u128,
}

impl SlotSum {
    /// Returns the sum with one more record added.
    #[must_use]
    pub fn with(self, hash: RecordHash) -> SlotSum {
        SlotSum { count: self.count.wrapping_add(1), sum: self.sum.wrapping_add(hash.0) }
    }

    /// The inverse of [`with`](SlotSum::with).
    #[must_use]
    pub fn without(self, hash: RecordHash) -> SlotSum {
        SlotSum { count: self.count.wrapping_sub(1), sum: self.sum.wrapping_sub(hash.0) }
    }
}

/// The checksums of all slots.
///
/// They are computed from the log: start with the checksums in the last checkpoint, and for each later entry
/// add the new hash and subtract the old hash. They are never derived from the changes that replay makes to
/// the store, because the store may be ahead of the checkpoint, in which case replay changes nothing.
///
/// Empty slots are omitted, so iteration visits only slots that have records.
#[derive(Clone, Default)]
pub struct Sums(SlotMap<SlotSum>);

impl Sums {
    /// Accounts for a record's hash changing from `old` to `new`. Zero means no record.
    pub fn change(&mut self, slot: Slot, old: RecordHash, new: RecordHash) {
        let at = self.0.get_or_insert_default(slot);
        at.count = at.count.wrapping_add(u64::from(new.0 != 0)).wrapping_sub(u64::from(old.0 != 0));
        at.sum = at.sum.wrapping_add(new.0).wrapping_sub(old.0);
        if *at == SlotSum::default() {
            self.0.remove(slot);
        }
    }

    /// Replaces the sum of one slot.
    pub fn set(&mut self, slot: Slot, sum: SlotSum) {
        if sum == SlotSum::default() {
            self.0.remove(slot);
        } else {
            *self.0.get_or_insert_default(slot) = sum;
        }
    }

    /// The number of records in all slots.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.0.values().fold(0, |count, sum| count.wrapping_add(sum.count))
    }

    #[must_use]
    pub fn get(&self, slot: Slot) -> SlotSum {
        self.0.get(slot).copied().unwrap_or_default()
    }

    /// The non-empty slots from `first` to `last` inclusive, in order.
    pub fn within(&self, first: Slot, last: Slot) -> impl Iterator<Item = (Slot, SlotSum)> + '_ {
        self.0.range(first..).take_while(move |(slot, _)| *slot <= last).map(|(slot, sum)| (slot, *sum))
    }

    /// All non-empty slots, in order.
    pub fn iter(&self) -> impl Iterator<Item = (Slot, SlotSum)> + '_ {
        self.0.range(..).map(|(slot, sum)| (slot, *sum))
    }

    /// A copy restricted to slots `first` to `last` inclusive.
    #[must_use]
    pub fn between(&self, first: Slot, last: Slot) -> Sums {
        self.within(first, last).collect()
    }

    /// The slots whose sums differ from those in `other`, in order.
    #[must_use]
    pub fn differing(&self, other: &Sums) -> Vec<Slot> {
        let slots: BTreeSet<Slot> = self.iter().chain(other.iter()).map(|(slot, _)| slot).collect();
        slots.into_iter().filter(|slot| self.get(*slot) != other.get(*slot)).collect()
    }
}

impl PartialEq for Sums {
    fn eq(&self, other: &Sums) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Sums {}

impl FromIterator<(Slot, SlotSum)> for Sums {
    fn from_iter<I: IntoIterator<Item = (Slot, SlotSum)>>(sums: I) -> Sums {
        let mut all = Sums::default();
        for (slot, sum) in sums {
            all.set(slot, sum);
        }
        all
    }
}

impl fmt::Debug for Sums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn emptied_slot_equals_one_that_was_never_written() {
        let slot = |index| Slot::new(index).unwrap();
        let mut sums = Sums::default();
        for index in [3, 5, 16_383] {
            sums.change(slot(index), RecordHash(0), RecordHash(7));
        }
        sums.change(slot(5), RecordHash(7), RecordHash(0));
        let seven = SlotSum { count: 1, sum: 7 };
        assert_eq!(sums, [(slot(3), seven), (slot(16_383), seven)].into_iter().collect());
        assert_eq!(sums.within(slot(3), slot(16_382)).collect::<Vec<_>>(), [(slot(3), seven)]);
        assert_eq!(sums.within(slot(9), slot(3)).count(), 0);
        assert_eq!(sums.differing(&sums.between(slot(4), slot(16_383))), [slot(3)]);
    }
}
