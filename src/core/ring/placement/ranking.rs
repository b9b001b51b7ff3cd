//! Ranks the members by their bids for a slot.

use std::collections::BTreeMap;

use super::score::{self, Candidate};
use super::share::PlacementTargets;
use crate::ring::slot::Slot;

/// A bid: its cost and the member's index. Ties are rare, about one in 2⁴⁰, and go to the member with the
/// lower `place` (its id for rendezvous hashing).
pub(super) type Bid = (u64, usize);

/// With up to this many members, every bid is ranked.
const ALL_MAX: usize = 32;

/// How many bids to shortlist for a slot: `BIDS_PER_REPLICA` for each replica, plus `BIDS_SPARE`.
const BIDS_PER_REPLICA: u64 = 4;
const BIDS_SPARE: u64 = 8;

/// The bids of all members, with thresholds that exclude bids too high to win.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ranking {
    candidates: Vec<Candidate>,
    /// For each member, the lowest hash worth ranking. Lower hashes make bids that almost never win.
    hash_minima: Vec<u64>,
}

impl Ranking {
    /// All `rates` must be positive.
    pub(super) fn new(seeds: &[u64], rates: &[u64], targets: &PlacementTargets) -> Ranking {
        let rate_min = rates.iter().copied().min().unwrap_or(1);
        let candidates: Vec<Candidate> =
            seeds.iter().zip(rates).map(|(seed, rate)| Candidate::new(*seed, *rate, rate_min)).collect();
        if candidates.len() <= ALL_MAX {
            return Ranking { hash_minima: vec![0; candidates.len()], candidates };
        }
        // A zone that holds a replica of every slot needs enough shortlisted bids of its own.
        let sum = |zone: Option<usize>| {
            let rates = rates.iter().zip(&targets.zone_of);
            rates
                .filter(|(_, of)| zone.is_none_or(|zone| zone == **of))
                .map(|(rate, _)| u128::from(*rate))
                .sum()
        };
        let everywhere = limit(rate_min, sum(None), targets.replica_count);
        let limits: Vec<u64> = (0..targets.zones.len())
            .map(|zone| match targets.zones[zone].quota {
                quota if quota.least == 0 => everywhere,
                quota => limit(rate_min, sum(Some(zone)), quota.most),
            })
            .collect();
        let mut known = BTreeMap::new();
        let minimum = |(candidate, zone): (&Candidate, &usize)| {
            let limit = limits[*zone];
            *known.entry((candidate.scale(), limit)).or_insert_with(|| candidate.hash_min(limit))
        };
        let hash_minima = candidates.iter().zip(&targets.zone_of).map(minimum).collect();
        Ranking { candidates, hash_minima }
    }

    /// The cheapest bids for a slot, in order. They are usually enough to choose all of the slot's replicas,
    /// but may fall short by chance or because members have reached their load caps.
    pub(super) fn cheapest(&self, slot: Slot, bids: &mut Vec<Bid>) {
        self.rank(slot, bids, |member| self.hash_minima[member]);
    }

    /// The bids of all members for a slot, in order.
    pub(super) fn all(&self, slot: Slot, bids: &mut Vec<Bid>) {
        self.rank(slot, bids, |_| 0);
    }

    fn rank(&self, slot: Slot, bids: &mut Vec<Bid>, hash_min: impl Fn(usize) -> u64) {
        bids.clear();
        let seed = score::slot_seed(slot);
        for (member, candidate) in self.candidates.iter().enumerate() {
            let hash = candidate.hash(seed);
            if hash >= hash_min(member) {
                bids.push((candidate.cost(hash), member));
            }
        }
        bids.sort_unstable();
    }
}

/// A cost threshold for the shortlist. Members with these rates are expected to make enough bids below it to
/// choose `replicas` replicas. The probability that a member with rate w bids below c is at most w · c · ln 2.
fn limit(rate_min: u64, rate_sum: u128, replicas: usize) -> u64 {
    /// 1 / ln 2, scaled by 1,024.
    const PER_LN_2: u128 = 1_477;
    let bids = u128::from(BIDS_SPARE + BIDS_PER_REPLICA * replicas as u64);
    let limit = bids * PER_LN_2 * u128::from(score::ONE >> 10) * u128::from(rate_min) / rate_sum.max(1);
    u64::try_from(limit).unwrap_or(u64::MAX)
}
