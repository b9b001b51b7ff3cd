//! The hint-holder list: the nodes that may hold hints for this node's slots.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::codec;
use starling_core::id::{NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;
use starling_core::wire::peer::PeerMessage;
use starling_storage::op::{MetaEntry, MetaKey};

use super::suspects::Suspects;
use crate::disk_tracker::ReplicationWaiter;
use crate::local_node::LocalNode;

/// How often holders are polled with `AskHints` to see whether they still hold hints.
const ASK_EVERY: Duration = Duration::from_secs(10);

/// The maximum number of slots per poll.
const SLOTS_PER_POLL_MAX: usize = 1_024;

/// A round of polls is sent in batches of this size, because after a ring change it covers every member.
const POLLS_PER_BATCH: usize = 32;
const BATCH_EVERY: Duration = Duration::from_secs(1);

/// A replica's durable list of the nodes that it has sent hints to, for each slot.
///
/// A tombstone can be garbage-collected only when no older copy of its record can come back, and a hint is
/// such a copy. So a replica durably lists a node as a holder **before** sending it the first hint for a
/// slot. Tombstone GC consults this list instead of asking every member, so a dead node that never received a
/// hint does not block it.
///
/// A holder is removed only when it reports that it has no hints for the slot, and only if it is replying to
/// a poll that was sent after the latest hint. A reply to an earlier poll may have been written before that
/// hint arrived.
///
/// A replica that loses its disk also loses this list. It then *suspects* every non-replica of holding hints
/// for a slot, until that member reports otherwise.
#[derive(Debug, Default)]
pub struct HintHolders {
    by_slot: BTreeMap<Slot, BTreeMap<NodeId, Holder>>,
    /// The members suspected of holding hints since the list was lost, and for which slots.
    suspects: Suspects,
    /// Whether the stored suspects include some that have been cleared.
    has_unsaved_suspects: bool,
    next_save_at: Moment,
    last_poll: RequestId,
    /// Replies to polls up to this id are ignored. They were sent before the last restart, or before the
    /// current suspects were added.
    ignored_through: RequestId,
    /// The nodes that are still to be polled in this round.
    round: Vec<NodeId>,
    next_round_at: Moment,
    next_batch_at: Moment,
    /// Suspects whose slots did not fit into one poll. They are polled again immediately.
    follow_ups: BTreeSet<NodeId>,
    follow_up_at: Moment,
}

/// A node that may hold hints for a slot.
#[derive(Clone, Copy, Debug)]
struct Holder {
    /// Whether this entry is durable, so that hints may be sent to the node.
    is_durable: bool,
    /// When a write last chose this node for a hint, or received its acknowledgement.
    used_at: Moment,
    /// The id of the latest poll that had been sent at `used_at`. Replies to polls up to this id do not
    /// remove the holder, because it may have sent them before it received the hint.
    last_poll: RequestId,
}

impl HintHolders {
    /// Loads the list from the node's persisted metadata.
    pub fn parse(meta: &BTreeMap<MetaKey, Bytes>) -> Result<HintHolders, codec::DecodeError> {
        let mut list = HintHolders::default();
        for (key, bytes) in meta {
            match key {
                MetaKey::HintHolders(slot) => {
                    let nodes: Vec<NodeId> = codec::decode(bytes)?;
                    let holder =
                        Holder { is_durable: true, used_at: Moment::default(), last_poll: RequestId(0) };
                    list.by_slot.insert(*slot, nodes.into_iter().map(|node| (node, holder)).collect());
                }
                MetaKey::HintSuspects => list.suspects = Suspects::decode(bytes)?,
                _ => {}
            }
        }
        Ok(list)
    }

    /// Sets the starting point for poll ids. The caller picks a random `number` each time the node starts, so
    /// that replies from before a restart cannot match a new poll.
    pub fn number_from(&mut self, number: u64) {
        // Leave room to count up.
        self.last_poll = RequestId(number >> 2);
        self.ignored_through = self.last_poll;
    }

    /// The nodes that may hold hints for a slot, including suspects.
    pub fn holders(&self, slot: Slot) -> impl Iterator<Item = NodeId> + '_ {
        let listed = self.by_slot.get(&slot).into_iter().flat_map(|holders| holders.keys());
        let suspected = self.suspects.iter().filter(move |(_, slots)| slots.binary_search(&slot).is_ok());
        listed.copied().chain(suspected.map(|(node, _)| node))
    }

    /// The number of (slot, holder) pairs, including suspects.
    #[must_use]
    pub fn len(&self) -> usize {
        let listed: usize = self.by_slot.values().map(BTreeMap::len).sum();
        listed + self.suspects.iter().map(|(_, slots)| slots.len()).sum::<usize>()
    }

    /// Whether the list has no holders or suspects.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_slot.is_empty() && self.suspects.is_empty()
    }

    /// Marks every member as a suspect (a possible hint holder) for these slots. A member is exempt for a
    /// slot if it is a replica of that slot both before and after the current ring change. Call this when the
    /// list was lost with the disk, or when the slots get different replicas.
    ///
    /// Returns the entry that the disk must write *before* this node serves reads for any of the slots.
    /// Submitting the entry first is enough, because the log preserves the order of requests.
    #[must_use]
    pub fn suspect_members(&mut self, slots: &SlotSet, view: &RingView) -> MetaEntry {
        for member in view.members() {
            let kept = view.ring().slots_of(member) & &view.next_slots(member);
            self.suspects.add(member, slots.clone() - &kept);
        }

        self.ignore_earlier_answers();
        self.suspects_entry()
    }

    /// Removes former members whose data is no longer needed. Anything that they still send is refused,
    /// because they do not know the current ring version. Returns the entries for the disk to write.
    pub fn release(&mut self, is_released: impl Fn(NodeId) -> bool) -> Vec<MetaEntry> {
        let mut entries = self.remove_holders(|node, _| is_released(node));
        entries.extend(self.suspects.remove(is_released).then(|| self.suspects_entry()));
        entries
    }

    /// Ignores replies to all polls sent so far, because nodes may have gained or lost copies since.
    pub fn ignore_earlier_answers(&mut self) {
        self.ignored_through = self.last_poll;
    }

    /// Records that a node's entry for a slot is durable.
    pub fn confirm(&mut self, slot: Slot, node: NodeId) {
        if let Some(holder) = self.holder_mut(slot, node) {
            holder.is_durable = true;
        }
    }

    /// When to call [`tick`](HintHolders::tick).
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        if self.is_empty() {
            Moment::NEVER
        } else if !self.follow_ups.is_empty() {
            self.follow_up_at
        } else if self.round.is_empty() {
            self.next_round_at
        } else {
            self.next_batch_at
        }
    }

    /// Adds `holder` to the slot's list on behalf of the operation `request`. Returns whether the entry is
    /// already durable. If it is not, the operation must wait with the hint until it is notified that the
    /// entry has become durable.
    pub(super) fn add(
        &mut self,
        slot: Slot,
        holder: NodeId,
        request: RequestId,
        node: &mut LocalNode<'_>,
    ) -> bool {
        let (now, last_poll) = (node.now.monotonic, self.last_poll);
        let holders = self.by_slot.entry(slot).or_default();
        let entry = holders.entry(holder).or_insert(Holder { is_durable: false, used_at: now, last_poll });
        (entry.used_at, entry.last_poll) = (now, last_poll);
        if entry.is_durable {
            return true;
        }
        let then = ReplicationWaiter::AddHintHolder(slot, holder, request).into();
        node.disk.persist(vec![self.slot_entry(slot)], then, node.out);
        planted!(HintsBeforeTheirHolder => return true);
        false
    }

    /// Handles a node's acknowledgement of a hint. Returns whether that node is still in the hint-holder
    /// list. A hint on an unlisted node must not count towards the write quorum, because tombstone GC would
    /// not know about it.
    pub fn on_hinted(&mut self, slot: Slot, holder: NodeId, now: Moment) -> bool {
        let last_poll = self.last_poll;
        // Replies to earlier polls may predate the hint.
        let holder = self.holder_mut(slot, holder);
        holder.map(|holder| (holder.used_at, holder.last_poll) = (now, last_poll)).is_some()
    }

    /// Every 10 s, asks reachable holders and suspects whether they still hold hints.
    pub fn tick(&mut self, node: &mut LocalNode<'_>) {
        let now = node.now.monotonic;
        if now < self.next_deadline() {
            return;
        }
        if now >= self.next_round_at && self.round.is_empty() {
            self.begin_round(node);
        }
        let mut due = std::mem::take(&mut self.follow_ups);
        if now >= self.next_batch_at && !self.round.is_empty() {
            self.next_batch_at = now + BATCH_EVERY;
            due.extend(self.round.drain(..self.round.len().min(POLLS_PER_BATCH)));
        }
        for holder in due {
            self.poll(holder, node);
        }
    }

    /// Queues all holders and suspects for polling.
    fn begin_round(&mut self, node: &mut LocalNode<'_>) {
        self.next_round_at = node.now.monotonic + ASK_EVERY;
        // This node's own records never block its tombstone GC, which only covers slots that it replicates.
        self.has_unsaved_suspects |= self.suspects.remove(|suspect| suspect == node.id);
        let mut entries = self.remove_replicas(node.slots.view);
        entries.extend(self.has_unsaved_suspects.then(|| self.suspects_entry()));
        node.disk.write_meta(entries, node.out);
        let listed = self.by_slot.values().flat_map(BTreeMap::keys).copied();
        let all: BTreeSet<NodeId> = listed.chain(self.suspects.iter().map(|(suspect, _)| suspect)).collect();
        // After a ring change all nodes poll at the same time, so each starts at a different member.
        self.round = all.range(node.id..).chain(all.range(..node.id)).copied().collect();
    }

    /// Removes the nodes that have become replicas of their slots, and so never report that they have no
    /// hints. They take part in GC rounds, and are suspected again if they lose the slot. Returns the entries
    /// for the disk to write.
    fn remove_replicas(&mut self, view: &RingView) -> Vec<MetaEntry> {
        if view.is_changing() {
            return Vec::new();
        }
        let is_replica = |node, slot| view.slot(slot).is_replica(node);
        self.has_unsaved_suspects |= self.suspects.remove_slots(is_replica);
        self.remove_holders(is_replica)
    }

    /// Returns the entries for the disk to write.
    fn remove_holders(&mut self, is_removed: impl Fn(NodeId, Slot) -> bool) -> Vec<MetaEntry> {
        let mut changed = Vec::new();
        self.by_slot.retain(|slot, holders| {
            let before = holders.len();
            holders.retain(|node, _| !is_removed(*node, *slot));
            changed.extend((holders.len() < before).then_some(*slot));
            !holders.is_empty()
        });
        changed.into_iter().map(|slot| self.slot_entry(slot)).collect()
    }

    fn poll(&mut self, holder: NodeId, node: &mut LocalNode<'_>) {
        if !node.can_reach(holder) {
            return;
        }
        let listed = self
            .by_slot
            .iter()
            .filter(|(_, holders)| holders.get(&holder).is_some_and(|holder| holder.is_durable));
        // Do not poll suspects during a ring change. Nodes are gaining and losing records then, so a reply
        // could be out of date by the time it arrives.
        let suspected = if node.slots.view.is_changing() { &[] } else { self.suspects.slots_of(holder) };
        let slots = listed.map(|(slot, _)| slot).chain(suspected).copied();
        let slots: Vec<Slot> = slots
            .filter(|slot| !self.is_in_use(*slot, holder, node.now.monotonic))
            .take(SLOTS_PER_POLL_MAX)
            .collect();
        if !slots.is_empty() {
            self.last_poll = RequestId(self.last_poll.0 + 1);
            node.send(holder, PeerMessage::AskHints { request: self.last_poll, slots });
        }
    }

    /// Handles a reply to the poll `request`: the node has no hints for these slots, in memory or on disk.
    pub fn on_no_hints(
        &mut self,
        from: NodeId,
        request: RequestId,
        slots: &[Slot],
        node: &mut LocalNode<'_>,
    ) {
        if request <= self.ignored_through || request > self.last_poll {
            return;
        }
        let removed: Vec<Slot> =
            slots.iter().copied().filter(|slot| self.remove(from, request, *slot)).collect();
        let mut entries: Vec<_> = removed.into_iter().map(|slot| self.slot_entry(slot)).collect();
        if !node.slots.view.is_changing() && self.suspects.clear(from, slots) {
            // The entry lists all suspects, so it is too large to write after every reply. If a crash loses a
            // removal, the node is just polled again.
            self.has_unsaved_suspects = true;
            if self.suspects.is_empty() || node.now.monotonic >= self.next_save_at {
                self.next_save_at = node.now.monotonic + ASK_EVERY;
                entries.push(self.suspects_entry());
            }
            if !self.suspects.slots_of(from).is_empty() {
                self.follow_ups.insert(from);
                self.follow_up_at = node.now.monotonic;
            }
        }
        node.disk.write_meta(entries, node.out);
    }

    fn holder_mut(&mut self, slot: Slot, node: NodeId) -> Option<&mut Holder> {
        self.by_slot.get_mut(&slot).and_then(|holders| holders.get_mut(&node))
    }

    /// Whether a write has used the holder within the last 10 s, in which case a hint may still be in flight.
    fn is_in_use(&self, slot: Slot, node: NodeId, now: Moment) -> bool {
        let holder = self.by_slot.get(&slot).and_then(|holders| holders.get(&node));
        holder.is_some_and(|holder| holder.used_at >= now - ASK_EVERY)
    }

    /// Removes a holder from a slot, unless a hint may have reached it after the poll `request`.
    fn remove(&mut self, from: NodeId, request: RequestId, slot: Slot) -> bool {
        planted!(HoldersKept => return false);
        let Some(holders) = self.by_slot.get_mut(&slot) else { return false };
        if holders.get(&from).is_none_or(|holder| request <= holder.last_poll) {
            return false;
        }
        holders.remove(&from);
        if holders.is_empty() {
            self.by_slot.remove(&slot);
        }
        true
    }

    /// Encodes a slot's holders as a metadata entry.
    fn slot_entry(&self, slot: Slot) -> MetaEntry {
        let holders: Vec<NodeId> =
            self.by_slot.get(&slot).into_iter().flat_map(BTreeMap::keys).copied().collect();
        (MetaKey::HintHolders(slot), (!holders.is_empty()).then(|| codec::encode(&holders).into()))
    }

    /// Encodes all suspects as a metadata entry.
    fn suspects_entry(&mut self) -> MetaEntry {
        self.has_unsaved_suspects = false;
        (MetaKey::HintSuspects, self.suspects.encode())
    }
}
