//! Selects the replicas of every slot: the cheapest members that zones and load caps allow.

use std::sync::LazyLock;

use super::ranking::{Bid, Ranking};
use super::score;
use super::share::PlacementTargets;
use crate::ring::slot::Slot;

/// The replicas of all slots and the loads of all members. Members are identified by index.
#[derive(Debug)]
pub(super) struct Selection {
    /// The concatenated replica lists of all slots, each with the cheapest member first.
    pub(super) replicas: Vec<usize>,
    /// How many slots each member stores.
    pub(super) loads: Vec<u32>,
}

/// Selects replicas one slot at a time. Slots are visited in pseudo-random order, so that no part of the
/// circle systematically comes last. `caps` holds each member's load cap.
///
/// Two other orders were measured, and neither moves fewer slots when the members change: choosing every
/// slot's first replica before any second one, and taking bids across all slots from the cheapest up.
pub(super) fn select(ranking: &Ranking, targets: &PlacementTargets, caps: &[u32]) -> Selection {
    /// The order is the same for every ring, so it is computed once.
    static ORDER: LazyLock<Vec<Slot>> = LazyLock::new(|| {
        let mut order: Vec<Slot> = Slot::all().collect();
        order.sort_unstable_by_key(|slot| score::slot_seed(*slot));
        order
    });
    let count = targets.replica_count;
    let mut selection = Selection { replicas: vec![0; count * ORDER.len()], loads: vec![0; caps.len()] };
    let mut bids: Vec<Bid> = Vec::new();
    let mut choice = ReplicaChoice::new(targets);
    for slot in ORDER.iter().copied() {
        choice.clear();
        ranking.cheapest(slot, &mut bids);
        choice.consider(&bids, |member| selection.loads[member] < caps[member]);
        if choice.members.len() < count {
            ranking.all(slot, &mut bids);
            choice.consider(&bids, |member| selection.loads[member] < caps[member]);
        }
        while let Some(member) = choice.least_loaded(&bids, &selection.loads) {
            choice.take(member);
        }
        assert_eq!(choice.members.len(), count, "the quotas must add up to the number of replicas");
        for member in &choice.members {
            selection.loads[*member] += 1;
        }
        selection.replicas[slot.index() * count..][..count].copy_from_slice(&choice.members);
    }
    selection
}

/// The replicas chosen so far for one slot.
struct ReplicaChoice<'a> {
    targets: &'a PlacementTargets,
    members: Vec<usize>,
    /// How many more replicas may go to zones that already have their minimum quota.
    extra: usize,
}

impl<'a> ReplicaChoice<'a> {
    fn new(targets: &'a PlacementTargets) -> ReplicaChoice<'a> {
        ReplicaChoice { targets, members: Vec::with_capacity(targets.replica_count), extra: targets.extra }
    }

    fn clear(&mut self) {
        self.members.clear();
        self.extra = self.targets.extra;
    }

    /// Takes the first eligible members in bid order.
    fn consider(&mut self, bids: &[Bid], has_room: impl Fn(usize) -> bool) {
        for (_, member) in bids {
            if self.members.len() == self.targets.replica_count {
                break;
            }
            if has_room(*member) && self.is_eligible(*member) {
                self.take(*member);
            }
        }
    }

    /// Picks the eligible member with the lowest load relative to its share. Used when every eligible member
    /// has reached its cap. Exceeding a cap by one slot is better than leaving a slot one replica short.
    fn least_loaded(&self, bids: &[Bid], loads: &[u32]) -> Option<usize> {
        let relative = |a: usize, b: usize| {
            let product =
                |load: usize, share: usize| u128::from(loads[load]) * u128::from(self.targets.shares[share]);
            product(a, b).cmp(&product(b, a))
        };
        // Ties go to the first, which has the cheaper bid.
        let eligible = bids.iter().map(|(_, member)| *member).filter(|member| self.is_eligible(*member));
        eligible.min_by(|a, b| relative(*a, *b))
    }

    fn is_eligible(&self, member: usize) -> bool {
        if self.members.len() == self.targets.replica_count || self.members.contains(&member) {
            return false;
        }
        let (taken, quota) = (self.taken_beside(member), self.targets.quota_of(member));
        taken < quota.least || (taken < quota.most && self.extra > 0)
    }

    fn take(&mut self, member: usize) {
        if self.taken_beside(member) >= self.targets.quota_of(member).least {
            self.extra -= 1;
        }
        self.members.push(member);
    }

    /// How many of the chosen replicas are in this member's zone.
    fn taken_beside(&self, member: usize) -> usize {
        let zone_of = &self.targets.zone_of;
        self.members.iter().filter(|other| zone_of[**other] == zone_of[member]).count()
    }
}
