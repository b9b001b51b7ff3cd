//! The hints that this node keeps for other nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::comparison::Comparison;
use super::env::HintsEnv;
use super::scan::HintScan;
use crate::protocol::causality::{Applied, RecordHash, Refusal};
use crate::protocol::codec;
use crate::protocol::config::HintConfig;
use crate::protocol::disk_tracker::{DiskPurpose, SyncWaiter};
use crate::protocol::id::{NodeId, ReapEpoch, RequestId};
use crate::protocol::local_node::{LocalNode, LocalSlots, RecordAtEpoch};
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::ring::slot::Slot;
use crate::protocol::ring::view::{RingView, SlotDigest};
use crate::protocol::storage::op::{DiskRequest, Lsn, MetaKey};
use crate::protocol::time::Moment;
use crate::protocol::wire::peer::{PeerMessage, PeerRefusal};

/// Approximate memory of one hint in bytes, beside its key and record.
const MEMORY_OVERHEAD_BYTES: u64 = 400;

/// Set in the numbers of this store's requests, and clear in those of the coordinator's operations.
const REQUEST_BIT: u64 = 1 << 63;

/// Whether a request is the replay of a hint.
#[must_use]
pub fn is_replay(request: RequestId) -> bool {
    request.0 & REQUEST_BIT != 0
}

/// The hints that this node keeps: records of slots that it does not own.
///
/// The store on disk holds a hint under its own slot and key, as the owners' stores do, and merges several
/// hints of a key into one record. A hint is addressed to the *slot*: it is sent to all owners that **this
/// node** can reach, and removed only when every owner has acknowledged that it has the record on disk
/// ([`replay`](super::replay)). That needs no state beside the records, so after a start the node finds its
/// hints by listing what its store holds of other nodes' slots ([`scan`](super::scan)).
#[derive(Debug, Default)]
pub struct HintStore {
    pub(super) hints: BTreeMap<HintKey, Hint>,
    /// Replays that wait for acknowledgements of owners.
    pub(super) replays: BTreeMap<RequestId, HintKey>,
    /// Hints per slot that the own disk was asked to merge and has not answered yet.
    being_stored: BTreeMap<Slot, usize>,
    /// See [`bytes`](HintStore::bytes).
    bytes: u64,
    /// The same by owner that a hint is kept for. A hint for two owners counts for both.
    bytes_by_target: BTreeMap<NodeId, u64>,
    /// See [`epoch`](HintStore::epoch).
    epochs: BTreeMap<Slot, ReapEpoch>,
    pub(super) scan: HintScan,
    pub(super) comparison: Comparison,
    /// The last hint that the latest tick of the replay checked; `None` if the next tick starts at the first
    /// hint.
    pub(super) replay_cursor: Option<HintKey>,
    pub(super) next_replay_at: Moment,
    /// Whether the node's next deadline takes `next_replay_at` into account, so that lateness can be
    /// measured.
    pub(super) is_replay_scheduled: bool,
    /// The number of the newest request, without the bit that marks the requests of this store.
    last_request: u64,
    pub(super) counts: HintCounts,
}

/// The slot and the key of a hint.
pub(super) type HintKey = (Slot, Bytes);

/// What a node has done with hints since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintCounts {
    /// Hints that were delivered to all owners.
    pub delivered: u64,
    /// Hints that the node refused to keep because a bound of [`HintConfig`] was reached.
    pub refused: u64,
}

/// What is known of one hint, beside the record on disk.
#[derive(Debug, Default)]
pub(super) struct Hint {
    /// Bytes of key and record, and [`MEMORY_OVERHEAD_BYTES`].
    pub(super) bytes: u64,
    /// The owners that coordinators named as unreachable. Empty for hints that the scan found.
    targets: BTreeSet<NodeId>,
    /// The owners that have the present record on disk.
    pub(super) acked_by: BTreeSet<NodeId>,
    /// The slot's digest under which they acknowledged it. Under another digest an owner may have lost its
    /// disk since.
    pub(super) digest: Option<SlotDigest>,
    pub(super) delivery: Delivery,
    /// When the hint may be sent again.
    pub(super) retry_at: Moment,
    /// How often this run of the node has sent the hint. The pause before the next replay grows with it.
    pub(super) attempts: u32,
}

