//! Schedules anti-entropy sessions with the nodes that share slots with this one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::shared_slots::{PairDigest, SharedSlots};
use starling_core::ring::slot::Slot;
use starling_core::rng::Rng;
use starling_core::time::Moment;

use super::initiator::SessionResult;

/// The delay before a follow-up to a session that transferred records. The follow-up catches writes that
/// arrived too late for the first session.
const AFTER_TRANSFER: Duration = Duration::from_secs(1);

/// The delay, in milliseconds, before a session with a peer that has come back. It gives the other nodes time
/// to notice that the peer is back.
const AFTER_RETURN_MS: (u64, u64) = (100, 400);

/// The delay, in milliseconds, after a peer refused because it was busy.
const AFTER_BUSY_MS: (u64, u64) = (300, 1_200);

/// The backoff after a failed session. Doubles with each failure, up to one cycle.
const RETRY_MIN: Duration = Duration::from_secs(1);

/// The maximum number of slots with undelivered writes to remember per peer. Hash comparison finds the rest.
const MISSED_MAX: usize = 1_024;

/// Slots per [`AntiEntropyMessage::Nudge`](starling_core::wire::antientropy::AntiEntropyMessage::Nudge).
pub(super) const NUDGED_MAX: usize = 256;

/// The peers that share slots with this node, and when the next session with each is due.
#[derive(Debug)]
pub(super) struct SessionSchedule {
    peers: BTreeMap<NodeId, PeerState>,
    /// The next session that this node initiates. Cached, because it is read after every input.
    earliest: Option<(Moment, NodeId)>,
    cycle: Duration,
    /// The peers with which no session has completed since one of the two nodes was down or unreachable.
    pub(super) unrepaired: BTreeSet<NodeId>,
    /// Whether this node has restarted, and is waiting for its first ring.
    has_restarted: bool,
}

#[derive(Debug)]
struct PeerState {
    shared: Arc<SharedSlots>,
    /// Whether this node has the lower id, and so initiates the sessions.
    is_initiator: bool,
    due: Moment,
    retry: Duration,
    /// Whether the peer has come back or sent a nudge (a report of undelivered writes) since the last session
    /// started. If so, that session may have run too early to see the missed writes.
    is_requested: bool,
    /// Whether the peer has sent a nudge since a session was last reported to it. It may be waiting for that report.
    is_awaited: bool,
    /// The peer's incarnation if it is reachable.
    incarnation: Option<Incarnation>,
    /// The peer's incarnation, if a session has started since the peer became reachable.
    started_with: Option<Incarnation>,
    /// The peer's incarnation, if a session has both started and completed since the peer became reachable.
    compared_with: Option<Incarnation>,
    /// Slots with a write that one of the two nodes could not deliver to the other.
    missed: BTreeSet<Slot>,
    /// The number of slots that differed in the last completed session.
    differing: u64,
    /// Slots that may still differ: those that differed in the last session, and those that a failed session
    /// did not reach.
    dirty: BTreeSet<Slot>,
}

impl SessionSchedule {
    pub(super) fn new(cycle: Duration) -> SessionSchedule {
        SessionSchedule {
            peers: BTreeMap::new(),
            earliest: None,
            cycle,
            unrepaired: BTreeSet::new(),
            has_restarted: false,
        }
    }

    /// Updates the slots shared with each peer. Returns the peers for which they changed.
    pub(super) fn on_ring_change(
        &mut self,
        own: NodeId,
        peers: &[(NodeId, Arc<SharedSlots>)],
        now: Moment,
    ) -> Vec<NodeId> {
        let mut changed = Vec::new();
        let mut before = std::mem::take(&mut self.peers);
        for (node, shared) in peers {
            let known = before.remove(node);
            if known.as_ref().is_none_or(|peer| peer.shared != *shared) {
                changed.push(*node);
                let missed = known.map(|peer| peer.missed).unwrap_or_default();
                let peer = PeerState {
                    shared: Arc::clone(shared),
                    is_initiator: own < *node,
                    due: now,
                    retry: RETRY_MIN,
                    is_requested: false,
                    is_awaited: false,
                    // If the peer is reachable, the next reachability update treats it as having just come
                    // back, and schedules a session soon.
                    incarnation: None,
                    started_with: None,
                    compared_with: None,
                    missed,
                    differing: 0,
                    dirty: BTreeSet::new(),
                };
                self.peers.insert(*node, peer);
            } else if let Some(peer) = known {
                self.peers.insert(*node, peer);
            }
        }
        changed.extend(before.into_keys());
        self.unrepaired.retain(|node| self.peers.contains_key(node));
        if std::mem::take(&mut self.has_restarted) {
            self.unrepaired.extend(self.peers.keys());
        }
        self.update_earliest();
        changed
    }

