//! The initiator's side of an anti-entropy session, which walks the hash tree from the root down to the
//! records that differ.
//!
//! ```text
//!   comparing ──▶ settling ──▶ transferring ──▶ done
//!   which slots   wait for     compare again; list the slots that still differ, offer the local records
//!   differ?       writes in    in the differing buckets; merge what the peer sends, and send what it is missing
//!                 flight
//! ```
//!
//! While clients are writing, two replicas always differ by the writes in flight. A slot is therefore
//! repaired only if it still differs after a delay longer than a write's fan-out and its first retry. A key
//! that is written constantly may be sent unnecessarily, at most once per session, but no key is ever
//! skipped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Applied, Record, RecordHash};
use starling_core::id::NodeId;
use starling_core::ring::hash_range::HashRange;
use starling_core::ring::shared_slots::SharedSlots;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::antientropy::{
    AntiEntropyMessage, Parts, QuestionId, Salt, SessionRefusal, ShortHash,
};
use starling_storage::op::{DiskRequest, Page, Stored};

use super::batch_size::BatchSize;
use crate::repair::comparison::env::{AntiEntropyEnv, Token};
use crate::repair::comparison::listing::{Listing, ListingProgress, items};
use crate::repair::comparison::request::{PendingRequest, Retries};
use crate::repair::comparison::tree::{
    SlotSums, bucket_hashes, short_record_hash, slots_touched, split_bits,
};

/// How long to wait for writes in flight: twice a coordinator's retransmission timeout.
pub(super) const SETTLE_DELAY: Duration = Duration::from_millis(500);

/// The session fails if a request is still unanswered after these retries.
const RETRIES: Retries = Retries { pause: Duration::from_secs(1), attempts: 4 };

/// Hash ranges per message. This and the next limit are multiplied by [`BatchSize::factor`].
pub(super) const RANGES_PER_MESSAGE: usize = 64;

/// Slots are added to a comparison until they hold this many keys in total. This bounds how many keys the
/// peer must list for one reply. A comparison always has at least one slot.
const KEYS_PER_COMPARISON: u64 = 1_024;

/// Approximate number of keys per offer. An *offer* lists the hashes of the local records in the buckets that
/// differ, so that the peer can work out which records each side is missing.
const KEYS_PER_OFFER: usize = 4_096;

/// The limit on keys in an offer of a large batch, which keeps the message within its size limit.
const KEYS_PER_OFFER_MAX: usize = 8 * KEYS_PER_OFFER;

/// The session fails after this many consecutive offers without progress.
const STALLS_MAX: u32 = 3;

/// How a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionResult {
    /// The root hashes, which cover all shared slots, were equal.
    Equal,
    /// The hashes differed at first, but no records had to be transferred.
    Unmoved,
    /// Records were sent or received.
    Moved,
    /// The peer is busy with another session.
    Busy,
    /// The peer did not reply, or has a different view of the ring.
    Failed,
}

/// One session with another replica.
#[derive(Debug)]
pub(super) struct Initiator {
    peer: NodeId,
    shared: Arc<SharedSlots>,
    salt: Salt,
    step: Step,
    /// Multi-slot ranges that are still to be compared.
    frontier: Vec<HashRange>,
    /// Slots that differed before the settling delay.
    suspects: BTreeSet<Slot>,
    /// Slots to compare, and to repair if they differ.
    queue: VecDeque<Slot>,
    /// Differing slots, with the peer's bucket hashes, that are waiting to be listed.
    differing: VecDeque<Parts>,
    /// Differing buckets, with their local contents, that are waiting to be offered.
    offers: VecDeque<(HashRange, Vec<(ShortHash, Bytes)>)>,
    /// The key for each hash in the last offer.
    offered: BTreeMap<ShortHash, Bytes>,
    /// The keys of the records received since the last offer.
    received: BTreeSet<Bytes>,
    /// Received records that the local disk has not merged yet.
    merges: BTreeMap<Token, (Bytes, Record)>,
    /// Keys whose records are waiting to be sent to the peer.
    push: VecDeque<Bytes>,
    /// Slots that still differed after the settling delay.
    found: BTreeSet<Slot>,
    /// Whether the session has started transferring records.
    is_transferring: bool,
    /// Consecutive offers that made no progress.
    stalls: u32,
    batch: BatchSize,
    pub(super) progress: Progress,
}

