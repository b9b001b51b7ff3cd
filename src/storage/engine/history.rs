//! Serves queries on the change history.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use starling_core::wire::history::{HistoryQuery, HistoryReply};

use super::state::Engine;
use crate::op::Stored;
use crate::store::{Store, StoreError};

/// A snapshot stops after this many bytes of records.
const SNAPSHOT_BYTES_MAX: u64 = 4 << 20;

impl<S: Store> Engine<S> {
    /// Sets the memory budget of the change history.
    pub fn set_history_bytes(&mut self, bytes: u64) {
        self.history.set_bytes_max(bytes);
    }

    /// The history has every change after this LSN.
    #[must_use]
    pub fn history_floor(&self) -> Lsn {
        self.history.floor()
    }

    pub(super) fn query_history(&self, query: HistoryQuery) -> Result<HistoryReply, StoreError> {
        Ok(match query {
            HistoryQuery::Changes { after, prefix, changes_max } => {
                HistoryReply::Changes(self.history.page(after, self.synced, &prefix, changes_max))
            }
            HistoryQuery::Snapshot { at, keys } => HistoryReply::Snapshot(self.snapshot(at, keys)?),
        })
    }

    fn snapshot(&self, at: Lsn, keys: Vec<Bytes>) -> Result<Vec<(Bytes, StoredValue)>, StoreError> {
        planted!(WatchComparesWithPresent => let at = self.last);
        let (mut found, mut bytes) = (Vec::new(), 0);
        let Some(mut replaced) = self.history.replaced_since(at, &keys) else { return Ok(found) };
        for key in keys {
            let record = match replaced.remove(&key[..]) {
                Some(record) => record,
                None => match self.current(Slot::of_key(&key), &key)?.stored {
                    Stored::Present(record) => record,
                    Stored::Absent => Record::default(),
                    Stored::Lost => continue,
                },
            };
            let value = StoredValue::encode(&key, &record);
            found.push((key, value));
            bytes += record.encoded_len();
            if bytes >= SNAPSHOT_BYTES_MAX {
                break;
            }
        }
        Ok(found)
    }
}
