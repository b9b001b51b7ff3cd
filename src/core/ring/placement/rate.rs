//! Bidding rates, chosen so that each member's load matches its fair share.
//!
//! Textbook rendezvous hashing uses the weight as the rate. With that rate, loads no longer match the fair
//! shares once a slot has several distinct replicas: a member with half of the total weight cannot store a
//! slot twice, so lighter members get the excess. Sampling without replacement in given proportions is an old
//! problem in survey statistics, and B. Rosén's *order sampling* (1997) solves it. A member that should store
//! a fraction p of the slots bids with rate −log₂(1 − p). The highest winning bid for a slot is then about 1,
//! and the member bids below that with probability p.
//!
//! Zones skew the result, because a member that wins a slot can make the rest of its zone ineligible for that
//! slot. Zones of similar size need no correction: small differences are lost in the noise of hashing, and
//! every correction moves slots between existing members. So a zone's rates are corrected only if it would
//! miss its share by more than [`TOLERANCE_PER_MILLE`], and only enough to bring it within that tolerance.

use super::ranking::Ranking;
use super::score;
use super::share::{PlacementTargets, SHARE_BITS, WHOLE};
use crate::ring::slot::{SLOTS, Slot};

/// How far a zone's expected load may deviate from its fair share before its rates are corrected.
///
/// This is below the 10 % headroom of the load cap. Measured with 100 nodes of mixed weights in five zones of
/// random sizes, a join moves 1.31 times the minimum number of slots with a tolerance of 3 %, and 1.23 times
/// with this tolerance of 8 %. With no correction at all, the caps have to do the work, and a join can move
/// many times the minimum.
const TOLERANCE_PER_MILLE: u64 = 80;

/// The maximum number of rounds for tuning the zones' corrections against each other. Two zones need one.
const ROUNDS_MAX: usize = 8;

/// The number of fractional bits in a multiplier.
const FACTOR_BITS: u32 = 32;

/// Computes a positive rate for each member. Only the ratios matter.
pub(super) fn rates(seeds: &[u64], targets: &PlacementTargets) -> Vec<u64> {
    let zones = &targets.zones;
    if zones.iter().any(|zone| zone.quota.most > 1) {
        // A zone may hold several replicas of a slot: use order sampling among the members.
        let rates = targets.shares.iter().map(|share| rate(*share)).collect();
        return if targets.extra == 0 { rates } else { tune_zone_rates(seeds, targets, rates) };
    }
    // At most one replica per zone. A zone's cheapest bid behaves like that of a single member with the sum
    // of its members' rates, and each member makes that bid in proportion to its own rate. So compute a rate
    // for each zone first, then divide it among the zone's members.
    let mut sums = vec![0; zones.len()];
    for (zone, share) in targets.zone_of.iter().zip(&targets.shares) {
        sums[*zone] = (sums[*zone] + rate(*share)).min(rate(WHOLE));
    }
    let zone_shares: Vec<u64> = zones.iter().map(|zone| zone.share).collect();
    let zone_rates = correct_zone_rates(&sums, &zone_shares, targets.replica_count);
    let part = |(zone, share): (&usize, &u64)| {
        let of_zone = u128::from(zone_rates[*zone]) * u128::from(*share);
        ((of_zone / u128::from(zone_shares[*zone].max(1))) as u64).max(1)
    };
    targets.zone_of.iter().zip(&targets.shares).map(part).collect()
}

/// The bidding rate for a share: −log₂(1 − share), positive and at most 64. A member that should store every
/// slot gets 64, and so misses one slot in 2⁶⁴.
fn rate(share: u64) -> u64 {
    score::neg_log2((WHOLE - share.min(WHOLE)) << (u64::BITS - SHARE_BITS - SLOTS.ilog2())).max(1)
}

/// The lowest and highest tolerated load for a zone with this share.
fn tolerated_range(share: u64) -> (u64, u64) {
    let tolerance = share / 1_000 * TOLERANCE_PER_MILLE;
    (share - tolerance, share + tolerance)
}

/// Corrects the rates of zones that would end up too far from their shares, when each zone holds at most one
/// replica of a slot.
fn correct_zone_rates(rates: &[u64], shares: &[u64], replicas: usize) -> Vec<u64> {
    let edges: Vec<(u64, u64)> = shares.iter().map(|share| tolerated_range(*share)).collect();
    let edges: Vec<(u64, u64)> = edges.into_iter().map(|(low, high)| (rate(low), rate(high))).collect();
    // Search for a factor that, applied to all rates, makes the highest winning bid for a slot about 1. A
    // zone with rate w then wins a replica with probability 1 − 2⁻ʷ.
    let scaled = |factor: u64| {
        rates.iter().zip(&edges).map(move |(rate, (low, high))| {
            let rate = (u128::from(*rate) * u128::from(factor)) >> FACTOR_BITS;
            rate.clamp(u128::from(*low), u128::from(*high)) as u64
        })
    };
    let inside = |rate: u64| u128::from(u64::MAX - score::exp2_neg(rate));
    let (mut low, mut high) = (0, 1 << (FACTOR_BITS + 8));
    while low < high {
        let middle = high - (high - low) / 2;
        let sum: u128 = scaled(middle).map(inside).sum();
        if sum <= (replicas as u128) << u64::BITS { low = middle } else { high = middle - 1 }
    }
    scaled(low).collect()
}

