//! Anti-entropy: replicas compare hash trees in the background and repair their differences, as in section
//! 4.7 of the Dynamo paper.
//!
//! Hinted handoff and read repair fix only the differences that they happen to see. Anti-entropy finds the
//! rest. Every pair of nodes that share slots periodically runs a *session*,
//! initiated by the node with the lower id. They compare one hash of everything they share and, if it
//! matches, are done. Otherwise they descend the tree to the records that differ, send each other what is
//! missing, and merge.
//!
//! ```text
//!             schedule ── which peer is due? ──▶ initiator ◀── messages ──▶ responder (on the peer)
//!   undelivered writes, returned peers             │   tree: hashes of ranges  │
//!                                                  ▼                           ▼
//!                      repair budget ◀── env ── Sums, List, ReadMany, Merge ──▶ local disk
//! ```
//!
//! A missing record is never interpreted as a deletion, so a replica that has lost data cannot erase it
//! elsewhere. DottedDB, a research store, does infer deletion: a write that a node has seen but no longer stores
//! counts as deleted. That keeps contexts short, but repair would spread one replica's silent loss to all others.
//!
//! [`AntiEntropy`] also drives the rebuilds of `repair::rebuild`, which share its messages and its budget.

mod batch_size;
mod initiator;
mod responder;
mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::Applied;
use starling_core::config::AntiEntropyConfig;
use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::shared_slots::{PairDigest, SharedSlots};
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::view::RingView;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::antientropy::{AntiEntropyMessage, Item, QuestionId, Salt, SessionRefusal};
use starling_storage::op::{DiskReply, Page, Stored};

use self::initiator::{Initiator, SessionResult};
use self::responder::{RangeComparison, Responder};
use self::schedule::SessionSchedule;
use super::comparison::env::{AntiEntropyEnv, Resources};
pub use super::comparison::env::{Counts, Effect, Token};
use super::comparison::tree::SlotSums;
use super::rebuild::Rebuild;
use super::rebuild::sender::{PullRequest, RebuildSenders};
use super::rebuild::source::SlotComparison;
use crate::disk_tracker::UnexpectedReply;
use crate::peers::Peers;
use crate::repair::budget::RepairBudget;

/// How often to check which peers are reachable.
const REACHABILITY_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of received records waiting to be merged. Further records are dropped as if their
/// message had been lost; the next comparison shows that they are missing.
const MERGES_MAX: usize = 512;

/// One node's anti-entropy state: at most one session as initiator, at most one as responder, and the rebuild
/// of any lost slots.
///
/// This is a pure state machine. Its inputs are messages, disk replies and the time, and it appends effects
/// to a list.
#[derive(Debug)]
pub struct AntiEntropy {
    own: NodeId,
    schedule: SessionSchedule,
    resources: Resources,
    initiator: Option<Initiator>,
    responder: Option<Responder>,
    /// Comparisons of multi-slot ranges that are waiting for the local slot checksums. They transfer no
    /// records, so this node accepts them even during another session.
    range_comparisons: BTreeMap<Token, RangeComparison>,
    rebuild: Rebuild,
    rebuild_senders: RebuildSenders,
    /// Records that are waiting for the local disk to merge them.
    merges_in_flight: usize,
    next_reachability_check: Moment,
    rng: Rng,
}

impl AntiEntropy {
    /// Creates an idle instance. Nothing happens until the first call to `on_ring_change`.
    #[must_use]
    pub fn new(own: NodeId, config: &AntiEntropyConfig, mut rng: Rng) -> AntiEntropy {
        AntiEntropy {
            own,
            schedule: SessionSchedule::new(config.cycle),
            // Start at a random number, so that a reply to a request from before a restart matches nothing in
            // this run.
            resources: Resources {
                budget: RepairBudget::new(config),
                counts: Counts::default(),
                next: rng.bits(),
            },
            initiator: None,
            responder: None,
            range_comparisons: BTreeMap::new(),
            rebuild: Rebuild::default(),
            rebuild_senders: RebuildSenders::default(),
            merges_in_flight: 0,
            next_reachability_check: Moment::NEVER,
            rng,
        }
    }

    /// Records that this node has been down or paused, so that it may have missed writes of every peer.
    pub fn on_outage(&mut self, now: Moment) {
        self.schedule.on_outage(now);
    }

