//! The requester's side of a rebuild: copies slots from one other replica, the *source*.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::hash_range::HashRange;
use starling_core::ring::shared_slots::SharedSlots;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::time::Moment;
use starling_core::wire::antientropy::{AntiEntropyMessage, QuestionId, Salt};
use starling_storage::op::{DiskRequest, Page};

use super::pulls::Pulls;
use crate::repair::comparison::env::{AntiEntropyEnv, Token};
use crate::repair::comparison::listing::{Listing, ListingProgress};
use crate::repair::comparison::request::{PendingRequest, Retries};
use crate::repair::comparison::tree::{SlotSums, full_record_hash};

/// Slots per comparison message: about ten kilobytes.
const SLOTS_PER_MESSAGE: usize = 1_024;

/// The delay before retrying slots for which the source did not reply, or which it could not supply.
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// The delay before trying again when every slot that this source could supply is already being pulled from
/// another source.
const RETRY_TAKEN_SLOT_AFTER: Duration = Duration::from_millis(20);

/// The progress of copying from one source.
#[derive(Debug)]
pub(in crate::repair) struct RebuildSource {
    pub(crate) shared: Arc<SharedSlots>,
    /// The shared slots that the source already stored before the current ring change.
    present: SlotSet,
    /// Whether the source has replied under the current digest, which confirms this node's amnesia generation
    /// and ring version.
    pub(crate) is_fenced: bool,
    /// Slots that the source has compared under the current digest. Its replies carried their GC epochs.
    compared: SlotSet,
    /// Slots that the source has just compared. The rebuild has yet to check whether they may accept writes
    /// again.
    pub(crate) newly_compared: Vec<Slot>,
    /// Slots that were copied while the source could serve reads for them.
    pub(crate) copied: SlotSet,
    /// Slots that were copied while the source could not serve reads for them, so its copy may have been
    /// incomplete.
    pub(crate) copied_while_unreadable: SlotSet,
    /// Slots added to `copied` or `copied_while_unreadable` since the last completeness check.
    pub(crate) newly_copied: Vec<Slot>,
    /// Slots that the source cannot serve reads for, according to its last reply.
    pub(crate) unreadable: SlotSet,
    /// Slots that are still to be compared in this round.
    pub(crate) to_compare: VecDeque<Slot>,
    /// Slots that differ and are still to be pulled in this round.
    pub(crate) differing: VecDeque<Slot>,
    pub(crate) step: Step,
    pub(super) pulls: Pulls,
    /// After a failure, no new request is sent before this moment.
    paused_until: Moment,
}

#[derive(Debug)]
pub(in crate::repair) enum Step {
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
    /// Nothing to do until a page has been merged.
    AwaitingPulls,
}

/// A source's reply to a comparison.
pub(in crate::repair) struct SlotComparison<'a> {
    pub(crate) differing: &'a [Slot],
    pub(crate) unreadable: &'a [Slot],
    pub(crate) closed: &'a [Slot],
}

/// The state of the whole rebuild, as needed by one source's step.
pub(in crate::repair) struct Context<'a> {
    pub(crate) node: NodeId,
    /// The slots to copy.
    pub(crate) wanted: &'a SlotSet,
    /// The subset of `wanted` that this node has lost. The other wanted slots are being moved by a ring
    /// change, and are copied only from their old replicas.
    pub(crate) rebuildable: &'a SlotSet,
    pub(crate) others: &'a BTreeMap<NodeId, Box<RebuildSource>>,
    /// The average size of the pages that had records.
    pub(crate) page_bytes: u64,
}

