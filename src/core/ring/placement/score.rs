//! Scores a member for a slot: weighted rendezvous hashing in integer arithmetic.
//!
//! A hash of (place, slot) is treated as a uniform number u in (0, 1]. The *cost* for a member with rate w is
//! −log₂(u) / w, which is exponentially distributed, and the cheapest members win the slot. A join or a
//! removal does not reorder the costs of the other members, which is why so few slots move.
//!
//! Platforms disagree in the last bits of `f64::ln`, and one bit is enough for two nodes to disagree about a
//! slot's replicas. The logarithm is therefore interpolated linearly from a table, which is computed at
//! compile time with integer arithmetic.

use crate::id::Place;
use crate::ring::slot::Slot;

/// The number of fractional bits in a logarithm or a rate.
pub(super) const FRACTION_BITS: u32 = 57;

/// 1 in fixed point.
pub(super) const ONE: u64 = 1 << FRACTION_BITS;

/// The table divides the range between two powers of two into 2^`SEGMENT_BITS` segments.
const SEGMENT_BITS: u32 = 9;

const SEGMENTS: usize = 1 << SEGMENT_BITS;

/// −log₂((SEGMENTS + i) / (2 SEGMENTS)): from exactly 1 down to exactly 0.
const TABLE: [u64; SEGMENTS + 1] = {
    let mut table = [0; SEGMENTS + 1];
    let mut i = 0;
    while i < SEGMENTS {
        table[i] = ONE - log2_of_mantissa(((SEGMENTS + i) as u64) << (63 - SEGMENT_BITS));
        i += 1;
    }
    table
};

/// log₂(m / 2⁶³) for an m whose top bit is set, computed bit by bit: squaring doubles the logarithm, and the
/// next bit is 1 if the square reaches 2.
const fn log2_of_mantissa(mut m: u64) -> u64 {
    let mut log = 0;
    let mut bit = ONE;
    while bit > 1 {
        bit >>= 1;
        let square = (m as u128) * (m as u128);
        if square >> 127 == 1 {
            log |= bit;
            m = (square >> 64) as u64;
        } else {
            m = (square >> 63) as u64;
        }
    }
    log
}

/// −log₂(h / 2⁶⁴) in fixed point with [`FRACTION_BITS`]. The maximum is 64, for both h = 0 and h = 1.
///
/// The result never increases with h and is exact at powers of two. Between table entries the relative error
/// is below 1 / (2 SEGMENTS) and always has the same sign, even near h = 2⁶⁴.
pub(super) fn neg_log2(h: u64) -> u64 {
    let h = h.max(1);
    let zeros = h.leading_zeros();
    let mantissa = h << zeros;
    // The top bit is always set, the next SEGMENT_BITS choose the segment, the rest say how far along it we are.
    let segment = (mantissa >> (63 - SEGMENT_BITS)) as usize & (SEGMENTS - 1);
    let along = mantissa << (1 + SEGMENT_BITS);
    let drop = TABLE[segment] - TABLE[segment + 1];
    (u64::from(zeros) << FRACTION_BITS) + TABLE[segment] - high_product(drop, along)
}

/// 2⁻ˣ as a fraction of 2⁶⁴, for a fixed-point x: the smallest h whose [`neg_log2`] is at most x.
pub(super) fn exp2_neg(x: u64) -> u64 {
    smallest(|h| neg_log2(h) <= x)
}

/// Binary search for the smallest number that satisfies `holds`, which must be monotonic and true for
/// `u64::MAX`.
fn smallest(holds: impl Fn(u64) -> bool) -> u64 {
    let (mut low, mut high) = (0, u64::MAX);
    while low < high {
        let middle = low + (high - low) / 2;
        if holds(middle) { high = middle } else { low = middle + 1 }
    }
    low
}

/// The upper half of a product: a · b / 2⁶⁴.
fn high_product(a: u64, b: u64) -> u64 {
    ((u128::from(a) * u128::from(b)) >> 64) as u64
}

/// Scrambles 64 bits so that flipping any of them flips each bit of the result half of the time (the finaliser of
/// SplitMix64, Stafford's variant 13). A bijection.
pub(super) fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// The slot's contribution to the hash of (place, slot).
pub(super) fn slot_seed(slot: Slot) -> u64 {
    mix(0x9e37_79b9_7f4a_7c15 ^ u64::from(slot.get()))
}

/// The place's contribution to the hash of (place, slot).
pub(super) fn place_seed(place: Place) -> u64 {
    mix(place.0.wrapping_add(0x9e37_79b9_7f4a_7c15))
}

