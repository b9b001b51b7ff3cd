//! Tracks the free space in a file.
//!
//! The allocator takes consecutive space from one gap until that gap is exhausted, and then moves on to the
//! largest gap. Blocks written together therefore need few writes, and small gaps have time to coalesce. The
//! file grows only when no gap is large enough.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The free extents of a file; see the [module documentation](self). The default describes an empty file.
#[derive(Debug, Default)]
pub(super) struct FreeList {
    /// Maps the start of each gap to its end. No two gaps are adjacent.
    by_start: BTreeMap<u64, u64>,
    /// The length and the start of each gap.
    by_length: BTreeSet<(u64, u64)>,
    /// Where the last allocation ended.
    cursor: u64,
    /// Everything from here on is free, but is not listed as a gap.
    end: u64,
}

impl FreeList {
    /// Builds a list in which everything but `used` is free. Returns `None` if the extents overlap or are out
    /// of order.
    pub(super) fn around(used: impl Iterator<Item = Range<u64>>) -> Option<FreeList> {
        let mut list = FreeList::default();
        for extent in used {
            if extent.start < list.end {
                return None;
            }
            list.insert(list.end..extent.start);
            list.end = extent.end;
        }
        Some(list)
    }

    /// The end of the last extent in use.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// The free ranges before the [end](FreeList::end).
    pub(super) fn gaps(&self) -> impl Iterator<Item = Range<u64>> {
        self.by_start.iter().map(|(start, end)| *start..*end)
    }

    /// Allocates `length` bytes and returns their offset.
    pub(super) fn allocate(&mut self, length: u64) -> u64 {
        let at_cursor = self.by_start.get(&self.cursor).map(|end| (end - self.cursor, self.cursor));
        let largest = self.by_length.last().copied();
        let start = match at_cursor.into_iter().chain(largest).find(|(gap, _)| *gap >= length) {
            Some((gap, start)) => {
                self.remove(start..start + gap);
                self.insert(start + length..start + gap);
                start
            }
            None => {
                self.end += length;
                self.end - length
            }
        };
        self.cursor = start + length;
        start
    }

    /// Frees an allocated extent.
    pub(super) fn free(&mut self, mut extent: Range<u64>) {
        if let Some((&start, &end)) = self.by_start.range(..extent.start).next_back()
            && end == extent.start
        {
            self.remove(start..end);
            extent.start = start;
        }
        if let Some(&end) = self.by_start.get(&extent.end) {
            self.remove(extent.end..end);
            extent.end = end;
        }
        if extent.end == self.end { self.end = extent.start } else { self.insert(extent) }
    }

    fn insert(&mut self, gap: Range<u64>) {
        if !gap.is_empty() {
            self.by_start.insert(gap.start, gap.end);
            self.by_length.insert((gap.end - gap.start, gap.start));
        }
    }

    fn remove(&mut self, gap: Range<u64>) {
        self.by_start.remove(&gap.start);
        self.by_length.remove(&(gap.end - gap.start, gap.start));
    }
}

#[cfg(test)]
mod tests {
    use starling_core::rng::Rng;

    use super::*;

    #[test]
    fn space_is_never_allocated_twice_or_leaked() {
        for seed in 0..20 {
            let (mut list, mut used, mut rng) = (FreeList::default(), Vec::new(), Rng::from_number(seed));
            for _ in 0..1_000 {
                if rng.index(200) < used.len() {
                    list.free(used.swap_remove(rng.index(used.len())));
                } else {
                    let (length, end) = (rng.between(1, 17), list.end);
                    let has_room = list.by_length.last().is_some_and(|(gap, _)| *gap >= length);
                    let start = list.allocate(length);
                    assert_eq!(list.end, if has_room { end } else { end + length });
                    used.push(start..start + length);
                }
                used.sort_by_key(|extent| extent.start);
                let found = FreeList::around(used.iter().cloned()).expect("two extents overlap");
                assert_eq!((&list.by_start, &list.by_length), (&found.by_start, &found.by_length));
                assert_eq!(list.end, found.end);
            }
        }
    }

    #[test]
    fn allocations_stay_in_one_gap_until_it_is_used_up() {
        let mut list = FreeList::around([0..1, 9..10, 20..21].into_iter()).unwrap();
        assert_eq!([4; 5].map(|length| list.allocate(length)), [10, 14, 1, 5, 21]);
    }
}
