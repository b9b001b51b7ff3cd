//! Combines a node's roles in ring changes: voter, leader and joining node.

use starling_core::id::{Actor, NodeId};
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::edit::{BadEdit, RingEdit};
use starling_core::ring::entry::{Entry, Phase};
use starling_core::ring::member::RingMember;
use starling_core::ring::version::{BadRingChange, RingVersion, VersionedRing};
use starling_core::ring::view::RingView;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Health, Problem, Reason};
use starling_core::wire::ring::{GenerationDigest, RingMessage, RingWait};
use starling_core::wire::ring_request::{EDITS_MAX, RingAnswer, RingRequest};
use xxhash_rust::xxh3::xxh3_64;

use super::agreement::{Agreement, SavedRing};
use super::env::{Effect, LeaderEnv, PersistToken, RingEnv};
use super::guards;
use super::joiner::{Joiner, namesake};
use super::leader::ChangeLeader;
use super::progress::ProgressReport;
use crate::membership::Membership;

/// Owns the ring version in effect on a node, and everything that leads to the next one. It does no I/O; the
/// caller executes its [`Effect`]s.
#[derive(Debug)]
pub struct RingManager {
    own: NodeId,
    /// Consensus on ring versions; `None` until the node knows a bootstrapped cluster.
    agreement: Option<Agreement>,
    /// The persisted state that `agreement` resumes from.
    saved: SavedRing,
    leader: ChangeLeader,
    joiner: Joiner,
}

impl RingManager {
    /// Creates the state at startup. `wants_to_join` says whether the node asks to join while it is outside
    /// the ring.
    #[must_use]
    pub fn new(own: NodeId, saved: SavedRing, wants_to_join: bool) -> RingManager {
        RingManager {
            own,
            agreement: None,
            saved,
            leader: ChangeLeader::default(),
            joiner: Joiner::new(wants_to_join),
        }
    }

    /// Starts the ring agreement, once the initial members are known.
    pub fn begin(&mut self, membership: &Membership, actor: Actor) {
        let Some(cluster) = membership.cluster().filter(|_| self.agreement.is_none()) else { return };
        let Ok(first) = cluster.first_ring() else { return };
        let saved = std::mem::take(&mut self.saved);
        self.agreement = Some(Agreement::new(self.own, first, saved, actor, Rng::from_number(actor.0)));
    }

    /// The ring version in effect; `None` until the node belongs to a cluster.
    #[must_use]
    pub fn current(&self) -> Option<&VersionedRing> {
        self.agreement.as_ref().map(Agreement::newest)
    }

    /// The ring version in effect, if the ring has changed since bootstrap.
    #[must_use]
    pub fn changed(&self) -> Option<&VersionedRing> {
        self.current().filter(|ring| ring.version() > RingVersion::FIRST)
    }

    /// Computes the placement under the version in effect; `None` until all initial members are known.
    #[must_use]
    pub fn build_view(&self, membership: &Membership, before: Option<&RingView>) -> Option<RingView> {
        let cluster = membership.cluster()?;
        let Some(ring) = self.changed() else {
            let entries = membership.ring_entries().initial(&cluster.initial_members);
            return RingView::build(cluster.id, cluster.replicas, &entries);
        };
        let amnesia = |node| membership.ring_entries().amnesia_of(node);
        if let Some(view) = before.filter(|view| view.is_current(ring.version(), amnesia)) {
            return Some(view.clone());
        }
        Some(RingView::of_version(cluster.id, cluster.replicas, ring, amnesia))
    }

    /// Whether the node has lost its disk and has not yet recovered its Paxos promises.
    #[must_use]
    pub fn has_forgotten_votes(&self) -> bool {
        self.agreement.as_ref().map_or(self.saved.has_forgotten, Agreement::has_forgotten_votes)
    }

    /// The free disk space that this node needs, if it is being refused admission for lack of it.
    #[must_use]
    pub fn space_needed_to_join(&self, now: Moment) -> Option<u64> {
        self.current().filter(|ring| !ring.concerns(self.own)).and(self.joiner.space_needed(now))
    }

