//! Consensus on the sequence of ring versions, with one Paxos instance per version.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use starling_core::codec::{self, DecodeError};
use starling_core::consensus::{
    Ballot, BallotIssuer, Proposal, Proposer, Request, Response, VoteRecovery, Voter,
};
use starling_core::id::{Actor, NodeId};
use starling_core::ring::member::RingMember;
use starling_core::ring::version::{RingDelta, RingVersion, VersionedRing};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::boot::LogProgress;
use starling_core::wire::ring::{GenerationDigest, RingMessage};
use starling_storage::op::{MetaEntry, MetaKey};

use super::env::{Effect, PersistToken};

/// How often a node gossips its latest version number, so that a node that missed a version soon finds out.
const GOSSIP_PERIOD: Duration = Duration::from_secs(1);

/// How many versions a node retains for peers that are behind. One ring change takes three versions.
const VERSIONS_KEPT: u64 = 64;

/// The maximum number of versions per message.
const VERSIONS_PER_MESSAGE: usize = 16;

/// One node's part in choosing and distributing ring versions.
///
/// Version n + 1 is chosen by one instance of [Paxos](starling_core::consensus) among the members of
/// version n. A member votes only on the version that follows its latest, and only for a valid successor. So
/// each version number has exactly one ring, and no member skips a version.
///
/// A member that loses its disk forgets its promises, so they must stop counting. A voter therefore promises
/// only if it knows of the same data losses as the proposer, and a proposer that learns of another loss
/// starts phase 1 again; see [`set_generations`](Agreement::set_generations). Otherwise, two rings could be chosen
/// as one version (`forgotten_promise`). The rule is sufficient because every majority that includes the forgotten
/// promise also includes a member that replied to the vote recovery, and so knows of the loss.
///
/// # Contract
/// As for [`Membership`](crate::membership::Membership): call [`tick`](Agreement::tick) once
/// [`next_deadline`](Agreement::next_deadline) has passed, and call [`persisted`](Agreement::persisted) in
/// request order. Messages may be lost, duplicated, delayed and reordered.
#[derive(Debug)]
pub struct Agreement {
    own: NodeId,
    /// The most recently adopted versions; never empty. The latest is in effect.
    adopted: BTreeMap<RingVersion, VersionedRing>,
    /// Chosen versions that are waiting to be adopted. The first is being written.
    adopting: VecDeque<VersionedRing>,
    /// This node's acceptor state for the next version.
    voter: Voter<VersionedRing>,
    proposer: Option<Proposer<VersionedRing>>,
    /// The voters of the latest proposal, and its quorum size.
    voters: (Vec<NodeId>, usize),
    ballots: BallotIssuer,
    generations: GenerationDigest,
    /// The action to take when each pending write becomes durable.
    writes: BTreeMap<PersistToken, AfterWrite>,
    last_write: u64,
    next_gossip: Moment,
    /// Set from the loss of this node's disk until it finds a version for which nothing has been accepted. The
    /// recovery is for the next version.
    forgotten: Option<VoteRecovery<VersionedRing>>,
    rng: Rng,
}

#[derive(Debug)]
enum AfterWrite {
    /// Reply to a proposer.
    Respond { to: NodeId, version: RingVersion, response: Box<Response<VersionedRing>> },
    /// Adopt the first of the versions in `adopting`.
    Adopt,
    /// Report that the acceptor state is restored. Replies to proposers need not wait for this, because each
    /// reply waits for a write of its own, which comes later in the log.
    Vote,
}

/// The durable state of the agreement. The default describes a node that knows only version 1.
#[derive(Debug, Default)]
pub struct SavedRing {
    adopted: BTreeMap<RingVersion, VersionedRing>,
    voter: Voter<VersionedRing>,
    /// Whether the node has lost its record of what it promised and accepted.
    pub has_forgotten: bool,
}

