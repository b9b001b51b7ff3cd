//! Connects [ring changes](crate::ring_change) to the rest of the node: routes their messages,
//! timers and writes, and notifies the other components when placement changes.

use std::sync::Arc;

use starling_core::access::Snapshot;
use starling_core::id::NodeId;
use starling_core::ring::version::{RingStage, RingVersion, VersionedRing};
use starling_core::ring::view::RingView;
use starling_core::time::{Moment, Now};
use starling_core::wire::client::{Answer, Code, Problem};
use starling_core::wire::peer::{PeerMessage, PeerRefusal};
use starling_core::wire::ring::RingMessage;
use starling_core::wire::ring_request::RingRequest;

use super::{Node, RunState};
use crate::disk_tracker::SyncWaiter;
use crate::output::{Notice, Output, Suspension};
use crate::recovery::Event;
use crate::repair::handover::offers;
use crate::ring_change::{Effect, ProgressReport, RingEnv, RingManager};

impl Node {
    /// The ring version in effect on this node; `None` until it belongs to a cluster.
    #[must_use]
    pub fn ring(&self) -> Option<&VersionedRing> {
        self.ring.current()
    }

    /// Tells a peer the access list in effect, which limits its ring changes. Call it after every change of the list.
    pub fn set_access_list(&mut self, list: Arc<Snapshot>) {
        self.access = Some(list);
    }

    /// Whether this node has lost its disk and has not yet recovered its Paxos promises for the next ring
    /// version.
    #[must_use]
    pub fn has_forgotten_votes(&self) -> bool {
        self.ring.has_forgotten_votes()
    }

    /// Whether this node may take part in ring changes. The other members must first confirm that its data
    /// directory is not a stale copy, because a stale copy would be missing recent Paxos promises.
    #[must_use]
    pub fn is_ring_confirmed(&self) -> bool {
        planted!(OldCopiesChangeTheRing => return true);
        self.recovery.is_ring_confirmed(&self.membership)
    }

    /// Whether this node has a ring proposal in flight.
    #[must_use]
    pub fn is_proposing_ring(&self) -> bool {
        self.ring.is_proposing()
    }

    /// Tells the other components which slots this node has gained and lost. `before` is the previous view.
    pub(super) fn on_new_replicas(&mut self, now: Now, before: Option<&RingView>, out: &mut Vec<Output>) {
        let Some(view) = self.view.clone() else { return };
        if view.version() == RingVersion::FIRST
            || before.is_some_and(|before| before.version() == view.version())
        {
            return;
        }
        self.ring.on_new_version();
        self.writes.keyed_reads.on_ring_change(now.monotonic);
        out.extend(self.ring().map(|ring| Output::Notice(Notice::Ring(Box::new(ring.clone())))));
        let own = self.id();
        let (to_synchronise, gained) = self.synchronisation.on_ring_change(own, &view);
        let received = self.antientropy.counts().bytes_received;
        self.synchronisation.note_copying(now.monotonic, self.antientropy.unsynchronised(), received);
        let mut entries: Vec<_> = gained.into_iter().collect();
        if let Some(ring) = self.ring.current() {
            self.handover.on_ring_change(own, &view, before);
            // Hints that this node holds for a gained slot become its own records (`hint_of_a_new_replica`).
            entries.extend(self.handoff.on_ring_change(own, ring, &view));
        }
        self.disk_tracker.write_meta(entries, out);
        self.antientropy.synchronise(now.monotonic, to_synchronise);
        self.pause_or_resume_copying(now, out);
        // This node may be regaining a slot that it once owned, wrote to, and then dropped. If it kept the
        // same actor, its next write to a key would supersede its earlier writes to that key, and erase them
        // on the other replicas. So it switches to a new actor.
        let is_copying =
            before.is_some_and(|before| before.is_changing() && before.version().next() == view.version());
        if view.is_changing()
            && !is_copying
            && self.synchronisation.is_gaining()
            && self.writes.dots.has_issued()
        {
            self.replace_actor(Suspension::Routine, out);
        }
        let retired: Vec<NodeId> = self.ring().iter().flat_map(|ring| ring.retired()).collect();
        self.with_membership(now, out, |membership, effects| {
            membership.retire(now, retired.into_iter(), effects);
        });
        let is_member = self
            .ring()
            .is_some_and(|ring| *ring.stage() == RingStage::Stable && ring.members().contains(own));
        if is_member {
            self.with_membership(now, out, |membership, effects| membership.activate(now, effects));
        }
        self.retire_namesakes(now, out);
        self.finish_synchronisation(out);
    }

