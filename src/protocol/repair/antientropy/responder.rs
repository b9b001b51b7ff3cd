//! The responder's side of an anti-entropy session: answers each request from the current contents of the
//! local store.
//!
//! Between requests it remembers only who the initiator is, so the initiator may stop, repeat a request or
//! start over at any time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::id::NodeId;
use starling_core::ring::hash_range::HashRange;
use starling_core::ring::shared_slots::SharedSlots;
use starling_core::ring::slot::{Slot, key_hash};
use starling_core::time::Moment;
use starling_core::wire::antientropy::{AntiEntropyMessage, ContentHash, Parts, QuestionId, Salt, ShortHash};
use starling_storage::op::{DiskRequest, Page, Stored};

use super::batch_size::FACTOR_MAX;
use super::initiator::RANGES_PER_MESSAGE;
use crate::repair::comparison::env::{AntiEntropyEnv, Token};
use crate::repair::comparison::listing::{Listing, ListingProgress, items};
use crate::repair::comparison::tree::{
    SlotSums, bucket_bits, bucket_hashes, short_record_hash, slots_touched, split_bits,
};

/// If the initiator sends no request for this long, another peer may start a session.
const INITIATOR_TIMEOUT: Duration = Duration::from_secs(2);

/// The limit on keys listed for the reply to a request with this many ranges. The remaining slots are reported
/// as not compared. A distant initiator sends [larger requests](super::batch_size).
fn keys_listed_max(ranges: usize) -> usize {
    4_096 * ranges.div_ceil(RANGES_PER_MESSAGE).clamp(1, FACTOR_MAX)
}

/// The limit on record bytes sent for one offer. The remaining slots are reported as unfinished.
const BYTES_PER_OFFER_MAX: u64 = 8 << 20;

/// A comparison of ranges of whole slots. It needs only the slot checksums, and no key listing.
#[derive(Debug)]
pub(super) struct RangeComparison {
    pub(super) initiator_node: NodeId,
    pub(super) id: QuestionId,
    pub(super) salt: Salt,
    pub(super) shared: Arc<SharedSlots>,
    pub(super) ranges: Vec<(HashRange, ContentHash)>,
}

impl RangeComparison {
    /// Requests the slot checksums from the local disk.
    pub(super) fn ask(&self, env: &mut AntiEntropyEnv<'_>) -> Option<Token> {
        let (first, last) = slots_touched(self.ranges.iter().map(|(range, _)| *range))?;
        Some(env.ask(DiskRequest::Sums { first, last }))
    }

    /// The ranges whose hashes differ, each with the hashes of its parts.
    pub(super) fn differing_ranges(&self, sums: &SlotSums) -> Vec<Parts> {
        let hash = |range: HashRange| sums.hash(range, &self.shared, self.salt);
        let differing =
            self.ranges.iter().filter(|(range, theirs)| range.spans_slots() && hash(*range) != *theirs);
        let parts =
            |range: HashRange| range.parts(split_bits(range)).map(|part| hash(part).short()).collect();
        differing.map(|(range, _)| Parts { range: *range, hashes: parts(*range) }).collect()
    }
}

/// The reply in progress to one initiator. A node responds to only one initiator at a time, because two
/// initiators might send it the same records.
#[derive(Debug)]
pub(super) struct Responder {
    initiator_node: NodeId,
    id: QuestionId,
    salt: Salt,
    shared: Arc<SharedSlots>,
    last_heard: Moment,
    throttled_until: Option<Moment>,
    keys_listed_max: usize,
    work: Work,
}

#[derive(Debug)]
enum Work {
    /// The last request has been answered.
    Done,
    /// Waiting for the local slot checksums, to find the slots that differ.
    ReadingSums { token: Token, ranges: Vec<(HashRange, ContentHash)> },
    /// Listing the slots that differ, to hash their buckets.
    Marking { todo: VecDeque<Slot>, listing: Option<Listing>, differing: Vec<Parts>, listed: usize },
    /// Listing the slots in an offer, to find what each side is missing.
    Matching { todo: VecDeque<Offered>, listing: Option<Listing>, result: MatchResult },
    /// Reading and sending the records that the initiator is missing.
    Sending { token: Option<Token>, sent_bytes: u64, result: MatchResult },
}

/// The offered ranges of one slot, each with the hashes of the initiator's records in that range.
type Offered = (Slot, Vec<(HashRange, BTreeSet<ShortHash>)>);

/// The result of matching an offer against the local store.
#[derive(Debug, Default)]
struct MatchResult {
    /// Keys that the initiator is missing.
    send: VecDeque<Bytes>,
    /// Hashes of the records that this node is missing.
    lacking: Vec<ShortHash>,
    /// Slots that were not finished.
    left: BTreeSet<Slot>,
}

