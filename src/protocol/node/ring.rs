//! Connects [ring changes](crate::ring_change) to the rest of the node: routes their messages,
//! timers and writes, and notifies the other components when placement changes.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::edit::{self, BadEdit, RingEdit};
use starling_core::ring::entry::{Entry, Name, Phase, Stage};
use starling_core::ring::member::RingMember;
use starling_core::ring::version::{BadRingChange, RingStage, RingVersion, VersionedRing};
use starling_core::ring::view::RingView;
use starling_core::rng::Rng;
use starling_core::time::{Moment, Now};
use starling_core::wire::client::{Answer, Code, Health, Problem};
use starling_core::wire::peer::{PeerMessage, PeerRefusal};
use starling_core::wire::ring::{RingMessage, RingWait};
use starling_core::wire::ring_request::{EDITS_MAX, RingAnswer, RingRequest};

use super::{Node, RunState};
use crate::disk_tracker::DiskPurpose;
use crate::hints::comparison;
use crate::membership::Membership;
use crate::output::{Notice, Output};
use crate::recovery::Event;
use crate::replication::replica;
use crate::ring_change::{Agreement, ChangeLeader, Effect, LeaderEnv};
use crate::storage::op::DiskRequest;

/// How often a node outside the ring asks to join, or polls for newer ring versions.
const JOIN_EVERY: Duration = Duration::from_secs(1);

/// How often a node outside the ring reports what it is waiting for.
const WAIT_NOTICE_EVERY: Duration = Duration::from_secs(60);

/// How many members it asks. The first of them is the leader, unless this node is wrong about who is down.
const ASKED_TO_JOIN: usize = 3;

impl Node {
    /// The ring version in effect on this node; `None` until it belongs to a cluster.
    #[must_use]
    pub fn ring(&self) -> Option<&VersionedRing> {
        self.agreement.as_ref().map(Agreement::newest)
    }

    /// Whether this node has lost its disk and has not yet recovered its Paxos promises for the next ring
    /// version.
    #[must_use]
    pub fn has_forgotten_votes(&self) -> bool {
        self.agreement.as_ref().map_or(self.saved_ring.has_forgotten, Agreement::has_forgotten_votes)
    }

    /// Whether this node may take part in ring changes. The other members must first confirm that its data
    /// directory is not a stale copy, which would be missing recent promises.
    #[must_use]
    pub fn is_ring_confirmed(&self) -> bool {
        planted!(OldCopiesChangeTheRing => return true);
        self.recovery.is_ring_confirmed(&self.membership)
    }

    /// Whether this node has a ring proposal in flight.
    #[must_use]
    pub fn is_proposing_ring(&self) -> bool {
        self.agreement.as_ref().is_some_and(Agreement::is_proposing)
    }

    /// Starts the ring agreement, once the initial members are known.
    pub(super) fn begin_agreement(&mut self) {
        let Some(cluster) = self.membership.cluster().filter(|_| self.agreement.is_none()) else { return };
        let Ok(founders) = cluster.founders.ring_members() else { return };
        let first = VersionedRing::founded(founders);
        let saved = std::mem::take(&mut self.saved_ring);
        let actor = self.writes.dots.actor();
        let rng = Rng::from_number(actor.0);
        self.agreement = Some(Agreement::new(self.id(), first, saved, actor, rng));
    }

    /// The view of the ring version in effect; `None` until all initial members are known.
    pub(super) fn present_view(&self) -> Option<RingView> {
        let cluster = self.membership.cluster()?;
        let ring = self.ring().filter(|ring| ring.version() > RingVersion::FIRST);
        let Some(ring) = ring else {
            return RingView::build(cluster.id, cluster.replicas, &self.membership.founders());
        };
        let amnesia = |node| self.membership.durable_amnesia_of(node);
        Some(RingView::of_version(cluster.id, cluster.replicas, ring, amnesia))
    }

