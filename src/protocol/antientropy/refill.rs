//! Copies the contents of slots from their other owners: of slots that this node has lost, and during a ring change of
//! those whose owners change.
//!
//! ```text
//!   for each other owner, in parallel:                      for each slot:
//!   compare many slots at a time ──▶ equal ──────────────────▶ copied from this owner ──┐
//!         ▲                    └───▶ differs ──▶ pull, page by page ──▶ all merged ─────┤
//!         └── what failed, after a pause                                                ▼
//!                      copied from enough other owners ──▶ the slot votes again, or is synchronised
//! ```
//!
//! *Enough* means that every quorum which ever acknowledged a write contains one of them: both others of three owners,
//! any three of the four others of five. In the joint stage of a ring change that holds for the owners before and after
//! the change.
//!
//! A *source* is another owner from which slots are copied. Each source is *fenced* first: it answers under a digest
//! that covers this node's raised amnesia generation, which the source has on disk. From then on it never
//! acknowledges a write together with an acknowledgement that this node gave before the loss. What it acknowledged
//! earlier is in its store, and is copied. The digest covers the version of the ring, too.
//!
//! An owner that does not vote for the slot itself does not count, since it may lack writes that it once
//! acknowledged. But once *all* other owners were copied, nothing more can be recovered, and the slot is complete.
//!
//! A slot is copied from an owner when everything that the owner held at one moment after the fence has been merged
//! here. Later writes arrive as at any owner.
//!
//! A slot is *synchronised* under a version of the ring when this node holds everything that a majority of the owners
//! before the change can have acknowledged. This node counts as one of them if it is one, and votes for the slot.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::env::{Effect, ExchangeEnv, Token};
use super::refill_source::{Context, RefillSource, SlotComparison, Step};
use super::tree::SlotSums;
use crate::protocol::causality::Applied;
use crate::protocol::id::NodeId;
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::ring::shared_slots::SharedSlots;
use crate::protocol::ring::slot::Slot;
use crate::protocol::ring::slot_set::SlotSet;
use crate::protocol::ring::version::enough_owners;
use crate::protocol::ring::view::RingView;
use crate::protocol::slots::table::SlotStatus;
use crate::protocol::storage::op::Page;
use crate::protocol::time::Moment;
use crate::protocol::wire::exchange::{Item, QuestionId, Salt};

/// The slots that are copied from their other owners, and how far each is.
#[derive(Debug, Default)]
pub(super) struct Refill {
    /// All slots without a vote, including those that must not be refilled yet.
    voteless: SlotSet,
    /// Those of them that are to be refilled.
    refillable: SlotSet,
    /// The slots that are to be synchronised.
    unsynchronised: SlotSet,
    /// All slots that are to be copied: the refillable and the unsynchronised ones.
    wanted: SlotSet,
    sources: BTreeMap<NodeId, RefillSource>,
    /// This node, and the ring; `None` before there is one.
    ring: Option<(NodeId, RingView)>,
    /// The ring has changed since completeness was last checked: any slot may be complete now.
    has_ring_changed: bool,
    /// Records received since the start of the node.
    pub(super) records: u64,
}

impl Refill {
    /// What this node may answer about a slot to another owner that refills.
    pub(super) fn slot_status(&self, slot: Slot) -> SlotStatus {
        match (self.voteless.contains(slot), self.refillable.contains(slot)) {
            (false, _) => SlotStatus::Votes,
            (true, true) => SlotStatus::Refilling,
            (true, false) => SlotStatus::Closed,
        }
    }

    /// How many slots are still to be copied.
    pub(super) fn slots_left(&self) -> usize {
        self.wanted.len()
    }

    /// The slots that are still to be synchronised.
    pub(super) fn unsynchronised(&self) -> &SlotSet {
        &self.unsynchronised
    }

    /// Whether records are being pulled: an exchange might bring the same ones.
    pub(super) fn is_pulling(&self) -> bool {
        self.sources.values().any(|source| matches!(source.step, Step::Pulling(_)))
    }

    /// Sets the slots without a vote and those to be refilled. A slot that was lost again during its refill starts
    /// over.
    pub(super) fn set_slots(&mut self, now: Moment, voteless: SlotSet, refillable: SlotSet) {
        self.voteless = voteless;
        self.refillable = refillable;
        self.update_wanted(now);
    }