impl Responder {
    fn new(
        initiator_node: NodeId,
        id: QuestionId,
        salt: Salt,
        shared: Arc<SharedSlots>,
        work: Work,
        now: Moment,
    ) -> Responder {
        let keys_listed_max = keys_listed_max(match &work {
            Work::ReadingSums { ranges, .. } => ranges.len(),
            Work::Matching { todo, .. } => todo.iter().map(|(_, ranges)| ranges.len()).sum(),
            _ => 0,
        });
        Responder {
            initiator_node,
            id,
            salt,
            shared,
            last_heard: now,
            throttled_until: None,
            keys_listed_max,
            work,
        }
    }

    /// Starts comparing individual slots.
    pub(super) fn compare(request: RangeComparison, env: &mut AntiEntropyEnv<'_>) -> Option<Responder> {
        let token = request.ask(env)?;
        let RangeComparison { initiator_node, id, salt, shared, ranges } = request;
        let ranges = ranges.into_iter().filter(|(range, _)| !range.spans_slots()).collect();
        Some(Responder::new(initiator_node, id, salt, shared, Work::ReadingSums { token, ranges }, env.now))
    }

    /// Starts matching an offer against the local store.
    pub(super) fn match_offer(
        initiator_node: NodeId,
        id: QuestionId,
        salt: Salt,
        shared: Arc<SharedSlots>,
        ranges: Vec<(HashRange, Vec<ShortHash>)>,
        env: &mut AntiEntropyEnv<'_>,
    ) -> Responder {
        let mut by_slot: BTreeMap<Slot, Vec<(HashRange, BTreeSet<ShortHash>)>> = BTreeMap::new();
        for (range, hashes) in ranges {
            let slot = range.slots().0;
            if !range.spans_slots() && shared.has(slot) {
                by_slot.entry(slot).or_default().push((range, hashes.into_iter().collect()));
            }
        }
        let work = Work::Matching {
            todo: by_slot.into_iter().collect(),
            listing: None,
            result: MatchResult::default(),
        };
        let mut responder = Responder::new(initiator_node, id, salt, shared, work, env.now);
        responder.advance(env);
        responder
    }

    /// The peer that initiated the session.
    pub(super) fn initiator_node(&self) -> NodeId {
        self.initiator_node
    }

    /// Whether this is a retransmission of the request that is currently being answered.
    pub(super) fn is_answering(&self, initiator_node: NodeId, id: QuestionId) -> bool {
        self.initiator_node == initiator_node && self.id == id && !matches!(self.work, Work::Done)
    }

    /// Whether the disk reply with this token belongs to this responder.
    pub(super) fn awaits(&self, token: Token) -> bool {
        match &self.work {
            Work::Done => false,
            Work::ReadingSums { token: awaited, .. } => *awaited == token,
            Work::Marking { listing, .. } | Work::Matching { listing, .. } => {
                listing.as_ref().is_some_and(|listing| listing.awaits(token))
            }
            Work::Sending { token: awaited, .. } => *awaited == Some(token),
        }
    }

    /// When the initiator is presumed gone.
    pub(super) fn expires_at(&self) -> Moment {
        self.last_heard + INITIATOR_TIMEOUT
    }

    /// Whether the last request has been answered and the initiator has gone quiet.
    pub(super) fn is_expired(&self, now: Moment) -> bool {
        matches!(self.work, Work::Done) && now >= self.expires_at()
    }

    /// Records activity from the initiator.
    pub(super) fn note_message(&mut self, now: Moment) {
        self.last_heard = self.last_heard.max(now);
    }

    /// When to call [`on_deadline`](Responder::on_deadline).
    pub(super) fn due(&self) -> Moment {
        match (&self.work, self.throttled_until) {
            (_, Some(expires_at)) => expires_at,
            (Work::Done, None) => self.expires_at(),
            _ => Moment::NEVER,
        }
    }

    /// Continues if the repair budget allows it again.
    pub(super) fn on_deadline(&mut self, env: &mut AntiEntropyEnv<'_>) {
        if let Some(due) = self.throttled_until.take_if(|due| *due <= env.now) {
            env.budget.on_wakeup(env.now, due);
            self.advance(env);
        }
    }

