//! Tracks the progress of an import whose records finish out of order, using a Low-Water Mark (*Patterns of
//! Distributed Systems*).

use std::collections::BTreeMap;

use super::records::Position;

/// The position in the input before which everything is loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LowWaterMark {
    /// The start of each record in flight, by its number.
    open: BTreeMap<u64, Position>,
    /// The start of the first record that a resumed import must read again. The low-water mark never moves
    /// past this position.
    missing: Option<Position>,
    /// The start of the next record.
    reached: Position,
}

impl LowWaterMark {
    /// Creates a mark at `place`, treating everything before it as loaded.
    pub(super) fn new(place: Position) -> LowWaterMark {
        LowWaterMark { open: BTreeMap::new(), missing: None, reached: place }
    }

    /// Registers the next record as in flight. The record ends at `next`; returns its number.
    pub(super) fn begin(&mut self, next: Position) -> u64 {
        let place = std::mem::replace(&mut self.reached, next);
        self.open.insert(place.records, place);
        place.records
    }

    /// Marks the record at `position` as loaded.
    pub(super) fn finish(&mut self, position: u64) {
        self.open.remove(&position);
    }

    /// Marks the record at `position` as not loaded.
    pub(super) fn fail(&mut self, position: u64) {
        self.hold(position);
        self.open.remove(&position);
    }

    /// Keeps the low-water mark from passing the record at `position`, even if that record is loaded.
    pub(super) fn hold(&mut self, position: u64) {
        if let Some(place) = self.open.get(&position)
            && self.missing.is_none_or(|missing| position < missing.records)
        {
            self.missing = Some(*place);
        }
    }

    /// The number of records in flight.
    pub(super) fn in_flight(&self) -> u64 {
        self.open.len() as u64
    }

    /// The position before which everything is loaded.
    pub(super) fn done(&self) -> Position {
        let first = self.open.first_key_value().map(|(_, place)| *place);
        let earliest = first.into_iter().chain(self.missing).min_by_key(|place| place.records);
        earliest.unwrap_or(self.reached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(records: u64) -> Position {
        Position { records, digest: 0 }
    }

    #[test]
    fn mark_stops_at_the_first_unfinished_record() {
        let mut mark = LowWaterMark::new(place(5));
        let records = [10, 20, 31].map(|next| mark.begin(place(next)));
        assert_eq!((records, mark.in_flight()), ([5, 10, 20], 3));
        mark.finish(10);
        assert_eq!(mark.done(), place(5));
        mark.finish(5);
        assert_eq!(mark.done(), place(20));
        mark.finish(20);
        assert_eq!(mark.done(), place(31));
    }

    #[test]
    fn mark_stops_at_a_held_record_even_after_it_finishes() {
        let mut mark = LowWaterMark::new(place(0));
        let records = [4, 7].map(|next| mark.begin(place(next)));
        mark.hold(records[1]);
        for record in records {
            mark.finish(record);
        }
        assert_eq!((mark.done(), mark.in_flight()), (place(4), 0));
    }

    #[test]
    fn failed_record_stops_the_mark_without_using_memory() {
        let mut mark = LowWaterMark::new(place(0));
        for next in 1..1_000 {
            let record = mark.begin(place(next));
            if matches!(record, 7 | 40) { mark.fail(record) } else { mark.finish(record) }
        }
        assert_eq!((mark.done(), mark.in_flight()), (place(7), 0));
    }
}
