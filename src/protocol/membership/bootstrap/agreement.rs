//! Cluster bootstrap: nodes with no data agree, once, on the initial members.
//!
//! The danger is that two overlapping groups of nodes each create a cluster. Nodes without a cluster, the
//! *candidates*, discover each other through their seeds. Once there are enough, the one with the lowest id
//! proposes a member list. Each candidate durably binds itself to at most one proposal, and the cluster is
//! created only when *all* proposed members have confirmed. No node can therefore be an initial member of two
//! clusters.
//!
//! ```text
//!             enough candidates, and      another node's proposal
//!             this id is the lowest       includes this node
//!   Free ───────────────────▶ bound to itself      Free ─────▶ bound to the other
//!    ▲                         │        │                        │        │
//!    └── yields to a lower ◀───┘        │ all confirmed          │        └──▶ released ──▶ Free
//!        id, or proposes again          ▼                        ▼
//!                                    Cluster ─ Bootstrapped ─▶ Cluster
//! ```
//!
//! Every transition is durable before any message about it is sent, and every message is repeated each period
//! until it is obsolete. Lost messages and restarts can therefore only delay bootstrap.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use starling_core::causality::ClusterSecret;
use starling_core::codec;
use starling_core::config::NodeConfig;
use starling_core::id::{ClusterId, NodeId};
use starling_core::ring::entry::Entry;
use starling_core::ring::member::RingMember;
use starling_core::ring::replicas::Replicas;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::gossip::{Body, Cluster, GOSSIP_LOAD_MAX, InitialMembers};

use crate::membership::messages;
use crate::membership::packing::first_fitting;

/// A candidate counts as present for this many periods after its last message.
const RECENT_PERIODS: u32 = 5;

/// If a proposal has not completed after this many periods, its proposer replaces the candidates that have
/// not confirmed. A proposer that yielded to a rival also waits this long before it may propose again.
const STALLED_PERIODS: u32 = 10;

/// The maximum number of candidates that a node remembers.
const CANDIDATES_MAX: usize = 256;

/// A node's promises during bootstrap. They are made durable before they are sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapVote {
    /// The highest ballot of this node's own proposals.
    pub ballot: u64,
    /// The proposal that the node is bound to.
    pub bound: Option<BootstrapPromise>,
}

/// A promise to bootstrap from one particular proposal. Only the proposer can release the node from the
/// promise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapPromise {
    pub proposer: NodeId,
    /// The proposer's sequence number for the proposal.
    pub ballot: u64,
    /// The proposed replication factor.
    pub replicas: Replicas,
    /// The proposed initial members.
    pub initial_members: InitialMembers,
}

/// An action that [`Bootstrap`] asks its caller to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BootstrapAction {
    Send(NodeId, Body),
    SendToAddress(SocketAddr, Body),
    /// Make the vote durable, then call [`Bootstrap::on_vote_durable`].
    SaveVote(BootstrapVote),
    /// The cluster exists, or all proposed members have confirmed it: make it durable and join it.
    SaveCluster(Cluster),
    Warn(String),
}

/// Another node without a cluster.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) entry: Entry,
    found: Option<u16>,
    replicas: Replicas,
    /// When its last message arrived; `None` if this node has only heard of it from other candidates.
    last_heard: Option<Moment>,
    /// The candidates that it listed in its last message.
    pub(super) heard_candidates: HeardCandidates,
}

/// The candidates that another candidate says it has heard from.
#[derive(Clone, Debug, Default)]
pub(super) struct HeardCandidates {
    pub(super) ids: BTreeSet<NodeId>,
    /// The unused space in the message. If a candidate's entry would have fitted but is not in the message,
    /// the sender has not heard from that candidate.
    pub(super) free_bytes: usize,
}

impl HeardCandidates {
    /// Reads the set from the entries of a candidate's message.
    fn from_entries<'a>(entries: impl Iterator<Item = &'a Entry>) -> HeardCandidates {
        let mut heard = HeardCandidates { ids: BTreeSet::new(), free_bytes: GOSSIP_LOAD_MAX };
        for entry in entries {
            heard.ids.insert(entry.id);
            heard.free_bytes = heard.free_bytes.saturating_sub(codec::encode(entry).len());
        }
        heard
    }
}

