//! The recovery state of each slot on this node, which decides whether the slot can serve reads and writes.
//!
//! Quorums only work if replicas remember what they have acknowledged. A node that has lost a record breaks
//! that assumption, so it must stop counting towards read quorums for the slot. It raises its *amnesia
//! generation*, which changes the digest of all its slots and so invalidates its earlier acknowledgements,
//! and rebuilds the slot from the other replicas. Only then is the slot *readable* again.
//!
//! A slot moves through these [stages](RecoveryStage) in response to events (`·` means no change):
//!
//! | event | `Intact` | `Corrupt` | `Announced` | `CorruptDropped` | `Rebuilding` |
//! | --- | --- | --- | --- | --- | --- |
//! | `CorruptionFound`: the disk reports corruption | `Corrupt` | · | · | `Corrupt` | `Corrupt` |
//! | `GenerationDurable`: a new generation covers the loss | · | `Announced` | · | · | · |
//! | `DropLogged`: corrupt records were dropped | · | · | `CorruptDropped` | · | · |
//! | `DropDurable` | · | · | · | `Rebuilding` | · |
//! | `Rebuilt`: rebuilt, and the slot is not closed | · | · | · | · | `Intact` |
//! | `NotReplicated`: this node is not a replica | · | · | · | · | `Intact` |
//!
//! A restart resets `Announced` and `CorruptDropped` to `Corrupt`, since the generation may not have become durable.
//! The other stages survive a restart.
//!
//! Two conditions *close* a slot, so that it refuses reads and writes, regardless of its stage:
//!
//! | condition | set by | cleared by |
//! | --- | --- | --- |
//! | *unfenced*: an old process of this node may still be running on the lost disk, and acting as the same replica under the old generation. Or the slot's GC epochs may be too low | recovering without the disk, or `EpochsInDoubt` | `Fenced`: enough other replicas have seen the new generation that the old process cannot reach a quorum, and have sent the epochs |
//! | *unconfirmed*: the data directory may be a stale copy | starting from an existing data directory | `Confirmed`: enough members have confirmed that the directory is up to date |
//!
//! The stage and the conditions together determine how requests are handled:
//!
//! | [status](SlotStatus) | stage | reads | writes |
//! | --- | --- | --- | --- |
//! | `Readable` | `Intact` | served | merged and acknowledged |
//! | `Rebuilding` | `Rebuilding` | refused: a missing record does not mean that the key is absent | merged and acknowledged: new writes are safe here |
//! | `Closed` | `Corrupt`, `Announced`, `CorruptDropped`, or either condition | refused | refused: an acknowledgement could not be trusted |

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::codec::{self, DecodeError};
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use thiserror::Error;

/// The on-disk format version, stored as the first byte.
const VERSION: u8 = 1;

/// Which requests a slot can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotStatus {
    /// Readable: serves reads and writes.
    Readable,
    /// Being rebuilt: merges and acknowledges writes, but refuses reads.
    Rebuilding,
    /// Temporarily refuses both reads and writes.
    Closed,
}

/// How far a slot has recovered from losing records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecoveryStage {
    /// The slot holds every record that the node has acknowledged.
    #[default]
    Intact,
    /// Records were lost, and the node has not yet durably raised its amnesia generation.
    Corrupt,
    /// The new generation is durable and is being gossiped to the other replicas. The disk has been asked to
    /// drop the corrupt records.
    Announced,
    /// The corrupt records were dropped, but that is not durable yet.
    CorruptDropped,
    /// All remaining records are intact. The missing ones are being rebuilt from the other
    /// replicas.
    Rebuilding,
}

/// An event that changes the state of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotEvent {
    /// The disk found corrupt or missing records in the slot.
    CorruptionFound,
    /// An amnesia generation raised after the corruption was found is now durable.
    GenerationDurable,
    /// The disk has dropped the corrupt records from memory and added that change to the next log group.
    DropLogged,
    /// That log group is synced.
    DropDurable,
    /// The node does not know the outcome of a GC round that it agreed to. The dropped records may have been
    /// all that kept it from merging older copies, which the other replicas can no longer supersede.
    EpochsInDoubt,
    /// The slot has been rebuilt from the other replicas.
    Rebuilt,
    /// This node is not a replica of the slot, so there is nothing to rebuild.
    NotReplicated,
    /// An old process of this node can no longer reach a quorum of the slot's replicas, and this node has
    /// adopted their GC epochs.
    Fenced,
    /// Enough members have confirmed that the data directory is not a stale copy.
    Confirmed,
}

/// The state of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotState {
    /// How far the slot has recovered from a loss.
    pub stage: RecoveryStage,
    /// An old process of this node might still be serving the slot, or its GC epochs may be too low. Never true in
    /// stage `Intact`.
    pub is_unfenced: bool,
    /// The members have not yet confirmed that the data directory is up to date.
    pub is_unconfirmed: bool,
}

