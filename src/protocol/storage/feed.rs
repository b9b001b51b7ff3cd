//! A batch of records on its way into the store.

use super::op::Lsn;
use super::store::Replacement;

/// Records on their way into the store, from synced log entries only, in order of slot and key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Feed {
    /// The records to replace in the store.
    pub batch: Vec<Replacement>,
    /// Once the batch is in the store, the store holds everything up to this position.
    pub through: Lsn,
    /// Whether the flush ends with it. Until then the states of its keys need not be in the key index of the store.
    pub is_last: bool,
}
