//! Messages for an anti-entropy session between two replicas, and for rebuilding
//! lost slots.
//!
//! ```text
//! initiator ──Compare──▶ responder    my hashes of these ranges; initially one hash of everything
//! initiator ◀─Compared── responder    hashes of the subranges of each range that differs
//! initiator ──Offer────▶ responder    a short hash of each of my records in these ranges
//! initiator ◀─Records─── responder    records you are missing, in any number of messages
//! initiator ◀─Answered── responder    hashes of the records I am missing
//! initiator ──Records──▶ responder    those records
//! initiator ◀─Refused─── responder    in reply to Compare or Offer; nothing was changed
//! responder ──Nudge────▶ initiator    one of us missed a write: compare soon
//! initiator ──Completed▶ responder    the session that was due after a nudge or an outage has ended
//!
//! requester ──CompareSlots──▶ source  I am rebuilding these slots; which of them differ between us?
//! requester ◀─SlotsCompared── source
//! requester ──PullRecords───▶ source  send this slot's records after this key, except these
//! requester ◀─PulledRecords── source  the records, and the key to continue from
//! ```
//!
//! The replica with the lower id initiates. The responder keeps no essential state and replies to every
//! request, including duplicates. Receivers merge records, so a lost, late or duplicated message only wastes
//! time or bandwidth. Each session uses a new salt, so a short-hash collision does not recur in the next one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::causality::Record;
use crate::id::GcEpoch;
use crate::ring::entry::Entry;
use crate::ring::hash_range::HashRange;
use crate::ring::shared_slots::PairDigest;
use crate::ring::slot::Slot;
use crate::wire::gc::GcState;

/// The size limit of an anti-entropy message. Only a single larger record may exceed it.
pub const SESSION_MESSAGE_BYTES_MAX: usize = 256 << 10;

/// A request id, used to ignore late replies to earlier requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QuestionId(pub u64);

/// A random value mixed into every hash of one session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Salt(pub u64);

/// A 64-bit hash of one replica's contents in a hash range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ContentHash(pub u64);

/// The low 32 bits of a [`ContentHash`]. That is enough to locate differences. If a collision hides a
/// difference, the next session finds it, because that session has a different salt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShortHash(pub u32);

impl ContentHash {
    #[must_use]
    pub fn short(self) -> ShortHash {
        ShortHash(self.0 as u32)
    }
}

/// An anti-entropy or rebuild message. The module's diagram shows who sends each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AntiEntropyMessage {
    /// Asks whether both replicas have the same contents in these ranges.
    Compare {
        id: QuestionId,
        /// The initiator's hash of the configuration of the slots that the two replicas share. The responder
        /// refuses if its own differs.
        digest: PairDigest,
        /// The salt of every hash in this request.
        salt: Salt,
        /// Each range with the initiator's hash of it.
        ranges: Vec<(HashRange, ContentHash)>,
    },
    /// Reply to `Compare`.
    Compared {
        id: QuestionId,
        /// The ranges that differ. A range is omitted if it matches, or if the responder does not trust its
        /// own data in that range.
        differing: Vec<Parts>,
        /// Ranges that were skipped to bound the work per reply. At least one range is always compared.
        left: Vec<HashRange>,
    },
    /// Lists the initiator's records in the ranges that differ, so that the responder can work out what each
    /// side is missing.
    Offer {
        id: QuestionId,
        /// As in `Compare`.
        digest: PairDigest,
        /// As in `Compare`.
        salt: Salt,
        /// Ranges of at most one slot, each with the short hashes of the initiator's records in it.
        ranges: Vec<(HashRange, Vec<ShortHash>)>,
    },
    /// Records to merge. They are not acknowledged; the next comparison shows whether they arrived.
    Records {
        /// The sender's hash of the configuration of the slots that the two replicas share.
        digest: PairDigest,
        items: Vec<Item>,
    },
    /// The last message of the reply to an `Offer`.
    Answered {
        id: QuestionId,
        /// Offered records that the responder is missing.
        lacking: Vec<ShortHash>,
        /// Ranges that were not fully compared and must be offered again.
        left: Vec<HashRange>,
    },
    /// The request was refused.
    Refused { id: QuestionId, reason: SessionRefusal },
    /// Asks the initiator to compare these slots soon. An empty list means all slots.
    Nudge { slots: Vec<Slot> },
    /// Asks which of these slots differ. Sent by a replica that is rebuilding them. A reply also confirms
    /// that the responder has durably recorded the requester's new amnesia generation.
    CompareSlots {
        id: QuestionId,
        /// As in `Compare`.
        digest: PairDigest,
        /// As in `Compare`.
        salt: Salt,
        /// Each slot with the requester's hash of it.
        slots: Vec<(Slot, ContentHash)>,
    },
    /// Reply to `CompareSlots`. Slots that are not listed match.
    SlotsCompared {
        id: QuestionId,
        differing: Vec<Slot>,
        /// Slots that the responder is rebuilding too. Its copy of them may be incomplete, so it cannot serve
        /// reads for them.
        voteless: Vec<Slot>,
        /// Slots that the responder cannot compare, for example because its own copy is corrupt.
        closed: Vec<Slot>,
        /// The tombstone GC state of every slot that has had a GC round. The requester must drop the
        /// tombstones that the other replicas have garbage-collected.
        epochs: Vec<(Slot, GcState)>,
    },
    /// Requests one page of a slot's records.
    PullRecords {
        id: QuestionId,
        /// As in `Compare`.
        digest: PairDigest,
        /// As in `Compare`.
        salt: Salt,
        slot: Slot,
        /// Return only keys after this one.
        after: Option<Bytes>,
        /// Hashes of the records the requester already has in this part of the slot.
        held: Vec<ContentHash>,
    },
    /// All records after the requested key up to `next`, except those the requester already has.
    PulledRecords {
        id: QuestionId,
        items: Vec<Item>,
        /// The key to continue from; `None` at the end of the slot.
        next: Option<Bytes>,
        /// Whether the responder could read every record. If not, the reply does not prove that the
        /// requester's copy is complete.
        is_whole: bool,
    },
    /// Reports that the two replicas have caught up with each other.
    Completed,
}