    /// Copies new slots only while that leaves enough disk space for clients' writes.
    pub(super) fn pause_or_resume_copying(&mut self, now: Now, out: &mut Vec<Output>) {
        let owned = self.view.as_ref().map_or(0, |view| view.ring().load(self.id())) as usize;
        let slots =
            self.synchronisation.slots_to_pause(self.disk_space, owned, self.antientropy.unsynchronised());
        if !slots.is_empty() && !self.antientropy.is_paused() {
            out.push(Output::Notice(Notice::Trouble(format!(
                "the ring change and anti-entropy are paused, because only {} MiB of disk space are free; add space, or run \
                 `starling members cancel`",
                self.disk_space.free_bytes >> 20
            ))));
        }
        self.antientropy.pause(now.monotonic, slots);
    }

    /// Stops this node if it has left the ring and its data is no longer needed. The other nodes do not wait for a
    /// released node, and refuse its late messages because those carry an older ring version.
    pub(super) fn stop_if_released(&mut self, out: &mut Vec<Output>) {
        let ring = self.ring().filter(|ring| ring.is_released(self.id()));
        if let Some(is_lost) = ring.map(|ring| ring.is_lost(self.id())) {
            self.stop_with(Notice::Retired { has_handed_over: !is_lost }, out);
        }
    }

    /// This node's report to the leader of ring changes.
    fn ring_progress(&mut self, out: &mut Vec<Output>) -> Option<ProgressReport> {
        let version = self.view.as_ref()?.version();
        if self.ring().is_some_and(|ring| ring.is_retired(self.id())) {
            return Some(ProgressReport {
                version,
                is_done: self.hints().has_none(),
                blocked_by: None,
                unreached: Vec::new(),
            });
        }
        self.finish_synchronisation(out);
        let unsynchronised = self.antientropy.unsynchronised();
        let view = self.view.as_ref()?;
        let is_done = self.synchronisation.is_done(view, unsynchronised)
            && self.is_ring_confirmed()
            && !self.rebuilds_last_replica(view);
        Some(ProgressReport::new(self.id(), view, is_done, |node| self.membership.is_reachable(node)))
    }

    /// Whether the change makes this node the only replica of a slot that it is still rebuilding. The change
    /// has to wait, because afterwards there would be no replica left to rebuild the slot from
    /// (`last_replica_is_rebuilding`).
    fn rebuilds_last_replica(&self, view: &RingView) -> bool {
        planted!(LastReplicaNotRebuilt => return false);
        let rebuilding = view.changed_slots() & &self.recovery.slots().incomplete();
        rebuilding.iter().any(|slot| view.next_replicas(slot) == [self.id()])
    }

    /// Durably records that this node has synchronised its slots, if it has.
    pub(super) fn finish_synchronisation(&mut self, out: &mut Vec<Output>) {
        let Some(view) = &self.view else { return };
        if let Some((number, entry)) = self.synchronisation.finish(view, self.antientropy.unsynchronised()) {
            self.disk_tracker.persist(vec![entry], SyncWaiter::Synchronised(number), out);
        }
    }

    /// When to call [`tick_ring_change`](Node::tick_ring_change); never while the node is not serving.
    pub(super) fn ring_change_deadline(&self) -> Moment {
        let view = self.view.as_ref().filter(|_| self.run_state == RunState::Running);
        view.map_or(Moment::NEVER, |view| self.ring.change_deadline(view))
    }

    pub(super) fn tick_ring_change(&mut self, now: Now, out: &mut Vec<Output>) {
        if let (Some(report), Some(view)) = (self.ring_progress(out), self.view.clone()) {
            self.with_ring(now, out, |ring, env, effects| ring.tick_change(&view, report, env, effects));
        }
    }

    /// Retires each node that is down, never joined the ring, and has been replaced by a member with the same
    /// name.
    pub(super) fn retire_namesakes(&mut self, now: Now, out: &mut Vec<Output>) {
        let replaced = self.ring.replaced_nodes(&self.membership);
        if !replaced.is_empty() {
            self.with_membership(now, out, |membership, effects| {
                membership.retire(now, replaced.into_iter(), effects);
            });
        }
    }

