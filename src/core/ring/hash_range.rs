//! Hash ranges: the nodes of a binary tree over the hash circle. The slots form one level of this tree.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::slot::{SLOTS, Slot, key_hash};

/// The number of leading hash bits that select a slot.
const SLOT_BITS: u32 = SLOTS.ilog2();

/// All keys whose hashes share a bit prefix.
///
/// Ranges are numbered like a binary heap: the whole circle is 1, and the halves of range `a` are `2a` and
/// `2a + 1`. In binary, a range's number is therefore a 1 followed by the range's prefix. The number of a
/// whole slot has 15 bits, and longer numbers denote parts of a slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct HashRange(u32);

impl HashRange {
    /// The whole circle.
    pub const CIRCLE: HashRange = HashRange(1);

    /// The longest prefix, in bits.
    pub const BITS_MAX: u32 = u32::BITS - 1;

    /// The range that covers exactly one slot.
    #[must_use]
    pub fn of_slot(slot: Slot) -> HashRange {
        HashRange(1 << SLOT_BITS | u32::from(slot.get()))
    }

    /// The length of the prefix in bits.
    #[must_use]
    pub fn bits(self) -> u32 {
        self.0.ilog2()
    }

    /// Whether the range covers more than one slot.
    #[must_use]
    pub fn spans_slots(self) -> bool {
        self.bits() < SLOT_BITS
    }

    /// The first and last slot that the range overlaps. They are equal for a range within one slot.
    #[must_use]
    pub fn slots(self) -> (Slot, Slot) {
        let (first, last) = match SLOT_BITS.checked_sub(self.bits()) {
            Some(open) => (self.0 << open, (self.0 << open) + ((1 << open) - 1)),
            None => (self.0 >> (self.bits() - SLOT_BITS), self.0 >> (self.bits() - SLOT_BITS)),
        };
        let slot = |range: u32| {
            // Without the leading 1 bit, 14 bits are left.
            #[expect(clippy::expect_used, reason = "any 14-bit number is a valid slot")]
            Slot::new((range ^ 1 << SLOT_BITS) as u16).expect("any 14-bit number is a valid slot")
        };
        (slot(first), slot(last))
    }

    /// The first position of the range on the hash circle.
    #[must_use]
    pub fn begin(self) -> u64 {
        let bits = self.bits();
        u64::from(self.0 ^ 1 << bits).checked_shl(u64::BITS - bits).unwrap_or(0)
    }

    /// Splits the range into 2^`bits` equal parts, in ascending order. Prefixes never grow beyond
    /// [`HashRange::BITS_MAX`].
    pub fn parts(self, bits: u32) -> impl ExactSizeIterator<Item = HashRange> {
        let bits = bits.min(Self::BITS_MAX - self.bits());
        (0..1_u32 << bits).map(move |part| HashRange(self.0 << bits | part))
    }

    /// Which of the range's 2^`bits` parts contains `key`. Meaningless for a key outside the range.
    #[must_use]
    pub fn part_of(self, bits: u32, key: &[u8]) -> usize {
        let below = key_hash(key) << self.bits();
        // `below` holds the bits after the prefix. The shift is checked because `bits` may be 0.
        below.checked_shr(u64::BITS - bits).unwrap_or(0) as usize
    }

    /// Whether the range contains `key`.
    #[must_use]
    pub fn holds(self, key: &[u8]) -> bool {
        let bits = self.bits();
        let begins = key_hash(key).checked_shr(u64::BITS - bits).unwrap_or(0);
        begins == u64::from(self.0 ^ 1 << bits)
    }
}

impl fmt::Debug for HashRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bits = self.bits() as usize;
        match bits {
            0 => write!(f, "Arc(circle)"),
            _ => write!(f, "Arc({:0bits$b})", self.0 ^ 1 << bits),
        }
    }
}

impl From<HashRange> for u32 {
    fn from(range: HashRange) -> u32 {
        range.0
    }
}

impl TryFrom<u32> for HashRange {
    type Error = NoSuchHashRange;

    fn try_from(number: u32) -> Result<HashRange, NoSuchHashRange> {
        if number == 0 { Err(NoSuchHashRange) } else { Ok(HashRange(number)) }
    }
}

/// The error for range number zero: ranges are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("arcs are numbered from 1")]
pub struct NoSuchHashRange;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn ranges_nest_down_to_slots_and_below() {
        let (first, last) = HashRange::CIRCLE.slots();
        assert_eq!((first.get(), last.get()), (0, SLOTS - 1));
        let tops: Vec<HashRange> = HashRange::CIRCLE.parts(4).collect();
        assert_eq!(tops.len(), 16);
        assert_eq!(tops[1].slots().0.get(), 1_024);
        assert_eq!(tops[15].slots().1.get(), SLOTS - 1);
        let slots: Vec<HashRange> = tops[0].parts(10).collect();
        assert_eq!(slots[7], HashRange::of_slot(Slot::new(7).unwrap()));
        assert!(tops[0].spans_slots() && !slots[7].spans_slots());
        let buckets: Vec<HashRange> = slots[7].parts(3).collect();
        assert!(buckets.iter().all(|bucket| bucket.slots() == slots[7].slots()));
        assert_eq!(slots[7].parts(40).len(), 1 << 17);
    }

    #[test]
    fn every_key_is_in_exactly_one_subrange_at_every_level() {
        for number in 0..200_u32 {
            let key = number.to_le_bytes();
            let slot = HashRange::of_slot(Slot::of_key(&key));
            assert!(HashRange::CIRCLE.holds(&key) && slot.holds(&key));
            assert_eq!(HashRange::CIRCLE.parts(14).nth(HashRange::CIRCLE.part_of(14, &key)), Some(slot));
            assert!(slot.begin() <= key_hash(&key) && HashRange::CIRCLE.begin() == 0);
            for bits in [0, 1, 5, 17] {
                let holding: Vec<usize> = slot
                    .parts(bits)
                    .enumerate()
                    .filter(|(_, part)| part.holds(&key))
                    .map(|(at, _)| at)
                    .collect();
                assert_eq!(holding, [slot.part_of(bits, &key)]);
            }
        }
    }

    #[test]
    fn zero_is_not_a_valid_hash_range() {
        assert_eq!(codec::decode::<HashRange>(&codec::encode(&HashRange::CIRCLE)), Ok(HashRange::CIRCLE));
        assert!(codec::decode::<HashRange>(&[0; 4]).is_err());
    }
}