/// Counters for one session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// Slots that still differed after the settling delay.
    pub(super) differing: u64,
    /// Slots that were repaired.
    pub(super) repaired: u64,
    /// Records transferred in either direction.
    pub(super) moved: u64,
    /// Bytes of the transferred records.
    pub(super) bytes: u64,
}

#[derive(Debug)]
enum Step {
    /// Before the first step.
    Idle,
    /// Waiting for the repair budget to allow the next step.
    Throttled { until: Moment },
    /// Waiting for the local slot checksums of these ranges.
    ReadingSums { token: Token, ranges: Vec<HashRange> },
    /// Waiting for the peer's reply.
    AwaitingReply { request: PendingRequest, sums: SlotSums },
    /// Waiting for writes in flight to arrive.
    Settling { until: Moment },
    /// Listing the keys of a differing slot.
    Listing { listing: Listing, parts: Parts },
    /// Reading records that the peer is missing.
    ReadingRecords { token: Token },
    /// Waiting for the local disk to merge received records.
    Merging,
}

impl Initiator {
    /// Starts a session. The slots in `missed` have undelivered writes and are compared first.
    pub(super) fn begin(
        peer: NodeId,
        shared: Arc<SharedSlots>,
        salt: Salt,
        missed: BTreeSet<Slot>,
        env: &mut AntiEntropyEnv<'_>,
    ) -> (Initiator, Option<SessionResult>) {
        let queue: VecDeque<Slot> = missed.into_iter().filter(|slot| shared.has(*slot)).collect();
        let mut initiator = Initiator {
            peer,
            salt,
            step: Step::Idle,
            frontier: vec![HashRange::CIRCLE],
            suspects: BTreeSet::new(),
            is_transferring: !queue.is_empty(),
            queue,
            shared,
            differing: VecDeque::new(),
            offers: VecDeque::new(),
            offered: BTreeMap::new(),
            received: BTreeSet::new(),
            merges: BTreeMap::new(),
            push: VecDeque::new(),
            found: BTreeSet::new(),
            stalls: 0,
            batch: BatchSize::default(),
            progress: Progress::default(),
        };
        let end = initiator.advance(env);
        (initiator, end)
    }

    /// The other replica.
    pub(super) fn peer(&self) -> NodeId {
        self.peer
    }

    /// Whether the session has reached the transfer phase, during which the node refuses other sessions.
    pub(super) fn is_transferring(&self) -> bool {
        self.is_transferring
    }

    /// Whether the next step starts the transfer phase.
    pub(super) fn starts_transfer(&self, now: Moment) -> bool {
        matches!(self.step, Step::Settling { until } if until <= now)
    }

    /// Estimates how many records remain to be transferred, from the average per slot so far.
    pub(super) fn backlog_keys(&self) -> u64 {
        let slots = (self.queue.len() + self.differing.len()) as u64;
        let per_slot = self.progress.moved.checked_div(self.progress.repaired).unwrap_or(1).max(1);
        slots * per_slot + self.push.len() as u64
    }

    /// Estimates the size of the records still to be transferred, from the average per record so far.
    pub(super) fn backlog_bytes(&self) -> u64 {
        let per_record = self.progress.bytes.checked_div(self.progress.moved).unwrap_or(0);
        self.backlog_keys() * per_record
    }

    /// The slots that differed in this session, plus the slots that have undelivered writes and have not been
    /// compared yet.
    pub(super) fn dirty(&self) -> impl Iterator<Item = Slot> {
        self.found.iter().chain(&self.queue).copied()
    }

    /// When to call [`on_deadline`](Initiator::on_deadline).
    pub(super) fn due(&self) -> Moment {
        match &self.step {
            Step::Throttled { until } | Step::Settling { until } => *until,
            Step::AwaitingReply { request, .. } => request.again_at,
            _ => Moment::NEVER,
        }
    }

    /// Continues after a delay, or resends an unanswered request.
    pub(super) fn on_deadline(&mut self, env: &mut AntiEntropyEnv<'_>) -> Option<SessionResult> {
        let due = self.due();
        if env.now < due {
            return None;
        }
        match &mut self.step {
            Step::Throttled { .. } => {
                env.budget.on_wakeup(env.now, due);
                self.advance(env)
            }
            Step::Settling { .. } => {
                self.is_transferring = true;
                self.queue.extend(std::mem::take(&mut self.suspects));
                self.advance(env)
            }
            Step::AwaitingReply { request, .. } => {
                (!request.resend_if_due(env)).then_some(SessionResult::Failed)
            }
            _ => None,
        }
    }