    /// Sets the slots that are to be synchronised under the present version of the ring.
    pub(super) fn synchronise(&mut self, now: Moment, slots: SlotSet) {
        self.unsynchronised = slots;
        self.update_wanted(now);
    }

    fn update_wanted(&mut self, now: Moment) {
        let synchronised: Vec<Slot> =
            self.unsynchronised.iter().filter(|slot| self.is_synchronised(*slot)).collect();
        synchronised.into_iter().for_each(|slot| {
            self.unsynchronised.remove(slot);
        });
        let mut wanted = self.refillable.clone();
        wanted.unite(&self.unsynchronised);
        let has_more = wanted.iter().any(|slot| !self.wanted.contains(slot));
        for source in self.sources.values_mut() {
            source.copied.intersect(&wanted);
            source.copied_without_vote.intersect(&wanted);
            if matches!(source.step, Step::Idle { .. }) && has_more {
                source.step = Step::Idle { until: now };
            }
        }
        self.wanted = wanted;
        self.stop_unwanted_pulls(now);
    }

    /// Stops to pull slots that are complete: nothing asks again for what is lost on the way once no slot is wanted, and
    /// no exchange begins before the pull has ended.
    fn stop_unwanted_pulls(&mut self, now: Moment) {
        let wanted = &self.wanted;
        let unwanted = self
            .sources
            .values_mut()
            .filter(|source| source.pulling().is_some_and(|slot| !wanted.contains(slot)));
        unwanted.for_each(|source| source.step = Step::Idle { until: now });
    }

    /// The ring has changed, or may have.
    pub(super) fn on_ring_change<'c>(
        &mut self,
        now: Moment,
        own: NodeId,
        view: &RingView,
        peers: impl Iterator<Item = (NodeId, &'c Arc<SharedSlots>)>,
    ) {
        // What was copied under another version proves nothing about this one.
        let is_same_version =
            self.ring.as_ref().is_some_and(|(_, before)| before.version() == view.version());
        self.has_ring_changed = true;
        let mut before = std::mem::take(&mut self.sources);
        for (node, shared) in peers {
            let source = match before.remove(&node) {
                Some(source) if source.shared.digest() == shared.digest() => source,
                // Slots that were copied under an earlier digest, and thus after an earlier fence, stay copied.
                known => {
                    let copied = known.filter(|_| is_same_version).map(|source| source.copied);
                    let mut present = shared.slots().clone();
                    if view.is_changing() {
                        present.retain(|slot| view.ring().owns(node, slot));
                    }
                    RefillSource::new(Arc::clone(shared), present, copied.unwrap_or_default(), now)
                }
            };
            self.sources.insert(node, source);
        }
        self.ring = Some((own, view.clone()));
    }

    /// When [`tick`](Refill::tick) has something to do.
    pub(super) fn due(&self, can_ask: impl Fn(NodeId) -> bool) -> Moment {
        if self.wanted.is_empty() {
            return Moment::NEVER;
        }
        let due = |(node, source): (&NodeId, &RefillSource)| {
            if can_ask(*node) { source.due() } else { Moment::NEVER }
        };
        self.sources.iter().map(due).min().unwrap_or(Moment::NEVER)
    }

    /// Continues with each source that is due.
    pub(super) fn tick(&mut self, can_ask: impl Fn(NodeId) -> bool, env: &mut ExchangeEnv<'_>) {
        if self.wanted.is_empty() {
            return;
        }
        let nodes: Vec<NodeId> = self.sources.keys().copied().filter(|node| can_ask(*node)).collect();
        for node in nodes {
            self.with(node, env, |source, context, env| {
                if source.due() <= env.now {
                    source.on_deadline(context, env);
                }
            });
        }
    }

