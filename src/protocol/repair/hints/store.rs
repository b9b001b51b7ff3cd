//! The hints that this node holds for other nodes, and the limits on them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::codec;
use starling_core::config::HintConfig;
use starling_core::id::{GcEpoch, Lsn, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::{RingView, SlotDigest};
use starling_core::time::Moment;
use starling_storage::op::{MetaEntry, MetaKey};

use crate::local_node::{LocalNode, LocalSlots};

/// The approximate memory overhead of one hint, in addition to its key and record.
pub(super) const MEMORY_OVERHEAD_BYTES: u64 = 400;

/// This bit is 1 in the request ids of hint replays, and 0 in the request ids of operations that this node
/// coordinates.
const REQUEST_BIT: u64 = 1 << 63;

/// Whether a request id belongs to a hint replay.
#[must_use]
pub fn is_replay(request: RequestId) -> bool {
    request.0 & REQUEST_BIT != 0
}

/// The hints that this node holds: records of slots that it does not own.
///
/// On disk, a hint is an ordinary record under its own slot and key, so several hints for one key merge into
/// one. A hint is addressed to the *slot* rather than to one replica. It is sent to all replicas that **this
/// node** can reach, and removed only when every replica has acknowledged it ([`replay`](super::replay)). No
/// delivery state needs to be persisted, and after a restart the node finds its hints by scanning the slots
/// that it does not own ([`handover`](crate::repair::handover)).
#[derive(Debug, Default)]
pub struct HintStore {
    pub(super) hints: BTreeMap<HintKey, Hint>,
    /// Replays that are waiting for acknowledgements.
    pub(super) replays: BTreeMap<RequestId, HintKey>,
    /// For each slot, the number of hints that the disk is still merging.
    being_stored: BTreeMap<Slot, usize>,
    /// See [`bytes`](HintStore::bytes).
    bytes: u64,
    /// The total size of the hints held for each target replica. A hint with two targets counts towards both
    /// totals.
    bytes_by_target: BTreeMap<NodeId, u64>,
    /// See [`epoch`](HintStore::epoch).
    epochs: BTreeMap<Slot, GcEpoch>,
    /// The last hint examined by the previous replay tick, or `None` to start from the beginning.
    pub(super) replay_cursor: Option<HintKey>,
    pub(super) next_replay_at: Moment,
    /// Whether the node's timer was set for `next_replay_at`. A late tick shows that the node is busy only if
    /// the timer was set.
    pub(super) is_replay_scheduled: bool,
    /// The latest request id, without `REQUEST_BIT`.
    last_request: u64,
    pub(super) counts: HintCounts,
}

/// The slot and the key of a hint.
pub(crate) type HintKey = (Slot, Bytes);

/// Where the disk may have records of other nodes' slots that the store is not tracking yet.
#[derive(Clone, Copy)]
pub struct Untracked<'a> {
    /// Whether the scan is still in progress, so that any slot may have them.
    pub is_scanning: bool,
    /// The slots whose leftover records have yet to be compared with the replicas.
    pub postponed: &'a BTreeSet<Slot>,
}

/// Hint statistics since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintCounts {
    /// Hints delivered to all replicas.
    pub delivered: u64,
    /// Hints refused because a limit in [`HintConfig`] was reached, or because the scan was incomplete.
    pub refused: u64,
}

/// The in-memory state of one hint. The record itself is on disk.
#[derive(Debug, Default)]
pub(super) struct Hint {
    /// The size of the key and record, plus [`MEMORY_OVERHEAD_BYTES`].
    pub(super) bytes: u64,
    /// The replicas that coordinators reported as unreachable. Empty for hints found by the scan.
    targets: BTreeSet<NodeId>,
    /// The replicas that have acknowledged the current record.
    pub(super) acked_by: BTreeSet<NodeId>,
    /// The slot digest at the time of those acknowledgements. If the digest has changed, a replica may have
    /// lost its disk after it acknowledged.
    pub(super) digest: Option<SlotDigest>,
    pub(super) delivery: Delivery,
    /// When the hint may be sent again.
    pub(super) retry_at: Moment,
    /// How often the hint has been sent since the node started. Determines the backoff.
    pub(super) attempts: u32,
}

/// The state of a hint's delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Delivery {
    /// Nothing is in flight.
    #[default]
    Idle,
    /// Reading the record from disk.
    Reading,
    /// The record with this hash has been sent to the replicas.
    Sent { request: RequestId, hash: RecordHash },
    /// Removing the record from disk.
    Removing,
    /// The record is gone once the log is synced up to this LSN.
    Removed(Lsn),
}

