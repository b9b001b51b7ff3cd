//! Reads the sizes of the records in a few slots, without their values.

use std::collections::BTreeMap;

use starling_core::ring::slot::Slot;
use starling_storage::store::StoreError;

use super::state::Disk;
use crate::records::SledStore;

/// A sample has at least half this many records, if the node does. One slot may have more.
const RECORDS_MAX: u64 = 16_000;

/// A sample whose slots have been chosen.
pub struct Sample {
    pub slots: Vec<Slot>,
    unflushed: Vec<(Vec<u8>, Option<u64>)>,
    store: SledStore,
}

impl Disk {
    /// Chooses the first few of these slots. Halving their number keeps the choice stable while the data grows.
    #[must_use]
    pub fn sample(&self, mut slots: Vec<Slot>) -> Sample {
        while slots.len() > 1
            && slots.iter().map(|slot| self.sums().get(*slot).count).sum::<u64>() > RECORDS_MAX
        {
            slots.truncate(slots.len() / 2);
        }
        let unflushed = slots.iter().flat_map(|slot| self.engine.unflushed_sizes(*slot));
        let unflushed = unflushed.map(|(key, bytes)| (key.to_vec(), bytes)).collect();
        Sample { slots, unflushed, store: self.engine.store().clone() }
    }
}

impl Sample {
    /// Returns each key with the size of key and record. It waits for the disk, so call it on another thread.
    pub fn read(self) -> Result<Vec<(Vec<u8>, u64)>, StoreError> {
        let mut sizes = BTreeMap::from_iter(self.unflushed);
        for slot in self.slots {
            self.store.scan_headers(slot, slot, |_, key, header| {
                sizes.entry(key.to_vec()).or_insert(Some(header.record_bytes()));
                Ok(())
            })?;
        }
        let with_size = |(key, bytes): (Vec<u8>, Option<u64>)| {
            let bytes = bytes? + key.len() as u64;
            Some((key, bytes))
        };
        Ok(sizes.into_iter().filter_map(with_size).collect())
    }
}
