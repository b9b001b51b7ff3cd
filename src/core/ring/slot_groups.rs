//! Groups the slots that have the same replicas.
//!
//! There are 16,384 slots, but five nodes with three replicas per slot form only 60 distinct replica lists.
//! Anything that depends only on a slot's replicas, such as its digest, is computed once per group.

use std::collections::BTreeMap;

use super::placement::Ring;
use super::slot::Slot;
use crate::id::NodeId;

/// The slots, grouped by their replica lists before and after a ring change.
#[derive(Debug)]
pub(super) struct SlotGroups {
    /// In order of their first slots.
    groups: Vec<SlotGroup>,
    /// For each slot, the index of its group.
    indices: Vec<u16>,
}

/// Slots with identical replica lists.
#[derive(Debug)]
pub(super) struct SlotGroup {
    pub(super) first: Slot,
    /// The old replicas, followed by the replicas that the change adds.
    pub(super) holders: Box<[NodeId]>,
    /// The number of old replicas.
    pub(super) old_count: usize,
}

impl SlotGroups {
    /// Groups the slots for a change from `old` to `new`. For a stable ring, pass it twice.
    pub(super) fn new(old: &Ring, new: &Ring) -> SlotGroups {
        let mut groups = Vec::new();
        // The groups found so far, by old list and then by new list.
        let mut known = vec![BTreeMap::new(); old.lists.distinct().count()];
        let index_of = |slot: Slot| {
            *known[old.lists.number_of(slot)].entry(new.lists.number_of(slot)).or_insert_with(|| {
                let added = new.replicas_of(slot).iter().filter(|node| !old.replicates(**node, slot));
                let holders = old.replicas_of(slot).iter().chain(added).copied().collect();
                groups.push(SlotGroup { first: slot, holders, old_count: old.replicas_of(slot).len() });
                // There are no more groups than slots.
                groups.len() as u16 - 1
            })
        };
        let indices = Slot::all().map(index_of).collect();
        SlotGroups { groups, indices }
    }

    #[inline]
    pub(super) fn all(&self) -> &[SlotGroup] {
        &self.groups
    }

    /// The index of a slot's group in [`all`](SlotGroups::all).
    #[inline]
    pub(super) fn index_of(&self, slot: Slot) -> usize {
        usize::from(self.indices[slot.index()])
    }
}