    fn advance(&mut self, env: &mut AntiEntropyEnv<'_>) {
        self.last_heard = env.now;
        let open = env.budget.available_at(env.now);
        if open > env.now {
            self.throttled_until = Some(open);
            return;
        }
        match &mut self.work {
            Work::Done | Work::ReadingSums { .. } => {}
            Work::Marking { todo, listing, differing, listed } => {
                if listing.is_none() && *listed < self.keys_listed_max {
                    *listing = todo.pop_front().map(Listing::new);
                }
                match listing {
                    Some(listing) => listing.ask(env),
                    None => {
                        let left = todo.drain(..).map(HashRange::of_slot).collect();
                        let differing = std::mem::take(differing);
                        self.work = Work::Done;
                        env.send(
                            self.initiator_node,
                            AntiEntropyMessage::Compared { id: self.id, differing, left },
                        );
                    }
                }
            }
            Work::Matching { todo, listing, result } => {
                if listing.is_none() {
                    if result.send.len() < self.keys_listed_max {
                        *listing = todo.front().map(|(slot, _)| Listing::new(*slot));
                    } else {
                        result.left.extend(todo.drain(..).map(|(slot, _)| slot));
                    }
                }
                match listing {
                    Some(listing) => listing.ask(env),
                    None => {
                        let result = std::mem::take(result);
                        self.work = Work::Sending { token: None, sent_bytes: 0, result };
                        self.advance(env);
                    }
                }
            }
            Work::Sending { token, sent_bytes, result } => {
                if token.is_some() {
                    return;
                }
                if *sent_bytes >= BYTES_PER_OFFER_MAX {
                    result.left.extend(result.send.drain(..).map(|key| Slot::of_key(&key)));
                }
                if !result.send.is_empty() {
                    *token = Some(env.read(&result.send));
                    return;
                }
                let lacking = std::mem::take(&mut result.lacking);
                let left = result.left.iter().map(|slot| HashRange::of_slot(*slot)).collect();
                self.work = Work::Done;
                env.send(self.initiator_node, AntiEntropyMessage::Answered { id: self.id, lacking, left });
            }
        }
    }

    /// Handles the local checksums of the compared slots.
    pub(super) fn on_sums(&mut self, token: Token, sums: &SlotSums, env: &mut AntiEntropyEnv<'_>) {
        let Work::ReadingSums { token: awaited, ranges } = &self.work else { return };
        if *awaited != token {
            return;
        }
        let differs = |(range, theirs): &&(HashRange, ContentHash)| {
            let slot = range.slots().0;
            // Skip a slot that is marked as corrupt, rather than treat it as empty.
            self.shared.has(slot)
                && sums.get(slot).is_some()
                && sums.hash(*range, &self.shared, self.salt) != *theirs
        };
        let todo = ranges.iter().filter(differs).map(|(range, _)| range.slots().0).collect();
        self.work = Work::Marking { todo, listing: None, differing: Vec::new(), listed: 0 };
        self.advance(env);
    }

    /// Handles a page of a slot's keys.
    pub(super) fn on_page(&mut self, token: Token, page: Option<Page>, env: &mut AntiEntropyEnv<'_>) {
        let (Work::Marking { listing, .. } | Work::Matching { listing, .. }) = &mut self.work else { return };
        let Some(gathered) = listing.as_mut().map(|listing| listing.on_page(token, page, env)) else {
            return;
        };
        let ListingProgress::All(entries) = gathered else {
            if gathered == ListingProgress::More {
                self.advance(env);
            }
            return;
        };
        let slot = listing.take().map(|listing| listing.slot());
        let salt = self.salt;
        match &mut self.work {
            Work::Marking { differing, listed, .. } => {
                if let (Some(slot), Some(entries)) = (slot, entries) {
                    *listed += entries.len();
                    let bits = bucket_bits(entries.len() as u64);
                    let hashes = bucket_hashes(slot, bits, &entries, salt);
                    differing.push(Parts { range: HashRange::of_slot(slot), hashes });
                }
            }
            Work::Matching { todo, result, .. } => {
                if let (Some((_, offered)), Some(entries)) = (todo.pop_front(), entries) {
                    result.match_slot(offered, &entries, salt);
                }
            }
            _ => {}
        }
        self.advance(env);
    }

    /// Sends the records that the initiator is missing, now that they have been read.
    pub(super) fn on_read(
        &mut self,
        token: Token,
        found: Vec<(Bytes, Stored)>,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        let Work::Sending { token: awaited, sent_bytes, result } = &mut self.work else { return };
        if *awaited != Some(token) {
            return;
        }
        *awaited = None;
        result.send.drain(..found.len().min(result.send.len()));
        *sent_bytes += env.send_records(self.initiator_node, self.shared.digest(), items(found));
        self.advance(env);
    }
}

impl MatchResult {
    fn match_slot(
        &mut self,
        mut offered: Vec<(HashRange, BTreeSet<ShortHash>)>,
        entries: &[(Bytes, RecordHash)],
        salt: Salt,
    ) {
        offered.sort_unstable_by_key(|(range, _)| range.begin());
        for (key, hash) in entries {
            // The last range that begins at or before the key's hash.
            let at = offered.partition_point(|(range, _)| range.begin() <= key_hash(key));
            if let Some((range, hashes)) = at.checked_sub(1).and_then(|at| offered.get_mut(at))
                && range.holds(key)
                && !hashes.remove(&short_record_hash(*hash, salt))
            {
                self.send.push_back(key.clone());
            }
        }
        self.lacking.extend(offered.into_iter().flat_map(|(_, hashes)| hashes));
    }
}
