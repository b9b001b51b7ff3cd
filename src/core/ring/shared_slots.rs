//! The slots that two nodes have in common, which anti-entropy compares.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::hash_range::HashRange;
use super::slot::Slot;
use super::slot_set::SlotSet;
use super::view::SlotView;
use crate::id::NodeId;

/// A hash of the [slot digests](super::view::SlotDigest) of all slots that two nodes share. It covers the
/// slots' configuration, not their data. A node refuses an anti-entropy session if its own hash differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PairDigest(pub u64);

/// The slots that two nodes share, and the digest that they must agree on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedSlots {
    slots: SlotSet,
    digest: PairDigest,
}

impl SharedSlots {
    /// Computes the slots that `own` shares with each other node, given every slot and the nodes that store
    /// it. A slot does not count if both nodes are still acquiring it, since neither has anything to offer.
    pub(super) fn of<'a>(
        own: NodeId,
        slots: impl Iterator<Item = (SlotView<'a>, &'a [NodeId])>,
    ) -> impl Iterator<Item = (NodeId, SharedSlots)> {
        let mut found: Vec<(NodeId, SlotSet, Vec<u8>)> = Vec::new();
        for (slot, holders) in slots.filter(|(_, holders)| holders.contains(&own)) {
            let is_owner = slot.is_owner(own);
            for node in holders.iter().filter(|node| **node != own && (is_owner || slot.is_owner(**node))) {
                let at = match found.iter().position(|(known, ..)| known == node) {
                    Some(at) => at,
                    None => {
                        found.push((*node, SlotSet::new(), Vec::new()));
                        found.len() - 1
                    }
                };
                let (_, slots, hashed) = &mut found[at];
                slots.insert(slot.slot);
                hashed.extend_from_slice(&slot.slot.get().to_le_bytes());
                hashed.extend_from_slice(&slot.digest.0.to_le_bytes());
            }
        }
        found
            .into_iter()
            .map(|(node, slots, hashed)| (node, SharedSlots { slots, digest: PairDigest(xxh3_64(&hashed)) }))
    }

    /// The shared slots.
    #[must_use]
    pub fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// The digest that both nodes must agree on.
    #[must_use]
    pub fn digest(&self) -> PairDigest {
        self.digest
    }

    /// Whether any shared slot overlaps `range`.
    #[must_use]
    pub fn touches(&self, range: HashRange) -> bool {
        let (first, last) = range.slots();
        (first.get()..=last.get()).filter_map(|slot| Slot::new(slot).ok()).any(|slot| self.has(slot))
    }

    /// Whether both nodes store the slot.
    #[must_use]
    pub fn has(&self, slot: Slot) -> bool {
        self.slots.contains(slot)
    }
}

impl From<SlotSet> for SharedSlots {
    fn from(slots: SlotSet) -> SharedSlots {
        SharedSlots { slots, digest: PairDigest(0) }
    }
}