    /// The slots shared with a peer, provided its digest matches this node's.
    pub(super) fn shared_under(&self, digest: PairDigest, node: NodeId) -> Option<Arc<SharedSlots>> {
        let shared = &self.peers.get(&node)?.shared;
        planted!(AnyDigestCopied => return Some(Arc::clone(shared)));
        (shared.digest() == digest).then(|| Arc::clone(shared))
    }

    /// All peers, with the slots shared with each.
    pub(super) fn shared_with_peers(&self) -> impl Iterator<Item = (NodeId, &Arc<SharedSlots>)> {
        self.peers.iter().map(|(node, peer)| (*node, &peer.shared))
    }

    /// Updates which peers are reachable. A peer that has come back or restarted may have missed writes, so a
    /// session with it is scheduled soon.
    pub(super) fn update_reachability(
        &mut self,
        now: Moment,
        incarnation_of: &dyn Fn(NodeId) -> Option<Incarnation>,
        rng: &mut Rng,
    ) {
        for (node, peer) in &mut self.peers {
            let incarnation = incarnation_of(*node);
            if incarnation.is_some() && incarnation != peer.incarnation {
                peer.retry = RETRY_MIN;
                peer.due = now + millis(AFTER_RETURN_MS, rng);
                peer.is_requested = true;
            }
            if incarnation != peer.incarnation {
                (peer.started_with, peer.compared_with) = (None, None);
                if peer.incarnation.is_some() {
                    self.unrepaired.insert(*node);
                }
            }
            peer.incarnation = incarnation;
        }
        self.update_earliest();
    }

