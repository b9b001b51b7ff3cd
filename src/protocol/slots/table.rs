//! The recovery state of each slot on this node, which decides whether the slot can serve reads and writes.
//!
//! Quorums only work if replicas remember what they have acknowledged. A node that has lost a record breaks
//! that assumption, so it must stop counting towards read quorums for the slot. It raises its *amnesia
//! generation*, which changes the digest of all its slots and so invalidates its earlier acknowledgements,
//! and rebuilds the slot from the other replicas. Only then is the slot *readable* again (identifiers say
//! that the node *votes* for it).
//!
//! A slot moves through these [stages](RecoveryStage) in response to events (`·` means no change):
//!
//! | event | `Whole` | `Damaged` | `Announced` | `Mended` | `Refilling` |
//! | --- | --- | --- | --- | --- | --- |
//! | `DamageFound`: the disk reports corruption | `Damaged` | · | · | `Damaged` | `Damaged` |
//! | `GenerationDurable`: a new generation covers the loss | · | `Announced` | · | · | · |
//! | `MendLogged`: corrupt records were dropped | · | · | `Mended` | · | · |
//! | `MendDurable` | · | · | · | `Refilling` | · |
//! | `Refilled`: rebuilt, and the slot is not closed | · | · | · | · | `Whole` |
//! | `NotOwned`: this node is not a replica | · | · | · | · | `Whole` |
//!
//! A restart resets `Announced` and `Mended` to `Damaged`, since the generation may not have become durable.
//! The other stages survive a restart.
//!
//! Two conditions close a slot regardless of its stage:
//!
//! | condition | set by | cleared by |
//! | --- | --- | --- |
//! | *unfenced*: an old process of this node may still be running on the lost disk, and acting as the same replica under the old generation. The slot's GC epochs are unknown too | recovering without the disk | `Fenced`: enough other replicas have seen the new generation that the old process cannot reach a quorum, and have sent the epochs |
//! | *unconfirmed*: the data directory may be a stale copy | starting from an existing data directory | `Confirmed`: enough members have confirmed that the directory is up to date |
//!
//! The stage and the conditions together determine how requests are handled:
//!
//! | [status](SlotStatus) | stage | reads | writes |
//! | --- | --- | --- | --- |
//! | `Votes` | `Whole` | served | merged and acknowledged |
//! | `Refilling` | `Refilling` | refused: a missing record does not mean that the key is absent | merged and acknowledged: new writes are safe here |
//! | `Closed` | `Damaged`, `Announced`, `Mended`, or either condition | refused | refused: an acknowledgement could not be trusted |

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
    Votes,
    /// Being rebuilt: merges and acknowledges writes, but refuses reads.
    Refilling,
    /// Temporarily refuses both reads and writes.
    Closed,
}

/// How far a slot has recovered from losing records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecoveryStage {
    /// The slot holds every record that the node has acknowledged.
    #[default]
    Whole,
    /// Records were lost, and no durable amnesia generation covers the loss yet.
    Damaged,
    /// The new generation is durable and is being gossiped to the other replicas. The disk has been asked to
    /// drop the corrupt records.
    Announced,
    /// The corrupt records were dropped ("mended"), but that is not durable yet.
    Mended,
    /// All remaining records are intact. The missing ones are being rebuilt ("refilled") from the other
    /// replicas.
    Refilling,
}

