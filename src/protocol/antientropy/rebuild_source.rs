//! The requester's side of a rebuild: copies slots from one other replica, the *source*.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::Applied;
use starling_core::id::NodeId;
use starling_core::ring::hash_range::HashRange;
use starling_core::ring::shared_slots::SharedSlots;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::time::Moment;
use starling_core::wire::exchange::{ContentHash, Exchange, Item, QuestionId, Salt};

use super::env::{ExchangeEnv, Token};
use super::listing::{Listing, ListingProgress};
use super::tree::{SlotSums, full_record_hash};
use crate::storage::op::{DiskRequest, Page};

/// Slots per comparison message: about ten kilobytes.
const SLOTS_PER_MESSAGE: usize = 1_024;

/// The maximum number of local record hashes that one request lists, so that the source can skip those
/// records. If this node holds more records than that, the source sends some of them unnecessarily.
const HELD_HASHES_MAX: usize = 8_192;

/// The delay before an unanswered request is resent; doubles each time.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// How many times a request is sent before it is abandoned.
const ATTEMPTS_MAX: u32 = 5;

/// The delay before retrying slots for which the source did not reply, or which it could not supply.
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// The delay before trying again when every slot that this source could supply is already being pulled from
/// another source.
const RETRY_TAKEN_SLOT_AFTER: Duration = Duration::from_millis(20);

/// The progress of copying from one source.
#[derive(Debug)]
pub(super) struct RebuildSource {
    pub(super) shared: Arc<SharedSlots>,
    /// The shared slots that the source already stored before the current ring change.
    present: SlotSet,
    /// Whether the source has replied under the current digest, which confirms this node's amnesia generation
    /// and ring version.
    pub(super) is_fenced: bool,
    /// Slots that the source has compared under the current digest. Its replies carried their GC epochs.
    compared: SlotSet,
    /// Slots that the source has just compared. The rebuild has yet to check whether they may accept writes
    /// again.
    pub(super) newly_compared: Vec<Slot>,
    /// Slots that were copied while the source could serve reads for them.
    pub(super) copied: SlotSet,
    /// Slots that were copied while the source could not serve reads for them, so its copy may have been
    /// incomplete.
    pub(super) copied_while_unreadable: SlotSet,
    /// Slots added to `copied` or `copied_while_unreadable` since the last completeness check.
    pub(super) newly_copied: Vec<Slot>,
    /// Slots that the source cannot serve reads for, according to its last reply.
    pub(super) unreadable: SlotSet,
    /// Slots that are still to be compared in this round.
    pub(super) to_compare: VecDeque<Slot>,
    /// Slots that differ and are still to be pulled in this round.
    pub(super) differing: VecDeque<Slot>,
    pub(super) step: Step,
}

#[derive(Debug)]
pub(super) enum Step {
    /// Nothing to do before this moment.
    Idle { until: Moment },
    /// Waiting for the repair budget to allow the next step.
    Throttled { until: Moment },
    /// Waiting for the local slot checksums.
    ReadingSums { token: Token, slots: Vec<Slot> },
    /// Waiting for the source's comparison.
    ComparingSlots { request: PendingRequest, slots: Vec<Slot> },
    /// Listing the records that this node still has in a slot.
    Listing { listing: Listing },
    /// Pulling the records of a slot.
    Pulling(Pulling),
}

#[derive(Debug)]
pub(super) struct Pulling {
    slot: Slot,
    salt: Salt,
    held: Vec<(Bytes, ContentHash)>,
    /// The request for the next page; `None` while the records of the last page are being merged.
    request: Option<PendingRequest>,
    pub(super) merges: BTreeSet<Token>,
    /// Where the next page begins.
    next: Option<Bytes>,
    /// When the repair budget allows the next page.
    rests_until: Moment,
    has_failed: bool,
}

/// A source's reply to a comparison.
pub(super) struct SlotComparison<'a> {
    pub(super) differing: &'a [Slot],
    pub(super) unreadable: &'a [Slot],
    pub(super) closed: &'a [Slot],
}

/// A request to the source, which is resent until a reply arrives.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) id: QuestionId,
    message: Exchange,
    again_at: Moment,
    pause: Duration,
    attempts: u32,
}

impl PendingRequest {
    fn ask(
        to: NodeId,
        message: impl FnOnce(QuestionId) -> Exchange,
        env: &mut ExchangeEnv<'_>,
    ) -> PendingRequest {
        let id = QuestionId(env.number());
        let message = message(id);
        env.send(to, message.clone());
        PendingRequest { id, message, again_at: env.now + RETRY_AFTER, pause: RETRY_AFTER, attempts: 1 }
    }
}

