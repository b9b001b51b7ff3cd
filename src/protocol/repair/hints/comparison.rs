//! Hands over leftover records after a ring change, sending only those that the new replicas are missing.
//!
//! After a ring change, a node still has whole slots that it no longer owns, and the new replicas have
//! usually copied them already. To avoid sending those records again, the node first *offers* them: it sends
//! only their hashes, in batches.
//!
//! ```text
//!                 ┌── all replicas have it ─────▶ remove the record
//! listed ──Offer──┼── a replica is missing it ──▶ make it a hint, and replay it
//!                 └── some did not reply ───────▶ list its slot again later
//! ```
//!
//! After a restart, hints look the same as leftover records. If they waited uncounted for an absent replica,
//! every restart would make room for another `bytes_max` of hints. The first scan therefore postpones nothing
//! until it has tracked that many bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::id::{NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::time::Moment;
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::ring::{OfferAnswer, OfferedRecord, RingMessage};

use super::env::HintsEnv;
use super::replay;
use super::store::HintKey;

/// The maximum number of records per offer. It is limited because a replica reads all the offered records in
/// one disk request, and its other disk requests wait meanwhile.
const RECORDS_MAX: usize = 256;

/// The maximum total size of the keys in an offer. A single key may exceed it.
const KEY_BYTES_MAX: usize = 256 << 10;

/// How long replicas have to reply.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// The delay before a postponed slot is listed again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The state of comparing leftover records with their replicas.
#[derive(Debug, Default)]
pub struct Comparison {
    /// Records that have been listed and are waiting to be offered.
    listed: Vec<(HintKey, RecordHash)>,
    offer: Option<Offer>,
    /// The *postponed* slots: some of their records could not be compared, so the scan will list them again.
    postponed: BTreeSet<Slot>,
    retry_at: Moment,
    /// Whether the scan that runs at startup has finished.
    has_counted_hints: bool,
}

/// An offer that is waiting for replies.
#[derive(Debug)]
struct Offer {
    request: RequestId,
    records: Vec<Candidate>,
    /// The replicas that have yet to reply, each with the indices of the records that it was offered.
    awaited: BTreeMap<NodeId, Vec<usize>>,
    deadline: Moment,
}

/// A record that can be removed if all its replicas have it.
#[derive(Debug)]
struct Candidate {
    key: HintKey,
    hash: RecordHash,
    /// The slot digest at the time of the offer. If the digest has changed since, a replica may have lost its
    /// disk after it replied.
    digest: SlotDigest,
    held_by: usize,
    is_lacking: bool,
}

impl Comparison {
    /// Whether no records are being compared. Postponed slots may remain.
    pub(super) fn is_idle(&self) -> bool {
        self.listed.is_empty() && self.offer.is_none()
    }

    /// Whether the scan should stop listing records for now.
    pub(super) fn is_full(&self) -> bool {
        self.listed.len() >= RECORDS_MAX
    }

    /// The slots that will be listed again later.
    pub(super) fn postponed(&self) -> &BTreeSet<Slot> {
        &self.postponed
    }

    /// When to call [`tick`].
    pub(super) fn next_deadline(&self) -> Moment {
        match &self.offer {
            Some(offer) => offer.deadline,
            None if !self.postponed.is_empty() => self.retry_at,
            None => Moment::NEVER,
        }
    }
}

/// Queues a slot's listed records for the next offer.
pub(super) fn add(slot: Slot, entries: Vec<(Bytes, RecordHash)>, env: &mut HintsEnv<'_>) {
    if env.node.is_holder(slot) {
        return;
    }
    let entries = entries.into_iter().map(|(key, hash)| ((slot, key), hash));
    let store = &mut *env.store;
    store.comparison.listed.extend(entries.filter(|(key, _)| !store.hints.contains_key(key)));
}

/// Times out an unanswered offer, sends the next offer, and rescans postponed slots whose replicas are all
/// reachable.
pub fn tick(env: &mut HintsEnv<'_>) {
    let now = env.node.now.monotonic;
    if env.store.comparison.offer.as_ref().is_some_and(|offer| now >= offer.deadline) {
        finish(env);
    }
    let is_scan_complete = env.store.scan.is_complete();
    let comparison = &mut env.store.comparison;
    comparison.has_counted_hints |= is_scan_complete && comparison.is_idle();
    if comparison.offer.is_some() {
        return;
    }
    if comparison.is_full() || is_scan_complete && !comparison.listed.is_empty() {
        offer(env);
    } else if now >= comparison.retry_at {
        comparison.retry_at = now + RETRY_AFTER;
        if !is_scan_complete {
            return;
        }
        let node = &env.node;
        let can_be_asked = |slot: &Slot| {
            let slot = node.slots.view.slot(*slot);
            slot.read_set().iter().all(|replica| node.can_reach(*replica))
        };
        let (to_list, postponed) =
            std::mem::take(&mut comparison.postponed).into_iter().partition(can_be_asked);
        comparison.postponed = postponed;
        env.store.scan.resume(to_list);
    }
}