/// The state of a hint's delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Delivery {
    /// Nothing is under way.
    #[default]
    Idle,
    /// The own disk reads the record.
    Reading,
    /// The record with this hash was sent to owners.
    Sent { request: RequestId, hash: RecordHash },
    /// The own disk removes the record.
    Removing,
}

impl HintStore {
    /// The state at a start: only the reap epochs are known, and the scan for the hints of earlier runs is
    /// yet to begin.
    pub fn parse(meta: &BTreeMap<MetaKey, Bytes>) -> Result<HintStore, codec::DecodeError> {
        let mut store = HintStore { scan: HintScan::of_all_slots(), ..HintStore::default() };
        for (key, bytes) in meta {
            let MetaKey::HintEpoch(slot) = key else { continue };
            store.epochs.insert(*slot, codec::decode(bytes)?);
        }
        Ok(store)
    }

    /// Sets the number after which requests are numbered. It is random at each start, so that answers to an earlier
    /// run match no request of this run.
    pub fn number_from(&mut self, number: u64) {
        // Two bits less: one marks requests of this store, the other leaves room to count up.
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

    /// Whether the node keeps no hint.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hints.is_empty()
    }

    /// Whether the node is known to keep no hint, and stores none either.
    #[must_use]
    pub fn has_none(&self) -> bool {
        self.is_scan_complete()
            && self.comparison.postponed().is_empty()
            && self.is_empty()
            && self.being_stored.is_empty()
    }

    /// Whether this node knows that it keeps a hint of the key, or the own disk is storing one of its slot.
    #[must_use]
    pub fn keeps(&self, slot: Slot, key: &Bytes) -> bool {
        self.being_stored.contains_key(&slot)
            || self.comparison.postponed().contains(&slot)
            || self.hints.contains_key(&(slot, key.clone()))
    }

    /// Whether the scan has found all hints of earlier runs.
    #[must_use]
    pub fn is_scan_complete(&self) -> bool {
        self.scan.is_complete() && self.comparison.is_idle()
    }

    /// The slots of others in which this node may hold records that it has not looked through, roughly.
    #[must_use]
    pub fn slots_left(&self) -> usize {
        self.scan.slots_left() + self.comparison.postponed().len()
    }

    /// Bytes of all keys and records, and the approximate memory that hints need beside them.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes of all keys and records: what is yet to be sent to owners.
    #[must_use]
    pub fn bytes_to_move(&self) -> u64 {
        let count = self.hints.len() + self.being_stored.values().sum::<usize>();
        self.bytes - MEMORY_OVERHEAD_BYTES * count as u64
    }

    /// What the node has done with hints since its start.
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

    /// The reap epoch under which the hints of a slot were read from owners' stores. All hints of a slot
    /// share it. What this node has left of a slot that it owned once was read under its own epoch.
    #[must_use]
    pub fn epoch(&self, slot: Slot, slots: &LocalSlots<'_>) -> ReapEpoch {
        self.epochs.get(&slot).copied().unwrap_or_else(|| slots.read_epoch(slot))
    }

    /// The own disk has counted the records of a slot anew: it may hold some that the scan did not find, since the scan
    /// trusts the earlier count.
    pub fn on_mended(&mut self, slot: Slot) {
        self.scan.resume([slot]);
    }

    /// The owners of slots have changed. The records of slots that this node does not own any more are hints from now
    /// on: it hands them to the owners, and removes them. Returns the entries that the own disk has to write.
    pub fn on_ring_change(
        &mut self,
        own: NodeId,
        view: &RingView,
        before: Option<&RingView>,
    ) -> Vec<(MetaKey, Option<Bytes>)> {
        #[cfg(test)]
        let before = before.filter(|_| !planted::is(Planted::LeftWithoutHandingOver));
        if let Some(before) = before {
            let is_lost = |slot: &Slot| before.is_holder(own, *slot) && !view.is_holder(own, *slot);
            self.scan.resume(Slot::all().filter(is_lost));
        }
        let owned = self.epochs.extract_if(.., |slot, _| view.slot(*slot).is_owner(own));
        owned.map(|(slot, _)| (MetaKey::HintEpoch(slot), None)).collect()
    }

