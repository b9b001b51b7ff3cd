//! Placement version 1: computes the replicas of every slot from the member list.
//!
//! Placement uses weighted rendezvous hashing (Thaler and Ravishankar, 1998). Think of it as an auction:
//! every member makes a pseudo-random *bid* for every slot, and the N cheapest bids win. A join or a removal
//! barely affects the bids of the other members, so it moves little more than the slots that the joining node
//! must gain or the leaving node must shed.
//!
//! The drawback is that loads vary randomly. A cap on each member's load (bounded loads: Mirrokni, Thorup and
//! Zadimoghaddam, 2016) prevents the highest loads, at the price of moving some slots between members that
//! are not involved in the change.
//!
//! ```text
//! members ─▶ share      each member's fair share: its weight, as far as zones and ring size permit
//!               │
//!               ▼
//!            rate       each member's bidding rate, chosen so that its wins match its share
//!               │
//!               ▼
//!            ranking    a slot's bids in order: score(place, slot) by weighted rendezvous hashing
//!               │
//!               ▼
//!            selection  each slot takes its cheapest members that are in distinct zones and below their caps
//! ```

mod ranking;
mod rate;
mod score;
mod selection;
mod share;
#[cfg(test)]
mod tests;

use ranking::Ranking;
use share::{PlacementTargets, SHARE_BITS};

use super::member::RingMember;
use super::replica_lists::ReplicaLists;
use super::replicas::Replicas;
use super::slot::{SLOTS, Slot};
use super::slot_set::SlotSet;
use crate::id::NodeId;

/// The replicas of every slot: a pure function of the members and the replication factor N.
///
/// The same members, in any order, give the same ring on every machine. Each slot has min(N, members)
/// distinct replicas. With at least N zones they are in distinct zones; with fewer, they are spread as evenly
/// as the zone sizes permit. A member that takes over another's place gets exactly its slots.
///
/// Each node's load is capped at its [fair share](Ring::fair_share) times a factor, rounded to whole slots.
/// The factor is 1.05 up to 100 members and rises linearly to a maximum of 1.25 at 1,000. It starts at 1.10
/// instead of 1.05 when *zones compete*, meaning that some of a slot's replicas could go to more than one
/// zone. That is usually the case if there are several zones but not exactly N. A node exceeds its cap only
/// if every node that could complete a slot's replica set is already full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ring {
    replicas: Replicas,
    /// Sorted by place. The fields below refer to members by their index in this list.
    members: Vec<RingMember>,
    /// Node ids with their member indices, sorted by id.
    by_node: Vec<(NodeId, usize)>,
    targets: PlacementTargets,
    ranking: Ranking,
    caps: Vec<u32>,
    loads: Vec<u32>,
    slots: Vec<SlotSet>,
    pub(super) lists: ReplicaLists,
}

impl Ring {
    /// Computes the ring for these members. Node ids should be unique. If several members have the same id,
    /// only the one that sorts last is kept.
    ///
    /// Two members with the same place make identical bids, and only their node ids break the tie. A node and
    /// its replacement should therefore never be members at the same time.
    #[must_use]
    pub fn build(members: &[RingMember], replicas: Replicas) -> Ring {
        let members = in_order(members);
        let mut by_node: Vec<_> =
            members.iter().enumerate().map(|(index, member)| (member.node, index)).collect();
        by_node.sort_unstable();

        let targets = PlacementTargets::new(&members, replicas.get().min(members.len()));
        let seeds: Vec<u64> = members.iter().map(|member| score::place_seed(member.place)).collect();
        let ranking = Ranking::new(&seeds, &rate::rates(&seeds, &targets), &targets);
        let caps = caps(&targets, &seeds);
        let selection = selection::select(&ranking, &targets, &caps);
        let lists =
            ReplicaLists::new(&Vec::from_iter(selection.replicas.iter().map(|member| members[*member].node)));
        let mut slots = vec![SlotSet::new(); members.len()];
        let per_slot = selection.replicas.len() / usize::from(SLOTS);
        for slot in Slot::all() {
            for member in &selection.replicas[slot.index() * per_slot..][..per_slot] {
                slots[*member].insert(slot);
            }
        }
        Ring { replicas, members, by_node, targets, ranking, caps, loads: selection.loads, slots, lists }
    }

    /// Whether this ring was built from these members.
    #[must_use]
    pub fn is_of(&self, members: &[RingMember]) -> bool {
        if members.is_sorted_by(|a, b| a.node < b.node) {
            return members.len() == self.members.len()
                && self.by_node.iter().map(|(_, index)| &self.members[*index]).eq(members);
        }
        self.members == in_order(members)
    }

    /// The min(N, members) replicas of a slot. The first has the cheapest bid and is the natural coordinator.
    #[must_use]
    #[inline]
    pub fn replicas_of(&self, slot: Slot) -> &[NodeId] {
        self.lists.of(slot)
    }

