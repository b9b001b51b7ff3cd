//! Serves queries on the change history.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use starling_core::wire::history::{HistoryQuery, HistoryReply, KeySnapshot};

use super::state::Engine;
use crate::op::{MetaKey, Stored};
use crate::store::{Store, StoreError};

/// A snapshot stops after this many bytes of records.
const SNAPSHOT_BYTES_MAX: usize = 4 << 20;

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
            HistoryQuery::Snapshot { at, through, keys } => {
                HistoryReply::Snapshot { through, keys: self.snapshot(at, through, &keys)? }
            }
            HistoryQuery::Decisions { after, prefix, .. } => {
                let has_transactions = self.meta.contains_key(&MetaKey::HasDecisions);
                HistoryReply::Decisions(self.decisions.page(after, self.synced, &prefix, has_transactions))
            }
        })
    }

    fn snapshot(
        &self,
        at: Lsn,
        through: Lsn,
        keys: &[Bytes],
    ) -> Result<Vec<(Bytes, Option<KeySnapshot>)>, StoreError> {
        planted!(WatchComparesWithPresent => let at = self.last);
        let Some(mut replaced) = self.history.replaced_since(at, keys) else {
            return Ok(keys.iter().map(|key| (key.clone(), None)).collect());
        };
        let later = self.history.later_changes(through, self.synced, keys);
        let (mut found, mut bytes) = (Vec::new(), 0);
        for key in keys {
            let before = match replaced.remove(&key[..]) {
                Some(record) => Some(record),
                None => match self.current(Slot::of_key(key), key)?.stored {
                    Stored::Present(record) => Some(record),
                    Stored::Absent => Some(Record::default()),
                    Stored::Lost => None,
                },
            };
            let snapshot = before.zip(later.get(&key[..])).map(|(before, later)| KeySnapshot {
                before: StoredValue::encode(key, &before),
                latest: later.latest(),
                votes: later.votes(),
            });
            let values =
                snapshot.iter().flat_map(|snapshot| snapshot.latest.iter().chain([&snapshot.before]));
            bytes += values.map(|value| value.as_bytes().len()).sum::<usize>();
            // The first key is returned whatever its size.
            if bytes > SNAPSHOT_BYTES_MAX && !found.is_empty() {
                break;
            }
            found.push((key.clone(), snapshot));
        }
        Ok(found)
    }
}