    /// Tells the other components which slots this node has gained and lost. `before` is the previous view.
    pub(super) fn on_new_owners(&mut self, now: Now, before: Option<&RingView>, out: &mut Vec<Output>) {
        let Some(view) = self.view.clone() else { return };
        if view.version() == RingVersion::FIRST
            || before.is_some_and(|before| before.version() == view.version())
        {
            return;
        }
        self.ring_leader.on_new_version();
        out.extend(self.ring().map(|ring| Output::Notice(Notice::Ring(Box::new(ring.clone())))));
        let own = self.id();
        let (to_synchronise, gained) = self.synchronisation.on_ring_change(own, &view);
        let received = self.antientropy.counts().bytes_received;
        self.synchronisation.note_copying(now.monotonic, self.antientropy.unsynchronised(), received);
        let mut entries: Vec<_> = gained.into_iter().collect();
        entries.extend(self.hints.on_ring_change(own, &view, before));
        self.hint_holders.ignore_earlier_answers();
        if view.is_changing() {
            // Nodes gain and lose copies of these slots during the change. Treat every member as a hint
            // holder, so that no tombstone is collected until each has confirmed that it holds no leftover
            // records.
            let mut slots = view.changed_slots();
            slots.retain(|slot| view.ring().owns(own, slot) || view.next_owners(slot).contains(&own));
            entries.push(self.hint_holders.suspect_members(&slots, &view));
        } else if let Some(ring) = self.agreement.as_ref().map(Agreement::newest) {
            entries.extend(self.hint_holders.release(|node| ring.is_released(node)));
        }
        if !entries.is_empty() {
            self.disk_tracker.ask(DiskPurpose::RemoveHintHolders, DiskRequest::Meta { entries }, out);
        }
        self.antientropy.synchronise(now.monotonic, to_synchronise);
        // This node may have written to a gained slot when it last stored it, and has since dropped those
        // records. Under the same actor, its next write would supersede those writes and erase them on the
        // other replicas.
        let is_copying =
            before.is_some_and(|before| before.is_changing() && before.version().next() == view.version());
        if view.is_changing()
            && !is_copying
            && self.synchronisation.is_gaining()
            && self.writes.dots.has_issued()
        {
            self.replace_actor(out);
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

    /// Stops this node if it has left the ring and its data is no longer needed.
    pub(super) fn end_if_released(&mut self, out: &mut Vec<Output>) {
        let ring = self.ring().filter(|ring| ring.is_released(self.id()));
        if let Some(is_lost) = ring.map(|ring| ring.is_lost(self.id())) {
            self.stop_with(Notice::Retired { has_handed_over: !is_lost }, out);
        }
    }

    /// This node's progress report: its ring version, and whether it has finished its work for that version.
    fn ring_progress(&mut self, out: &mut Vec<Output>) -> Option<(RingVersion, bool)> {
        let version = self.view.as_ref()?.version();
        if self.ring().is_some_and(|ring| ring.is_retired(self.id())) {
            return Some((version, self.hints.has_none()));
        }
        self.finish_synchronisation(out);
        let unsynchronised = self.antientropy.unsynchronised();
        let is_done = self.synchronisation.is_done(self.view.as_ref()?, unsynchronised);
        Some((version, is_done && self.is_ring_confirmed()))
    }

    /// Durably records that this node has synchronised its slots, if it has.
    pub(super) fn finish_synchronisation(&mut self, out: &mut Vec<Output>) {
        let Some(view) = &self.view else { return };
        if let Some((number, entry)) = self.synchronisation.finish(view, self.antientropy.unsynchronised()) {
            let request = DiskRequest::Meta { entries: vec![entry] };
            self.disk_tracker.ask(DiskPurpose::Synchronised(number), request, out);
        }
    }

    /// When to call [`tick_ring_change`](Node::tick_ring_change).
    pub(super) fn ring_change_deadline(&self) -> Moment {
        let Some(ring) = self.ring().filter(|_| self.run_state == RunState::Running) else {
            return Moment::NEVER;
        };
        let join_at = if ring.concerns(self.id()) { Moment::NEVER } else { self.next_join_at };
        join_at.min(self.ring_leader.next_deadline(ring))
    }

    fn asks_to_join(&self, ring: &VersionedRing) -> bool {
        self.wants_to_join && !ring.concerns(self.id()) && !ring.is_retired(self.id())
    }

    /// Asks to join, or advances the ring change if this node is the leader.
    pub(super) fn tick_ring_change(&mut self, now: Now, out: &mut Vec<Output>) {
        let progress = self.ring_progress(out);
        let (Some(ring), Some(view)) = (self.ring().cloned(), self.view.clone()) else { return };
        if now.monotonic >= self.next_join_at && !ring.concerns(self.id()) {
            self.next_join_at = now.monotonic + JOIN_EVERY;
            if self.asks_to_join(&ring)
                && let Some(member) = namesake(&self.membership, &ring, &self.membership.own().name)
            {
                return self.stop_with(Notice::NameTaken { member }, out);
            }
            if !self.wants_to_join && !ring.is_retired(self.id()) && !self.has_forgotten_votes() {
                self.on_wait(now, &RingWait::Command, out);
            }
            // Use the gossiped entries: the members of this node's ring version may all have left since.
            let is_active = |entry: &&Entry| entry.phase.stage == Stage::Active;
            let active = self.membership.entries().filter(is_active).map(|entry| entry.id);
            let others = active.filter(|node| *node != self.id() && !self.membership.is_gone(*node));
            for member in others.take(ASKED_TO_JOIN) {
                let version = ring.version();
                let message = match self.asks_to_join(&ring) {
                    true => RingMessage::Join { version },
                    false => RingMessage::Newest { version },
                };
                self.send(member, PeerMessage::Ring(message), out);
            }
        }
        if view.version() != ring.version() || now.monotonic < self.ring_leader.next_deadline(&ring) {
            return;
        }
        let own = self.id();
        if let Some((version, is_done)) = progress {
            self.ring_leader.on_progress(now.monotonic, own, version, is_done);
        }
        let membership = &self.membership;
        let newcomer = |node: NodeId| newcomer(membership, &ring, node);
        let (next, questions) = self.ring_leader.tick(&LeaderEnv {
            now: now.monotonic,
            own,
            ring: &ring,
            view: &view,
            is_reachable: &|node| membership.is_reachable(node),
            is_gone: &|node| membership.is_gone(node),
            newcomer: &newcomer,
        });
        for (to, question) in questions {
            self.send(to, PeerMessage::Ring(question), out);
        }
        if let Some(next) = next {
            self.propose_ring(now, next, out);
        }
    }

    /// Retires down nodes that never joined the ring and whose name now belongs to a member. Such a node lost
    /// its disk and came back with a new id.
    pub(super) fn retire_namesakes(&mut self, now: Now, out: &mut Vec<Output>) {
        let Some(ring) = self.ring().filter(|ring| ring.version() > RingVersion::FIRST) else { return };
        let membership = &self.membership;
        let is_replaced = |entry: &&Entry| {
            has_never_joined(ring, entry, membership.health(entry.id))
                && namesake(membership, ring, &entry.name).is_some()
        };
        let replaced: Vec<NodeId> = membership.entries().filter(is_replaced).map(|entry| entry.id).collect();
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
                if let Some((version, is_done)) = self.ring_progress(out) {
                    let progress = self.membership.progress();
                    let message = RingMessage::Progress { version, is_done, progress };
                    self.send(from, PeerMessage::Ring(message), out);
                }
                // Either node may have missed ring versions.
                self.with_agreement(now, out, |agreement, effects| {
                    let message = RingMessage::Newest { version: asked };
                    agreement.handle(now.monotonic, from, message, effects);
                });
            }
            RingMessage::Offer { request, records } => {
                if let Some((_, mut env)) = self.replication_if_running(now, out) {
                    replica::on_offer(from, request, records, &mut env);
                }
            }
            RingMessage::Wait { reason } => self.on_wait(now, &reason, out),
            RingMessage::Compared { request, answers, .. } => {
                if let Some(mut env) = self.hinted_handoff(now, out) {
                    comparison::on_answer(from, request, &answers, &mut env);
                }
            }
            RingMessage::Request { .. } if !self.is_ring_confirmed() => {}
            message => {
                match message {
                    RingMessage::Join { .. } => self.on_join(now, from, out),
                    RingMessage::Progress { version, is_done, .. } => {
                        self.ring_leader.on_progress(now.monotonic, from, version, is_done);
                    }
                    _ => {}
                }
                self.with_agreement(now, out, |agreement, effects| {
                    agreement.handle(now.monotonic, from, message, effects);
                });
            }
        }
    }

