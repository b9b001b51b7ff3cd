//! The table from slot to replica list, with each distinct list stored once.
//!
//! Every request reads this table, so it should fit in the CPU cache. With three replicas per slot, a cluster
//! of three nodes has only six distinct lists, and a cluster of ten has 720.

use std::collections::BTreeMap;

use super::slot::{SLOTS, Slot};
use crate::id::NodeId;

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReplicaLists {
    /// The length of each list.
    length: usize,
    /// The distinct lists, concatenated in order of first appearance.
    lists: Vec<NodeId>,
    /// For each slot, the index of its list.
    numbers: Vec<u16>,
}

impl ReplicaLists {
    /// Builds the table from the concatenated replica lists of all slots.
    pub(super) fn new(replicas: &[NodeId]) -> ReplicaLists {
        let length = replicas.len() / usize::from(SLOTS);
        let (mut known, mut lists) = (BTreeMap::new(), Vec::new());
        let number_of = |slot: Slot| {
            // There are no more lists than slots.
            let (list, next) = (&replicas[slot.index() * length..][..length], known.len() as u16);
            *known.entry(list).or_insert_with(|| {
                lists.extend(list);
                next
            })
        };
        let numbers = Slot::all().map(number_of).collect();
        ReplicaLists { length, lists, numbers }
    }

    #[inline]
    pub(super) fn of(&self, slot: Slot) -> &[NodeId] {
        &self.lists[self.number_of(slot) * self.length..][..self.length]
    }

    /// The index of a slot's list among the [distinct](ReplicaLists::distinct) lists.
    #[inline]
    pub(super) fn number_of(&self, slot: Slot) -> usize {
        usize::from(self.numbers[slot.index()])
    }

    /// The distinct lists. A ring without members has a single, empty list.
    pub(super) fn distinct(&self) -> impl Iterator<Item = &[NodeId]> {
        self.lists.chunks(self.length.max(1)).chain(self.lists.is_empty().then_some(&[][..]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_keeps_its_list_for_any_number_of_distinct_lists() {
        for (length, distinct) in [(0, 1), (1, 1), (3, 6), (2, u64::from(SLOTS))] {
            let list =
                |slot: Slot| Vec::from_iter((0..length).map(|n| NodeId(slot.index() as u64 % distinct + n)));
            let lists = ReplicaLists::new(&Vec::from_iter(Slot::all().flat_map(list)));
            let all = Vec::from_iter(lists.distinct());
            assert_eq!(all.len() as u64, distinct);
            assert!(
                Slot::all()
                    .all(|slot| lists.of(slot) == list(slot) && all[lists.number_of(slot)] == list(slot))
            );
        }
    }
}