    /// Whether a hint of `bytes` for `target` fits into the bounds of `config`. Before the scan is complete
    /// nothing fits: the hints that it has yet to find may need all the room.
    fn has_room(&self, key: &HintKey, target: NodeId, bytes: u64, config: &HintConfig) -> bool {
        let is_scan_complete = self.is_scan_complete();
        #[cfg(test)]
        let is_scan_complete = is_scan_complete || planted::is(Planted::HintsBeforeTheScan);
        if !is_scan_complete {
            return false;
        }
        // A hint of the key that is kept for other targets will count for this one too.
        let shared = self.hints.get(key).filter(|hint| !hint.targets.contains(&target));
        let of_target = self.bytes_by_target.get(&target).copied().unwrap_or_default();
        let added_to_target = bytes + shared.map_or(0, |hint| hint.bytes);
        self.bytes + bytes <= config.bytes_max && of_target + added_to_target <= config.bytes_per_target_max
    }

    /// Counts the bytes of a hint that the own disk is asked to store.
    fn reserve(&mut self, slot: Slot, target: NodeId, bytes: u64) {
        *self.being_stored.entry(slot).or_default() += 1;
        self.bytes += bytes;
        *self.bytes_by_target.entry(target).or_default() += bytes;
    }

    /// Undoes [`reserve`](HintStore::reserve): the own disk has answered.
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