impl SlotState {
    /// Which requests the slot can serve.
    #[must_use]
    pub fn status(self) -> SlotStatus {
        match self.stage {
            _ if self.is_unfenced || self.is_unconfirmed => SlotStatus::Closed,
            RecoveryStage::Intact => SlotStatus::Readable,
            RecoveryStage::Rebuilding => SlotStatus::Rebuilding,
            RecoveryStage::Corrupt | RecoveryStage::Announced | RecoveryStage::CorruptDropped => {
                SlotStatus::Closed
            }
        }
    }

    /// The state after an event, according to the tables in the [module documentation](self).
    #[must_use]
    pub fn after(mut self, event: SlotEvent) -> SlotState {
        use RecoveryStage::{Announced, Corrupt, CorruptDropped, Intact, Rebuilding};
        self.stage = match (event, self.stage) {
            (SlotEvent::CorruptionFound, Intact | CorruptDropped | Rebuilding) => Corrupt,
            (SlotEvent::GenerationDurable, Corrupt) => Announced,
            (SlotEvent::DropLogged, Announced) => CorruptDropped,
            (SlotEvent::DropDurable, CorruptDropped) => Rebuilding,
            (SlotEvent::Rebuilt, Rebuilding) if self.status() == SlotStatus::Rebuilding => Intact,
            (SlotEvent::NotReplicated, Rebuilding) => Intact,
            (_, unchanged) => unchanged,
        };
        self.is_unfenced |= event == SlotEvent::EpochsInDoubt;
        self.is_unfenced &= event != SlotEvent::Fenced && self.stage != Intact;
        self.is_unconfirmed &= !matches!(event, SlotEvent::Confirmed | SlotEvent::NotReplicated);
        self
    }

    /// The part of the state that survives a crash: whether the slot has lost records, whether it may contain
    /// corrupt ones, and whether it is unfenced. Unless the corrupt records were dropped durably, the slot
    /// restarts as `Corrupt`, because the generation may not have become durable.
    fn durable(self) -> (bool, bool, bool) {
        let is_whole = self.stage == RecoveryStage::Intact;
        (!is_whole, !is_whole && self.stage != RecoveryStage::Rebuilding, self.is_unfenced)
    }
}

/// The states of all slots, stored as one slot set per stage and per condition. The default is for a new
/// node, which has nothing to lose: every slot is readable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotTable {
    corrupt: SlotSet,
    announced: SlotSet,
    corrupt_dropped: SlotSet,
    rebuilding: SlotSet,
    unfenced: SlotSet,
    unconfirmed: SlotSet,
    /// Whether the table needs writing since the last call to [`save`](SlotTable::save).
    is_unsaved: bool,
}

/// The on-disk form of a [`SlotTable`].
#[derive(Serialize, Deserialize)]
struct StoredTable {
    /// The slots that are not `Intact`. The other sets are subsets of this one.
    incomplete: SlotSet,
    /// The slots that may contain corrupt records.
    awaiting_drop: SlotSet,
    unfenced: SlotSet,
}

/// The stored table cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SlotTableError {
    /// It has an unknown format version, or is empty.
    #[error("the slot table has format version {0:?}, but this release reads version {VERSION}")]
    Version(Option<u8>),
    /// It is corrupt.
    #[error("the slot table is corrupt: {0}")]
    Corrupt(DecodeError),
}

impl SlotTable {
    /// The table for a node that is recovering from a lost disk.
    #[must_use]
    pub fn lost() -> SlotTable {
        let (rebuilding, unfenced) = (SlotSet::all(), SlotSet::all());
        SlotTable { rebuilding, unfenced, is_unsaved: true, ..SlotTable::default() }
    }

    /// Loads the stored table. `bytes` is `None` if no slot is recovering.
    pub fn recover(bytes: Option<&Bytes>) -> Result<SlotTable, SlotTableError> {
        let Some(bytes) = bytes else { return Ok(SlotTable::default()) };
        match bytes.split_first() {
            Some((&VERSION, rest)) => {
                let StoredTable { incomplete, awaiting_drop, unfenced } =
                    codec::decode(rest).map_err(SlotTableError::Corrupt)?;
                let rebuilding = incomplete - &awaiting_drop;
                Ok(SlotTable { corrupt: awaiting_drop, rebuilding, unfenced, ..SlotTable::default() })
            }
            other => Err(SlotTableError::Version(other.map(|(version, _)| *version))),
        }
    }

    /// Encodes the table if it needs writing, and returns `None` otherwise. `Some(None)` means that every
    /// slot is `Intact` and the stored table can be deleted.
    pub fn save(&mut self) -> Option<Option<Bytes>> {
        if !std::mem::take(&mut self.is_unsaved) {
            return None;
        }
        let incomplete = self.incomplete();
        if incomplete.is_empty() {
            return Some(None);
        }
        let awaiting_drop = incomplete.clone() - &self.rebuilding;
        let stored = StoredTable { incomplete, awaiting_drop, unfenced: self.unfenced.clone() };
        let mut bytes = vec![VERSION];
        codec::encode_into(&stored, &mut bytes);
        Some(Some(bytes.into()))
    }