    /// Handles a possible ring change. Ends the sessions with peers whose shared slots have changed.
    pub fn on_ring_change(&mut self, now: Moment, view: &RingView) {
        let changed = self.schedule.on_ring_change(self.own, view.shared_slots(self.own), now);
        self.initiator.take_if(|initiator| changed.contains(&initiator.peer()));
        self.responder.take_if(|responder| changed.contains(&responder.initiator_node()));
        self.range_comparisons.retain(|_, comparison| !changed.contains(&comparison.initiator_node));
        changed.iter().for_each(|peer| self.rebuild_senders.drop_pulls(*peer));
        self.rebuild.on_ring_change(now, self.own, view, self.schedule.shared_with_peers());
        self.next_reachability_check = self.next_reachability_check.min(now);
    }

    /// Records that a write could not be delivered to a replica. The next session with that replica starts
    /// with this slot.
    pub fn missed(&mut self, node: NodeId, slot: Slot) {
        self.schedule.missed(node, slot);
    }

    /// Sets the slots for which this node cannot serve reads (`unreadable`), and the subset of them to
    /// rebuild from the other replicas (`wanted`).
    pub fn rebuild(&mut self, now: Moment, unreadable: SlotSet, wanted: SlotSet) {
        self.rebuild.set_slots(now, unreadable, wanted);
    }

    /// Sets how many slots are still closed after a lost disk.
    pub fn set_unfenced(&mut self, slots: usize) {
        self.rebuild.unfenced = slots;
    }

    /// Sets the slots to synchronise under the current ring version.
    pub fn synchronise(&mut self, now: Moment, slots: SlotSet) {
        self.rebuild.synchronise(now, slots);
    }

    /// Stops copying these slots, until the next call.
    pub fn pause(&mut self, now: Moment, slots: SlotSet) {
        self.rebuild.pause(now, slots);
    }

    /// Whether the copying of any slots is [paused](AntiEntropy::pause).
    #[must_use]
    pub fn is_paused(&self) -> bool {
        !self.rebuild.paused().is_empty()
    }

    /// The slots that are still to be synchronised.
    #[must_use]
    pub fn unsynchronised(&self) -> &SlotSet {
        self.rebuild.unsynchronised()
    }

    /// The number of slots still to be copied, and the number of records copied since startup.
    #[must_use]
    pub fn rebuilding(&self) -> (usize, u64) {
        (self.rebuild.slots_left(), self.rebuild.records)
    }

    /// Abandons all sessions, at shutdown.
    pub fn halt(&mut self) {
        self.rebuild_senders = RebuildSenders::default();
        self.initiator = None;
        self.responder = None;
        self.range_comparisons.clear();
        self.next_reachability_check = Moment::NEVER;
    }

