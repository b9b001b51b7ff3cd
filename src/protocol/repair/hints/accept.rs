//! The hint holder's side of a coordinator's requests: to hold a hint, and to report whether it holds any.

use bytes::Bytes;
use starling_core::causality::{Applied, Refusal};
use starling_core::id::{Lsn, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use super::env::HintsEnv;
use super::store::{MEMORY_OVERHEAD_BYTES, Untracked};
use crate::disk_tracker::{DiskPurpose, HintPurpose, PendingHint, PendingReply};
use crate::local_node::RecordAtEpoch;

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
pub fn on_hint(
    from: NodeId,
    request: RequestId,
    hint: IncomingHint,
    untracked: Untracked<'_>,
    env: &mut HintsEnv<'_>,
) {
    let IncomingHint { digest, target, key, record } = hint;
    let slot = env.node.slots.of_key(&key);
    let bytes = key.len() as u64 + record.record.encoded_len() + MEMORY_OVERHEAD_BYTES;
    let hint_key = (slot.slot, key.clone());
    let reason = if slot.digest != digest || slot.is_replica(env.node.id) {
        env.node.other_ring(&slot)
    } else if env.node.is_disk_behind()
        || !env.store.accepts_epoch(slot.slot, record.epoch, untracked, &env.node)
    {
        PeerRefusal::Overloaded
    } else if env.store.has_room(&hint_key, target, bytes, untracked, env.config) {
        let epoch = env.store.set_epoch(slot.slot, record.epoch, &env.node.slots);
        env.node.disk.write_meta(Vec::from_iter(epoch), env.node.out);
        env.store.reserve(slot.slot, target, bytes);
        let pending = PendingHint { from, request, target, key: key.clone(), bytes };
        return env.node.merge(DiskPurpose::Hints(HintPurpose::Store(pending)), &key, record);
    } else {
        env.store.counts.refused += 1;
        PeerRefusal::Overloaded
    };
    env.node.refuse(from, request, reason);
}

/// Handles the disk's result of merging a hint. The acknowledgement is sent once the record is durable.
pub(super) fn on_stored(pending: PendingHint, lsn: Lsn, applied: Applied, env: &mut HintsEnv<'_>) {
    let PendingHint { from, request, target, key, bytes } = pending;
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
pub fn on_ask(
    from: NodeId,
    request: RequestId,
    slots: Vec<Slot>,
    untracked: Untracked<'_>,
    env: &mut HintsEnv<'_>,
) {
    let keeps_none = |slot: &Slot| !env.store.may_hold_any_of(*slot, untracked, &env.node);
    let none: Vec<Slot> = slots.into_iter().filter(keeps_none).collect();
    if !none.is_empty() {
        env.node.send(from, PeerMessage::NoHints { request, slots: none });
    }
}