    /// Runs one step of a source, then reports the slots that became fenced or complete by it.
    fn with(
        &mut self,
        node: NodeId,
        env: &mut ExchangeEnv<'_>,
        act: impl FnOnce(&mut RefillSource, &Context<'_>, &mut ExchangeEnv<'_>),
    ) {
        let Some(mut source) = self.sources.remove(&node) else { return };
        let taken = self.sources.values().filter_map(RefillSource::pulling).collect();
        let context = Context { node, wanted: &self.wanted, refillable: &self.refillable, taken };
        let was_fenced = source.is_fenced;
        act(&mut source, &context, env);
        let (fences, newly_copied) =
            (source.is_fenced && !was_fenced, std::mem::take(&mut source.newly_copied));
        self.sources.insert(node, source);
        let fenced = if fences { self.fenced() } else { Vec::new() };
        let to_check = if std::mem::take(&mut self.has_ring_changed) {
            self.wanted.iter().collect()
        } else {
            newly_copied
        };
        let refilled: Vec<Slot> = to_check.iter().copied().filter(|slot| self.is_refilled(*slot)).collect();
        for slot in &refilled {
            self.refillable.remove(*slot);
        }
        let wanted_before = self.wanted.len();
        for slot in to_check {
            if self.unsynchronised.contains(slot) && self.is_synchronised(slot) {
                self.unsynchronised.remove(slot);
            }
            if self.wanted.contains(slot)
                && !self.refillable.contains(slot)
                && !self.unsynchronised.contains(slot)
            {
                self.wanted.remove(slot);
                self.sources.values_mut().for_each(|source| {
                    source.copied.remove(slot);
                    source.copied_without_vote.remove(slot);
                });
            }
        }
        if self.wanted.len() < wanted_before {
            self.stop_unwanted_pulls(env.now);
        }
        if !fenced.is_empty() || !refilled.is_empty() {
            env.out.push(Effect::Refilled { fenced, refilled });
        }
    }

    /// The slots for which enough sources have confirmed the raised amnesia generation.
    fn fenced(&self) -> Vec<Slot> {
        let is_fence = |node: NodeId, slot: Slot| {
            self.sources.get(&node).is_some_and(|source| source.is_fenced && source.shared.has(slot))
        };
        let Some((_, view)) = &self.ring else { return Vec::new() };
        let is_fenced = |slot: &Slot| {
            let mut sets = view.slot(*slot).quorum_sets();
            sets.all(|owners| has_enough(view, owners, |node| is_fence(node, *slot)))
        };
        self.refillable.iter().filter(is_fenced).collect()
    }

    /// Whether a slot without a vote holds everything again that this node may have acknowledged, as far as any owner
    /// has it.
    fn is_refilled(&self, slot: Slot) -> bool {
        let Some((own, view)) = self.ring.as_ref().filter(|_| self.refillable.contains(slot)) else {
            return false;
        };
        let slot_view = view.slot(slot);
        let mut others = slot_view.read_set().iter().filter(|owner| *owner != own).peekable();
        let is_asked = |node: &NodeId| self.sources.get(node).is_some_and(|source| source.is_copied(slot));
        let mut sets = slot_view.quorum_sets();
        others.peek().is_some()
            && (sets.all(|owners| has_enough(view, owners, |node| self.is_copied(node, slot)))
                || others.all(is_asked))
    }

    /// Whether this node holds everything that a majority of the slot's owners before the ring change can have
    /// acknowledged.
    fn is_synchronised(&self, slot: Slot) -> bool {
        let Some((own, view)) = &self.ring else { return false };
        let holds_all = |node: NodeId| {
            if node == *own { !self.voteless.contains(slot) } else { self.is_copied(node, slot) }
        };
        #[cfg(test)]
        if planted::is(Planted::CopiedFromOneReplica) {
            return view.ring().owners(slot).iter().copied().any(holds_all);
        }
        view.slot(slot).quorum_sets().next().is_some_and(|owners| has_enough(view, owners, holds_all))
    }

    /// Whether the slot was copied from this owner while it voted for it.
    fn is_copied(&self, node: NodeId, slot: Slot) -> bool {
        self.sources.get(&node).is_some_and(|source| source.copied.contains(slot))
    }

    /// The own disk's sums, for the comparison with a source.
    pub(super) fn on_sums(&mut self, token: Token, sums: &SlotSums, salt: Salt, env: &mut ExchangeEnv<'_>) {
        let awaits =
            |source: &RefillSource| matches!(&source.step, Step::ReadingSums { token: t, .. } if *t == token);
        if let Some(node) = self.source_where(awaits) {
            self.with(node, env, |source, context, env| source.compare_slots(context, sums, salt, env));
        }
    }

    /// Whether the reply with this token belongs to a refill.
    pub(super) fn awaits(&self, token: Token) -> bool {
        self.source_where(|source| source.is_listing(token)).is_some()
    }

