//! The hash tree (Merkle tree) over the slots that two replicas share, from the whole circle of key hashes
//! down to individual records.
//!
//! ```text
//! circle ── 16 parts ── 32 ── 32 = slots ── about √keys buckets ── records
//! └──────── computed from the slot checksums ────────┘└── from a listing of one slot ──┘
//! ```
//!
//! The tree itself is not stored. Each slot has only a 24-byte checksum, or *sum* (its record count and the
//! sum of its record hashes), which is updated on every write. All other levels are computed on demand, so
//! they cannot disagree with the data. Listing a slot is cheap because slots are small: with 1,000,000 keys a
//! slot holds 61, in one contiguous range of the store that takes about 50 µs to read.

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::ring::hash_range::HashRange;
use starling_core::ring::shared_slots::SharedSlots;
use starling_core::ring::slot::Slot;
use starling_core::wire::antientropy::{ContentHash, Salt, ShortHash};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use starling_storage::sums::SlotSum;

/// The depths of the tree's levels, in prefix bits. The last level is the slots.
const LEVELS: [u32; 3] = [4, 9, 14];

/// A slot with fewer keys than this is not split into buckets, because the bucket hashes would take as much
/// space as the record hashes.
const BUCKETS_FROM: u64 = 16;

/// The first and last slot that these ranges overlap; `None` if there are no ranges.
pub(in crate::repair) fn slots_touched(ranges: impl IntoIterator<Item = HashRange>) -> Option<(Slot, Slot)> {
    let slots = ranges.into_iter().map(HashRange::slots);
    slots.reduce(|(first, last), (begin, end)| (first.min(begin), last.max(end)))
}

/// The checksums of consecutive slots, as the disk returned them.
#[derive(Clone, Debug, Default)]
pub(in crate::repair) struct SlotSums {
    /// The first and the last slot that were requested.
    slots_touched: Option<(Slot, Slot)>,
    /// The checksums of the non-empty slots, in ascending order.
    sums: Vec<(Slot, Option<SlotSum>)>,
}

impl SlotSums {
    pub(crate) fn new(first: Slot, last: Slot, sums: Vec<(Slot, Option<SlotSum>)>) -> SlotSums {
        SlotSums { slots_touched: Some((first, last)), sums }
    }

    /// The checksum of a slot; `None` if the slot is marked as corrupt, or was not requested.
    pub(crate) fn get(&self, slot: Slot) -> Option<SlotSum> {
        let (first, last) = self.slots_touched?;
        if slot < first || slot > last {
            return None;
        }
        match self.sums.binary_search_by_key(&slot, |(held, _)| *held) {
            Ok(at) => self.sums[at].1,
            Err(_) => Some(SlotSum::default()),
        }
    }

    /// The hash of a range of whole slots. A slot that is marked as corrupt contributes an impossible value,
    /// so that it matches neither an empty slot nor the peer's contents.
    pub(crate) fn hash(&self, range: HashRange, shared: &SharedSlots, salt: Salt) -> ContentHash {
        let (first, last) = range.slots();
        let begin = self.sums.partition_point(|(slot, _)| *slot < first);
        let end = self.sums.partition_point(|(slot, _)| *slot <= last);
        let within = &self.sums[begin..end];
        let mut bytes = Vec::with_capacity(within.len() * (2 + 8 + 16));
        for (slot, sum) in within.iter().filter(|(slot, _)| shared.has(*slot)) {
            let SlotSum { count, sum } = sum.unwrap_or(SlotSum { count: u64::MAX, sum: 0 });
            bytes.extend(slot.get().to_le_bytes());
            bytes.extend(count.to_le_bytes());
            bytes.extend(sum.to_le_bytes());
        }
        ContentHash(xxh3_64_with_seed(&bytes, salt.0))
    }
}

/// The log₂ of the number of parts that a multi-slot range is split into.
pub(in crate::repair) fn split_bits(range: HashRange) -> u32 {
    let depth = range.bits();
    LEVELS.iter().find(|level| **level > depth).map_or(0, |level| level - depth)
}

/// The log₂ of the number of buckets for a slot with this many keys. There are about √keys buckets, because
/// finding one differing record costs the hashes of all buckets plus the hashes of the keys in one bucket.
pub(in crate::repair) fn bucket_bits(keys: u64) -> u32 {
    if keys < BUCKETS_FROM { 0 } else { keys.ilog2().div_ceil(2).min(10) }
}

/// The full hash of one record.
pub(in crate::repair) fn full_record_hash(hash: RecordHash, salt: Salt) -> ContentHash {
    ContentHash(xxh3_64_with_seed(&hash.0.to_le_bytes(), salt.0))
}

