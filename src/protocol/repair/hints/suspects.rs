//! The members that may hold hints or leftover records without being listed as hint holders.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::codec::{self, DecodeError};
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;

/// The suspected slots of each member. They are sorted lists rather than bitmaps, because the more members
/// there are, the fewer slots each node stores. No list is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Suspects(BTreeMap<NodeId, Vec<Slot>>);

impl Suspects {
    pub(super) fn decode(bytes: &[u8]) -> Result<Suspects, DecodeError> {
        let mut suspects = Suspects::default();
        for (node, slots) in codec::decode::<Vec<(NodeId, SlotSet)>>(bytes)? {
            suspects.add(node, slots);
        }
        Ok(suspects)
    }

    /// Encodes each list like a [`SlotSet`], as ranges. Returns `None` if there are no suspects.
    pub(super) fn encode(&self) -> Option<Bytes> {
        let ranges = |slots: &[Slot]| -> Vec<(Slot, Slot)> {
            slots.chunk_by(|a, b| a.get() + 1 == b.get()).map(|run| (run[0], run[run.len() - 1])).collect()
        };
        let all: Vec<_> = self.iter().map(|(node, slots)| (node, ranges(slots))).collect();
        (!all.is_empty()).then(|| codec::encode(&all).into())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &[Slot])> {
        self.0.iter().map(|(node, slots)| (*node, &slots[..]))
    }

    pub(super) fn slots_of(&self, node: NodeId) -> &[Slot] {
        self.0.get(&node).map_or(&[], Vec::as_slice)
    }

    pub(super) fn add(&mut self, node: NodeId, mut slots: SlotSet) {
        slots.extend(self.slots_of(node).iter().copied());
        if !slots.is_empty() {
            self.0.insert(node, slots.iter().collect());
        }
    }

    /// Clears the suspicion for each matching node and slot. Returns whether anything changed.
    pub(super) fn remove_slots(&mut self, is_removed: impl Fn(NodeId, Slot) -> bool) -> bool {
        let mut has_changed = false;
        self.0.retain(|node, slots| {
            let before = slots.len();
            slots.retain(|slot| !is_removed(*node, *slot));
            has_changed |= slots.len() < before;
            !slots.is_empty()
        });
        has_changed
    }

    /// Clears a node's suspicion for these slots. Returns whether anything changed.
    pub(super) fn clear(&mut self, node: NodeId, slots: &[Slot]) -> bool {
        let Some(suspected) = self.0.get_mut(&node) else { return false };
        let (before, cleared) = (suspected.len(), slots.iter().copied().collect::<SlotSet>());
        suspected.retain(|slot| !cleared.contains(*slot));
        let has_changed = suspected.len() < before;
        if suspected.is_empty() {
            self.0.remove(&node);
        }
        has_changed
    }

    /// Removes the matching nodes. Returns whether there were any.
    pub(super) fn remove(&mut self, matches: impl Fn(NodeId) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|node, _| !matches(*node));
        self.0.len() < before
    }
}
