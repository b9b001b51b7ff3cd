//! The life of a node before it belongs to a cluster: it either creates one with other new nodes, or joins
//! one that already exists.

mod agreement;
mod diagnosis;
mod name_check;

use starling_core::id::NodeId;
use starling_core::ring::entry::{Entry, Stage};
use starling_core::time::Moment;
use starling_core::wire::gossip::{Body, Cluster, Gossip, MemberUpdate};
use starling_storage::op::MetaKey;

pub(super) use self::agreement::Bootstrap;
use self::agreement::BootstrapAction;
pub use self::agreement::{BootstrapPromise, BootstrapVote};
use self::diagnosis::Diagnosis;
use self::name_check::{NameCheck, NameStatus};
use super::effect::Effect;
use super::env::Env;
use super::format::write;
use super::persistence::{MetadataWriter, WritePurpose};
use crate::output::Destination;

/// The state of a node that has no cluster yet.
#[derive(Debug)]
pub(super) struct Candidate {
    /// The protocol that creates a new cluster.
    pub(super) bootstrap: Bootstrap,
    /// Present once the node has heard of an existing cluster and is checking that no member of that cluster
    /// has its name.
    name_check: Option<NameCheck>,
    diagnosis: Diagnosis,
}

impl Candidate {
    pub(super) fn new(bootstrap: Bootstrap) -> Candidate {
        Candidate { bootstrap, name_check: None, diagnosis: Diagnosis::default() }
    }

    /// Runs at startup and then once per period.
    pub(super) fn round(&mut self, writer: &mut MetadataWriter, env: &mut Env, out: &mut Vec<Effect>) {
        let (now, mut actions) = (env.now.monotonic, Vec::new());
        self.bootstrap.tick(now, &mut env.rng, &mut actions);
        actions.extend(self.diagnosis.update(&self.bootstrap, now).map(BootstrapAction::Warn));
        self.execute(actions, writer, env, out);
    }

    pub(super) fn on_vote_durable(
        &mut self,
        writer: &mut MetadataWriter,
        env: &mut Env,
        out: &mut Vec<Effect>,
    ) {
        let mut actions = Vec::new();
        self.bootstrap.on_vote_durable(env.now.monotonic, &mut env.rng, &mut actions);
        self.execute(actions, writer, env, out);
    }

    /// Explains to the operator why this node has no cluster yet.
    pub(super) fn waiting_for(&self, now: Moment) -> String {
        self.diagnosis.waiting_for(&self.bootstrap, now)
    }

    pub(super) fn receive(
        &mut self,
        from: NodeId,
        message: Gossip,
        writer: &mut MetadataWriter,
        env: &mut Env,
        out: &mut Vec<Effect>,
    ) {
        let (now, rng) = (env.now.monotonic, &mut env.rng);
        let (bootstrap, mut actions) = (&mut self.bootstrap, Vec::new());
        match message.body {
            Body::Bootstrapped(cluster) if cluster.initial_members.contains(env.id) => {
                actions = self.accept(from, cluster);
            }
            Body::Bootstrapped(cluster) => {
                if self.name_check.as_ref().is_none_or(|check| check.cluster().id != cluster.id) {
                    self.name_check = Some(NameCheck::new(cluster));
                }
                actions = self.check_name(from, env, out);
            }
            Body::Items { updates } if let Some(check) = &mut self.name_check => {
                check.on_items(message.cluster, updates);
                actions = self.check_name(from, env, out);
            }
            // The sender belongs to a cluster and assumes that this node does too. Tell it that this node is
            // still a candidate.
            _ if message.cluster.is_some() => actions.push(bootstrap.introduction(from, now, rng)),
            Body::Candidate { found, replicas, entries } => {
                bootstrap.on_candidate(now, from, (found, replicas), entries, rng, &mut actions);
            }
            Body::Propose { ballot, replicas, initial_members } => {
                let promise = BootstrapPromise { proposer: from, ballot, replicas, initial_members };
                bootstrap.on_propose(now, from, promise, &mut actions);
            }
            Body::Confirm { ballot, rival } => {
                bootstrap.on_confirm(now, from, ballot, rival, rng, &mut actions);
            }
            Body::Bound { ballot, proposer } => bootstrap.on_bound(now, ballot, proposer, &mut actions),
            Body::Released { ballot } => bootstrap.on_released(from, ballot, &mut actions),
            _ => {}
        }
        self.execute(actions, writer, env, out);
    }

