//! A map keyed by slot, with constant-time lookup.

use std::collections::BTreeSet;
use std::ops::RangeBounds;

use starling_core::ring::slot::{SLOTS, Slot};

/// Marks a slot that has no value.
const NOWHERE: u16 = u16::MAX;

/// A lookup takes two loads, whereas a search tree would miss the CPU cache at every level. Unlike with an
/// array of all slots, iteration visits only the slots that have values.
#[derive(Clone, Debug)]
pub(super) struct SlotMap<T> {
    /// Each slot's index in `values`. Empty until the first insertion.
    positions: Vec<u16>,
    values: Vec<(Slot, T)>,
    ordered: BTreeSet<Slot>,
}

impl<T> Default for SlotMap<T> {
    fn default() -> SlotMap<T> {
        SlotMap { positions: Vec::new(), values: Vec::new(), ordered: BTreeSet::new() }
    }
}

impl<T: Default> SlotMap<T> {
    pub(super) fn get(&self, slot: Slot) -> Option<&T> {
        self.position(slot).map(|position| &self.values[position].1)
    }

    pub(super) fn get_mut(&mut self, slot: Slot) -> Option<&mut T> {
        self.position(slot).map(|position| &mut self.values[position].1)
    }

    pub(super) fn get_or_insert_default(&mut self, slot: Slot) -> &mut T {
        let position = self.position(slot).unwrap_or(self.values.len());
        if position == self.values.len() {
            self.positions.resize(usize::from(SLOTS), NOWHERE);
            // There are no more values than slots, so the position fits.
            self.positions[slot.index()] = position as u16;
            self.values.push((slot, T::default()));
            self.ordered.insert(slot);
        }
        &mut self.values[position].1
    }

    pub(super) fn remove(&mut self, slot: Slot) {
        let Some(position) = self.position(slot) else { return };
        self.values.swap_remove(position);
        if let Some((moved, _)) = self.values.get(position) {
            self.positions[moved.index()] = self.positions[slot.index()];
        }
        self.positions[slot.index()] = NOWHERE;
        self.ordered.remove(&slot);
    }

    /// Iterates in slot order. Panics if the range ends before it starts.
    pub(super) fn range(&self, slots: impl RangeBounds<Slot>) -> impl Iterator<Item = (Slot, &T)> {
        self.ordered.range(slots).filter_map(|slot| Some((*slot, self.get(*slot)?)))
    }

    /// Iterates in no particular order. Faster than [`range`](SlotMap::range).
    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.values.iter().map(|(_, value)| value)
    }

    fn position(&self, slot: Slot) -> Option<usize> {
        self.positions
            .get(slot.index())
            .filter(|position| **position != NOWHERE)
            .map(|position| usize::from(*position))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use starling_core::rng::Rng;

    use super::super::store::contract::slot;
    use super::*;

    #[test]
    fn behaves_like_an_ordered_map() {
        let (mut map, mut model, mut rng) = (SlotMap::<u64>::default(), BTreeMap::new(), Rng::from_number(1));
        for step in 0..2_000 {
            let slot = slot(rng.below(4) as u16 * 5_461);
            if rng.below(2) == 0 {
                map.remove(slot);
                model.remove(&slot);
            } else {
                *map.get_or_insert_default(slot) += step;
                *model.entry(slot).or_default() += step;
            }
            assert!(map.range(..).eq(model.iter().map(|(slot, value)| (*slot, value))));
            assert_eq!(map.get(slot), model.get(&slot));
        }
    }
}