/// A member's place and rate, preprocessed for scoring all 16,384 slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    seed: u64,
    /// The smallest rate of any member divided by this member's rate, as a fraction of 2⁶⁴. Saves a division
    /// per score.
    scale: u64,
}

impl Candidate {
    /// `seed` is the [`place_seed`], and `rate_min` the smallest rate of any member. Both rates must be
    /// positive.
    pub(super) fn new(seed: u64, rate: u64, rate_min: u64) -> Candidate {
        let scale = (u128::from(rate_min) * u128::from(u64::MAX) / u128::from(rate)) as u64;
        Candidate { seed, scale }
    }

    /// The hash of (place, slot). For a given member, a larger hash never costs more.
    pub(super) fn hash(&self, slot_seed: u64) -> u64 {
        mix(self.seed ^ slot_seed)
    }

    /// This member's cost for a hash. The cheapest members win the slot.
    pub(super) fn cost(&self, hash: u64) -> u64 {
        high_product(neg_log2(hash), self.scale)
    }

    /// The smallest hash that costs at most `limit`, so that ranking can skip a member with a single
    /// comparison.
    pub(super) fn hash_min(&self, limit: u64) -> u64 {
        smallest(|hash| self.cost(hash) <= limit)
    }

    /// Bidders of equal scale have equal costs for equal hashes.
    pub(super) fn scale(&self) -> u64 {
        self.scale
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logarithms_are_exact_at_powers_of_two_and_close_between_them() {
        assert_eq!(neg_log2(1 << 63), ONE);
        assert_eq!(neg_log2(1 << 40), 24 * ONE);
        assert_eq!(neg_log2(0), 64 * ONE);
        assert_eq!(neg_log2(1), 64 * ONE);
        // Reference values for log2(1.5), log2(1.25) and log2(1.999).
        for (numerator, log) in
            [(1_500, 0.584_962_500_721), (1_250, 0.321_928_094_887), (1_999, 0.999_278_472_083)]
        {
            let mantissa = (numerator << 63) / 1_000_u128;
            let found = log2_of_mantissa(mantissa as u64) as f64 / ONE as f64;
            assert!((found - log).abs() < 1e-10, "{numerator}: {found}");
        }
        // Compare the interpolated table with the logarithm computed bit by bit.
        for k in 1..2_000_u64 {
            let h = (mix(k) >> (k % 50)).max(1);
            let zeros = u64::from(h.leading_zeros());
            let exact = (zeros + 1) * ONE - log2_of_mantissa(h << zeros);
            let error = neg_log2(h).abs_diff(exact);
            assert!(error <= exact / (2 * SEGMENTS) as u64 + 64, "{h:x}: {error} off {exact}");
        }
    }

    #[test]
    fn a_larger_hash_never_costs_more() {
        for k in 0..50_000_u64 {
            let h = mix(k) >> (k % 60);
            assert!(neg_log2(h) >= neg_log2(h.saturating_add(1)), "{h:x}");
            assert!(neg_log2(h) >= neg_log2(h.saturating_add(1 << (k % 60))), "{h:x}");
        }
    }

    #[test]
    fn powers_undo_logarithms() {
        assert_eq!(exp2_neg(ONE), 1 << 63);
        assert_eq!(exp2_neg(64 * ONE), 0);
        for k in 0..1_000 {
            let h = mix(k) >> (k % 60);
            let back = exp2_neg(neg_log2(h));
            assert!(back <= h && neg_log2(back) == neg_log2(h), "{h:x} came back as {back:x}");
        }
    }

    #[test]
    fn smallest_hash_within_a_limit_is_minimal() {
        let candidate = Candidate::new(1, 5 * ONE, 2 * ONE);
        for limit in [ONE / 1_000, ONE / 3, ONE, 7 * ONE] {
            let least = candidate.hash_min(limit);
            assert!(candidate.cost(least) <= limit);
            assert!(candidate.cost(least - 1) > limit);
        }
    }

    /// Pinned: a change here moves every slot of every cluster.
    #[test]
    fn the_table_and_the_hash_are_pinned() {
        let table = TABLE.iter().fold(0, |sum, entry| mix(sum ^ entry));
        let hash = Candidate::new(place_seed(Place(7)), ONE, ONE).hash(slot_seed(Slot::of_hash(1 << 63)));
        assert_eq!(
            (table, hash, neg_log2(hash)),
            (7_633_305_390_121_341_995, 8_006_195_255_509_258_584, 173_540_280_897_604_290)
        );
    }
}
