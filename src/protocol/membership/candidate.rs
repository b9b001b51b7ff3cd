//! The life of a node before it belongs to a cluster: it either creates one with other new nodes, or joins
//! one that already exists.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::entry::Entry;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::gossip::{Body, Cluster, Gossip};

use super::Effect;
use super::bootstrap::{Bootstrap, BootstrapAction, BootstrapPromise};
use super::name_check::{NameCheck, NameStatus};
use crate::output::Destination;

/// The state of a node that has no cluster yet.
#[derive(Debug)]
pub(super) struct Candidate {
    /// The protocol that creates a new cluster.
    pub(super) bootstrap: Bootstrap,
    /// Present once the node has heard of an existing cluster and is checking that no member of that cluster
    /// has its name.
    name_check: Option<NameCheck>,
    period: Duration,
}

impl Candidate {
    pub(super) fn new(bootstrap: Bootstrap, period: Duration) -> Candidate {
        Candidate { bootstrap, name_check: None, period }
    }

    /// Handles a message, and returns the bootstrap protocol's next steps. `own` is this node's entry.
    pub(super) fn receive(
        &mut self,
        now: Moment,
        from: NodeId,
        message: Gossip,
        own: &Entry,
        rng: &mut Rng,
        out: &mut Vec<Effect>,
    ) -> Vec<BootstrapAction> {
        let (bootstrap, mut actions) = (&mut self.bootstrap, Vec::new());
        match message.body {
            Body::Bootstrapped(cluster) if cluster.initial_members.contains(own.id) => {
                return self.join(from, cluster);
            }
            Body::Bootstrapped(cluster) => {
                if self.name_check.as_ref().is_none_or(|check| check.cluster().id != cluster.id) {
                    self.name_check = Some(NameCheck::new(cluster));
                }
                return self.check_name(now, from, own, out);
            }
            Body::Items { updates } if let Some(check) = &mut self.name_check => {
                check.on_items(message.cluster, updates);
                return self.check_name(now, from, own, out);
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
                bootstrap.has_format_12 &= message.supports_format_12;
                bootstrap.on_confirm(now, from, ballot, rival, rng, &mut actions);
            }
            Body::Bound { ballot, proposer } => bootstrap.on_bound(now, ballot, proposer, &mut actions),
            Body::Released { ballot } => bootstrap.on_released(from, ballot, &mut actions),
            _ => {}
        }
        actions
    }

    /// Handles a member's announcement of its cluster.
    fn join(&mut self, from: NodeId, cluster: Cluster) -> Vec<BootstrapAction> {
        let mut actions = Vec::new();
        if self.bootstrap.on_bootstrapped(from, &cluster, &mut actions) {
            actions.push(BootstrapAction::SaveCluster(cluster));
        }
        actions
    }

    /// Advances the name check, and joins the cluster once the check shows that no member has this node's
    /// name.
    fn check_name(
        &mut self,
        now: Moment,
        from: NodeId,
        own: &Entry,
        out: &mut Vec<Effect>,
    ) -> Vec<BootstrapAction> {
        let Some(check) = &mut self.name_check else { return Vec::new() };
        let cluster = check.cluster().clone();
        match check.status(own, now, self.period) {
            // Set the cluster id as a member would, but do not send this node's entry, so that the members do
            // not learn of this node before it joins.
            NameStatus::Ask(bodies) => out.extend(bodies.map(|body| Effect::Send {
                to: Destination::Node { id: from, address: None },
                message: Gossip::new(Some(cluster.id), body),
            })),
            NameStatus::Wait => {}
            NameStatus::Taken(member) => out.push(Effect::NameTaken(member)),
            NameStatus::Free => return self.join(from, cluster),
        }
        Vec::new()
    }
}