    #[must_use]
    pub fn replicas_of_key(&self, key: &[u8]) -> &[NodeId] {
        self.replicas_of(Slot::of_key(key))
    }

    /// Whether the node is a replica of the slot.
    #[must_use]
    #[inline]
    pub fn replicates(&self, node: NodeId, slot: Slot) -> bool {
        self.replicas_of(slot).contains(&node)
    }

    /// The replication factor N. Slots have fewer replicas if there are fewer than N members.
    #[must_use]
    pub fn replicas(&self) -> Replicas {
        self.replicas
    }

    /// The members, sorted by place.
    #[must_use]
    pub fn members(&self) -> &[RingMember] {
        &self.members
    }

    /// The member with this node id.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&RingMember> {
        self.index_of(node).map(|index| &self.members[index])
    }

    /// True if the node is a member.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.index_of(node).is_some()
    }

    /// The slots that a node stores; empty if it is not a member.
    #[must_use]
    pub fn slots_of(&self, node: NodeId) -> SlotSet {
        self.index_of(node).map(|index| self.slots[index].clone()).unwrap_or_default()
    }

    /// How many slots a node stores; zero if it is not a member.
    #[must_use]
    pub fn load(&self, node: NodeId) -> u32 {
        self.index_of(node).map_or(0, |index| self.loads[index])
    }

    /// How many slots a node should store; zero if it is not a member.
    ///
    /// The share is proportional to the node's weight, except that no member stores a slot twice and no zone
    /// holds more than its quota of a slot's replicas. Any excess is divided among the other members.
    ///
    /// For reporting only: placement itself uses no floating point.
    #[must_use]
    pub fn fair_share(&self, node: NodeId) -> f64 {
        let share = self.index_of(node).map_or(0, |index| self.targets.shares[index]);
        // Shares are below 2⁴⁷, which a double holds exactly.
        share as f64 / (1_u64 << SHARE_BITS) as f64
    }

    /// A node's load cap in slots; zero if it is not a member.
    #[must_use]
    pub fn load_max(&self, node: NodeId) -> u32 {
        self.index_of(node).map_or(0, |index| self.caps[index])
    }

    /// All members ordered by their bids for a slot, ignoring zones and loads.
    pub(super) fn ranked(&self, slot: Slot) -> impl Iterator<Item = NodeId> {
        let mut bids = Vec::new();
        self.ranking.all(slot, &mut bids);
        bids.into_iter().map(|(_, member)| self.members[member].node)
    }

    fn index_of(&self, node: NodeId) -> Option<usize> {
        let found = self.by_node.binary_search_by_key(&node, |(id, _)| *id).ok()?;
        Some(self.by_node[found].1)
    }
}

/// Deduplicates the members and sorts them by place.
fn in_order(members: &[RingMember]) -> Vec<RingMember> {
    let mut members = members.to_vec();
    members.sort_unstable_by(|a, b| b.cmp(a));
    members.dedup_by_key(|member| member.node);
    members.sort_unstable_by_key(|member| (member.place, member.node));
    members
}

/// Computes each member's load cap.
///
/// Random variation grows with the square root of the load, so it matters more when each node has few slots.
/// At 1,000 nodes, a cap of 1.05 times the fair share would displace every third slot, and a join would move
/// 1.7 times as many slots as necessary. The cap therefore widens as the ring grows. It starts wider when
/// zones compete for slots, because zone quotas displace slots too. With a cap of 1.05 there, a join would move
/// 1.3 to 1.45 times as many slots as necessary.
///
/// Each cap is rounded up or down pseudo-randomly, based on the member's place. If all caps were rounded up,
/// a join that lowers the cap from 56 slots to 55 would push a slot out of every full node at once. Measured
/// at around 1,000 nodes, the worst join would then move 2.1 times the minimum number of slots instead of
/// 1.35 times.
fn caps(targets: &PlacementTargets, seeds: &[u64]) -> Vec<u32> {
    const SMALL: u64 = 100;
    const LARGE: u64 = 1_000;
    const LARGE_PER_MILLE: u64 = 1_250;
    let small_per_mille = if targets.zones_compete() { 1_100 } else { 1_050 };
    let beyond_small = (seeds.len() as u64).clamp(SMALL, LARGE) - SMALL;
    let per_mille = small_per_mille + (LARGE_PER_MILLE - small_per_mille) * beyond_small / (LARGE - SMALL);
    let cap = |(share, seed): (&u64, &u64)| {
        // Add a pseudo-random fraction of a slot before truncating. It comes from the same seed as the
        // member's bids, but is hashed differently.
        let rounding = score::mix(*seed) >> (u64::BITS - SHARE_BITS);
        // A share is at most 2⁴⁶, so the shifted result is far below 2³².
        let cap = (share * per_mille / 1_000 + rounding) >> SHARE_BITS;
        (cap as u32).min(u32::from(SLOTS))
    };
    targets.shares.iter().zip(seeds).map(cap).collect()
}