    pub(super) fn on_ring_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: RingMessage,
        out: &mut Vec<Output>,
    ) {
        match message {
            RingMessage::AskProgress { version: asked } => {
                if let Some(ProgressReport { version, is_done, blocked_by, unreached }) =
                    self.ring_progress(out)
                {
                    let progress = self.membership.runs().progress();
                    let message = RingMessage::Progress { version, is_done, blocked_by, unreached, progress };
                    self.send(from, PeerMessage::Ring(message), out);
                }
                // Compare ring versions too, because either the sender or this node may have missed some.
                let message = RingMessage::Newest { version: asked };
                self.with_ring(now, out, |ring, env, effects| ring.handle(from, message, env, effects));
            }
            RingMessage::Offer { request, records } => {
                if let Some((_, mut env)) = self.replication_if_running(now, out) {
                    offers::on_offer(from, request, records, &mut env.node);
                }
            }
            RingMessage::Compared { request, answers, .. } => {
                if let Some((handover, mut env)) = self.hinted_handoff(now, out) {
                    handover.on_answer(from, request, &answers, &mut env);
                }
            }
            message => {
                self.with_ring(now, out, |ring, env, effects| ring.handle(from, message, env, effects))
            }
        }
    }

    pub(super) fn answer_ring_request(
        &mut self,
        now: Now,
        request: RingRequest,
        out: &mut Vec<Output>,
    ) -> Answer {
        let Some((current, view)) = self.ring().cloned().zip(self.view.clone()).filter(|_| self.is_serving())
        else {
            return Answer::Refused(Problem::new(Code::NotReady, self.why_not_serving()));
        };
        match self.with_ring(now, out, |ring, env, effects| {
            ring.on_request((current, &view), request, env, effects)
        }) {
            Ok(answer) => Answer::Ring(answer),
            Err(problem) => Answer::Refused(problem),
        }
    }

    /// Sends this node's ring version to a peer, if this node has just refused the peer's request because
    /// their slot digests differ. The cause may be that one of the two nodes has missed ring versions.
    pub(super) fn send_ring_version(&self, to: NodeId, answers_from: usize, out: &mut Vec<Output>) {
        let is_other_ring = |output: &Output| {
            let Output::Send { message: PeerMessage::Refused { reason, .. }, .. } = output else {
                return false;
            };
            matches!(reason, PeerRefusal::OtherRing(_))
        };
        if let Some(version) = self.ring.changed().map(VersionedRing::version)
            && out.get(answers_from..).is_some_and(|answers| answers.iter().any(is_other_ring))
        {
            self.send(to, PeerMessage::Ring(RingMessage::Newest { version }), out);
        }
    }

    /// Sends this node's ring version to a removed node that has come back. Members no longer contact a
    /// removed node, so without this message it would never learn of its removal.
    pub(super) fn notify_removed_node(&self, from: NodeId, out: &mut Vec<Output>) {
        if let Some(ring) = self.ring().filter(|ring| ring.is_released(from)) {
            self.send(from, PeerMessage::Ring(RingMessage::Newest { version: ring.version() }), out);
        }
    }

    /// Calls into the ring manager and executes its effects.
    pub(super) fn with_ring<R>(
        &mut self,
        now: Now,
        out: &mut Vec<Output>,
        call: impl FnOnce(&mut RingManager, &RingEnv<'_>, &mut Vec<Effect>) -> R,
    ) -> R {
        let env = RingEnv {
            now: now.monotonic,
            membership: &self.membership,
            is_confirmed: self.is_ring_confirmed(),
            disk: self.disk_space,
            access: self.access.as_deref(),
        };
        let mut effects = Vec::new();
        let result = call(&mut self.ring, &env, &mut effects);
        for effect in effects {
            match effect {
                Effect::Send { to, message } => self.send(to, PeerMessage::Ring(message), out),
                Effect::Persist { token, entries } => {
                    self.disk_tracker.persist(entries, SyncWaiter::Ring(token.0), out);
                }
                Effect::Adopted(_) => self.update_ring(now, out),
                Effect::VoteRestored => self.notify_recovery(now, Event::RingVoteRestored, out),
                Effect::Warn(text) => out.push(Output::Notice(Notice::Trouble(text))),
                Effect::NameTaken(member) => self.stop_with(Notice::NameTaken { member }, out),
            }
        }
        result
    }
}