/// The state of the whole rebuild, as needed by one source's step.
pub(super) struct Context<'a> {
    pub(super) node: NodeId,
    /// The slots to copy.
    pub(super) wanted: &'a SlotSet,
    /// The subset of `wanted` that this node has lost. The other wanted slots are being moved by a ring
    /// change, and are copied only from their old replicas.
    pub(super) rebuildable: &'a SlotSet,
    /// Slots that are being pulled from other sources.
    pub(super) taken: Vec<Slot>,
}

impl RebuildSource {
    /// `copied` holds the slots that were already copied from this source.
    pub(super) fn new(
        shared: Arc<SharedSlots>,
        present: SlotSet,
        copied: SlotSet,
        now: Moment,
    ) -> RebuildSource {
        RebuildSource {
            shared,
            present,
            is_fenced: false,
            compared: SlotSet::new(),
            newly_compared: Vec::new(),
            copied,
            copied_while_unreadable: SlotSet::new(),
            newly_copied: Vec::new(),
            unreadable: SlotSet::new(),
            to_compare: VecDeque::new(),
            differing: VecDeque::new(),
            step: Step::Idle { until: now },
        }
    }

    /// Schedules a quick retry after the source refused a request.
    pub(super) fn refused(&mut self, now: Moment) {
        self.abandon_request(now + ROUND_PAUSE / 4);
    }

    /// Gives up on the request in flight and pauses. An abandoned comparison is repeated after the pause; an
    /// abandoned pull is repeated in the next round.
    fn abandon_request(&mut self, until: Moment) {
        if let Step::ComparingSlots { slots, .. } = std::mem::replace(&mut self.step, Step::Idle { until }) {
            slots.into_iter().rev().for_each(|slot| self.to_compare.push_front(slot));
        }
    }

    /// Whether the source has confirmed this node's amnesia generation and sent the slot's GC epochs.
    pub(super) fn has_compared(&self, slot: Slot) -> bool {
        self.is_fenced && (self.compared.contains(slot) || self.copied.contains(slot))
    }

    pub(super) fn request(&self) -> Option<&PendingRequest> {
        match &self.step {
            Step::ComparingSlots { request, .. } => Some(request),
            Step::Pulling(pulling) => pulling.request.as_ref(),
            _ => None,
        }
    }

    fn request_mut(&mut self) -> Option<&mut PendingRequest> {
        match &mut self.step {
            Step::ComparingSlots { request, .. } => Some(request),
            Step::Pulling(pulling) => pulling.request.as_mut(),
            _ => None,
        }
    }

    pub(super) fn is_listing(&self, token: Token) -> bool {
        matches!(&self.step, Step::Listing { listing } if listing.awaits(token))
    }

    /// The slot that is being pulled.
    pub(super) fn pulling(&self) -> Option<Slot> {
        match &self.step {
            Step::Listing { listing } => Some(listing.slot()),
            Step::Pulling(pulling) => Some(pulling.slot),
            _ => None,
        }
    }

    pub(super) fn due(&self) -> Moment {
        match &self.step {
            Step::Idle { until } | Step::Throttled { until } => *until,
            Step::Pulling(Pulling { request: None, merges, rests_until, .. }) if merges.is_empty() => {
                *rests_until
            }
            _ => self.request().map_or(Moment::NEVER, |request| request.again_at),
        }
    }

    pub(super) fn on_deadline(&mut self, context: &Context<'_>, env: &mut ExchangeEnv<'_>) {
        match &mut self.step {
            Step::Idle { .. } => return self.advance(context, env),
            Step::Throttled { until } => {
                env.budget.on_wakeup(env.now, *until);
                return self.advance(context, env);
            }
            Step::Pulling(pulling) if pulling.request.is_none() => {
                env.budget.on_wakeup(env.now, pulling.rests_until);
                return pulling.ask(context.node, &self.shared, env);
            }
            _ => {}
        }
        let Some(request) = self.request_mut() else { return };
        if request.attempts >= ATTEMPTS_MAX {
            return self.abandon_request(env.now + ROUND_PAUSE);
        }
        request.attempts += 1;
        request.pause *= 2;
        request.again_at = env.now + request.pause;
        let message = request.message.clone();
        env.send(context.node, message);
    }

