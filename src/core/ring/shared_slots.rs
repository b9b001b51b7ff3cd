//! The slots that two nodes have in common, which anti-entropy compares.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::hash_range::HashRange;
use super::slot::Slot;
use super::slot_set::SlotSet;
use super::view::RingView;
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
    /// Computes the slots that `own` shares with each other node. A slot does not count if both nodes are still
    /// acquiring it, since neither has anything to offer.
    pub(super) fn of(own: NodeId, view: &RingView) -> impl Iterator<Item = (NodeId, SharedSlots)> {
        let (held, owned) = (view.held_slots(own), view.replicated_slots(own));
        let slots = view.representative_slots().filter(|slot| held.contains(*slot));
        let peers: BTreeSet<NodeId> = slots.flat_map(|slot| view.holders(slot)).copied().collect();
        peers.into_iter().filter(move |peer| *peer != own).filter_map(move |peer| {
            let slots = view.held_slots(peer) & &held & &(view.replicated_slots(peer) | &owned);
            let mut hashed = vec![[0; 10]; slots.len()];
            for (bytes, slot) in hashed.iter_mut().zip(slots.iter()) {
                bytes[..2].copy_from_slice(&slot.get().to_le_bytes());
                bytes[2..].copy_from_slice(&view.digest_of(slot).0.to_le_bytes());
            }
            let digest = PairDigest(xxh3_64(hashed.as_flattened()));
            (!slots.is_empty()).then_some((peer, SharedSlots { slots, digest }))
        })
    }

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