    /// Starts the next step. Later stages of the pipeline go first, which bounds the size of the queues.
    fn advance(&mut self, env: &mut AntiEntropyEnv<'_>) -> Option<SessionResult> {
        let available_at = env.budget.available_at(env.now);
        if available_at > env.now {
            self.step = Step::Throttled { until: available_at };
            return None;
        }
        if !self.push.is_empty() {
            self.step = Step::ReadingRecords { token: env.read(&self.push) };
        } else if !self.merges.is_empty() {
            self.step = Step::Merging;
        } else if let Some(parts) = self.differing.pop_front() {
            let mut listing = Listing::new(parts.range.slots().0);
            listing.ask(env);
            self.step = Step::Listing { listing, parts };
        } else if !self.offers.is_empty() {
            self.offer(env);
        } else if !self.queue.is_empty() || !self.frontier.is_empty() {
            self.request_sums(env);
        } else if !self.suspects.is_empty() {
            self.step = Step::Settling { until: env.now + SETTLE_DELAY };
        } else {
            return Some(if self.progress.moved > 0 { SessionResult::Moved } else { SessionResult::Unmoved });
        }
        None
    }

    /// Requests the local slot checksums (record count and sum of record hashes) for the next comparison.
    fn request_sums(&mut self, env: &mut AntiEntropyEnv<'_>) {
        let ranges: Vec<HashRange> = if self.queue.is_empty() {
            let at = self.frontier.len().saturating_sub(RANGES_PER_MESSAGE);
            self.frontier.split_off(at)
        } else {
            self.batch.begin_batch(env.now);
            let count = self.queue.len().min(RANGES_PER_MESSAGE * self.batch.factor());
            self.queue.drain(..count).map(HashRange::of_slot).collect()
        };
        // `None` is impossible: the caller has checked that there are ranges left.
        let Some((first, last)) = slots_touched(ranges.iter().copied()) else { return };
        let token = env.ask(DiskRequest::Sums { first, last });
        self.step = Step::ReadingSums { token, ranges };
    }

    /// Handles the local slot checksums by sending their hashes to the peer.
    pub(super) fn on_sums(
        &mut self,
        token: Token,
        sums: SlotSums,
        env: &mut AntiEntropyEnv<'_>,
    ) -> Option<SessionResult> {
        let ranges = match &mut self.step {
            Step::ReadingSums { token: awaited, ranges } if *awaited == token => std::mem::take(ranges),
            _ => return None,
        };
        let (mut asked, mut keys) = (Vec::new(), 0);
        for range in ranges {
            if range.spans_slots() {
                asked.push(range);
                continue;
            }
            let slot = range.slots().0;
            // A slot that is marked as corrupt has no checksum. It is rebuilt rather than compared.
            let Some(sum) = sums.get(slot) else { continue };
            if keys < KEYS_PER_COMPARISON * self.batch.factor() as u64 || asked.is_empty() {
                keys += sum.count;
                asked.push(range);
            } else {
                self.queue.push_front(slot);
            }
        }
        if asked.is_empty() {
            return self.advance(env);
        }
        let hashes = asked.iter().map(|range| (*range, sums.hash(*range, &self.shared, self.salt))).collect();
        let digest = self.shared.digest();
        let salt = self.salt;
        let message = |id| AntiEntropyMessage::Compare { id, digest, salt, ranges: hashes };
        let request = PendingRequest::ask(self.peer, RETRIES, message, env);
        self.step = Step::AwaitingReply { request, sums };
        None
    }