    /// Whether this node is outside the ring, and would be admitted without an operator's help.
    #[must_use]
    pub fn awaits_admission(&self, now: Moment) -> bool {
        let own = self.own;
        let is_eligible = |ring: &VersionedRing| {
            !ring.members().contains(own) && !ring.is_retired(own) && !ring.is_on_hold(own)
        };
        self.joiner.wants_to_join
            && self.current().is_none_or(is_eligible)
            && self.space_needed_to_join(now).is_none()
    }

    /// Whether the node has a proposal in flight.
    #[must_use]
    pub fn is_proposing(&self) -> bool {
        self.agreement.as_ref().is_some_and(Agreement::is_proposing)
    }

    /// The members that an operator has declared lost, in the ring or in a pending edit.
    pub fn given_up(&self) -> impl Iterator<Item = NodeId> {
        let in_ring = self.current().into_iter().flat_map(|ring| ring.given_up().iter().copied());
        in_ring.chain(self.leader.given_up())
    }

    /// The nodes that are down, never joined the ring, and have a name that now belongs to a ring member.
    /// This happens when a node loses its disk and comes back with a new id.
    #[must_use]
    pub fn replaced_nodes(&self, membership: &Membership) -> Vec<NodeId> {
        let Some(ring) = self.changed() else { return Vec::new() };
        let is_replaced = |entry: &&Entry| {
            has_never_joined(ring, entry, membership.health(entry.id))
                && namesake(membership, ring, &entry.name).is_some()
        };
        membership.table().entries().filter(is_replaced).map(|entry| entry.id).collect()
    }

    /// Reports that the node has started to use a new version.
    pub fn on_new_version(&mut self) {
        self.leader.on_new_version();
    }

    /// When to call [`tick_agreement`](RingManager::tick_agreement).
    #[must_use]
    pub fn agreement_deadline(&self) -> Moment {
        self.agreement.as_ref().map_or(Moment::NEVER, Agreement::next_deadline)
    }

    /// Runs the timers of the agreement.
    pub fn tick_agreement(&mut self, env: &RingEnv<'_>, out: &mut Vec<Effect>) {
        if let Some(agreement) = self.updated_agreement(env, out) {
            agreement.tick(env.now, out);
        }
    }

    /// When to call [`tick_change`](RingManager::tick_change).
    #[must_use]
    pub fn change_deadline(&self, view: &RingView) -> Moment {
        let Some(ring) = self.current() else { return Moment::NEVER };
        // The leader has nothing to do until the node uses the newest version.
        let leader =
            if view.version() == ring.version() { self.leader.next_deadline(ring) } else { Moment::NEVER };
        self.joiner.next_deadline(self.own, ring).min(leader)
    }

    /// Asks to join, or advances the ring change if this node is the leader. `report` is this node's own
    /// progress.
    pub fn tick_change(
        &mut self,
        view: &RingView,
        report: ProgressReport,
        env: &RingEnv<'_>,
        out: &mut Vec<Effect>,
    ) {
        let Some(agreement) = &self.agreement else { return };
        let (own, ring, now, membership) = (self.own, agreement.newest(), env.now, env.membership);
        if now >= self.joiner.next_deadline(own, ring)
            && let Some(member) = self.joiner.tick(ring, agreement.has_forgotten_votes(), env, out)
        {
            return out.push(Effect::NameTaken(member));
        }
        if view.version() != ring.version() || now < self.leader.next_deadline(ring) {
            return;
        }
        self.leader.on_progress(now, own, report);
        let (next, questions) = self.leader.tick(&LeaderEnv {
            now,
            own,
            ring,
            view,
            disk: env.disk,
            access: env.access,
            is_reachable: &|node| membership.is_reachable(node),
            is_gone: &|node| membership.is_gone(node),
            newcomer: &|node| newcomer(env, ring, node),
        });
        out.extend(questions.into_iter().map(|(to, message)| Effect::Send { to, message }));
        if let Some(next) = next {
            self.propose(next, env, out);
        }
    }

