//! A set of slots.

use std::fmt;
use std::ops::{BitAnd, BitOr, Sub};

use serde::{Deserialize, Serialize, Serializer};

use super::slot::{NoSuchSlot, SLOTS, Slot};

const WORDS: usize = SLOTS as usize / 64;

/// A set of slots. In memory it is a 2 KiB bitmap. It is encoded as a list of ranges, so the empty set takes
/// 8 bytes, and the full set or a single slot takes 12.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Vec<(Slot, Slot)>")]
pub struct SlotSet {
    words: Box<[u64]>,
    len: usize,
}

impl SlotSet {
    /// The empty set.
    #[must_use]
    pub fn new() -> SlotSet {
        SlotSet { words: vec![0; WORDS].into(), len: 0 }
    }

    #[must_use]
    pub fn all() -> SlotSet {
        SlotSet { words: vec![u64::MAX; WORDS].into(), len: usize::from(SLOTS) }
    }

    /// Adds a slot. Returns whether it is new.
    #[inline]
    pub fn insert(&mut self, slot: Slot) -> bool {
        let (word, bit) = place(slot);
        let is_new = self.words[word] & bit == 0;
        self.words[word] |= bit;
        self.len += usize::from(is_new);
        is_new
    }

    /// Removes a slot. Returns whether it was in the set.
    #[inline]
    pub fn remove(&mut self, slot: Slot) -> bool {
        let (word, bit) = place(slot);
        let was_there = self.words[word] & bit != 0;
        self.words[word] &= !bit;
        self.len -= usize::from(was_there);
        was_there
    }

    /// Whether the set contains the slot.
    #[must_use]
    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        let (word, bit) = place(slot);
        self.words[word] & bit != 0
    }

    /// The number of slots.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The slots in ascending order. Scans 256 words, plus one step per slot in the set.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        let (mut at, mut word) = (0, self.words[0]);
        std::iter::from_fn(move || {
            while word == 0 {
                word = *self.words.get(at + 1)?;
                at += 1;
            }
            pop_slot(at, &mut word)
        })
    }

    /// Keeps the slots for which `keeps` returns true.
    pub fn retain(&mut self, mut keeps: impl FnMut(Slot) -> bool) {
        for (at, word) in self.words.iter_mut().enumerate() {
            let (mut rest, mut removed) = (*word, 0);
            while let Some(slot) = pop_slot(at, &mut rest) {
                // No branch: placement is pseudo-random, so the CPU could not predict it.
                removed |= place(slot).1 * u64::from(!keeps(slot));
            }
            *word &= !removed;
            self.len -= removed.count_ones() as usize;
        }
    }

    /// Keeps the slots that are in both sets.
    pub fn intersect(&mut self, other: &SlotSet) {
        self.combine(other, |own, others| own & others);
    }

    /// Adds the slots of another set.
    pub fn unite(&mut self, other: &SlotSet) {
        self.combine(other, |own, others| own | others);
    }

    /// Removes the slots of another set.
    pub fn subtract(&mut self, other: &SlotSet) {
        self.combine(other, |own, others| own & !others);
    }

    /// The set as a list of inclusive ranges.
    #[must_use]
    pub fn ranges(&self) -> Vec<(Slot, Slot)> {
        let mut ranges = Vec::new();
        let mut range_start = None;
        for (at, word) in self.words.iter().enumerate() {
            // A range starts or ends wherever a bit differs from its predecessor, so visit only those bits.
            let before = u64::from(range_start.is_some());
            let mut edges = word ^ (word << 1 | before);
            while let Some(slot) = pop_slot(at, &mut edges) {
                range_start = match range_start {
                    None => Some(slot),
                    Some(first) => {
                        ranges.extend(Slot::new(slot.get() - 1).map(|last| (first, last)));
                        None
                    }
                };
            }
        }
        ranges.extend(range_start.zip(Slot::new(SLOTS - 1).ok()));
        ranges
    }

    /// Whether no slot is in both sets.
    #[must_use]
    pub fn is_disjoint(&self, other: &SlotSet) -> bool {
        self.words.iter().zip(&other.words).all(|(own, others)| own & others == 0)
    }

    fn combine(&mut self, other: &SlotSet, combined: impl Fn(u64, u64) -> u64) {
        self.len = 0;
        for (own, others) in self.words.iter_mut().zip(&other.words) {
            *own = combined(*own, *others);
            self.len += own.count_ones() as usize;
        }
    }
}

/// Clears the lowest set bit of the word at index `at`, and returns that bit's slot.
#[inline]
fn pop_slot(at: usize, word: &mut u64) -> Option<Slot> {
    let bit = word.trailing_zeros() as u16;
    *word &= word.checked_sub(1)?;
    // Every bit of every word maps to a valid slot.
    Slot::new((at * 64) as u16 + bit).ok()
}

