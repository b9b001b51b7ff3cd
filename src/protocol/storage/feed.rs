//! A batch of records on its way into the store.

use bytes::Bytes;

use super::op::Lsn;
use super::store::{Replacement, Store, StoreError};
use crate::protocol::causality::KeyState;

/// A part of a flush, from synced log entries only. A flush has the records first, in order of slot and key. Then it has the
/// entries of the key index in the order of keys, in which they share pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Feed {
    /// The records to replace in the store.
    pub batch: Vec<Replacement>,
    /// The entries to write to the key index.
    pub states: Vec<(Bytes, KeyState)>,
    /// Once both are in the store, the store holds everything up to this position.
    pub through: Lsn,
}

impl Feed {
    /// Writes it to a store.
    pub fn write_to(&self, store: &mut impl Store) -> Result<(), StoreError> {
        store.index(&self.states)?;
        store.replace(&self.batch, self.through)
    }
}