/// An event that changes the state of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotEvent {
    /// The disk found corrupt or missing records in the slot.
    DamageFound,
    /// An amnesia generation raised after the corruption was found is now durable.
    GenerationDurable,
    /// The disk has dropped the corrupt records from memory and added that change to the next log group.
    MendLogged,
    /// That log group is synced.
    MendDurable,
    /// The slot has been rebuilt from the other replicas.
    Refilled,
    /// This node is not a replica of the slot, so there is nothing to rebuild.
    NotOwned,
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
    /// An old process of this node might still be serving the slot. Never true in stage `Whole`.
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
            RecoveryStage::Whole => SlotStatus::Votes,
            RecoveryStage::Refilling => SlotStatus::Refilling,
            RecoveryStage::Damaged | RecoveryStage::Announced | RecoveryStage::Mended => SlotStatus::Closed,
        }
    }

    /// The state after an event, according to the tables in the [module documentation](self).
    #[must_use]
    pub fn after(mut self, event: SlotEvent) -> SlotState {
        use RecoveryStage::{Announced, Damaged, Mended, Refilling, Whole};
        self.stage = match (event, self.stage) {
            (SlotEvent::DamageFound, Whole | Mended | Refilling) => Damaged,
            (SlotEvent::GenerationDurable, Damaged) => Announced,
            (SlotEvent::MendLogged, Announced) => Mended,
            (SlotEvent::MendDurable, Mended) => Refilling,
            (SlotEvent::Refilled, Refilling) if self.status() == SlotStatus::Refilling => Whole,
            (SlotEvent::NotOwned, Refilling) => Whole,
            (_, unchanged) => unchanged,
        };
        self.is_unfenced &= event != SlotEvent::Fenced && self.stage != Whole;
        self.is_unconfirmed &= !matches!(event, SlotEvent::Confirmed | SlotEvent::NotOwned);
        self
    }

    /// The part of the state that survives a crash: whether the slot has lost records, whether it may contain
    /// corrupt ones, and whether it is unfenced. Unless the corrupt records were dropped durably, the slot
    /// restarts as `Damaged`, because the generation may not have become durable.
    fn durable(self) -> (bool, bool, bool) {
        let is_whole = self.stage == RecoveryStage::Whole;
        (!is_whole, !is_whole && self.stage != RecoveryStage::Refilling, self.is_unfenced)
    }
}

/// The states of all slots, stored as one slot set per stage and per condition. The default is for a new
/// node, which has nothing to lose: every slot is readable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotTable {
    damaged: SlotSet,
    announced: SlotSet,
    mended: SlotSet,
    refilling: SlotSet,
    unfenced: SlotSet,
    unconfirmed: SlotSet,
    /// Whether the table needs writing since the last call to [`save`](SlotTable::save).
    is_unsaved: bool,
}

/// The on-disk form of a [`SlotTable`].
#[derive(Serialize, Deserialize)]
struct StoredTable {
    /// The slots that are not `Whole`. The other sets are subsets of this one.
    incomplete: SlotSet,
    /// The slots that may contain corrupt records.
    unmended: SlotSet,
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
    Damaged(DecodeError),
}

impl SlotTable {
    /// The table for a node that is recovering from a lost disk.
    #[must_use]
    pub fn lost() -> SlotTable {
        let (refilling, unfenced) = (SlotSet::all(), SlotSet::all());
        SlotTable { refilling, unfenced, is_unsaved: true, ..SlotTable::default() }
    }

    /// Loads the stored table. `bytes` is `None` if no slot is recovering.
    pub fn recover(bytes: Option<&Bytes>) -> Result<SlotTable, SlotTableError> {
        let Some(bytes) = bytes else { return Ok(SlotTable::default()) };
        match bytes.split_first() {
            Some((&VERSION, rest)) => {
                let StoredTable { incomplete, unmended, unfenced } =
                    codec::decode(rest).map_err(SlotTableError::Damaged)?;
                let mut refilling = incomplete;
                refilling.subtract(&unmended);
                Ok(SlotTable { damaged: unmended, refilling, unfenced, ..SlotTable::default() })
            }
            other => Err(SlotTableError::Version(other.map(|(version, _)| *version))),
        }
    }