/// The short hashes of a slot's buckets, from a listing of the slot.
pub(in crate::repair) fn bucket_hashes(
    slot: Slot,
    bits: u32,
    entries: &[(Bytes, RecordHash)],
    salt: Salt,
) -> Vec<ShortHash> {
    let range = HashRange::of_slot(slot);
    let mut sums = vec![SlotSum::default(); range.parts(bits).len()];
    for (key, hash) in entries {
        let sum = &mut sums[range.part_of(bits, key)];
        *sum = sum.with(*hash);
    }
    let hash = |sum: &SlotSum| {
        let mut bytes = [0; 24];
        bytes[..8].copy_from_slice(&sum.count.to_le_bytes());
        bytes[8..].copy_from_slice(&sum.sum.to_le_bytes());
        ShortHash(xxh3_64_with_seed(&bytes, salt.0) as u32)
    };
    sums.iter().map(hash).collect()
}

/// The short hash of one record. The record's hash covers its key.
pub(in crate::repair) fn short_record_hash(hash: RecordHash, salt: Salt) -> ShortHash {
    ShortHash(xxh3_64_with_seed(&hash.0.to_le_bytes(), salt.0) as u32)
}

#[cfg(test)]
mod tests {
    use starling_core::ring::SlotSet;

    use super::*;

    fn slot(number: u16) -> Slot {
        Slot::new(number).unwrap()
    }

    fn shared(slots: &[u16]) -> SharedSlots {
        slots.iter().map(|number| slot(*number)).collect::<SlotSet>().into()
    }

    fn sums(of: &[(u16, u128)]) -> SlotSums {
        let held =
            |(number, hash): &(u16, u128)| (slot(*number), Some(SlotSum::default().with(RecordHash(*hash))));
        SlotSums::new(slot(0), slot(16_383), of.iter().map(held).collect())
    }

    #[test]
    fn difference_changes_only_the_hashes_above_its_slot() {
        let shared = shared(&[3, 700, 16_000]);
        let (mine, theirs) = (sums(&[(3, 9), (700, 5)]), sums(&[(3, 9), (700, 6)]));
        let mut ranges = vec![HashRange::CIRCLE];
        let mut seen = Vec::new();
        while let Some(range) = ranges.pop() {
            if mine.hash(range, &shared, Salt(1)) == theirs.hash(range, &shared, Salt(1)) {
                continue;
            }
            if range.spans_slots() {
                ranges.extend(range.parts(split_bits(range)));
            } else {
                seen.push(range);
            }
        }
        assert_eq!(seen, [HashRange::of_slot(slot(700))]);
    }

    #[test]
    fn hashes_ignore_slots_that_are_not_shared_and_depend_on_the_salt() {
        let (mine, theirs) = (sums(&[(3, 9), (5, 1)]), sums(&[(3, 9), (5, 2)]));
        for salt in [Salt(1), Salt(2)] {
            let hash = |sums: &SlotSums, slots: &[u16]| sums.hash(HashRange::CIRCLE, &shared(slots), salt);
            assert_eq!(hash(&mine, &[3]), hash(&theirs, &[3]));
            assert_ne!(hash(&mine, &[3, 5]), hash(&theirs, &[3, 5]));
        }
        assert_ne!(
            mine.hash(HashRange::CIRCLE, &shared(&[3]), Salt(1)),
            mine.hash(HashRange::CIRCLE, &shared(&[3]), Salt(2))
        );
    }

    #[test]
    fn untrusted_slot_differs_from_an_empty_one() {
        let shared = shared(&[3, 4]);
        let empty = SlotSums::new(slot(0), slot(7), Vec::new());
        let untrusted = SlotSums::new(slot(0), slot(7), vec![(slot(4), None)]);
        assert_ne!(
            empty.hash(HashRange::CIRCLE, &shared, Salt(1)),
            untrusted.hash(HashRange::CIRCLE, &shared, Salt(1))
        );
        assert_eq!(untrusted.get(slot(4)), None);
        assert_eq!(
            (empty.get(slot(4)), untrusted.get(slot(3))),
            (Some(SlotSum::default()), Some(SlotSum::default()))
        );
        assert_eq!(untrusted.get(slot(9)), None, "not requested");
        assert_eq!(SlotSums::default().get(slot(0)), None);
    }

    #[test]
    fn bucket_count_is_about_the_square_root_of_the_key_count() {
        let bits = [0, 15, 16, 61, 610, 6_100, 1 << 30].map(bucket_bits);
        assert_eq!(bits, [0, 0, 2, 3, 5, 6, 10]);
    }

    #[test]
    fn record_changes_only_the_hash_of_its_bucket() {
        let of = slot(7);
        let entries: Vec<(Bytes, RecordHash)> =
            (0..50_u8).map(|n| (Bytes::from(vec![n]), RecordHash(u128::from(n) + 1))).collect();
        let mut other = entries.clone();
        other[20].1 = RecordHash(999);
        let (mine, theirs) = (bucket_hashes(of, 3, &entries, Salt(4)), bucket_hashes(of, 3, &other, Salt(4)));
        let differing: Vec<usize> = (0..8).filter(|at| mine[*at] != theirs[*at]).collect();
        assert_eq!(differing, [HashRange::of_slot(of).part_of(3, &entries[20].0)]);
    }
}