/// One node's bootstrap state machine.
#[derive(Clone, Debug)]
pub(crate) struct Bootstrap {
    pub(super) own: Entry,
    pub(super) found: Option<u16>,
    replicas: Replicas,
    pub(super) seeds: Vec<SocketAddr>,
    pub(super) period: std::time::Duration,
    /// The durable vote.
    pub(super) vote: BootstrapVote,
    /// The vote that is being written.
    vote_in_flight: Option<BootstrapVote>,
    candidates: BTreeMap<NodeId, Candidate>,
    /// The candidates that have confirmed this node's proposal.
    confirmed: BTreeSet<NodeId>,
    proposed_at: Moment,
    /// A competing proposer that asked this node to confirm. Its id is lower than the id of the proposer that
    /// this node is bound to.
    rival: Option<NodeId>,
    yielded_to: Option<(NodeId, Moment)>,
    /// A cluster that was bootstrapped without this node. If set, the node does not bootstrap a second
    /// cluster with the remaining candidates.
    pub(super) excluded_by: Option<ClusterId>,
    is_creating_cluster: bool,
}

impl Bootstrap {
    pub(crate) fn new(
        own: Entry,
        config: &NodeConfig,
        seeds: Vec<SocketAddr>,
        vote: BootstrapVote,
    ) -> Bootstrap {
        // With neither seeds nor an initial cluster size, the node bootstraps a single-node cluster. A
        // promise from an earlier run still binds it.
        let bootstraps_alone = seeds.is_empty() && !config.awaits_seeds;
        Bootstrap {
            own,
            found: config.found.or(bootstraps_alone.then_some(1)),
            replicas: config.replicas,
            seeds,
            period: config.membership.period,
            vote,
            vote_in_flight: None,
            candidates: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            proposed_at: Moment::default(),
            rival: None,
            yielded_to: None,
            excluded_by: None,
            is_creating_cluster: false,
        }
    }

    /// Replaces the addresses of this node and of its seeds.
    pub(crate) fn relocate(&mut self, own: Entry, seeds: Vec<SocketAddr>) {
        (self.own, self.seeds) = (own, seeds);
    }

    /// Runs at startup and then once per period.
    pub(super) fn tick(&mut self, now: Moment, rng: &mut Rng, actions: &mut Vec<BootstrapAction>) {
        self.candidates.retain(|_, candidate| {
            candidate.last_heard.is_none_or(|heard| now.since(heard) < self.period * 60)
        });
        if self.proposed_at == Moment::default() {
            // Restart the timeout of a proposal that was made before the restart.
            self.proposed_at = now;
        }
        self.announce(now, rng, actions);
        self.advance_proposal(now, rng, actions);
        self.repeat_messages(actions);
    }

    /// Whether a vote or the new cluster is being written. No other promise is made in the meantime.
    fn is_saving(&self) -> bool {
        self.vote_in_flight.is_some() || self.is_creating_cluster
    }

    /// The proposed members that have not confirmed this node's proposal yet.
    pub(super) fn unconfirmed(&self, proposal: &BootstrapPromise) -> impl Iterator<Item = NodeId> {
        proposal.initial_members.ids().filter(|id| *id != self.own.id && !self.confirmed.contains(id))
    }

    /// Resends the messages that are still current.
    fn repeat_messages(&mut self, actions: &mut Vec<BootstrapAction>) {
        let Some(promise) = &self.vote.bound else { return };
        if self.is_saving() {
            return;
        }
        if promise.proposer == self.own.id {
            for id in self.unconfirmed(promise) {
                let (ballot, replicas, initial_members) =
                    (promise.ballot, promise.replicas, promise.initial_members.clone());
                actions.push(BootstrapAction::Send(id, Body::Propose { ballot, replicas, initial_members }));
            }
        } else {
            actions.push(BootstrapAction::Send(
                promise.proposer,
                Body::Confirm { ballot: promise.ballot, rival: self.rival },
            ));
        }
    }

    /// Announces this node to all seeds and known candidates.
    fn announce(&self, now: Moment, rng: &mut Rng, actions: &mut Vec<BootstrapAction>) {
        let known: BTreeSet<SocketAddr> = self
            .candidates
            .values()
            .flat_map(|candidate| candidate.entry.addresses.iter().copied())
            .collect();
        for &seed in &self.seeds {
            if !known.contains(&seed) && !self.own.addresses.contains(&seed) {
                actions.push(BootstrapAction::SendToAddress(seed, self.candidate_message(now, rng)));
            }
        }
        for &id in self.candidates.keys() {
            actions.push(BootstrapAction::Send(id, self.candidate_message(now, rng)));
        }
    }

    /// Tells a peer that this node is still a candidate, after the peer has mistaken it for a member.
    pub(super) fn introduction(&self, to: NodeId, now: Moment, rng: &mut Rng) -> BootstrapAction {
        BootstrapAction::Send(to, self.candidate_message(now, rng))
    }

