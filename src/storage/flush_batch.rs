//! One batch of a memtable flush.

use bytes::Bytes;
use starling_core::causality::IndexState;
use starling_core::id::Lsn;

use super::store::{Replacement, Store, StoreError};

/// One batch of a memtable flush, built from synced log entries only. A flush first writes the
/// records, ordered by slot and key. It then writes the key index entries in key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlushBatch {
    pub records: Vec<Replacement>,
    pub states: Vec<(Bytes, IndexState)>,
    /// How many of the memtable's pending index updates this batch completes: `states`, and the removals among them.
    pub(super) index_updates: usize,
    /// Once this batch is written, the store has everything up to this LSN.
    pub through: Lsn,
}

impl FlushBatch {
    pub fn write_to(&self, store: &mut impl Store) -> Result<(), StoreError> {
        store.index(&self.states)?;
        store.replace(&self.records, self.through)
    }
}