/// Corrects the rates when there are fewer zones than replicas and some zones must hold one more replica than
/// others. The extra replica goes to the zone whose next member bids lowest. There is no formula for how
/// often each zone wins, so this counts the wins and tunes the rates iteratively.
fn tune_zone_rates(seeds: &[u64], targets: &PlacementTargets, mut rates: Vec<u64>) -> Vec<u64> {
    let open = |zone: &usize| targets.zones[*zone].quota.most > targets.zones[*zone].quota.least;
    let open: Vec<usize> = (0..targets.zones.len()).filter(open).collect();
    let next_bids = next_bids(&Ranking::new(seeds, &rates, targets), targets, &open);
    let mut factors = vec![1 << FACTOR_BITS; open.len()];
    for _ in 0..ROUNDS_MAX {
        let before = factors.clone();
        for (place, zone) in open.iter().enumerate() {
            let zone = &targets.zones[*zone];
            let least = zone.quota.least as u64 * WHOLE;
            let (low, high) = tolerated_range(zone.share);
            let slots =
                |share: u64| (share.saturating_sub(least) >> SHARE_BITS).min(u64::from(SLOTS)) as usize;
            // The zone wins an extra replica of every slot whose break-even factor is at least the zone's
            // factor.
            let mut break_even = break_even_factors(&next_bids, &factors, place, targets.extra);
            let won = break_even.iter().filter(|factor| factors[place] <= **factor).count();
            let target = won.clamp(slots(low), slots(high));
            if target != won {
                let nth = target.saturating_sub(1).min(break_even.len() - 1);
                let (_, factor, _) = break_even.select_nth_unstable_by(nth, |a, b| b.cmp(a));
                factors[place] = (*factor).max(1);
            }
        }
        if factors == before {
            break;
        }
    }
    for (own, zone) in rates.iter_mut().zip(&targets.zone_of) {
        if let Some(place) = open.iter().position(|open| open == zone) {
            let tuned = (u128::from(*own) << FACTOR_BITS) / u128::from(factors[place]);
            *own = tuned.clamp(1, u128::from(rate(WHOLE))) as u64;
        }
    }
    rates
}

/// The bids that compete for each slot's extra replicas. Only *open* zones, which may exceed their minimum
/// quota, take part. A zone's cheapest members fill its minimum quota, and it competes with the bid of the
/// next member. Indexed by slot, then by zone.
fn next_bids(ranking: &Ranking, targets: &PlacementTargets, open: &[usize]) -> Vec<Vec<u64>> {
    let mut bids = Vec::new();
    let nth = |bids: &[(u64, usize)], zone: usize| {
        let mut own = bids.iter().filter(|(_, member)| targets.zone_of[*member] == zone);
        own.nth(targets.zones[zone].quota.least).map(|(cost, _)| *cost)
    };
    let of_slot = |slot| {
        ranking.cheapest(slot, &mut bids);
        if open.iter().any(|zone| nth(&bids, *zone).is_none()) {
            ranking.all(slot, &mut bids);
        }
        // An open zone has more members than its minimum quota.
        open.iter().map(|zone| nth(&bids, *zone).unwrap_or(u64::MAX)).collect()
    };
    Slot::all().map(of_slot).collect()
}

/// For each slot, the largest factor by which the bids of the zone at index `place` can be multiplied and
/// still win an extra replica.
fn break_even_factors(next_bids: &[Vec<u64>], factors: &[u64], place: usize, extra: usize) -> Vec<u64> {
    let mut others = Vec::new();
    let of_slot = |bids: &Vec<u64>| {
        others.clear();
        for (bid, factor) in bids.iter().zip(factors) {
            others.push(u128::from(*bid) * u128::from(*factor));
        }
        others.swap_remove(place);
        others.sort_unstable();
        let beaten = others.get(extra - 1).copied().unwrap_or(u128::MAX);
        u64::try_from(beaten / u128::from(bids[place].max(1))).unwrap_or(u64::MAX)
    };
    next_bids.iter().map(of_slot).collect()
}
