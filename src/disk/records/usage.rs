//! Counts the live data in the store. The counts are not stored: the startup verification adds up the slots
//! in order, and writes adjust the counts of the slots that it has passed. They guide compaction and metrics,
//! but no data is ever deleted because of them.

use std::collections::BTreeMap;

use starling_core::ring::slot::Slot;

use super::header::Header;
use super::value_log::Segment;

#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// The slots up to this one are counted.
    pub(crate) counted_through: Option<Slot>,
    /// The size of all keys and records.
    record_bytes: u64,
    /// The size of the live bodies in each segment of the value log that has any.
    body_bytes: BTreeMap<Segment, u64>,
}

/// The sizes of a store in bytes. The live sizes are too low until the startup verification is complete.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoreSize {
    /// All keys and records.
    pub(crate) live: u64,
    /// The part of the live data that is in the value log.
    pub(crate) live_bodies: u64,
    /// The value log, including its garbage.
    pub(crate) value_log: u64,
    /// The part of the value log that is in segments without live data.
    pub(crate) dead_segments: u64,
}

impl StoreSize {
    /// The part of the live data that is in sled: keys, version vectors and hashes.
    pub(crate) fn headers(&self) -> u64 {
        self.live.saturating_sub(self.live_bodies)
    }
}

impl Usage {
    /// Notes that a key's header has changed.
    pub(crate) fn replace(
        &mut self,
        slot: Slot,
        key: &[u8],
        old: Option<Header<'_>>,
        new: Option<Header<'_>>,
    ) {
        if Some(slot) > self.counted_through {
            return;
        }
        if let Some(new) = new {
            self.record_bytes += key.len() as u64 + new.record_bytes();
            *self.body_bytes.entry(new.body.segment).or_default() += u64::from(new.body.length);
        }
        if let Some(old) = old {
            self.record_bytes = self.record_bytes.saturating_sub(key.len() as u64 + old.record_bytes());
            match self.live_bytes(old.body.segment).saturating_sub(old.body.length.into()) {
                0 => self.body_bytes.remove(&old.body.segment),
                left => self.body_bytes.insert(old.body.segment, left),
            };
        }
    }

    pub(crate) fn live_bytes(&self, segment: Segment) -> u64 {
        self.body_bytes.get(&segment).copied().unwrap_or_default()
    }

    /// The totals, given the length of each segment.
    pub(crate) fn size(&self, lengths: &BTreeMap<Segment, u64>) -> StoreSize {
        StoreSize {
            live: self.record_bytes,
            live_bodies: self.body_bytes.values().sum(),
            value_log: lengths.values().sum(),
            dead_segments: lengths
                .iter()
                .filter(|(segment, _)| self.live_bytes(**segment) == 0)
                .map(|(_, length)| length)
                .sum(),
        }
    }
}