/// Offers the next batch of listed records to their reachable replicas.
fn offer(env: &mut HintsEnv<'_>) {
    let now = env.node.now.monotonic;
    let request = env.store.next_request();
    let mut records: Vec<Candidate> = Vec::new();
    let mut offered: BTreeMap<NodeId, (Vec<usize>, Vec<OfferedRecord>)> = BTreeMap::new();
    let listed = &mut env.store.comparison.listed;
    let mut key_bytes = 0;
    let fits = |((_, key), _): &&(HintKey, RecordHash)| {
        key_bytes += key.len();
        key_bytes <= KEY_BYTES_MAX
    };
    let count = listed.iter().take(RECORDS_MAX).take_while(fits).count().max(1);
    for (key, hash) in listed.drain(..count).collect::<Vec<_>>() {
        let slot = env.node.slots.view.slot(key.0);
        let digest = slot.digest;
        for replica in slot.read_set().iter().filter(|replica| env.node.can_reach(**replica)) {
            let (positions, of_replica) = offered.entry(*replica).or_default();
            positions.push(records.len());
            of_replica.push(OfferedRecord { digest, key: key.1.clone(), hash });
        }
        records.push(Candidate { key, hash, digest, held_by: 0, is_lacking: false });
    }
    let mut awaited = BTreeMap::new();
    for (replica, (positions, records)) in offered {
        env.repair_budget.charge_listing(now, records.len() as u64);
        env.node.send(replica, PeerMessage::Ring(RingMessage::Offer { request, records }));
        awaited.insert(replica, positions);
    }
    let deadline = if awaited.is_empty() { now } else { now + ANSWER_WITHIN };
    env.store.comparison.offer = Some(Offer { request, records, awaited, deadline });
}

/// Handles a replica's reply to an offer.
pub fn on_answer(from: NodeId, request: RequestId, answers: &[OfferAnswer], env: &mut HintsEnv<'_>) {
    let offer = env.store.comparison.offer.as_mut().filter(|offer| offer.request == request);
    let Some(offer) = offer else { return };
    let Some(positions) = offer.awaited.remove(&from) else { return };
    for (position, answer) in positions.into_iter().zip(answers) {
        let record = &mut offer.records[position];
        record.held_by += usize::from(*answer == OfferAnswer::Held);
        record.is_lacking |= *answer == OfferAnswer::Lacking;
    }
    if offer.awaited.is_empty() {
        finish(env);
        super::scan::tick(env);
        tick(env);
    }
}

/// Completes the offer: removes, replays or postpones each record.
fn finish(env: &mut HintsEnv<'_>) {
    let Some(Offer { records, .. }) = env.store.comparison.offer.take() else { return };
    let may_postpone = env.store.comparison.has_counted_hints || env.store.bytes() >= env.config.bytes_max;
    let mut to_replay: BTreeMap<Slot, Vec<Bytes>> = BTreeMap::new();
    for Candidate { key, hash, digest, held_by, is_lacking } in records {
        let slot = env.node.slots.view.slot(key.0);
        // Skip the record if this node has reacquired the slot, or if a hint for the key has arrived and will
        // be replayed anyway.
        if env.node.is_holder(key.0) || env.store.hints.contains_key(&key) {
            continue;
        }
        let is_held = held_by == slot.read_set().len();
        planted!(SilentReplicasHold => let is_held = true);
        let is_current = slot.digest == digest;
        if is_current && is_held && !is_lacking {
            env.store.insert(key.clone(), None, 0);
            replay::remove_from_disk(&key, hash, env);
        } else if is_current && is_lacking || !may_postpone {
            to_replay.entry(key.0).or_default().push(key.1);
        } else {
            env.store.comparison.postponed.insert(key.0);
        }
    }
    env.store.comparison.retry_at = env.node.now.monotonic + RETRY_AFTER;
    to_replay.into_iter().for_each(|(slot, keys)| env.store.scan.read(slot, keys));
}