impl HintStore {
    /// Loads the store at startup. Only the GC epochs are persisted as metadata; the scan finds the hints
    /// themselves.
    pub fn parse(meta: &BTreeMap<MetaKey, Bytes>) -> Result<HintStore, codec::DecodeError> {
        let mut store = HintStore::default();
        for (key, bytes) in meta {
            let MetaKey::HintEpoch(slot) = key else { continue };
            store.epochs.insert(*slot, codec::decode(bytes)?);
        }
        Ok(store)
    }

    /// Sets the starting point for request ids. The caller picks a random `number` each time the node starts,
    /// so that replies from before a restart cannot match a new request.
    pub fn number_from(&mut self, number: u64) {
        // Drop two bits: one for `REQUEST_BIT`, and one to leave room to count up.
        self.last_request = number >> 2;
    }

    pub(crate) fn next_request(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId(REQUEST_BIT | self.last_request)
    }

    /// The number of hints.
    #[must_use]
    pub fn len(&self) -> usize {
        self.hints.len()
    }

    /// Whether the store is tracking no hints. The scan may still find some on disk.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hints.is_empty()
    }

    /// Whether the store is neither tracking nor storing any hints.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_empty() && self.being_stored.is_empty()
    }

    pub(crate) fn tracks(&self, key: &HintKey) -> bool {
        self.hints.contains_key(key)
    }

    /// Whether the store is tracking a hint for the key, or storing a hint for its slot.
    pub(crate) fn keeps(&self, slot: Slot, key: &Bytes) -> bool {
        self.being_stored.contains_key(&slot) || self.tracks(&(slot, key.clone()))
    }

    /// The total size of all hints, including their approximate memory overhead.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The total size of the keys and records that are still to be delivered.
    #[must_use]
    pub fn bytes_to_move(&self) -> u64 {
        let count = self.hints.len() + self.being_stored.values().sum::<usize>();
        self.bytes - MEMORY_OVERHEAD_BYTES * count as u64
    }

    /// Hint statistics since the node started.
    #[must_use]
    pub fn counts(&self) -> HintCounts {
        self.counts
    }

    /// When to call [`replay::tick`](super::replay::tick).
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        if self.is_empty() { Moment::NEVER } else { self.next_replay_at }
    }

    /// The GC epoch at which a slot's hints were read from their coordinators' stores. All hints for a slot
    /// share one epoch. Leftovers from a slot that this node used to own have the node's own epoch.
    #[must_use]
    pub fn epoch(&self, slot: Slot, slots: &LocalSlots<'_>) -> GcEpoch {
        self.epochs.get(&slot).copied().unwrap_or_else(|| slots.read_epoch(slot))
    }

    /// Forgets the epochs of the slots that this node now owns. Returns the entries for the disk to write.
    pub(super) fn on_ring_change(&mut self, own: NodeId, view: &RingView) -> Vec<MetaEntry> {
        let owned = self.epochs.extract_if(.., |slot, _| view.slot(*slot).is_replica(own));
        owned.map(|(slot, _)| (MetaKey::HintEpoch(slot), None)).collect()
    }

    /// Whether a hint of `bytes` for `target` fits within the limits in `config`. Nothing fits until the scan
    /// is complete, because the hints that it has yet to find may use up all the space.
    pub(super) fn has_room(
        &self,
        key: &HintKey,
        target: NodeId,
        bytes: u64,
        untracked: Untracked<'_>,
        config: &HintConfig,
    ) -> bool {
        let is_scanning = untracked.is_scanning;
        planted!(HintsBeforeTheScan => let is_scanning = false);
        if is_scanning {
            return false;
        }
        // If a hint for this key is already held for other targets, the two will merge, so the existing
        // hint's size will count towards this target's limit too.
        let shared = self.hints.get(key).filter(|hint| !hint.targets.contains(&target));
        let of_target = self.bytes_by_target.get(&target).copied().unwrap_or_default();
        let added_to_target = bytes + shared.map_or(0, |hint| hint.bytes);
        self.bytes + bytes <= config.bytes_max && of_target + added_to_target <= config.bytes_per_target_max
    }

    /// Reserves space for a hint that is being submitted to the disk.
    pub(super) fn reserve(&mut self, slot: Slot, target: NodeId, bytes: u64) {
        *self.being_stored.entry(slot).or_default() += 1;
        self.bytes += bytes;
        *self.bytes_by_target.entry(target).or_default() += bytes;
    }

    /// Undoes [`reserve`](HintStore::reserve) once the disk has replied.
    pub(super) fn release(&mut self, slot: Slot, target: NodeId, bytes: u64) {
        if let Some(count) = self.being_stored.get_mut(&slot) {
            *count -= 1;
        }
        self.being_stored.retain(|_, count| *count > 0);
        self.subtract_bytes(bytes, [target]);
    }

    fn subtract_bytes(&mut self, bytes: u64, targets: impl IntoIterator<Item = NodeId>) {
        self.bytes -= bytes;
        for target in targets {
            if let Some(of_target) = self.bytes_by_target.get_mut(&target) {
                *of_target -= bytes;
                if *of_target == 0 {
                    self.bytes_by_target.remove(&target);
                }
            }
        }
    }

    /// Tracks a hint that is on disk, or resets its delivery state because the record has changed. `target`
    /// is the replica that the coordinator could not reach, or `None` if the scan found the hint.
    pub(crate) fn insert(&mut self, key: HintKey, target: Option<NodeId>, record_bytes: u64) {
        let mut hint = self.remove(&key).unwrap_or_default();
        hint.bytes = key.1.len() as u64 + record_bytes + MEMORY_OVERHEAD_BYTES;
        // The acknowledgements were for an earlier version of the record.
        hint.acked_by.clear();
        hint.delivery = Delivery::Idle;
        hint.retry_at = Moment::default();
        hint.targets.extend(target);
        self.bytes += hint.bytes;
        for target in &hint.targets {
            *self.bytes_by_target.entry(*target).or_default() += hint.bytes;
        }
        self.hints.insert(key, hint);
    }

    /// Stops tracking a hint that is no longer on disk, or whose slot this node now owns.
    pub(super) fn remove(&mut self, key: &HintKey) -> Option<Hint> {
        let hint = self.hints.remove(key)?;
        self.subtract_bytes(hint.bytes, hint.targets.iter().copied());
        if let Delivery::Sent { request, .. } = hint.delivery {
            self.replays.remove(&request);
        }
        self.is_replay_scheduled &= !self.hints.is_empty();
        Some(hint)
    }

    /// Stops tracking a hint whose removal at `lsn` is now durable.
    pub fn on_removal_durable(&mut self, key: Bytes, lsn: Lsn) {
        let hint_key = (Slot::of_key(&key), key);
        // A new hint for the key may have been stored, and even removed, while this removal was being synced.
        if self.hints.get(&hint_key).is_some_and(|hint| hint.delivery == Delivery::Removed(lsn)) {
            self.remove(&hint_key);
            self.counts.delivered += 1;
        }
    }

    /// Whether this node has a hint for the slot, is storing one, or may have one that the scan has not
    /// found. Always true for a slot that this node stores or is acquiring: its ring may be outdated, and its
    /// records become hints when it learns that it has lost the slot (`former_replica_blocks_gc`).
    pub(super) fn may_hold_any_of(&self, slot: Slot, untracked: Untracked<'_>, node: &LocalNode<'_>) -> bool {
        node.is_holder(slot)
            || untracked.is_scanning
            || untracked.postponed.contains(&slot)
            || self.being_stored.contains_key(&slot)
            || self.hints.range((slot, Bytes::new())..).next().is_some_and(|((of, _), _)| *of == slot)
    }

    /// Whether a hint read at `epoch` can join the slot's other hints, which all share one epoch. Two epochs
    /// cannot be combined. If the slot kept the lower epoch, replicas would refuse the newer hint as
    /// garbage-collected although they never had it. If it kept the higher epoch, the older hint could
    /// resurrect a deleted value.
    pub(super) fn accepts_epoch(
        &self,
        slot: Slot,
        epoch: GcEpoch,
        untracked: Untracked<'_>,
        node: &LocalNode<'_>,
    ) -> bool {
        self.epoch(slot, &node.slots) == epoch || !self.may_hold_any_of(slot, untracked, node)
    }

    /// Sets the epoch of a slot's hints. Returns the entry that the disk must write *before* the hint.
    /// Submitting the entry first is enough, because the log preserves the order of requests.
    pub(super) fn set_epoch(
        &mut self,
        slot: Slot,
        epoch: GcEpoch,
        slots: &LocalSlots<'_>,
    ) -> Option<MetaEntry> {
        if self.epoch(slot, slots) == epoch {
            return None;
        }
        self.epochs.insert(slot, epoch);
        Some((MetaKey::HintEpoch(slot), Some(codec::encode(&epoch).into())))
    }
}