    /// Adds a hint that the own disk holds, or replaces what is known of it because its record has changed.
    /// `target` is the owner that the coordinator could not reach, `None` if the scan found the hint.
    pub(super) fn insert(&mut self, key: HintKey, target: Option<NodeId>, record_bytes: u64) {
        let mut hint = self.remove(&key).unwrap_or_default();
        hint.bytes = key.1.len() as u64 + record_bytes + MEMORY_OVERHEAD_BYTES;
        // The owners have acknowledged an earlier record.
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

    /// Removes a hint that the own disk does not hold any more, or whose slot this node has come to own.
    pub(super) fn remove(&mut self, key: &HintKey) -> Option<Hint> {
        let hint = self.hints.remove(key)?;
        self.subtract_bytes(hint.bytes, hint.targets.iter().copied());
        if let Delivery::Sent { request, .. } = hint.delivery {
            self.replays.remove(&request);
        }
        self.is_replay_scheduled &= !self.hints.is_empty();
        Some(hint)
    }

    /// Whether the own disk holds a hint of the slot, is storing one, or may hold one that the scan has not
    /// found yet. It does not look through slots that this node copies.
    fn may_hold_any_of(&self, slot: Slot, node: &LocalNode<'_>) -> bool {
        let is_copied = node.is_holder(slot) && !node.slots.view.slot(slot).is_owner(node.id);
        is_copied
            || !self.is_scan_complete()
            || self.comparison.postponed().contains(&slot)
            || self.being_stored.contains_key(&slot)
            || self.hints.range((slot, Bytes::new())..).next().is_some_and(|((of, _), _)| *of == slot)
    }

    /// Whether a hint that was read under `epoch` can be kept beside the other hints of the slot, which share
    /// one epoch. Under the smaller of two epochs every owner would refuse the newer hint as reaped, although
    /// none has ever had it; under the larger one the older hint could bring back a reaped value.
    fn accepts_epoch(&self, slot: Slot, epoch: ReapEpoch, node: &LocalNode<'_>) -> bool {
        self.epoch(slot, &node.slots) == epoch || !self.may_hold_any_of(slot, node)
    }

    /// Sets the epoch of a slot's hints. Returns the entry that the own disk has to write *before* the hint;
    /// the log keeps the order of requests.
    fn set_epoch(
        &mut self,
        slot: Slot,
        epoch: ReapEpoch,
        slots: &LocalSlots<'_>,
    ) -> Option<(MetaKey, Option<Bytes>)> {
        if self.epoch(slot, slots) == epoch {
            return None;
        }
        self.epochs.insert(slot, epoch);
        Some((MetaKey::HintEpoch(slot), Some(codec::encode(&epoch).into())))
    }
}

/// A record that a coordinator asks this node to keep.
pub struct IncomingHint {
    /// The slot's digest, as the coordinator knows it.
    pub digest: SlotDigest,
    /// The owner that the coordinator cannot reach.
    pub target: NodeId,
    /// The key.
    pub key: Bytes,
    /// The record, with the epoch under which the coordinator read it.
    pub record: RecordAtEpoch,
}

/// A coordinator asks this node to keep a record for an owner that the coordinator cannot reach.
pub fn on_hint(from: NodeId, request: RequestId, hint: IncomingHint, env: &mut HintsEnv<'_>) {
    let IncomingHint { digest, target, key, record } = hint;
    let slot = env.node.slots.of_key(&key);
    let bytes = key.len() as u64 + record.record.encoded_len() + MEMORY_OVERHEAD_BYTES;
    let hint_key = (slot.slot, key.clone());
    let reason = if slot.digest != digest || slot.is_owner(env.node.id) {
        let entries = slot.read_set().iter().filter_map(|node| env.node.peers.entry(*node)).collect();
        PeerRefusal::OtherRing(entries)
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
    env.node.send(from, PeerMessage::Refused { request, reason });
}

/// The own disk has merged a hint, or refused to. The coordinator is answered once the record is durable.
pub fn on_stored(purpose: DiskPurpose, lsn: Lsn, applied: Applied, env: &mut HintsEnv<'_>) {
    let DiskPurpose::Hint { from, request, target, key, bytes } = purpose else { return };
    let hint_key = (Slot::of_key(&key), key);
    env.store.release(hint_key.0, target, bytes);
    let record = match applied {
        Applied::Changed { record, .. } | Applied::Adopted { record, .. } | Applied::Unchanged { record } => {
            record
        }
        Applied::Refused(refusal) => {
            let reason = match refusal {
                Refusal::DiskFull { .. } | Refusal::OutOfInodes(_) => PeerRefusal::DiskFull,
                Refusal::Overloaded => PeerRefusal::Overloaded,
                _ => PeerRefusal::Lost,
            };
            return env.node.send(from, PeerMessage::Refused { request, reason });
        }
    };
    env.store.insert(hint_key, Some(target), record.encoded_len());
    if let Some(waiter) = env.node.disk.wait(lsn, SyncWaiter::Hinted { to: from, request }) {
        on_durable(waiter, env);
    }
}

/// The log is synced up to a hint that was stored, or up to the removal of one.
pub fn on_durable(waiter: SyncWaiter, env: &mut HintsEnv<'_>) {
    match waiter {
        SyncWaiter::Hinted { to, request } => {
            let progress = env.node.log_progress;
            env.node.send(to, PeerMessage::Hinted { request, progress });
        }
        SyncWaiter::RemoveHint(key) => {
            let hint_key = (Slot::of_key(&key), key);
            // A new hint of the key may have been stored before the removal of the old one was synced.
            if env.store.hints.get(&hint_key).is_some_and(|hint| hint.delivery == Delivery::Removing) {
                env.store.remove(&hint_key);
                env.store.counts.delivered += 1;
            }
        }
        _ => {}
    }
}

/// An owner asks whether this node still keeps hints of these slots. The answer names the slots of which it
/// keeps none.
pub fn on_ask(from: NodeId, request: RequestId, slots: Vec<Slot>, env: &mut HintsEnv<'_>) {
    let keeps_none = |slot: &Slot| !env.store.may_hold_any_of(*slot, &env.node);
    let none: Vec<Slot> = slots.into_iter().filter(keeps_none).collect();
    if !none.is_empty() {
        env.node.send(from, PeerMessage::NoHints { request, slots: none });
    }
}