    /// Handles a message from another node.
    pub fn handle(&mut self, from: NodeId, message: RingMessage, env: &RingEnv<'_>, out: &mut Vec<Effect>) {
        match &message {
            RingMessage::Wait { reason } => return self.joiner.on_wait(env.now, reason, env.membership, out),
            RingMessage::Request { .. } | RingMessage::AcceptDelta { .. } if !env.is_confirmed => return,
            RingMessage::NeedsSpace { free_bytes } => {
                return self.joiner.on_needs_space(*free_bytes, env, out);
            }
            RingMessage::Join { disk, unreached, .. } => self.on_join(env.now, from, *disk, unreached, out),
            &RingMessage::Progress { version, is_done, blocked_by, ref unreached, .. } => {
                let report = ProgressReport { version, is_done, blocked_by, unreached: unreached.clone() };
                return self.leader.on_progress(env.now, from, report);
            }
            _ => {}
        }
        if let Some(agreement) = self.updated_agreement(env, out) {
            agreement.handle(env.now, from, message, out);
        }
    }

    /// Records a node's request to join, and tells it what the change is waiting for.
    fn on_join(
        &mut self,
        now: Moment,
        from: NodeId,
        disk: DiskSpace,
        unreached: &[NodeId],
        out: &mut Vec<Effect>,
    ) {
        self.leader.on_join(now, from, disk, unreached.to_vec());
        let Some(ring) = self.current().filter(|ring| !ring.concerns(from)) else { return };
        if let Some(free_bytes) = self.leader.space_needed_by(from) {
            return out.push(Effect::Send { to: from, message: RingMessage::NeedsSpace { free_bytes } });
        }
        let on_hold = ring.is_on_hold(from).then_some(RingWait::OnHold);
        if let Some(reason) = on_hold.or_else(|| self.leader.waits_for().cloned()) {
            out.push(Effect::Send { to: from, message: RingMessage::Wait { reason } });
        }
    }

    /// Reports that the write with this token is durable.
    pub fn persisted(&mut self, token: PersistToken, env: &RingEnv<'_>, out: &mut Vec<Effect>) {
        if let Some(agreement) = &mut self.agreement {
            agreement.persisted(env.now, token, env.membership.runs().progress(), out);
        }
    }

    /// Proposes the next ring version.
    pub fn propose(&mut self, next: VersionedRing, env: &RingEnv<'_>, out: &mut Vec<Effect>) {
        let given_up: Vec<NodeId> = self.leader.given_up().collect();
        if let Some(agreement) = self.updated_agreement(env, out).filter(|_| env.is_confirmed) {
            agreement.propose(env.now, next, &given_up, out);
        }
    }

    /// The agreement, after it has been told about the data losses that this node knows of.
    fn updated_agreement(&mut self, env: &RingEnv<'_>, out: &mut Vec<Effect>) -> Option<&mut Agreement> {
        let agreement = self.agreement.as_mut()?;
        let members = agreement.newest().members().ids();
        let bytes: Vec<u8> =
            members.flat_map(|id| env.membership.ring_entries().amnesia_of(id).to_le_bytes()).collect();
        agreement.set_generations(env.now, GenerationDigest(xxh3_64(&bytes)), out);
        Some(agreement)
    }

