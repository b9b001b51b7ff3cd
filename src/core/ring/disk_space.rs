//! Whether a node's disk can hold the slots that a ring change gives it.

use serde::{Deserialize, Serialize};

/// The state of a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    pub free_bytes: u64,
    /// The node refuses writes when less than this is free.
    pub floor_bytes: u64,
    /// The size of the node's live records.
    pub data_bytes: u64,
}

impl DiskSpace {
    /// A disk that has not been measured. Everything fits on it.
    pub const UNKNOWN: DiskSpace = DiskSpace { free_bytes: u64::MAX, floor_bytes: 0, data_bytes: 0 };

    /// The free space needed to copy this much data without a [pause](DiskSpace::must_pause).
    #[must_use]
    pub fn needed_to_copy(&self, bytes: u64) -> u64 {
        self.floor_bytes.saturating_add(bytes).saturating_add(bytes.min(self.reserve()))
    }

    /// Whether copying must pause so that the node can keep accepting writes. It may use the reserve only to
    /// finish a small remainder: nearly full members gain a few slots from the very join that relieves them.
    #[must_use]
    pub fn must_pause(&self, bytes_left: u64) -> bool {
        self.free_bytes <= self.floor_bytes.saturating_add(self.reserve().min(bytes_left.saturating_mul(2)))
    }

    /// Estimates the size of `slots` slots, if the node's data is in `slots_held` slots.
    #[must_use]
    pub fn size_of(&self, slots: usize, slots_held: usize) -> u64 {
        let bytes = (u128::from(self.data_bytes) * slots as u128).checked_div(slots_held as u128);
        u64::try_from(bytes.unwrap_or(0)).unwrap_or(u64::MAX)
    }

    /// The space above the floor that copying leaves for clients' writes and for flushing the memtable.
    fn reserve(&self) -> u64 {
        self.floor_bytes / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(free_bytes: u64) -> DiskSpace {
        DiskSpace { free_bytes, floor_bytes: 100, data_bytes: 0 }
    }

    #[test]
    fn copy_that_fits_never_pauses() {
        for bytes in 1..300 {
            let free = disk(0).needed_to_copy(bytes) + 1;
            assert!((0..bytes).all(|copied| !disk(free - copied).must_pause(bytes - copied)), "{bytes}");
        }
    }

    #[test]
    fn copy_pauses_above_the_floor_unless_little_is_left() {
        assert!(!disk(151).must_pause(1_000) && disk(150).must_pause(1_000));
        assert!(!disk(120).must_pause(5) && disk(100).must_pause(0));
        assert!(!DiskSpace::UNKNOWN.must_pause(u64::MAX));
    }
}
