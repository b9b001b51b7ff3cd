//! Rebuilds lost slots from the other replicas, and copies the slots that a ring change affects.
//!
//! Unlike an anti-entropy session, a rebuild has to know when it is finished, because only then may the slot
//! count towards read quorums. The rule is to copy from enough replicas to intersect every quorum that may
//! have acknowledged a write: with three replicas, both of the others; with five, any three of the other
//! four. In the joint stage of a ring change, this must hold for both the old and the new replica set.
//!
//! ```text
//!   for each other replica, in parallel:                    for each slot:
//!   compare many slots at a time ──▶ equal ──────────────────▶ copied from this replica ─┐
//!         ▲                    └───▶ differs ──▶ pull, page by page ──▶ all merged ──────┤
//!         └── retry failures after a pause                                               ▼
//!                      copied from enough other replicas ──▶ the slot is readable, or synchronised
//! ```
//!
//! A replica that slots are copied from is a *source*. Each source is *fenced* first: it confirms that it has
//! durably stored the ring version and this node's new amnesia generation (a number that increases whenever
//! the node loses records). The source confirms this by accepting a request whose digest, a hash of the
//! slots' configuration, covers both values. From then on, the source's acknowledgements can never form a
//! quorum with an acknowledgement that this node gave before the loss. Anything that the source acknowledged
//! earlier is in its store, and gets copied.
//!
//! A source's reply to a comparison also carries the GC epochs of the compared slots. After a lost disk, a
//! slot is reported as fenced, and so starts to accept writes, only once its epochs have arrived. If the slot
//! accepted writes sooner, this node would send the slot's records with too low an epoch, and the other
//! replicas would discard them as garbage-collected.
//!
//! A node that has lost its disk chooses its generation from what a majority of the members remember. So it
//! opens no slot until every such majority includes a source that has stored the new generation. If it lost its
//! disk again before that, it could choose the same generation twice (`unannounced_recovery`).
//!
//! A slot is *copied* from a source once this node has merged everything that the source held at some moment
//! after the fence. Later writes arrive through normal replication.
//!
//! A rebuild has its own messages, because anti-entropy's `Records` are not acknowledged and so cannot prove that a
//! slot is complete. It also compares full 64-bit hashes, because a collision would make it skip missing data.
//!
//! A source whose own copy of the slot is not *readable* (cannot serve reads) does not count towards the
//! replicas needed, since it may have lost acknowledged writes too. But once the slot has been copied from
//! *all* other replicas, there is nothing more to recover, and the slot is complete.
//!
//! A slot is *synchronised* under a ring version once this node holds everything that a majority of the old
//! replicas may have acknowledged. If this node is itself an old replica and its copy is readable, that copy
//! counts as one of the sources.

mod index;
mod pulls;
pub(super) mod sender;
pub(super) mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::Applied;
use starling_core::id::NodeId;
use starling_core::ring::shared_slots::SharedSlots;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::version::enough_replicas;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;
use starling_core::wire::antientropy::{Item, QuestionId, Salt};
use starling_storage::op::Page;

use self::index::SourceIndex;
use self::pulls::PageSize;
use self::source::{Context, RebuildSource, SlotComparison, Step};
use super::comparison::env::{AntiEntropyEnv, Effect, Token};
use super::comparison::tree::SlotSums;
use crate::slots::table::SlotStatus;

/// Pulls stop briefly while the next slots are compared. A longer gap means that the rebuild is stuck.
const PULL_GAP_MAX: Duration = Duration::from_secs(1);

/// The slots that are being copied from other replicas, and their progress.
#[derive(Debug, Default)]
pub(super) struct Rebuild {
    /// All slots that this node cannot serve reads for, including those that cannot be rebuilt yet.
    unreadable: SlotSet,
    /// The subset of `unreadable` to rebuild.
    rebuildable: SlotSet,
    /// How many slots are still closed after a lost disk. After a restart, some may not be `rebuildable` yet.
    pub(super) unfenced: usize,
    /// The slots to synchronise for a ring change.
    unsynchronised: SlotSet,
    /// The subset of `unsynchronised` that has to wait for disk space.
    paused: SlotSet,
    /// All slots to copy: those that are `rebuildable`, or `unsynchronised` and not `paused`.
    wanted: SlotSet,
    sources: BTreeMap<NodeId, Box<RebuildSource>>,
    index: SourceIndex,
    /// The sources that have been fenced since startup.
    witnesses: BTreeSet<NodeId>,
    /// Whether slots were left unchecked for lack of witnesses.
    has_skipped_checks: bool,
    /// This node's id and the ring; `None` until there is a ring.
    ring: Option<(NodeId, RingView)>,
    /// Whether the ring has changed since the slots were last checked for completeness. A ring change can
    /// make any slot complete, so all slots must then be checked again.
    has_ring_changed: bool,
    /// The average size of the recent pages that had records. It is shared, because a source that has sent
    /// only empty pages sends full ones as soon as it gets ahead of the others.
    page_bytes: Option<u64>,
    /// When a source last sent records.
    last_records_at: Option<Moment>,
    /// Records received since startup.
    pub(super) records: u64,
}