    /// Answers an operator's request about `ring`, the version in effect. The leader also accepts the
    /// request's edits, or returns why they are invalid.
    pub fn on_request(
        &mut self,
        (ring, view): (VersionedRing, &RingView),
        request: RingRequest,
        env: &RingEnv<'_>,
        out: &mut Vec<Effect>,
    ) -> Result<RingAnswer, Problem> {
        let leader = ChangeLeader::of(&ring, self.own, |node| env.membership.is_gone(node));
        if leader == Some(self.own) && !request.is_question() {
            let is_cancel = request.cancel == Some(ring.version());
            self.accept_edits((&ring, view), request, env)?;
            if is_cancel && let Some(next) = ring.call_off(guards::lost_members(env.access)) {
                self.leader.forget_edits();
                self.propose(next, env, out);
            }
        }
        let initial_members =
            env.membership.cluster().iter().flat_map(|cluster| cluster.initial_members.ids()).collect();
        Ok(RingAnswer { ring, leader, waits_for: self.leader.waits_for().cloned(), initial_members })
    }

    fn accept_edits(
        &mut self,
        (ring, view): (&VersionedRing, &RingView),
        request: RingRequest,
        env: &RingEnv<'_>,
    ) -> Result<(), Problem> {
        let membership = env.membership;
        let refusal = |message| Problem::new(Code::BadRequest, message);
        if request.edits.len() > EDITS_MAX {
            return Err(refusal(format!("a request can contain at most {EDITS_MAX} ring changes")));
        }
        let mut given_up = request.edits.iter().filter_map(RingEdit::given_up);
        if let Some(node) = given_up.find(|node| membership.is_reachable(*node)) {
            let name = membership.name(node).map_or_else(|| node.to_string(), ToString::to_string);
            let message = format!(
                "{name} is running, so it cannot be removed as lost; use `starling members leave {name}`"
            );
            return Err(refusal(message));
        }
        let next = |edits: &[RingEdit]| {
            guards::next_version((ring, view.ring()), env.access, edits, |node| newcomer(env, ring, node))
        };
        // Two removals may each be safe, and end all quorums together.
        let with_pending = next(&Vec::from_iter(self.leader.edits().chain(request.edits.clone())));
        let is_new = self.leader.edits().all(|edit| !request.edits.contains(&edit));
        let conflict = with_pending.err().filter(|error| is_new && matches!(error, BadEdit::TooManyLost(_)));
        match conflict.map_or_else(|| next(&request.edits), Err) {
            Ok(Some(_)) | Err(BadEdit::Change(BadRingChange::UnderWay))
                if !ring.was_called_off_since(request.since) =>
            {
                self.leader.on_edits(env.now, request.edits);
            }
            Ok(_) | Err(BadEdit::Change(BadRingChange::UnderWay)) => {}
            Err(error @ BadEdit::CannotJoin(_)) => {
                return Err(refusal(error.to_string()).because(Reason::CannotJoin));
            }
            Err(error) => return Err(refusal(error.to_string())),
        }
        Ok(())
    }
}

/// Whether a node is down and has never been in the ring. The ring may list a member before its gossiped
/// entry says so.
fn has_never_joined(ring: &VersionedRing, entry: &Entry, health: Option<Health>) -> bool {
    let is_down = matches!(health, Some(Health::Down | Health::Stopped));
    is_down && entry.phase < Phase::FOUNDED && !ring.concerns(entry.id)
}

/// The placement data for a joining node; `None` if it may not join.
fn newcomer(env: &RingEnv<'_>, ring: &VersionedRing, node: NodeId) -> Option<RingMember> {
    let may_join = !ring.is_retired(node) && guards::has_valid_key(node, ring, env.access);
    let entry = env.membership.entry(node).filter(|_| may_join)?;
    namesake(env.membership, ring, &entry.name).is_none().then(|| RingMember::from(entry))
}

#[cfg(test)]
mod tests {
    use starling_core::ring::version::RingMembers;

    use super::*;
    use crate::membership::testing::entry;

    #[test]
    fn ring_member_with_a_stale_entry_counts_as_joined() {
        let ring = VersionedRing::bootstrapped(RingMembers::of_ids([1]));
        assert!(!has_never_joined(&ring, &entry(1), Some(Health::Down)));
        assert!(has_never_joined(&ring, &entry(2), Some(Health::Down)));
        assert!(!has_never_joined(&ring, &entry(2), Some(Health::Suspect)));
    }
}
