//! Forces slot listings to span several pages.
//!
//! Keys are spread over 16,384 slots and a page holds hundreds of keys, so normally no slot has a second page
//! and paging bugs go unnoticed. For some seeds, the hottest keys therefore share two slots, and disks return
//! only a few keys at a time.

use bytes::Bytes;
use starling_core::rng::Rng;

/// Key numbers that hash alternately to the slots of `k0` and `k1`.
const CROWDED: [u32; 64] = [
    0, 1, 35_733, 9_049, 36_128, 23_238, 40_117, 32_224, 48_205, 37_636, 93_352, 46_513, 99_662, 61_223,
    103_539, 63_617, 105_996, 67_400, 108_364, 102_132, 112_483, 116_678, 115_271, 169_393, 129_818, 185_145,
    130_490, 203_969, 137_925, 218_157, 163_269, 225_709, 187_438, 257_706, 191_630, 293_563, 199_618,
    300_008, 213_417, 325_463, 219_639, 333_872, 226_651, 334_399, 257_497, 344_024, 262_694, 390_952,
    266_194, 397_873, 268_971, 398_178, 325_053, 401_613, 338_630, 403_201, 352_185, 404_729, 436_098,
    413_435, 440_587, 452_410, 445_135, 468_635,
];

/// The fraction of seeds with crowded slots.
const CROWDED_PER_MILLE: u32 = 150;

/// Selects an independent random stream.
const STREAM: u64 = 0x7061_6765;

/// The page size for this seed, or `None` if its slots are not crowded.
pub(super) fn draw(seed: u64) -> Option<usize> {
    let mut rng = Rng::from_number(seed ^ STREAM);
    rng.chance(CROWDED_PER_MILLE).then(|| rng.between(1, 5) as usize)
}

/// The name of a key. With crowded slots, low numbers share two slots.
pub(super) fn name(number: u64, is_crowded: bool) -> Bytes {
    let crowded = usize::try_from(number).ok().and_then(|at| CROWDED.get(at)).filter(|_| is_crowded);
    Bytes::from(format!("k{}", crowded.copied().map_or(number, u64::from)))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use starling_core::ring::slot::Slot;

    use super::*;

    #[test]
    fn crowded_keys_differ_and_share_two_slots() {
        let names: BTreeSet<Bytes> = (0..1_000).map(|number| name(number, true)).collect();
        assert_eq!(names.len(), 1_000);
        let mut slots: BTreeMap<Slot, usize> = BTreeMap::new();
        (0..64).for_each(|number| *slots.entry(Slot::of_key(&name(number, true))).or_default() += 1);
        assert_eq!(slots.into_values().collect::<Vec<_>>(), [32, 32]);
    }

    #[test]
    fn some_seeds_have_crowded_slots() {
        let crowded = (0..1_000).filter(|seed| draw(*seed).is_some()).count();
        assert!((100..200).contains(&crowded), "{crowded}");
    }
}
