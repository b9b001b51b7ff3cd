//! Offers leftover records to their replicas, and decides what to do with each.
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

use super::scan::{Leftover, Scan};
use crate::repair::hints::env::HintsEnv;
use crate::repair::hints::replay;
use crate::repair::hints::store::HintKey;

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
pub(super) struct Comparison {
    /// Records that have been listed and are waiting to be offered.
    listed: Vec<Leftover>,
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

    /// When to call [`tick`](Comparison::tick).
    pub(super) fn next_deadline(&self) -> Moment {
        match &self.offer {
            Some(offer) => offer.deadline,
            None if !self.postponed.is_empty() => self.retry_at,
            None => Moment::NEVER,
        }
    }

    /// Queues listed records for the next offer, unless they are hints already or this node has regained their slot.
    pub(super) fn add(&mut self, listed: Vec<Leftover>, env: &HintsEnv<'_>) {
        let is_leftover = |(key, _): &Leftover| !env.node.is_holder(key.0) && !env.store.tracks(key);
        self.listed.extend(listed.into_iter().filter(is_leftover));
    }

    /// Times out an unanswered offer, sends the next offer, and rescans postponed slots whose replicas are all
    /// reachable.
    pub(super) fn tick(&mut self, scan: &mut Scan, env: &mut HintsEnv<'_>) {
        let now = env.node.now.monotonic;
        if self.offer.as_ref().is_some_and(|offer| now >= offer.deadline) {
            self.finish(scan, env);
        }
        let is_scan_complete = scan.is_complete();
        self.has_counted_hints |= is_scan_complete && self.is_idle();
        if self.offer.is_some() {
            return;
        }
        if self.is_full() || is_scan_complete && !self.listed.is_empty() {
            self.offer(env);
        } else if now >= self.retry_at {
            self.retry_at = now + RETRY_AFTER;
            if !is_scan_complete {
                return;
            }
            let node = &env.node;
            let can_be_asked = |slot: &Slot| {
                let slot = node.slots.view.slot(*slot);
                slot.read_set().iter().all(|replica| node.can_reach(*replica))
            };
            let (to_list, postponed) =
                std::mem::take(&mut self.postponed).into_iter().partition(can_be_asked);
            self.postponed = postponed;
            scan.resume(to_list);
        }
    }

    /// Offers the next batch of listed records to their reachable replicas.
    fn offer(&mut self, env: &mut HintsEnv<'_>) {
        let now = env.node.now.monotonic;
        let request = env.store.next_request();
        let mut records: Vec<Candidate> = Vec::new();
        let mut offered: BTreeMap<NodeId, (Vec<usize>, Vec<OfferedRecord>)> = BTreeMap::new();
        let listed = &mut self.listed;
        let mut key_bytes = 0;
        let fits = |((_, key), _): &&Leftover| {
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
        self.offer = Some(Offer { request, records, awaited, deadline });
    }

    /// Handles a replica's reply to an offer. Returns whether it was the last one.
    pub(super) fn on_answer(&mut self, from: NodeId, request: RequestId, answers: &[OfferAnswer]) -> bool {
        let offer = self.offer.as_mut().filter(|offer| offer.request == request);
        let Some(offer) = offer else { return false };
        let Some(positions) = offer.awaited.remove(&from) else { return false };
        for (position, answer) in positions.into_iter().zip(answers) {
            let record = &mut offer.records[position];
            record.held_by += usize::from(*answer == OfferAnswer::Held);
            record.is_lacking |= *answer == OfferAnswer::Lacking;
        }
        offer.awaited.is_empty()
    }

    /// Completes the offer: removes, replays or postpones each record.
    pub(super) fn finish(&mut self, scan: &mut Scan, env: &mut HintsEnv<'_>) {
        let Some(Offer { records, .. }) = self.offer.take() else { return };
        let may_postpone = self.has_counted_hints || env.store.bytes() >= env.config.bytes_max;
        let mut to_replay: BTreeMap<Slot, Vec<Bytes>> = BTreeMap::new();
        for Candidate { key, hash, digest, held_by, is_lacking } in records {
            let slot = env.node.slots.view.slot(key.0);
            // Skip the record if this node has reacquired the slot, or if a hint for the key has arrived and will
            // be replayed anyway.
            if env.node.is_holder(key.0) || env.store.tracks(&key) {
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
                self.postponed.insert(key.0);
            }
        }
        self.retry_at = env.node.now.monotonic + RETRY_AFTER;
        to_replay.into_iter().for_each(|(slot, keys)| scan.read(slot, keys));
    }
}