    /// Handles the peer's reply to a comparison.
    pub(super) fn on_compared(
        &mut self,
        id: QuestionId,
        differing: Vec<Parts>,
        left: Vec<HashRange>,
        env: &mut AntiEntropyEnv<'_>,
    ) -> Option<SessionResult> {
        let Step::AwaitingReply { request, sums } = &self.step else { return None };
        let AntiEntropyMessage::Compare { ranges, .. } = &request.message else { return None };
        if request.id != id {
            return None;
        }
        self.batch.on_reply(env.now.since(request.sent));
        let asked: BTreeSet<HashRange> = ranges.iter().map(|(range, _)| *range).collect();
        let was_asked = |range: &HashRange| asked.contains(range);
        if ranges[..] == [(HashRange::CIRCLE, ranges[0].1)] && differing.is_empty() && left.is_empty() {
            // All shared slots are equal, including those with undelivered writes, which were compared first.
            return Some(if self.progress.moved > 0 { SessionResult::Moved } else { SessionResult::Equal });
        }
        env.counts.slots_compared += ranges.iter().filter(|(range, _)| !range.spans_slots()).count() as u64;
        for parts in differing {
            if !was_asked(&parts.range) || !parts.hashes.len().is_power_of_two() {
                continue;
            }
            if !parts.range.spans_slots() {
                self.progress.differing += 1;
                self.found.insert(parts.range.slots().0);
                self.differing.push_back(parts);
                continue;
            }
            let bits = parts.hashes.len().ilog2();
            if bits != split_bits(parts.range) {
                continue;
            }
            for (part, theirs) in parts.range.parts(bits).zip(&parts.hashes) {
                let is_equal = sums.hash(part, &self.shared, self.salt).short() == *theirs;
                if is_equal || !self.shared.touches(part) {
                    continue;
                }
                if part.spans_slots() {
                    self.frontier.push(part);
                } else {
                    self.suspects.insert(part.slots().0);
                }
            }
        }
        for range in left.into_iter().filter(|range| was_asked(range)) {
            if range.spans_slots() {
                self.frontier.push(range);
            } else {
                self.queue.push_front(range.slots().0);
            }
        }
        self.advance(env)
    }

    /// Handles a page of a differing slot's keys.
    pub(super) fn on_page(
        &mut self,
        token: Token,
        page: Option<Page>,
        env: &mut AntiEntropyEnv<'_>,
    ) -> Option<SessionResult> {
        let Step::Listing { listing, parts } = &mut self.step else { return None };
        match listing.on_page(token, page, env) {
            ListingProgress::Foreign => None,
            ListingProgress::More => {
                // Continue at once: stopping here would waste the pages that were already read.
                listing.ask(env);
                None
            }
            ListingProgress::All(entries) => {
                let (slot, theirs) = (listing.slot(), std::mem::take(&mut parts.hashes));
                if let Some(entries) = entries {
                    self.prepare_offers(slot, &theirs, entries);
                }
                self.progress.repaired += 1;
                self.advance(env)
            }
        }
    }

    /// Compares a slot's buckets with the peer's, and queues offers for those that differ.
    fn prepare_offers(&mut self, slot: Slot, theirs: &[ShortHash], entries: Vec<(Bytes, RecordHash)>) {
        let range = HashRange::of_slot(slot);
        let bits = theirs.len().ilog2();
        let ours = bucket_hashes(slot, bits, &entries, self.salt);
        let mut buckets: Vec<Vec<(ShortHash, Bytes)>> = vec![Vec::new(); ours.len()];
        for (key, hash) in entries {
            let at = range.part_of(bits, &key);
            if ours[at] != theirs[at] {
                buckets[at].push((short_record_hash(hash, self.salt), key));
            }
        }
        for ((part, hashes), at) in range.parts(bits).zip(buckets).zip(0..) {
            if ours[at] != theirs[at] {
                self.split_offer(part, hashes);
            }
        }
    }

    /// Queues an offer, splitting it to fit in a message. Splitting can be necessary because the peer chose
    /// the number of buckets from its own key count, and this node may have far more keys in a bucket.
    fn split_offer(&mut self, range: HashRange, hashes: Vec<(ShortHash, Bytes)>) {
        if hashes.len() <= KEYS_PER_OFFER || range.parts(1).len() < 2 {
            self.offers.push_back((range, hashes));
            return;
        }
        let mut halves = [Vec::new(), Vec::new()];
        for (hash, key) in hashes {
            halves[range.part_of(1, &key)].push((hash, key));
        }
        for (half, hashes) in range.parts(1).zip(halves) {
            self.split_offer(half, hashes);
        }
    }

