//! The hint holder's side: accepting and tracking hints for other nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::{Applied, RecordHash, Refusal};
use starling_core::codec;
use starling_core::config::HintConfig;
use starling_core::id::{GcEpoch, Lsn, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::{RingView, SlotDigest};
use starling_core::time::Moment;
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use super::comparison::Comparison;
use super::env::HintsEnv;
use super::scan::HintScan;
use crate::disk_tracker::{DiskPurpose, PendingReply};
use crate::local_node::{LocalNode, LocalSlots, RecordAtEpoch};
use starling_storage::op::{DiskRequest, MetaEntry, MetaKey};

/// The approximate memory overhead of one hint, in addition to its key and record.
const MEMORY_OVERHEAD_BYTES: u64 = 400;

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
/// that it does not own ([`scan`](super::scan)).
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
    pub(super) scan: HintScan,
    pub(super) comparison: Comparison,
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
pub(super) type HintKey = (Slot, Bytes);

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
        let mut store = HintStore { scan: HintScan::of_all_slots(), ..HintStore::default() };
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

    pub(super) fn next_request(&mut self) -> RequestId {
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

    /// Whether the node definitely has no hints: it is not tracking any, the disk is not storing any, and the
    /// scan has nothing left to find.
    #[must_use]
    pub fn has_none(&self) -> bool {
        self.is_scan_complete()
            && self.comparison.postponed().is_empty()
            && self.is_empty()
            && self.being_stored.is_empty()
    }

    /// Whether this node is tracking a hint for the key, is storing a hint for the key's slot, or has yet to
    /// compare the slot's leftover records with the replicas because the comparison was postponed.
    #[must_use]
    pub fn keeps(&self, slot: Slot, key: &Bytes) -> bool {
        self.being_stored.contains_key(&slot)
            || self.comparison.postponed().contains(&slot)
            || self.hints.contains_key(&(slot, key.clone()))
    }

    /// Whether the scan has found all existing hints.
    #[must_use]
    pub fn is_scan_complete(&self) -> bool {
        self.scan.is_complete() && self.comparison.is_idle()
    }

    /// An estimate of the slots that are still to be scanned.
    #[must_use]
    pub fn slots_left(&self) -> usize {
        self.scan.slots_left() + self.comparison.postponed().len()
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

    /// When to call the ticks of the [replay](super::replay::tick), the [scan](super::scan::tick) and the
    /// [comparison](super::comparison::tick).
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        let replay = if self.is_empty() { Moment::NEVER } else { self.next_replay_at };
        let scan = if self.comparison.is_full() { Moment::NEVER } else { self.scan.next_deadline() };
        replay.min(scan).min(self.comparison.next_deadline())
    }

    /// The GC epoch at which a slot's hints were read from their coordinators' stores. All hints for a slot
    /// share one epoch. Leftovers from a slot that this node used to own have the node's own epoch.
    #[must_use]
    pub fn epoch(&self, slot: Slot, slots: &LocalSlots<'_>) -> GcEpoch {
        self.epochs.get(&slot).copied().unwrap_or_else(|| slots.read_epoch(slot))
    }

    /// Rescans a slot after the disk has dropped its corrupt records and recounted it. The earlier scan
    /// trusted the old count, and may have missed records.
    pub fn on_corrupt_dropped(&mut self, slot: Slot) {
        self.scan.resume([slot]);
    }

    /// Handles a ring change. Records in slots that this node no longer owns become hints, to be handed over
    /// and then removed. Returns the entries for the disk to write.
    pub fn on_ring_change(
        &mut self,
        own: NodeId,
        view: &RingView,
        before: Option<&RingView>,
    ) -> Vec<MetaEntry> {
        planted!(LeftWithoutHandingOver => let before = None);
        if let Some(before) = before {
            let lost = before.held_slots(own) - &view.held_slots(own);
            self.scan.resume(lost.iter());
        }
        let owned = self.epochs.extract_if(.., |slot, _| view.slot(*slot).is_replica(own));
        owned.map(|(slot, _)| (MetaKey::HintEpoch(slot), None)).collect()
    }

    /// Whether a hint of `bytes` for `target` fits within the limits in `config`. Nothing fits until the scan
    /// is complete, because the hints that it has yet to find may use up all the space.
    fn has_room(&self, key: &HintKey, target: NodeId, bytes: u64, config: &HintConfig) -> bool {
        let is_scan_complete = self.is_scan_complete();
        planted!(HintsBeforeTheScan => let is_scan_complete = true);
        if !is_scan_complete {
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
    fn reserve(&mut self, slot: Slot, target: NodeId, bytes: u64) {
        *self.being_stored.entry(slot).or_default() += 1;
        self.bytes += bytes;
        *self.bytes_by_target.entry(target).or_default() += bytes;
    }

    /// Undoes [`reserve`](HintStore::reserve) once the disk has replied.
    fn release(&mut self, slot: Slot, target: NodeId, bytes: u64) {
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
    pub(super) fn insert(&mut self, key: HintKey, target: Option<NodeId>, record_bytes: u64) {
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
    fn may_hold_any_of(&self, slot: Slot, node: &LocalNode<'_>) -> bool {
        node.is_holder(slot)
            || !self.is_scan_complete()
            || self.comparison.postponed().contains(&slot)
            || self.being_stored.contains_key(&slot)
            || self.hints.range((slot, Bytes::new())..).next().is_some_and(|((of, _), _)| *of == slot)
    }

    /// Whether a hint read at `epoch` can join the slot's other hints, which all share one epoch. Two epochs
    /// cannot be combined. If the slot kept the lower epoch, replicas would refuse the newer hint as
    /// garbage-collected although they never had it. If it kept the higher epoch, the older hint could
    /// resurrect a deleted value.
    fn accepts_epoch(&self, slot: Slot, epoch: GcEpoch, node: &LocalNode<'_>) -> bool {
        self.epoch(slot, &node.slots) == epoch || !self.may_hold_any_of(slot, node)
    }

    /// Sets the epoch of a slot's hints. Returns the entry that the disk must write *before* the hint.
    /// Submitting the entry first is enough, because the log preserves the order of requests.
    fn set_epoch(&mut self, slot: Slot, epoch: GcEpoch, slots: &LocalSlots<'_>) -> Option<MetaEntry> {
        if self.epoch(slot, slots) == epoch {
            return None;
        }
        self.epochs.insert(slot, epoch);
        Some((MetaKey::HintEpoch(slot), Some(codec::encode(&epoch).into())))
    }
}

/// A record that a coordinator asks this node to hold as a hint.
pub struct IncomingHint {
    /// The coordinator's hash of the slot's configuration.
    pub digest: SlotDigest,
    /// The replica that the coordinator cannot reach.
    pub target: NodeId,
    pub key: Bytes,
    /// The record, with the GC epoch at which the coordinator read it.
    pub record: RecordAtEpoch,
}

/// Handles a coordinator's request to hold a hint.
pub fn on_hint(from: NodeId, request: RequestId, hint: IncomingHint, env: &mut HintsEnv<'_>) {
    let IncomingHint { digest, target, key, record } = hint;
    let slot = env.node.slots.of_key(&key);
    let bytes = key.len() as u64 + record.record.encoded_len() + MEMORY_OVERHEAD_BYTES;
    let hint_key = (slot.slot, key.clone());
    let reason = if slot.digest != digest || slot.is_replica(env.node.id) {
        env.node.other_ring(&slot)
    } else if env.node.is_disk_behind() || !env.store.accepts_epoch(slot.slot, record.epoch, &env.node) {
        PeerRefusal::Overloaded
    } else if env.store.has_room(&hint_key, target, bytes, env.config) {
        if let Some(entry) = env.store.set_epoch(slot.slot, record.epoch, &env.node.slots) {
            env.node.ask_disk(DiskPurpose::HintEpoch, DiskRequest::Meta { entries: vec![entry] });
        }
        env.store.reserve(slot.slot, target, bytes);
        let purpose = DiskPurpose::Hint { from, request, target, key: key.clone(), bytes };
        return env.node.merge(purpose, &key, record);
    } else {
        env.store.counts.refused += 1;
        PeerRefusal::Overloaded
    };
    env.node.refuse(from, request, reason);
}

/// Handles the disk's result of merging a hint. The acknowledgement is sent once the record is durable.
pub fn on_stored(purpose: DiskPurpose, lsn: Lsn, applied: Applied, env: &mut HintsEnv<'_>) {
    let DiskPurpose::Hint { from, request, target, key, bytes } = purpose else { return };
    let hint_key = (Slot::of_key(&key), key);
    env.store.release(hint_key.0, target, bytes);
    let record = match applied.into_record() {
        Ok(record) => record,
        Err(refusal) => {
            let reason = match refusal {
                Refusal::DiskFull { .. } | Refusal::OutOfInodes(_) => PeerRefusal::DiskFull,
                Refusal::Overloaded => PeerRefusal::Overloaded,
                _ => PeerRefusal::Lost,
            };
            return env.node.refuse(from, request, reason);
        }
    };
    env.store.insert(hint_key, Some(target), record.encoded_len());
    env.node.reply_when_durable(lsn, from, request, PendingReply::Hinted);
}

/// Handles a replica's `AskHints` poll. The reply lists the slots for which this node has no hints.
pub fn on_ask(from: NodeId, request: RequestId, slots: Vec<Slot>, env: &mut HintsEnv<'_>) {
    let keeps_none = |slot: &Slot| !env.store.may_hold_any_of(*slot, &env.node);
    let none: Vec<Slot> = slots.into_iter().filter(keeps_none).collect();
    if !none.is_empty() {
        env.node.send(from, PeerMessage::NoHints { request, slots: none });
    }
}