    /// Encodes the table if it needs writing, and returns `None` otherwise. `Some(None)` means that every
    /// slot is `Whole` and the stored table can be deleted.
    pub fn save(&mut self) -> Option<Option<Bytes>> {
        if !std::mem::take(&mut self.is_unsaved) {
            return None;
        }
        let incomplete = self.incomplete();
        if incomplete.is_empty() {
            return Some(None);
        }
        let mut unmended = incomplete.clone();
        unmended.subtract(&self.refilling);
        let mut bytes = vec![VERSION];
        codec::encode_into(
            &StoredTable { incomplete, unmended, unfenced: self.unfenced.clone() },
            &mut bytes,
        );
        Some(Some(bytes.into()))
    }

    /// The state of a slot.
    #[must_use]
    pub fn state(&self, slot: Slot) -> SlotState {
        let stages = [
            (&self.damaged, RecoveryStage::Damaged),
            (&self.announced, RecoveryStage::Announced),
            (&self.mended, RecoveryStage::Mended),
            (&self.refilling, RecoveryStage::Refilling),
        ];
        let stage = stages.into_iter().find(|(slots, _)| slots.contains(slot));
        SlotState {
            stage: stage.map_or(RecoveryStage::Whole, |(_, stage)| stage),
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
        let before = self.state(slot);
        let after = before.after(event);
        if after == before {
            return false;
        }
        let is_new_damage = after.stage == RecoveryStage::Damaged && after.stage != before.stage;
        // Save on every new corruption, so that it precedes the generation raised for it in the log.
        self.is_unsaved |= is_new_damage || after.durable() != before.durable();
        let sets = [
            (&mut self.damaged, after.stage == RecoveryStage::Damaged),
            (&mut self.announced, after.stage == RecoveryStage::Announced),
            (&mut self.mended, after.stage == RecoveryStage::Mended),
            (&mut self.refilling, after.stage == RecoveryStage::Refilling),
            (&mut self.unfenced, after.is_unfenced),
            (&mut self.unconfirmed, after.is_unconfirmed),
        ];
        for (slots, is_member) in sets {
            if is_member {
                slots.insert(slot)
            } else {
                slots.remove(slot)
            };
        }
        true
    }

    /// Closes all slots until the members confirm that the data directory is not a stale copy.
    pub fn close_until_confirmed(&mut self) {
        self.unconfirmed = SlotSet::all();
    }

    /// Applies [`SlotEvent::NotOwned`] to the slots for which `is_owned` is false.
    pub fn release_unowned(&mut self, is_owned: impl Fn(Slot) -> bool) {
        let mut affected = self.unconfirmed.clone();
        affected.unite(&self.refilling);
        for slot in affected.iter().filter(|slot| !is_owned(*slot)) {
            self.apply(slot, SlotEvent::NotOwned);
        }
    }

    /// The slots that have lost records: all whose stage is not `Whole`.
    #[must_use]
    pub fn incomplete(&self) -> SlotSet {
        let mut incomplete = self.refilling.clone();
        for slots in [&self.damaged, &self.announced, &self.mended] {
            incomplete.unite(slots);
        }
        incomplete
    }

    /// The corrupt slots that no durable amnesia generation covers yet.
    #[must_use]
    pub fn damaged(&self) -> &SlotSet {
        &self.damaged
    }

    /// The slots that an old process of this node might still be serving.
    #[must_use]
    pub fn unfenced(&self) -> &SlotSet {
        &self.unfenced
    }

    /// The slots that are waiting for the members to confirm the data directory.
    #[must_use]
    pub fn unconfirmed(&self) -> &SlotSet {
        &self.unconfirmed
    }

    /// The slots that are not readable: the incomplete and the unconfirmed ones.
    #[must_use]
    pub fn without_vote(&self) -> SlotSet {
        let mut slots = self.incomplete();
        slots.unite(&self.unconfirmed);
        slots
    }

    /// The slots that can be rebuilt now. This includes unfenced slots, which must not acknowledge writes but
    /// can safely fetch records.
    #[must_use]
    pub fn refillable(&self) -> SlotSet {
        let mut slots = self.refilling.clone();
        slots.subtract(&self.unconfirmed);
        slots
    }
}

#[cfg(test)]
mod tests;