    /// Records a node's request to join, and tells it what the change is waiting for.
    fn on_join(&mut self, now: Now, from: NodeId, out: &mut Vec<Output>) {
        self.ring_leader.on_join(now.monotonic, from);
        let Some(ring) = self.ring().filter(|ring| !ring.concerns(from)) else { return };
        let on_hold = ring.is_on_hold(from).then_some(RingWait::OnHold);
        if let Some(reason) = on_hold.or_else(|| self.ring_leader.waits_for().cloned()) {
            self.send(from, PeerMessage::Ring(RingMessage::Wait { reason }), out);
        }
    }

    /// Tells the operator why this node stores no slots yet.
    fn on_wait(&mut self, now: Now, reason: &RingWait, out: &mut Vec<Output>) {
        let is_brief = matches!(reason, RingWait::FurtherNewcomers | RingWait::Copying(_));
        if !is_brief && now.monotonic >= self.next_wait_notice {
            // The operator configured this behaviour, so one notice is enough.
            let is_wanted = *reason == RingWait::Command;
            self.next_wait_notice = if is_wanted { Moment::NEVER } else { now.monotonic + WAIT_NOTICE_EVERY };
            let name =
                |node| self.membership.name(node).map_or_else(|| node.to_string(), ToString::to_string);
            let text = format!("this node serves requests, but stores no slots yet: {}", reason.text(name));
            out.push(Output::Notice(Notice::Trouble(text)));
        }
    }

