//! Fair shares: how many slots each member should store. Load caps are derived from them.
//!
//! Shares cannot always be proportional to weights. A member cannot store a slot twice, and a zone's
//! [`Quota`] bounds how many replicas of a slot it holds. For example, a node that is alone in one of three
//! zones stores a copy of everything, whatever its weight. The remainder is divided among the other members
//! by weight.

use crate::ring::member::RingMember;
use crate::ring::slot::SLOTS;

/// The number of fractional bits in a share.
pub(super) const SHARE_BITS: u32 = 32;

/// The share of a member that stores every slot.
pub(super) const WHOLE: u64 = (SLOTS as u64) << SHARE_BITS;

/// How many replicas of a slot a zone may hold. Replicas are spread as evenly as the zone sizes allow: zero
/// or one per zone if there are more zones than replicas, and exactly one per zone if the two numbers are
/// equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quota {
    /// The minimum number of replicas of each slot in this zone.
    pub(super) least: usize,
    /// The maximum.
    pub(super) most: usize,
}

/// The quota and fair share of a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ZoneTarget {
    pub(super) quota: Quota,
    /// The sum of its members' fair shares.
    pub(super) share: u64,
}

/// The zone quotas and fair shares that placement aims for. Members are identified by index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlacementTargets {
    /// The number of replicas per slot.
    pub(super) replica_count: usize,
    /// The number of replicas per slot that remain once every zone has its minimum quota.
    pub(super) extra: usize,
    /// The zones, sorted by name.
    pub(super) zones: Vec<ZoneTarget>,
    /// The index of each member's zone.
    pub(super) zone_of: Vec<usize>,
    /// The fair share of each member.
    pub(super) shares: Vec<u64>,
}

impl PlacementTargets {
    /// Computes the targets for `replica_count` replicas per slot, which must not exceed the number of members.
    pub(super) fn new(members: &[RingMember], replica_count: usize) -> PlacementTargets {
        let mut names: Vec<_> = members.iter().map(|member| &member.zone).collect();
        names.sort_unstable();
        names.dedup();
        let zone_of: Vec<usize> =
            members.iter().map(|member| names.partition_point(|name| *name < &member.zone)).collect();
        let mut sizes = vec![0; names.len()];
        zone_of.iter().for_each(|zone| sizes[*zone] += 1);
        let (quotas, extra) = quotas(&sizes, replica_count);
        let weights: Vec<u16> = members.iter().map(|member| member.weight.get()).collect();
        let shares = fair_shares(&weights, &zone_of, &quotas, replica_count);
        let mut zones: Vec<_> = quotas.into_iter().map(|quota| ZoneTarget { quota, share: 0 }).collect();
        zone_of.iter().zip(&shares).for_each(|(zone, share)| zones[*zone].share += share);
        PlacementTargets { replica_count, extra, zones, zone_of, shares }
    }

    /// Whether zones compete for replicas, that is, the quotas leave a choice of zone for some of a slot's
    /// replicas.
    pub(super) fn zones_compete(&self) -> bool {
        self.extra > 0 && self.zones.len() > 1
    }

    /// The quota of this member's zone.
    pub(super) fn quota_of(&self, member: usize) -> Quota {
        self.zones[self.zone_of[member]].quota
    }
}

/// Computes the quotas for zones of these sizes, and the number of *extra* replicas: those that remain once
/// every zone has its minimum.
fn quotas(zone_sizes: &[usize], replica_count: usize) -> (Vec<Quota>, usize) {
    let spread = |level: usize| zone_sizes.iter().map(|size| level.min(*size)).sum::<usize>();
    // `level` is the number of replicas that each zone gets, if it has that many members. Every zone has at
    // least one member, so the level never needs to exceed the number of replicas.
    let level = (0..=replica_count).rev().find(|level| spread(*level) <= replica_count).unwrap_or(0);
    let extra = replica_count - spread(level);
    let quota = |size: &usize| Quota {
        least: level.min(*size),
        most: if extra == 0 { level.min(*size) } else { (level + 1).min(*size) },
    };
    (zone_sizes.iter().map(quota).collect(), extra)
}