#[inline]
fn place(slot: Slot) -> (usize, u64) {
    (slot.index() / 64, 1 << (slot.index() % 64))
}

impl BitAnd<&SlotSet> for SlotSet {
    type Output = SlotSet;

    fn bitand(mut self, other: &SlotSet) -> SlotSet {
        self.intersect(other);
        self
    }
}

impl BitOr<&SlotSet> for SlotSet {
    type Output = SlotSet;

    fn bitor(mut self, other: &SlotSet) -> SlotSet {
        self.unite(other);
        self
    }
}

impl Sub<&SlotSet> for SlotSet {
    type Output = SlotSet;

    fn sub(mut self, other: &SlotSet) -> SlotSet {
        self.subtract(other);
        self
    }
}

impl Default for SlotSet {
    fn default() -> SlotSet {
        SlotSet::new()
    }
}

impl Extend<Slot> for SlotSet {
    fn extend<T: IntoIterator<Item = Slot>>(&mut self, slots: T) {
        slots.into_iter().for_each(|slot| {
            self.insert(slot);
        });
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<T: IntoIterator<Item = Slot>>(slots: T) -> SlotSet {
        let mut set = SlotSet::new();
        set.extend(slots);
        set
    }
}

impl Serialize for SlotSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.ranges().serialize(serializer)
    }
}

impl TryFrom<Vec<(Slot, Slot)>> for SlotSet {
    type Error = NoSuchSlot;

    fn try_from(ranges: Vec<(Slot, Slot)>) -> Result<SlotSet, NoSuchSlot> {
        let mut set = SlotSet::new();
        for (first, last) in ranges {
            for slot in first.get()..=last.get() {
                set.insert(Slot::new(slot)?);
            }
        }
        Ok(set)
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SlotSet")?;
        f.debug_list().entries(self.ranges()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    fn slot(index: u16) -> Slot {
        Slot::new(index).unwrap()
    }

    #[test]
    fn insert_and_remove_report_changes_and_keep_the_count() {
        let mut set = SlotSet::new();
        assert!(set.insert(slot(64)) && set.insert(slot(3)) && !set.insert(slot(64)));
        assert_eq!((set.len(), set.iter().collect::<Vec<_>>()), (2, vec![slot(3), slot(64)]));
        assert!(set.remove(slot(3)) && !set.remove(slot(3)));
        set.retain(|slot| slot.get() < 64);
        assert!(set.is_empty() && set == SlotSet::default());
        assert_eq!((SlotSet::all().len(), SlotSet::all().iter().count()), (16_384, 16_384));
        assert!(SlotSet::all().iter().eq(Slot::all()));
    }

    #[test]
    fn set_operations_update_the_count() {
        let set = |slots: &[u16]| slots.iter().copied().map(slot).collect::<SlotSet>();
        let mut kept = set(&[0, 5, 63, 64, 127, 9_000, 16_383]);
        kept.retain(|slot| slot.get() % 2 == 1);
        assert_eq!(kept, set(&[5, 63, 127, 16_383]));
        kept.unite(&set(&[5, 6]));
        assert_eq!(kept, set(&[5, 6, 63, 127, 16_383]));
        kept.intersect(&set(&[6, 127, 128]));
        assert_eq!(kept, set(&[6, 127]));
        kept.subtract(&set(&[6, 128]));
        assert_eq!(kept, set(&[127]));
    }

    #[test]
    fn ranges_may_begin_and_end_within_a_word() {
        for (first, last) in [(0, 0), (0, 63), (63, 64), (1, 62), (64, 191), (100, 16_383), (16_383, 16_383)]
        {
            let range: SlotSet = (first..=last).map(slot).collect();
            assert_eq!(range.ranges(), [(slot(first), slot(last))]);
            let mut rest = SlotSet::all();
            rest.subtract(&range);
            let before = first.checked_sub(1).map(|before| (slot(0), slot(before)));
            let behind = (last < 16_383).then(|| (slot(last + 1), slot(16_383)));
            assert_eq!(rest.ranges(), before.into_iter().chain(behind).collect::<Vec<_>>());
        }
        let odd: SlotSet = Slot::all().filter(|slot| slot.get() % 2 == 1).collect();
        assert_eq!(odd.ranges(), odd.iter().map(|slot| (slot, slot)).collect::<Vec<_>>());
    }

    #[test]
    fn a_set_is_encoded_as_its_ranges() {
        for (set, bytes) in [
            (SlotSet::new(), 8),
            (SlotSet::all(), 12),
            ([1, 2, 3, 63, 64, 9_000].map(slot).into_iter().collect(), 20),
        ] {
            let encoded = codec::encode(&set);
            assert_eq!(encoded.len(), bytes, "{set:?}");
            assert_eq!(codec::decode::<SlotSet>(&encoded), Ok(set));
        }
    }
}