    fn offer(&mut self, env: &mut AntiEntropyEnv<'_>) {
        self.offered.clear();
        self.received.clear();
        let mut ranges = Vec::new();
        let keys_max = KEYS_PER_OFFER_MAX.min(KEYS_PER_OFFER * self.batch.factor());
        while let Some((range, hashes)) = self.offers.pop_front_if(|(_, hashes)| {
            ranges.len() < RANGES_PER_MESSAGE * self.batch.factor()
                && (ranges.is_empty() || self.offered.len() + hashes.len() <= keys_max)
        }) {
            ranges.push((range, hashes.iter().map(|(hash, _)| *hash).collect()));
            self.offered.extend(hashes);
        }
        let (digest, salt) = (self.shared.digest(), self.salt);
        let message = |id| AntiEntropyMessage::Offer { id, digest, salt, ranges };
        let request = PendingRequest::ask(self.peer, RETRIES, message, env);
        self.step = Step::AwaitingReply { request, sums: SlotSums::default() };
    }

    /// Records that one of the peer's records was submitted to the local disk.
    pub(super) fn note_received(&mut self, token: Token, key: Bytes, record: Record, now: Moment) {
        self.progress.moved += 1;
        self.progress.bytes += record.encoded_len() + key.len() as u64;
        self.received.insert(key.clone());
        self.merges.insert(token, (key, record));
        if let Step::AwaitingReply { request, .. } = &mut self.step {
            // The peer is still working on its reply, so postpone the retransmission.
            request.postpone(now);
        }
    }

    /// Handles the result of merging a peer's record. If the merged record differs from the peer's, the
    /// merged record is sent back.
    pub(super) fn on_merged(
        &mut self,
        token: Token,
        applied: Applied,
        env: &mut AntiEntropyEnv<'_>,
    ) -> Option<SessionResult> {
        let (key, theirs) = self.merges.remove(&token)?;
        if applied.into_record().is_ok_and(|record| record != theirs) {
            self.push.push_back(key);
        }
        match self.step {
            Step::Merging if self.merges.is_empty() || !self.push.is_empty() => self.advance(env),
            _ => None,
        }
    }

    /// Handles the peer's final reply to an offer.
    pub(super) fn on_answered(
        &mut self,
        id: QuestionId,
        lacking: Vec<ShortHash>,
        left: Vec<HashRange>,
        env: &mut AntiEntropyEnv<'_>,
    ) -> Option<SessionResult> {
        let Step::AwaitingReply { request, .. } = &self.step else { return None };
        if request.id != id || !matches!(request.message, AntiEntropyMessage::Offer { .. }) {
            return None;
        }
        self.batch.on_reply(env.now.since(request.sent));
        let has_moved = !self.received.is_empty() || !lacking.is_empty();
        for hash in lacking {
            // If the peer sent its own version of the record, `on_merged` decides whether to send the local
            // version.
            if let Some(key) = self.offered.remove(&hash)
                && !self.received.contains(&key)
            {
                self.push.push_back(key);
            }
        }
        self.stalls = if has_moved || left.is_empty() { 0 } else { self.stalls + 1 };
        if self.stalls > STALLS_MAX {
            return Some(SessionResult::Failed);
        }
        let slots: BTreeSet<Slot> = left.into_iter().map(|range| range.slots().0).collect();
        for slot in slots.into_iter().rev().filter(|slot| self.shared.has(*slot)) {
            self.queue.push_front(slot);
        }
        self.offered.clear();
        self.advance(env)
    }

    /// Sends the records that the peer is missing, now that they have been read.
    pub(super) fn on_read(
        &mut self,
        token: Token,
        found: Vec<(Bytes, Stored)>,
        env: &mut AntiEntropyEnv<'_>,
    ) -> Option<SessionResult> {
        match self.step {
            Step::ReadingRecords { token: awaited } if awaited == token => {}
            _ => return None,
        }
        self.push.drain(..found.len().min(self.push.len()));
        let items = items(found);
        self.progress.moved += items.len() as u64;
        self.progress.bytes += env.send_records(self.peer, self.shared.digest(), items);
        self.advance(env)
    }

    /// Handles the peer's refusal.
    pub(super) fn on_refused(&mut self, id: QuestionId, reason: &SessionRefusal) -> Option<SessionResult> {
        match &self.step {
            Step::AwaitingReply { request, .. } if request.id == id => match reason {
                SessionRefusal::Busy => Some(SessionResult::Busy),
                SessionRefusal::OtherRing(_) => Some(SessionResult::Failed),
            },
            _ => None,
        }
    }
}