impl SavedRing {
    /// The state of a member that has lost its disk, and the metadata entry that records it.
    #[must_use]
    pub fn forgotten() -> (SavedRing, MetaEntry) {
        let saved = SavedRing { has_forgotten: true, ..SavedRing::default() };
        (saved, (MetaKey::ForgottenVotes, Some(Bytes::new())))
    }

    /// The node's entry in the latest saved ring. `None` if it is not a member, or if the ring has not
    /// changed since bootstrap.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&RingMember> {
        self.adopted.values().next_back()?.members().get(node)
    }

    /// Whether the node has durably voted on this version under this ballot, or has adopted the version.
    #[must_use]
    pub fn has_voted(&self, version: RingVersion, ballot: Ballot) -> bool {
        let newest = self.adopted.keys().next_back().copied().unwrap_or(RingVersion::FIRST);
        version <= newest || (version == newest.next() && self.voter.has_promised(ballot))
    }

    /// Reads the metadata entries of the agreement; other keys are ignored.
    pub fn parse(meta: &BTreeMap<MetaKey, Bytes>) -> Result<SavedRing, DecodeError> {
        let mut saved = SavedRing::default();
        for (key, bytes) in meta {
            match key {
                MetaKey::Ring(version) => drop(saved.adopted.insert(*version, codec::decode_named(bytes)?)),
                MetaKey::RingVote => saved.voter = codec::decode_named(bytes)?,
                MetaKey::ForgottenVotes => saved.has_forgotten = true,
                _ => {}
            }
        }
        planted!(VotesWithoutADisk => saved.has_forgotten = false);
        Ok(saved)
    }
}

impl Agreement {
    /// Creates the state at startup. `first` is version 1, which bootstrap determines. `actor` must be unique
    /// to this run.
    #[must_use]
    pub fn new(own: NodeId, first: VersionedRing, saved: SavedRing, actor: Actor, rng: Rng) -> Agreement {
        let SavedRing { mut adopted, voter, has_forgotten } = saved;
        if adopted.is_empty() {
            adopted.insert(first.version(), first);
        }
        Agreement {
            own,
            adopted,
            adopting: VecDeque::new(),
            voter,
            proposer: None,
            voters: (Vec::new(), 0),
            ballots: BallotIssuer::new(actor),
            generations: GenerationDigest::default(),
            writes: BTreeMap::new(),
            last_write: 0,
            next_gossip: Moment::default(),
            forgotten: has_forgotten.then(VoteRecovery::default),
            rng,
        }
    }

    /// The version in effect.
    #[must_use]
    pub fn newest(&self) -> &VersionedRing {
        // The constructor inserts one, and the newest is never removed.
        self.adopted.values().next_back().unwrap_or_else(|| unreachable!())
    }

    /// Whether this node lost its disk and has not durably recovered its acceptor state yet.
    #[must_use]
    pub fn has_forgotten_votes(&self) -> bool {
        self.forgotten.is_some() || self.writes.values().any(|then| matches!(then, AfterWrite::Vote))
    }

    /// Whether this node has a proposal in flight.
    #[must_use]
    pub fn is_proposing(&self) -> bool {
        self.proposer.is_some()
    }

    /// Sets the digest of the members' durable amnesia generations. Call it before each
    /// [`propose`](Agreement::propose), [`handle`](Agreement::handle) and [`tick`](Agreement::tick).
    pub fn set_generations(&mut self, now: Moment, generations: GenerationDigest, out: &mut Vec<Effect>) {
        if std::mem::replace(&mut self.generations, generations) == generations {
            return;
        }
        if let Some(recovery) = self.forgotten.as_mut().filter(|recovery| !recovery.is_complete()) {
            *recovery = VoteRecovery::default();
        }
        let mut requests = Vec::new();
        if let Some(proposer) = &mut self.proposer {
            proposer.discard_promises(now, &mut self.ballots, &mut requests);
        }
        self.send_requests(requests, out);
    }