    /// A page of the own keys of a slot.
    pub(super) fn on_page(
        &mut self,
        token: Token,
        page: Option<Page>,
        salt: Salt,
        env: &mut ExchangeEnv<'_>,
    ) {
        if let Some(node) = self.source_where(|source| source.is_listing(token)) {
            self.with(node, env, |source, context, env| source.on_page(context, token, page, salt, env));
        }
    }

    /// A source's answer to a comparison.
    pub(super) fn on_slots_compared(
        &mut self,
        from: NodeId,
        id: QuestionId,
        comparison: SlotComparison<'_>,
        env: &mut ExchangeEnv<'_>,
    ) {
        self.with(from, env, |source, context, env| source.on_slots_compared(context, id, comparison, env));
    }

    /// Records of a source. Returns how many are passed to the own disk.
    pub(super) fn on_records_pulled(
        &mut self,
        from: NodeId,
        id: QuestionId,
        items: Vec<Item>,
        next: Option<Bytes>,
        is_whole: bool,
        env: &mut ExchangeEnv<'_>,
    ) -> usize {
        let mut merges_in_flight = 0;
        self.with(from, env, |source, context, env| {
            merges_in_flight = source.on_records_pulled(context, id, items, next, is_whole, env);
        });
        self.records += merges_in_flight as u64;
        merges_in_flight
    }

    /// The own disk has merged a record, or refused it.
    pub(super) fn on_merged(&mut self, token: Token, applied: &Applied, env: &mut ExchangeEnv<'_>) {
        let awaits = |source: &RefillSource| matches!(&source.step, Step::Pulling(pull) if pull.merges.contains(&token));
        if let Some(node) = self.source_where(awaits) {
            self.with(node, env, |source, context, env| source.on_merged(context, token, applied, env));
        }
    }

    /// A source sees another ring. Gossip settles that; the source is asked again.
    pub(super) fn on_refused(&mut self, from: NodeId, id: QuestionId, now: Moment) {
        if let Some(source) = self.sources.get_mut(&from)
            && source.question().is_some_and(|question| question.id == id)
        {
            source.refused(now);
        }
    }

    fn source_where(&self, is_it: impl Fn(&RefillSource) -> bool) -> Option<NodeId> {
        self.sources.iter().find(|(_, source)| is_it(source)).map(|(node, _)| *node)
    }
}

/// Whether enough of these owners are counted; see [`enough_owners`].
fn has_enough(view: &RingView, owners: &[NodeId], is_counted: impl Fn(NodeId) -> bool) -> bool {
    let given_up = view.given_up();
    #[cfg(test)]
    let given_up = if planted::is(Planted::GivenUpWaitedFor) { &[] } else { given_up };
    owners.iter().filter(|owner| is_counted(**owner)).count() >= enough_owners(owners, given_up)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::id::ClusterId;
    use crate::protocol::ring::member::RingMember;
    use crate::protocol::ring::replicas::Replicas;
    use crate::protocol::ring::version::{RingMembers, VersionedRing};

    #[test]
    fn whoever_is_left_has_to_be_copied_when_others_are_given_up() {
        let members = |ids: &[u64]| {
            RingMembers::new(ids.iter().map(|id| RingMember::new(NodeId(*id))).collect()).unwrap()
        };
        let owners = [1, 2, 3].map(NodeId);
        let is_enough = |given_up: &[u64], copied: &[u64]| {
            let next: Vec<u64> = (1..=4).filter(|id| !given_up.contains(id)).collect();
            let lost: Vec<NodeId> = given_up.iter().copied().map(NodeId).collect();
            let ring = VersionedRing::founded(members(&[1, 2, 3, 4]));
            let ring = ring.prepare_without(members(&next), &lost, &lost).unwrap();
            let view = RingView::of_version(ClusterId(1), Replicas::THREE, &ring, |_| 0);
            has_enough(&view, &owners, |node| copied.contains(&node.0))
        };
        // A majority may have been the lost owner and any one of the others.
        assert!(!is_enough(&[1], &[2]) && is_enough(&[1], &[2, 3]));
        assert!(!is_enough(&[1, 2], &[]) && is_enough(&[1, 2], &[3]));
        assert!(is_enough(&[1, 2, 3], &[]), "nothing is left to be copied");
    }
}