    #[must_use]
    pub fn state(&self, slot: Slot) -> SlotState {
        let stages = [
            (&self.corrupt, RecoveryStage::Corrupt),
            (&self.announced, RecoveryStage::Announced),
            (&self.corrupt_dropped, RecoveryStage::CorruptDropped),
            (&self.rebuilding, RecoveryStage::Rebuilding),
        ];
        let stage = stages.into_iter().find(|(slots, _)| slots.contains(slot));
        SlotState {
            stage: stage.map_or(RecoveryStage::Intact, |(_, stage)| stage),
            is_unfenced: self.unfenced.contains(slot),
            is_unconfirmed: self.unconfirmed.contains(slot),
        }
    }

    /// Which requests a slot can serve.
    #[must_use]
    pub fn status(&self, slot: Slot) -> SlotStatus {
        self.state(slot).status()
    }

    /// Applies an event to a slot. Returns whether its state changed.
    pub fn apply(&mut self, slot: Slot, event: SlotEvent) -> bool {
        self.transition(self.state(slot), event, |set, is_member| {
            if is_member {
                set.insert(slot)
            } else {
                set.remove(slot)
            };
        })
    }

    /// Applies an event to many slots. All slots in the same state move together.
    pub fn apply_all(&mut self, mut slots: SlotSet, event: SlotEvent) {
        loop {
            let Some(state) = slots.iter().next().map(|slot| self.state(slot)) else { return };
            let mut same = slots.clone();
            for (set, is_member) in self.sets_of(state) {
                same = if is_member { same & set } else { same - set };
            }
            self.transition(
                state,
                event,
                |set, is_member| if is_member { set.unite(&same) } else { set.subtract(&same) },
            );
            slots.subtract(&same);
        }
    }

    /// Applies an event to slots in the state `before`, and returns whether the state changed. `update` adds
    /// those slots to a set, or removes them from it.
    fn transition(
        &mut self,
        before: SlotState,
        event: SlotEvent,
        update: impl Fn(&mut SlotSet, bool),
    ) -> bool {
        let after = before.after(event);
        if after == before {
            return false;
        }
        let is_new_corruption = after.stage == RecoveryStage::Corrupt && after.stage != before.stage;
        // Save on every new corruption, so that the log records the corruption before the amnesia generation
        // that is raised for it.
        self.is_unsaved |= is_new_corruption || after.durable() != before.durable();
        for (set, is_member) in self.sets_of(after) {
            update(set, is_member);
        }
        true
    }

    /// Each set of the table, and whether a slot in this state belongs to it.
    fn sets_of(&mut self, state: SlotState) -> [(&mut SlotSet, bool); 6] {
        [
            (&mut self.corrupt, state.stage == RecoveryStage::Corrupt),
            (&mut self.announced, state.stage == RecoveryStage::Announced),
            (&mut self.corrupt_dropped, state.stage == RecoveryStage::CorruptDropped),
            (&mut self.rebuilding, state.stage == RecoveryStage::Rebuilding),
            (&mut self.unfenced, state.is_unfenced),
            (&mut self.unconfirmed, state.is_unconfirmed),
        ]
    }

    /// Closes all slots until the members confirm that the data directory is not a stale copy.
    pub fn close_until_confirmed(&mut self) {
        self.unconfirmed = SlotSet::all();
    }

    /// Applies [`SlotEvent::NotReplicated`] to all slots except `owned`.
    pub fn release_unreplicated(&mut self, owned: &SlotSet) {
        self.apply_all(SlotSet::all() - owned, SlotEvent::NotReplicated);
    }

    /// The slots that have lost records: all whose stage is not `Intact`.
    #[must_use]
    pub fn incomplete(&self) -> SlotSet {
        self.rebuilding.clone() | &self.corrupt | &self.announced | &self.corrupt_dropped
    }

    /// Whether no slot has lost records.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        [&self.corrupt, &self.announced, &self.corrupt_dropped, &self.rebuilding]
            .into_iter()
            .all(SlotSet::is_empty)
    }

    /// The corrupt slots for which the amnesia generation has not been durably raised yet.
    #[must_use]
    pub fn corrupt(&self) -> &SlotSet {
        &self.corrupt
    }

    /// The slots that wait for the other replicas to confirm the amnesia generation and send their GC epochs.
    #[must_use]
    pub fn unfenced(&self) -> &SlotSet {
        &self.unfenced
    }

    /// The slots that are waiting for the members to confirm the data directory.
    #[must_use]
    pub fn unconfirmed(&self) -> &SlotSet {
        &self.unconfirmed
    }

    /// The slots that cannot serve reads: the incomplete and the unconfirmed ones.
    #[must_use]
    pub fn unreadable(&self) -> SlotSet {
        self.incomplete() | &self.unconfirmed
    }

    /// The slots that can be rebuilt now. This includes unfenced slots, which must not acknowledge writes but
    /// can safely fetch records.
    #[must_use]
    pub fn rebuildable(&self) -> SlotSet {
        self.rebuilding.clone() - &self.unconfirmed
    }
}

#[cfg(test)]
mod tests;