    /// Proposes the next version. A competing proposal may win; [`Effect::Adopted`] reports the outcome. The
    /// [voters](VersionedRing::voters) depend on which members are being force-removed (`--data-lost`): those
    /// that the ring already lists as such, plus those in `given_up`.
    ///
    /// Returns false and does nothing if `next` is not a valid successor, or if this node is already
    /// adopting a version, or proposing one to the same voters. A proposal to other voters is replaced, since it may be
    /// waiting for members that will never reply.
    pub fn propose(
        &mut self,
        now: Moment,
        next: VersionedRing,
        given_up: &[NodeId],
        out: &mut Vec<Effect>,
    ) -> bool {
        let voters = self.newest().voters(&[given_up, self.newest().given_up()].concat());
        let is_proposing = self.proposer.is_some() && self.voters == voters;
        planted!(ProposerKeepsItsVoters => let is_proposing = self.proposer.is_some());
        if is_proposing || !self.adopting.is_empty() || !self.newest().can_precede(&next) {
            return false;
        }
        self.voters = voters.clone();
        let mut requests = Vec::new();
        self.proposer = Some(Proposer::start(voters, next, now, &mut self.ballots, &mut requests));
        self.send_requests(requests, out);
        true
    }

    /// Handles a message from another node.
    pub fn handle(&mut self, now: Moment, from: NodeId, message: RingMessage, out: &mut Vec<Effect>) {
        match message {
            RingMessage::Request { version, request, generations } => {
                self.on_request(from, version, request, generations, out)
            }
            RingMessage::Response { version, response, .. } => {
                self.on_response(now, from, version, response, out)
            }
            RingMessage::Newest { version } if version > self.newest().version() => {
                self.send_newest(from, out)
            }
            RingMessage::Newest { version } => self.send_versions_after(from, version, out),
            RingMessage::AcceptDelta { ballot, delta } => self.on_accept_delta(from, ballot, &delta, out),
            RingMessage::Deltas { deltas } => self.on_deltas(from, &deltas, out),
            RingMessage::AskVersions { after } => out.push(Effect::Send {
                to: from,
                message: RingMessage::Versions { rings: self.versions_after(after) },
            }),
            RingMessage::Versions { rings } => self.on_versions(rings, out),
            // A non-member has promised nothing and stores no slots, so it may skip versions. A member may
            // also skip versions if it has been removed in the meantime, or if it has lost its disk, since it
            // then serves no reads.
            RingMessage::Snapshot { ring } => {
                let is_newer = ring.version() > self.newest().version();
                let may_skip = self.forgotten.is_some()
                    || !self.newest().concerns(self.own)
                    || ring.is_retired(self.own);
                if is_newer && self.adopting.is_empty() && may_skip {
                    self.adopting.push_back(ring);
                    self.write_first(out);
                }
            }
            RingMessage::Join { version, .. } => self.send_versions_after(from, version, out),
            RingMessage::AskProgress { .. }
            | RingMessage::Progress { .. }
            | RingMessage::Wait { .. }
            | RingMessage::NeedsSpace { .. }
            | RingMessage::Offer { .. }
            | RingMessage::Compared { .. } => {}
        }
    }

    /// Runs the timers that are due.
    pub fn tick(&mut self, now: Moment, out: &mut Vec<Effect>) {
        let mut requests = Vec::new();
        if let Some(proposer) = &mut self.proposer
            && now >= proposer.next_deadline()
        {
            proposer.tick(now, &mut self.ballots, &mut requests);
        }
        self.send_requests(requests, out);
        if now >= self.gossip_deadline() {
            self.next_gossip = now + GOSSIP_PERIOD;
            let others: Vec<NodeId> = self.newest().all_members().filter(|node| *node != self.own).collect();
            if let Some(to) = self.rng.pick(&others) {
                self.send_newest(*to, out);
            }
            self.ask_for_forgotten_votes(out);
        }
    }