    /// Starts the next step.
    fn advance(&mut self, context: &Context<'_>, env: &mut ExchangeEnv<'_>) {
        let open = env.budget.available_at(env.now);
        if open > env.now {
            self.step = Step::Throttled { until: open };
            return;
        }
        let is_open = |slot: &Slot| context.wanted.contains(*slot) && !self.copied.contains(*slot);
        self.differing.retain(is_open);
        self.to_compare.retain(is_open);
        // After a lost disk, a slot refuses writes until it has been compared, so comparisons take priority
        // over pulls.
        let is_urgent = |slot: &Slot| context.rebuildable.contains(*slot) && !self.compared.contains(*slot);
        if !self.differing.is_empty() && !self.to_compare.iter().any(is_urgent) {
            let free = self.differing.iter().position(|slot| !context.taken.contains(slot));
            self.step = match free.and_then(|at| self.differing.remove(at)) {
                Some(slot) => {
                    let mut listing = Listing::new(slot);
                    listing.ask(env);
                    Step::Listing { listing }
                }
                None => Step::Idle { until: env.now + RETRY_TAKEN_SLOT_AFTER },
            };
        } else if !self.to_compare.is_empty() || self.start_round(context) {
            let count = self.to_compare.len().min(SLOTS_PER_MESSAGE);
            let slots: Vec<Slot> = self.to_compare.drain(..count).collect();
            // The slots are in ascending order.
            let (Some(first), Some(last)) = (slots.first(), slots.last()) else { return };
            let token = env.ask(DiskRequest::Sums { first: *first, last: *last });
            self.step = Step::ReadingSums { token, slots };
        } else {
            self.step = Step::Idle { until: Moment::NEVER };
        }
    }

    /// Starts a new round over the slots not yet copied from this source. Returns whether there are any.
    fn start_round(&mut self, context: &Context<'_>) -> bool {
        let is_left = |slot: &Slot| {
            let is_source = self.present.contains(*slot) || context.rebuildable.contains(*slot);
            is_source && self.shared.has(*slot) && !self.copied.contains(*slot)
        };
        self.to_compare = context.wanted.iter().filter(is_left).collect();
        !self.to_compare.is_empty()
    }

    pub(super) fn compare_slots(
        &mut self,
        context: &Context<'_>,
        sums: &SlotSums,
        salt: Salt,
        env: &mut ExchangeEnv<'_>,
    ) {
        let Step::ReadingSums { slots, .. } = &mut self.step else { return };
        let mut slots = std::mem::take(slots);
        // A slot that is still marked as corrupt has no checksum, and cannot be compared.
        slots.retain(|slot| sums.get(*slot).is_some());
        if slots.is_empty() {
            self.step = Step::Idle { until: env.now + ROUND_PAUSE };
            return;
        }
        let hash = |slot: &Slot| (*slot, sums.hash(HashRange::of_slot(*slot), &self.shared, salt));
        let hashes = slots.iter().map(hash).collect();
        let digest = self.shared.digest();
        let message = |id| Exchange::CompareSlots { id, digest, salt, slots: hashes };
        let request = PendingRequest::ask(context.node, message, env);
        self.step = Step::ComparingSlots { request, slots };
    }

    pub(super) fn on_slots_compared(
        &mut self,
        context: &Context<'_>,
        id: QuestionId,
        comparison: SlotComparison<'_>,
        env: &mut ExchangeEnv<'_>,
    ) {
        let slots = match &mut self.step {
            Step::ComparingSlots { request, slots } if request.id == id => std::mem::take(slots),
            _ => return,
        };
        self.is_fenced = true;
        let set = |slots: &[Slot]| slots.iter().copied().collect::<SlotSet>();
        let (differing, unreadable, closed) =
            (set(comparison.differing), set(comparison.unreadable), set(comparison.closed));
        let mut has_got_on = false;
        for slot in slots.into_iter().filter(|slot| !closed.contains(*slot)) {
            self.compared.insert(slot);
            self.newly_compared.push(slot);
            if unreadable.contains(slot) {
                self.unreadable.insert(slot);
            } else {
                self.unreadable.remove(slot);
            }
            if differing.contains(slot) {
                self.differing.push_back(slot);
                has_got_on = true;
            } else if context.wanted.contains(slot) {
                has_got_on |= self.mark_copied(slot);
            }
        }
        let pause = if has_got_on { Duration::ZERO } else { ROUND_PAUSE };
        self.step = Step::Idle { until: env.now + pause };
    }

