//! Messages for tombstone GC, in which the replicas of a slot agree to remove tombstones.
//!
//! ```text
//! driver ──Propose──▶ every replica   raise the slot's GC epoch; do you hold exactly these tombstones?
//! driver ◀──Agreed─── replica         epoch raised durably; these are the ones I held
//! driver ◀──Declined─ replica         nothing was changed
//! driver ──Commit───▶ every replica   we all held these: remove them
//! driver ◀──Done───── replica         removed durably
//! driver ◀──Ask────── any node        why are this slot's tombstones still there?
//! driver ──Told─────▶ that node
//! ```
//!
//! Any message may be lost, duplicated, delayed or reordered. An epoch is never used twice: the driver (the
//! replica that runs the round) durably raises its own epoch before proposing to the others, and a round that
//! does not finish is replaced by one with a higher epoch.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::causality::RecordHash;
use crate::id::{Actor, GcEpoch, NodeId, RequestId};
use crate::ring::entry::Entry;
use crate::ring::slot::Slot;
use crate::ring::view::SlotDigest;
use crate::time::WallTime;

/// A key and the hash of its record.
pub type CertifiedKey = (Bytes, RecordHash);

/// A message in a tombstone GC round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GcMessage {
    /// Asks the receiver to agree to a round.
    Propose {
        slot: Slot,
        /// The driver's hash of the slot's configuration. The receiver declines if its own differs.
        digest: SlotDigest,
        epoch: GcEpoch,
        /// A random id that replies echo. A crash can make the driver forget a proposal, and late replies to
        /// that proposal must not be counted for a new one.
        proposal: u64,
        /// The tombstones the driver wants to remove and the records it wants to compact.
        keys: Vec<CertifiedKey>,
    },
    /// The sender has durably raised its GC epoch. `equal` describes the records that it held *before* doing
    /// so.
    Agreed {
        slot: Slot,
        epoch: GcEpoch,
        /// As in `Propose`.
        proposal: u64,
        /// For each proposed key, whether the sender's record has the same hash.
        equal: Vec<bool>,
        /// The sender's current actor. It may write again, so compaction must keep its context entries.
        writing: Actor,
    },
    /// The sender did not agree. Nothing was changed.
    Declined {
        slot: Slot,
        epoch: GcEpoch,
        /// As in `Propose`.
        proposal: u64,
        why: Obstacle,
    },
    /// Every replica held these records when it raised its epoch, so they can be removed or compacted.
    Commit {
        slot: Slot,
        /// As in `Propose`.
        digest: SlotDigest,
        epoch: GcEpoch,
        /// Tombstones to remove.
        removed: Vec<CertifiedKey>,
        /// Records whose contexts to compact.
        compacted: Vec<CertifiedKey>,
        /// The current actors of all replicas.
        writing: Vec<Actor>,
        /// Compaction drops the retry-deduplication ids of operations that started before this time. It is in
        /// node time.
        marks_before: WallTime,
    },
    /// The commit is durable on the sender.
    Done { slot: Slot, epoch: GcEpoch },
    /// Asks a slot's driver why its tombstones have not been collected.
    Ask { request: RequestId, slot: Slot },
    /// Reply to `Ask`.
    Told { request: RequestId, wait: GcWait },
}

/// Why a slot's tombstones have not been garbage-collected, and when the next attempt is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcWait {
    /// The reason why garbage collection is delayed.
    pub cause: GcCause,
    /// Milliseconds until the next attempt.
    pub again_in_ms: u64,
}

/// Why a slot's tombstones have not been garbage-collected yet. The *driver* is the replica that runs the
/// slot's GC rounds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GcCause {
    /// A GC round is in progress.
    UnderWay,
    /// The driver knows of nothing that blocks GC, and the next round is due.
    Due,
    /// The tombstone is too recent: it is still needed to recognise retries of operations on the key.
    Young,
    /// The driver has not seen a delete in the slot since it started. Its periodic sweep will find older
    /// tombstones.
    Unnoticed,
    /// The driver cannot reach this replica.
    Unreachable(NodeId),
    /// This replica did not reply in time.
    Silent(NodeId),
    /// This replica declined the round, for the given reason.
    Declined(NodeId, Obstacle),
    /// The replicas' records differed.
    Unequal,
}

/// Why a replica declined a tombstone GC round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// The replica has a different ring. Carries its membership entries for the slot's replicas.
    OtherRing(Vec<Entry>),
    /// The replica has already agreed to the proposed epoch or a higher one. Carries the highest epoch that
    /// it has agreed to.
    Raised(GcEpoch),
    /// These nodes, and possibly others, may hold hints for the slot.
    Hints(Vec<NodeId>),
    /// The replica may have lost records in the slot.
    Untrusted,
    /// The replica is starting, stopping, overloaded or has no ring, or a ring change is in progress.
    Busy,
}

/// The GC epochs of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcState {
    /// The latest round that this node has agreed to. Records read from the store are sent with this epoch.
    pub raised: GcEpoch,
    /// The latest round whose removals this node has applied. If the node has no record of a key, it rejects
    /// incoming records of that key that were read under an earlier epoch.
    pub committed: GcEpoch,
    /// If an operation started before this time (in node time), GC may have removed its key's record, and
    /// with it the operation's id. The node therefore cannot tell a retry of such an operation from a first
    /// attempt. It advances when the node agrees to a round, because the node may miss the commit.
    pub forgotten: WallTime,
}