    /// This node's own entry, and as many recently seen candidates as fit in a message.
    fn candidate_message(&self, now: Moment, rng: &mut Rng) -> Body {
        let mut others: Vec<&Entry> = self
            .recent_candidates(now)
            .map(|candidate| &candidate.entry)
            .filter(|entry| entry.id != self.own.id)
            .collect();
        rng.shuffle(&mut others);
        let entries = first_fitting(std::iter::once(&self.own).chain(others).cloned());
        Body::Candidate { found: self.found, replicas: self.replicas, entries }
    }

    pub(super) fn recent_candidates(&self, now: Moment) -> impl Iterator<Item = &Candidate> {
        let limit = self.period * RECENT_PERIODS;
        self.candidates
            .values()
            .filter(move |candidate| candidate.last_heard.is_some_and(|heard| now.since(heard) <= limit))
    }

    /// Handles another candidate's announcement.
    pub(super) fn on_candidate(
        &mut self,
        now: Moment,
        from: NodeId,
        (found, replicas): (Option<u16>, Replicas),
        entries: Vec<Entry>,
        rng: &mut Rng,
        actions: &mut Vec<BootstrapAction>,
    ) {
        let mut entries = entries.into_iter();
        let Some(entry) = entries.next().filter(|entry| entry.id == from) else { return };
        let is_known = self.recent_candidates(now).any(|candidate| candidate.entry.id == from);
        if self.candidates.len() < CANDIDATES_MAX || self.candidates.contains_key(&from) {
            let heard_candidates =
                HeardCandidates::from_entries(std::iter::once(&entry).chain(entries.as_slice()));
            self.candidates
                .insert(from, Candidate { entry, found, replicas, last_heard: Some(now), heard_candidates });
        }
        for entry in entries {
            if let Some(known) = self.candidates.get_mut(&entry.id)
                && entry.age() > known.entry.age()
            {
                known.entry.addresses.clone_from(&entry.addresses);
            }
            let is_new = entry.id != self.own.id && !self.candidates.contains_key(&entry.id);
            if is_new && self.candidates.len() < CANDIDATES_MAX {
                let (id, heard_candidates) = (entry.id, HeardCandidates::default());
                self.candidates
                    .insert(id, Candidate { entry, found, replicas, last_heard: None, heard_candidates });
                actions.push(BootstrapAction::Send(id, self.candidate_message(now, rng)));
            }
        }
        if !is_known {
            actions.push(BootstrapAction::Send(from, self.candidate_message(now, rng)));
        }
        if let Some(size) = self.found.filter(|_| found.is_some()) {
            let (mine, theirs) = ((Some(size), self.replicas), (found, replicas));
            // The sender is not in `candidates` if that table was full.
            if let Some(other) = self.candidates.get(&from).filter(|_| mine != theirs) {
                let other = &other.entry.name;
                let text = messages::different_terms(&self.own.name, mine, other, theirs);
                actions.push(BootstrapAction::Warn(text));
            }
        }
        self.advance_proposal(now, rng, actions);
    }

    /// The candidates with the same initial cluster size and replication factor as this node, including
    /// itself, sorted by id.
    pub(super) fn eligible(&self, now: Moment) -> BTreeMap<NodeId, &Entry> {
        let mut eligible: BTreeMap<NodeId, &Entry> = self
            .recent_candidates(now)
            .filter(|candidate| (candidate.found, candidate.replicas) == (self.found, self.replicas))
            .map(|candidate| (candidate.entry.id, &candidate.entry))
            .collect();
        eligible.insert(self.own.id, &self.own);
        eligible
    }

    /// Proposes a cluster if this node has the lowest id, proposes again if its proposal makes no progress, and
    /// creates the cluster when all have confirmed.
    fn advance_proposal(&mut self, now: Moment, rng: &mut Rng, actions: &mut Vec<BootstrapAction>) {
        if self.is_saving() {
            return;
        }
        match &self.vote.bound {
            None => self.propose(now, &BTreeSet::new(), actions),
            Some(promise) if promise.proposer == self.own.id => {
                let missing: BTreeSet<NodeId> = self.unconfirmed(promise).collect();
                if missing.is_empty() {
                    return self.create_cluster(rng, actions);
                }
                let has_moved = missing.iter().any(|id| {
                    let current = self.recent_candidates(now).find(|candidate| candidate.entry.id == *id);
                    current.is_some_and(|candidate| {
                        promise.initial_members.get(*id) != Some(ring_member(&candidate.entry))
                    })
                });
                if has_moved {
                    self.propose(now, &BTreeSet::new(), actions);
                } else if now.since(self.proposed_at) > self.period * STALLED_PERIODS {
                    self.propose(now, &missing, actions);
                }
            }
            Some(_) => {}
        }
    }