impl RebuildSource {
    /// `copied` holds the slots that were already copied from this source.
    pub(crate) fn new(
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
            pulls: Pulls::default(),
            paused_until: now,
        }
    }

    /// Schedules a quick retry after the source refused a request.
    pub(crate) fn on_refused(&mut self, id: QuestionId, now: Moment) {
        let until = now + ROUND_PAUSE / 4;
        if matches!(&self.step, Step::ComparingSlots { request, .. } if request.id == id) {
            self.abandon_comparison(until);
        } else if let Some(refused) = self.pulls.asked_by(id) {
            self.paused_until = until;
            self.retain_pulls(now, |slot| slot != refused);
        }
    }

    /// Stops pulling the other slots. They are compared again in the next round, if they are still wanted.
    pub(crate) fn retain_pulls(&mut self, now: Moment, is_kept: impl Fn(Slot) -> bool) {
        let is_listing_other = matches!(&self.step, Step::Listing { listing } if !is_kept(listing.slot()));
        if (self.pulls.retain(is_kept) && matches!(self.step, Step::AwaitingPulls)) || is_listing_other {
            self.step = Step::Idle { until: now };
        }
    }

    /// Gives up on the comparison in flight, and repeats it after a pause.
    fn abandon_comparison(&mut self, until: Moment) {
        if let Step::ComparingSlots { slots, .. } = std::mem::replace(&mut self.step, Step::Idle { until }) {
            slots.into_iter().rev().for_each(|slot| self.to_compare.push_front(slot));
        }
    }

    /// Whether the source has confirmed this node's amnesia generation and sent the slot's GC epochs.
    pub(crate) fn has_compared(&self, slot: Slot) -> bool {
        self.is_fenced && (self.compared.contains(slot) || self.copied.contains(slot))
    }

    pub(crate) fn is_listing(&self, token: Token) -> bool {
        matches!(&self.step, Step::Listing { listing } if listing.awaits(token))
    }

    fn is_pulling(&self, slot: Slot) -> bool {
        self.pulls.contains(slot) || matches!(&self.step, Step::Listing { listing } if listing.slot() == slot)
    }

    pub(crate) fn due(&self) -> Moment {
        self.pulls.due().min(match &self.step {
            Step::Idle { until } | Step::Throttled { until } => *until,
            Step::ComparingSlots { request, .. } => request.again_at,
            _ => Moment::NEVER,
        })
    }

    pub(crate) fn on_deadline(&mut self, context: &Context<'_>, env: &mut AntiEntropyEnv<'_>) {
        self.pulls.resend(env);
        if !self.pulls.ended.is_empty() {
            self.on_pulls_advanced(context, env.now);
        }
        match &mut self.step {
            Step::Idle { until } if *until <= env.now => self.advance(context, env),
            Step::Throttled { until } if *until <= env.now => {
                env.budget.on_wakeup(env.now, *until);
                self.advance(context, env);
            }
            Step::ComparingSlots { request, .. } => {
                let is_abandoned = !request.resend_if_due(env);
                if is_abandoned {
                    self.abandon_comparison(env.now + ROUND_PAUSE);
                }
            }
            _ => {}
        }
    }

    /// Records the pulls that have ended, and schedules the next step if it was waiting for them.
    pub(crate) fn on_pulls_advanced(&mut self, context: &Context<'_>, now: Moment) {
        for (slot, is_complete) in std::mem::take(&mut self.pulls.ended) {
            if !is_complete {
                self.paused_until = now + ROUND_PAUSE;
            } else if context.wanted.contains(slot) {
                self.mark_copied(slot);
            }
        }
        if matches!(self.step, Step::AwaitingPulls) {
            self.step = Step::Idle { until: now };
        }
    }

    /// Requests further pages and starts the next step, as far as the repair budget allows.
    fn advance(&mut self, context: &Context<'_>, env: &mut AntiEntropyEnv<'_>) {
        self.step = loop {
            let (ready, available_at) = (self.pulls.ready(), env.budget.available_at(env.now));
            match ready {
                _ if self.paused_until > env.now => break Step::Idle { until: self.paused_until },
                None if !self.pulls.has_room(context.page_bytes) => break Step::AwaitingPulls,
                _ if available_at > env.now => break Step::Throttled { until: available_at },
                Some(slot) => self.pulls.ask(slot, context.node, self.shared.digest(), env),
                None => return self.begin_step(context, env),
            }
        };
    }

    /// Starts to pull another slot, or to compare more slots.
    fn begin_step(&mut self, context: &Context<'_>, env: &mut AntiEntropyEnv<'_>) {
        let is_open = |slot: &Slot| context.wanted.contains(*slot) && !self.copied.contains(*slot);
        while self.differing.pop_front_if(|slot| !is_open(slot)).is_some() {}
        // After a lost disk, a slot refuses writes until it has been compared, so comparisons take priority
        // over pulls. Comparing all slots takes up to 16 round trips.
        let is_urgent = |slot: &Slot| {
            context.rebuildable.contains(*slot) && !self.compared.contains(*slot) && is_open(slot)
        };
        let has_urgent = !context.rebuildable.is_empty() && self.to_compare.iter().any(is_urgent);
        if !self.differing.is_empty() && !has_urgent {
            let is_taken = |slot: &Slot| context.others.values().any(|other| other.is_pulling(*slot));
            let free = self.differing.iter().position(|slot| is_open(slot) && !is_taken(slot));
            self.step = match free.and_then(|at| self.differing.remove(at)) {
                Some(slot) => {
                    let mut listing = Listing::new(slot);
                    listing.ask(env);
                    Step::Listing { listing }
                }
                None => Step::Idle { until: env.now + RETRY_TAKEN_SLOT_AFTER },
            };
            return;
        }
        self.to_compare.retain(is_open);
        if self.to_compare.is_empty() && !self.pulls.is_empty() {
            // A slot must not be compared again during its pull: the source may have become readable in the
            // meantime, but the pages that it sent before that may be incomplete.
            self.step = Step::AwaitingPulls;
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

    pub(crate) fn compare_slots(
        &mut self,
        context: &Context<'_>,
        sums: &SlotSums,
        salt: Salt,
        env: &mut AntiEntropyEnv<'_>,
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
        let message = |id| AntiEntropyMessage::CompareSlots { id, digest, salt, slots: hashes };
        let retries = Retries::of_rebuild(self.pulls.round_trip());
        let request = PendingRequest::ask(context.node, retries, message, env);
        self.step = Step::ComparingSlots { request, slots };
    }

    pub(crate) fn on_slots_compared(
        &mut self,
        context: &Context<'_>,
        id: QuestionId,
        comparison: SlotComparison<'_>,
        env: &mut AntiEntropyEnv<'_>,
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

    pub(crate) fn is_copied(&self, slot: Slot) -> bool {
        self.copied.contains(slot) || self.copied_while_unreadable.contains(slot)
    }

    pub(crate) fn on_page(
        &mut self,
        context: &Context<'_>,
        token: Token,
        page: Option<Page>,
        salt: Salt,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        let Step::Listing { listing } = &mut self.step else { return };
        match listing.on_page(token, page, env) {
            ListingProgress::Foreign => {}
            ListingProgress::More => listing.ask(env),
            ListingProgress::All(None) => self.step = Step::Idle { until: env.now + ROUND_PAUSE },
            ListingProgress::All(Some(entries)) => {
                let held =
                    entries.into_iter().map(|(key, hash)| (key, full_record_hash(hash, salt))).collect();
                self.pulls.add(listing.slot(), salt, held);
                self.pulls.ask(listing.slot(), context.node, self.shared.digest(), env);
                self.advance(context, env);
            }
        }
    }
}