    /// Answers a client's ring request. If this node is the leader, it also accepts the operator's edits.
    pub(super) fn answer_ring_request(
        &mut self,
        now: Now,
        request: RingRequest,
        out: &mut Vec<Output>,
    ) -> Answer {
        let refuse = |code, message: String| Answer::Refused(Problem::new(code, message));
        let Some(ring) = self.ring().cloned().filter(|_| self.is_serving()) else {
            return refuse(Code::NotReady, self.why_not_ready());
        };
        let membership = &self.membership;
        let leader = ChangeLeader::of(&ring, self.id(), |node| membership.is_gone(node));
        if leader == Some(self.id()) && !request.is_question() {
            if request.edits.len() > EDITS_MAX {
                return refuse(
                    Code::BadRequest,
                    format!("a request can contain at most {EDITS_MAX} ring changes"),
                );
            }
            let mut given_up = request.edits.iter().filter_map(RingEdit::given_up);
            if let Some(node) = given_up.find(|node| membership.is_reachable(*node)) {
                let name = membership.name(node).map_or_else(|| node.to_string(), ToString::to_string);
                let message = format!(
                    "{name} is running, so it cannot be removed as lost; use `starling members leave {name}`"
                );
                return refuse(Code::BadRequest, message);
            }
            match edit::apply(&ring, &request.edits, |node| newcomer(membership, &ring, node)) {
                Ok(Some(_)) | Err(BadEdit::Change(BadRingChange::UnderWay))
                    if !ring.was_called_off_since(request.since) =>
                {
                    self.ring_leader.on_edits(now.monotonic, request.edits);
                }
                Ok(_) | Err(BadEdit::Change(BadRingChange::UnderWay)) => {}
                Err(error) => return refuse(Code::BadRequest, error.to_string()),
            }
            if request.cancel == Some(ring.version())
                && let Some(next) = ring.call_off()
            {
                self.ring_leader.forget_edits();
                self.propose_ring(now, next, out);
            }
        }
        Answer::Ring(RingAnswer { ring, leader, waits_for: self.ring_leader.waits_for().cloned() })
    }

    pub(super) fn propose_ring(&mut self, now: Now, next: VersionedRing, out: &mut Vec<Output>) {
        if !self.is_ring_confirmed() {
            return;
        }
        let given_up: Vec<NodeId> = self.ring_leader.given_up().collect();
        self.with_agreement(now, out, |agreement, effects| {
            agreement.propose(now.monotonic, next, &given_up, effects);
        });
    }