    /// Handles a member's announcement of its cluster.
    fn accept(&mut self, from: NodeId, cluster: Cluster) -> Vec<BootstrapAction> {
        let mut actions = Vec::new();
        if self.bootstrap.on_bootstrapped(from, &cluster, &mut actions) {
            actions.push(BootstrapAction::SaveCluster(cluster));
        }
        actions
    }

    /// Advances the name check, and joins the cluster once the check shows that no member has this node's
    /// name.
    fn check_name(&mut self, from: NodeId, env: &Env, out: &mut Vec<Effect>) -> Vec<BootstrapAction> {
        let Some(check) = &mut self.name_check else { return Vec::new() };
        let cluster = check.cluster().clone();
        match check.status(env.table.own(), env.now.monotonic, env.period) {
            // Set the cluster id as a member would, but do not send this node's entry, so that the members do
            // not learn of this node before it joins.
            NameStatus::Ask(bodies) => out.extend(bodies.map(|body| Effect::Send {
                to: Destination::Node { id: from, address: None },
                message: Gossip::new(Some(cluster.id), body),
            })),
            NameStatus::Wait => {}
            NameStatus::Taken(member) => out.push(Effect::NameTaken(member)),
            NameStatus::Free => return self.accept(from, cluster),
        }
        Vec::new()
    }

    fn execute(
        &self,
        actions: Vec<BootstrapAction>,
        writer: &mut MetadataWriter,
        env: &mut Env,
        out: &mut Vec<Effect>,
    ) {
        for action in actions {
            match action {
                BootstrapAction::Send(id, body) => {
                    let entry = env.table.entry(id).or_else(|| self.bootstrap.entry(id));
                    let address = entry.and_then(|entry| entry.addresses.first().copied());
                    let message = Gossip::new(None, body);
                    out.push(Effect::Send { to: Destination::Node { id, address }, message });
                }
                BootstrapAction::SendToAddress(seed, body) => {
                    env.send_to(Destination::Address(seed), body, out)
                }
                BootstrapAction::SaveVote(vote) => {
                    let entries = vec![(MetaKey::Bootstrap, Some(write(&vote)))];
                    writer.persist(WritePurpose::BootstrapVote, entries, out);
                }
                BootstrapAction::SaveCluster(cluster) => {
                    writer.save_cluster(cluster, env.table.own(), self.bootstrap.entries(), out);
                }
                BootstrapAction::Warn(text) => env.warn(text, out),
            }
        }
    }
}

/// Joins the cluster once it is durable, and announces it to the other initial members.
pub(super) fn join(
    cluster: Cluster,
    saved: Vec<MemberUpdate>,
    writer: &mut MetadataWriter,
    env: &mut Env,
    out: &mut Vec<Effect>,
) {
    let initial_members = &cluster.initial_members;
    env.table.pin_initial_members(initial_members.clone());
    env.cluster = Some(cluster.clone());
    for update in saved {
        let entry = update.entry.clone();
        if entry.id == env.id {
            let own = env.table.own().clone();
            env.table.write_own(Entry { phase: own.phase.max(entry.phase), ..own });
        } else {
            env.table.merge(update);
        }
        env.table.mark_saved(entry.id);
        if entry.phase.stage == Stage::Active || entry.amnesia > 0 || initial_members.contains(entry.id) {
            writer.ring_entries.insert(entry);
        }
    }
    if initial_members.contains(env.id) {
        // Every initial member tells all the others, so that none has to wait for the proposer.
        for id in initial_members.ids().filter(|id| *id != env.id) {
            env.send(id, Body::Bootstrapped(cluster.clone()), out);
        }
    }
    env.spread(env.id);
    writer.serve_if_ready(env, out);
}