    fn ask_for_forgotten_votes(&mut self, out: &mut Vec<Effect>) {
        let is_needed = |recovery: &&mut VoteRecovery<_>| !recovery.is_complete() && self.adopting.is_empty();
        let Some(recovery) = self.forgotten.as_mut().filter(is_needed) else { return };
        let request = recovery.request(&mut self.ballots);
        self.send_requests(self.other_voters().map(|to| (to, request.clone())).collect(), out);
    }

    fn other_voters(&self) -> impl Iterator<Item = NodeId> {
        self.newest().members().ids().filter(|node| *node != self.own)
    }

    /// When to call [`tick`](Agreement::tick).
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        self.proposer.as_ref().map_or(Moment::NEVER, Proposer::next_deadline).min(self.gossip_deadline())
    }

    /// Version 1 needs no gossip, because every node knows it.
    fn gossip_deadline(&self) -> Moment {
        let is_first = self.newest().version() == RingVersion::FIRST;
        if is_first && self.forgotten.is_none() { Moment::NEVER } else { self.next_gossip }
    }

    /// Reports that the write with this token is durable, along with the log up to `progress`.
    pub fn persisted(
        &mut self,
        now: Moment,
        token: PersistToken,
        progress: LogProgress,
        out: &mut Vec<Effect>,
    ) {
        match self.writes.remove(&token) {
            Some(AfterWrite::Respond { to, version, response }) if to == self.own => {
                self.on_response(now, to, version, *response, out);
            }
            Some(AfterWrite::Respond { to, version, response }) => {
                let message = RingMessage::Response { version, response: *response, progress };
                out.push(Effect::Send { to, message });
            }
            Some(AfterWrite::Adopt) => self.adopt_first(out),
            Some(AfterWrite::Vote) => out.push(Effect::VoteRestored),
            None => {}
        }
    }

    fn send_requests(&mut self, requests: Vec<(NodeId, Request<VersionedRing>)>, out: &mut Vec<Effect>) {
        let (version, generations) = (self.newest().version().next(), self.generations);
        // All accept requests of one call are for the same proposal.
        let delta = requests.iter().find_map(|(_, request)| match request {
            Request::Accept(proposal) => RingDelta::between(self.newest(), &proposal.value),
            Request::Prepare { .. } => None,
        });
        for (to, request) in requests {
            if to == self.own {
                self.on_request(to, version, request, generations, out);
                continue;
            }
            let message = match (request, delta.clone()) {
                (Request::Accept(Proposal { ballot, .. }), Some(delta)) => {
                    RingMessage::AcceptDelta { ballot, delta }
                }
                (request, _) => RingMessage::Request { version, request, generations },
            };
            out.push(Effect::Send { to, message });
        }
    }

    fn on_accept_delta(&mut self, from: NodeId, ballot: Ballot, delta: &RingDelta, out: &mut Vec<Effect>) {
        let predecessor = self.adopted.get(&RingVersion(delta.version().0.saturating_sub(1)));
        match predecessor.and_then(|ring| delta.apply(ring)) {
            Some(value) => {
                let request = Request::Accept(Proposal { ballot, value });
                self.on_request(from, delta.version(), request, self.generations, out)
            }
            None => self.send_newest(from, out),
        }
    }

    /// Votes on the next version. A request for any other version gets no vote; instead, whichever node is
    /// behind is brought up to date.
    fn on_request(
        &mut self,
        from: NodeId,
        version: RingVersion,
        request: Request<VersionedRing>,
        generations: GenerationDigest,
        out: &mut Vec<Effect>,
    ) {
        let newest = self.newest().version();
        if version <= newest {
            planted!(VotesOnOldVersions => return out.push(super::planted::revote(from, version, request)));
            return self.send_versions_after(from, RingVersion(version.0.saturating_sub(1)), out);
        }
        if version > newest.next() {
            return self.send_newest(from, out);
        }
        let is_legal = match &request {
            Request::Prepare { .. } => generations == self.generations,
            Request::Accept(proposal) => self.newest().can_precede(&proposal.value),
        };
        // If a version is being adopted, it has already been chosen and there is nothing left to vote on.
        let has_state = self.forgotten.as_ref().is_none_or(VoteRecovery::is_complete);
        let votes = has_state && self.newest().members().contains(self.own);
        if !is_legal || !self.adopting.is_empty() || !votes {
            return;
        }
        let response = self.voter.handle(request);
        let entries = vec![(MetaKey::RingVote, Some(encode(&self.voter)))];
        self.persist(entries, AfterWrite::Respond { to: from, version, response: Box::new(response) }, out);
    }

    fn on_response(
        &mut self,
        now: Moment,
        from: NodeId,
        version: RingVersion,
        response: Response<VersionedRing>,
        out: &mut Vec<Effect>,
    ) {
        if version != self.newest().version().next() {
            return;
        }
        let others = self.other_voters().count();
        let recovery = self.forgotten.as_mut().filter(|_| self.adopting.is_empty());
        if let Some(voter) = recovery.and_then(|recovery| recovery.handle(from, &response, others)) {
            self.restore_vote(now, voter, out);
        }
        let Some(proposer) = &mut self.proposer else { return };
        let mut requests = Vec::new();
        proposer.handle(now, from, response, &mut self.rng, &mut requests);
        match proposer.chosen().cloned() {
            None => self.send_requests(requests, out),
            Some(chosen) => {
                self.proposer = None;
                let message = versions_message(Some(self.newest()), vec![chosen.clone()]);
                let others = self.newest().all_members().filter(|node| *node != self.own);
                out.extend(others.map(|to| Effect::Send { to, message: message.clone() }));
                self.on_versions(vec![chosen], out);
            }
        }
    }

    /// Installs the recovered acceptor state for the next version.
    fn restore_vote(&mut self, now: Moment, voter: Voter<VersionedRing>, out: &mut Vec<Effect>) {
        self.voter = voter;
        if let Some(accepted) = self.voter.accepted() {
            // The version may be chosen, and this node may have moved past it before it lost its disk. It
            // helps to decide the version, and then recovers its state for the one after. Without its vote, too
            // few members might be left to choose the version (`two_disks_lost_in_a_vote`).
            self.propose(now, accepted.value.clone(), &[], out);
        } else {
            self.forgotten = None;
            let vote = (MetaKey::RingVote, Some(encode(&self.voter)));
            self.persist(vec![vote, (MetaKey::ForgottenVotes, None)], AfterWrite::Vote, out);
        }
    }

    fn send_versions_after(&self, to: NodeId, version: RingVersion, out: &mut Vec<Effect>) {
        let rings = self.versions_after(version);
        let Some(first) = rings.first() else { return };
        let message = if first.version() == version.next() {
            versions_message(self.adopted.get(&version), rings)
        } else {
            RingMessage::Snapshot { ring: self.newest().clone() }
        };
        out.push(Effect::Send { to, message });
    }

    fn versions_after(&self, version: RingVersion) -> Vec<VersionedRing> {
        self.adopted
            .range(version.next()..)
            .take(VERSIONS_PER_MESSAGE)
            .map(|(_, ring)| ring.clone())
            .collect()
    }

    fn on_deltas(&mut self, from: NodeId, deltas: &[RingDelta], out: &mut Vec<Effect>) {
        for delta in deltas {
            let last = self.adopting.back().unwrap_or_else(|| self.newest());
            planted!(VersionsSkipped if delta.version() > last.version().next() => return out.push(super::planted::skip_to(from, delta.version())));
            if delta.version() != last.version().next() {
                continue;
            }
            let Some(ring) = delta.apply(last) else {
                return out.push(Effect::Send {
                    to: from,
                    message: RingMessage::AskVersions { after: last.version() },
                });
            };
            self.on_versions(vec![ring], out);
        }
    }

    /// Queues chosen versions for adoption, as long as they follow the latest one without a gap.
    fn on_versions(&mut self, rings: Vec<VersionedRing>, out: &mut Vec<Effect>) {
        let was_idle = self.adopting.is_empty();
        for ring in rings {
            let last = self.adopting.back().unwrap_or_else(|| self.newest());
            let follows = ring.version() == last.version().next();
            planted!(VersionsSkipped if ring.version() > last.version() => let follows = true);
            if follows {
                self.adopting.push_back(ring);
            }
        }
        if was_idle {
            self.write_first(out);
        }
    }

    /// Writes the first version in `adopting`. Versions are written one at a time, because each must take
    /// effect in turn.
    fn write_first(&mut self, out: &mut Vec<Effect>) {
        let Some(ring) = self.adopting.front() else { return };
        let mut entries =
            vec![(MetaKey::Ring(ring.version()), Some(encode(ring))), (MetaKey::RingVote, None)];
        let oldest_kept = RingVersion((ring.version().0 + 1).saturating_sub(VERSIONS_KEPT));
        entries.extend(self.adopted.range(..oldest_kept).map(|(version, _)| (MetaKey::Ring(*version), None)));
        self.persist(entries, AfterWrite::Adopt, out);
        planted!(RingUsedBeforeDurable => out.extend(self.adopting.front().cloned().map(Effect::Adopted)));
    }

    fn adopt_first(&mut self, out: &mut Vec<Effect>) {
        let Some(ring) = self.adopting.pop_front() else { return };
        self.voter = Voter::default();
        self.forgotten = self.forgotten.take().map(|_| VoteRecovery::default());
        // Any proposal from this node was for the version that has just been chosen.
        self.proposer = None;
        // A new node stores the versions from before its admission, for members that are behind. It does not
        // put each into effect, because computing a placement is expensive.
        let is_outside = |ring: &VersionedRing| !ring.concerns(self.own);
        let is_skipped =
            is_outside(self.newest()) && is_outside(&ring) && self.adopting.front().is_some_and(is_outside);
        self.adopted.insert(ring.version(), ring.clone());
        let oldest_kept = RingVersion((ring.version().0 + 1).saturating_sub(VERSIONS_KEPT));
        self.adopted = self.adopted.split_off(&oldest_kept);
        if !is_skipped {
            out.push(Effect::Adopted(ring));
        }
        self.write_first(out);
    }

    /// Tells a node the version in effect, so that whichever of the two is behind catches up.
    fn send_newest(&self, to: NodeId, out: &mut Vec<Effect>) {
        out.push(Effect::Send { to, message: RingMessage::Newest { version: self.newest().version() } });
    }

    fn persist(&mut self, entries: Vec<MetaEntry>, then: AfterWrite, out: &mut Vec<Effect>) {
        self.last_write += 1;
        let token = PersistToken(self.last_write);
        self.writes.insert(token, then);
        out.push(Effect::Persist { token, entries });
    }
}

/// The message that carries `rings`: deltas if their predecessor is known, and otherwise whole versions.
fn versions_message(predecessor: Option<&VersionedRing>, rings: Vec<VersionedRing>) -> RingMessage {
    let deltas = predecessor.and_then(|first| {
        std::iter::once(first)
            .chain(&rings)
            .zip(&rings)
            .map(|(ring, next)| RingDelta::between(ring, next))
            .collect()
    });
    deltas.map_or(RingMessage::Versions { rings }, |deltas| RingMessage::Deltas { deltas })
}

fn encode<T: Serialize>(value: &T) -> Bytes {
    let mut bytes = Vec::new();
    codec::encode_named_into(value, &mut bytes);
    bytes.into()
}