    /// Records that all of the source's records in the slot have been merged. Returns false if this had
    /// already been recorded.
    fn mark_copied(&mut self, slot: Slot) -> bool {
        let is_unreadable = self.unreadable.contains(slot);
        planted!(UnreadableCounted => let is_unreadable = false);
        let copied = if is_unreadable { &mut self.copied_while_unreadable } else { &mut self.copied };
        let is_news = copied.insert(slot);
        if is_news {
            self.newly_copied.push(slot);
        }
        is_news
    }

    pub(super) fn is_copied(&self, slot: Slot) -> bool {
        self.copied.contains(slot) || self.copied_while_unreadable.contains(slot)
    }

    pub(super) fn on_page(
        &mut self,
        context: &Context<'_>,
        token: Token,
        page: Option<Page>,
        salt: Salt,
        env: &mut ExchangeEnv<'_>,
    ) {
        let Step::Listing { listing } = &mut self.step else { return };
        match listing.on_page(token, page, env) {
            ListingProgress::Foreign => {}
            ListingProgress::More => listing.ask(env),
            ListingProgress::All(None) => self.step = Step::Idle { until: env.now + ROUND_PAUSE },
            ListingProgress::All(Some(entries)) => {
                let held =
                    entries.into_iter().map(|(key, hash)| (key, full_record_hash(hash, salt))).collect();
                let mut pulling = Pulling {
                    slot: listing.slot(),
                    salt,
                    held,
                    request: None,
                    merges: BTreeSet::new(),
                    next: None,
                    rests_until: env.now,
                    has_failed: false,
                };
                pulling.ask(context.node, &self.shared, env);
                self.step = Step::Pulling(pulling);
            }
        }
    }

    pub(super) fn on_records_pulled(
        &mut self,
        context: &Context<'_>,
        id: QuestionId,
        items: Vec<Item>,
        next: Option<Bytes>,
        is_whole: bool,
        env: &mut ExchangeEnv<'_>,
    ) -> usize {
        let Step::Pulling(pulling) = &mut self.step else { return 0 };
        if pulling.request.take_if(|request| request.id == id).is_none() {
            return 0;
        }
        pulling.has_failed |= !is_whole;
        pulling.next = next;
        env.counts.keys_received += items.len() as u64;
        env.budget.charge(env.now, items.len() as u64, items.iter().map(Item::wire_bytes).sum());
        let mut merges_in_flight = 0;
        for Item { key, epoch, record } in items {
            if Slot::of_key(&key) == pulling.slot {
                merges_in_flight += 1;
                pulling.merges.insert(env.merge(key, record, epoch));
            }
        }
        if merges_in_flight == 0 {
            self.page_is_done(context, env);
        }
        merges_in_flight
    }

    pub(super) fn on_merged(
        &mut self,
        context: &Context<'_>,
        token: Token,
        applied: &Applied,
        env: &mut ExchangeEnv<'_>,
    ) {
        let Step::Pulling(pulling) = &mut self.step else { return };
        pulling.merges.remove(&token);
        pulling.has_failed |= matches!(applied, Applied::Refused(_));
        if pulling.merges.is_empty() && pulling.request.is_none() {
            self.page_is_done(context, env);
        }
    }

    fn page_is_done(&mut self, context: &Context<'_>, env: &mut ExchangeEnv<'_>) {
        let Step::Pulling(pulling) = &mut self.step else { return };
        planted!(RebuildOfOnePage => pulling.next = None);
        if pulling.has_failed {
            self.step = Step::Idle { until: env.now + ROUND_PAUSE };
        } else if pulling.next.is_some() {
            pulling.rests_until = env.budget.available_at(env.now);
            if pulling.rests_until <= env.now {
                pulling.ask(context.node, &self.shared, env);
            }
        } else {
            let slot = pulling.slot;
            self.step = Step::Idle { until: env.now };
            if context.wanted.contains(slot) {
                self.mark_copied(slot);
            }
        }
    }
}

impl Pulling {
    /// Requests the next page.
    fn ask(&mut self, from: NodeId, shared: &SharedSlots, env: &mut ExchangeEnv<'_>) {
        let after = self.next.take();
        let is_ahead = |(key, _): &&(Bytes, ContentHash)| after.as_ref().is_none_or(|after| key > after);
        let held = self.held.iter().filter(is_ahead).take(HELD_HASHES_MAX).map(|(_, hash)| *hash).collect();
        let (digest, salt, slot) = (shared.digest(), self.salt, self.slot);
        let message = |id| Exchange::PullRecords { id, digest, salt, slot, after, held };
        self.request = Some(PendingRequest::ask(from, message, env));
    }
}