    /// Proposes the candidates with the lowest ids, if this node is the lowest and there are enough of them.
    fn propose(&mut self, now: Moment, without: &BTreeSet<NodeId>, actions: &mut Vec<BootstrapAction>) {
        let Some(size) = self.found.map(usize::from).filter(|&size| size > 0) else { return };
        let waits = self.period * STALLED_PERIODS;
        if self.excluded_by.is_some() || self.yielded_to.is_some_and(|(_, at)| now.since(at) < waits) {
            return;
        }
        let eligible = self.eligible(now);
        let chosen: Vec<&Entry> = if size == 1 {
            vec![&self.own]
        } else {
            eligible.values().copied().filter(|entry| !without.contains(&entry.id)).take(size).collect()
        };
        if chosen.len() < size || chosen[0].id != self.own.id {
            return;
        }
        if let Some(trouble) = messages::duplicate_name(chosen.iter().copied()) {
            actions.push(BootstrapAction::Warn(trouble));
            return;
        }
        match InitialMembers::new(chosen) {
            Err(error) => actions.push(BootstrapAction::Warn(error.to_string())),
            Ok(initial_members) => {
                let ballot = self.vote.ballot + 1;
                let promise = BootstrapPromise {
                    proposer: self.own.id,
                    ballot,
                    replicas: self.replicas,
                    initial_members,
                };
                self.proposed_at = now;
                self.save_vote(BootstrapVote { ballot, bound: Some(promise) }, actions);
            }
        }
    }

    fn save_vote(&mut self, vote: BootstrapVote, actions: &mut Vec<BootstrapAction>) {
        assert!(!self.is_saving(), "a vote or the cluster record is already being saved");
        self.vote_in_flight = Some(vote.clone());
        actions.push(BootstrapAction::SaveVote(vote));
    }

    /// Sends the messages that were waiting for the vote to become durable.
    pub(super) fn on_vote_durable(&mut self, now: Moment, rng: &mut Rng, actions: &mut Vec<BootstrapAction>) {
        let Some(vote) = self.vote_in_flight.take() else { return };
        self.vote = vote;
        self.confirmed.clear();
        self.rival = None;
        self.advance_proposal(now, rng, actions);
        self.repeat_messages(actions);
    }

    /// Handles another candidate's proposal.
    pub(super) fn on_propose(
        &mut self,
        now: Moment,
        from: NodeId,
        promise: BootstrapPromise,
        actions: &mut Vec<BootstrapAction>,
    ) {
        if self.is_saving() || !promise.initial_members.contains(self.own.id) {
            return;
        }
        match &self.vote.bound {
            Some(mine) if mine.proposer == from => {
                if mine.ballot == promise.ballot {
                    let body = Body::Confirm { ballot: promise.ballot, rival: self.rival };
                    return actions.push(BootstrapAction::Send(from, body));
                }
                if mine.ballot > promise.ballot {
                    return;
                }
                // A later proposal from the same proposer supersedes the earlier proposal.
            }
            Some(mine) if mine.proposer == self.own.id && from < self.own.id => {
                self.yielded_to = Some((from, now));
            }
            Some(mine) => {
                if from < mine.proposer {
                    self.rival = Some(from);
                }
                let body = Body::Bound { ballot: promise.ballot, proposer: mine.proposer };
                return actions.push(BootstrapAction::Send(from, body));
            }
            None if self.excluded_by.is_some() => return,
            None => {}
        }
        let size = self.found.map(usize::from);
        let fits = size.is_none_or(|size| size == promise.initial_members.len())
            && promise.replicas == self.replicas;
        if fits && promise.initial_members.get(self.own.id) == Some(ring_member(&self.own)) {
            let ballot = self.vote.ballot;
            self.save_vote(BootstrapVote { ballot, bound: Some(promise) }, actions);
        }
    }