/// Computes each member's fair share in slots, with [`SHARE_BITS`] fractional bits. `zones` gives each
/// member's index into `quotas`. The shares add up to `replica_count` times the number of slots, to within a few
/// millionths of a slot.
fn fair_shares(weights: &[u16], zones: &[usize], quotas: &[Quota], replica_count: usize) -> Vec<u64> {
    let mut members_of = vec![Vec::new(); quotas.len()];
    for (weight, zone) in weights.iter().zip(zones) {
        members_of[*zone].push(*weight);
    }
    let filled =
        |zone: usize, level: u64| members_of[zone].iter().map(|weight| share(*weight, level)).sum::<u64>();
    let bounded = |zone: usize, level: u64| {
        let Quota { least, most } = quotas[zone];
        filled(zone, level).clamp(least as u64 * WHOLE, most as u64 * WHOLE)
    };
    let sum = |level: u64| (0..quotas.len()).map(|zone| bounded(zone, level)).sum::<u64>();
    let level = highest_level(|level| sum(level) <= replica_count as u64 * WHOLE);
    // `level` is the share per unit of weight. A zone that hits one of its bounds gets its own level.
    let level_of = |zone: usize| match bounded(zone, level) {
        target if target == filled(zone, level) => level,
        target => highest_level(|level| filled(zone, level) <= target),
    };
    let levels: Vec<u64> = (0..quotas.len()).map(level_of).collect();
    weights.iter().zip(zones).map(|(weight, zone)| share(*weight, levels[*zone])).collect()
}

/// The share of a member with this weight, if each unit of weight is worth `level`.
fn share(weight: u16, level: u64) -> u64 {
    // A level is at most WHOLE = 2⁴⁶ and a weight at most 2¹⁰.
    (u64::from(weight) * level).min(WHOLE)
}

/// Binary search for the highest level that satisfies `holds`, which must be monotonic and true at zero.
fn highest_level(holds: impl Fn(u64) -> bool) -> u64 {
    let (mut low, mut high) = (0, WHOLE);
    while low < high {
        let middle = high - (high - low) / 2;
        if holds(middle) { low = middle } else { high = middle - 1 }
    }
    low
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(least: usize, most: usize) -> Quota {
        Quota { least, most }
    }

    /// Shares as a percentage of all slots, rounded.
    fn percentages(weights: &[u16], zones: &[usize], replica_count: usize) -> Vec<u64> {
        let mut sizes = vec![0; zones.iter().max().map_or(0, |zone| zone + 1)];
        zones.iter().for_each(|zone| sizes[*zone] += 1);
        let shares = fair_shares(weights, zones, &quotas(&sizes, replica_count).0, replica_count);
        let whole: u64 = shares.iter().sum();
        assert!(
            (replica_count as u64 * WHOLE).abs_diff(whole) < 1 << 28,
            "the shares do not cover the slots"
        );
        shares.iter().map(|share| (share * 100 + WHOLE / 2) / WHOLE).collect()
    }

    #[test]
    fn replicas_spread_over_zones_as_evenly_as_their_sizes_allow() {
        assert_eq!(quotas(&[5, 5, 5, 5], 3), (vec![quota(0, 1); 4], 3));
        assert_eq!(quotas(&[5, 1, 5], 3), (vec![quota(1, 1); 3], 0));
        assert_eq!(quotas(&[5, 5], 3), (vec![quota(1, 2); 2], 1));
        assert_eq!(quotas(&[1, 5], 3), (vec![quota(1, 1), quota(2, 2)], 0));
        assert_eq!(quotas(&[9], 3), (vec![quota(3, 3)], 0));
        assert_eq!(quotas(&[1, 1], 2), (vec![quota(1, 1); 2], 0));
        assert_eq!(quotas(&[1, 2, 9], 7), (vec![quota(1, 1), quota(2, 2), quota(4, 4)], 0));
        assert_eq!(quotas(&[], 0), (vec![], 0));
    }

    #[test]
    fn shares_follow_weights_where_they_can() {
        assert_eq!(percentages(&[1; 5], &[0; 5], 3), [60; 5]);
        assert_eq!(percentages(&[1, 1, 2, 2, 4], &[0; 5], 2), [20, 20, 40, 40, 80]);
        assert_eq!(percentages(&[], &[], 0), [0; 0]);
    }

    #[test]
    fn excess_share_of_a_member_goes_to_the_other_members() {
        assert_eq!(percentages(&[100, 1, 1, 1, 1], &[0; 5], 3), [100, 50, 50, 50, 50]);
        assert_eq!(percentages(&[1_024, 1, 1], &[0; 3], 3), [100; 3]);
    }

    #[test]
    fn excess_share_of_a_zone_goes_to_the_other_zones() {
        // A node that is alone in one of three zones stores everything, as does each of the other zones as a
        // whole.
        assert_eq!(percentages(&[1; 5], &[0, 1, 1, 2, 2], 3), [100, 50, 50, 50, 50]);
        // Four zones: the large one is full, the three others share two replicas.
        assert_eq!(
            percentages(&[1; 9], &[0, 0, 0, 0, 0, 0, 1, 2, 3], 3),
            [17, 17, 17, 17, 17, 17, 67, 67, 67]
        );
        // Two zones: each holds at least one replica, however low its weight.
        assert_eq!(percentages(&[1, 9, 9, 9], &[0, 1, 1, 1], 3), [100, 67, 67, 67]);
    }
}