impl Rebuild {
    /// The status of a local slot, for replying to another replica that is rebuilding it.
    pub(super) fn slot_status(&self, slot: Slot) -> SlotStatus {
        match (self.unreadable.contains(slot), self.rebuildable.contains(slot)) {
            (false, _) => SlotStatus::Readable,
            (true, true) => SlotStatus::Rebuilding,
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

    /// Until when anti-entropy sessions must wait, because they would fetch the records that are being pulled,
    /// or those for which there is no space.
    pub(super) fn blocks_sessions_until(&self) -> Moment {
        match self.last_records_at {
            _ if !self.index.pulling.is_empty() || !self.paused.is_empty() => Moment::NEVER,
            Some(at) if !self.wanted.is_empty() => at + PULL_GAP_MAX,
            _ => Moment::default(),
        }
    }

    /// Sets the slots that this node cannot serve reads for, and the subset to rebuild. A slot that loses
    /// data again during its rebuild starts over.
    pub(super) fn set_slots(&mut self, now: Moment, unreadable: SlotSet, rebuildable: SlotSet) {
        self.unreadable = unreadable;
        self.rebuildable = rebuildable;
        self.update_wanted(now);
    }

    /// Sets the slots to synchronise under the current ring version.
    pub(super) fn synchronise(&mut self, now: Moment, slots: SlotSet) {
        self.unsynchronised = slots;
        self.update_wanted(now);
    }

    /// Sets the slots that are not synchronised for now.
    pub(super) fn pause(&mut self, now: Moment, slots: SlotSet) {
        if slots != self.paused {
            self.paused = slots;
            self.update_wanted(now);
        }
    }

    pub(super) fn paused(&self) -> &SlotSet {
        &self.paused
    }

    fn update_wanted(&mut self, now: Moment) {
        let mut unsynchronised = self.unsynchronised.clone();
        unsynchronised.retain(|slot| !self.is_synchronised(slot));
        self.unsynchronised = unsynchronised;
        let wanted = (self.unsynchronised.clone() - &self.paused) | &self.rebuildable;
        if wanted == self.wanted {
            return;
        }
        let has_more = !(wanted.clone() - &self.wanted).is_empty();
        for (node, source) in &mut self.sources {
            source.copied.intersect(&wanted);
            source.copied_while_unreadable.intersect(&wanted);
            if matches!(source.step, Step::Idle { .. }) && has_more {
                source.step = Step::Idle { until: now };
                self.index.update(*node, source);
            }
        }
        self.wanted = wanted;
        self.stop_unwanted_pulls(now);
    }

    /// Stops pulling slots that are already complete. Lost messages are no longer retried once no slot is
    /// wanted, so a leftover pull could hang and block all anti-entropy sessions.
    fn stop_unwanted_pulls(&mut self, now: Moment) {
        self.retain_pulls(now, |_| true);
    }

    /// Keeps only the pulls of wanted slots from sources that can be asked.
    fn retain_pulls(&mut self, now: Moment, can_ask: impl Fn(NodeId) -> bool) {
        for node in self.index.busy.clone() {
            let Some(source) = self.sources.get_mut(&node) else { continue };
            source.retain_pulls(now, |slot| self.wanted.contains(slot) && can_ask(node));
            self.index.update(node, source);
        }
    }

    /// Handles a possible ring change.
    pub(super) fn on_ring_change<'c>(
        &mut self,
        now: Moment,
        own: NodeId,
        view: &RingView,
        peers: impl Iterator<Item = (NodeId, &'c Arc<SharedSlots>)>,
    ) {
        // Slots that were copied under another ring version must be copied again under this version.
        let is_same_version =
            self.ring.as_ref().is_some_and(|(_, before)| before.version() == view.version());
        self.has_ring_changed = true;
        self.index = SourceIndex::default();
        let mut before = std::mem::take(&mut self.sources);
        for (node, shared) in peers {
            let source = match before.remove(&node) {
                Some(source) if source.shared.digest() == shared.digest() => source,
                // The source is new, or its digest has changed and it must be fenced again. Slots already
                // copied from it under the same ring version still count, because they were copied after an
                // earlier fence.
                known => {
                    let copied = known.filter(|_| is_same_version).map(|source| source.copied);
                    let mut present = shared.slots().clone();
                    if view.is_changing() {
                        present.intersect(&view.ring().slots_of(node));
                    }
                    Box::new(RebuildSource::new(Arc::clone(shared), present, copied.unwrap_or_default(), now))
                }
            };
            self.index.update(node, &source);
            self.sources.insert(node, source);
        }
        self.ring = Some((own, view.clone()));
    }

    /// When to call [`tick`](Rebuild::tick).
    pub(super) fn due(&self, can_ask: impl Fn(NodeId) -> bool) -> Moment {
        if self.wanted.is_empty() {
            return Moment::NEVER;
        }
        if self.can_catch_up() && self.sources.keys().any(|node| can_ask(*node)) {
            return Moment::default();
        }
        self.index.by_deadline.iter().find(|(_, node)| can_ask(*node)).map_or(Moment::NEVER, |(due, _)| *due)
    }

    /// Advances each source that is due.
    pub(super) fn tick(&mut self, can_ask: impl Fn(NodeId) -> bool, env: &mut AntiEntropyEnv<'_>) {
        if self.wanted.is_empty() {
            return;
        }
        // Let other sources supply the slots that an unreachable one was asked for.
        if self.index.busy.iter().any(|node| !can_ask(*node)) {
            self.retain_pulls(env.now, &can_ask);
        }
        let due = self.index.by_deadline.iter().take_while(|(due, _)| *due <= env.now);
        let mut nodes: BTreeSet<NodeId> = due.map(|(_, node)| *node).filter(|node| can_ask(*node)).collect();
        if self.has_ring_changed || self.can_catch_up() {
            // A step of any source checks all slots again.
            nodes.extend(self.sources.keys().find(|node| can_ask(**node)));
        }
        for node in nodes {
            self.with(node, env, |source, context, env| {
                if source.due() <= env.now {
                    source.on_deadline(context, env);
                }
            });
        }
    }

    /// Runs one step for a source, then reports the slots that became fenced or complete as a result.
    fn with(
        &mut self,
        node: NodeId,
        env: &mut AntiEntropyEnv<'_>,
        act: impl FnOnce(&mut RebuildSource, &Context<'_>, &mut AntiEntropyEnv<'_>),
    ) {
        let Some(mut source) = self.sources.remove(&node) else { return };
        let context = Context {
            node,
            wanted: &self.wanted,
            rebuildable: &self.rebuildable,
            others: &self.sources,
            page_bytes: self.page_bytes.unwrap_or_default(),
        };
        let was_fenced = source.is_fenced;
        act(&mut source, &context, env);
        let newly_copied = std::mem::take(&mut source.newly_copied);
        let mut fenced = std::mem::take(&mut source.newly_compared);
        if source.is_fenced && !was_fenced {
            // Slots that were copied under an earlier digest are not compared again, so they never appear in
            // `newly_compared`. Add them here.
            fenced.extend(source.copied.iter());
        }
        let is_fenced = source.is_fenced;
        self.index.update(node, &source);
        self.sources.insert(node, source);
        if self.lacks_witnesses() {
            self.witnesses.extend(is_fenced.then_some(node));
            self.has_skipped_checks = true;
            if self.lacks_witnesses() {
                return;
            }
        }
        if std::mem::take(&mut self.has_skipped_checks) {
            fenced = self.wanted.iter().collect();
            self.has_ring_changed = true;
        }
        fenced.retain(|slot| self.is_fenced(*slot));
        let to_check = if std::mem::take(&mut self.has_ring_changed) {
            self.wanted.iter().collect()
        } else {
            newly_copied
        };
        let rebuilt: Vec<Slot> = to_check.iter().copied().filter(|slot| self.is_rebuilt(*slot)).collect();
        for slot in &rebuilt {
            self.rebuildable.remove(*slot);
        }
        let wanted_before = self.wanted.len();
        for slot in to_check {
            if self.unsynchronised.contains(slot) && self.is_synchronised(slot) {
                self.unsynchronised.remove(slot);
            }
            if self.wanted.contains(slot)
                && !self.rebuildable.contains(slot)
                && !self.unsynchronised.contains(slot)
            {
                self.wanted.remove(slot);
                for holder in self.ring.iter().flat_map(|(_, view)| view.holders(slot)) {
                    if let Some(source) = self.sources.get_mut(holder) {
                        source.copied.remove(slot);
                        source.copied_while_unreadable.remove(slot);
                    }
                }
            }
        }
        if self.wanted.len() < wanted_before {
            self.stop_unwanted_pulls(env.now);
        }
        if !fenced.is_empty() || !rebuilt.is_empty() {
            env.out.push(Effect::Rebuilt { fenced, rebuilt });
        }
    }

    /// Whether this node has lost all its slots, and a majority of the members may not know its new generation.
    fn lacks_witnesses(&self) -> bool {
        let Some((own, view)) = &self.ring else { return false };
        let (members, owned) = (view.ring().members().len(), view.ring().load(*own) as usize);
        let sources = self.sources.len().saturating_sub(view.given_up().len());
        self.witnesses.len() < (members.saturating_sub(1) / 2).min(sources)
            && owned > 0
            && self.rebuildable.len().max(self.unfenced) >= owned
    }

    /// Whether the skipped checks can be made now. The need for witnesses can end without a step of any source:
    /// a node that learns its ring stops rebuilding the slots of other nodes.
    fn can_catch_up(&self) -> bool {
        self.has_skipped_checks && !self.lacks_witnesses()
    }

    /// Whether a lost slot may accept writes again: enough sources have confirmed the new amnesia generation,
    /// and this node has received the slot's GC epochs.
    fn is_fenced(&self, slot: Slot) -> bool {
        let Some((own, view)) = self.ring.as_ref().filter(|_| self.rebuildable.contains(slot)) else {
            return false;
        };
        let slot_view = view.slot(slot);
        let source = |node: NodeId| self.sources.get(&node).filter(|source| source.has_compared(slot));
        let others =
            || slot_view.read_set().iter().filter(|replica| *replica != own).map(|node| source(*node));
        // A source that is rebuilding the slot may have lost the epochs too.
        let has_epochs = others().flatten().any(|source| !source.unreadable.contains(slot))
            || others().all(|source| source.is_some());
        let mut sets = slot_view.quorum_sets();
        has_epochs && sets.all(|replicas| has_enough(view, replicas, |node| source(node).is_some()))
    }

    /// Whether a lost slot has been rebuilt: it again holds every write that this node may have acknowledged,
    /// except for writes that no replica has any more.
    fn is_rebuilt(&self, slot: Slot) -> bool {
        let Some((own, view)) = self.ring.as_ref().filter(|_| self.rebuildable.contains(slot)) else {
            return false;
        };
        let slot_view = view.slot(slot);
        let mut others = slot_view.read_set().iter().filter(|replica| *replica != own).peekable();
        let is_asked = |node: &NodeId| self.sources.get(node).is_some_and(|source| source.is_copied(slot));
        let mut sets = slot_view.quorum_sets();
        others.peek().is_some()
            && (sets.all(|replicas| has_enough(view, replicas, |node| self.is_copied(node, slot)))
                || others.all(is_asked))
    }

    /// Whether this node holds everything that a majority of the slot's old replicas may have acknowledged.
    fn is_synchronised(&self, slot: Slot) -> bool {
        let Some((own, view)) = &self.ring else { return false };
        let holds_all = |node: NodeId| {
            if node == *own { !self.unreadable.contains(slot) } else { self.is_copied(node, slot) }
        };
        planted!(CopiedFromOneReplica => return view.ring().replicas_of(slot).iter().copied().any(holds_all));
        has_enough(view, view.ring().replicas_of(slot), holds_all)
    }

    /// Whether the slot was copied from `node` at a time when `node` could serve reads for it.
    fn is_copied(&self, node: NodeId, slot: Slot) -> bool {
        self.sources.get(&node).is_some_and(|source| source.copied.contains(slot))
    }

    /// Handles the local slot checksums for a comparison with a source.
    pub(super) fn on_sums(
        &mut self,
        token: Token,
        sums: &SlotSums,
        salt: Salt,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        let awaits = |source: &RebuildSource| matches!(&source.step, Step::ReadingSums { token: t, .. } if *t == token);
        if let Some(node) = self.source_where(awaits) {
            self.with(node, env, |source, context, env| source.compare_slots(context, sums, salt, env));
        }
    }

    /// Whether the disk reply with this token belongs to a rebuild.
    pub(super) fn awaits(&self, token: Token) -> bool {
        self.source_where(|source| source.is_listing(token)).is_some()
    }

    /// Handles a page of a slot's local keys.
    pub(super) fn on_page(
        &mut self,
        token: Token,
        page: Option<Page>,
        salt: Salt,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        if let Some(node) = self.source_where(|source| source.is_listing(token)) {
            self.with(node, env, |source, context, env| source.on_page(context, token, page, salt, env));
        }
    }

    /// Handles a source's reply to a comparison.
    pub(super) fn on_slots_compared(
        &mut self,
        from: NodeId,
        id: QuestionId,
        comparison: SlotComparison<'_>,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        self.with(from, env, |source, context, env| source.on_slots_compared(context, id, comparison, env));
    }

    /// Handles records from a source.
    pub(super) fn on_records_pulled(
        &mut self,
        from: NodeId,
        id: QuestionId,
        items: Vec<Item>,
        next: Option<Bytes>,
        is_whole: bool,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        if self.sources.get(&from).is_none_or(|source| source.pulls.asked_by(id).is_none()) {
            return;
        }
        if !items.is_empty() {
            let bytes = PageSize::of(&items).bytes;
            self.page_bytes = Some((7 * self.page_bytes.unwrap_or(bytes) + bytes) / 8);
            self.records += items.len() as u64;
            self.last_records_at = Some(env.now);
        }
        self.with(from, env, |source, context, env| {
            source.pulls.on_page(id, items, next, is_whole, env);
            source.on_pulls_advanced(context, env.now);
        });
    }

    /// Handles the result of merging a record.
    pub(super) fn on_merged(&mut self, token: Token, applied: &Applied, env: &mut AntiEntropyEnv<'_>) {
        if let Some(node) = self.source_where(|source| source.pulls.awaits_merge(token)) {
            self.with(node, env, |source, context, env| {
                source.pulls.on_merged(token, applied, env);
                source.on_pulls_advanced(context, env.now);
            });
        }
    }

    /// Handles a refusal, usually from a source with a different view of the ring. Gossip will bring the two
    /// views into agreement, so the request is retried.
    pub(super) fn on_refused(&mut self, from: NodeId, id: QuestionId, now: Moment) {
        if let Some(source) = self.sources.get_mut(&from) {
            source.on_refused(id, now);
            self.index.update(from, source);
        }
    }

    fn source_where(&self, is_it: impl Fn(&RebuildSource) -> bool) -> Option<NodeId> {
        self.index.busy.iter().copied().find(|node| is_it(&self.sources[node]))
    }
}

/// Whether enough of these replicas satisfy `is_counted`; see [`enough_replicas`].
fn has_enough(view: &RingView, replicas: &[NodeId], is_counted: impl Fn(NodeId) -> bool) -> bool {
    let given_up = view.given_up();
    planted!(GivenUpWaitedFor => let given_up = &[]);
    replicas.iter().filter(|replica| is_counted(**replica)).count() >= enough_replicas(replicas, given_up)
}

#[cfg(test)]
mod tests {
    use starling_core::id::ClusterId;
    use starling_core::ring::replicas::Replicas;
    use starling_core::ring::version::{RingMembers, VersionedRing};

    use super::*;

    #[test]
    fn all_remaining_replicas_must_be_copied_after_a_forced_removal() {
        let replicas = [1, 2, 3].map(NodeId);
        let is_enough = |given_up: &[u64], copied: &[u64]| {
            let next = RingMembers::of_ids((1..=4).filter(|id| !given_up.contains(id)));
            let lost: Vec<NodeId> = given_up.iter().copied().map(NodeId).collect();
            let ring = VersionedRing::bootstrapped(RingMembers::of_ids(1..=4));
            let ring = ring.prepare_without(next, &lost, &lost).unwrap();
            let view = RingView::of_version(ClusterId(1), Replicas::THREE, &ring, |_| 0);
            has_enough(&view, &replicas, |node| copied.contains(&node.0))
        };
        // The majority that acknowledged a write may have been the lost replica plus any one of the others.
        assert!(!is_enough(&[1], &[2]) && is_enough(&[1], &[2, 3]));
        assert!(!is_enough(&[1, 2], &[]) && is_enough(&[1, 2], &[3]));
        assert!(is_enough(&[1, 2, 3], &[]), "nothing is left to copy");
    }
}
