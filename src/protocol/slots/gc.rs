//! Per-slot epochs for tombstone GC.
//!
//! Once a tombstone has been removed, a delayed message could bring the deleted value back. To prevent that,
//! GC rounds are numbered, and every record that a node sends carries the epoch at which it was read. A
//! replica that no longer has the key rejects any record from before its last completed round.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::codec;
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::ring::slot::Slot;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::gc::GcState;

use starling_storage::op::{MetaEntry, MetaKey};

/// The GC epochs of every slot that has been through a round: one Generation Clock per slot (*Patterns of
/// Distributed Systems*).
///
/// Each slot has two states, the durable one and the newest one, because an epoch may be sent to other nodes
/// only once it is durable, but stale records must be rejected as soon as the removals have been submitted to
/// the log.
#[derive(Clone, Debug, Default)]
pub struct GcTable {
    /// The states in the synced log.
    durable: BTreeMap<Slot, GcState>,
    /// The states as of the latest disk request, which may not be synced yet.
    newest: BTreeMap<Slot, GcState>,
    /// When this process last agreed to a round or learned of its completion, for each slot.
    forgotten_at: BTreeMap<Slot, Moment>,
    /// When this process started. All other rounds completed before then.
    started: Moment,
}

impl GcTable {
    /// Loads the table from the disk's metadata.
    pub fn parse(meta: &BTreeMap<MetaKey, Bytes>, now: Moment) -> Result<GcTable, codec::DecodeError> {
        let mut durable = BTreeMap::new();
        for (key, bytes) in meta {
            if let MetaKey::GcState(slot) = key {
                durable.insert(*slot, codec::decode(bytes)?);
            }
        }
        Ok(GcTable { newest: durable.clone(), durable, forgotten_at: BTreeMap::new(), started: now })
    }

    /// The durable state of a slot, which is safe to send to other nodes.
    #[must_use]
    pub fn durable(&self, slot: Slot) -> GcState {
        self.durable.get(&slot).copied().unwrap_or_default()
    }

    /// The latest state of a slot, which applies to new disk requests.
    #[must_use]
    pub fn newest(&self, slot: Slot) -> GcState {
        self.newest.get(&slot).copied().unwrap_or_default()
    }

    /// The node time before which an operation must have started to have lost its mark in a GC round.
    ///
    /// This is normally [`GcState::forgotten`]. But that time is in the future if the clocks were ahead during
    /// the round. No round can have dropped the mark of an operation that started after it, and the monotonic clock
    /// says when that was.
    #[must_use]
    pub fn forgotten_before(&self, slot: Slot, now: Moment, node_time: WallTime) -> WallTime {
        let Some(state) = self.newest.get(&slot) else { return WallTime::default() };
        let since_round = now.since(self.forgotten_at.get(&slot).copied().unwrap_or(self.started));
        state.forgotten.min(node_time.minus(since_round).plus(CLOCK_SKEW_MAX))
    }

    /// Updates the state of a slot. Returns the metadata entry to write.
    #[must_use]
    pub fn set(&mut self, slot: Slot, state: GcState, now: Moment) -> MetaEntry {
        let before = self.newest(slot);
        if state.raised > before.raised || state.committed > before.committed {
            self.forgotten_at.insert(slot, now);
        }
        self.newest.insert(slot, state);
        (MetaKey::GcState(slot), Some(codec::encode(&state).into()))
    }

    /// Records that the entry from [`set`](GcTable::set) is synced. Writes are synced in order, so the
    /// state never goes backwards.
    pub fn became_durable(&mut self, slot: Slot, state: GcState) {
        self.durable.insert(slot, state);
    }
}

#[cfg(test)]
mod tests {
    use starling_core::id::GcEpoch;

    use super::*;

    #[test]
    fn round_from_the_future_affects_only_operations_that_started_before_it() {
        let (mut table, slot) = (GcTable::default(), Slot::new(5).unwrap());
        let state = GcState { raised: GcEpoch(1), committed: GcEpoch(1), forgotten: WallTime(3_600_000) };
        let _ = table.set(slot, state, Moment(1_000_000));
        assert_eq!(table.forgotten_before(slot, Moment(9_000_000), WallTime(20_000)), WallTime(12_500));
        assert_eq!(table.forgotten_before(slot, Moment(9_000_000), WallTime(3_700_000)), state.forgotten);
    }

    #[test]
    fn durable_state_changes_when_the_entry_is_synced() {
        let mut table = GcTable::default();
        let state = GcState { raised: GcEpoch(1), ..GcState::default() };
        let slot = Slot::new(5).unwrap();
        let (key, value) = table.set(slot, state, Moment(0));
        assert_eq!((table.newest(slot), table.durable(slot)), (state, GcState::default()));
        table.became_durable(slot, state);
        assert_eq!(table.durable(slot), state);
        let meta = BTreeMap::from([(key, value.unwrap())]);
        let read = GcTable::parse(&meta, Moment(0)).unwrap();
        assert_eq!((read.durable(slot), read.newest(slot)), (state, state));
    }
}