    /// When to call [`tick`](AntiEntropy::tick) next.
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        if self.next_reachability_check == Moment::NEVER {
            return Moment::NEVER;
        }
        let initiator = match (&self.initiator, &self.responder) {
            (Some(initiator), _) => initiator.due(),
            (None, None) => self.schedule.due().max(self.rebuild.blocks_sessions_until()),
            (None, _) => Moment::NEVER,
        };
        let responder = self.responder.as_ref().map_or(Moment::NEVER, Responder::due);
        let rebuild = self.rebuild.due(|node| self.schedule.is_reachable(node));
        self.next_reachability_check
            .min(initiator)
            .min(responder)
            .min(rebuild)
            .min(self.rebuild_senders.due())
    }

    /// Runs the timers that are due. Early calls are harmless.
    pub fn tick(&mut self, now: Moment, peers: &dyn Peers, out: &mut Vec<Effect>) {
        if self.next_reachability_check == Moment::NEVER {
            return;
        }
        if now >= self.next_reachability_check {
            self.next_reachability_check = now + REACHABILITY_INTERVAL;
            self.schedule.update_reachability(now, &|node| peers.reachable_incarnation(node), &mut self.rng);
            for (node, slots) in self.schedule.take_nudges() {
                self.resources.env(now, out).send(node, AntiEntropyMessage::Nudge { slots });
            }
        }
        if let Some(responder) = &mut self.responder {
            responder.on_deadline(&mut self.resources.env(now, out));
        }
        self.responder.take_if(|responder| responder.is_expired(now));
        if let Some(initiator) = &self.initiator {
            if !self.schedule.is_reachable(initiator.peer()) {
                self.end(now, SessionResult::Failed, out);
            } else if initiator.starts_transfer(now) && self.responder.is_some() {
                // A peer started a session with this node during the settling delay, and takes priority.
                self.end(now, SessionResult::Busy, out);
            } else if now < self.rebuild.blocks_sessions_until() {
                // The session began before the rebuild's first pull, and would fetch the same records.
                self.end(now, SessionResult::Busy, out);
            }
        }
        self.with_initiator(now, out, |initiator, env| initiator.on_deadline(env));
        self.with_rebuild(now, out, |rebuild, schedule, _, env| {
            rebuild.tick(|node| schedule.is_reachable(node), env)
        });
        self.serve_pulls(now, out);
        self.begin(now, out);
    }

    /// Starts a session with the peer that is due, unless the node is busy.
    fn begin(&mut self, now: Moment, out: &mut Vec<Effect>) {
        // Rebuilding lost slots takes priority.
        if self.initiator.is_some() || self.responder.is_some() || now < self.rebuild.blocks_sessions_until()
        {
            return;
        }
        let Some(peer) = self.schedule.next(now) else { return };
        let Some((shared, missed)) = self.schedule.begin(peer) else { return };
        let salt = Salt(self.rng.bits());
        let (initiator, end) =
            Initiator::begin(peer, shared, salt, missed, &mut self.resources.env(now, out));
        self.initiator = Some(initiator);
        if let Some(end) = end {
            self.end(now, end, out);
        }
    }

    fn end(&mut self, now: Moment, end: SessionResult, out: &mut Vec<Effect>) {
        let Some(initiator) = self.initiator.take() else { return };
        if !matches!(end, SessionResult::Busy | SessionResult::Failed) {
            self.resources.counts.rounds += 1;
            self.resources.counts.rounds_equal += u64::from(end == SessionResult::Equal);
        }
        let dirty = initiator.dirty().collect();
        let (peer, differing) = (initiator.peer(), initiator.progress.differing);
        if self.schedule.end(now, peer, end, differing, dirty, &mut self.rng) {
            self.resources.env(now, out).send(peer, AntiEntropyMessage::Completed);
        }
    }

    fn with_initiator(
        &mut self,
        now: Moment,
        out: &mut Vec<Effect>,
        act: impl FnOnce(&mut Initiator, &mut AntiEntropyEnv<'_>) -> Option<SessionResult>,
    ) {
        if let Some(initiator) = &mut self.initiator
            && let Some(end) = act(initiator, &mut self.resources.env(now, out))
        {
            self.end(now, end, out);
        }
    }

    fn with_rebuild(
        &mut self,
        now: Moment,
        out: &mut Vec<Effect>,
        act: impl FnOnce(&mut Rebuild, &SessionSchedule, Salt, &mut AntiEntropyEnv<'_>),
    ) {
        let salt = if self.rebuild.slots_left() > 0 { Salt(self.rng.bits()) } else { Salt::default() };
        let earlier = out.len();
        act(&mut self.rebuild, &self.schedule, salt, &mut self.resources.env(now, out));
        self.merges_in_flight +=
            out[earlier..].iter().filter(|effect| matches!(effect, Effect::Merge { .. })).count();
    }

    fn serve_pulls(&mut self, now: Moment, out: &mut Vec<Effect>) {
        let env = &mut self.resources.env(now, out);
        self.rebuild_senders.start_pulls(|slot| self.rebuild.slot_status(slot), env);
    }

    /// Handles a message from another replica.
    pub fn handle(
        &mut self,
        now: Moment,
        from: NodeId,
        message: AntiEntropyMessage,
        peers: &dyn Peers,
        out: &mut Vec<Effect>,
    ) {
        if self.next_reachability_check == Moment::NEVER {
            return;
        }
        self.resources.counts.bytes_received += message.wire_bytes();
        match message {
            AntiEntropyMessage::Compare { id, digest, salt, ranges } => {
                let Some(shared) = self.shared_slots_agreed(now, from, id, digest, peers, out) else {
                    return;
                };
                self.on_compare(now, RangeComparison { initiator_node: from, id, salt, shared, ranges }, out);
            }
            AntiEntropyMessage::Offer { id, digest, salt, ranges } => {
                let Some(shared) = self.shared_slots_agreed(now, from, id, digest, peers, out) else {
                    return;
                };
                if self.admit(now, from, id, out) {
                    let env = &mut self.resources.env(now, out);
                    self.responder = Some(Responder::match_offer(from, id, salt, shared, ranges, env));
                }
            }
            AntiEntropyMessage::Records { digest, items } => self.on_records(now, from, digest, items, out),
            AntiEntropyMessage::Compared { id, differing, left } => {
                self.with_initiator_for(now, from, out, |initiator, env| {
                    initiator.on_compared(id, differing, left, env)
                });
            }
            AntiEntropyMessage::Answered { id, lacking, left } => {
                self.with_initiator_for(now, from, out, |initiator, env| {
                    initiator.on_answered(id, lacking, left, env)
                });
            }
            AntiEntropyMessage::CompareSlots { id, digest, salt, slots } => {
                let Some(shared) = self.shared_slots_agreed(now, from, id, digest, peers, out) else {
                    return;
                };
                let env = &mut self.resources.env(now, out);
                self.rebuild_senders.compare_slots(from, id, salt, shared, slots, env);
            }
            AntiEntropyMessage::PullRecords { id, digest, salt, slot, after, held } => {
                let Some(shared) = self.shared_slots_agreed(now, from, id, digest, peers, out) else {
                    return;
                };
                if shared.has(slot) {
                    self.rebuild_senders.queue_pull(from, PullRequest { id, salt, slot, after, held });
                    self.serve_pulls(now, out);
                } else {
                    RebuildSenders::decline(from, id, &mut self.resources.env(now, out));
                }
            }
            AntiEntropyMessage::SlotsCompared { id, differing, voteless: unreadable, closed, epochs: _ } => {
                self.with_rebuild(now, out, |rebuild, _, _, env| {
                    let comparison =
                        SlotComparison { differing: &differing, unreadable: &unreadable, closed: &closed };
                    rebuild.on_slots_compared(from, id, comparison, env);
                });
            }
            AntiEntropyMessage::PulledRecords { id, items, next, is_whole } => {
                self.with_rebuild(now, out, |rebuild, _, _, env| {
                    rebuild.on_records_pulled(from, id, items, next, is_whole, env);
                });
            }
            AntiEntropyMessage::Refused { id, reason } => {
                self.rebuild.on_refused(from, id, now);
                self.with_initiator_for(now, from, out, |initiator, _| initiator.on_refused(id, &reason));
            }
            AntiEntropyMessage::Nudge { slots } => self.schedule.on_nudge(now, from, slots),
            AntiEntropyMessage::Completed => self.schedule.on_completed(from),
        }
        self.begin(now, out);
    }

    fn with_initiator_for(
        &mut self,
        now: Moment,
        peer: NodeId,
        out: &mut Vec<Effect>,
        act: impl FnOnce(&mut Initiator, &mut AntiEntropyEnv<'_>) -> Option<SessionResult>,
    ) {
        if self.initiator.as_ref().is_some_and(|initiator| initiator.peer() == peer) {
            self.with_initiator(now, out, act);
        }
    }

    /// Returns the slots shared with `from` if its `digest` matches this node's, which means that both nodes
    /// agree on the configuration of those slots. If the digests differ, refuses the request and attaches
    /// this node's copies of both nodes' membership entries.
    fn shared_slots_agreed(
        &mut self,
        now: Moment,
        from: NodeId,
        id: QuestionId,
        digest: PairDigest,
        peers: &dyn Peers,
        out: &mut Vec<Effect>,
    ) -> Option<Arc<SharedSlots>> {
        let shared = self.schedule.shared_under(digest, from);
        if shared.is_none() {
            let entries = [self.own, from].into_iter().filter_map(|node| peers.entry(node)).collect();
            self.refuse(now, from, id, SessionRefusal::OtherRing(entries), out);
        }
        shared
    }

    fn refuse(
        &mut self,
        now: Moment,
        to: NodeId,
        id: QuestionId,
        reason: SessionRefusal,
        out: &mut Vec<Effect>,
    ) {
        self.resources.env(now, out).send(to, AntiEntropyMessage::Refused { id, reason });
    }

    /// Whether this node is transferring records with a peer other than `initiator_node`, or is rebuilding
    /// slots. In either case it refuses a new session, which might fetch the same records again.
    fn is_busy_for(&self, now: Moment, initiator_node: NodeId) -> bool {
        let answers = self
            .responder
            .as_ref()
            .is_some_and(|other| other.initiator_node() != initiator_node && !other.is_expired(now));
        answers
            || now < self.rebuild.blocks_sessions_until()
            || self.initiator.as_ref().is_some_and(Initiator::is_transferring)
    }

    /// Whether to start answering a request. Ignores a retransmission, and refuses the request if this node is busy.
    fn admit(&mut self, now: Moment, from: NodeId, id: QuestionId, out: &mut Vec<Effect>) -> bool {
        if self.responder.as_ref().is_some_and(|responder| responder.is_answering(from, id)) {
            return false;
        }
        let is_busy = self.is_busy_for(now, from);
        if is_busy {
            self.refuse(now, from, id, SessionRefusal::Busy, out);
        }
        !is_busy
    }

    fn on_compare(&mut self, now: Moment, request: RangeComparison, out: &mut Vec<Effect>) {
        let from = request.initiator_node;
        if request.ranges.iter().all(|(range, _)| range.spans_slots()) {
            if let Some(token) = request.ask(&mut self.resources.env(now, out)) {
                self.range_comparisons.retain(|_, comparison| comparison.initiator_node != from);
                self.range_comparisons.insert(token, request);
            }
        } else if self.admit(now, from, request.id, out) {
            self.responder = Responder::compare(request, &mut self.resources.env(now, out));
        }
    }

    /// Merges records from another replica, whether or not they were requested. Records outside the shared
    /// slots, or in paused ones, are ignored.
    fn on_records(
        &mut self,
        now: Moment,
        from: NodeId,
        digest: PairDigest,
        items: Vec<Item>,
        out: &mut Vec<Effect>,
    ) {
        let Some(shared) = self.schedule.shared_under(digest, from) else { return };
        if let Some(responder) =
            self.responder.as_mut().filter(|responder| responder.initiator_node() == from)
        {
            responder.note_message(now);
        }
        for Item { key, epoch, record } in items {
            let slot = Slot::of_key(&key);
            if !shared.has(slot)
                || self.rebuild.paused().contains(slot)
                || self.merges_in_flight >= MERGES_MAX
            {
                continue;
            }
            self.resources.counts.keys_received += 1;
            self.merges_in_flight += 1;
            let token = self.resources.env(now, out).merge(key.clone(), record.clone(), epoch);
            if let Some(initiator) = self.initiator.as_mut().filter(|initiator| initiator.peer() == from) {
                initiator.note_received(token, key, record, now);
            }
        }
    }

    /// Handles a reply from the local disk.
    pub fn on_disk(
        &mut self,
        now: Moment,
        token: Token,
        reply: DiskReply,
        out: &mut Vec<Effect>,
    ) -> Result<(), UnexpectedReply> {
        match reply {
            DiskReply::Applied { applied, .. } => {
                self.on_merged(now, token, applied, out);
                return Ok(());
            }
            DiskReply::Sums { first, last, sums, .. } => {
                self.on_sums(now, token, SlotSums::new(first, last, sums), out);
            }
            DiskReply::Listed { page, .. } => self.on_page(now, token, page, out),
            DiskReply::ReadMany { found, .. } => self.on_read(now, token, found, out),
            _ => return Err(UnexpectedReply),
        }
        self.serve_pulls(now, out);
        self.begin(now, out);
        Ok(())
    }

    fn on_sums(&mut self, now: Moment, token: Token, sums: SlotSums, out: &mut Vec<Effect>) {
        if self.rebuild_senders.awaits(token) {
            let env = &mut self.resources.env(now, out);
            return self.rebuild_senders.on_sums(token, &sums, |slot| self.rebuild.slot_status(slot), env);
        }
        self.with_rebuild(now, out, |rebuild, _, salt, env| rebuild.on_sums(token, &sums, salt, env));
        if let Some(comparison) = self.range_comparisons.remove(&token) {
            let differing = comparison.differing_ranges(&sums);
            let (initiator_node, id) = (comparison.initiator_node, comparison.id);
            // If this node is too busy to continue the session, it refuses now, because the peer could do
            // nothing with the differing ranges.
            if !differing.is_empty() && self.is_busy_for(now, initiator_node) {
                return self.refuse(now, initiator_node, id, SessionRefusal::Busy, out);
            }
            let reply = AntiEntropyMessage::Compared { id, differing, left: Vec::new() };
            return self.resources.env(now, out).send(initiator_node, reply);
        }
        if let Some(responder) = &mut self.responder {
            responder.on_sums(token, &sums, &mut self.resources.env(now, out));
        }
        self.with_initiator(now, out, |initiator, env| initiator.on_sums(token, sums, env));
    }

    fn on_page(&mut self, now: Moment, token: Token, page: Option<Page>, out: &mut Vec<Effect>) {
        if self.rebuild_senders.awaits(token) {
            let env = &mut self.resources.env(now, out);
            self.rebuild_senders.on_page(token, page, |slot| self.rebuild.slot_status(slot), env);
        } else if self.rebuild.awaits(token) {
            self.with_rebuild(now, out, |rebuild, _, salt, env| rebuild.on_page(token, page, salt, env));
        } else if let Some(responder) = self.responder.as_mut().filter(|responder| responder.awaits(token)) {
            responder.on_page(token, page, &mut self.resources.env(now, out));
        } else {
            self.with_initiator(now, out, |initiator, env| initiator.on_page(token, page, env));
        }
    }

    fn on_read(&mut self, now: Moment, token: Token, found: Vec<(Bytes, Stored)>, out: &mut Vec<Effect>) {
        if self.rebuild_senders.awaits(token) {
            let env = &mut self.resources.env(now, out);
            self.rebuild_senders.on_read(token, found, |slot| self.rebuild.slot_status(slot), env);
        } else if let Some(responder) = self.responder.as_mut().filter(|responder| responder.awaits(token)) {
            responder.on_read(token, found, &mut self.resources.env(now, out));
        } else {
            self.with_initiator(now, out, |initiator, env| initiator.on_read(token, found, env));
        }
    }

    /// Handles the result of merging another replica's record.
    pub fn on_merged(&mut self, now: Moment, token: Token, applied: Applied, out: &mut Vec<Effect>) {
        self.merges_in_flight = self.merges_in_flight.saturating_sub(1);
        self.with_rebuild(now, out, |rebuild, _, _, env| rebuild.on_merged(token, &applied, env));
        self.with_initiator(now, out, |initiator, env| initiator.on_merged(token, applied, env));
        self.begin(now, out);
    }

    /// The node's repair budget, for charging repair work outside of anti-entropy.
    pub fn budget_mut(&mut self) -> &mut RepairBudget {
        &mut self.resources.budget
    }

    /// The [budget](AntiEntropy::budget_mut), and the peers with which no session has completed since one of the two
    /// nodes was down or unreachable.
    pub fn budget_and_unrepaired(&mut self) -> (&mut RepairBudget, &BTreeSet<NodeId>) {
        (&mut self.resources.budget, &self.schedule.unrepaired)
    }

    /// Until when a rebuild keeps sessions from starting.
    #[cfg(feature = "test-support")]
    #[must_use]
    pub fn sessions_blocked_until(&self) -> Moment {
        self.rebuild.blocks_sessions_until()
    }

    /// Counters since startup.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.resources.counts
    }

    /// The number of slots that differed in the last session with each peer, counting only sessions that this
    /// node initiated.
    #[must_use]
    pub fn slots_differing(&self) -> u64 {
        let current = self.initiator.as_ref().map_or(0, |initiator| {
            initiator.progress.differing - initiator.progress.repaired.min(initiator.progress.differing)
        });
        current.max(self.schedule.differing())
    }

    /// The slots that may differ between this node and another replica, because a write could not be
    /// delivered or because they differed at the last comparison. Only the initiator of a session knows which
    /// slots differed, so the figure for the cluster is the union over all nodes.
    #[must_use]
    pub fn dirty(&self) -> BTreeSet<Slot> {
        self.schedule.dirty().chain(self.initiator.iter().flat_map(Initiator::dirty)).collect()
    }

    /// See [`SessionSchedule::compared`].
    pub fn compared(&self) -> impl Iterator<Item = (NodeId, Option<Incarnation>)> {
        self.schedule.compared()
    }

    /// Estimates how many records the current session still has to transfer.
    #[must_use]
    pub fn backlog_keys(&self) -> u64 {
        self.initiator.as_ref().map_or(0, Initiator::backlog_keys)
    }

    /// Estimates the size of the records still to be transferred; 0 until the first record has been
    /// transferred.
    #[must_use]
    pub fn backlog_bytes(&self) -> u64 {
        self.initiator.as_ref().map_or(0, Initiator::backlog_bytes)
    }

    /// The budget shared by all repair work on this node.
    #[must_use]
    pub fn budget(&self) -> &RepairBudget {
        &self.resources.budget
    }
}