    /// Whether the peer was reachable at the last update.
    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.incarnation.is_some())
    }

    /// Records that a write to the slot could not be delivered to the peer.
    pub(super) fn missed(&mut self, node: NodeId, slot: Slot) {
        if let Some(peer) = self.peers.get_mut(&node)
            && peer.missed.len() < MISSED_MAX
            && peer.shared.has(slot)
        {
            peer.missed.insert(slot);
        }
    }

    /// Handles a peer's report of slots with undelivered writes by scheduling a session soon.
    pub(super) fn on_nudge(&mut self, now: Moment, node: NodeId, slots: Vec<Slot>) {
        slots.into_iter().for_each(|slot| self.missed(node, slot));
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.due = peer.due.min(now + AFTER_TRANSFER);
            (peer.is_requested, peer.is_awaited) = (true, true);
        }
        self.update_earliest();
    }

    /// Handles a restart or pause of this node by scheduling a session with every peer soon.
    pub(super) fn on_outage(&mut self, now: Moment) {
        self.has_restarted = self.peers.is_empty();
        for (node, peer) in &mut self.peers {
            self.unrepaired.insert(*node);
            (peer.due, peer.is_requested) = (peer.due.min(now + AFTER_TRANSFER), true);
        }
        self.update_earliest();
    }

    /// Handles the end of a session that the peer has initiated.
    pub(super) fn on_completed(&mut self, node: NodeId) {
        if self.is_reachable(node) {
            self.unrepaired.remove(&node);
        }
    }

    /// Removes and returns the slots with undelivered writes, for each reachable peer that has the lower id
    /// and so initiates the sessions. This node cannot start a session with such a peer, so it asks for one
    /// by sending the slots in a `Nudge`. It also does so while the peer is unrepaired.
    pub(super) fn take_nudges(&mut self) -> Vec<(NodeId, Vec<Slot>)> {
        let mut nudges = Vec::new();
        for (node, peer) in &mut self.peers {
            let needs_session = !peer.missed.is_empty() || self.unrepaired.contains(node);
            if !peer.is_initiator && peer.incarnation.is_some() && needs_session {
                let slots = std::iter::from_fn(|| peer.missed.pop_first()).take(NUDGED_MAX);
                nudges.push((*node, slots.collect()));
            }
        }
        nudges
    }

    /// The most overdue peer.
    pub(super) fn next(&self, now: Moment) -> Option<NodeId> {
        self.earliest.filter(|(due, _)| *due <= now).map(|(_, node)| node)
    }

    /// When the next session is due.
    pub(super) fn due(&self) -> Moment {
        self.earliest.map_or(Moment::NEVER, |(due, _)| due)
    }

    fn update_earliest(&mut self) {
        let initiated = self.peers.iter().filter(|(_, peer)| peer.is_initiator && peer.incarnation.is_some());
        self.earliest = initiated.map(|(node, peer)| (peer.due, *node)).min();
    }

    /// Starts a session. Returns the slots shared with the peer, and the slots with undelivered writes.
    pub(super) fn begin(&mut self, node: NodeId) -> Option<(Arc<SharedSlots>, BTreeSet<Slot>)> {
        let peer = self.peers.get_mut(&node)?;
        peer.started_with = peer.incarnation;
        peer.is_requested = false;
        Some((Arc::clone(&peer.shared), std::mem::take(&mut peer.missed)))
    }

    /// Records the end of a session and schedules the next one. Returns whether to tell the peer that it has completed.
    pub(super) fn end(
        &mut self,
        now: Moment,
        node: NodeId,
        end: SessionResult,
        differing: u64,
        dirty: BTreeSet<Slot>,
        rng: &mut Rng,
    ) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else { return false };
        let mut is_reported = false;
        if matches!(end, SessionResult::Failed | SessionResult::Busy) {
            peer.dirty.extend(dirty);
        } else {
            peer.compared_with = peer.started_with;
            if peer.compared_with.is_some() {
                is_reported = self.unrepaired.remove(&node) | std::mem::take(&mut peer.is_awaited);
            }
            peer.differing = differing;
            peer.dirty = dirty;
            peer.retry = RETRY_MIN;
        }
        planted!(RequestedSessionForgotten => peer.is_requested = false);
        let pause = match end {
            SessionResult::Equal | SessionResult::Unmoved if peer.is_requested => AFTER_TRANSFER,
            SessionResult::Equal | SessionResult::Unmoved => {
                // Add jitter, so that different pairs of nodes do not run in lockstep.
                let eighth = u64::try_from(self.cycle.as_millis()).unwrap_or(u64::MAX) / 8;
                self.cycle - millis((0, eighth), rng)
            }
            SessionResult::Moved => AFTER_TRANSFER,
            SessionResult::Busy => millis(AFTER_BUSY_MS, rng),
            SessionResult::Failed => {
                let pause = peer.retry;
                peer.retry = (peer.retry * 2).min(self.cycle);
                pause
            }
        };
        peer.due = now + pause;
        self.update_earliest();
        is_reported
    }

    /// The peers with which this node initiates sessions. Each comes with its incarnation if a session has
    /// both started and completed since the peer last became reachable.
    pub(super) fn compared(&self) -> impl Iterator<Item = (NodeId, Option<Incarnation>)> {
        self.peers
            .iter()
            .filter(|(_, peer)| peer.is_initiator)
            .map(|(node, peer)| (*node, peer.compared_with))
    }

    /// Slots that may differ between this node and a peer.
    pub(super) fn dirty(&self) -> impl Iterator<Item = Slot> {
        self.peers.values().flat_map(|peer| peer.missed.iter().chain(&peer.dirty).copied())
    }

    /// The number of slots that differed in the last session, summed over the peers for which this node is
    /// the initiator.
    pub(super) fn differing(&self) -> u64 {
        self.peers.values().map(|peer| peer.differing).sum()
    }
}

fn millis((least, most): (u64, u64), rng: &mut Rng) -> Duration {
    Duration::from_millis(rng.between(least, most))
}