    /// Handles a confirmation: a candidate is bound to a proposal of this node.
    pub(super) fn on_confirm(
        &mut self,
        now: Moment,
        from: NodeId,
        ballot: u64,
        rival: Option<NodeId>,
        rng: &mut Rng,
        actions: &mut Vec<BootstrapAction>,
    ) {
        if self.is_saving() {
            return;
        }
        match &self.vote.bound {
            Some(promise) if promise.proposer == self.own.id && promise.ballot == ballot => {
                if !promise.initial_members.contains(from) {
                    return;
                }
                self.confirmed.insert(from);
                // If all proposed members have confirmed, the rival is too late: they are bound to this
                // proposal, and can never confirm the rival's.
                self.advance_proposal(now, rng, actions);
                if let Some(rival) = rival.filter(|_| !self.is_saving()) {
                    self.yield_to(now, rival, actions);
                }
            }
            _ if ballot <= self.vote.ballot => {
                actions.push(BootstrapAction::Send(from, Body::Released { ballot }))
            }
            // This node has no record of the proposal, so its disk was restored from an older copy. The
            // proposal may have created a cluster, so no candidate may be released from it.
            _ => {}
        }
    }

    /// Handles a refusal from a candidate that is bound to another proposer.
    pub(super) fn on_bound(
        &mut self,
        now: Moment,
        ballot: u64,
        proposer: NodeId,
        actions: &mut Vec<BootstrapAction>,
    ) {
        let is_mine =
            |promise: &BootstrapPromise| promise.proposer == self.own.id && promise.ballot == ballot;
        if !self.is_saving() && self.vote.bound.as_ref().is_some_and(is_mine) {
            self.yield_to(now, proposer, actions);
        }
    }

    /// Withdraws this node's proposal if the rival has a lower id.
    fn yield_to(&mut self, now: Moment, rival: NodeId, actions: &mut Vec<BootstrapAction>) {
        if rival < self.own.id {
            self.yielded_to = Some((rival, now));
            self.save_vote(BootstrapVote { ballot: self.vote.ballot, bound: None }, actions);
        }
    }

    /// Handles a release: a proposer has withdrawn its proposals up to `ballot`.
    pub(super) fn on_released(&mut self, from: NodeId, ballot: u64, actions: &mut Vec<BootstrapAction>) {
        let frees = |promise: &BootstrapPromise| {
            promise.proposer == from && from != self.own.id && promise.ballot <= ballot
        };
        if self.vote_in_flight.is_none() && self.vote.bound.as_ref().is_some_and(frees) {
            self.save_vote(BootstrapVote { ballot: self.vote.ballot, bound: None }, actions);
        }
    }

    /// Handles the announcement of an existing cluster. Returns whether this node should join it.
    pub(super) fn on_bootstrapped(
        &mut self,
        from: NodeId,
        cluster: &Cluster,
        actions: &mut Vec<BootstrapAction>,
    ) -> bool {
        if self.is_creating_cluster {
            return false;
        }
        if cluster.initial_members.contains(self.own.id) {
            return true;
        }
        self.candidates.remove(&from);
        if let Some(promise) = &self.vote.bound {
            // The promise is void in two cases:
            // 1. Its proposer has joined another cluster, and so must have withdrawn the proposal.
            // 2. It is this node's own proposal, and a proposed member has joined another cluster, so it can
            //    never be confirmed by all.
            let is_void = promise.proposer == from
                || (promise.proposer == self.own.id && promise.initial_members.contains(from));
            if is_void && self.vote_in_flight.is_none() {
                self.save_vote(BootstrapVote { ballot: self.vote.ballot, bound: None }, actions);
            }
            return false;
        }
        if self.found.is_some() {
            self.excluded_by = Some(cluster.id);
            actions.push(BootstrapAction::Warn(messages::excluded(cluster.id)));
            return false;
        }
        self.vote_in_flight.is_none()
    }

    /// Creates the cluster with a random id and secret.
    fn create_cluster(&mut self, rng: &mut Rng, actions: &mut Vec<BootstrapAction>) {
        let Some(promise) = &self.vote.bound else { return };
        self.is_creating_cluster = true;
        let cluster = Cluster {
            id: ClusterId(rng.bits()),
            secret: ClusterSecret::draw(rng),
            replicas: promise.replicas,
            initial_members: promise.initial_members.clone(),
        };
        actions.push(BootstrapAction::SaveCluster(cluster));
    }

    /// The entries of all known candidates, including the proposed members.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.candidates.values().map(|candidate| &candidate.entry)
    }

    pub(crate) fn entry(&self, id: NodeId) -> Option<&Entry> {
        self.candidates.get(&id).map(|candidate| &candidate.entry)
    }
}

fn ring_member(entry: &Entry) -> RingMember {
    RingMember { node: entry.id, place: entry.place, zone: entry.zone.clone(), weight: entry.weight }
}
