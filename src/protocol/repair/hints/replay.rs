//! Replays this node's hints to their replicas, and removes each hint once all replicas have it.

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Record, RecordHash};
use starling_core::id::{Lsn, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::wire::peer::{PeerMessage, Purpose};
use starling_storage::op::{DiskRequest, Stored};

use super::env::HintsEnv;
use super::store::{Delivery, HintKey};
use crate::disk_tracker::{DiskPurpose, HintPurpose, SyncWaiter};

/// The initial delay before resending a hint to replicas that have not acknowledged it. It doubles with each
/// attempt.
const RESEND_AFTER: Duration = Duration::from_secs(1);

/// The number of doublings, which caps the delay at 32 s.
const DOUBLINGS_MAX: u32 = 5;

/// A tick may examine this many times `replay_batch` hints. It has to examine more hints than it replays,
/// because it skips every hint whose replicas are still unreachable.
const CHECKS_PER_REPLAY: usize = 8;

/// Replays hints whose replicas are reachable, up to `replay_batch` per tick and within the repair budget.
/// Each tick continues where the last one stopped.
pub fn tick(env: &mut HintsEnv<'_>) {
    let now = env.node.now.monotonic;
    if now < env.store.next_replay_at || env.store.is_empty() {
        return;
    }
    if std::mem::replace(&mut env.store.is_replay_scheduled, true) {
        // Let the repair budget see how late this tick is. A late tick means that the node is busy, and the
        // budget then slows down all repair.
        env.repair_budget.on_wakeup(now, env.store.next_replay_at);
    }
    let after = env.store.replay_cursor.clone().map_or(Bound::Unbounded, Bound::Excluded);
    let checks_max = env.config.replay_batch * CHECKS_PER_REPLAY;
    let range = env.store.hints.range((after, Bound::Unbounded)).take(checks_max);
    let keys: Vec<HintKey> = range.map(|(key, _)| key.clone()).collect();
    let (mut replayed, mut checked) = (0, 0);
    for key in &keys {
        if replayed >= env.config.replay_batch || env.repair_budget.available_at(now) > now {
            break;
        }
        checked += 1;
        replayed += usize::from(read_if_deliverable(key, env));
    }
    let has_reached_end = checked == keys.len() && keys.len() < checks_max;
    if has_reached_end {
        env.store.replay_cursor = None;
    } else if let Some(last) = checked.checked_sub(1) {
        env.store.replay_cursor = keys.get(last).cloned();
    }
    env.store.next_replay_at = if has_reached_end {
        now + env.config.replay_every
    } else {
        // The budget allows only a few hints at a time. Continue as soon as it allows more, but never faster
        // than the configured batch rate.
        let done = (replayed * CHECKS_PER_REPLAY).max(checked);
        let pause = env.config.replay_every * done as u32 / checks_max as u32;
        env.repair_budget.available_at(now).max(now + pause)
    };
}

/// Starts reading a hint from disk if any reachable replica has yet to acknowledge it. Returns whether a read
/// was started.
fn read_if_deliverable(hint_key: &HintKey, env: &mut HintsEnv<'_>) -> bool {
    let now = env.node.now.monotonic;
    let slot = env.node.slots.view.slot(hint_key.0);
    if env.node.is_holder(hint_key.0) {
        // A ring change has given the slot to this node, so the record is no longer a hint. Anti-entropy will
        // spread it.
        env.store.remove(hint_key);
        return false;
    }
    let Some(hint) = env.store.hints.get_mut(hint_key) else { return false };
    if hint.digest != Some(slot.digest) {
        // The slot's configuration has changed. A replica that acknowledged the hint before the change may
        // have lost it since. So discard the acknowledgements received so far, and ignore any that are still
        // in flight.
        hint.digest = Some(slot.digest);
        hint.acked_by.clear();
        if let Delivery::Sent { request, .. } = hint.delivery {
            hint.delivery = Delivery::Idle;
            hint.retry_at = now;
            env.store.replays.remove(&request);
        }
    }
    if hint.retry_at > now
        || matches!(hint.delivery, Delivery::Reading | Delivery::Removing | Delivery::Removed(_))
    {
        return false;
    }
    let is_deliverable =
        |replica: &&NodeId| !hint.acked_by.contains(replica) && env.node.peers.is_reachable(**replica);
    let copies = slot.read_set().iter().filter(is_deliverable).count() as u64;
    if copies == 0 {
        return false;
    }
    if let Delivery::Sent { request, .. } = hint.delivery {
        env.store.replays.remove(&request);
    }
    hint.delivery = Delivery::Reading;
    env.repair_budget.charge(now, copies, copies * hint.bytes);
    let key = hint_key.1.clone();
    let read = DiskRequest::ReadMany { keys: vec![key], bytes_max: u64::MAX, may_wait: true };
    env.node.ask_disk(DiskPurpose::Hints(HintPurpose::Read), read);
    true
}

/// Sends a hint that was read from disk to every reachable replica that has not acknowledged it.
pub(super) fn on_read(mut found: Vec<(Bytes, Stored)>, env: &mut HintsEnv<'_>) {
    let Some((key, stored)) = found.pop() else { return };
    let hint_key = (Slot::of_key(&key), key);
    let now = env.node.now.monotonic;
    let record = match stored {
        Stored::Present(record) => record,
        Stored::Absent => {
            env.store.remove(&hint_key);
            return;
        }
        // The disk will drop the slot's corrupt records. After that, the hint reads as either present or
        // absent.
        Stored::Lost => {
            let hint = env.store.hints.get_mut(&hint_key);
            if let Some(hint) = hint.filter(|hint| hint.delivery == Delivery::Reading) {
                hint.delivery = Delivery::Idle;
                hint.retry_at = now + RESEND_AFTER * (1 << DOUBLINGS_MAX);
            }
            return;
        }
    };
    let store = &mut *env.store;
    let request = store.next_request();
    let Some(hint) = store.hints.get_mut(&hint_key) else { return };
    if hint.delivery != Delivery::Reading {
        // The record changed during the read, so the hint will be read again.
        return;
    }
    let hash = record.hash(&hint_key.1);
    hint.delivery = Delivery::Sent { request, hash };
    hint.retry_at = now + RESEND_AFTER * (1 << hint.attempts.min(DOUBLINGS_MAX));
    hint.attempts += 1;
    store.replays.insert(request, hint_key.clone());
    let is_deliverable =
        |replica: &&NodeId| !hint.acked_by.contains(replica) && env.node.peers.is_reachable(**replica);
    let replicas: Vec<NodeId> =
        env.node.slots.view.slot(hint_key.0).read_set().iter().filter(is_deliverable).copied().collect();
    for replica in replicas {
        send(replica, request, &hint_key, &record, env);
    }
    planted!(HintTriedOnce => remove_from_disk(&hint_key, hash, env));
}

fn send(replica: NodeId, request: RequestId, hint_key: &HintKey, record: &Record, env: &mut HintsEnv<'_>) {
    let message = PeerMessage::Replicate {
        request,
        digest: env.node.slots.view.slot(hint_key.0).digest,
        epoch: env.store.epoch(hint_key.0, &env.node.slots),
        actor: env.node.actor,
        key: hint_key.1.clone(),
        record: record.clone(),
        purpose: Purpose::Copy,
    };
    env.node.send(replica, message);
}

/// Handles a replica's reply that it has stored a replayed hint, or that it refuses the hint as already
/// garbage-collected. In both cases the hint counts as delivered to that replica.
pub fn on_delivered(from: NodeId, request: RequestId, env: &mut HintsEnv<'_>) {
    let Some(hint_key) = env.store.replays.get(&request).cloned() else { return };
    let Some(hint) = env.store.hints.get_mut(&hint_key) else { return };
    let slot = env.node.slots.view.slot(hint_key.0);
    if hint.digest != Some(slot.digest) {
        return;
    }
    hint.acked_by.insert(from);
    let Delivery::Sent { hash, .. } = hint.delivery else { return };
    if slot.read_set().iter().all(|replica| hint.acked_by.contains(replica)) {
        env.store.replays.remove(&request);
        remove_from_disk(&hint_key, hash, env);
    }
}

/// Removes a hint from disk, provided that its record still has this hash.
pub(crate) fn remove_from_disk(hint_key: &HintKey, hash: RecordHash, env: &mut HintsEnv<'_>) {
    if let Some(hint) = env.store.hints.get_mut(hint_key) {
        hint.delivery = Delivery::Removing;
    }
    let (slot, key) = hint_key.clone();
    let purpose = DiskPurpose::Hints(HintPurpose::Remove(key.clone()));
    env.node.ask_disk(purpose, DiskRequest::Remove { slot, key, certified: hash });
}

/// Handles the result of removing a hint. The disk keeps the record if it has changed since it was sent.
pub(super) fn on_removed(key: Bytes, lsn: Lsn, is_gone: bool, env: &mut HintsEnv<'_>) {
    let hint = env.store.hints.get_mut(&(Slot::of_key(&key), key.clone()));
    let Some(hint) = hint.filter(|hint| hint.delivery == Delivery::Removing) else { return };
    if !is_gone {
        hint.delivery = Delivery::Idle;
        return hint.acked_by.clear();
    }
    hint.delivery = Delivery::Removed(lsn);
    if env.node.disk.wait(lsn, SyncWaiter::RemoveHint(key.clone(), lsn)).is_some() {
        env.store.on_removal_durable(key, lsn);
    }
}