/// A range that differs, with the hashes of its 2^n subranges in ascending order. A single hash means that
/// the range has so few records that the initiator should offer them directly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parts {
    pub range: HashRange,
    /// The responder's hash of each subrange.
    pub hashes: Vec<ShortHash>,
}

/// A record in transit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub key: Bytes,
    /// The GC epoch at which the record was read from storage.
    pub epoch: GcEpoch,
    pub record: Record,
}

/// Why an anti-entropy request was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionRefusal {
    /// The responder has a different ring. Carries the responder's membership entries for itself and the
    /// initiator; gossip resolves the difference.
    OtherRing(Vec<Entry>),
    /// The responder is in a session with another node. It takes part in one session at a time, so that two
    /// nodes do not send it the same records.
    Busy,
}

/// The size of the length prefix of a list or byte string, in bytes.
const LENGTH: u64 = 8;

impl Item {
    /// The encoded size in bytes.
    #[must_use]
    pub fn wire_bytes(&self) -> u64 {
        LENGTH + self.key.len() as u64 + 8 + self.record.encoded_len()
    }
}

impl AntiEntropyMessage {
    /// Computes the encoded size in bytes without encoding. Excludes the entries in a refusal.
    #[must_use]
    pub fn wire_bytes(&self) -> u64 {
        let list = |bytes: u64, count: usize| LENGTH + bytes * count as u64;
        let optional = |key: Option<&Bytes>| 1 + key.map_or(0, |key| LENGTH + key.len() as u64);
        // The variant tags of `PeerMessage` and `AntiEntropyMessage`.
        8 + match self {
            AntiEntropyMessage::Compare { ranges, .. } => 24 + list(12, ranges.len()),
            AntiEntropyMessage::Compared { differing, left, .. } => {
                let parts = differing.iter().map(|parts| 4 + list(4, parts.hashes.len())).sum::<u64>();
                8 + LENGTH + parts + list(4, left.len())
            }
            AntiEntropyMessage::Offer { ranges, .. } => {
                24 + LENGTH + ranges.iter().map(|(_, hashes)| 4 + list(4, hashes.len())).sum::<u64>()
            }
            AntiEntropyMessage::Records { items, .. } => {
                8 + LENGTH + items.iter().map(Item::wire_bytes).sum::<u64>()
            }
            AntiEntropyMessage::Answered { lacking, left, .. } => {
                8 + list(4, lacking.len()) + list(4, left.len())
            }
            AntiEntropyMessage::Refused { .. } => 12,
            AntiEntropyMessage::Completed => 0,
            AntiEntropyMessage::Nudge { slots } => list(2, slots.len()),
            AntiEntropyMessage::CompareSlots { slots, .. } => 24 + list(10, slots.len()),
            AntiEntropyMessage::SlotsCompared { differing, voteless, closed, epochs, .. } => {
                let slots = list(2, differing.len()) + list(2, voteless.len()) + list(2, closed.len());
                8 + slots + list(26, epochs.len())
            }
            AntiEntropyMessage::PullRecords { after, held, .. } => {
                26 + optional(after.as_ref()) + list(8, held.len())
            }
            AntiEntropyMessage::PulledRecords { items, next, .. } => {
                8 + LENGTH + items.iter().map(Item::wire_bytes).sum::<u64>() + optional(next.as_ref()) + 1
            }
        }
    }
}

#[cfg(test)]
mod tests;