    pub(super) fn agreement_deadline(&self) -> Moment {
        self.agreement.as_ref().map_or(Moment::NEVER, Agreement::next_deadline)
    }

    /// Sends this node's ring version to a peer whose request was refused for a digest mismatch, since either
    /// node may have missed versions.
    pub(super) fn tell_ring_version(&self, to: NodeId, answers_from: usize, out: &mut Vec<Output>) {
        let is_other_ring = |output: &Output| {
            let Output::Send { message: PeerMessage::Refused { reason, .. }, .. } = output else {
                return false;
            };
            matches!(reason, PeerRefusal::OtherRing(_))
        };
        let version = self.ring().map(VersionedRing::version).filter(|version| *version > RingVersion::FIRST);
        if let Some(version) = version
            && out.get(answers_from..).is_some_and(|answers| answers.iter().any(is_other_ring))
        {
            self.send(to, PeerMessage::Ring(RingMessage::Newest { version }), out);
        }
    }

    /// Sends this node's ring version to a removed node that has come back. Members do not otherwise contact
    /// it, so it would never learn of its removal.
    pub(super) fn tell_removed_node(&self, from: NodeId, out: &mut Vec<Output>) {
        if let Some(ring) = self.ring().filter(|ring| ring.is_released(from)) {
            self.send(from, PeerMessage::Ring(RingMessage::Newest { version: ring.version() }), out);
        }
    }

    /// Calls into the ring agreement, if it has started, and executes its effects.
    pub(super) fn with_agreement(
        &mut self,
        now: Now,
        out: &mut Vec<Output>,
        act: impl FnOnce(&mut Agreement, &mut Vec<Effect>),
    ) {
        let mut effects = Vec::new();
        if let Some(agreement) = &mut self.agreement {
            act(agreement, &mut effects);
        }
        for effect in effects {
            match effect {
                Effect::Send { to, message } => self.send(to, PeerMessage::Ring(message), out),
                Effect::Persist { token, entries } => {
                    let request = DiskRequest::Meta { entries };
                    self.disk_tracker.ask(DiskPurpose::Ring(token.0), request, out);
                }
                Effect::Adopted(_) => self.update_ring(now, out),
                Effect::VoteRestored => self.tell_recovery(now, Event::RingVoteRestored, out),
            }
        }
    }
}

/// Whether a node is down and has never been in the ring. The ring may list a member before its gossiped
/// entry says so.
fn has_never_joined(ring: &VersionedRing, entry: &Entry, health: Option<Health>) -> bool {
    let is_down = matches!(health, Some(Health::Down | Health::Stopped));
    is_down && entry.phase < Phase::FOUNDED && !ring.concerns(entry.id)
}

/// The placement data for a joining node; `None` if it may not join.
fn newcomer(membership: &Membership, ring: &VersionedRing, node: NodeId) -> Option<RingMember> {
    let entry = membership.entry(node).filter(|_| !ring.is_retired(node))?;
    namesake(membership, ring, &entry.name).is_none().then(|| RingMember::from(entry))
}

/// The ring member with this name. Retired entries are skipped, because a new node may have an old ring
/// version whose members have since left.
fn namesake(membership: &Membership, ring: &VersionedRing, name: &Name) -> Option<NodeId> {
    let has_name = |member: &NodeId| {
        let entry = membership.entry(*member);
        entry.is_some_and(|entry| entry.name == *name && entry.phase < Phase::RETIRED)
    };
    ring.members().ids().find(has_name)
}

#[cfg(test)]
mod tests {
    use starling_core::ring::version::RingMembers;

    use super::*;
    use crate::membership::testing::entry;

    #[test]
    fn ring_member_with_a_stale_entry_counts_as_joined() {
        let ring = VersionedRing::founded(RingMembers::new(vec![RingMember::new(NodeId(1))]).unwrap());
        assert!(!has_never_joined(&ring, &entry(1), Some(Health::Down)));
        assert!(has_never_joined(&ring, &entry(2), Some(Health::Down)));
        assert!(!has_never_joined(&ring, &entry(2), Some(Health::Suspect)));
    }
}
