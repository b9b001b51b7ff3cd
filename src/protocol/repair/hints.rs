//! Hinted handoff (the Dynamo paper, section 4.6).
//!
//! When a replica is unreachable, the coordinator sends the write to a node that is not a replica of the key.
//! That node, the *hint holder*, stores the record as a *hint* and replays it to the replicas when it can
//! reach them. In a *sloppy* write, the hint also counts towards W. Otherwise it only helps the replica catch
//! up sooner than anti-entropy would.
//!
//! ```text
//!  coordinator                                  hint holder                        replicas of the slot
//!    FallbackNodes ──Hint───────▶ accept ─────▶ local disk
//!                  ◀──Hinted─────                  replay ──Replicate────────▶
//!                                                         ◀──Stored───────────
//!    HintHolders   ──AskHints───▶
//!                  ◀──NoHints────  once all replicas have the record and the hint is removed
//! ```
//!
//! An old hint could resurrect a deleted value, so coordinators keep a list of the nodes that may hold hints
//! ([`holders`]), and tombstone GC waits until no such node is listed for the slot.

pub mod accept;
pub mod env;
pub mod fallback;
pub mod holders;
pub mod replay;
pub mod store;
mod suspects;

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::codec::DecodeError;
use starling_core::id::NodeId;
use starling_core::ring::version::VersionedRing;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;
use starling_storage::op::{DiskReply, MetaEntry, MetaKey};

use self::env::HintsEnv;
use self::holders::HintHolders;
use self::store::HintStore;
use crate::disk_tracker::{HintPurpose, UnexpectedReply};

/// Both sides of hinted handoff on one node.
#[derive(Debug, Default)]
pub struct HintedHandoff {
    /// The hints that this node holds for other nodes.
    pub store: HintStore,
    /// The nodes that may hold hints for this node's slots.
    pub holders: HintHolders,
}

impl HintedHandoff {
    /// Reads the metadata entries of hinted handoff; other keys are ignored.
    pub fn parse(meta: &BTreeMap<MetaKey, Bytes>) -> Result<HintedHandoff, DecodeError> {
        Ok(HintedHandoff { holders: HintHolders::parse(meta)?, store: HintStore::parse(meta)? })
    }

    /// Seeds the request ids with a random number, so that replies to an earlier run are not mistaken for
    /// replies to this one.
    pub fn number_from(&mut self, number: u64) {
        self.store.number_from(number);
        self.holders.number_from(number);
    }

    /// When the next replay or poll is due.
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        self.store.next_deadline().min(self.holders.next_deadline())
    }

    /// Adapts to a new ring version, whose placement is `view`. Returns the entries for the disk to write.
    pub fn on_ring_change(&mut self, own: NodeId, ring: &VersionedRing, view: &RingView) -> Vec<MetaEntry> {
        let mut entries = self.store.on_ring_change(own, view);
        self.holders.ignore_earlier_answers();
        if view.is_changing() {
            // Nodes gain and lose copies of these slots during the change. Treat every member as a hint
            // holder, so that no tombstone is garbage-collected until each member has confirmed that it holds
            // no leftover records.
            let slots = view.changed_slots() & &view.held_slots(own);
            entries.push(self.holders.suspect_members(&slots, view));
        } else {
            entries.extend(self.holders.release(|node| ring.is_released(node)));
        }
        entries
    }
}

/// Handles the disk's reply to a hint holder's request.
pub fn on_disk(
    purpose: HintPurpose,
    reply: DiskReply,
    env: &mut HintsEnv<'_>,
) -> Result<(), UnexpectedReply> {
    match (purpose, reply) {
        (HintPurpose::Store(pending), DiskReply::Applied { lsn, applied, .. }) => {
            accept::on_stored(pending, lsn, applied, env);
        }
        (HintPurpose::Read, DiskReply::ReadMany { found, .. }) => replay::on_read(found, env),
        (HintPurpose::Remove(key), DiskReply::Removed { lsn, is_gone, .. }) => {
            replay::on_removed(key, lsn, is_gone, env);
        }
        _ => return Err(UnexpectedReply),
    }
    Ok(())
}
