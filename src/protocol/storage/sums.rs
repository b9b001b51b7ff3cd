//! Count and content hash of the records in each slot, 24 bytes per slot.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::slot_map::SlotMap;
use crate::protocol::causality::RecordHash;
use crate::protocol::ring::slot::Slot;

/// How many records a slot holds and the sum of their hashes, modulo 2^128.
///
/// A sum and not an exclusive or: two equal hashes must not cancel each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotSum {
    /// Records, tombstones included.
    pub count: u64,
    /// The sum of their hashes.
    pub sum: u128,
}

impl SlotSum {
    /// The sum with one more record.
    #[must_use]
    pub fn with(self, hash: RecordHash) -> SlotSum {
        SlotSum { count: self.count.wrapping_add(1), sum: self.sum.wrapping_add(hash.0) }
    }
}

/// The sums of all slots.
///
/// They are those of the last checkpoint plus, for each log entry behind it, the new hash minus the old one. They are
/// never computed from what a replay changes in the store: the store may be ahead of the checkpoint, and a replay
/// changes nothing there.
///
/// Empty slots are not in the map, so that a pass over all slots costs as much as there are slots with records.
#[derive(Clone, Default)]
pub struct Sums(SlotMap<SlotSum>);

impl Sums {
    /// Applies the change of one record from the hash `old` to `new`; zero stands for no record.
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

    /// The sum of one slot.
    #[must_use]
    pub fn get(&self, slot: Slot) -> SlotSum {
        self.0.get(slot).copied().unwrap_or_default()
    }

    /// The slots from `first` to `last`, both included, that are not empty, in order.
    pub fn within(&self, first: Slot, last: Slot) -> impl Iterator<Item = (Slot, SlotSum)> + '_ {
        self.0.range(first..).take_while(move |(slot, _)| *slot <= last).map(|(slot, sum)| (slot, *sum))
    }

    /// All slots that are not empty, in order.
    pub fn iter(&self) -> impl Iterator<Item = (Slot, SlotSum)> + '_ {
        self.0.range(..).map(|(slot, sum)| (slot, *sum))
    }

    /// The slots from `first` to `last`, both included.
    #[must_use]
    pub fn between(&self, first: Slot, last: Slot) -> Sums {
        self.within(first, last).collect()
    }

    /// The slots that differ between the two, in order.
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
